//! Lets a consumer group go on with the message groups that have nothing left in earlier generations (ADR 0010).
//!
//! The keys are read from the unconsumed messages and not derived from a layout, because some producers choose their
//! queues. If a broker group does not respond, or has too much left to list, the last recorded list stays in force.

use std::collections::BTreeMap;
use std::sync::Weak;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use ledgermq_common::{QueueOffset, features};
use ledgermq_edge::Edge;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_state::{Generation, HoldCandidate, HoldMessageGroups, OrderKey, Typed};
use tokio::time::sleep;

use super::{IDLE_LOOK_AGAIN, Resizer, StepFailed, not_understood, operate, topic_of};
use crate::delivery::order_keys;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::kernel::records::read_ahead;

const LOG_TARGET: &str = log_target!("growth::undrained");

const INTERVAL: Duration = Duration::from_millis(500);
/// Unconsumed messages that one broker group examines for one consumer group.
const MESSAGES_MAX: u64 = 65_536;
/// Message groups that it lists.
const KEYS_MAX: usize = 4_096;
const MESSAGES_PER_READ: u32 = 64;
const CANDIDATES_AT_ONCE: usize = 16;

pub(super) async fn release_message_groups(resizer: &Weak<Resizer>, edge: &Edge) {
    while let Some(resizer) = resizer.upgrade() {
        let is_active =
            resizer.kernel.leads() && resizer.kernel.state.feature_level() >= features::HELD_MESSAGE_GROUPS;
        let mut candidates = if is_active { resizer.kernel.state.hold_candidates() } else { Vec::new() };
        candidates.retain(|of| {
            resizer.consumers.subscriptions().has_members(of.drain.consumer_group, of.drain.topic)
        });
        let pause = if candidates.is_empty() { IDLE_LOOK_AGAIN } else { INTERVAL };
        let group = &*resizer;
        let release = |candidate: HoldCandidate| async move {
            if let Err(why) = hold_only_undrained(group, edge, &candidate).await {
                tracing::debug!(
                    target: LOG_TARGET, topic = candidate.topic, %why,
                    "failed to release message groups; will retry"
                );
            }
        };
        stream::iter(candidates).for_each_concurrent(CANDIDATES_AT_ONCE, release).await;
        drop(resizer);
        sleep(pause).await;
    }
}

async fn hold_only_undrained(resizer: &Resizer, edge: &Edge, of: &HoldCandidate) -> Result<(), StepFailed> {
    let mut command = HoldMessageGroups { drain: of.drain, held: BTreeMap::new() };
    for (group, through) in &of.groups {
        if edge.topology().is_removed(group) {
            continue;
        }
        let (topic, consumer_group) = (of.topic.clone(), of.consumer_group.clone());
        let ask = wire::AskDrained { topic, consumer_group, generation: through.get() };
        let listed = if *group == resizer.kernel.name {
            list(resizer, &ask).await?
        } else if let Answered::Undrained(listed) =
            operate(edge, group, Operation::ListUndrained(ask)).await?
        {
            listed
        } else {
            return Err(not_understood(group));
        };
        if !listed.is_complete {
            return Ok(());
        }
        for (key, generation) in listed.generations {
            let oldest = command.held.entry(OrderKey(key)).or_insert(Generation(generation));
            *oldest = Generation(generation).min(*oldest);
        }
    }
    if !resizer.kernel.state.is_held(&command) {
        resizer
            .kernel
            .propose(Typed::HoldMessageGroups(command).encode(resizer.kernel.now()))
            .await?
            .map_err(Ended::from)?;
    }
    Ok(())
}

pub(crate) async fn list(
    resizer: &Resizer,
    ask: &wire::AskDrained,
) -> Result<wire::UndrainedMessageGroups, Ended> {
    barrier(&resizer.kernel).await?;
    let (topic, incomplete) =
        (topic_of(&resizer.kernel, &ask.topic)?.id, wire::UndrainedMessageGroups::default());
    let ranges =
        resizer.kernel.state.unconsumed_through(&ask.consumer_group, topic, Generation(ask.generation));
    let ranges =
        ranges.filter(|all| all.iter().map(|(.., of)| of.end - of.start).sum::<u64>() <= MESSAGES_MAX);
    let Some(ranges) = ranges else { return Ok(incomplete) };
    let mut generations = BTreeMap::new();
    for (generation, queue, range) in ranges {
        let (mut from, end) = (QueueOffset(range.start), QueueOffset(range.end));
        while from < end {
            let read = resizer.kernel.state.read_queue(topic, queue, from, end, MESSAGES_PER_READ);
            let loading = {
                let unknown =
                    read.messages.iter().filter(|(at, _)| !resizer.delivery.has_order_key(topic, queue, *at));
                resizer.kernel.load(unknown.map(|(_, entry)| (entry.physical, entry.record_bytes)))
            };
            loading.await;
            for (offset, entry) in read.messages {
                if !resizer.delivery.has_order_key(topic, queue, offset) {
                    read_ahead(&resizer.kernel, entry);
                }
                let Some(key) = order_keys::read(&resizer.delivery, topic, queue, offset, entry)? else {
                    return Ok(incomplete);
                };
                generations.entry(key.get()).or_insert(generation.get());
            }
            if read.next <= from || generations.len() > KEYS_MAX {
                return Ok(incomplete);
            }
            from = read.next;
            tokio::task::consume_budget().await;
        }
    }
    Ok(wire::UndrainedMessageGroups { is_complete: true, generations })
}
