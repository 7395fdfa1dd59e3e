//! Chooses where a restore ends in each log.
//!
//! The choice depends only on the backup and the target, so all nodes that restore a broker group agree on it.

use std::collections::BTreeMap;
use std::path::Path;

use ledgermq_backup::{Backup, Cut, GroupBackup};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_proto::admin::BackupEntries;
use ledgermq_proto::admin::backup_entries::{Entry, Kind};
use ledgermq_state::Command;
use prost::Message as _;

use super::{LogEnd, RestoreError};

/// The default is the last run of the backup.
#[derive(Debug, Clone, Copy, Default)]
pub struct Target {
    pub until: Option<UnixMillis>,
    /// Restores each broker group by its own log time, or to the end of its copy.
    pub ignores_cuts: bool,
}

#[derive(Default)]
pub(super) struct Limit {
    until: Option<UnixMillis>,
    pub cut: Option<Cut>,
}

impl Limit {
    /// Adds to `backup` the broker groups that were removed after the target.
    pub fn choose(from: &Path, backup: &mut Backup, target: Target) -> Result<Self, RestoreError> {
        let cut = match target.until {
            _ if target.ignores_cuts => None,
            Some(until) if backup.cut.as_ref().is_none_or(|last| until.get() < last.at_ms) => {
                logged_cut(from, backup, until)?
            }
            _ => backup.cut.clone(),
        };
        // A group that the cut lacks was still on standby.
        let limit = Self { until: cut.as_ref().map(|cut| UnixMillis(cut.at_ms)).or(target.until), cut };
        if let (None, Some(until)) = (&limit.cut, target.until) {
            for entry in std::fs::read_dir(from)? {
                if let Some(id) = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok())
                    && backup.groups.iter().all(|group| group.id() != id)
                    && let Ok(removed) = GroupBackup::open(from, id)
                {
                    let copied_until = UnixMillis(removed.latest().taken_ms);
                    if copied_until >= until && limit.may_include(&removed, |_| true)? {
                        backup.groups.push(removed);
                    } else if copied_until < until && target.ignores_cuts {
                        tracing::warn!(
                            group = removed.name(),
                            copied_until = %date_of(copied_until),
                            "left out a removed broker group whose copy ends before --until; to restore its \
                             messages, choose a time within its copy"
                        );
                    }
                }
            }
        }
        Ok(limit)
    }

    /// Whether a group that began on standby had been added by then, which gave it its first roster.
    pub fn has_added(&self, saved: &GroupBackup) -> Result<bool, RestoreError> {
        Ok(self.until.is_none()
            || self.cut.as_ref().is_some_and(|cut| cut.ends.contains_key(&saved.id()))
            || self.may_include(saved, |entry| is_command(entry, "SetRoster"))?)
    }

    /// Whether such a command is restored. A snapshot may contain any.
    fn may_include(&self, saved: &GroupBackup, is_wanted: fn(&Entry) -> bool) -> Result<bool, RestoreError> {
        if saved.snapshot_file().is_some() {
            return Ok(true);
        }
        let mut end = LogEnd::default();
        for file in saved.log_files() {
            let mut file = file?;
            while let Some(chunk) = file.next_chunk()? {
                for entry in BackupEntries::decode(chunk)?.entries {
                    if !end.advance(&entry, saved, self) {
                        return Ok(false);
                    }
                    if entry.kind() == Kind::Command && is_wanted(&entry) {
                        return Ok(true);
                    }
                }
            }
        }
        Ok(false)
    }

    /// `at` is the log time at the entry.
    pub fn includes(&self, saved: &GroupBackup, entry: &Entry, at: UnixMillis) -> bool {
        match self.cut.as_ref().and_then(|cut| cut.ends.get(&saved.id())) {
            // After a recovery, entries of a later term have the indexes of the lost ones.
            Some(&(term, index)) => entry.term <= term && entry.index <= index,
            None => self.until.is_none_or(|until| at <= until) || entry.index <= saved.earliest().index,
        }
    }
}

/// The last cut up to `until`. `None` if the cluster then had one broker group, or took no cuts.
fn logged_cut(from: &Path, backup: &mut Backup, until: UnixMillis) -> Result<Option<Cut>, RestoreError> {
    let Some(home) = backup.groups.iter().min_by_key(|group| group.id()) else { return Ok(None) };
    let (mut last, mut next, mut removed) = (None, None, BTreeMap::new());
    'log: for file in home.log_files() {
        let mut file = file?;
        while let Some(chunk) = file.next_chunk()? {
            for entry in BackupEntries::decode(chunk)?.entries.iter().filter(|it| it.kind() == Kind::Command)
            {
                let Some(cut) = cut_in(entry) else {
                    // Files after the target may be damaged, so a cluster without cuts does not read them.
                    if backup.cut.is_none()
                        && last.is_none()
                        && Command::peek_stamp(&entry.payload) > Some(until)
                    {
                        break 'log;
                    }
                    continue;
                };
                for id in cut.ends.keys().filter(|id| backup.groups.iter().all(|group| group.id() != **id)) {
                    removed.entry(*id).or_insert_with(|| GroupBackup::open(from, *id).ok());
                }
                let is_usable = cut.is_within(backup.groups.iter().chain(removed.values().flatten()));
                if cut.at_ms <= until.get() {
                    last = Some((cut, is_usable));
                } else if is_usable || last.as_ref().is_none_or(|(_, is_usable)| *is_usable) {
                    next = Some(cut.at_ms);
                    break 'log;
                }
            }
        }
    }
    match last.filter(|(cut, _)| cut.ends.len() > 1) {
        None => Ok(None),
        Some((cut, true)) => {
            backup
                .groups
                .extend(removed.into_values().flatten().filter(|it| cut.ends.contains_key(&it.id())));
            Ok(Some(cut))
        }
        Some((cut, false)) => {
            let next = next.or(backup.cut.as_ref().map(|cut| cut.at_ms));
            let next =
                next.map(|at_ms| format!(", such as {}", date_of(UnixMillis(at_ms.next_multiple_of(1_000)))));
            Err(RestoreError::Refused(format!(
                "--until: the backup lacks a part of the cut of {}, which has the broker groups {:?}. Choose another \
                 time{}, or restore each group by its own time with --no-cut, which leaves out a removed group \
                 that was not copied up to that time",
                date_of(UnixMillis(cut.at_ms)),
                cut.ends.keys(),
                next.unwrap_or_default()
            )))
        }
    }
}

/// Spares decoding the messages.
fn is_command(entry: &Entry, name: &str) -> bool {
    Command::required_level(&entry.payload).is_some_and(|kind| kind.command == name)
}

fn cut_in(entry: &Entry) -> Option<Cut> {
    if !is_command(entry, "RecordCut") {
        return None;
    }
    let (_, Command::RecordCut(cut)) = Command::decode(&entry.payload).ok()? else { return None };
    Some(Cut { at_ms: cut.at.get(), ends: cut.ends })
}

#[cfg(test)]
mod tests {
    use ledgermq_backup::Run;
    use ledgermq_proto::admin::backup_piece::Piece;
    use ledgermq_proto::admin::{BackupChunk, BackupHead, BackupPiece, LogMark};
    use ledgermq_state::command::RecordCut;

    use super::*;

    /// Group 2 is copied up to entry 7, grows to entry 9, and is removed.
    #[test]
    fn a_time_before_a_removal_needs_the_removed_group() {
        let directory = tempfile::tempdir().unwrap();
        let run = Run::begin(directory.path(), "bank").unwrap();
        let cuts = [(10, &[1, 5][..]), (20, &[2, 7]), (30, &[3, 9]), (40, &[4])].map(|(at, indexes)| {
            let ends = (1..).zip(indexes.iter().map(|index| (1, *index))).collect();
            let payload = Command::RecordCut(RecordCut { at: UnixMillis(at), ends }).encode(UnixMillis(at));
            Entry { payload, ..Entry::default() }
        });
        for (group_id, entries) in [(1, cuts.to_vec()), (2, Vec::new())] {
            let content = BackupEntries { entries }.encode_to_vec();
            let (crc32c, last) = (crc32c::crc32c(&content), Some(LogMark { index: 7, chain: 0 }));
            let head = Piece::Head(BackupHead { group_id, last_index: 7, ..BackupHead::default() });
            let chunk = Piece::Chunk(BackupChunk { content: content.into(), crc32c, last, segment: Some(0) });
            let mut group = run.group(group_id, "g").unwrap();
            for piece in [head, chunk] {
                group.take(BackupPiece { piece: Some(piece) }).unwrap();
            }
            group.finish().unwrap();
        }
        run.finish(vec![1], None).unwrap();
        let choose = |until| {
            let mut backup = Backup::open(directory.path()).unwrap();
            let target = Target { until: Some(UnixMillis(until)), ignores_cuts: false };
            Limit::choose(directory.path(), &mut backup, target).map(|limit| (limit, backup.groups))
        };
        for (until, expected) in [(9, (None, 1)), (19, (Some(10), 2)), (20, (Some(20), 2)), (45, (None, 1))] {
            let (limit, groups) = choose(until).unwrap();
            assert_eq!((limit.cut.map(|cut| cut.at_ms), groups.len()), expected);
        }
        assert!(choose(35).err().unwrap().to_string().contains("lacks a part of the cut"));
        let (limit, groups) = choose(19).unwrap();
        let includes = |(term, index)| {
            limit.includes(&groups[1], &Entry { term, index, ..Entry::default() }, UnixMillis(99))
        };
        assert_eq!([(1, 5), (1, 6), (2, 5)].map(includes), [true, false, false]);
    }
}
