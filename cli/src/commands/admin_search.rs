//! `ledgermq admin message search`: searches bodies page by page, until the end, a bound or Ctrl-C.

use std::pin::pin;

use anyhow::Context as _;
use clap::{Args, value_parser};
use indicatif::{ProgressBar, ProgressStyle};
use ledgermq_client::Admin;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use super::admin_messages::as_json;
use super::time_args::moment;
use crate::output;
use crate::table::table;

const BODY_SHOWN_CHARS: usize = 80;

#[derive(Debug, Args)]
pub struct SearchArgs {
    topic: String,
    /// Text that the body contains once it is decoded, with the same case. With --field, the whole value of that
    /// field; 250 also matches 250.00.
    #[arg(required_unless_present = "field")]
    text: Option<String>,
    /// Field of a JSON, Avro or Protobuf body, such as customer.id or items.0.sku. Without a text, any value matches.
    #[arg(long)]
    field: Option<String>,
    /// Earliest store time, inclusive: 2026-12-18T10:00 in UTC, 2h for two hours ago, or Unix time.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    from: Option<UnixMillis>,
    /// Latest store time, exclusive. Default: now.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    to: Option<UnixMillis>,
    /// Stop after this many matches.
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..))]
    max: u32,
    /// Stop after searching this many messages.
    #[arg(long, value_name = "N", default_value_t = 10_000_000, value_parser = value_parser!(u64).range(1..))]
    max_searched: u64,
    /// Continue a search that has stopped, with its time range. Its messages count towards --max-searched.
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
}

pub async fn run(admin: &Admin, arguments: SearchArgs) -> anyhow::Result<(String, Value)> {
    let SearchArgs { topic, text, field, from, to, max, max_searched, after } = arguments;
    let request = wire::SearchMessagesRequest {
        topic,
        text: text.unwrap_or_default(),
        field: field.unwrap_or_default(),
        from_ms: from.map_or(0, UnixMillis::get),
        to_ms: to.map_or(0, UnixMillis::get),
        ..Default::default()
    };
    // It is drawn only at a terminal.
    let style =
        ProgressStyle::with_template("{bar:30} {human_pos} of {human_len} messages, {msg}; Ctrl-C stops")?;
    let bar = ProgressBar::no_length().with_style(style.progress_chars("=> "));
    let mut sum = wire::MessageSearchPage { next: after.unwrap_or_default(), ..Default::default() };
    let (mut interrupt, mut has_page) = (pin!(tokio::signal::ctrl_c()), false);
    let mut excerpts = Vec::new();
    let stop = loop {
        let request = wire::SearchMessagesRequest {
            after: sum.next.clone(),
            max: max - sum.messages.len() as u32,
            max_searched: (max_searched - sum.searched).try_into().unwrap_or(u32::MAX),
            ..request.clone()
        };
        let found = tokio::select! {
            found = admin.search_bodies(request) => found.inspect_err(|_| bar.finish_and_clear())?,
            _ = &mut interrupt => break "it was interrupted",
        };
        let page = found.page.context("the response has no page")?;
        (sum.next, sum.searched, sum.total, sum.unread) = (page.next, page.searched, page.total, page.unread);
        sum.messages.extend(page.messages);
        excerpts.extend(found.excerpts.into_iter().map(Some));
        // An older release returns none.
        excerpts.resize(sum.messages.len(), None);
        has_page = true;
        if sum.unread_reason.is_empty() {
            sum.unread_reason = page.unread_reason;
        }
        bar.set_length(sum.total);
        bar.set_position(sum.searched);
        bar.set_message(format!("{} matches", sum.messages.len()));
        if sum.next.is_empty() {
            break "";
        } else if sum.messages.len() >= max as usize {
            break "it reached --max";
        } else if sum.searched >= max_searched {
            break "it reached --max-searched";
        }
    };
    bar.finish_and_clear();
    anyhow::ensure!(has_page, "the search was interrupted before its first result");
    output::note(format_args!(
        "searched {} of {} messages; {} match",
        sum.searched.saturating_sub(sum.unread),
        sum.total,
        sum.messages.len()
    ));
    if sum.unread > 0 {
        output::note(format_args!(
            "warning: {} messages could not be searched. {}",
            sum.unread, sum.unread_reason
        ));
    }
    if !stop.is_empty() {
        output::note(format_args!(
            "the search is incomplete, because {stop}; continue with --after {}",
            sum.next
        ));
    }
    Ok(shown(&sum, &excerpts))
}

/// The table is in the order of the store times. The JSON is in that of the search, which goes queue by queue.
fn shown(sum: &wire::MessageSearchPage, excerpts: &[Option<wire::Excerpt>]) -> (String, Value) {
    let (mut lines, mut rows) = (Vec::new(), Vec::new());
    for (message, excerpt) in sum.messages.iter().zip(excerpts) {
        let (mut row, start) = (as_json(message), String::from_utf8_lossy(&message.body));
        row["body_start"] = start.as_ref().into();
        let body = match excerpt {
            Some(wire::Excerpt { before, matched, after }) => {
                row["excerpt"] = json!({ "before": before, "matched": matched, "after": after });
                format!("{before}{matched}{after}")
            }
            None => start.chars().take(BODY_SHOWN_CHARS).collect(),
        };
        rows.push(row);
        lines.push((message, body.replace(char::is_control, " ")));
    }
    lines.sort_by_key(|(message, _)| message.stored_ms);
    let mut table = table(&["message id", "position", "stored", "body"]);
    for (message, body) in lines {
        let position = format!("{}:{}:{}", message.group, message.queue, message.offset());
        table.add_row([message.message_id.clone(), position, date_of(UnixMillis(message.stored_ms())), body]);
    }
    let value = json!({
        "messages": rows, "searched": sum.searched, "total": sum.total, "unread": sum.unread,
        "unread_reason": sum.unread_reason, "next": sum.next,
    });
    (table.to_string(), value)
}
