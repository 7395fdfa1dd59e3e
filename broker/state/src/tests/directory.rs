//! Operations of the directory, and the fences of their steps.

use ledgermq_common::topic_config::RETENTION_MS;

use super::*;
use crate::command::{BeginOperation, CompleteOperation, Fence, GroupList, OperationStep, Subject};

fn subject(topic: &str) -> Subject {
    Subject { topic: topic.to_owned(), consumer_group: String::new() }
}

/// A step that creates or deletes the topic.
fn step(topic: &str, (operation, step): (u64, u32), oldest_open: u64, creates: bool) -> Command {
    let command = match creates {
        true => {
            Command::CreateTopic(CreateTopic { name: topic.to_owned(), settings: TopicSettings::normal(1) })
        }
        false => Command::DeleteTopic(DeleteTopic { name: topic.to_owned() }),
    };
    let settings = [RETENTION_MS.to(5_000)].into();
    let fence = Fence { operation, step, oldest_open, subject: subject(topic), groups: vec![1, 2], settings };
    Command::OperationStep(OperationStep { fence, command: Some(Box::new(command)) })
}

#[test]
fn a_late_step_neither_revives_a_topic_nor_deletes_its_successor() {
    let (mut replica, late) = (Replica::in_memory(), Answer::Refused(Refusal::StepSuperseded));
    let (create, delete) = (step("t", (10, 1), 5, true), step("t", (11, 1), 5, false));
    replica.propose(&create);
    replica.propose(&delete);
    assert_eq!((replica.propose(&create), replica.state.topic("t")), (late.clone(), None));
    // An older operation on another topic is still open.
    assert_ne!(replica.propose(&step("other", (5, 2), 5, true)), late);
    assert_eq!(replica.propose(&step("other", (5, 1), 5, false)), late);

    replica.propose(&step("t", (12, 1), 12, true));
    // This passes the fence of `t`, which is then dropped.
    replica.propose(&step("other", (13, 1), 13, false));
    assert_eq!(replica.state.fence_position(&subject("t")), (13, 0));
    assert_eq!(replica.propose(&delete), late);
    let topic = replica.state.topic("t").expect("the successor");
    assert_eq!(topic.stamp.map(|stamp| (stamp.epoch, stamp.groups.clone())), Some((12, vec![1, 2])));
    assert_eq!(replica.state.full_topic_config(topic.id).get(&RETENTION_MS), Some("5000"));
}

#[test]
fn a_plan_is_recorded_only_if_nothing_changed_since_it_was_made() {
    let mut replica = Replica::in_memory();
    let begin = |replica: &mut Replica, version, revision, plan: &'static str| {
        let command = BeginOperation { subject: subject("t"), version, revision, plan: plan.into() };
        replica.propose(&Command::BeginOperation(command));
        replica.state.open_operation(&subject("t")).filter(|(_, open)| open.plan == plan).map(|(id, _)| id)
    };
    let first = begin(&mut replica, LogIndex(0), 0, "first").expect("recorded");
    assert_eq!(begin(&mut replica, LogIndex(0), 0, "concurrent"), None);

    let entry = crate::CatalogEntry { name: "t".to_owned(), ..Default::default() };
    let changes = vec![crate::CatalogChange { version: LogIndex(0), removes: true, stores: true, entry }];
    let complete = CompleteOperation { id: first, changes, error: "why".to_owned(), newest_seen: first * 2 };
    replica.propose(&Command::CompleteOperation(complete));
    assert_eq!(replica.state.operation_failure(first).as_deref(), Some("why"));
    assert_eq!(begin(&mut replica, LogIndex(0), 0, "of the old entry"), None);

    let version = replica.state.catalog_topic("t").expect("listed").1.version;
    replica.propose(&Command::SetGroups(GroupList::default()));
    assert_eq!(begin(&mut replica, version, 0, "of the old groups"), None);
    let revision = replica.state.group_list().revision;
    assert!(begin(&mut replica, version, revision, "second") > Some(first * 2));
}
