//! Device sessions on the leader ([`ledgermq_edge::mqtt`], ADR 0076).
//!
//! | Module | Content |
//! |---|---|
//! | `sessions` | connect, subscribe, progress, disconnect |
//! | `publish` | messages and wills, as records |
//! | `nodes` | which nodes are alive, takeover notices, audits |
//! | `streams` | reading streams and retained messages without an entry |
//! | `indexing` | the subject indexes, on every replica |
//! | `bindings` | bindings and the consumer groups of shares |
//! | `backlogs` | retention for sessions, and closed streams |
//! | `admin` | what administrators list and delete |
//! | `upkeep` | nobody's: lost nodes, wills, expiry, unused shares, grown topics |

mod admin;
pub(crate) mod backlogs;
mod bindings;
pub(crate) mod indexing;
mod nodes;
mod publish;
mod sessions;
mod streams;
pub(crate) mod upkeep;

use std::sync::Arc;

use ledgermq_common::features;
use ledgermq_edge::mqtt::below_level;
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::request::{CallContext, Code, GroupResponse, Refused};
use ledgermq_proto::forward::device_reply::Kind as Reply;
use ledgermq_proto::forward::device_request::Kind as Request;
use ledgermq_proto::forward::{DeviceReply, DeviceRequest};
use ledgermq_state::{DeviceSession, Typed};
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock};

use self::indexing::SubjectIndexes;
use self::nodes::Nodes;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::traffic::History;

/// Beyond this, the leases of a lost connection are left to expire.
const ORPHANS_MAX: usize = 100_000;

pub(crate) struct Mqtt {
    kernel: Arc<Kernel>,
    history: Arc<History>,
    devices: Devices,
}

impl Mqtt {
    pub(crate) fn new(kernel: &Arc<Kernel>, history: &Arc<History>) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            history: Arc::clone(history),
            devices: Devices::default(),
        })
    }
}

/// What a leader keeps in memory.
#[derive(Default)]
struct Devices {
    nodes: Nodes,
    indexes: SubjectIndexes,
    /// Shared from choosing the topic of a message until it is stored, and exclusive for a bind or an unbind. A
    /// message would otherwise be stored behind the end of a closed stream, where no subscriber reads it.
    placing: RwLock<()>,
    /// Connections that ended without their node, and may hold leases of shares.
    orphans: Mutex<Vec<Arc<DeviceSession>>>,
    /// Wakes the upkeep.
    has_work: Arc<Notify>,
}

impl Devices {
    fn add_orphans(&self, sessions: impl IntoIterator<Item = Arc<DeviceSession>>) {
        let mut orphans = self.orphans.lock();
        let room = ORPHANS_MAX.saturating_sub(orphans.len());
        let members =
            sessions.into_iter().filter(|it| it.state.subscriptions.iter().any(|it| it.is_shared()));
        orphans.extend(members.take(room));
    }
}

pub(crate) async fn execute(
    mqtt: &Arc<Mqtt>,
    guard: &Guard,
    context: &CallContext,
    request: &DeviceRequest,
) -> Result<GroupResponse, Ended> {
    let unknown = || {
        Refused::new(Code::NotImplemented, "the request about devices is of a kind this node does not know")
    };
    let request = request.kind.as_ref().ok_or_else(unknown)?;
    // A broker group below the level has nothing to do with devices until one of its topics is bound.
    if mqtt.kernel.state.feature_level() < features::DEVICE_SESSIONS
        && !matches!(request, Request::DescribeQueues(_))
    {
        return Err(below_level(&mqtt.kernel.name).into());
    }
    // Connect is boxed, so that a publish does not allocate its room.
    let reply = match request {
        Request::Publish(publish) => return publish::publish(mqtt, guard, context, publish).await,
        Request::Connect(connect) => Box::pin(sessions::connect(mqtt, guard, context, connect)).await,
        Request::Subscribe(subscribe) => sessions::subscribe(&mqtt.kernel, guard, context, subscribe).await,
        Request::Unsubscribe(unsubscribe) => sessions::unsubscribe(&mqtt.kernel, unsubscribe).await,
        Request::Report(report) => sessions::report(&mqtt.kernel, report).await,
        Request::Disconnect(disconnect) => sessions::disconnect(mqtt, disconnect).await,
        Request::Watch(watch) => nodes::watch(mqtt, watch).await,
        Request::Read(read) => streams::read(mqtt, read).await,
        Request::ReadRetained(read) => streams::retained(&mqtt.kernel, read).await,
        Request::ReadBindings(_) => {
            barrier(&mqtt.kernel).await.map(|()| bindings::all(&mqtt.kernel)).map_err(Ended::from)
        }
        Request::Bind(bind) => bindings::bind(mqtt, bind).await,
        Request::Unbind(topic) => bindings::unbind(mqtt, topic).await,
        Request::DescribeQueues(describe) => bindings::describe(&mqtt.kernel, &describe.topics).await,
        Request::OpenShare(share) => bindings::open_share(&mqtt.kernel, share).await,
        Request::CloseShare(share) => bindings::close_share(&mqtt.kernel, share).await,
        Request::KeepForSessions(keep) => backlogs::keep(&mqtt.kernel, keep).await,
        Request::SharesFinished(shares) => backlogs::shares_finished(&mqtt.kernel, shares).await,
        Request::ListSessions(list) => admin::list_sessions(&mqtt.kernel, list).await,
        Request::ShowSession(client_id) => admin::show_session(&mqtt.kernel, client_id).await,
        Request::DeleteSession(client_id) => admin::delete_session(mqtt, client_id).await,
        Request::ListRetained(list) => admin::list_retained(&mqtt.kernel, list).await,
        Request::DeleteRetained(subject) => admin::delete_retained(&mqtt.kernel, subject).await,
    };
    reply.map(response)
}

/// The label of the request in the metrics.
pub(crate) fn name_of(request: &DeviceRequest) -> &'static str {
    match request.kind {
        Some(Request::Connect(_)) => "device_connect",
        Some(Request::Publish(_)) => "device_publish",
        Some(Request::Subscribe(_) | Request::Unsubscribe(_) | Request::OpenShare(_)) => "device_subscribe",
        Some(Request::Report(_)) => "device_progress",
        Some(Request::Disconnect(_)) => "device_disconnect",
        Some(Request::Read(_) | Request::ReadRetained(_)) => "device_read",
        Some(Request::Watch(_)) => "device_watch",
        _ => "device_operation",
    }
}

/// Whether commands may have the fields that [`features::DEVICE_BACKLOGS`] added.
fn keeps_backlogs(kernel: &Kernel) -> bool {
    kernel.state.feature_level() >= features::DEVICE_BACKLOGS
}

fn response(reply: Reply) -> GroupResponse {
    GroupResponse::Device(DeviceReply { kind: Some(reply) })
}

async fn propose<T>(kernel: &Kernel, command: Typed<T>) -> Result<T, Ended> {
    Ok(kernel.propose(command.encode(kernel.now())).await??)
}

fn bad_request(why: impl ToString) -> Refused {
    Refused::new(Code::BadRequest, why.to_string())
}
