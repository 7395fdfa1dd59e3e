//! A nameserver on real ports, fed by leaders and asked by clients.

#[path = "../../broker/protocols/grpc/tests/support/mod.rs"]
mod support;

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ledgermq_common::{GroupName, NodeId, Term, TopicName};
use ledgermq_edge::metadata::registry_client::{Announcement, RegistryClient};
use ledgermq_edge::metadata::route_updates::{ListVersion, TopicRoutes};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::policy::users::settings::{AccessMode, read_keys};
use ledgermq_edge::request::TopicDescription;
use ledgermq_edge::request::topology::{TopicKnowledge, Topology as _};
use ledgermq_nameserver::{Nameserver, NameserverConfig};
use ledgermq_peers::{PeerTls, PeerTlsMode, PeerTlsSection, TcpConnect};
use ledgermq_proto::rocketmq::{self as rmq, Code};
use parking_lot::Mutex;
use support::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::watch;

async fn start() -> Nameserver {
    start_with(PeerTlsSection::default()).await
}

async fn start_with(peer_tls: PeerTlsSection) -> Nameserver {
    start_as(NameserverConfig { peer_tls, ..NameserverConfig::default() }).await
}

async fn start_as(mut config: NameserverConfig) -> Nameserver {
    config.listen.client = "127.0.0.1:0".to_owned();
    config.listen.http = "127.0.0.1:0".to_owned();
    Nameserver::start(config).await.expect("starts")
}

/// The topics of a leader, with all changes since they were made.
#[derive(Debug, Default)]
struct Routes {
    history: u64,
    topics: Mutex<BTreeMap<String, TopicDescription>>,
    changes: Mutex<Vec<String>>,
    reads: AtomicUsize,
}

impl Routes {
    fn of(history: u64, topics: impl IntoIterator<Item = TopicDescription>) -> Arc<Self> {
        let topics = topics.into_iter().map(|topic| (topic.name.to_string(), topic)).collect();
        Arc::new(Self { history, topics: Mutex::new(topics), ..Self::default() })
    }

    fn set(&self, name: &str, topic: Option<TopicDescription>) {
        match topic {
            Some(topic) => self.topics.lock().insert(name.to_owned(), topic),
            None => self.topics.lock().remove(name),
        };
        self.changes.lock().push(name.to_owned());
    }
}

impl TopicRoutes for Routes {
    fn version(&self) -> ListVersion {
        ListVersion { index: self.changes.lock().len() as u64, log_time_ms: self.history }
    }

    fn changed_since(&self, since: ListVersion, max: usize) -> Option<(ListVersion, Vec<String>)> {
        let names: Vec<_> =
            self.changes.lock().iter().skip(since.index as usize).take(max).cloned().collect();
        let reached = ListVersion { index: since.index + names.len() as u64, ..since };
        (since.log_time_ms == self.history).then_some((reached, names))
    }

    fn topic(&self, name: &str) -> Option<TopicDescription> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        self.topics.lock().get(name).cloned()
    }

    fn topic_after(&self, name: &str) -> Option<TopicDescription> {
        self.reads.fetch_add(1, Ordering::Relaxed);
        let topics = self.topics.lock();
        topics
            .range::<str, _>((Bound::Excluded(name), Bound::Unbounded))
            .next()
            .map(|(_, topic)| topic.clone())
    }

    fn runs_since_ms(&self) -> Option<u64> {
        None
    }

    fn reopened_ms(&self) -> u64 {
        0
    }

    fn revoked_perm(&self) -> u8 {
        0
    }
}

fn announcement(cluster: &Cluster, leader: u64, term: u64) -> Announcement {
    Announcement {
        identity: None,
        cluster: "test".to_owned(),
        group: cluster.view.clone(),
        leader: NodeId(leader),
        term: Term(term),
        cluster_groups: [(GROUP.to_owned(), 1)].into(),
        auto_create_topics: false,
        default_queues: 8,
        topics_version: 1,
        topics: Routes::of(1, cluster.agreed.topics.lock().values().cloned()),
    }
}

fn route() -> rmq::QueryRouteRequest {
    rmq::QueryRouteRequest { topic: resource(TOPIC), endpoints: None }
}

async fn http_status(nameserver: &Nameserver, path: &str) -> String {
    let mut stream = tokio::net::TcpStream::connect(nameserver.http_addr()).await.expect("connects");
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.expect("writes");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.expect("reads");
    answer
}

async fn wait_for(nameserver: &Nameserver, path: &str, wanted: impl Fn(&str) -> bool) {
    let asking = async {
        while !wanted(&http_status(nameserver, path).await) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), asking).await.expect(path);
}

/// Repeats the current announcement until the nameserver has rejected it.
async fn await_rejection(nameserver: &Nameserver, announcer: &watch::Sender<Option<Announcement>>) {
    let rejected = |metrics: &str| -> u64 {
        let name = "ledgermq_nameserver_registrations_refused_total ";
        metrics.lines().find_map(|line| line.strip_prefix(name)?.parse().ok()).expect(name)
    };
    // One request with the previous announcement may be in flight.
    let earlier = rejected(&http_status(nameserver, "/metrics").await) + 1;
    wait_for(nameserver, "/metrics", |metrics| {
        announcer.send_modify(|_| {});
        rejected(metrics) > earlier
    })
    .await;
}

#[tokio::test]
async fn a_cold_nameserver_holds_requests_until_it_knows_the_cluster() {
    let cluster = Cluster::start(2).await;
    cluster.elect(Some(2));
    let nameserver = start().await;
    assert!(http_status(&nameserver, "/readyz").await.starts_with("HTTP/1.1 503"));
    let mut client = client(nameserver.client_addr()).await;
    let asking = tokio::spawn(async move {
        let route = client.query_route(java(route())).await.expect("gRPC OK").into_inner();
        (client, route)
    });
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(!asking.is_finished(), "held");

    let (_told, announcements) = watch::channel(Some(announcement(&cluster, 2, 1)));
    let addresses = [nameserver.client_addr().to_string()];
    let _registry = RegistryClient::start(&addresses, announcements, Arc::new(TcpConnect), &Arc::default());
    let (mut client, route) = asking.await.expect("task");
    assert_eq!(code_of(&route.status), Code::Ok);
    assert_eq!(route.message_queues.len(), 4);
    assert!(http_status(&nameserver, "/readyz").await.starts_with("HTTP/1.1 200"));
    assert!(http_status(&nameserver, "/livez").await.starts_with("HTTP/1.1 200"));
    assert!(http_status(&nameserver, "/metrics").await.contains("ledgermq_nameserver_cluster_known 1"));

    let sent = client.send_message(java(send("m"))).await.expect("gRPC OK").into_inner();
    assert_eq!(code_of(&sent.status), Code::Ok, "every RPC works through the access point");
    let (status, messages) = collect(&mut client, java(receive(Some(Duration::from_secs(1))))).await;
    assert_eq!((status.code(), messages.len()), (Code::Ok, 1));
    nameserver.shutdown().await;
}

#[tokio::test]
async fn a_nameserver_that_never_hears_of_a_cluster_says_not_now_rather_than_nothing() {
    let nameserver = start().await;
    let mut client = client(nameserver.client_addr()).await;
    let answer = client.query_route(request("JAVA", Duration::from_millis(800), route())).await;
    assert_eq!(code_of(&answer.expect("gRPC OK").into_inner().status), Code::HaNotAvailable);
}

#[tokio::test]
async fn a_new_leader_is_used_at_once_and_a_deposed_one_is_not_believed() {
    let cluster = Cluster::start(3).await;
    cluster.elect(Some(1));
    let nameserver = start().await;
    let addresses = [nameserver.client_addr().to_string()];
    let (first, announcements) = watch::channel(Some(announcement(&cluster, 1, 5)));
    let _first = RegistryClient::start(&addresses, announcements, Arc::new(TcpConnect), &Arc::default());
    let mut client = client(nameserver.client_addr()).await;
    let sent = client.send_message(java(send("a"))).await.expect("gRPC OK").into_inner();
    assert_eq!(code_of(&sent.status), Code::Ok);

    cluster.elect(Some(3));
    let (_second, announcements) = watch::channel(Some(announcement(&cluster, 3, 6)));
    let _second_client =
        RegistryClient::start(&addresses, announcements, Arc::new(TcpConnect), &Arc::default());
    let sent = client.send_message(java(send("b"))).await.expect("gRPC OK").into_inner();
    assert_eq!(code_of(&sent.status), Code::Ok);

    // The deposed leader does not know it and goes on announcing. It is trusted until its successor has registered.
    await_rejection(&nameserver, &first).await;
    first.send_modify(|told| {
        if let Some(told) = told {
            told.topics_version += 1;
            told.topics = Routes::of(2, []);
        }
    });
    await_rejection(&nameserver, &first).await;
    for id in ["c", "d"] {
        let sent = client.send_message(java(send(id))).await.expect("gRPC OK").into_inner();
        assert_eq!(code_of(&sent.status), Code::Ok);
    }
    assert_eq!(cluster.agreed.stored.lock().len(), 4);
    assert_eq!(cluster.node(3).member.requests.lock().len(), 3);
}

#[tokio::test]
async fn where_nodes_need_certificates_who_has_none_registers_nothing() {
    let directory = tempfile::tempdir().expect("a directory");
    let secret = directory.path().join("secret");
    std::fs::write(&secret, "5e".repeat(32)).expect("a file");
    let secret = secret.display().to_string();
    let section = PeerTlsSection { mode: PeerTlsMode::Enforcing, secret, ..PeerTlsSection::default() };
    let node = PeerTls::load(&section).expect("a usable secret");
    let (cluster, nameserver) = (Cluster::start(1).await, start_with(section).await);
    let addresses = [nameserver.client_addr().to_string()];
    let (_told, announcements) = watch::channel(Some(announcement(&cluster, 1, 1)));

    let refused = "ledgermq_peer_handshakes_failed_total{reason=\"plaintext\"} ";
    let _stranger =
        RegistryClient::start(&addresses, announcements.clone(), Arc::new(TcpConnect), &Arc::default());
    wait_for(&nameserver, "/metrics", |text| !text.contains(&format!("{refused}0"))).await;
    assert!(http_status(&nameserver, "/readyz").await.starts_with("HTTP/1.1 503"));

    let _node = RegistryClient::start(&addresses, announcements, node, &Arc::default());
    wait_for(&nameserver, "/readyz", |text| text.starts_with("HTTP/1.1 200")).await;
    nameserver.shutdown().await;
}

#[tokio::test]
async fn a_registration_without_the_access_key_does_not_move_a_route() {
    let directory = tempfile::tempdir().expect("a directory");
    let key_file = |name: &str| {
        let path = directory.path().join(name);
        std::fs::write(&path, name.repeat(32)).expect("a file");
        path.display().to_string()
    };
    let with_key =
        |name| Arc::new(Guard::new(AccessMode::Enforcing, read_keys(&key_file(name)).expect("a key")));
    let cluster = Cluster::start(1).await;
    let mut moved = announcement(&cluster, 1, 99);
    moved.group.members[0].group_address = "127.0.0.1:9".to_owned();
    let (_told, true_route) = watch::channel(Some(announcement(&cluster, 1, 1)));
    let (_moved, false_route) = watch::channel(Some(moved));

    for (is_required, stranger) in [(false, Arc::default()), (false, with_key("b")), (true, Arc::default())] {
        let mut config = NameserverConfig::default();
        (config.access.key_file, config.registry.require_authentication) = (key_file("a"), is_required);
        let nameserver = start_as(config).await;
        let addresses = [nameserver.client_addr().to_string()];
        let register = |route, guard| RegistryClient::start(&addresses, route, Arc::new(TcpConnect), &guard);
        let is_ready = |text: &str| text.starts_with("HTTP/1.1 200");
        let _leader = (!is_required).then(|| register(true_route.clone(), with_key("a")));
        wait_for(&nameserver, "/readyz", |text| is_required || is_ready(text)).await;

        let _stranger = register(false_route.clone(), stranger);
        let members = || nameserver.registry().cluster().map(|view| view.groups[GROUP].members.clone());
        let expected = (!is_required).then(|| cluster.view.members.clone());
        let is_decided =
            |text: &str| !text.contains("registrations_refused_total 0") || members() != expected;
        wait_for(&nameserver, "/metrics", is_decided).await;
        assert_eq!(members(), expected);

        let _leader = register(true_route.clone(), with_key("a"));
        wait_for(&nameserver, "/readyz", is_ready).await;
        assert_eq!(members(), Some(cluster.view.members.clone()));
    }
}

#[tokio::test]
async fn a_port_in_use_and_a_wrong_value_are_named() {
    let nameserver = start().await;
    let mut config = NameserverConfig::default();
    config.listen.client = "127.0.0.1:0".to_owned();
    config.listen.http = nameserver.http_addr().to_string();
    let error = Nameserver::start(config.clone()).await.map(|_| ()).expect_err("port in use").to_string();
    assert!(error.contains("listen.http"), "{error}");
    config.listen.client = "nowhere".to_owned();
    let error = Nameserver::start(config).await.map(|_| ()).expect_err("wrong value").to_string();
    assert!(error.contains("listen.client") && error.contains("nowhere"), "{error}");
}

#[tokio::test]
async fn topics_are_listed_once_and_then_even_a_new_leader_sends_only_changes() {
    let (cluster, nameserver) = (Cluster::start(2).await, start().await);
    let addresses = [nameserver.client_addr().to_string()];
    let template = cluster.agreed.topics.lock().values().next().cloned().expect("a topic");
    let name = |name: &str| TopicName::parse(name).expect("a name");
    let topic = |text: &str| TopicDescription { name: name(text), ..template.clone() };
    let group = GroupName::parse(GROUP).expect("a name");
    let knows =
        |text: &str| matches!(nameserver.registry().topic(&group, &name(text)), TopicKnowledge::Known(_));
    let lead = |node, term, routes: &Arc<Routes>| {
        let announced = Announcement { topics: routes.clone(), ..announcement(&cluster, node, term) };
        let (sender, receiver) = watch::channel(Some(announced));
        (sender, RegistryClient::start(&addresses, receiver, Arc::new(TcpConnect), &Arc::default()))
    };
    let has_topics = async |count: usize| {
        let line = format!("ledgermq_nameserver_topics {count}\n");
        wait_for(&nameserver, "/metrics", |text| text.contains(&line)).await;
    };
    let routes = Routes::of(1, (0..5_000).map(|number| topic(&format!("topic-{number}"))));
    let first = lead(1, 1, &routes);
    has_topics(5_000).await;

    drop(first);
    routes.reads.store(0, Ordering::Relaxed);
    routes.set("topic-7", None);
    ["a", "z"].into_iter().for_each(|name| routes.set(name, Some(topic(name))));
    let second = lead(2, 2, &routes);
    has_topics(5_001).await;
    assert!(knows("a") && knows("z") && !knows("topic-7"));
    assert!(routes.reads.load(Ordering::Relaxed) < 100, "the topics were listed again");

    drop(second);
    let restored = Routes::of(2, (1_000..4_000).map(|number| topic(&format!("topic-{number}"))));
    let _third = lead(1, 3, &restored);
    has_topics(3_000).await;
    assert!(knows("topic-1000") && !knows("a") && !knows("z") && !knows("topic-2"));
}
