//! One message: why a consumer group has not consumed it, its timeline, its body and its properties.

use ledgermq_admin::json_text::readable;
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::show_decoded_message_request::By as Named;
use ledgermq_proto::admin::{self as wire, ConsumerGroupOrder, QueriedMessage};
use maud::{Markup, html};

use super::{messages, timeline};
use crate::body::{Body, SHOWN_BYTES_MAX};
use crate::forms::{hidden, input};
use crate::layout::Section;
use crate::page::{Page, ROWS, Reply, Result, View};
use crate::params::url;
use crate::widgets::{
    Tone, card, chips, copy_button, empty, failed, incomplete, notice, section, tabs, topic_link, verdict,
};
use crate::{codes, format, icons};

/// The consumer groups that get a tab; the others are suggestions of the field.
const TABS_MAX: usize = 6;

pub async fn show(page: &Page) -> Result<Reply> {
    let (topic, id) = (page.params.required("topic")?, page.params.required("id")?);
    page.require(Intent::SearchMessages(&topic))?;
    let (exact, mut found, why, timeline) = tokio::join!(
        at_position(page, &topic, &id),
        messages::find(page, &topic, By::MessageId(id.clone()), true),
        why(page, &topic, &id),
        timeline::load(page, &topic, &id),
    );
    // A query by physical offset would need a permission for all topics.
    let is_linked =
        |of: &&QueriedMessage| format!("{}:{}", of.group, of.physical_offset) == page.params.get("at");
    let exact = exact.or_else(|| found.rows.iter().find(is_linked).cloned());
    let is_substitute = exact.is_none() && !page.params.get("at").is_empty();
    // Without a position, the newest record: retention may have relocated the message.
    let shown = exact.or_else(|| found.rows.pop());
    if let Some(shown) = &shown {
        let is_same_place = |other: &QueriedMessage| {
            other.physical_offset == shown.physical_offset
                || (other.offset.is_some() && (other.queue, other.offset) == (shown.queue, shown.offset))
        };
        found.rows.retain(|other| other.group != shown.group || !is_same_place(other));
    }
    let decoded = match &shown {
        Some(message) => decoded(page, message).await,
        None => wire::DecodedMessage::default(),
    };
    let subtitle = html! { span.mono.id { (id) } (copy_button(page)) };
    let missing = page.t(
        "Its producer got no acknowledgement, it went to another topic, or it has expired.",
        "生产者未收到确认、消息发往了其他主题，或消息已过期。",
    );
    View::new(Section::Messages).title(page.t("Message", "消息详情")).subtitle(subtitle).show(html! {
        @for error in &found.errors { (failed(page, error)) }
        @if let Some(message) = &shown {
            @if is_substitute {
                (notice(Tone::Warn, page.t("The linked position could not be read. This is the newest message with the same ID.", "无法读取链接指向的位置。以下是具有相同 ID 的最新消息。")))
            }
            @if !found.rows.is_empty() {
                (notice(Tone::Warn, page.t("Several records have this ID. The diagnosis and the timeline may describe another of them.", "有多条记录使用此 ID，消费诊断和消息轨迹可能描述的是其中另一条。")))
                (card(page.t("Other records with this ID", "使用此 ID 的其他记录"), "", messages::message_table(page, &found.rows, None)))
            }
            (why)
            div.columns {
                (timeline?)
                div.stack.top { (body(page, message, &decoded)) (card(page.t("Properties", "属性"), "", properties(page, message))) }
            }
        } @else if found.errors.is_empty() {
            section.card { (empty(page, icons::SEARCH, page.t("This message is not stored", "未找到该消息"), missing, None)) }
        }
    })
}

/// The message at the queue position in the URL, if it has this id.
async fn at_position(page: &Page, topic: &str, id: &str) -> Option<QueriedMessage> {
    let (group, position) = page.params.get("at").split_once(':')?;
    let (queue, offset) = position.split_once(':')?;
    let by = By::Place(wire::Place {
        group: group.to_owned(),
        queue: queue.parse().ok()?,
        offset: offset.parse().ok()?,
    });
    let request = wire::QueryMessagesRequest {
        topic: topic.to_owned(),
        by: Some(by),
        with_body: true,
        ..Default::default()
    };
    let found = page.admin.query_messages(request).await.ok()?.messages;
    found.into_iter().find(|message| message.message_id == id)
}

/// Explains the message for the group in the URL, or else for the topic's group with the greatest lag.
async fn why(page: &Page, topic: &str, id: &str) -> Markup {
    let mut groups = Vec::new();
    if page.may(Intent::InspectTopic(topic)) {
        let order = ConsumerGroupOrder::Lag.into();
        let request = wire::ListConsumerGroupStatsRequest {
            topic: topic.to_owned(),
            order,
            max: ROWS,
            ..Default::default()
        };
        // The names are only suggestions; the field works without them.
        groups = page.admin.list_consumer_group_stats(request).await.unwrap_or_default().consumer_groups;
    }
    let names: Vec<&str> = groups.iter().map(|group| group.name.as_str()).collect();
    let chosen =
        Some(page.params.get("group").trim()).filter(|name| !name.is_empty()).or(names.first().copied());
    let answer = match chosen {
        None => {
            html! { p.muted { (page.t("Enter a consumer group to see the state of this message for it.", "输入消费者组，即可查看该消息在该组的消费状态。")) } }
        }
        Some(group) => {
            let request = wire::WhyRequest {
                topic: topic.to_owned(),
                message_id: id.to_owned(),
                consumer_group: group.to_owned(),
            };
            section(page, &page.admin.explain_message(request).await, |response| {
                explanation(page, group, response)
            })
        }
    };
    let mut choices: Vec<_> = names.iter().take(TABS_MAX).map(|name| (*name, *name)).collect();
    choices.sort_unstable();
    let content = html! {
        div.inset.stack #why {
            @if !choices.is_empty() { (tabs(page, "group", chosen.unwrap_or_default(), &choices)) }
            (answer)
        }
    };
    let form = html! {
        form.inline action="message" {
            (hidden("topic", topic)) (hidden("id", id)) (hidden("at", page.params.get("at")))
            (input(page.terms.consumer_group, "group").required().suggest(names.iter().copied()))
            button { (page.t("Explain", "诊断")) }
        }
    };
    card(page.t("Was it consumed, and if not, why?", "消费诊断"), form, content)
}

fn explanation(page: &Page, group: &str, response: &wire::ExplainMessageResponse) -> Markup {
    let found = response.explanation.clone().unwrap_or_default();
    let (tone, title, reason) =
        codes::explanation(page.language, &found.code).unwrap_or((Tone::Plain, &found.message, ""));
    let at = match found.code.as_str() {
        "delayed" => page.t("Due", "投递时间"),
        "in_flight" | "retry_due" => page.t("Invisible until", "不可见截止"),
        _ => page.t("Time", "时间"),
    };
    let details = html! {
        p { (reason) " " (found.detail) }
        dl.figures data-code=(found.code) {
            div { dt { (page.terms.consumer_group) } dd { a href=(url("group", &[("name", group)])) { (group) } } }
            div { dt { (page.t("Connected consumers", "在线消费者")) } dd { (found.members) } }
            @if let Some(attempt) = found.attempt {
                div { dt { (page.t("Attempt", "投递次数")) } dd { (attempt) @if let Some(max) = found.max_attempts { " / " (max) } } }
            }
            @if let Some(offset) = found.offset { div { dt { (page.t("Message offset", "消息位点")) } dd { (format::count(offset)) } } }
            @if let Some(offset) = found.group_offset { div { dt { (page.t("Consumer offset", "消费位点")) } dd { (format::count(offset)) } } }
            @if let Some(ms) = found.at_ms { div { dt { (at) } dd { (format::time(ms)) } } }
            @if let Some(offset) = found.dead_letter_offset {
                @let from = format!("{}:{offset}", found.group);
                div { dt { (page.terms.dead_letters) } dd { a href=(url("dead-letters", &[("group", group), ("from", &from)])) { (from) } } }
            }
        }
    };
    html! { (incomplete(page, &response.unavailable)) (verdict(tone, title, details)) }
}

/// Every failure is a `problem`, so that the page still shows the bytes.
async fn decoded(page: &Page, message: &QueriedMessage) -> wire::DecodedMessage {
    let place =
        |offset| Named::Place(wire::Place { group: message.group.clone(), queue: message.queue, offset });
    let by = Some(message.offset.map_or_else(|| Named::MessageId(message.message_id.clone()), place));
    let request = wire::ShowDecodedMessageRequest { topic: message.topic.clone(), by };
    let problem = match page.admin.show_decoded_message(request).await {
        Ok(decoded)
            if decoded.schema.is_empty()
                || decoded.message.as_ref().is_some_and(|of| of.body == message.body) =>
        {
            return decoded;
        }
        Ok(_) => "the message is not visible yet, and another one has the same id".to_owned(),
        Err(error) => error.message,
    };
    wire::DecodedMessage { problem, ..Default::default() }
}

fn body(page: &Page, message: &QueriedMessage, decoded: &wire::DecodedMessage) -> Markup {
    let body = Body::of(message, SHOWN_BYTES_MAX);
    let by_schema = Body::of_json(&decoded.json, SHOWN_BYTES_MAX);
    let format = match decoded.format.as_str() {
        "avro" => "Avro",
        "protobuf" => "Protobuf",
        _ => "JSON Schema",
    };
    let as_json = by_schema
        .json()
        .or_else(|| by_schema.text().map(|json| readable(json).into_owned()))
        .filter(|json| !json.is_empty());
    let views = [
        ("schema", format, as_json),
        ("json", "JSON", body.json()),
        ("text", page.t("Text", "文本"), body.text().map(str::to_owned)),
        ("hex", page.t("Hex", "十六进制"), Some(body.hex())),
    ];
    let views: Vec<_> =
        views.into_iter().filter_map(|(name, label, text)| Some((name, label, text?))).collect();
    let (current, _, text) =
        views.iter().find(|(name, ..)| *name == page.params.get("view")).unwrap_or(&views[0]);
    let choices: Vec<_> = views.iter().map(|(name, label, _)| (*name, *label)).collect();
    let content = html! {
        div.inset.stack #body {
            @if !decoded.problem.is_empty() {
                (notice(Tone::Warn, html! {
                    strong {
                        @if decoded.json.is_empty() { (page.t("Not decoded; these are the raw bytes", "无法解码，以下为原始字节")) }
                        @else { (page.t("Decoded in part", "仅部分解码")) }
                    }
                    p { (decoded.problem) }
                }))
            }
            // HTML drops a line break at the beginning of this element.
            pre.body.hex[*current == "hex"] tabindex="0" { "\n" (text) }
            @if body.is_compressed { (notice(Tone::Plain, page.t("The body is compressed in a format other than gzip or zlib.", "消息体使用了 gzip 和 zlib 以外的压缩格式。"))) }
            @if !decoded.schema.is_empty() { p.muted { (page.t("Schema: ", "Schema：")) (decoded.schema) } }
            @if (*current == "schema" && by_schema.is_truncated) || (*current != "schema" && body.is_truncated) {
                (notice(Tone::Plain, tr!(page, "Only the first {size} are shown.", "仅显示前 {size}。", size = format::bytes(SHOWN_BYTES_MAX as u64))))
            }
        }
    };
    card(page.terms.body, tabs(page, "view", current, &choices), content)
}

fn properties(page: &Page, message: &QueriedMessage) -> Markup {
    let t = page.terms;
    html! {
        dl.facts.inset {
            dt { (t.topic) } dd { (topic_link(&message.topic)) }
            @if message.tag.is_some() { dt { (t.tag) } dd { (chips(&message.tag)) } }
            @if !message.keys.is_empty() { dt { (t.keys) } dd { @for key in &message.keys { span.chip title=(key) { (key) } } } }
            @if let Some(group) = &message.message_group { dt { (t.message_group) } dd { (group) } }
            dt { (t.broker_group) } dd { (message.group) }
            dt { (t.queue) } dd { (message.queue) }
            @if let Some(offset) = message.offset { dt { (t.offset) } dd { (format::count(offset)) } }
            dt { (t.size) } dd { (format::bytes(message.body_bytes)) }
            dt { (page.t("Created by its producer", "生产时间")) } dd { (format::exact_time(message.born_ms)) }
            @if let Some(ms) = message.stored_ms { dt { (t.stored) } dd { (format::exact_time(ms)) } }
            @if let Some(ms) = message.deliver_at_ms { dt { (page.t("Due", "投递时间")) } dd { (format::exact_time(ms)) } }
            @if !message.born_host.is_empty() { dt { (page.t("Producer host", "生产者主机")) } dd { (message.born_host) } }
            @for (name, value) in &message.properties { dt.mono { (name) } dd.mono { (value) } }
        }
    }
}
