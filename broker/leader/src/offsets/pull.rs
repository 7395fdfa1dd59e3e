//! Reading a queue by offset, and the offsets of groups.
//!
//! What a pull returns is committed and cannot be taken back, so it needs no entry in the log. Whatever
//! says how far a queue or a group is waits for a read barrier first: a leader that has been replaced
//! must not tell an old offset.
//!
//! | Condition | Code |
//! |---|---|
//! | offset below the first or above the next of the queue | ILLEGAL_OFFSET |
//! | an offset that may be [from before a recovery](super::stale_offsets) | a pull gets a lower next offset; a commit ILLEGAL_OFFSET |
//! | queue the topic does not have | BAD_REQUEST |
//! | a commit without a version below what is in force, one with an old version, or one of a client that does not know of the last reset | ILLEGAL_OFFSET, and which it is |
//! | a topic that is forbidden to the consumer group | FORBIDDEN |
//! | nothing came in time | MESSAGE_NOT_FOUND, with the offset to go on from |

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::RECEIVE_BATCH_MESSAGES_MAX;
use ledgermq_common::{ConsumerGroupName, QueueId, QueueOffset, features};
use ledgermq_edge::policy::quotas::{Consumer, Grant};
use ledgermq_edge::request::{
    CallContext, Code, CommitSuperseded, CommittedOffset, Delivered, GroupResponse, OffsetQuery,
    OffsetRequest, OffsetUpdate, PullRequest, Pulled, Refused, answer_by, topic_not_found,
};
use ledgermq_proto::admin as wire;
use ledgermq_state::{
    CommitOffset, CommitOutcome, ConsumerGroupId, IndexEntry, OffsetState, QueueRead, ResetId, ResetProgress,
    SetOffset, TopicView, Typed,
};
use tokio::time::Instant;

use super::stale_offsets::Check;
use super::{Offsets, new_groups};
use crate::consumers::group_options;
use crate::consumers::wanted::Wanted;
use crate::kernel::Kernel;
use crate::kernel::bucket::misses;
use crate::kernel::delivered::{self, DeliveryInfo, delivered};
use crate::kernel::errors::{Ended, refused};
use crate::kernel::leadership::barrier;
use crate::kernel::levels::require_level;
use crate::kernel::long_poll::{self, LongPoll};
use crate::kernel::records::{message_bytes, read_record};
use crate::topics::topic_config;

/// Only lite topics are that many. Eight entries move all that a broker group can have.
const QUEUES_PER_RESET_MAX: usize = 262_144;
/// Bodies of one answer together; a single message may be larger.
const PULL_BYTES_MAX: u64 = 8 * 1024 * 1024;
/// Entries looked at for one answer.
const PULL_SCAN_ENTRIES_MAX: u32 = 4_096;
/// How long a pull with `reports_skips` waits for a matching message after it has skipped one.
const SKIP_REPORT_DELAY: Duration = Duration::from_secs(4);
/// A pull with a shorter poll may wait this long for quota, because its client takes an empty response for the end
/// of the queue.
const QUOTA_WAIT: Duration = Duration::from_secs(2);

pub(crate) async fn pull(
    offsets: &Arc<Offsets>,
    context: &CallContext,
    request: &PullRequest,
) -> Result<GroupResponse, Ended> {
    let ends = long_poll::end_before(request.poll_until.min(context.deadline));
    let Some(topic) = offsets.topics.topic_to_read(&request.topic, ends).await? else {
        let next_offset = request.offset;
        let pulled =
            Pulled { messages: Vec::new(), next_offset, queue: next_offset..next_offset, was_reset: false };
        return Ok(GroupResponse::Pulled(pulled));
    };
    let consumer_group = offsets.consumers.consumer_group_or_create(&request.consumer_group).await?;
    let wanted = Wanted::of(&request.filter);
    let mut next = request.offset;
    let range = queue_range(&offsets.kernel, &topic, request.queue)?;
    let was_reset = || {
        let last_reset =
            || offsets.kernel.state.offset_since_reset(consumer_group.id, topic.id, request.queue).1;
        request.known_reset.is_some_and(|known| last_reset() > known)
    };
    let check = Check::of(offsets, (consumer_group.id, topic.id, request.queue));
    if let Some(check) = check.as_ref().filter(|check| !check.allows_pull(&context.client_id, next)) {
        // Without messages, so that the retry after a lost response is sent back too.
        let queue = QueueOffset(range.start)..QueueOffset(range.end);
        let pulled = Pulled { messages: Vec::new(), next_offset: check.restart, queue, was_reset: true };
        return Ok(GroupResponse::Pulled(pulled));
    }
    if !(range.start..=range.end).contains(&next.get()) && !was_reset() {
        // This replica may be behind the one that told the offset.
        barrier(&offsets.kernel).await?;
        let range = queue_range(&offsets.kernel, &topic, request.queue)?;
        if !(range.start..=range.end).contains(&next.get()) {
            return Err(Refused::new(
                Code::IllegalOffset,
                format!("offset is {next}; the queue has {}..={}", range.start, range.end),
            )
            .into());
        }
    }
    let waiter = offsets.kernel.waiters.register_pull(topic.id, consumer_group.id, request.queue)?;
    let mut poll = LongPoll::new(&offsets.kernel, ends, Arc::new(waiter));
    let (mut messages, mut is_reset) = (Vec::new(), false);
    let consumer = Consumer {
        context,
        topic: request.topic.as_str(),
        consumer_group: request.consumer_group.as_str(),
        wanted: request.batch_size.clamp(1, RECEIVE_BATCH_MESSAGES_MAX),
    };
    while poll.next().await? {
        let mut grant = offsets.kernel.quotas.try_grant(&consumer);
        let is_throttled =
            grant.is_none() && next.get() < queue_range(&offsets.kernel, &topic, request.queue)?.end;
        if is_throttled {
            let until = long_poll::end_before(answer_by(context)).min(Instant::now() + QUOTA_WAIT).max(ends);
            grant = Box::pin(poll.wait_for(until, offsets.kernel.quotas.grant(&consumer))).await?;
        }
        topic_config::check_pull(&offsets.kernel, &topic, request.queue)?;
        group_options::check_consume(&offsets.kernel, &consumer_group, request.is_broadcast)?;
        group_options::check_topic(&offsets.kernel, &consumer_group, &topic.name)?;
        is_reset = was_reset();
        if is_reset {
            break;
        }
        let from = next;
        if let Some(grant) = grant {
            let read = load(&offsets.kernel, &topic, request.queue, &wanted, from, grant.messages()).await;
            (messages, next) = look(&offsets.kernel, &topic, request, &wanted, read, &grant)?;
            grant.settle(&messages);
        }
        // The next pull finds what is being downloaded. Without any progress, the executor waits for it.
        let is_cut_short = misses::any();
        if next > request.offset {
            drop(misses::take());
        }
        if !messages.is_empty() || poll.is_over() || is_cut_short {
            break;
        }
        if next > from {
            if request.reports_skips {
                poll.end_by(Instant::now() + SKIP_REPORT_DELAY);
            }
            tokio::task::yield_now().await;
            poll.check_again_now();
        }
    }
    if let Some(known) = request.known_reset.filter(|_| !is_reset) {
        offsets.pull_offsets.record((consumer_group.id, topic.id, request.queue), known, next);
    }
    if let Some(check) = check {
        check.note_pull(&context.client_id, next);
    }
    let body_bytes = messages.iter().map(|delivered| delivered.message.body.len()).sum();
    offsets.history.count_delivered(topic.id, consumer_group.id, messages.len(), body_bytes);
    let queue = queue_range(&offsets.kernel, &topic, request.queue)?;
    let queue = QueueOffset(queue.start)..QueueOffset(queue.end);
    Ok(GroupResponse::Pulled(Pulled { messages, next_offset: next, queue, was_reset: is_reset }))
}

/// Reads the index from `from` on, and brings the records of the first `batch` candidates into memory.
async fn load(
    kernel: &Kernel,
    topic: &TopicView,
    queue: QueueId,
    wanted: &Wanted,
    from: QueueOffset,
    batch: u32,
) -> QueueRead {
    let entries_max = if wanted.is_everything() { batch } else { PULL_SCAN_ENTRIES_MAX };
    let read = {
        let tags = wanted.tags();
        let candidates = (|entry: &IndexEntry| tags.may_match_entry(entry), batch as usize);
        kernel.state.read_ready((topic.id, queue), from..QueueOffset(u64::MAX), entries_max, candidates)
    };
    let loading = {
        let tags = wanted.tags();
        let candidates = read.messages.iter().filter(|(_, entry)| tags.may_match_entry(entry));
        kernel.load(candidates.take(batch as usize).map(|(_, entry)| (entry.physical, entry.record_bytes)))
    };
    loading.await;
    read
}

/// The wanted messages of `read`, and the offset after the last entry looked at. The offset never moves past a
/// message that cannot be read: the messages before it are returned, and the next pull fails.
fn look(
    kernel: &Kernel,
    topic: &TopicView,
    request: &PullRequest,
    wanted: &Wanted,
    read: QueueRead,
    grant: &Grant<'_>,
) -> Result<(Vec<Delivered>, QueueOffset), Refused> {
    let batch = grant.messages() as usize;
    let bytes_max =
        request.bytes_max.map_or(PULL_BYTES_MAX, |bytes| u64::from(bytes).clamp(1, PULL_BYTES_MAX));
    let tags = wanted.tags();
    let (mut messages, mut bytes) = (Vec::new(), 0);
    for (offset, entry) in read.messages {
        // A front may cut off a message that exceeds the client's limit, and a quota must not be charged for it.
        let may_be_cut = bytes > 0 && grant.is_limited() && bytes + message_bytes(kernel, entry) > bytes_max;
        if messages.len() >= batch || bytes >= bytes_max || may_be_cut {
            return Ok((messages, offset));
        }
        if !tags.may_match_entry(&entry) {
            continue;
        }
        let has_moved =
            || kernel.state.locate(topic.id, request.queue, offset).is_some_and(|now| now != entry);
        let stored = match read_record(kernel, entry) {
            Ok(Some(stored)) => stored,
            Ok(None) if has_moved() => return Ok((messages, offset)),
            Ok(None) => continue,
            Err(error) if messages.is_empty() => {
                let (topic, queue, reason) = (&request.topic, request.queue, &error.message);
                let message = format!(
                    "offset {offset} of queue {queue} of topic {topic}: {reason}. To skip the message, reset the \
                     offset of the consumer group"
                );
                return Err(Refused::new(error.code, message));
            }
            Err(_) => return Ok((messages, offset)),
        };
        if !wanted.wants(&stored) {
            continue;
        }
        bytes += stored.body.len() as u64;
        let transaction = delivered::id_of_message(kernel, topic.id, &stored);
        let delivery = DeliveryInfo {
            topic: &request.topic,
            queue: request.queue,
            offset: Some(offset),
            stored_at: entry.stored_at,
            store_host: &kernel.settings.store_host,
            attempt: 1,
            lease: None,
            transaction,
        };
        messages.push(delivered(stored, delivery));
    }
    Ok((messages, read.next))
}

pub(crate) async fn offset(offsets: &Offsets, request: &OffsetRequest) -> Result<GroupResponse, Ended> {
    let topic = match offsets.kernel.state.topic(request.topic.as_str()) {
        Some(topic) => topic,
        None if offsets.kernel.settings.auto_create_topics => {
            return before_first_send(&offsets.kernel, request).await;
        }
        None => return Err(topic_not_found(request.topic.as_str()).into()),
    };
    let queue = request.queue;
    queue_range(&offsets.kernel, &topic, queue)?;
    let offset = match &request.query {
        OffsetQuery::Committed(consumer_group) => {
            barrier(&offsets.kernel).await?;
            let known = offsets.kernel.state.consumer_group(consumer_group.as_str());
            let OffsetState { offset, last_reset, version, is_reset_pending } = known
                .map(|group| offsets.kernel.state.offset_state(group.id, topic.id, queue))
                .unwrap_or_default();
            let last_reset = last_reset.max(offsets.kernel.state.first_reset_mark());
            let is_backlog_cold = offset.is_none() && new_groups::is_cold(&offsets.kernel, topic.id, queue);
            let committed =
                CommittedOffset { offset, last_reset, version, is_reset_pending, is_backlog_cold };
            return Ok(GroupResponse::Committed(committed));
        }
        OffsetQuery::Update(update) => return commit(offsets, &topic, queue, update).await,
        OffsetQuery::Beginning => {
            barrier(&offsets.kernel).await?;
            QueueOffset(queue_range(&offsets.kernel, &topic, queue)?.start)
        }
        OffsetQuery::End => {
            barrier(&offsets.kernel).await?;
            stable_end(&offsets.kernel, &topic, queue)?
        }
        OffsetQuery::At(at) => {
            barrier(&offsets.kernel).await?;
            at_time(&offsets.kernel, &topic, queue, *at)?
        }
    };
    Ok(GroupResponse::Offset(offset))
}

/// Of a topic that its first send will create: its queues are empty, and nobody has read anything.
async fn before_first_send(kernel: &Kernel, request: &OffsetRequest) -> Result<GroupResponse, Ended> {
    barrier(kernel).await?;
    Ok(match &request.query {
        OffsetQuery::Committed(_) => GroupResponse::Committed(CommittedOffset {
            last_reset: kernel.state.first_reset_mark(),
            ..CommittedOffset::default()
        }),
        OffsetQuery::Update(update) if update.offset != QueueOffset(0) => {
            return Err(topic_not_found(request.topic.as_str()).into());
        }
        OffsetQuery::Update(_) | OffsetQuery::Beginning | OffsetQuery::End | OffsetQuery::At(_) => {
            GroupResponse::Offset(QueueOffset(0))
        }
    })
}

async fn commit(
    offsets: &Offsets,
    topic: &TopicView,
    queue: QueueId,
    update: &OffsetUpdate,
) -> Result<GroupResponse, Ended> {
    let OffsetUpdate { offset, known, version, .. } = *update;
    let version = version.filter(|_| offsets.kernel.state.feature_level() >= features::OFFSET_VERSIONS);
    let consumer_group = offsets.consumers.consumer_group_or_create(&update.consumer_group).await?;
    let command = CommitOffset { consumer_group: consumer_group.id, topic: topic.id, queue, offset, known };
    // Apply rejects the commit of a client that names an earlier history, and tells it the present one.
    if let Some(check) = Check::of(offsets, (consumer_group.id, topic.id, queue))
        && known.is_none_or(|known| known >= offsets.kernel.state.first_reset_mark())
    {
        check.check_commit(offset)?;
    }
    // Some clients commit every queue every 5 s, changed or not, and their lock requests wait for the commit.
    if version.is_none() && offsets.kernel.state.is_committed(&command) {
        barrier(&offsets.kernel).await?;
        if offsets.kernel.state.is_committed(&command) {
            return Ok(GroupResponse::Offset(offset));
        }
    }
    let command = match version {
        Some(version) => Typed::SetOffset(SetOffset { commit: command, version }),
        None => Typed::CommitOffset(command),
    };
    match offsets.kernel.propose(command.encode(offsets.kernel.now())).await? {
        Ok(CommitOutcome::Committed) => Ok(GroupResponse::Offset(offset)),
        Ok(CommitOutcome::Behind { committed } | CommitOutcome::OfOtherVersion { committed }) => {
            Ok(GroupResponse::CommitSuperseded(CommitSuperseded::By(committed)))
        }
        Ok(CommitOutcome::OfOtherReset { last }) => {
            Ok(GroupResponse::CommitSuperseded(CommitSuperseded::ByReset(last)))
        }
        Err(refusal) => Err(refused(refusal, &topic.name).into()),
    }
}

/// Where a reset moves a group to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ResetTo {
    Beginning,
    End,
    At(UnixMillis),
    Offset(QueueId, QueueOffset),
}

/// Moves a group in all queues of a topic, or in the one named; how many queues that were. A reset that
/// was applied before under its id moves nothing now.
pub(crate) async fn reset(
    offsets: &Offsets,
    consumer_group: &ConsumerGroupName,
    topic: &str,
    to: ResetTo,
    id: ResetId,
) -> Result<u32, Ended> {
    let topic = topic_of(&offsets.kernel, topic)?;
    let consumer_group = offsets.consumers.consumer_group_or_create(consumer_group).await?;
    barrier(&offsets.kernel).await?;
    let is_parent = topic.settings.message_type == ledgermq_state::MessageType::Lite;
    if is_parent && offsets.kernel.state.group_options(consumer_group.id).is_wildcard {
        crate::consumers::lite_parents::begin(&offsets.kernel, consumer_group.id, &topic).await?;
    }
    let targets = targets(&offsets.kernel, Some(consumer_group.id), &topic, to)?;
    let (mut moved, mut id) = (0, id);
    for part in targets.chunks(QUEUES_PER_RESET_MAX) {
        let queues = part.iter().map(|(queue, at, _)| (*queue, *at)).collect();
        moved += propose_reset(&offsets.kernel, &topic, consumer_group.id, queues, id).await?;
        // Each part has an id of its own, and a reset without one stays without.
        id = ResetId(id.0.rotate_left(7));
    }
    Ok(moved)
}

/// What the same reset would do.
pub(crate) fn preview_reset(
    kernel: &Kernel,
    consumer_group: &ConsumerGroupName,
    topic: &str,
    to: ResetTo,
) -> Result<wire::ResetPreview, Ended> {
    let topic = topic_of(kernel, topic)?;
    let consumer_group = kernel.state.consumer_group(consumer_group.as_str());
    let mut preview = wire::ResetPreview::default();
    for (queue, at, range) in targets(kernel, consumer_group.as_ref().map(|group| group.id), &topic, to)? {
        let at = QueueOffset(at.get().clamp(range.start, range.end));
        preview.queues += 1;
        preview.ready += range.end - at.get();
        let got = consumer_group.as_ref().map(|group| kernel.state.got_from(group.id, topic.id, queue, at));
        preview.again += got.unwrap_or(0);
        let first =
            kernel.state.first_span(topic.id, queue, at.get()..u64::MAX).map(|span| span.stored_at.get());
        preview.from_ms = preview.from_ms.into_iter().chain(first).min();
    }
    Ok(preview)
}

/// The queues that are moved, each with where to and what it holds.
fn targets(
    kernel: &Kernel,
    group: Option<ConsumerGroupId>,
    topic: &TopicView,
    to: ResetTo,
) -> Result<Vec<(QueueId, QueueOffset, Range<u64>)>, Refused> {
    let ranges = kernel.state.queue_ranges(topic.id).ok_or_else(|| topic_not_found(&topic.name))?;
    let is_parent = topic.settings.message_type == ledgermq_state::MessageType::Lite;
    if is_parent && matches!(to, ResetTo::Offset(queue, _) if (queue.get() as usize) < ranges.len()) {
        return Err(Refused::no_offsets_in_parent(&topic.name));
    }
    let mut queues = Vec::new();
    for (queue, range) in (0u32..).map(QueueId).zip(ranges) {
        let offset = match to {
            ResetTo::Beginning => QueueOffset(range.start),
            ResetTo::End => stable_end(kernel, topic, queue)?,
            ResetTo::At(at) => at_time(kernel, topic, queue, at)?,
            ResetTo::Offset(of, offset) if of == queue => offset,
            ResetTo::Offset(..) => continue,
        };
        queues.push((queue, offset, range));
    }
    for (queue, range) in
        group.map(|group| kernel.state.lite_topics_read(group, topic.id)).unwrap_or_default()
    {
        require_level(kernel, features::LITE_POSITIONS, "a reset in lite topics")?;
        let offset = match to {
            ResetTo::Beginning => QueueOffset(range.start),
            ResetTo::End => QueueOffset(range.end),
            ResetTo::At(at) => {
                kernel.state.offset_at(topic.id, queue, at).unwrap_or(QueueOffset(range.start))
            }
            ResetTo::Offset(of, offset) if of == queue => offset,
            ResetTo::Offset(..) => continue,
        };
        queues.push((queue, offset, range));
    }
    Ok(queues)
}

pub(super) async fn propose_reset(
    kernel: &Kernel,
    topic: &TopicView,
    consumer_group: ConsumerGroupId,
    queues: Vec<(QueueId, QueueOffset)>,
    id: ResetId,
) -> Result<u32, Ended> {
    let command = ResetProgress { consumer_group, topic: topic.id, queues, id };
    match kernel.propose(Typed::ResetProgress(command).encode(kernel.now())).await? {
        Ok(queues) => Ok(queues),
        Err(refusal) => Err(refused(refusal, &topic.name).into()),
    }
}

/// Moves nothing, and has the generations of a topic with order drained again.
pub(crate) async fn forget_drained(
    kernel: &Kernel,
    consumer_group: &ConsumerGroupName,
    topic: &str,
) -> Result<u32, Ended> {
    let topic = topic_of(kernel, topic)?;
    let Some(consumer_group) = kernel.state.consumer_group(consumer_group.as_str()) else { return Ok(0) };
    if topic.placement.is_none() {
        return Ok(0);
    }
    propose_reset(kernel, &topic, consumer_group.id, Vec::new(), ResetId::default()).await
}

fn topic_of(kernel: &Kernel, name: &str) -> Result<TopicView, Refused> {
    kernel.state.topic(name).ok_or_else(|| topic_not_found(name))
}

fn queue_range(kernel: &Kernel, topic: &TopicView, queue: QueueId) -> Result<Range<u64>, Refused> {
    let ranges = kernel.state.queue_ranges(topic.id).ok_or_else(|| topic_not_found(&topic.name))?;
    let range = ranges.get(queue.get() as usize).cloned();
    range.ok_or_else(|| Refused::new(Code::BadRequest, format!("topic {} has no queue {queue}", topic.name)))
}

/// Where a consumer starts that skips the backlog: it gets all of a transaction that commits later.
fn stable_end(kernel: &Kernel, topic: &TopicView, queue: QueueId) -> Result<QueueOffset, Refused> {
    let bounds = kernel.state.queue_bounds(topic.id, queue).ok_or_else(|| topic_not_found(&topic.name))?;
    Ok(QueueOffset(bounds.stable_end))
}

pub(super) fn at_time(
    kernel: &Kernel,
    topic: &TopicView,
    queue: QueueId,
    at: UnixMillis,
) -> Result<QueueOffset, Refused> {
    kernel.state.offset_at(topic.id, queue, at).ok_or_else(|| topic_not_found(&topic.name))
}
