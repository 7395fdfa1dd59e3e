//! A follower with a full disk must keep nobody from freeing space. All times are simulated.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use ledgermq_raft_store::Retention;
use tokio::time::sleep;

use super::world::{ALL, World, simulate};
use crate::cluster::PADDED;

const MIB: u64 = 1 << 20;
/// For four segments.
const CAPACITY: u64 = 4 * MIB + 900 * 1024;
const COMMAND_BYTES: usize = 32 << 10;
const PATIENCE: Duration = Duration::from_secs(5);
const POLL: Duration = Duration::from_millis(10);

/// Returns the leader, the follower that has all entries, and the one whose disk has filled up.
async fn fill_one_follower(world: &mut World) -> [usize; 3] {
    world.retention = Retention { purge_margin_entries: 8, check_interval_ms: 10, ..Retention::default() };
    world.start_in_order(&ALL).await;
    world.converge(&ALL).await;
    let mut roles = ALL;
    roles.sort_by_key(|at| !world.group(*at).status().is_leader);
    let [leader, other, full] = roles;
    world.machines[full].disk.set_capacity(CAPACITY);
    append(world, leader, 8 * MIB).await;
    for at in [leader, other] {
        world.group(at).snapshot_now().await.expect("a snapshot");
    }
    append(world, leader, MIB / 2).await;
    assert!(world.group(full).status().physical_end.get() < 5 * MIB);
    roles
}

/// The leader then offers the full follower a snapshot with a prefix of this length.
async fn purge_with_prefix(world: &World, leader: usize, prefix_bytes: u64) {
    world.state(leader).prefix_bytes.store(prefix_bytes, Ordering::SeqCst);
    release_log(world, leader);
    wait_for_purge(world, leader).await;
}

async fn append(world: &mut World, leader: usize, bytes: u64) {
    for _ in 0..bytes / COMMAND_BYTES as u64 {
        let command = format!("{PADDED}{:<COMMAND_BYTES$}", world.acknowledged.len());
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
        world.group(leader).hand_over_to(world.group(other).node(), PATIENCE).await.unwrap();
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
        world.group(leader).hand_over_to(world.group(other).node(), PATIENCE).await.unwrap();
        assert_eq!(world.group(leader).status().purged, None, "the purge was not postponed");
        wait_for_purge(world, leader).await;
    });
}

#[test]
fn a_full_follower_deletes_its_superseded_log_to_unpack_a_snapshot() {
    simulate(async |world| {
        let [leader, _, full] = fill_one_follower(world).await;
        purge_with_prefix(world, leader, 700 * 1024).await;
        world.converge(&ALL).await;
        append(world, leader, 2 * MIB).await;
        world.converge(&ALL).await;
        world.stop(&[full]).await;
        world.start(full).await;
        world.converge(&ALL).await;
    });
}

#[test]
fn a_snapshot_that_does_not_fit_is_not_written_until_there_is_space() {
    simulate(async |world| {
        let [leader, _, full] = fill_one_follower(world).await;
        let (disk, last) = (world.machines[full].disk.clone(), world.group(full).status().last);
        let operations = disk.operations();
        purge_with_prefix(world, leader, 2 * MIB).await;
        sleep(PATIENCE).await;
        assert_eq!((world.group(full).status().last, disk.operations()), (last, operations));
        disk.set_capacity(u64::MAX);
        world.converge(&ALL).await;
    });
}

#[test]
fn a_follower_accepts_no_more_of_a_burst_than_it_can_write() {
    simulate(async |world| {
        let [_, _, full] = fill_one_follower(world).await;
        world.machines[full].disk.set_capacity(CAPACITY + 2 * MIB);
        sleep(PATIENCE).await;
        let status = world.group(full).status();
        assert!(status.physical_end.get() > 5 * MIB, "{status:#?}");
        assert_eq!(status.flushed, status.last);
    });
}

#[test]
fn a_new_replica_needs_the_space_of_a_prefix_only_twice() {
    simulate(async |world| {
        let [leader, _, full] = fill_one_follower(world).await;
        world.stop(&[full]).await;
        // The first entry after the snapshot needs a second segment, so the replica cannot take a snapshot before.
        world.group(leader).snapshot_now().await.unwrap();
        world
            .group(leader)
            .propose::<Bytes>(Bytes::from(PADDED.to_owned() + &" ".repeat(400 << 10)))
            .await
            .unwrap();
        append(world, leader, MIB / 2).await;
        purge_with_prefix(world, leader, 1_200 << 10).await;
        world.erase(full);
        world.start(full).await;
        world.machines[full].disk.set_capacity(CAPACITY);
        sleep(PATIENCE).await;
        assert_eq!(world.group(full).status().flushed, world.group(leader).status().last);
    });
}
