//! Spoils each source of trust, with and without `access.refuse_stale_trust`, under a new and an open connection of each
//! protocol. The alert must fire, and what was revoked must stay rejected.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use ledgermq::cluster::{ClusterPlan, Member, http_get};
use ledgermq_kafka::ErrorCode;
use ledgermq_mqtt::Qos;
use ledgermq_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use ledgermq_proto::rocketmq::{Code, SendMessageRequest};
use ledgermq_remoting::codes::{request, response};
use serde_json::json;

use crate::caller::{Caller, Credential, Proof};
use crate::cluster::{PATIENCE, Who};
use crate::effects::succeeds;
use crate::openssl::Chain;
use crate::principals::{Kind, Site};
use crate::{BROKER, kafka, messaging, mqtt, remoting, web};

/// A request without a response in this time counts as not served. A test that expects service asks again.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Protocol {
    Grpc,
    Remoting,
    Kafka,
    Mqtt,
    Http,
}

const PROTOCOLS: [Protocol; 5] =
    [Protocol::Grpc, Protocol::Remoting, Protocol::Kafka, Protocol::Mqtt, Protocol::Http];

impl Protocol {
    fn address(self, site: &Site) -> String {
        let cluster = &site.secured.cluster;
        match self {
            Self::Grpc => cluster.access_point(BROKER).unwrap(),
            Self::Remoting => site.secured.setting(BROKER, "listen", remoting::NAME_SERVER),
            Self::Kafka => cluster.kafka_address(BROKER).unwrap(),
            Self::Mqtt => cluster.mqtt_address(BROKER).unwrap(),
            Self::Http => cluster.web_address(BROKER).unwrap(),
        }
    }

    async fn request(self, caller: &Caller) -> Option<bool> {
        Some(match self {
            Self::Grpc => {
                let send = caller.request(SendMessageRequest { messages: vec![messaging::message()] });
                let mut client = MessagingServiceClient::new(caller.channel().await.ok()?);
                client.send_message(send).await.ok()?.into_inner().status?.code == Code::Ok as i32
            }
            Self::Remoting => {
                let route =
                    remoting::call(caller, request::GET_ROUTEINFO_BY_TOPIC, &[("topic", "orders")], "");
                route.await.ok()?.code == response::SUCCESS
            }
            Self::Kafka => {
                let produced = kafka::call(caller, &kafka::produce()).await.ok()?;
                produced.responses[0].partition_responses[0].error_code == ErrorCode::NONE
            }
            Self::Mqtt => {
                mqtt::call(caller.clone(), mqtt::publish("a", "on", Qos::AtLeastOnce)).await.is_ok()
            }
            Self::Http => web::call(caller, "POST", "/v1/topics/orders/messages", "paid").await.is_ok(),
        })
    }

    async fn serves(self, caller: &Caller) -> bool {
        let asked =
            tokio::time::timeout(ANSWER_WITHIN, AssertUnwindSafe(self.request(caller)).catch_unwind());
        matches!(asked.await, Ok(Ok(Some(true))))
    }
}

/// One credential, with a connection of each protocol that can carry it.
struct Fleet(Vec<(Protocol, Caller)>);

impl Fleet {
    fn new(site: &Site, credential: &Credential) -> Self {
        let has_token = matches!(credential.proof, Proof::Token(_));
        let protocols =
            PROTOCOLS.into_iter().filter(|protocol| !has_token || *protocol != Protocol::Remoting);
        Self(protocols.map(|protocol| (protocol, Caller::new(&protocol.address(site), credential))).collect())
    }

    /// Each of its connections has been served.
    async fn open(site: &Site, credential: &Credential) -> Self {
        let mut fleet = Self::new(site, credential);
        for (protocol, caller) in &mut fleet.0 {
            let began = std::time::Instant::now();
            while !protocol.serves(caller).await {
                assert!(began.elapsed() < PATIENCE, "{protocol:?} does not serve {}", credential.name);
                *caller = caller.on_new_connection();
            }
        }
        fleet
    }

    /// Checks the open connections, and new ones.
    async fn expect(&self, site: &Site, is_served: bool, case: &str) {
        join_all(self.0.iter().map(async |(protocol, open)| {
            let what = format!("{case}: {protocol:?} serving {} to be {is_served}", open.credential.name);
            site.secured
                .until(&what, async || protocol.serves(&open.on_new_connection()).await == is_served)
                .await;
            let what = format!("{what} on an open connection");
            site.secured.until(&what, async || protocol.serves(open).await == is_served).await;
        }))
        .await;
    }
}

/// Waits until the shipped alert has that state for the source.
async fn await_alert(site: &Site, source: &str, fires: bool, case: &str) {
    assert!(
        include_str!("../../../deploy/prometheus/rules.yml").contains("expr: ledgermq_trust_stale == 1\n")
    );
    let (address, label) =
        (site.secured.cluster.http_address(BROKER).unwrap(), format!("source=\"{source}\""));
    let has_state = async || {
        let Ok(metrics) = http_get(&address, "/metrics").await else { return false };
        let series = metrics
            .body
            .lines()
            .filter(|line| line.starts_with("ledgermq_trust_stale{") && line.contains(&label));
        series.map(|line| line.ends_with(" 1")).max() == Some(fires)
    };
    site.secured.until(&format!("{case}: the alert to be {fires}"), has_state).await;
}

async fn start(refuses: bool, change: impl FnOnce(&mut ClusterPlan)) -> Site {
    let site = Site::start(|plan| {
        (plan.brokers, plan.nameservers) = (1, 0);
        plan.broker_settings.push(format!("access.refuse_stale_trust={refuses}"));
        change(plan);
    })
    .await;
    site.enrol("shop", &[("*", "All")], Kind::ALL).await;
    succeeds(&site.secured, Who::ROOT, "role grant shop cert:shop-*");
    site
}

async fn start_with_chain(refuses: bool, ca: &str) -> (Site, Chain) {
    let chain = Chain::create();
    let files = [("ca", ca), ("crl", "crl.pem")];
    let settings =
        files.map(|(key, file)| format!("client_certificates.{key}={}", chain.path(file).display()));
    (start(refuses, |plan| plan.broker_settings.extend(settings)).await, chain)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_spoilt_revocation_list_is_silent_or_undoes_a_revocation() {
    for refuses in [false, true] {
        let (mut site, chain) = start_with_chain(refuses, "all.pem").await;
        let [good, stolen] = ["shop-good", "shop-stolen"].map(|name| chain.client(&site, name, &[]));
        let (older, thief) = (chain.current_lists(), Fleet::open(&site, &stolen).await);
        chain.revoke("shop-stolen", "issuing");
        chain.install(&chain.current_lists());
        assert!(chain.accepts("shop-good") && !chain.accepts("shop-stolen"));
        thief.expect(&site, false, "revoked").await;

        for fault in ["missing", "older", "delta", "expired", "malformed", "unreachable"] {
            let case = format!("{fault}, refuses {refuses}");
            let [root, policy, issuing] = chain.current_lists();
            chain.install(&[root.clone(), policy.clone(), issuing]);
            await_alert(&site, "crl", false, &case).await;
            let fleet = Fleet::open(&site, &good).await;
            match fault {
                "missing" => chain.install(&[root, policy]),
                "older" => chain.install(&[root, policy, older[2].clone()]),
                "delta" => chain.install(&[root, policy, chain.list("delta", "-crlexts delta_list")]),
                "expired" => chain.install(&[root, policy, chain.list("issuing", "-crlsec 1")]),
                "malformed" => chain.install(&["<html>Bad gateway</html>".to_owned()]),
                _ => std::fs::remove_file(chain.path("crl.pem")).unwrap(),
            }
            await_alert(&site, "crl", true, &case).await;
            thief.expect(&site, false, &case).await;
            fleet.expect(&site, !refuses || fault != "expired", &case).await;
        }

        site.secured.cluster.kill(BROKER).unwrap();
        chain.install(&older);
        site.secured.cluster.restart(BROKER).unwrap();
        site.secured.cluster.wait_ready(PATIENCE).await.unwrap();
        await_alert(&site, "crl", true, "older at a restart").await;
        Fleet::open(&site, &good).await;
        Fleet::new(&site, &stolen).expect(&site, false, "older at a restart").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_authority_ends_all_below_it_wherever_the_chain_comes_from() {
    for (ca, sends) in
        [("all.pem", &[][..]), ("all.pem", &["issuing", "policy"]), ("root.pem", &["issuing", "policy"])]
    {
        let (site, chain) = start_with_chain(true, ca).await;
        let fleet = Fleet::open(&site, &chain.client(&site, "shop-1", sends)).await;
        assert!(chain.accepts("shop-1"));
        chain.revoke("policy", "root");
        chain.install(&chain.current_lists());
        assert!(!chain.accepts("shop-1"));
        fleet.expect(&site, false, ca).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_authority_that_never_had_a_list_is_reported_when_a_client_uses_it() {
    for refuses in [false, true] {
        let chain = Chain::create();
        chain.install(&chain.current_lists()[..2]);
        let files = [("ca", "root.pem"), ("crl", "crl.pem")];
        let settings =
            files.map(|(key, file)| format!("client_certificates.{key}={}", chain.path(file).display()));
        let site = start(refuses, |plan| plan.broker_settings.extend(settings)).await;
        await_alert(&site, "crl", false, "unused").await;
        let client = chain.client(&site, "shop-1", &["issuing", "policy"]);
        assert!(!chain.accepts("shop-1"));
        Fleet::new(&site, &client).expect(&site, !refuses, "no list").await;
        await_alert(&site, "crl", true, "no list").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn authorities_of_the_same_name_have_their_own_lists() {
    let ((mut site, old), new) = (start_with_chain(true, "all.pem").await, Chain::create());
    let (older, stolen) = (old.current_lists(), old.client(&site, "shop-1", &[]));
    let thief = Fleet::open(&site, &stolen).await;
    old.revoke("shop-1", "issuing");
    old.install(&[old.current_lists(), new.current_lists()].concat());
    old.trust(&(old.read("all.pem") + &new.read("all.pem")));
    Fleet::open(&site, &new.client(&site, "shop-2", &[])).await;
    await_alert(&site, "crl", false, "both").await;

    new.write("issuing.number", "50\n");
    old.install(&[older, new.current_lists()].concat());
    await_alert(&site, "crl", true, "a higher number of the other authority").await;
    thief.expect(&site, false, "a higher number of the other authority").await;

    old.trust(&new.read("all.pem"));
    old.install(&new.current_lists());
    let same_serial = new.client(&site, "shop-1", &[]);
    Fleet::open(&site, &same_serial).await;
    site.secured.cluster.kill(BROKER).unwrap();
    site.secured.cluster.restart(BROKER).unwrap();
    Fleet::open(&site, &same_serial).await;
    await_alert(&site, "crl", false, "replaced").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_part_of_a_divided_list_is_reported() {
    let (site, chain) = start_with_chain(true, "all.pem").await;
    let ([root, policy, _], client) = (chain.current_lists(), chain.client(&site, "shop-1", &[]));
    let whole = chain.list("issuing", "");
    let first = chain.list("issuing", "-crlexts first_part");
    let stolen = Fleet::open(&site, &chain.client(&site, "shop-2", &[])).await;
    chain.revoke("shop-2", "issuing");
    let second = chain.list("issuing", "-crlexts second_part");
    let kept = [root, policy, whole, first].concat();
    chain.install(&[kept.clone(), second]);
    stolen.expect(&site, false, "divided").await;
    await_alert(&site, "crl", false, "divided").await;
    chain.install(&[kept]);
    await_alert(&site, "crl", true, "a part is lost").await;
    stolen.expect(&site, false, "a part is lost").await;
    chain.install(&chain.current_lists());
    await_alert(&site, "crl", false, "undivided").await;
    Fleet::open(&site, &client).await;
}

/// A token with an unknown key makes the node fetch the keys.
async fn refresh(site: &Site) {
    let proof = Proof::Token(site.issuer.signed(&json!({ "kid": "unknown" }), &json!({})));
    let caller = Caller::new(&Protocol::Http.address(site), &Credential { proof, ..Credential::NONE });
    web::call(&caller, "GET", "/v1/permissions", "").await.unwrap_err();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_spoilt_key_set_is_silent_and_a_withdrawn_key_ends_its_connections() {
    for refuses in [false, true] {
        let site = start(refuses, |_| ()).await;
        let (older, stolen) = (site.issuer.key_set(), site.credential(Kind::Token, "shop"));
        let thief = Fleet::open(&site, &stolen).await;
        site.issuer.rotate(false);
        let good = site.credential(Kind::Token, "shop");
        refresh(&site).await;
        thief.expect(&site, false, "withdrawn").await;

        for fault in ["unreachable", "malformed", "missing", "older"] {
            let case = format!("{fault}, refuses {refuses}");
            site.issuer.set_down(false);
            site.issuer.publish(None);
            refresh(&site).await;
            await_alert(&site, "oidc", false, &case).await;
            let fleet = Fleet::open(&site, &good).await;
            match fault {
                "unreachable" => site.issuer.set_down(true),
                "malformed" => site.issuer.publish(Some(json!("Bad gateway"))),
                "missing" => site.issuer.publish(Some(json!({ "keys": [] }))),
                _ => site.issuer.publish(Some(older.clone())),
            }
            refresh(&site).await;
            await_alert(&site, "oidc", true, &case).await;
            fleet.expect(&site, matches!(fault, "unreachable" | "malformed"), &case).await;
        }
        Fleet::new(&site, &stolen).expect(&site, !refuses, "a replaced key is back").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_without_the_home_group_says_so_and_can_refuse() {
    const HOME: Member = Member::Broker(2);
    for refuses in [false, true] {
        let mut site = start(refuses, |plan| {
            (plan.brokers, plan.groups, plan.members) = (2, 2, [(1, vec![2]), (2, vec![1])].into());
            plan.broker_settings.push("access.users_max_age_s=3".to_owned());
        })
        .await;
        for line in ["topic delete orders --yes", "topic create orders --queues 1 --group group-2"] {
            succeeds(&site.secured, Who::ROOT, line);
        }
        let shop = site.credential(Kind::Password, "shop");
        let mut fleet = Fleet::open(&site, &shop).await;
        await_alert(&site, "users", false, "connected").await;

        site.secured.cluster.pause(HOME).unwrap();
        await_alert(&site, "users", true, "unreachable").await;
        let ready = http_get(&site.secured.cluster.http_address(BROKER).unwrap(), "/readyz").await.unwrap();
        assert!(
            ready.body.contains("copy of the users and roles") && (!refuses || ready.status == 503),
            "{ready:?}"
        );
        // The other protocols need the home group for their sessions or metadata.
        fleet.0.retain(|(protocol, _)| refuses || matches!(protocol, Protocol::Grpc | Protocol::Http));
        fleet.expect(&site, !refuses, "unreachable").await;
        site.secured.root.cluster_status(Default::default()).await.expect("an operator can still look");
        site.secured.cluster.resume(HOME).unwrap();
        await_alert(&site, "users", false, "back").await;
        Fleet::open(&site, &shop).await;

        site.secured.cluster.kill_all(&[BROKER, HOME]).unwrap();
        site.secured.cluster.restart(BROKER).unwrap();
        await_alert(&site, "users", true, "missing").await;
        Fleet::new(&site, &shop).expect(&site, false, "missing").await;
    }
}
