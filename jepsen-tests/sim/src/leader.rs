//! The leader that ships, over the parts of a simulated node.
//!
//! Requests reach it as another node would forward them ([`frame`]), and it executes them as in a process:
//! `ledgermq_broker::execution`, with nothing of it replaced. Only its parts are simulated:
//!
//! | Part | Here |
//! |---|---|
//! | the group and its state | those of this life of the node |
//! | the clock that stamps commands | the node's, which the world moves |
//! | timeouts, pauses | tokio's, which turmoil moves |
//! | long work | done in place: other threads would not be deterministic |
//! | records of messages | read from the log, and from the judge's memory where the run purges logs at will |
//! | settings | of the plan |
//!
//! What a client is told it tells the judge itself. An answer that says how things are, and no entry, also has
//! to come from a state in which everything is that anybody was told before; how far the state was, the client
//! does not see, so that is told from here.

use std::collections::BTreeSet;
use std::io;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use ledgermq_broker::execution::roster::{self, Change, Members};
use ledgermq_broker::execution::{
    Blocking, EntryLimits, Executor, HostedGroup, Parts, Records, RetentionSettings, Settings,
    TransactionSettings, Waiters,
};
use ledgermq_broker::metrics::Metrics;
use ledgermq_common::clock::{Clock, SteppedClock};
use ledgermq_common::{ConsumerGroupName, FeatureLevel, GroupName, PhysicalOffset, TopicName, features};
use ledgermq_edge::Edge;
use ledgermq_edge::request::topology::{ClusterView, TopicKnowledge, Topology};
use ledgermq_edge::request::wire::frame;
use ledgermq_edge::request::{
    Arrival, CallContext, Code, ConsumerGroupDescription, GroupRequest, GroupResponse, LocalGroups as _,
    NotExecuted, OffsetQuery, OffsetRequest,
};
use ledgermq_peers::{ByteStream, Connect};
use ledgermq_raft_store::Group;
use ledgermq_raft_store::io::SimulatedDisk;
use ledgermq_raft_store::store::ReadError;
use ledgermq_state::command::{Fence, OperationStep, Subject};
use ledgermq_state::{BrokerState, Command, Roster, RosterNode, TopicId};
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;

use crate::background::{self, Simulation};
use crate::front::Response;
use crate::names::group_name;
use crate::network::SimStream;
use crate::node::{Running, peer_address};
use crate::oracle::Oracle;
use crate::plan::{NODES, Plan};
use crate::workload::node_number;

const DELAY_MS_MAX: u64 = 24 * 60 * 60 * 1_000;
const FIRST_CHECK_MS: u64 = 300;
const NEXT_CHECK_MS: u64 = 200;
const CHECKS_MAX: u32 = 3;
/// Small, so that one moment's work takes several entries. The segments here hold no more than one of the
/// longest records.
const ENTRY_LIMITS: EntryLimits =
    EntryLimits { timers: 3, letters: 4, carried_bytes: 1, kept_file_bytes: 4 << 10, subject_postings: 32 };
const RETENTION_LOOK_MS: u64 = 250;
const LEVEL_LOOK: Duration = Duration::from_millis(20);
const SUBSCRIPTION_LAPSE: Duration = Duration::from_secs(30);

/// That of one life of a node.
pub struct Leader {
    hosted: Arc<HostedGroup>,
    executor: Arc<Executor>,
    oracle: Oracle,
    disk: SimulatedDisk,
    node: usize,
    /// Says nothing: no simulated process leaves by itself.
    _stopping: watch::Sender<bool>,
}

impl Leader {
    pub fn new(
        node: usize,
        running: &Running,
        waiters: Arc<Waiters>,
        clock: SteppedClock,
        plan: &Plan,
        oracle: Oracle,
        disk: SimulatedDisk,
    ) -> Self {
        let (stopping, is_stopping) = watch::channel(false);
        let clock: Arc<dyn Clock> = Arc::new(clock);
        let metrics = Arc::new(Metrics::default());
        let hosted = HostedGroup::new(Parts {
            tiering: None,
            name: group_name(),
            group: running.group.clone(),
            records: Arc::new(Kept { group: running.group.clone(), oracle: oracle.clone() }),
            state: Arc::clone(&running.state),
            waiters,
            clock: Arc::clone(&clock),
            // The model expects the stamps of the skewed clocks. `cluster::clocks` simulates the agreement.
            agreement: None,
            blocking: Blocking::InPlace,
            settings: settings(node, plan),
            metrics: Arc::clone(&metrics),
            quotas: Arc::default(),
            stopping: is_stopping,
        });
        // Nothing waits for the feature level here.
        hosted.begin();
        let executor = Arc::new(Executor::new(running.group.node(), vec![Arc::clone(&hosted)], metrics));
        let edge = Edge::new(executor.clone(), Arc::new(NothingKnown::default()), Arc::new(NoWay), clock);
        background::start(Simulation::OneGroup, &hosted, edge);
        if let Some(behind) = plan.level_rises_behind {
            tokio::spawn(raise_feature_level(Arc::downgrade(&hosted), behind));
        }
        if plan.log_bytes_max.is_some() {
            tokio::spawn(stamp_topics(Arc::downgrade(&hosted)));
        }
        Self { hosted, executor, oracle, disk, node, _stopping: stopping }
    }

    /// Executes a forwarded request and answers it, as an edge does whose client has this connection. An error
    /// ends the connection.
    pub async fn serve(&self, request: &Bytes, stream: &mut SimStream) -> io::Result<()> {
        let (context, request) = self.read(request)?;
        let answer = tokio::select! {
            biased;
            answer = self.execute(&context, &request) => answer,
            // It says nothing before it has its answer, so it has gone.
            _ = stream.read_u8(), if request.is_long_poll() => return Err(io::ErrorKind::ConnectionReset.into()),
        };
        let arrival = match &answer {
            Ok(GroupResponse::Receive(received)) => received.arrival.clone(),
            _ => Arrival::default(),
        };
        let answer = Response::Forwarded(frame::write_answer(request, answer).into());
        arrival.begin();
        answer.write(stream).await?;
        arrival.confirm();
        Ok(())
    }

    /// The same for somebody at this node.
    pub async fn answer(&self, request: &Bytes) -> io::Result<Bytes> {
        let (context, request) = self.read(request)?;
        let answer = self.execute(&context, &request).await;
        Ok(frame::write_answer(request, answer).into())
    }

    /// As for an operator, but nobody is asked whether he answers, and a leader does not hand over first: the
    /// group has to be safe where nodes fail just after that.
    pub async fn change_members(&self, node: usize, adds: bool, version: u64) {
        let listed =
            |node| RosterNode { id: node_number(node), peer: peer_address(node), ..RosterNode::default() };
        let configured = || Roster { version: 0, nodes: (0..NODES).map(listed).collect() };
        let members = Members {
            roster: self.state().roster().unwrap_or_else(configured),
            voters: self.hosted.group().status().voters.iter().map(|voter| voter.get()).collect(),
            silent: BTreeSet::new(),
        };
        let change = if adds { Change::Add(listed(node)) } else { Change::Remove(node_number(node)) };
        if members.roster.version == version
            && let Ok(after) = members.after(change)
        {
            // It may fail for a good reason; he asks again.
            drop(roster::set(&self.hosted, after).await);
        }
    }

    /// Whom this node takes for the leader.
    pub fn known_leader(&self) -> Option<usize> {
        let leader = self.hosted.group().leadership().borrow().leader?;
        usize::try_from(leader.get()).ok()?.checked_sub(1)
    }

    pub fn state(&self) -> &BrokerState {
        self.hosted.state()
    }

    fn read(&self, request: &Bytes) -> io::Result<(CallContext, GroupRequest)> {
        match frame::read_request(request) {
            Ok((_, context, request)) => Ok((context, request)),
            Err(refused) => {
                self.oracle.violate(format_args!("node {} does not read a request: {refused}", self.node));
                Err(io::ErrorKind::InvalidData.into())
            }
        }
    }

    async fn execute(
        &self,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<GroupResponse, NotExecuted> {
        if context.remaining().is_zero() {
            return Err(NotExecuted::DeadlinePassed);
        }
        let answered = self.oracle.answered();
        let answer = self.executor.execute(self.hosted.name(), context, request).await;
        let has_failed = matches!(&answer, Ok(GroupResponse::Refused(refused)) if refused.code == Code::InternalServerError);
        if has_failed && self.disk.is_dark() {
            // A machine without power reports no read error. The world drops this process at its next step.
            std::future::pending::<()>().await;
        }
        if must_be_current(request) && !matches!(answer, Err(_) | Ok(GroupResponse::Refused(_))) {
            let applied = self.hosted.group().status().applied.map_or(0, |index| index.get() + 1);
            self.oracle.read_served(self.node, applied, answered);
        }
        answer
    }
}

/// Has the group rise to the newest level once so many entries are applied.
async fn raise_feature_level(hosted: Weak<HostedGroup>, behind: u64) {
    while let Some(hosted) = hosted.upgrade() {
        if hosted.state().feature_level() >= FeatureLevel::NEWEST {
            return;
        }
        let applied = hosted.state().last_command().map_or(0, |last| last.index.get());
        if applied >= behind && hosted.leads() {
            // It may fail for a good reason; the next leader does it.
            drop(hosted.raise_feature_level(FeatureLevel::NEWEST).await);
        }
        drop(hosted);
        tokio::time::sleep(LEVEL_LOOK).await;
    }
}

/// Stands in for the import into the directory. Until a topic is stamped, a leader must assume that it has readers in
/// other broker groups, and stores the resend of a deleted message although that was consumed.
async fn stamp_topics(hosted: Weak<HostedGroup>) {
    while let Some(hosted) = hosted.upgrade() {
        let (state, may_stamp) =
            (hosted.state(), hosted.leads() && hosted.state().feature_level() >= features::DIRECTORY);
        let unstamped = state.unstamped_topics(TopicId(0)).filter(|_| may_stamp);
        for topic in unstamped.into_iter().flat_map(|(_, names)| names) {
            let operation = state.last_command().map_or(0, |last| last.index.get());
            let (subject, groups) = (Subject { topic, ..Subject::default() }, vec![hosted.id().get()]);
            let step = OperationStep {
                fence: Fence { operation, step: 1, subject, groups, ..Fence::default() },
                command: None,
            };
            // It may fail for a good reason; the next round repeats it.
            drop(hosted.propose(Command::OperationStep(step).encode(state.now())).await);
        }
        drop(hosted);
        tokio::time::sleep(LEVEL_LOOK).await;
    }
}

/// The records in a node's log, also those that the run has purged although the state refers to them.
struct Kept {
    group: Group,
    oracle: Oracle,
}

impl Records for Kept {
    fn read(&self, at: PhysicalOffset, bytes: u32) -> Result<Bytes, ReadError> {
        let read = self.group.read(at, bytes);
        read.or_else(|error| self.oracle.purged(at, bytes).ok_or(error))
    }
}

/// What the simulated clients ask that must not be answered from an old state. Not the broker's own list of
/// reads, so that a read which is missing there is noticed.
fn must_be_current(request: &GroupRequest) -> bool {
    match request {
        GroupRequest::Offset(OffsetRequest { query, .. }) => !matches!(query, OffsetQuery::Update(_)),
        GroupRequest::ListTopics { .. } | GroupRequest::ShowTopic(_) => true,
        _ => false,
    }
}

/// What the edge of a node knows that has one broker group: it is asked by nobody.
struct NothingKnown(watch::Sender<u64>);

impl Default for NothingKnown {
    fn default() -> Self {
        Self(watch::Sender::new(0))
    }
}

impl Topology for NothingKnown {
    fn cluster(&self) -> Option<Arc<ClusterView>> {
        None
    }

    fn topic(&self, _: &GroupName, _: &TopicName) -> TopicKnowledge {
        TopicKnowledge::Unknown
    }

    fn consumer_group(&self, _: &ConsumerGroupName) -> Option<ConsumerGroupDescription> {
        None
    }

    fn auto_create_topics(&self) -> bool {
        false
    }

    fn default_queues(&self) -> u32 {
        1
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.0.subscribe()
    }
}

/// There are no other broker groups to reach.
struct NoWay;

#[async_trait]
impl Connect for NoWay {
    async fn connect(&self, _: &str) -> io::Result<Box<dyn ByteStream>> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }
}

pub fn settings(node: usize, plan: &Plan) -> Settings {
    Settings {
        auto_create_topics: true,
        default_queues: plan.queues,
        delay_max_ms: DELAY_MS_MAX,
        delay_levels: Default::default(),
        store_host: format!("broker-{node}"),
        transactions: TransactionSettings {
            timeout_ms: FIRST_CHECK_MS,
            connected_timeout_ms: FIRST_CHECK_MS,
            check_interval_ms: NEXT_CHECK_MS,
            checks_max: CHECKS_MAX,
        },
        retention: RetentionSettings {
            disk_free_min_bytes: 0,
            scrub_interval_ms: 2_000,
            retention_ms: 0,
            log_bytes_max: plan.log_bytes_max.unwrap_or(0),
            check_interval_ms: RETENTION_LOOK_MS,
            segment_bytes: plan.segment_bytes,
        },
        log_room_min_bytes: plan.log_room_min_bytes,
        subscription_lapse: SUBSCRIPTION_LAPSE,
        entry_limits: ENTRY_LIMITS,
        auto_creation: ledgermq_broker::execution::AutoCreation::UNLIMITED,
        audit_retention_ms: 0,
        sessions_memory_bytes: ledgermq_common::devices::SESSIONS_BYTES_DEFAULT,
    }
}
