//! The console's single sign-on, step by step as a browser does it.

use ledgermq::cluster::Member;
use ledgermq_oidc::test_issuer::{AUDIENCE, TestIssuer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::{Secured, Who};
use crate::effects::succeeds;

const CONSOLE: &str = "https://mq.example.com";

async fn get(address: &str, target: &str, cookie: &str) -> String {
    let (mut stream, mut response) = (TcpStream::connect(address).await.unwrap(), String::new());
    let request =
        format!("GET {target} HTTP/1.1\r\nhost: {address}\r\ncookie: {cookie}\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    stream.read_to_string(&mut response).await.unwrap();
    response
}

/// A cookie comes without its attributes.
#[track_caller]
fn header(response: &str, name: &str) -> String {
    let value = response.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
    let value = value.unwrap_or_else(|| panic!("no {name} in {response}"));
    value.split("; ").next().filter(|_| name == "set-cookie").unwrap_or(value).to_owned()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_needs_the_browser_that_began_it_and_a_role() {
    let issuer = TestIssuer::start().await.unwrap();
    let settings = [
        ("issuer", issuer.url()),
        ("audience", AUDIENCE),
        ("client_id", "console"),
        ("console_url", CONSOLE),
    ];
    let settings = settings.map(|(key, value)| format!("oidc.{key}={value}")).to_vec();
    let cluster = Secured::start_with(
        |plan| (plan.brokers, plan.web, plan.broker_settings) = (1, true, settings),
        |_| {},
    )
    .await;
    let web = &cluster.cluster.web_address(Member::Broker(1)).unwrap();
    assert!(get(web, "/sign-in", "").await.contains(&format!("href=\"{CONSOLE}/sign-on")));
    // Returns the cookie of the flow, and where the issuer sends the browser.
    let begin = async || {
        let leaving = get(web, "/sign-on?next=topics", "").await;
        let target = header(&leaving, "location").replace(issuer.url(), "");
        let returning = get(issuer.url().trim_start_matches("http://"), &target, "").await;
        (header(&leaving, "set-cookie"), header(&returning, "location").replace(CONSOLE, ""))
    };

    issuer.sign_on_as("dana", &["support", "contractors"]);
    let (flow, back) = begin().await;
    let without_role = get(web, &back, &flow).await;
    assert!(
        without_role.contains("oidc:dana (oidc-group:support, oidc-group:contractors) has no role"),
        "{without_role}"
    );

    succeeds(&cluster, Who::ROOT, "admin role grant viewer oidc-group:support");
    let (own, back) = begin().await;
    for foreign in ["", &flow] {
        assert!(get(web, &back, foreign).await.contains("this browser did not begin this sign-on"));
    }
    let signed_on = get(web, &back, &own).await;
    assert_eq!(header(&signed_on, "refresh"), "0; url=topics");
    assert!(get(web, &back, &own).await.contains("did not accept the sign-on"), "a code works once");

    let session = header(&signed_on, "set-cookie");
    issuer.set_down(true);
    let topics = get(web, "/topics", &session).await;
    assert!(topics.contains("oidc:dana") && topics.contains("orders"), "{topics}");
    assert!(get(web, "/v1/users", &session).await.starts_with("HTTP/1.1 403"));
    succeeds(&cluster, Who::ROOT, "admin role grant blocked oidc-group:contractors");
    assert!(get(web, "/v1/topics", &session).await.contains("oidc:dana is blocked"));

    // The session omits these groups, and the access token has another name.
    issuer.set_down(false);
    let many = Vec::from_iter((0..200).map(|number| format!("project-{number}")));
    issuer.sign_on_as("erin", &Vec::from_iter(many.iter().map(String::as_str).chain(["support"])));
    for (member, expected) in
        [("oidc-group:other", "sign in again"), ("oidc:erin@example.com", "oidc:erin is blocked")]
    {
        let (flow, back) = begin().await;
        let session = header(&get(web, &back, &flow).await, "set-cookie");
        assert!(get(web, "/v1/topics", &session).await.contains("orders"));
        succeeds(&cluster, Who::ROOT, &format!("admin role grant blocked {member}"));
        assert!(get(web, "/v1/topics", &session).await.contains(expected), "{member}");
    }
}
