//! The Kafka port of real brokers, through our codec. The tests with real clients are in `jepsen-tests`.

mod access;
mod administration;
mod bad_input;
pub mod client;
mod configs;
mod consumers;
mod data;
mod failover;
mod groups;
mod histories;
mod invalid_records;
mod kept;
mod on_call;
mod other_protocols;
mod patterns;
mod producer_order;
mod replicas;
mod tombstones;
mod topic_ids;
mod transactions;
mod users;

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ledgermq_broker::BrokerConfig;
use ledgermq_broker::config::GroupEntry;
use serde_json::Value;

use self::client::Client;
pub use self::transactions::open_transaction;
use crate::support::{Cluster, Node, eventually, free_ports};

pub const ADMINISTRATOR: (&str, &str) = ("admin", "change-me");

/// The broker groups are named `g`, `g2` and so on. A new topic has four partitions in each.
fn start(nodes: usize, groups: u32) -> Cluster {
    start_with(nodes, |config| {
        let first = config.groups[0].clone();
        config.groups.extend((2..=groups).map(|id| GroupEntry {
            id,
            name: format!("g{id}"),
            ..first.clone()
        }));
    })
}

/// Three nodes, each the only member of its broker group.
fn start_with_a_group_per_node() -> Cluster {
    start_with(3, |config| {
        let group = |id: u32| GroupEntry {
            id,
            name: format!("g{id}"),
            members: vec![id.into()],
            ..config.groups[0].clone()
        };
        config.groups = [1, 2, 3].map(group).into();
    })
}

fn start_with(nodes: usize, adjust: impl Fn(&mut BrokerConfig)) -> Cluster {
    Cluster::start_with(nodes, |config| {
        open_ports(config);
        adjust(config);
    })
}

pub fn open_ports(config: &mut BrokerConfig) {
    let ports = free_ports(2);
    config.listen.kafka = format!("127.0.0.1:{}", ports[0]);
    config.listen.web = format!("127.0.0.1:{}", ports[1]);
}

/// Calls the HTTP API as the administrator until it succeeds. A null body is not sent.
pub fn admin(node: &Node, method: &str, path: &str, body: &Value) -> Value {
    serde_json::from_str(&web(node, method, path, body)).expect("JSON")
}

/// The same for any resource of the web port.
fn web(node: &Node, method: &str, path: &str, body: &Value) -> String {
    let credential = BASE64.encode(format!("{}:{}", ADMINISTRATOR.0, ADMINISTRATOR.1));
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let headers =
        format!("Host: localhost\r\nAuthorization: Basic {credential}\r\nContent-Length: {}", body.len());
    eventually(path, || {
        let (mut stream, mut response) = (TcpStream::connect(&node.config.listen.web).ok()?, String::new());
        stream.write_all(format!("{method} {path} HTTP/1.0\r\n{headers}\r\n\r\n{body}").as_bytes()).ok()?;
        stream.read_to_string(&mut response).ok()?;
        let (head, body) = response.split_once("\r\n\r\n")?;
        if head.split(' ').nth(1) != Some("200") {
            eprintln!("{method} {path}: {body}");
            return None;
        }
        Some(body.to_owned())
    })
}

/// The JSON of the HTTP API may have a 64-bit number as a string.
fn number(value: &Value) -> u64 {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).unwrap_or(0)
}

/// The sum of the samples of a metric whose lines contain `labels`.
fn metric(node: &Node, name: &str, labels: &str) -> u64 {
    let (_, text) = node.http("/metrics");
    let samples = text.lines().filter(|line| line.starts_with(&format!("{name}{{")) && line.contains(labels));
    samples.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok()).sum()
}
