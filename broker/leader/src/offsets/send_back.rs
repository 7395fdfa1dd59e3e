//! SendBack on the leader: a consumer that commits offsets has failed to process a message.
//!
//! | Condition | Response |
//! |---|---|
//! | attempts remain | done; the message enters the group's retry topic after its delay |
//! | no attempt remains, or the client wants no retry | done; the message is a dead letter |
//! | an operator has disabled retries | done; as in RocketMQ, the message is not retried |
//! | the same failure was reported before | done; it counts once |
//! | no message is stored at the offset, or too many retries wait | rejected; the client sends the message to the retry topic itself |
//!
//! The delay is a timer like that of any delayed message, so it survives an election.

use ledgermq_common::limits::WAITING_RETRIES_MAX;
use ledgermq_common::names::{dead_letter_topic, retry_topic};
use ledgermq_edge::request::{Code, GroupResponse, Refused, consumption};
use ledgermq_state::{
    DeadLetterReason, FailedMessage, NotSentBack, SendBack, SendBackOutcome, TakeRetries, TakenRetry, Typed,
};

use super::Offsets;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::levels::check_coordinator_level;
use crate::kernel::records::{copy_to_log, letter_at, read_record, record_with};

/// Retries that one log entry redelivers.
const TAKEN_MAX: u32 = 256;

pub(crate) async fn send_back(
    offsets: &Offsets,
    failed: &consumption::SendBack,
) -> Result<GroupResponse, Ended> {
    check_coordinator_level(&offsets.kernel)?;
    let name = failed.consumer_group.as_str();
    let group = offsets.kernel.state.consumer_group(name).ok_or_else(|| {
        Refused::new(Code::ConsumerGroupNotFound, format!("consumer group \"{name}\" does not exist"))
    })?;
    if offsets.kernel.state.group_options(group.id).retries_disabled {
        return Ok(GroupResponse::Done);
    }
    let (origin, physical) = (failed.physical, offsets.kernel.state.current_address(failed.physical));
    let gone = || Refused::new(Code::MessageNotFound, NotSentBack::NoMessage(origin).to_string());
    let record = record_with(&offsets.kernel, physical)?.ok_or_else(gone)?;
    let failed = FailedMessage {
        consumer_group: group.id,
        physical,
        record: &record,
        level: failed.delay_level,
        retries_max: failed.retries_max,
    };
    let mut command = offsets
        .kernel
        .state
        .plan_send_back(&failed, &offsets.kernel.settings.delay_levels, offsets.kernel.now())
        .map_err(|error| Refused::new(Code::MessageNotFound, error.to_string()))?;
    command.delivered = origin;
    let message = command.reference.message();
    if message.known_tag_code().is_none() {
        command.reference.tag_code = read_record(&offsets.kernel, message)?.ok_or_else(gone)?.tag_code;
    }
    match propose(offsets, command).await? {
        SendBackOutcome::Waits | SendBackOutcome::DeadLetter | SendBackOutcome::Repeated => {
            Ok(GroupResponse::Done)
        }
        SendBackOutcome::Gone => Err(gone().into()),
        SendBackOutcome::TooMany => {
            let message =
                format!("the limit of {WAITING_RETRIES_MAX} waiting retries is reached; retry later");
            Err(Refused::new(Code::TooManyRequests, message).into())
        }
    }
}

pub(crate) async fn propose(offsets: &Offsets, mut command: SendBack) -> Result<SendBackOutcome, Ended> {
    copy_to_log(&offsets.kernel, &mut command.reference).await?;
    let group = offsets.kernel.state.consumer_group_by_id(command.consumer_group).map(|group| group.name);
    let (group, topic) = (group.unwrap_or_default(), command.reference.topic_name.clone());
    let goes_to = match command.reference.reason {
        DeadLetterReason::SentBack => retry_topic(&group),
        DeadLetterReason::Forwarded | DeadLetterReason::AttemptsExhausted => dead_letter_topic(&group),
    };
    let is_first = offsets.kernel.state.topic(&goes_to).is_none();
    let outcome = offsets.kernel.propose(Typed::SendBack(command).encode(offsets.kernel.now())).await??;
    if is_first {
        offsets.kernel.topics_changed();
    }
    match outcome {
        SendBackOutcome::Waits => offsets.timers.reschedule(),
        SendBackOutcome::DeadLetter => offsets.kernel.metrics.dead_letters(&topic, &group, 1),
        SendBackOutcome::Repeated | SendBackOutcome::Gone | SendBackOutcome::TooMany => {}
    }
    Ok(outcome)
}

/// Redelivers the messages that remain in the retry topics of groups whose mode has changed to leases.
pub(crate) async fn redeliver_by_leases(kernel: &Kernel) -> Result<(), Ended> {
    let all = kernel.read_briefly(|| kernel.state.left_retries(TAKEN_MAX)).await;
    for left in all.unwrap_or_else(|_| kernel.state.left_retries(TAKEN_MAX)) {
        let readable = || left.references.iter().for_each(|(_, entry)| drop(letter_at(kernel, *entry)));
        drop(kernel.read_briefly(readable).await);
        let retries = left.references.into_iter().filter_map(|(retry, entry)| {
            // An unreadable one stays in the retry topic and is tried again.
            let reference = letter_at(kernel, entry).ok()??;
            Some(TakenRetry {
                retry,
                topic: reference.topic,
                queue: reference.queue,
                offset: reference.offset,
                attempts: reference.attempts,
            })
        });
        let command = TakeRetries { consumer_group: left.consumer_group, retries: retries.collect() };
        if command.retries.is_empty() {
            continue;
        }
        kernel.propose(Typed::TakeRetries(command).encode(kernel.now())).await??;
    }
    Ok(())
}
