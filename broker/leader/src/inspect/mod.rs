//! What the monitoring calls read from the leader of one broker group (ADR 0063). Nothing here writes to the log.
//!
//! | Module | Reads |
//! |---|---|
//! | [`ranking`] | the names of the topics or consumer groups that match a search, with a value to sort by |
//! | [`stats`] | the sizes, rates and lag of the names on one page |
//! | [`history`] | the samples of the last 15 minutes; [`partition_history`] reads their partition groups |
//! | [`messages`] | pending timers, and the newest messages of a topic |
//! | [`health`] | problems with transactions, topics and consumer groups; [`expiry`] finds messages about to expire |
//! | [`search`] | the bodies of a range of time, which [`pattern`] compares |
//! | [`tail`] | the next messages of each queue |

mod expiry;
mod health;
mod history;
mod messages;
mod partition_history;
mod pattern;
mod ranking;
mod search;
mod stats;
mod tail;

use std::sync::Arc;

use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::inspection::Kind;
use ledgermq_state::TopicId;
use tokio::sync::Semaphore;

pub use self::history::History;
use super::hosted_group::{Ended, HostedGroup};

/// A step of a search takes a core and holds a decompressed batch, so the steps of all searches take turns.
static SCANNING: Semaphore = Semaphore::const_new(1);

pub async fn inspect(
    hosted: &Arc<HostedGroup>,
    request: &wire::Inspection,
) -> Result<wire::Inspected, Ended> {
    let kind = request.kind.clone();
    let kind =
        kind.ok_or_else(|| Refused::new(Code::NotImplemented, "this node does not know the inspection"))?;
    off_thread(hosted, move |hosted| match kind {
        Kind::RankTopics(request) => Ok(ranking::topics(hosted, &request)),
        Kind::RankConsumerGroups(request) => ranking::consumer_groups(hosted, &request),
        Kind::ReadStats(request) => Ok(stats::read(hosted, &request)),
        Kind::ReadHistory(request) => history::read(hosted, &request),
        Kind::CopySamples(after_ms) => Ok(hosted.history.samples_after(after_ms)),
        Kind::ReadTimers(request) => messages::timers(hosted, &request),
        Kind::CheckHealth(_) => Ok(health::check(hosted)),
        Kind::CheckSubscriptions(of) => Ok(health::check_subscriptions(hosted, &of.subscriptions)),
    })
    .await
}

pub async fn newest_messages(
    hosted: &Arc<HostedGroup>,
    request: &wire::ListNewestMessagesRequest,
) -> Result<wire::QueryMessagesResponse, Ended> {
    let request = request.clone();
    off_thread(hosted, move |hosted| messages::newest(hosted, &request)).await
}

pub async fn scan_bodies(
    hosted: &Arc<HostedGroup>,
    request: &wire::ScanBodies,
) -> Result<wire::ScannedBodies, Ended> {
    let (request, turn) = (request.clone(), SCANNING.acquire().await);
    off_thread(hosted, move |hosted| {
        let _turn = turn;
        Ok(search::scan(hosted, &request)?)
    })
    .await
}

pub async fn read_tail(hosted: &Arc<HostedGroup>, request: &wire::ReadTail) -> Result<wire::TailPart, Ended> {
    let request = request.clone();
    off_thread(hosted, move |hosted| Ok(tail::read(hosted, &request)?)).await
}

pub async fn count_messages(
    hosted: &Arc<HostedGroup>,
    request: &wire::ShowMessageCountRequest,
) -> Result<wire::MessageCount, Ended> {
    let request = request.clone();
    off_thread(hosted, move |hosted| Ok(search::count(hosted, &request)?)).await
}

/// Scans and reads of the disk must not delay the requests of clients.
async fn off_thread<T: Send + 'static>(
    hosted: &Arc<HostedGroup>,
    read: impl FnOnce(&HostedGroup) -> Result<T, Ended> + Send + 'static,
) -> Result<T, Ended> {
    let shared = Arc::clone(hosted);
    hosted.beside.run(move || read(&shared)).await?
}

/// `None` for the empty name, which selects all topics.
fn selected_topic(hosted: &HostedGroup, name: &str) -> Result<Option<TopicId>, Refused> {
    if name.is_empty() {
        return Ok(None);
    }
    hosted.state.topic(name).map(|topic| Some(topic.id)).ok_or_else(|| topic_not_found(name))
}
