//! `ledgermq admin group skip`: moves a consumer group past a message in one queue.

use clap::Args;
use ledgermq_client::Admin;
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use super::admin_reset::queue;
use crate::output;

#[derive(Debug, Args)]
pub struct SkipArgs {
    name: String,
    topic: String,
    /// The queue: its broker group and number, as printed by `group lag NAME TOPIC`.
    #[arg(long, value_name = "GROUP:QUEUE", value_parser = queue, required_unless_present = "partition")]
    queue: Option<(String, u32)>,
    /// The queue that Kafka clients know as this partition.
    #[arg(long, conflicts_with = "queue")]
    partition: Option<u32>,
    /// Offset of the last message to skip. Default: the first unconsumed message.
    #[arg(long, value_name = "OFFSET")]
    through: Option<u64>,
    /// Only count the messages.
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(admin: &Admin, arguments: SkipArgs, yes: bool) -> anyhow::Result<(String, Value)> {
    let SkipArgs { name, topic, queue, partition, through, dry_run } = arguments;
    let (group, queue) = queue.unwrap_or_default();
    let request = wire::SkipMessagesRequest {
        consumer_group: name.clone(),
        topic,
        group,
        queue,
        partition,
        through,
        ..Default::default()
    };
    let mut effect = admin.preview_skip(request.clone()).await?;
    if effect.skipped > 0 && !dry_run {
        output::confirm(&format!("Consumer group {name} will skip {}", described(&effect)), yes)?;
        let (through, created_ms) = (Some(effect.through), effect.created_ms);
        let first = effect.first.map_or(0, |first| first.offset);
        effect =
            admin.skip_messages(wire::SkipMessagesRequest { through, first, created_ms, ..request }).await?;
    }
    let text = match (effect.skipped, dry_run) {
        (0, _) => format!("{name} has passed offset {}", effect.through),
        (_, true) => format!("{name} would skip {}", described(&effect)),
        (_, false) => format!("{name} skipped {}", described(&effect)),
    };
    let first = effect.first.unwrap_or_default();
    let value = json!({
        "group": first.group, "queue": first.queue, "first": first.offset, "through": effect.through,
        "skipped": effect.skipped, "again": effect.again, "dry_run": dry_run,
    });
    Ok((text, value))
}

fn described(effect: &wire::SkippedMessages) -> String {
    let wire::SkippedMessages { through, skipped, again, .. } = effect;
    let wire::Place { group, queue, offset } = effect.first.clone().unwrap_or_default();
    let messages = match skipped {
        1 => format!("1 message, at {group}:{queue}:{offset}"),
        _ => format!("{skipped} messages, from {group}:{queue}:{offset} through offset {through}"),
    };
    if *again == 0 {
        messages
    } else {
        format!(
            "{messages}; below feature level 5 that is rejected, because it would redeliver {again} later messages"
        )
    }
}
