//! Topic settings on the leader, and the name server's KV configuration (ADR 0046).
//!
//! | Request | Rejected if | Code |
//! |---|---|---|
//! | a send whose queue the server chooses | the topic has no write permission or no write queue | FORBIDDEN |
//! | a send whose producer chose the queue | the queue is beyond both counts | FORBIDDEN |
//! | a receive or a pull | the topic or the broker group has no read permission | FORBIDDEN |
//! | a pull or a POP | the topic has the type LITE | FORBIDDEN |
//! | a pull | the queue is beyond the read count | BAD_REQUEST |
//!
//! As in RocketMQ, a producer that chooses the queue is closed out by its route alone. Its route is up to 30 s old,
//! and its sends must not fail meanwhile.

use ledgermq_common::topic_config::{
    Effect, MESSAGE_TYPE, READ_QUEUES, RETENTION_BYTES, RETENTION_BYTES_ACTIVE, RETENTION_MS, TopicConfig,
    Values, WRITE_QUEUES, message_type, perm, validate,
};
use ledgermq_common::{QueueId, features};
use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_state::{
    ConfigureTopic, KV_CONFIG_BYTES_MAX, MessageType, RemovalStage, SetKvConfig, SetRevokedPerm,
    TopicSettings, TopicView, Typed,
};

use super::audit_topic;
use crate::kernel::errors::{Ended, refused};
use crate::kernel::levels::require_level;
use crate::kernel::{Kernel, leadership};

const LOG_TARGET: &str = log_target!("topic_config");

const KV_NAME_BYTES_MAX: usize = 1_024;
/// The longest text of a command.
const KV_VALUE_BYTES_MAX: usize = u16::MAX as usize;

/// `queue` is the queue that the producer chose.
pub(crate) fn check_send(topic: &TopicView, queue: Option<QueueId>) -> Result<(), Refused> {
    audit_topic::check_send(topic)?;
    let (name, read, write, perm) =
        (&topic.name, topic.read_queues(), topic.write_queues(), topic.config.perm());
    let why = match queue.map(QueueId::get) {
        Some(queue) if (read.max(write)..topic.settings.queues).contains(&queue) => {
            format!("queue {queue} of topic {name} is closed: it has {read} read and {write} write queues")
        }
        None if !topic.config.may_write() || write == 0 => {
            format!("topic {name} is not writable: its perm is {perm} and it has {write} write queues")
        }
        _ => return Ok(()),
    };
    Err(Refused::new(Code::Forbidden, format!("{why}; `ledgermq admin topic configure` changes that")))
}

pub(crate) fn check_receive(name: &str, config: &TopicConfig, revoked_perm: u8) -> Result<(), Refused> {
    if revoked_perm & perm::READ != 0 {
        let why =
            format!("the broker group of topic {name} is not readable; set its brokerPermission to 4 or 6");
        return Err(Refused::new(Code::Forbidden, why));
    }
    if config.may_read() {
        return Ok(());
    }
    let perm = config.perm();
    let why = format!(
        "topic {name} is not readable: its perm is {perm}; `ledgermq admin topic configure` changes that"
    );
    Err(Refused::new(Code::Forbidden, why))
}

pub(crate) fn lite_parent_has_no_queues(topic: &TopicView) -> Refused {
    let why = format!(
        "topic {} has the type LITE, so its messages are in lite topics and not in its queues; receive them over gRPC \
         or HTTP",
        topic.name
    );
    Refused::new(Code::Forbidden, why)
}

/// Reads the configuration again, because a long poll may have begun before a change.
pub(crate) fn check_pull(kernel: &Kernel, topic: &TopicView, queue: QueueId) -> Result<(), Refused> {
    if topic.settings.message_type == MessageType::Lite {
        return Err(lite_parent_has_no_queues(topic));
    }
    let config = kernel.state.topic_config(topic.id);
    check_receive(&topic.name, &config, kernel.state.revoked_perm())?;
    match config.number::<u32>(&READ_QUEUES) {
        Some(count) if queue.get() >= count => {
            Err(bad(format!("queue {queue} of topic {} is closed: it has {count} read queues", topic.name)))
        }
        _ => Ok(()),
    }
}

/// A FIFO topic must already have the queues that the counts need: it gets them by a generation.
pub(crate) async fn change(kernel: &Kernel, change: &wire::ChangeTopicConfig) -> Result<(), Ended> {
    check_level(kernel, "changing the settings of a topic")?;
    validate_settings(kernel, &change.settings)?;
    // "Nothing to change" is decided without a log entry.
    leadership::barrier(kernel).await?;
    let topic = kernel.state.topic(&change.topic).ok_or_else(|| topic_not_found(&change.topic))?;
    let before = kernel.state.full_topic_config(topic.id);
    let (settings, changes) = plan(kernel, &topic, activated(kernel, change.settings.clone()))?;
    if change.dry_run {
        return Ok(check_queues_of_table(&topic, settings.queues, &before.with(changes))?);
    }
    if settings == topic.settings && before.with(changes.clone()) == before {
        return Ok(());
    }
    let command = Typed::ConfigureTopic(ConfigureTopic { topic: topic.id, settings, changes });
    let command = command.encode(kernel.now());
    // A shorter retention is how an operator frees a full disk.
    let answer = match [RETENTION_MS, RETENTION_BYTES].iter().any(|of| change.settings.contains_key(of.key)) {
        true => kernel.propose_on_full_disk(command).await?,
        false => kernel.propose(command).await?,
    };
    match answer {
        Ok(_) => kernel.topics_changed(),
        Err(refusal) => return Err(refused(refusal, &topic.name).into()),
    }
    let hidden_messages = kernel.state.hidden_messages(topic.id);
    if hidden_messages > 0 {
        tracing::warn!(
            target: LOG_TARGET,
            group = %kernel.name,
            topic = topic.name,
            hidden_messages,
            "the read queue count hides unconsumed messages; raise it to deliver them before they expire"
        );
    }
    Ok(())
}

/// Marks a `retention.bytes` among the changes as set by somebody who can expect it to delete messages.
pub(crate) fn activated(kernel: &Kernel, mut changes: Values) -> Values {
    if let Some(limit) = changes.get(RETENTION_BYTES.key)
        && kernel.state.feature_level() >= features::PARTITION_RETENTION
    {
        let (key, value) = RETENTION_BYTES_ACTIVE.to(if limit.parse::<u64>().is_ok() { "true" } else { "" });
        changes.entry(key).or_insert(value);
    }
    changes
}

pub(crate) fn validate_settings(kernel: &Kernel, settings: &Values) -> Result<(), Refused> {
    for (key, value) in settings {
        if let Effect::Enforced(level) = validate(key, value).map_err(bad)?.effect {
            require_level(kernel, level, &format!("topic setting {key}"))?;
        }
    }
    Ok(())
}

/// Returns the type and stored queues that valid `changes` need, and the changes with both queue counts.
fn plan(kernel: &Kernel, topic: &TopicView, mut changes: Values) -> Result<(TopicSettings, Values), Refused> {
    let stored = topic.settings.queues;
    let after = topic.config.with(changes.clone());
    let [read, write] = [READ_QUEUES, WRITE_QUEUES].map(|count| after.number(&count).unwrap_or(stored));
    let message_type =
        changes.get(MESSAGE_TYPE.key).map_or(topic.settings.message_type, |name| message_type(name));
    check_type_change(kernel, topic, message_type)?;
    let is_mixed = topic.settings.message_type == MessageType::Normal && topic.takes(MessageType::Delay);
    if after.is_compacted() && (message_type != MessageType::Normal || is_mixed) {
        let takes = if is_mixed { "delayed and transactional" } else { message_type.name() };
        let name = &topic.name;
        return Err(bad(format!(
            "topic {name} takes {takes} messages; only a NORMAL topic can be compacted"
        )));
    }
    if after.is_compacted() && !topic.config.is_compacted() && kernel.state.is_tiered(topic.id) {
        let why = format!(
            "topic {} has messages in the bucket, which cannot be compacted; copy it to a new compacted topic, or wait \
             until they have expired",
            topic.name
        );
        return Err(Refused::new(Code::PreconditionFailed, why));
    }
    if message_type == MessageType::Lite && (read, write) != (stored, stored) {
        return Err(bad(format!(
            "read.queues is {read} and write.queues {write}; LITE topic {} keeps its {stored} queues, because \
             they determine where its lite topics are stored",
            topic.name
        )));
    }
    let queues = stored.max(read).max(write);
    for (setting, count) in [(READ_QUEUES, read), (WRITE_QUEUES, write)] {
        changes.extend([if count < queues { setting.to(count) } else { setting.to("") }]);
    }
    Ok((TopicSettings { message_type, queues, ..topic.settings }, changes))
}

/// A key of a compacted topic may be in any queue, and its last value stays there for ever. A change that is already
/// recorded in the directory is not checked again, and neither is one that opens queues.
fn check_queues_of_table(topic: &TopicView, queues: u32, after: &TopicConfig) -> Result<(), Refused> {
    let closed = |config: &TopicConfig, queues: u32| {
        let counts = [config.read_queues_of(queues), config.write_queues_of(queues)];
        counts.map(|count| if config.is_compacted() { queues.saturating_sub(count) } else { 0 })
    };
    let mut counts = closed(after, queues).into_iter().zip(closed(&topic.config, topic.settings.queues));
    if counts.all(|(after, before)| after <= before) {
        return Ok(());
    }
    let (name, read, write) = (&topic.name, after.read_queues_of(queues), after.write_queues_of(queues));
    let why = format!(
        "read.queues is {read} and write.queues {write}; a compacted topic must use all of its queues, and {name} has \
         {queues}, because a key may be in any of them. Set both counts to {queues}, or copy the keys to a new topic \
         with fewer queues"
    );
    Err(Refused::new(Code::PreconditionFailed, why))
}

fn check_type_change(kernel: &Kernel, topic: &TopicView, wanted: MessageType) -> Result<(), Refused> {
    let present = topic.settings.message_type;
    let reason = if wanted == present {
        return Ok(());
    } else if topic.placement.is_some() {
        "its queues were changed by a generation, or it was spread"
    } else if kernel.state.half_messages().into_iter().any(|(id, halves)| id == topic.id && halves > 0) {
        "it has undecided half messages"
    } else if !kernel.state.lite_topics(topic.id, QueueId(0), 1).0.is_empty() {
        "it has lite topics"
    } else if wanted == MessageType::Lite
        && kernel.state.queue_ranges(topic.id).unwrap_or_default().iter().any(|range| !range.is_empty())
    {
        "its messages belong to no lite topic"
    } else {
        return Ok(());
    };
    let (name, present, wanted) = (&topic.name, present.name(), wanted.name());
    let why =
        format!("topic {name} cannot change from {present} to {wanted}: {reason}; create another topic");
    Err(Refused::new(Code::PreconditionFailed, why))
}

pub(crate) fn hidden_messages(kernel: &Kernel, name: &str) -> Result<u64, Refused> {
    let topic = kernel.state.topic(name).ok_or_else(|| topic_not_found(name))?;
    Ok(kernel.state.hidden_messages(topic.id))
}

pub(crate) async fn set_revoked_perm(kernel: &Kernel, set: &wire::SetRevokedPerm) -> Result<(), Ended> {
    check_level(kernel, "changing the permission of a broker group")?;
    if set.mask & !set.revoked & u32::from(perm::WRITE) != 0
        && kernel.state.removal().stage != RemovalStage::Active
    {
        let name = &kernel.name;
        let why = format!(
            "broker group {name} is being removed; run `ledgermq admin cluster remove-group {name} --cancel`"
        );
        return Err(Refused::new(Code::PreconditionFailed, why).into());
    }
    let [mask, revoked] = [set.mask, set.revoked].map(|bits| (bits & u32::from(perm::READ_WRITE)) as u8);
    kernel.propose(Typed::SetRevokedPerm(SetRevokedPerm { mask, revoked }).encode(kernel.now())).await??;
    kernel.topics_changed();
    if revoked & mask != 0 {
        tracing::warn!(
            target: LOG_TARGET,
            group = %kernel.name,
            permission = perm::READ_WRITE & !kernel.state.revoked_perm(),
            "the permission of this broker group is restricted until `addWritePerm` or `brokerPermission=6` restores it, even after a restart"
        );
    }
    Ok(())
}

pub(crate) async fn set_kv_config(kernel: &Kernel, set: &wire::SetKvConfig) -> Result<(), Ended> {
    let wire::SetKvConfig { namespace, key, value } = set.clone();
    check_bytes("namespace", namespace.len(), KV_NAME_BYTES_MAX)?;
    check_bytes("key", key.len(), KV_NAME_BYTES_MAX)?;
    check_bytes("value", value.as_ref().map_or(0, String::len), KV_VALUE_BYTES_MAX)?;
    let command = Typed::SetKvConfig(SetKvConfig { namespace, key, value });
    match kernel.propose(command.encode(kernel.now())).await?? {
        true => Ok(()),
        false => {
            let why = format!(
                "the KV configuration would exceed {KV_CONFIG_BYTES_MAX} bytes; delete entries with `deleteKvConfig`"
            );
            Err(Refused::new(Code::PreconditionFailed, why).into())
        }
    }
}

pub(crate) fn check_level(kernel: &Kernel, what: &str) -> Result<(), Refused> {
    require_level(kernel, features::TOPIC_CONFIG, what)
}

fn check_bytes(field: &str, bytes: usize, max: usize) -> Result<(), Refused> {
    if bytes > max { Err(bad(format!("{field} has {bytes} bytes; the limit is {max}"))) } else { Ok(()) }
}

fn bad(message: String) -> Refused {
    Refused::new(Code::BadRequest, message)
}
