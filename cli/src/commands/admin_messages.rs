//! `ledgermq admin message`: find messages.

use anyhow::{Context as _, ensure};
use clap::Subcommand;
use ledgermq_client::Admin;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::show_decoded_message_request::By as Named;
use ledgermq_schemas::{Decoded, NO_REGISTRY, SchemaFile};
use serde_json::{Value, json};

use super::admin_reset::place;
use super::admin_search::{self, SearchArgs};
use super::admin_stats::unavailable_as_json;
use super::admin_trace;
use super::time_args::moment;
use crate::table::table;
use crate::{human, output};

const BODY_SHOWN_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, Subcommand)]
pub enum MessageCommand {
    /// Show one message with its body, by id or by position. Avro and Protobuf are shown as JSON.
    Get {
        topic: String,
        /// Message id.
        #[arg(long, conflicts_with = "at")]
        id: Option<String>,
        /// Position of the message: broker group, queue and offset, as printed by `query`.
        #[arg(long, value_name = "GROUP:QUEUE:OFFSET")]
        at: Option<String>,
        /// Decode the body with FILE.avsc, FILE.proto or FILE.proto#package.Message on this machine. Default: the
        /// broker's `[schemas]`.
        #[arg(long, value_name = "FILE")]
        schema: Option<SchemaFile>,
    },
    /// Search the bodies of a topic for a text or a JSON field, without consuming them.
    Search(SearchArgs),
    /// List messages by key, id or store time.
    Query {
        topic: String,
        /// Message key, as set by the producer.
        #[arg(long, conflicts_with_all = ["id", "from"])]
        key: Option<String>,
        /// Message id.
        #[arg(long, conflicts_with = "from")]
        id: Option<String>,
        /// Earliest store time, inclusive: 2026-12-18T10:00 in UTC, 2h for two hours ago, or Unix time.
        #[arg(long, alias = "from-ms", value_name = "TIME", value_parser = moment)]
        from: Option<UnixMillis>,
        /// Latest store time, exclusive. Default: the end of the queues.
        #[arg(long, alias = "to-ms", value_name = "TIME", value_parser = moment, requires = "from")]
        to: Option<UnixMillis>,
        /// Maximum number of messages.
        #[arg(long, default_value_t = 100)]
        max: usize,
    },
    /// List the newest messages of a topic without consuming them, the newest first.
    Newest {
        topic: String,
        /// Maximum number of messages, up to 100.
        #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=100))]
        max: u32,
    },
    /// Show the history of a message, with one row for each log entry that affected it.
    Trace {
        message_id: String,
        /// Search only this topic.
        #[arg(long)]
        topic: Option<String>,
        /// Maximum number of rows.
        #[arg(long, default_value_t = 1_000)]
        max: usize,
        /// Maximum number of log entries to scan.
        #[arg(long, default_value_t = 1_000_000)]
        entries: u64,
    },
}

pub async fn run(admin: &Admin, command: MessageCommand) -> anyhow::Result<(String, Value)> {
    match command {
        MessageCommand::Get { topic, id, at, schema } => get(admin, topic, id, at, schema).await,
        MessageCommand::Search(arguments) => admin_search::run(admin, arguments).await,
        MessageCommand::Query { topic, key, id, from, to, max } => {
            let by = match (key, id, from) {
                (Some(key), _, _) => By::Key(key),
                (_, Some(id), _) => By::MessageId(id),
                (_, _, Some(from)) => {
                    let to_ms = to.map_or(u64::MAX, UnixMillis::get);
                    By::StoredWithin(wire::StoredWithin { from_ms: from.get(), to_ms })
                }
                (None, None, None) => anyhow::bail!("specify --key, --id or --from"),
            };
            query(admin, topic, by, max).await
        }
        MessageCommand::Newest { topic, max } => {
            let request = wire::ListNewestMessagesRequest { topic, max, body_bytes_max: 0 };
            let wire::NewestMessages { messages, unavailable } = admin.list_newest_messages(request).await?;
            let rows: Value = messages.iter().map(as_json).collect();
            Ok((
                as_table(&messages),
                json!({ "messages": rows, "unavailable": unavailable_as_json(&unavailable) }),
            ))
        }
        MessageCommand::Trace { message_id, topic, max, entries } => {
            admin_trace::run(admin, message_id, topic.unwrap_or_default(), max, entries).await
        }
    }
}

async fn query(admin: &Admin, topic: String, by: By, max: usize) -> anyhow::Result<(String, Value)> {
    let (mut messages, mut places) = (Vec::new(), std::collections::HashSet::new());
    let mut from = None;
    loop {
        let request = wire::QueryMessagesRequest {
            topic: topic.clone(),
            by: Some(by.clone()),
            from: from.take(),
            ..wire::QueryMessagesRequest::default()
        };
        let page = match admin.query_messages(request).await {
            Err(error) if !messages.is_empty() => {
                output::note(as_table(&messages));
                return Err(error)
                    .context("the search did not finish, so there may be more matches than these");
            }
            page => page?,
        };
        // A message that is evicted during the search comes twice.
        messages.extend(page.messages.into_iter().filter(|message| {
            places.insert((message.group.clone(), message.physical_offset, message.queue, message.offset))
        }));
        from = page.next;
        if from.is_none() || messages.len() >= max {
            break;
        }
    }
    messages.truncate(max);
    Ok((as_table(&messages), messages.iter().map(as_json).collect()))
}

fn as_table(messages: &[wire::QueriedMessage]) -> String {
    let mut table = table(&["message id", "group", "queue", "offset", "stored", "tag", "keys", "size"]);
    for message in messages {
        table.add_row([
            message.message_id.clone(),
            message.group.clone(),
            message.queue.to_string(),
            message.offset.map_or_else(|| "not visible".to_owned(), |offset| offset.to_string()),
            message.stored_ms.map_or_else(String::new, |ms| date_of(UnixMillis(ms))),
            message.tag.clone().unwrap_or_default(),
            message.keys.join(" "),
            human::bytes_unless_piped(message.body_bytes.into()),
        ]);
    }
    table.to_string()
}

async fn get(
    admin: &Admin,
    topic: String,
    id: Option<String>,
    at: Option<String>,
    schema: Option<SchemaFile>,
) -> anyhow::Result<(String, Value)> {
    let by = match (id, at) {
        (Some(id), None) => By::MessageId(id),
        (None, Some(at)) => By::Place(
            place(&at).with_context(|| format!("invalid position \"{at}\": expected GROUP:QUEUE:OFFSET"))?,
        ),
        _ => anyhow::bail!("specify --id or --at"),
    };
    let mut request = wire::QueryMessagesRequest {
        topic: topic.clone(),
        by: Some(by),
        with_body: true,
        ..wire::QueryMessagesRequest::default()
    };
    // A search among dead letters may return empty pages before its first match.
    let found = loop {
        let page = admin.query_messages(request.clone()).await?;
        if !page.messages.is_empty() || page.next.is_none() {
            break page.messages;
        }
        request.from = page.next;
    };
    ensure!(!found.is_empty(), "topic {topic} has no such message");
    let (mut text, mut values) = (String::new(), Vec::new());
    for mut message in found {
        let stored = message.clone();
        ledgermq_common::body::decode(&mut message.body, message.body_encoding, &mut message.properties);
        let mut value = as_json(&message);
        let mut body = super::body::add(&mut value, &message.body, BODY_SHOWN_BYTES_MAX);
        let decoded = match &schema {
            Some(file) => Some(of_file(file.decode(&message.body).await)),
            None => decode_at_broker(admin, stored).await,
        };
        if let Some(wire::DecodedMessage { format, schema, json, problem, .. }) = decoded {
            if !problem.is_empty() {
                let outcome = if json.is_empty() { "not decoded" } else { "decoded in part" };
                output::note(format_args!("warning: message {} is {outcome}: {problem}", message.message_id));
            }
            let hex = || {
                message
                    .body
                    .iter()
                    .take(BODY_SHOWN_BYTES_MAX)
                    .map(|byte| format!("{byte:02x}"))
                    .collect::<String>()
            };
            if !json.is_empty() {
                body = format!("schema: {schema} ({format})\n{json}");
            } else if problem != NO_REGISTRY {
                body = format!("hex: {}", hex());
            }
            value["decoded"] =
                json!({ "format": format, "schema": schema, "json": json, "problem": problem });
        }
        text.push_str(&format!(
            "message {}\ngroup: {}, queue: {}, offset: {}\nborn: {} at {}, stored: {}\ntag: {}\nkeys: {}\nproperties: {}\n{}\n{body}\n",
            message.message_id,
            message.group,
            message.queue,
            message.offset.map_or_else(|| "not visible".to_owned(), |offset| offset.to_string()),
            date_of(UnixMillis(message.born_ms)),
            message.born_host,
            message.stored_ms.map_or_else(String::new, |ms| date_of(UnixMillis(ms))),
            message.tag.as_deref().unwrap_or(""),
            message.keys.join(" "),
            message.properties.iter().map(|(k, v)| format!("{k}={v}")).collect::<Vec<_>>().join(" "),
            message.deliver_at_ms.map_or_else(String::new, |ms| format!("delivery time: {}\n", date_of(UnixMillis(ms)))),
        ));
        values.push(value);
    }
    Ok((text, Value::Array(values)))
}

pub fn of_file(Decoded { format, schema, json, problem }: Decoded) -> wire::DecodedMessage {
    wire::DecodedMessage { message: None, format: format.to_owned(), schema, json, problem }
}

/// `None` if no schema applies. A broker of an earlier release lacks the call, which must not fail the rest.
async fn decode_at_broker(admin: &Admin, message: wire::QueriedMessage) -> Option<wire::DecodedMessage> {
    let wire::QueriedMessage { topic, group, queue, offset, message_id, body, .. } = message;
    let by = offset
        .map_or(Named::MessageId(message_id), |offset| Named::Place(wire::Place { group, queue, offset }));
    match admin.show_decoded_message(wire::ShowDecodedMessageRequest { topic, by: Some(by) }).await {
        Ok(decoded) => Some(decoded)
            .filter(|of| !of.schema.is_empty() && of.message.as_ref().is_some_and(|of| of.body == body)),
        Err(error) => {
            if body.starts_with(&[0]) || std::str::from_utf8(&body).is_err() {
                output::note(format_args!("warning: the body is not decoded: {error}"));
            }
            None
        }
    }
}

pub fn as_json(message: &wire::QueriedMessage) -> Value {
    json!({
        "message_id": message.message_id, "group": message.group, "queue": message.queue,
        "offset": message.offset, "stored_ms": message.stored_ms, "born_ms": message.born_ms,
        "born_host": message.born_host, "tag": message.tag, "keys": message.keys,
        "properties": message.properties, "body_bytes": message.body_bytes,
        "deliver_at_ms": message.deliver_at_ms,
    })
}
