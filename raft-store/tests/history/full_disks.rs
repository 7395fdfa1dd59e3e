//! A follower with a full disk must keep nobody from freeing space. All times are simulated.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use ledgermq_raft_store::Retention;
use tokio::time::sleep;

use super::world::{ALL, World, simulate};

const MIB: u64 = 1 << 20;
const COMMAND_BYTES: usize = 32 << 10;
const HAND_OVER: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);

/// Returns the leader, the follower that has all entries, and the one whose disk has filled up.
async fn fill_one_follower(world: &mut World) -> [usize; 3] {
    world.retention = Retention { purge_margin_entries: 8, check_interval_ms: 10, ..Retention::default() };
    world.start_in_order(&ALL).await;
    world.converge(&ALL).await;
    let mut roles = ALL;
    roles.sort_by_key(|at| !world.group(*at).status().is_leader);
    let [leader, other, full] = roles;
    world.machines[full].disk.set_capacity(4 * MIB + MIB / 2);
    append(world, leader, 8 * MIB).await;
    for at in [leader, other] {
        world.group(at).snapshot_now().await.expect("a snapshot");
    }
    append(world, leader, MIB / 2).await;
    assert!(world.group(full).status().physical_end.get() < 5 * MIB);
    roles
}

async fn append(world: &mut World, leader: usize, bytes: u64) {
    for _ in 0..bytes / COMMAND_BYTES as u64 {
        let command = format!("padded {:<COMMAND_BYTES$}", world.acknowledged.len());
        let command = world.group(leader).propose(Bytes::from(command)).await.expect("committed");
        world.acknowledged.push(command);
        sleep(POLL).await;
    }
}

fn release_log(world: &World, at: usize) {
    world.state(at).retained_from.store(u64::MAX, Ordering::SeqCst);
}

async fn wait_for_purge(world: &World, at: usize) {
    for _ in 0..1_000 {
        if world.group(at).status().physical_start.get() >= 7 * MIB {
            return;
        }
        sleep(POLL).await;
    }
    panic!("machine {at} keeps its segments: {:#?}", world.group(at).status());
}

#[test]
fn a_leader_purges_entries_that_a_full_follower_rejects_and_sends_it_a_snapshot() {
    simulate(async |world| {
        let [leader, ..] = fill_one_follower(world).await;
        release_log(world, leader);
        wait_for_purge(world, leader).await;
        world.converge(&ALL).await;
    });
}

#[test]
fn a_new_leader_finds_out_that_a_full_follower_needs_a_snapshot() {
    simulate(async |world| {
        let [leader, other, _] = fill_one_follower(world).await;
        release_log(world, other);
        wait_for_purge(world, other).await;
        world.group(leader).hand_over_to(world.group(other).node(), HAND_OVER).await.unwrap();
        // Its probes now have more entries than the follower has room for.
        append(world, other, MIB / 2).await;
        world.converge(&ALL).await;
    });
}

#[test]
fn a_purge_that_a_leader_postponed_is_carried_out_after_it_has_stepped_down() {
    simulate(async |world| {
        let [leader, other, _] = fill_one_follower(world).await;
        release_log(world, leader);
        sleep(3 * POLL).await;
        world.group(leader).hand_over_to(world.group(other).node(), HAND_OVER).await.unwrap();
        assert_eq!(world.group(leader).status().purged, None, "the purge was not postponed");
        wait_for_purge(world, leader).await;
    });
}
