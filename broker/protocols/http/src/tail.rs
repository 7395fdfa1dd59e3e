//! Reading a topic as server-sent events, without a consumer group.
//!
//! A pull would create a consumer group, and a GET must change nothing. So the node polls the ends of the topic's queues,
//! once for all its readers of that topic, and each reader fetches new messages by position. The id of an event has the
//! next offset of every queue, such as `group-1/0:12,1:7;group-2/0:3`, so a client can resume on any node.
//!
//! | Event | Result |
//! |---|---|
//! | a broker group has no leader | its queues wait, and the others go on |
//! | the topic gets more queues | they are read from their beginning |
//! | a broker group was recovered or restored | a position beyond the lost end moves back; ids then name the history, as in `group-1@1000000007/0:12` |
//! | retention has deleted unread messages | an event named `gap` |
//! | the topic was created again | a problem; for that, ids name the time of its creation, as in `group-1~1798704410638/0:12` |
//! | the topic is deleted, or the permission is withdrawn | the stream ends with a problem |

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::convert::Infallible;
use std::fmt::Write as _;
use std::ops::Range;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::RECEIVE_BATCH_MESSAGES_MAX;
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::names::excerpt;
use ledgermq_common::{GroupName, QueueId, Term, TopicName, features, times};
use ledgermq_edge::Edge;
use ledgermq_edge::metadata::topics::HostedTopic;
use ledgermq_edge::policy::quotas::{Consumer, Grant};
use ledgermq_edge::policy::response_budget::bytes_of;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::records::{Seek, SeekTarget};
use ledgermq_edge::request::validate::Invalid;
use ledgermq_edge::request::wire::found;
use ledgermq_edge::request::{
    Arrival, CallContext, CallFailed, Code, Delivered, Filter, GroupRequest, GroupResponse, OffsetQuery,
    QueueOf, Refused, topic_not_found,
};
use ledgermq_filter::Properties;
use ledgermq_proto::admin::find_messages::{By, Position};
use ledgermq_proto::admin::{
    FindMessages, GroupOperation, GroupOperationResult, group_operation, group_operation_result,
};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::Problem;
use crate::delivery::Presenter;
use crate::operation::Call;
use crate::parameters::header_text;
use crate::schema::request;
use crate::sse::{EventStream, Events, Writer};

const QUEUES_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a broker group without a leader delays the others.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

request! {
    pub(crate) struct TailParameters {
        /// `end` (the default), `beginning`, an RFC 3339 time, Unix seconds or milliseconds, or an age such as `10m`.
        pub from: Option<String>,
        /// Only messages with one of these tags.
        pub tags: Vec<String>,
        /// Only messages that match this SQL92 expression, such as `amount > 100`.
        pub sql: Option<String>,
        /// Only queues with this number. One stream reads at most 64 queues.
        pub queue: Option<u32>,
        /// Only the queues of this broker group.
        pub broker_group: Option<String>,
    }
}

type Queue = (GroupName, u32);
type Ranges = BTreeMap<GroupName, Result<Part, Problem>>;
/// The latest poll of a topic, and when it began.
type LatestPoll = tokio::sync::Mutex<Option<(Instant, Arc<Ranges>)>>;

/// The topic in one broker group. A group without the topic has no queue.
#[derive(Default)]
struct Part {
    /// The offsets that each queue holds.
    queues: Vec<Range<u64>>,
    /// An older leader does not report it.
    created_ms: Option<u64>,
}

/// The polls that the readers on this node share.
#[derive(Default)]
pub(crate) struct Tails(Mutex<HashMap<TopicName, Weak<LatestPoll>>>);

impl Tails {
    fn of(&self, topic: &TopicName) -> Arc<LatestPoll> {
        let mut all = self.0.lock();
        all.get(topic).and_then(Weak::upgrade).unwrap_or_else(|| {
            let latest = Arc::default();
            all.retain(|_, latest| latest.strong_count() > 0);
            all.insert(topic.clone(), Arc::downgrade(&latest));
            latest
        })
    }
}

/// The content of an event id.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Positions {
    /// The next offset of each queue.
    offsets: BTreeMap<Queue, u64>,
    /// The history of each broker group in which they were reached.
    histories: BTreeMap<GroupName, u32>,
    /// When their topic was created in each broker group, where that is known.
    created_ms: BTreeMap<GroupName, u64>,
}

impl Positions {
    /// An empty id would reset the client's position.
    const NONE: &str = "-";

    pub fn encode(&self) -> String {
        let (mut id, mut previous) = (String::new(), None);
        for ((group, queue), offset) in &self.offsets {
            let created = self.created_ms.get(group).map(|ms| format!("~{ms}")).unwrap_or_default();
            let history = self.histories.get(group).filter(|history| **history > 0);
            let history = history.map(|history| format!("@{history}")).unwrap_or_default();
            let _ = match previous.replace(group) {
                None => write!(id, "{group}{created}{history}/{queue}:{offset}"),
                Some(previous) if previous != group => {
                    write!(id, ";{group}{created}{history}/{queue}:{offset}")
                }
                Some(_) => write!(id, ",{queue}:{offset}"),
            };
        }
        if id.is_empty() { Self::NONE.to_owned() } else { id }
    }

    pub fn parse(id: &str) -> Option<Self> {
        let mut positions = Self::default();
        for of_group in id.split(';').filter(|_| id != Self::NONE) {
            let (group, queues) = of_group.split_once('/')?;
            let (group, history) = group.split_once('@').unwrap_or((group, "0"));
            let (group, created) =
                group.split_once('~').map_or((group, None), |(group, ms)| (group, Some(ms)));
            let group = GroupName::parse(group).ok()?;
            if let Some(ms) = created {
                positions.created_ms.insert(group.clone(), ms.parse().ok()?);
            }
            positions.histories.insert(group.clone(), history.parse().ok()?);
            for position in queues.split(',') {
                let (queue, offset) = position.split_once(':')?;
                positions.offsets.insert((group.clone(), queue.parse().ok()?), offset.parse().ok()?);
            }
        }
        (positions.offsets.len() <= QUEUES_MAX).then_some(positions)
    }
}

struct Tail {
    topic: TopicName,
    filter: Filter,
    queue: Option<u32>,
    broker_group: Option<String>,
    positions: Positions,
    /// The term of each broker group in which its history was last compared.
    compared: BTreeMap<GroupName, Term>,
}

pub(crate) fn is_lite(hosted: &[HostedTopic]) -> bool {
    hosted.iter().any(|hosted| hosted.description.message_type == MessageType::Lite)
}

pub(crate) async fn tail(call: Call, parameters: TailParameters) -> Result<EventStream, Problem> {
    let TailParameters { from, tags, sql, queue, broker_group } = parameters;
    call.authorize(Intent::BrowseTopic(call.path("topic")))?;
    let (edge, topic) = (call.web.edge(), TopicName::parse(call.path("topic")).map_err(Invalid::Topic)?);
    let filter = crate::receive::filter(&tags, sql.as_deref())?;
    if is_lite(&edge.metadata().locate_or_expect(&call.context, &topic).await?) {
        let detail =
            format!("topic \"{topic}\" has the type LITE; read it with receive or stream, and lite_topics");
        return Err(Problem::of(Code::IllegalLiteTopic, detail));
    }
    let mut tail = Tail {
        topic,
        filter,
        queue,
        broker_group,
        positions: Positions::default(),
        compared: BTreeMap::new(),
    };
    let ranges = poll(edge, &call.context, &tail.topic).await?;
    if let Some(problem) = tail.failures(&ranges).next() {
        return Err(problem.clone());
    }
    let queues = tail.queues(&ranges)?;
    if queues.is_empty() && !has_no_queue(&ranges) {
        return Err(Problem::bad_request(format!(
            "topic \"{}\" has no such queue or broker_group",
            tail.topic
        )));
    }
    if let Some(id) = header_text(&call.headers, "Last-Event-ID")?.filter(|id| !id.is_empty()) {
        let illegal = || format!("Last-Event-ID is \"{}\", which is not the id of an event", excerpt(id));
        tail.positions = Positions::parse(id).ok_or_else(|| Problem::of(Code::IllegalOffset, illegal()))?;
        tail.positions.offsets.retain(|known, _| queues.iter().any(|(queue, _)| queue == known));
        tail.follow_histories(&call, &queues).await?;
        tail.check_creation(edge, &ranges)?;
        queues.iter().try_for_each(|(queue, range)| tail.position(queue, range).map(drop))?;
    } else {
        tail.follow_histories(&call, &queues).await?;
        tail.check_creation(edge, &ranges)?;
        for (queue, range) in queues {
            let offset = match from.as_deref().unwrap_or("end") {
                "end" => range.end,
                "beginning" => range.start,
                time => offset_at(&call, &tail.topic, &queue, moment(time, edge.router().now())?).await?,
            };
            tail.positions.offsets.insert(queue, offset);
        }
    }
    EventStream::spawn(call, |call, writer| tail.follow(call, writer))
}

fn moment(text: &str, now: UnixMillis) -> Result<UnixMillis, Problem> {
    times::moment(text, now)
        .map_err(|error| Problem::bad_request(format!("from must be end, beginning or a time: {error}")))
}

async fn offset_at(
    call: &Call,
    topic: &TopicName,
    (group, queue): &Queue,
    at: UnixMillis,
) -> Result<u64, Problem> {
    let queue = QueueOf { topic: topic.clone(), group: group.clone(), queue: QueueId(*queue) };
    Ok(call.web.edge().consumer().offset(&call.context, queue, OffsetQuery::At(at)).await?.get())
}

fn has_no_queue(ranges: &Ranges) -> bool {
    ranges.values().all(|part| part.as_ref().is_ok_and(|part| part.queues.is_empty()))
}

async fn poll(edge: &Edge, context: &CallContext, topic: &TopicName) -> Result<Ranges, Problem> {
    let request = &GroupRequest::ShowTopic(topic.clone());
    let without = &edge.metadata().groups_without(context, topic).await;
    let of_group = |group: GroupName| async move {
        if without.contains(&group) {
            return (group, Ok(Part::default()));
        }
        let queues = match edge.router().call(&group, context, request).await {
            Ok(GroupResponse::ShowTopic(shown)) => Ok(Part {
                queues: shown.queues.iter().map(|of| of.min_offset..of.max_offset).collect(),
                created_ms: shown.topic.map(|topic| topic.created_ms),
            }),
            Ok(GroupResponse::Refused(Refused { code: Code::TopicNotFound, .. })) => Ok(Part::default()),
            Ok(GroupResponse::Refused(refused)) => Err(refused.into()),
            Ok(_) => Err(CallFailed::WrongAnswer { group: group.clone() }.into()),
            Err(failed) => Err(failed.into()),
        };
        (group, queues)
    };
    let groups: Vec<GroupName> = edge.router().cluster(context).await?.groups.keys().cloned().collect();
    Ok(join_all(groups.into_iter().map(of_group)).await.into_iter().collect())
}

/// Returns a poll that began after `after`. The reader that finds none makes it for all.
async fn next_poll(
    call: &Call,
    latest: &LatestPoll,
    topic: &TopicName,
    after: Instant,
) -> Result<(Instant, Arc<Ranges>), Problem> {
    let mut latest = latest.lock().await;
    if let Some((began, ranges)) = latest.clone() {
        if began > after {
            return Ok((began, ranges));
        }
        sleep_until(began + POLL_INTERVAL).await;
    }
    let began = Instant::now();
    // The node asks in its own name, because readers share the result. Each one fetches messages as its own user.
    let context = CallContext::internal(POLL_TIMEOUT);
    let ranges = Arc::new(poll(call.web.edge(), &context, topic).await?);
    Ok(latest.insert((began, ranges)).clone())
}

impl Tail {
    fn reads_group(&self, group: &GroupName) -> bool {
        self.broker_group.as_ref().is_none_or(|wanted| wanted == group.as_str())
    }

    fn failures<'r>(&self, ranges: &'r Ranges) -> impl Iterator<Item = &'r Problem> {
        ranges
            .iter()
            .filter(|(group, _)| self.reads_group(group))
            .filter_map(|(_, queues)| queues.as_ref().err())
    }

    /// The queues that this stream reads, in the broker groups that responded.
    fn queues(&self, ranges: &Ranges) -> Result<Vec<(Queue, Range<u64>)>, Problem> {
        let mut queues = Vec::new();
        for (group, of_group) in ranges.iter().filter(|(group, _)| self.reads_group(group)) {
            let numbered = (0..).zip(of_group.iter().flat_map(|part| &part.queues));
            let wanted = numbered.filter(|(queue, _)| self.queue.is_none_or(|wanted| wanted == *queue));
            queues.extend(wanted.map(|(queue, range)| ((group.clone(), queue), range.clone())));
        }
        if queues.len() > QUEUES_MAX {
            return Err(Problem::bad_request(format!(
                "topic \"{}\" has {} queues; one stream reads at most {QUEUES_MAX}, so choose one with queue and broker_group",
                self.topic,
                queues.len()
            )));
        }
        Ok(queues)
    }

    /// Moves the positions back that lie in a part of their queue which a recovery or restore has taken back.
    async fn follow_histories(&mut self, call: &Call, queues: &[(Queue, Range<u64>)]) -> Result<(), Problem> {
        let edge = call.web.edge();
        for group in BTreeSet::from_iter(queues.iter().map(|((group, _), _)| group)) {
            let term = edge.router().leaders().get(group).term;
            if self.compared.get(group) == Some(&term) {
                continue;
            }
            let context = CallContext::internal(POLL_TIMEOUT);
            if edge.router().all_know(&context, group, features::HISTORIES).await? {
                let target =
                    SeekTarget::HistoryEnd(self.positions.histories.get(group).copied().unwrap_or(0));
                let own =
                    Vec::from_iter(queues.iter().map(|(queue, _)| queue).filter(|queue| queue.0 == *group));
                let seeks = Vec::from_iter(own.iter().map(|queue| Seek {
                    topic: self.topic.clone(),
                    queue: QueueId(queue.1),
                    target,
                }));
                for (queue, found) in
                    own.into_iter().zip(edge.consumer().seek(&context, group, seeks, false).await?)
                {
                    let found = found?;
                    if let (Some(position), Some(end)) =
                        (self.positions.offsets.get_mut(queue), found.history_end())
                    {
                        *position = end.get().min(*position);
                    }
                    self.positions.histories.insert(group.clone(), found.bounds.history.unwrap_or(0));
                }
            }
            self.compared.insert(group.clone(), term);
        }
        Ok(())
    }

    /// Fails if the positions are those of an earlier topic with the name. Positions from an id without a time of
    /// creation cannot be checked.
    fn check_creation(&mut self, edge: &Edge, ranges: &Ranges) -> Result<(), Problem> {
        let Positions { offsets, created_ms, .. } = &mut self.positions;
        for (group, part) in ranges {
            let Ok(Part { created_ms: Some(present), .. }) = part else { continue };
            if offsets.keys().any(|(of, _)| of == group)
                && created_ms.get(group).is_some_and(|known| known != present)
            {
                let detail =
                    format!("topic \"{}\" was created again; reconnect without Last-Event-ID", self.topic);
                return Err(Problem::of(Code::IllegalOffset, detail));
            }
            // An older node would reject the id.
            if edge.router().leaders().feature_level(group) >= features::HISTORIES {
                created_ms.insert(group.clone(), *present);
            }
        }
        Ok(())
    }

    fn position(&self, queue: &Queue, range: &Range<u64>) -> Result<u64, Problem> {
        let position = self.positions.offsets.get(queue).copied().unwrap_or(0);
        if position > range.end {
            let detail = format!(
                "the position in queue {} of {} is {position}, but the queue ends at {}; the topic may have been created \
                 again, so reconnect without Last-Event-ID",
                queue.1, queue.0, range.end
            );
            return Err(Problem::of(Code::IllegalOffset, detail));
        }
        Ok(position)
    }

    async fn follow(mut self, mut call: Call, writer: Writer) -> Result<Infallible, Problem> {
        let (latest, mut polled_at) = (call.web.0.tails.of(&self.topic), Instant::now());
        let mut events = Events::default();
        events.push_id(&self.positions.encode());
        writer.write(events, Arrival::default()).await?;
        loop {
            let ranges;
            (polled_at, ranges) = next_poll(&call, &latest, &self.topic, polled_at).await?;
            if has_no_queue(&ranges) && !self.positions.offsets.is_empty() {
                return Err(topic_not_found(self.topic.as_str()).into());
            }
            if let Some(problem) = self.failures(&ranges).find(|problem| !problem.is_retryable()) {
                return Err(problem.clone());
            }
            // One batch of each queue in turn, until all have reached the polled ends.
            let mut behind = self.queues(&ranges)?;
            match self.follow_histories(&call, &behind).await {
                Err(problem) if problem.is_retryable() => continue,
                followed => followed?,
            }
            self.check_creation(call.web.edge(), &ranges)?;
            loop {
                call.context = call.client.renewed_context(&call.web).await?;
                if !call.web.edge().guard().lets_everybody_in() {
                    call.authorize(Intent::BrowseTopic(self.topic.as_str()))?;
                }
                for (queue, range) in std::mem::take(&mut behind) {
                    let before = self.positions.offsets.get(&queue).copied();
                    if before == Some(range.end) {
                        continue;
                    }
                    // The leader exempts queries by position from quotas, so this node charges them.
                    let consumer = Consumer {
                        context: &call.context,
                        topic: self.topic.as_str(),
                        consumer_group: "",
                        wanted: RECEIVE_BATCH_MESSAGES_MAX,
                    };
                    let grant = call.web.0.quotas.grant(&consumer).await;
                    call.context = call.client.context()?;
                    let mut events = Events::default();
                    match self.read(&call, &queue, &range, grant, &mut events).await {
                        // An open transaction holds the position back.
                        Ok(next) if next < range.end && Some(next) > before => behind.push((queue, range)),
                        Err(problem) if !problem.is_retryable() => return Err(problem),
                        Ok(_) | Err(_) => {}
                    }
                    writer.write(events, Arrival::default()).await?;
                }
                if behind.is_empty() {
                    break;
                }
            }
        }
    }

    /// Adds the events of one batch, and returns the next offset.
    async fn read(
        &mut self,
        call: &Call,
        queue: &Queue,
        range: &Range<u64>,
        grant: Grant<'_>,
        events: &mut Events,
    ) -> Result<u64, Problem> {
        let position = self.position(queue, range)?;
        let from = position.max(range.start);
        self.positions.offsets.insert(queue.clone(), from);
        if position < from {
            let gap = serde_json::json!({ "broker_group": queue.0, "queue": queue.1, "from_offset": position, "to_offset": from });
            events.push(Some("gap"), Some(&self.positions.encode()), &gap);
        }
        let count = (range.end - from).min(grant.messages().into());
        if count == 0 {
            return Ok(from);
        }
        let bytes = |found: &Result<(Vec<Delivered>, u64), Problem>| {
            found.as_ref().map_or(0, |found| bytes_of(&found.0))
        };
        let find = |_| find(call, &self.topic, queue, from..from + count);
        let fitted = call.client.connection.budget.fit(call.context.deadline, bytes, find).await;
        let (mut messages, next) = fitted.map_err(Refused::from)?.0?;
        // Behind a gap, the leader may return messages that are newer than the polled end.
        messages.retain(|delivered| delivered.offset.is_none_or(|offset| offset.get() < range.end));
        messages.retain(|delivered| matches(&self.filter, &delivered.message));
        grant.settle(&messages);
        let next = next.min(range.end);
        let (mut presenter, mut announced) = (Presenter::default(), from);
        for delivered in messages {
            announced = delivered.offset.map_or(next, |offset| offset.get() + 1);
            self.positions.offsets.insert(queue.clone(), announced);
            events.push(None, Some(&self.positions.encode()), &presenter.present(delivered, Some(&queue.0)));
        }
        if announced < next {
            self.positions.offsets.insert(queue.clone(), next);
            events.push_id(&self.positions.encode());
        }
        Ok(next)
    }
}

/// Returns as many messages as there are offsets, from the first one on, that the caller may see, and the offset after the last one examined.
async fn find(
    call: &Call,
    topic: &TopicName,
    queue: &Queue,
    offsets: Range<u64>,
) -> Result<(Vec<Delivered>, u64), Problem> {
    let find = FindMessages {
        topic: topic.to_string(),
        by: Some(By::Position(Position { queue: queue.1, offset: offsets.start })),
        from_ms: 0,
        to_ms: u64::MAX,
        max: (offsets.end - offsets.start) as u32,
    };
    let request = GroupRequest::Operation(GroupOperation {
        operation: Some(group_operation::Operation::FindMessages(find)),
    });
    let wrong = || Problem::from(CallFailed::WrongAnswer { group: queue.0.clone() });
    match call.web.edge().router().call(&queue.0, &call.context, &request).await? {
        GroupResponse::Operation(GroupOperationResult {
            result: Some(group_operation_result::Result::FoundMessages(page)),
        }) => {
            let messages: Vec<Delivered> =
                page.messages.into_iter().map(found::read).collect::<Option<_>>().ok_or_else(wrong)?;
            let after_last =
                messages.last().and_then(|last| last.offset).map_or(0, |offset| offset.get() + 1);
            let without_gaps = || after_last.max(offsets.end.saturating_sub(page.omitted.into()));
            Ok((messages, page.next_offset.unwrap_or_else(without_gaps)))
        }
        GroupResponse::Refused(Refused { code: Code::NotImplemented, .. }) => {
            let detail = format!("broker group {} is led by an older release; upgrade all brokers", queue.0);
            Err(Problem::of(Code::NotImplemented, detail))
        }
        GroupResponse::Refused(refused) => Err(refused.into()),
        _ => Err(wrong()),
    }
}

fn matches(filter: &Filter, message: &Message) -> bool {
    match filter {
        Filter::All => true,
        Filter::Tags(tags) => message.properties.tag.as_ref().is_some_and(|tag| tags.contains(tag)),
        Filter::Sql(expression) => {
            let (keys, born_at) =
                (message.properties.keys.join(" "), message.born_at.map(|at| at.get().to_string()));
            expression.matches(&Filtered { message, keys, born_at })
        }
    }
}

/// A message under the property names that a leader's filter sees.
struct Filtered<'m> {
    message: &'m Message,
    keys: String,
    born_at: Option<String>,
}

impl Properties for Filtered<'_> {
    fn get(&self, name: &str) -> Option<&str> {
        let properties = &self.message.properties;
        let of_system = match name {
            "TAGS" => properties.tag.as_deref(),
            "KEYS" => Some(self.keys.as_str()),
            "UNIQ_KEY" => Some(self.message.id.as_str()),
            "__SHARDINGKEY" => properties.message_group.as_deref(),
            "BORN_TIMESTAMP" => self.born_at.as_deref(),
            "__BORNHOST" => Some(properties.born_host.as_str()),
            _ => None,
        };
        let of_user = || properties.user.get(name).map(String::as_str);
        of_system.filter(|value| !value.is_empty()).or_else(of_user).or_else(|| properties.text_header(name))
    }
}
