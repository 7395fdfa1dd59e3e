//! The messages of batch records and of relocated queues, for an [export](super::messages).

use std::collections::BTreeMap;
use std::ops::Range;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{GroupId, PhysicalOffset, QueueId};
use ledgermq_state::command::{DecideAndFinish, Relocated};
use ledgermq_state::{
    Answer, AppendBatches, BatchRecord, BrokerState, Command, CoordinatorOutcome, RelocateQueue,
    StoredMessage, TopicId,
};

use super::messages::{Found, Status};

/// One item for each message, or one error for a record that cannot be opened.
pub(super) fn sent<'a>(
    command: &'a AppendBatches,
    answer: Option<&'a Answer>,
    state: &'a BrokerState,
    (group, payload_at, now): (GroupId, PhysicalOffset, UnixMillis),
) -> impl Iterator<Item = Result<Found, String>> + 'a {
    command.positioned().enumerate().flat_map(move |(index, (_, record, record_at))| {
        let (is_stored, first) = match answer {
            Some(Answer::BatchesAppended(results)) => match results.get(index) {
                Some(Ok(at)) => (!at.repeated, Some(at.offset.get())),
                _ => (false, None),
            },
            other => (other.is_none(), None),
        };
        let status = if record.batch.header().is_transactional { Status::HalfOpen } else { Status::Stored };
        let id = Some(PhysicalOffset(payload_at.get() + record_at));
        let places = (0..record.count()).map(move |at| (at, first.map(|first| first + u64::from(at)), now));
        messages(record, state, group, places).map(move |found| Ok(Found { id, status, is_stored, ..found? }))
    })
}

/// `state` has applied the command.
pub(super) fn relocated<'a>(
    command: &'a RelocateQueue,
    state: &'a BrokerState,
    group: GroupId,
) -> impl Iterator<Item = Result<Found, String>> + 'a {
    let found = command.items.iter().flat_map(move |item| -> Box<dyn Iterator<Item = _>> {
        match item {
            Relocated::Single { offset, stored_at, message } => {
                let message = StoredMessage::decode(&message.record).map_err(|error| error.to_string());
                Box::new(std::iter::once(
                    message.map(|message| Found::at(message, Some(*offset), *stored_at)),
                ))
            }
            Relocated::Batch { parts, record } => {
                let places = parts.iter().flat_map(|of| {
                    (0..of.count)
                        .map(move |at| (of.position + at, Some(of.first + u64::from(at)), of.stored_at))
                });
                let is_transactional = record.batch.header().is_transactional;
                Box::new(messages(record, state, group, places).map(move |found| {
                    let found = found?;
                    let is_removed = |offset| state.is_removed(command.topic, command.queue, offset);
                    let is_aborted = is_transactional && found.queue_offset.is_some_and(is_removed);
                    Ok(Found {
                        status: if is_aborted { Status::HalfRolledBack } else { found.status },
                        ..found
                    })
                }))
            }
            Relocated::Marker { .. } => Box::new(std::iter::empty()),
        }
    });
    found.map(|found: Result<Found, String>| Ok(Found { is_relocated: true, ..found? }))
}

/// `places` has the position, the queue offset and the store time of each message.
fn messages<'a>(
    record: &BatchRecord,
    state: &'a BrokerState,
    group: GroupId,
    places: impl Iterator<Item = (u32, Option<u64>, UnixMillis)> + 'a,
) -> Box<dyn Iterator<Item = Result<Found, String>> + 'a> {
    match record.open() {
        Ok(opened) => Box::new(places.map(move |(position, offset, stored_at)| {
            let group = state.group_of_place(group, opened.topic, opened.queue, offset.unwrap_or(u64::MAX));
            let message = opened.message(position, group, offset.unwrap_or(position.into()), stored_at);
            Ok(Found::at(message.ok_or("the batch has too few messages")?, offset, stored_at))
        })),
        Err(error) => Box::new(std::iter::once(Err(error.to_string()))),
    }
}

/// The offsets that were exported so far: the end of each range, by its queue and start.
#[derive(Default)]
pub(super) struct Seen(BTreeMap<(TopicId, QueueId, u64), u64>);

impl Seen {
    pub(super) fn contains(&self, topic: TopicId, queue: QueueId, offset: u64) -> bool {
        self.0
            .range((topic, queue, 0)..=(topic, queue, offset))
            .next_back()
            .is_some_and(|(_, end)| offset < *end)
    }

    /// No offset of the range may be there yet.
    pub(super) fn insert(&mut self, topic: TopicId, queue: QueueId, offsets: Range<u64>) {
        match self.0.range_mut((topic, queue, 0)..=(topic, queue, offsets.start)).next_back() {
            Some((_, end)) if offsets.start == *end => *end = offsets.end,
            _ => _ = self.0.insert((topic, queue, offsets.start), offsets.end),
        }
    }
}

/// The last transaction of each producer.
#[derive(Default)]
pub(super) struct OpenBatches(BTreeMap<u64, Transaction>);

#[derive(Default)]
struct Transaction {
    /// Steps with a lower serial number are late copies.
    serial: u64,
    epoch: u16,
    /// Those without markers of their own entry.
    batches: Vec<PhysicalOffset>,
    /// A merged decision has given the batches an outcome. Markers correct it if it was taken without the state.
    is_decided: bool,
}

impl Transaction {
    fn leave_decided(&mut self) {
        if self.is_decided {
            *self = Self { serial: self.serial + 1, ..Self::default() };
        }
    }

    fn outcomes(&self, is_commit: bool) -> impl Iterator<Item = (PhysicalOffset, Status)> {
        let status = if is_commit { Status::HalfCommitted } else { Status::HalfRolledBack };
        self.batches.iter().map(move |at| (*at, status))
    }
}

impl OpenBatches {
    /// There is no `answer` if the state could not be replayed.
    pub(super) fn follow(
        &mut self,
        command: &Command,
        answer: Option<&Answer>,
        payload_at: PhysicalOffset,
        outcomes: &mut BTreeMap<PhysicalOffset, Status>,
    ) {
        match (command, answer) {
            (_, Some(Answer::Refused(_) | Answer::Coordinated(CoordinatorOutcome::Rejected(_)))) => {}
            (Command::BeginTransaction(begin), _)
            | (Command::ExtendAndBegin(_), Some(Answer::Coordinated(CoordinatorOutcome::Extended(begin)))) => {
                let last = self.0.entry(begin.producer.producer).or_default();
                if begin.serial > last.serial {
                    last.leave_decided();
                }
                if last.batches.is_empty() {
                    last.serial = begin.serial.max(last.serial);
                }
            }
            (Command::AppendBatches(append), _) => {
                for (_, record, record_at) in append.positioned() {
                    let header = record.batch.header();
                    if header.is_transactional {
                        let last = self.0.entry(header.producer.id.cast_unsigned()).or_default();
                        last.leave_decided();
                        // A fenced producer's batch is in the log too.
                        last.epoch = last.epoch.max(header.producer.epoch.cast_unsigned());
                        last.batches.push(PhysicalOffset(payload_at.get() + record_at));
                    }
                }
            }
            (Command::WriteMarkers(marker), _) => {
                let last = self.0.get_mut(&marker.producer.producer);
                if let Some(last) = last.filter(|last| last.serial <= marker.serial) {
                    outcomes.extend(last.outcomes(marker.is_commit));
                    *last = Transaction { serial: marker.serial + 1, ..Transaction::default() };
                }
            }
            (Command::DecideAndFinish(DecideAndFinish { decide, .. }), _) => {
                let Some(last) = self.0.get_mut(&decide.producer.producer) else { return };
                let is_current = last.epoch == decide.producer.epoch
                    && (decide.serial == 0 || decide.serial >= last.serial);
                if !last.is_decided && !last.batches.is_empty() && (answer.is_some() || is_current) {
                    outcomes.extend(last.outcomes(decide.is_commit));
                    (last.serial, last.is_decided) = (last.serial.max(decide.serial), true);
                }
            }
            _ => {}
        }
    }
}
