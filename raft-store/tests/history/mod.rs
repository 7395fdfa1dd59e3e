//! Replicas whose disks went back in time, or that were started with a wrong configuration.

mod full_disks;
mod simulated;
mod world;

use futures_util::FutureExt as _;
use ledgermq_common::{LogIndex, Term};
use ledgermq_raft_store::epoch;

use crate::cluster::{Cluster, PATIENCE};
use crate::joining::{propose_all, wait_until_voter};
use crate::{assert_has_all, numbered};

fn snapshot_disk_of(cluster: &mut Cluster, at: usize) {
    cluster.converge();
    cluster.shut_down(at);
    cluster.snapshot_disk(at);
    cluster.start_replica(at);
    cluster.converge();
}

fn fault_of(cluster: &Cluster, at: usize) -> String {
    let fault =
        cluster.driver.block_on(async { tokio::time::timeout(PATIENCE, cluster.group(at).fault()).await });
    fault.expect("the replica stops").to_string()
}

/// Restarts a replica that has diverged, as a broker does.
fn rejoin(cluster: &mut Cluster, at: usize) {
    cluster.kill(at);
    cluster.start_replica(at);
    assert!(cluster.refused(at).is_some_and(|reason| reason.contains("diverged")), "the log is set aside");
    wait_until_voter(cluster, at);
}

#[test]
fn a_rolled_back_follower_catches_up_under_the_same_leader_and_counts_again() {
    let mut cluster = Cluster::start();
    let mut acknowledged = propose_all(&cluster, numbered(0, 20));
    let follower = cluster.follower();
    snapshot_disk_of(&mut cluster, follower);
    acknowledged.extend(propose_all(&cluster, numbered(20, 50)));
    cluster.converge();
    let term = cluster.term();
    cluster.kill(follower);
    cluster.roll_back_disk(follower);
    cluster.start_replica(follower);

    assert_has_all(&cluster, &acknowledged);
    for at in cluster.running() {
        assert!(cluster.group(at).fault().now_or_never().is_none(), "node {} has stopped", cluster.node(at));
    }
    // A busy machine may have elected another leader, which does not know what was acknowledged.
    assert!(cluster.group(follower).rollbacks() == 1 || cluster.term() > term);
    cluster.wait_for("the end of the rollback", || {
        cluster.group(follower).history_problem().is_none().then_some(())
    });
    let other = (0..3).find(|at| ![follower, cluster.leader()].contains(at)).expect("a third replica");
    cluster.kill(other);
    acknowledged.extend(propose_all(&cluster, numbered(70, 10)));
    assert_has_all(&cluster, &acknowledged);
}

/// Two disks go back, and their nodes continue without the third one, whose term is lower or higher than theirs.
#[test]
fn committed_entries_that_the_majority_lost_are_kept_and_named() {
    for term_of_newest in [None, Some(Term(500))] {
        let mut cluster = Cluster::start();
        let mut acknowledged = propose_all(&cluster, numbered(0, 20));
        cluster.converge();
        (0..3).for_each(|at| cluster.shut_down(at));
        (0..2).for_each(|at| cluster.snapshot_disk(at));
        (0..3).for_each(|at| cluster.start_replica(at));
        let only_on_newest = propose_all(&cluster, numbered(20, 20));
        let recorded = cluster.converge();
        let [(first_lost, ..), .., (last_lost, ..)] = recorded.commands[recorded.commands.len() - 20..]
        else {
            panic!("twenty commands");
        };
        (0..3).for_each(|at| cluster.shut_down(at));
        if let Some(term) = term_of_newest {
            cluster.set_term(2, term);
        }
        for at in 0..2 {
            cluster.roll_back_disk(at);
            cluster.start_replica(at);
        }
        acknowledged.extend(propose_all(&cluster, numbered(100, 30)));

        cluster.start_replica(2);
        let fault = fault_of(&cluster, 2);
        let from =
            fault.split_once("--from-index ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
        let from = LogIndex(from.unwrap_or_else(|| panic!("no index in: {fault}")));
        // A blank entry of each election lies between.
        assert!(recorded.commands[19].0 < from && from <= first_lost, "{fault}");
        assert!(cluster.group(2).status().last >= Some(last_lost), "nothing is truncated");
        let kept = (only_on_newest.iter().zip(&recorded.commands[recorded.commands.len() - 20..])).all(
            |(sent, (_, at, _))| cluster.group(2).read(*at, sent.len() as u32).is_ok_and(|read| read == sent),
        );
        assert!(kept, "the only copy is intact");
        rejoin(&mut cluster, 2);
        assert_has_all(&cluster, &acknowledged);
    }
}

#[test]
fn a_replica_of_an_earlier_epoch_stops_before_it_takes_part() {
    let mut cluster = Cluster::start();
    let acknowledged = propose_all(&cluster, numbered(0, 20));
    cluster.converge();
    (0..3).for_each(|at| cluster.shut_down(at));
    for at in 0..2 {
        cluster.set_term(at, epoch::next_first_term(Term(1)));
    }
    (0..2).for_each(|at| cluster.start_replica(at));
    cluster.leader();
    cluster.start_replica(2);
    let fault = fault_of(&cluster, 2);
    assert!(
        fault.contains("`ledgermq recover` or `restore`") && fault.contains("has every entry"),
        "{fault}"
    );
    rejoin(&mut cluster, 2);
    assert_has_all(&cluster, &acknowledged);
}

#[test]
fn a_member_that_bootstraps_a_second_group_stops_when_the_leader_reaches_it() {
    let mut cluster = Cluster::start();
    let acknowledged = propose_all(&cluster, numbered(0, 20));
    let follower = cluster.follower();
    cluster.kill(follower);
    cluster.lose_directory(follower);
    cluster.start_configured(follower, |config| config.members.retain(|member| member.node == config.node));
    let fault = fault_of(&cluster, follower);
    assert!(fault.contains("leads a group of the same name"), "{fault}");
    rejoin(&mut cluster, follower);
    assert_has_all(&cluster, &acknowledged);
}

#[test]
fn a_mistyped_cluster_name_is_reported_with_both_names() {
    let mut cluster = Cluster::start();
    let follower = cluster.follower();
    cluster.kill(follower);
    cluster.lose_directory(follower);
    cluster.start_configured(follower, |config| config.cluster = "tset".to_owned());
    let problem = cluster.wait_for("the reason", || cluster.group(follower).history_problem());
    assert!(problem.contains("its cluster.name is \"test\"") && problem.contains("\"tset\""), "{problem}");
}
