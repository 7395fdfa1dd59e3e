//! What the messages must do, worked out from the commands in log order and nothing else.
//!
//! The model is told every committed command once, in log order, with the answer the state machine
//! gave. It is written against the promises, not against the state machine:
//!
//! | Promise | Check |
//! |---|---|
//! | a message is stored once until it expires, and two messages with one id are; queue offsets have no gap | see [`accounts`] |
//! | batches, several consumer groups | the same |
//! | leases, acknowledgements, dead letters | see [`leases`] |
//! | committed offsets | see [`offsets`] |
//! | delayed messages keep their promises | see [`timers`](crate::timers) |
//! | device sessions | see [`devices`] |
//! | transactions | see [`transactions`] |
//! | order by message group, and growth | see [`order`] |

pub mod accounts;
pub mod devices;
mod leases;
mod moved_letters;
pub mod offsets;
pub mod order;
pub mod table;
pub mod transactions;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::remoting_fields::{NONCE, system_property};
use ledgermq_common::{FeatureLevel, PhysicalOffset, QueueId, QueueOffset, features};
use ledgermq_state::command::AppendedMessage;
use ledgermq_state::{Answer, Command, Expired, Fired, Placed, Refusal, StoredMessage};

use crate::names::{Book, ORDERED_TOPIC};
use crate::timers::{NowVisible, TimerModel};
use crate::twins;
use accounts::Accounts;
pub use leases::Deliveries;
use order::Order;
use transactions::Transactions;

pub type Place = (QueueId, QueueOffset);

#[derive(Default)]
pub struct Model {
    log_time: UnixMillis,
    pub devices: devices::Devices,
    timers: TimerModel,
    transactions: Transactions,
    order: Order,
    pub table: table::Table,
    accounts: Accounts,
    keeping: Keeping,
    feature_level: FeatureLevel,
}

/// What retention did.
#[derive(Debug, Clone, Copy, Default)]
pub struct Keeping {
    pub expired: u64,
    pub carried: u64,
    pub releases: u64,
    released_below: PhysicalOffset,
}

/// Where a message id was stored, and by which entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stored {
    pub place: Place,
    pub index: u64,
}

impl Model {
    pub fn transactions(&self) -> &Transactions {
        &self.transactions
    }

    pub fn order(&self) -> &Order {
        &self.order
    }

    pub fn keeping(&self) -> Keeping {
        self.keeping
    }

    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    pub fn accounts_mut(&mut self) -> &mut Accounts {
        &mut self.accounts
    }

    pub fn feature_level(&self) -> FeatureLevel {
        self.feature_level
    }

    pub fn log_time(&self) -> UnixMillis {
        self.log_time
    }

    pub fn is_recalled(&self, id: &str) -> bool {
        self.timers.is_recalled(id)
    }

    pub fn must_remember_recall(&self, id: &str) -> bool {
        self.timers.must_remember_recall(id, self.log_time)
    }

    /// Takes in the entry at `index`.
    pub fn apply(&mut self, index: u64, payload: &Bytes, answer: Answer) -> Result<(), String> {
        let (stamp, command) =
            Command::decode(payload).map_err(|error| format!("entry {index} is no command: {error}"))?;
        self.log_time = self.log_time.max(stamp);
        match (command, answer) {
            (shared, Answer::Steps(answers)) if shared.steps().len() == answers.len() => {
                let mut steps = shared.steps().iter().cloned().zip(answers);
                steps.try_for_each(|(step, answer)| self.apply_command(index, step, answer))
            }
            (command, answer) => self.apply_command(index, command, answer),
        }
    }

    fn apply_command(&mut self, index: u64, command: Command, answer: Answer) -> Result<(), String> {
        self.count(&answer);
        if let Some(result) = self.devices.apply(index, &command, &answer) {
            return result;
        }
        if let Some(result) = self.order.apply(index, self.log_time, &command, &answer) {
            return result;
        }
        if self.table.apply(&command, &answer) {
            return Ok(());
        }
        if let Some(result) = self.accounts.apply(index, self.log_time, &command, &answer) {
            return result;
        }
        match (command, answer) {
            (Command::AppendDelayed(append), Answer::Scheduled(scheduled)) => {
                let visible = self.timers.append(&append, &scheduled, self.log_time);
                self.become_visible(index, visible)
            }
            (Command::FireTimers(fire), Answer::Fired(Fired { fired, more })) => {
                let visible = self.timers.fire(fire, fired, more, self.log_time);
                self.become_visible(index, visible)
            }
            (Command::RecallTimer(recall), Answer::Recalled(outcome)) => {
                let judged = self.timers.recall(recall, outcome, self.log_time);
                judged.map_err(|what| format!("entry {index}: {what}"))
            }
            (Command::AppendHalves(append), Answer::Halves(at)) => self.halves(index, &append, &at),
            (Command::EndTransaction(command), Answer::TransactionEnded(end)) => {
                self.end(index, &command, &end)
            }
            (Command::CountTransactionChecks(count), Answer::Transactions(changed)) => {
                self.checks(index, &count.checks, false, changed)
            }
            (Command::ParkTransactions(park), Answer::Transactions(changed)) => {
                self.checks(index, &park.transactions, true, changed)
            }
            (Command::EndTransaction(command), Answer::Refused(Refusal::TransactionUnknown))
                if !self.transactions.is_named_by(&command) =>
            {
                Ok(())
            }
            (Command::ExpireMessages(expire), Answer::Expired(_)) => {
                self.accounts.letters_expire(expire.queues.first().map_or(0, |(_, min)| *min), self.log_time);
                self.order.have_letters_expired = true;
                Ok(())
            }
            (Command::RaiseFeatureLevel(_), Answer::FeatureLevel(level)) => {
                self.feature_level = level;
                let records_ends = level >= features::MESSAGE_ENDS;
                (self.accounts.records_ends, self.order.records_ends) = (records_ends, records_ends);
                Ok(())
            }
            (Command::OperationStep(step), Answer::ConfigSet(true)) => {
                let topic = step.fence.subject.topic;
                self.order.is_stamped |= topic == ORDERED_TOPIC;
                self.accounts.stamped.extend(Book::ALL.into_iter().filter(|book| book.topic() == topic));
                Ok(())
            }
            // A deposed leader's late stamp.
            (Command::OperationStep(_), Answer::Refused(Refusal::StepSuperseded)) => Ok(()),
            // The consumer of the transfers checks what these entries amount to.
            (_, Answer::Coordinated(_) | Answer::Participated(_) | Answer::BatchesAppended(_)) => Ok(()),
            (Command::CarryRecords(_) | Command::CarryRetry(_), Answer::Carried(_))
            | (Command::SetRoster(_), Answer::RosterSet(_))
            | (Command::RecordTransactionConflict(_), Answer::ConflictRecorded(_))
            | (Command::ReleaseLog(_), Answer::LogReleased(_))
            | (Command::CreateTopic(_) | Command::ConfigureTopic(_), Answer::Topic(_))
            | (Command::AutoCreateConsumerGroup(_), Answer::ConsumerGroup(_))
            // Everybody who makes a group gives it the same settings.
            | (Command::CreateConsumerGroup(_) | Command::UpdateConsumerGroup(_), Answer::ConsumerGroup(_)) => {
                Ok(())
            }
            (command, answer) => Err(format!("entry {index}: {command:?} was answered by {answer:?}")),
        }
    }

    fn count(&mut self, answer: &Answer) {
        match answer {
            Answer::Expired(Expired { messages, .. }) => self.keeping.expired += messages,
            Answer::Carried(records) => self.keeping.carried += u64::from(*records),
            Answer::LogReleased(below) if *below > self.keeping.released_below => {
                self.keeping.released_below = *below;
                self.keeping.releases += 1;
            }
            _ => {}
        }
    }

    fn become_visible(&mut self, index: u64, visible: Result<Vec<NowVisible>, String>) -> Result<(), String> {
        for message in visible.map_err(|what| format!("entry {index}: {what}"))? {
            let at = match message.placed {
                Some(Placed::Visible { queue, offset }) => Some((queue, offset)),
                _ => None,
            };
            let of = (Book::Reminders, message.id);
            self.accounts.appear((index, self.log_time), of, message.queue, at)?;
        }
        Ok(())
    }
}

/// Which copy of its message the leader has made this; 0 for the original. Only an expired message gets another.
pub(crate) fn copy_number(message: &AppendedMessage) -> usize {
    let properties =
        StoredMessage::decode(&message.record).map(|stored| stored.properties.user).unwrap_or_default();
    system_property(&properties, NONCE).and_then(|nonce| nonce.strip_prefix('#')?.parse().ok()).unwrap_or(0)
}

fn name_of(message: &AppendedMessage) -> String {
    let body = message.record.get(message.properties.end..).unwrap_or_default();
    twins::name_of(&message.id, body)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ledgermq_state::command::{
        ConsumerGroupSettings, CreateConsumerGroup, CreateTopic, MessageProperties, NewMessage, encode_append,
    };
    use ledgermq_state::{
        AckEntry, AckMessages, BodyEncoding, ClientHash, ConsumerGroupId, ConsumerGroupResult, DeliveryEpoch,
        DeliveryOutcome, Granted, LeaseMessages, MessageType, StoredAt, TopicId, TopicResult, TopicSettings,
    };

    use super::*;
    use crate::names::Reader;

    /// One that knows the topic and its consumer group.
    fn model() -> Model {
        let mut model = Model::default();
        let create =
            CreateTopic { name: Book::Orders.topic().to_owned(), settings: TopicSettings::normal(1) };
        let answer = Answer::Topic(TopicResult { id: TopicId(1), created: true });
        let command = Command::CreateTopic(create).encode(UnixMillis(1));
        model.apply(0, &command, answer).unwrap();
        let (name, settings) = (Reader::Billing.group().to_owned(), ConsumerGroupSettings::default());
        let create = Command::CreateConsumerGroup(CreateConsumerGroup { name, settings });
        let answer = Answer::ConsumerGroup(ConsumerGroupResult { id: ConsumerGroupId(1), created: true });
        model.apply(0, &create.encode(UnixMillis(1)), answer).unwrap();
        model
    }

    fn send(model: &mut Model, index: u64, id: &str, offset: u64, repeated: bool) -> Result<(), String> {
        let message = NewMessage {
            queue: QueueId(0),
            id: id.to_owned(),
            message_type: MessageType::Normal,
            body_encoding: BodyEncoding::Identity,
            born_at: UnixMillis(1),
            properties: MessageProperties::default(),
            body: Bytes::from_static(b"body"),
        };
        let stored =
            StoredAt { queue: QueueId(0), offset: QueueOffset(offset), stored_at: UnixMillis(1), repeated };
        let command = encode_append(UnixMillis(1_000), TopicId(1), &[message]);
        model.apply(index, &command, Answer::Stored(vec![stored]))
    }

    fn lease(model: &mut Model, index: u64, now: u64, attempt: u32, until: u64) -> Result<(), String> {
        let command = Command::LeaseMessages(LeaseMessages {
            consumer_group: ConsumerGroupId(1),
            topic: TopicId(1),
            client: ClientHash(1),
            invisible_ms: until - now,
            auto_renew: false,
            attempt_id: String::new(),
            parts: Vec::new(),
        });
        let granted = Granted {
            queue: QueueId(0),
            offset: QueueOffset(0),
            attempt,
            epoch: DeliveryEpoch(index),
            until: UnixMillis(until),
        };
        model.apply(index, &command.encode(UnixMillis(now)), Answer::Leased(vec![granted]))
    }

    #[test]
    fn an_id_stored_at_two_places_is_detected_and_a_repeat_is_not() {
        let mut model = model();
        send(&mut model, 1, "a", 0, false).unwrap();
        send(&mut model, 2, "a", 0, true).unwrap();
        assert!(send(&mut model, 3, "a", 1, false).is_err());
    }

    #[test]
    fn a_gap_in_a_queue_is_detected() {
        let mut model = model();
        send(&mut model, 1, "a", 0, false).unwrap();
        assert!(send(&mut model, 2, "b", 2, false).is_err());
    }

    #[test]
    fn a_second_lease_is_granted_only_when_the_first_has_ended() {
        let mut model = model();
        send(&mut model, 1, "a", 0, false).unwrap();
        lease(&mut model, 2, 2_000, 1, 5_000).unwrap();
        assert!(lease(&mut model, 3, 4_999, 2, 9_000).is_err());
        lease(&mut model, 4, 5_000, 2, 9_000).unwrap();
        assert!(lease(&mut model, 5, 9_000, 2, 12_000).is_err(), "the attempt did not count up");
    }

    #[test]
    fn a_lease_of_an_acknowledged_message_is_detected() {
        let mut model = model();
        send(&mut model, 1, "a", 0, false).unwrap();
        lease(&mut model, 2, 2_000, 1, 5_000).unwrap();
        let acks = AckMessages {
            consumer_group: ConsumerGroupId(1),
            topic: TopicId(1),
            entries: vec![AckEntry { queue: QueueId(0), offset: QueueOffset(0), epoch: DeliveryEpoch(2) }],
        };
        let command = Command::AckMessages(acks).encode(UnixMillis(2_100));
        model.apply(3, &command, Answer::Acked(vec![DeliveryOutcome::Done])).unwrap();
        assert!(lease(&mut model, 4, 9_000, 2, 12_000).is_err());
    }
}
