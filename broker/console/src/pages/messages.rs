//! Searching the messages of a topic, and following it live. Neither consumes a message.

use ledgermq_admin::{BODY_START_BYTES, CURSOR_BY_GROUP};
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::{self as wire, QueriedMessage};
use maud::{Markup, html};

use crate::calls::{Gathered, parse_cursor};
use crate::format::{self, NONE};
use crate::forms::{hidden, input, select};
use crate::layout::{Section, failure_title, problem};
use crate::page::{Failure, Page, ROWS, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Number, Text};
use crate::widgets::{
    Tone, chips, empty, failed, group_pager, incomplete, message_link, pill, section, table, topic_link,
};
use crate::{icons, previews};

const SUGGESTIONS: u32 = 200;
/// The queues that one stream of the HTTP API follows.
const TAIL_QUEUES_MAX: usize = 64;

pub async fn search(page: &Page) -> Result<Reply> {
    let (t, topic) = (page.terms, page.params.get("topic").trim());
    let (names, results) = tokio::join!(topic_names(page), results(page, topic));
    let results = results.unwrap_or_else(|failure| {
        html! { div.inset { (problem(Tone::Bad, failure_title(page, failure.status), &failure.detail)) } }
    });
    let by = [
        ("key", page.t("Key", "Key")),
        ("id", t.message_id),
        ("time", page.t("Stored since", "起始时间")),
        ("offset", page.t("Queue:offset", "队列:位点")),
    ];
    let actions = html! {
        @if topic.is_empty() || page.may(Intent::BrowseTopic(topic)) {
            a.button href=(url("search", &[("topic", topic)])) { (icons::SEARCH) (t.search) }
        }
        @if !topic.is_empty() && page.may(Intent::BrowseTopic(topic)) {
            a.button href=(url("tail", &[("topic", topic)])) { (icons::PULSE) (t.tail) }
        }
        @if !topic.is_empty() && page.may(Intent::Produce(topic)) {
            a.button href=(url("send", &[("topic", topic)])) { (icons::SEND) (t.send) }
        }
    };
    let subtitle = page.t("Looking at messages does not consume them.", "查询不会消费消息。");
    View::new(Section::Messages).subtitle(subtitle).actions(actions).show(html! {
        form.card.inset.filters role="search" action="messages" {
            (input(t.topic, "topic").current(page).required().suggest(names.iter().map(String::as_str)))
            (select(page.t("Search by", "查询方式"), "by", page.params.get("by"), &by))
            (input(page.t("Value", "查询内容"), "value").current(page).example(page.t("Empty: the newest messages", "留空则显示最新消息")))
            (hidden("utc_offset_min", ""))
            button.primary { (icons::SEARCH) (page.t("Search", "查询")) }
        }
        section.card {
            @if topic.is_empty() {
                (empty(page, icons::MESSAGES, page.t("Choose a topic", "请选择主题"), page.t(
                    "Find messages by key, ID, time (`30m`, `2026-12-18 10:00`) or position (`0:42`). Open one to see its timeline, and why a group has not consumed it.",
                    "可按 Key、消息 ID、时间（`30m`、`2026-12-18 10:00`）或位置（`0:42`）查询。打开消息可查看消息轨迹，以及消费者组为何尚未消费它。",
                ), None))
                div.row.inset.centered { @for name in names.iter().take(8) { a.button href=(url("messages", &[("topic", name)])) { span.clip { (name) } } } }
            } @else { (results) }
        }
    })
}

/// The topics with the most messages. They are only suggestions, so an error leaves the field without them.
pub async fn topic_names(page: &Page) -> Vec<String> {
    if !page.may(Intent::ListTopics) {
        return Vec::new();
    }
    let order = wire::TopicOrder::Messages.into();
    let request =
        wire::ListTopicStatsRequest { order, hide_internal: true, max: SUGGESTIONS, ..Default::default() };
    let list = page.admin.list_topic_stats(request).await.unwrap_or_default();
    list.topics.into_iter().map(|topic| topic.name).collect()
}

async fn results(page: &Page, topic: &str) -> Result<Markup> {
    let value = page.params.get("value").trim();
    if topic.is_empty() {
        return Ok(html! {});
    }
    if value.is_empty() {
        return newest(page, topic).await;
    }
    let by = match page.params.get("by") {
        "id" => By::MessageId(value.to_owned()),
        "time" => {
            let from_ms = page.params.time_ms("value", page.now_ms)?.unwrap_or(0);
            By::StoredWithin(wire::StoredWithin { from_ms, to_ms: u64::MAX })
        }
        "offset" => {
            let place = value
                .split_once(':')
                .and_then(|(queue, offset)| Some((queue.parse().ok()?, offset.parse().ok()?)));
            let invalid =
                page.t("Enter a queue and an offset, such as 0:42.", "请输入队列和位点，例如 0:42。");
            let (queue, offset) = place.ok_or_else(|| Failure::invalid(invalid))?;
            By::Place(wire::Place { group: String::new(), queue, offset })
        }
        _ => By::Key(value.to_owned()),
    };
    // The service returns few messages with bodies, so a range of time is listed without them.
    let with_body = !matches!(by, By::StoredWithin(_));
    let found = find(page, topic, by, with_body).await;
    let bodies = if with_body { Some(previews::bodies(page, &found.rows).await) } else { None };
    let text =
        page.t("It was never stored in this topic, or it has expired.", "该消息从未写入此主题，或已过期。");
    Ok(html! {
        @for error in &found.errors { (failed(page, error)) }
        @if !found.rows.is_empty() { (message_table(page, &found.rows, bodies.as_deref())) }
        @else if found.errors.is_empty() && found.more.is_empty() {
            (empty(page, icons::SEARCH, page.t("No message found", "未找到消息"), text, None))
        }
        (group_pager(page, &found.more))
    })
}

/// Searches all broker groups, or continues in the one that the parameter `from` names.
pub async fn find(page: &Page, topic: &str, by: By, with_body: bool) -> Gathered<QueriedMessage> {
    let list = |from: wire::Cursor| {
        let by = match by.clone() {
            By::Place(place) => By::Place(wire::Place { group: from.group.clone(), ..place }),
            other => other,
        };
        let flag = if matches!(by, By::MessageId(_) | By::Key(_)) { CURSOR_BY_GROUP } else { 0 };
        let request = wire::QueryMessagesRequest {
            topic: topic.to_owned(),
            by: Some(by),
            from: Some(wire::Cursor { offset: from.offset | flag, ..from }),
            max: ROWS,
            with_body,
        };
        async move { page.admin.query_messages(request).await.map(|found| (found.messages, found.next)) }
    };
    page.admin
        .gather(parse_cursor(page.params.get("from")), |message: &QueriedMessage| &message.group, list)
        .await
}

async fn newest(page: &Page, topic: &str) -> Result<Markup> {
    let request = wire::ListNewestMessagesRequest {
        topic: topic.to_owned(),
        max: ROWS,
        body_bytes_max: BODY_START_BYTES as u32,
    };
    let newest = page.admin.list_newest_messages(request).await?;
    let bodies = previews::bodies(page, &newest.messages).await;
    let command = format!("ledgermq send --topic {} --body hello", format::shell_word(topic));
    let text =
        page.t("Send the first one from here or from a terminal.", "可以在这里或在终端发送第一条消息。");
    Ok(html! {
        header { h2 { (page.t("Newest messages", "最新消息")) } (topic_link(topic)) }
        (incomplete(page, &newest.unavailable))
        @if !newest.messages.is_empty() { (message_table(page, &newest.messages, Some(&bodies))) }
        @else if newest.unavailable.is_empty() {
            (empty(page, icons::MESSAGES, page.t("This topic has no messages", "该主题还没有消息"), text, Some(&command)))
        }
    })
}

/// Empty for a retry or dead letter, whose position is not in the topic that it links to.
fn position(message: &QueriedMessage) -> String {
    match message.offset {
        _ if message.origin.is_some() => String::new(),
        Some(offset) => format!("{}:{}:{offset}", message.group, message.queue),
        None => format!("{}:{}", message.group, message.physical_offset),
    }
}

/// Without `bodies`, one for each message, it shows the positions.
pub fn message_table(page: &Page, messages: &[QueriedMessage], bodies: Option<&[Markup]>) -> Markup {
    let t = page.terms;
    let rows = html! {
        @for (index, message) in messages.iter().enumerate() {
            @let topic = message.origin.as_ref().map_or(&message.topic, |origin| &origin.topic);
            tr {
                td { @if let Some(ms) = message.stored_ms { (format::time(ms)) } @else { (pill(Tone::Plain, page.t("Not visible", "尚不可见"))) } }
                td { (message_link(topic, &message.message_id, &position(message), "")) }
                td { (chips(&message.tag)) }
                td { (chips(&message.keys)) }
                td {
                    @if let Some(body) = bodies.and_then(|bodies| bodies.get(index)) { (body) }
                    @else { (message.group) " · " (message.queue) ":" (message.offset.map_or(NONE.to_owned(), |at| at.to_string())) }
                }
                td.n { (format::bytes(message.body_bytes)) }
            }
        }
    };
    let content = if bodies.is_some() { t.body } else { page.t("Position", "位置") };
    table(
        page,
        &[Text(t.stored), Text(t.message_id), Text(t.tag), Text(t.keys), Text(content), Number(t.size)],
        rows,
    )
}

/// The script fills the table from the HTTP API's event stream.
pub async fn tail(page: &Page) -> Result<Reply> {
    let (t, params, topic) = (page.terms, &page.params, page.params.required("topic")?);
    page.require(Intent::BrowseTopic(&topic))?;
    // A consumer may follow a topic that it may not inspect.
    let mut queues = Ok(Vec::new());
    if page.may(Intent::InspectTopic(&topic)) {
        queues = page
            .admin
            .show_topic(wire::ShowTopicRequest { name: topic.clone() })
            .await
            .map(|shown| shown.queues);
    }
    let names = queues.iter().flatten().map(|queue| format!("{}:{}", queue.group, queue.id));
    let choices: Vec<_> = names.map(|name| (name.clone(), name)).collect();
    let choices = if choices.len() > TAIL_QUEUES_MAX { &choices[..] } else { &[] };
    let queue = params
        .optional("queue")
        .or_else(|| choices.first().map(|(name, _)| name.clone()))
        .unwrap_or_default();
    let (broker_group, queue_id) = queue.rsplit_once(':').unwrap_or_default();
    let segment: String = topic.bytes().map(|byte| format!("%{byte:02X}")).collect();
    let query = [
        ("from", "end"),
        ("tags", params.get("tag").trim()),
        ("sql", params.get("sql").trim()),
        ("broker_group", broker_group),
        ("queue", queue_id),
    ];
    let events = url(&format!("v1/topics/{segment}/events"), &query);
    let columns = [Text(t.stored), Text(t.message_id), Text(t.tag), Text(t.keys), Text(t.body)];
    let command = format!("ledgermq send --topic {} --body hello", format::shell_word(&topic));
    let text = page.t(
        "New messages appear here, the newest first. The page keeps 200.",
        "新消息会实时显示在这里，最新的在最前，最多保留 200 条。",
    );
    View::new(Section::Messages).title(t.tail).subtitle(topic_link(&topic)).show(html! {
        (section(page, &queues, |_| html! {}))
        form.card.inset.filters action="tail" {
            (hidden("topic", &topic))
            (input(t.tag, "tag").current(page))
            (input(page.t("Or an SQL92 filter", "或 SQL92 过滤表达式"), "sql").current(page).example("amount > 100"))
            @if !choices.is_empty() { (select(t.queue, "queue", &queue, choices)) }
            button { (page.t("Apply", "应用")) }
        }
        section.card data-events=(events) data-message=(url("message", &[("topic", &topic)])) {
            header {
                div.row role="status" {
                    span data-state="connecting" { (pill(Tone::Warn, page.t("Connecting", "连接中"))) }
                    span data-state="open" hidden { (pill(Tone::Good, page.t("Following", "接收中"))) }
                    span data-state="closed" hidden {
                        (pill(Tone::Bad, page.t("Disconnected", "已断开"))) " "
                        span data-detail { (page.t("Check the filter, then reload the page.", "请检查过滤条件，然后刷新页面。")) }
                    }
                }
                div.row {
                    span.muted.n { (page.t("Received: ", "已接收：")) span data-count { "0" } }
                    button type="button" data-pause=(page.t("Resume", "继续")) { (page.t("Pause", "暂停")) }
                }
            }
            (table(page, &columns, html! {}))
            (empty(page, icons::PULSE, page.t("Waiting for messages", "等待新消息"), text, Some(&command)))
        }
    })
}
