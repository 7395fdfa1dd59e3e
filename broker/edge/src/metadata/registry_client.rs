//! A broker's side of registration: each group this node leads is announced to every nameserver, at
//! once when it becomes leader or its topics change, and as a heartbeat.
//!
//! Nameservers are independent: one that hangs or is down delays no other, and serving clients
//! depends on none.
//!
//! The topics are sent as [updates](crate::metadata::route_updates). A nameserver of an older release gets the whole list after
//! every change.
//!
//! A nameserver's port is open to clients, so a broker with an access key proves its identity in a header. A
//! nameserver of an older release ignores it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_peers::Connect;
use ledgermq_proto::registry::registry_client::RegistryClient as RegistryStub;
use ledgermq_proto::registry::{GroupRoute, ListPosition, Member, RegisterRequest, RegisterResponse};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;
use tonic::Request;
use tonic::transport::Channel;
use tracing::{debug, info};

use crate::metadata::route_updates::{self, TopicRoutes};
use crate::policy::users::Guard;
use crate::request::topology::GroupView;
use crate::routing::forward::channel::open_channel;

/// Holds [`Keys::prove`](ledgermq_access::Keys::prove) of the registration's [`signed_fields`].
pub const NODE_PROOF: &str = "x-ledgermq-node-proof";

pub const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(3);
const REGISTER_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// A nameserver has no id, so only a new connection ensures that a name has not led to another one.
const REDIAL_INTERVAL: Duration = Duration::from_secs(30);
const TOPICS_MIN: usize = 32;

/// What the leader of one group tells.
#[derive(Debug, Clone)]
pub struct Announcement {
    pub cluster: String,
    pub group: GroupView,
    pub identity: Option<ledgermq_proto::raft::GroupIdentity>,
    pub leader: ledgermq_common::NodeId,
    pub term: ledgermq_common::Term,
    /// Names and ids of all groups of the cluster.
    pub cluster_groups: BTreeMap<String, u32>,
    pub auto_create_topics: bool,
    pub default_queues: u32,
    /// Rises with every change of `topics` while this process leads.
    pub topics_version: u64,
    pub topics: Arc<dyn TopicRoutes>,
}

/// Announces while it lives.
pub struct RegistryClient {
    stop: CancellationToken,
}

impl RegistryClient {
    /// `announcement` is `None` while this node does not lead the group. Start one per group.
    pub fn start(
        nameservers: &[String],
        announcement: watch::Receiver<Option<Announcement>>,
        connect: Arc<dyn Connect>,
        guard: &Arc<Guard>,
    ) -> Self {
        let stop = CancellationToken::new();
        for nameserver in nameservers {
            let announcer = Announcer {
                nameserver: nameserver.clone(),
                connect: connect.clone(),
                guard: Arc::clone(guard),
                channel: None,
                dialled_at: Instant::now(),
                topics_max: route_updates::TOPICS_MAX,
                list: RemoteList::Unknown,
            };
            let (announcement, stop) = (announcement.clone(), stop.clone());
            tokio::spawn(async move {
                tokio::select! {
                    () = announcer.run(announcement) => {}
                    () = stop.cancelled() => {}
                }
            });
        }
        Self { stop }
    }
}

impl Drop for RegistryClient {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

struct Announcer {
    nameserver: String,
    connect: Arc<dyn Connect>,
    /// Has the keys that sign the registrations.
    guard: Arc<Guard>,
    channel: Option<RegistryStub<Channel>>,
    dialled_at: Instant,
    /// Of one update. Each update that times out halves it, so that a slow link makes progress.
    topics_max: usize,
    list: RemoteList,
}

/// The nameserver's list of topics, according to its last response.
enum RemoteList {
    Unknown,
    At(Option<ListPosition>),
    /// The nameserver takes only whole lists, and has that of this term and version.
    Whole(Option<(u64, u64)>),
}

impl Announcer {
    async fn run(mut self, mut announcement: watch::Receiver<Option<Announcement>>) {
        let mut reachable = true;
        loop {
            let told = announcement.borrow_and_update().clone();
            let pause = match &told {
                // Nothing to tell until this node leads.
                None => {
                    self.list = RemoteList::Unknown;
                    None
                }
                Some(told) => match self.register(told).await {
                    Ok(again_at_once) => {
                        if !reachable {
                            info!(nameserver = self.nameserver, "nameserver is reachable again");
                        }
                        reachable = true;
                        Some(if again_at_once { Duration::ZERO } else { HEARTBEAT_INTERVAL })
                    }
                    Err(reason) => {
                        if reachable {
                            info!(
                                nameserver = self.nameserver,
                                reason, "nameserver is not reachable, or rejects the registration"
                            );
                        }
                        reachable = false;
                        self.channel = None;
                        self.list = RemoteList::Unknown;
                        Some(RETRY_PAUSE)
                    }
                },
            };
            let pause = async {
                match pause {
                    Some(pause) => sleep(pause).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                changed = announcement.changed() => if changed.is_err() { return },
                () = pause => {}
            }
        }
    }

    /// Returns whether the nameserver needs another request at once.
    async fn register(&mut self, told: &Announcement) -> Result<bool, String> {
        let version = (told.term.get(), told.topics_version);
        let (mut request, mut has_more) = (request(told), false);
        match &self.list {
            RemoteList::At(position) => {
                let (update, is_last) =
                    route_updates::next(told.topics.as_ref(), position.as_ref(), self.topics_max);
                (request.update, has_more) = (Some(update), !is_last);
            }
            RemoteList::Whole(held) if *held != Some(version) => {
                let topics = Arc::clone(&told.topics);
                let whole = tokio::task::spawn_blocking(move || route_updates::whole(topics.as_ref()));
                request.topics = Some(whole.await.map_err(|error| error.to_string())?);
            }
            RemoteList::Whole(_) | RemoteList::Unknown => {}
        }
        let with_topics = request.topics.is_some();
        let sent_position = request.update.as_ref().map(|update| update.to.clone());
        let mut request = Request::new(request);
        let proof = self.guard.keys().prove(&signed_fields(request.get_ref()));
        if let Some(proof) = proof.and_then(|proof| proof.parse().ok()) {
            request.metadata_mut().insert(NODE_PROOF, proof);
        }
        self.channel.take_if(|_| self.dialled_at.elapsed() >= REDIAL_INTERVAL);
        let response: RegisterResponse = timeout(REGISTER_TIMEOUT, async {
            let client = match &mut self.channel {
                Some(client) => client,
                none => {
                    let channel = open_channel(self.connect.clone(), &self.nameserver)
                        .await
                        .map_err(|error| error.to_string())?;
                    self.dialled_at = Instant::now();
                    none.insert(RegistryStub::new(channel).max_encoding_message_size(REGISTER_BYTES_MAX))
                }
            };
            client
                .register(request)
                .await
                .map(tonic::Response::into_inner)
                .map_err(|status| status.to_string())
        })
        .await
        .map_err(|_| {
            if sent_position.is_some() {
                self.topics_max = TOPICS_MIN.max(self.topics_max / 2);
            }
            format!("no response within {} ms", REGISTER_TIMEOUT.as_millis())
        })??;
        if !response.accepted {
            debug!(nameserver = self.nameserver, newer = response.term, "a newer leader is registered");
        }
        let Some(list) = response.list else {
            // The version of an unknown list may be that of an earlier process of this leader.
            let is_held =
                !response.topics_wanted && (with_topics || matches!(self.list, RemoteList::Whole(Some(_))));
            self.list = RemoteList::Whole(is_held.then_some(version));
            return Ok(response.accepted && !is_held && !with_topics);
        };
        let is_current = !has_more && sent_position.as_ref() == Some(&list.position);
        if is_current {
            self.topics_max = route_updates::TOPICS_MAX;
        }
        self.list = RemoteList::At(list.position);
        Ok(response.accepted && !is_current)
    }
}

/// For whole lists. A topic takes 40 bytes and its name: enough for several hundred thousand of them.
pub const REGISTER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The bytes that a proof covers: the cluster, the group with its leader and term, and every address. The fields
/// are listed rather than encoded as protobuf, so that a field added by a later release does not break the proof.
pub fn signed_fields(request: &RegisterRequest) -> Vec<u8> {
    let mut signed = b"ledgermq registration 1".to_vec();
    let mut put = |field: &[u8]| {
        signed.extend((field.len() as u64).to_le_bytes());
        signed.extend(field);
    };
    put(request.cluster.as_bytes());
    put(&request.topics_version.to_le_bytes());
    put(&(request.cluster_groups.len() as u64).to_le_bytes());
    request.cluster_groups.iter().for_each(|name| put(name.as_bytes()));
    if let Some(group) = &request.group {
        put(group.name.as_bytes());
        [u64::from(group.id), group.leader, group.term].iter().for_each(|number| put(&number.to_le_bytes()));
        for member in &group.members {
            put(&member.node.to_le_bytes());
            let addresses = [&member.peer_address, &member.client_address, &member.group_address];
            addresses.iter().for_each(|address| put(address.as_bytes()));
        }
    }
    signed
}

fn request(told: &Announcement) -> RegisterRequest {
    RegisterRequest {
        cluster: told.cluster.clone(),
        group: Some(GroupRoute {
            id: told.group.id.get(),
            name: told.group.name.as_str().to_owned(),
            members: told
                .group
                .members
                .iter()
                .map(|member| Member {
                    node: member.node.get(),
                    peer_address: member.peer_address.clone(),
                    client_address: member.client_address.clone(),
                    group_address: member.group_address.clone(),
                })
                .collect(),
            leader: told.leader.get(),
            term: told.term.get(),
            identity: told.identity,
        }),
        cluster_groups: told.cluster_groups.keys().cloned().collect(),
        group_ids: told.cluster_groups.clone(),
        auto_create_topics: told.auto_create_topics,
        default_queues: told.default_queues,
        topics_version: told.topics_version,
        topics: None,
        update: None,
    }
}
