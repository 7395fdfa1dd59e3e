//! The leader of a broker group takes it out of the cluster. Every step follows from the stage in its state, so the
//! next leader continues. No data is deleted.
//!
//! | Stage | The leader | Ends when |
//! |---|---|---|
//! | closing | marks the group as draining in the directory, and has it taken out of the layouts of FIFO topics | that is done, nothing blocks, and clients have had time to refresh their routes |
//! | closed | waits | the [`survey`] finds no obstacle |
//! | finishing | marks the group as drained | the home has removed it |
//! | returning | has it put back into the layouts, and marks it as active | that is done |

mod survey;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;
use ledgermq_common::names::excerpt;
use ledgermq_common::{GroupName, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::request::{
    CallContext, CallFailed, Code, GroupRequest, GroupResponse, NotExecuted, Refused,
};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::removal_step::{ChangeLayout, Kind};
use ledgermq_proto::admin::{self as wire, GroupState};
use ledgermq_state::{AdvanceRemoval, Answer, Command, MessageType, RemovalStage, TopicId};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use super::growth;
use super::hosted_group::{Ended, HostedGroup, unexpected};
use super::offsets::barrier;

const LOG_TARGET: &str = log_target!("removal");

const INTERVAL: Duration = Duration::from_millis(500);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
const PARTITION_WRITE_COUNTS_FOR: Duration = Duration::from_secs(600);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// RocketMQ's clients refresh their routes every 30 s, from a node whose own copy may be as old.
const ROUTES_KNOWN_AFTER_MS: u64 = 65_000;

type Surveyed = Result<wire::GroupRemoval, Ended>;

/// Requests that wait for a survey. It calls other broker groups, which only [`leave_cluster`] can.
#[derive(Default)]
pub(super) struct Surveys {
    waiting: Mutex<Vec<oneshot::Sender<Surveyed>>>,
    has_work: Arc<Notify>,
    /// When this node last took a batch that a Kafka client built. The log does not know a producer without idempotence.
    partition_writes: Mutex<BTreeMap<TopicId, Instant>>,
}

impl Surveys {
    pub(super) fn note_partition_write(&self, topic: TopicId) {
        let mut writes = self.partition_writes.lock();
        if writes.insert(topic, Instant::now()).is_none() && writes.len().is_power_of_two() {
            writes.retain(|_, at| at.elapsed() < PARTITION_WRITE_COUNTS_FOR);
        }
    }

    fn has_partition_writes(&self, topic: TopicId) -> bool {
        self.partition_writes.lock().get(&topic).is_some_and(|at| at.elapsed() < PARTITION_WRITE_COUNTS_FOR)
    }

    async fn next(&self) -> Surveyed {
        let (sender, result) = oneshot::channel();
        self.waiting.lock().push(sender);
        self.has_work.notify_one();
        result.await.map_err(|_| NotExecuted::Stopping)?
    }
}

pub(super) async fn execute(
    hosted: &HostedGroup,
    step: &wire::RemovalStep,
) -> Result<wire::RemovalStepResult, Ended> {
    barrier(hosted).await?;
    let mut result = wire::RemovalStepResult::default();
    match &step.kind {
        Some(Kind::Show(_)) => result.removal = Some(hosted.surveys.next().await?),
        Some(Kind::Change(request)) => result.removal = Some(change(hosted, request).await?),
        Some(Kind::FindReaders(request)) => result.readers = survey::find_readers(hosted, request).await,
        Some(Kind::ChangeLayout(request)) => growth::change_layout(hosted, request).await?,
        None => {
            return Err(Refused::new(
                Code::NotImplemented,
                "this node does not know the step of the removal",
            )
            .into());
        }
    }
    Ok(result)
}

async fn change(hosted: &HostedGroup, request: &wire::RemoveGroupRequest) -> Surveyed {
    let reject = |why: String| {
        Err(Refused::new(Code::PreconditionFailed, format!("broker group {} {why}", hosted.name)).into())
    };
    let (mut removal, before) = (wire::GroupRemoval::default(), hosted.state.removal());
    if request.cancel {
        advance(hosted, RemovalStage::Returning, 0).await?;
        if hosted.state.removal().stage == RemovalStage::Finishing {
            return reject("has left the cluster already; add a new group instead".to_owned());
        }
    } else if before.stage == RemovalStage::Returning {
        return reject("is returning from a cancelled removal; retry when it is active".to_owned());
    } else {
        removal = hosted.surveys.next().await?;
        if let Some(of) = removal.obstacles.iter().find(|of| of.is_blocking) {
            let topic = if of.topic.is_empty() {
                String::new()
            } else {
                format!("topic \"{}\": ", excerpt(&of.topic))
            };
            return reject(format!("cannot be removed: {topic}{}; {}", of.reason, of.remedy));
        }
        let default =
            if before.stage == RemovalStage::Active { MESSAGE_ID_WINDOW_MS } else { before.retry_window_ms };
        advance(hosted, RemovalStage::Closing, request.retry_window_ms.unwrap_or(default)).await?;
    }
    Ok(wire::GroupRemoval { stage: name_of(hosted.state.removal().stage), ..removal })
}

/// Runs for as long as the broker group is open.
pub async fn leave_cluster(hosted: Weak<HostedGroup>, edge: Edge) {
    while let Some(hosted) = hosted.upgrade() {
        let (began, has_work) = (Instant::now(), Arc::clone(&hosted.surveys.has_work));
        let waiting = std::mem::take(&mut *hosted.surveys.waiting.lock());
        if !waiting.is_empty() {
            let found = survey::survey(&hosted, &edge).await;
            waiting.into_iter().for_each(|sender| drop(sender.send(found.clone())));
        }
        let is_leaving =
            hosted.state.removal().stage != RemovalStage::Active && !edge.topology().is_removed(&hosted.name);
        let mut pause = IDLE_INTERVAL;
        if is_leaving && hosted.leads() {
            match step(&hosted, &edge).await {
                // Many topics make a pass long, and it must not take a core.
                Ok(()) => pause = INTERVAL + 4 * began.elapsed(),
                Err(why) => {
                    tracing::warn!(target: LOG_TARGET, group = %hosted.name, ?why, "a step of the removal failed; will retry")
                }
            }
        }
        drop(hosted);
        let _ = timeout(pause, has_work.notified()).await;
    }
}

async fn step(hosted: &HostedGroup, edge: &Edge) -> Result<(), Ended> {
    barrier(hosted).await?;
    let removal = hosted.state.removal();
    let next = match removal.stage {
        RemovalStage::Closing => {
            mark(hosted, edge, GroupState::Draining).await?;
            let is_due = change_layouts(hosted, edge, false).await?
                && hosted.now().saturating_ms_since(removal.since)
                    >= ROUTES_KNOWN_AFTER_MS.min(removal.retry_window_ms)
                && !survey::survey(hosted, edge).await?.obstacles.iter().any(|of| of.is_blocking);
            is_due.then_some(RemovalStage::Closed)
        }
        RemovalStage::Closed => {
            survey::survey(hosted, edge).await?.obstacles.is_empty().then_some(RemovalStage::Finishing)
        }
        RemovalStage::Finishing => {
            // A recovered home group may have lost the first mark.
            mark(hosted, edge, GroupState::Draining).await?;
            return mark(hosted, edge, GroupState::Drained).await;
        }
        RemovalStage::Returning if change_layouts(hosted, edge, true).await? => {
            mark(hosted, edge, GroupState::Active).await?;
            Some(RemovalStage::Active)
        }
        RemovalStage::Returning | RemovalStage::Active => None,
    };
    match next {
        Some(next) => advance(hosted, next, 0).await,
        None => Ok(()),
    }
}

async fn mark(hosted: &HostedGroup, edge: &Edge, state: GroupState) -> Result<(), Ended> {
    edge.metadata().set_group_state(&context(), &hosted.name, state).await?;
    Ok(())
}

async fn advance(hosted: &HostedGroup, stage: RemovalStage, retry_window_ms: u64) -> Result<(), Ended> {
    let command = Command::AdvanceRemoval(AdvanceRemoval { stage, retry_window_ms });
    match hosted.propose(command.encode(hosted.now())).await? {
        Answer::Noted => hosted.topics_changed(),
        other => return Err(unexpected("AdvanceRemoval", &other)),
    }
    tracing::info!(target: LOG_TARGET, group = %hosted.name, stage = name_of(hosted.state.removal().stage), "the removal of the broker group advanced");
    hosted.surveys.has_work.notify_one();
    Ok(())
}

/// Returns whether this broker group is in the layouts of all its FIFO topics, or in none.
async fn change_layouts(hosted: &HostedGroup, edge: &Edge, is_wanted: bool) -> Result<bool, Ended> {
    let mut is_done = true;
    for topic in hosted.state.each_topic() {
        tokio::task::consume_budget().await;
        if topic.settings.message_type != MessageType::Fifo {
            continue;
        }
        let layout = topic.placement.as_ref().map(|placement| &placement.layout);
        if layout.is_none_or(|layout| layout.queues_of(&hosted.name) > 0) == is_wanted {
            is_done &= hosted.state.growth(topic.id).is_none();
            continue;
        }
        is_done = false;
        let parts = edge.metadata().locate_every(&context(), &topic_name(&topic.name)?).await?;
        let change = ChangeLayout {
            topic: topic.name.clone(),
            group: hosted.name.to_string(),
            queues: if is_wanted { topic.write_queues().max(1) } else { 0 },
            present: parts.iter().map(|of| (of.group.to_string(), of.description.queues)).collect(),
        };
        call(edge, layout.map_or(&parts[0].group, |layout| layout.home()), Kind::ChangeLayout(change))
            .await?;
    }
    Ok(is_done)
}

async fn call(edge: &Edge, group: &GroupName, kind: Kind) -> Result<wire::RemovalStepResult, Refused> {
    let operation = Some(Operation::Removal(wire::RemovalStep { kind: Some(kind) }));
    match edge
        .router()
        .call(group, &context(), &GroupRequest::Operation(wire::GroupOperation { operation }))
        .await?
    {
        GroupResponse::Operation(wire::GroupOperationResult { result: Some(Answered::Removal(result)) }) => {
            Ok(result)
        }
        GroupResponse::Refused(refused) => Err(refused),
        _ => Err(CallFailed::WrongAnswer { group: group.clone() }.into()),
    }
}

fn context() -> CallContext {
    CallContext::internal(CALL_TIMEOUT)
}

fn topic_name(name: &str) -> Result<TopicName, Refused> {
    TopicName::parse(name).map_err(|error| Refused::new(Code::InternalServerError, error.to_string()))
}

fn name_of(stage: RemovalStage) -> String {
    let name = match stage {
        RemovalStage::Active => "active",
        RemovalStage::Closing => "closing",
        RemovalStage::Closed => "closed",
        RemovalStage::Finishing => "finishing",
        RemovalStage::Returning => "returning",
    };
    name.to_owned()
}
