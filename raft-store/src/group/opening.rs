//! Opening a group: store, recovery, openraft, membership, tasks, in this order.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use ledgermq_common::Newer;
use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::bootstrap::Bootstrap;
use super::config::{Environment, GroupConfig, StartOptions, Timings};
use super::errors::OpenGroupError;
use super::heartbeats::Heartbeats;
use super::joining::{self, Admission, Joining, Peers};
use super::proposals::{Proposals, hand_over};
use super::recovery::{interrupted_installation, recover, restore};
use super::room::{RoomLimit, RoomWatch};
use super::schedule::Schedule;
use super::scrub::{self, Scrub};
use super::scrub_snapshots::SnapshotScrub;
use super::stalled_disk::{DiskPatience, StalledDisk};
use super::watching::{forward_flushed, publish_fault, publish_leadership};
use super::{Inner, Leadership};
use crate::defects::{self, Defect};
use crate::io::Disk;
use crate::machine::StateMachine;
use crate::offload::Offload;
use crate::raft::contact::Contact;
use crate::raft::election::ElectionTimer;
use crate::raft::history::History;
use crate::raft::history::markers::{CONTESTED, Markers};
use crate::raft::links::Links;
use crate::raft::log_storage::{LogStorage, PurgePermit};
use crate::raft::membership::MembershipFile;
use crate::raft::network::{Network, Served};
use crate::raft::pace::Pace;
use crate::raft::predecessor::PREDECESSOR;
use crate::raft::server::{GroupPort, Raft};
use crate::raft::state_machine::{Applier, ApplyProgress};
use crate::raft::suspicion::Suspicion;
use crate::raft::vocabulary::{Node, Runtime};
use crate::raft::wire::{Address, cluster_hash};
use crate::room::PeerRooms;
use crate::snapshot::SnapshotCatalog;
use crate::store::{Identity, LogStore, ReplicaId, StoreConfig};

/// Entries in one append message; the byte limit is in `raft/log_storage`.
const APPEND_ENTRIES_MAX: u64 = 4_096;
pub(super) const SNAPSHOTS_DIRECTORY: &str = "snapshots";

/// Tasks that end with the group.
#[derive(Default)]
pub(super) struct Tasks(Vec<JoinHandle<()>>);

impl Tasks {
    fn spawn(&mut self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.push(tokio::spawn(task));
    }

    fn spawn_on(&mut self, runtime: &Handle, task: impl Future<Output = ()> + Send + 'static) {
        self.0.push(runtime.spawn(task));
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        for task in &self.0 {
            task.abort();
        }
    }
}

pub(super) fn refuse_newer(disk: &Arc<dyn Disk>, directory: &Path) -> Result<(), OpenGroupError> {
    LogStore::refuse_newer(&**disk, directory)?;
    let directory = directory.join(SNAPSHOTS_DIRECTORY);
    SnapshotCatalog::refuse_newer(&**disk, &directory)?;
    match MembershipFile::in_directory(Arc::clone(disk), &directory).load() {
        Err(error) if Newer::of(&error).is_some() => Err(error.into()),
        // Told when it is read.
        _ => Ok(()),
    }
}

pub(super) async fn open(
    config: GroupConfig,
    machine: Arc<dyn StateMachine>,
    environment: Environment,
    options: StartOptions,
) -> Result<Inner, OpenGroupError> {
    let addresses = addresses(&config)?;
    let raft_config = raft_config(&config)?;
    let offload = Offload::beside(&environment.writer);
    let markers = Markers::in_directory(Arc::clone(&environment.disk), &config.store.directory);
    let files = markers.clone();
    if let Some(reason) = offload.run(move || files.diverged()).await? {
        return Err(OpenGroupError::Diverged { reason });
    }
    let files = markers.clone();
    if let Some(reason) = offload.run(move || files.contested()).await? {
        return Err(OpenGroupError::Contested { reason, marker: config.store.directory.join(CONTESTED) });
    }
    let store = open_store(&config, &environment, offload).await?;
    let was_blank = store.is_blank();
    let own = address_of(&config, store.replica());
    let catalog = open_catalog(&config, &environment, own, offload).await?;
    {
        let (catalog, machine) = (Arc::clone(&catalog), Arc::clone(&machine));
        offload.run(move || catalog.tell_kept(&*machine)).await?;
    }
    let membership_file = MembershipFile::in_directory(
        Arc::clone(&environment.disk),
        &config.store.directory.join(SNAPSHOTS_DIRECTORY),
    );
    if let Some(boundary) = interrupted_installation(&store, &catalog) {
        store.reset_to(boundary).await.map_err(std::io::Error::other)?;
        // The state was not, or not wholly, replaced. The membership file was not either.
        let (catalog, machine, file) = (Arc::clone(&catalog), Arc::clone(&machine), membership_file.clone());
        offload
            .run(move || {
                let Some(snapshot) = catalog.newest() else { return Ok(()) };
                restore(&catalog, &snapshot, &*machine)?;
                file.store(&snapshot.head.membership)
            })
            .await?;
    }
    let recovered = {
        let (store, catalog, machine, file) =
            (store.clone(), Arc::clone(&catalog), Arc::clone(&machine), membership_file.clone());
        offload.run(move || Ok(recover(&store, &catalog, &file, &*machine))).await??
    };

    let permit = Arc::new(PurgePermit::default());
    let progress = Arc::new(ApplyProgress::new());
    progress.resume(recovered.applied, catalog.newest().map(|file| file.head.boundary.id));
    progress.replay_until(*store.flushed().borrow());
    let history = Arc::new(History::open(store.clone(), Arc::clone(&progress), markers, offload).await?);
    let applier = Applier {
        machine: Arc::clone(&machine),
        store: store.clone(),
        catalog: Arc::clone(&catalog),
        permit: Arc::clone(&permit),
        membership_file,
        progress: Arc::clone(&progress),
        offload,
        applied: recovered.applied,
        membership: recovered.membership,
        frees_promptly: config.retention.frees_promptly,
        builders: Arc::default(),
        replay_snapshot_at: Default::default(),
    };
    let links = Arc::new(Links::new(&environment, options.configured.clone()));
    // The links keep the addresses of former members.
    links.set_members(config.members.clone());
    let rooms = Arc::new(PeerRooms::default());
    let grows = store.clone();
    let log_end = move || grows.end_at_a_glance().get();
    let pace = Arc::new(Pace::new(config.store.catch_up_bytes_per_s, log_end));
    let stored_term = store.read_vote().map_or(0, |vote| vote.term);
    let contact = Arc::new(Contact::new(config.node.get(), stored_term, &config.timings));
    let network = Network {
        links: Arc::clone(&links),
        own,
        offload,
        machine: Arc::clone(&machine),
        rooms: Arc::clone(&rooms),
        pace: Arc::clone(&pace),
        contact: Arc::clone(&contact),
        served: Arc::new(Served::new(Duration::from_millis(config.timings.heartbeat_interval_ms))),
        rpc_timeout: config.timings.rpc_timeout(),
        store: store.clone(),
        history: Arc::clone(&history),
    };
    let storage = LogStorage::new(store.clone(), Arc::clone(&permit)).opening(Arc::clone(&progress), pace);
    let start = start_raft(own, raft_config, network.clone(), storage, applier, Arc::clone(&progress));
    let raft = Runtime::scope(environment.seed, start).await?;
    let bootstrap =
        Bootstrap { raft: raft.clone(), history: Arc::clone(&history), replica: own.replica, options };
    // With other members, or with a permit to wait for, `joining` finds out whether the group is new.
    if addresses.len() == 1 && bootstrap.options.auto_bootstrap && bootstrap.options.veto.is_none() {
        let nodes = addresses.into_iter().map(|(id, addr)| (id, Node { addr, replica: own.replica }));
        let begun = Runtime::scope(environment.seed, bootstrap.run(nodes.collect()));
        begun.await.map_err(|reason| OpenGroupError::Raft { reason })?;
    }

    let (stopping, stopping_seen) = watch::channel(false);
    let (leadership, leadership_seen) = watch::channel(Leadership::default());
    let (fault, fault_seen) = watch::channel(None);
    let leader_changes = Arc::new(AtomicU64::new(0));
    let mut tasks = Tasks::default();
    let proposals = Arc::new(Proposals::default());
    let proposers = environment.proposers.unwrap_or_else(Handle::current);
    tasks.spawn_on(
        &proposers,
        hand_over(Arc::clone(&proposals), raft.clone(), Arc::clone(&contact), config.node),
    );
    tasks.spawn(publish_leadership(
        raft.clone(),
        config.group,
        config.node,
        Arc::clone(&progress),
        leadership,
    ));
    let leader_changed_at = Arc::new(Mutex::new(Instant::now()));
    tasks.spawn(count_leader_changes(
        leadership_seen.clone(),
        Arc::clone(&leader_changes),
        Arc::clone(&leader_changed_at),
    ));
    tasks.spawn(publish_fault(
        raft.clone(),
        store.clone(),
        Arc::clone(&progress),
        stopping_seen.clone(),
        fault,
    ));
    tasks.spawn(forward_flushed(store.clone(), Arc::clone(&machine), stopping_seen.clone()));
    tasks.spawn(complete_last_table(store.clone()));
    let suspicion = Suspicion {
        contact: Arc::clone(&contact),
        links: Arc::clone(&links),
        own,
        leadership: leadership_seen.clone(),
        rpc_timeout: config.timings.rpc_timeout(),
    };
    tasks.spawn(suspicion.run());
    let election_timer = ElectionTimer {
        raft: raft.clone(),
        links: Arc::clone(&links),
        contact: Arc::clone(&contact),
        history: Arc::clone(&history),
        timings: config.timings.clone(),
        seed: environment.seed,
    };
    tasks.spawn(election_timer.run());
    let patience = Arc::new(DiskPatience::new(config.timings.disk_patience_ms));
    let heartbeats = Heartbeats {
        raft: raft.clone(),
        network,
        store: store.clone(),
        interval: Duration::from_millis(config.timings.heartbeat_interval_ms),
        patience: Arc::clone(&patience),
    };
    tasks.spawn(heartbeats.run());
    let schedule = Schedule {
        raft: raft.clone(),
        store: store.clone(),
        machine: Arc::clone(&machine),
        catalog: Arc::clone(&catalog),
        permit,
        progress: Arc::clone(&progress),
        offload,
        retention: config.retention.clone(),
    };
    tasks.spawn(schedule.run(stopping_seen.clone()));
    let stalled_disk = StalledDisk {
        raft: raft.clone(),
        store: store.clone(),
        node: config.node,
        leadership: leadership_seen.clone(),
        patience,
        rooms: Arc::clone(&rooms),
        room_min_bytes: config.store.room_min_bytes,
    };
    tasks.spawn(stalled_disk.run(stopping_seen.clone()));
    let room = Arc::new(RoomLimit::default());
    let room_watch = RoomWatch {
        raft: raft.clone(),
        store: store.clone(),
        node: config.node,
        offload,
        leadership: leadership_seen.clone(),
        rooms,
        limit: Arc::clone(&room),
        room_min_bytes: config.store.room_min_bytes,
    };
    tasks.spawn(room_watch.run(stopping_seen.clone()));
    let scrub = Scrub {
        progress: Arc::clone(&progress),
        disk: Arc::clone(&environment.disk),
        file: config.store.directory.join(scrub::FILE_NAME),
        store: store.clone(),
        offload,
        interval: Duration::from_secs(config.retention.scrub_interval_s),
    };
    let snapshot_scrub = SnapshotScrub {
        catalog: Arc::clone(&catalog),
        machine: Arc::clone(&machine),
        offload,
        interval: scrub.interval,
    };
    tasks.spawn(snapshot_scrub.run(stopping_seen.clone()));
    tasks.spawn(scrub.run(stopping_seen.clone()));
    let leader_spoke = Arc::new(Mutex::new(Instant::now()));
    let joining = Joining {
        machine: Arc::clone(&machine),
        raft: raft.clone(),
        store: store.clone(),
        peers: Peers { links: Arc::clone(&links), own },
        leadership: leadership_seen.clone(),
        leader_spoke: Arc::clone(&leader_spoke),
        history: Arc::clone(&history),
        bootstrap,
    };
    tasks.spawn(joining.run(stopping_seen.clone()));
    let admission = Admission {
        raft: raft.clone(),
        store: store.clone(),
        links,
        own,
        machine: Arc::clone(&machine),
        leadership: leadership_seen.clone(),
        seed: environment.seed,
        changing: Arc::default(),
    };

    let port = Arc::new(GroupPort {
        address: own,
        raft: raft.clone(),
        store: store.clone(),
        seed: environment.seed,
        catalog: Arc::clone(&catalog),
        offload,
        admission,
        contact,
        leader_spoke,
        history,
        was_blank_at: was_blank.then(Instant::now),
        rejections: Default::default(),
        stopping: stopping_seen.clone(),
    });
    let changing = Arc::clone(&port);
    tasks.spawn(async move { changing.admission.finish_changes(stopping_seen).await });
    tracing::info!(group = %config.group, name = %config.name, node = %config.node, "group open");
    Ok(Inner {
        group: config.group,
        node: config.node,
        raft,
        proposals,
        store,
        machine,
        catalog,
        progress,
        port,
        room,
        leadership: leadership_seen,
        fault: fault_seen,
        stopping,
        leader_changes,
        leader_changed_at,
        leader_silence_max: config.timings.leader_silence_max(),
        was_blank,
        waiting_commands: AtomicUsize::new(0),
        waiting_bytes: AtomicUsize::new(0),
        _tasks: tasks,
    })
}

/// See [`super::Group::replace`].
pub(super) async fn replace(config: &GroupConfig, environment: &Environment) -> Result<(), OpenGroupError> {
    addresses(config)?;
    joining::replace(peers_of_successor(config, environment), &config.cluster).await;
    Ok(())
}

/// For the calls of the replica that is going to replace the one in the directory.
pub(super) fn peers_of_successor(config: &GroupConfig, environment: &Environment) -> Peers {
    let links = Arc::new(Links::new(environment, config.members.clone()));
    Peers { links, own: address_of(config, config.store.replica_if_new) }
}

fn address_of(config: &GroupConfig, replica: ReplicaId) -> Address {
    Address {
        cluster: cluster_hash(&config.cluster),
        group: config.group,
        node: config.node,
        replica,
        identity: None,
    }
}

fn addresses(config: &GroupConfig) -> Result<BTreeMap<u64, String>, OpenGroupError> {
    let mut addresses = BTreeMap::new();
    for member in &config.members {
        if member.node.get() >= PREDECESSOR {
            return Err(OpenGroupError::NodeIdTooGreat { node: member.node, limit: PREDECESSOR });
        }
        if addresses.insert(member.node.get(), member.peer_addr.clone()).is_some() {
            return Err(OpenGroupError::DuplicateMember { node: member.node });
        }
    }
    if !addresses.contains_key(&config.node.get()) {
        return Err(OpenGroupError::NotAMember { node: config.node });
    }
    Ok(addresses)
}

fn raft_config(config: &GroupConfig) -> Result<Arc<Config>, OpenGroupError> {
    let Timings {
        heartbeat_interval_ms: heartbeat,
        election_timeout_ms_min: min,
        election_timeout_ms_max: max,
        ..
    } = config.timings;
    if !(0 < heartbeat && heartbeat < min && min < max) {
        let reason = format!(
            "the heartbeat interval ({heartbeat} ms) and the election timeouts ({min} and {max} ms) must be \
             positive and in ascending order"
        );
        return Err(OpenGroupError::Timings { reason });
    }
    // `heartbeats` and `raft::election` keep the time. openraft uses these three only as the timeouts of its
    // calls and as a lease, so they are upper bounds (ADR 0037).
    let rpc_timeout_ms = u64::try_from(config.timings.rpc_timeout().as_millis()).unwrap_or(u64::MAX / 4);
    let raft_config = Config {
        cluster_name: config.cluster.clone(),
        heartbeat_interval: rpc_timeout_ms,
        election_timeout_min: 2 * rpc_timeout_ms,
        election_timeout_max: 2 * rpc_timeout_ms + 1,
        enable_heartbeat: false,
        enable_elect: false,
        enable_pre_vote: Some(true),
        // The committed hint on disk may be old; a leader always starts with an election.
        enable_leader_restore: Some(false),
        // A follower whose disk was rolled back is sent the log again; `history` guards its votes meanwhile.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::Never,
        // Purging is ours alone; openraft's own would start after every snapshot.
        max_in_snapshot_log_to_keep: if defects::is_active(Defect::PurgeAfterSnapshot) {
            0
        } else {
            u64::MAX
        },
        max_payload_entries: APPEND_ENTRIES_MAX,
        // Replication starts when the write is submitted, beside it rather than after it.
        broadcast_submitted_on_append: Some(true),
        ..Config::default()
    };
    let raft_config =
        raft_config.validate().map_err(|error| OpenGroupError::Timings { reason: error.to_string() })?;
    Ok(Arc::new(raft_config))
}

pub(super) async fn open_store(
    config: &GroupConfig,
    environment: &Environment,
    offload: Offload,
) -> Result<LogStore, OpenGroupError> {
    let identity = Identity { cluster: config.cluster.clone(), group: config.group, node: config.node };
    let store = StoreConfig { has_peers: config.members.len() > 1, ..config.store.clone() };
    let (disk, writer) = (Arc::clone(&environment.disk), environment.writer.clone());
    // The writer may start on the runtime of this task, so it is entered on the blocking thread too.
    let runtime = Handle::current();
    let opened = offload
        .run(move || {
            let _entered = matches!(offload, Offload::BlockingThreads).then(|| runtime.enter());
            Ok(LogStore::open(store, identity, disk, writer))
        })
        .await?;
    Ok(opened?)
}

async fn open_catalog(
    config: &GroupConfig,
    environment: &Environment,
    own: Address,
    offload: Offload,
) -> Result<Arc<SnapshotCatalog>, OpenGroupError> {
    let (disk, directory) = (Arc::clone(&environment.disk), config.store.directory.join(SNAPSHOTS_DIRECTORY));
    let kept_max = config.retention.snapshots_kept_max;
    let open = move || SnapshotCatalog::open(disk, directory, own.group, own.cluster, kept_max)?.fully_read();
    Ok(Arc::new(offload.run(open).await?))
}

async fn start_raft(
    own: Address,
    config: Arc<Config>,
    network: Network,
    storage: LogStorage,
    applier: Applier,
    progress: Arc<ApplyProgress>,
) -> Result<Raft, OpenGroupError> {
    let failed = |error: &dyn std::fmt::Display| OpenGroupError::Raft { reason: error.to_string() };
    let raft = Raft::build(own.node.get(), config, network, storage, applier)
        .await
        .map_err(|error| failed(&error))?;
    progress.is_running.store(true, Ordering::Release);
    raft.run();
    Ok(raft)
}

async fn complete_last_table(store: LogStore) {
    if let Err(error) = store.beside(LogStore::complete_last_table).await {
        tracing::warn!(%error, "failed to build the entry table of the last segment");
    }
}

async fn count_leader_changes(
    mut leadership: watch::Receiver<Leadership>,
    changes: Arc<AtomicU64>,
    changed_at: Arc<Mutex<Instant>>,
) {
    let mut last = None;
    loop {
        let leader = {
            let now = leadership.borrow_and_update();
            now.leader.map(|leader| (now.term, leader))
        };
        if leader.is_some() && leader != last {
            last = leader;
            *changed_at.lock() = Instant::now();
            changes.fetch_add(1, Ordering::Relaxed);
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}
