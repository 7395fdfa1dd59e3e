//! The web console against clusters of processes: in a browser, and the number of calls behind each page.

mod on_call;

use std::collections::BTreeMap;
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ledgermq_cluster::Member;
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_jepsen_tests::installation;
use ledgermq_jepsen_tests::users::administrator;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::process::Command;

const WITHIN: Duration = Duration::from_secs(60);
/// More than a page of the console has.
const MANY: usize = 60;

async fn single_broker(settings: &[&str]) -> Result<Bed> {
    Bed::make(|plan| {
        (plan.web, plan.brokers, plan.nameservers) = (true, 1, 0);
        plan.broker_settings = settings.iter().map(|setting| (*setting).to_owned()).collect();
    })
    .await
}

/// The command that runs a program of `jepsen-tests/operations/console`; `None` if this machine lacks the tools.
fn browser(program: &str) -> Result<Option<Command>> {
    let is_missing = installation::lacks("operations/console", &["chromium", "node", "npm"]);
    ensure!(!is_missing || std::env::var_os("CI").is_none(), "CI needs chromium, node and npm");
    if is_missing {
        return Ok(None);
    }
    let program = installation::node("operations/console", program)?.context("node is installed")?;
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let chromium =
        std::env::split_paths(&folders).map(|folder| folder.join("chromium")).find(|file| file.is_file());
    let mut node = Command::new("node");
    node.arg(program).env("CHROMIUM", chromium.context("chromium is installed")?).kill_on_drop(true);
    Ok(Some(node))
}

/// The journeys are in `jepsen-tests/operations/console/journeys.js`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_operator_works_in_a_browser() -> Result<()> {
    let Some(mut node) = browser("journeys.js")? else { return Ok(()) };
    let secured =
        Bed::make(|plan| (plan.web, plan.nameservers, plan.administrator) = (true, 0, Some(administrator())));
    let mut secured = secured.await?;
    let open = single_broker(&["web.path_prefix=/mq"]).await?;
    let brokers = secured
        .cluster
        .brokers()
        .map(|broker| Ok(format!("http://{}/", secured.cluster.web_address(broker)?)));
    let clusters = json!({
        "brokers": brokers.collect::<Result<Vec<_>>>()?,
        "open": format!("http://{}/mq/", open.cluster.web_address(Member::Broker(1))?),
        "administrator": { "user": administrator().access_key, "password": administrator().secret_key },
    });
    let mut node = node.arg(clusters.to_string()).stdout(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(node.stdout.take().context("a pipe")?).lines();
    let mut journey = "preparation".to_owned();
    while let Some(line) = lines.next_line().await? {
        match line.strip_prefix("kill ") {
            Some(broker) => drop(secured.cluster.kill(Member::Broker(broker.parse()?))?),
            None => journey = line,
        }
    }
    ensure!(node.wait().await?.success(), "the browser failed in \"{journey}\"; its error is printed above");
    open.passed().await?;
    secured.passed().await
}

/// Returns the head and the body of a response with status 200.
async fn request(address: &str, method: &str, path: &str, body: &str) -> Result<(String, String)> {
    let mut stream = TcpStream::connect(address).await?;
    let head = format!("{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Type: application/json");
    stream.write_all(format!("{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    let (head, body) = response.split_once("\r\n\r\n").context("an HTTP response")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{method} {path}: {response}");
    Ok((head.to_owned(), body.to_owned()))
}

async fn api(address: &str, method: &str, path: &str, body: Value) -> Result<Value> {
    Ok(serde_json::from_str(&request(address, method, &format!("/v1/{path}"), &body.to_string()).await?.1)?)
}

/// Adds a row to every list: a topic of the group `billing`, a group of the topic `orders`, a message, a dead letter,
/// a timer, a transaction and a quota.
async fn add_row(address: &str, row: usize) -> Result<()> {
    let post = async |path: &str, body| api(address, "POST", path, body).await;
    for topic in [format!("topic-{row}"), "orders".to_owned()] {
        post(&format!("topics/{topic}/messages?key=same"), json!(row)).await?;
        let received =
            post(&format!("topics/{topic}/groups/billing/receive"), json!({ "wait_ms": 20_000 })).await?;
        if topic == "orders" {
            post(
                "topics/orders/groups/billing/dead-letter",
                json!({ "handles": [received["messages"][0]["handle"]] }),
            )
            .await?;
        }
    }
    post(&format!("topics/orders/groups/group-{row}/receive"), json!({ "invisible_ms": 600_000 })).await?;
    post("topics/reminders/messages?delay=1h", json!(row)).await?;
    post("topics/payments/messages?half=true", json!(row)).await?;
    let quota = json!({ "messages_per_second": "1000" });
    api(address, "PUT", &format!("quotas/produce/topic/topic-{row}"), quota).await.map(drop)
}

/// The admin calls of a page once it has at least `rows` table rows, as its `Server-Timing` header reports them.
async fn calls(address: &str, path: &str, rows: usize) -> Result<u32> {
    let deadline = Instant::now() + WITHIN;
    loop {
        let (head, body) = request(address, "GET", path, "").await?;
        let shown =
            body.split("<tbody>").skip(1).map(|table| table.split("</tbody>").next().unwrap_or_default());
        let shown = shown.map(|table| table.matches("<tr").count()).max().unwrap_or(0);
        ensure!(shown < MANY, "{path} is not paged");
        if shown >= rows {
            let (_, calls) = head.split_once("calls;desc=").with_context(|| format!("{path}: {head}"))?;
            return Ok(calls.split(',').next().unwrap_or_default().parse()?);
        }
        ensure!(Instant::now() < deadline, "{path} has {shown} of {rows} rows: {body}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_calls_of_a_page_do_not_grow_with_its_rows() -> Result<()> {
    let bed = single_broker(&[]).await?;
    let address = &bed.cluster.web_address(Member::Broker(1))?;
    api(address, "PUT", "topics/reminders", json!({ "message_type": "DELAY" })).await?;
    api(address, "PUT", "topics/payments", json!({ "message_type": "TRANSACTION" })).await?;
    // With the rows that each page has in the end.
    let pages = [
        ("/", 5),
        ("/topics", 50),
        ("/topic?name=orders", 50),
        ("/groups?order=lag", 50),
        ("/group?name=billing", 50),
        ("/messages?topic=orders", 50),
        ("/messages?topic=orders&by=key&value=same", 8),
        ("/messages?topic=orders&by=time&value=1h", 50),
        ("/transactions", 50),
        ("/timers", 50),
        ("/dead-letters?group=billing", 50),
        ("/quotas", 50),
    ];
    add_row(address, 0).await?;
    let mut with_one = BTreeMap::new();
    for (path, _) in pages {
        with_one.insert(path, calls(address, path, 1).await?);
    }
    for row in 1..MANY {
        add_row(address, row).await?;
    }
    for (path, rows) in pages {
        let with_many = calls(address, path, rows).await?;
        ensure!((1..=5).contains(&with_many), "{path} makes {with_many} calls");
        ensure!(
            with_many == with_one[path],
            "{path} makes {with_many} calls, and {} with one row",
            with_one[path]
        );
    }
    bed.passed().await
}
