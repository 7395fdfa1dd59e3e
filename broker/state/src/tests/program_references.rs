//! Checks that the log still holds everything that the state of a program refers to.

use super::program_leader::Leader;
use super::*;

impl Leader {
    /// Whatever the state refers to is above what it lets go of, and is what it was.
    pub(super) fn check_references(&self) {
        let state = &self.replica.state;
        let released_below = state.retention_view().released_below;
        let read = |entry: IndexEntry, what: &str| {
            assert!(entry.physical >= released_below, "{what} at {} is released", entry.physical);
            self.replica.log.record(entry)
        };
        for topic in state.topics() {
            let ranges = state.queue_ranges(topic.id).expect("there");
            for (queue, range) in (0u32..).zip(ranges) {
                let spans =
                    state.spans_within(topic.id, QueueId(queue), range.clone(), Isolation::Uncommitted);
                let indexed: u64 = spans.map(|span| u64::from(span.count)).sum();
                let is_whole = indexed == range.end - range.start;
                assert!(is_whole || state.is_relocated(topic.id), "topic {} queue {queue}", topic.id);
                for (_, entry) in state.range(topic.id, QueueId(queue), QueueOffset(0), u32::MAX) {
                    let record = read(entry, "a message");
                    if DeadLetterRecord::is_one(&record) {
                        let letter = DeadLetterRecord::decode(&record).expect("a letter");
                        assert!(letter.physical >= released_below, "the message of a letter is released");
                    } else {
                        assert_eq!(self.replica.message_at(entry).topic, topic.id);
                    }
                }
            }
        }
        for open in state.open_transactions(TransactionQuery::default(), usize::MAX) {
            let stored = StoredMessage::decode(&read(open.entry(), "a half")).expect("a record");
            assert_eq!(MessageIdHash::of(stored.id.as_bytes()), open.message);
        }
        for (of, _) in state.transaction_conflicts(None, None, usize::MAX) {
            if let Some((_, entry)) = state.publishable_message(of) {
                let stored = StoredMessage::decode(&read(entry, "a publishable message")).expect("a record");
                assert_eq!(MessageIdHash::of(stored.id.as_bytes()), of.message);
            }
        }
        for timer in &self.timers {
            if let TimerState::Pending { topic } = state.timer(timer.deliver_at, timer.physical) {
                let place = state.timer_place(timer.physical);
                let length = IndexEntry::single(place, 4, 0, UnixMillis(0));
                let length = read(length, "a timer");
                let record_bytes = u32::from_le_bytes(length[..].try_into().expect("four"));
                let record = read(IndexEntry::single(place, record_bytes, 0, UnixMillis(0)), "a timer");
                assert_eq!(StoredMessage::decode(&record).expect("a record").topic, topic);
            }
        }
    }
}
