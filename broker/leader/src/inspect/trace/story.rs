//! What each entry of the log did to one message.
//!
//! The message's state in a consumer group:
//!
//! ```text
//! not seen ──take──► leased ──ack, dead letter──► consumed
//!    │                 │ ▲ end of the lease: redelivered       │
//!    └─passed over─────┴─┴──────────► consumed ◄───────────────┘ redriven: leased, and ended
//! ```
//!
//! An acknowledgement names a delivery by its number, and the entry that made the delivery does not: apply
//! gave the number out. The walk learns the number from the first entry that names one. Where a message was
//! delivered twice before any number was named, an acknowledgement counts for the newer delivery, until an
//! entry shows that it did not.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{LogIndex, PhysicalOffset, QueueId, QueueOffset};
use ledgermq_edge::request::trace::{
    DeadLetterCause, Expiry, LeaseChange, RecordKind, TraceEvent, TracedRecord,
};
use ledgermq_edge::request::transactions;
use ledgermq_edge::request::wire::released;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::trace_state::{Held, Phase};
use ledgermq_raft_store::AppliedEntry;
use ledgermq_state::command::{AppendAudit, AppendInOrder, WithRecords};
use ledgermq_state::{
    AppendBatches, BrokerState, CarryRecords, Command, ConsumerGroupId, DeadLetter, DeadLetterReason,
    Decision, DecisionSource, DeliveryEpoch, ExpireMessages, ExpiryCause, LeaseInOrder, LeaseMessages, Owed,
    RelocateQueue, StoredMessage, TopicId, TopicView, is_kept,
};

pub(super) struct Story {
    topic: TopicId,
    id: String,
    known: wire::TraceState,
}

/// One delivery of one consumer group as a lease command asks for it.
struct Lease {
    consumer_group: ConsumerGroupId,
    client: u64,
    invisible_ms: u64,
    again: bool,
}

/// Where a row is written, and for which entry.
struct Page<'a> {
    state: &'a BrokerState,
    entry: &'a AppliedEntry,
    log_time: UnixMillis,
    rows: &'a mut Vec<wire::TraceRow>,
}

impl Page<'_> {
    fn row(&mut self, event: TraceEvent<'_>) -> &mut wire::TraceRow {
        self.rows.push(wire::TraceRow {
            log_index: self.entry.id.index.get(),
            term: self.entry.id.term.get(),
            log_time_ms: self.log_time.get(),
            physical_offset: self.entry.payload_at.get(),
            ..released::write_event(event)
        });
        self.rows.last_mut().expect("a row was pushed")
    }

    fn of_group(&mut self, group: ConsumerGroupId, event: TraceEvent<'_>) -> &mut wire::TraceRow {
        let known = self.state.consumer_group_by_id(group);
        let name = known.map_or_else(|| format!("deleted group {group}"), |view| view.name);
        let row = self.row(event);
        row.consumer_group = name;
        row
    }
}

impl Story {
    pub fn new(topic: &TopicView, id: &str, known: wire::TraceState) -> Self {
        Self { topic: topic.id, id: id.to_owned(), known }
    }

    pub fn next_index(&self) -> u64 {
        self.known.next_index
    }

    pub fn goes_on_at(self, index: LogIndex) -> wire::TraceState {
        wire::TraceState { next_index: index.get(), ..self.known }
    }

    pub fn tell(
        &mut self,
        state: &BrokerState,
        entry: &AppliedEntry,
        stamped_at: UnixMillis,
        command: &Command,
        rows: &mut Vec<wire::TraceRow>,
    ) {
        self.known.log_time_ms = match command {
            Command::RewindTime(rewind) => rewind.to.get(),
            _ => self.known.log_time_ms.max(stamped_at.get()),
        };
        let log_time = UnixMillis(self.known.log_time_ms);
        let page = &mut Page { state, entry, log_time, rows };
        command.steps().iter().for_each(|step| self.step(page, step));
    }

    fn step(&mut self, page: &mut Page<'_>, command: &Command) {
        let (log_time, own_topic) = (page.log_time, self.topic);
        match command {
            Command::AppendMessages(append) if append.topic == self.topic => {
                append
                    .messages
                    .iter()
                    .for_each(|m| self.stored(page, self.visible(), m.record_at, &m.id, &m.record));
            }
            Command::AppendInOrder(AppendInOrder { append, .. })
            | Command::AppendAudit(AppendAudit { append, .. })
                if append.topic == self.topic =>
            {
                let messages = append.messages.iter();
                messages.for_each(|m| self.stored(page, self.visible(), m.record_at, &m.id, &m.record));
            }
            Command::StoreBatch(batch) => {
                let messages = batch.messages.iter().filter(|(topic, _)| *topic == own_topic);
                messages.for_each(|(_, m)| self.stored(page, self.visible(), m.record_at, &m.id, &m.record));
            }
            Command::ConnectDevice(WithRecords { records, .. })
            | Command::PublishFromDevice(WithRecords { records, .. })
            | Command::PublishWills(WithRecords { records, .. }) => {
                let messages = records.iter().filter(|(topic, _)| *topic == own_topic);
                messages.for_each(|(_, m)| self.stored(page, self.visible(), m.record_at, &m.id, &m.record));
            }
            Command::AppendLite(append) if append.topic == self.topic => {
                append
                    .messages
                    .iter()
                    .for_each(|m| self.stored(page, self.visible(), m.record_at, &m.id, &m.record));
            }
            Command::AppendHalves(append) if append.topic == self.topic => {
                let messages = append.halves.iter().map(|half| &half.message);
                messages.for_each(|m| self.stored(page, RecordKind::Half, m.record_at, &m.id, &m.record));
            }
            Command::AppendDelayed(append) if append.topic == self.topic => {
                for (deliver_at, message) in &append.messages {
                    let kind = if *deliver_at > log_time { RecordKind::Delayed } else { self.visible() };
                    self.stored(page, kind, message.record_at, &message.id, &message.record);
                }
            }
            Command::AppendBatches(append) => self.stored_in_batch(page, append),
            Command::RelocateQueue(relocate) => self.relocated(page, relocate),
            Command::CarryRecords(carry) => self.carried(page, carry),
            Command::EndTransaction(end) if end.transaction.get() == self.known.identity => {
                let by = match end.source {
                    DecisionSource::Producer => transactions::DecisionSource::Producer,
                    DecisionSource::Check => transactions::DecisionSource::Check,
                    DecisionSource::Administrator => transactions::DecisionSource::Administrator,
                };
                let decision = match end.decision {
                    Decision::Commit => transactions::Decision::Commit,
                    Decision::Rollback => transactions::Decision::Rollback,
                };
                if std::mem::replace(&mut self.known.is_decided, true) {
                    page.row(TraceEvent::DuplicateDecision { decision, by });
                } else {
                    page.row(TraceEvent::Decided { decision, by });
                }
            }
            Command::CountTransactionChecks(count) => {
                for check in count.checks.iter().filter(|check| self.is_named(check.transaction)) {
                    page.row(TraceEvent::Checked { number: check.number });
                }
            }
            Command::ParkTransactions(park) => {
                for check in park.transactions.iter().filter(|check| self.is_named(check.transaction)) {
                    page.row(TraceEvent::Parked { checks: check.number });
                }
            }
            Command::PublishRolledBack(of) if self.is_named(of.transaction) => {
                page.row(TraceEvent::PublishRequested);
            }
            Command::ResumeTransactionChecks(of) if self.is_named(of.transaction) => {
                page.row(TraceEvent::ChecksResumed);
            }
            Command::FireTimers(fire) => self.fired(page, fire.through),
            Command::RecallTimer(recall) if self.is_timer(recall.deliver_at, recall.physical) => {
                if self.known.is_decided {
                    page.row(TraceEvent::RecallTooLate);
                } else {
                    self.known.is_decided = true;
                    page.row(TraceEvent::Recalled);
                }
            }
            Command::ExpireMessages(expire) => self.expired(page, expire),
            _ => self.delivery(page, command),
        }
    }

    /// What consumer groups do with its place in its queue.
    fn delivery(&mut self, page: &mut Page<'_>, command: &Command) {
        let Some(offset) = self.known.offset else { return };
        let (queue, at) = (QueueId(self.known.queue), QueueOffset(offset));
        match command {
            Command::LeaseMessages(lease) if lease.topic == self.topic => self.leased(page, lease, queue, at),
            Command::LeaseInOrder(lease) if lease.topic == self.topic => {
                self.leased_in_order(page, lease, queue, at);
            }
            Command::AckMessages(ack) if ack.topic == self.topic => {
                for entry in ack.entries.iter().filter(|entry| (entry.queue, entry.offset) == (queue, at)) {
                    self.acknowledged(page, ack.consumer_group, entry.epoch);
                }
            }
            Command::ChangeInvisible(change)
            | Command::DetachLease(change)
            | Command::SuspendDelivery(change)
                if (change.topic, change.queue, change.offset) == (self.topic, queue, at) =>
            {
                let suspended = matches!(command, Command::SuspendDelivery(_));
                let until = page.log_time.saturating_add_ms(change.invisible_ms);
                let what = if suspended { LeaseChange::Suspension } else { LeaseChange::InvisibleDuration };
                self.moved(page, change.consumer_group, change.epoch, what, |held| {
                    held.until_ms = until.get();
                    held.suspended = suspended;
                    if matches!(command, Command::DetachLease(_)) {
                        held.client = ledgermq_state::ClientHash::NONE.get();
                    }
                });
            }
            Command::ExtendLeases(extend) => {
                for lease in &extend.extensions {
                    if (lease.topic, lease.queue, lease.offset) != (self.topic, queue, at) {
                        continue;
                    }
                    let until = page.log_time.saturating_add_ms(lease.invisible_ms).get();
                    self.moved(page, lease.consumer_group, lease.epoch, LeaseChange::Renewal, |held| {
                        held.until_ms = held.until_ms.max(until);
                    });
                }
            }
            Command::ReleaseClient(release) => {
                let soon =
                    page.log_time.saturating_add_ms(ledgermq_state::RELEASED_CLIENT_INVISIBLE_MS).get();
                let held = self.held(release.consumer_group);
                if held.phase() == Phase::Leased && held.client == release.client.get() {
                    held.until_ms = held.until_ms.min(soon);
                    let until = held.until_ms;
                    page.of_group(release.consumer_group, TraceEvent::Released { until_ms: until })
                        .until_ms = Some(until);
                }
            }
            Command::DeadLetter(letters) if letters.topic == self.topic => {
                self.dead_lettered(page, letters, queue, at);
            }
            Command::RedriveDeadLetters(redrive) => {
                let is_it = |letter: &&ledgermq_state::RedrivenLetter| {
                    (letter.topic, letter.queue, letter.offset) == (self.topic, queue, at)
                };
                if let Some(letter) = redrive.letters.iter().find(is_it).copied() {
                    let now = page.log_time.get();
                    let held = self.held(redrive.consumer_group);
                    if held.phase() == Phase::Consumed {
                        forget_delivery(held);
                        held.set_phase(Phase::Leased);
                        (held.attempt, held.until_ms) = (0, now);
                    }
                    page.of_group(
                        redrive.consumer_group,
                        TraceEvent::Redriven { letter: letter.letter.get() },
                    );
                }
            }
            Command::CommitOffset(commit) | Command::SetOffset(ledgermq_state::SetOffset { commit, .. })
                if (commit.topic, commit.queue) == (self.topic, queue) =>
            {
                let is_passed = commit.offset > at;
                let held = self.held(commit.consumer_group);
                if std::mem::replace(&mut held.is_passed, is_passed) != is_passed {
                    let event = TraceEvent::OffsetCommitted { offset: commit.offset, is_after: is_passed };
                    page.of_group(commit.consumer_group, event);
                }
            }
            Command::SkipMessages(skip)
                if (skip.topic, skip.queue) == (self.topic, queue)
                    && (skip.first..=skip.through).contains(&at) =>
            {
                let held = self.held(skip.consumer_group);
                if held.phase() != Phase::Consumed && !held.is_passed {
                    forget_delivery(held);
                    held.set_phase(Phase::Consumed);
                    held.attempt = 0;
                    page.of_group(skip.consumer_group, TraceEvent::Skipped);
                }
            }
            Command::ResetProgress(reset) if reset.topic == self.topic => {
                for (_, offset) in reset.queues.iter().filter(|(of, _)| *of == queue) {
                    let is_before = *offset <= at;
                    let held = self.held(reset.consumer_group);
                    forget_delivery(held);
                    held.set_phase(if is_before { Phase::Unspecified } else { Phase::Consumed });
                    held.attempt = 0;
                    page.of_group(
                        reset.consumer_group,
                        TraceEvent::Reset { offset: *offset, is_after: !is_before },
                    );
                }
            }
            _ => {}
        }
    }

    fn is_named(&self, transaction: PhysicalOffset) -> bool {
        transaction.get() == self.known.identity
    }

    fn is_timer(&self, deliver_at: UnixMillis, physical: PhysicalOffset) -> bool {
        self.known.deliver_at_ms == Some(deliver_at.get()) && physical.get() == self.known.identity
    }

    fn visible(&self) -> RecordKind {
        RecordKind::Visible { offset: self.known.offset }
    }

    /// Of a message that is in a kept file or in the bucket, the index may have no address in the log. Then the first
    /// send before it became visible has stored it.
    fn adopt(&mut self, at: u64, log_time: UnixMillis) -> bool {
        let moved = self.known.records.iter().filter(|of| is_kept(PhysicalOffset(**of))).count();
        let in_log = self.known.records.len() - moved;
        if in_log >= moved || log_time.get() > self.known.visible_ms {
            return false;
        }
        if in_log == 0 {
            self.known.identity = at;
        }
        self.known.records.insert(in_log, at);
        true
    }

    fn stored(
        &mut self,
        page: &mut Page<'_>,
        kind: RecordKind,
        record_at: u32,
        id: &[u8],
        record: &bytes::Bytes,
    ) {
        if id != self.id.as_bytes() {
            return;
        }
        let at = page.entry.payload_at.get() + u64::from(record_at);
        if !self.known.records.contains(&at) && !self.adopt(at, page.log_time) {
            page.row(TraceEvent::DuplicateSend);
            return;
        }
        let Ok(stored) = StoredMessage::decode(record) else { return };
        let record = TracedRecord {
            bytes: record.len(),
            at,
            queue: stored.queue,
            deliver_at_ms: stored.properties.deliver_at_ms,
            message_group: stored.properties.message_group.as_deref(),
            born_at: stored.born_at,
            born_host: &stored.properties.born_host,
        };
        page.row(TraceEvent::Stored(kind, record));
    }

    fn stored_in_batch(&self, page: &mut Page<'_>, append: &AppendBatches) {
        for (_, record, record_at) in append.positioned() {
            let (at, count) = (page.entry.payload_at.get() + record_at, record.count());
            let addresses = self.known.records.iter();
            for position in addresses.filter_map(|of| of.checked_sub(at)).filter(|of| *of < count.into()) {
                let (count, bytes) = (count.into(), record.bytes() as u64);
                let (queue, offset) = (record.queue, self.known.offset);
                page.row(TraceEvent::StoredInBatch { position, count, bytes, at, queue, offset });
            }
        }
    }

    fn relocated(&self, page: &mut Page<'_>, relocate: &RelocateQueue) {
        let entry =
            page.entry.payload_at.get()..page.entry.payload_at.get() + page.entry.payload.len() as u64;
        if let Some(&at) =
            self.known.records.iter().find(|at| relocate.topic == self.topic && entry.contains(at))
        {
            page.row(TraceEvent::Relocated { to: at });
        }
    }

    fn carried(&mut self, page: &mut Page<'_>, carry: &CarryRecords) {
        for record in carry.records.iter().filter(|record| record.topic == self.topic) {
            if record.message.id != self.id.as_bytes() {
                continue;
            }
            let (Owed::Half(identity) | Owed::Timer(_, identity)) = record.owed;
            self.known.identity = identity.get();
            let at = page.entry.payload_at.get() + u64::from(record.message.record_at);
            page.row(TraceEvent::Relocated { to: at });
        }
    }

    /// The entry fires what is due, and does not name it.
    fn fired(&mut self, page: &mut Page<'_>, through: UnixMillis) {
        let Some(deliver_at) = self.known.deliver_at_ms.filter(|_| !self.known.is_decided) else { return };
        let is_due = deliver_at <= through.min(page.log_time).get();
        if !is_due || page.log_time.get() < self.known.visible_ms {
            return;
        }
        self.known.is_decided = true;
        let late_ms = page.log_time.get().saturating_sub(deliver_at);
        page.row(TraceEvent::Fired { offset: self.known.offset, late_ms });
    }

    fn expired(&mut self, page: &mut Page<'_>, expire: &ExpireMessages) {
        let Some(offset) = self.known.offset.filter(|_| expire.topic == self.topic) else { return };
        let is_below = |(queue, min): &(QueueId, u64)| queue.get() == self.known.queue && offset < *min;
        let ranges = page.state.queue_ranges(self.topic).unwrap_or_default();
        let is_gone = ranges.get(self.known.queue as usize).is_some_and(|range| offset < range.start);
        if is_gone
            && expire.queues.iter().any(is_below)
            && !std::mem::replace(&mut self.known.is_expired, true)
        {
            let why = match expire.cause {
                ExpiryCause::Time => Expiry::Time,
                ExpiryCause::Size => Expiry::LogSize,
                ExpiryCause::QueueSize(_) => Expiry::QueueSize,
                ExpiryCause::Request => Expiry::Request,
            };
            page.row(TraceEvent::Expired(why));
        }
    }

    fn held(&mut self, group: ConsumerGroupId) -> &mut Held {
        let held = &mut self.known.held;
        let at = match held.iter().position(|held| held.consumer_group == group.get()) {
            Some(at) => at,
            None => {
                held.push(Held { consumer_group: group.get(), ..Held::default() });
                held.len() - 1
            }
        };
        &mut held[at]
    }

    fn leased(&mut self, page: &mut Page<'_>, lease: &LeaseMessages, queue: QueueId, at: QueueOffset) {
        for part in lease.parts.iter().filter(|part| part.queue == queue) {
            let (taken, again) = (part.take.contains(&at), part.redeliver.contains(&at));
            if taken || again {
                let delivery = Lease {
                    consumer_group: lease.consumer_group,
                    client: lease.client.get(),
                    invisible_ms: lease.invisible_ms,
                    again,
                };
                self.delivered(page, &delivery);
            } else if part.finish.contains(&at) || (part.from..part.to).contains(&at) {
                self.passed_over(page, lease.consumer_group, part.finish.contains(&at));
            }
        }
    }

    fn leased_in_order(
        &mut self,
        page: &mut Page<'_>,
        lease: &LeaseInOrder,
        queue: QueueId,
        at: QueueOffset,
    ) {
        for part in lease.parts.iter().filter(|part| part.queue == queue) {
            if let Some(message) = part.messages.iter().find(|message| message.offset == at) {
                let delivery = Lease {
                    consumer_group: lease.consumer_group,
                    client: lease.client.get(),
                    invisible_ms: lease.invisible_ms,
                    again: message.again,
                };
                self.delivered(page, &delivery);
            } else if part.pass_over.contains(&at) {
                let again = self.held(lease.consumer_group).phase() == Phase::Leased;
                self.passed_over(page, lease.consumer_group, again);
            }
        }
    }

    fn delivered(&mut self, page: &mut Page<'_>, lease: &Lease) {
        let now = page.log_time.get();
        let held = self.held(lease.consumer_group);
        let is_ended = held.phase() == Phase::Leased && held.until_ms <= now;
        // Acknowledged while the newest delivery held, and yet delivered again: that was an older one.
        let was_older = held.phase() == Phase::Consumed && held.attempt > 1 && held.since_ms < held.until_ms;
        let is_granted = if lease.again {
            is_ended || (was_older && held.until_ms <= now)
        } else {
            held.phase() == Phase::Unspecified
        };
        if !is_granted {
            return;
        }
        let attempt = match (lease.again, held.suspended) {
            (false, _) => 1,
            (true, true) => held.attempt.max(1),
            (true, false) => held.attempt.saturating_add(1),
        };
        if was_older {
            held.delivery_before = held.delivery_before.max(held.delivery);
            held.delivery = 0;
        }
        forget_delivery(held);
        held.set_phase(Phase::Leased);
        (held.attempt, held.client) = (attempt, lease.client);
        held.until_ms = UnixMillis(now).saturating_add_ms(lease.invisible_ms).get();
        let until = held.until_ms;
        let event = TraceEvent::Delivered { attempt, until_ms: until, follows_stale_ack: was_older };
        let row = page.of_group(lease.consumer_group, event);
        row.attempt = Some(attempt);
        row.until_ms = Some(until);
        // Named when the page is sent.
        row.client = lease.client.to_string();
    }

    fn passed_over(&mut self, page: &mut Page<'_>, group: ConsumerGroupId, again: bool) {
        let now = page.log_time.get();
        let held = self.held(group);
        let applies = match held.phase() {
            Phase::Unspecified => !again,
            Phase::Leased => again && held.until_ms <= now,
            Phase::Consumed => false,
        };
        if applies {
            held.set_phase(Phase::Consumed);
            held.since_ms = now;
            page.of_group(group, TraceEvent::FilteredOut);
        }
    }

    fn acknowledged(&mut self, page: &mut Page<'_>, group: ConsumerGroupId, epoch: DeliveryEpoch) {
        let now = page.log_time.get();
        let held = self.held(group);
        let attempt = held.attempt;
        match (held.phase(), names(held, epoch)) {
            (Phase::Leased, true) => {
                held.delivery = epoch.get();
                held.set_phase(Phase::Consumed);
                held.since_ms = now;
                let event = TraceEvent::Acknowledged {
                    delivery: epoch.get(),
                    late_ms: now.saturating_sub(held.until_ms),
                };
                page.of_group(group, event).attempt = Some(attempt);
            }
            (Phase::Consumed, true) => {
                held.delivery = epoch.get();
                page.of_group(group, TraceEvent::DuplicateAck { delivery: epoch.get() });
            }
            _ => {
                page.of_group(group, TraceEvent::StaleAck { delivery: epoch.get() });
            }
        }
    }

    fn moved(
        &mut self,
        page: &mut Page<'_>,
        group: ConsumerGroupId,
        epoch: DeliveryEpoch,
        what: LeaseChange,
        change: impl FnOnce(&mut Held),
    ) {
        let held = self.held(group);
        if held.phase() != Phase::Leased || !names(held, epoch) {
            page.of_group(group, TraceEvent::StaleLeaseChange { change: what, delivery: epoch.get() });
            return;
        }
        held.delivery = epoch.get();
        change(held);
        let (attempt, until) = (held.attempt, held.until_ms);
        let row = page.of_group(
            group,
            TraceEvent::LeaseChanged { change: what, delivery: epoch.get(), until_ms: until },
        );
        row.attempt = Some(attempt);
        row.until_ms = Some(until);
    }

    fn dead_lettered(&mut self, page: &mut Page<'_>, letters: &DeadLetter, queue: QueueId, at: QueueOffset) {
        let group = letters.consumer_group;
        for (letter, record_at) in letters.positioned() {
            if (letter.queue, letter.offset) != (queue, at) {
                continue;
            }
            let physical = PhysicalOffset(page.entry.payload_at.get() + record_at);
            let known = page.state.consumer_group_by_id(group);
            let dead_letters = known.and_then(|view| page.state.dead_letters_of(&view.name));
            let place = dead_letters
                .and_then(|(topic, queue)| page.state.place_of_record(topic, queue, physical, None));
            let held = self.held(group);
            // The queue of the dead letters says whether it happened, while it keeps the letter.
            let is_moved = place.is_some() || (held.phase() == Phase::Leased && names(held, letter.epoch));
            if !is_moved {
                page.of_group(group, TraceEvent::StaleDeadLetter { delivery: letter.epoch.get() });
                continue;
            }
            held.delivery = letter.epoch.get();
            held.set_phase(Phase::Consumed);
            held.since_ms = page.log_time.get();
            let attempts = letter.record.attempts;
            let cause = match letter.record.reason {
                DeadLetterReason::AttemptsExhausted => DeadLetterCause::AttemptsExhausted,
                DeadLetterReason::Forwarded => DeadLetterCause::Forwarded,
                DeadLetterReason::SentBack => DeadLetterCause::SentBack,
            };
            let row = page.of_group(group, TraceEvent::DeadLettered { cause, attempts });
            row.attempt = Some(attempts);
            row.dead_letter =
                place.map(|(offset, _)| wire::Place { group: String::new(), queue: 0, offset: offset.get() });
        }
    }
}

/// Whether the number can be that of the newest delivery.
fn names(held: &Held, epoch: DeliveryEpoch) -> bool {
    if held.delivery == 0 { epoch.get() > held.delivery_before } else { epoch.get() == held.delivery }
}

/// The next delivery has another number.
fn forget_delivery(held: &mut Held) {
    held.delivery_before = held.delivery_before.max(held.delivery);
    held.delivery = 0;
    held.suspended = false;
}

#[cfg(test)]
mod tests;
