//! Sending one message.

use std::collections::BTreeMap;

use ledgermq_common::names::excerpt;
use ledgermq_edge::policy::users::Intent;
use ledgermq_http::NewMessage;
use ledgermq_proto::admin as wire;
use ledgermq_proto::rocketmq::MessageType;
use maud::html;

use crate::forms::{action, input};
use crate::layout::Section;
use crate::page::{Failure, Page, Reply, Result, View};
use crate::widgets::{Tone, notice, topic_link};

pub async fn form(page: &Page) -> Result<Reply> {
    let (t, topic) = (page.terms, page.params.required("topic")?);
    page.require(Intent::Produce(&topic))?;
    // If the type is not known, for example to a user who may only produce, the form has the fields of all types.
    let mut message_type = None;
    if page.may(Intent::InspectTopic(&topic)) {
        let shown = page.admin.show_topic(wire::ShowTopicRequest { name: topic.clone() }).await;
        message_type = shown.ok().and_then(|shown| shown.topic).map(|topic| topic.message_type());
    }
    let may_be = |wanted| message_type.is_none_or(|known| known == wanted);
    let fields = html! {
        @if message_type == Some(MessageType::Transaction) {
            (notice(Tone::Warn, page.t(
                "This topic takes only transactional messages, which need an SDK or the HTTP API.",
                "该主题只接收事务消息，请使用 SDK 或 HTTP API 发送。",
            )))
        }
        label.field { span { (t.body) } textarea name="body" rows="8" required spellcheck="false" placeholder=r#"{"order": 42}"# {} }
        div.fields {
            (input(t.tag, "tag"))
            (input(t.keys, "keys").hint(page.t("Separated by spaces.", "多个 Key 用空格分隔。")))
            @if may_be(MessageType::Fifo) { (input(t.message_group, "message_group").hint(page.t("For a FIFO topic.", "用于顺序主题。"))) }
            @if may_be(MessageType::Delay) { (input(page.t("Delay", "延时"), "delay").example("30s").hint(page.t("For a delay topic.", "用于定时主题。"))) }
            @if may_be(MessageType::Priority) { (input(page.t("Priority", "优先级"), "priority").number().hint(page.t("For a priority topic.", "用于优先级主题。"))) }
            @if may_be(MessageType::Lite) { (input(page.t("Lite topic", "轻量主题"), "lite_topic").hint(page.t("For a lite topic.", "用于轻量主题。"))) }
        }
        label.field {
            span { (page.t("Properties", "自定义属性")) }
            textarea name="properties" rows="2" spellcheck="false" placeholder="region=eu" {}
            small { (page.t("One name=value per line.", "每行一个 name=value。")) }
        }
    };
    // The form carries the message id, so a second click or a retry is stored once.
    let form = action(page, "send", t.send)
        .with("topic", &topic)
        .with("id", format!("01{:032X}", rand::random::<u128>()));
    View::new(Section::Messages)
        .title(t.send)
        .subtitle(topic_link(&topic))
        .show(html! { section.card.inset.narrow { (form.form(fields)) } })
}

pub async fn send(page: &Page) -> Result<Reply> {
    let (params, topic) = (&page.params, page.params.required("topic")?);
    let message = NewMessage {
        message_id: params.optional("id"),
        // Browsers submit the line breaks of a text area as CRLF.
        body: Some(params.get("body").replace("\r\n", "\n")),
        tag: params.optional("tag"),
        keys: params.get("keys").split_whitespace().map(str::to_owned).collect(),
        message_group: params.optional("message_group"),
        delay: params.optional("delay"),
        priority: params.number("priority")?,
        lite_topic: params.optional("lite_topic"),
        properties: properties(params.get("properties"))?,
        ..NewMessage::default()
    };
    let sent = page.web.send(&page.admin.context()?, &topic, message).await?;
    if page.may(Intent::SearchMessages(&topic)) {
        Reply::done("sent", "message", &[("topic", &topic), ("id", &sent.message_id)])
    } else {
        Reply::done("sent", "send", &[("topic", &topic)])
    }
}

fn properties(lines: &str) -> Result<BTreeMap<String, String>> {
    let mut properties = BTreeMap::new();
    for line in lines.lines().filter(|line| !line.trim().is_empty()) {
        let invalid = |problem| Failure::invalid(format!("properties: \"{}\" {problem}", excerpt(line)));
        let (name, value) = line.split_once('=').ok_or_else(|| invalid("is not of the form name=value"))?;
        if properties.insert(name.trim().to_owned(), value.trim().to_owned()).is_some() {
            return Err(invalid("repeats a name"));
        }
    }
    Ok(properties)
}
