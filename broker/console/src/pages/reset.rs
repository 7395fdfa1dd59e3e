//! Resetting the offsets of a consumer group, after a preview.
//!
//! The confirmation carries the time that was previewed, not the text that the user typed, and a reset id, so a
//! repeated request moves nothing.

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::reset_offsets_request::To;
use maud::{Markup, html};

use super::groups::lag_messages;
use crate::format::{self, NONE};
use crate::forms::{action, hidden, input, select};
use crate::layout::{Section, failure_title, problem};
use crate::page::{Failure, Page, Reply, Result, View};
use crate::widgets::{Tone, card, group_link, notice, tile, topic_link};

pub async fn preview(page: &Page) -> Result<Reply> {
    let (group, topic) = (page.params.required("group")?, page.params.required("topic")?);
    page.require(Intent::UpdateGroup(&group))?;
    let effect = match page.params.get("to") {
        "" => html! {},
        _ => effect(page).await.unwrap_or_else(|failure| {
            problem(Tone::Bad, failure_title(page, failure.status), &failure.detail)
        }),
    };
    let targets = [
        ("time", page.t("A point in time", "指定时间点")),
        ("beginning", page.t("The oldest message", "最早位点")),
        ("end", page.t("The end: skip all messages", "最新位点（跳过全部堆积）")),
    ];
    let subtitle = html! { (group_link(&group)) " · " (topic_link(&topic)) };
    View::new(Section::Groups).title(page.t("Reset offsets", "重置消费位点")).subtitle(subtitle).show(html! {
        form.card.inset.stack.narrow action="reset" {
            (hidden("group", &group)) (hidden("topic", &topic)) (hidden("utc_offset_min", ""))
            div.fields {
                (select(page.t("Reset to", "重置到"), "to", page.params.get("to"), &targets))
                (input(page.t("Time", "时间"), "time").current(page).example("30m")
                    .hint(page.t("An age such as 30m, or 2026-12-18 10:00.", "多久之前（如 30m），或 2026-12-18 10:00。")))
            }
            div.buttons { button.primary[page.params.get("to").is_empty()] { (page.t("Preview", "预览")) } }
        }
        div.narrow { (effect) }
    })
}

fn request(page: &Page, time_ms: Option<u64>) -> Result<wire::ResetOffsetsRequest> {
    let to = match (page.params.get("to"), time_ms) {
        ("beginning", _) => To::Beginning(true),
        ("end", _) => To::End(true),
        ("time", Some(at_ms)) => To::StoredAtMs(at_ms),
        ("time", None) => return Err(Failure::invalid(page.t("Enter a time.", "请输入时间。"))),
        _ => return Err(Failure::invalid("to: must be beginning, end or time")),
    };
    let (consumer_group, topic) = (page.params.required("group")?, page.params.required("topic")?);
    Ok(wire::ResetOffsetsRequest { consumer_group, topic, to: Some(to), reset_id: 0 })
}

async fn effect(page: &Page) -> Result<Markup> {
    let time_ms =
        if page.params.get("to") == "time" { page.params.time_ms("time", page.now_ms)? } else { None };
    let request = request(page, time_ms)?;
    let (consumer_group, topic) = (request.consumer_group.clone(), request.topic.clone());
    let confirm = action(page, "reset", page.t("Reset offsets", "重置消费位点"))
        .with("group", &consumer_group)
        .with("topic", &topic)
        .with("to", page.params.get("to"))
        .with("time_ms", time_ms.unwrap_or(0))
        .with("reset_id", rand::random_range(1..=u64::MAX))
        .dangerous();
    let (preview, now) = tokio::join!(
        page.admin.preview_reset(request),
        page.admin.show_consumer_lag(wire::ShowConsumerLagRequest { consumer_group, topic }),
    );
    let preview = preview?;
    // The lag needs a permission of its own, and a partial sum would understate the skipped messages.
    let now = now.ok().filter(|lag| lag.unavailable.is_empty());
    let now = now.map(|lag| lag.topics.iter().map(|topic| lag_messages(topic.lag)).sum::<u64>());
    let skipped = now.map_or(0, |now| now.saturating_sub(preview.ready));
    let content = html! {
        dl.tiles {
            (tile(page.t("Lag now", "当前堆积量"), now.map_or(NONE.to_owned(), format::count), ""))
            (tile(page.t("Lag afterwards", "重置后堆积量"), format::count(preview.ready), ""))
            (tile(page.t("Delivered again", "将重复投递"), format::count(preview.again), ""))
        }
        dl.facts {
            dt { (page.terms.queues) } dd { (preview.queues) }
            @if let Some(at_ms) = time_ms { dt { (page.t("Point in time", "时间点")) } dd { (format::time(at_ms)) } }
            @if let Some(at_ms) = preview.from_ms { dt { (page.t("First message", "第一条消息")) } dd { (format::time(at_ms)) } }
        }
        @if skipped > 0 {
            (notice(Tone::Warn, tr!(page, "The group will skip unconsumed messages: {n}.", "该消费者组将跳过 {n} 条尚未消费的消息。", n = format::count(skipped))))
        }
        p.muted { (page.t("Running consumers continue at the new offsets; they need no restart.", "在线的消费者会从新位点继续消费，无需重启。")) }
    };
    Ok(card(
        page.t("What this reset will do", "重置效果预览"),
        "",
        html! { div.inset #preview { (confirm.form(content)) } },
    ))
}

pub async fn apply(page: &Page) -> Result<Reply> {
    let mut request = request(page, page.params.number("time_ms")?)?;
    request.reset_id = page.params.required_number("reset_id")?;
    let queues = page.admin.reset_offsets(request).await?.queues;
    Reply::done("reset", "group", &[("name", page.params.get("group")), ("n", &queues.to_string())])
}
