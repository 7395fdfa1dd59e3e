//! Chooses where a restore ends in each log.
//!
//! The choice depends only on the backup and the target, so all nodes that restore a broker group agree on it.

use ledgermq_backup::{Backup, Cut, GroupBackup, Layout, Point, Store};
use ledgermq_common::clock::{Clock as _, SystemClock, UnixMillis};
use ledgermq_common::times::date_of;
use ledgermq_proto::admin::backup_entries::{Entry, Kind};
use ledgermq_state::Command;

use super::check::short_command;
use super::stamps::{Stamps, stamp_of};
use super::{LogEnd, RestoreError};

/// The search for a cut in an archive first reads this much of the home group's log.
const SEARCH_WINDOW_MS: u64 = 60_000;
/// A cut is logged within this time after its instant.
const CUT_LOGGED_WITHIN_MS: u64 = 10_000;
/// To leave out archived entries of a longer period, the operator must say so.
const LEFT_OUT_MS_MAX: u64 = 60_000;
/// Times are printed in whole seconds.
const ROUNDING_MS: u64 = 1_000;
/// An archive that is further ahead of this machine was dated by a wrong clock.
const AHEAD_MS_MAX: u64 = 10 * 60_000;

/// The default is the last run of the backup.
#[derive(Debug, Clone, Copy, Default)]
pub struct Target {
    pub until: Option<UnixMillis>,
    /// Restores each broker group by its own log time, or to the end of its copy.
    pub ignores_cuts: bool,
    /// Users and roles are restored to the end of the source.
    pub keeps_access_changes: bool,
}

#[derive(Default)]
pub(super) struct Limit {
    until: Option<UnixMillis>,
    pub cut: Option<Cut>,
}

impl Limit {
    /// Adds to `backup` the broker groups that were removed after the target, and skips to the newest snapshots.
    pub fn choose(backup: &mut Backup, target: Target) -> Result<Self, RestoreError> {
        let cut = match target.until {
            _ if target.ignores_cuts => None,
            until if backup.layout == Layout::Archive => archived_cut(backup, until)?,
            Some(until) if backup.cut.as_ref().is_none_or(|last| until.get() < last.at_ms) => {
                logged_cut(backup, until)?
            }
            _ => backup.cut.clone(),
        };
        if let Some(why) =
            cut.as_ref().filter(|_| target.until.is_none()).and_then(|cut| staleness(backup, cut))
        {
            return Err(RestoreError::Refused(why));
        }
        // A group that the cut lacks was still on standby.
        let limit = Self { until: cut.as_ref().map(|cut| UnixMillis(cut.at_ms)).or(target.until), cut };
        if let (Some(id), None) = (backup.lacking.first(), &limit.cut) {
            let lacks = format!("the first upload of the broker group with id {id} had not finished");
            if target.until.is_none() {
                let way_out = "To restore the others, give it standby = true, and pass --until with --no-cut";
                return Err(RestoreError::Refused(format!("{lacks}. {way_out}")));
            }
            backup.warnings.push(format!("{lacks}, so it is not restored"));
        }
        for removed in std::mem::take(&mut backup.removed) {
            let copied_until = UnixMillis(removed.latest().taken_ms);
            let is_needed = match (&limit.cut, target.until) {
                (Some(cut), _) => cut.ends.contains_key(&removed.id()),
                (None, Some(until)) if copied_until >= until => limit.may_include(&removed, |_| true)?,
                (None, Some(_)) if target.ignores_cuts => {
                    backup.warnings.push(format!(
                        "left out the removed broker group {}, whose copy ends at {}; to restore its messages, \
                         choose a time within its copy",
                        removed.name(),
                        date_of(copied_until)
                    ));
                    false
                }
                _ => false,
            };
            backup.groups.extend(is_needed.then_some(removed));
        }
        for saved in &mut backup.groups {
            let end = limit.cut.as_ref().and_then(|cut| cut.ends.get(&saved.id()));
            let until = if end.is_some() { target.until } else { limit.until };
            let index = end.map_or(u64::MAX, |(_, index)| *index);
            saved.start_before(Point { index, taken_ms: until.map_or(u64::MAX, UnixMillis::get) });
        }
        Ok(limit)
    }

    /// Whether that entry is the group's last one in the cut, so that no further file is needed.
    pub fn ends_at(&self, saved: &GroupBackup, index: u64) -> bool {
        self.cut.as_ref().and_then(|cut| cut.ends.get(&saved.id())).is_some_and(|(_, last)| *last == index)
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
        let mut cursor = Cursor::new(saved, self);
        for chunk in saved.entries() {
            for entry in chunk? {
                if !cursor.advance(&entry) {
                    return Ok(false);
                }
                if entry.kind() == Kind::Command && is_wanted(&entry) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }

    /// Says beforehand what the restore of a group will reach.
    pub fn describe(&self, saved: &GroupBackup) -> String {
        let series = if saved.series().is_empty() {
            String::new()
        } else {
            format!(" from series {}", saved.series())
        };
        let latest = UnixMillis(saved.latest().taken_ms);
        let reach = if self.cut.is_some() { self.until } else { self.until.map(|until| until.min(latest)) };
        format!("{}: restoring{series} up to {}", saved.name(), date_of(reach.unwrap_or(latest)))
    }
}

/// Walks through the log of one group up to a limit.
pub(super) struct Cursor<'a> {
    saved: &'a GroupBackup,
    limit: &'a Limit,
    stamps: Stamps,
    pub end: LogEnd,
}

impl<'a> Cursor<'a> {
    pub fn new(saved: &'a GroupBackup, limit: &'a Limit) -> Self {
        Self { saved, limit, stamps: Stamps::default(), end: LogEnd::default() }
    }

    /// At the end: a warning if the entries after it have stamps that cannot be compared with the target.
    pub fn doubt(&self, target: Target) -> Option<String> {
        let (saved, until) = (self.saved, target.until?);
        (saved.was_clock_ahead_at(until.get()) || self.stamps.is_in_doubt(saved)).then(|| {
            format!(
                "warning: {} is restored only up to {}. A clock that was ahead dated the next entries, so some may \
                 precede --until; a time after the correction of that clock restores them",
                saved.name(),
                date_of(self.end.at)
            )
        })
    }

    /// Moves to `entry`, unless the restore ends before it.
    pub fn advance(&mut self, entry: &Entry) -> bool {
        let (saved, limit, stamp) = (self.saved, self.limit, stamp_of(entry).unwrap_or(0));
        let is_restored = match (limit.cut.as_ref().and_then(|cut| cut.ends.get(&saved.id())), limit.until) {
            // After a recovery, entries of a later term have the indexes of the lost ones.
            (Some(&(term, index)), _) => entry.term <= term && entry.index <= index,
            (None, Some(until)) => {
                entry.index <= saved.earliest().index
                    || !self.stamps.is_after(saved, entry.index, stamp, until.get())
            }
            (None, None) => true,
        };
        if is_restored {
            let at = match short_command(entry) {
                Some(Command::RewindTime(rewind)) => rewind.to,
                _ => self.end.at.max(UnixMillis(stamp)),
            };
            self.end = LogEnd { index: entry.index, at };
        }
        is_restored
    }
}

/// Fails if an object is missing that a restore to this time needs, and names the last time before it. Reads nothing.
pub fn check_objects(backup: &Backup, until: Option<UnixMillis>) -> Result<(), RestoreError> {
    let until_ms = until.map_or(u64::MAX, UnixMillis::get);
    let gaps = backup.groups.iter().filter_map(|saved| Some((saved.first_gap(until_ms)?, saved)));
    let first = gaps
        .filter(|((_, complete_ms), _)| *complete_ms < until_ms)
        .min_by_key(|((_, complete_ms), _)| *complete_ms);
    let Some(((missing, complete_ms), saved)) = first else { return Ok(()) };
    let way_out = match complete_ms > saved.earliest().taken_ms {
        true => format!("restore what precedes them with --until {}", date_of(UnixMillis(complete_ms))),
        false => "use another copy".to_owned(),
    };
    Err(RestoreError::Refused(format!(
        "{}: in series {}, {missing}. If the bucket is a replica, wait for them; otherwise {way_out}",
        saved.name(),
        saved.series()
    )))
}

/// As [`Limit::choose`], and fails unless the restore reaches the target.
pub(super) fn choose_checked(backup: &mut Backup, target: Target) -> Result<Limit, RestoreError> {
    let (limit, objects) = (Limit::choose(backup, target), check_objects(backup, target.until));
    // A cut may end before the missing objects.
    let is_spared = |limit: &Limit| {
        let complete =
            backup.groups.iter().filter_map(|saved| saved.first_gap(u64::MAX)).map(|(_, ms)| ms).min();
        limit.cut.as_ref().is_some_and(|cut| Some(cut.at_ms) <= complete)
    };
    if !limit.as_ref().is_ok_and(is_spared) {
        objects?;
    }
    let limit = limit?;
    let Some(until) = target.until else { return Ok(limit) };
    let latest = || {
        backup
            .groups
            .iter()
            .filter(|saved| limit.cut.as_ref().is_none_or(|cut| cut.ends.contains_key(&saved.id())))
    };
    let latest = || latest().map(|saved| saved.latest().taken_ms);
    let newest_ms = latest().max().unwrap_or(0);
    if backup.layout == Layout::Archive && newest_ms > SystemClock.now().get() + AHEAD_MS_MAX {
        return Err(RestoreError::Refused(format!(
            "--until: the archive ends at {}, which is in the future, so a clock is wrong and times cannot be compared. \
             Check this machine's clock, or restore everything without --until",
            date_of(UnixMillis(newest_ms))
        )));
    }
    let reach_ms = latest().min().unwrap_or(0).max(limit.cut.as_ref().map_or(0, |cut| cut.at_ms));
    if until.get() > reach_ms + ROUNDING_MS {
        let (asked, reach) = (date_of(until), date_of(UnixMillis(reach_ms)));
        let why =
            format!("--until {asked} is beyond this copy of the log, which is complete only up to {reach}");
        if !target.ignores_cuts {
            return Err(RestoreError::Refused(format!("{why}. Accept that with --until {reach}")));
        }
        backup.warnings.push(why);
    }
    Ok(limit)
}

/// The last cut up to `until`. `None` if the cluster then had one broker group, or took no cuts.
fn logged_cut(backup: &Backup, until: UnixMillis) -> Result<Option<Cut>, RestoreError> {
    let Some(home) = backup.groups.first() else { return Ok(None) };
    let (mut last, mut next, mut stamps) = (None, None, Stamps::default());
    'log: for chunk in home.entries() {
        for entry in chunk?.iter().filter(|it| it.kind() == Kind::Command) {
            let cut = cut_in(entry);
            let at_ms = cut.as_ref().map_or(stamp_of(entry).unwrap_or(0), |cut| cut.at_ms);
            let is_after = stamps.is_after(home, entry.index, at_ms, until.get());
            let Some(cut) = cut.filter(|cut| is_after || cut.at_ms <= until.get()) else {
                // Files after the target may be damaged, so a cluster without cuts does not read them.
                if backup.cut.is_none() && last.is_none() && is_after {
                    break 'log;
                }
                continue;
            };
            let is_usable = cut.is_within(backup.groups.iter().chain(&backup.removed));
            if cut.at_ms <= until.get() {
                last = Some((cut, is_usable));
            } else if is_usable || last.as_ref().is_none_or(|(_, is_usable)| *is_usable) {
                next = Some(cut.at_ms);
                break 'log;
            }
        }
    }
    match last.filter(|(cut, _)| cut.ends.len() > 1) {
        None => Ok(None),
        Some((cut, true)) => Ok(Some(cut)),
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

/// Opens the series for that time. While only some broker groups have completed a new series, those are the old ones.
pub fn open(from: &Store, target: Target) -> Result<Backup, RestoreError> {
    let backup = Backup::open_at(from, target.until)?;
    if backup.layout == Layout::Archive
        && !target.ignores_cuts
        && check_objects(&backup, target.until).is_ok()
        && matches!(archived_cut(&backup, target.until), Err(RestoreError::Refused(_)))
        && let Some(reached) = backup.groups.iter().map(|group| UnixMillis(group.latest().taken_ms)).min()
        && target.until.is_none_or(|until| reached < until)
    {
        return Ok(Backup::open_at(from, Some(reached))?);
    }
    Ok(backup)
}

/// Says so if the archive has entries from long after its last complete cut.
fn staleness(backup: &Backup, cut: &Cut) -> Option<String> {
    let time_of = |entry: Entry| match cut_in(&entry) {
        Some(cut) => Some(cut.at_ms),
        None => {
            Command::peek_stamp(&entry.payload).filter(|_| entry.kind() == Kind::Command).map(UnixMillis::get)
        }
    };
    // A file that cannot be read is reported if the restore needs it.
    let newest = |group: &GroupBackup| {
        let newest = group.last_entries().map_while(Result::ok).flatten().filter_map(time_of).max();
        Some((newest?.min(group.latest().taken_ms), group.name().to_owned()))
    };
    let (newest_ms, name) =
        backup.groups.iter().filter(|_| backup.layout == Layout::Archive).filter_map(newest).max()?;
    (newest_ms > cut.at_ms + LEFT_OUT_MS_MAX).then(|| {
        format!(
            "{name} is archived up to {}, but the last cut of all broker groups is that of {}, because another one was \
             down or its archive is behind. Accept that with --until {}, or restore each group to its own end with --no-cut",
            date_of(UnixMillis(newest_ms)),
            date_of(UnixMillis(cut.at_ms)),
            date_of(UnixMillis(cut.at_ms.next_multiple_of(1_000)))
        )
    })
}

/// The last cut up to `until` that the archives of all its broker groups reach. `None` as for [`logged_cut`].
fn archived_cut(backup: &Backup, until: Option<UnixMillis>) -> Result<Option<Cut>, RestoreError> {
    let until_ms = until.map_or(u64::MAX, UnixMillis::get);
    let Some(home) = backup.groups.first() else { return Ok(None) };
    let is_recent = |removed: &GroupBackup| removed.latest().taken_ms >= home.earliest().taken_ms;
    if backup.groups.len() + backup.lacking.len() == 1 && !backup.removed.iter().any(is_recent) {
        return Ok(None);
    }
    let end_ms = backup.groups.iter().map(|group| group.latest().taken_ms).fold(until_ms, u64::min);
    let mut window_ms = SEARCH_WINDOW_MS;
    loop {
        let (since_ms, mut last, mut has_cuts) = (end_ms.saturating_sub(window_ms), None, false);
        visit_cuts(home, since_ms, until_ms.saturating_add(CUT_LOGGED_WITHIN_MS), |cut| {
            // Without a snapshot, the log shows that the cluster took no cuts before its first one.
            has_cuts |= cut.at_ms <= until_ms || home.earliest().index > 0;
            let is_early_enough = cut.at_ms <= until_ms;
            if is_early_enough
                && (cut.ends.len() == 1 || cut.is_within(backup.groups.iter().chain(&backup.removed)))
            {
                last = Some(cut);
            }
            is_early_enough
        })?;
        match last {
            Some(cut) => return Ok(Some(cut).filter(|cut| cut.ends.len() > 1)),
            None if !home.begins_after(since_ms) => window_ms = window_ms.saturating_mul(16),
            None if !has_cuts => return Ok(None),
            None => {
                let lacks = backup.lacking.first().map(|id| format!(", and nothing of the one with id {id}"));
                return Err(RestoreError::Refused(format!(
                    "the archive has no cut up to that time that all broker groups reach{}. `restore --check` prints \
                     the times that can be restored; --no-cut restores each group by itself",
                    lacks.unwrap_or_default()
                )));
            }
        }
    }
}

/// Passes the cuts that were logged in about that period to `goes_on`, until it returns false.
fn visit_cuts(
    home: &GroupBackup,
    since_ms: u64,
    until_ms: u64,
    mut goes_on: impl FnMut(Cut) -> bool,
) -> Result<(), RestoreError> {
    let mut stamps = Stamps::default();
    for chunk in home.entries_since(since_ms) {
        for entry in chunk?.iter().filter(|it| it.kind() == Kind::Command) {
            let cut = cut_in(entry);
            let at_ms = cut.as_ref().map_or(stamp_of(entry).unwrap_or(0), |cut| cut.at_ms);
            // No entry is newer than its upload.
            let is_possible = at_ms <= home.latest().taken_ms;
            let is_late = is_possible && stamps.is_after(home, entry.index, at_ms, until_ms);
            let is_misdated = !is_late && at_ms > until_ms;
            if cut.filter(|_| !is_misdated).map_or(is_late, |cut| !goes_on(cut)) {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// The times that `--until` can choose from.
#[derive(Debug, Clone)]
pub struct Span {
    /// 0 from the creation of the cluster.
    pub from_ms: u64,
    pub to_ms: u64,
    /// Where a restore without `--until` ends.
    pub cut_ms: Option<u64>,
    /// Why that restore would be rejected.
    pub warning: Option<String>,
}

pub fn span(backup: &Backup) -> Result<Span, RestoreError> {
    let mut from_ms = backup.groups.iter().map(|group| group.earliest().taken_ms).max().unwrap_or(0);
    let to_ms = backup.groups.iter().map(|group| group.latest().taken_ms).min().unwrap_or(0);
    let cut = if backup.layout == Layout::Archive { archived_cut(backup, None)? } else { backup.cut.clone() };
    if let Some(home) =
        backup.groups.first().filter(|_| from_ms > 0 && backup.layout == Layout::Archive && cut.is_some())
    {
        visit_cuts(home, from_ms.saturating_sub(SEARCH_WINDOW_MS), u64::MAX, |cut| {
            let is_usable = cut.is_within(backup.groups.iter().chain(&backup.removed));
            from_ms = from_ms.max(if is_usable { cut.at_ms } else { 0 });
            !is_usable
        })?;
    }
    // In an idle cluster, only its own record follows the last cut.
    let is_final = |cut: &Cut| {
        backup.groups.iter().zip([1].into_iter().chain(std::iter::repeat(0))).all(|(group, record)| {
            cut.ends.get(&group.id()).is_some_and(|(_, index)| index + record >= group.latest().index)
        })
    };
    let to_ms =
        cut.as_ref().map_or(to_ms, |cut| if is_final(cut) { to_ms.max(cut.at_ms) } else { cut.at_ms });
    let (warning, cut_ms) = (cut.as_ref().and_then(|cut| staleness(backup, cut)), cut.map(|cut| cut.at_ms));
    Ok(Span { from_ms, to_ms: to_ms.max(from_ms), cut_ms, warning })
}

/// Spares decoding the messages.
pub(super) fn is_command(entry: &Entry, name: &str) -> bool {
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
    use futures_util::StreamExt as _;
    use ledgermq_backup::Run;
    use ledgermq_backup::series::{self, Owner, Series};
    use ledgermq_proto::admin::backup_piece::Piece;
    use ledgermq_proto::admin::{BackupChunk, BackupEntries, BackupHead, BackupPiece, LogMark};
    use ledgermq_state::command::RecordCut;
    use prost::Message as _;

    use super::*;

    /// Appends one entry for each command, written and uploaded at its time in seconds.
    async fn archive(series: &mut Series, group_id: u32, commands: &[(u64, Command)]) {
        series.describe(&format!("g{group_id}"), vec![1, 2], 1);
        for (at_s, command) in commands {
            let (index, taken_ms) = (series.last().map_or(0, |last| last.index + 1), at_s * 1000);
            let entries =
                vec![Entry { index, payload: command.encode(UnixMillis(taken_ms)), ..Entry::default() }];
            let content = BackupEntries { entries }.encode_to_vec();
            let (crc32c, last) = (crc32c::crc32c(&content), Some(LogMark { index, chain: index }));
            let head =
                Piece::Head(BackupHead { group_id, last_index: index, taken_ms, ..BackupHead::default() });
            let chunk = Piece::Chunk(BackupChunk { content: content.into(), crc32c, last, segment: Some(0) });
            let pieces = [head, chunk].map(|piece| Ok(BackupPiece { piece: Some(piece) }));
            series.append(futures_util::stream::iter(pieces).boxed(), &|_| ()).await.unwrap();
        }
    }

    #[tokio::test]
    async fn an_archive_ends_at_the_last_cut_that_all_groups_reach_and_says_if_that_is_old() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::directory(directory.path());
        series::claim(&store, "bank", Layout::Archive).await.unwrap();
        let cut = |at_s: u64, home, other| {
            let ends = [(1, (1, home)), (2, (1, other))].into();
            (at_s, Command::RecordCut(RecordCut { at: UnixMillis(at_s * 1000), ends }))
        };
        let work =
            |at_s| (at_s, Command::ReleaseLog(ledgermq_state::ReleaseLog { below: Default::default() }));
        let [mut home, mut other] = [1, 2].map(|id| Series::new(&store, id, 1, Owner::default()));
        let chosen = |until_s: Option<u64>| {
            let target = Target { until: until_s.map(|at_s| UnixMillis(at_s * 1000)), ..Target::default() };
            Limit::choose(&mut open(&store, target)?, target)
                .map(|limit| limit.cut.map(|cut| cut.at_ms / 1000))
        };
        archive(&mut home, 1, &[work(1), cut(10, 0, 0), cut(1_000, 1, 1), cut(1_010, 2, 2)]).await;
        archive(&mut other, 2, &[work(5), work(995)]).await;
        assert_eq!(
            [None, Some(999), Some(2_000)].map(|until| chosen(until).unwrap()),
            [1_000, 10, 1_000].map(Some)
        );

        archive(&mut home, 1, &[cut(2_000, 3, 2)]).await;
        assert!(
            chosen(None).unwrap_err().to_string().contains("Accept that with --until 1970-01-01T00:16:40")
        );
        archive(&mut other, 2, &[work(1_005)]).await;
        assert_eq!(chosen(None).unwrap(), Some(2_000));
    }

    #[tokio::test]
    async fn a_time_at_which_the_clock_was_ahead_gets_a_warning() {
        let directory = tempfile::tempdir().unwrap();
        let store = Store::directory(directory.path());
        series::claim(&store, "bank", Layout::Archive).await.unwrap();
        let work =
            |at_s| (at_s, Command::ReleaseLog(ledgermq_state::ReleaseLog { below: Default::default() }));
        // From 1,000 s to 1,500 s, the clock is 300 s ahead.
        let times_s = [100, 990, 1_300, 1_500, 1_700, 1_790, 1_500, 1_900];
        archive(&mut Series::new(&store, 1, 1, Owner::default()), 1, &times_s.map(work)).await;
        let (saved, limit) = (Backup::open(&store).unwrap().groups.remove(0), Limit::default());
        let warns = |until_s: u64| {
            let target = Target { until: Some(UnixMillis(until_s * 1000)), ..Target::default() };
            Cursor::new(&saved, &limit).doubt(target).is_some()
        };
        assert_eq!([500, 1_100, 1_400, 1_600].map(warns), [false, true, true, false]);
    }

    /// Group 2 is copied up to entry 7, grows to entry 9, and is removed.
    #[test]
    fn a_time_before_a_removal_needs_the_removed_group() {
        let directory = tempfile::tempdir().unwrap();
        let run = Run::begin(directory.path(), "bank").unwrap();
        let cuts = [(10, &[1, 5][..]), (20, &[2, 7]), (30, &[3, 9]), (40, &[4])].map(|(at, indexes)| {
            let ends = (1..).zip(indexes.iter().map(|index| (1, *index))).collect();
            let payload = Command::RecordCut(RecordCut { at: UnixMillis(at), ends }).encode(UnixMillis(at));
            Entry { payload, index: at / 10 - 1, ..Entry::default() }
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
            let mut backup = Backup::open(&Store::directory(directory.path())).unwrap();
            let target = Target { until: Some(UnixMillis(until)), ..Target::default() };
            Limit::choose(&mut backup, target).map(|limit| (limit, backup.groups))
        };
        for (until, expected) in [(9, (None, 1)), (19, (Some(10), 2)), (20, (Some(20), 2)), (45, (None, 1))] {
            let (limit, groups) = choose(until).unwrap();
            assert_eq!((limit.cut.map(|cut| cut.at_ms), groups.len()), expected);
        }
        assert!(choose(35).err().unwrap().to_string().contains("lacks a part of the cut"));
        let (limit, groups) = choose(19).unwrap();
        let includes = |(term, index)| {
            Cursor::new(&groups[1], &limit).advance(&Entry { term, index, ..Entry::default() })
        };
        assert_eq!([(1, 5), (1, 6), (2, 5)].map(includes), [true, false, false]);
    }
}
