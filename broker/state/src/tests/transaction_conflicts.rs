use ledgermq_common::limits::TRANSACTION_OUTCOME_MS;

use super::*;
use crate::kernel::references::STRETCH_BYTES;
use crate::transactions::conflicts::OTHER_CONFLICTS_MAX;

const SEGMENT: u64 = 4 * STRETCH_BYTES;

pub(super) fn named(transaction: PhysicalOffset, id: &str) -> TransactionRef {
    TransactionRef { transaction, message: MessageIdHash::of(id.as_bytes()) }
}

fn end(topic: TopicId, half: PhysicalOffset, id: &str, decision: Decision) -> EndTransaction {
    let TransactionRef { transaction, message } = named(half, id);
    EndTransaction { topic, transaction, message, decision, source: DecisionSource::Producer }
}

/// The command that a leader proposes for a rejected end.
pub(super) fn conflict(
    replica: &Replica,
    topic: TopicId,
    half: PhysicalOffset,
    id: &str,
    decision: Decision,
) -> Command {
    let found = replica.state.search(topic, SearchKey::MessageId(id), half, 1);
    let found = found.first().filter(|found| found.physical == half);
    Command::RecordTransactionConflict(RecordTransactionConflict {
        end: end(topic, half, id, decision),
        message_id: id.to_owned(),
        half: found.map(|found| HalfRecord { record_bytes: found.record_bytes, tag_code: 0 }),
    })
}

struct Bed {
    replica: Replica,
    topic: TopicId,
}

impl Bed {
    fn new() -> Self {
        let mut replica = Replica::in_memory();
        let topic = replica.topic("pay", 2);
        Self { replica, topic }
    }

    fn half(&mut self, id: &str) -> PhysicalOffset {
        let half = NewHalf { message: message(1, id), first_check_ms: 6_000 };
        match self.replica.propose_bytes(encode_halves(self.replica.now, self.topic, &[half])) {
            Answer::Halves(stored) => stored[0].transaction,
            other => panic!("{other:?}"),
        }
    }

    fn decided(&mut self, id: &str, decision: Decision) -> PhysicalOffset {
        let half = self.half(id);
        self.replica.propose(&Command::EndTransaction(end(self.topic, half, id, decision)));
        half
    }

    fn record(&mut self, half: PhysicalOffset, id: &str, decision: Decision) -> ConflictListing {
        match self.replica.propose(&conflict(&self.replica, self.topic, half, id, decision)) {
            Answer::ConflictRecorded(listing) => listing,
            other => panic!("{other:?}"),
        }
    }

    fn resolve(
        &mut self,
        command: fn(TransactionRef) -> Command,
        half: PhysicalOffset,
        id: &str,
    ) -> Resolution {
        match self.replica.propose(&command(named(half, id))) {
            Answer::TransactionResolved(resolution) => resolution,
            other => panic!("{other:?}"),
        }
    }

    fn visible(&self) -> Vec<String> {
        let entries = self.replica.state.range(self.topic, QueueId(1), QueueOffset(0), 100);
        let id = |entry| StoredMessage::decode(&self.replica.log.record(entry)).expect("a record").id;
        entries.into_iter().map(|(_, entry)| id(entry)).collect()
    }

    fn listed(&self) -> usize {
        self.replica.state.count_conflicts(|_| true)
    }

    /// Extends the log, and then tries to release all of it.
    fn release_all(&mut self) -> PhysicalOffset {
        self.replica.log.skip(3 * SEGMENT);
        match self.replica.propose(&Command::ReleaseLog(ReleaseLog { below: PhysicalOffset(u64::MAX) })) {
            Answer::LogReleased(below) => below,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_rolled_back_message_is_published_once_however_often_it_is_committed_and_published() {
    let mut bed = Bed::new();
    let half = bed.decided("late", Decision::Rollback);
    assert_eq!(bed.resolve(Command::PublishRolledBack, half, "late"), Resolution::NotListed);
    assert_eq!(bed.record(half, "late", Decision::Commit), ConflictListing::Listed);
    assert_eq!(bed.record(half, "late", Decision::Commit), ConflictListing::AlreadyListed);
    assert_eq!(bed.visible(), [""; 0], "the first outcome stands");
    assert_eq!(bed.resolve(Command::PublishRolledBack, half, "late"), Resolution::Done);
    assert_eq!(bed.record(half, "late", Decision::Commit), ConflictListing::NoConflict);
    assert_eq!(bed.record(half, "late", Decision::Rollback), ConflictListing::Listed);
    assert_eq!(bed.resolve(Command::PublishRolledBack, half, "late"), Resolution::Unchanged);
    assert_eq!(bed.visible(), ["late"]);
    assert_eq!(bed.resolve(Command::DismissTransactionConflict, half, "late"), Resolution::Done);
    assert_eq!(bed.resolve(Command::DismissTransactionConflict, half, "late"), Resolution::Unchanged);
}

#[test]
fn a_listed_message_outlives_retention_and_its_remembered_outcome() {
    let mut bed = Bed::new();
    let half = bed.decided("late", Decision::Rollback);
    let forgotten = bed.decided("forgotten", Decision::Rollback);
    bed.record(half, "late", Decision::Commit);
    for number in 0..512 {
        bed.decided(&number.to_string(), Decision::Rollback);
    }
    bed.replica.pass_ms(TRANSACTION_OUTCOME_MS + 1);
    bed.decided("a day later", Decision::Rollback);
    assert_eq!(bed.replica.state.transaction(half, named(half, "late").message), None);
    assert_eq!(bed.record(forgotten, "forgotten", Decision::Commit), ConflictListing::Listed);
    assert_eq!(bed.resolve(Command::PublishRolledBack, forgotten, "forgotten"), Resolution::NotPublishable);
    assert_eq!(bed.release_all(), half, "also against a plan that is older than the conflict");

    let plan = bed.replica.state.carry_plan(&bed.replica.state.log_pins(), SEGMENT, u64::MAX);
    let records =
        plan.records.iter().map(|&(owed, topic, entry)| (owed, topic, bed.replica.log.record(entry)));
    let carry = encode_carried(bed.replica.now, &records.collect::<Vec<_>>());
    assert_eq!(bed.replica.propose_bytes(carry), Answer::Carried(1));
    let released = bed.release_all();
    assert!(released > half);
    assert_eq!(bed.resolve(Command::PublishRolledBack, half, "late"), Resolution::Done);
    assert_eq!(bed.resolve(Command::PublishRolledBack, half, "late"), Resolution::Unchanged);
    assert_eq!(bed.visible(), ["late"]);
    let entry = bed.replica.state.locate(bed.topic, QueueId(1), QueueOffset(0)).expect("visible");
    assert!(entry.physical >= released);
}

#[test]
fn a_recent_rollback_holds_the_log_and_a_released_message_is_not_publishable() {
    let mut bed = Bed::new();
    let half = bed.decided("late", Decision::Rollback);
    let command = conflict(&bed.replica, bed.topic, half, "late", Decision::Commit);
    bed.replica.pass_ms(60_000);
    let held = |retention_ms| bed.replica.state.oldest_recent_rollback(bed.replica.now, retention_ms, None);
    assert_eq!((held(0), held(120_000), held(30_000)), (Some(half), Some(half), None));
    assert!(bed.release_all() > half);
    assert_eq!(bed.replica.propose(&command), Answer::ConflictRecorded(ConflictListing::Listed));
    assert_eq!(bed.resolve(Command::PublishRolledBack, half, "late"), Resolution::NotPublishable);
}

#[test]
fn invented_transactions_cannot_displace_a_publishable_conflict_and_a_deleted_topic_has_none() {
    let mut bed = Bed::new();
    let half = bed.decided("late", Decision::Rollback);
    for number in 0..OTHER_CONFLICTS_MAX {
        assert_eq!(bed.record(half, &number.to_string(), Decision::Commit), ConflictListing::Listed);
    }
    assert_eq!(bed.record(half, "one more", Decision::Commit), ConflictListing::ListFull);
    assert_eq!(bed.record(half, "late", Decision::Commit), ConflictListing::Listed);
    assert_eq!(bed.listed(), OTHER_CONFLICTS_MAX + 1);
    bed.replica.propose(&Command::DeleteTopic(DeleteTopic { name: "pay".to_owned() }));
    assert_eq!(bed.listed(), 0);
    assert!(bed.release_all() > half);
}

#[test]
fn a_commit_remembers_the_check_that_it_answers_whether_or_not_that_was_counted_first() {
    let mut bed = Bed::new();
    let half_messages = ["counted", "overtakes"].map(|id| (bed.half(id), id));
    let count = |bed: &mut Bed, number, half_messages: &[(PhysicalOffset, &str)]| {
        let checks =
            half_messages.iter().map(|&(transaction, _)| TransactionCheck { transaction, number }).collect();
        bed.replica.propose(&Command::CountTransactionChecks(CountTransactionChecks {
            next_check_ms: 1_000,
            checks,
        }));
    };
    count(&mut bed, 1, &half_messages);
    bed.replica.pass_ms(1_000);
    count(&mut bed, 2, &half_messages[..1]);
    for (half, id) in half_messages {
        let end =
            EndTransaction { source: DecisionSource::Check, ..end(bed.topic, half, id, Decision::Commit) };
        bed.replica.propose(&Command::EndTransaction(end));
        assert_eq!(bed.replica.state.committing_check(half), Some(2), "{id}");
    }
    let direct = bed.decided("direct", Decision::Commit);
    assert_eq!(bed.replica.state.committing_check(direct), None);
}
