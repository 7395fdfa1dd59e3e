//! Moves the Kafka offsets and MQTT cursors back after another broker group was recovered or restored (ADR 0082).
//!
//! The same entry removes the members, so whatever they skipped or committed until then is delivered again.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_common::ids::leader_epoch;
use ledgermq_common::{QueueId, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::kafka::directory::Directory;
use ledgermq_edge::request::CallContext;
use ledgermq_edge::request::records::{Seek, SeekTarget};
use ledgermq_edge::request::topology::{GroupView, home_of};
use ledgermq_state::command::FollowHistory;
use ledgermq_state::{CatalogId, Typed};

use crate::defects::{self, Defect};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::mqtt::{self, Mqtt};

const LOG_TARGET: &str = log_target!("histories");

const INTERVAL: Duration = Duration::from_secs(1);
const SEEK_WITHIN: Duration = Duration::from_secs(5);
const TOPICS_PER_PAGE: usize = 1_024;
const PARTITIONS_PER_ENTRY: usize = 8_192;

pub(crate) struct HistoryFollower {
    kernel: Arc<Kernel>,
    mqtt: Arc<Mqtt>,
}

impl HistoryFollower {
    pub(crate) fn new(kernel: &Arc<Kernel>, mqtt: &Arc<Mqtt>) -> Arc<Self> {
        Arc::new(Self { kernel: Arc::clone(kernel), mqtt: Arc::clone(mqtt) })
    }
}

pub(crate) async fn follow_histories(follower: Weak<HistoryFollower>, edge: Edge) {
    let directory = Directory::new(edge.router().clone(), String::new());
    // By broker group: the leader epoch whose history has been followed.
    let mut checked = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(follower) = follower.upgrade() else { return };
        let is_home_of_others = edge.topology().cluster().is_some_and(|cluster| {
            cluster.groups.len() > 1 && home_of(&cluster).is_some_and(|home| home.id == follower.kernel.id)
        });
        if !is_home_of_others || !follower.kernel.leads() || follower.kernel.state.history().is_none() {
            continue;
        }
        let Some(survey) = directory.survey().await else { continue };
        for group in survey.cluster.groups.values().filter(|group| group.id != follower.kernel.id) {
            let epoch = survey.leaders.get(&group.name).map_or(0, |(term, _)| leader_epoch::of(*term));
            if leader_epoch::range_start(epoch) == 0 || checked.get(&group.id) == Some(&epoch) {
                continue;
            }
            match follow(&follower, &edge, group).await {
                Ok(()) => drop(checked.insert(group.id, epoch)),
                Err(why) => {
                    tracing::debug!(
                        target: LOG_TARGET, group = %group.name, ?why,
                        "failed to compare offsets with a new history; will retry"
                    );
                }
            }
        }
    }
}

async fn follow(follower: &HistoryFollower, edge: &Edge, group: &GroupView) -> Result<(), Ended> {
    let from = follower.kernel.state.followed_epoch(group.id);
    let histories = edge.metadata().histories(&CallContext::internal(SEEK_WITHIN), &group.name).await?;
    let Some(&history) = histories.get(&group.name).filter(|history| **history != from) else {
        return Ok(());
    };
    mqtt::backlogs::follow_history(&follower.mqtt, edge, &group.name, from).await?;
    let command = |to, ends| {
        Typed::FollowHistory(FollowHistory { group: group.id.get(), from, to, ends })
            .encode(follower.kernel.now())
    };
    let mut first = CatalogId(0);
    'pages: loop {
        let topics = follower.kernel.state.catalog_topics_from(first, TOPICS_PER_PAGE);
        let Some((last, _)) = topics.last() else { break };
        first = CatalogId(last.get() + 1);
        let mut partitions = Vec::new();
        for (id, topic) in &topics {
            let Ok(name) = TopicName::parse(&topic.entry.name) else { continue };
            let of_group = (0..).zip(&topic.entry.partitions).filter(|(_, of)| **of == group.id.get());
            partitions.extend(of_group.zip((0..).map(QueueId)).map(|((partition, _), queue)| {
                ((*id, partition), Seek { topic: name.clone(), queue, target: SeekTarget::HistoryEnd(from) })
            }));
        }
        for some in partitions.chunks(PARTITIONS_PER_ENTRY) {
            let seeks = some.iter().map(|(_, seek)| seek.clone()).collect();
            let found =
                edge.consumer().seek(&CallContext::internal(SEEK_WITHIN), &group.name, seeks, false).await?;
            let mut ends = BTreeMap::new();
            for ((partition, _), found) in some.iter().zip(found) {
                // The catalog removes the offsets of a topic that was lost.
                let Ok(found) = found else { continue };
                // `from` is an epoch of the present history.
                let Some(end) = found.history_end() else { break 'pages };
                ends.insert(*partition, end.get() + u64::from(defects::is_active(Defect::OffsetPastHistory)));
            }
            follower.kernel.propose(command(from, ends)).await??;
        }
    }
    follower.kernel.propose(command(history, BTreeMap::new())).await??;
    Ok(())
}
