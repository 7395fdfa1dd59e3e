//! `ledgermq receive`: receives, prints, and acknowledges; or reads every message of a topic as one
//! instance of many.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use ledgermq_client::{
    BroadcastOptions, Client, ConsumerOptions, Filter, Position, PullOptions, PulledMessage, ReceivedMessage,
    SimpleConsumer,
};
use ledgermq_common::times::length_of;
use tokio::time::Instant;

use super::connection::ConnectionArgs;
use super::time_args::{length_ms, moment};
use crate::output;

#[derive(Debug, Args)]
pub struct ReceiveArgs {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Topic to receive from.
    #[arg(long)]
    topic: String,
    /// Consumer group. Each message is delivered to one of its members. A new consumer group starts at the
    /// oldest message.
    #[arg(long)]
    group: String,
    /// Receive only messages with one of these tags: `red || blue`.
    #[arg(long, default_value = "*")]
    filter: String,
    /// Filter by an SQL92 expression over the message properties instead of by tag, for example "region =
    /// 'eu' AND amount > 10".
    #[arg(long, conflicts_with = "filter")]
    sql: Option<String>,
    /// Subscribe to this lite topic, where the group left it or at its oldest message. The topic must be of type lite.
    /// May be repeated.
    #[arg(long = "lite-topic", value_name = "LITE TOPIC")]
    lite_topics: Vec<String>,
    /// Consume in broadcast mode under this instance name: receive every message, independently of other
    /// instances in the group. An instance resumes from its last offset.
    #[arg(long, value_name = "INSTANCE", conflicts_with_all = ["no_ack", "lite_topics"])]
    broadcast: Option<String>,
    /// Start position of a new broadcast instance: newest (messages sent from now on), oldest (the oldest
    /// retained message), or a store time: 2026-12-18T10:00 in UTC, 2h for two hours ago.
    #[arg(long, default_value = "newest", value_parser = start, value_name = "START", requires = "broadcast")]
    from: Position,
    /// Stop after this many messages.
    #[arg(long, default_value_t = 1)]
    count: usize,
    /// Stop when no message has arrived for this long.
    #[arg(long = "wait", alias = "wait-ms", default_value = "20s", value_parser = length_ms, value_name = "TIME")]
    wait_ms: u64,
    /// Do not acknowledge the messages. They are redelivered when their lease expires.
    #[arg(long)]
    no_ack: bool,
    /// Print one JSON object per message.
    #[arg(long)]
    json: bool,
}

fn start(text: &str) -> Result<Position, String> {
    match text {
        "newest" => Ok(Position::End),
        "oldest" => Ok(Position::Beginning),
        _ => {
            moment(text).map(Position::At).map_err(|error| format!("{error}; also accepted: newest, oldest"))
        }
    }
}

/// 1 tells a script that nothing came; a person is told in words.
fn status(received: usize, arguments: &ReceiveArgs) -> ExitCode {
    if received > 0 {
        return ExitCode::SUCCESS;
    }
    let ReceiveArgs { topic, group, wait_ms, .. } = arguments;
    output::note(format_args!("no message in {topic} for {group} within {}", length_of(*wait_ms)));
    ExitCode::FAILURE
}

pub async fn run(arguments: ReceiveArgs) -> anyhow::Result<ExitCode> {
    if let Some(instance) = &arguments.broadcast {
        return broadcast(&arguments, instance).await;
    }
    let wait = Duration::from_millis(arguments.wait_ms);
    let options = ConsumerOptions::new(&arguments.group).await_duration(wait.min(Duration::from_secs(20)));
    let options = match &arguments.sql {
        Some(sql) => options.subscribe_sql(&arguments.topic, sql),
        None => options.subscribe(&arguments.topic, &arguments.filter),
    };
    let consumer = arguments.connection.connect().await?.simple_consumer(options);
    if !arguments.lite_topics.is_empty() {
        let names: Vec<&str> = arguments.lite_topics.iter().map(String::as_str).collect();
        consumer.subscribe_lite(&arguments.topic, &names).await?;
    }
    let mut received = 0;
    let mut deadline = Instant::now() + wait;
    // At least one poll, also with `--wait 0`: "no message" is the cluster's answer, never an assumption.
    let mut is_first = true;
    while received < arguments.count && (std::mem::take(&mut is_first) || Instant::now() < deadline) {
        let left = u32::try_from(arguments.count - received).unwrap_or(u32::MAX);
        let messages = consumer.receive(left).await?;
        for (index, message) in messages.iter().enumerate() {
            let printed = print(message, arguments.json);
            if !matches!(printed, Ok(true)) {
                let released = give_up(consumer, &messages[index..]).await;
                return printed.and(released).map(|()| ExitCode::SUCCESS);
            }
            if !arguments.no_ack
                && let Err(error) = consumer.ack(message).await
            {
                // The first error is the useful one.
                drop(give_up(consumer, &messages[index + 1..]).await);
                return Err(error.into());
            }
            received += 1;
            deadline = Instant::now() + wait;
        }
    }
    consumer.close().await;
    Ok(status(received, &arguments))
}

/// Closing alone would count an attempt for each message that was not printed.
async fn give_up(consumer: SimpleConsumer, unprinted: &[ReceivedMessage]) -> anyhow::Result<()> {
    for message in unprinted {
        consumer.release(message).await?;
    }
    consumer.close().await;
    Ok(())
}

async fn broadcast(arguments: &ReceiveArgs, instance: &str) -> anyhow::Result<ExitCode> {
    let wait = Duration::from_millis(arguments.wait_ms);
    let filter = match &arguments.sql {
        Some(sql) => Filter::Sql(sql.clone()),
        None => Filter::Tags(arguments.filter.clone()),
    };
    let options = BroadcastOptions::new(&arguments.group, instance, &arguments.topic)
        .filter(filter)
        .start(arguments.from)
        .await_duration(wait.min(Duration::from_secs(5)));
    let client = arguments.connection.connect().await?;
    let consumer = client.broadcast_consumer(options).await?;
    let mut received = 0;
    let mut deadline = Instant::now() + wait;
    while received < arguments.count && Instant::now() < deadline {
        for message in consumer.receive_at_most(arguments.count - received).await? {
            if !print_pulled(&message, arguments.json)? {
                return Ok(ExitCode::SUCCESS);
            }
            received += 1;
            deadline = Instant::now() + wait;
        }
    }
    consumer.close().await?;
    if received == 0 {
        check_leaders(&client, arguments).await?;
    }
    Ok(status(received, arguments))
}

/// A broadcast consumer waits through an outage without an error, so its silence does not show that the topic is empty.
async fn check_leaders(client: &Client, arguments: &ReceiveArgs) -> anyhow::Result<()> {
    let consumer = client.pull_consumer(PullOptions::new(&arguments.group));
    let mut queues = consumer.queues(&arguments.topic).await?;
    queues.dedup_by(|one, other| one.broker == other.broker);
    for queue in &queues {
        consumer.offset(queue, Position::End).await?;
    }
    consumer.close().await;
    Ok(())
}

/// Whether somebody may still read it.
pub(super) fn print_pulled(message: &PulledMessage, json: bool) -> anyhow::Result<bool> {
    if !json {
        return output::bytes(&message.body);
    }
    let mut line = serde_json::json!({
        "message_id": message.message_id,
        "topic": message.topic,
        "tag": message.tag,
        "keys": message.keys,
        "properties": message.properties,
        "message_group": message.message_group,
        "priority": message.priority,
        "broker": message.broker,
        "queue_id": message.queue_id,
        "queue_offset": message.queue_offset,
        "born_timestamp_ms": message.born_timestamp_ms,
        "store_timestamp_ms": message.store_timestamp_ms,
    });
    super::body::add(&mut line, &message.body, usize::MAX);
    output::line(line)
}

/// Likewise.
fn print(message: &ReceivedMessage, json: bool) -> anyhow::Result<bool> {
    if !json {
        return output::bytes(&message.body);
    }
    let mut line = serde_json::json!({
        "message_id": message.message_id,
        "topic": message.topic,
        "tag": message.tag,
        "keys": message.keys,
        "properties": message.properties,
        "delivery_attempt": message.delivery_attempt,
        "priority": message.priority,
        "lite_topic": message.lite_topic,
        "broker": message.broker,
        "queue_id": message.queue_id,
        "queue_offset": message.queue_offset,
        "born_timestamp_ms": message.born_timestamp_ms,
        "store_timestamp_ms": message.store_timestamp_ms,
        "receipt_handle": message.receipt_handle,
    });
    super::body::add(&mut line, &message.body, usize::MAX);
    output::line(line)
}
