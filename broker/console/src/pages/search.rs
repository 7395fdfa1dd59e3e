//! Searching in the bodies of a topic. A request is one step, with a link to the next one, which the script follows.

use std::cmp::Reverse;

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use maud::{Markup, html};

use super::messages::{message_table, topic_names};
use crate::forms::{hidden, input};
use crate::layout::{Section, failure_title, problem};
use crate::page::{Failure, Page, ROWS, Reply, Result, View};
use crate::widgets::{Tone, bar, empty, notice};
use crate::{format, icons, previews};

/// A search pauses after this many messages, unless the user gives another bound.
const SEARCHED_DEFAULT: u64 = 1_000_000;
/// It also pauses when the page has this many rows.
const FOUND_MAX: u64 = 200;

pub async fn show(page: &Page) -> Result<Reply> {
    let (t, params) = (page.terms, &page.params);
    let has_query = ["text", "field"].iter().any(|name| !params.get(name).is_empty());
    let names = if params.get("after").is_empty() { topic_names(page).await } else { Vec::new() };
    if let Some(topic) = params.optional("topic") {
        page.require(Intent::BrowseTopic(topic.trim()))?;
    }
    let results = if has_query { results(page).await } else { Ok(introduction(page)) };
    let results = results
        .unwrap_or_else(|failure| problem(Tone::Bad, failure_title(page, failure.status), &failure.detail));
    let subtitle = page.t("Looking at messages does not consume them.", "查询不会消费消息。");
    View::new(Section::Messages).title(t.search).subtitle(subtitle).show(html! {
        form.card.inset.stack role="search" action="search" {
            div.fields {
                (input(t.topic, "topic").current(page).required().suggest(names.iter().map(String::as_str)))
                (input(page.t("Text", "文本"), "text").current(page))
                (input(page.t("JSON field (optional)", "JSON 字段（可选）"), "field").current(page).example("customer.id"))
            }
            div.fields {
                (input(page.t("Stored since", "起始时间"), "from").current(page).example("30m"))
                (input(page.t("Stored before", "截止时间"), "to").current(page).example("2026-12-18 10:00"))
                (input(page.t("Pause after messages", "最多搜索条数"), "bound").number().current(page).example("1000000"))
            }
            (hidden("from_utc_offset_min", "")) (hidden("to_utc_offset_min", ""))
            div.buttons { button.primary { (icons::SEARCH) (page.t("Search", "查询")) } }
        }
        (results)
    })
}

fn introduction(page: &Page) -> Markup {
    let text = page.t(
        "A body matches if its page shows the text, with the same case. With a field such as `items.0.sku`, the text must be its whole value.",
        "解码后的消息体包含该文本即为匹配，区分大小写。指定字段（如 `items.0.sku`）时，文本须与字段值完全一致。",
    );
    html! { section.card { (empty(page, icons::SEARCH, page.t("Enter a text or a field", "请输入文本或字段"), text, None)) } }
}

/// The link to a step has the cursor `after`, the rows `found` on the user's page, the messages that were `searched`,
/// and the count `until` which the search runs.
async fn results(page: &Page) -> Result<Markup> {
    let params = &page.params;
    let number = |name| params.number::<u64>(name);
    let bound = number("bound")?.filter(|bound| *bound > 0).unwrap_or(SEARCHED_DEFAULT);
    let (until, found) = (number("until")?.unwrap_or(bound), number("found")?.unwrap_or(0));
    let left = until.saturating_sub(number("searched")?.unwrap_or(0));
    let request = wire::SearchMessagesRequest {
        topic: params.required("topic")?.trim().to_owned(),
        text: params.owned("text"),
        field: params.get("field").trim().to_owned(),
        from_ms: params.time_ms("from", page.now_ms)?.unwrap_or(0),
        to_ms: params.time_ms("to", page.now_ms)?.unwrap_or(0),
        after: params.owned("after"),
        max: ROWS,
        max_searched: left.try_into().unwrap_or(u32::MAX),
    };
    let (step, excerpts, progress) = match page.admin.search_bodies(request).await.map_err(Failure::from) {
        Ok(wire::BodySearchPage { page: step, excerpts }) => {
            let step = step.unwrap_or_default();
            let progress =
                progress(page, &step, found.saturating_add(step.messages.len() as u64), until, bound);
            (step, excerpts, progress)
        }
        Err(failure) if params.get("after").is_empty() => return Err(failure),
        Err(failure) => (
            wire::MessageSearchPage::default(),
            Vec::new(),
            html! {
                (problem(Tone::Bad, failure_title(page, failure.status), &failure.detail))
                div.buttons { (continuation(page, &page.url_with(&[]))) }
            },
        ),
    };
    // The script merges the rows of later steps into this order.
    let mut rows =
        Vec::from_iter(step.messages.into_iter().zip(excerpts.iter().map(previews::excerpt)).rev());
    rows.sort_by_key(|(message, _)| Reverse(message.stored_ms));
    let (messages, excerpts): (Vec<_>, Vec<_>) = rows.into_iter().unzip();
    Ok(html! {
        section.card data-search {
            div.inset.stack data-progress { (progress) }
            div data-reasons { @if !step.unread_reason.is_empty() { p.muted.mono data-reason { (step.unread_reason) } } }
            div data-rows hidden[messages.is_empty()] { (message_table(page, &messages, Some(&excerpts))) }
        }
    })
}

fn progress(page: &Page, step: &wire::MessageSearchPage, found: u64, until: u64, bound: u64) -> Markup {
    let (is_done, total) = (step.next.is_empty(), step.total.max(step.searched));
    let link = |until: u64, found: u64| {
        let [searched, until, found] = [step.searched, until, found].map(|number| number.to_string());
        page.url_with(&[("after", &step.next), ("searched", &searched), ("until", &until), ("found", &found)])
    };
    let is_paused = !is_done && (step.searched >= until || found >= FOUND_MAX);
    let [searched, of, matches, unread] =
        [step.searched.saturating_sub(step.unread), total, found, step.unread].map(format::count);
    html! {
        p role="status" {
            @if is_done { strong { (page.t("Finished. ", "搜索完成。")) } }
            @else if is_paused { strong { (page.t("Paused at the limit. ", "已达上限，搜索暂停。")) } }
            (tr!(page, "Searched {searched} of {of} messages. Matches: {matches}.", "已搜索 {searched} / {of} 条消息，匹配 {matches} 条。"))
        }
        (bar(Tone::Info, if is_done { 1.0 } else { step.searched as f64 / total.max(1) as f64 }))
        @if !is_done && found > 0 {
            p.muted { (page.t("Queues are searched one after another, so the rest may have newer matches.", "搜索按队列依次进行，剩余部分可能还有更新的匹配消息。")) }
        }
        div.buttons hidden[is_done] {
            @if is_paused {
                a.button rel="next" href=(link(step.searched.saturating_add(bound), 0)) { (page.t("Search the rest", "搜索剩余部分")) }
            } @else if !is_done { (continuation(page, &link(until, found))) }
        }
        @if step.unread > 0 {
            (notice(Tone::Warn, tr!(page, "Messages that could not be searched: {unread}.", "有 {unread} 条消息无法搜索。")))
        }
    }
}

fn continuation(page: &Page, target: &str) -> Markup {
    html! {
        button type="button" data-stop hidden { (page.t("Stop", "停止")) }
        a.button data-step rel="next" href=(target) { (page.t("Continue", "继续")) }
    }
}
