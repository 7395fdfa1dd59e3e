//! The log of a new group, made from what another one [exported](super::Export).
//!
//! Every entry keeps its id and its place, so whatever the state says of places stays true; the frames around
//! them are the new cluster's. The old memberships stay, too. They name replicas that are not here, and behind
//! them comes one of a new term in which this replica is the only voter. The others join it with empty
//! directories, so no replica id is ever used twice.
//!
//! The last surviving replica of a group becomes a new group in the same way, in place ([`Import::in_place`]).

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{LogIndex, NodeId, Term};
use ledgermq_proto::raft::GroupIdentity;

use super::export::Base;
use super::opening::SNAPSHOTS_DIRECTORY;
use crate::epoch;
use crate::io::Disk;
use crate::machine::EntryId;
use crate::raft::history::identity::IdentityFile;
use crate::raft::history::markers::{CONTESTED, Markers};
use crate::raft::membership;
use crate::raft::vocabulary::{Membership, Node};
use crate::raft::wire::cluster_hash;
use crate::snapshot::{SnapshotCatalog, SnapshotHead};
use crate::store::{
    EntryKind, Identity, LogStore, NewEntry, StoreConfig, StoredEntry, VoteRecord, WriterSpawn,
};
use crate::superblock::SuperblockFile;

/// A new group begins at a random one of this many terms, so that two groups made from the same log do not
/// write different entries in the same term.
const TERM_SPREAD: u64 = 1_000_000;

/// The circumstances of a restore or a recovery, from which the new group gets its identity.
#[derive(Debug, Clone, Default)]
pub struct Founding {
    pub at: UnixMillis,
    /// The nodes that are to join. The replica leads without waiting for them.
    pub members: Vec<NodeId>,
    /// The recovery repeats one whose group never served, so it ranks no higher than that one.
    pub is_repeat: bool,
}

/// Blocks on the disk: for a process that does nothing else. A directory is of no use before [`Import::finish`].
pub struct Import {
    store: LogStore,
    /// The highest term that another member of the old group is known to have.
    term_seen: Term,
    markers: Markers,
    /// The group that is recovered; `None` for a restore.
    recovered: Option<GroupIdentity>,
    founding: Founding,
}

impl Import {
    /// In a new directory, whose segments have the size of the exported ones.
    pub async fn begin(
        config: StoreConfig,
        identity: Identity,
        disk: Arc<dyn Disk>,
        base: Option<Base>,
    ) -> io::Result<Self> {
        let markers = Markers::in_directory(Arc::clone(&disk), &config.directory);
        let snapshots = config.directory.join(SNAPSHOTS_DIRECTORY);
        let (group, cluster) = (identity.group, cluster_hash(&identity.cluster));
        let store = LogStore::open(config, identity, Arc::clone(&disk), WriterSpawn::Thread);
        let store = store.map_err(io::Error::other)?;
        if let Some(Base { boundary, mut membership, mut body }) = base {
            let head = SnapshotHead { boundary, membership: membership::get_stored(&mut membership)? };
            SnapshotCatalog::open(disk, snapshots, group, cluster, 1)?.write(head, &mut body)?;
            store.reset_to(boundary).await.map_err(io::Error::other)?;
        }
        Ok(Self { store, term_seen: Term(0), markers, recovered: None, founding: Founding::default() })
    }

    /// Keeps the log in `config.directory` and renames its replica to `config.replica_if_new`, durably. No
    /// membership names that id, so the old group cannot count this log again, even if nothing else follows.
    pub fn in_place(
        config: StoreConfig,
        identity: Identity,
        disk: Arc<dyn Disk>,
        term_seen: Term,
    ) -> io::Result<Self> {
        let lock = disk.lock(&config.directory)?;
        let markers = Markers::in_directory(Arc::clone(&disk), &config.directory);
        let recovered = Some(IdentityFile::read(&markers)?.unwrap_or_default().identity);
        let found = SuperblockFile::read(&*disk, &config.directory).map_err(io::Error::other)?;
        let (mut file, mut superblock) =
            found.filter(|(_, it)| it.identity == identity).ok_or_else(|| {
                io::Error::other(format!("{} holds no log of {identity:?}", config.directory.display()))
            })?;
        superblock.replica = config.replica_if_new;
        file.write_promise(&superblock).map_err(io::Error::other)?;
        drop(lock);
        let store = LogStore::open(config, identity, disk, WriterSpawn::Thread).map_err(io::Error::other)?;
        Ok(Self { store, term_seen, markers, recovered, founding: Founding::default() })
    }

    #[must_use]
    pub fn with_founding(self, founding: Founding) -> Self {
        Self { founding, ..self }
    }

    fn new_identity(&self, term: Term) -> GroupIdentity {
        // The replica id is new and random.
        let (id, epoch, created_ms) =
            (self.store.replica().0, epoch::of(term), self.founding.at.get().max(1));
        let Some(old) = self.recovered else {
            return GroupIdentity {
                id,
                epoch,
                origin: id,
                recoveries: 0,
                restored_ms: created_ms,
                created_ms,
            };
        };
        let recoveries = (old.recoveries + u64::from(!self.founding.is_repeat)).max(1);
        GroupIdentity { id, epoch, recoveries, created_ms: created_ms.max(old.created_ms), ..old }
    }

    /// The entries from `from` on that an interrupted import has left, about a mebibyte of them.
    pub fn imported(&self, from: LogIndex) -> io::Result<Vec<StoredEntry>> {
        let (from, end) =
            (from.max(self.store.first_index()), self.store.last_id().map(|last| last.index.next()));
        let Some(end) = end.filter(|end| from < *end) else { return Ok(Vec::new()) };
        self.store.read(from..end, 1 << 20).map_err(io::Error::other)
    }

    /// Leaves what is imported for [`Self::begin`] without a base.
    pub async fn interrupt(self) -> io::Result<()> {
        self.store.close().await.map_err(io::Error::other)
    }

    /// An error where they do not continue the log, or would lie elsewhere than they did.
    pub async fn append(&self, entries: &[StoredEntry]) -> io::Result<()> {
        let Some(last) = entries.last() else { return Ok(()) };
        let new = entries.iter().map(|entry| NewEntry {
            id: entry.id,
            kind: entry.kind,
            payload: entry.payload.clone(),
        });
        let places = self.store.append(new.collect(), Box::new(drop)).await.map_err(io::Error::other)?;
        if places.last() != Some(&last.payload_at) {
            let (index, at) = (last.id.index, last.payload_at);
            return Err(io::Error::other(format!(
                "entry {index} was at offset {at}, and would get another offset in this log"
            )));
        }
        Ok(())
    }

    /// Makes this replica the only voter, with `commands` as the first ones of the new group. Durable on return.
    pub async fn finish(
        self,
        peer_addr: String,
        commands: impl IntoIterator<Item = Bytes>,
    ) -> io::Result<GroupIdentity> {
        let last =
            self.store.last_id().ok_or_else(|| io::Error::other("there is no first entry to import"))?;
        let voted = Term(self.store.read_vote().map_or(0, |vote| vote.term));
        let first = epoch::next_first_term(last.term.max(voted).max(self.term_seen))
            .max(epoch::FIRST_TERM_WITH_IDENTITY);
        let term = Term(first.get() + self.store.replica().0 % TERM_SPREAD);
        let node_id = self.store.identity().node.get();
        // First, because Raft requires that no entry has a higher term than the vote.
        let vote = VoteRecord { term: term.get(), node_id, committed: false };
        self.store.save_vote(vote).await.map_err(io::Error::other)?;
        let identity = self.new_identity(term);
        IdentityFile { identity, founding_members: self.founding.members }.write(&self.markers)?;
        self.markers.remove(CONTESTED)?;
        let nodes = BTreeMap::from([(node_id, Node { addr: peer_addr, replica: self.store.replica() })]);
        let alone = Membership::new(vec![[node_id].into()], nodes).map_err(io::Error::other)?;
        let id = EntryId { term, index: last.index.next() };
        let mut entries =
            vec![NewEntry { id, kind: EntryKind::Membership, payload: membership::encode(&alone) }];
        let ids = (id.index.get() + 1..).map(|index| EntryId { term, index: LogIndex(index) });
        entries.extend(ids.zip(commands).map(|(id, payload)| NewEntry {
            id,
            kind: EntryKind::Normal,
            payload,
        }));
        self.store.append(entries, Box::new(drop)).await.map_err(io::Error::other)?;
        self.store.close().await.map_err(io::Error::other)?;
        Ok(identity)
    }
}
