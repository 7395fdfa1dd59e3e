//! Delayed messages that are not due yet.

use ledgermq_common::audit::{AuditEvent, fields, json};
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use maud::{Markup, html};

use super::REFRESH_MS;
use crate::forms::{action, search};
use crate::layout::Section;
use crate::page::{Page, ROWS, Reply, Result, View};
use crate::widgets::Column::{Actions, Number, Text};
use crate::widgets::{chips, empty, incomplete, message_link, pager, section, table, topic_link};
use crate::{format, icons};

pub async fn list(page: &Page) -> Result<Reply> {
    let (topic, after) = (page.params.get("topic").trim().to_owned(), page.params.owned("after"));
    let is_allowed = page.may(Intent::SearchMessages(&topic));
    let list = page.admin.list_timers(wire::ListTimersRequest { topic, after, max: ROWS, from_ms: 0 }).await;
    let subtitle = page.t(
        "Delayed messages, the earliest first. They can be recalled until they are due.",
        "定时和延时消息，按投递时间排序，到期前可以撤回。",
    );
    View::new(Section::Timers).subtitle(subtitle).live_if(is_allowed, REFRESH_MS).show(html! {
        section.card {
            header { (search(page, "topic", page.t("Exact topic name", "完整的主题名称"), &[])) }
            (section(page, &list, |list| timers(page, list)))
        }
    })
}

fn timers(page: &Page, list: &wire::TimerPage) -> Markup {
    let t = page.terms;
    let rows = html! {
        @for timer in &list.timers {
            tr {
                td { (format::time(timer.deliver_at_ms)) }
                td.n { (format::duration(page.language, timer.deliver_at_ms.saturating_sub(page.now_ms))) }
                td { (topic_link(&timer.topic)) }
                @let at = if timer.topic == timer.origin_topic { format!("{}:{}", timer.group, timer.physical_offset) } else { String::new() };
                td { (message_link(&timer.origin_topic, &timer.message_id, &at, "")) }
                td { (chips(&timer.keys)) }
                td.n {
                    @if !timer.recall_handle.is_empty() && page.may(Intent::Produce(&timer.topic)) {
                        (action(page, "recall", page.t("Recall", "撤回")).dangerous().with("topic", &timer.topic)
                            .with("handle", &timer.recall_handle).with("filter", page.params.get("topic")).dialog(
                            page.t("Recall this message", "撤回该消息"),
                            html! { p.mono { (timer.message_id) } p { (page.t("No consumer will receive it.", "消费者将不会收到该消息。")) } },
                        ))
                    }
                }
            }
        }
    };
    let columns = [
        Text(page.t("Due", "投递时间")),
        Number(page.t("Remaining", "剩余时间")),
        Text(t.topic),
        Text(t.message_id),
        Text(t.keys),
        Actions,
    ];
    let text = page.t(
        "Send a message with a delay to a topic of type delay.",
        "向定时类型的主题发送一条带延时的消息试试。",
    );
    let pending =
        tr!(page, "Pending in all topics: {n}", "所有主题共 {n} 条待投递", n = format::count(list.pending));
    html! {
        (incomplete(page, &list.unavailable))
        @if !list.timers.is_empty() { (table(page, &columns, rows)) }
        @else if list.next.is_empty() && list.unavailable.is_empty() {
            (empty(page, icons::CLOCK, page.t("No message is scheduled", "没有待投递的定时消息"), text,
                Some("ledgermq send --topic reminders --delay 10m --body hello")))
        }
        (pager(page, "after", &list.next, &pending))
    }
}

pub async fn recall(page: &Page) -> Result<Reply> {
    let (topic, handle) = (page.params.required("topic")?, page.params.required("handle")?);
    let (context, intent) = (page.admin.context()?, Intent::Produce(&topic));
    let parameters = fields(json!({ "topic": topic, "recall_handle": handle }));
    let event = AuditEvent::new("recall message", &intent.resource(), parameters);
    page.web
        .admin()
        .change(&context, &[intent], event, |_| page.web.recall(&context, &topic, &handle))
        .await?;
    Reply::done("recalled", "timers", &[("topic", page.params.get("filter"))])
}
