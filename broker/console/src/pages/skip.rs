//! Moving a consumer group past a message in one queue, after a preview.

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::query_messages_request::By;
use maud::{Markup, html};

use super::messages::message_table;
use crate::format;
use crate::forms::{action, hidden, input};
use crate::layout::{Section, failure_title, problem};
use crate::page::{Page, Reply, Result, View};
use crate::widgets::{Tone, card, group_link, notice, section, tile, topic_link};

const SUBJECT: [&str; 4] = ["group", "topic", "broker_group", "queue"];

fn request(page: &Page) -> Result<wire::SkipMessagesRequest> {
    Ok(wire::SkipMessagesRequest {
        consumer_group: page.params.required("group")?,
        topic: page.params.required("topic")?,
        group: page.params.required("broker_group")?,
        queue: page.params.required_number("queue")?,
        partition: None,
        through: page.params.number("through")?,
        first: page.params.number("first")?.unwrap_or(0),
        created_ms: page.params.number("created_ms")?.unwrap_or(0),
    })
}

pub async fn preview(page: &Page) -> Result<Reply> {
    let request = request(page)?;
    page.require(Intent::UpdateGroup(&request.consumer_group))?;
    let subtitle = html! {
        (group_link(&request.consumer_group)) " · " (topic_link(&request.topic)) " · " (request.group) ":" (request.queue)
    };
    let effect = effect(page, request).await;
    let hint = page.t("Empty: only the first unconsumed message.", "留空则只跳过第一条未消费的消息。");
    View::new(Section::Groups).title(page.t("Skip messages", "跳过消息")).subtitle(subtitle).show(html! {
        form.card.inset.stack.narrow action="skip" {
            @for name in SUBJECT { (hidden(name, page.params.get(name))) }
            (input(page.t("Last offset to skip", "要跳过的最后一个位点"), "through").number().current(page).hint(hint))
            div.buttons { button { (page.t("Preview", "预览")) } }
        }
        (effect.unwrap_or_else(|failure| html! {
            div.narrow { (problem(Tone::Bad, failure_title(page, failure.status), &failure.detail)) }
        }))
    })
}

async fn effect(page: &Page, request: wire::SkipMessagesRequest) -> Result<Markup> {
    let topic = request.topic.clone();
    let wire::SkippedMessages { first, through, skipped, again, created_ms } =
        page.admin.preview_skip(request).await?;
    if skipped == 0 {
        let passed = page.t("The group has already passed this offset.", "该消费者组已越过此位点。");
        return Ok(html! { div.narrow { (notice(Tone::Plain, passed)) } });
    }
    let first = first.unwrap_or_default();
    let offsets =
        if first.offset == through { through.to_string() } else { format!("{}–{through}", first.offset) };
    let confirm = action(page, "skip", page.t("Skip messages", "跳过消息"))
        .with("through", through)
        .with("first", first.offset)
        .with("created_ms", created_ms)
        .dangerous();
    let confirm = SUBJECT.into_iter().fold(confirm, |form, name| form.with(name, page.params.get(name)));
    let content = html! {
        dl.tiles {
            (tile(page.t("Skipped", "将跳过"), format::count(skipped), tr!(page, "Offsets: {offsets}", "位点：{offsets}")))
            (tile(page.t("Delivered again", "将重复投递"), format::count(again), page.t("later messages of this queue", "该队列中靠后的消息")))
        }
        p.muted { (page.t("The messages stay in the topic. Other queues and other groups do not move.", "消息仍保留在主题中，其他队列和其他消费者组不受影响。")) }
    };
    let mut message = html! {};
    if page.may(Intent::BrowseTopic(&topic)) {
        let query = wire::QueryMessagesRequest {
            topic,
            by: Some(By::Place(first)),
            with_body: true,
            ..Default::default()
        };
        let found = page.admin.query_messages(query).await.map(|found| found.messages);
        let bodies = crate::previews::bodies(page, found.as_deref().unwrap_or_default()).await;
        let found = section(page, &found, |found| message_table(page, found, Some(&bodies)));
        message = card(page.t("The first message to be skipped", "将跳过的第一条消息"), "", found);
    }
    Ok(html! {
        (message)
        div.narrow { (card(page.t("What this will do", "效果预览"), "", html! { div.inset #preview { (confirm.form(content)) } })) }
    })
}

pub async fn apply(page: &Page) -> Result<Reply> {
    let n = page.admin.skip_messages(request(page)?).await?.skipped.to_string();
    let [group, topic] = ["group", "topic"].map(|name| page.params.get(name));
    Reply::done("skipped", "group", &[("name", group), ("topic", topic), ("n", &n)])
}
