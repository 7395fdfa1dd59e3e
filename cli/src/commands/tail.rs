//! `ledgermq tail`: prints the messages of a topic as they arrive, without a consumer group.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use ledgermq_client::{Admin, AdminError};
use ledgermq_proto::admin as wire;
use ledgermq_schemas::{NO_REGISTRY, SchemaFile};
use serde_json::json;

use super::admin_messages::{as_json, of_file};
use super::connection::ConnectionArgs;
use super::time_args::moment;
use crate::output;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
pub struct TailArgs {
    /// Topic to follow.
    #[arg(required_unless_present = "named_topic")]
    topic: Option<String>,
    /// The same, as `send` and `receive` name it.
    #[arg(long = "topic", value_name = "TOPIC", conflicts_with = "topic")]
    named_topic: Option<String>,
    /// Where to start: newest (messages sent from now on), oldest, or a store time: 2026-12-18T10:00 in UTC, 2h for two
    /// hours ago.
    #[arg(long, default_value = "newest", value_parser = start, value_name = "START")]
    from: Start,
    /// Start at this offset of each queue.
    #[arg(long, conflicts_with = "from")]
    offset: Option<u64>,
    /// Follow only the queue with this number.
    #[arg(long, value_name = "N")]
    queue: Option<u32>,
    /// Follow only the queues of this broker group.
    #[arg(long, value_name = "GROUP")]
    broker_group: Option<String>,
    /// Follow only the queue that Kafka clients know as this partition.
    #[arg(long, value_name = "N", conflicts_with_all = ["queue", "broker_group"])]
    partition: Option<u32>,
    /// Print only messages with one of these tags: `red || blue`.
    #[arg(long, value_name = "TAGS")]
    filter: Option<String>,
    /// Print only messages whose properties match this SQL92 expression, for example "region = 'eu'".
    #[arg(long, conflicts_with = "filter", value_name = "EXPRESSION")]
    sql: Option<String>,
    /// Decode the bodies with FILE.avsc, FILE.proto or FILE.proto#package.Message on this machine. Default: the
    /// broker's `[schemas]`.
    #[arg(long, value_name = "FILE")]
    schema: Option<SchemaFile>,
    /// Do not decode Avro and Protobuf.
    #[arg(long, conflicts_with = "schema")]
    raw: bool,
    /// Stop after this many messages.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Stop at the present end of the topic.
    #[arg(long)]
    no_follow: bool,
    /// Print one JSON object per message.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// A store time, or `None` for the end.
#[derive(Debug, Clone, Copy)]
struct Start(Option<u64>);

fn start(text: &str) -> Result<Start, String> {
    match text {
        "newest" | "end" => Ok(Start(None)),
        "oldest" | "beginning" => Ok(Start(Some(0))),
        _ => moment(text)
            .map(|at| Start(Some(at.get())))
            .map_err(|error| format!("{error}; also accepted: newest, oldest")),
    }
}

/// As for a consumer, `a,b` means both tags, and also the tag that is written so.
fn tags(filter: &str) -> Vec<String> {
    let listed = filter.split('|').flat_map(|part| std::iter::once(part).chain(part.split([',', ';'])));
    let tags: Vec<String> = listed.map(str::trim).filter(|tag| !tag.is_empty()).map(str::to_owned).collect();
    if tags.iter().any(|tag| tag == "*") { Vec::new() } else { tags }
}

pub async fn run(arguments: TailArgs) -> anyhow::Result<ExitCode> {
    let mut request = wire::TailMessagesRequest {
        topic: arguments.topic.clone().or_else(|| arguments.named_topic.clone()).unwrap_or_default(),
        from_ms: arguments.from.0,
        offset: arguments.offset,
        group: arguments.broker_group.clone().unwrap_or_default(),
        queue: arguments.queue,
        partition: arguments.partition,
        tags: tags(arguments.filter.as_deref().unwrap_or_default()),
        sql: arguments.sql.clone().unwrap_or_default(),
        decode: !arguments.raw && arguments.schema.is_none(),
        stop_at_end: arguments.no_follow,
        after: Vec::new(),
    };
    let is_condition = |tag: &String| tag.contains(['=', '<', '>']) && tag.contains(' ');
    anyhow::ensure!(
        !request.tags.iter().any(is_condition),
        "--filter takes tags; give an expression to --sql"
    );
    let admin = arguments.connection.connect().await?.admin();
    let (mut left, mut last_problem) = (arguments.count.unwrap_or(u64::MAX), String::new());
    loop {
        let page = next_page(&admin, &request, !arguments.no_follow).await?;
        if request.after.is_empty() && !arguments.no_follow {
            output::note(format_args!("following {}; Ctrl-C stops", request.topic));
        }
        if page.deleted > 0 {
            output::note(format_args!(
                "warning: {} offsets were deleted before they could be read",
                page.deleted
            ));
        }
        for message in page.messages {
            left -= 1;
            if !print(message, &arguments, &mut last_problem).await? || left == 0 {
                return Ok(ExitCode::SUCCESS);
            }
        }
        request.after = page.next;
        match (page.has_more, arguments.no_follow) {
            (true, _) => {}
            (false, true) => return Ok(ExitCode::SUCCESS),
            (false, false) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Once it follows a topic, the command outlasts an outage, and says so.
async fn next_page(
    admin: &Admin,
    request: &wire::TailMessagesRequest,
    follows: bool,
) -> anyhow::Result<wire::TailPage> {
    let mut has_failed = false;
    loop {
        match admin.tail_messages(request.clone()).await {
            Ok(page) => {
                if has_failed {
                    output::note("the cluster responds again");
                }
                return Ok(page);
            }
            Err(error @ AdminError::NoAnswer(_)) if follows && !request.after.is_empty() => {
                if !std::mem::replace(&mut has_failed, true) {
                    output::note(format_args!("warning: {error}; retrying"));
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns whether somebody may still read the output. A problem is not repeated for each following message.
async fn print(
    mut decoded: wire::DecodedMessage,
    arguments: &TailArgs,
    last_problem: &mut String,
) -> anyhow::Result<bool> {
    let mut message = decoded.message.take().unwrap_or_default();
    ledgermq_common::body::decode(&mut message.body, message.body_encoding, &mut message.properties);
    if let Some(file) = &arguments.schema {
        decoded = of_file(file.decode(&message.body).await);
    }
    let wire::DecodedMessage { format, schema, json, problem, .. } = decoded;
    if !problem.is_empty() && problem != *last_problem {
        let outcome = if json.is_empty() { "not decoded" } else { "decoded in part" };
        output::note(format_args!("warning: message {} is {outcome}: {problem}", message.message_id));
        last_problem.clone_from(&problem);
    }
    if !arguments.json {
        return if json.is_empty() { output::bytes(&message.body) } else { output::line(in_one_line(&json)) };
    }
    let mut line = as_json(&message);
    line["message_group"] = message.message_group.clone().into();
    super::body::add(&mut line, &message.body, usize::MAX);
    if !schema.is_empty() && problem != NO_REGISTRY {
        line["decoded"] = json!({ "format": format, "schema": schema, "json": json, "problem": problem });
    }
    output::line(line)
}

/// JSON has line breaks only between its tokens. Parsing it instead would round large numbers.
fn in_one_line(json: &str) -> String {
    json.lines().map(|line| line.trim_start_matches([' ', '\t'])).collect()
}
