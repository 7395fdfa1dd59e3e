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
use ledgermq_state::{AdvanceRemoval, MessageType, RemovalStage, Typed};
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout};

use crate::growth::{self, Resizer};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::produce::Producers;

const LOG_TARGET: &str = log_target!("removal");

const INTERVAL: Duration = Duration::from_millis(500);
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// RocketMQ's clients refresh their routes every 30 s, from a node whose own copy may be as old.
const ROUTES_KNOWN_AFTER_MS: u64 = 65_000;

pub(crate) struct Remover {
    kernel: Arc<Kernel>,
    producers: Arc<Producers>,
    resizer: Arc<Resizer>,
    surveys: Surveys,
}

impl Remover {
    pub(crate) fn new(kernel: &Arc<Kernel>, producers: &Arc<Producers>, resizer: &Arc<Resizer>) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            producers: Arc::clone(producers),
            resizer: Arc::clone(resizer),
            surveys: Surveys::default(),
        })
    }
}

type Surveyed = Result<wire::GroupRemoval, Ended>;

/// Requests that wait for a survey. It calls other broker groups, which only [`leave_cluster`] can.
#[derive(Default)]
struct Surveys {
    waiting: Mutex<Vec<oneshot::Sender<Surveyed>>>,
    has_work: Arc<Notify>,
}

impl Surveys {
    async fn next(&self) -> Surveyed {
        let (sender, result) = oneshot::channel();
        self.waiting.lock().push(sender);
        self.has_work.notify_one();
        result.await.map_err(|_| NotExecuted::Stopping)?
    }
}

pub(crate) async fn execute(
    remover: &Remover,
    step: &wire::RemovalStep,
) -> Result<wire::RemovalStepResult, Ended> {
    barrier(&remover.kernel).await?;
    let mut result = wire::RemovalStepResult::default();
    match &step.kind {
        Some(Kind::Show(_)) => result.removal = Some(remover.surveys.next().await?),
        Some(Kind::Change(request)) => result.removal = Some(change(remover, request).await?),
        Some(Kind::FindReaders(request)) => {
            result.readers = survey::find_readers(&remover.kernel, request).await
        }
        Some(Kind::ChangeLayout(request)) => growth::change_layout(&remover.resizer, request).await?,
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

async fn change(remover: &Remover, request: &wire::RemoveGroupRequest) -> Surveyed {
    let reject = |why: String| {
        Err(Refused::new(Code::PreconditionFailed, format!("broker group {} {why}", remover.kernel.name))
            .into())
    };
    let (mut removal, before) = (wire::GroupRemoval::default(), remover.kernel.state.removal());
    if request.cancel {
        advance(remover, RemovalStage::Returning, 0).await?;
        if remover.kernel.state.removal().stage == RemovalStage::Finishing {
            return reject("has left the cluster already; add a new group instead".to_owned());
        }
    } else if before.stage == RemovalStage::Returning {
        return reject("is returning from a cancelled removal; retry when it is active".to_owned());
    } else {
        removal = remover.surveys.next().await?;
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
        advance(remover, RemovalStage::Closing, request.retry_window_ms.unwrap_or(default)).await?;
    }
    Ok(wire::GroupRemoval { stage: name_of(remover.kernel.state.removal().stage), ..removal })
}

/// Runs for as long as the broker group is open.
pub(crate) async fn leave_cluster(remover: Weak<Remover>, edge: Edge) {
    while let Some(remover) = remover.upgrade() {
        let (began, has_work) = (Instant::now(), Arc::clone(&remover.surveys.has_work));
        let waiting = std::mem::take(&mut *remover.surveys.waiting.lock());
        if !waiting.is_empty() {
            let found = survey::survey(&remover, &edge).await;
            waiting.into_iter().for_each(|sender| drop(sender.send(found.clone())));
        }
        let is_leaving = remover.kernel.state.removal().stage != RemovalStage::Active
            && !edge.topology().is_removed(&remover.kernel.name);
        let mut pause = IDLE_INTERVAL;
        if is_leaving && remover.kernel.leads() {
            match step(&remover, &edge).await {
                // Many topics make a pass long, and it must not take a core.
                Ok(()) => pause = INTERVAL + 4 * began.elapsed(),
                Err(why) => {
                    tracing::warn!(
                        target: LOG_TARGET, group = %remover.kernel.name, ?why,
                        "a step of the removal failed; will retry"
                    )
                }
            }
        }
        drop(remover);
        let _ = timeout(pause, has_work.notified()).await;
    }
}

async fn step(remover: &Remover, edge: &Edge) -> Result<(), Ended> {
    barrier(&remover.kernel).await?;
    let removal = remover.kernel.state.removal();
    let next = match removal.stage {
        RemovalStage::Closing => {
            mark(&remover.kernel, edge, GroupState::Draining).await?;
            let is_due = change_layouts(&remover.kernel, edge, false).await?
                && remover.kernel.now().saturating_ms_since(removal.since)
                    >= ROUTES_KNOWN_AFTER_MS.min(removal.retry_window_ms)
                && !survey::survey(remover, edge).await?.obstacles.iter().any(|of| of.is_blocking);
            is_due.then_some(RemovalStage::Closed)
        }
        RemovalStage::Closed => {
            survey::survey(remover, edge).await?.obstacles.is_empty().then_some(RemovalStage::Finishing)
        }
        RemovalStage::Finishing => {
            // A recovered home group may have lost the first mark.
            mark(&remover.kernel, edge, GroupState::Draining).await?;
            return mark(&remover.kernel, edge, GroupState::Drained).await;
        }
        RemovalStage::Returning if change_layouts(&remover.kernel, edge, true).await? => {
            mark(&remover.kernel, edge, GroupState::Active).await?;
            Some(RemovalStage::Active)
        }
        RemovalStage::Returning | RemovalStage::Active => None,
    };
    match next {
        Some(next) => advance(remover, next, 0).await,
        None => Ok(()),
    }
}

async fn mark(kernel: &Kernel, edge: &Edge, state: GroupState) -> Result<(), Ended> {
    edge.metadata().set_group_state(&context(), &kernel.name, state).await?;
    Ok(())
}

async fn advance(remover: &Remover, stage: RemovalStage, retry_window_ms: u64) -> Result<(), Ended> {
    let command = Typed::AdvanceRemoval(AdvanceRemoval { stage, retry_window_ms });
    remover.kernel.propose(command.encode(remover.kernel.now())).await??;
    remover.kernel.topics_changed();
    tracing::info!(
        target: LOG_TARGET,
        group = %remover.kernel.name,
        stage = name_of(remover.kernel.state.removal().stage),
        "the removal of the broker group advanced"
    );
    remover.surveys.has_work.notify_one();
    Ok(())
}

/// Returns whether this broker group is in the layouts of all its FIFO topics, or in none.
async fn change_layouts(kernel: &Kernel, edge: &Edge, is_wanted: bool) -> Result<bool, Ended> {
    let mut is_done = true;
    for topic in kernel.state.each_topic() {
        tokio::task::consume_budget().await;
        if topic.settings.message_type != MessageType::Fifo {
            continue;
        }
        let layout = topic.placement.as_ref().map(|placement| &placement.layout);
        if layout.is_none_or(|layout| layout.queues_of(&kernel.name) > 0) == is_wanted {
            is_done &= kernel.state.growth(topic.id).is_none();
            continue;
        }
        is_done = false;
        let parts = edge.metadata().locate_every(&context(), &topic_name(&topic.name)?).await?;
        let change = ChangeLayout {
            topic: topic.name.clone(),
            group: kernel.name.to_string(),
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
