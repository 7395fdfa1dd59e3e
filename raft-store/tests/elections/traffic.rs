//! What replication and heartbeats cost with slow disks and many groups, in packets and simulated time.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use ledgermq_raft_store::Group;
use tokio::time::{Instant, sleep, timeout};

use super::FAST;
use super::world::{Setting, World, simulate};

const SLOW_MS: u64 = 400;
const COMMANDS: u64 = 3_000;

/// Proposes one command per millisecond, and returns the longest latency.
async fn propose_evenly(leader: &Group) -> Duration {
    let proposals = (0..COMMANDS).map(|number| {
        let leader = leader.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(number)).await;
            let began = Instant::now();
            leader.propose::<Bytes>("x".into()).await.expect("acknowledged");
            began.elapsed()
        })
    });
    join_all(proposals).await.into_iter().map(|took| took.expect("no panic")).max().expect("some commands")
}

/// Returns the node that leads the group.
async fn leader_of(replicas: &[Group]) -> usize {
    let ready = replicas.iter().map(|replica| {
        let mut leadership = replica.leadership();
        Box::pin(async move { drop(leadership.wait_for(|now| now.is_leader_ready).await) })
    });
    futures_util::future::select_all(ready).await.1
}

async fn idle_packets(world: &World) -> usize {
    sleep(Duration::from_secs(3)).await;
    let before = world.packets();
    sleep(Duration::from_secs(4)).await;
    world.packets() - before
}

#[test]
fn evenly_spread_commands_share_appends_while_the_disks_or_links_are_slow() {
    for setting in [Setting { write_ms: SLOW_MS, ..FAST }, Setting { round_trip_ms: SLOW_MS, ..FAST }] {
        simulate(setting, async |world| {
            let (leader, _) = world.write().await;
            world.write().await;
            let before = world.packets();
            let latency = propose_evenly(&world.groups[leader]).await;
            assert!(latency < Duration::from_millis(SLOW_MS * 5 / 4), "{latency:?} with {setting:?}");
            let packets = world.packets() - before;
            assert!(packets < COMMANDS as usize / 2, "{packets} packets with {setting:?}");
        });
    }
}

#[test]
fn a_follower_with_a_slow_disk_keeps_up_with_a_fast_majority() {
    simulate(Setting { write_ms: 0, ..FAST }, async |world| {
        let (leader, _) = world.write().await;
        let slow = (leader + 1) % 3;
        world.set_write_ms(1, slow, SLOW_MS);
        propose_evenly(&world.groups[leader]).await;
        world.kill((leader + 2) % 3);
        let began = Instant::now();
        world.groups[leader].propose::<Bytes>("x".into()).await.expect("acknowledged");
        assert!(began.elapsed() <= Duration::from_millis(3 * SLOW_MS), "{:?}", began.elapsed());
    });
}

#[test]
fn idle_traffic_belongs_to_pairs_of_nodes() {
    simulate(FAST, async |world| {
        let leader = leader_of(&world.groups).await;
        let with_one = idle_packets(world).await;
        let mut others = Vec::new();
        for id in 2..=8 {
            let replicas = world.open_group(id).await;
            let from = leader_of(&replicas).await;
            if from != leader {
                let to = replicas[leader].node();
                replicas[from].hand_over_to(to, Duration::from_secs(5)).await.expect("transferred");
            }
            others.push(replicas);
        }
        let with_eight = idle_packets(world).await;
        // The connections for appends still exchange pings.
        assert!(with_eight < with_one * 7 / 4, "{with_eight} packets with eight groups, {with_one} with one");
    });
}

#[test]
fn a_stuck_group_changes_its_leader_beside_a_healthy_one_on_the_same_nodes() {
    simulate(FAST, async |world| {
        let (leader, term) = world.write().await;
        let stuck = world.open_group(2).await;
        let from = leader_of(&stuck).await;
        if from != leader {
            stuck[from]
                .hand_over_to(stuck[leader].node(), Duration::from_secs(5))
                .await
                .expect("transferred");
        }
        stuck[leader].leadership().wait_for(|now| now.is_leader_ready).await.expect("open");

        world.set_write_ms(2, leader, 600_000);
        let _ = stuck[leader].propose::<Bytes>("x".into()).await;
        let followers = [(leader + 1) % 3, (leader + 2) % 3].map(|at| stuck[at].clone());
        let elected = timeout(Duration::from_secs(5), leader_of(&followers)).await.expect("a new leader");
        assert_eq!(world.write().await, (leader, term));

        // Its followers stop, while their nodes still answer the heartbeats of the healthy group.
        let (successor, healthy) = (&followers[elected], &world.groups[leader]);
        healthy.hand_over_to(successor.node(), Duration::from_secs(5)).await.expect("transferred");
        let (leader, _) = world.write().await;
        for replica in stuck.iter().filter(|replica| replica.node() != successor.node()) {
            drop(timeout(Duration::from_secs(1), replica.shutdown()).await);
        }
        sleep(Duration::from_secs(1)).await;
        assert!(successor.read_barrier().await.is_err());
        let began = Instant::now();
        assert_eq!(world.groups[leader].read_barrier().await, Ok(()));
        assert_eq!(
            began.elapsed(),
            Duration::from_millis(FAST.round_trip_ms),
            "a read waits for no other group"
        );
    });
}
