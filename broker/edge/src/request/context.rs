//! Who calls and how long they wait.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_access::{Identity, Principal};
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_common::limits::DEADLINE_MARGIN_MS;
use ledgermq_proto::admin::OperationFence;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// A client id is `host@pid@index@random`; the limit keeps what is remembered per client small.
pub const CLIENT_ID_BYTES_MAX: usize = 512;
/// Deadlines further away count as this far: the longest call is a long poll.
pub const DEADLINE_MS_MAX: u64 = 120_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CallContext {
    pub client_id: String,
    /// The label of the front that took the request; empty in internal and forwarded requests.
    pub protocol: &'static str,
    pub language: ClientLanguage,
    pub version: String,
    pub namespace: String,
    /// The front that takes the request checks them; they are not forwarded.
    pub names: ledgermq_common::NameRules,
    /// When the client stops waiting.
    pub deadline: Instant,
    /// The request named its deadline.
    pub deadline_given: bool,
    pub peer: Option<SocketAddr>,
    /// The client's connection, where it ends at this node.
    pub connection: Option<Connection>,
    /// A node's own request.
    pub internal: bool,
    /// `None`: nobody, or nobody was asked.
    pub asker: Option<Asker>,
    /// Only nodes set it.
    pub condition: Option<Arc<Condition>>,
    /// The broker group of a send was chosen knowing that its id is delegated to a run (ADR 0101). Only nodes set it.
    pub knows_runs: bool,
    /// A quota has delayed the send on this node, and it must enter the log ahead of the next one. It is not forwarded.
    pub is_paced: bool,
}

/// What must still hold when the leader executes a request (ADR 0083).
#[derive(Debug, Clone, PartialEq)]
pub enum Condition {
    /// No later step of a directory operation has been applied.
    Step(OperationFence),
    /// These topics still have the [epoch](super::TopicDescription::epoch) by which the send was placed.
    Epochs(BTreeMap<String, u64>),
}

impl Eq for Condition {}

/// Whose request it is, as the node that took it found out.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Asker {
    /// A local user, or an external principal with its prefix.
    pub user: Arc<str>,
    /// Log index of the change of users by which it was let in.
    pub users_at: u64,
    /// The groups in its token.
    pub groups: Option<Arc<[String]>>,
    /// When its token expires, in Unix seconds. Only the node that took the request knows and enforces it.
    pub expires_s: Option<u64>,
    /// Likewise, the fingerprint of the issuer's key that has signed its token.
    pub signed_by: Option<u64>,
}

/// The clock by which tokens expire. It is the system's, like that of their issuers.
pub fn now_s() -> u64 {
    SystemClock.now().get() / 1_000
}

impl Asker {
    pub fn new(user: Arc<str>, users_at: u64) -> Self {
        Self { user, users_at, groups: None, expires_s: None, signed_by: None }
    }

    pub(crate) fn of_token(Identity { name, groups, expires_s, signed_by }: Identity, users_at: u64) -> Self {
        Self { user: name, users_at, groups: Some(groups), expires_s: Some(expires_s), signed_by }
    }

    pub fn principal(&self) -> Principal<'_> {
        Principal { name: &self.user, groups: self.groups.as_deref().unwrap_or_default() }
    }

    /// The time until its token expires.
    pub fn lifetime(&self) -> Option<Duration> {
        Some(Duration::from_millis(
            self.expires_s?.saturating_mul(1_000).saturating_sub(SystemClock.now().get()),
        ))
    }

    pub fn has_expired(&self) -> bool {
        self.lifetime().is_some_and(|left| left.is_zero())
    }
}

/// Says when a client's connection has ended. Who called does not depend on it.
#[derive(Debug, Clone)]
pub struct Connection {
    pub ended: CancellationToken,
    /// The name in the client's certificate.
    pub certificate: Option<Arc<str>>,
}

impl Connection {
    pub(crate) fn ends(&self) -> impl Future<Output = ()> + Send + 'static {
        self.ended.clone().cancelled_owned()
    }
}

impl PartialEq for Connection {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Connection {}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ClientLanguage {
    Java,
    Go,
    Python,
    /// Node.js; it calls itself HTTP.
    Node,
    DotNet,
    Cpp,
    Rust,
    Other,
}

impl ClientLanguage {
    pub fn parse(header: &str) -> Self {
        match header {
            "JAVA" => Self::Java,
            "GO" => Self::Go,
            "PYTHON" => Self::Python,
            "HTTP" | "NODE_JS" => Self::Node,
            "DOTNET" => Self::DotNet,
            "CPP" => Self::Cpp,
            "RUST" => Self::Rust,
            _ => Self::Other,
        }
    }

    pub fn as_header(self) -> &'static str {
        match self {
            Self::Java => "JAVA",
            Self::Go => "GO",
            Self::Python => "PYTHON",
            Self::Node => "HTTP",
            Self::DotNet => "DOTNET",
            Self::Cpp => "CPP",
            Self::Rust => "RUST",
            Self::Other => "OTHER",
        }
    }
}

impl CallContext {
    /// The context of a node's own request.
    pub fn internal(timeout: Duration) -> Self {
        Self {
            client_id: String::new(),
            protocol: "",
            language: ClientLanguage::Other,
            version: String::new(),
            namespace: String::new(),
            deadline: Instant::now() + timeout,
            deadline_given: true,
            peer: None,
            connection: None,
            internal: true,
            asker: None,
            condition: None,
            knows_runs: false,
            is_paced: false,
            names: ledgermq_common::NameRules::RocketMq,
        }
    }

    /// The user, which is empty for an anonymous client, and the client's address.
    pub fn origin(&self) -> (&str, Option<std::net::IpAddr>) {
        (self.asker.as_ref().map_or("", |asker| &asker.user), self.peer.map(|peer| peer.ip()))
    }

    /// For what a node does itself to carry out a request that was let in.
    pub fn by_this_node(&self) -> Self {
        Self { internal: true, ..self.clone() }
    }

    pub fn on_condition(&self, condition: Condition) -> Self {
        Self { condition: Some(Arc::new(condition)), ..self.clone() }
    }

    pub(crate) fn knowing_runs(&self) -> Self {
        Self { knows_runs: true, ..self.clone() }
    }

    pub fn fence(&self) -> Option<&OperationFence> {
        if let Condition::Step(fence) = self.condition.as_deref()? { Some(fence) } else { None }
    }

    pub fn epochs(&self) -> Option<&BTreeMap<String, u64>> {
        if let Condition::Epochs(epochs) = self.condition.as_deref()? { Some(epochs) } else { None }
    }

    pub fn remaining(&self) -> Duration {
        self.deadline.saturating_duration_since(Instant::now())
    }
}

/// The latest moment for an answer that must still reach the client.
pub fn answer_by(context: &CallContext) -> Instant {
    let margin = Duration::from_millis(DEADLINE_MARGIN_MS);
    context.deadline.checked_sub(margin).unwrap_or(context.deadline)
}
