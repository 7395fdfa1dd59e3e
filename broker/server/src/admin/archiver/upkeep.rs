//! The leader's periodic check of its series: it adds snapshots, fills gaps, and deletes what has expired.

use std::sync::atomic::Ordering;
use std::time::Duration;

use ledgermq_admin::node::PeerReply;
use ledgermq_admin::{CUT_PAUSE_MAX, Cutter};
use ledgermq_backup::Layout;
use ledgermq_backup::series::{self, Series, Survey};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_common::{LogIndex, features};
use tokio::time::{Instant, sleep};

use super::{Archiver, LogCopy, Result, TICK};
use crate::admin::{at_leader, health};

/// The archive holds up to this part of its retention in addition.
const BASES_PER_RETENTION: u64 = 4;
/// A restore downloads the log since the newest base.
const BASE_INTERVAL_MS_MAX: u64 = 24 * 60 * 60 * 1000;
const RETRY_AFTER: Duration = Duration::from_secs(30);
const CUT_WITHIN: Duration = Duration::from_secs(5);

impl Archiver<'_> {
    pub(super) async fn keep_checking(&self) {
        let mut due = Instant::now();
        loop {
            sleep(TICK).await;
            // It fails while another broker group is down, which is reported by itself.
            if self.needs_cut.load(Ordering::Relaxed) && self.take_cut().await.is_ok() {
                self.needs_cut.store(false, Ordering::Relaxed);
            }
            let series = self.current.lock().clone();
            let Some(series) = series.filter(|_| due <= Instant::now() && self.is_in_service()) else {
                continue;
            };
            let checked = self.check(&series).await;
            due = Instant::now()
                + self.check_interval().min(if checked.is_ok() { Duration::MAX } else { RETRY_AFTER });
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

    async fn check(&self, series: &Series) -> Result {
        let store = &self.archive.store;
        let newest = self.find_series().await;
        if !newest.as_ref().is_ok_and(|newest| newest == series) {
            self.is_superseded
                .store(self.is_foreign.load(Ordering::Relaxed) || newest.is_ok(), Ordering::Relaxed);
            return Err(format!("{series} is no longer the newest series; continuing in {}", newest?).into());
        }
        series::claim(store, self.node.cluster(), Layout::Archive).await?;
        let mut survey = series.survey().await?;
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
        let all = Series::all(store, self.hosted.id().get()).await?;
        let horizon_ms = self.horizon_ms().await?;
        self.report_gaps(series, &survey, &all);
        let start = survey.newest_base().map_or(0, |base| base.index);
        if let Some(gap) = survey.gaps().find(|gap| gap.last >= start) {
            return Err(format!("{series}: {gap}").into());
        }
        if horizon_ms > 0 {
            at_leader::confirm_leadership(self.hosted).await?;
            survey.expire(horizon_ms, &all).await?;
        }
        Ok(())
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
            && (has_lost_entries || self.now_ms().abs_diff(newest.taken_ms) >= interval_ms)
    }

    /// The oldest time that must stay restorable, or 0. It counts from the broker group whose archive is furthest behind,
    /// because a restore needs all of them at one time.
    async fn horizon_ms(&self) -> Result<u64> {
        let retention_s = self.node.config().archive.retention_s;
        if retention_s == 0 {
            return Ok(0);
        }
        let Some(mut latest_ms) = self.earliest_clock_ms().await else { return Ok(0) };
        for id in self.groups_in_service() {
            let all = Series::all(&self.archive.store, id).await?;
            latest_ms = latest_ms.min(all.iter().map(Series::latest_ms).max().unwrap_or(0));
        }
        Ok(latest_ms.saturating_sub(retention_s * 1000))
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
