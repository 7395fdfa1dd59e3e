//! Cuts: the ends of all logs at one instant, to which a backup is restored. Every leader executes
//! the steps of one, which [`Cutter`] coordinates, and the home leader takes one periodically.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_admin::{CUT_PAUSE_MAX, Cutter};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{LogIndex, features};
use ledgermq_edge::Edge;
use ledgermq_edge::request::topology::home_of;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::admin::cut_step::Step;
use ledgermq_proto::admin::{CutEnd, CutStep, CutStepResult};
use ledgermq_state::Typed;
use ledgermq_state::command::RecordCut;
use tokio::time::Instant;

use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::retention::Retainer;

const LOG_TARGET: &str = log_target!("cuts");

const CUT_WITHIN: Duration = Duration::from_secs(5);
/// The limit of a pause is four times the duration of the previous attempt, and at least this.
const PAUSE_LIMIT_MIN: Duration = Duration::from_millis(100);
/// Slow cuts are taken less often, so that few requests meet a pause.
const INTERVAL_PER_PAUSE: u32 = 200;
const STRETCHED_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A restore from an archive loses what came after the last cut.
const ARCHIVED_INTERVAL_MAX: Duration = Duration::from_secs(4);
const REMOVAL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const WARN_AFTER: Duration = Duration::from_secs(60);

pub(crate) struct Backup {
    kernel: Arc<Kernel>,
    retainer: Arc<Retainer>,
}

impl Backup {
    pub(crate) fn new(kernel: &Arc<Kernel>, retainer: &Arc<Retainer>) -> Arc<Self> {
        Arc::new(Self { kernel: Arc::clone(kernel), retainer: Arc::clone(retainer) })
    }
}

pub(crate) async fn execute(kernel: &Kernel, step: &CutStep) -> Result<CutStepResult, Ended> {
    kernel.check_name("a cut of", "all broker groups", features::CUTS)?;
    match step.step.as_ref().ok_or_else(|| Refused::new(Code::NotImplemented, "unknown step of a cut"))? {
        Step::Probe(_) => Ok(position(kernel)),
        Step::PauseMs(limit) => {
            let before = position(kernel);
            let pause_id = kernel.group.pause_proposals(Duration::from_millis(*limit).min(CUT_PAUSE_MAX));
            Ok(CutStepResult { pause_id, ..before })
        }
        Step::Resume(paused) => {
            let confirmed = barrier(kernel).await;
            let now = position(kernel);
            let term = |of: &CutStepResult| of.end.map(|end| end.term);
            if term(paused) == term(&now)
                && kernel.group.resume_proposals(paused.pause_id)
                && confirmed.is_ok()
            {
                return Ok(now);
            }
            let why =
                format!("broker group {} was too slow for a cut, or its leader changed; retry", kernel.name);
            Err(Refused::new(Code::HaNotAvailable, why).into())
        }
        Step::Record(cut) => {
            let ends = cut.ends.iter().map(|end| (end.group_id, (end.term, end.index))).collect();
            let record = Typed::RecordCut(RecordCut { at: UnixMillis(cut.at_ms), ends });
            kernel.propose(record.encode(kernel.now())).await??;
            Ok(position(kernel))
        }
    }
}

fn position(kernel: &Kernel) -> CutStepResult {
    let index = kernel.group.status().applied.map_or(0, LogIndex::get);
    let end = CutEnd { group_id: kernel.id.get(), index, term: kernel.term().get() };
    CutStepResult { end: Some(end), log_time_ms: kernel.state.now().get(), pause_id: 0 }
}

/// Logs a cut every `interval` in which any log has grown, while this replica leads the home group. With an
/// interval of zero, it logs only the one that follows the removal of the last other group.
pub(crate) async fn take_cuts(backup: Weak<Backup>, edge: Edge, interval: Duration) {
    let (mut took, mut current_at) = (Duration::ZERO, Instant::now());
    let (is_periodic, interval) =
        if interval.is_zero() { (false, REMOVAL_CHECK_INTERVAL) } else { (true, interval) };
    loop {
        let is_archived = backup.upgrade().is_some_and(|backup| backup.retainer.log_held_from().is_some());
        let stretched_max = if is_archived { ARCHIVED_INTERVAL_MAX } else { STRETCHED_INTERVAL_MAX };
        tokio::time::sleep(interval.max((took * INTERVAL_PER_PAUSE).min(stretched_max))).await;
        let (Some(backup), cluster) = (backup.upgrade(), edge.topology().cluster()) else { return };
        let Some(cluster) = cluster else { continue };
        if home_of(&cluster).is_some_and(|home| home.id < backup.kernel.id) {
            return;
        }
        // A cut of the home group alone tells a restore that the others were removed.
        let is_wanted = match cluster.groups.len() {
            1 => backup.kernel.state.last_cut().is_some_and(|cut| cut.ends.len() > 1),
            _ => is_periodic,
        };
        if is_wanted
            && backup.kernel.leads()
            && backup.kernel.state.feature_level() >= features::CUTS
            && let Err(error) = take_if_grown(&backup.kernel, &edge, &mut took).await
        {
            if current_at.elapsed() < WARN_AFTER {
                continue;
            }
            tracing::warn!(
                target: LOG_TARGET, %error,
                "no cut of all broker groups for a minute; `restore --until` cannot reach this time"
            );
        }
        current_at = Instant::now();
    }
}

async fn take_if_grown(kernel: &Kernel, edge: &Edge, took: &mut Duration) -> ledgermq_admin::Result<()> {
    let cutter = Cutter::new(edge.clone(), CUT_WITHIN)?;
    let (ends, last) =
        (cutter.probe().await?, kernel.state.last_cut().map(|cut| cut.ends).unwrap_or_default());
    let is_unchanged = |end: &CutEnd| {
        let record = u64::from(end.group_id == kernel.id.get());
        last.get(&end.group_id).is_some_and(|(term, index)| (*term, index + record) == (end.term, end.index))
    };
    if ends.len() == last.len() && ends.iter().all(is_unchanged) {
        return Ok(());
    }
    let began = Instant::now();
    let cut = cutter.cut((*took * 4).clamp(PAUSE_LIMIT_MIN, CUT_PAUSE_MAX)).await;
    *took = began.elapsed();
    cutter.log(cut?).await
}
