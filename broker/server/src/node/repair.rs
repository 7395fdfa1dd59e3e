//! Opens a replica; one whose log is damaged is repaired from its peers.
//!
//! | What is found | Done |
//! |---|---|
//! | a directory that opens | nothing |
//! | an empty directory | the replica joins as a new one (`raft-store`, `group::joining`) |
//! | a damaged log in a group of several | below |
//! | a log that begins behind every snapshot that can be restored | as a damaged one |
//! | a log whose history the group does not have | likewise, but it keeps what the group has too ([`divergence`]), and it also waits in a group of one, whose other members it has yet to hear of |
//! | a log that another history contests | it stays closed until the operator deletes the marker or the log |
//! | a damaged log in a group of one | refused: there is nobody to receive it from |
//! | a full disk, without the little that a start writes | it is tried until there is room |
//! | a log of another node, a newer format, a lock, an I/O error | refused: nothing is wrong with the bytes |
//!
//! The repair, each step durable before the next:
//!
//! 1. A leader takes the damaged replica out of the group and takes down its successor, which is called
//!    by a replica id drawn for it. While there is no leader this waits, because the log may be the last
//!    copy of something. Every [`LEADER_WAIT`] it tries to patch the log instead
//!    ([`frame_repair`](super::frame_repair)), and if that succeeds the replica opens as the one it was.
//! 2. The directory is renamed to `log.damaged`, or to the first free one of `log.damaged.2`, `log.damaged.3`
//!    and so on. Only the operator deletes these directories. The derived state is deleted.
//! 3. The replica is opened in an empty directory. It learns the log, and is a voter when it is level.
//!
//! A process that ends in between finds the damaged log again and begins anew (1, 2), or finds none and
//! joins (3).

use std::future::Future;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{GroupId, GroupName};
use ledgermq_raft_store::group::{OpenGroupError, SharedPrefix};
use ledgermq_raft_store::store::OpenError;
use ledgermq_raft_store::{
    CONTESTED_MARKER, DIVERGED_MARKER, Environment, Group, GroupConfig, REPAIR_MARKER, StartOptions,
};
use ledgermq_state::{BrokerState, KeptStore, OpenStateError};
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use super::closed_groups::Closed;
use super::data_dir::{DAMAGED, DataDir};
use super::divergence::{self, Rejoined};
use super::frame_repair::FrameRepair;
use super::groups::{Shared, members, with_causes};

const LOG_TARGET: &str = "ledgermq_broker::process::repair";

/// An intact replica stays closed for at most this long: the group may need its vote.
const REPLACE_INTACT_WITHIN: Duration = Duration::from_secs(10);
const MARKER_POLL: Duration = Duration::from_secs(1);
const FULL_DISK_RETRY: Duration = Duration::from_millis(500);
/// Much longer than an election: where the group can have a leader, that leader replaces the whole log.
const LEADER_WAIT: Duration = Duration::from_secs(5);

enum Repair {
    /// A leader took the damaged replica out of the group.
    Replaced,
    Patched,
}

/// Whether the running replica recorded that its log cannot be used as it is.
pub fn is_marked(data_dir: &DataDir, group: GroupId) -> bool {
    [REPAIR_MARKER, DIVERGED_MARKER, CONTESTED_MARKER]
        .iter()
        .any(|marker| data_dir.group_log(group).join(marker).exists())
}

/// The directories of one replica, and how its state is made from them.
pub struct Replica<'a, MakeState> {
    pub shared: &'a Shared,
    pub name: &'a GroupName,
    pub config: GroupConfig,
    pub environment: Environment,
    pub options: StartOptions,
    /// Blocks.
    pub make_state: MakeState,
}

impl<MakeState> Replica<'_, MakeState>
where
    MakeState: Fn(PathBuf) -> Result<Arc<BrokerState>, OpenStateError> + Clone + Send + 'static,
{
    pub async fn open(&self) -> Result<(Group, Arc<BrokerState>), String> {
        let damage = match self.open_uncontested().await? {
            Ok(opened) => return Ok(opened),
            Err(OpenGroupError::Diverged { reason }) => return self.rejoin_after_divergence(&reason).await,
            Err(
                damage @ (OpenGroupError::Store(OpenError::Corrupt { .. })
                | OpenGroupError::StateBehindLog { .. }),
            ) => damage,
            // The log opened, and a later step of the start read a corrupt part of it.
            Err(damage)
                if !matches!(damage, OpenGroupError::Store(_) | OpenGroupError::Contested { .. })
                    && self.config.store.directory.join(REPAIR_MARKER).exists() =>
            {
                damage
            }
            Err(error) => return Err(with_causes(&error)),
        };
        let group = self.name;
        if self.current_config().members.len() == 1 {
            return Err(with_causes(&damage));
        }
        tracing::error!(
            target: LOG_TARGET, %group, %damage,
            "this replica stays out of its group until it is repaired"
        );
        let reason = format!("its log is damaged, and the repair waits for a leader: {damage}");
        self.shared.closed.set(group, Closed::Waiting(reason.clone()));
        match self.replace_or_patch(&reason).await? {
            Repair::Replaced => self.set_aside().await?,
            Repair::Patched => self.shared.metrics.replica_repaired(group.as_str()),
        }
        self.try_open().await?.map_err(|e| with_causes(&e))
    }

    /// Waits for the operator's decision if the log is contested.
    async fn open_uncontested(&self) -> Result<Result<(Group, Arc<BrokerState>), OpenGroupError>, String> {
        let opened = self.try_open().await?;
        let Err(error @ OpenGroupError::Contested { marker, .. }) = &opened else { return Ok(opened) };
        tracing::error!(target: LOG_TARGET, group = %self.name, "this replica is stopped: {error}");
        self.shared.closed.set(self.name, Closed::Waiting(error.to_string()));
        while tokio::fs::try_exists(marker).await.unwrap_or(true) {
            sleep(MARKER_POLL).await;
        }
        self.try_open().await
    }

    /// Steps 1 and 2 for a log that opens but is incomplete. Changes nothing if no leader responds in time.
    pub async fn try_replace(&self) -> Result<(), String> {
        let Ok(replaced) = tokio::time::timeout(REPLACE_INTACT_WITHIN, self.replace()).await else {
            tracing::warn!(
                target: LOG_TARGET, group = %self.name,
                "no leader confirmed the replacement; reopening the old log"
            );
            return Ok(());
        };
        replaced?;
        self.set_aside().await
    }

    async fn rejoin_after_divergence(&self, reason: &str) -> Result<(Group, Arc<BrokerState>), String> {
        let (group, id) = (self.name, self.config.group);
        let waiting =
            format!("its log has diverged, and is kept in place until a leader replaces it: {reason}");
        tracing::error!(target: LOG_TARGET, %group, "this replica is stopped: {waiting}");
        self.shared.closed.set(group, Closed::Waiting(waiting));
        self.shared.maps.note_diverged(id);
        let shared = loop {
            self.replace().await?;
            let (config, environment) = (self.current_config(), self.environment.clone());
            match self.on_raft(async move { SharedPrefix::find(&config, &environment).await }).await? {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => sleep(MARKER_POLL).await,
                shared => break shared,
            }
        };
        let rejoined = self.on_disk(move |data_dir| divergence::rejoin(data_dir, id, shared)).await?;
        let Rejoined { aside, kept_bytes } =
            rejoined.map_err(|e| format!("failed to replace the diverged log: {e}"))?;
        if let Some(aside) = aside {
            tracing::error!(
                target: LOG_TARGET, %group, directory = %aside.display(),
                "the diverged log is set aside; its file `diverged` names the entries to export"
            );
        }
        match kept_bytes {
            Ok(kept_bytes) => {
                tracing::info!(
                    target: LOG_TARGET, %group, kept_bytes,
                    "rejoining with the entries that the group has too"
                )
            }
            Err(why) => {
                tracing::warn!(
                    target: LOG_TARGET, %group, %why,
                    "rejoining empty; the leader will replicate the whole log"
                )
            }
        }
        self.try_open().await?.map_err(|e| with_causes(&e))
    }

    /// Step 2 of the repair.
    async fn set_aside(&self) -> Result<(), String> {
        let (group, id) = (self.name, self.config.group);
        let aside = self.on_disk(move |data_dir| data_dir.set_aside(id, DAMAGED)).await?;
        let aside = aside.map_err(|e| format!("failed to set the damaged log aside: {e}"))?;
        self.shared.metrics.replica_repaired(group.as_str());
        tracing::warn!(
            target: LOG_TARGET, %group, aside = %aside.display(),
            "the damaged log is set aside; the leader will replicate a new copy"
        );
        Ok(())
    }

    /// Alternates between the two, so that no patch is in flight when the directory is set aside.
    async fn replace_or_patch(&self, reason: &str) -> Result<Repair, String> {
        let mut frames = FrameRepair::default();
        loop {
            if let Ok(replaced) = tokio::time::timeout(LEADER_WAIT, self.replace()).await {
                return replaced.map(|()| Repair::Replaced);
            }
            let Err(why) = frames.attempt(&self.current_config(), &self.environment).await else {
                return Ok(Repair::Patched);
            };
            let waiting = format!("{reason}; it cannot be patched from the other members: {why}");
            if self.shared.closed.set(self.name, Closed::Waiting(waiting)) {
                tracing::error!(
                    target: LOG_TARGET, group = %self.name, %why,
                    "the log cannot be patched from the other members"
                );
            }
        }
    }

    /// The members may change while the replica waits.
    fn current_config(&self) -> GroupConfig {
        GroupConfig { members: members(&self.shared.maps, self.config.group), ..self.config.clone() }
    }

    /// Step 1 of the repair.
    async fn replace(&self) -> Result<(), String> {
        let mut map_changes = self.shared.maps.changes();
        loop {
            let (config, environment) = (self.current_config(), self.environment.clone());
            tokio::select! {
                replaced = self.on_raft(async move { Group::replace(&config, &environment).await }) => {
                    return replaced?.map_err(|e| with_causes(&e));
                }
                Ok(()) = map_changes.changed() => {}
            }
        }
    }

    async fn try_open(&self) -> Result<Result<(Group, Arc<BrokerState>), OpenGroupError>, String> {
        let id = self.config.group;
        let create = move |data_dir: &DataDir| {
            [data_dir.group_log(id), data_dir.group_derived(id)].iter().try_for_each(|dir| {
                data_dir.create_durably(dir).map_err(|e| format!("{} cannot be created: {e}", dir.display()))
            })
        };
        self.on_disk(create).await??;
        let mut has_said = false;
        loop {
            let make_state = self.make_state.clone();
            let error = match self.on_disk(move |data_dir| make_state(data_dir.group_derived(id))).await? {
                Ok(state) => {
                    let disk = Arc::clone(&self.environment.disk);
                    let kept =
                        self.on_disk(move |data_dir| KeptStore::open(disk, &data_dir.group_log(id))).await?;
                    state.attach_kept_store(
                        kept.map_err(|error| format!("cannot open the kept files: {error}"))?,
                    );
                    let machine = Arc::clone(&state) as _;
                    let opening = Group::open_with(
                        self.current_config(),
                        machine,
                        self.environment.clone(),
                        self.options.clone(),
                    );
                    match self.on_raft(opening).await? {
                        Err(error) if error.lacks_room() => with_causes(&error),
                        opened => return Ok(opened.map(|group| (group, state))),
                    }
                }
                Err(error) if error.lacks_room => with_causes(&error),
                Err(error) => return Err(with_causes(&error)),
            };
            if !has_said {
                tracing::error!(
                    target: LOG_TARGET, group = %self.name, %error,
                    "disk full: startup is waiting for free space"
                );
                self.shared.closed.set(self.name, Closed::Waiting(format!("the disk is full: {error}")));
                has_said = true;
            }
            sleep(FULL_DISK_RETRY).await;
        }
    }

    /// On a blocking thread, so that a slow disk does not stall the requests of other groups.
    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&DataDir) -> T + Send + 'static,
    ) -> Result<T, String> {
        let data_dir = Arc::clone(&self.shared.data_dir);
        spawn_blocking(move || work(&data_dir)).await.map_err(|e| with_causes(&e))
    }

    /// On the threads of Raft, where the connections to peers live.
    async fn on_raft<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, String> {
        AbortOnDropHandle::new(self.shared.raft.spawn(work)).await.map_err(|e| with_causes(&e))
    }
}
