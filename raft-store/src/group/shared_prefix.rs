//! The part of a diverged log that its group has too, with which the replica rejoins (ADR 0090).
//!
//! The result is the directory of a learner that has caught up so far: it has a new replica id, the group's
//! identity, and a vote for the leader. No other code knows where its entries came from.
//!
//! | The group has | Step | After a crash |
//! |---|---|---|
//! | every entry | [`SharedPrefix::rejoin_in_place`] | the marker `diverged` is removed last, so the step is repeated |
//! | the entries up to one at or after the base snapshot | [`SharedPrefix::link_into`] another directory | the old log is unchanged |
//! | less | none: the owner joins with an empty directory | |

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ledgermq_common::{LogIndex, NodeId, PhysicalOffset, Term};
use ledgermq_proto::raft::GroupIdentity;

use super::config::{Environment, GroupConfig};
use super::joining::{Peers, Question, Standing};
use super::lineage;
use super::opening::{self, SNAPSHOTS_DIRECTORY};
use crate::io::{BLOCK_BYTES, Disk};
use crate::offload::Offload;
use crate::raft::history::identity::IdentityFile;
use crate::raft::history::markers::{DIVERGED, Markers, ROLLED_BACK};
use crate::segment::{self, table_file};
use crate::snapshot::SnapshotCatalog;
use crate::store::{LogStore, ReadError, ReplicaId, SnapshotBoundary, VoteRecord};
use crate::superblock::{Superblock, SuperblockFile};

const COPY_BYTES: usize = 1 << 20;

/// Every method that returns a result blocks on the disk, and its changes are durable on return.
#[derive(Debug)]
pub struct SharedPrefix {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    start: PhysicalOffset,
    end: SnapshotBoundary,
    has_tail: bool,
    replica: ReplicaId,
    vote: VoteRecord,
    identity: GroupIdentity,
}

impl SharedPrefix {
    /// Compares a closed, diverged log with the leader's, once [`Group::replace`](super::Group::replace) has returned.
    /// Records in the marker `diverged` which entries the group lacks.
    ///
    /// Fails with [`io::ErrorKind::Interrupted`] if there is no leader, or if it changes meanwhile.
    pub async fn find(config: &GroupConfig, environment: &Environment) -> io::Result<Option<Self>> {
        let peers = opening::peers_of_successor(config, environment);
        let round = peers.ask(&Question::of_new(peers.own), &[]).await;
        let (leader, answer) = round.leader().ok_or(io::ErrorKind::Interrupted)?;
        // A leader of an earlier release reports no identity.
        let Some(identity) = answer.identity else { return Ok(None) };
        let offload = Offload::beside(&environment.writer);
        let store = opening::open_store(config, environment, offload).await.map_err(io::Error::other)?;
        let found = async {
            let end = search(&peers, &store, leader.node, answer.term).await?;
            let markers = Markers::in_directory(Arc::clone(&environment.disk), &config.store.directory);
            let tail =
                lineage::describe_tail(&store, end.map_or(store.oldest_index(), |end| end.id.index.next()));
            offload.run(move || lineage::record_tail(&markers, &tail)).await?;
            let Some(end) = end.filter(|end| Some(end.id.index) >= store.purged().map(|id| id.index)) else {
                return Ok(None);
            };
            // An interrupted installation leaves a snapshot beyond the end of the log.
            let (disk, snapshots) =
                (Arc::clone(&environment.disk), config.store.directory.join(SNAPSHOTS_DIRECTORY));
            let snapshots = offload.run(move || SnapshotCatalog::names(&*disk, &snapshots)).await?;
            let has_tail =
                store.last_id() != Some(end.id) || snapshots.iter().any(|(index, _)| *index > end.id.index);
            if has_tail {
                store.beside(move |store| verify_last_segment(store, end)).await?;
            }
            Ok(Some(Self {
                disk: Arc::clone(&environment.disk),
                directory: config.store.directory.clone(),
                start: store.physical_start(),
                end,
                has_tail,
                replica: peers.own.replica,
                vote: VoteRecord { term: answer.term.get(), node_id: leader.node.get(), committed: false },
                identity,
            }))
        };
        let found = found.await;
        store.close().await.map_err(io::Error::other)?;
        found
    }

    /// The last entry that the group has too.
    pub fn last(&self) -> LogIndex {
        self.end.id.index
    }

    /// Whether the log has later entries, which the group lacks.
    pub fn has_tail(&self) -> bool {
        self.has_tail
    }

    pub fn bytes(&self) -> u64 {
        self.end.next_physical_offset.get().saturating_sub(self.start.get())
    }

    /// For a log without a tail. The state that was derived from it stays valid.
    pub fn rejoin_in_place(&self) -> io::Result<()> {
        assert!(!self.has_tail, "a divergent tail is never truncated");
        let _lock = self.disk.lock(&self.directory)?;
        let (mut file, superblock) = self.superblock()?;
        file.write_promise(&self.as_learner(superblock)).map_err(io::Error::other)?;
        let markers = self.write_identity(&self.directory)?;
        markers.remove(ROLLED_BACK)?;
        markers.remove(DIVERGED)
    }

    /// Makes a log of the prefix in a new directory on the same file system. It shares the snapshots and the full
    /// segments with the old log, through hard links. The last segment is copied, because both logs continue in it.
    ///
    /// The caller links the files that the state machine keeps in subdirectories.
    pub fn link_into(&self, new: &Path) -> io::Result<()> {
        let (disk, (_, old)) = (&*self.disk, self.superblock()?);
        let end = self.end.next_physical_offset;
        let last_segment = segment::base_of(end, old.segment_bytes);
        disk.create_directory(new)?;
        for name in disk.list(&self.directory)? {
            let base = segment::base_from_file_name(&name).or_else(|| table_file::base_from_file_name(&name));
            if base.is_some_and(|base| (old.first_segment..last_segment).contains(&base)) {
                disk.link(&self.directory.join(&name), &new.join(&name))?;
            }
        }
        self.copy_segment(last_segment, old.segment_bytes, new)?;
        let [from, to] = [&self.directory, new].map(|log| log.join(SNAPSHOTS_DIRECTORY));
        disk.create_directory(&to)?;
        for (_, name) in
            SnapshotCatalog::names(disk, &from)?.iter().filter(|(index, _)| *index <= self.last())
        {
            disk.link(&from.join(name), &to.join(name))?;
        }
        disk.sync_directory(&to)?;
        self.write_identity(new)?;
        let superblock = Superblock { watermark: self.end.into(), last_segment, clean: true, ..old };
        SuperblockFile::create(disk, new, &self.as_learner(superblock)).map(drop).map_err(io::Error::other)
    }

    fn superblock(&self) -> io::Result<(SuperblockFile, Superblock)> {
        let found = SuperblockFile::read(&*self.disk, &self.directory).map_err(io::Error::other)?;
        found.ok_or_else(|| io::Error::other(format!("{} has no superblock", self.directory.display())))
    }

    /// The old commit index may name an entry of the other history.
    fn as_learner(&self, superblock: Superblock) -> Superblock {
        Superblock { replica: self.replica, vote: Some(self.vote), committed: None, ..superblock }
    }

    fn write_identity(&self, directory: &Path) -> io::Result<Markers> {
        let markers = Markers::in_directory(Arc::clone(&self.disk), directory);
        IdentityFile { identity: self.identity, founding_members: Vec::new() }.write(&markers)?;
        Ok(markers)
    }

    /// Up to the end of the prefix, and zeros for the rest of that block.
    fn copy_segment(&self, base: PhysicalOffset, segment_bytes: u64, new: &Path) -> io::Result<()> {
        let (name, end) = (segment::file_name(base), self.end.next_physical_offset.get() - base.get());
        let (from, to) = (self.disk.open(&self.directory.join(&name))?, self.disk.create(&new.join(&name))?);
        to.reserve(segment_bytes)?;
        let mut piece = vec![0; COPY_BYTES];
        for at in (0..end).step_by(COPY_BYTES) {
            piece.truncate(usize::try_from(end - at).unwrap_or(COPY_BYTES));
            if from.read_at(&mut piece, at)? < piece.len() {
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, format!("{name} is truncated")));
            }
            to.write_at(&piece, at)?;
        }
        to.zero_fill(end, end.next_multiple_of(BLOCK_BYTES) - end)?;
        to.sync_data()
    }
}

/// Bisects the local log for the last entry up to which `leader` has it too. The result is always one that the leader
/// has confirmed, so an entry that the leader has released can only make it shorter.
pub(super) async fn search(
    peers: &Peers,
    store: &LogStore,
    leader: NodeId,
    term: Term,
) -> io::Result<Option<SnapshotBoundary>> {
    let (mut low, mut high) =
        (store.oldest_index().get(), store.last_id().map_or(0, |id| id.index.get() + 1));
    // The last entry first: the leader usually has them all.
    let (mut shared, mut probe) = (None, high.saturating_sub(1));
    while low < high {
        let boundary = store.beside(move |store| store.boundary_at(LogIndex(probe))).await?;
        let boundary =
            boundary.ok_or_else(|| io::Error::other(format!("entry {probe} is not in the log")))?;
        let question =
            Question { prefix: Some(boundary.into()), only_compares: true, ..Question::of_new(peers.own) };
        let answer = peers.ask_one(leader, &question).await.ok();
        let answer = answer.filter(|answer| (answer.leader, answer.term) == (Some(leader), term));
        let answer = answer.ok_or(io::ErrorKind::Interrupted)?;
        match answer.standing {
            Standing::HoldsPrefix => (shared, low) = (Some(boundary), probe + 1),
            Standing::Diverged { .. } => high = probe,
            _ if answer.oldest_index.is_none_or(|oldest| probe < oldest) => low = probe + 1,
            // It has that entry, but could not confirm that it still leads.
            _ => return Err(io::ErrorKind::Interrupted.into()),
        }
        probe = low.midpoint(high);
    }
    Ok(shared)
}

/// Reads the entries of the segment that is going to be copied.
fn verify_last_segment(store: &LogStore, end: SnapshotBoundary) -> Result<(), ReadError> {
    let mut next = store.first_of_segment(end.next_physical_offset);
    while let Some(last) = store.read(next..end.id.index.next(), COPY_BYTES)?.last() {
        next = last.id.index.next();
    }
    Ok(())
}
