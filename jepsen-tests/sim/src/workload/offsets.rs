//! Offsets and letters: clients that pull each queue from where their group is and commit how far they
//! got, an operator who moves groups, and one who reads the dead letters and gives some back.

use ledgermq_common::{LogIndex, QueueOffset};
use ledgermq_edge::request::{
    CommittedOffset, Filter, OffsetQuery, OffsetRequest, OffsetUpdate, PullRequest, Pulled,
};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::reset_offsets_request::To;
use ledgermq_proto::admin::{
    self as wire, ListDeadLettersRequest, RedriveDeadLettersRequest, ResetOffsetsRequest,
};
use ledgermq_state::ResetId;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::sending::{group_named, operation, topic_named};
use super::*;
use crate::model::offsets::Wish;
use crate::names::BOOK_QUEUES;

/// How often a commit that was not answered is not tried again.
const LET_GO_SHARE: f64 = 0.4;
/// How often a client says again what it committed a while ago: the copy of a request that was delayed.
const LATE_SHARE: f64 = 0.3;
/// How often a client does not say of which reset it knows, as RocketMQ's clients cannot.
const KNOWS_NOTHING_SHARE: f64 = 0.3;
const RESET_PAUSE_MS_MAX: u64 = 1_500;
/// How often a reset that was answered comes again after a while.
const RESET_AGAIN_SHARE: f64 = 0.7;
const REDRIVE_PAUSE_MS_MAX: u64 = 1_200;
/// How often an operator gives a letter back that it has just given back.
const REDRIVE_AGAIN_SHARE: f64 = 0.6;
const LETTERS_READ_MAX: u32 = 16;

/// Where a reset moves a group to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResetTo {
    Beginning,
    End,
    At(UnixMillis),
    Offset(QueueId, QueueOffset),
}

/// What is compared of a letter: the place of its message.
pub fn letter_hash(place: Place) -> u64 {
    xxh3_64(format!("{}:{}", place.0, place.1).as_bytes())
}

impl Workload {
    /// One client per queue, so that offsets of a queue go ahead unless somebody resets them.
    pub(super) async fn pull(self, puller: usize) {
        let mut client = self.client(&format!("puller {puller}"), 760 + puller as u64);
        client.make_topics(&Book::BATCHED, &self.plan).await;
        client.make_reader(Reader::Archive, &self.plan).await;
        let queues: Vec<QueueId> = (0..BOOK_QUEUES)
            .filter(|queue| *queue as usize % self.plan.accounts.pullers == puller)
            .map(QueueId)
            .collect();
        let mut said = Vec::new();
        loop {
            if self.stage.accounts_are_quiet(&self.plan) && self.oracle.offsets_are_at_the_end(&queues) {
                break;
            }
            for queue in &queues {
                said.extend(client.pull_once(*queue, self.stage.is_healed()).await);
            }
            if !said.is_empty() && client.random.random_bool(LATE_SHARE) {
                let (late, version) = said[client.random.random_range(0..said.len())];
                client.commit(late, version).await;
            }
            client.pause(90).await;
        }
        self.stage.accounts_done.fetch_add(1, Ordering::SeqCst);
    }

    /// Each reset is repeated until it is answered.
    pub(super) async fn reset_groups(self) {
        let mut client = self.client("operator of offsets", 780);
        client.make_topics(&Book::BATCHED, &self.plan).await;
        for _ in 0..self.plan.accounts.resets {
            if self.stage.is_healed() {
                break;
            }
            client.pause(RESET_PAUSE_MS_MAX).await;
            let reader = if client.random.random_bool(0.6) { Reader::Archive } else { Reader::Audit };
            client.make_reader(reader, &self.plan).await;
            let queue = QueueId(client.random.random_range(0..BOOK_QUEUES));
            let to = match client.random.random_range(0..5) {
                0 => ResetTo::Beginning,
                1 => ResetTo::End,
                2 => ResetTo::Offset(queue, QueueOffset(client.random.random_range(0..40))),
                _ => ResetTo::At(client.some_time()),
            };
            let id = ResetId(client.random.random());
            client.reset(reader, to, id).await;
            if client.random.random_bool(RESET_AGAIN_SHARE) {
                client.pause(RESET_PAUSE_MS_MAX).await;
                // The copy of one that was answered a while ago.
                client.reset_once(reader, to, id).await;
            }
        }
        self.stage.are_reset.store(true, Ordering::SeqCst);
        self.stage.accounts_done.fetch_add(1, Ordering::SeqCst);
    }

    pub(super) async fn redrive_letters(self) {
        let mut client = self.client("operator of letters", 790);
        let mut given_back = 0;
        while given_back < self.plan.accounts.redrives && !self.stage.is_healed() {
            client.pause(REDRIVE_PAUSE_MS_MAX).await;
            given_back += u32::from(client.redrive_one().await);
        }
        self.stage.are_redriven.store(true, Ordering::SeqCst);
        self.stage.accounts_done.fetch_add(1, Ordering::SeqCst);
    }
}

impl Client {
    /// Asks anybody where the group is, pulls from there and commits: what it said.
    async fn pull_once(&mut self, queue: QueueId, has_to_finish: bool) -> Option<(Wish, Option<LogIndex>)> {
        if self.random.random_bool(0.1) {
            self.ask_of_queue(queue).await;
        }
        let answered = self.oracle.answered();
        let consumer_group = group_named(Reader::Archive.group());
        let answer = self.ask_offset(queue, OffsetQuery::Committed(consumer_group.clone())).await?;
        let GroupResponse::Committed(CommittedOffset { offset, last_reset, version, .. }) = answer else {
            self.is_surprised("a question for an offset", &answer);
            return None;
        };
        self.oracle.offset_read(&self.who, queue, (offset, last_reset), answered);
        let from = offset.unwrap_or_default();
        let pull = GroupRequest::Pull(PullRequest {
            consumer_group,
            topic: topic_named(Reader::OFFSETS_IN.topic()),
            queue,
            offset: from,
            batch_size: self.random.random_range(1..=16),
            bytes_max: None,
            filter: Filter::All,
            poll_until: Instant::now(),
            known_reset: None,
            is_broadcast: false,
            reports_skips: false,
        });
        let messages = match self.ask_leader(&pull).await.ok()? {
            GroupResponse::Pulled(Pulled { messages, .. }) => messages,
            // What was there has expired since, or the group was reset to where nothing is yet.
            GroupResponse::Refused(refused) if refused.code == Code::IllegalOffset => {
                self.oracle.pull_refused(&self.who, queue, from);
                // Expiry moves committed offsets only: a group that has none asks where the queue begins.
                if offset.is_none()
                    && has_to_finish
                    && let GroupResponse::Offset(offset) =
                        self.ask_offset(queue, OffsetQuery::Beginning).await?
                {
                    self.commit(Wish { queue, offset, known: Some(last_reset) }, None).await;
                }
                return None;
            }
            answer => {
                self.is_surprised("a pull", &answer);
                return None;
            }
        };
        let hashes = messages.iter().filter_map(|of| Some((of.offset?, xxh3_64(of.message.id.as_bytes()))));
        let messages: Vec<(QueueOffset, u64)> = hashes.collect();
        self.oracle.pulled(&self.who, queue, from, &messages);
        let (last, _) = messages.last()?;
        let known = Some(last_reset).filter(|_| !self.random.random_bool(KNOWS_NOTHING_SHARE));
        let wish = Wish { queue, offset: QueueOffset(last.get() + 1), known };
        // Some commits may go back, so only their version fences their delayed duplicates.
        let version = (wish.offset.get().is_multiple_of(4)).then_some(version);
        self.commit(wish, version).await;
        Some((wish, version))
    }

    async fn ask_offset(&mut self, queue: QueueId, query: OffsetQuery) -> Option<GroupResponse> {
        let topic = topic_named(Reader::OFFSETS_IN.topic());
        self.ask_leader(&GroupRequest::Offset(OffsetRequest { topic, queue, query })).await.ok()
    }

    async fn commit(&mut self, wish: Wish, version: Option<LogIndex>) {
        let Wish { queue, offset, known } = wish;
        let consumer_group = group_named(Reader::Archive.group());
        let topic = topic_named(Reader::OFFSETS_IN.topic());
        let query = OffsetQuery::Update(OffsetUpdate { consumer_group, offset, known, version });
        let request = GroupRequest::Offset(OffsetRequest { topic, queue, query });
        loop {
            self.oracle.commit_begins(wish);
            match self.ask_leader(&request).await {
                Ok(GroupResponse::Offset(at)) if at == offset => {
                    self.oracle.commit_ends(&self.who, wish, true);
                    return;
                }
                // The model knows whether that is so.
                Ok(GroupResponse::CommitSuperseded(_)) => {
                    self.oracle.commit_ends(&self.who, wish, false);
                    return;
                }
                // What it got expired meanwhile.
                Ok(GroupResponse::Refused(refused)) if refused.code == Code::IllegalOffset => {
                    self.oracle.commit_ends(&self.who, wish, false);
                    return;
                }
                Ok(answer) => {
                    self.is_surprised("a commit", &answer);
                    return;
                }
                // Nothing was appended.
                Err(NotExecuted::NotLeader { .. }) => self.oracle.commit_ends(&self.who, wish, false),
                Err(_) if self.random.random_bool(LET_GO_SHARE) => return,
                Err(_) => {}
            }
        }
    }

    /// The ends of a queue, and where a time is in it.
    async fn ask_of_queue(&mut self, queue: QueueId) {
        let at = self.some_time();
        for (query, to) in [
            (OffsetQuery::Beginning, ResetTo::Beginning),
            (OffsetQuery::End, ResetTo::End),
            (OffsetQuery::At(at), ResetTo::At(at)),
        ] {
            let answered = self.oracle.answered();
            match self.ask_offset(queue, query).await {
                Some(GroupResponse::Offset(offset)) => {
                    self.oracle.offset_found(&self.who, queue, to, offset, answered);
                }
                Some(answer) => self.is_surprised("a question of a queue", &answer),
                None => {}
            }
        }
    }

    /// Of which nobody knows how log time stands to it.
    fn some_time(&mut self) -> UnixMillis {
        let ago_ms = self.random.random_range(0..4_000);
        UnixMillis((EPOCH.get() + self.oracle.now_ms()).saturating_sub(ago_ms))
    }

    async fn reset(&mut self, reader: Reader, to: ResetTo, id: ResetId) {
        let answered = self.oracle.answered();
        loop {
            if let Some(queues) = self.reset_once(reader, to, id).await {
                self.oracle.reset_answered(&self.who, reader, to, queues, answered);
                return;
            }
        }
    }

    /// In how many queues the group was moved; `None` if nothing is known of the answer.
    async fn reset_once(&mut self, reader: Reader, to: ResetTo, id: ResetId) -> Option<u32> {
        let to = match to {
            ResetTo::Beginning => To::Beginning(true),
            ResetTo::End => To::End(true),
            ResetTo::At(at) => To::StoredAtMs(at.get()),
            ResetTo::Offset(queue, offset) => {
                let (queue, offset) = (queue.get(), offset.get());
                To::Place(wire::Place { queue, offset, ..wire::Place::default() })
            }
        };
        let reset = ResetOffsetsRequest {
            consumer_group: reader.group().to_owned(),
            topic: Reader::OFFSETS_IN.topic().to_owned(),
            to: Some(to),
            reset_id: id.get(),
        };
        match self.operate(Operation::ResetOffsets(reset)).await? {
            Answered::OffsetsReset(reset) => Some(reset.queues),
            answer => {
                self.oracle.violate(format_args!("{}: a reset was answered by {answer:?}", self.who));
                None
            }
        }
    }

    /// Reads the letters of the group that gives up soon, and gives one back; whether there were any.
    async fn redrive_one(&mut self) -> bool {
        let from = QueueOffset(0);
        let consumer_group = Reader::Ledger.group().to_owned();
        let list = ListDeadLettersRequest {
            consumer_group: consumer_group.clone(),
            max: LETTERS_READ_MAX,
            ..ListDeadLettersRequest::default()
        };
        let Some(Answered::DeadLetters(list)) = self.operate(Operation::ListDeadLetters(list)).await else {
            return false;
        };
        let place = |letter: &wire::DeadLetter| (QueueId(letter.queue), QueueOffset(letter.queue_offset));
        let letters = list.letters.iter();
        let letters: Vec<(QueueOffset, u64)> =
            letters.map(|letter| (QueueOffset(letter.offset), letter_hash(place(letter)))).collect();
        self.oracle.letters_pulled(&self.who, from, &letters);
        if letters.is_empty() {
            return false;
        }
        let (letter, _) = letters[self.random.random_range(0..letters.len())];
        let redrive =
            RedriveDeadLettersRequest { consumer_group, offsets: vec![letter.get()], ..Default::default() };
        self.redrive(&redrive).await;
        if self.random.random_bool(REDRIVE_AGAIN_SHARE) {
            // Once given back, the letter stays where it is.
            self.redrive(&redrive).await;
        }
        true
    }

    async fn redrive(&mut self, redrive: &RedriveDeadLettersRequest) {
        for _ in 0..3 {
            match self.operate(Operation::RedriveDeadLetters(redrive.clone())).await {
                Some(Answered::Redriven(_)) => return,
                Some(answer) => {
                    self.oracle.violate(format_args!("{}: a redrive was answered by {answer:?}", self.who));
                    return;
                }
                None => {}
            }
        }
    }

    /// What an operator asks of the broker group; `None` if nothing is known of the answer.
    async fn operate(&mut self, wanted: Operation) -> Option<Answered> {
        match self.ask_leader(&operation(wanted)).await.ok()? {
            GroupResponse::Operation(wire::GroupOperationResult { result: Some(result) }) => Some(result),
            // Below feature level 5, a redrive needs the original.
            GroupResponse::Refused(refused)
                if refused.message.contains("below feature level 5 a redrive") =>
            {
                None
            }
            answer => {
                self.is_surprised("an operation", &answer);
                None
            }
        }
    }
}
