//! The state of a group, rebuilt from a stopped log in a temporary directory (`TMPDIR`).

use std::io;
use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{FeatureLevel, GroupId, LogIndex, PhysicalOffset};
use ledgermq_raft_store::offline::{Step, StoppedLog, StoredSnapshot, Survey};
use ledgermq_raft_store::store::{EntryKind, StoredEntry};
use ledgermq_raft_store::{AppliedEntry, SnapshotReader, StateMachine as _};
use ledgermq_state::{
    Answer, BrokerState, CHECKPOINT_BYTES, CheckpointMode, Command, KeptFiles, Location, NobodyWaits, Roster,
    StateConfig,
};
use tempfile::TempDir;

use super::OfflineError;
use super::kept::Kept;

pub(super) struct Replay {
    pub(super) state: Arc<BrokerState>,
    /// A checkpoint moves the indexes from memory to the temporary directory.
    bytes_since_checkpoint: u64,
    _directory: TempDir,
}

impl Replay {
    pub(super) fn empty(group: GroupId) -> io::Result<Self> {
        let directory = tempfile::Builder::new().prefix("ledgermq-replay-").tempdir()?;
        let config = StateConfig {
            group,
            directory: Some(directory.path().to_owned()),
            checkpoints: CheckpointMode::OnDemand,
        };
        let state = BrokerState::open(config, Arc::new(NobodyWaits)).map_err(io::Error::other)?;
        Ok(Self { state, bytes_since_checkpoint: 0, _directory: directory })
    }

    /// Verifies the whole snapshot.
    pub(super) fn of_snapshot(log: &StoppedLog, snapshot: &StoredSnapshot) -> io::Result<Self> {
        let replay = Self::empty(log.group())?;
        replay.state.restore(snapshot.id(), whole_body(log, snapshot)?)?;
        Ok(replay)
    }

    pub(super) fn apply(&mut self, entry: &StoredEntry) -> io::Result<Option<Answer>> {
        let applied =
            AppliedEntry { id: entry.id, payload_at: entry.payload_at, payload: entry.payload.clone() };
        let mut answers = Vec::new();
        self.state.apply(&[applied], &mut answers).map_err(io::Error::other)?;
        self.bytes_since_checkpoint += entry.payload.len() as u64;
        if self.bytes_since_checkpoint >= CHECKPOINT_BYTES {
            self.bytes_since_checkpoint = 0;
            self.state.log_flushed(entry.id.index);
            self.state.checkpoint()?;
        }
        Ok(answers.pop().map(|answer| answer.into_value()))
    }

    /// Names messages that are neither in the log nor in `files`. The state must be that of `base`. The seals that
    /// released the log before it usually follow it, so the log is replayed as far as it is readable.
    pub(super) fn find_lacking_kept(
        mut self,
        log: &StoppedLog,
        base: &StoredSnapshot,
        files: Arc<KeptFiles>,
    ) -> Result<Option<String>, OfflineError> {
        if let Err(lacking) = self.state.check_kept(&files) {
            return Ok(Some(lacking));
        }
        self.state.attach_kept_files(files);
        let (begin, log_start) = (base.id().index, base.next_physical_offset());
        for step in log.walk() {
            // No later seal holds anything before the log.
            if self.state.retained_from() >= log_start {
                break;
            }
            match step? {
                Step::Entry(entry, _) if entry.kind == EntryKind::Normal && entry.id.index > begin => {
                    self.apply(&entry)?;
                }
                Step::Damage(damage) if damage.last_lost.is_none_or(|lost| lost > begin) => break,
                _ => {}
            }
        }
        Ok(self.state.check_pending_seals(log_start).err())
    }
}

/// The body with the contents of the files that it names. Restoring the stored body would hard-link those
/// files, which changes the source.
pub(super) fn whole_body(log: &StoppedLog, snapshot: &StoredSnapshot) -> io::Result<SnapshotReader> {
    let whole =
        BrokerState::whole_snapshot(&log.snapshots_directory(), snapshot.body(), snapshot.body_bytes()?)?;
    Ok(whole.unwrap_or_else(|| snapshot.body()))
}

/// What a new group that is made of a log needs to know about it.
pub(super) struct Contents {
    pub(super) survey: Survey,
    /// The snapshot that the log begins with, verified; `None` if the log has its first entry.
    pub(super) base: Option<StoredSnapshot>,
    /// The log time at the last entry; 0 if there is no command.
    pub(super) last_at: UnixMillis,
    /// The newest roster.
    pub(super) roster: Option<Roster>,
    pub(super) feature_level: FeatureLevel,
    /// Set if the state refers to messages before `base`, as on a replica that was still catching up.
    pub(super) incomplete: Option<String>,
    pub(super) kept: Kept,
    /// Where messages are that may be only in a bucket.
    pub(super) evicted_to: Option<Location>,
}

impl Contents {
    /// An error if the log has lost its beginning and the snapshot that replaces it is unusable.
    pub(super) fn read(log: &StoppedLog) -> Result<Self, OfflineError> {
        let (mut base, mut last_at, mut roster) = (None, UnixMillis(0), None);
        let (mut released, mut feature_level) = (PhysicalOffset(0), FeatureLevel::FIRST);
        let (kept, mut lacking) = (super::kept::open(log)?, None);
        let (files, mut evicted_to, mut reserved_in) = (kept.store.current(), None, None);
        if let Some(begin) = log.begins_after() {
            let (snapshot, replay) = restore_base(log, begin)?;
            (last_at, roster) = (replay.state.now(), replay.state.roster());
            (released, feature_level) = (replay.state.retained_from(), replay.state.feature_level());
            let objects = replay.state.evicted_objects();
            let remote = objects.needed().find(|object| !files.has_returned(object.at.number));
            evicted_to = remote.map(|object| Location::clone(&object.at.location));
            reserved_in = objects.location.as_deref().cloned();
            lacking = replay.find_lacking_kept(log, &snapshot, kept.store.current())?;
            base = Some(snapshot);
        }
        let survey = log.survey(|entry| {
            if entry.kind != EntryKind::Normal {
                return;
            }
            last_at = last_at.max(Command::peek_stamp(&entry.payload).unwrap_or_default());
            match Command::decode(&entry.payload) {
                Ok((_, Command::SetRoster(set)))
                    if roster.as_ref().is_none_or(|it| it.version < set.version) =>
                {
                    roster = Some(set);
                }
                Ok((_, Command::ReserveObjects(reserve))) => reserved_in = Some(reserve.location),
                Ok((_, Command::EvictQueues(_))) => evicted_to.clone_from(&reserved_in),
                Ok((_, Command::ReturnObjects(all)))
                    if files.has_returned(all.next_number.saturating_sub(1)) =>
                {
                    evicted_to = None;
                }
                Ok((_, Command::RewindTime(rewind))) => last_at = rewind.to,
                Ok((_, Command::ReleaseLog(release))) => released = released.max(release.below),
                Ok((_, Command::RaiseFeatureLevel(raise))) => feature_level = feature_level.max(raise.level),
                _ => {}
            }
        })?;
        let begins_at = base.as_ref().map(StoredSnapshot::next_physical_offset);
        let incomplete = begins_at.filter(|at| released < *at).map(|at| {
            format!(
                "the replica lacks the retained messages between the physical offsets {released} and {at}"
            )
        });
        Ok(Self {
            survey,
            base,
            last_at,
            roster,
            feature_level,
            incomplete: incomplete.or(lacking),
            kept,
            evicted_to,
        })
    }

    /// Fails unless the kept files are whole, and fit a log that ends at `last`. Files that are ahead of it may have
    /// offsets that the new group would assign again.
    pub(super) fn check_kept(&self, last: LogIndex) -> Result<(), OfflineError> {
        let files = self.kept.store.current();
        let why =
            match self.kept.store.damage().or_else(|| files.files().find_map(|file| file.verify().err())) {
                Some(damage) => damage.to_string(),
                None if files.last_entry() > last => {
                    format!(
                        "the kept files reflect entry {}, and the readable log ends at entry {last}",
                        files.last_entry()
                    )
                }
                None => return Ok(()),
            };
        Err(OfflineError::Rejected(format!(
            "{why}. Use another replica, or save the messages with `ledgermq export --to FILE`"
        )))
    }
}

/// A later snapshot cannot replace it: the state may refer to messages that are stored before that one.
pub(super) fn restore_base(
    log: &StoppedLog,
    begin: LogIndex,
) -> Result<(StoredSnapshot, Replay), OfflineError> {
    let snapshot = log.snapshots()?.into_iter().find(|snapshot| snapshot.id().index == begin);
    let restored = snapshot
        .ok_or_else(|| io::Error::other("it is missing, or its header is damaged"))
        .and_then(|snapshot| Replay::of_snapshot(log, &snapshot).map(|replay| (snapshot, replay)));
    restored.map_err(|error| {
        OfflineError::Rejected(format!(
            "the log in {} begins with the snapshot of entry {begin}, which cannot be restored: {error}. Use \
             another replica, or save the messages with `ledgermq export --dir {} --to FILE`",
            log.directory().display(),
            log.directory().display()
        ))
    })
}
