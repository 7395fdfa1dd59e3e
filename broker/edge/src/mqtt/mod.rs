//! MQTT sessions, which stored formats call device sessions ([`ledgermq_common::devices`], ADR 0076).
//!
//! ```text
//! connection ─► Link ─► leader of the home ─► log: connect, publish, subscribe, disconnect
//!                 └► reports: one entry for the progress of all sessions of this node
//! the front's readers ─► Devices::read ─► leader of the stream's broker group, without an entry
//! ```
//!
//! | Module | Content |
//! |---|---|
//! | `link`, `publish` | the requests of one connection |
//! | `watch` | the long poll that keeps this node's connections alive, and tells it which to close |
//! | `reports` | batching of progress |
//! | `reads` | streams and retained messages |
//! | `shares` | shared subscriptions, which are consumer groups with leases |
//! | `bindings` | binding a topic, for the administrator and the leader |
//! | [`wire`] | the protobuf form of the plain types |

mod bindings;
mod link;
mod publish;
mod reads;
mod reports;
mod shares;
mod watch;
pub mod wire;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use ledgermq_access::Credential;
use ledgermq_common::devices::{Bindings, CLIENT_ID_BYTES_MAX, Owner, SessionState, Will};
use ledgermq_common::names::excerpt;
use ledgermq_common::subjects::DEFAULT_TOPIC;
use ledgermq_common::{GroupName, NodeId, features};
use ledgermq_proto::forward::device_reply::Kind as Reply;
use ledgermq_proto::forward::device_request::{self as request, Kind as Request};
use ledgermq_proto::forward::{DeviceReply, DeviceRequest};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};

use self::link::Open;
pub use self::link::{Disconnect, Link};
pub use self::publish::{Publish, Rejection, check_message};
pub use self::reads::{Read, RetainedPage, StreamMessage, StreamPage, decompressed, device_message};
use self::reports::Reports;
pub use self::shares::{Receipt, SharedMessage, lease_holder};
use crate::consume::Consumer;
use crate::metadata::Metadata;
use crate::policy::quotas::Quotas;
use crate::policy::users::{Guard, Intent};
use crate::produce::Producer;
use crate::request::{CallContext, CallFailed, Code, GroupRequest, GroupResponse, Refused, wrong_response};
use crate::routing::Router;
use crate::sessions::Clients;

/// For one request, including elections.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Between two attempts of a request that found the leader overloaded.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(50);
/// The clients of a dead node arrive at once, and must leave the leader time for everybody else.
const CONNECTS_MAX: usize = 512;
/// Reads for single sessions. Each can hold a page in memory.
const SESSION_READS_MAX: usize = 32;

/// The requests that need no connection of a device.
#[derive(Clone)]
pub struct Mqtt {
    router: Router,
    metadata: Metadata,
    clients: Clients,
    producer: Producer,
    consumer: Consumer,
}

impl Mqtt {
    pub(crate) fn new(
        router: Router,
        metadata: Metadata,
        clients: Clients,
        producer: Producer,
        consumer: Consumer,
    ) -> Self {
        Self { router, metadata, clients, producer, consumer }
    }

    /// Sends a request about devices to the leader of a broker group, and waits while that is overloaded.
    pub async fn call_devices(
        &self,
        group: &GroupName,
        context: &CallContext,
        kind: Request,
    ) -> Result<Reply, Refused> {
        self.retry_device_call(group, context, &GroupRequest::Device(DeviceRequest { kind: Some(kind) }), &[])
            .await
    }

    async fn retry_device_call(
        &self,
        group: &GroupName,
        context: &CallContext,
        request: &GroupRequest,
        admitted: &[&crate::policy::admission::Admitted],
    ) -> Result<Reply, Refused> {
        loop {
            return match self.router.call_admitted(group, context, request, admitted).await {
                Ok(GroupResponse::Device(DeviceReply { kind: Some(reply) })) => Ok(reply),
                Ok(GroupResponse::Refused(Refused { code: Code::NotImplemented, .. })) => {
                    Err(below_level(group))
                }
                Ok(GroupResponse::Refused(refused)) => Err(refused),
                Ok(_) => Err(wrong_response(group)),
                Err(CallFailed::Overloaded { .. }) if context.remaining() > 20 * OVERLOAD_PAUSE => {
                    tokio::time::sleep(OVERLOAD_PAUSE).await;
                    continue;
                }
                Err(failed) => Err(failed.into()),
            };
        }
    }
}

/// The device sessions of one broker. Cheap to clone.
#[derive(Clone)]
pub struct Devices(Arc<Shared>);

struct Shared {
    mqtt: Mqtt,
    owner: Owner,
    quotas: Arc<Quotas>,
    bindings: tokio::sync::watch::Sender<Arc<Bindings>>,
    /// Held while the bindings are read from the home, or the default topic is bound.
    binding: tokio::sync::Mutex<()>,
    connections: Mutex<Connections>,
    connects: Semaphore,
    session_reads: Semaphore,
    reports: Reports,
    undeliverable: AtomicU64,
}

#[derive(Default)]
struct Connections {
    last_number: u64,
    connecting: BTreeSet<u64>,
    by_epoch: BTreeMap<u64, Arc<Open>>,
}

/// What a client says about itself. It has no `Debug`, because of the password.
#[derive(Clone, Copy)]
pub struct Client<'a> {
    pub protocol: &'static str,
    pub version: &'a str,
    pub client_id: &'a str,
    pub peer: SocketAddr,
    pub user: Option<&'a str>,
    pub password: &'a [u8],
    /// The name in its certificate.
    pub certificate: Option<&'a str>,
    /// The user of a client that names none; may be empty.
    pub anonymous_user: &'a str,
}

#[derive(Debug, Clone, Default)]
pub struct Connect {
    pub clean_start: bool,
    /// How long the session outlives the connection.
    pub expiry_s: u32,
    pub will: Option<Will>,
}

pub struct Connected {
    pub link: Link,
    pub is_resumed: bool,
    pub state: SessionState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    #[error("another connection has taken over the session")]
    TakenOver,
    #[error("an administrator has deleted the session")]
    Deleted,
    #[error("the user was disabled or deleted, or has a new password")]
    Unauthorized,
    #[error("this node cannot reach the leader of the broker group that stores the sessions")]
    HomeUnreachable,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeviceError {
    #[error("{0}")]
    Closed(CloseReason),
    #[error("{0}")]
    Rejected(Refused),
    /// The request may have been executed.
    #[error("{0}")]
    Unavailable(Refused),
}

impl From<Refused> for DeviceError {
    fn from(refused: Refused) -> Self {
        match refused.code {
            Code::HaNotAvailable | Code::ProxyTimeout | Code::InternalServerError => {
                Self::Unavailable(refused)
            }
            _ => Self::Rejected(refused),
        }
    }
}

/// The rejection of a request about devices by a broker group that is not ready for it.
pub fn below_level(group: &GroupName) -> Refused {
    let why = format!(
        "device sessions need feature level {} in broker group {group}; once all its nodes run this release, raise the \
         level with `ledgermq admin cluster upgrade`",
        features::DEVICE_SESSIONS
    );
    Refused::new(Code::PreconditionFailed, why)
}

/// A device should try another node if this one merely cannot tell whether its credential is valid.
fn reason_of_revocation(guard: &Guard) -> CloseReason {
    if guard.refuses_as_stale() { CloseReason::HomeUnreachable } else { CloseReason::Unauthorized }
}

fn wrong_reply() -> Refused {
    Refused::new(Code::InternalServerError, "the leader returned the reply to another request about devices")
}

impl Devices {
    /// Starts the tasks that serve all connections of this node. They end when the edge stops.
    pub fn start(mqtt: Mqtt, node: NodeId, quotas: Arc<Quotas>) -> Self {
        let stopping = mqtt.router.stopping().clone();
        let devices = Self(Arc::new(Shared {
            mqtt,
            owner: Owner { node: node.get(), run: rand::random() },
            quotas,
            bindings: tokio::sync::watch::Sender::default(),
            binding: tokio::sync::Mutex::default(),
            connections: Mutex::default(),
            connects: Semaphore::new(CONNECTS_MAX),
            session_reads: Semaphore::new(SESSION_READS_MAX),
            reports: Reports::default(),
            undeliverable: AtomicU64::new(0),
        }));
        tokio::spawn(stopping.clone().run_until_cancelled_owned(devices.clone().watch_home()));
        tokio::spawn(stopping.clone().run_until_cancelled_owned(devices.clone().watch_users()));
        tokio::spawn(stopping.run_until_cancelled_owned(devices.clone().send_reports()));
        devices
    }

    pub fn router(&self) -> &Router {
        &self.0.mqtt.router
    }

    pub fn clients(&self) -> &Clients {
        &self.0.mqtt.clients
    }

    fn mqtt(&self) -> &Mqtt {
        &self.0.mqtt
    }

    /// At least as new as those by which the last connection was accepted, or the last subscription made.
    pub fn bindings(&self) -> tokio::sync::watch::Receiver<Arc<Bindings>> {
        self.0.bindings.subscribe()
    }

    /// Checks the credential, and returns the context for [`Self::connect`].
    pub async fn authenticate(&self, client: Client<'_>) -> Result<CallContext, Refused> {
        let mut context = CallContext {
            client_id: client.client_id.to_owned(),
            protocol: client.protocol,
            version: client.version.to_owned(),
            peer: Some(client.peer),
            internal: false,
            ..CallContext::internal(CALL_TIMEOUT)
        };
        let (guard, user) = (self.router().guard(), client.user.filter(|user| !user.is_empty()));
        // A device with a certificate often sends a user name, but no password.
        let credential = match guard.password_or_token(user.unwrap_or_default(), client.password) {
            _ if client.password.is_empty() && client.certificate.is_some() => {
                client.certificate.map(Credential::Certificate)
            }
            Credential::Password(_) if user.is_none() && client.certificate.is_none() => None,
            credential => Some(credential),
        };
        if credential.is_none() && !client.anonymous_user.is_empty() && guard.is_on() {
            if !guard.lets_everybody_in() {
                guard.has_heard(0, context.deadline).await;
            }
            context.asker = Some(guard.assume(client.anonymous_user));
            guard.authorize(&context, [])?;
        } else {
            context.asker =
                guard.authenticate(Ok(credential), Some(client.peer.ip()), context.deadline).await?;
        }
        Ok(context)
    }

    /// Starts or resumes the session of the context's client id. It returns when that is durable, the connection before
    /// is fenced, and that connection's will is published or cancelled.
    pub async fn connect(
        &self,
        mut context: CallContext,
        connect: Connect,
    ) -> Result<Connected, DeviceError> {
        context.deadline = Instant::now() + CALL_TIMEOUT;
        check_client_id(&context.client_id)?;
        let Connect { clean_start, expiry_s, mut will } = connect;
        let permit = timeout_at(context.deadline, self.0.connects.acquire()).await;
        let _permit = permit
            .map_err(|_| Refused::new(Code::HaNotAvailable, "too many clients are connecting; retry"))?;
        self.bind_default_topic().await?;
        if let Some(Will { message, .. }) = &mut will {
            message.publisher.clone_from(&context.client_id);
            check_message(message)?;
            let bindings = self.known_bindings();
            let intent = Intent::Produce(bindings.topic_of(&message.subject));
            self.router().guard().authorize_subject(&context, intent, &message.subject)?;
        }
        let connecting = Connecting::begin(self);
        let request = request::Connect {
            owner: Some(wire::write_owner(self.0.owner)),
            number: connecting.number,
            clean_start,
            expiry_s,
            will_delay_s: will.as_ref().map_or(0, |will| will.delay_s),
            will: will.map(|will| wire::write_message(will.message)),
        };
        let connected = match self.call_home(&context, Request::Connect(request)).await? {
            Reply::Connected(connected) => connected,
            Reply::Fenced(_) => return Err(DeviceError::Closed(CloseReason::TakenOver)),
            _ => return Err(wrong_reply().into()),
        };
        let link = Link::open(self, context, connected.epoch);
        drop(connecting);
        // The users may have changed before the connection was listed.
        link.check_credential()?;
        self.load_bindings(connected.bindings_version).await?;
        let state = SessionState {
            subscriptions: connected.subscriptions.into_iter().map(wire::read_subscription).collect(),
            progress: wire::read_progress(connected.progress.unwrap_or_default()),
            held_ids: connected.held_ids.into_iter().map(wire::packet_id).collect(),
        };
        Ok(Connected { link, is_resumed: connected.is_resumed, state })
    }

    fn known_bindings(&self) -> Arc<Bindings> {
        Arc::clone(&self.0.bindings.borrow())
    }

    fn learn_bindings(&self, bindings: Bindings) {
        self.0.bindings.send_if_modified(|known| {
            let is_newer = bindings.version > known.version;
            if is_newer {
                *known = Arc::new(bindings);
            }
            is_newer
        });
    }

    /// Reads the bindings from the home, unless this version is known.
    async fn load_bindings(&self, version: u64) -> Result<(), Refused> {
        if self.known_bindings().version < version {
            let _one = self.0.binding.lock().await;
            if self.known_bindings().version < version {
                self.learn_bindings(self.mqtt().device_bindings(&CallContext::internal(CALL_TIMEOUT)).await?);
            }
        }
        Ok(())
    }

    /// Before a message is skipped for its topic or offset: it may have been stored by newer bindings than this node has.
    async fn current_bindings(&self) -> Result<Arc<Bindings>, Refused> {
        self.learn_bindings(self.mqtt().device_bindings(&CallContext::internal(CALL_TIMEOUT)).await?);
        Ok(self.known_bindings())
    }

    /// The first connection of a cluster creates the default topic.
    async fn bind_default_topic(&self) -> Result<(), Refused> {
        let is_bound =
            || self.known_bindings().topics.get(DEFAULT_TOPIC).is_some_and(|of| of.home_topic().is_some());
        if is_bound() {
            return Ok(());
        }
        let context = CallContext::internal(CALL_TIMEOUT);
        let one = timeout_at(context.deadline, self.0.binding.lock()).await;
        let _one = one.map_err(|_| CallFailed::DeadlinePassed)?;
        if !is_bound() {
            self.learn_bindings(self.mqtt().device_bindings(&context).await?);
        }
        if !is_bound() {
            self.learn_bindings(self.mqtt().bind_default_topic(&context).await?);
        }
        Ok(())
    }

    async fn call_home(&self, context: &CallContext, request: Request) -> Result<Reply, Refused> {
        self.mqtt().call_devices(&self.router().home_group(context).await?, context, request).await
    }

    fn close(&self, epochs: &[u64], reason: CloseReason) {
        let connections = self.0.connections.lock();
        for open in epochs.iter().filter_map(|epoch| connections.by_epoch.get(epoch)) {
            open.close(reason);
        }
    }
}

/// A connection that has a number and no epoch yet. The leader does not take it for lost meanwhile.
struct Connecting<'a> {
    devices: &'a Devices,
    number: u64,
}

impl<'a> Connecting<'a> {
    fn begin(devices: &'a Devices) -> Self {
        let mut connections = devices.0.connections.lock();
        connections.last_number += 1;
        let number = connections.last_number;
        connections.connecting.insert(number);
        Self { devices, number }
    }
}

impl Drop for Connecting<'_> {
    fn drop(&mut self) {
        self.devices.0.connections.lock().connecting.remove(&self.number);
    }
}

pub fn check_client_id(client_id: &str) -> Result<(), Refused> {
    if (1..=CLIENT_ID_BYTES_MAX).contains(&client_id.len()) && !client_id.contains(char::is_control) {
        return Ok(());
    }
    let (client_id, limit) = (excerpt(client_id), CLIENT_ID_BYTES_MAX);
    let why = format!("client id \"{client_id}\" must have 1 to {limit} bytes and no control character");
    Err(Refused::new(Code::BadRequest, why))
}
