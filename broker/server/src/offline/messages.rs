//! The messages in a stopped log, in log order, after those that only its kept files have.
//!
//! A message record has the id of its topic but not the name, and only apply knows whether it was stored or
//! was a retry. So the log is replayed into a temporary state.
//!
//! | Found | Result |
//! |---|---|
//! | a retry that was deduplicated, or a send that apply rejected | counted, not exported: it was never stored |
//! | a message that retention or compaction relocated | exported once: its identity is its topic, queue and offset |
//! | a message that only a kept dead letter or retry still has | exported last, under its own topic, with the time of that dead letter or retry |
//! | a message of a transactional batch | has the status of a half message |
//! | a damaged range | reported. Up to the next snapshot, messages are exported without [`Exported::is_exact`] |
//! | a topic that was created after a damaged range and after the last snapshot | its name is a guess: the range may have created other topics |

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{LogIndex, PhysicalOffset, QueueId, QueueOffset};
use ledgermq_raft_store::EntryId;
use ledgermq_raft_store::offline::{Step, StoppedLog, StoredSnapshot};
use ledgermq_raft_store::store::{EntryKind, StoredEntry};
use ledgermq_state::command::{AppendedMessage, WithRecords};
use ledgermq_state::{
    Answer, BrokerState, Command, ConnectOutcome, Decision, Owed, Placed, PublishOutcome, RecallOutcome,
    Resolution, Span, StoredMessage, TopicId,
};

use super::batches::{self, OpenBatches, Seen};
use super::replay::{Replay, restore_base};
use super::{OfflineError, SourceLog, kept};

#[derive(Debug, Default)]
pub struct Filter {
    /// Empty: all topics. A message whose topic is unknown always passes.
    pub topics: Vec<String>,
    pub from_index: LogIndex,
}

#[derive(Debug)]
pub struct Exported {
    pub entry: EntryId,
    /// This replica knew that the entry was committed. Otherwise it may or may not have been acknowledged.
    pub is_known_committed: bool,
    /// Everything before the entry was replayed. Otherwise this may be a retry or a rejected send.
    pub is_exact: bool,
    pub topic: Option<String>,
    /// Only if `topic` is unknown.
    pub probable_topic: Option<String>,
    /// Of a message that became visible when it was stored.
    pub queue_offset: Option<QueueOffset>,
    pub stored_at: UnixMillis,
    pub status: Status,
    pub message: StoredMessage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Status {
    Stored,
    Delayed,
    Recalled,
    HalfOpen,
    HalfCommitted,
    HalfRolledBack,
}

impl Status {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Stored => "stored",
            Self::Delayed => "delayed",
            Self::Recalled => "recalled",
            Self::HalfOpen => "half_open",
            Self::HalfCommitted => "half_committed",
            Self::HalfRolledBack => "half_rolled_back",
        }
    }
}

#[derive(Debug, Default)]
pub struct Summary {
    pub messages: u64,
    /// Retries and rejected sends that pass the filter.
    pub not_stored: u64,
    /// Retention has released the entries before it.
    pub first_index: LogIndex,
    pub last_index: Option<LogIndex>,
    pub committed_index: Option<LogIndex>,
    /// Topics of the filter that have no message in the exported range.
    pub unmatched_topics: Vec<String>,
    /// Everything that could not be read.
    pub problems: Vec<String>,
}

/// Passes each message to `write`, and stops at its first error.
pub fn export(
    source: &SourceLog,
    filter: &Filter,
    mut write: impl FnMut(Exported) -> io::Result<()>,
) -> Result<Summary, OfflineError> {
    let log = &source.log;
    let mut has_outcomes = false;
    let survey = log.survey(|entry| {
        let command = (entry.kind == EntryKind::Normal).then(|| Command::decode(&entry.payload));
        let Some(Ok((_, command))) = command else { return };
        has_outcomes |= command.steps().iter().any(|step| {
            matches!(
                step,
                Command::EndTransaction(_)
                    | Command::PublishRolledBack(_)
                    | Command::RecallTimer(_)
                    | Command::WriteMarkers(_)
                    | Command::DecideAndFinish(_)
            )
        });
    })?;
    let outcomes = if has_outcomes { outcomes(log)? } else { BTreeMap::new() };
    let summary = Summary {
        first_index: log.begins_after().map_or(LogIndex(0), LogIndex::next),
        last_index: survey.last.map(|last| last.index),
        committed_index: survey.committed,
        unmatched_topics: filter.topics.clone(),
        ..Summary::default()
    };
    let mut reader = Reader::new(log)?;
    let mut output = Output { filter, outcomes, summary, seen: Seen::default(), write: &mut write };
    let kept::Kept { store, .. } = &kept::open(log)?;
    let (files, state) = (store.current(), Arc::clone(&reader.replay.state));
    output.summary.problems.extend(store.damage().map(|damage| damage.to_string()));
    // Kept messages count as part of the entry after which the log begins.
    let base = EntryId { index: log.begins_after().unwrap_or_default(), ..EntryId::default() };
    if log.begins_after().is_some() && reader.restored == log.begins_after() {
        // The state has forgotten which of the expired messages were aborted.
        let retained =
            |topic, queue| state.queue_bounds(topic, queue).map_or(0..0, |of| of.start..of.stable_end);
        let is_older = |topic, queue, span: &Span| {
            let retained = retained(topic, queue);
            span.first < retained.end && retained.start < span.end()
        };
        kept::visit((&files, &state, log.group()), is_older, |queue, found| match &found {
            Ok(Found { message, queue_offset: Some(offset), .. })
                if !retained(message.topic, queue).contains(&offset.get()) =>
            {
                Ok(())
            }
            _ => output.put(&mut reader, (base, true), None, found),
        })?;
        for (topic, queue, end) in files.queues() {
            output.seen.insert(topic, queue, 0..end.min(retained(topic, queue).end));
        }
        let (snapshot, replay) = restore_base(log, base.index)?;
        output.summary.problems.extend(replay.find_lacking_kept(log, &snapshot, Arc::clone(&files))?);
    }
    let (mut begins_at, mut carried) = (None, BTreeSet::new());
    for step in log.walk() {
        let Some(Replayed { entry, command, answer, copies }) = reader.replay(step?)? else { continue };
        let begins_at = *begins_at.get_or_insert(entry.payload_at);
        let (state, now) = (Arc::clone(&reader.replay.state), reader.now);
        let found: Box<dyn Iterator<Item = Result<Found, String>>> = match &command {
            Command::AppendBatches(append) => {
                Box::new(batches::sent(append, answer.as_ref(), &state, (log.group(), entry.payload_at, now)))
            }
            Command::RelocateQueue(_) if answer.as_ref().is_some_and(|it| *it != Answer::Relocated(true)) => {
                continue;
            }
            Command::RelocateQueue(relocate) => {
                let is_copy =
                    |found: &Found| found.queue_offset.is_some_and(|offset| copies.contains(&offset.get()));
                Box::new(
                    batches::relocated(relocate, &state, log.group())
                        .filter(move |found| !found.as_ref().is_ok_and(is_copy)),
                )
            }
            _ => {
                let records = records(&command, entry.payload_at).into_iter().enumerate();
                let firsts = records
                    .filter(|(_, it)| !it.is_relocated || (it.id < begins_at && carried.insert(it.id)));
                Box::new(firsts.map(|(position, record)| {
                    let message =
                        StoredMessage::decode(&record.message.record).map_err(|error| error.to_string())?;
                    let (is_stored, queue_offset) =
                        answer.as_ref().map_or((true, None), |it| placement(&command, it, position));
                    let (id, status) = (Some(record.id), record.status);
                    Ok(Found { id, status, is_stored, queue_offset, ..Found::at(message, None, now) })
                }))
            }
        };
        for (position, found) in found.enumerate() {
            output.put(&mut reader, (entry.id, answer.is_some()), Some(position), found)?;
        }
    }
    // What is left became visible after its segment was released, or was in a damaged part of the log.
    let (state, read, is_exact) = (Arc::clone(&reader.replay.state), reader.read.clone(), reader.is_exact);
    let seen = std::mem::take(&mut output.seen);
    let is_left = |topic, queue, span: &Span| {
        let is_retained = || state.queue_bounds(topic, queue).is_some_and(|bounds| bounds.start < span.end());
        let is_seen = seen.contains(topic, queue, span.first) && seen.contains(topic, queue, span.end() - 1);
        !is_seen && (!is_exact || (is_retained() && !was_read(&state, &read, topic, queue, span)))
    };
    kept::visit((&files, &state, log.group()), is_left, |queue, found| match &found {
        Ok(found) if found.message.queue == queue && found.is_among(&seen) => Ok(()),
        _ => output.put(&mut reader, (base, is_exact), None, found),
    })?;
    let is_in_log = |origin| read.iter().any(|part| part.contains(&origin));
    kept::visit_referenced((&files, &state, log.group()), is_in_log, |name, found| {
        if let (Some(name), Ok(found)) = (name, &found) {
            reader.names.entry(found.message.topic).or_insert(name);
        }
        output.put(&mut reader, (base, is_exact), None, found)
    })?;
    output.summary.problems.append(&mut reader.problems);
    if log.begins_after().is_some() {
        state.attach_kept_files(files);
        output.summary.problems.extend(kept::evicted(&state, &output.filter.topics));
    }
    Ok(output.summary)
}

/// Whether the state has the offsets of a span in the parts of the log that were `read`. This also recognises the
/// messages that had no offset when they were stored.
fn was_read(
    state: &BrokerState,
    read: &[Range<PhysicalOffset>],
    topic: TopicId,
    queue: QueueId,
    span: &Span,
) -> bool {
    [span.first, span.end() - 1].into_iter().all(|offset| {
        let source = state.first_span(topic, queue, offset..offset + 1);
        source.is_some_and(|source| read.iter().any(|part| part.contains(&source.physical)))
    })
}

struct Output<'a> {
    filter: &'a Filter,
    outcomes: BTreeMap<PhysicalOffset, Status>,
    summary: Summary,
    seen: Seen,
    write: &'a mut dyn FnMut(Exported) -> io::Result<()>,
}

impl Output<'_> {
    /// `position` is that in the entry; `None` for a kept message.
    fn put(
        &mut self,
        reader: &mut Reader<'_>,
        (entry, is_exact): (EntryId, bool),
        position: Option<usize>,
        found: Result<Found, String>,
    ) -> io::Result<()> {
        let Self { filter, summary, seen, .. } = self;
        if let (Ok(found @ Found { queue_offset: Some(offset), is_stored: true, .. }), Some(_)) =
            (&found, position)
        {
            if !found.is_among(seen) {
                seen.insert(found.message.topic, found.message.queue, offset.get()..offset.get() + 1);
            } else if found.is_relocated {
                return Ok(());
            }
        }
        if entry.index < filter.from_index {
            return Ok(());
        }
        let Found { message, id, status, is_stored, queue_offset, stored_at, .. } = match found {
            Ok(found) => found,
            Err(error) => {
                let place = position.map(|at| format!("message {at} of entry {}", entry.index));
                let problem = format!("{}: {error}", place.as_deref().unwrap_or("kept messages"));
                summary.problems.extend((summary.problems.last() != Some(&problem)).then_some(problem));
                return Ok(());
            }
        };
        let (topic, probable_topic) = reader.topic(message.topic);
        if let Some(topic) = topic.as_ref().filter(|_| !filter.topics.is_empty()) {
            if !filter.topics.contains(topic) {
                return Ok(());
            }
            summary.unmatched_topics.retain(|unmatched| unmatched != topic);
        }
        if !is_stored {
            summary.not_stored += 1;
            return Ok(());
        }
        summary.messages += 1;
        (self.write)(Exported {
            entry,
            is_known_committed: position.is_none() || Some(entry.index) <= summary.committed_index,
            is_exact,
            topic,
            probable_topic,
            queue_offset,
            stored_at,
            status: id.and_then(|id| self.outcomes.get(&id)).copied().unwrap_or(status),
            message,
        })
    }
}

/// What later entries made of half messages and delayed messages, by the offset at which they were first stored.
fn outcomes(log: &StoppedLog) -> Result<BTreeMap<PhysicalOffset, Status>, OfflineError> {
    let decided = |decision| match decision {
        Decision::Commit => Status::HalfCommitted,
        Decision::Rollback => Status::HalfRolledBack,
    };
    let (mut reader, mut outcomes) = (Reader::new(log)?, BTreeMap::new());
    let mut open_batches = OpenBatches::default();
    for step in log.walk() {
        let Some(Replayed { entry, command, answer, .. }) = reader.replay(step?)? else { continue };
        open_batches.follow(&command, answer.as_ref(), entry.payload_at, &mut outcomes);
        for (position, step) in command.steps().iter().enumerate() {
            let answer = match &answer {
                Some(Answer::Steps(answers)) => answers.get(position),
                alone => alone.as_ref(),
            };
            let (id, status) = match (step, answer) {
                (Command::EndTransaction(end), Some(Answer::TransactionEnded(ended))) => {
                    (end.transaction, decided(ended.decision))
                }
                (Command::EndTransaction(end), None) => (end.transaction, decided(end.decision)),
                (
                    Command::PublishRolledBack(of),
                    Some(Answer::TransactionResolved(Resolution::Done)) | None,
                ) => {
                    outcomes.insert(of.transaction, Status::HalfCommitted);
                    continue;
                }
                (Command::RecallTimer(recall), Some(Answer::Recalled(RecallOutcome::Recalled))) => {
                    (recall.physical, Status::Recalled)
                }
                (Command::RecallTimer(recall), None) if reader.now < recall.deliver_at => {
                    (recall.physical, Status::Recalled)
                }
                _ => continue,
            };
            outcomes.entry(id).or_insert(status);
        }
    }
    Ok(outcomes)
}

/// A message in an entry.
pub(super) struct Found {
    pub(super) message: StoredMessage,
    /// The offset at which its record was first stored, by which a later entry decides its status.
    pub(super) id: Option<PhysicalOffset>,
    pub(super) status: Status,
    pub(super) is_stored: bool,
    pub(super) is_relocated: bool,
    pub(super) queue_offset: Option<QueueOffset>,
    pub(super) stored_at: UnixMillis,
}

impl Found {
    fn is_among(&self, seen: &Seen) -> bool {
        self.queue_offset
            .is_some_and(|offset| seen.contains(self.message.topic, self.message.queue, offset.get()))
    }

    pub(super) fn at(message: StoredMessage, offset: Option<u64>, stored_at: UnixMillis) -> Self {
        let (status, queue_offset) = (Status::Stored, offset.map(QueueOffset));
        Self { message, id: None, status, is_stored: true, is_relocated: false, queue_offset, stored_at }
    }
}

struct Record<'a> {
    message: &'a AppendedMessage,
    /// The offset at which it was first stored.
    id: PhysicalOffset,
    status: Status,
    is_relocated: bool,
}

fn records<'a>(command: &'a Command, payload_at: PhysicalOffset) -> Vec<Record<'a>> {
    let new = |message: &'a AppendedMessage, status| {
        let id = PhysicalOffset(payload_at.get() + u64::from(message.record_at));
        Record { message, id, status, is_relocated: false }
    };
    let stored = |message| new(message, Status::Stored);
    match command {
        Command::AppendMessages(it) => it.messages.iter().map(stored).collect(),
        Command::AppendInOrder(it) => it.append.messages.iter().map(stored).collect(),
        Command::AppendAudit(it) => it.append.messages.iter().map(stored).collect(),
        Command::AppendLite(it) => it.messages.iter().map(stored).collect(),
        Command::StoreBatch(it) => it.messages.iter().map(|(_, message)| stored(message)).collect(),
        Command::ConnectDevice(WithRecords { records, .. })
        | Command::PublishFromDevice(WithRecords { records, .. })
        | Command::PublishWills(WithRecords { records, .. }) => {
            records.iter().map(|(_, it)| stored(it)).collect()
        }
        Command::DeliverySteps(_) | Command::SharedSteps(_) | Command::SendSteps(_) => {
            command.steps().iter().flat_map(|step| records(step, payload_at)).collect()
        }
        Command::AppendDelayed(it) => it.messages.iter().map(|(_, it)| new(it, Status::Delayed)).collect(),
        Command::AppendHalves(it) => it.halves.iter().map(|it| new(&it.message, Status::HalfOpen)).collect(),
        Command::CarryRecords(it) => {
            let relocated = it.records.iter().map(|carried| {
                let (id, status) = match carried.owed {
                    Owed::Half(id) => (id, Status::HalfOpen),
                    Owed::Timer(_, id) => (id, Status::Delayed),
                };
                Record { message: &carried.message, id, status, is_relocated: true }
            });
            relocated.collect()
        }
        _ => Vec::new(),
    }
}

/// Whether the message at this position of its command was stored by it, and its queue offset.
fn placement(command: &Command, answer: &Answer, mut position: usize) -> (bool, Option<QueueOffset>) {
    if let Answer::Steps(answers) = answer {
        for (step, answer) in command.steps().iter().zip(answers) {
            match position.checked_sub(records(step, PhysicalOffset(0)).len()) {
                Some(later) => position = later,
                None => return placement(step, answer, position),
            }
        }
    }
    let found = match answer {
        Answer::Published(PublishOutcome::Published { stored, .. }) | Answer::WillsPublished(stored) => {
            Some((stored.contains(&position), None))
        }
        Answer::Published(PublishOutcome::Fenced)
        | Answer::Connected(ConnectOutcome::Fenced | ConnectOutcome::Stale) => Some((false, None)),
        Answer::Refused(_) | Answer::BatchPartlyStored(_) => Some((false, None)),
        Answer::Stored(all) => all.get(position).map(|it| (!it.repeated, Some(it.offset))),
        Answer::Halves(all) => all.get(position).map(|it| (!it.repeated, None)),
        Answer::Scheduled(all) => all.get(position).map(|it| match it.placed {
            Placed::Visible { offset, .. } => (!it.repeated, Some(offset)),
            Placed::Pending { .. } => (!it.repeated, None),
        }),
        _ => None,
    };
    found.unwrap_or((true, None))
}

struct Replayed {
    entry: StoredEntry,
    command: Command,
    /// What apply answered; `None` if the state before the entry is not exactly known.
    answer: Option<Answer>,
    /// The offsets that it relocates from a place which was read before.
    copies: BTreeSet<u64>,
}

/// Replays a log, and resumes from a later snapshot where a part of it is unreadable.
struct Reader<'a> {
    log: &'a StoppedLog,
    /// Those not tried yet, newest first.
    snapshots: Vec<StoredSnapshot>,
    begins_after: Option<LogIndex>,
    replay: Replay,
    /// The state has the entries up to here from a snapshot.
    restored: Option<LogIndex>,
    /// No entry is missing from the state.
    is_exact: bool,
    /// Ids are never reused, so a name from an exact state stays right.
    names: BTreeMap<TopicId, String>,
    /// The parts of the log that were read. The last one grows unless it is empty.
    read: Vec<Range<PhysicalOffset>>,
    now: UnixMillis,
    problems: Vec<String>,
}

impl<'a> Reader<'a> {
    fn new(log: &'a StoppedLog) -> io::Result<Self> {
        let mut reader = Self {
            log,
            snapshots: log.snapshots()?.into_iter().rev().collect(),
            begins_after: log.begins_after(),
            replay: Replay::empty(log.group())?,
            restored: None,
            is_exact: true,
            names: BTreeMap::new(),
            read: Vec::new(),
            now: UnixMillis(0),
            problems: Vec::new(),
        };
        if let Some(begin) = reader.begins_after {
            reader.resume_after(begin);
            if reader.restored != Some(begin) {
                reader
                    .problems
                    .push(format!("the log begins with the snapshot of entry {begin}, which is unusable"));
            }
        }
        Ok(reader)
    }

    /// `None` for a step that is not a retained command.
    fn replay(&mut self, step: Step) -> io::Result<Option<Replayed>> {
        let entry = match step {
            Step::Entry(entry, _) => entry,
            Step::Damage(damage) => {
                self.problems.push(damage.to_string());
                self.read.push(Range::default());
                if let Some(last) = damage.last_lost.filter(|last| Some(*last) > self.restored) {
                    self.resume_after(last);
                }
                return Ok(None);
            }
        };
        if entry.kind != EntryKind::Normal || Some(entry.id.index) <= self.begins_after {
            return Ok(None);
        }
        let is_restored = Some(entry.id.index) <= self.restored;
        let decoded = Command::decode(&entry.payload);
        let copies = match &decoded {
            Ok((_, Command::RelocateQueue(it))) if self.is_exact && !is_restored => {
                let spans = it.items.iter().flat_map(|item| item.spans(PhysicalOffset(0)));
                let copies =
                    spans.filter(|span| was_read(&self.replay.state, &self.read, it.topic, it.queue, span));
                copies.flat_map(|span| span.first..span.end()).collect()
            }
            _ => BTreeSet::new(),
        };
        let answer = if is_restored { None } else { self.replay.apply(&entry)? };
        let end = PhysicalOffset(entry.payload_at.get() + entry.payload.len() as u64);
        match self.read.last_mut().filter(|last| !last.is_empty()) {
            Some(last) => last.end = end,
            None => self.read.push(entry.payload_at..end),
        }
        match decoded {
            Ok((stamp, command)) => {
                self.now =
                    if let Command::RewindTime(rewind) = &command { rewind.to } else { self.now.max(stamp) };
                Ok(Some(Replayed { entry, command, answer: answer.filter(|_| self.is_exact), copies }))
            }
            Err(error) => {
                self.problems.push(format!("entry {}: {error}", entry.id.index));
                Ok(None)
            }
        }
    }

    /// The entries up to `lost` are missing from the state: continues from the first snapshot that has them.
    fn resume_after(&mut self, lost: LogIndex) {
        if self.is_exact {
            self.names.extend(self.replay.state.topics().into_iter().map(|topic| (topic.id, topic.name)));
        }
        self.is_exact = false;
        self.snapshots.retain(|snapshot| snapshot.id().index >= lost);
        while let Some(snapshot) = self.snapshots.pop() {
            let index = snapshot.id().index;
            match Replay::of_snapshot(self.log, &snapshot) {
                Ok(replay) => {
                    (self.replay, self.restored, self.is_exact) = (replay, Some(index), true);
                    return;
                }
                Err(error) => self.problems.push(format!("the snapshot of entry {index}: {error}")),
            }
        }
    }

    /// The name if it is certain, and otherwise a guess if there is one.
    fn topic(&mut self, id: TopicId) -> (Option<String>, Option<String>) {
        if let Some(name) = self.names.get(&id) {
            return (Some(name.clone()), None);
        }
        let name = self.replay.state.topic_by_id(id).map(|topic| topic.name);
        if !self.is_exact {
            return (None, name);
        }
        self.names.extend(name.clone().map(|name| (id, name)));
        (name, None)
    }
}
