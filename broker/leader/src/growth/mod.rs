//! Topics with order that grow, on the leaders: the steps of a growth, and the drain of what was before.
//!
//! The home of a growth is the first broker group of the topic's layout, by name. The entry that
//! prepares the next generation there decides its layout; from then on the leader of the home drives the
//! steps from nothing but what its state says, so the next leader goes on where the last one died:
//!
//! | The home's state says | Done, each step repeatable |
//! |---|---|
//! | next prepared, not closed | prepare in all others, close in all others, close at home |
//! | closed | open in all others, open at home |
//!
//! Home is the last to close and the last to open: "closed at home" means closed everywhere, and
//! "open at home" open everywhere.
//!
//! Draining is each broker group's own: its leader looks for consumer groups that have consumed its
//! share of a generation, asks the leaders of the generation's other broker groups, and when all say so
//! proposes the entry that lets the group go on here. Until then, [`undrained`] releases single message groups.
//!
//! | Failure | Consequence |
//! |---|---|
//! | a leader does not answer, or is lost between two steps | the step is repeated by whoever leads; sends are held meanwhile |
//! | the leader of the home is an old one | what it proposes at home fails; what it asks of others was decided by the log and may be repeated |
//! | the topic is gone in a broker group | the growth waits, and ends with the topic at home |

pub(crate) mod undrained;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::{join as join_two, join_all, try_join_all};
use ledgermq_common::limits::TOPIC_QUEUES_MAX;
use ledgermq_common::{GroupName, QueueLayout, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::request::{CallContext, Code, GroupRequest, GroupResponse, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::growth_step::{Prepare, Step};
use ledgermq_state::{
    CloseGeneration, ConsumerGroupId, CreateTopic, DrainCandidate, DrainGeneration, Generation, Growth,
    JoinTopic, MessageType, OpenGeneration, PrepareGeneration, SetTopicRetention, TopicId, TopicSettings,
    TopicView, Typed, UpdateTopic,
};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::consumers::Consumers;
use crate::defects::{self, Defect};
use crate::delivery::Delivery;
use crate::kernel::errors::{Ended, refused};
use crate::kernel::leadership::barrier;
use crate::kernel::{Kernel, levels};
use crate::topics::topic_config;

const LOG_TARGET: &str = log_target!("growth");

/// The leader looks this often for a growth to go on with and for generations that are drained.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// While there is neither, and the log does not grow.
const IDLE_LOOK_AGAIN: Duration = Duration::from_secs(2);
/// Consumer groups asked about at one look.
const DRAINS_PER_LOOK_MAX: usize = 256;
/// A consumer group that is behind in another broker group is asked about less and less often.
const ASK_AGAIN_MAX: Duration = Duration::from_millis(800);
/// One step in another broker group; it is repeated afterwards.
const STEP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct Resizer {
    kernel: Arc<Kernel>,
    consumers: Arc<Consumers>,
    delivery: Arc<Delivery>,
    /// A topic whose growth this broker group drives began to grow.
    began: Arc<Notify>,
}

impl Resizer {
    pub(crate) fn new(
        kernel: &Arc<Kernel>,
        consumers: &Arc<Consumers>,
        delivery: &Arc<Delivery>,
    ) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            consumers: Arc::clone(consumers),
            delivery: Arc::clone(delivery),
            began: Arc::default(),
        })
    }
}

/// Drives growths and drains while this node leads.
pub(crate) async fn grow_topics(resizer: Weak<Resizer>, edge: Edge) {
    join_two(drive_and_drain(&resizer, &edge), undrained::release_message_groups(&resizer, &edge)).await;
}

async fn drive_and_drain(resizer: &Weak<Resizer>, edge: &Edge) {
    let Some(news) = resizer.upgrade().map(|resizer| Arc::clone(&resizer.began)) else { return };
    let mut asked = Asked::new();
    loop {
        let Some(resizer) = resizer.upgrade() else { return };
        let next_entry = resizer.kernel.group.next_entry();
        let has_work = resizer.kernel.leads() && look(&resizer.kernel, edge, &mut asked).await;
        drop(resizer);
        let pause = async {
            tokio::time::sleep(LOOK_AGAIN).await;
            if !has_work {
                let _ = tokio::time::timeout(IDLE_LOOK_AGAIN, next_entry).await;
            }
        };
        tokio::select! {
            () = pause => {}
            () = news.notified() => {}
        }
    }
}

/// When to ask again about a consumer group and a generation, and how long to wait after that.
type Asked = BTreeMap<(ConsumerGroupId, TopicId, Generation), (Instant, Duration)>;

/// Returns whether it found anything to do.
async fn look(kernel: &Kernel, edge: &Edge, asked: &mut Asked) -> bool {
    let mut has_growths = false;
    for growth in kernel.state.growths().into_iter().filter(|growth| growth.former.home() == &kernel.name) {
        has_growths = true;
        if let Err(why) = drive(kernel, edge, &growth).await {
            tracing::debug!(
                target: LOG_TARGET, group = %kernel.name, topic = growth.name, %why,
                "failed to advance the resize of a topic; will retry"
            );
        }
    }
    let mut candidates = kernel.state.drain_candidates(DRAINS_PER_LOOK_MAX);
    let key = |of: &DrainCandidate| (of.consumer_group, of.topic, of.generation);
    let known: BTreeSet<_> = candidates.iter().map(key).collect();
    asked.retain(|of, _| known.contains(of));
    let now = Instant::now();
    candidates.retain(|of| asked.get(&key(of)).is_none_or(|(again, _)| *again <= now));
    join_all(candidates.iter().map(|candidate| drain(kernel, edge, candidate))).await;
    for candidate in &candidates {
        let (again, pause) = asked.entry(key(candidate)).or_insert((now, LOOK_AGAIN));
        *again = Instant::now() + *pause;
        *pause = (*pause * 2).min(ASK_AGAIN_MAX);
    }
    has_growths || !known.is_empty()
}

/// Why a step was not done now; the next look tries again.
#[derive(Debug, thiserror::Error)]
enum StepFailed {
    #[error("broker group {group}: {why}")]
    There { group: GroupName, why: String },
    #[error("here: {0:?}")]
    Here(Ended),
}

impl From<Ended> for StepFailed {
    fn from(ended: Ended) -> Self {
        Self::Here(ended)
    }
}

/// From where the growth is to its end.
async fn drive(kernel: &Kernel, edge: &Edge, growth: &Growth) -> Result<(), StepFailed> {
    // A broker group that leaves the layout closes its generation too.
    let groups = growth.former.groups().iter().chain(growth.layout.groups()).map(|(group, _)| group);
    let others: BTreeMap<&GroupName, u32> = groups
        .filter(|group| **group != kernel.name)
        .map(|group| (group, growth.layout.queues_of(group)))
        .collect();
    let in_all = |step: &(dyn Fn(u32) -> Step + Sync)| {
        let steps: Vec<_> = others.iter().map(|(group, queues)| (*group, step(*queues))).collect();
        async move {
            let done = steps.into_iter().map(|(group, step)| step_there(edge, group, &growth.name, step));
            try_join_all(done).await.map(|_| ())
        }
    };
    if !growth.is_closed && !defects::is_active(Defect::NothingClosed) {
        in_all(&|queues| {
            Step::Prepare(Prepare {
                generation: growth.next.get(),
                queues,
                former: write_layout(&growth.former),
                layout: write_layout(&growth.layout),
            })
        })
        .await?;
        in_all(&|_| Step::Close(growth.current.get())).await?;
        let close = CloseGeneration { topic: growth.topic, generation: growth.current };
        step_here(kernel, Typed::CloseGeneration(close)).await?;
    }
    in_all(&|_| Step::Open(growth.next.get())).await?;
    let open = OpenGeneration { topic: growth.topic, generation: growth.next };
    step_here(kernel, Typed::OpenGeneration(open)).await?;
    tracing::info!(
        target: LOG_TARGET, group = %kernel.name, topic = growth.name, generation = growth.next.get(),
        "finished resizing a topic"
    );
    Ok(())
}

async fn step_here(kernel: &Kernel, command: Typed<Generation>) -> Result<(), Ended> {
    kernel.propose(command.encode(kernel.now())).await??;
    kernel.topics_changed();
    Ok(())
}

/// The step names the topic by its number, so that it never meets another topic of the same name.
async fn step_there(edge: &Edge, group: &GroupName, topic: &str, step: Step) -> Result<(), StepFailed> {
    let describe = Operation::DescribeGrowth(wire::DescribeGrowth { topic: topic.to_owned() });
    let topic_id = match operate(edge, group, describe).await? {
        Answered::Growth(state) => state.topic_id,
        _ => return Err(not_understood(group)),
    };
    match operate(edge, group, Operation::GrowthStep(wire::GrowthStep { topic_id, step: Some(step) })).await?
    {
        Answered::Growth(_) => Ok(()),
        _ => Err(not_understood(group)),
    }
}

async fn drain(kernel: &Kernel, edge: &Edge, candidate: &DrainCandidate) {
    let others =
        candidate.layout.groups().iter().map(|(group, _)| group).filter(|group| **group != kernel.name);
    let answers = join_all(others.map(|group| ask_drained(edge, group, candidate))).await;
    if !answers.into_iter().all(|is_drained| is_drained.unwrap_or(false)) {
        return;
    }
    let command = DrainGeneration {
        consumer_group: candidate.consumer_group,
        topic: candidate.topic,
        generation: candidate.generation,
        resets: candidate.resets,
    };
    match kernel.propose(Typed::DrainGeneration(command).encode(kernel.now())).await {
        Ok(Ok(true)) => tracing::info!(
            target: LOG_TARGET,
            group = %kernel.name,
            topic = candidate.topic_name,
            consumer_group = candidate.consumer_group_name,
            generation = candidate.generation.get(),
            "a generation is drained"
        ),
        // Reset, deleted or led by another meanwhile.
        Ok(other) => {
            tracing::debug!(
                target: LOG_TARGET, group = %kernel.name, ?other,
                "failed to record a drained generation"
            )
        }
        Err(ended) => {
            tracing::debug!(
                target: LOG_TARGET, group = %kernel.name, ?ended,
                "failed to record a drained generation; the next leader will retry"
            )
        }
    }
}

async fn ask_drained(edge: &Edge, group: &GroupName, candidate: &DrainCandidate) -> Result<bool, StepFailed> {
    if edge.topology().is_removed(group) {
        return Ok(true);
    }
    let ask = wire::AskDrained {
        topic: candidate.topic_name.clone(),
        consumer_group: candidate.consumer_group_name.clone(),
        generation: candidate.generation.get(),
    };
    match operate(edge, group, Operation::AskDrained(ask)).await? {
        Answered::Drained(is_drained) => Ok(is_drained),
        _ => Err(not_understood(group)),
    }
}

async fn operate(edge: &Edge, group: &GroupName, operation: Operation) -> Result<Answered, StepFailed> {
    let request = GroupRequest::Operation(wire::GroupOperation { operation: Some(operation) });
    let there = |why: String| StepFailed::There { group: group.clone(), why };
    match edge.router().call(group, &CallContext::internal(STEP_TIMEOUT), &request).await {
        Ok(GroupResponse::Operation(wire::GroupOperationResult { result: Some(result) })) => Ok(result),
        Ok(GroupResponse::Refused(refused)) => Err(there(refused.to_string())),
        Ok(_) => Err(not_understood(group)),
        Err(failed) => Err(there(failed.to_string())),
    }
}

fn not_understood(group: &GroupName) -> StepFailed {
    StepFailed::There { group: group.clone(), why: "it returned an unexpected response".to_owned() }
}

/// Begins a growth here, which is its home. The same growth again is the one that is under way.
///
/// With `may_shrink` the next generation may place message groups on fewer queues. The others keep their messages.
pub(crate) async fn begin(
    resizer: &Resizer,
    request: &wire::GrowTopic,
    may_shrink: bool,
) -> Result<wire::GrowthState, Ended> {
    if may_shrink {
        topic_config::check_level(&resizer.kernel, "changing the write queue count of a FIFO topic")?;
    }
    check_queues(request.queues)?;
    let topic = topic_of(&resizer.kernel, &request.topic)?;
    if topic.settings.message_type != MessageType::Fifo {
        return Err(bad(format!("topic {} is not a FIFO topic, so it has no generations", topic.name)));
    }
    let (current, former) = match &topic.placement {
        Some(placement) => (placement.generation, Arc::clone(&placement.layout)),
        None => (Generation(0), read_layout("present", &request.present)?),
    };
    if former.home() != &resizer.kernel.name {
        return Err(bad(format!(
            "the resize of topic {} is coordinated by broker group {}",
            topic.name,
            former.home()
        )));
    }
    if let Some((group, queues)) =
        former.groups().iter().find(|(_, queues)| !may_shrink && *queues > request.queues)
    {
        return Err(bad(format!(
            "queues is {}; topic {} has {queues} in broker group {group}, and that number cannot decrease",
            request.queues, topic.name
        )));
    }
    // A broker group that carries the topic and is not placed to joins with this generation.
    let joining = read_layout("present", &[&request.present[..], &request.joining].concat())?;
    let mut groups: Vec<(GroupName, u32)> = former.groups().to_vec();
    groups.extend(joining.groups().iter().filter(|(group, _)| former.queues_of(group) == 0).cloned());
    let groups = groups
        .into_iter()
        .map(|(group, queues)| (group, if may_shrink { request.queues } else { queues.max(request.queues) }));
    let layout = QueueLayout::new(groups).map_err(|error| bad(error.to_string()))?;
    let under_way = resizer.kernel.state.growth(topic.id);
    if let Some(growth) = under_way.filter(|growth| *growth.layout != layout) {
        return Err(Refused::new(
            Code::PreconditionFailed,
            format!(
                "topic {} is growing to {} queues in each broker group; wait until that has finished",
                topic.name,
                growth.layout.queues_of(&resizer.kernel.name)
            ),
        )
        .into());
    }
    if layout != *former {
        let prepare = PrepareGeneration {
            topic: topic.id,
            generation: Generation(current.get().saturating_add(1)),
            queues: layout.queues_of(&resizer.kernel.name).max(topic.settings.queues),
            former,
            layout: Arc::new(layout),
        };
        step_here(&resizer.kernel, Typed::PrepareGeneration(prepare)).await?;
        resizer.began.notify_one();
    }
    describe(&resizer.kernel, &request.topic)
}

/// Begins a generation in which one broker group has another number of queues, or none. The caller repeats it until it
/// sees that layout, so it does nothing during another growth, or if the topic has another home by now.
pub(crate) async fn change_layout(
    resizer: &Resizer,
    request: &wire::removal_step::ChangeLayout,
) -> Result<(), Ended> {
    let topic = topic_of(&resizer.kernel, &request.topic)?;
    let entry =
        |(group, queues): (&String, &u32)| wire::GroupQueues { group: group.clone(), queues: *queues };
    let (current, former) = match &topic.placement {
        Some(placement) => (placement.generation, Arc::clone(&placement.layout)),
        None => (Generation(0), read_layout("present", &Vec::from_iter(request.present.iter().map(entry)))?),
    };
    let mut groups = write_layout(&former);
    groups.retain(|of| of.group != request.group);
    groups.extend((request.queues > 0).then(|| entry((&request.group, &request.queues))));
    let layout = read_layout("layout", &groups)?;
    if layout != former
        && former.home() == &resizer.kernel.name
        && resizer.kernel.state.growth(topic.id).is_none()
    {
        let (generation, queues) = (Generation(current.get().saturating_add(1)), topic.settings.queues);
        step_here(
            &resizer.kernel,
            Typed::PrepareGeneration(PrepareGeneration {
                topic: topic.id,
                generation,
                queues,
                former,
                layout,
            }),
        )
        .await?;
        resizer.began.notify_one();
    }
    Ok(())
}

/// Gives this broker group a topic that others have. One with order takes sends from its next generation on.
pub(crate) async fn join(kernel: &Kernel, request: &wire::JoinTopic) -> Result<wire::GrowthState, Ended> {
    levels::check_roster_level(kernel)?;
    let name = TopicName::parse(&request.topic).map_err(|error| bad(error.to_string()))?;
    kernel.check_name("topic", name.as_str(), name.feature_level())?;
    let message_type = u8::try_from(request.message_type).ok().and_then(MessageType::from_number);
    let message_type =
        message_type.ok_or_else(|| bad(format!("message_type {} is unknown", request.message_type)))?;
    let settings = TopicSettings { message_type, ..TopicSettings::normal(request.queues) };
    let join = JoinTopic {
        create: CreateTopic { name: name.to_string(), settings },
        generation: Generation(request.generation),
        layout: read_layout("layout", &request.layout)?,
    };
    let topic = kernel.propose(Typed::JoinTopic(join).encode(kernel.now())).await??.id;
    kernel.topics_changed();
    let retention = SetTopicRetention { topic, retention_ms: request.retention_ms };
    kernel.propose(Typed::SetTopicRetention(retention).encode(kernel.now())).await??;
    describe(kernel, &request.topic)
}

pub(crate) fn describe(kernel: &Kernel, topic: &str) -> Result<wire::GrowthState, Ended> {
    Ok(state_of(kernel, &topic_of(kernel, topic)?))
}

fn state_of(kernel: &Kernel, topic: &TopicView) -> wire::GrowthState {
    let growth = kernel.state.growth(topic.id);
    wire::GrowthState {
        topic_id: topic.id.get(),
        generation: topic.placement.as_ref().map_or(0, |placement| placement.generation.get()),
        closed: growth.as_ref().is_some_and(|growth| growth.is_closed),
        next: growth.as_ref().map(|growth| growth.next.get()),
        groups: topic.placement.as_ref().map(|placement| write_layout(&placement.layout)).unwrap_or_default(),
        next_groups: growth.map(|growth| write_layout(&growth.layout)).unwrap_or_default(),
    }
}

/// A step that the home asks of this broker group.
pub(crate) async fn step(kernel: &Kernel, request: &wire::GrowthStep) -> Result<wire::GrowthState, Ended> {
    let topic = TopicId(request.topic_id);
    let command = match &request.step {
        Some(Step::Prepare(prepare)) => Typed::PrepareGeneration(PrepareGeneration {
            topic,
            generation: Generation(prepare.generation),
            queues: prepare.queues.max(kernel.state.topic_by_id(topic).map_or(0, |of| of.settings.queues)),
            former: read_layout("former", &prepare.former)?,
            layout: read_layout("layout", &prepare.layout)?,
        }),
        Some(Step::Close(generation)) => {
            Typed::CloseGeneration(CloseGeneration { topic, generation: Generation(*generation) })
        }
        Some(Step::Open(generation)) => {
            Typed::OpenGeneration(OpenGeneration { topic, generation: Generation(*generation) })
        }
        None => return Err(bad("step is missing or of a kind this node does not know".to_owned())),
    };
    step_here(kernel, command).await?;
    match kernel.state.topic_by_id(topic) {
        Some(topic) => Ok(state_of(kernel, &topic)),
        None => Err(topic_not_found(&topic.to_string()).into()),
    }
}

/// Answered from what every earlier leader has acknowledged: a reset that is answered counts.
pub(crate) async fn has_drained(kernel: &Kernel, ask: &wire::AskDrained) -> Result<bool, Ended> {
    barrier(kernel).await?;
    kernel
        .state
        .has_drained(&ask.consumer_group, &ask.topic, Generation(ask.generation))
        .ok_or_else(|| topic_not_found(&ask.topic).into())
}

/// Gives a topic without order more queues here.
pub(crate) async fn set_queues(kernel: &Kernel, request: &wire::SetTopicQueues) -> Result<u32, Ended> {
    check_queues(request.queues)?;
    let topic = topic_of(kernel, &request.topic)?;
    let settings = TopicSettings { queues: request.queues, ..topic.settings };
    if settings != topic.settings {
        let command = Typed::UpdateTopic(UpdateTopic { name: topic.name.clone(), settings });
        match kernel.propose(command.encode(kernel.now())).await? {
            Ok(_) => kernel.topics_changed(),
            Err(refusal) => return Err(refused(refusal, &topic.name).into()),
        }
    }
    Ok(request.queues)
}

fn check_queues(queues: u32) -> Result<(), Ended> {
    if (1..=TOPIC_QUEUES_MAX).contains(&queues) {
        return Ok(());
    }
    Err(bad(format!("queues is {queues}; it must be within 1..={TOPIC_QUEUES_MAX}")))
}

fn topic_of(kernel: &Kernel, name: &str) -> Result<TopicView, Refused> {
    kernel.state.topic(name).ok_or_else(|| topic_not_found(name))
}

fn write_layout(layout: &QueueLayout) -> Vec<wire::GroupQueues> {
    let groups = layout.groups().iter();
    groups.map(|(group, queues)| wire::GroupQueues { group: group.to_string(), queues: *queues }).collect()
}

fn read_layout(field: &str, groups: &[wire::GroupQueues]) -> Result<Arc<QueueLayout>, Ended> {
    let groups = groups
        .iter()
        .map(|of| GroupName::parse(&of.group).map(|group| (group, of.queues)))
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| bad(format!("{field}: {error}")))?;
    QueueLayout::new(groups).map(Arc::new).map_err(|error| bad(format!("{field}: {error}")))
}

fn bad(message: String) -> Ended {
    Refused::new(Code::BadRequest, message).into()
}
