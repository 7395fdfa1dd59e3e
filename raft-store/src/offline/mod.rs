//! A log directory that no replica has open: read without opening a store, whatever is damaged in it.
//!
//! | Module | What |
//! |---|---|
//! | here | [`StoppedLog`]: the directory, its snapshots, and a [`Survey`] of its contents |
//! | `walk` | every intact entry in order, and every damaged range between them |
//! | `patch` | replaces damaged ranges with frames from other replicas |
//!
//! Only `patch` writes. Why it is so: `docs/internals/adr/0039-recovery-from-one-survivor.md`.

mod patch;
mod walk;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::BytesMut;
use ledgermq_common::{FeatureLevel, GroupId, LogIndex, NodeId, PhysicalOffset, Term};
use ledgermq_proto::raft::JoinRequest;

pub use self::patch::{Fetched, FramesWanted, Patch, PatchError, read_frames};
pub use self::walk::{Damage, Step, Walk};
use crate::frame::LogName;
use crate::group::{Base, Member};
use crate::io::{DirectoryLock, Disk};
use crate::machine::{EntryId, SnapshotReader};
use crate::raft::history::markers::Markers;
use crate::raft::membership;
use crate::raft::vocabulary::Membership;
use crate::raft::wire::{Address, cluster_hash};
use crate::segment::{self, HeaderError, SegmentHeader, SegmentOwner};
use crate::snapshot::{SnapshotCatalog, SnapshotFile};
use crate::store::{EntryKind, Identity, OpenError, ReplicaId, StoredEntry};
use crate::superblock::{self, Superblock, SuperblockFile};

/// Holds the directory's lock until it is dropped. Every call blocks on the disk.
#[derive(Debug)]
pub struct StoppedLog {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    /// `None` if it is missing or damaged.
    superblock: Option<Superblock>,
    owner: SegmentOwner,
    segment_bytes: u64,
    /// The segment files by their bases; `None` for a damaged header.
    segments: BTreeMap<PhysicalOffset, Option<SegmentHeader>>,
    _lock: Box<dyn DirectoryLock>,
}

/// What the superblock says about the replica.
#[derive(Debug, Clone)]
pub struct ReplicaInfo {
    pub identity: Identity,
    pub replica: ReplicaId,
    /// The term of its last vote.
    pub term: Term,
    pub feature_level: FeatureLevel,
}

/// The result of reading a whole log.
#[derive(Debug, Default)]
pub struct Survey {
    pub last: Option<EntryId>,
    /// The last entry that this replica knew to be committed. Later entries may be committed too.
    pub committed: Option<LogIndex>,
    /// The newest membership.
    pub members: Members,
    pub damage: Vec<Damage>,
}

#[derive(Debug, Default, Clone)]
pub struct Members {
    /// Voters and learners.
    pub replicas: Vec<(Member, ReplicaId)>,
    /// Two sets during a membership change; a leader needs a majority of each.
    pub voters: Vec<BTreeSet<NodeId>>,
}

impl Members {
    fn of(membership: &Membership) -> Self {
        let replicas = membership
            .nodes()
            .map(|(id, node)| (Member { node: NodeId(*id), peer_addr: node.addr.clone() }, node.replica));
        let voters =
            membership.get_joint_config().iter().map(|set| set.iter().copied().map(NodeId).collect());
        Self { replicas: replicas.collect(), voters: voters.collect() }
    }

    pub fn replica_of(&self, node: NodeId) -> Option<ReplicaId> {
        self.replicas.iter().find(|(member, _)| member.node == node).map(|(_, replica)| *replica)
    }

    /// Whether these nodes can elect a leader.
    pub fn is_quorum(&self, nodes: &BTreeSet<NodeId>) -> bool {
        !self.voters.is_empty()
            && self.voters.iter().all(|set| set.intersection(nodes).count() * 2 > set.len())
    }
}

/// A snapshot whose head verifies. Its body is verified while it is read.
#[derive(Debug, Clone)]
pub struct StoredSnapshot(SnapshotFile);

impl StoredSnapshot {
    pub fn id(&self) -> EntryId {
        self.0.head.boundary.id
    }

    /// Where the log continues after it.
    pub fn next_physical_offset(&self) -> PhysicalOffset {
        self.0.head.boundary.next_physical_offset
    }

    /// As it is stored: it may name files in [`StoppedLog::snapshots_directory`].
    pub fn body(&self) -> SnapshotReader {
        self.0.body()
    }

    pub fn body_bytes(&self) -> io::Result<u64> {
        self.0.body_bytes()
    }

    /// The beginning of a backup, with a `body` that names no files.
    pub fn base(&self, body: SnapshotReader) -> Base {
        let mut encoded = BytesMut::new();
        membership::put_stored(&mut encoded, &self.0.head.membership);
        Base { boundary: self.0.head.boundary, membership: encoded.freeze(), body }
    }
}

impl StoppedLog {
    /// Writes nothing. With [`ReadOnlyDisk`](crate::io::ReadOnlyDisk) it does not create a lock file either.
    pub fn open(disk: Arc<dyn Disk>, directory: &Path) -> Result<Self, OpenError> {
        let names = disk.list(directory).map_err(failed("list", directory))?;
        let lock = match disk.lock(directory) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                return Err(OpenError::Locked { directory: directory.to_owned() });
            }
            other => other.map_err(failed("lock", directory))?,
        };
        let superblock = match SuperblockFile::read(&*disk, directory) {
            Err(OpenError::Corrupt { .. }) => None,
            found => found?.map(|(_, superblock)| superblock),
        };
        let mut segments = BTreeMap::new();
        for base in names.iter().filter_map(|name| segment::base_from_file_name(name)) {
            let header = read_header(&*disk, &directory.join(segment::file_name(base)))?;
            segments.insert(base, header.filter(|header| header.base == base));
        }
        let of_superblock = superblock.as_ref().map(|it| (SegmentOwner::of(&it.identity), it.segment_bytes));
        let of_segment = || segments.values().flatten().next().map(|it| (it.owner, it.segment_bytes));
        let found =
            of_superblock.or_else(of_segment).filter(|(_, bytes)| *bytes >= segment::SEGMENT_BYTES_MIN);
        let Some((owner, segment_bytes)) = found else {
            let reason = format!("it has no readable {} and no readable segment", superblock::FILE_NAME);
            return Err(failed("read", directory)(io::Error::new(io::ErrorKind::NotFound, reason)));
        };
        for header in segments.values_mut() {
            header.take_if(|header| (header.owner, header.segment_bytes) != (owner, segment_bytes));
        }
        if let Some(superblock) = &superblock {
            // Leftovers of an interrupted reset, release or truncation (see `commit_log::recovery`).
            let watermark_base = segment::base_of(superblock.watermark.at, segment_bytes);
            segments.retain(|base, header| {
                let is_cut =
                    *base > watermark_base && header.as_ref().is_some_and(|it| it.life < superblock.life);
                !superblock.reset_pending && *base >= superblock.first_segment && !is_cut
            });
        }
        Ok(Self {
            disk,
            directory: directory.to_owned(),
            superblock,
            owner,
            segment_bytes,
            segments,
            _lock: lock,
        })
    }

    pub fn directory(&self) -> &Path {
        &self.directory
    }

    pub fn group(&self) -> GroupId {
        GroupId(self.owner.group)
    }

    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// `None` if the superblock is unreadable.
    pub fn replica(&self) -> Option<ReplicaInfo> {
        self.superblock.as_ref().map(|superblock| ReplicaInfo {
            identity: superblock.identity.clone(),
            replica: superblock.replica,
            term: Term(superblock.vote.map_or(0, |vote| vote.term)),
            feature_level: superblock.feature_level,
        })
    }

    /// `None` if the files hold the log from its first entry. Otherwise the log begins after this entry, with
    /// a snapshot of it.
    pub fn begins_after(&self) -> Option<LogIndex> {
        let first = self.segments.values().next().and_then(Option::as_ref);
        let before = match (first.map(|header| header.before.last), &self.superblock) {
            (Some(None), _) => None,
            (_, Some(superblock)) => superblock.purged,
            (before, None) => before.flatten(),
        };
        before.map(|id| id.index)
    }

    /// Why the replica was fenced, if it found that its group has another history.
    pub fn diverged(&self) -> io::Result<Option<String>> {
        Markers::in_directory(Arc::clone(&self.disk), &self.directory).diverged()
    }

    /// An entry that the replica acknowledged and then lost, because its disk was rolled back.
    pub fn rolled_back(&self) -> io::Result<Option<EntryId>> {
        Markers::in_directory(Arc::clone(&self.disk), &self.directory).rolled_back()
    }

    pub fn snapshots_directory(&self) -> PathBuf {
        self.directory.join("snapshots")
    }

    /// Oldest first. Not for a disk that can be written: opening the catalog removes unfinished snapshots.
    pub fn snapshots(&self) -> io::Result<Vec<StoredSnapshot>> {
        let (disk, directory) = (Arc::clone(&self.disk), self.snapshots_directory());
        match SnapshotCatalog::open(disk, directory, self.group(), self.owner.cluster_hash, usize::MAX) {
            Ok(catalog) => Ok(catalog.newest_first().into_iter().rev().map(StoredSnapshot).collect()),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// From the oldest entry in the files.
    pub fn walk(&self) -> Walk<'_> {
        Walk::new(self)
    }

    /// Reads and verifies the whole log, and shows each intact entry to `visit`.
    pub fn survey(&self, mut visit: impl FnMut(&StoredEntry)) -> Result<Survey, OpenError> {
        let mut survey = Survey::default();
        let snapshots = self.snapshots().map_err(failed("read", &self.snapshots_directory()))?;
        let in_snapshot = snapshots.last().map(|newest| newest.id().index);
        if let Some(StoredSnapshot(newest)) = snapshots.last() {
            survey.members = Members::of(newest.head.membership.membership());
        }
        let purged = self.superblock.as_ref().and_then(|superblock| superblock.purged);
        (survey.last, survey.committed) = (purged, purged.map(|id| id.index).max(in_snapshot));
        let hint = self.superblock.as_ref().and_then(|superblock| superblock.committed);
        for step in self.walk() {
            let entry = match step? {
                Step::Entry(entry, _) => entry,
                Step::Damage(damage) => {
                    survey.damage.push(damage);
                    continue;
                }
            };
            // The hint may name an entry that never reached this disk. Earlier entries of its term are
            // committed with it; entries of other terms may have been replaced.
            if hint.is_some_and(|hint| entry.id.term == hint.term && entry.id.index <= hint.index) {
                survey.committed = survey.committed.max(Some(entry.id.index));
            }
            if entry.kind == EntryKind::Membership && Some(entry.id.index) > in_snapshot {
                let decoded = membership::decode(entry.payload.clone()).map_err(io::Error::from);
                survey.members = Members::of(&decoded.map_err(failed("read", &self.directory))?);
            }
            survey.last = Some(entry.id);
            visit(&entry);
        }
        Ok(survey)
    }

    fn name(&self) -> LogName {
        LogName { group: self.group(), cluster: self.owner.cluster_hash as u32 }
    }

    fn base_of(&self, at: PhysicalOffset) -> PhysicalOffset {
        segment::base_of(at, self.segment_bytes)
    }

    fn header_of(&self, base: PhysicalOffset) -> Option<&SegmentHeader> {
        self.segments.get(&base)?.as_ref()
    }

    fn path_of(&self, base: PhysicalOffset) -> PathBuf {
        self.directory.join(segment::file_name(base))
    }
}

/// `None` if it does not verify, or if the disk cannot read it.
fn read_header(disk: &dyn Disk, path: &Path) -> Result<Option<SegmentHeader>, OpenError> {
    let mut block = vec![0; segment::HEADER_BYTES as usize];
    let read = disk.open(path).map_err(failed("open", path))?.read_at(&mut block, 0);
    block.truncate(read.unwrap_or(0));
    match SegmentHeader::decode(&block) {
        Ok(header) => Ok(Some(header)),
        Err(HeaderError::Damaged(_)) => Ok(None),
        Err(HeaderError::Newer(newer)) => Err(OpenError::Newer { file: path.to_owned(), newer }),
    }
}

fn failed(operation: &'static str, file: &Path) -> impl FnOnce(io::Error) -> OpenError + use<> {
    let file = file.to_owned();
    move |source| OpenError::Io { operation, file, source }
}

/// A `Join` request that changes nothing in any release, because its sender cannot be a member.
pub fn inquiry(cluster: &str, group: GroupId, node: NodeId) -> JoinRequest {
    let to = Address {
        cluster: cluster_hash(cluster),
        group,
        node,
        replica: ReplicaId::default(),
        identity: None,
    };
    JoinRequest { to: Some(to.into()), node: u64::MAX, only_compares: true, ..JoinRequest::default() }
}
