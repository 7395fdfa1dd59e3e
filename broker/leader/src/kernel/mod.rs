//! What every feature needs from its replica: the log and the state, the time, proposals, long polls and records.
//!
//! | Module | Content |
//! |---|---|
//! | [`leadership`] | who leads, when requests are served, and the read barrier |
//! | [`propose`] | proposals; [`shared_entries`] batches them, and [`fence`] marks those of a directory step |
//! | [`levels`], [`disk_room`], [`append_room`], [`reservations`] | what holds back or rejects a proposal |
//! | [`clock`] | the time and the limits that a majority agrees on |
//! | [`long_poll`] | how a request waits; apply wakes it through [`waiters`], [`queue_watchers`] and [`generations`] |
//! | [`records`] | messages from the log and from kept files; [`opened_batches`] is their cache, [`delivered`] their form for consumers |
//! | [`bucket`] | evicted messages: their cache, and how a request waits for a download |
//! | [`blocking`] | where long work runs |
//! | [`settings`], [`errors`], [`figures`] | types that all features share |

mod append_room;
pub(crate) mod blocking;
pub(crate) mod bucket;
mod clock;
pub(crate) mod delivered;
mod disk_room;
pub(crate) mod errors;
pub(crate) mod fence;
pub(crate) mod figures;
mod generations;
pub(crate) mod leadership;
pub(crate) mod levels;
pub(crate) mod long_poll;
mod opened_batches;
pub(crate) mod propose;
pub(crate) mod queue_watchers;
pub(crate) mod records;
pub(crate) mod reservations;
pub(crate) mod settings;
pub(crate) mod shared_entries;
pub(crate) mod waiters;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use ledgermq_common::clock::Clock;
use ledgermq_common::{GroupId, GroupName, NodeId};
use ledgermq_edge::policy::quotas::Quotas;
use ledgermq_edge::request::Leadership;
use ledgermq_raft_store::Group;
use ledgermq_state::BrokerState;
use tokio::sync::watch;

use self::append_room::AppendRoom;
use self::blocking::Blocking;
use self::bucket::Tiering;
use self::bucket::cache::GroupCache;
use self::opened_batches::OpenedBatches;
use self::records::Records;
use self::settings::Settings;
use self::shared_entries::SharedEntries;
use self::waiters::Waiters;
use crate::agreement::Agreement;
use crate::metrics::Metrics;

/// One replica of a broker group. Features read the fields that are visible to them; the others are leader state.
pub(crate) struct Kernel {
    pub(crate) id: GroupId,
    pub(crate) name: GroupName,
    pub(crate) node: NodeId,
    pub(crate) group: Group,
    pub(crate) records: Arc<dyn Records>,
    pub(crate) blocking: Blocking,
    pub(crate) tiering: Option<Arc<Tiering>>,
    pub(crate) object_cache: Option<Arc<GroupCache>>,
    pub(crate) state: Arc<BrokerState>,
    pub(crate) waiters: Arc<Waiters>,
    clock: Arc<dyn Clock>,
    pub(crate) agreement: Option<Arc<Agreement>>,
    pub(crate) settings: Settings,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) metrics: Arc<Metrics>,
    /// Turns true once, when the process begins to leave.
    pub(crate) stopping: watch::Receiver<bool>,
    shared_entries: SharedEntries,
    opened_batches: OpenedBatches,
    append_room: AppendRoom,
    has_noted_log_time: AtomicBool,
    /// The second in which an unreadable message was last logged.
    unreadable_logged_s: AtomicU64,
    raft_leadership: watch::Receiver<ledgermq_raft_store::Leadership>,
    leadership: watch::Receiver<Leadership>,
    /// True while a new group has to settle its feature level, before anything is served.
    begins: watch::Sender<bool>,
    holds_requests: AtomicBool,
    /// Rises with every topic this leader created or deleted.
    topic_changes: watch::Sender<u64>,
}

/// The parts a hosted group is made of.
pub struct Parts {
    pub name: GroupName,
    pub group: Group,
    /// Of the group's log.
    pub records: Arc<dyn Records>,
    pub blocking: Blocking,
    /// Without it, the replica neither evicts messages nor reads evicted ones.
    pub tiering: Option<Arc<Tiering>>,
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

impl Kernel {
    pub(crate) fn id(&self) -> GroupId {
        self.id
    }

    pub(crate) fn name(&self) -> &GroupName {
        &self.name
    }

    pub(crate) fn group(&self) -> &Group {
        &self.group
    }

    pub(crate) fn state(&self) -> &Arc<BrokerState> {
        &self.state
    }
}

impl Kernel {
    /// Also returns the sender that tells the edge who leads.
    pub(crate) fn new(parts: Parts) -> (Arc<Self>, watch::Sender<Leadership>) {
        let raft_leadership = parts.group.leadership();
        // A group that has an identity was created by a release with feature levels.
        let has_identity = parts.group.identity().is_some_and(|identity| identity.id != 0);
        let begins = watch::Sender::new(parts.group.was_blank() || has_identity);
        let (announce, leadership) = watch::channel(leadership::for_edge(*raft_leadership.borrow()));
        let object_cache =
            parts.tiering.as_ref().map(|tiering| GroupCache::new(parts.group.id(), &tiering.cache));
        if let Some(cache) = &object_cache {
            parts.state.attach_object_cache(Arc::<GroupCache>::clone(cache));
        }
        let kernel = Arc::new(Self {
            id: parts.group.id(),
            name: parts.name,
            node: parts.group.node(),
            group: parts.group,
            records: parts.records,
            blocking: parts.blocking,
            tiering: parts.tiering,
            object_cache,
            state: parts.state,
            waiters: parts.waiters,
            clock: parts.clock,
            agreement: parts.agreement,
            settings: parts.settings,
            quotas: parts.quotas,
            metrics: parts.metrics,
            stopping: parts.stopping,
            shared_entries: SharedEntries::default(),
            opened_batches: OpenedBatches::default(),
            append_room: AppendRoom::default(),
            has_noted_log_time: AtomicBool::new(false),
            unreadable_logged_s: AtomicU64::new(0),
            raft_leadership,
            leadership,
            begins,
            holds_requests: AtomicBool::new(false),
            topic_changes: watch::Sender::new(0),
        });
        (kernel, announce)
    }

    pub(crate) fn append_room(&self) -> &AppendRoom {
        &self.append_room
    }

    pub(crate) fn opened_batches(&self) -> &OpenedBatches {
        &self.opened_batches
    }
}
