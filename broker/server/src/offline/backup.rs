//! A backup of stopped logs, in the format that `ledgermq admin backup` writes.
//!
//! It holds every entry, also those that the replica did not know to be committed: they may have been
//! acknowledged. A backup has no gaps, so that of a damaged log ends before the first unreadable entry.

use std::io::Read as _;
use std::path::Path;

use bytes::Bytes;
use ledgermq_backup::{Backup, GroupBackup, GroupRun, Run, Store};
use ledgermq_common::LogIndex;
use ledgermq_common::clock::UnixMillis;
use ledgermq_proto::admin::backup_entries::{Entry, Kind};
use ledgermq_proto::admin::backup_piece::Piece;
use ledgermq_proto::admin::{BackupBase, BackupChunk, BackupEntries, BackupHead, BackupPiece, LogMark};
use ledgermq_raft_store::offline::{Step, StoppedLog};
use ledgermq_raft_store::store::{EntryKind, SnapshotBoundary, StoredEntry};
use ledgermq_state::Command;
use prost::Message as _;

use super::replay::{Contents, whole_body};
use super::{OfflineError, Source, SourceLog};

const CHUNK_BYTES: usize = 1 << 20;

#[derive(Debug)]
pub struct Written {
    pub cluster: String,
    pub groups: Vec<GroupBackup>,
    /// Everything that could not be read, and what the backup lacks because of it.
    pub problems: Vec<String>,
}

/// `to` may hold a backup of other groups of the same cluster, made on other nodes.
pub fn write(source: &Source, to: &Path) -> Result<Written, OfflineError> {
    source.check_target(to)?;
    let mut problems = Vec::new();
    let plans = source.logs.iter().map(|log| Plan::of(log, &mut problems)).collect::<Result<Vec<_>, _>>()?;
    let cluster = plans.first().map(|plan| plan.cluster.clone()).unwrap_or_default();
    let run = Run::begin(to, &cluster)?;
    let mut runs = Vec::new();
    for plan in &plans {
        let group = run.group(plan.log.group().get(), plan.name)?;
        if group.request().after.is_some() {
            return Err(OfflineError::Rejected(format!(
                "{} already holds a backup of {}, or a part of one; choose an empty directory",
                to.display(),
                plan.name
            )));
        }
        runs.push(group);
    }
    let earlier = Backup::open(&Store::directory(to)).map(|backup| backup.groups).unwrap_or_default();
    let groups = plans.iter().zip(runs).map(|(plan, run)| plan.write(run)).collect::<Result<Vec<_>, _>>()?;
    let mut ids: Vec<u32> = earlier.iter().chain(&groups).map(GroupBackup::id).collect();
    ids.sort_unstable();
    run.finish(ids, None)?;
    Ok(Written { cluster, groups, problems })
}

struct Plan<'a> {
    log: &'a StoppedLog,
    name: &'a str,
    cluster: String,
    contents: Contents,
    last: LogIndex,
    /// The log time at `last`.
    last_at: UnixMillis,
}

impl<'a> Plan<'a> {
    fn of(source: &'a SourceLog, problems: &mut Vec<String>) -> Result<Self, OfflineError> {
        let (log, directory) = (&source.log, source.directory().display());
        let rejected = |why: &str| OfflineError::Rejected(format!("{directory}: {why}"));
        let name = source.name.as_deref().ok_or_else(|| {
            rejected("a log directory does not store the name of its broker group; add --group NAME")
        })?;
        let replica = log.replica().ok_or_else(|| {
            rejected(
                "the superblock is unreadable, so no backup can be made; export the messages with --to FILE",
            )
        })?;
        let contents = Contents::read(log)?;
        let begin = contents.base.as_ref().map(|base| base.id().index);
        let (mut last, mut last_at) = (contents.survey.last.map(|id| id.index).max(begin), contents.last_at);
        problems.extend(contents.survey.damage.iter().map(ToString::to_string));
        problems.extend(contents.incomplete.iter().map(|why| format!("{directory}: {why}")));
        problems.extend(contents.evicted_to.iter().map(|location| {
            format!("the backup of {name} lacks the evicted messages, which are only in {location}; a restore needs them")
        }));
        let mut needed =
            contents.survey.damage.iter().filter(|it| it.last_lost.is_none_or(|it| Some(it) > begin));
        if let Some(lost) = needed.find_map(|damage| damage.first_lost) {
            last = lost.get().checked_sub(1).map(LogIndex).max(begin);
            last_at = time_before(log, lost)?;
            problems.push(format!(
                "the backup of {name} ends before entry {lost}; export the later messages with `ledgermq export \
                 --dir {directory} --from-index {lost} --to FILE`"
            ));
        }
        let last =
            last.ok_or_else(|| rejected("the log has no readable first entry, so no backup can be made"))?;
        // A log that has its first entry needs no kept files.
        if begin.is_some() {
            contents.check_kept(last)?;
        }
        Ok(Self { log, name, cluster: replica.identity.cluster, contents, last, last_at })
    }

    fn write(&self, mut run: GroupRun) -> Result<GroupBackup, OfflineError> {
        let head = BackupHead {
            group_id: self.log.group().get(),
            segment_bytes: self.log.segment_bytes(),
            last_index: self.last.get(),
            // Zero would mark the backup as unfinished.
            taken_ms: self.last_at.get().max(1),
            roster_version: self.contents.roster.as_ref().map_or(0, |roster| roster.version),
        };
        run.take(BackupPiece { piece: Some(Piece::Head(head)) })?;
        let mut put = |content: Vec<u8>, last: SnapshotBoundary, segment| {
            let last = Some(LogMark { index: last.id.index.get(), chain: last.chain });
            let chunk =
                BackupChunk { crc32c: crc32c::crc32c(&content), content: content.into(), last, segment };
            run.take(BackupPiece { piece: Some(Piece::Chunk(chunk)) })
        };
        let mut next = LogIndex(0);
        if let Some(snapshot) = &self.contents.base {
            let mut body = whole_body(self.log, snapshot)?;
            if let Some((prefix, _)) = self.contents.kept.store.copy_prefix(snapshot.body())? {
                body = Box::new(prefix.chain(body));
            }
            let mut base = snapshot.base(body);
            let mut content = base_to_wire(base.boundary, base.membership).encode_to_vec();
            while !content.is_empty() {
                put(std::mem::take(&mut content), base.boundary, None)?;
                base.body.by_ref().take(CHUNK_BYTES as u64).read_to_end(&mut content)?;
            }
            next = base.boundary.id.index.next();
        }
        let (mut chunk, mut bytes, mut end) = (BackupEntries::default(), 0, None);
        for step in self.log.walk() {
            let Step::Entry(entry, boundary) = step? else { continue };
            if entry.id.index < next {
                continue;
            }
            // A gap that the survey did not see leaves the backup unfinished, which `finish` reports.
            if entry.id.index > next.min(self.last) {
                break;
            }
            let segment = boundary.next_physical_offset.get() / self.log.segment_bytes();
            if let Some((last, of)) = end.filter(|(_, of)| *of != segment || bytes >= CHUNK_BYTES) {
                put(std::mem::take(&mut chunk).encode_to_vec(), last, Some(of))?;
                bytes = 0;
            }
            (next, end, bytes) = (next.next(), Some((boundary, segment)), bytes + entry.payload.len());
            chunk.entries.push(entry_to_wire(entry));
        }
        if let Some((last, segment)) = end {
            put(chunk.encode_to_vec(), last, Some(segment))?;
        }
        Ok(run.finish()?)
    }
}

/// The log time before an entry.
fn time_before(log: &StoppedLog, index: LogIndex) -> Result<UnixMillis, OfflineError> {
    let mut at = UnixMillis(0);
    for step in log.walk() {
        match step? {
            Step::Entry(entry, _) if entry.id.index >= index => break,
            Step::Entry(entry, _) if entry.kind == EntryKind::Normal => {
                at = at.max(Command::peek_stamp(&entry.payload).unwrap_or_default());
            }
            _ => {}
        }
    }
    Ok(at)
}

pub(crate) fn entry_to_wire(entry: StoredEntry) -> Entry {
    let kind = match entry.kind {
        EntryKind::Normal => Kind::Command,
        EntryKind::Blank => Kind::Blank,
        EntryKind::Membership => Kind::Membership,
    };
    Entry {
        term: entry.id.term.get(),
        index: entry.id.index.get(),
        kind: kind.into(),
        payload: entry.payload,
        physical_offset: entry.payload_at.get(),
    }
}

pub(crate) fn base_to_wire(boundary: SnapshotBoundary, membership: Bytes) -> BackupBase {
    BackupBase {
        term: boundary.id.term.get(),
        index: boundary.id.index.get(),
        next_physical_offset: boundary.next_physical_offset.get(),
        chain: boundary.chain,
        membership,
    }
}
