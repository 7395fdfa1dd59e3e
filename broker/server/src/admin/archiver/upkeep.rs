//! The leader's periodic check of its series: it adds snapshots, fills gaps, and deletes what has expired.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ledgermq_admin::node::PeerReply;
use ledgermq_admin::{CUT_PAUSE_MAX, Cutter};
use ledgermq_backup::Layout;
use ledgermq_backup::series::{self, Series, Survey, Tail};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_common::{LogIndex, features};
use tokio::time::{Instant, sleep};

use super::{Archiver, LogCopy, Result, TICK};
use crate::admin::{at_leader, health};
use crate::execution::agreement::Limit;

/// The archive holds up to this part of its retention in addition.
const BASES_PER_RETENTION: u64 = 4;
/// A restore downloads the log since the newest base.
const BASE_INTERVAL_MS_MAX: u64 = 24 * 60 * 60 * 1000;
const RETRY_AFTER: Duration = Duration::from_secs(30);
const CUT_WITHIN: Duration = Duration::from_secs(5);
/// A longer series is listed less often, so that the cost of listing does not grow with it.
const LISTED_PER_CHECK: usize = 20_000;

/// What this leader's earlier checks have found in a series.
#[derive(Default)]
struct Progress {
    series: Option<Series>,
    tail: Option<Tail>,
    /// Checks that may list only the tail.
    short_checks: usize,
    /// In which the log after the newest base begins.
    base_segment: Option<u64>,
    verified_base: Option<u64>,
}

impl Archiver<'_> {
    pub(super) async fn keep_checking(&self) {
        let (mut due, mut progress) = (Instant::now(), Progress::default());
        loop {
            sleep(TICK).await;
            // It fails while another broker group is down, which is reported by itself.
            if self.needs_cut.load(Ordering::Relaxed) && self.take_cut().await.is_ok() {
                self.needs_cut.store(false, Ordering::Relaxed);
            }
            let series = self.current.lock().clone();
            let Some(mut series) = series.filter(|_| self.is_in_service()) else { continue };
            if progress.series.as_ref() != Some(&series) {
                progress = Progress { series: Some(series.clone()), ..Progress::default() };
            }
            // Set again by the check, so that a failure is retried only when it is due.
            let is_urgent = progress.base_segment.take_if(|segment| self.outgrows_disk(*segment)).is_some()
                | self.needs_check.swap(false, Ordering::Relaxed);
            if Instant::now() < due && !is_urgent {
                continue;
            }
            series.shares_parts = self.shares_parts();
            let checked = self.check(&series, &mut progress, is_urgent).await;
            due = Instant::now()
                + self.check_interval().min(if checked.is_ok() { Duration::MAX } else { RETRY_AFTER });
            // A failed deletion costs only space, and is not repeated sooner.
            let checked = checked.and_then(|expired| expired);
            self.report(checked, |status| &mut status.check_error);
        }
    }

    async fn take_cut(&self) -> Result {
        if self.groups_in_service().len() > 1 && self.hosted.state().feature_level() >= features::CUTS {
            let cutter = Cutter::new(self.edge.clone(), CUT_WITHIN)?;
            cutter.probe().await?;
            cutter.log(cutter.cut(CUT_PAUSE_MAX).await?).await?;
        }
        Ok(())
    }

    /// The inner error is one that an early retry would not end.
    async fn check(&self, series: &Series, progress: &mut Progress, is_urgent: bool) -> Result<Result> {
        let store = &self.archive.store;
        let newest = self.find_series().await;
        if !newest.as_ref().is_ok_and(|newest| newest == series) {
            self.is_superseded
                .store(self.is_foreign.load(Ordering::Relaxed) || newest.is_ok(), Ordering::Relaxed);
            return Err(format!("{series} is no longer the newest series; continuing in {}", newest?).into());
        }
        series::claim(store, self.node.cluster(), Layout::Archive).await?;
        let all = Series::all(store, self.hosted.id().get()).await?;
        let unrivalled = || {
            match all.iter().find(|other| other.overlaps(series)) {
            Some(rival) => Err(format!(
                "another history of this broker group has written {rival} at the same time, so a restore needs \
                 --series {}; if that was a drill, delete it",
                series.folder()
            )
            .into()),
            None => Ok(()),
        }
        };
        if let Some(tail) = progress.tail.take().filter(|_| progress.short_checks > 0 && !is_urgent) {
            (progress.tail, progress.short_checks) =
                (series.follow_tail(tail).await?, progress.short_checks - 1);
            if progress.tail.is_some() {
                return Ok(unrivalled());
            }
        }
        let mut survey = series.survey().await?;
        for last in survey.last_entries() {
            if self.is_of_other_history(last).await? {
                // A deposed leader lacks the entries of its successor.
                at_leader::confirm_leadership(self.hosted).await?;
                return Err(format!(
                    "another history of this broker group has written to {series}, as a started copy of a disk does, \
                     so a restore needs --series; stop the copy, and set archive.url to a new place"
                )
                .into());
            }
        }
        let first_local = self.hosted.group().status().purged.map_or(0, |purged| purged.get() + 1);
        if self.needs_base(&survey, first_local) {
            series.add_base(self.pieces(LogCopy::begin(self.node, self.hosted, None).await??)).await?;
            self.needs_cut.store(true, Ordering::Relaxed);
            survey = series.survey().await?;
        }
        let local = Vec::from_iter(survey.gaps().filter(|gap| gap.first() >= first_local));
        for gap in &local {
            tracing::warn!(group = %self.hosted.name(), %series, %gap, "uploading a part of the archive again");
            let mut copy = LogCopy::begin(self.node, self.hosted, gap.after).await??;
            copy.export.last = copy.export.last.min(LogIndex(gap.last));
            series.fill(gap, self.pieces(copy)).await?;
        }
        if !local.is_empty() {
            survey = series.survey().await?;
        }
        let horizon_ms = self.horizon_ms().await?;
        self.report_gaps(series, &survey, &all);
        let start = survey.newest_base().map_or(0, |base| base.index);
        if let Some(gap) = survey.gaps().find(|gap| gap.last >= start) {
            return Err(format!("{series}: {gap}").into());
        }
        progress.base_segment = survey.newest_base_segment();
        if horizon_ms > 0 {
            at_leader::confirm_leadership(self.hosted).await?;
            if let Err(error) = survey.expire_after(horizon_ms, &all, &mut progress.verified_base).await {
                return Ok(Err(format!(
                    "{error}; if nothing may be deleted there, set archive.retention_s = 0"
                )
                .into()));
            }
        }
        (progress.tail, progress.short_checks) = (survey.tail(), survey.object_count() / LISTED_PER_CHECK);
        Ok(unrivalled())
    }

    /// A restore writes all the log after its base, also what this disk has released. That must leave it room.
    fn outgrows_disk(&self, base_segment: u64) -> bool {
        let group = self.hosted.group();
        let (status, segment_bytes) = (group.status(), group.segment_bytes());
        let released = (status.physical_start.get() / segment_bytes).saturating_sub(base_segment);
        released > 0 && released * segment_bytes > status.room_bytes / 2
    }

    /// A new base helps only if retention has released the log up to a later snapshot.
    fn needs_base(&self, survey: &Survey, first_local: u64) -> bool {
        let Some(newest) = survey.newest_base() else { return true };
        let interval_ms = match self.node.config().archive.retention_s {
            0 => BASE_INTERVAL_MS_MAX,
            seconds => BASE_INTERVAL_MS_MAX.min(seconds * 1000 / BASES_PER_RETENTION),
        };
        let has_lost_entries = survey.gaps().any(|gap| gap.last >= newest.index && gap.first() < first_local);
        newest.index < first_local
            && (has_lost_entries
                || survey.newest_base_segment().is_some_and(|segment| self.outgrows_disk(segment))
                || self.now_ms().abs_diff(newest.taken_ms) >= interval_ms)
    }

    /// The oldest time that must stay restorable, or 0. It counts from the broker group whose archive is furthest behind,
    /// because a restore needs all of them at one time.
    async fn horizon_ms(&self) -> Result<u64> {
        let retention_ms = self.hosted.limit(
            Limit::ArchiveRetentionS,
            1_000,
            self.node.config().archive.retention_s * 1_000,
        );
        if retention_ms == 0 || !self.hosted.may_delete() {
            return Ok(0);
        }
        let Some(mut latest_ms) = self.earliest_clock_ms().await else { return Ok(0) };
        for id in self.groups_in_service() {
            let all = Series::all(&self.archive.store, id).await?;
            latest_ms = latest_ms.min(all.iter().map(Series::latest_ms).max().unwrap_or(0));
        }
        Ok(latest_ms.saturating_sub(retention_ms).min(self.hosted.pauses().cutoff(retention_ms).get()))
    }

    /// A leader whose clock is ahead expires messages early, so it must not expire their restore points too. `None` if
    /// the group has other members and no node responds.
    async fn earliest_clock_ms(&self) -> Option<u64> {
        let clocks = health::of_peers(self.node).await.into_iter().filter_map(|(_, reply)| match reply {
            PeerReply::Responded(health) => Some(health.report.checked_ms),
            PeerReply::OlderRelease | PeerReply::Unreachable => None,
        });
        let is_alone = self.node.map().group(self.hosted.id()).is_some_and(|group| group.members.len() == 1);
        Some(clocks.min().or(is_alone.then_some(u64::MAX))?.min(self.now_ms()))
    }

    fn report_gaps(&self, series: &Series, survey: &Survey, all: &[Series]) {
        let start = survey.newest_base().map_or(0, |base| base.index);
        let mut gaps =
            Vec::from_iter(survey.gaps().filter(|gap| gap.last < start).map(|gap| gap.to_string()));
        gaps.extend(survey.broken_bases.iter().cloned());
        let earlier = all.iter().take_while(|other| *other != series);
        let ended_ms = earlier.map(Series::latest_ms).max().filter(|ended_ms| *ended_ms > 0);
        if let Some((from, to)) = ended_ms.zip(survey.earliest_ms()).filter(|(from, to)| from < to) {
            gaps.push(format!(
                "nothing between {} and {}",
                date_of(UnixMillis(from)),
                date_of(UnixMillis(to))
            ));
        }
        let known = self.update(|status| std::mem::replace(&mut status.gaps, gaps.clone()));
        for gap in gaps.iter().filter(|gap| !known.contains(gap)) {
            tracing::warn!(group = %self.hosted.name(), %series, gap, "the archive has a gap");
        }
    }
}
