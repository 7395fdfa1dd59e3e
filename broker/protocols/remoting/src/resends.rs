//! Tells a retry from a new send of the same message (ADR 0043).
//!
//! A RocketMQ 4 client gives a `Message` object its id at the first send and keeps it, so equal id and content do not
//! prove a retry. The leader deduplicates by id and content; a send that is new gets a nonce among its hidden
//! properties, which makes its content unique. Retries between nodes carry the same nonce.
//!
//! | The id was sent before | Result |
//! |---|---|
//! | by this host through this node, which responded with an error | retry: it has the nonce of the failed attempt |
//! | on this connection, otherwise | new |
//! | once, within a minute, on another connection of this host that then broke or lost its node | retry |
//! | in any other case, or the first copy cannot be read | new |
//!
//! The first two rows are decided in memory before the send. The others are decided after the leader has reported a
//! duplicate, by reading the stored copy. Whatever this node has forgotten leads to a duplicate, never to a loss.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher as _, RandomState};
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ledgermq_common::GroupName;
use ledgermq_common::message::Message;
pub use ledgermq_common::remoting_fields::NONCE;
use ledgermq_common::remoting_fields::set_system_property;
use ledgermq_edge::request::{CallContext, GroupRequest, GroupResponse, Stored, StoredAs};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as OperationResult;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::{GroupOperation, GroupOperationResult, QueriedMessage, QueryMessagesRequest};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Front;
use crate::connection::{ANSWER_TIME, Connection};

/// A producer sets this property to `true` to have every send of equal id and content deduplicated.
pub const IDEMPOTENT: &str = "LEDGERMQ_IDEMPOTENT";

/// A client that lost its node may wait 30 s for its next route before it retries.
const RETRY_WITHIN: Duration = Duration::from_secs(60);
/// A failure that is noticed later than this after a send did not cost its response.
const FAILURE_WITHIN: Duration = Duration::from_secs(4);
/// Two requests of a client take different times to arrive.
const TRANSIT_SLACK: Duration = Duration::from_millis(250);
/// A client has given up a request that is this much older than its retry; its default timeout is 3 s.
const ABANDONED_AFTER_MS: u64 = 2_500;
const RECENT_IDS: usize = 65_536;
const FAILED_SENDS_MAX: usize = 65_536;
const BROKEN_CONNECTIONS_MAX: usize = 4_096;
/// Stored copies of one id that are read for a decision.
const COPIES_READ_MAX: u32 = 8;

/// What this node remembers of sends.
pub struct Resends {
    hasher: RandomState,
    /// A direct-mapped cache of hashes of connection and message id.
    recent: Box<[AtomicU64]>,
    next_nonce: AtomicU64,
    /// By the hash of client host, broker group, topic and first message id.
    failed: Mutex<HashMap<u64, Failed>>,
    /// The client addresses of connections that may have lost a response, and when they ended.
    broken: Mutex<VecDeque<(SocketAddr, Instant)>>,
}

#[derive(Clone, Copy)]
struct Failed {
    attempt: Attempt,
    at: Instant,
}

/// One send request.
#[derive(Clone, Copy)]
pub struct Attempt {
    key: u64,
    kind: Kind,
    /// The born time of this request or, for a retry, of the first attempt; by the client's clock.
    first_born_ms: u64,
    follows_error: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    /// Sent as it is. If the leader reports a duplicate, the stored copy decides.
    Undecided,
    /// A new send with this nonce.
    New(u64),
    Idempotent,
}

impl Default for Resends {
    fn default() -> Self {
        let hasher = RandomState::new();
        Self {
            recent: (0..RECENT_IDS).map(|_| AtomicU64::new(0)).collect(),
            // Random, so that nodes and their restarts draw from different ranges.
            next_nonce: AtomicU64::new(hasher.hash_one(0)),
            failed: Mutex::default(),
            broken: Mutex::default(),
            hasher,
        }
    }
}

impl Resends {
    /// Classifies a request as far as memory allows, and gives its messages their nonce if they need one.
    pub fn begin(
        &self,
        connection: &Connection,
        group: &GroupName,
        messages: &mut [Message],
        is_idempotent: bool,
    ) -> Attempt {
        let (topic, first_born_ms) =
            messages.first().map_or(("", 0), |first| (first.topic.as_str(), born_ms(first)));
        if is_idempotent {
            return Attempt { key: 0, kind: Kind::Idempotent, first_born_ms, follows_error: false };
        }
        let ids = messages.iter().map(|message| message.id.as_str());
        let attempt = self.classify(connection, (group, topic), first_born_ms, ids);
        attempt.mark(messages);
        attempt
    }

    /// Classifies a request that is not marked as idempotent, by the ids of its messages.
    pub fn classify<'a>(
        &self,
        connection: &Connection,
        (group, topic): (&GroupName, &str),
        first_born_ms: u64,
        ids: impl Iterator<Item = &'a str> + Clone,
    ) -> Attempt {
        let key = self.hasher.hash_one((connection.peer().ip(), group.as_str(), topic, ids.clone().next()));
        let is_reused = self.remember(ids.map(|id| self.hasher.hash_one((connection.number(), id))));
        match self.failed.lock().remove(&key).filter(|failed| failed.at.elapsed() < RETRY_WITHIN) {
            Some(failed) => Attempt { follows_error: true, ..failed.attempt },
            None => {
                let kind = if is_reused { self.new_send() } else { Kind::Undecided };
                Attempt { key, kind, first_born_ms, follows_error: false }
            }
        }
    }

    /// Adds the hashes to the cache, and returns whether it had any of them.
    fn remember(&self, mut hashes: impl Iterator<Item = u64>) -> bool {
        let slot = |hash: u64| &self.recent[hash as usize % RECENT_IDS];
        let (mut chunk, mut is_known) = ([0; 32], false);
        loop {
            let count = chunk.iter_mut().zip(&mut hashes).map(|(place, hash)| *place = hash).count();
            // The cache misses of loads overlap, unlike those of swaps, so all slots are loaded first.
            for &hash in &chunk[..count] {
                is_known |= slot(hash).load(Ordering::Relaxed) == hash;
            }
            for &hash in &chunk[..count] {
                is_known |= slot(hash).swap(hash, Ordering::Relaxed) == hash;
            }
            if count < chunk.len() {
                return is_known;
            }
        }
    }

    /// Makes an attempt a new send, after the leader took its `messages` for duplicates.
    pub fn renew(&self, attempt: &mut Attempt, messages: &mut [Message]) {
        attempt.kind = self.new_send();
        attempt.mark(messages);
    }

    fn new_send(&self) -> Kind {
        Kind::New(self.next_nonce.fetch_add(1, Ordering::Relaxed))
    }

    /// The client gets an error, although its messages may be stored.
    pub fn failed(&self, attempt: Attempt) {
        if attempt.kind == Kind::Idempotent {
            return;
        }
        let mut failed = self.failed.lock();
        if failed.len() >= FAILED_SENDS_MAX {
            failed.clear();
        }
        failed.insert(attempt.key, Failed { attempt, at: Instant::now() });
    }

    /// The connection was reset, or ended before the response to a send.
    pub fn broke(&self, connection: &Connection) {
        let mut broken = self.broken.lock();
        if broken.back().is_some_and(|(peer, at)| *peer == connection.peer() && at.elapsed() < FAILURE_WITHIN)
        {
            return;
        }
        if broken.len() == BROKEN_CONNECTIONS_MAX {
            broken.pop_front();
        }
        broken.push_back((connection.peer(), Instant::now()));
    }

    fn broke_within(&self, peer: SocketAddr, period: &RangeInclusive<Instant>) -> bool {
        self.broken.lock().iter().any(|(broken, at)| *broken == peer && period.contains(at))
    }
}

impl Attempt {
    /// Whether the leader reported duplicates that may be new sends.
    pub fn is_ambiguous(&self, stored: &[Stored]) -> bool {
        self.kind == Kind::Undecided && stored.iter().any(|stored| stored.is_repeat)
    }

    pub fn is_undecided(&self) -> bool {
        self.kind == Kind::Undecided
    }

    pub fn needs_nonce(&self) -> bool {
        matches!(self.kind, Kind::New(_))
    }

    /// Gives the messages their nonce, if they need one.
    pub fn mark(&self, messages: &mut [Message]) {
        let Kind::New(nonce) = self.kind else { return };
        for (index, message) in messages.iter_mut().enumerate() {
            set_system_property(&mut message.properties.user, NONCE, format!("{nonce:x}.{index:x}"));
        }
    }
}

/// An ambiguous send, and the leader's response to it.
pub struct Duplicate<'a> {
    pub attempt: &'a Attempt,
    pub first: &'a Message,
    pub stored: &'a [Stored],
    /// A client never retries a one-way send.
    pub is_one_way: bool,
}

/// Whether the stored copies are those of this very request, or of an attempt whose outcome the client cannot know.
pub async fn is_retry(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    context: &CallContext,
    duplicate: Duplicate<'_>,
) -> bool {
    let Duplicate { attempt, first, stored, is_one_way } = duplicate;
    let arrived = context.deadline - ANSWER_TIME;
    if !is_one_earlier_send(stored) {
        return false;
    }
    let copies = copies(front, group, context, first).await;
    let (peer, own_ms) = (connection.peer(), born_ms(first));
    let sender = |copy: &QueriedMessage| {
        copy.born_host.parse::<SocketAddr>().ok().filter(|sender| sender.ip() == peer.ip())
    };
    let is_own = |copy: &QueriedMessage| {
        sender(copy).is_some_and(|sender| sender == peer || attempt.follows_error)
            && (attempt.first_born_ms..=own_ms).contains(&copy.born_ms)
    };
    if copies.iter().any(is_own) {
        return true;
    }
    // Several copies show that the producer reuses the id.
    let [copy] = &copies[..] else { return false };
    let Some(sender) = sender(copy).filter(|sender| *sender != peer && !is_one_way) else { return false };
    if copy.born_ms > own_ms {
        // This request was delayed, for instance in a frozen node, and its retry was stored first.
        return connection.is_gone() || copy.born_ms - own_ms >= ABANDONED_AFTER_MS;
    }
    let age = Duration::from_millis(own_ms - copy.born_ms);
    let Some(sent) = arrived.checked_sub(age + TRANSIT_SLACK).filter(|_| age < RETRY_WITHIN) else {
        return false;
    };
    let period = sent..=sent + FAILURE_WITHIN;
    front.resends().broke_within(sender, &period)
        || front.edge().router().lost_node_within(&front.living().outages, period).await
}

/// The messages of one request are stored together, in one queue.
fn is_one_earlier_send(stored: &[Stored]) -> bool {
    let follows = |pair: &[Stored]| match (pair[0].place, pair[1].place) {
        (StoredAs::Queue { queue, offset }, StoredAs::Queue { queue: next_queue, offset: next }) => {
            queue == next_queue && offset.get() + 1 == next.get()
        }
        _ => false,
    };
    stored.iter().all(|stored| stored.is_repeat) && stored.windows(2).all(follows)
}

/// The oldest stored messages with the id of `message`; none if they cannot be read.
async fn copies(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    message: &Message,
) -> Vec<QueriedMessage> {
    let query = QueryMessagesRequest {
        topic: message.topic.to_string(),
        by: Some(By::MessageId(message.id.clone())),
        max: COPIES_READ_MAX,
        ..QueryMessagesRequest::default()
    };
    let request =
        GroupRequest::Operation(GroupOperation { operation: Some(Operation::QueryMessages(query)) });
    match front.edge().router().call(group, &context.by_this_node(), &request).await {
        Ok(GroupResponse::Operation(GroupOperationResult {
            result: Some(OperationResult::Messages(page)),
        })) => page.messages,
        other => {
            tracing::debug!(
                id = message.id,
                ?other,
                "cannot read the first copy of a message; storing it again"
            );
            Vec::new()
        }
    }
}

fn born_ms(message: &Message) -> u64 {
    message.born_at.unwrap_or_default().get()
}
