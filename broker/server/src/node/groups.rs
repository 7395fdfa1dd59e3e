//! Builds a hosted group from the configuration.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_common::steady_clock::SteadyClock;
use ledgermq_common::{GroupId, GroupName, NodeId};
use ledgermq_edge::policy::quotas::Quotas;
use ledgermq_peers::PeerTls;
use ledgermq_raft_store::group::Veto;
use ledgermq_raft_store::io::{Disk, RealDisk};
use ledgermq_raft_store::store::{StoreConfig, WriterSpawn};
use ledgermq_raft_store::{
    ControlLinks, Environment, Group, GroupConfig, Member, Retention, StartOptions, Timings,
};
use ledgermq_state::{BrokerState, CheckpointMode, StateConfig};
use tokio::sync::watch;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::StartError;
use super::archive::Archive;
use super::closed_groups::ClosedGroups;
use super::cluster_map::MapKeeper;
use super::data_dir::DataDir;
use super::diverged_logs::DivergedLogs;
use super::repair::Replica;
use crate::config::{BrokerConfig, GroupEntry};
use crate::execution::{
    Blocking, EntryLimits, HostedGroup, Parts, RetentionSettings, Settings, TransactionSettings, WaiterCount,
    Waiters, WakeLongPolls, retained_snapshots_max,
};
use crate::metrics::Metrics;

/// What the groups of a process share.
pub struct Shared {
    /// Log time comes from it where this node leads.
    pub clock: SteadyClock,
    /// It sets `clock`.
    pub agreement: Arc<crate::execution::agreement::Agreement>,
    pub waiters: Arc<WaiterCount>,
    pub metrics: Arc<Metrics>,
    pub quotas: Arc<Quotas>,
    pub peer_tls: Arc<PeerTls>,
    pub controls: ControlLinks,
    pub maps: Arc<MapKeeper>,
    pub stopping: watch::Receiver<bool>,
    pub data_dir: Arc<DataDir>,
    pub closed: Arc<ClosedGroups>,
    pub diverged: Arc<DivergedLogs>,
    pub archive: Option<Arc<Archive>>,
    pub tiering: Arc<ledgermq_leader::Tiering>,
    /// The runtime of Raft.
    pub raft: tokio::runtime::Handle,
}

pub fn name_of(entry: &GroupEntry) -> GroupName {
    GroupName::parse(&entry.name).expect("a validated configuration has legal names")
}

/// Fails if a newer release wrote any of the groups. Runs before the first group opens, so that an
/// unsupported downgrade changes no log and no derived state.
pub fn refuse_newer(config: &BrokerConfig, data_dir: &DataDir) -> Result<(), StartError> {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    config.hosted_groups().try_for_each(|entry| {
        Group::refuse_newer(&disk, &data_dir.group_log(GroupId(entry.id)))
            .map_err(|error| StartError::Group { name: entry.name.clone(), reason: with_causes(&error) })
    })
}

pub async fn open(
    entry: &GroupEntry,
    name: &GroupName,
    shared: &Shared,
    disk: &Arc<dyn Disk>,
    is_incomplete: bool,
) -> Result<Arc<HostedGroup>, String> {
    let (config, data_dir) = (shared.maps.config(), &shared.data_dir);
    let id = GroupId(entry.id);
    let waiters = Arc::new(Waiters::new(Arc::clone(&shared.waiters)));
    let observer = Arc::new(WakeLongPolls(Arc::clone(&waiters)));
    let every_bytes = config.storage.checkpoint_interval_bytes;
    let (maps, metrics) = (Arc::clone(&shared.maps), Arc::clone(&shared.metrics));
    let make_state = move |derived_dir| {
        let state = StateConfig {
            group: id,
            directory: Some(derived_dir),
            checkpoints: CheckpointMode::Background { every_bytes },
        };
        BrokerState::open(state, observer.clone()).inspect(|state| {
            if members(&maps, id).len() == 1 {
                state.set_sole_replica();
            }
            if state.opened_damaged() {
                metrics.derived_state_damaged();
            }
        })
    };
    let group_config = GroupConfig {
        cluster: config.cluster.name.clone(),
        group: id,
        name: entry.name.clone(),
        node: config.node_id(),
        members: members(&shared.maps, id),
        timings: Timings {
            heartbeat_interval_ms: config.raft.heartbeat_ms,
            election_timeout_ms_min: config.raft.election_timeout_min_ms,
            election_timeout_ms_max: config.raft.election_timeout_max_ms,
            ..Timings::default()
        },
        retention: Retention {
            snapshot_every_bytes: config.storage.snapshot_interval_bytes,
            purge_margin_entries: config.storage.purge_margin_entries,
            scrub_interval_s: config.storage.scrub_interval_s,
            frees_promptly: true,
            snapshots_kept_max: retained_snapshots_max(config.topics.retention_bytes),
            ..Retention::default()
        },
        store: StoreConfig {
            segment_bytes: config.storage.segment_size_bytes,
            direct_io: config.storage.direct_io,
            tail_cache_bytes_max: usize::try_from(config.storage.tail_cache_bytes).unwrap_or(usize::MAX),
            free_min_bytes: config.storage.disk_free_min_bytes,
            reuse_window: Duration::from_secs(config.storage.segment_reuse_s),
            room_min_bytes: config.storage.log_room_min_bytes,
            catch_up_bytes_per_s: config.storage.catch_up_bytes_per_s,
            ..StoreConfig::in_directory(data_dir.group_log(id))
        },
    };
    let environment = Environment {
        disk: Arc::clone(disk),
        writer: WriterSpawn::Thread,
        connect: shared.peer_tls.clone(),
        controls: shared.controls.clone(),
        proposers: Some(tokio::runtime::Handle::current()),
        seed: election_seed(config.node_id(), id),
    };
    let configured = config.nodes.iter().filter(|node| entry.members.contains(&node.id));
    let options = StartOptions {
        auto_bootstrap: config.cluster.auto_bootstrap,
        veto: veto(shared, id),
        started_at: SystemClock.now(),
        configured: configured
            .map(|node| Member { node: NodeId(node.id), peer_addr: node.peer.clone() })
            .collect(),
    };
    let replica = Replica { shared, name, options, config: group_config, environment, make_state };
    if is_incomplete {
        replica.try_replace().await?;
    }
    let (group, state) = replica.open().await?;
    shared.agreement.note_log_time(state.now(), true);
    Ok(HostedGroup::new(Parts {
        name: name.clone(),
        records: Arc::new(group.clone()),
        blocking: Blocking::ThreadPool,
        tiering: Some(Arc::clone(&shared.tiering)),
        group,
        state,
        waiters,
        clock: Arc::new(shared.clock.clone()),
        agreement: Some(Arc::clone(&shared.agreement)),
        quotas: Arc::clone(&shared.quotas),
        settings: Settings {
            auto_create_topics: config.topics.auto_create,
            default_queues: config.topics.default_queues,
            delay_max_ms: config.topics.delay_max_s * 1000,
            delay_levels: config.topics.parse_delay_levels().expect("the configuration was validated"),
            store_host: config.advertised_client(),
            transactions: TransactionSettings {
                timeout_ms: config.transactions.timeout_ms,
                connected_timeout_ms: config.transactions.connected_timeout_ms,
                check_interval_ms: config.transactions.check_interval_ms,
                checks_max: config.transactions.checks_max,
            },
            retention: RetentionSettings {
                retention_ms: config.topics.retention_s * 1000,
                log_bytes_max: config.topics.retention_bytes,
                check_interval_ms: config.topics.retention_check_ms,
                segment_bytes: config.storage.segment_size_bytes,
                disk_free_min_bytes: config.storage.disk_free_min_bytes,
                scrub_interval_ms: config.storage.scrub_interval_s.saturating_mul(1000),
            },
            log_room_min_bytes: config.storage.log_room_min_bytes,
            subscription_lapse: Duration::from_millis(config.topics.subscription_lapse_ms),
            entry_limits: EntryLimits::default(),
            auto_creation: config.into(),
            audit_retention_ms: config.access.audit_retention_ms(),
            sessions_memory_bytes: config.mqtt.sessions_memory_bytes,
        },
        metrics: Arc::clone(&shared.metrics),
        stopping: shared.stopping.clone(),
    }))
}

/// The archive or the directory may show that an empty group had data.
fn veto(shared: &Shared, group: GroupId) -> Option<Veto> {
    let of_archive = shared.archive.as_ref().map(|archive| archive.reset(group));
    let maps = shared.maps.has_several_groups().then(|| Arc::clone(&shared.maps));
    (of_archive.is_some() || maps.is_some()).then(|| {
        Veto(Arc::new(move || {
            let of_archive = of_archive.as_ref().and_then(|veto| veto.borrow().clone());
            of_archive.or_else(|| maps.as_ref()?.bootstrap_veto(group))
        }))
    })
}

/// An error and what caused it, on one line.
pub fn with_causes(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let part = error.to_string();
        if !text.contains(&part) {
            text.push_str(": ");
            text.push_str(&part);
        }
        cause = error.source();
    }
    text
}

/// With this node, also while it waits to be added, and after it was removed.
pub fn members(maps: &MapKeeper, group: GroupId) -> Vec<Member> {
    let (config, map) = (maps.config(), maps.map());
    let mut members = map.raft_members(group);
    members.extend(maps.remembered(group));
    if !map.is_member(group, config.node_id()) {
        members.push(Member { node: config.node_id(), peer_addr: config.advertised_peer() });
    }
    members
}

/// Another number for every replica, and another one at each start.
fn election_seed(node: NodeId, group: GroupId) -> u64 {
    let mut text = [0u8; 24];
    text[..8].copy_from_slice(&node.get().to_le_bytes());
    text[8..16].copy_from_slice(&u64::from(group.get()).to_le_bytes());
    text[16..].copy_from_slice(&SystemClock.now().get().to_le_bytes());
    xxh3_64_with_seed(&text, u64::from(std::process::id()))
}
