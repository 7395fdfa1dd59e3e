//! The log entries that affected a message, on a lane per consumer group and as a list.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::{self as wire, TraceRow, TraceState};
use maud::{Markup, html};
use prost::Message as _;

use crate::page::{Failure, Page, Result};
use crate::widgets::{Tone, card, failed, notice};
use crate::{codes, format};

/// One call reads a bounded part of the log. A page makes at most this many, and links to the rest.
const CALLS_MAX: usize = 4;
const LANES_MAX: usize = 8;

struct Event {
    tone: Tone,
    title: String,
    row: TraceRow,
}

pub async fn load(page: &Page, topic: &str, id: &str) -> Result<Markup> {
    let decode = |text: String| TraceState::decode(URL_SAFE_NO_PAD.decode(text).ok()?.as_slice()).ok();
    let from = page
        .params
        .optional("trace")
        .map(|text| decode(text).ok_or_else(|| Failure::invalid("trace: invalid cursor")));
    let mut next = from.transpose()?;
    // A cursor can name a message of any topic.
    let may_continue = page.may(Intent::InspectAllTopics);
    let (mut events, mut notes) = (Vec::new(), html! {});
    for _ in 0..CALLS_MAX {
        let request = wire::TraceMessageRequest {
            message_id: id.to_owned(),
            topic: topic.to_owned(),
            from: next.clone(),
        };
        let part = match page.admin.show_timeline(request).await {
            Ok(part) => part,
            Err(error) => {
                notes = failed(page, &error);
                break;
            }
        };
        if part.history_from.is_some() {
            notes = notice(
                Tone::Plain,
                page.t("Retention has released the oldest entries.", "更早的日志已按保留策略清理。"),
            );
        }
        events.extend(part.events.into_iter().map(|event| {
            let (tone, title) =
                codes::event(page.language, &event.code).unwrap_or((Tone::Plain, &event.description));
            Event { tone, title: title.to_owned(), row: event.row.unwrap_or_default() }
        }));
        next = part.next;
        if next.is_none() || !may_continue {
            break;
        }
    }
    let content = html! {
        (notes)
        @if !events.is_empty() { (lanes(page, &events)) (list(page, &events)) }
        @if let Some(next) = &next {
            footer {
                span { (tr!(page, "The log was read up to entry {n}.", "日志已读取到第 {n} 条。", n = format::count(next.next_index.saturating_sub(1)))) }
                @if may_continue {
                    a.button href=(page.url_with(&[("trace", &URL_SAFE_NO_PAD.encode(next.encode_to_vec()))])) { (page.t("Later events", "查看后续事件")) }
                } @else { span { (page.t("Reading on requires Get on all topics.", "继续读取需要所有主题的 Get 权限。")) } }
            }
        }
    };
    Ok(card(page.t("Timeline", "消息轨迹"), "", content))
}

fn lanes(page: &Page, events: &[Event]) -> Markup {
    let times = || events.iter().map(|event| event.row.log_time_ms);
    let (first, last) = (times().min().unwrap_or(0), times().max().unwrap_or(0));
    let x = |event: &Event| {
        format!("{:.1}%", (event.row.log_time_ms - first) as f64 * 100.0 / (last - first).max(1) as f64)
    };
    let mut names: Vec<&str> = Vec::new();
    for event in events {
        if names.len() < LANES_MAX && !names.contains(&event.row.consumer_group.as_str()) {
            names.push(&event.row.consumer_group);
        }
    }
    html! {
        div.lanes aria-hidden="true" {
            @for name in names {
                @let own = events.iter().filter(|event| event.row.consumer_group == name).collect::<Vec<_>>();
                span { @if name.is_empty() { span.muted { "Broker" } } @else { (name) } }
                svg {
                    line x1="0" x2="100%" y1="14" y2="14" {}
                    line.span x1=(x(own[0])) x2=(x(own[own.len() - 1])) y1="14" y2="14" {}
                    @for event in own { circle class=(event.tone.class()) cx=(x(event)) cy="14" r="6" { title { (event.title) } } }
                }
            }
            div.x { (format::clock(first)) span { "+" (format::duration(page.language, last - first)) } }
        }
    }
}

fn list(page: &Page, events: &[Event]) -> Markup {
    let first_ms = events.first().map_or(0, |event| event.row.log_time_ms);
    html! {
        ol.timeline {
            @for Event { tone, title, row } in events {
                li class=(tone.class()) {
                    div {
                        strong { (title) }
                        @if !row.consumer_group.is_empty() { span.chip { (row.consumer_group) } }
                        p.muted {
                            (tr!(page, "Entry {index}, term {term}", "日志 {index}，任期 {term}", index = format::count(row.log_index), term = row.term))
                            @if let Some(attempt) = row.attempt { " · " (tr!(page, "attempt {attempt}", "第 {attempt} 次投递")) }
                            @if let Some(ms) = row.until_ms { " · " (page.t("invisible until ", "不可见至 ")) (format::clock(ms)) }
                            }
                        @if !row.client.is_empty() { p.muted.mono { (row.client) } }
                    }
                    div.when {
                        (format::exact_time(row.log_time_ms))
                        @if row.log_time_ms > first_ms { p { "+" (format::duration(page.language, row.log_time_ms - first_ms)) } }
                    }
                }
            }
        }
    }
}
