//! Leaders spread over the nodes, except where an operator has decided otherwise.

use ledgermq_broker::config::GroupEntry;
use ledgermq_proto::admin::TransferLeadershipRequest;

use crate::support::{Cluster, Node, admin, eventually};

const GROUPS: [&str; 3] = ["g", "h", "i"];

fn wait_for_counts(cluster: &Cluster, expected: [usize; 3]) {
    let count = |node: &Node| GROUPS.iter().filter(|group| node.leads(group)).count();
    eventually(&format!("{expected:?} leaders"), || {
        cluster.nodes.iter().map(count).eq(expected).then_some(())
    });
}

fn wait_for_metric(node: &Node, name: &str, end: &str) {
    eventually(name, || {
        node.http("/metrics").1.lines().any(|it| it.starts_with(name) && it.ends_with(end)).then_some(())
    });
}

#[test]
fn leaders_are_balanced_around_a_disabled_node_a_transfer_and_a_drain() {
    let mut cluster = Cluster::start_with(3, |config| {
        let group =
            |(name, id): (&str, u32)| GroupEntry { id, name: name.to_owned(), ..config.groups[0].clone() };
        config.groups = GROUPS.into_iter().zip(1..).map(group).collect();
        (config.balancer.enabled, config.balancer.settle_ms) = (config.node.id != 3, 600);
    });
    wait_for_counts(&cluster, [2, 1, 0]);
    wait_for_metric(&cluster.nodes[0], "ledgermq_balancer_transfers_total", "\"moved\"} 1");

    // Which group has moved depends on the order of the first elections.
    let moved = GROUPS.into_iter().find(|group| cluster.nodes[1].leads(group)).expect("a group");
    let request = TransferLeadershipRequest { group: moved.to_owned(), node: 1, ..Default::default() };
    cluster.nodes[0]
        .at_edge(async |_| admin(&cluster, 0).await.transfer_leadership(request).await.expect("a transfer"));
    wait_for_metric(&cluster.nodes[0], "ledgermq_balancer_pinned", &format!("\"{moved}\"}} 1"));
    for (restarted, expected) in [(2, [2, 0, 1]), (1, [1, 1, 1])] {
        let node = &mut cluster.nodes[restarted];
        node.shut_down();
        node.config.balancer.enabled = true;
        node.start();
        wait_for_counts(&cluster, expected);
        assert!(cluster.nodes[0].leads(moved));
    }

    wait_for_metric(&cluster.nodes[2], "ledgermq_balancer_eligible", " 1");
    cluster.nodes[2].at_edge(async |edge| edge.router().drain().begin());
    wait_for_metric(&cluster.nodes[2], "ledgermq_balancer_eligible", " 0");
}

#[test]
fn a_stopping_leader_passes_over_a_drained_node() {
    let mut cluster = Cluster::start_with(3, |_| {});
    let leader = cluster.leader();
    // Among equals, the lowest id would get the group.
    let followers = Vec::from_iter((0..3).filter(|node| *node != leader));
    let (drained, other) = (followers[0], followers[1]);
    let group = cluster.nodes[leader].config.groups[0].name.clone();
    eventually("both followers to catch up", || {
        let status = cluster.nodes[leader].hosted().group().status();
        let caught_up = status.peers.iter().filter(|peer| peer.matched == status.last);
        (status.voters.len() == 3 && caught_up.count() == 2).then_some(())
    });
    cluster.nodes[drained].at_edge(async |edge| edge.router().drain().begin());
    cluster.nodes[leader].shut_down();
    let heir =
        eventually("a leader", || [drained, other].into_iter().find(|it| cluster.nodes[*it].leads(&group)));
    assert_eq!(heir, other);
}
