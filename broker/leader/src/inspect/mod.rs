//! What the monitoring calls read from the leader of one broker group (ADR 0063). Nothing here writes to the log.
//!
//! | Module | Reads |
//! |---|---|
//! | [`ranking`] | the names of the topics or consumer groups that match a search, with a value to sort by |
//! | [`stats`] | the sizes, rates and lag of the names on one page |
//! | [`history`] | the samples of the last 15 minutes; [`partition_history`] reads their partition groups |
//! | [`messages`] | pending timers, the newest messages of a topic, and the bodies of listed messages |
//! | [`health`] | problems with transactions, topics and consumer groups; [`expiry`] finds messages about to expire |
//! | [`search`] | the bodies of a range of time |
//! | [`tail`] | the next messages of each queue |
//! | [`trace`], [`why`] | the history and the state of one message |
//! | [`losses`] | messages that were deleted unread |

mod expiry;
mod health;
mod history;
pub(crate) mod lite;
mod losses;
mod messages;
mod partition_history;
mod ranking;
mod search;
mod stats;
mod tail;
pub(crate) mod trace;
pub(crate) mod why;

use std::sync::Arc;

use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::inspection::Kind;
use ledgermq_state::TopicId;
use tokio::sync::Semaphore;

use crate::consumers::Consumers;
use crate::coordinator::Coordinator;
use crate::kafka::Kafka;
use crate::kernel::Kernel;
use crate::kernel::bucket::misses;
use crate::kernel::errors::Ended;
use crate::traffic::History;

/// A step of a search takes a core and holds a decompressed batch, so the steps of all searches take turns.
static SCANNING: Semaphore = Semaphore::const_new(1);

pub(crate) struct Inspector {
    kernel: Arc<Kernel>,
    history: Arc<History>,
    consumers: Arc<Consumers>,
    coordinator: Arc<Coordinator>,
    kafka: Arc<Kafka>,
}

impl Inspector {
    pub(crate) fn new(
        kernel: &Arc<Kernel>,
        history: &Arc<History>,
        consumers: &Arc<Consumers>,
        coordinator: &Arc<Coordinator>,
        kafka: &Arc<Kafka>,
    ) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            history: Arc::clone(history),
            consumers: Arc::clone(consumers),
            coordinator: Arc::clone(coordinator),
            kafka: Arc::clone(kafka),
        })
    }
}

pub(crate) async fn inspect(
    inspector: &Arc<Inspector>,
    request: &wire::Inspection,
) -> Result<wire::Inspected, Ended> {
    let kind = request.kind.clone();
    let kind =
        kind.ok_or_else(|| Refused::new(Code::NotImplemented, "this node does not know the inspection"))?;
    // Monitoring must work without the bucket.
    off_thread(inspector, move |inspector| {
        misses::untracked(|| match kind {
            Kind::RankTopics(request) => Ok(ranking::topics(inspector, &request)),
            Kind::RankConsumerGroups(request) => ranking::consumer_groups(inspector, &request),
            Kind::ReadStats(request) => Ok(stats::read(inspector, &request)),
            Kind::ReadHistory(request) => history::read(inspector, &request),
            Kind::CopySamples(after_ms) => Ok(inspector.history.samples_after(after_ms)),
            Kind::ReadTimers(request) => messages::timers(&inspector.kernel, &request),
            Kind::CheckHealth(_) => Ok(health::check(inspector)),
            Kind::CheckSubscriptions(of) => {
                Ok(health::check_subscriptions(&inspector.kernel, &of.subscriptions))
            }
        })
    })
    .await
}

pub(crate) async fn newest_messages(
    inspector: &Arc<Inspector>,
    request: &wire::ListNewestMessagesRequest,
) -> Result<wire::QueryMessagesResponse, Ended> {
    let request = request.clone();
    off_thread(inspector, move |inspector| messages::newest(&inspector.kernel, &request)).await
}

pub(crate) async fn read_body_starts(
    inspector: &Arc<Inspector>,
    request: &wire::ReadBodyStarts,
) -> Result<wire::QueryMessagesResponse, Ended> {
    let request = request.clone();
    off_thread(inspector, move |inspector| messages::body_starts(&inspector.kernel, &request)).await
}

/// Without schemas, every candidate is a match.
pub(crate) async fn scan_bodies(
    inspector: &Arc<Inspector>,
    request: &wire::ScanBodies,
) -> Result<wire::ScannedBodies, Ended> {
    let step =
        search_step(inspector, wire::SearchStep { scan: Some(request.clone()), schemas: None }).await?;
    let messages = step.candidates.into_iter().filter_map(|candidate| candidate.message).collect();
    Ok(wire::ScannedBodies { messages, ..step.scanned.unwrap_or_default() })
}

pub(crate) async fn search_step(
    inspector: &Arc<Inspector>,
    request: wire::SearchStep,
) -> Result<wire::SearchedStep, Ended> {
    let scan = request.scan.ok_or_else(|| Refused::new(Code::BadRequest, "scan: specify the step"))?;
    let (schemas, turn) = (request.schemas.unwrap_or_default(), SCANNING.acquire().await);
    off_thread(inspector, move |inspector| {
        let _turn = turn;
        Ok(search::scan(&inspector.kernel, &scan, &schemas)?)
    })
    .await
}

pub(crate) async fn read_tail(
    inspector: &Arc<Inspector>,
    request: &wire::ReadTail,
) -> Result<wire::TailPart, Ended> {
    let request = request.clone();
    off_thread(inspector, move |inspector| Ok(tail::read(&inspector.kernel, &request)?)).await
}

pub(crate) async fn count_messages(
    inspector: &Arc<Inspector>,
    request: &wire::ShowMessageCountRequest,
) -> Result<wire::MessageCount, Ended> {
    let request = request.clone();
    off_thread(inspector, move |inspector| Ok(search::count(&inspector.kernel, &request)?)).await
}

/// Scans and reads of the disk must not delay the requests of clients.
async fn off_thread<T: Send + 'static>(
    inspector: &Arc<Inspector>,
    read: impl FnOnce(&Inspector) -> Result<T, Ended> + Send + 'static,
) -> Result<T, Ended> {
    let shared = Arc::clone(inspector);
    inspector.kernel.blocking.run(move || read(&shared)).await?
}

/// `None` for the empty name, which selects all topics.
fn selected_topic(kernel: &Kernel, name: &str) -> Result<Option<TopicId>, Refused> {
    if name.is_empty() {
        return Ok(None);
    }
    kernel.state.topic(name).map(|topic| Some(topic.id)).ok_or_else(|| topic_not_found(name))
}
