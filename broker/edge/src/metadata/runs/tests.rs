use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::message::MessageType;
use ledgermq_common::{GroupId, GroupName, TopicName};

use super::*;
use crate::metadata::send_targets::{Carriers, Search};
use crate::metadata::topics::order_for;
use crate::request::TopicDescription;
use crate::request::topology::{ClusterView, GroupView};

const RAISED: UnixMillis = UnixMillis(1_800_000_000_000);
const MINUTE_MS: u64 = 60_000;
const NEW: Option<UnixMillis> = Some(UnixMillis(0));

fn version_5(at: UnixMillis, counter: u32) -> String {
    format!("010242AC11000204D2{:08X}{counter:08X}", at.get() / 1_000 - YEAR_2021_SECONDS)
}

fn version_4(millisecond: u32, counter: u32) -> String {
    format!("AC11000204D218B4AAC2{millisecond:08X}{:04X}", counter & 0xffff)
}

fn cluster() -> ClusterView {
    let group = |id| {
        let name = GroupName::parse(&format!("group-{id}")).expect("a name");
        (name.clone(), GroupView { id: GroupId(id), name, members: Vec::new(), leader_hint: None })
    };
    ClusterView { name: String::new(), groups: (1..=16).map(group).collect() }
}

fn part(runs_since: Option<UnixMillis>) -> TopicDescription {
    TopicDescription {
        name: TopicName::parse("t").expect("a name"),
        message_type: MessageType::Normal,
        queues: 1,
        created: UnixMillis(1),
        placement: None,
        is_mixed: false,
        config: Default::default(),
        revoked_perm: 0,
        reopened: UnixMillis(0),
        runs_since,
        stamp: None,
    }
}

fn route(
    cluster: &ClusterView,
    id: &str,
    now: UnixMillis,
    part_in: impl Fn(&GroupName) -> TopicDescription,
) -> Carriers {
    let mut search = Search::new(cluster, id, None, now);
    while let Some(group) = search.next_group() {
        search.consider(&group, &[part_in(&group)]);
    }
    search.made().expect("a group has the topic")
}

/// The groups of the whole id and of the run, which differ.
fn groups_of(cluster: &ClusterView, id: &str) -> (GroupName, GroupName) {
    let run = Run::of(id).expect("a generated id");
    let [by_id, by_run] =
        [id.as_bytes(), &run.key()].map(|key| order_for(key, cluster.groups.keys()).swap_remove(0));
    assert_ne!(by_id, by_run, "{id}");
    (by_id, by_run)
}

#[test]
fn generated_ids_stay_together_and_all_ids_spread_evenly() {
    let cluster = cluster();
    let at = |number: u32| RAISED.saturating_add_ms(u64::from(number));
    let formats: [(&dyn Fn(u32) -> String, bool); 6] = [
        (&|number| version_5(at(number / 20), number), true),
        (&|number| version_4(number / 20, number), true),
        (&|number| format!("FD00{:020X}{}", 1, version_4(number / 20, number)), true),
        (&|number| format!("{number:032X}"), false),
        (&|number| format!("order-{number}"), false),
        (&|number| format!("{:032X}", xxhash_rust::xxh3::xxh3_128(&number.to_le_bytes())), false),
    ];
    for (id, has_runs) in formats {
        let group = |number| route(&cluster, &id(number), RAISED, |_| part(NEW)).chosen;
        let reached = BTreeSet::from_iter((0..256).map(group)).len();
        assert_eq!(reached, if has_runs { 1 } else { 16 }, "{}", id(0));
        let mut shares = BTreeMap::<_, usize>::new();
        (0..3_200).for_each(|number| *shares.entry(group(number * 256)).or_default() += 1);
        let is_even = shares.len() == 16 && shares.values().all(|share| (150..250).contains(share));
        assert!(is_even, "{}: {shares:?}", id(0));
    }
}

#[test]
fn a_slow_producer_has_a_new_run_every_second() {
    let later = RAISED.saturating_add_ms(1_000);
    assert_ne!(Run::of(&version_5(RAISED, 0)).map(Run::key), Run::of(&version_5(later, 1)).map(Run::key));
    assert_ne!(Run::of(&version_4(0, 1)), Run::of(&version_4(1_024, 2)));
}

#[test]
fn the_run_of_an_id_never_changes() {
    let key = |id| Run::of(id).map(|run| run.key);
    let of = |process: &str, run| Some(xxh3_64_with_seed(process.as_bytes(), run));
    assert_eq!(key("010242AC11000204D20B5B6C0012345678"), of("010242AC11000204D2", 0x0b_5b6c_0012_3456));
    assert_eq!(key("AC11000204D218B4AAC200000C015678"), of("AC11000204D218B4AAC2", 0x356));
    assert_eq!(key("ac11000204d218b4aac200000c015678"), None);
    assert_eq!(key("éééééééééééééééé"), None);
}

#[test]
fn the_raise_moves_no_id_of_a_producer_whose_clock_is_right() {
    let cluster = cluster();
    for minute in 0..30 {
        let now = RAISED.saturating_add_ms(minute * MINUTE_MS + 1_000);
        let id = version_5(now, 0);
        let carriers = route(&cluster, &id, now, |_| part(Some(RAISED)));
        assert_eq!((carriers.asked_first.len(), carriers.by_run.is_some()), (0, minute >= 11), "{minute}");
        let retried = now.saturating_add_ms(MESSAGE_ID_WINDOW_MS);
        assert_eq!(route(&cluster, &id, retried, |_| part(Some(RAISED))), carriers);
    }
}

#[test]
fn the_group_of_the_whole_id_is_asked_while_it_may_have_an_attempt_from_before_the_raise() {
    let cluster = cluster();
    for id in [version_5(RAISED.saturating_add_ms(60 * MINUTE_MS), 0), version_4(0, 1)] {
        let (by_id, by_run) = groups_of(&cluster, &id);
        assert_eq!(route(&cluster, &id, RAISED, |_| part(None)).chosen, by_id);
        for (minute, routing) in [(0, Routing::Changing), (10, Routing::Changed), (12, Routing::Settled)] {
            let asked_first = Vec::from_iter((routing != Routing::Settled).then(|| by_id.clone()));
            assert_eq!(
                route(&cluster, &id, RAISED.saturating_add_ms(minute * MINUTE_MS), |_| part(Some(RAISED))),
                Carriers { asked_first, chosen: by_run.clone(), is_keyed: false, by_run: Some(routing) }
            );
        }
    }
}

#[test]
fn only_the_level_of_the_group_of_the_whole_id_decides() {
    let (cluster, id) = (cluster(), version_4(0, 1));
    let (by_id, by_run) = groups_of(&cluster, &id);
    let with_old =
        |old: &GroupName| route(&cluster, &id, RAISED, |of| part(NEW.filter(|_| of != old))).chosen;
    assert_eq!([with_old(&by_id), with_old(&by_run)], [by_id, by_run]);
}

#[test]
fn a_reopened_group_that_keeps_its_ids_asks_the_group_to_which_its_substitute_delegated() {
    let (cluster, id) = (cluster(), version_4(0, 1));
    let (by_id, by_run) = groups_of(&cluster, &id);
    let reopened = TopicDescription { reopened: RAISED, ..part(None) };
    let carriers = route(&cluster, &id, RAISED, |of| if *of == by_id { reopened.clone() } else { part(NEW) });
    assert_eq!((carriers.chosen, carriers.asked_first), (by_id, vec![by_run]));
}
