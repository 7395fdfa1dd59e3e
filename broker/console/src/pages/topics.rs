//! The list of topics.

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::{self as wire, TopicOrder};
use ledgermq_proto::rocketmq::MessageType;
use maud::{Markup, html};

use super::REFRESH_MS;
use crate::forms::{action, input, search, select};
use crate::layout::Section;
use crate::page::{Failure, Page, ROWS, Reply, Result, View};
use crate::widgets::Column::{Number, Sorted, Text};
use crate::widgets::{empty, incomplete, no_match, open_by_name, pager, table, tabs, topic_link, total};
use crate::{format, icons};

pub async fn list(page: &Page) -> Result<Reply> {
    let (t, params) = (page.terms, &page.params);
    let view = View::new(Section::Topics).actions(create_dialog(page));
    if !page.may(Intent::ListTopics) {
        return view.show(open_by_name(page, "topic", "name", t.topic));
    }
    let order = match params.get("order") {
        "messages" => TopicOrder::Messages,
        "rate" => TopicOrder::Rate,
        "lag" => TopicOrder::Lag,
        _ => TopicOrder::Name,
    };
    let request = wire::ListTopicStatsRequest {
        search: params.get("search").trim().to_owned(),
        order: order.into(),
        hide_internal: params.get("show").is_empty(),
        after: params.owned("after"),
        max: ROWS,
    };
    let list = page.admin.list_topic_stats(request).await?;
    let rows = html! {
        @for topic in &list.topics {
            @let rates = topic.rates.unwrap_or_default();
            tr {
                td { (topic_link(&topic.name)) }
                td { span.chip { (type_name(page, topic.message_type())) } }
                td.n { (format::count(topic.queues)) }
                td.n { (format::count(topic.messages)) }
                td.n { (format::decimal(rates.messages_in)) }
                td.n { (format::decimal(rates.messages_out)) }
                td.n { (format::count(topic.consumer_groups)) }
                td.n { (format::count(topic.max_lag)) }
            }
        }
    };
    let columns = [
        Sorted(t.topic, ""),
        Text(t.kind),
        Number(t.queues),
        Sorted(page.t("Messages", "消息数"), "messages"),
        Sorted(t.rate_in, "rate"),
        Number(t.rate_out),
        Number(t.consumer_groups),
        Sorted(page.t("Greatest lag", "最大堆积量"), "lag"),
    ];
    let scopes = [
        ("", page.t("Application topics", "业务主题")),
        ("all", page.t("With retry and dead-letter topics", "含重试和死信主题")),
    ];
    view.live(REFRESH_MS).show(html! {
        section.card {
            header {
                (search(page, "search", page.t("Search topics", "搜索主题"), &["order", "show"]))
                (tabs(page, "show", params.get("show"), &scopes))
            }
            (incomplete(page, &list.unavailable))
            @if !list.topics.is_empty() { (table(page, &columns, rows)) }
            @else if !params.get("search").is_empty() { (no_match(page)) }
            @else if list.unavailable.is_empty() { (none_yet(page)) }
            (pager(page, "after", &list.next, &total(page, list.total, list.total_is_estimate)))
        }
    })
}

pub fn none_yet(page: &Page) -> Markup {
    let text = page.t(
        "Producers send messages to topics. Create the first one.",
        "生产者把消息发送到主题。先创建一个主题吧。",
    );
    empty(
        page,
        icons::TOPICS,
        page.t("No topics yet", "还没有主题"),
        text,
        Some("ledgermq admin topic create orders"),
    )
}

pub fn type_name(page: &Page, message_type: MessageType) -> &'static str {
    match message_type {
        MessageType::Normal | MessageType::Unspecified => page.t("Normal", "普通"),
        MessageType::Fifo => page.t("FIFO", "顺序"),
        MessageType::Delay => page.t("Delay", "定时"),
        MessageType::Transaction => page.t("Transaction", "事务"),
        MessageType::Lite => page.t("Lite", "轻量"),
        MessageType::Priority => page.t("Priority", "优先级"),
    }
}

/// A user who may create only certain names gets the button after searching for such a name.
fn create_dialog(page: &Page) -> Markup {
    use MessageType::*;
    let name = page.params.get("search").trim();
    if !page.may(Intent::CreateTopic(if name.is_empty() { "*" } else { name })) {
        return html! {};
    }
    let types =
        [Normal, Fifo, Delay, Transaction, Priority, Lite].map(|of| (of.as_str_name(), type_name(page, of)));
    let label = page.t("Create topic", "创建主题");
    let fields = html! {
        (input(page.t("Name", "名称"), "name").value(name).required().example("orders"))
        div.fields {
            (select(page.t("Message type", "消息类型"), "type", "", &types))
            (input(page.t("Queues per broker group", "每个 Broker 组的队列数"), "queues").number().example(page.t("Default", "默认")))
        }
    };
    action(page, "create-topic", label).primary(icons::PLUS).dialog(label, fields)
}

pub async fn create(page: &Page) -> Result<Reply> {
    let name = page.params.required("name")?.trim().to_owned();
    let message_type = MessageType::from_str_name(page.params.get("type")).ok_or_else(|| {
        Failure::invalid("type: must be NORMAL, FIFO, DELAY, TRANSACTION, PRIORITY or LITE")
    })?;
    let request = wire::CreateTopicRequest {
        name: name.clone(),
        queues: page.params.number("queues")?.unwrap_or(0),
        message_type: message_type.into(),
        groups: Vec::new(),
    };
    let created = page.admin.create_topic(request).await?.created;
    let next = if page.may(Intent::InspectTopic(&name)) { "topic" } else { "topics" };
    Reply::done(if created { "created" } else { "unchanged" }, next, &[("name", &name)])
}
