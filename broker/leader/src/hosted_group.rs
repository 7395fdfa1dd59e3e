//! A broker group this process carries a replica of: its log, its state, and what only its leader
//! needs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ledgermq_access::Refusal as AccessRefusal;
use ledgermq_common::clock::Clock;
use ledgermq_common::delay_levels::DelayLevels;
use ledgermq_common::{FeatureLevel, GroupId, GroupName, NodeId, QueueId, QueueOffset, Term, TopicName};
use ledgermq_edge::policy::quotas::Quotas;
use ledgermq_edge::request::{
    CallContext, Code, GroupResponse, Leadership, NotExecuted, Refused, topic_not_found,
};
use ledgermq_raft_store::{Group, ProposeError};
use ledgermq_state::{
    Answer, BrokerState, Command, ConsumerGroupId, CreateTopic, RaiseFeatureLevel, Refusal, RequiredLevel,
    TopicId, TopicSettings, TopicView,
};
use parking_lot::{Mutex, RwLock};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::agreement::Agreement;
use super::append_room::AppendRoom;
use super::arrivals::Arrivals;
use super::auto_creation::{AutoCreation, Usage};
use super::beside::Beside;
use super::check_back::CheckBack;
use super::clients::Liveness;
use super::coordinator::Coordinator;
use super::coordinator::transfer::DeliveryGate;
use super::inspect::History;
use super::lite::Told;
use super::long_poll::LongPoll;
use super::mqtt::Devices;
use super::order_keys::OrderKeys;
use super::progress::PullOffsets;
use super::record_batches::opened::OpenedBatches;
use super::records::Records;
use super::retention::{LastLook, RetentionSettings};
use super::shared_entries::SharedEntries;
use super::stale_offsets::Served;
use super::subscriptions::{self, Subscriptions};
use super::waiters::Waiters;
use crate::metrics::Metrics;

/// What the configuration says about requests.
#[derive(Debug, Clone)]
pub struct Settings {
    pub auto_create_topics: bool,
    pub default_queues: u32,
    /// How far ahead the time of a delayed message may be.
    pub delay_max_ms: u64,
    pub delay_levels: DelayLevels,
    /// What delivered messages name as the host that stored them.
    pub store_host: String,
    pub transactions: TransactionSettings,
    pub retention: RetentionSettings,
    /// Messages are refused where the log has less room than this.
    pub log_room_min_bytes: u64,
    /// How long the filter of a silent member of a consumer group counts, where members differ.
    pub subscription_lapse: Duration,
    pub entry_limits: EntryLimits,
    pub auto_creation: AutoCreation,
    /// 0: forever.
    pub audit_retention_ms: u64,
    pub sessions_memory_bytes: u64,
}

/// What one entry takes at most, so that apply does not hold others up; the rest is for the next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryLimits {
    /// Timers that fire.
    pub timers: u32,
    pub letters: usize,
    /// Of records that are carried to the end of the log; a single one may be larger.
    pub carried_bytes: usize,
    pub kept_file_bytes: u64,
    /// Of a subject index in memory, before they are written as a run.
    pub subject_postings: usize,
}

impl Default for EntryLimits {
    fn default() -> Self {
        Self {
            timers: 2_048,
            letters: 256,
            carried_bytes: 1024 * 1024,
            kept_file_bytes: 24 * 1024 * 1024,
            subject_postings: 200_000,
        }
    }
}

/// When producers are asked for the outcome of a transaction they left open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransactionSettings {
    /// How long a half waits for its outcome before the first check, unless its producer asks for more.
    pub timeout_ms: u64,
    /// The same for a producer that ends transactions one-way, while the connection that sent the half message is open.
    pub connected_timeout_ms: u64,
    pub check_interval_ms: u64,
    pub checks_max: u32,
}

pub struct HostedGroup {
    pub(super) id: GroupId,
    pub(super) name: GroupName,
    pub(super) node: NodeId,
    pub(super) group: Group,
    pub(super) records: Arc<dyn Records>,
    pub(super) beside: Beside,
    pub(super) state: Arc<BrokerState>,
    pub(super) waiters: Arc<Waiters>,
    pub(super) liveness: Liveness,
    pub(super) arrivals: Arrivals,
    pub(super) deliveries: DeliveryGate,
    pub(super) shared_entries: SharedEntries,
    pub(super) subscriptions: Subscriptions,
    pub(super) check_back: Arc<CheckBack>,
    pub(super) order_keys: OrderKeys,
    pub(super) surveys: super::removal::Surveys,
    pub(super) opened_batches: OpenedBatches,
    pub(super) pull_offsets: PullOffsets,
    pub(super) served: Served,
    pub(super) history: Arc<History>,
    pub(super) told: Told,
    pub(super) devices: Devices,
    pub(super) coordinator: Coordinator,
    pub(super) partition_groups: super::kafka::partition_groups::PartitionGroups,
    pub(super) usage: Usage,
    /// Held from the check of a change of users, or the numbering of audit events, until the entry is applied.
    pub(super) user_change: Arc<tokio::sync::Mutex<()>>,
    pub(super) audit_submissions: super::audit_log::Submissions,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) agreement: Option<Arc<Agreement>>,
    pub(super) has_noted_log_time: AtomicBool,
    pub(super) settings: Settings,
    pub(super) quotas: Arc<Quotas>,
    pub(super) metrics: Arc<Metrics>,
    /// A delayed message was stored: the next timer may be another one.
    pub(super) timers_changed: Arc<Notify>,
    /// What the last look after the log found; old on a replica that leads no more.
    pub(super) last_look: Mutex<LastLook>,
    /// Where the log that is not archived begins. `None` without an archive.
    pub log_held_from: Mutex<Option<ledgermq_common::PhysicalOffset>>,
    /// A topic whose growth this broker group drives began to grow.
    pub(super) growth_began: Arc<Notify>,
    /// Turns true once, when the process begins to leave.
    pub(super) stopping: watch::Receiver<bool>,
    raft_leadership: watch::Receiver<ledgermq_raft_store::Leadership>,
    leadership: watch::Receiver<Leadership>,
    /// True while a new group has to settle its feature level, before anything is served.
    begins: watch::Sender<bool>,
    holds_requests: AtomicBool,
    rotation: Rotation,
    pub(super) append_room: AppendRoom,
    /// Rises with every topic this leader created or deleted.
    topic_changes: watch::Sender<u64>,
}

/// How far a consumer group is with a topic in one broker group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Consumption {
    pub group: String,
    pub consumer_group: String,
    pub topic: String,
    /// Not delivered yet.
    pub ready: u64,
    /// Delivered, not acknowledged.
    pub inflight: u64,
    /// Gone before the group had read it, since ever.
    pub expired_unread: u64,
}

/// The parts a hosted group is made of.
pub struct Parts {
    pub name: GroupName,
    pub group: Group,
    /// Of the group's log.
    pub records: Arc<dyn Records>,
    pub beside: Beside,
    pub state: Arc<BrokerState>,
    pub waiters: Arc<Waiters>,
    pub clock: Arc<dyn Clock>,
    /// It sets `clock`. Without one, the replica trusts `clock` and `settings`.
    pub agreement: Option<Arc<Agreement>>,
    pub settings: Settings,
    pub quotas: Arc<Quotas>,
    pub metrics: Arc<Metrics>,
    pub stopping: watch::Receiver<bool>,
}

/// A request ended without what it asked for.
#[derive(Debug, Clone)]
pub enum Ended {
    /// By the leader's decision: the client is told.
    Refused(Refused),
    /// Not by a decision: the edge tries elsewhere or again.
    NotExecuted(NotExecuted),
}

impl From<Refused> for Ended {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl From<NotExecuted> for Ended {
    fn from(not_executed: NotExecuted) -> Self {
        Self::NotExecuted(not_executed)
    }
}

impl Ended {
    pub fn into_response(self) -> Result<GroupResponse, NotExecuted> {
        match self {
            Self::Refused(refused) => Ok(GroupResponse::Refused(refused)),
            Self::NotExecuted(not_executed) => Err(not_executed),
        }
    }
}

impl HostedGroup {
    pub fn new(parts: Parts) -> Arc<Self> {
        let raft_leadership = parts.group.leadership();
        // A group that has an identity was created by a release with feature levels.
        let has_identity = parts.group.identity().is_some_and(|identity| identity.id != 0);
        let begins = watch::Sender::new(parts.group.was_blank() || has_identity);
        let (announce, leadership) = watch::channel(for_edge(*raft_leadership.borrow()));
        let hosted = Arc::new(Self {
            id: parts.group.id(),
            name: parts.name,
            node: parts.group.node(),
            group: parts.group,
            records: parts.records,
            beside: parts.beside,
            state: parts.state,
            waiters: parts.waiters,
            liveness: Liveness::default(),
            arrivals: Arrivals::default(),
            deliveries: DeliveryGate::default(),
            shared_entries: SharedEntries::default(),
            subscriptions: Subscriptions::new(parts.settings.subscription_lapse),
            check_back: Arc::default(),
            order_keys: OrderKeys::default(),
            surveys: Default::default(),
            opened_batches: OpenedBatches::default(),
            pull_offsets: PullOffsets::default(),
            served: Served::default(),
            history: Arc::default(),
            told: Told::default(),
            devices: Devices::default(),
            coordinator: Coordinator::default(),
            partition_groups: Default::default(),
            usage: Usage::default(),
            user_change: Arc::default(),
            audit_submissions: Default::default(),
            clock: parts.clock,
            agreement: parts.agreement,
            has_noted_log_time: AtomicBool::new(false),
            settings: parts.settings,
            quotas: parts.quotas,
            metrics: parts.metrics,
            timers_changed: Arc::default(),
            last_look: Mutex::default(),
            growth_began: Arc::default(),
            stopping: parts.stopping,
            raft_leadership,
            leadership,
            begins,
            holds_requests: AtomicBool::new(false),
            log_held_from: Mutex::default(),
            rotation: Rotation::default(),
            append_room: AppendRoom::default(),
            topic_changes: watch::Sender::new(0),
        });
        tokio::spawn(follow_leadership(Arc::downgrade(&hosted), announce));
        hosted
    }

    pub fn id(&self) -> GroupId {
        self.id
    }

    pub fn name(&self) -> &GroupName {
        &self.name
    }

    pub fn group(&self) -> &Group {
        &self.group
    }

    pub fn state(&self) -> &Arc<BrokerState> {
        &self.state
    }

    pub fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.clone()
    }

    pub fn last_look(&self) -> LastLook {
        *self.last_look.lock()
    }

    pub fn leads(&self) -> bool {
        self.raft_leadership.borrow().is_leader_ready
    }

    /// Gives up this reference, and sleeps until the replica leads or has stopped.
    pub(super) async fn sleep_until_leading(self: Arc<Self>) {
        let mut leadership = self.raft_leadership();
        drop(self);
        drop(leadership.wait_for(|now| now.is_leader_ready).await);
    }

    /// To a new receiver the state of now is news, so a change just before this call is never missed. A loop keeps
    /// one receiver: with a new one in each round it would never wait.
    pub fn raft_leadership(&self) -> watch::Receiver<ledgermq_raft_store::Leadership> {
        self.raft_leadership.clone()
    }

    /// Returns once this replica may answer as the leader: it leads, and has applied everything
    /// earlier leaders acknowledged. A new leader gets there within one round trip, so waiting is
    /// better than sending the caller away and back.
    pub(super) async fn leader_ready(&self, context: &CallContext) -> Result<(), NotExecuted> {
        if !self.leads() {
            self.becomes_ready(context).await?;
        }
        if !self.knows_time() {
            Box::pin(self.wait_for_time(context.deadline)).await?;
        }
        self.liveness.enter_term(self.term());
        if self.holds_requests() {
            let reason = format!(
                "it was restored or recovered on node {}, and is waiting until its members have the log; start them",
                self.group().node()
            );
            return Err(NotExecuted::Withheld { reason });
        }
        if self.has_begun() {
            return Ok(());
        }
        let mut begins = self.begins.subscribe();
        tokio::select! {
            begun = begins.wait_for(|begins| !begins) => begun.map(|_| ()).map_err(|_| NotExecuted::Stopping),
            () = tokio::time::sleep_until(context.deadline) => Err(NotExecuted::DeadlinePassed),
        }
    }

    /// While it does, requests wait at the edges as in an election.
    pub fn hold_requests(&self, holds: bool) {
        self.holds_requests.store(holds, Ordering::Relaxed);
    }

    pub fn holds_requests(&self) -> bool {
        self.holds_requests.load(Ordering::Relaxed)
    }

    /// Nothing is to be settled before requests are served.
    pub fn has_begun(&self) -> bool {
        !*self.begins.borrow() || self.state.last_command().is_some()
    }

    pub fn begin(&self) {
        self.begins.send_replace(false);
    }

    async fn becomes_ready(&self, context: &CallContext) -> Result<(), NotExecuted> {
        let mut leadership = self.raft_leadership.clone();
        loop {
            let now = *leadership.borrow_and_update();
            if now.leader != Some(self.node) {
                return Err(NotExecuted::NotLeader { leader: now.leader, term: now.term });
            }
            if now.is_leader_ready {
                return Ok(());
            }
            tokio::select! {
                changed = leadership.changed() => changed.map_err(|_| NotExecuted::Stopping)?,
                () = tokio::time::sleep_until(context.deadline) => return Err(NotExecuted::DeadlinePassed),
            }
        }
    }

    /// Leadership did not go while a request waited.
    pub(super) fn leader_still(&self) -> Result<(), NotExecuted> {
        let now = *self.raft_leadership.borrow();
        if now.leader == Some(self.node) {
            Ok(())
        } else {
            Err(NotExecuted::NotLeader { leader: now.leader, term: now.term })
        }
    }

    pub fn consumer_group_names(&self) -> impl Iterator<Item = String> {
        self.state.consumer_groups().into_iter().map(|group| group.name)
    }

    /// How many transactions of each topic have no outcome yet.
    pub fn half_messages(&self) -> Vec<(String, u64)> {
        let counts = self.state.half_messages().into_iter();
        counts.filter_map(|(topic, halves)| Some((self.state.topic_by_id(topic)?.name, halves))).collect()
    }

    /// What every consumer group has before it in every topic it reads, at most `max` of them.
    pub fn consumptions(&self, max: usize) -> Vec<Consumption> {
        let groups = self.state.consumer_groups().into_iter();
        groups
            .flat_map(|group| {
                let topics = self.state.subscribed_topics(group.id);
                topics.into_iter().map(move |topic| (group.clone(), topic))
            })
            .take(max)
            .filter_map(|(group, topic)| {
                let lag = self.state.lag(group.id, topic);
                Some(Consumption {
                    group: self.name.to_string(),
                    consumer_group: group.name,
                    topic: self.state.topic_by_id(topic)?.name,
                    ready: lag.ready,
                    inflight: lag.in_flight,
                    expired_unread: self.state.expired_unread(group.id, topic),
                })
            })
            .collect()
    }

    /// Consumer groups and topics about which members do not agree, with the number of their filters; at
    /// most `max` of them.
    pub fn differing_filters(&self, max: usize) -> Vec<(String, String, usize)> {
        let conflicts = self.subscriptions.conflicts(max).into_iter();
        conflicts
            .filter_map(|conflict| {
                let consumer_group = self.state.consumer_group_by_id(conflict.consumer_group)?.name;
                Some((consumer_group, self.state.topic_by_id(conflict.topic)?.name, conflict.filters.len()))
            })
            .collect()
    }

    /// Which delivery of the message is under way, from 1.
    pub(super) fn delivery_attempt(
        &self,
        consumer_group: ConsumerGroupId,
        topic: TopicId,
        queue: QueueId,
        offset: QueueOffset,
    ) -> Option<u32> {
        self.state.lease_of(consumer_group, topic, queue, offset).map(|lease| lease.attempt)
    }

    /// Proposes a command the leader's clock has stamped, and reads the answer of apply. A command that
    /// needs a higher feature level than the group has is rejected before it reaches the log.
    pub async fn propose(&self, command: Bytes) -> Result<Answer, Ended> {
        self.check_room_for_little()?;
        self.propose_on_full_disk(command).await
    }

    /// For what makes room on a full disk: it has the last of it nearly to itself.
    pub(super) async fn propose_on_full_disk(&self, command: Bytes) -> Result<Answer, Ended> {
        self.check_undamaged()?;
        if !self.knows_time() {
            return Err(NotExecuted::Withheld {
                reason: "its leader has not compared its clock yet".to_owned(),
            }
            .into());
        }
        self.check_feature_level(&command)?;
        self.check_room_for_the_last()?;
        self.group.propose(super::directory::steps::fenced(command)).await.map_err(|error| self.ended(error))
    }

    /// A damaged state may have missed entries, so nothing that was read from it may be proposed or returned. The
    /// edge retries the request, of which a part may have been committed.
    pub(super) fn check_undamaged(&self) -> Result<(), NotExecuted> {
        self.state
            .damage()
            .map_or(Ok(()), |damage| Err(NotExecuted::OutcomeUnknown { detail: damage.to_owned() }))
    }

    /// A member that runs an older release would stop at such an entry, at every start.
    fn check_feature_level(&self, command: &[u8]) -> Result<(), Refused> {
        let Some(RequiredLevel { command, level: required }) = Command::required_level(command) else {
            return Err(Refused::new(Code::InternalServerError, "a command of an unknown kind was proposed"));
        };
        let level = self.state.feature_level();
        if level >= required {
            return Ok(());
        }
        let message = format!(
            "{command} needs feature level {required}, and broker group {} is at level {level}; once all its \
             nodes run this release, raise the level with `ledgermq admin cluster upgrade`",
            self.name
        );
        Err(Refused::new(Code::PreconditionFailed, message))
    }

    /// The topic, made now where it is missing and the settings allow it.
    pub(super) async fn topic_or_create(
        &self,
        name: &TopicName,
        queues: Option<u32>,
    ) -> Result<TopicView, Ended> {
        if let Some(topic) = self.state.topic(name.as_str()) {
            return Ok(topic);
        }
        if !self.settings.auto_create_topics {
            return Err(topic_not_found(name.as_str()).into());
        }
        self.auto_create_topic(name, queues).await?;
        let topic = self.state.topic(name.as_str()).ok_or_else(|| topic_not_found(name.as_str()))?;
        subscriptions::expected_is_there(self, name.as_str(), topic.id).await?;
        Ok(topic)
    }

    /// The topic, for somebody who reads it. Where its first send would create it, that is waited for;
    /// `None` if it did not come in time, or the process leaves.
    pub(super) async fn topic_to_read(
        &self,
        name: &TopicName,
        until: Instant,
    ) -> Result<Option<TopicView>, Ended> {
        if let Some(topic) = self.state.topic(name.as_str()) {
            return Ok(Some(topic));
        }
        if !self.settings.auto_create_topics {
            return Err(topic_not_found(name.as_str()).into());
        }
        let mut poll = LongPoll::new(self, until, self.topic_changes());
        while poll.next().await? {
            if let Some(topic) = self.state.topic(name.as_str()) {
                return Ok(Some(topic));
            }
        }
        Ok(None)
    }

    /// Rejects the creation of a name that a member of an older release could not parse.
    pub(super) fn check_name(&self, kind: &str, name: &str, required: FeatureLevel) -> Result<(), Refused> {
        let level = self.state.feature_level();
        if level >= required {
            return Ok(());
        }
        let why = format!(
            "{kind} {name} needs feature level {required}, and broker group {} is at level {level}; once all its \
             nodes run this release, raise the level with `ledgermq admin cluster upgrade`",
            self.name
        );
        Err(Refused::new(Code::PreconditionFailed, why))
    }

    /// Whether it was this call that created the topic.
    pub(super) async fn create_topic(
        &self,
        name: &TopicName,
        settings: TopicSettings,
    ) -> Result<bool, Ended> {
        super::audit_log::check_new_topic(name.as_str())?;
        self.check_name("topic", name.as_str(), name.feature_level())?;
        let create = CreateTopic { name: name.to_string(), settings };
        match self.propose(Command::CreateTopic(create).encode(self.now())).await? {
            Answer::Topic { created, .. } => {
                if created {
                    self.topics_changed();
                }
                Ok(created)
            }
            other => Err(unexpected("CreateTopic", &other)),
        }
    }

    pub(super) fn topics_changed(&self) {
        self.topic_changes.send_modify(|changes| *changes = changes.wrapping_add(1));
    }

    /// Changes value when a topic was created or deleted here. All such changes pass the leader,
    /// so its own are all there are while it leads.
    pub fn topic_changes(&self) -> watch::Receiver<u64> {
        self.topic_changes.subscribe()
    }

    /// The next queue of the topic in turn.
    pub(super) fn next_queue(&self, topic: &TopicView) -> QueueId {
        self.rotation.next(topic.id, topic.write_queues().max(1))
    }

    /// The queue that [`Self::next_queue`] returned last was not used.
    pub(super) fn undo_next_queue(&self, topic: TopicId) {
        if let Some(next) = self.rotation.0.read().get(&topic) {
            next.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// To a level that every member knows. Answers the one the group has then.
    pub async fn raise_feature_level(&self, level: FeatureLevel) -> Result<FeatureLevel, Ended> {
        let raise = Command::RaiseFeatureLevel(RaiseFeatureLevel { level });
        match self.propose(raise.encode(self.now())).await? {
            Answer::FeatureLevel(level) => self.rewind_time(false).await.map(|()| level),
            other => Err(unexpected("RaiseFeatureLevel", &other)),
        }
    }

    fn ended(&self, error: ProposeError) -> Ended {
        match error {
            ProposeError::NotLeader { leader } => NotExecuted::NotLeader { leader, term: self.term() }.into(),
            ProposeError::OutcomeUnknown => {
                NotExecuted::OutcomeUnknown { detail: ProposeError::OutcomeUnknown.to_string() }.into()
            }
            ProposeError::Overloaded => {
                NotExecuted::Overloaded { limit: "the limit on proposals in flight".to_owned() }.into()
            }
            ProposeError::TooLarge { .. } => Refused::new(Code::PayloadTooLarge, error.to_string()).into(),
            ProposeError::Stopped => NotExecuted::Stopping.into(),
        }
    }

    pub fn term(&self) -> Term {
        self.raft_leadership.borrow().term
    }
}

/// What apply said no to, in the client's terms.
pub fn refused(refusal: Refusal, topic: &str) -> Refused {
    match refusal {
        Refusal::TopicUnknown => topic_not_found(topic),
        Refusal::ConsumerGroupUnknown => Refused::new(Code::ConsumerGroupNotFound, refusal.to_string()),
        Refusal::QueueUnknown
        | Refusal::QueueCount
        | Refusal::QueuesCannotShrink
        | Refusal::QueuesOfOrderedTopic
        | Refusal::TopicWithoutOrder => Refused::new(Code::BadRequest, refusal.to_string()),
        Refusal::GenerationUnderWay
        | Refusal::GenerationNotPrepared
        | Refusal::GenerationNotClosed
        | Refusal::GenerationEnded
        | Refusal::StepSuperseded
        | Refusal::AuditLogChanged
        | Refusal::TooManyGenerations => Refused::new(Code::PreconditionFailed, refusal.to_string()),
        Refusal::TransactionUnknown | Refusal::TransactionOfOtherTopic => {
            Refused::new(Code::InvalidTransactionId, refusal.to_string())
        }
        Refusal::TooManyTransactions => Refused::new(Code::TooManyRequests, refusal.to_string()),
        Refusal::OffsetOutOfRange => Refused::new(Code::IllegalOffset, refusal.to_string()),
        Refusal::UserExists | Refusal::TooManyRules | Refusal::TooManyUsers | Refusal::TooManyQuotas => {
            Refused::new(Code::PreconditionFailed, refusal.to_string())
        }
        Refusal::UserUnknown | Refusal::RuleUnknown | Refusal::QuotaUnknown => {
            Refused::new(Code::NotFound, refusal.to_string())
        }
        Refusal::Role(
            AccessRefusal::UnknownRole | AccessRefusal::NoSuchRoleRule | AccessRefusal::NoSuchMember,
        ) => Refused::new(Code::NotFound, refusal.to_string()),
        Refusal::Role(_) => Refused::new(Code::PreconditionFailed, refusal.to_string()),
        Refusal::NotLite | Refusal::LiteBinding => Refused::new(Code::BadRequest, refusal.to_string()),
        Refusal::LiteTopics => Refused::new(Code::LiteTopicQuotaExceeded, refusal.to_string()),
        Refusal::LiteClientQuota | Refusal::LiteSubscriptions => {
            Refused::new(Code::LiteSubscriptionQuotaExceeded, refusal.to_string())
        }
        Refusal::Malformed => Refused::new(Code::InternalServerError, refusal.to_string()),
    }
}

pub fn unexpected(command: &str, answer: &Answer) -> Ended {
    if let Answer::Refused(refusal) = answer {
        return refused(*refusal, "").into();
    }
    Refused::new(Code::InternalServerError, format!("{command} returned the result of another command"))
        .into()
}

fn for_edge(leadership: ledgermq_raft_store::Leadership) -> Leadership {
    Leadership { term: leadership.term, leader: leadership.leader }
}

/// Tells the edge who leads. Long polls watch leadership themselves.
async fn follow_leadership(hosted: std::sync::Weak<HostedGroup>, announce: watch::Sender<Leadership>) {
    let Some(mut leadership) = hosted.upgrade().map(|hosted| hosted.raft_leadership.clone()) else { return };
    loop {
        let now = *leadership.borrow_and_update();
        announce.send_if_modified(|told| {
            let changed = *told != for_edge(now);
            *told = for_edge(now);
            changed
        });
        let Some(hosted) = hosted.upgrade() else { return };
        if now.is_leader_ready {
            hosted.liveness.enter_term(now.term);
        }
        drop(hosted);
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Round robin per topic, so that the messages of a topic spread evenly whatever other topics do.
#[derive(Debug, Default)]
struct Rotation(RwLock<BTreeMap<TopicId, AtomicU32>>);

impl Rotation {
    /// Deleted topics leave their counter behind; at this many all start again from queue 0.
    const TOPICS_MAX: usize = 1_000_000;

    fn next(&self, topic: TopicId, queues: u32) -> QueueId {
        assert!(queues > 0, "a topic has at least one queue");
        if let Some(next) = self.0.read().get(&topic) {
            return QueueId(next.fetch_add(1, Ordering::Relaxed) % queues);
        }
        let mut topics = self.0.write();
        if topics.len() >= Self::TOPICS_MAX {
            topics.clear();
        }
        QueueId(topics.entry(topic).or_default().fetch_add(1, Ordering::Relaxed) % queues)
    }
}
