//! The state of one message for one consumer group: its timer, transaction, lease, attempts and dead letter.
//!
//! One investigation yields two forms. `ExplainMessage` gets a code with its parameters. `Why` gets sentences and
//! named facts, which are released JSON values and therefore keep their wording.

use ledgermq_admin::codes::{HELD_BACK_FACT, MessageState};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::{self, date_of};
use ledgermq_common::{QueueId, QueueOffset};
use ledgermq_proto::admin as wire;
use ledgermq_state::{
    DeliveryState, ExpiryCause, FoundRecord, MessageType, StoredMessage, TimerState, TopicId, TopicView,
    Visibility,
};

use super::Inspector;
use crate::coordinator::members;
use crate::delivery::dead_letters::{self, FoundLetters};
use crate::messages::ends;
use crate::messages::message_query::{place_of, with_id, with_id_anywhere};

/// Records with the hash of the message id.
const CANDIDATES_MAX: usize = 256;

type Verdict = (MessageState, String);

struct Investigation<'a> {
    inspector: &'a Inspector,
    request: &'a wire::WhyRequest,
    part: wire::WhyPart,
    explanation: wire::Explanation,
}

pub(crate) fn why(inspector: &Inspector, request: &wire::WhyRequest) -> (wire::WhyPart, wire::Explanation) {
    let part = wire::WhyPart { group: inspector.kernel.name.to_string(), ..wire::WhyPart::default() };
    let mut investigation =
        Investigation { inspector, request, part, explanation: wire::Explanation::default() };
    let (state, verdict) = investigation.run();
    let Investigation { part, explanation, .. } = investigation;
    (wire::WhyPart { verdict, ..part }, wire::Explanation { code: state.code().to_owned(), ..explanation })
}

impl Investigation<'_> {
    fn fact(&mut self, name: &str, value: impl ToString) {
        self.part.facts.push(wire::Fact { name: name.to_owned(), value: value.to_string() });
    }

    fn run(&mut self) -> Verdict {
        let Some(topic) = self.inspector.kernel.state.topic(&self.request.topic) else {
            let verdict = format!("topic {} is not in this broker group", self.request.topic);
            return (MessageState::TopicNotFound, verdict);
        };
        let settings = topic.settings;
        self.fact(
            "topic",
            format!("{} ({:?}, {} queues)", topic.name, settings.message_type, settings.queues),
        );
        let visible = self.find(&topic).and_then(|(record, stored)| self.locate(topic.id, record, &stored));
        let place = match visible {
            Err(missing @ (MessageState::NotStored, _)) => self.find_dead_letter(topic.id, missing),
            visible => visible,
        };
        match place {
            Ok((queue, offset)) => self.delivery(topic.id, queue, offset),
            Err(verdict) => verdict,
        }
    }

    fn find(&mut self, topic: &TopicView) -> Result<(FoundRecord, StoredMessage), Verdict> {
        let (inspector, id) = (self.inspector, self.request.message_id.as_str());
        let mut unreadable = None;
        // The last one, because a relocated record is also found at its former position.
        let found = with_id(&inspector.kernel, topic.id, id, CANDIDATES_MAX)
            .rev()
            .find_map(|found| found.map_err(|error| unreadable = Some(error)).ok());
        let is_placed = |(record, stored): &(_, _)| place_of(&inspector.kernel, *record, stored).is_some();
        let found = match found {
            Some(found) if is_placed(&found) => Some(found),
            local => with_id_anywhere(&inspector.kernel, topic.id, id, CANDIDATES_MAX)
                .map_err(|error| unreadable = Some(error))
                .map_or(local, |mut all| all.pop()),
        };
        if let Some(found) = found {
            return Ok(found);
        }
        if let Some(error) = unreadable {
            self.explanation.detail.clone_from(&error.message);
            return Err((MessageState::Unreadable, error.message));
        }
        let retention =
            inspector.kernel.state.topic_retention(topic.id, inspector.kernel.retention().retention_ms);
        let expired = match retention.retention_ms {
            0 => String::new(),
            ms => format!(
                ", or it is older than the {} for which the topic keeps messages",
                times::length_of(ms)
            ),
        };
        let verdict = format!(
            "the message is not stored here: its producer got no acknowledgement, or it went to another \
             topic{expired}"
        );
        Err((MessageState::NotStored, verdict))
    }

    /// A dead letter keeps a copy of its message after the segment of the original is gone.
    fn find_dead_letter(
        &mut self,
        topic: TopicId,
        missing: Verdict,
    ) -> Result<(QueueId, QueueOffset), Verdict> {
        let wire::WhyRequest { consumer_group, message_id, .. } = self.request;
        let found = dead_letters::former_place(&self.inspector.kernel, consumer_group, topic, message_id);
        let found = found.map_err(|error| {
            self.explanation.detail.clone_from(&error.message);
            (MessageState::Unreadable, error.message)
        });
        let (queue, offset) = found?.ok_or(missing)?;
        self.part.found = true;
        self.explanation.group = self.inspector.kernel.name.to_string();
        (self.explanation.queue, self.explanation.offset) = (Some(queue.get()), Some(offset.get()));
        Ok((queue, offset))
    }

    /// The position of the message in its queue, or the reason that it has none.
    fn locate(
        &mut self,
        topic: TopicId,
        record: FoundRecord,
        stored: &StoredMessage,
    ) -> Result<(QueueId, QueueOffset), Verdict> {
        let (state, queue) = (&self.inspector.kernel.state, self.inspector.kernel.state.queue_of(stored));
        self.part.found = true;
        self.explanation.group = self.inspector.kernel.name.to_string();
        self.explanation.queue = Some(stored.queue.get());
        self.fact("stored at physical offset", stored.addresses.entry);
        self.fact("queue", stored.queue);
        self.fact("tag", stored.properties.tag.clone().unwrap_or_default());
        let deliver_at = stored.properties.deliver_at_ms.map(UnixMillis);
        if let Some(deliver_at) = deliver_at {
            self.fact("delivery time", deliver_at);
            match state.timer(deliver_at, state.identity_of(record.physical)) {
                TimerState::Pending { .. } => {
                    self.explanation.at_ms = Some(deliver_at.get());
                    let (at, now) = (date_of(deliver_at), date_of(state.now()));
                    return Err((
                        MessageState::Delayed,
                        format!("it waits for its delivery time, {at}; it is {now}"),
                    ));
                }
                TimerState::Recalled => {
                    return Err((MessageState::Recalled, "it was recalled by its producer".to_owned()));
                }
                TimerState::Over | TimerState::Unknown => {}
            }
        }
        if let Some((offset, entry)) = place_of(&self.inspector.kernel, record, stored) {
            self.explanation.offset = Some(offset.get());
            self.fact("offset", offset);
            self.fact("visible since", entry.stored_at);
            return Ok((queue, offset));
        }
        if let Some(place) = ends::former_place(&self.inspector.kernel, record, stored) {
            let group = state.consumer_group(&self.request.consumer_group);
            if let Some((group, offset)) = group.zip(place.offset)
                && state.locate_delivery(group.id, topic, queue, offset).is_some()
            {
                self.explanation.offset = Some(offset.get());
                return Ok((queue, offset));
            }
            let (code, verdict) = match ends::cause(&self.inspector.kernel, topic, queue, place) {
                Some(ExpiryCause::Time | ExpiryCause::QueueSize(_)) => (MessageState::Expired, "it expired"),
                Some(ExpiryCause::Request) => (MessageState::Purged, "it was purged"),
                Some(ExpiryCause::Size) => {
                    (MessageState::DeletedBySize, "the size limit of the log deleted it")
                }
                None => (MessageState::Deleted, "it is not in its queue"),
            };
            return Err((code, verdict.to_owned()));
        }
        let former = state.place_of_expired(topic, queue, record.address());
        let is_removed = |(offset, _): (QueueOffset, _)| {
            state.queue_bounds(topic, queue).is_some_and(|bounds| offset.get() >= bounds.start)
        };
        let hidden = state.place_in_log(topic, queue, record.address());
        let visibility = hidden.map(|(offset, _)| state.visibility(topic, queue, offset.get()));
        let (code, verdict) = if visibility == Some(Visibility::Uncommitted) {
            (
                MessageState::TransactionOpen,
                "its transaction is open: `ledgermq admin transaction list` shows it",
            )
        } else if visibility == Some(Visibility::Aborted) {
            (MessageState::NotCommitted, "its transaction was aborted")
        } else if former.is_some_and(is_removed) {
            (MessageState::Expired, "compaction removed it, because its key has a later message")
        } else if former.is_some() {
            (MessageState::Expired, "it expired")
        } else if deliver_at.is_some() {
            (MessageState::Recalled, "it is not in its queue: it was recalled before its time came")
        } else if stored.message_type == MessageType::Transaction {
            let is_open = state.is_undecided(state.identity_of(record.physical));
            (
                if is_open { MessageState::TransactionOpen } else { MessageState::NotCommitted },
                "its transaction is undecided or was rolled back: `ledgermq admin transaction show` knows",
            )
        } else {
            (MessageState::Expired, "it is not in its queue")
        };
        Err((code, verdict.to_owned()))
    }

    fn delivery(&mut self, topic: TopicId, queue: QueueId, offset: QueueOffset) -> Verdict {
        let (inspector, name) = (self.inspector, &self.request.consumer_group);
        let state = &inspector.kernel.state;
        if let Visibility::HeldBack { by } = state.visibility(topic, queue, offset.get()) {
            self.fact(HELD_BACK_FACT, by);
            let verdict = format!(
                "it waits behind the open transaction at offset {by}: `ledgermq admin transaction list` shows it"
            );
            return (MessageState::BehindTransaction, verdict);
        }
        let Some(group) = state.consumer_group(name) else {
            return (MessageState::GroupUnknown, format!("consumer group {name} has never consumed here"));
        };
        let (lag, group_offset) = (state.lag(group.id, topic), state.group_offset(group.id, topic, queue));
        self.explanation.max_attempts = Some(group.settings.attempts_max);
        self.explanation.group_offset = group_offset.map(QueueOffset::get);
        self.explanation.members = members::count(&inspector.coordinator, name);
        self.fact("attempts allowed", group.settings.attempts_max);
        self.fact("ready before the group", lag.ready);
        self.fact("under delivery to the group", lag.in_flight);
        if let Some(at) = group_offset {
            self.fact("group's offset in the queue", at);
        }
        let FoundLetters { letters, unsearched } =
            dead_letters::find(&inspector.kernel, &group.name, topic, queue, offset);
        for letter in &letters {
            self.fact("dead letter", &letter.text);
        }
        let is_committed = group_offset.is_some_and(|at| at > offset);
        let delivery = state.delivery_state(group.id, topic, queue, offset);
        let has_ended = delivery == DeliveryState::Consumed || is_committed;
        if let Some(at) = state.skipped_at(group.id, topic, queue, offset).filter(|_| has_ended) {
            self.explanation.at_ms = Some(at.get());
            return (MessageState::Skipped, format!("an operator skipped it at {}", date_of(at)));
        }
        let consumed = match delivery {
            DeliveryState::NeverDelivered if is_committed => {
                (MessageState::OffsetCommitted, "consumed: the group has committed an offset after it")
            }
            DeliveryState::NeverDelivered => {
                let code = if self.explanation.members == 0 {
                    MessageState::NoConsumers
                } else {
                    MessageState::Waiting
                };
                return (
                    code,
                    "it waits: the group has not come to it yet, or its consumers do not ask".to_owned(),
                );
            }
            DeliveryState::Delivered(delivery, until) => return self.leased(delivery.attempt, until),
            DeliveryState::Consumed => (
                MessageState::Consumed,
                "consumed: acknowledged by the group, or passed over because it did not match its filter",
            ),
        };
        let Some(letter) = letters.last() else {
            if unsearched == 0 || consumed.0 != MessageState::Consumed {
                return (consumed.0, consumed.1.to_owned());
            }
            self.explanation.detail = format!(
                "It may also be one of {unsearched} dead letters that were not searched; `ledgermq dlq show` \
                 searches all."
            );
            return (consumed.0, format!("{}. {}", consumed.1, self.explanation.detail));
        };
        let verdict = format!("the group gave it up: {}", letter.text);
        let Some((at, attempts)) = letter.open else { return (consumed.0, verdict) };
        self.explanation.dead_letter_offset = Some(letter.offset.get());
        (self.explanation.at_ms, self.explanation.attempt) = (Some(at.get()), Some(attempts));
        (MessageState::DeadLettered, verdict)
    }

    fn leased(&mut self, attempt: u32, until: UnixMillis) -> Verdict {
        (self.explanation.attempt, self.explanation.at_ms) = (Some(attempt), Some(until.get()));
        self.fact("attempt", attempt);
        self.fact("invisible until", until);
        // Log time stands still while the broker group is idle.
        if until > self.inspector.kernel.state.now().max(self.inspector.kernel.now()) {
            (
                MessageState::InFlight,
                format!("a consumer has it (attempt {attempt}), until {}", date_of(until)),
            )
        } else {
            let verdict =
                format!("attempt {attempt} ended without an acknowledgement; it is delivered again");
            (MessageState::RetryDue, verdict)
        }
    }
}
