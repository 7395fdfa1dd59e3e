//! `ledgermq admin topic purge`: empties a topic or a queue, up to the ends that it has counted.

use anyhow::ensure;
use clap::Args;
use ledgermq_client::Admin;
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use super::admin_reset::queue;
use crate::output;

#[derive(Debug, Args)]
pub struct PurgeArgs {
    name: String,
    /// Only this queue: its broker group and number, as printed by `topic show`.
    #[arg(long, value_name = "GROUP:QUEUE", value_parser = queue)]
    queue: Option<(String, u32)>,
    /// Only the queue that Kafka clients know as this partition.
    #[arg(long, conflicts_with = "queue")]
    partition: Option<u32>,
    /// Offset of the last message to delete from that queue. Default: its last message.
    #[arg(long, value_name = "OFFSET")]
    through: Option<u64>,
    /// Only count the messages.
    #[arg(long)]
    dry_run: bool,
}

pub async fn run(admin: &Admin, arguments: PurgeArgs, yes: bool) -> anyhow::Result<(String, Value)> {
    let PurgeArgs { name, queue, partition, through, dry_run } = arguments;
    ensure!(
        through.is_none() || queue.is_some() || partition.is_some(),
        "--through needs --queue or --partition"
    );
    let (group, queue) = queue.unzip();
    let request =
        wire::PreviewPurgeRequest { topic: name.clone(), group: group.unwrap_or_default(), queue, partition };
    let wire::PurgePreview { mut messages, mut ends, created_ms } = admin.preview_purge(request).await?;
    if let Some((through, end)) = through.zip(ends.first_mut()) {
        ensure!(
            through < end.offset,
            "--through is {through}; the messages of the queue end before offset {}",
            end.offset
        );
        messages = messages.saturating_sub(end.offset - (through + 1));
        end.offset = through + 1;
    }
    let effect = format!("{messages} messages in {} queues of topic {name}", ends.len());
    let rows = ends.iter().map(|end| json!({ "group": end.group, "queue": end.queue, "offset": end.offset }));
    let value = json!({ "messages": messages, "ends": Value::from_iter(rows), "dry_run": dry_run });
    if dry_run {
        return Ok((format!("would delete {effect}"), value));
    }
    if messages > 0 {
        output::confirm(&format!("This deletes {effect}, consumed or not"), yes)?;
        admin.purge_topic(wire::PurgeTopicRequest { topic: name, ends, created_ms }).await?;
    }
    Ok((format!("deleted {effect}"), value))
}
