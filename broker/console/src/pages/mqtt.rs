//! MQTT: sessions, retained messages, and the topics that are bound to MQTT names.

use ledgermq_common::devices::NEVER_EXPIRES;
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use maud::{Markup, html};

use super::REFRESH_MS;
use super::raft::node_name;
use crate::body::{Body, PREVIEW_BYTES};
use crate::format::{self, NONE};
use crate::forms::{action, input, search};
use crate::icons;
use crate::layout::Section;
use crate::page::{Page, ROWS, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Actions, Number, Text};
use crate::widgets::{Tone, card, chips, empty, group_link, no_match, pager, pill, table, tile, topic_link};

pub async fn list(page: &Page) -> Result<Reply> {
    let current = page.params.get("view");
    let views = [
        ("", page.t("Sessions", "会话")),
        ("retained", page.t("Retained messages", "保留消息")),
        ("bindings", page.t("Bindings", "主题绑定")),
    ];
    // A search of one view means nothing in another, so the links keep no parameter.
    let tabs = html! {
        div.tabs {
            @for (view, label) in views {
                a href=(url("mqtt", &[("view", view)])) aria-current=[(view == current).then_some("true")] { (label) }
            }
        }
    };
    match current {
        "retained" => retained(page, tabs).await,
        "bindings" => bindings(page, tabs).await,
        _ => sessions(page, tabs).await,
    }
}

async fn sessions(page: &Page, tabs: Markup) -> Result<Reply> {
    let prefix = page.params.owned("search");
    let request = wire::ListDeviceSessionsRequest {
        prefix: prefix.clone(),
        after: page.params.owned("after"),
        max: ROWS,
    };
    let list = page.admin.list_device_sessions(request).await?;
    let rows = html! {
        @for session in &list.sessions {
            tr {
                td { a.mono.clip href=(url("mqtt-session", &[("id", &session.client_id)])) title=(session.client_id) { (session.client_id) } }
                td { (state(page, session)) }
                td { @if session.user.is_empty() { (NONE) } @else { span.clip { (session.user) } } }
                td { (format::time(session.since_ms)) }
                td { (expiry(page, session)) }
                td.n { (format::count(session.subscription_count)) }
                td.n { (format::count(session.in_flight)) }
            }
        }
    };
    let columns = [
        Text(page.terms.client),
        Text(page.t("State", "状态")),
        Text(page.terms.user),
        Text(page.t("Since", "起始时间")),
        Text(page.t("Expiry", "过期间隔")),
        Number(page.t("Subscriptions", "订阅数")),
        Number(page.t("In flight", "未确认")),
    ];
    let text = page.t(
        "A session appears here when a device connects, and stays until it expires.",
        "设备连接后，其会话会显示在这里，直到过期。",
    );
    View::new(Section::Mqtt).live(REFRESH_MS).show(html! {
        dl.tiles {
            (tile(page.t("Connected", "在线"), format::count(list.connected), page.t("on all nodes", "所有节点合计")))
            (tile(page.t("Offline", "离线"), format::count(list.total - list.connected), page.t("until they expire", "保留至过期")))
        }
        section.card {
            header { (search(page, "search", page.t("Beginning of a client ID", "客户端 ID 前缀"), &[])) (tabs) }
            @if !list.sessions.is_empty() { (table(page, &columns, rows)) }
            @else if !prefix.is_empty() { (no_match(page)) }
            @else { (empty(page, icons::MQTT, page.t("No sessions", "还没有会话"), text, Some("mosquitto_sub -t 'plant/#'"))) }
            (pager(page, "after", &list.next, ""))
        }
    })
}

async fn retained(page: &Page, tabs: Markup) -> Result<Reply> {
    let (filter, after) = (page.params.owned("search"), page.params.owned("after"));
    let request = wire::ListRetainedRequest {
        filter: filter.clone(),
        after,
        max: ROWS,
        payload_bytes_max: PREVIEW_BYTES as u32,
    };
    let list = page.admin.list_retained(request).await?;
    let may_delete = page.may(Intent::OperateCluster);
    let rows = html! {
        @for message in &list.messages {
            @let is_truncated = message.payload.len() < message.payload_bytes as usize;
            @let body = Body { bytes: message.payload.to_vec(), is_truncated, is_compressed: false };
            tr {
                td { span.mono.clip title=(message.subject) { (message.subject) } }
                td { span.mono.clip { (body.text().unwrap_or(page.t("(binary)", "（二进制）"))) } }
                td.n { (format::bytes(message.payload_bytes)) }
                td.n { (message.qos) }
                td { (topic_link(&message.topic)) }
                td { (format::time(message.stored_ms)) }
                td { @if let Some(at) = message.expires_ms { (format::time(at)) } @else { (NONE) } }
                td { @if may_delete {
                    (action(page, "delete-retained", page.terms.delete).with("name", &message.subject).dangerous().dialog(
                        &tr!(page, "Delete the retained message of {name}", "删除 {name} 的保留消息", name = message.subject),
                        html! { p { (page.t("Subscribers are not notified.", "订阅者不会收到通知。")) } },
                    ))
                } }
            }
        }
    };
    let columns = [
        Text(page.t("MQTT topic name", "MQTT 主题名")),
        Text(page.t("Payload", "消息内容")),
        Number(page.t("Size", "大小")),
        Number("QoS"),
        Text(page.terms.topic),
        Text(page.t("Stored", "存储时间")),
        Text(page.t("Expires", "过期时间")),
        Actions,
    ];
    let text = page.t(
        "A new subscriber gets the last retained message of each name at once.",
        "新的订阅者会立即收到每个主题名的最后一条保留消息。",
    );
    View::new(Section::Mqtt).show(html! {
        dl.tiles {
            (tile(page.t("Retained messages", "保留消息"), format::count(list.total), format::bytes(list.total_bytes)))
        }
        section.card {
            header { (search(page, "search", page.t("Topic filter, such as plant/+/state", "主题过滤器，例如 plant/+/state"), &["view"])) (tabs) }
            @if !list.messages.is_empty() { (table(page, &columns, rows)) }
            @else if list.total > 0 { (no_match(page)) }
            @else { (empty(page, icons::MQTT, page.t("No retained messages", "还没有保留消息"), text, Some("mosquitto_pub -r -t plant/7/state -m on"))) }
            (pager(page, "after", &list.next, ""))
        }
    })
}

async fn bindings(page: &Page, tabs: Markup) -> Result<Reply> {
    let list = page.admin.list_device_bindings(Default::default()).await?;
    let may_change = page.may(Intent::OperateCluster);
    let lost = page.t(
        "Subscribers will not get the later messages of this topic.",
        "订阅者将不再收到该主题之后的消息。",
    );
    let rows = html! {
        @for binding in &list.bindings {
            tr {
                td { (topic_link(&binding.topic)) }
                td { @if binding.is_default { (page.t("All others", "其他所有主题名")) } @else { span.mono.clip { (binding.topic) "/#" } } }
                td {
                    @if binding.queues == 0 { (pill(Tone::Bad, page.t("Topic is missing", "主题不存在"))) }
                    @else if binding.publish_queues == 0 { (pill(Tone::Plain, page.t("Subscribe only", "仅可订阅"))) }
                    @else { (pill(Tone::Good, page.t("Publish and subscribe", "可发布和订阅"))) }
                }
                td.n { (format::count(binding.queues)) }
                td { (chips(&binding.groups)) }
                td { @if may_change && !binding.is_default {
                    (action(page, "unbind-topic", page.t("Unbind", "解绑")).with("topic", &binding.topic).dangerous().dialog(
                        &tr!(page, "Unbind {topic}", "解绑 {topic}", topic = binding.topic),
                        html! { p { (lost) } },
                    ))
                } }
            }
        }
    };
    let columns = [
        Text(page.terms.topic),
        Text(page.t("MQTT topic names", "MQTT 主题名")),
        Text(page.t("Devices may", "设备操作")),
        Number(page.t("Queues", "队列数")),
        Text(page.t("Broker groups", "Broker 组")),
        Actions,
    ];
    let text = page.t(
        "A bound topic stores the MQTT names whose first level is its own name. The topic mqtt stores all others.",
        "绑定的主题存储第一级与其同名的 MQTT 主题名，其余的存入主题 mqtt。",
    );
    let label = page.t("Bind a topic", "绑定主题");
    let bind = html! {
        @if may_change {
            (action(page, "bind-topic", label).primary(icons::PLUS).dialog(label, html! {
                (input(page.terms.topic, "topic").required().hint(text))
            }))
        }
    };
    View::new(Section::Mqtt).actions(bind).show(html! {
        section.card {
            header { (tabs) }
            @if list.bindings.is_empty() { (empty(page, icons::MQTT, page.t("No bindings", "还没有绑定"), text, Some("ledgermq admin mqtt bind orders"))) }
            @else { (table(page, &columns, rows)) }
        }
    })
}

pub async fn session(page: &Page) -> Result<Reply> {
    let client_id = page.params.required("id")?;
    let session = page.admin.show_device_session(wire::ShowDeviceSessionRequest { client_id }).await?;
    let subscriptions = html! {
        @for of in &session.subscriptions {
            tr {
                td { span.mono.clip title=(of.filter) { (of.filter) } }
                td.n { (of.qos) }
                td { @if of.consumer_group.is_empty() { (NONE) } @else { (group_link(&of.consumer_group)) } }
            }
        }
    };
    let cursors = html! {
        @for of in &session.cursors {
            tr {
                td { (topic_link(&of.topic)) }
                td { (of.group) }
                td.n { (of.queue) }
                td.n { (format::count(of.offset)) }
                td.n { @if let Some(end) = of.end { (format::count(end.saturating_sub(of.offset))) } @else { (NONE) } }
            }
        }
    };
    let subscription_columns =
        [Text(page.t("Topic filter", "主题过滤器")), Number("QoS"), Text(page.terms.consumer_group)];
    let cursor_columns = [
        Text(page.terms.topic),
        Text(page.t("Broker group", "Broker 组")),
        Number(page.t("Queue", "队列")),
        Number(page.t("Offset", "位点")),
        Number(page.t("Unread offsets", "未读位点数")),
    ];
    let effect = page.t(
        "Its connection is closed, its will is published, and its subscriptions are removed.",
        "其连接将被关闭，遗嘱消息将被发布，订阅将被移除。",
    );
    let delete = html! {
        @if page.may(Intent::OperateCluster) {
            (action(page, "delete-mqtt-session", page.terms.delete).with("id", &session.client_id).dangerous()
                .dialog(page.t("Delete this session", "删除此会话"), html! { p { (effect) } }))
        }
    };
    let will = if session.will_subject.is_empty() { NONE } else { &session.will_subject };
    let subtitle = html! { (state(page, &session)) " " (session.user) " " (session.address) };
    View::new(Section::Mqtt).title(session.client_id.clone()).subtitle(subtitle).actions(delete).live(REFRESH_MS).show(html! {
        dl.tiles {
            (tile(page.t("Expiry", "过期间隔"), expiry(page, &session), format::time(session.since_ms)))
            (tile(page.t("In flight", "未确认"), format::count(session.in_flight), page.t("deliveries, as last reported", "条投递，按最近一次上报")))
            (tile(page.t("Skipped", "已跳过"), format::count(session.skipped), page.t("offsets that expired unread", "个位点在读取前已过期")))
            (tile(page.t("Will", "遗嘱消息"), html! { span.clip title=(will) { (will) } }, ""))
        }
        (card(page.t("Subscriptions", "订阅"), "", table(page, &subscription_columns, subscriptions)))
        @if !session.cursors.is_empty() { (card(page.t("Cursors", "读取位点"), "", table(page, &cursor_columns, cursors))) }
    })
}

fn state(page: &Page, session: &wire::DeviceSession) -> Markup {
    match session.node {
        Some(node) => pill(Tone::Good, &node_name(page, node)),
        None => pill(Tone::Plain, page.t("Offline", "离线")),
    }
}

fn expiry(page: &Page, session: &wire::DeviceSession) -> String {
    match session.expiry_s {
        0 => page.t("On disconnect", "断开即过期").to_owned(),
        NEVER_EXPIRES => page.t("Never", "永不过期").to_owned(),
        seconds => format::duration(page.language, u64::from(seconds) * 1000),
    }
}

pub async fn delete_session(page: &Page) -> Result<Reply> {
    let client_id = page.params.required("id")?;
    page.admin.delete_device_session(wire::DeleteDeviceSessionRequest { client_id }).await?;
    Reply::done("deleted", "mqtt", &[])
}

pub async fn delete_retained(page: &Page) -> Result<Reply> {
    page.admin
        .delete_retained(wire::DeleteRetainedRequest { subject: page.params.required("name")? })
        .await?;
    Reply::done("deleted", "mqtt", &[("view", "retained")])
}

pub async fn bind(page: &Page) -> Result<Reply> {
    let topic = page.params.required("topic")?.trim().to_owned();
    page.admin.bind_device_topic(wire::BindDeviceTopicRequest { topic }).await?;
    Reply::done("saved", "mqtt", &[("view", "bindings")])
}

pub async fn unbind(page: &Page) -> Result<Reply> {
    page.admin
        .unbind_device_topic(wire::UnbindDeviceTopicRequest { topic: page.params.required("topic")? })
        .await?;
    Reply::done("saved", "mqtt", &[("view", "bindings")])
}
