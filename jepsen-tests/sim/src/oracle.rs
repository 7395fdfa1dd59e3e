//! The judge: is told everything that happens and knows what may not.
//!
//! | Told | Checked |
//! |---|---|
//! | every apply on every replica | all replicas apply the same bytes at the same index, term and physical offset and give the same answer; nothing is applied twice in a life or left out; the [`Model`] |
//! | the state's digest behind an entry | equal on all replicas |
//! | the status of every replica after every tick | one leader per term; applied ≤ committed ≤ last; watermarks of a life never go back; what is committed is flushed on a majority |
//! | what clients were answered | the entry was committed then; an id has one place, a transaction one outcome; nothing acknowledged is delivered; a read shows what was answered before it began |
//! | which half messages nobody decides | they are parked in the end |
//! | which half messages another producer is to decide once it is asked | they are decided, or parked, in the end |
//! | what clients of the books were answered | see [`accounts`] |
//!
//! A violation is kept, never repaired; the first one ends the run.

mod accounts;
mod delayed;
mod devices;
mod replicas;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::{FeatureLevel, LogIndex, PhysicalOffset, QueueId, QueueOffset};
use ledgermq_raft_store::AppliedEntry;
use ledgermq_raft_store::group::GroupStatus;
use ledgermq_state::{Answer, ClientHash, Decision, DeliveryEpoch, StateDigest};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use crate::model::accounts::MessageOf;
use crate::model::order::Step;
use crate::model::{Model, Place};
use crate::names::{Book, Reader};
use crate::oracle::replicas::{Replica, count};
use crate::plan::NODES;
use crate::trace::Trace;
use crate::workload::{At, Delivery};

/// Clones share the judge.
#[derive(Clone)]
pub struct Oracle(Arc<Mutex<State>>);

/// Id, body, and what it is to become.
pub type LeftHalf = (String, Bytes, Decision);

struct State {
    trace: Trace,
    violations: Vec<String>,
    /// Every command that some replica applied, by log index.
    entries: BTreeMap<u64, EntryRecord>,
    /// Their bytes by physical offset, where the run purges logs at will.
    payloads: Option<BTreeMap<u64, Bytes>>,
    digests: BTreeMap<u64, (StateDigest, usize)>,
    model: Model,
    leaders: BTreeMap<u64, usize>,
    replicas: [Replica; NODES],
    committed_max: u64,
    /// This node was the whole group, and what it acknowledged then is not known to be elsewhere.
    alone: Option<usize>,
    /// The furthest entry a client was told of since the last look at the replicas, and ever.
    answered_in_tick: u64,
    answered_max: u64,
    /// Half messages that nobody decides.
    abandoned: BTreeSet<String>,
    /// Half messages that another producer than their sender is to decide.
    left: BTreeMap<PhysicalOffset, LeftHalf>,
    /// Answered sends, also those of committed half messages.
    sends: BTreeMap<MessageOf, Send>,
    /// Answered sends of message groups.
    steps: BTreeSet<Step>,
    /// Delayed messages that were answered.
    delayed: BTreeSet<String>,
    /// Acknowledged deliveries and the virtual time of the answer.
    acked: BTreeMap<(Book, Place), u64>,
    tallies: Tallies,
}

/// A command as the first replica applied it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntryRecord {
    pub term: u64,
    pub payload_at: u64,
    pub payload_len: usize,
    pub payload_hash: u64,
    pub answer: Answer,
}

impl EntryRecord {
    fn holds(&self, at: PhysicalOffset) -> bool {
        (self.payload_at..self.payload_at + self.payload_len as u64).contains(&at.get())
    }
}

/// A send that was answered.
#[derive(Debug, Clone)]
pub struct Send {
    pub place: Place,
    pub index: u64,
    pub body_hash: u64,
}

/// How much a run did, to see that it was not idle.
#[derive(Debug, Clone, Copy, Default)]
pub struct Tallies {
    pub sends: u64,
    pub repeats: u64,
    pub grants: u64,
    pub acks: u64,
    pub elections: u64,
    pub unknown_outcomes: u64,
    pub commits: u64,
    pub rollbacks: u64,
    /// Transactions of record batches that their producer ended.
    pub transfers_committed: u64,
    pub transfers_aborted: u64,
    /// Half messages that a producer decided that had not sent them, once it was asked.
    pub decided_by_others: u64,
    /// Reads behind a barrier.
    pub reads: u64,
    /// Snapshots that replaced a state: at starts and for replicas that were far behind.
    pub restores: u64,
    pub purges: u64,
    pub delayed: u64,
    pub recalled: u64,
    /// Of the topic with order: answered sends, grants, and generations that were opened.
    pub steps: u64,
    pub ordered_grants: u64,
    pub generations: u64,
    /// In the log: batches of several messages, those that were known whole, and in part.
    pub batches: u64,
    pub batch_repeats: u64,
    pub batches_partly_known: u64,
    /// In the log: letters for want of attempts, without order and with it, and letters given back.
    pub exhausted: u64,
    pub exhausted_in_order: u64,
    pub redriven: u64,
    pub letters_read: u64,
    /// In the log: offsets committed, commits that met a later one, those that met a reset, resets of
    /// groups, and repeats of those.
    pub offset_commits: u64,
    pub commits_behind: u64,
    pub commits_of_other_resets: u64,
    pub resets: u64,
    pub repeated_resets: u64,
    pub offset_reads: u64,
    pub pulled: u64,
    /// Commands of compaction that took effect.
    pub compactions: u64,
    /// In the log: messages that expired, records carried to its end, and steps of its release.
    pub expired: u64,
    pub carried: u64,
    pub releases: u64,
    /// Messages and wills that the subscriber among the devices has read.
    pub device_messages: u64,
    pub disks_lost: u64,
    pub disks_rolled_back: u64,
    pub snapshots_damaged: u64,
    /// Elections while every disk was slow.
    pub slow_elections: u64,
    /// Times that a group of one node had all of them again.
    pub growths: u64,
}

impl Oracle {
    pub fn new(trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(State {
            trace,
            violations: Vec::new(),
            entries: BTreeMap::new(),
            payloads: None,
            digests: BTreeMap::new(),
            model: Model::default(),
            leaders: BTreeMap::new(),
            replicas: Default::default(),
            committed_max: 0,
            alone: None,
            answered_in_tick: 0,
            answered_max: 0,
            abandoned: BTreeSet::new(),
            left: BTreeMap::new(),
            sends: BTreeMap::new(),
            steps: BTreeSet::new(),
            delayed: BTreeSet::new(),
            acked: BTreeMap::new(),
            tallies: Tallies::default(),
        })))
    }

    pub fn event(&self, who: impl std::fmt::Display, what: impl std::fmt::Display) {
        self.0.lock().trace.event(who, what);
    }

    pub fn set_now_ms(&self, now_ms: u64) {
        self.0.lock().trace.set_now_ms(now_ms);
    }

    pub fn now_ms(&self) -> u64 {
        self.0.lock().trace.now_ms()
    }

    pub fn violate(&self, what: impl std::fmt::Display) {
        self.0.lock().violate(what.to_string());
    }

    pub fn violations(&self) -> Vec<String> {
        self.0.lock().violations.clone()
    }

    pub fn has_violation(&self) -> bool {
        !self.0.lock().violations.is_empty()
    }

    pub fn tallies(&self) -> Tallies {
        let state = self.0.lock();
        accounts::count(&state.model, state.tallies)
    }

    pub fn trace_hash(&self) -> u64 {
        self.0.lock().trace.hash()
    }

    pub fn trace_events(&self) -> u64 {
        self.0.lock().trace.events()
    }

    pub fn trace_tail(&self) -> Vec<String> {
        self.0.lock().trace.tail()
    }

    pub fn entries(&self) -> BTreeMap<u64, EntryRecord> {
        self.0.lock().entries.clone()
    }

    pub fn sends(&self) -> BTreeMap<MessageOf, Send> {
        self.0.lock().sends.clone()
    }

    /// Delayed messages that were answered and are visible, and where.
    pub fn delayed_visible(&self) -> Vec<(String, Place)> {
        let state = self.0.lock();
        let place = |id: &String| Some((id.clone(), state.model.accounts().place(&reminder(id))?.place));
        state.delayed.iter().filter_map(place).collect()
    }

    /// Whether every stored message of an answered send was acknowledged by the group that bills.
    pub fn everything_is_consumed(&self) -> bool {
        let state = self.0.lock();
        let (model, accounts) = (&state.model, state.model.accounts());
        let is_consumed = |book: Book, place: Place| accounts.is_consumed(Reader::Billing, book, place);
        let is_done = |id: &String| {
            let stored = accounts.place(&reminder(id));
            model.is_recalled(id) || stored.is_some_and(|of| is_consumed(Book::Reminders, of.place))
        };
        let mut sends = state.sends.iter().filter(|((book, _), _)| Reader::Billing.books().contains(book));
        sends.all(|((book, _), send)| is_consumed(*book, send.place)) && state.delayed.iter().all(is_done)
    }

    /// Whether every answered send of a message group is consumed and every growth drained.
    pub fn order_is_settled(&self) -> bool {
        let state = self.0.lock();
        let order = state.model.order();
        order.is_settled() && state.steps.iter().all(|step| order.is_consumed(*step))
    }

    /// A producer was told that a message of a message group is stored, and the queue where an answer has it.
    pub fn step_stored(&self, who: &str, step: Step, queue: Option<QueueId>, offset: QueueOffset) {
        let mut state = self.0.lock();
        let places = state.model.order().places(step);
        let place = places.iter().find(|place| (queue.unwrap_or(place.0), offset) == **place);
        if place.is_none() {
            state.violate(format!("{who} was told {step:?} is at {queue:?}, {offset}; it is at {places:?}"));
        }
        state.steps.insert(step);
        state.tallies.steps += 1;
        state.trace.event(who, format_args!("{step:?} is stored at {place:?}"));
    }

    /// A consumer was given messages in order, by a receive or by its repetition.
    pub fn steps_received(&self, who: &str, deliveries: &[Delivery], attempt_id: &str, again: bool) {
        let mut state = self.0.lock();
        for delivery in deliveries {
            let Delivery { place, name, .. } = delivery;
            if !state.model.order().is_granted(*place, delivery.epoch()) {
                state.violate(format!("{who} was given {delivery:?}, and no entry grants it"));
            }
            if !state.model.order().is_at(name, *place) {
                state.violate(format!("{who} was given {name} of {place:?}, which lies elsewhere"));
            }
            state.tallies.ordered_grants += 1;
        }
        let client = ClientHash::of(who).get();
        let held = state.model.order().held_by(client, attempt_id, state.model.log_time());
        let given: BTreeSet<Place> = deliveries.iter().map(|of| of.place).collect();
        if again && !given.is_disjoint(&held) && !held.is_subset(&given) {
            state.violate(format!("{who} asked again for {held:?} and was given {given:?}"));
        }
        let places: Vec<_> = given.iter().collect();
        state.trace.event(who, format_args!("got {places:?} by attempt {attempt_id}"));
    }

    /// The state machine of `node` starts behind the entry `applied`.
    pub fn recovered(&self, node: usize, applied: Option<LogIndex>) {
        let mut state = self.0.lock();
        state.replicas[node].applied = Some(count(applied));
        state
            .trace
            .event(format_args!("node {node}"), format_args!("state recovered, {} applied", count(applied)));
    }

    /// A snapshot up to `applied` replaced the state of `node`.
    pub fn restored(&self, node: usize, applied: LogIndex) {
        let mut state = self.0.lock();
        let before = state.replicas[node].applied.unwrap_or_default();
        if before > applied.get() + 1 {
            state.violate(format!(
                "node {node}: a snapshot of entry {applied} took {before} applied entries back"
            ));
        }
        state.replicas[node].applied = Some(applied.get() + 1);
        state.tallies.restores += 1;
        state.trace.event(format_args!("node {node}"), format_args!("snapshot of entry {applied} installed"));
    }

    pub fn applied(&self, node: usize, entry: &AppliedEntry, answer: &Answer) {
        self.0.lock().applied(node, entry, answer);
    }

    /// The digest of the state of `node` right behind entry `index`.
    pub fn digest(&self, node: usize, index: LogIndex, digest: StateDigest) {
        let mut state = self.0.lock();
        let (first, by) = *state.digests.entry(index.get()).or_insert((digest, node));
        if first != digest {
            state.violate(format!(
                "state behind entry {index}: {digest} on node {node}, {first} on node {by}"
            ));
        }
    }

    /// What every living replica says after a tick.
    pub fn observe(&self, statuses: &[Option<GroupStatus>; NODES]) {
        self.0.lock().observe(statuses);
    }

    pub fn unknown_outcome(&self, who: &str, id: &str) {
        let mut state = self.0.lock();
        state.tallies.unknown_outcomes += 1;
        state.trace.event(who, format_args!("outcome of {id} unknown"));
    }

    /// A producer was told that its message is stored.
    pub fn send_answered(&self, who: &str, name: &str, at: At, body: &[u8]) {
        self.0.lock().send_answered(who, (Book::Orders, name.to_owned()), at, xxh3_64(body));
    }

    /// A producer was told that its half message is stored.
    pub fn half_answered(&self, who: &str, id: &str, transaction: PhysicalOffset) {
        let mut state = self.0.lock();
        if state.model.transactions().of(id) != Some(transaction) {
            state.violate(format!("{who} was told half {id} is {transaction}, and no entry says so"));
        }
        state.trace.event(who, format_args!("half {id} is {transaction}"));
    }

    /// As the newest entry that was applied anywhere has it.
    pub fn feature_level(&self) -> FeatureLevel {
        self.0.lock().model.feature_level()
    }

    /// The entries up to which clients were answered so far.
    pub fn answered(&self) -> u64 {
        self.0.lock().answered_max
    }

    /// A read was served from a state of `applied` entries; `answered` were answered before it came.
    pub fn read_served(&self, node: usize, applied: u64, answered: u64) {
        let mut state = self.0.lock();
        if applied < answered {
            state.violate(format!(
                "node {node} read a state of {applied} entries, {answered} were answered before it was asked"
            ));
        }
        state.tallies.reads += 1;
        state.trace.event(format_args!("node {node}"), format_args!("read a state of {applied} entries"));
    }

    /// Behind the last message of a queue of which a producer was told.
    pub fn end_of_answered(&self, queue: QueueId) -> QueueOffset {
        let state = self.0.lock();
        let of_topic = state.sends.iter().filter(|((book, _), _)| *book == Book::Orders);
        let of_queue = of_topic.filter(|(_, send)| send.place.0 == queue);
        of_queue.map(|(_, send)| QueueOffset(send.place.1.get() + 1)).max().unwrap_or_default()
    }

    /// A client was told where a queue ends; before it asked, producers were told that it ends at `answered`,
    /// or behind that.
    pub fn end_read(&self, who: &str, queue: QueueId, end: QueueOffset, answered: QueueOffset) {
        let mut state = self.0.lock();
        if end < answered {
            state
                .violate(format!("{who} read that queue {queue} ends at {end}; it did at {answered} before"));
        }
        state.trace.event(who, format_args!("queue {queue} ends at {end}"));
    }

    /// Nobody will decide this half.
    pub fn half_abandoned(&self, id: &str) {
        self.0.lock().abandoned.insert(id.to_owned());
    }

    /// Whether every half that nobody decides was checked as often as it may be and then parked.
    pub fn abandoned_are_parked(&self) -> bool {
        let state = self.0.lock();
        state.abandoned.iter().all(|id| state.model.transactions().is_parked(id))
    }

    /// Its sender will not decide this half; a producer that is asked will.
    pub fn half_left(&self, transaction: PhysicalOffset, id: String, body: Bytes, decision: Decision) {
        self.0.lock().left.insert(transaction, (id, body, decision));
    }

    /// What a half that was left to others is to become.
    pub fn left_half(&self, transaction: PhysicalOffset) -> Option<LeftHalf> {
        self.0.lock().left.get(&transaction).cloned()
    }

    /// Whether every half that was left to others was decided, or asked about as often as it may be.
    pub fn left_halves_have_ended(&self) -> bool {
        let state = self.0.lock();
        let transactions = state.model.transactions();
        state.left.values().all(|(id, ..)| transactions.outcome(id).is_some() || transactions.is_parked(id))
    }

    /// A producer was told the outcome of its transaction.
    pub fn end_answered(&self, who: &str, id: &str, decision: Decision, body: &[u8]) {
        let mut state = self.0.lock();
        let outcome = state.model.transactions().outcome(id);
        let Some(outcome) = outcome.filter(|outcome| outcome.decision == decision) else {
            state.violate(format!("{who} was told {id} ended by {decision:?}, the log says {outcome:?}"));
            return;
        };
        state.answered(outcome.index);
        state.trace.event(who, format_args!("{id} ended by {decision:?}"));
        state.tallies.decided_by_others += u64::from(state.left.values().any(|(left, ..)| left == id));
        if outcome.decision == Decision::Commit {
            let send = Send { place: outcome.place, index: outcome.index, body_hash: xxh3_64(body) };
            state.sends.entry((Book::Payments, id.to_owned())).or_insert(send);
            state.tallies.commits += 1;
        } else {
            state.tallies.rollbacks += 1;
        }
    }

    /// A consumer of a group was given messages; it had asked at `asked_at_ms`.
    pub fn received(&self, who: &str, reader: Reader, book: Book, deliveries: &[Delivery], asked_at_ms: u64) {
        let mut state = self.0.lock();
        for delivery in deliveries {
            let Delivery { place, attempt, name, body_hash, .. } = delivery;
            let of = (book, name.clone());
            let stored = state.model.accounts().place(&of);
            let is_other = state.sends.get(&of).is_some_and(|send| send.body_hash != *body_hash);
            if is_other || state.model.accounts().copy_at(&of, *place).is_none() {
                state.violate(format!("{who} was given {of:?} of {place:?}, the log says {stored:?}"));
            }
            if !state.model.accounts().is_granted(reader, book, *place, delivery.epoch()) {
                state.violate(format!("{who} was given {delivery:?} of {book:?}, and no entry grants it"));
            }
            let acked_at_ms = state.acked.get(&(book, *place));
            if reader == Reader::Billing && acked_at_ms.is_some_and(|acked_at_ms| *acked_at_ms < asked_at_ms)
            {
                state.violate(format!("{who} was given {place:?} after its acknowledgement was answered"));
            }
            state.tallies.grants += 1;
            state.trace.event(who, format_args!("got {place:?} of {book:?}, attempt {attempt}"));
        }
    }

    /// A consumer of the group that bills was told that its acknowledgement is done.
    pub fn ack_answered(&self, who: &str, book: Book, place: Place) {
        let mut state = self.0.lock();
        if !state.model.accounts().is_consumed(Reader::Billing, book, place) {
            state.violate(format!("{who} was told {place:?} is acknowledged, and no entry says so"));
        }
        state.is_done(who, book, place);
    }

    /// It was told that it gave a message up, or that another delivery decides about it.
    pub fn given_up(&self, who: &str, book: Book, place: Place, epoch: DeliveryEpoch) {
        let mut state = self.0.lock();
        if state.model.accounts().is_in_force(Reader::Billing, book, place, epoch) {
            state.violate(format!("{who} was told {place:?} is given up, and no entry says so"));
        }
        if state.model.accounts().is_consumed(Reader::Billing, book, place) {
            state.is_done(who, book, place);
        }
    }

    /// A consumer was told that its receipt handle is an old one.
    pub fn handle_refused(&self, who: &str, reader: Reader, book: Book, place: Place, epoch: DeliveryEpoch) {
        let mut state = self.0.lock();
        if state.model.accounts().is_in_force(reader, book, place, epoch) {
            state.violate(format!("{who} was refused the last receipt handle of {place:?}"));
        }
        state.trace.event(who, format_args!("has an old receipt handle of {place:?}"));
    }

    /// From now on the judge remembers what entries hold.
    pub fn keep_payloads(&self) {
        self.0.lock().payloads = Some(BTreeMap::new());
    }

    /// What an entry held there that may be purged.
    pub fn purged(&self, at: PhysicalOffset, bytes: u32) -> Option<Bytes> {
        let state = self.0.lock();
        let (begins, payload) = state.payloads.as_ref()?.range(..=at.get()).next_back()?;
        let from = usize::try_from(at.get() - begins).ok()?;
        let to = from.checked_add(bytes as usize).filter(|to| *to <= payload.len())?;
        Some(payload.slice(from..to))
    }
}

impl State {
    fn violate(&mut self, what: String) {
        self.trace.event("VIOLATION", &what);
        self.violations.push(what);
    }

    fn answered(&mut self, index: u64) {
        self.answered_in_tick = self.answered_in_tick.max(index + 1);
        self.answered_max = self.answered_max.max(index + 1);
    }

    fn applied(&mut self, node: usize, entry: &AppliedEntry, answer: &Answer) {
        let index = entry.id.index.get();
        let record = EntryRecord {
            term: entry.id.term.get(),
            payload_at: entry.payload_at.get(),
            payload_len: entry.payload.len(),
            payload_hash: xxh3_64(&entry.payload),
            answer: answer.clone(),
        };
        match self.replicas[node].applied {
            None => self.violate(format!("node {node} applied entry {index} before it recovered its state")),
            Some(applied) if index < applied => {
                self.violate(format!("node {node} applied entry {index} again, {applied} were applied"));
            }
            Some(applied) => {
                if let Some((skipped, _)) = self.entries.range(applied..index).next() {
                    let skipped = *skipped;
                    self.violate(format!("node {node} applied entry {index} and left out {skipped}"));
                }
            }
        }
        self.replicas[node].applied = Some(index + 1);
        match self.entries.get(&index) {
            Some(first) if *first != record => {
                let what = format!("entry {index} on node {node} is {record:?}, elsewhere it was {first:?}");
                self.violate(what);
            }
            Some(_) => {}
            None => self.first_applied(node, index, record, &entry.payload, answer),
        }
    }

    fn first_applied(
        &mut self,
        node: usize,
        index: u64,
        record: EntryRecord,
        payload: &Bytes,
        answer: &Answer,
    ) {
        if let Some((last, before)) = self.entries.last_key_value()
            && (*last > index || before.term > record.term || before.payload_at >= record.payload_at)
        {
            let what = format!("entry {index} {record:?} was applied first, after entry {last} {before:?}");
            self.violate(what);
        }
        self.trace.event(
            format_args!("node {node}"),
            format_args!(
                "applied {index} of term {} at {}: {:016x}",
                record.term, record.payload_at, record.payload_hash
            ),
        );
        if let Some(payloads) = &mut self.payloads {
            payloads.insert(record.payload_at, Bytes::copy_from_slice(payload));
        }
        self.entries.insert(index, record);
        if let Err(what) = self.model.apply(index, payload, answer.clone()) {
            self.violate(what);
        }
    }

    fn is_done(&mut self, who: &str, book: Book, place: Place) {
        let now_ms = self.trace.now_ms();
        self.acked.entry((book, place)).or_insert(now_ms);
        self.tallies.acks += 1;
        self.trace.event(who, format_args!("acknowledged {place:?} of {book:?}"));
    }

    fn send_answered(&mut self, who: &str, of: MessageOf, at: At, body_hash: u64) {
        let At { place, is_repeat, physical } = at;
        self.tallies.sends += 1;
        self.tallies.repeats += u64::from(is_repeat);
        self.trace.event(who, format_args!("{} is stored at {place:?}, repeat: {is_repeat}", of.1));
        let accounts = self.model.accounts();
        let Some(stored) = accounts.copy_at(&of, place).or(accounts.place(&of)) else {
            self.violate(format!("{who} was told {of:?} is stored, and no replica applied it"));
            return;
        };
        if stored.place != place {
            self.violate(format!("{who} was told {of:?} is at {place:?}, it is at {:?}", stored.place));
        }
        let entry = self.entries.get(&stored.index);
        // The message may have moved to a kept file, and then its address is the new one.
        let later = || self.entries.range(stored.index..).map(|(_, later)| later);
        let is_sealed = || later().any(|later| matches!(later.answer, Answer::Sealed(1..)));
        let lies_there =
            |at| entry.is_some_and(|entry| entry.holds(at)) || (ledgermq_state::is_kept(at) && is_sealed());
        if physical.is_some_and(|at| !lies_there(at)) {
            let what =
                format!("{who} was told {of:?} lies at {physical:?} of the log, its entry is {entry:?}");
            self.violate(what);
        }
        self.answered(stored.index);
        self.sends.insert(of, Send { place, index: stored.index, body_hash });
    }
}

fn reminder(id: &str) -> MessageOf {
    (Book::Reminders, id.to_owned())
}

#[cfg(test)]
mod tests {
    use ledgermq_common::{NodeId, PhysicalOffset, Term};
    use ledgermq_raft_store::EntryId;

    use super::*;

    fn oracle() -> Oracle {
        let oracle = Oracle::new(Trace::new(false));
        (0..NODES).for_each(|node| oracle.recovered(node, None));
        oracle
    }

    fn leads(node: usize, term: u64) -> [Option<GroupStatus>; NODES] {
        let leader = NodeId(node as u64 + 1);
        let status =
            GroupStatus { term: Term(term), leader: Some(leader), is_leader: true, ..GroupStatus::default() };
        std::array::from_fn(|index| (index == node).then(|| status.clone()))
    }

    fn entry(index: u64, payload: &'static [u8]) -> AppliedEntry {
        AppliedEntry {
            id: EntryId { term: Term(1), index: LogIndex(index) },
            payload_at: PhysicalOffset(index * 100),
            payload: Bytes::from_static(payload),
        }
    }

    #[test]
    fn two_leaders_of_one_term_are_detected_and_leaders_of_two_terms_are_not() {
        let oracle = oracle();
        oracle.observe(&leads(0, 4));
        oracle.observe(&leads(1, 5));
        assert_eq!(oracle.violations(), Vec::<String>::new());
        oracle.observe(&leads(2, 5));
        assert_eq!(oracle.violations(), ["term 5 is led by node 1 and by node 2"]);
    }

    #[test]
    fn a_commit_that_one_disk_alone_has_is_detected() {
        let oracle = oracle();
        let at = |index| Some(LogIndex(index));
        let ahead = GroupStatus { last: at(7), flushed: at(7), committed: at(7), ..GroupStatus::default() };
        let behind = GroupStatus { last: at(7), flushed: at(6), ..GroupStatus::default() };
        oracle.observe(&[Some(ahead.clone()), Some(ahead.clone()), Some(behind.clone())]);
        assert_eq!(oracle.violations(), Vec::<String>::new());
        let further = GroupStatus { last: at(8), flushed: at(8), committed: at(8), ..GroupStatus::default() };
        oracle.observe(&[Some(further), Some(ahead), Some(behind)]);
        assert_eq!(oracle.violations(), ["9 entries are committed or answered, flushed are [9, 8, 7]"]);
    }

    #[test]
    fn applied_before_committed_is_detected() {
        let oracle = oracle();
        let at = |index| Some(LogIndex(index));
        let status = GroupStatus {
            last: at(5),
            flushed: at(5),
            committed: at(3),
            applied: at(4),
            ..GroupStatus::default()
        };
        oracle.observe(&[None, Some(status), None]);
        assert_eq!(oracle.violations()[0], "node 1 applied 5 entries, 4 are committed");
    }

    #[test]
    fn other_bytes_at_the_same_index_are_detected() {
        let oracle = oracle();
        oracle.applied(0, &entry(3, b"one"), &Answer::Deleted(false));
        let before = oracle.violations().len();
        oracle.applied(1, &entry(3, b"two"), &Answer::Deleted(false));
        let violations = oracle.violations();
        assert!(violations[before..].iter().any(|text| text.contains("elsewhere it was")), "{violations:?}");
    }

    #[test]
    fn an_entry_applied_twice_or_left_out_is_detected() {
        let oracle = oracle();
        oracle.applied(0, &entry(3, b"a"), &Answer::Deleted(false));
        oracle.applied(0, &entry(4, b"b"), &Answer::Deleted(false));
        oracle.applied(0, &entry(4, b"b"), &Answer::Deleted(false));
        oracle.applied(1, &entry(4, b"b"), &Answer::Deleted(false));
        let violations = oracle.violations();
        assert!(
            violations.iter().any(|text| text == "node 0 applied entry 4 again, 5 were applied"),
            "{violations:?}"
        );
        assert!(
            violations.iter().any(|text| text == "node 1 applied entry 4 and left out 3"),
            "{violations:?}"
        );
    }
}
