//! One topic: its traffic, consumer groups, queues and settings.

use futures_util::future::OptionFuture;
use ledgermq_admin::ErrorKind;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times;
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::{self as wire, ConsumerGroupOrder};
use ledgermq_proto::rocketmq::MessageType;
use maud::{Markup, html};

use super::{REFRESH_MS, groups, topics};
use crate::calls::{cursor_text, parse_cursor};
use crate::format::{self, NONE};
use crate::forms::{action, input, select};
use crate::layout::Section;
use crate::page::{Failure, Page, ROWS, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Actions, Number, Text};
use crate::widgets::{card, chips, empty, incomplete, pager, section, slice, table, tile, total};
use crate::{chart, icons};

pub async fn show(page: &Page) -> Result<Reply> {
    let (t, name) = (page.terms, page.params.required("name")?);
    // The user of an application can follow a link here, and may only read or send messages.
    if !page.may(Intent::InspectTopic(&name)) {
        let others = [("messages", Intent::BrowseTopic(&name)), ("send", Intent::Produce(&name))];
        if let Some((path, _)) = others.into_iter().find(|(_, intent)| page.may(*intent)) {
            return Ok(Reply::Redirect(url(path, &[("topic", &name)]), None));
        }
    }
    let readers = wire::ListConsumerGroupStatsRequest {
        topic: name.clone(),
        order: ConsumerGroupOrder::Lag.into(),
        after: page.params.owned("after"),
        max: ROWS,
        ..Default::default()
    };
    let (shown, history, readers, retention, config) = tokio::join!(
        page.admin.show_topic(wire::ShowTopicRequest { name: name.clone() }),
        page.admin.show_history(wire::ShowHistoryRequest { topic: name.clone(), ..Default::default() }),
        page.admin.list_consumer_group_stats(readers),
        page.admin.show_retention(wire::ShowRetentionRequest { topic: name.clone() }),
        page.admin.show_topic_config(wire::ShowTopicConfigRequest { name: name.clone() }),
    );
    if let Err(error) = &shown
        && matches!(
            error.kind,
            ErrorKind::NotFound | ErrorKind::PermissionDenied | ErrorKind::InvalidArgument
        )
    {
        return Err(error.clone().into());
    }
    let topic = shown.as_ref().ok().and_then(|shown| shown.topic.as_ref());
    let lite = topic.filter(|topic| topic.message_type() == MessageType::Lite).map(|_| {
        let from = parse_cursor(page.params.get("lite"));
        page.admin.show_lite_topics(wire::ShowLiteTopicsRequest { topic: name.clone(), from, max: ROWS })
    });
    let lite = OptionFuture::from(lite).await;

    let queues = shown.as_ref().ok().map(|shown| &shown.queues);
    let retained =
        queues.map(|queues| queues.iter().map(|of| of.max_offset.saturating_sub(of.min_offset)).sum::<u64>());
    let may_purge = page.may(Intent::DeleteTopic(&name)) && lite.is_none();
    let rates = chart::latest(&history).and_then(|point| point.rates).unwrap_or_default();
    let subtitle = html! {
        @if let Some(topic) = topic { span.chip { (topics::type_name(page, topic.message_type())) } " " (format::list(&topic.groups)) }
    };
    View::new(Section::Topics).title(&name).subtitle(subtitle).actions(links(page, &name)).live(REFRESH_MS).show(html! {
        dl.tiles {
            (tile(page.t("Retained messages", "保留的消息数"), retained.map_or(NONE.to_owned(), format::count),
                queues.map_or(String::new(), |queues| tr!(page, "Queues: {n}", "{n} 个队列", n = queues.len()))))
            (tile(t.rate_in, format::decimal(rates.messages_in), format::byte_rate(rates.bytes_in)))
            (tile(t.rate_out, format::decimal(rates.messages_out), format::byte_rate(rates.bytes_out)))
            (tile(t.lag, chart::latest(&history).map_or(NONE.to_owned(), |point| format::count(point.lag)),
                page.t("messages, all groups", "条消息，全部消费者组")))
        }
        div.columns { (chart::messages(page, &history, true)) (chart::lag(page, &history)) }
        (card(t.consumer_groups, "", section(page, &readers, |list| html! {
            (incomplete(page, &list.unavailable))
            @if list.consumer_groups.is_empty() { (groups::none_yet(page, &name)) } @else {
                (groups::stats_table(page, &list.consumer_groups, false))
                (pager(page, "after", &list.next, &total(page, list.total, list.total_is_estimate)))
            }
        })))
        (card(page.t("Queues", "队列"), html! {
            @if may_purge { a.button.danger href=(url("purge", &[("topic", &name)])) { (page.t("Empty topic", "清空主题")) } }
        }, section(page, &shown, |shown| queue_table(page, &name, &shown.queues, may_purge))))
        @if let Some(lite) = &lite { (card(page.t("Lite topics", "轻量主题"), "", section(page, lite, |lite| lite_table(page, lite)))) }
        (card(page.t("Settings", "设置"), changes(page, &name, topic, retained), html! {
            (section(page, &retention, |retention| retention_facts(page, topic, retention)))
            (section(page, &config, |config| config_table(page, config)))
        }))
    })
}

fn links(page: &Page, name: &str) -> Markup {
    html! {
        @if page.may(Intent::BrowseTopic(name)) {
            a.button href=(url("messages", &[("topic", name)])) { (icons::SEARCH) (page.terms.messages) }
            a.button href=(url("tail", &[("topic", name)])) { (icons::PULSE) (page.terms.tail) }
        }
        @if page.may(Intent::Produce(name)) {
            a.button.primary href=(url("send", &[("topic", name)])) { (icons::SEND) (page.terms.send) }
        }
    }
}

fn changes(page: &Page, name: &str, topic: Option<&wire::Topic>, retained: Option<u64>) -> Markup {
    let n = retained.map_or(NONE.to_owned(), format::count);
    html! {
        a.button href=(url("settings", &[("name", name)])) { (page.t("All settings", "全部设置")) }
        @if page.may(Intent::UpdateTopic(name)) {
            (action(page, "add-queues", page.t("Add queues", "扩容队列")).with("name", name).dialog(
                &tr!(page, "Add queues to {name}", "为 {name} 扩容队列"),
                html! {
                    (input(page.t("Queues per broker group", "每个 Broker 组的队列数"), "queues").number().required()
                        .value(topic.map_or(0, |topic| topic.queues))
                        .hint(page.t("The number cannot be lowered again. A FIFO topic keeps its order.", "队列数不能再减少。顺序主题扩容后仍保持顺序。")))
                },
            ))
            (action(page, "set-retention", page.t("Set retention", "设置保留时长")).with("name", name).dialog(
                &tr!(page, "Set the retention of {name}", "设置 {name} 的消息保留时长"),
                html! {
                    p { (page.t("Older messages are deleted, whether or not they were consumed.", "超过保留时长的消息会被删除，无论是否已被消费。")) }
                    (input(page.t("Retention", "保留时长"), "retention").required().example("72h")
                        .hint(page.t("A duration such as 12h or 7d, forever, or default.", "填写时长（如 12h、7d）、forever（永久）或 default（默认值）。")))
                    (select(page.t("If older messages exist", "如果存在更早的消息"), "older", "", &[
                        ("", page.t("Change nothing", "不做更改")),
                        ("delete", page.t("Delete them", "删除这些消息")),
                    ]))
                },
            ))
        }
        @if page.may(Intent::DeleteTopic(name)) {
            (action(page, "delete-topic", page.terms.delete).with("name", name).dangerous().dialog(
                &tr!(page, "Delete topic {name}", "删除主题 {name}"),
                html! {
                    p { (tr!(page, "This deletes its messages ({n}) and all offsets in it, and cannot be undone.", "将删除其中的消息（{n} 条）和所有消费位点，且无法恢复。")) }
                    (input(page.t("Type the name to confirm", "请输入主题名称以确认"), "confirmation").required())
                },
            ))
        }
    }
}

fn queue_table(
    page: &Page,
    name: &str,
    queues: &[wire::show_topic_response::Queue],
    may_purge: bool,
) -> Markup {
    let (queues, footer) = slice(page, "queues", queues);
    let rows = html! {
        @for queue in queues {
            tr {
                td { (queue.group) }
                td.n { (queue.id) }
                td.n { (format::count(queue.min_offset)) }
                td.n { (format::count(queue.max_offset)) }
                td.n { (format::count(queue.max_offset.saturating_sub(queue.min_offset))) }
                @for stored in [queue.first_stored_ms, queue.last_stored_ms] {
                    td.n { @if let Some(ms) = stored { (format::time(ms)) } @else { (NONE) } }
                }
                td { @if may_purge && queue.min_offset < queue.max_offset {
                    @let target = url("purge", &[("topic", name), ("broker_group", &queue.group), ("queue", &queue.id.to_string())]);
                    div.row { a.button href=(target) { (page.t("Empty queue", "清空队列")) } }
                } }
            }
        }
    };
    let columns = [
        Text(page.terms.broker_group),
        Number(page.terms.queue),
        Number(page.t("Min offset", "最小位点")),
        Number(page.t("Max offset", "最大位点")),
        Number(page.t("Messages", "消息数")),
        Number(page.t("Oldest", "最早消息")),
        Number(page.t("Newest", "最新消息")),
        Actions,
    ];
    html! { (table(page, &columns, rows)) (footer) }
}

fn lite_table(page: &Page, list: &wire::ShowLiteTopicsResponse) -> Markup {
    let rows = html! {
        @for lite in &list.lite_topics {
            tr {
                td { span.clip title=(lite.name) { (lite.name) } }
                td { (lite.group) }
                td { (chips(lite.readers.iter().map(|reader| &reader.consumer_group))) }
                td.n { (format::count(lite.max_offset.saturating_sub(lite.min_offset))) }
                td.n { (format::time(lite.used_ms)) }
            }
        }
    };
    let columns = [
        Text(page.t("Name", "名称")),
        Text(page.terms.broker_group),
        Text(page.terms.consumer_groups),
        Number(page.t("Messages", "消息数")),
        Number(page.t("Last used", "最近使用")),
    ];
    let text = page.t(
        "The first message that names a lite topic creates it.",
        "发送第一条指定轻量主题的消息时会自动创建。",
    );
    html! {
        @if list.lite_topics.is_empty() { (empty(page, icons::TOPICS, page.t("No lite topics", "没有轻量主题"), text, None)) }
        @else { (table(page, &columns, rows)) }
        (pager(page, "lite", &list.next.as_ref().map(cursor_text).unwrap_or_default(), ""))
    }
}

fn retention_facts(page: &Page, topic: Option<&wire::Topic>, retention: &wire::RetentionResponse) -> Markup {
    let unread =
        retention.parts.iter().flat_map(|part| &part.expired_unread).map(|of| of.messages).sum::<u64>();
    html! {
        dl.facts.inset {
            @if let Some(part) = retention.parts.first() {
                dt { (page.t("Retention", "保留时长")) }
                dd {
                    @if part.retention_ms == 0 { (page.t("Forever", "永久")) } @else { (format::duration(page.language, part.retention_ms)) }
                    @if !part.own_retention { span.muted { (page.t(" (the broker's default)", "（Broker 默认值）")) } }
                }
            }
            dt { (page.t("Expired before consumption", "未消费即过期")) } dd { (format::count(unread)) }
            @if let Some(topic) = topic {
                dt { (page.t("Created", "创建时间")) } dd { (format::time(topic.created_ms)) }
                @if let Some(queues) = topic.growing_to { dt { (page.t("Growing to queues", "正在扩容至")) } dd { (queues) } }
                @if !topic.draining.is_empty() {
                    dt { (page.t("Still consuming the old queues", "仍在消费旧队列")) } dd { (chips(&topic.draining)) }
                }
            }
        }
    }
}

fn config_table(page: &Page, config: &wire::TopicConfigResponse) -> Markup {
    let rows = html! {
        @for group in &config.groups {
            tr {
                td { (group.group) }
                td.n { (group.read_queues) }
                td.n { (group.write_queues) }
                td {
                    @match (group.perm & 4 != 0, group.perm & 2 != 0 && !group.write_wiped) {
                        (true, true) => { (page.t("Read and write", "可读写")) }
                        (true, false) => { (page.t("Read only", "只读")) }
                        (false, true) => { (page.t("Write only", "只写")) }
                        (false, false) => { (page.t("None", "禁止读写")) }
                    }
                }
                td.wrap { @for (key, value) in &group.settings { span.chip { (key) "=" (value) } } }
            }
        }
    };
    let columns = [
        Text(page.terms.broker_group),
        Number(page.t("Read queues", "读队列数")),
        Number(page.t("Write queues", "写队列数")),
        Text(page.t("Permission", "权限")),
        Text(page.t("Other settings", "其他设置")),
    ];
    table(page, &columns, rows)
}

pub async fn add_queues(page: &Page) -> Result<Reply> {
    let (name, queues) = (page.params.required("name")?, page.params.required_number("queues")?);
    let changed =
        page.admin.update_topic(wire::UpdateTopicRequest { name: name.clone(), queues }).await?.changed;
    Reply::done(if changed { "saved" } else { "unchanged" }, "topic", &[("name", &name)])
}

pub async fn set_retention(page: &Page) -> Result<Reply> {
    let name = page.params.required("name")?;
    let retention_ms = match page.params.get("retention").trim() {
        "default" => None,
        "forever" => Some(0),
        text => match times::length_ms(text, None) {
            Ok(0) => {
                return Err(Failure::invalid(
                    "retention: must be longer than 0; to keep all messages, enter forever",
                ));
            }
            Ok(ms) => Some(ms),
            Err(error) => return Err(Failure::invalid(format!("retention: {error}"))),
        },
    };
    page.require(Intent::UpdateTopic(&name))?;
    let is_confirmed = page.params.get("older") == "delete";
    // Brokers do not report the default of a topic that overrides it.
    if retention_ms.is_none() && !is_confirmed {
        let present = page.admin.show_retention(wire::ShowRetentionRequest { topic: name.clone() }).await?;
        if present.parts.iter().any(|part| part.own_retention) {
            return Err(Failure::invalid(page.t(
                "The default retention may be shorter and delete older messages. Choose “Delete them” to confirm.",
                "默认保留时长可能更短，并会删除更早的消息。请选择“删除这些消息”以确认。",
            )));
        }
    }
    if let Some(ms) = retention_ms.filter(|ms| *ms > 0 && !is_confirmed) {
        let to_ms = page.now_ms.saturating_sub(ms).max(1);
        let older = wire::ShowMessageCountRequest { topic: name.clone(), from_ms: 0, to_ms };
        let older = page.admin.show_message_count(older).await.map(|older| older.messages).ok();
        if older != Some(0) {
            let n = older.map_or("?".to_owned(), format::count);
            let before = times::date_of(UnixMillis(to_ms));
            return Err(Failure::invalid(tr!(
                page,
                "This retention deletes the messages from before {before}: {n}. Choose “Delete them” to confirm.",
                "该保留时长会删除 {before} 之前的 {n} 条消息。请选择“删除这些消息”以确认。"
            )));
        }
    }
    page.admin
        .set_topic_retention(wire::SetTopicRetentionRequest { topic: name.clone(), retention_ms })
        .await?;
    Reply::done("saved", "topic", &[("name", &name)])
}

pub async fn delete(page: &Page) -> Result<Reply> {
    let name = page.params.required("name")?;
    if page.params.get("confirmation") != name {
        return Err(Failure::invalid(tr!(
            page,
            "Type {name} to delete this topic.",
            "请输入 {name} 以删除该主题。"
        )));
    }
    page.admin.delete_topic(wire::DeleteTopicRequest { name }).await?;
    Reply::done("deleted", "topics", &[])
}
