//! Connections between nodes that lead to the wrong node, are slow, or carry heartbeats but no entries.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use ledgermq_common::TopicName;
use ledgermq_common::message::Message;
use ledgermq_edge::kafka::directory::Directory;
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin::DrainNodeRequest;
use parking_lot::Mutex;
use serde_json::Value;

use crate::kafka::{admin, open_ports};
use crate::support::{Cluster, Node, PATIENCE, eventually};

const BODY_BYTE: u8 = b'#';

/// A proxy in front of a peer port.
#[derive(Default)]
struct Proxy {
    target: String,
    /// Closes each connection that carries a message body.
    drops_bodies: bool,
    delay_per_byte: Duration,
    /// The connections that have carried a message body.
    with_bodies: Vec<TcpStream>,
}

type Shared = Arc<Mutex<Proxy>>;

fn carry(mut from: &TcpStream, mut to: &TcpStream, proxy: &Shared) -> io::Result<()> {
    let mut buffer = [0; 8_192];
    loop {
        let count = from.read(&mut buffer)?;
        let (bytes, delay) = (&buffer[..count], proxy.lock().delay_per_byte);
        let has_body = bytes.windows(32).any(|run| run == [BODY_BYTE; 32]);
        if count == 0 || (proxy.lock().drops_bodies && has_body) {
            return Ok(());
        }
        if has_body {
            proxy.lock().with_bodies.push(from.try_clone()?);
        }
        thread::sleep(delay * count as u32);
        to.write_all(bytes)?;
    }
}

fn serve(near: &TcpStream, proxy: &Shared) -> io::Result<()> {
    let far = TcpStream::connect(&proxy.lock().target)?;
    for (from, to) in [(near, &far), (&far, near)] {
        let (from, to, proxy) = (from.try_clone()?, to.try_clone()?, Arc::clone(proxy));
        to.set_nodelay(true)?;
        thread::spawn(move || (carry(&from, &to, &proxy), to.shutdown(Shutdown::Both)));
    }
    Ok(())
}

fn start() -> (Cluster, [Shared; 3]) {
    let mut cluster = Cluster::configured(3, open_ports);
    let proxies = [0, 1, 2].map(|at| {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        for node in &mut cluster.nodes {
            node.config.nodes[at].peer = listener.local_addr().expect("an address").to_string();
        }
        let target = cluster.nodes[at].config.listen.peer.clone();
        let proxy = Arc::new(Mutex::new(Proxy { target, ..Proxy::default() }));
        let served = Arc::clone(&proxy);
        thread::spawn(move || listener.incoming().flatten().for_each(|near| drop(serve(&near, &served))));
        proxy
    });
    let cluster = cluster.started();
    assert!(send(&cluster.nodes[cluster.follower()], "first", 100, PATIENCE));
    (cluster, proxies)
}

fn send(node: &Node, id: &str, bytes: usize, timeout: Duration) -> bool {
    let topic = TopicName::parse("orders").expect("a name");
    let mut messages = Arc::new(vec![Message::new(topic, id.to_owned(), vec![BODY_BYTE; bytes].into())]);
    let context = CallContext::internal(timeout);
    node.at_edge(async |edge| {
        edge.producer().send(&context, &edge.producer().admit_send()?, &mut messages).await
    })
    .is_ok()
}

#[test]
fn forwarding_leaves_a_connection_to_another_node_or_cluster() {
    let (cluster, proxies) = start();
    let stranger = Cluster::start(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    for (id, wrong) in [("node", &cluster.nodes[follower]), ("cluster", &stranger.nodes[leader])] {
        let right = std::mem::replace(&mut proxies[leader].lock().target, wrong.config.listen.peer.clone());
        // Raft's connections stay, or an election would lead the send elsewhere.
        proxies[leader].lock().with_bodies.drain(..).for_each(|near| drop(near.shutdown(Shutdown::Both)));
        send(&cluster.nodes[follower], id, 100, Duration::from_secs(1));
        proxies[leader].lock().target = right;
        assert!(send(&cluster.nodes[follower], id, 100, PATIENCE), "after another {id}");
    }
}

#[test]
fn a_node_whose_peer_address_leads_to_another_node_or_cluster_is_reported_as_unreachable() {
    let (cluster, proxies) = start();
    let stranger = Cluster::start_with(3, |config| config.cluster.name = "other".to_owned());
    let (leader, follower) = (&cluster.nodes[cluster.leader()], cluster.follower());
    for wrong in [leader, &stranger.nodes[follower]] {
        proxies[follower].lock().target = wrong.config.listen.peer.clone();
        let status = admin(leader, "GET", "/v1/cluster", &Value::Null);
        assert_ne!(status["nodes"][follower]["reachable"], true, "{status}");
        let report = admin(leader, "GET", "/v1/health", &Value::Null).to_string();
        assert!(report.contains(&format!("Node {} does not respond", follower + 1)), "{report}");
        assert!(report.contains("redundancy_lost"), "{report}");
    }
}

#[test]
fn a_node_of_another_cluster_with_the_same_name_is_neither_listed_nor_drained() {
    let (cluster, proxies) = start();
    let stranger = Cluster::start_with(3, open_ports);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let wrong = &stranger.nodes[follower].config;
    proxies[follower].lock().target = wrong.listen.peer.clone();
    let status = admin(&cluster.nodes[leader], "GET", "/v1/cluster", &Value::Null);
    assert_ne!(status["nodes"][follower]["reachable"], true, "{status}");
    cluster.nodes[leader].at_edge(async |edge| {
        let survey = Directory::new(edge.router().clone(), String::new()).survey().await.expect("a survey");
        assert_ne!(survey.nodes[&wrong.node_id()].address, wrong.listen.kafka);
        let request = DrainNodeRequest { node: wrong.node.id, ..DrainNodeRequest::default() };
        crate::support::admin(&cluster, leader).await.drain_node(request).await.expect_err("no such node");
    });
    assert!(!stranger.nodes[follower].at_edge(async |edge| edge.router().drain().is_draining()));
}

#[test]
fn a_forwarded_send_may_take_longer_than_a_ping() {
    let (cluster, proxies) = start();
    proxies[cluster.leader()].lock().delay_per_byte = Duration::from_micros(20);
    assert!(send(&cluster.nodes[cluster.follower()], "large", 350_000, PATIENCE));
}

#[test]
fn a_replica_and_a_commit_index_that_lack_one_entry_are_reported_until_they_advance() {
    let (cluster, proxies) = start();
    let (leader, follower) = (&cluster.nodes[cluster.leader()], cluster.follower());
    proxies[follower].lock().drops_bodies = true;
    assert!(send(leader, "committed", 100, PATIENCE));
    proxies.iter().for_each(|proxy| proxy.lock().drops_bodies = true);
    assert!(!send(leader, "uncommitted", 100, Duration::from_secs(2)));
    for (node, text) in
        [(leader, "the commit index is behind"), (&cluster.nodes[follower], "this replica is behind")]
    {
        eventually(text, || {
            Some(node.http("/readyz")).filter(|(status, body)| *status == 503 && body.contains(text))
        });
    }
    let codes = ["commit_stalled", "replica_stalled", "redundancy_lost"];
    let reported = || {
        let report = admin(leader, "GET", "/v1/health", &Value::Null).to_string();
        codes.map(|code| report.contains(code))
    };
    eventually("the findings", || (reported() == [true; 3]).then_some(()));
    assert!(
        leader
            .http("/metrics")
            .1
            .lines()
            .any(|line| line.contains("index=\"commit\"") && !line.ends_with(" 0"))
    );

    proxies.iter().for_each(|proxy| proxy.lock().drops_bodies = false);
    cluster.wait_ready();
    eventually("no findings", || (reported() == [false; 3]).then_some(()));
}
