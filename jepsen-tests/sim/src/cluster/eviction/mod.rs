//! One broker group evicts to a faulty bucket under load, and loses power after each [`Step`] of an object's life.
//!
//! | Promise | Checked |
//! |---|---|
//! | An object is intact in the bucket when its messages are evicted. | at each `EvictQueues` |
//! | Only an unused object is deleted, and only after the delay. | at each deletion |
//! | An acknowledged message can be read, unchanged, until it expires. | all the time, and at the end from each replica |
//! | The evicted log leaves every disk, and the bucket keeps nothing but live objects. | at the end |

pub(super) mod bucket;
mod history;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use ledgermq_common::message::MessageType;
use ledgermq_common::{FeatureLevel, NodeId, PhysicalOffset, TopicName};
use ledgermq_edge::request::{CreateTopic, GroupRequest, GroupResponse, LocalGroups as _};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::{ChangeTopicConfig, GroupOperation};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use self::bucket::Bucket;
use self::history::History;
use super::load::context;
use super::operator::{eventually, leader};
use super::{Cluster, Crash, GROUPS, TICK_MS, Victim, drive, group_name};
use crate::defect::{self, Defect};
use crate::workload::node_number;

const GROUP: u32 = GROUPS[0].0;
const MEMBERS: [usize; 3] = GROUPS[0].1;
const BRIEF_RETENTION: Duration = Duration::from_secs(3);
const STEP_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// `ReserveObjects` is committed.
    Reserved,
    /// The bucket has stored one object of a batch.
    Uploaded,
    /// It has returned one.
    ReadBack,
    /// `EvictQueues` is committed.
    Evicted,
    /// `ReleaseLog` is committed.
    LogReleased,
    /// The leader has deleted a segment.
    SegmentDeleted,
    /// `ExpireMessages` has made an object unused.
    Expired,
    /// The bucket has deleted it.
    Deleted,
    /// `ForgetObjects` is committed.
    Forgotten,
}

pub const STEPS: [Step; 9] = [
    Step::Reserved,
    Step::Uploaded,
    Step::ReadBack,
    Step::Evicted,
    Step::LogReleased,
    Step::SegmentDeleted,
    Step::Expired,
    Step::Deleted,
    Step::Forgotten,
];

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The steps after which the power failed.
    pub crashes: Vec<Step>,
    pub altered_uploads: u64,
    /// Of evicted messages, for readers.
    pub downloads: u64,
    /// Of the kinds, indexes and times of all entries.
    pub trace_hash: u64,
}

/// The seed orders the steps. Two consecutive seeds crash the leader after each step, and all nodes too. The error is
/// the first violation.
pub fn run(seed: u64, defect: Option<Defect>) -> Result<Report> {
    let mut cluster = Cluster::new(seed, Crash { after_step: usize::MAX, victim: Victim::All }, false);
    let bucket = Arc::new(Mutex::new(Bucket::new(seed, &cluster.witness)));
    cluster.bucket = Some(Arc::clone(&bucket));
    let shared = Arc::clone(&bucket);
    defect::activate(defect);
    let outcome = drive(cluster, async move |cluster| exercise(cluster, &shared).await);
    defect::activate(None);
    let report = std::mem::take(&mut bucket.lock().report);
    let trace_hash = outcome.with_context(|| format!("after crashes at {:?}", report.crashes))?.trace_hash;
    Ok(Report { trace_hash, ..report })
}

fn leading_node(cluster: &Cluster) -> Result<usize> {
    Ok(leader(cluster, GROUP)?.group().node().get() as usize - 1)
}

/// One attempt at the leader.
async fn ask(cluster: &Cluster, request: GroupRequest) -> Result<GroupResponse> {
    let called = cluster.nodes[leading_node(cluster)?].call(|life| async move {
        Ok(life.executor.execute(&group_name(GROUP), &context(), &request).await?)
    });
    called.await
}

async fn administer(cluster: &Cluster, request: GroupRequest) -> Result<()> {
    eventually(async || match ask(cluster, request.clone()).await? {
        GroupResponse::Refused(refused) => Err(refused.into()),
        _ => Ok(()),
    })
    .await
}

async fn set_brief_retention(cluster: &Cluster, history: &History) -> Result<()> {
    history.retention.set(Some(BRIEF_RETENTION));
    let settings = [("retention.ms".to_owned(), BRIEF_RETENTION.as_millis().to_string())].into();
    let change = ChangeTopicConfig { topic: history.topic.to_owned(), settings, dry_run: false };
    let operation = GroupOperation { operation: Some(Operation::ChangeTopicConfig(change)) };
    administer(cluster, GroupRequest::Operation(operation)).await
}

async fn exercise(cluster: &Cluster, bucket: &Mutex<Bucket>) -> Result<()> {
    eventually(async || {
        let raised = cluster.nodes[leading_node(cluster)?].call(|life| async move {
            let hosted = life.executor.group(&group_name(GROUP)).context("a member")?;
            hosted.raise_feature_level(FeatureLevel::NEWEST).await.map(drop).map_err(|why| anyhow!("{why:?}"))
        });
        raised.await
    })
    .await?;
    for (name, queues) in [("ledger", 2), ("shortened", 1), ("brief", 1)] {
        let create = CreateTopic { name: TopicName::parse(name)?, queues, message_type: MessageType::Normal };
        administer(cluster, GroupRequest::CreateTopic(create)).await?;
    }
    let histories = [("ledger", 0), ("ledger", 1), ("shortened", 0), ("brief", 0)];
    let histories = histories.map(|(topic, queue)| History::new(topic, queue));
    let [first, second, shortened, brief] = &histories;
    set_brief_retention(cluster, brief).await?;
    let load = async {
        tokio::try_join!(first.run(cluster), second.run(cluster), shortened.run(cluster), brief.run(cluster))
    };
    tokio::select! {
        biased;
        violation = load => drop(violation?),
        crashed = crash_after_each_step(cluster, bucket) => crashed?,
    }

    // It shares its objects with `ledger`, which still needs them.
    set_brief_retention(cluster, shortened).await?;
    bucket.lock().has_faults = false;
    // Only the next eviction ends a reservation.
    ensure!(first.append(cluster, "last").await?, "a healthy group has not stored a message");
    eventually(async || {
        has_settled(cluster, &histories)?;
        bucket.lock().is_tidy()
    })
    .await?;
    for node in MEMBERS {
        lead(cluster, node).await?;
        let whole = (32, Duration::ZERO);
        tokio::try_join!(first.read_all(cluster, whole), second.read_all(cluster, whole))?;
    }
    Ok(())
}

async fn crash_after_each_step(cluster: &Cluster, bucket: &Mutex<Bucket>) -> Result<()> {
    let (mut random, mut steps) = (StdRng::seed_from_u64(cluster.seed), STEPS);
    steps.shuffle(&mut random);
    for step in steps {
        sleep(Duration::from_millis(random.random_range(0..1_000))).await;
        let victim =
            if (cluster.seed + step as u64).is_multiple_of(2) { Victim::Leader } else { Victim::All };
        bucket.lock().armed = Some((step, victim));
        let (began, mut starts) = (Instant::now(), MEMBERS.map(|node| log_start(cluster, node)));
        while bucket.lock().armed.is_some() {
            ensure!(began.elapsed() < STEP_WITHIN, "no eviction has got as far as {step:?}");
            sleep(Duration::from_millis(TICK_MS)).await;
            if step == Step::SegmentDeleted {
                let before = std::mem::replace(&mut starts, MEMBERS.map(|node| log_start(cluster, node)));
                if let Some(node) = leading_node(cluster).ok().filter(|node| starts[*node] > before[*node]) {
                    bucket.lock().step(step, node);
                }
            }
        }
        // The power fails at the end of this tick.
        sleep(Duration::from_millis(2 * TICK_MS)).await;
        eventually(async || {
            ensure!(MEMBERS.iter().all(|node| log_start(cluster, *node).is_some()), "a node is down");
            leading_node(cluster).map(drop)
        })
        .await?;
    }
    Ok(())
}

/// `None` while the node is down.
fn log_start(cluster: &Cluster, node: usize) -> Option<PhysicalOffset> {
    Some(cluster.nodes[node].replica(GROUP)?.group().status().physical_start)
}

/// On every replica, each acknowledged message is evicted or has expired, and most of the log is deleted.
fn has_settled(cluster: &Cluster, histories: &[History]) -> Result<()> {
    for node in MEMBERS {
        let replica = cluster.nodes[node].replica(GROUP).context("a node is down")?;
        let (state, log) = (replica.state(), replica.group().status());
        for history @ History { topic, queue, .. } in histories {
            let id = state.topic(topic).context("a topic is missing")?.id;
            let gone = match history.retention.get() {
                None => state.evicted_end(id, *queue),
                Some(_) => state.queue_bounds(id, *queue).context("a queue is missing")?.start,
            };
            ensure!(gone >= history.end(), "node {node} still has {topic} {queue} from offset {gone} on");
        }
        let (start, end) = (log.physical_start.get(), log.physical_end.get());
        ensure!(start > end / 2, "node {node} still has the log from {start} to {end}");
    }
    Ok(())
}

async fn lead(cluster: &Cluster, heir: usize) -> Result<()> {
    eventually(async || {
        let node = leading_node(cluster)?;
        if node != heir {
            let handed_over = cluster.nodes[node].call(|life| async move {
                let hosted = life.executor.group(&group_name(GROUP)).context("a member")?;
                Ok(hosted.group().hand_over_to(NodeId(node_number(heir)), Duration::from_secs(2)).await?)
            });
            handed_over.await?;
        }
        ensure!(leading_node(cluster)? == heir, "node {heir} does not lead");
        Ok(())
    })
    .await
}
