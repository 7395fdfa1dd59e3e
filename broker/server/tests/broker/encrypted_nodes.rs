//! Nodes that know each other by certificates from files.

use std::sync::Arc;

use ledgermq_broker::BrokerConfig;
use rcgen::date_time_ymd;

use crate::support::authority::Authority;
use crate::support::client::message;
use crate::support::{Client, Cluster, Node, eventually, stop};
use crate::three_nodes::{blocking, drain};

const EXPIRES: &str = "ledgermq_peer_certificate_expires_seconds";
const CONNECTIONS: &str = "ledgermq_peer_connections";

/// What the node says of a metric, with part of its labels.
fn metric(node: &Node, name: &str, label: &str) -> u64 {
    let (_, text) = node.http("/metrics");
    let of_metric = |line: &&str| line.starts_with(&format!("{name}{{")) && line.contains(label);
    let value = text.lines().find(of_metric).and_then(|line| line.rsplit(' ').next()?.parse().ok());
    value.unwrap_or_else(|| panic!("{name} is missing from\n{text}"))
}

/// Gives the node a certificate that expires at the beginning of `year`.
fn certify(authority: &Authority, year: i32, config: &mut BrokerConfig) {
    let directory = config.storage.data_dir.with_extension("certificates");
    std::fs::create_dir_all(&directory).expect("a directory");
    config.peer_tls = authority.write(&directory, |params| params.not_after = date_time_ymd(year, 1, 1));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn encrypted_nodes_serve_as_others_do_and_take_new_certificates_as_they_run() {
    let authority = Arc::new(Authority::make());
    let cluster = Cluster::configured(3, |config| certify(&authority, 2098, config));
    let cluster = tokio::task::spawn_blocking(move || cluster.started()).await.expect("a cluster");
    let renewed = Arc::clone(&authority);
    let cluster = blocking(cluster, move |cluster| {
        cluster.nodes.iter_mut().for_each(|node| certify(&renewed, 2099, &mut node.config));
    })
    .await;

    // By each node, so that two of them ask another one.
    for (at, node) in cluster.nodes.iter().enumerate() {
        Client::connect(&node.client_addr()).await.send(message("t", &format!("id-{at}"), "body")).await;
    }
    let client = Client::connect(&cluster.nodes[0].client_addr()).await;
    drain(&client, "t", "c", 3).await;

    let cluster = blocking(cluster, |cluster| {
        for node in &cluster.nodes {
            assert_eq!(metric(node, CONNECTIONS, "security=\"plaintext\""), 0);
            assert!(metric(node, CONNECTIONS, "security=\"tls\"") > 0);
            let expires = 4_070_908_800;
            eventually("the new certificate", || (metric(node, EXPIRES, "") == expires).then_some(()));
        }
        // Its connections are made anew, by the new certificates.
        cluster.nodes[0].kill();
        cluster.nodes[0].start();
        cluster.nodes[0].wait_ready();
    })
    .await;
    stop(cluster).await;
}
