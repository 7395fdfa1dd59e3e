//! The partition catalog and partition groups.

use super::*;
use crate::command::{AssignmentBasis, Ownership, ReconcileMember, ReturnToClassic};

const GROUP: &str = "g";

fn entry(name: &str, topic: u32, partitions: &[u32]) -> CatalogEntry {
    let part = |group| TopicPart { group, topic: TopicId(topic), created_at: UnixMillis(START), queues: 1 };
    let (name, partitions) = (name.to_owned(), partitions.to_vec());
    CatalogEntry { name, salt: 7, parts: vec![part(1), part(2)], partitions, plan: None }
}

/// A change of the entry's present version.
fn change(state: &BrokerState, entry: CatalogEntry, removes: bool, stores: bool) -> Command {
    let version = state.catalog_topic(&entry.name).map_or(LogIndex(0), |(_, topic)| topic.version);
    Command::ChangeCatalog(ChangeCatalog { changes: vec![CatalogChange { version, removes, stores, entry }] })
}

/// A member whose id begins with `s` is static, and shares its instance with the others of that kind.
fn member(id: &str, generation: Option<u32>) -> MemberRef {
    MemberRef { id: id.to_owned(), instance_id: id.starts_with('s').then(|| "s".to_owned()), generation }
}

fn join(id: &str, is_new: bool, protocols: &[&str], sequence: u64) -> Command {
    let member = MemberProfile {
        id: id.to_owned(),
        instance_id: member(id, None).instance_id,
        protocols: protocols
            .iter()
            .map(|name| ((*name).to_owned(), Opaque(Bytes::from_static(b"t"))))
            .collect(),
        request: RequestId { source: 1, sequence },
        ..MemberProfile::default()
    };
    Command::JoinPartitionGroup(JoinPartitionGroup {
        group: GROUP.to_owned(),
        protocol_type: "c".to_owned(),
        is_new,
        member,
    })
}

/// Assigns every member its own id.
fn assign(state: &BrokerState, leader: &str) -> Command {
    let view = state.partition_group(GROUP);
    let ids = view.iter().flat_map(|view| &view.members).map(|member| member.profile.id.clone());
    Command::AssignPartitions(AssignPartitions {
        group: GROUP.to_owned(),
        leader: member(leader, view.as_ref().map(|view| view.header.generation)),
        assignments: ids.map(|id| (id.clone(), Opaque(id.into()))).collect(),
    })
}

fn leave(id: &str) -> Command {
    Command::LeavePartitionGroup(LeavePartitionGroup {
        group: GROUP.to_owned(),
        members: vec![member(id, None)],
    })
}

fn time_out(state: &BrokerState) -> Command {
    let phase_began = state.partition_group(GROUP).map(|view| view.header.phase_began).unwrap_or_default();
    Command::TimeOutRebalance(TimeOutRebalance { group: GROUP.to_owned(), phase_began })
}

fn commit(member: MemberRef, sequence: u64, topic: u32, partition: u32, offset: i64) -> Command {
    let offsets =
        vec![PartitionOffset { topic: CatalogId(topic), partition, offset, metadata: "m".to_owned() }];
    let request = RequestId { source: 1, sequence };
    Command::CommitPartitionOffsets(CommitPartitionOffsets {
        group: GROUP.to_owned(),
        member,
        request,
        offsets,
    })
}

/// Gives every member this epoch, and to `id` partition 0 since epoch 1 and partition 1 since this epoch.
fn reconcile(state: &BrokerState, id: &str, epoch: u32) -> Command {
    let view = state.partition_group(GROUP);
    let header = view.as_ref().map(|view| view.header.clone()).unwrap_or_default();
    let others =
        view.iter().flat_map(|view| &view.members).map(|of| of.profile.id.clone()).filter(|of| of != id);
    let assigned = [((CatalogId(1), 0), 1), ((CatalogId(1), 1), epoch)].into();
    let others = others.map(|id| (id, Ownership { epoch, ..Ownership::default() }.into()));
    Command::ReconcileMember(ReconcileMember {
        group: GROUP.to_owned(),
        version: header.version,
        phase_began: header.phase_began,
        protocol_type: "c".to_owned(),
        protocol: "u".to_owned(),
        basis: AssignmentBasis { epoch, topics: [(CatalogId(1), 2)].into() },
        replaces: id.to_owned(),
        member: MemberProfile { id: id.to_owned(), ..MemberProfile::default() },
        changes: others
            .chain([(id.to_owned(), Ownership { epoch, assigned, ..Ownership::default() }.into())])
            .collect(),
    })
}

/// The command for a step of a random program.
pub(super) fn step(state: &BrokerState, kind: u8, a: u8, b: u8) -> Command {
    let id = ["a", "b", "s1", "s2"][usize::from(a % 4)];
    let topic = ["x", "y"][usize::from(a % 2)];
    let header = state.partition_group(GROUP).map(|view| view.header).unwrap_or_default();
    let group = GROUP.to_owned();
    match kind % 16 {
        0 | 1 => change(
            state,
            entry(topic, u32::from(b % 2), &[1, 2, 1][..=usize::from(b % 3)]),
            b.is_multiple_of(7),
            !b.is_multiple_of(5),
        ),
        2..=5 => join(id, !b.is_multiple_of(4), &["range", "sticky"][usize::from(b % 2)..], b.into()),
        7 if b % 4 == 1 => reconcile(state, id, b.into()),
        7 if b % 4 == 2 => {
            Command::ReturnToClassic(ReturnToClassic { group, version: header.version, generation: 1 })
        }
        6 | 7 => assign(state, id),
        8 => leave(id),
        9 if b.is_multiple_of(4) => {
            Command::BeginHistory(crate::command::BeginHistory { at: UnixMillis(START) })
        }
        9 if b % 4 == 3 => {
            let (from, ends) =
                (state.followed_epoch(GroupId(2)), [((CatalogId(1), u32::from(a % 3)), 1)].into());
            Command::FollowHistory(crate::command::FollowHistory { group: 2, from, to: b.into(), ends })
        }
        9 if b % 8 == 5 => Command::RecordCut(crate::command::RecordCut {
            at: UnixMillis(START),
            ends: [(2, (a.into(), b.into()))].into(),
        }),
        9 => time_out(state),
        10 => commit(
            member(id, Some(header.generation)),
            b.into(),
            u32::from(b % 3),
            u32::from(a % 3),
            b.into(),
        ),
        11 => commit(MemberRef::default(), b.into(), u32::from(b % 3), u32::from(a % 3), -i64::from(b)),
        12 => {
            let members = vec![(id.to_owned(), RequestId { source: 1, sequence: b.into() })];
            Command::ExpireGroupMembers(ExpireGroupMembers { group, members })
        }
        13 => {
            let topics = vec![(topic.to_owned(), vec![u32::from(b % 3)])];
            Command::DeletePartitionOffsets(DeletePartitionOffsets { group, version: header.version, topics })
        }
        14 if b.is_multiple_of(2) => Command::DeletePartitionGroup(DeletePartitionGroup { group }),
        14 => Command::ExpirePartitionGroups(ExpirePartitionGroups { groups: vec![(group, header.used_at)] }),
        _ => Command::CreateConfiguredTopic(CreateConfiguredTopic {
            name: topic.to_owned(),
            settings: TopicSettings::normal(2),
            config: [("segment.ms".to_owned(), b.to_string())].into(),
        }),
    }
}

impl Replica {
    /// The result of the command, or of its only item.
    fn in_group(&mut self, command: Command) -> Result<(), GroupRefusal> {
        match self.propose(&command) {
            Answer::PartitionGroup(outcome) => outcome?.pop().unwrap_or(Ok(())),
            other => panic!("{other:?}"),
        }
    }

    /// The phase, the generation, and each member with its assignment.
    fn group_state(&self) -> (GroupPhase, u32, String) {
        let view = self.state.partition_group(GROUP).expect("the group");
        let members = view
            .members
            .iter()
            .map(|of| format!("{}={}", of.profile.id, String::from_utf8_lossy(&of.assignment.0)));
        (view.header.phase, view.header.generation, Vec::from_iter(members).join(" "))
    }

    fn committed_offsets(&self) -> Vec<(u32, i64)> {
        let topics = self.state.committed_partition_offsets(GROUP, &[]).into_iter();
        topics.flat_map(|of| of.partitions).map(|of| (of.partition, of.offset)).collect()
    }
}

/// Generation 2 of a topic with two partitions, led by the first member.
fn stable_pair(first: &str, second: &str) -> Replica {
    let mut replica = Replica::in_memory();
    replica.propose(&change(&replica.state, entry("x", 1, &[1, 2]), true, true));
    for (id, is_new, sequence) in [(first, true, 1), (second, true, 2), (first, false, 3)] {
        assert_eq!(replica.in_group(join(id, is_new, &["range"], sequence)), Ok(()));
    }
    assert_eq!(replica.in_group(assign(&replica.state, first)), Ok(()));
    assert_eq!(replica.group_state(), (GroupPhase::Stable, 2, format!("{first}={first} {second}={second}")));
    replica
}

#[test]
fn a_retried_join_starts_no_rebalance_and_a_removed_member_cannot_come_back_under_its_id() {
    let mut replica = stable_pair("a", "b");
    let stable = replica.group_state();
    for (id, is_new, sequence) in [("a", false, 3), ("a", true, 1), ("b", false, 4)] {
        assert_eq!(replica.in_group(join(id, is_new, &["range"], sequence)), Ok(()));
        assert_eq!(replica.group_state(), stable);
    }
    assert_eq!(replica.in_group(join("c", true, &["other"], 5)), Err(GroupRefusal::InconsistentProtocol));
    assert_eq!(replica.in_group(leave("b")), Ok(()));
    assert_eq!(replica.state.check_heartbeat(GROUP, &member("a", Some(2))), Err(GroupRefusal::Rebalancing));
    assert_eq!(replica.in_group(join("b", false, &["range"], 6)), Err(GroupRefusal::UnknownMember));
    assert_eq!(replica.in_group(leave("a")), Ok(()));
    assert_eq!(replica.group_state(), (GroupPhase::Empty, 3, String::new()));
}

#[test]
fn a_restarted_static_member_keeps_its_assignment_and_fences_its_predecessor() {
    let mut replica = stable_pair("s1", "b");
    assert_eq!(replica.in_group(join("s2", true, &["range"], 4)), Ok(()));
    assert_eq!(replica.group_state(), (GroupPhase::Stable, 2, "s2=s1 b=b".to_owned()));
    assert_eq!(replica.state.check_heartbeat(GROUP, &member("s1", Some(2))), Err(GroupRefusal::Fenced));
    assert_eq!(replica.in_group(commit(member("s1", Some(2)), 5, 1, 0, 9)), Err(GroupRefusal::Fenced));
    assert_eq!(replica.in_group(join("s1", false, &["range"], 6)), Err(GroupRefusal::Fenced));
}

#[test]
fn a_rebalance_that_times_out_drops_late_dynamic_members_and_then_a_leader_that_does_not_assign() {
    let mut replica = stable_pair("a", "s1");
    assert_eq!(replica.in_group(join("c", true, &["range"], 4)), Ok(()));
    let late = time_out(&replica.state);
    for _ in 0..2 {
        assert_eq!(replica.in_group(late.clone()), Ok(()));
        assert_eq!(replica.group_state(), (GroupPhase::Syncing, 3, "s1= c=".to_owned()));
    }
    assert_eq!(replica.in_group(time_out(&replica.state)), Ok(()));
    assert_eq!(replica.group_state(), (GroupPhase::Joining, 3, "s1=".to_owned()));
}

#[test]
fn commits_are_fenced_by_the_generation_and_may_go_back_unless_they_are_delayed_copies() {
    let mut replica = stable_pair("a", "b");
    let by_a = |generation, sequence, offset| commit(member("a", Some(generation)), sequence, 1, 0, offset);
    assert_eq!(replica.in_group(by_a(1, 4, 9)), Err(GroupRefusal::IllegalGeneration));
    assert_eq!(replica.in_group(commit(MemberRef::default(), 5, 1, 0, 9)), Err(GroupRefusal::UnknownMember));
    assert_eq!(
        replica.in_group(commit(member("a", Some(2)), 6, 1, 2, 9)),
        Err(GroupRefusal::UnknownPartition)
    );
    assert_eq!(replica.in_group(leave("b")), Ok(()));
    for (sequence, offset) in [(7, 9), (8, 4), (7, 9)] {
        assert_eq!(replica.in_group(by_a(2, sequence, offset)), Ok(()));
    }
    assert_eq!(replica.committed_offsets(), [(0, 4)]);
    assert_eq!(replica.in_group(join("a", false, &["range"], 9)), Ok(()));
    assert_eq!(replica.in_group(by_a(3, 10, 9)), Err(GroupRefusal::Rebalancing));
}

#[test]
fn a_step_of_a_changed_group_is_rejected_and_an_old_epoch_commits_only_for_what_it_has_kept() {
    let mut replica = stable_pair("a", "b");
    let (step, outdated) = (reconcile(&replica.state, "a", 5), reconcile(&replica.state, "b", 5));
    assert_eq!(replica.in_group(step), Ok(()));
    assert_eq!(replica.in_group(outdated), Err(GroupRefusal::Rebalancing));
    assert_eq!(replica.in_group(join("c", true, &["range"], 9)), Err(GroupRefusal::Rebalancing));
    let stale = Err(GroupRefusal::StaleEpoch);
    for (id, epoch, partition, outcome) in
        [("a", 5, 1, Ok(())), ("a", 4, 0, Ok(())), ("a", 4, 1, stale), ("a", 6, 0, stale), ("b", 4, 0, stale)]
    {
        let commit = commit(member(id, Some(epoch)), epoch.into(), 1, partition, 7);
        assert_eq!(replica.in_group(commit), outcome, "{id} in epoch {epoch}, partition {partition}");
    }
    for id in ["a", "b"] {
        assert_eq!(replica.in_group(leave(id)), Ok(()));
    }
    assert_eq!(replica.group_state(), (GroupPhase::Empty, 7, String::new()));
    assert_eq!(replica.in_group(join("c", true, &["range"], 10)), Ok(()));
    assert_eq!(replica.state.partition_group(GROUP).and_then(|view| view.assignment), None);
}

#[test]
fn partitions_are_never_renumbered_and_offsets_go_with_their_queues() {
    let mut replica = stable_pair("a", "b");
    for partition in 0..2 {
        assert_eq!(replica.in_group(commit(member("a", Some(2)), 4, 1, partition, 9)), Ok(()));
    }
    let outdated = change(&replica.state, entry("x", 1, &[]), true, false);
    replica.propose(&change(&replica.state, entry("x", 1, &[2, 1, 1]), false, true));
    let mut recreated = entry("x", 1, &[1, 2, 1]);
    recreated.parts[1].topic = TopicId(5);
    replica.propose(&change(&replica.state, recreated.clone(), false, true));
    replica.propose(&outdated);
    assert_eq!(replica.state.catalog_topic("x").map(|(_, topic)| topic.entry.clone()), Some(recreated));
    assert_eq!(replica.committed_offsets(), [(0, 9)]);
    replica.propose(&change(&replica.state, entry("x", 6, &[2]), true, true));
    assert_eq!(replica.state.catalog_topic("x").map(|(id, _)| id), Some(CatalogId(2)));
    assert_eq!(replica.committed_offsets(), []);
}

#[test]
fn a_group_that_was_used_after_the_leader_found_it_idle_does_not_expire() {
    let mut replica = stable_pair("a", "b");
    for id in ["a", "b"] {
        assert_eq!(replica.in_group(leave(id)), Ok(()));
    }
    let expire = |replica: &Replica| {
        let groups = replica.state.idle_partition_groups(UnixMillis(u64::MAX), UnixMillis(u64::MAX), 9);
        Command::ExpirePartitionGroups(ExpirePartitionGroups { groups })
    };
    let outdated = expire(&replica);
    replica.pass_ms(1);
    assert_eq!(replica.in_group(commit(MemberRef::default(), 4, 1, 0, 9)), Ok(()));
    assert_eq!(replica.in_group(outdated), Err(GroupRefusal::NotEmpty));
    assert_eq!(replica.in_group(expire(&replica)), Ok(()));
    assert_eq!(
        (replica.state.partition_group(GROUP), replica.state.partition_groups_of("x")),
        (None, Vec::new())
    );
}

#[test]
fn the_bytes_of_the_commands_do_not_change() {
    let replica = Replica::in_memory();
    for (kind, b, expected) in [
        (
            0,
            1,
            "226 010000000000000000000000000101007807000000000000000200000001000000010000000068e5cf8b01\
             00000100000002000000010000000068e5cf8b0100000100000002000000010000000200000000000000000000\
             000000",
        ),
        (15, 1, "227 010078010402000000010000000a007365676d656e742e6d73010031"),
        (
            2,
            1,
            "228 010067010063010200733101010073000000000000000000000000010000000600737469636b7901000000\
             7401000000000000000100000000000000",
        ),
        (6, 1, "229 0100670200733101010073000000000000000000"),
        (8, 1, "230 0100670100000002007331010100730000000000"),
        (12, 1, "231 010067010000000200733101000000000000000100000000000000"),
        (9, 1, "232 0100670000000000000000"),
        (
            10,
            1,
            "233 01006702007331010100730100000000010000000000000001000000000000000100000001000000020000\
             00010000000000000001006d",
        ),
        (14, 0, "234 010067"),
        (13, 1, "235 0100670000000000000000010000000100780100000001000000"),
        (14, 1, "236 010000000100670000000000000000"),
    ] {
        let command = step(&replica.state, kind, 2, b);
        let bytes = command.encode(UnixMillis(0));
        let digits: String = bytes.iter().skip(12).map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(format!("{} {digits}", bytes[1]), expected);
        assert_eq!(Command::decode(&bytes), Ok((UnixMillis(0), command)));
    }
}

#[test]
fn a_group_returns_to_the_classic_protocol_only_from_its_present_version() {
    let mut replica = Replica::in_memory();
    replica.propose(&change(&replica.state, entry("x", 1, &[1, 2]), false, true));
    replica.propose(&reconcile(&replica.state, "a", 2));
    let version = replica.state.partition_group(GROUP).expect("the group").header.version;
    for (version, returns) in [(LogIndex(version.get() - 1), false), (version, true)] {
        replica.propose(&Command::ReturnToClassic(ReturnToClassic {
            group: GROUP.to_owned(),
            version,
            generation: 2,
        }));
        assert_eq!(replica.state.partition_group(GROUP).expect("the group").assignment.is_none(), returns);
    }
}
