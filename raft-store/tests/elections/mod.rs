//! Elections and leases with the default timings. All times are simulated, so none depends on the machine.

mod traffic;
mod world;

use std::time::Duration;

use bytes::Bytes;
use ledgermq_raft_store::group::{HandOverError, ProposeError};
use tokio::time::{Instant, sleep};

use self::world::{Setting, World, simulate};

const FAST: Setting = Setting { nodes: 3, write_ms: 2, round_trip_ms: 2, seed: 1 };
/// A vote is two syncs, so this covers syncs of 500 ms.
const SLOW_WRITE_MS: u64 = 1_000;

/// Writes, idles and reads under one leader, which rejects nothing. Returns it.
async fn assert_stays_leader(world: &World, setting: Setting) -> usize {
    let (leader, term) = world.write().await;
    let group = &world.groups[leader];
    for pause_ms in [0, 0, 0, 130, 3_000, 0] {
        sleep(Duration::from_millis(pause_ms)).await;
        let (written, read) = tokio::join!(biased; group.propose::<Bytes>("x".into()), group.read_barrier());
        assert_eq!((written, read), (Ok("x".into()), Ok(())), "{setting:?}");
        assert!(group.status().is_leader, "{setting:?}");
    }
    assert_eq!(world.write().await, (leader, term), "{setting:?}");
    leader
}

fn assert_elects_and_keeps_a_leader(write_ms: u64, round_trip_ms: u64) {
    for (nodes, seed) in [(3, 1), (3, 2), (5, 3), (5, 4)] {
        let setting = Setting { nodes, write_ms, round_trip_ms, seed };
        simulate(setting, async |world| {
            let first = assert_stays_leader(world, setting).await;
            world.isolate(first);
            assert_stays_leader(world, setting).await;
            world.heal();
            sleep(Duration::from_secs(10)).await;
            world.kill(assert_stays_leader(world, setting).await);
            assert_stays_leader(world, setting).await;
        });
    }
}

#[test]
fn a_leader_is_elected_and_stays_with_slow_disks() {
    for write_ms in [200, SLOW_WRITE_MS] {
        assert_elects_and_keeps_a_leader(write_ms, 2);
    }
}

#[test]
fn a_leader_is_elected_and_stays_with_long_round_trips() {
    assert_elects_and_keeps_a_leader(2, 300);
}

#[test]
fn a_leader_is_elected_and_stays_with_slow_disks_and_long_round_trips() {
    assert_elects_and_keeps_a_leader(SLOW_WRITE_MS, 300);
}

#[test]
fn leadership_is_handed_over_with_slow_disks_and_long_round_trips() {
    simulate(Setting { write_ms: SLOW_WRITE_MS, round_trip_ms: 300, ..FAST }, async |world| {
        for _ in 0..3 {
            let (leader, _) = world.write().await;
            let heir = (leader + 2) % 3;
            let handed =
                world.groups[leader].hand_over_to(world.groups[heir].node(), Duration::from_secs(20));
            assert_eq!(handed.await, Ok(()));
            assert_eq!(world.write().await.0, heir);
        }
    });
}

#[test]
fn a_voter_is_taken_out_and_rejoins_with_slow_disks_and_long_round_trips() {
    simulate(Setting { write_ms: SLOW_WRITE_MS, round_trip_ms: 300, ..FAST }, async |world| {
        let (leader, term) = world.write().await;
        let (group, node) = (&world.groups[leader], world.groups[(leader + 1) % 3].node());
        assert_eq!(group.take_out(node, Duration::from_secs(20)).await, Ok(()));
        sleep(Duration::from_secs(20)).await;
        let status = group.status();
        assert!(status.voters.contains(&node) && !status.is_changing_voters, "{status:?}");
        assert_eq!(world.write().await, (leader, term));
    });
}

/// From a fault of the leader to the next acknowledged write, over 100 seeds, in ascending order.
fn failover_times(fault: fn(&World, usize)) -> Vec<Duration> {
    let failover = |seed: u64| {
        simulate(Setting { seed, ..FAST }, async |world| {
            let (leader, _) = world.write().await;
            let group = world.groups[leader].clone();
            if seed.is_multiple_of(2) {
                tokio::spawn(async move { while group.propose::<Bytes>("load".into()).await.is_ok() {} });
            }
            sleep(Duration::from_millis(100 + seed)).await;
            let began = Instant::now();
            fault(world, leader);
            world.write().await;
            began.elapsed()
        })
    };
    let mut times: Vec<_> = (0..100).map(failover).collect();
    times.sort();
    eprintln!("failover: p50 {:?}, p99 {:?}, max {:?}", times[49], times[98], times[99]);
    times
}

#[test]
fn a_silent_leader_is_replaced_within_half_a_second() {
    let times = failover_times(World::isolate);
    assert!(times[99] < Duration::from_millis(500), "{times:?}");
}

#[test]
fn a_killed_leader_is_replaced_without_waiting_for_its_lease() {
    let times = failover_times(World::kill);
    assert!(times[99] < Duration::from_millis(100), "{times:?}");
}

#[test]
fn followers_that_lose_contact_in_turn_do_not_depose_the_leader() {
    simulate(FAST, async |world| {
        let (leader, term) = world.write().await;
        for step in [1, 2, 1, 2] {
            world.isolate((leader + step) % 3);
            sleep(Duration::from_secs(2)).await;
            world.heal();
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(world.write().await, (leader, term));
    });
}

#[test]
fn a_leader_that_was_late_recently_is_given_longer() {
    simulate(FAST, async |world| {
        let (leader, term) = world.write().await;
        for pause_ms in [280, 520] {
            world.isolate(leader);
            sleep(Duration::from_millis(pause_ms)).await;
            world.heal();
            sleep(Duration::from_secs(1)).await;
        }
        assert_eq!(world.write().await, (leader, term));
    });
}

#[test]
fn a_transfer_to_an_unreachable_follower_ends_in_an_election() {
    simulate(FAST, async |world| {
        world.write().await;
        sleep(Duration::from_secs(1)).await;
        let (leader, _) = world.write().await;
        let (heir, other) = ((leader + 1) % 3, (leader + 2) % 3);
        world.isolate(heir);
        let (wanted, elected) = (world.groups[heir].node(), world.groups[other].node());
        let outcome = world.groups[leader].hand_over_to(wanted, Duration::from_secs(2)).await;
        assert_eq!(outcome, Err(HandOverError::AnotherLeads { wanted, leader: elected }));
        assert_eq!(world.write().await.0, other);
    });
}

#[test]
fn a_silent_follower_is_not_given_the_leadership() {
    simulate(FAST, async |world| {
        let (leader, term) = world.write().await;
        let mut followers = [(leader + 1) % 3, (leader + 2) % 3];
        followers.sort_by_key(|follower| world.groups[*follower].node());
        let [silent, other] = followers;
        sleep(Duration::from_secs(1)).await;
        world.isolate(silent);
        sleep(Duration::from_secs(3)).await;
        let wanted = world.groups[silent].node();
        let outcome = world.groups[leader].hand_over_to(wanted, Duration::from_secs(2)).await;
        assert_eq!(outcome, Err(HandOverError::NobodyHeard { wanted: Some(wanted) }));
        assert_eq!(world.groups[leader].status().term, term);

        let avoided = [world.groups[other].node()];
        assert_eq!(
            world.groups[leader].hand_over_avoiding(&avoided, Duration::from_millis(100)).await,
            Ok(())
        );
        assert_eq!(world.write().await.0, other);
    });
}

#[test]
fn no_replica_reports_a_live_leader_while_that_leader_has_no_majority() {
    simulate(Setting { nodes: 5, ..FAST }, async |world| {
        let live = || world.groups.iter().filter(|group| group.status().leader.is_some()).count();
        let (leader, _) = world.write().await;
        sleep(Duration::from_secs(5)).await;
        assert_eq!(live(), 5);
        // One follower still receives its heartbeats.
        (1..=3).for_each(|step| world.isolate((leader + step) % 5));
        sleep(Duration::from_secs(1)).await;
        let rejected = world.groups[leader].propose::<Bytes>("x".into()).await;
        assert_eq!(rejected, Err(ProposeError::NotLeader { leader: None }));
        assert!(world.groups[leader].read_barrier().await.is_err());
        sleep(Duration::from_secs(3)).await;
        assert_eq!((live(), world.groups[leader].status().is_leader), (0, false));
        world.heal();
        world.write().await;
        sleep(Duration::from_secs(2)).await;
        assert_eq!(live(), 5);
    });
}

#[test]
fn an_entry_is_sent_once_over_a_link_that_needs_longer_than_every_timeout() {
    simulate(FAST, async |world| {
        let (leader, term) = world.write().await;
        world.limit_links(50);
        let proposal = world.groups[leader].propose::<Bytes>(vec![7; 750_000].into());
        assert!(matches!(tokio::time::timeout(Duration::from_secs(17), proposal).await, Ok(Ok(_))));
        assert_eq!(world.write().await, (leader, term));
    });
}

#[test]
fn a_name_that_led_to_another_node_is_resolved_again() {
    simulate(FAST, async |world| {
        let (leader, _) = world.write().await;
        for moved in [vec![(leader + 1) % 3], vec![0, 1, 2]] {
            moved.into_iter().for_each(|at| world.isolate(at));
            let _ = tokio::time::timeout(
                Duration::from_secs(1),
                world.groups[leader].propose::<Bytes>("x".into()),
            )
            .await;
            sleep(Duration::from_secs(10)).await;
            world.shift_names(1);
            world.heal();
            sleep(Duration::from_secs(5)).await;
            world.shift_names(0);
            let applied = world.groups[world.write().await.0].status().applied;
            sleep(Duration::from_secs(2)).await;
            assert!(world.groups.iter().all(|group| group.status().applied >= applied));
        }
    });
}
