//! What a handler knows about its request and its client.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

use ledgermq_admin::AdminService;
use ledgermq_edge::Edge;
use ledgermq_edge::kafka::permissions;
use ledgermq_edge::policy::response_budget::{Charge, ResponseBudget};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{CallContext, Code, DEADLINE_MS_MAX, Refused};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Front;
use crate::produce::Signature;
use crate::redirect::Redirects;
use crate::transactions::{AddedPartitions, LastTransaction};

/// A request is held through an election even if it names a shorter timeout, as many do that do not mean it.
const TIMEOUT_MS_MIN: u64 = 5_000;

pub(crate) struct Call {
    pub front: Front,
    /// Its deadline is [`REQUEST_TIME`](crate::limits::REQUEST_TIME) after the request's turn came.
    pub context: CallContext,
    pub version: i16,
    pub correlation_id: i32,
    pub connection: Arc<ConnectionState>,
    /// Parts of the response budget, which are released when the response is written.
    pub charges: Mutex<Vec<Charge>>,
}

/// What handlers keep between the requests of one connection.
pub(crate) struct ConnectionState {
    pub budget: ResponseBudget,
    pub redirects: Redirects,
    pub last_transaction: LastTransaction,
    pub added_partitions: AddedPartitions,
    pub signature: Signature,
    /// The commits from outside their groups.
    pub outside_commits: AtomicU32,
}

impl ConnectionState {
    pub fn new(edge: &Edge) -> Self {
        Self {
            budget: edge.consumer().response_budget(),
            redirects: Redirects::default(),
            last_transaction: LastTransaction::default(),
            added_partitions: AddedPartitions::default(),
            signature: Signature::default(),
            outside_commits: AtomicU32::new(0),
        }
    }
}

impl Call {
    pub fn edge(&self) -> &Edge {
        self.front.edge()
    }

    pub fn admin(&self) -> &AdminService {
        &self.front.shared.admin
    }

    pub fn context_within(&self, timeout: Duration) -> CallContext {
        CallContext { deadline: Instant::now() + timeout, ..self.context.clone() }
    }

    /// For a request that names its timeout.
    pub fn context_for(&self, timeout_ms: i32) -> CallContext {
        let timeout_ms = u64::try_from(timeout_ms).unwrap_or(0).clamp(TIMEOUT_MS_MIN, DEADLINE_MS_MAX);
        self.context_within(Duration::from_millis(timeout_ms))
    }

    /// Authorizes an operation. A rejection is counted and logged.
    pub fn may(&self, intent: Intent<'_>) -> bool {
        self.lists(intent) || self.authorize(&self.context, intent).is_ok()
    }

    /// Clients give up after an authorization error. So if this node's copy of the users has become stale during the
    /// request, that copy still decides; the next request closes the connection.
    pub fn authorize(&self, context: &CallContext, intent: Intent<'_>) -> Result<(), Refused> {
        match self.edge().guard().authorize(context, [intent]) {
            Err(refused) if refused.code == Code::HaNotAvailable => Ok(()),
            authorized => authorized,
        }
    }

    /// Like [`Self::may`], but neither counts nor logs: for lists, which leave out what is forbidden.
    pub fn sees(&self, intent: Intent<'_>) -> bool {
        self.admin().may(&self.context, intent) || self.lists(intent)
    }

    /// The context for the steps of an operation that [`Self::may`] has allowed.
    pub fn context_to(&self, intent: Intent<'_>) -> CallContext {
        let is_only_listed = !self.admin().may(&self.context, intent) && self.lists(intent);
        if is_only_listed { self.context.by_this_node() } else { self.context.clone() }
    }

    fn lists(&self, intent: Intent<'_>) -> bool {
        permissions::lists(self.edge().guard(), &self.context, intent)
    }
}
