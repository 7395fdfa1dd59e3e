//! Writes the log of one broker group, and continues the work of an interrupted restore.
//!
//! The file `source` beside an unfinished log names what it is a part of. It exists from when the snapshot is durable
//! until the entries of the new group are added.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ledgermq_backup::GroupBackup;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_common::{FeatureLevel, GroupId, LogIndex, NodeId, PhysicalOffset, Term};
use ledgermq_proto::admin::BackupBase;
use ledgermq_proto::admin::backup_entries::{Entry, Kind};
use ledgermq_proto::raft::GroupIdentity;
use ledgermq_raft_store::EntryId;
use ledgermq_raft_store::group::{Base, Founding, Import};
use ledgermq_raft_store::io::RealDisk;
use ledgermq_raft_store::store::{EntryKind, Identity, SnapshotBoundary, StoreConfig, StoredEntry};
use ledgermq_state::{BrokerState, Command, ReleaseLog};
use prost::Message as _;

use super::check::{Gap, short_command};
use super::target::{Cursor, Limit, Target};
use super::{Evicted, LaterAccessChanges, LogEnd, RestoreError};
use crate::config::{BrokerConfig, GroupEntry};
use crate::execution::roster;
use crate::node::data_dir::DataDir;
use crate::offline::backup::entry_to_wire;
use crate::offline::recover;

const SOURCE: &str = "source";

/// A log that has all its old entries.
pub(super) struct Copy<'a> {
    import: Import,
    marker: PathBuf,
    seen: Seen<'a>,
    /// The commands that repeat later changes of users and roles.
    kept: Vec<Bytes>,
}

/// What the entries so far amount to.
struct Seen<'a> {
    saved: &'a GroupBackup,
    cursor: Cursor<'a>,
    level: FeatureLevel,
    /// For a group that is newer than the target: the command by which it began.
    initial_level: Option<Bytes>,
    log_start: PhysicalOffset,
    released: PhysicalOffset,
    evicted: Evicted,
}

fn source_of(saved: &GroupBackup, target: Target) -> String {
    format!("{} {:?}\n", saved.source_id(), Target { keeps_access_changes: false, ..target })
}

/// Deletes what an interrupted restore has left, unless this one can continue it.
pub(super) fn discard_others(unfinished: &Path, groups: &[&GroupBackup], target: Target) -> io::Result<()> {
    for entry in fs::read_dir(unfinished)? {
        let path = entry?.path();
        let source = fs::read_to_string(path.join(SOURCE)).unwrap_or_default();
        if !groups
            .iter()
            .any(|saved| path.ends_with(saved.id().to_string()) && source == source_of(saved, target))
        {
            if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
        }
    }
    Ok(())
}

pub(super) fn used_bytes(path: &Path) -> io::Result<u64> {
    match fs::symlink_metadata(path) {
        Ok(found) if found.is_dir() => fs::read_dir(path)?.map(|entry| used_bytes(&entry?.path())).sum(),
        Ok(found) => Ok(found.blocks() * 512),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error),
    }
}

impl<'a> Copy<'a> {
    pub(super) async fn begin(
        config: &BrokerConfig,
        data_dir: &DataDir,
        saved: &'a GroupBackup,
        directory: &Path,
        limit: &'a Limit,
        target: Target,
    ) -> Result<Self, RestoreError> {
        let (marker, log) = (directory.join(SOURCE), directory.join("log"));
        let is_continued = marker.exists();
        let (mut level, mut log_start, mut evicted) =
            (FeatureLevel::FIRST, PhysicalOffset(0), Evicted::default());
        if let Some(base) = base_of(saved)? {
            (level, evicted.objects) = BrokerState::survey_snapshot(base.body)?;
            log_start = base.boundary.next_physical_offset;
        }
        data_dir.create_durably(&log)?;
        let store = StoreConfig { segment_bytes: saved.segment_bytes(), ..StoreConfig::in_directory(log) };
        let identity = Identity {
            cluster: config.cluster.name.clone(),
            group: GroupId(saved.id()),
            node: config.node_id(),
        };
        let base = if is_continued { None } else { base_of(saved)? };
        let import = Import::begin(store, identity, Arc::new(RealDisk), base).await.inspect_err(|_| {
            // The next run starts afresh.
            drop(fs::remove_file(&marker));
        })?;
        let (cursor, released) = (Cursor::new(saved, limit), PhysicalOffset(0));
        let seen = Seen { saved, cursor, level, initial_level: None, log_start, released, evicted };
        let mut copy = Self { import, marker, seen, kept: Vec::new() };
        match copy.fill(limit, is_continued, target).await {
            Ok(()) => Ok(copy),
            Err(error) => {
                copy.interrupt().await;
                Err(error)
            }
        }
    }

    async fn fill(&mut self, limit: &Limit, is_continued: bool, target: Target) -> Result<(), RestoreError> {
        let (saved, mut next) = (self.seen.saved, None);
        if is_continued {
            next = self.reread().inspect_err(|_| drop(fs::remove_file(&self.marker)))?;
        } else {
            let mut file = File::create(&self.marker)?;
            file.write_all(source_of(saved, target).as_bytes())?;
            file.sync_all()?;
        }
        if next.is_some() && limit.ends_at(saved, self.end().index) {
            return Ok(());
        }
        for chunk in next.map_or_else(|| saved.entries(), |index| saved.entries_from(index)) {
            let chunk = chunk?;
            let count = chunk.len();
            let mut entries = Vec::with_capacity(count);
            for entry in chunk {
                if !self.seen.takes(&entry)? {
                    break;
                }
                entries.push(entry_from_wire(entry));
            }
            self.import.append(&entries).await?;
            if entries.len() < count || limit.ends_at(saved, self.end().index) {
                break;
            }
        }
        if saved.is_branch()
            && limit.cut.as_ref().is_some_and(|cut| cut.ends.contains_key(&saved.id()))
            && !limit.ends_at(saved, self.end().index)
        {
            return Err(RestoreError::Refused(format!(
                "{} does not reach the cut of the home group; --series must name the same history for both",
                saved.name()
            )));
        }
        self.seen.cursor.doubt(target).into_iter().for_each(ledgermq_common::output::note);
        Ok(())
    }

    /// Returns the entry after those of the interrupted restore, if it has left any.
    fn reread(&mut self) -> Result<Option<u64>, RestoreError> {
        let mut next = None;
        loop {
            let entries = self.import.imported(LogIndex(next.unwrap_or(0)))?;
            let Some(last) = entries.last() else { break };
            next = Some(last.id.index.get() + 1);
            for entry in entries {
                if !self.seen.takes(&entry_to_wire(entry))? {
                    let why = "the interrupted restore went beyond the end of this one; run the command again to start afresh";
                    return Err(RestoreError::Refused(why.to_owned()));
                }
            }
        }
        if let Some(next) = next {
            ledgermq_common::output::note(format_args!(
                "{}: continuing at entry {next}",
                self.seen.saved.name()
            ));
        }
        Ok(next)
    }

    pub(super) fn end(&self) -> LogEnd {
        self.seen.cursor.end
    }

    /// For the home group. With `keeps`, the changes become entries of the new group.
    pub(super) fn later_access_changes(&mut self, keeps: bool) -> Result<LaterAccessChanges, RestoreError> {
        let LogEnd { index, at } = self.end();
        let mut later = LaterAccessChanges::read(self.seen.saved, (index, at));
        if keeps {
            self.kept = later.keep(self.seen.level, at)?;
        }
        Ok(later)
    }

    pub(super) fn gap(&self) -> Option<Gap> {
        let Seen { saved, released, log_start, .. } = self.seen;
        (released < log_start).then(|| Gap { group: saved.name().to_owned(), log_start })
    }

    /// Why the evicted messages cannot all be read, if that is so.
    pub(super) async fn lacking_objects(&mut self, config: &BrokerConfig) -> Option<String> {
        self.seen.evicted.find_lacking(config).await
    }

    pub(super) async fn interrupt(self) {
        if let Err(error) = self.import.interrupt().await {
            ledgermq_common::output::note(format_args!("failed to close the unfinished log: {error}"));
        }
    }

    /// Adds the first entries of the new group.
    pub(super) async fn finish(
        self,
        config: &BrokerConfig,
        group: &GroupEntry,
        is_standby: bool,
    ) -> io::Result<GroupIdentity> {
        let (saved, at) = (self.seen.saved, self.end().at);
        fs::remove_file(&self.marker)?;
        File::open(self.marker.with_file_name("."))?.sync_all()?;
        // A roster in the log names the nodes of the old cluster.
        let new_roster = (saved.roster_version() > 0 && !is_standby).then(|| {
            let nodes = config.nodes.iter().filter(|node| group.members.contains(&node.id));
            Command::SetRoster(roster::of_nodes(saved.roster_version() + 1, nodes)).encode(at)
        });
        // Gives the missing messages up. Otherwise no other member could join, and every read of one would fail.
        let release =
            self.gap().map(|gap| Command::ReleaseLog(ReleaseLog { below: gap.log_start }).encode(at));
        let members = group.members.iter().copied().map(NodeId).collect();
        let import = self.import.with_founding(Founding { at: SystemClock.now(), members, is_repeat: false });
        let history = recover::begin_history(self.seen.level, at);
        let commands = self.seen.initial_level.into_iter().chain(history).chain(new_roster).chain(release);
        import.finish(config.advertised_peer(), commands.chain(self.kept)).await
    }
}

impl Seen<'_> {
    /// Returns false if the restore ends before this entry.
    fn takes(&mut self, entry: &Entry) -> Result<bool, RestoreError> {
        let (is_restored, at) = (self.cursor.advance(entry), self.cursor.end.at);
        match short_command(entry) {
            Some(Command::RaiseFeatureLevel(raise)) if is_restored || at.get() == 0 => {
                self.level = self.level.max(raise.level);
                self.initial_level = (!is_restored).then(|| Command::RaiseFeatureLevel(raise).encode(at));
            }
            Some(Command::ReleaseLog(release)) if is_restored => {
                self.released = self.released.max(release.below)
            }
            _ => {}
        }
        if is_restored {
            self.evicted.follow(entry)?;
        }
        Ok(is_restored)
    }
}

fn base_of(saved: &GroupBackup) -> Result<Option<Base>, RestoreError> {
    let Some(mut file) = saved.snapshot_file() else { return Ok(None) };
    let base = BackupBase::decode(file.next_chunk()?.unwrap_or_default())?;
    let boundary = SnapshotBoundary {
        id: EntryId { term: Term(base.term), index: LogIndex(base.index) },
        next_physical_offset: PhysicalOffset(base.next_physical_offset),
        chain: base.chain,
    };
    Ok(Some(Base { boundary, membership: base.membership, body: Box::new(file) }))
}

fn entry_from_wire(entry: Entry) -> StoredEntry {
    let kind = match entry.kind() {
        Kind::Command => EntryKind::Normal,
        Kind::Blank => EntryKind::Blank,
        Kind::Membership => EntryKind::Membership,
    };
    let id = EntryId { term: Term(entry.term), index: LogIndex(entry.index) };
    StoredEntry {
        id,
        leader_node: 0,
        kind,
        payload: entry.payload,
        payload_at: PhysicalOffset(entry.physical_offset),
    }
}
