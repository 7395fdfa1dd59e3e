//! Keeping what sessions and shares are owed: the leader of the home tells every broker group how long its topics
//! keep messages for sessions, and removes a closed stream when nobody has it left to read.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::future::join_all;
use ledgermq_common::devices::ClosedStream;
use ledgermq_common::subjects::share_group;
use ledgermq_common::{GroupName, QueueId, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::request::records::{Seek, SeekTarget};
use ledgermq_edge::request::{CallContext, Code, Refused};
use ledgermq_proto::admin::removal_step::Part;
use ledgermq_proto::forward::device_reply::Kind as Reply;
use ledgermq_proto::forward::device_request::{self as request, Kind as Request};
use ledgermq_state::{BindOutcome, DeviceSession, KeepForSessions, SettleStreams, TopicId, Typed};

use super::upkeep::CALL_TIMEOUT;
use super::{Mqtt, bad_request, bindings, keeps_backlogs, propose};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;

const LOG_TARGET: &str = log_target!("mqtt::backlogs");

/// Examined before other tasks get the thread.
const SESSIONS_AT_ONCE: usize = 256;

pub(super) async fn keep(kernel: &Kernel, request: &request::KeepForSessions) -> Result<Reply, Ended> {
    if keeps_backlogs(kernel) && kernel.state.retention_for_sessions() != request.seconds {
        propose(kernel, Typed::KeepForSessions(KeepForSessions { seconds: request.seconds.clone() })).await?;
    }
    Ok(Reply::Done(true))
}

pub(super) async fn shares_finished(
    kernel: &Kernel,
    request: &request::SharesFinished,
) -> Result<Reply, Ended> {
    barrier(kernel).await?;
    let has_finished = |name: &String| {
        kernel.state.has_share_finished(name, TopicId(request.topic_id), request.queue, request.end)
    };
    Ok(Reply::Done(request.consumer_groups.iter().all(has_finished)))
}

pub(super) async fn announce_retention(kernel: &Kernel, edge: &Edge) -> Result<(), Ended> {
    if !keeps_backlogs(kernel) {
        return Ok(());
    }
    // A replaced leader may not know all sessions.
    barrier(kernel).await?;
    let keep = request::KeepForSessions { seconds: kernel.state.retention_wanted_by_sessions() };
    let context = CallContext::internal(CALL_TIMEOUT);
    let cluster = edge.router().cluster(&context).await.map_err(Refused::from)?;
    let calls = cluster
        .groups
        .keys()
        .map(|group| edge.mqtt().call_devices(group, &context, Request::KeepForSessions(keep.clone())));
    let replies = join_all(calls.collect::<Vec<_>>()).await;
    // That code comes from a broker group that has not been upgraded yet.
    let failure =
        replies.into_iter().filter_map(Result::err).find(|refused| refused.code != Code::PreconditionFailed);
    failure.map_or(Ok(()), |refused| Err(refused.into()))
}

/// Truncates the streams of a broker group that was recovered or restored after its leader epoch `seen`. Cursors from the
/// lost entries would skip the messages that have their offsets now. Doing it twice only repeats messages.
pub(crate) async fn follow_history(
    mqtt: &Mqtt,
    edge: &Edge,
    group: &GroupName,
    seen: u32,
) -> Result<(), Ended> {
    let (known, mut command) = (mqtt.kernel.state.bindings(), SettleStreams::default());
    let (mut ids, mut seeks) = (Vec::new(), Vec::new());
    for stream in known.readable().filter(|stream| stream.group == group.as_str()) {
        let topic = TopicName::parse(&stream.topic).map_err(bad_request)?;
        ids.push(stream.id);
        seeks.push(Seek { topic, queue: QueueId(stream.queue), target: SeekTarget::HistoryEnd(seen) });
    }
    if seeks.is_empty() {
        return Ok(());
    }
    let found = edge.consumer().seek(&CallContext::internal(CALL_TIMEOUT), group, seeks, false).await?;
    command.truncations.extend(
        ids.into_iter().zip(found).filter_map(|(id, found)| Some((id, found.ok()?.history_end()?.get()))),
    );
    if !command.truncations.is_empty() {
        if propose(&mqtt.kernel, Typed::SettleStreams(command)).await? == BindOutcome::Full {
            tracing::error!(
                target: LOG_TARGET, %group,
                "too many closed streams: device sessions may skip new messages of this recovered broker group"
            );
        }
        bindings::changed(mqtt);
    }
    Ok(())
}

/// Learns the ends that are unknown. With `sweeps` it also looks for finished streams, which reads all sessions.
pub(super) async fn settle_closed(mqtt: &Mqtt, edge: &Edge, sweeps: bool) -> Result<(), Ended> {
    let (known, mut command) = (mqtt.kernel.state.bindings(), SettleStreams::default());
    let is_due = |closed: &&ClosedStream| sweeps || closed.end == ClosedStream::END_UNKNOWN;
    let due: Vec<&ClosedStream> = known.closed.iter().filter(is_due).collect();
    let mut outcome = Ok(());
    let mut failed = BTreeSet::new();
    for closed in due {
        if !failed.contains(&closed.stream.group)
            && let Err(refused) = settle(&mqtt.kernel, edge, closed, &mut command).await
        {
            failed.insert(&closed.stream.group);
            outcome = Err(refused.into());
        }
    }
    if command != SettleStreams::default() {
        propose(&mqtt.kernel, Typed::SettleStreams(command)).await?;
        bindings::changed(mqtt);
    }
    outcome
}

async fn settle(
    kernel: &Kernel,
    edge: &Edge,
    closed: &ClosedStream,
    command: &mut SettleStreams,
) -> Result<(), Refused> {
    let ClosedStream { stream, end, .. } = closed;
    let (topic_id, queue) = (stream.topic_id, stream.queue);
    let (group, context) =
        (GroupName::parse(&stream.group).map_err(bad_request)?, CallContext::internal(CALL_TIMEOUT));
    let parts = edge
        .mqtt()
        .describe_queues(&context, |name| name == stream.group, vec![stream.topic.clone()])
        .await?;
    if parts.iter().all(|part| part.topic_id != topic_id) {
        command.finished.push(closed.clone());
    } else if *end == ClosedStream::END_UNKNOWN {
        // The description ends before an open transaction, and acknowledged messages may follow that.
        let read = request::Read { topic_id, queue, from: u64::MAX, ..request::Read::default() };
        if let Reply::Page(page) = edge.mqtt().call_devices(&group, &context, Request::Read(read)).await? {
            command.ends.insert(stream.id, page.end);
        }
    } else if let Some(consumer_groups) =
        remaining_shares(kernel, &[vec![closed.clone()]]).await.pop().flatten()
    {
        let shares =
            Request::SharesFinished(request::SharesFinished { consumer_groups, topic_id, queue, end: *end });
        if edge.mqtt().call_devices(&group, &CallContext::internal(CALL_TIMEOUT), shares).await?
            == Reply::Done(true)
        {
            command.finished.push(closed.clone());
        }
    }
    Ok(())
}

/// As [`remaining_shares`], for the queues of each topic in one broker group up to their ends.
pub(crate) async fn readers_of(kernel: &Kernel, group: &str, parts: &[Part]) -> Vec<Option<Vec<String>>> {
    let known = kernel.state.bindings();
    let streams_of = |Part { topic, ends }: &Part| {
        let mut streams = Vec::from_iter(known.closed.iter().filter(|of| of.stream.topic == *topic).cloned());
        if let Some(binding) = known.topics.get(topic) {
            let whole =
                |stream| ClosedStream { stream, level: topic.clone(), end: u64::MAX, last_share: u64::MAX };
            streams.extend(binding.streams.iter().cloned().map(whole));
        }
        for of in &mut streams {
            of.end = of.end.min(ends.get(of.stream.queue as usize).copied().unwrap_or(0));
        }
        streams.retain(|of| of.stream.group == group && of.end > of.stream.first);
        streams
    };
    let sets = Vec::from_iter(parts.iter().map(streams_of));
    remaining_shares(kernel, &sets).await
}

/// For each set of streams, the consumer groups of the shares that read it; `None` while a session is behind in it.
/// One pass over the sessions answers for all sets.
async fn remaining_shares(kernel: &Kernel, sets: &[Vec<ClosedStream>]) -> Vec<Option<Vec<String>>> {
    let mut found = vec![Some(BTreeSet::new()); sets.len()];
    let mut open = Vec::from_iter(sets.iter().zip(&mut found).filter(|(streams, _)| !streams.is_empty()));
    let mut after = String::new();
    while !open.is_empty() {
        let sessions = kernel.state.device_sessions("", &after, SESSIONS_AT_ONCE);
        let Some(last) = sessions.last() else { break };
        after.clone_from(&last.client_id);
        for (streams, shares) in &mut open {
            **shares = shares.take().and_then(|known| with_shares_of(known, &sessions, streams));
            tokio::task::yield_now().await;
        }
        open.retain(|(_, shares)| shares.is_some());
    }
    found.into_iter().map(|shares| shares.map(Vec::from_iter)).collect()
}

fn with_shares_of(
    mut shares: BTreeSet<String>,
    sessions: &[Arc<DeviceSession>],
    streams: &[ClosedStream],
) -> Option<BTreeSet<String>> {
    for (session, closed) in sessions.iter().flat_map(|of| streams.iter().map(move |closed| (of, closed))) {
        if closed.is_whole() && session.state.oldest_needed(&closed.stream).is_some_and(|at| at < closed.end)
        {
            return None;
        }
        let shared = session.state.subscriptions.iter().filter(|of| closed.is_read_by_share(of));
        shares.extend(shared.filter_map(|of| share_group(&of.filter)));
    }
    Some(shares)
}
