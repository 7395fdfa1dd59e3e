//! The messages that consumer groups gave up, and their redrive.

use std::collections::BTreeMap;
use std::time::Duration;

use ledgermq_admin::{ListedMessage, RowOwner};
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::{self as wire, ConsumerGroupOrder, DeadLetter};
use maud::{Markup, html};
use tokio::time::Instant;

use super::REFRESH_MS;
use crate::calls::{cursor_text, parse_cursor};
use crate::forms::{action, search};
use crate::layout::Section;
use crate::page::{Failure, Page, ROWS, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Actions, Number, SelectAll, Text};
use crate::widgets::{
    Tone, empty, failed, group_link, group_pager, incomplete, message_link, no_match, open_by_name, pager,
    pill, table, topic_link,
};
use crate::{format, icons, previews};

/// "Redrive all" responds after this long, before a proxy gives up, and the user continues it.
const REDRIVE_TIME_MAX: Duration = Duration::from_secs(20);

pub async fn list(page: &Page) -> Result<Reply> {
    match page.params.optional("group") {
        Some(group) => of_group(page, &group).await,
        None => groups(page).await,
    }
}

fn none(page: &Page) -> Markup {
    let text = page.t(
        "A message becomes a dead letter when its last delivery attempt fails, or when a consumer gives it up.",
        "消息达到最大投递次数仍失败，或被消费者主动放弃后，会进入死信队列。",
    );
    empty(page, icons::CHECK, page.t("No dead letters", "没有死信消息"), text, None)
}

async fn groups(page: &Page) -> Result<Reply> {
    let (t, view) = (page.terms, View::new(Section::DeadLetters));
    if !page.may(Intent::ListGroups) {
        return view.show(open_by_name(page, "dead-letters", "group", t.consumer_group));
    }
    let request = wire::ListConsumerGroupStatsRequest {
        search: page.params.get("search").trim().to_owned(),
        order: ConsumerGroupOrder::DeadLetters.into(),
        after: page.params.owned("after"),
        max: ROWS,
        ..Default::default()
    };
    let list = page.admin.list_consumer_group_stats(request).await?;
    let rows = html! {
        @for group in &list.consumer_groups {
            @let target = url("dead-letters", &[("group", &group.name)]);
            tr {
                td { a.clip href=(target) { (group.name) } }
                td.n { (format::count(group.dead_letters)) }
                td.n { (format::count(group.members)) }
                td.n { a.button href=(target) { (page.t("Inspect", "查看")) } }
            }
        }
    };
    let subtitle = page
        .t("Consumer groups with dead letters that are not redriven.", "存在尚未重投的死信消息的消费者组。");
    view.subtitle(subtitle).live(REFRESH_MS).show(html! {
        section.card {
            header { (search(page, "search", page.t("Search consumer groups", "搜索消费者组"), &[])) }
            (incomplete(page, &list.unavailable))
            @if !list.consumer_groups.is_empty() {
                (table(page, &[Text(t.consumer_group), Number(t.dead_letters), Number(t.consumers), Actions], rows))
            } @else if !page.params.get("search").is_empty() { (no_match(page)) }
            @else if list.unavailable.is_empty() { (none(page)) }
            (pager(page, "after", &list.next, ""))
        }
    })
}

async fn read(
    page: &Page,
    group: &str,
    from: wire::Cursor,
    max: u32,
) -> ledgermq_admin::Result<(Vec<DeadLetter>, Option<wire::Cursor>)> {
    let request = wire::ListDeadLettersRequest {
        consumer_group: group.to_owned(),
        from: Some(from),
        max,
        with_body: false,
    };
    page.admin.list_dead_letters(request).await.map(|list| (list.letters, list.next))
}

/// Not refreshed, because a selection must keep its rows.
async fn of_group(page: &Page, group: &str) -> Result<Reply> {
    page.require(Intent::BrowseGroup(group))?;
    let (t, from) = (page.terms, parse_cursor(page.params.get("from")));
    let found = page
        .admin
        .gather(from, |letter: &DeadLetter| &letter.group, |from| read(page, group, from, ROWS))
        .await;
    let may_redrive = page.may(Intent::UpdateGroup(group)) && !found.rows.is_empty();
    let owner = RowOwner::ConsumerGroup(group);
    let listed = Vec::from_iter(
        found
            .rows
            .iter()
            .map(|letter| Some(ListedMessage { broker_group: &letter.group, owner, offset: letter.offset })),
    );
    let lines = previews::lines(page, &listed).await;
    let rows = html! {
        @for (letter, line) in found.rows.iter().zip(lines) {
            tr {
                @if may_redrive {
                    td { @if !letter.redriven {
                        input type="checkbox" form="selection" name="letter" value={ (letter.group) ":" (letter.offset) } aria-label=(letter.message_id);
                    } }
                }
                td { (message_link(&letter.topic, &letter.message_id, &format!("{}:{}:{}", letter.group, letter.queue, letter.queue_offset), group)) (line) }
                td { (topic_link(&letter.topic)) }
                td {
                    @match letter.reason.as_str() {
                        "attempts-exhausted" => { (page.t("Attempts exhausted", "重试次数耗尽")) }
                        "forwarded" => { (page.t("Given up by a consumer", "消费者主动放弃")) }
                        other => { (other) }
                    }
                }
                td.n { (letter.attempts) }
                td { (format::time(letter.at_ms)) }
                td { @if letter.redriven { (pill(Tone::Good, page.t("Redriven", "已重投"))) } @else { (pill(Tone::Bad, page.t("Dead", "死信"))) } }
            }
        }
    };
    let columns = [
        SelectAll,
        Text(page.t("Message", "消息")),
        Text(t.topic),
        Text(page.t("Reason", "原因")),
        Number(page.t("Attempts", "投递次数")),
        Text(page.t("Time", "时间")),
        Text(t.status),
    ];
    let effect = html! { p { (tr!(page, "Only {group} receives them again, each at most once. Other groups are not affected.", "消息只会重新投递给 {group}，每条最多重投一次，不影响其他消费者组。")) } };
    let actions = html! {
        @if may_redrive {
            (action(page, "redrive", page.t("Redrive selected", "重投所选")).id("selection").with("group", group).with("from", page.params.get("from"))
                .dialog(page.t("Redrive the selected dead letters", "重新投递所选的死信消息"), effect.clone()))
            (action(page, "redrive-all", page.t("Redrive all", "全部重投")).primary(icons::SEND).with("group", group).with("resume", page.params.get("resume"))
                .dialog(page.t("Redrive all dead letters, on all pages", "重新投递全部死信消息（含所有分页）"), effect))
        }
    };
    let subtitle = html! { (page.t("The oldest first. Consumer group: ", "按时间先后排列。消费者组：")) (group_link(group)) };
    View::new(Section::DeadLetters).title(group).subtitle(subtitle).actions(actions).show(html! {
        section.card {
            @for error in &found.errors { (failed(page, error)) }
            @if !found.rows.is_empty() { (table(page, &columns[usize::from(!may_redrive)..], rows)) }
            @else if found.errors.is_empty() { (none(page)) }
            (group_pager(page, &found.more))
        }
    })
}

/// Adds to `count` as it goes, so that a failure can say how far it got.
async fn redrive_letters(
    page: &Page,
    group: &str,
    letters: Vec<wire::Cursor>,
    count: &mut u64,
) -> Result<()> {
    let mut by_broker_group: BTreeMap<String, Vec<u64>> = BTreeMap::new();
    for letter in letters {
        by_broker_group.entry(letter.group).or_default().push(letter.offset);
    }
    for (broker_group, offsets) in by_broker_group {
        let request = wire::RedriveDeadLettersRequest {
            consumer_group: group.to_owned(),
            group: broker_group,
            offsets,
        };
        let response = page.admin.redrive_dead_letters(request).await;
        *count += u64::from(response.map_err(|error| after_progress(page, error, *count))?.redriven);
    }
    Ok(())
}

fn after_progress(page: &Page, error: ledgermq_admin::Error, count: u64) -> Failure {
    let mut failure = Failure::from(error);
    if count > 0 {
        failure.detail += &tr!(page, " (redriven before this error: {count})", "（出错前已重投 {count} 条）");
    }
    failure
}

pub async fn redrive(page: &Page) -> Result<Reply> {
    let group = page.params.required("group")?;
    let letters: Option<Vec<_>> = page.params.all("letter").into_iter().map(parse_cursor).collect();
    let letters =
        letters.ok_or_else(|| Failure::invalid("letter: must be of the form BROKER_GROUP:OFFSET"))?;
    if letters.is_empty() {
        return Err(Failure::invalid(page.t("Select at least one dead letter.", "请至少选择一条死信消息。")));
    }
    let mut count = 0;
    redrive_letters(page, &group, letters, &mut count).await?;
    Reply::done(
        "redriven",
        "dead-letters",
        &[("group", &group), ("from", page.params.get("from")), ("n", &count.to_string())],
    )
}

/// Letters that arrive meanwhile are left alone: they may be the redriven messages, failing again.
pub async fn redrive_all(page: &Page) -> Result<Reply> {
    let (group, deadline) = (page.params.required("group")?, Instant::now() + REDRIVE_TIME_MAX);
    let (mut next, mut count) = (Some(parse_cursor(page.params.get("resume")).unwrap_or_default()), 0);
    while let Some(from) = next.take_if(|_| Instant::now() < deadline) {
        let (letters, more) =
            read(page, &group, from, 0).await.map_err(|error| after_progress(page, error, count))?;
        let due = letters.into_iter().filter(|letter| !letter.redriven && letter.at_ms <= page.now_ms);
        let due = due.map(|letter| wire::Cursor { group: letter.group, offset: letter.offset }).collect();
        redrive_letters(page, &group, due, &mut count).await?;
        next = more;
    }
    let (done, resume) =
        next.map_or(("redriven", String::new()), |next| ("partly-redriven", cursor_text(&next)));
    Reply::done(done, "dead-letters", &[("group", &group), ("resume", &resume), ("n", &count.to_string())])
}
