//! Verifies that a backup holds every message that its own state retains.
//!
//! A backup that starts with a snapshot has no bytes of the log before that snapshot. It is complete only if
//! one of its entries releases the log up to there. Earlier releases wrote backups without checking this.

use ledgermq_backup::GroupBackup;
use ledgermq_common::PhysicalOffset;
use ledgermq_proto::admin::BackupBase;
use ledgermq_proto::admin::backup_entries::{Entry, Kind};
use ledgermq_state::{BrokerState, Command};
use prost::Message as _;

use super::target::{Cursor, Limit};
use super::{Evicted, RestoreError};

/// Longer than any `ReleaseLog`, `RewindTime` or `RaiseFeatureLevel` command; spares decoding the messages.
const SHORT_BYTES_MAX: usize = 64;

/// A backup retains messages from before the start of its log.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "the backup of {group} is incomplete: its log starts at offset {log_start}, and retention had not released \
     the messages before that. Take a new backup in an empty directory, or restore without those messages with \
     --allow-incomplete"
)]
pub struct Gap {
    pub group: String,
    pub log_start: PhysicalOffset,
}

/// Reads every byte, and fails if a file is damaged or retained messages are missing. Returns what is elsewhere.
pub fn check(saved: &GroupBackup) -> Result<Evicted, RestoreError> {
    saved.verify_later_snapshots()?;
    let mut evicted = Evicted::default();
    let gap = read(saved, &Limit::default(), Some(&mut evicted))?;
    gap.map_or(Ok(evicted), |gap| Err(gap.into()))
}

/// Reads and verifies all that a restore up to `limit` would read.
pub(super) fn find_gap(saved: &GroupBackup, limit: &Limit) -> Result<Option<Gap>, RestoreError> {
    read(saved, limit, None)
}

fn read(
    saved: &GroupBackup,
    limit: &Limit,
    mut evicted: Option<&mut Evicted>,
) -> Result<Option<Gap>, RestoreError> {
    let mut starts_at = PhysicalOffset(0);
    if let Some(mut file) = saved.snapshot_file() {
        starts_at =
            PhysicalOffset(BackupBase::decode(file.next_chunk()?.unwrap_or_default())?.next_physical_offset);
        match &mut evicted {
            Some(evicted) => evicted.objects = BrokerState::survey_snapshot(Box::new(file))?.1,
            None => while file.next_chunk()?.is_some() {},
        }
    }
    let (mut released, mut cursor) = (PhysicalOffset(0), Cursor::new(saved, limit));
    'log: for chunk in saved.entries() {
        for entry in chunk? {
            if !cursor.advance(&entry) {
                break 'log;
            }
            if let Some(evicted) = &mut evicted {
                evicted.follow(&entry)?;
            }
            if let Some(Command::ReleaseLog(release)) = short_command(&entry) {
                released = released.max(release.below);
            }
        }
    }
    Ok((released < starts_at).then(|| Gap { group: saved.name().to_owned(), log_start: starts_at }))
}

pub(super) fn short_command(entry: &Entry) -> Option<Command> {
    if entry.kind() != Kind::Command || entry.payload.len() > SHORT_BYTES_MAX {
        return None;
    }
    Command::decode(&entry.payload).ok().map(|(_, command)| command)
}
