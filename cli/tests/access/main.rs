//! Who may do what, against real processes.
//!
//! | Module | Job |
//! |---|---|
//! | `table` | runs every operation of every protocol with every state of every kind of credential |
//! | `messaging`, `administration`, `keda`, `remoting`, `kafka`, `mqtt`, `web` | the rows, and the operations that need one |
//! | `role_effects` | runs those rows as each built-in role, and compares the state before and after |
//! | `stale_trust`, `openssl` | spoils each source of trust under every protocol; the authorities for that |
//! | `polls` | the end of access while a poll or stream waits |
//! | `principals`, `caller` | credentials and the ways they end; a client with one connection |
//!
//! The other modules test one rule each.

#![allow(clippy::unwrap_used, reason = "a test ends where its set-up fails")]

mod administration;
mod audit_log;
mod caller;
mod cluster;
mod config_check;
mod deny_rules;
mod effects;
mod everywhere;
mod identity_changes;
mod kafka;
mod keda;
mod key_files;
mod messaging;
mod mqtt;
mod node_calls;
mod on_call;
mod openssl;
mod passwords;
mod polls;
mod principals;
mod quotas;
mod remoting;
mod request_memory;
mod revocations;
mod role_effects;
mod roles;
mod sign_on;
mod stale_trust;
mod table;
mod tables;
mod web;

use ledgermq::cluster::Member;

use crate::cluster::Secured;
use crate::principals::Site;

const BROKER: Member = Member::Broker(1);
const NAMESERVER: Member = Member::Nameserver(1);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_grpc_call_of_a_broker_is_for_those_who_may() {
    let site = Site::start(|plan| plan.groups = 2).await;
    let tables = [messaging::table(&site, BROKER), administration::table(&site, BROKER), keda::table(&site)];
    table::check(&site, &tables).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_grpc_call_of_a_nameserver_is_for_those_who_may() {
    let site = Site::start(|plan| plan.groups = 2).await;
    let tables = [messaging::table(&site, NAMESERVER), administration::table(&site, NAMESERVER)];
    table::check(&site, &tables).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_remoting_request_is_for_those_who_may() {
    let site = Site::start(|plan| plan.groups = 2).await;
    let tables =
        [remoting::table(&site, remoting::NAME_SERVER).await, remoting::table(&site, remoting::BROKER).await];
    table::check(&site, &tables).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_kafka_and_mqtt_request_is_for_those_who_may() {
    let site = Site::start(|plan| plan.groups = 2).await;
    let tables = [kafka::table(&site).await, mqtt::table(&site)];
    table::check(&site, &tables).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_http_request_is_for_those_who_may() {
    let site = Site::start(|plan| plan.groups = 2).await;
    let tables = [web::table(&site).await];
    table::check(&site, &tables).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tool_of_rocketmq_4_is_judged_by_what_it_finds_and_manages_users() {
    let cluster = Secured::start().await;
    remoting::check_places(&cluster).await;
    cluster.allow_alice(&[]).await;
    remoting::check_users(&cluster).await;
}
