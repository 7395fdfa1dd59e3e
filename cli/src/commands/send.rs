//! `ledgermq send`.

use std::process::ExitCode;

use anyhow::Context as _;
use clap::Args;
use ledgermq_client::{Batch, Message, Producer, SendReceipt};
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_common::input;
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;

use super::connection::ConnectionArgs;
use super::send_lines::Lines;
use super::time_args::length_ms;
use crate::output;

#[derive(Debug, Args)]
pub struct SendArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Topic to send to. If repeated, the message is sent to all the topics in one atomic batch.
    #[arg(long = "topic", required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Message body. `-` reads it from standard input.
    #[arg(long, required_unless_present_any = ["tombstone", "lines"])]
    body: Option<String>,
    /// Send one message for each line of standard input, in order. Empty lines are skipped.
    #[arg(long, conflicts_with_all = ["body", "tombstone", "count"])]
    lines: bool,
    /// Send a message without a body, which deletes its key from a compacted topic.
    #[arg(long, requires = "keys", conflicts_with = "body")]
    tombstone: bool,
    /// Message tag, which consumers can filter by.
    #[arg(long)]
    tag: Option<String>,
    /// Message key, which `admin message query` can search by. May be repeated.
    #[arg(long = "key", value_name = "KEY")]
    keys: Vec<String>,
    /// Message property, which SQL92 filters can test. May be repeated.
    #[arg(long = "property", value_name = "NAME=VALUE")]
    properties: Vec<String>,
    /// Message group. Messages of one group are delivered in order. The topic must be of type fifo.
    #[arg(long)]
    message_group: Option<String>,
    /// Delivery delay, such as 30s or 2h. The topic must be of type delay.
    #[arg(long = "delay", alias = "delay-ms", value_parser = length_ms, value_name = "TIME")]
    delay_ms: Option<u64>,
    /// Message priority. Higher priorities are delivered first. The topic must be of type priority.
    #[arg(long)]
    priority: Option<u32>,
    /// Lite topic to send to. The topic must be of type lite.
    #[arg(long)]
    lite_topic: Option<String>,
    /// Send the message this many times, each with its own message id.
    #[arg(long, default_value_t = 1)]
    count: u32,
    /// Print one JSON object per message.
    #[arg(long)]
    json: bool,
}

pub async fn run(arguments: SendArgs) -> anyhow::Result<ExitCode> {
    let first = arguments.topics.first().context("--topic is missing")?;
    let mut message = match arguments.body.as_deref() {
        Some("-") => {
            let body = input::read(std::io::stdin().lock(), MESSAGE_BODY_BYTES_MAX as u64);
            Message::new(first, body.context("cannot read --body from standard input")?)
        }
        Some(text) => Message::new(first, text.to_owned()),
        None if arguments.lines => Message::new(first, ""),
        None => Message::tombstone(first, ""),
    };
    message.tag = arguments.tag;
    message.keys = arguments.keys;
    message.message_group = arguments.message_group;
    message.priority = arguments.priority;
    message.lite_topic = arguments.lite_topic;
    for property in &arguments.properties {
        let (name, value) = property
            .split_once('=')
            .with_context(|| format!("--property {property}: expected NAME=VALUE"))?;
        message = message.property(name, value);
    }
    if let Some(delay_ms) = arguments.delay_ms {
        message = message.deliver_at(SystemClock.now().saturating_add_ms(delay_ms));
    }
    let producer = arguments.connection.connect().await?.producer();
    if arguments.lines {
        send_lines(&producer, message, &arguments.topics, arguments.delay_ms, arguments.json).await?;
    } else {
        for _ in 0..arguments.count {
            send(&producer, message.clone(), &arguments.topics, arguments.json).await?;
        }
    }
    producer.close().await;
    Ok(ExitCode::SUCCESS)
}

/// One request is in flight at a time, with the lines that have arrived meanwhile. A delay begins when its line is sent.
async fn send_lines(
    producer: &Producer,
    mut template: Message,
    topics: &[String],
    delay_ms: Option<u64>,
    json: bool,
) -> anyhow::Result<()> {
    let is_batched = topics.len() == 1 && delay_ms.is_none() && template.priority.is_none();
    let mut lines = Lines::of_standard_input();
    while let Some(batch) = lines.next_batch(is_batched).await? {
        if let Some(delay_ms) = delay_ms {
            template = template.deliver_at(SystemClock.now().saturating_add_ms(delay_ms));
        }
        let mut messages: Vec<Message> =
            batch.bodies.into_iter().map(|body| Message { body: body.into(), ..template.clone() }).collect();
        let failed = || format!("stopped at line {}; the lines before it were sent", batch.first_line);
        if is_batched {
            let receipts = producer.send_many(messages).await.with_context(failed)?;
            receipts.iter().try_for_each(|receipt| print(receipt, json))?;
        } else {
            send(producer, messages.remove(0), topics, json).await.with_context(failed)?;
        }
    }
    if lines.empty > 0 {
        output::note(format_args!("empty lines skipped: {}", lines.empty));
    }
    Ok(())
}

async fn send(producer: &Producer, message: Message, topics: &[String], json: bool) -> anyhow::Result<()> {
    if topics.len() > 1 {
        return send_to_all(producer, &message, topics, json).await;
    }
    print(&producer.send(message).await?, json)
}

fn print(receipt: &SendReceipt, json: bool) -> anyhow::Result<()> {
    if json {
        output::line(serde_json::json!({
            "message_id": receipt.message_id,
            "queue_offset": receipt.queue_offset,
            "attempts": receipt.attempts,
            "recall_handle": receipt.recall_handle,
        }))?;
    } else {
        output::line(&receipt.message_id)?;
    }
    Ok(())
}

async fn send_to_all(
    producer: &Producer,
    message: &Message,
    topics: &[String],
    json: bool,
) -> anyhow::Result<()> {
    let batch: Batch =
        topics.iter().map(|topic| Message { topic: topic.clone(), ..message.clone() }).collect();
    let receipt = producer.send_batch(batch).await?;
    for stored in receipt.messages {
        if json {
            let line = serde_json::json!({
                "message_id": stored.message_id,
                "topic": stored.topic,
                "broker": receipt.broker_group,
                "queue_id": stored.queue_id,
                "queue_offset": stored.queue_offset,
                "attempts": receipt.attempts,
            });
            output::line(line)?;
        } else {
            output::line(stored.message_id)?;
        }
    }
    Ok(())
}
