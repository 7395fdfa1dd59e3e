//! A consumer group that a client created expires only if nothing is lost with it.

use super::*;

fn auto_create(replica: &mut Replica, name: &str) -> ConsumerGroupId {
    let create = CreateConsumerGroup { name: name.to_owned(), settings: ConsumerGroupSettings::default() };
    match replica.propose(&Command::AutoCreateConsumerGroup(create)) {
        Answer::ConsumerGroup(ConsumerGroupResult { id, .. }) => id,
        other => panic!("{other:?}"),
    }
}

/// Proposes the expiry of every group, as a leader with outdated knowledge might.
fn expire_all(replica: &mut Replica) -> Vec<String> {
    let planned = replica.state.expirable_consumer_groups().len();
    let consumer_groups = replica.state.consumer_groups().iter().map(|group| group.id).collect();
    match replica.propose(&Command::ExpireConsumerGroups(ExpireConsumerGroups { consumer_groups })) {
        Answer::ConsumerGroupsExpired(names) => {
            assert_eq!(names.len(), planned);
            names
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_group_that_an_administrator_created_or_configured_never_expires() {
    let mut replica = Replica::in_memory();
    replica.group("created");
    auto_create(&mut replica, "created");
    auto_create(&mut replica, "created-later");
    replica.group("created-later");
    auto_create(&mut replica, "configured");
    let settings = ConsumerGroupSettings::default();
    replica
        .propose(&Command::UpdateConsumerGroup(UpdateConsumerGroup { name: "configured".into(), settings }));
    auto_create(&mut replica, "unused");
    assert_eq!(expire_all(&mut replica), ["unused"]);
    assert_eq!(replica.state.consumer_group_count(), 3);
}

#[test]
fn a_group_stays_while_its_removal_could_skip_or_redeliver_a_message() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("t", 1);
    replica.send(topic, &[message(0, "a")]);
    let [acked, leased, committed] =
        ["acked", "leased", "committed"].map(|name| auto_create(&mut replica, name));
    let granted = replica.receive(acked, topic, 1, 10_000);
    replica.ack(acked, topic, &granted);
    assert_eq!(replica.receive(leased, topic, 1, 10_000).len(), 1);
    let (queue, offset) = (QueueId(0), QueueOffset(1));
    let commit = CommitOffset { consumer_group: committed, topic, queue, offset, known: None };
    replica.propose(&Command::CommitOffset(commit));
    assert_eq!(expire_all(&mut replica), [""; 0]);

    replica.pass_ms(3_600_000);
    replica.send(topic, &[message(0, "b")]);
    for plan in replica.state.expiry_plan(replica.now, 1_000, None) {
        replica.propose(&Command::ExpireMessages(plan));
    }
    assert_eq!(expire_all(&mut replica), ["acked", "leased"]);
    let returned = auto_create(&mut replica, "acked");
    let granted = replica.receive(returned, topic, 10, 10_000);
    assert_eq!(granted.iter().map(|granted| granted.offset).collect::<Vec<_>>(), [QueueOffset(1)]);

    replica.propose(&Command::DeleteTopic(DeleteTopic { name: "t".to_owned() }));
    assert_eq!(expire_all(&mut replica), ["committed", "acked"]);
}
