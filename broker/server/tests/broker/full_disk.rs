//! A full disk as clients and operators see it: producers are told, everybody else goes on, and service
//! comes back by itself.

use ledgermq_broker::BrokerConfig;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::{CreateTopicRequest, SetTopicRetentionRequest};
use ledgermq_proto::rocketmq::{Code, MessageType, SendMessageResponse, TransactionResolution};
use serde_json::json;
use tokio::runtime::Runtime;
use tonic::transport::Endpoint;

use crate::support::client::{Receive, code, id, message};
use crate::support::small_disk::SmallDisk;
use crate::support::{Client, Cluster, Node, eventually};
use crate::transactions::{end, half};
use crate::{kept_files, support};

const DISK_MIB: u64 = 176;
const BODY_BYTES: usize = 64 << 10;
const MESSAGES_MAX: usize = 4_000;

struct Bed {
    cluster: Cluster,
    runtime: Runtime,
    disks: Vec<SmallDisk>,
}

impl Bed {
    fn start(nodes: usize, adjust: impl Fn(&mut BrokerConfig)) -> Option<Self> {
        let disks = (0..nodes).map(|_| SmallDisk::mount(DISK_MIB)).collect::<Option<Vec<_>>>()?;
        let cluster = Cluster::start_with(nodes, |config| {
            let at = usize::try_from(config.node.id).expect("a few nodes") - 1;
            config.storage.data_dir = disks[at].path().join("data");
            adjust(config);
        });
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
        Some(Self { cluster, runtime: runtime.expect("a runtime"), disks })
    }

    fn client(&self, node: usize) -> Client {
        self.runtime.block_on(Client::connect(&self.cluster.nodes[node].client_addr()))
    }

    fn send(&self, client: &Client, name: &str, body: &str) -> SendMessageResponse {
        self.runtime.block_on(client.try_send(vec![message("t", name, body)])).expect("an answer")
    }

    /// Sends until a message is refused for want of room; answers how many were stored and what was said.
    fn fill(&self, client: &Client) -> (usize, String) {
        let body = "x".repeat(BODY_BYTES);
        for number in 0..MESSAGES_MAX {
            let sent = self.send(client, &format!("m{number}"), &body);
            match code(sent.status.as_ref()) {
                Code::Ok => {}
                Code::TooManyRequests => return (number, sent.status.expect("a status").message),
                other => panic!("{other:?}: {sent:?}"),
            }
        }
        panic!("the disk does not become full");
    }

    fn consume(&self, client: &Client, group: &str) -> String {
        self.runtime.block_on(async {
            let one = Receive { batch: 1, ..Receive::default() };
            let (answer, messages) = client.receive("t", group, one).await;
            assert_eq!(answer, Code::Ok, "consumers are served");
            let first = messages.first().expect("a message");
            assert_eq!(client.ack("t", group, first).await, Code::Ok, "acknowledgements are taken");
            id(first).to_owned()
        })
    }

    fn wait_taken(&self, client: &Client, name: &str) {
        eventually("messages to be taken again", || {
            (code(self.send(client, name, "after").status.as_ref()) == Code::Ok).then_some(())
        });
    }

    fn keep(&self, node: usize, retention_ms: u64) {
        let address = format!("http://{}", self.cluster.nodes[node].client_addr());
        let request = SetTopicRetentionRequest { topic: "t".to_owned(), retention_ms: Some(retention_ms) };
        self.runtime.block_on(async {
            let endpoint = Endpoint::from_shared(address).expect("an address");
            let mut admin = AdminClient::new(endpoint.connect().await.expect("a broker"));
            admin.set_topic_retention(request).await.expect("an administrator is served");
        });
    }
}

fn says(node: &Node, path: &str) -> (u16, String) {
    node.http(path)
}

#[test]
fn producers_are_told_while_a_disk_is_full_and_served_when_an_administrator_makes_it_larger() {
    let Some(bed) = Bed::start(1, |_| {}) else { return };
    let client = bed.client(0);
    let (stored, said) = bed.fill(&client);
    assert!(stored > 0 && said.contains("storage.log_room_min_bytes"), "{stored}: {said}");
    let repeated = bed.send(&client, "m0", &"x".repeat(BODY_BYTES));
    assert_eq!(code(repeated.status.as_ref()), Code::Ok, "what is stored already is answered: {repeated:?}");

    let node = &bed.cluster.nodes[0];
    let (status, body) = says(node, "/readyz");
    assert!(status == 503 && body.contains("storage.log_room_min_bytes"), "{status}: {body}");
    assert_eq!(says(node, "/readyz/consumers").0, 200);
    let (_, metrics) = says(node, "/metrics");
    let figure = |name: &str| {
        let line = metrics.lines().find(|line| line.starts_with(name)).expect(name);
        line.rsplit(' ').next().and_then(|value| value.parse::<f64>().ok()).expect(name)
    };
    assert!(figure("ledgermq_log_room_bytes") < figure("ledgermq_log_room_min_bytes"), "{metrics}");
    for _ in 0..3 {
        bed.consume(&client, "readers");
    }

    bed.disks[0].resize(2 * DISK_MIB);
    bed.wait_taken(&client, "after");
    node.wait_ready();
}

#[test]
fn a_shorter_retention_frees_a_full_disk_while_the_broker_runs() {
    let Some(bed) = Bed::start(1, |config| config.topics.retention_check_ms = 200) else { return };
    let client = bed.client(0);
    bed.fill(&client);
    bed.keep(0, 1_000);
    bed.wait_taken(&client, "after");
}

#[test]
fn a_purge_frees_a_full_disk_although_another_topic_has_an_older_message() {
    let Some(bed) = Bed::start(1, |config| config.topics.retention_check_ms = 200) else { return };
    let client = bed.client(0);
    bed.runtime.block_on(client.send(message("orders", "first", "first")));
    bed.fill(&client);
    bed.runtime.block_on(support::purge(&bed.cluster, 0, "t"));
    bed.wait_taken(&client, "after");
    let (_, orders) = bed.runtime.block_on(client.receive("orders", "readers", Receive::default()));
    assert_eq!(Vec::from_iter(orders.iter().map(id)), ["first"]);
}

#[test]
fn a_rolled_back_message_does_not_fill_the_disk_with_purged_ones() {
    let Some(bed) = Bed::start(1, |config| config.topics.retention_check_ms = 100) else { return };
    bed.disks[0].resize(2 * DISK_MIB);
    let (client, node, body) = (bed.client(0), &bed.cluster.nodes[0], "x".repeat(1 << 20));
    bed.runtime.block_on(async {
        let (name, message_type) = ("payments".to_owned(), MessageType::Transaction.into());
        let topic = CreateTopicRequest { name, queues: 1, message_type, ..Default::default() };
        support::admin(&bed.cluster, 0).await.create_topic(topic).await.expect("created");
        let sent = client.try_send(vec![half("payments", "payment")]).await.expect("sent").entries.remove(0);
        let ended = end(&client, "payments", &sent.transaction_id, TransactionResolution::Rollback).await;
        assert_eq!(ended.0, Code::Ok);
    });
    let is_short = || node.hosted().group().is_short_of_room();
    eventually("the larger disk", || (!is_short()).then_some(()));
    for number in (0..).take_while(|number| *number < 70 || !is_short()) {
        assert_eq!(code(bed.send(&client, &number.to_string(), &body).status.as_ref()), Code::Ok);
    }
    bed.runtime.block_on(support::purge(&bed.cluster, 0, "t"));
    kept_files::await_deletion(node);
}

#[test]
fn a_table_with_default_settings_is_compacted_while_its_live_values_still_fit() {
    const KEYS: usize = 40;
    let Some(bed) = Bed::start(1, kept_files::settings) else { return };
    bed.disks[0].resize(256);
    let (client, node, body) = (bed.client(0), &bed.cluster.nodes[0], "x".repeat(1 << 20));
    assert_eq!(code(bed.send(&client, "first", "first").status.as_ref()), Code::Ok);
    kept_files::configure(node, "t", json!({ "cleanup.policy": "compact" }));
    for number in 0..300 {
        let mut update = message("t", &number.to_string(), &body);
        update.system_properties.as_mut().expect("system properties").keys =
            vec![(number % KEYS).to_string()];
        eventually("room for an update", || {
            let sent = bed.runtime.block_on(client.try_send(vec![update.clone()])).expect("an answer");
            (code(sent.status.as_ref()) == Code::Ok).then_some(())
        });
    }
    assert!(node.hosted().state().kept_files().disk_bytes() >= (KEYS as u64) << 20);
}

#[test]
fn a_broker_starts_on_a_disk_without_a_free_byte_and_keeps_its_checkpoint() {
    let Some(mut bed) = Bed::start(1, |_| {}) else { return };
    let client = bed.client(0);
    for number in 0..3 {
        assert_eq!(code(bed.send(&client, &format!("m{number}"), "body").status.as_ref()), Code::Ok);
    }
    bed.cluster.nodes[0].shut_down();
    bed.disks[0].fill();
    bed.cluster.nodes[0].start();
    let node = &bed.cluster.nodes[0];
    eventually("consumers to be served", || (says(node, "/readyz/consumers").0 == 200).then_some(()));
    let derived = bed.disks[0].path().join("data");
    let aside = walk(&derived).into_iter().find(|path| path.contains("sled.bad"));
    assert_eq!(aside, None, "a full disk is no damage");

    let client = bed.client(0);
    bed.consume(&client, "readers");
    let refused = bed.send(&client, "m3", "body");
    assert_eq!(code(refused.status.as_ref()), Code::TooManyRequests, "{refused:?}");
    bed.disks[0].free();
    bed.wait_taken(&client, "m3");
}

fn walk(directory: &std::path::Path) -> Vec<String> {
    let mut found = Vec::new();
    for item in std::fs::read_dir(directory).expect("a directory") {
        let path = item.expect("an entry").path();
        found.push(path.display().to_string());
        if path.is_dir() {
            found.extend(walk(&path));
        }
    }
    found
}

#[test]
fn a_leader_with_a_full_disk_gives_way_and_full_disks_elect_and_serve_consumers() {
    let Some(mut bed) = Bed::start(3, |_| {}) else { return };
    let was = bed.cluster.leader();
    let client = bed.client(bed.cluster.follower());
    bed.wait_taken(&client, "before");
    bed.disks[was].fill();
    eventually("another leader", || (0..3).find(|at| *at != was && bed.cluster.nodes[*at].leads("g")));
    bed.wait_taken(&client, "meanwhile");

    for at in (0..3).filter(|at| *at != was) {
        bed.disks[at].fill();
    }
    // Each another message: one that was taken before the leader knew is answered for ever.
    let mut numbers = 0..;
    eventually("producers to be refused", || {
        let sent = bed.send(&client, &format!("late {:?}", numbers.next()), "body");
        (code(sent.status.as_ref()) == Code::TooManyRequests).then_some(())
    });
    let leader = bed.cluster.leader();
    bed.cluster.nodes[leader].kill();
    let client = bed.client(bed.cluster.leader());
    bed.consume(&client, "readers");

    for disk in &bed.disks {
        disk.free();
    }
    bed.wait_taken(&client, "after");
    bed.cluster.nodes[leader].start();
    bed.cluster.wait_ready();
}
