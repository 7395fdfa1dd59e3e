//! Takes a cut: the ends of the logs of all broker groups at one instant (ADR 0086).
//!
//! 1. Probe every leader, so that no broker group is paused while another is down.
//! 2. Every leader pauses its proposals.
//! 3. Once all are paused, each leader passes a read barrier, reports its applied index, and resumes.
//! 4. The home group logs the indexes.
//!
//! The instant is the start of step 3. The cut has every entry that was committed by then, and none that was proposed
//! later. So it has the causes of each of its entries, also those that acted through a client.
//!
//! | Failure | Consequence |
//! |---|---|
//! | this node stops, or a request is late | the pauses expire, and there is no cut |
//! | a leader changes | step 3 fails, and there is no cut |
//! | two nodes take cuts at once | the pauses overlap, and both cuts are valid |

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use ledgermq_common::GroupName;
use ledgermq_common::limits::DEADLINE_MARGIN_MS;
use ledgermq_edge::Edge;
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin::cut_step::Step;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::{CreateCutRequest, Cut, CutEnd, CutStep, CutStepResult};

use crate::{Cluster, Error, Result};

/// No leader pauses longer for one cut.
pub const CUT_PAUSE_MAX: Duration = Duration::from_secs(2);

/// The steps of one cut.
pub struct Cutter {
    cluster: Cluster,
    groups: Vec<GroupName>,
}

impl Cutter {
    pub fn new(edge: Edge, within: Duration) -> Result<Self> {
        let cluster = Cluster { edge, node: None, context: CallContext::internal(within) };
        Ok(Self { groups: cluster.groups()?, cluster })
    }

    /// Returns the present ends of the logs, which are not a cut.
    pub async fn probe(&self) -> Result<Vec<CutEnd>> {
        let probes = self.groups.iter().map(|group| execute(&self.cluster, group, Step::Probe(true)));
        Ok(try_join_all(probes).await?.into_iter().filter_map(|probed| probed.end).collect())
    }

    /// Pauses each broker group for at most `pause_max`.
    pub async fn cut(&self, pause_max: Duration) -> Result<Cut> {
        let context = CallContext::internal(pause_max + Duration::from_millis(DEADLINE_MARGIN_MS));
        let cluster = &self.cluster.with_context(context);
        let pause_ms = u64::try_from(pause_max.as_millis()).unwrap_or(u64::MAX);
        let pauses =
            join_all(self.groups.iter().map(|group| execute(cluster, group, Step::PauseMs(pause_ms)))).await;
        let resumes = self
            .groups
            .iter()
            .zip(pauses)
            .map(|(group, pause)| async move { execute(cluster, group, Step::Resume(pause?)).await });
        let mut cut = Cut::default();
        for resumed in join_all(resumes).await {
            let CutStepResult { end, log_time_ms, .. } = resumed?;
            cut.ends.extend(end);
            cut.at_ms = cut.at_ms.max(log_time_ms);
        }
        if cluster.groups()? != self.groups {
            return Err(Error::aborted("the broker groups changed during the cut; retry"));
        }
        // A log time stays in the future after a leader's clock was wrong.
        cut.at_ms = cut.at_ms.min(cluster.edge().router().now().get());
        Ok(cut)
    }

    pub async fn log(&self, cut: Cut) -> Result<()> {
        execute(&self.cluster, &self.cluster.home()?, Step::Record(cut)).await.map(drop)
    }
}

async fn execute(cluster: &Cluster, group: &GroupName, step: Step) -> Result<CutStepResult> {
    cluster.operate(group, Operation::Cut(CutStep { step: Some(step) })).await
}

pub(crate) async fn create(cluster: &Cluster, _: CreateCutRequest) -> Result<Cut> {
    let cutter = Cutter::new(cluster.edge().clone(), cluster.context().remaining())?;
    cutter.probe().await?;
    let cut = cutter.cut(CUT_PAUSE_MAX).await?;
    // A backup stores its own cut, and must also work while the home group's disk is full.
    if let Err(error) = cutter.log(cut.clone()).await {
        tracing::warn!(%error, "failed to log the cut of a backup; `restore --until` will not find it");
    }
    Ok(cut)
}
