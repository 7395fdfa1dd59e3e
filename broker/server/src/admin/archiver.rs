//! Keeps the archive of one broker group (ADR 0091). No request and no apply waits for it.
//!
//! The leader uploads what it has applied, and keeps retention from releasing the rest. The archive itself records how
//! far it reaches, so the log needs no command for it. Followers read that record: they notice a leader that does not
//! archive, and their own wrong settings before they lead.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the store fails | it is reported and retried; the log grows |
//! | the disk is then nearly full | retention releases the log, and a new series begins after a reported gap |
//! | the archive belongs to another cluster, such as the source of a restore | nothing is written, deleted or held |
//! | the archive has entries of this history that the log lacks, as on a copied disk | likewise |
//! | the history that a recovery replaced has written since | likewise, unless this one has a series already |
//! | a recovered copy has begun a series | this history continues its own, and reports the other |
//! | a started copy has written to the same series | each history continues its own branch, reports it and deletes nothing |
//! | all members are empty | they create the group by themselves only if the archive is known not to have it |

mod upkeep;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _};
use ledgermq_backup::Layout;
use ledgermq_backup::series::{self, Branch, CLOCK_TOLERANCE_MS, Owner, Pieces, Series};
use ledgermq_common::clock::Clock as _;
use ledgermq_common::{LogIndex, PhysicalOffset};
use ledgermq_edge::Edge;
use ledgermq_edge::request::topology::home_of;
use ledgermq_proto::admin::LogMark;
use ledgermq_raft_store::group::ExportError;
use ledgermq_raft_store::store::EntryKind;
use ledgermq_state::Command;
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::at_leader;
use super::backup::LogCopy;
use crate::execution::HostedGroup;
use crate::node::Node;
use crate::node::archive::{Archive, ArchiveStatus};

const TICK: Duration = Duration::from_secs(1);
/// A follower reads the archive once in this many upload intervals.
const INTERVALS_PER_LOOK: u32 = 6;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

struct Archiver<'a> {
    node: &'a Node,
    hosted: &'a HostedGroup,
    edge: &'a Edge,
    archive: &'a Archive,
    /// The last entry that is known to be archived.
    archived: Mutex<Option<LogMark>>,
    /// The time of the entry after that one, with the value of `archived` for which it was read.
    pending_since: Mutex<Option<(Option<LogMark>, u64)>>,
    /// The series that this leader has brought up to date.
    current: Mutex<Option<Series>>,
    is_foreign: AtomicBool,
    /// Another leader has begun a newer series, which a restore would prefer.
    is_superseded: AtomicBool,
    /// A base can be restored only to a cut after it, and an idle cluster takes none by itself.
    needs_cut: AtomicBool,
    /// Another history may be writing to the series.
    needs_check: AtomicBool,
}

/// Runs until it is aborted.
pub async fn keep_archive(node: Arc<Node>, hosted: Arc<HostedGroup>, edge: Edge) {
    let Some(archive) = node.archive() else { return };
    let archiver = Archiver {
        node: &node,
        hosted: &hosted,
        edge: &edge,
        archive,
        archived: Mutex::default(),
        pending_since: Mutex::default(),
        current: Mutex::default(),
        is_foreign: AtomicBool::new(false),
        is_superseded: AtomicBool::new(false),
        needs_cut: AtomicBool::new(false),
        needs_check: AtomicBool::new(false),
    };
    let mut leadership = hosted.raft_leadership();
    loop {
        let led_term = Some(*leadership.borrow()).filter(|now| now.is_leader_ready).map(|now| now.term);
        hosted.hold_log_from(Some(PhysicalOffset(0)));
        *archiver.current.lock() = None;
        archiver.update(|status| (status.check_error, status.gaps) = (None, Vec::new()));
        let has_changed = async {
            leadership.wait_for(|now| now.is_leader_ready.then_some(now.term) != led_term).await.is_ok()
        };
        tokio::select! {
            biased;
            is_open = has_changed => if !is_open { return },
            () = archiver.follow(), if led_term.is_none() => {}
            () = archiver.lead(), if led_term.is_some() => {}
        }
    }
}

impl Archiver<'_> {
    async fn follow(&self) {
        loop {
            let is_blank = self.hosted.group().status().last.is_none();
            if is_blank {
                self.guard_bootstrap().await;
            } else if self.is_in_service() {
                let found = self.find_series().await.map(|series| *self.archived.lock() = series.last());
                let lag_ms = if found.is_ok() { Some(self.lag_ms().await) } else { None };
                self.update(|status| status.lag_ms = lag_ms);
                self.report(found, |status| &mut status.error);
            }
            sleep(if is_blank { TICK } else { self.interval() * INTERVALS_PER_LOOK }).await;
        }
    }

    async fn guard_bootstrap(&self) {
        let location = self.archive.store.location().display();
        let veto = match Series::all(&self.archive.store, self.hosted.id().get()).await {
            Ok(all) if all.is_empty() => None,
            Ok(_) => Some(format!(
                "the archive {location} shows that the group existed (a new one needs another archive.url)"
            )),
            Err(error) => Some(format!("the archive cannot show whether the group existed ({error})")),
        };
        self.update(|status| status.veto.send_replace(veto));
    }

    async fn lead(&self) {
        tokio::join!(self.keep_uploading(), self.keep_measuring(), self.keep_checking());
    }

    async fn keep_uploading(&self) {
        let mut ticks = interval(self.interval());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut series, mut refresh_at) = (None, Instant::now());
        loop {
            ticks.tick().await;
            if self.is_superseded.swap(false, Ordering::Relaxed) {
                (series, *self.current.lock()) = (None, None);
            }
            let applied = self.hosted.group().status().applied.map(LogIndex::get);
            let is_complete = series.as_ref().and_then(Series::last).map(|last| last.index) == applied;
            // An idle group renews its head, which shows the other groups that it is complete up to now.
            let is_idle = is_complete && Instant::now() < refresh_at;
            if !self.is_in_service() || !self.node.agreement().knows_time() {
                continue;
            }
            if let Some(series) = series.as_ref().filter(|_| is_complete)
                && let Err(error) = self.branch_off_if_overtaken(series).await
            {
                // The next upload reports it.
                tracing::debug!(group = %self.hosted.name(), %error, "failed to check the head of the archive");
            }
            if is_idle {
                continue;
            }
            let uploaded = self.upload(&mut series).await;
            refresh_at =
                Instant::now() + if uploaded.is_ok() { self.check_interval() } else { Duration::ZERO };
            self.report(uploaded, |status| &mut status.error);
        }
    }

    /// An idle history needs an entry of its own, or it would look like the past of a copy that writes to its series.
    async fn branch_off_if_overtaken(&self, series: &Series) -> Result {
        if self.current.lock().is_some() && series.is_overtaken().await? {
            self.hosted.propose_nothing().await.map_err(at_leader::not_done)?;
            self.needs_check.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    async fn upload(&self, series: &mut Option<Series>) -> Result {
        let series = match series {
            Some(series) => series,
            None => {
                let found = self.find_series().await?;
                series::claim(&self.archive.store, self.node.cluster(), Layout::Archive).await?;
                *self.archived.lock() = found.last();
                series.insert(found)
            }
        };
        let mut copy = LogCopy::begin(self.node, self.hosted, series.last()).await?;
        if matches!(copy, Err(ExportError::OtherHistory { .. }))
            && let Some(own) = self.own_branch(series).await?
        {
            series.continue_branch(&own);
            copy = LogCopy::begin(self.node, self.hosted, series.last()).await?;
        }
        let copy = match copy {
            Err(why @ ExportError::OtherHistory { .. }) => {
                self.is_foreign.store(true, Ordering::Relaxed);
                return Err(format!(
                    "{series} belongs to another cluster: {why}. This disk is a copy, or was rolled back; set \
                     archive.url to a new place"
                )
                .into());
            }
            Err(why @ ExportError::Released { .. }) => {
                tracing::error!(group = %self.hosted.name(), %series, %why, "the archive cannot be continued; starting a new series");
                *series = series.successor(self.now_ms(), series.owner());
                (*self.archived.lock(), *self.current.lock()) = (None, None);
                LogCopy::begin(self.node, self.hosted, None).await??
            }
            copy => copy?,
        };
        let was_restorable = series.is_restorable();
        series.describe(self.hosted.name().as_str(), self.groups_in_service(), self.hosted.term().get());
        series.shares_parts = self.shares_parts();
        series.append(self.pieces(copy), &|last| *self.archived.lock() = Some(last)).await?;
        self.needs_cut.fetch_or(!was_restorable, Ordering::Relaxed);
        *self.current.lock() = Some(series.clone());
        Ok(())
    }

    /// Where this history ends, if another one has written the head of its series.
    async fn own_branch(&self, series: &Series) -> Result<Option<Branch>> {
        // The answer does not change, and a survey is costly.
        if self.is_foreign.load(Ordering::Relaxed) {
            return Ok(None);
        }
        let mut own = None;
        for branch in series.survey().await?.branches(&mut Vec::new()).await {
            if !self.is_of_other_history(branch.last()).await? {
                own = Some(branch);
            }
        }
        Ok(own)
    }

    async fn is_of_other_history(&self, LogMark { index, chain }: LogMark) -> Result<bool> {
        let group = self.hosted.group().clone();
        let after = move || group.export(Some((LogIndex(index), chain))).err();
        Ok(matches!(tokio::task::spawn_blocking(after).await?, Some(ExportError::OtherHistory { .. })))
    }

    /// The series of this group's history, or else a new one. Fails if the archive belongs to another cluster.
    async fn find_series(&self) -> Result<Series> {
        let (store, id) = (&self.archive.store, self.hosted.id().get());
        let identity = self.hosted.group().identity().unwrap_or_default();
        let owner = Owner { origin: identity.origin, id: identity.id, recoveries: identity.recoveries };
        let all = Series::all(store, id).await?;
        let own = all.iter().rfind(|series| series.owner() == owner);
        let has_precedence = |other: &Series| {
            other.owner().recoveries > owner.recoveries
                || (owner.recoveries > 0 && other.latest_ms() > identity.created_ms + CLOCK_TOLERANCE_MS)
        };
        let mut is_foreign = all.iter().any(|other| other.owner().origin != owner.origin)
            || (own.is_none() && all.iter().any(has_precedence));
        // A trial may add a broker group that its source lacks.
        if all.is_empty()
            && let Some(home) = home_of(&self.node.map().view).filter(|home| home.id.get() != id)
        {
            let origin = self.edge.topology().identity(&home.name).map_or(0, |identity| identity.origin);
            is_foreign =
                Series::all(store, home.id.get()).await?.iter().any(|of| of.owner().origin != origin);
        }
        self.is_foreign.store(is_foreign, Ordering::Relaxed);
        if is_foreign {
            return Err(format!(
                "{} belongs to another cluster, or to another history of this one that is still running or was recovered later; after a restore or a drill, set archive.url to a new place",
                store.location().display()
            )
            .into());
        }
        Ok(match own.or(all.last()) {
            Some(newest) if newest.owner() == owner => newest.clone(),
            Some(newest) => newest.successor(self.now_ms(), owner),
            None => Series::new(store, id, self.now_ms(), owner),
        })
    }

    /// Runs beside the uploads, which may hang.
    async fn keep_measuring(&self) {
        loop {
            let (group, archived) = (self.hosted.group().clone(), *self.archived.lock());
            let end = move || group.offset_after(LogIndex(archived?.index)).ok().flatten();
            let end = tokio::task::spawn_blocking(end).await.ok().flatten().unwrap_or_default();
            let is_held = self.is_in_service() && !self.is_foreign.load(Ordering::Relaxed);
            self.hosted.hold_log_from(is_held.then_some(end));
            let lag_ms = if self.is_in_service() { Some(self.lag_ms().await) } else { None };
            // The archive of another history has none of these entries, whatever its indexes are.
            self.update(|status| status.lag_ms = lag_ms.filter(|lag_ms| is_held || *lag_ms > 0));
            sleep(TICK.min(self.interval())).await;
        }
    }

    /// Counts from now where the time of the oldest pending entry cannot be read.
    async fn lag_ms(&self) -> u64 {
        let (archived, now_ms) = (*self.archived.lock(), self.now_ms());
        if archived.map(|last| LogIndex(last.index)) >= self.hosted.group().status().applied {
            return 0;
        }
        let known = self.pending_since.lock().filter(|(after, _)| *after == archived);
        let since_ms = match known {
            Some((_, since_ms)) => since_ms,
            None => {
                let group = self.hosted.group().clone();
                let stamp = move || {
                    let after = archived.map(|last| (LogIndex(last.index), last.chain))?;
                    let entries = group.export(Some(after)).ok()?.next_piece().ok()??.entries;
                    let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Normal);
                    commands.filter_map(|entry| Command::peek_stamp(&entry.payload)).find(|at| at.get() > 0)
                };
                let stamp = tokio::task::spawn_blocking(stamp).await.ok().flatten();
                stamp.map_or(now_ms, |at| at.get().min(now_ms))
            }
        };
        *self.pending_since.lock() = Some((archived, since_ms));
        now_ms.saturating_sub(since_ms).max(1)
    }

    fn pieces(&self, copy: LogCopy) -> Pieces {
        copy.stream(self.hosted, self.node.config().archive.bytes_per_s)
            .map_err(|error| error.to_string())
            .boxed()
    }

    /// Logs only the start and the end of a failure.
    fn report(&self, result: Result, field: fn(&mut ArchiveStatus) -> &mut Option<String>) {
        let (group, error) = (self.hosted.name(), result.err().map(|error| error.to_string()));
        match (self.update(|status| std::mem::replace(field(status), error.clone())), error) {
            (None, Some(error)) => tracing::error!(%group, error, "failed to use the archive; will retry"),
            (Some(_), None) => tracing::info!(%group, "the archive works again"),
            _ => {}
        }
    }

    fn update<T>(&self, change: impl FnOnce(&mut ArchiveStatus) -> T) -> T {
        self.archive.update(self.hosted.id(), change)
    }

    fn groups_in_service(&self) -> Vec<u32> {
        let mut ids = Vec::from_iter(self.node.map().view.groups.values().map(|group| group.id.get()));
        ids.sort_unstable();
        ids
    }

    /// A group on standby, or one that was removed, has nothing to restore.
    fn is_in_service(&self) -> bool {
        self.groups_in_service().contains(&self.hosted.id().get())
    }

    fn shares_parts(&self) -> bool {
        self.hosted.state().feature_level() >= ledgermq_common::features::SHARED_ARCHIVE_PARTS
    }

    fn now_ms(&self) -> u64 {
        self.node.clock().now().get()
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.node.config().archive.interval_ms)
    }

    fn check_interval(&self) -> Duration {
        Duration::from_secs(self.node.config().archive.check_interval_s)
    }
}
