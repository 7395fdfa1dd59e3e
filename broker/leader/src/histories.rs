//! Moves the Kafka offsets and MQTT cursors back after another broker group was recovered or restored (ADR 0082).
//!
//! The same entry removes the members, so whatever they skipped or committed until then is delivered again.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use ledgermq_common::ids::leader_epoch;
use ledgermq_common::{QueueId, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::kafka::directory::Directory;
use ledgermq_edge::request::CallContext;
use ledgermq_edge::request::records::{Seek, SeekTarget};
use ledgermq_edge::request::topology::{GroupView, home_of};
use ledgermq_state::command::FollowHistory;
use ledgermq_state::{CatalogId, Command};

use crate::defects::{self, Defect};
use crate::hosted_group::{Ended, HostedGroup};

const LOG_TARGET: &str = log_target!("histories");

const INTERVAL: Duration = Duration::from_secs(1);
const SEEK_WITHIN: Duration = Duration::from_secs(5);
const TOPICS_PER_PAGE: usize = 1_024;
const PARTITIONS_PER_ENTRY: usize = 8_192;

pub async fn follow_histories(hosted: Weak<HostedGroup>, edge: Edge) {
    let directory = Directory::new(edge.router().clone(), String::new());
    // By broker group: the leader epoch whose history has been followed.
    let mut checked = BTreeMap::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(hosted) = hosted.upgrade() else { return };
        let is_home_of_others = edge.topology().cluster().is_some_and(|cluster| {
            cluster.groups.len() > 1 && home_of(&cluster).is_some_and(|home| home.id == hosted.id)
        });
        if !is_home_of_others || !hosted.leads() || hosted.state.history().is_none() {
            continue;
        }
        let Some(survey) = directory.survey().await else { continue };
        for group in survey.cluster.groups.values().filter(|group| group.id != hosted.id) {
            let epoch = survey.leaders.get(&group.name).map_or(0, |(term, _)| leader_epoch::of(*term));
            if leader_epoch::range_start(epoch) == 0 || checked.get(&group.id) == Some(&epoch) {
                continue;
            }
            match follow(&hosted, &edge, group).await {
                Ok(()) => drop(checked.insert(group.id, epoch)),
                Err(why) => {
                    tracing::debug!(target: LOG_TARGET, group = %group.name, ?why, "failed to compare offsets with a new history; will retry");
                }
            }
        }
    }
}

async fn follow(hosted: &HostedGroup, edge: &Edge, group: &GroupView) -> Result<(), Ended> {
    let from = hosted.state.followed_epoch(group.id);
    let histories = edge.metadata().histories(&CallContext::internal(SEEK_WITHIN), &group.name).await?;
    let Some(&history) = histories.get(&group.name).filter(|history| **history != from) else {
        return Ok(());
    };
    crate::mqtt::follow_history(hosted, edge, &group.name, from).await?;
    let command = |to, ends| {
        Command::FollowHistory(FollowHistory { group: group.id.get(), from, to, ends }).encode(hosted.now())
    };
    let mut first = CatalogId(0);
    'pages: loop {
        let topics = hosted.state.catalog_topics_from(first, TOPICS_PER_PAGE);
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
            hosted.propose(command(from, ends)).await?;
        }
    }
    hosted.propose(command(history, BTreeMap::new())).await?;
    Ok(())
}
