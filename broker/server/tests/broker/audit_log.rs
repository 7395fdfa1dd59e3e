//! Intents and their outcomes across retries and a failover, as nodes send them.

use ledgermq_common::audit_log::{Event, Kind, Outcome};
use ledgermq_proto::admin as wire;
use tokio::time::Instant;

use crate::support::{Cluster, Node, PATIENCE, eventually};

const HOUR_MS: u64 = 3_600_000;

fn append(node: &Node, event: Event, outcome_within_ms: u64) -> u64 {
    let request = wire::AppendAuditEvents { events: vec![event.to_line()], outcome_within_ms };
    let deadline = Instant::now() + PATIENCE;
    let appended = node.at_edge(async |edge| edge.metadata().append_audit_events(deadline, request).await);
    appended.expect("a leader").expect("feature level 4")
}

fn intent(node: &Node, change_id: u64, outcome_within_ms: u64) -> u64 {
    let event = Event { kind: Kind::Intent, change_id: Some(change_id), ..Event::default() };
    append(node, event, outcome_within_ms)
}

/// Returns the number of the last event of the audit log.
fn succeed(node: &Node, intent: u64, change_id: u64) -> u64 {
    let (intent, change_id) = (Some(intent), Some(change_id));
    append(node, Event { intent, change_id, outcome: Some(Outcome::Success), ..Event::default() }, 0)
}

#[test]
fn a_retry_is_stored_once_and_an_overdue_outcome_is_unknown_also_after_a_failover() {
    let mut cluster = Cluster::start(3);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    assert_eq!([77, 88].map(|id| intent(&cluster.nodes[follower], id, HOUR_MS)), [1, 2]);
    assert_eq!(succeed(&cluster.nodes[follower], 2, 88), 3);
    cluster.nodes[leader].kill();

    let node = &cluster.nodes[follower];
    assert_eq!(intent(node, 77, HOUR_MS), 1, "a retry of an intent");
    assert_eq!(succeed(node, 2, 88), 3, "a retry of an outcome");
    // The journal of a broker may have the outcomes of intents that a restore has lost.
    assert_eq!([1, 2, 100].map(|number| succeed(node, number, 99)), [4, 5, 6]);
    assert_eq!(succeed(node, 1, 77), 7, "its intent is still open");

    assert_eq!(intent(node, 11, 0), 8);
    eventually("the unknown outcome", || (node.hosted().state().audit_log(0).0.next == 10).then_some(()));
    assert_eq!(node.hosted().state().audit_log(0).0.abandoned, 8);
    assert_eq!(succeed(node, 8, 11), 10, "a late outcome is recorded too");
}
