//! Draining a node, and the gateway in front of the brokers. Faults of whole machines, with the Java client, are in
//! `jepsen-tests/operations/failover`.

use std::io::{Read as _, Write as _};

use bytes::Bytes;
use ledgermq_gateway::{Gateway, GatewayConfig};
use ledgermq_peers::PeerTlsMode;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::{DrainNodeRequest, DrainNodeResponse};
use ledgermq_remoting::bodies::{
    Body as _, ConsumeFrom, ConsumeType, ConsumerData, ConsumerIds, Heartbeat, MessageModel, Subscription,
    TopicRoute,
};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::gateway::{Attach, MARKER};
use ledgermq_remoting::headers::{ConsumerGroupRequest, PullRequest, RouteRequest};
use tokio::runtime::Runtime;
use tonic::transport::Endpoint;
use tonic::{Code, Status};

use crate::remoting::{Nothing, Wire, start};
use crate::remoting_messages::{TOPIC, bodies, pulled, stored, to_queue};
use crate::support::{Cluster, eventually, free_ports, free_ports_and_below, http_get};

const GROUP: &str = "readers";

fn send(wire: &mut Wire, body: &'static str) {
    stored(&wire.call_with(
        request::SEND_MESSAGE,
        &to_queue(0, &[("UNIQ_KEY", body), ("body", body)]),
        body.into(),
    ));
}

/// Asks the last node, which passes the call on.
fn drain(cluster: &Cluster, node: u64, cancel: bool) -> Result<DrainNodeResponse, Status> {
    let address = format!("http://{}", cluster.nodes[2].client_addr());
    Runtime::new().expect("a runtime").block_on(async {
        let channel = Endpoint::from_shared(address).expect("an address").connect().await;
        let mut admin = AdminClient::new(channel.expect("a broker"));
        let response = admin.drain_node(DrainNodeRequest { node, cancel, only_by_this_node: false }).await;
        response.map(tonic::Response::into_inner)
    })
}

fn wait_for_routes(name_servers: &[String], address: &str) {
    for name_server in name_servers {
        let mut wire = Wire::connect(name_server);
        eventually("the route to name the node", || {
            let asked = RouteRequest { topic: TOPIC.to_owned(), standard_json_only: None };
            let route = TopicRoute::read(&wire.call(request::GET_ROUTEINFO_BY_TOPIC, &asked).body).ok()?;
            (route.broker_datas[0].broker_addrs[&0] == address).then_some(())
        });
    }
}

#[test]
fn a_drained_node_leaves_the_routes_and_keeps_forwarding_unless_it_is_the_last() {
    let (cluster, name_servers) = start(3, |_| {});
    let address = |node: usize| cluster.nodes[node - 1].config.listen.remoting.as_str();
    let mut wire = Wire::connect(address(1));
    send(&mut wire, "before");

    let begun = drain(&cluster, 1, false).expect("a drain");
    assert!(begun.draining && begun.connections == 1 && begun.remaining_ms > 0, "{begun:?}");
    wait_for_routes(&name_servers, address(2));
    let (status, reasons) = cluster.nodes[0].http("/readyz");
    assert!(status == 503 && reasons.contains("draining"), "{reasons}");
    send(&mut wire, "during");
    drop(wire);
    eventually("the drain to end", || (drain(&cluster, 1, false).ok()?.remaining_ms == 0).then_some(()));

    assert_eq!(drain(&cluster, 2, false).expect("a drain").remaining_ms, 0, "it has no clients");
    assert_eq!(drain(&cluster, 3, false).expect_err("the last node").code(), Code::FailedPrecondition);
    assert_eq!(drain(&cluster, 9, false).expect_err("no node").code(), Code::InvalidArgument);
    wait_for_routes(&name_servers, address(3));

    assert!(!drain(&cluster, 1, true).expect("the way back").draining);
    wait_for_routes(&name_servers, address(1));
}

#[test]
fn a_stopping_node_resets_its_connections_so_that_clients_do_not_wait_for_lost_requests() {
    let (mut cluster, _) = start(1, |_| {});
    let mut wire = Wire::connect(&cluster.nodes[0].config.listen.remoting);
    send(&mut wire, "before");
    cluster.nodes[0].shut_down();
    assert!(wire.ends_with_reset());
}

struct RunningGateway {
    config: GatewayConfig,
    _gateway: Gateway,
    _runtime: Runtime,
}

impl RunningGateway {
    /// Has the `peer_tls` of the brokers. Its clients go to the first broker.
    fn start(cluster: &Cluster) -> Self {
        let mut config = GatewayConfig {
            brokers: cluster.nodes.iter().map(|node| node.config.listen.remoting.clone()).collect(),
            // A busy machine is no failure.
            broker_timeout_ms: 20_000,
            peer_tls: cluster.nodes[0].config.peer_tls.clone(),
            ..GatewayConfig::default()
        };
        config.listen.remoting = format!("127.0.0.1:{}", free_ports_and_below(1, 2)[0]);
        config.listen.http = format!("127.0.0.1:{}", free_ports(1)[0]);
        let runtime = Runtime::new().expect("a runtime");
        let gateway = runtime.block_on(Gateway::start(config.clone())).expect("a gateway");
        let running = Self { config, _gateway: gateway, _runtime: runtime };
        eventually("all brokers to serve", || {
            let metrics = http_get(&running.config.listen.http, "/metrics").1;
            (metrics.matches("\"} 1\n").count() == cluster.nodes.len()).then_some(())
        });
        running
    }

    fn connect(&self) -> Wire {
        Wire::connect(&self.config.listen.remoting)
    }
}

fn join(wire: &mut Wire, client_id: &str, expression: &str) {
    let wanted = Subscription {
        topic: TOPIC.to_owned(),
        sub_string: expression.to_owned(),
        expression_type: Some("SQL92".to_owned()),
        ..Subscription::default()
    };
    let consumer = ConsumerData {
        group_name: GROUP.to_owned(),
        consume_type: ConsumeType::Push,
        message_model: MessageModel::Clustering,
        consume_from_where: ConsumeFrom::FirstOffset,
        subscription_data_set: vec![wanted],
        unit_mode: false,
    };
    let heartbeat = Heartbeat {
        client_id: client_id.to_owned(),
        consumer_data_set: vec![consumer],
        ..Heartbeat::default()
    };
    assert_eq!(wire.call_with(request::HEART_BEAT, &Nothing, heartbeat.write()).code, response::SUCCESS);
}

/// As a push consumer's, it does not carry its subscription.
fn pull_from(queue_offset: i64) -> PullRequest {
    PullRequest {
        consumer_group: GROUP.to_owned(),
        topic: TOPIC.to_owned(),
        queue_offset,
        messages_max: 32,
        sys_flag: PullRequest::MAY_WAIT,
        suspend_ms: 20_000,
        expression_type: Some("SQL92".to_owned()),
        ..PullRequest::default()
    }
}

#[test]
fn a_consumer_with_an_sql_filter_pulls_on_a_new_connection_before_its_next_heartbeat() {
    let (cluster, _) = start(1, |_| {});
    let connect = || Wire::connect(&cluster.nodes[0].config.listen.remoting);
    let (mut old, mut new, mut other) = (connect(), connect(), connect());
    send(&mut old, "unwanted");
    send(&mut old, "wanted");
    join(&mut old, "moves", "body = 'wanted'");
    assert_eq!(bodies(&pulled(&new.call(request::PULL_MESSAGE, &pull_from(0))).1), ["wanted"]);

    join(&mut other, "differs", "body = 'unwanted'");
    let ambiguous = new.call(request::PULL_MESSAGE, &pull_from(0));
    assert_eq!(ambiguous.code, response::SUBSCRIPTION_NOT_EXIST, "either filter could be that of the client");
}

fn members(wire: &mut Wire) -> Vec<String> {
    let asked = ConsumerGroupRequest { consumer_group: GROUP.to_owned() };
    let list = ConsumerIds::read(&wire.call(request::GET_CONSUMER_LIST_BY_GROUP, &asked).body);
    list.expect("a list").consumer_id_list
}

#[test]
fn a_parked_pull_and_its_subscription_survive_a_drain_and_a_kill_behind_a_gateway() {
    let secret = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&secret, "5a".repeat(32)).expect("a secret");
    // No host is listed: the gateway is trusted for its certificate.
    let (mut cluster, _) = start(3, |config| {
        config.peer_tls.mode = PeerTlsMode::Enforcing;
        config.peer_tls.secret = secret.path().display().to_string();
    });
    let gateway = RunningGateway::start(&cluster);
    let (mut producer, mut consumer, mut other) = (gateway.connect(), gateway.connect(), gateway.connect());
    send(&mut producer, "first");
    join(&mut consumer, "stays", "body <> 'none'");
    // With two filters on this host, a pull works only where the broker has its connection's heartbeat.
    join(&mut other, "other", "body = 'none'");
    let parked = consumer.send(request::PULL_MESSAGE, &pull_from(1), Bytes::new());
    eventually("the pull to wait", || cluster.nodes.iter().any(|node| node.long_polls() > 0).then_some(()));

    eventually("the clients to move", || (drain(&cluster, 1, false).ok()?.connections == 0).then_some(()));
    cluster.nodes[1].kill();
    send(&mut producer, "second");
    let response =
        std::iter::from_fn(|| consumer.receive()).find(|frame| frame.is_answer()).expect("a response");
    assert_eq!((response.opaque, response.code), (parked, response::SUCCESS), "{:?}", response.remark);
    let records = pulled(&response).1;
    assert_eq!(bodies(&records), ["second"]);
    assert_eq!(records[0].born_host, producer.local_addr(), "the client's address, not the gateway's");
    assert_eq!(members(&mut consumer), ["other", "stays"]);
}

#[test]
fn a_broker_accepts_a_client_address_only_from_a_listed_gateway() {
    for (listed, expected) in [("127.0.0.2", response::NO_PERMISSION), ("localhost", response::SUCCESS)] {
        let (cluster, _) = start(1, |config| config.failover.gateways = vec![listed.to_owned()]);
        let mut stream =
            std::net::TcpStream::connect(&cluster.nodes[0].config.listen.remoting).expect("a port");
        let claimed = "127.0.0.9:1".parse().expect("an address");
        let mut bytes = bytes::BytesMut::from(&[MARKER][..]);
        Attach { peer: claimed, local: claimed }.request().encode(&mut bytes).expect("a frame");
        stream.write_all(&bytes).expect("sent");
        stream.shutdown(std::net::Shutdown::Write).expect("an open connection");
        let mut received = Vec::new();
        stream.read_to_end(&mut received).expect("the end of the connection");
        let response = ledgermq_remoting::frame::decode(&mut received[..].into()).expect("a frame");
        assert_eq!(response.map(|response| response.code), Some(expected), "{listed}");
    }
}
