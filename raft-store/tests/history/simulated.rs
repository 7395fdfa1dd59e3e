//! No snapshot, restore or start order splits a group. All times are simulated.

use std::path::Path;
use std::time::Duration;

use ledgermq_common::NodeId;
use ledgermq_raft_store::BOOTSTRAP_PERMIT;
use ledgermq_raft_store::io::{Disk as _, SimulatedDisk};

use super::world::{ALL, ORDERS, World, members, simulate};

/// Grows a group from one machine to three. Returns a snapshot of each member at each size; the first one is that of
/// the sole voter.
async fn grow(world: &mut World) -> Vec<(usize, SimulatedDisk)> {
    let mut snapshots = Vec::new();
    for new in ALL {
        let present = &ALL[..=new];
        present.iter().for_each(|at| world.machines[*at].members = members(present));
        (0..new).for_each(|at| world.group(at).set_members(members(present)));
        world.start_in_order(&[new]).await;
        world.converge(present).await;
        snapshots.extend(present.iter().map(|at| (*at, world.machines[*at].disk.fork(0))));
    }
    world.run_for(1).await;
    world.converge(&ALL).await;
    snapshots
}

#[test]
fn any_snapshot_of_any_node_in_any_start_order_loses_nothing() {
    simulate(async |world| {
        for (at, snapshot) in grow(world).await {
            for order in ORDERS {
                world.stop(&ALL).await;
                world.machines[at].disk = snapshot.fork(0);
                let before = world.acknowledged.len();
                world.start_in_order(&order).await;
                world.converge(&ALL).await;
                assert!(world.acknowledged.len() > before, "machine {at}, {order:?}");
                assert_eq!(world.set_aside, [0; 0], "machine {at}, {order:?}");
            }
        }
    });
}

#[test]
fn a_former_sole_voter_waits_for_its_configured_peers_and_names_them() {
    simulate(async |world| {
        let (_, alone) = grow(world).await.remove(0);
        world.stop(&ALL).await;
        world.machines[0].disk = alone;
        let before = world.acknowledged.len();
        world.start(0).await;
        world.run_for(30).await;
        assert_eq!(world.acknowledged.len(), before);
        assert!(world.group(0).history_problem().unwrap().contains("waits for node 2 at 1 and node 3 at 2"));
    });
}

/// Its term is lower than, equal to or higher than the real leader's, depending on how often it was restarted.
#[test]
fn a_former_sole_voter_that_knows_no_peer_is_stopped_and_evicts_nobody() {
    for (restarts, others_run) in [(0, true), (0, false), (3, false)] {
        simulate(async |world| {
            let (_, alone) = grow(world).await.remove(0);
            world.stop(if others_run { &[0] } else { &ALL }).await;
            world.run_for(2).await;
            (world.machines[0].disk, world.machines[0].members) = (alone, members(&[0]));
            let of_the_group = world.acknowledged.clone();
            for _ in 0..=restarts {
                world.stop(&[0]).await;
                world.start_in_order(&[0]).await;
            }
            if !others_run {
                world.start_in_order(&[1, 2]).await;
            }
            world.acknowledged = of_the_group;
            world.converge(&ALL).await;
            assert!(
                world.set_aside == [0] || (others_run && world.set_aside.is_empty()),
                "{:?}",
                world.set_aside
            );
        });
    }
}

#[test]
fn removed_members_that_return_from_snapshots_do_not_evict_the_last_one() {
    simulate(async |world| {
        let snapshots = grow(world).await;
        world.group(0).set_members(members(&[0]));
        for node in [3, 2] {
            world.group(0).take_out(NodeId(node), Duration::from_secs(5)).await.unwrap();
        }
        world.run_for(3).await;
        assert!(
            world.group(0).status().is_leader,
            "members that have not heard of their removal do not stop it"
        );
        world.stop(&[1, 2]).await;
        for (at, snapshot) in snapshots.into_iter().filter(|(at, _)| *at != 0) {
            world.machines[at].disk = snapshot;
        }
        let of_the_last = world.acknowledged.clone();
        world.stop(&[0]).await;
        world.start_in_order(&[1, 2]).await;
        world.stop(&[1, 2]).await;
        world.machines[0].members = members(&[0]);
        world.start_in_order(&ALL).await;
        assert!(world.has_file(0, "contested") && world.set_aside.is_empty());

        world.stop(&ALL).await;
        world.machines[0].disk.delete(Path::new("/log/contested"));
        world.acknowledged = of_the_last;
        world.start_in_order(&[0]).await;
        world.converge(&[0]).await;
    });
}

#[test]
fn every_restore_of_one_backup_replaces_the_group_before_it() {
    simulate(async |world| {
        world.start_in_order(&ALL).await;
        let saved = world.converge(&ALL).await;
        let backup = world.machines[0].disk.fork(0);
        for order in ORDERS {
            world.run_for(1).await;
            let unwanted = world.converge(&ALL).await.pop().unwrap();
            world.stop(&ALL).await;
            world.restore(&backup).await;
            world.start_in_order(&order).await;
            // Until the restored machine runs, the two others are the old group.
            world.acknowledged.clone_from(&saved);
            assert!(!world.converge(&ALL).await.contains(&unwanted), "{order:?}");
            assert_eq!(std::mem::take(&mut world.set_aside), [1, 2], "{order:?}");
        }
    });
}

#[test]
fn a_snapshot_of_an_earlier_restore_does_not_evict_a_later_one() {
    simulate(async |world| {
        world.start_in_order(&ALL).await;
        let (saved, backup) = (world.converge(&ALL).await, world.machines[0].disk.fork(0));
        world.stop(&ALL).await;
        world.restore(&backup).await;
        // A later epoch than the next restore has.
        world.recover(0).await;
        let earlier = world.machines[0].disk.fork(0);
        world.restore(&backup).await;
        world.acknowledged = saved;
        world.start_in_order(&ALL).await;
        world.converge(&ALL).await;
        world.stop(&[0]).await;
        (world.machines[0].disk, world.set_aside) = (earlier, Vec::new());
        world.start_in_order(&[0]).await;
        world.converge(&ALL).await;
        assert_eq!(world.set_aside, [0]);
    });
}

#[test]
fn two_recovered_survivors_keep_their_logs_and_only_one_gets_the_third_member() {
    for order in ORDERS {
        simulate(async |world| {
            world.start_in_order(&ALL).await;
            world.converge(&ALL).await;
            world.stop(&ALL).await;
            world.erase(2);
            world.recover(0).await;
            world.recover(1).await;
            world.start_in_order(&order).await;
            world.run_for(3).await;
            let mut voters = [0, 1].map(|at| world.group(at).status().voters.len());
            voters.sort_unstable();
            assert_eq!((voters, world.set_aside.len()), ([1, 2], 0), "{order:?}");
            for at in [0, 1] {
                assert!(world.group(at).foreign_members().unwrap().contains("different bootstraps"));
            }
        });
    }
}

#[test]
fn a_second_cluster_at_the_address_of_a_member_fences_nobody() {
    simulate(async |world| {
        world.start_in_order(&ALL).await;
        world.converge(&ALL).await;
        world.stop(&ALL).await;
        world.restore(&world.machines[0].disk.fork(0)).await;
        world.machines[0].members[1..].iter_mut().for_each(|member| member.peer_addr = "trial".to_owned());
        let of_production = world.acknowledged.clone();
        world.start_in_order(&ALL).await;
        world.acknowledged = of_production;
        world.converge(&[1, 2]).await;
        assert_eq!(world.set_aside, [0; 0]);
        assert_ne!(world.group(0).identity(), world.group(1).identity());
    });
}

#[test]
fn without_automatic_bootstrap_empty_disks_need_a_permit_that_is_used_up() {
    for machines in [&ALL[..1], &ALL] {
        simulate(async |world| {
            (world.auto_bootstrap, world.machines[0].members) = (false, members(machines));
            world.start_in_order(machines).await;
            world.run_for(10).await;
            assert!(world.acknowledged.is_empty());
            for at in machines {
                assert!(world.group(*at).history_problem().unwrap().contains("`ledgermq init` on node 1"));
            }
            world.machines[0].disk.create(&Path::new("/log").join(BOOTSTRAP_PERMIT)).unwrap();
            world.run_for(3).await;
            assert!(!world.converge(machines).await.is_empty() && !world.has_file(0, BOOTSTRAP_PERMIT));
            assert!(machines.iter().all(|at| world.group(*at).history_problem().is_none()));
        });
    }
}
