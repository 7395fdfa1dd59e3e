//! The list of consumer groups, and the cells that show a lag.

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::{self as wire, ConsumerGroupOrder, Lag};
use maud::{Markup, html};

use super::REFRESH_MS;
use crate::forms::search;
use crate::layout::Section;
use crate::page::{Page, ROWS, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Number, Sorted, Text};
use crate::widgets::{
    Tone, bar, empty, group_link, incomplete, no_match, open_by_name, pager, pill, table, total,
};
use crate::{format, icons};

/// A lag is highlighted when its oldest message has waited this long.
const LAG_NOTABLE_MS: u64 = 60_000;

pub async fn list(page: &Page) -> Result<Reply> {
    let (view, params) = (View::new(Section::Groups), &page.params);
    if !page.may(Intent::ListGroups) {
        return view.show(open_by_name(page, "group", "name", page.terms.consumer_group));
    }
    let order = if params.get("order") == "lag" { ConsumerGroupOrder::Lag } else { ConsumerGroupOrder::Name };
    let request = wire::ListConsumerGroupStatsRequest {
        search: params.get("search").trim().to_owned(),
        order: order.into(),
        after: params.owned("after"),
        max: ROWS,
        ..Default::default()
    };
    let list = page.admin.list_consumer_group_stats(request).await?;
    let subtitle = page.t(
        "Lag counts the messages that a group has not consumed; in time, it is the age of the oldest.",
        "堆积量是消费者组尚未消费的消息数，堆积时长是其中最早一条消息已等待的时间。",
    );
    view.subtitle(subtitle).live(REFRESH_MS).show(html! {
        section.card {
            header { (search(page, "search", page.t("Search consumer groups", "搜索消费者组"), &["order"])) }
            (incomplete(page, &list.unavailable))
            @if !list.consumer_groups.is_empty() { (stats_table(page, &list.consumer_groups, true)) }
            @else if !params.get("search").is_empty() { (no_match(page)) }
            @else if list.unavailable.is_empty() { (none_yet(page, "orders")) }
            (pager(page, "after", &list.next, &total(page, list.total, list.total_is_estimate)))
        }
    })
}

pub fn none_yet(page: &Page, topic: &str) -> Markup {
    let text = page.t(
        "A group appears when its first consumer receives.",
        "第一个消费者开始接收消息后，消费者组就会出现。",
    );
    let command = format!("ledgermq receive --topic {} --group billing", format::shell_word(topic));
    empty(page, icons::GROUPS, page.t("No consumer groups yet", "还没有消费者组"), text, Some(&command))
}

pub fn stats_table(page: &Page, groups: &[wire::ConsumerGroupStats], is_sortable: bool) -> Markup {
    let (t, greatest) = (page.terms, greatest(groups.iter().map(|group| group.lag)));
    let rows = html! {
        @for group in groups {
            tr {
                td { (group_link(&group.name)) }
                td { (state(page, group)) }
                td.n { (format::count(group.members)) }
                td.n { (format::decimal(group.rates.unwrap_or_default().messages_out)) }
                td.n { (format::count(group.lag.unwrap_or_default().in_flight)) }
                (lag_cells(page, group.lag, greatest))
                td.n { (dead_letters_link(group)) }
            }
        }
    };
    let columns = [
        if is_sortable { Sorted(t.consumer_group, "") } else { Text(t.consumer_group) },
        Text(t.status),
        Number(t.consumers),
        Number(t.rate_out),
        Number(t.in_flight),
        if is_sortable { Sorted(t.lag, "lag") } else { Number(t.lag) },
        Number(t.lag_age),
        Number(t.dead_letters),
    ];
    table(page, &columns, rows)
}

pub fn state(page: &Page, group: &wire::ConsumerGroupStats) -> Markup {
    let is_behind = group.lag.is_some_and(|lag| lag.age_ms >= LAG_NOTABLE_MS);
    let is_consuming = group.members > 0 || group.rates.is_some_and(|rates| rates.messages_out > 0.0);
    match (is_consuming, is_behind) {
        (true, false) => pill(Tone::Good, page.t("Active", "消费中")),
        (true, true) => pill(Tone::Warn, page.t("Lagging", "有堆积")),
        (false, true) => pill(Tone::Warn, page.t("No consumers", "无消费者")),
        (false, false) => pill(Tone::Plain, page.t("Idle", "空闲")),
    }
}

pub fn dead_letters_link(group: &wire::ConsumerGroupStats) -> Markup {
    html! {
        @if group.dead_letters == 0 { "0" } @else {
            a.toned.bad href=(url("dead-letters", &[("group", &group.name)])) { (format::count(group.dead_letters)) }
        }
    }
}

pub fn lag_messages(lag: Option<Lag>) -> u64 {
    lag.map_or(0, |lag| lag.ready + lag.in_flight)
}

pub fn greatest(lags: impl Iterator<Item = Option<Lag>>) -> u64 {
    lags.map(lag_messages).max().unwrap_or(0)
}

/// The lag in messages, with a bar relative to the greatest of the table, and in time.
pub fn lag_cells(page: &Page, lag: Option<Lag>, greatest: u64) -> Markup {
    let (messages, age_ms) = (lag_messages(lag), lag.unwrap_or_default().age_ms);
    let tone = if age_ms >= LAG_NOTABLE_MS { Tone::Warn } else { Tone::Info };
    html! {
        td.n { (format::count(messages)) (bar(tone, messages as f64 / greatest.max(1) as f64)) }
        td.n { (format::duration(page.language, age_ms)) }
    }
}
