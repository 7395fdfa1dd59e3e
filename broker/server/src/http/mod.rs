//! The HTTP port: is the process alive, can it serve, and what does it measure.
//!
//! | Path | Answer |
//! |---|---|
//! | `/livez` | 200 while the process runs its event loop |
//! | `/readyz` | 200 when every hosted group is open and has a leader, this replica keeps up, no majority agrees against its clock, and its disk has room for messages; else 503. The body is JSON and names each reason, and as a warning that everybody may do everything |
//! | `/readyz/consumers` | likewise, whether the disk is full or not: consumers and administrators are served on a full one |
//! | `/metrics` | Prometheus text |
//!
//! No answer here waits for a group, so a probe never times out because of an election.

mod devices;
mod figures;
mod mqtt;
mod quotas;

use std::future::Future;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use axum::routing::get;
use ledgermq_common::GroupId;
use tokio::net::TcpListener;

use crate::admin::comparison::{clock_problem, pause_notice};
use crate::node::Node;
use crate::node::stalls::Index;

/// A follower that has this many committed entries still to apply is not ready: it would serve
/// old routes, and a leader made of it would have to catch up first.
const APPLY_BACKLOG_ENTRIES_MAX: u64 = 10_000;

/// Serves until `stopped` resolves.
pub async fn serve(
    listener: TcpListener,
    node: Arc<Node>,
    stopped: impl Future<Output = ()> + Send + 'static,
) {
    let router = Router::new()
        .route("/readyz", get(readyz))
        .route("/readyz/consumers", get(readyz_for_consumers))
        .route("/metrics", get(metrics))
        .with_state(node);
    ledgermq_monitoring::serve(listener, router, Box::pin(stopped)).await;
}

async fn readyz(State(node): State<Arc<Node>>) -> impl IntoResponse {
    let mut reasons = reasons_not_ready(&node);
    let full = node.hosted_groups().filter_map(|hosted| hosted.check_room_for_messages().err());
    reasons.extend(full.map(|refused| refused.message));
    answer(&node, reasons)
}

async fn readyz_for_consumers(State(node): State<Arc<Node>>) -> impl IntoResponse {
    answer(&node, reasons_not_ready(&node))
}

fn answer(node: &Node, mut reasons: Vec<String>) -> impl IntoResponse + use<> {
    let access = node.access_health();
    reasons.extend(access.reasons);
    let mut stall_warnings = Vec::new();
    for (name, index, seconds) in node.stalls().stalled() {
        let subject = match index {
            Index::Commit => "the commit index".to_owned(),
            Index::Applied => "this replica".to_owned(),
            Index::Peer(peer) => format!("the replica on node {peer}"),
        };
        // A full disk stalls a replica too, and must not cut off the consumers.
        let is_reason = !matches!(index, Index::Peer(_))
            && node
                .hosted_groups()
                .any(|hosted| *hosted.name() == name && hosted.check_room_for_messages().is_ok());
        let texts = if is_reason { &mut reasons } else { &mut stall_warnings };
        texts.push(format!("group {name}: {subject} is behind and has not advanced for {seconds} s"));
    }
    let incomplete = node.incomplete_groups().into_iter();
    let incomplete =
        incomplete.map(|(name, why)| format!("the replica of group {name} cannot be copied: {why}"));
    let warnings = node.open_to_everybody().into_iter().chain(access.warnings).chain(incomplete);
    let warnings = warnings.chain(history_warnings(node)).chain(stall_warnings);
    let clock = clock_problem(node).filter(|_| !node.has_wrong_clock());
    let warnings = warnings.chain(clock).chain(pause_notice(node)).collect();
    ledgermq_monitoring::readiness(reasons, warnings)
}

/// Logs that await the operator, members of other groups, and a configuration by which a lost disk could start a second group.
fn history_warnings(node: &Node) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, directories) in node.diverged_logs() {
        warnings.extend(directories.iter().map(|directory| {
            format!(
                "{} may hold acknowledged messages that group {name} does not have; its file `diverged` says \
                 which. Export them, and delete the directory",
                directory.display()
            )
        }));
    }
    for hosted in node.hosted_groups() {
        warnings.extend(
            hosted.group().foreign_members().map(|report| format!("group {}: {report}", hosted.name())),
        );
    }
    for group in &node.map().groups {
        if let Some(configured) = node.maps().could_bootstrap_again(GroupId(group.id), &group.members) {
            warnings.push(format!(
                "group {} has the members {:?}, and this node's configuration lists {configured:?}; add the others, \
                 so that a replacement machine cannot start a second group",
                group.name, group.members
            ));
        }
    }
    warnings
}

async fn metrics(State(node): State<Arc<Node>>) -> impl IntoResponse {
    // Tens of thousands of series must not delay the requests of clients.
    let text = tokio::task::spawn_blocking(move || figures::expose(&node)).await;
    let text = text.map_err(|_| StatusCode::INTERNAL_SERVER_ERROR);
    text.map(|text| ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text))
}

fn reasons_not_ready(node: &Node) -> Vec<String> {
    let mut reasons = Vec::new();
    if node.is_stopping() {
        reasons.push("the node is stopping".to_owned());
    } else if node.drain().is_draining() {
        reasons.push("the node is draining".to_owned());
    }
    reasons.extend(clock_problem(node).filter(|_| node.has_wrong_clock()));
    for (name, reason) in node.closed_groups() {
        reasons.push(format!("group {name} is not open on this node: {reason}"));
    }
    // A group that stands by serves nobody, and has no leader until its last member was restarted with it.
    let map = node.map();
    if let Some(home) = map.missing_groups().next().filter(|_| map.lacks_home()) {
        reasons.push(format!(
            "the configuration lacks group {}, which stores the directory; put it back",
            home.name
        ));
    }
    for hosted in node.hosted_groups().filter(|hosted| map.view.groups.contains_key(hosted.name())) {
        let name = hosted.name();
        let status = hosted.group().status();
        if !map.is_member(hosted.id(), node.id()) {
            reasons.push(format!(
                "this node is not a member of group {name}: it was removed, or has not been added yet"
            ));
            continue;
        }
        if let Some(problem) = hosted.group().history_problem() {
            reasons.push(format!("group {name}: {problem}"));
        }
        if hosted.holds_requests() {
            reasons.push(format!(
                "group {name} was restored or recovered here, and waits until all its members \
                 have the log (after a recovery, a majority)"
            ));
        }
        if status.leader.is_none() {
            reasons.push(format!("group {name} has no leader"));
        } else if status.is_leader && !status.is_leader_ready {
            reasons.push(format!(
                "this node leads group {name} and has not applied the entries of earlier terms yet"
            ));
        }
        if !status.is_voter {
            reasons.push(format!("the replica of group {name} is a learner and is catching up"));
        }
        let applied = status.applied.map_or(0, |i| i.get());
        let committed = status.committed.map_or(0, |i| i.get());
        let backlog = committed.saturating_sub(applied);
        if backlog > APPLY_BACKLOG_ENTRIES_MAX {
            reasons.push(format!("group {name} has {backlog} committed entries that are not applied yet"));
        }
    }
    reasons
}
