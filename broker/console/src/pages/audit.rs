//! The audit log, the newest events first.

use std::collections::BTreeSet;

use ledgermq_common::audit::{AuditEvent, Value};
use ledgermq_common::audit_log::{Event, Kind, Outcome};
use ledgermq_proto::admin as wire;
use maud::{Markup, html};

use crate::format::{self, NONE};
use crate::icons;
use crate::layout::Section;
use crate::page::{Page, ROWS, Reply, Result, View};
use crate::widgets::Column::Text;
use crate::widgets::{Tone, empty, pager, pill, table, tabs};

pub async fn list(page: &Page) -> Result<Reply> {
    let kind = page.params.get("kind");
    // Links to the pages of changes name the cursor `before`.
    let cursor = if kind.is_empty() { "before" } else { "after" };
    let from = page.params.number(cursor)?.unwrap_or(0);
    let (rows, next) =
        if kind.is_empty() { changes(page, from).await? } else { events(page, kind, from).await? };
    let kinds = [
        ("", page.t("Changes", "变更")),
        ("sign-in", page.t("Sign-ins", "登录")),
        ("denial", page.t("Denials", "拒绝")),
        ("inspection", page.t("Inspections", "消息查看")),
        ("all", page.t("All events", "全部事件")),
    ];
    let columns = [
        Text(page.t("Time", "时间")),
        Text(page.terms.user),
        Text(page.t("Address", "来源地址")),
        Text(page.t("Action", "操作")),
        Text(page.t("Resource", "资源")),
        Text(page.t("Details", "详情")),
    ];
    let subtitle = page.t(
        "Administrative changes and access through any protocol, the newest first.",
        "通过任何协议执行的管理变更和访问，最新的在最前。",
    );
    let text = page.t(
        "Events are recorded while `access.mode` is not `disabled`.",
        "`access.mode` 不为 `disabled` 时才会记录事件。",
    );
    let next = if next == 0 { String::new() } else { next.to_string() };
    View::new(Section::Audit).subtitle(subtitle).show(html! {
        section.card {
            header { (tabs(page, "kind", kind, &kinds)) }
            @if rows.0.is_empty() && next.is_empty() { (empty(page, icons::AUDIT, page.t("Nothing is recorded yet", "暂无审计记录"), text, None)) }
            @else { (table(page, &columns, rows)) }
            (pager(page, cursor, &next, ""))
        }
    })
}

async fn events(page: &Page, kind: &str, from: u64) -> Result<(Markup, u64)> {
    let kinds = Vec::from_iter((kind != "all").then(|| kind.to_owned()));
    let request = wire::ListAuditEventsRequest { from, newest_first: true, max: ROWS, kinds };
    let list = page.admin.list_audit_events(request).await?;
    let events = list.events.iter().map(|line| Event::parse(line.as_bytes()));
    let events = events.collect::<Result<Vec<_>, _>>();
    let events = events.map_err(|error| ledgermq_admin::Error::internal(error.to_string()))?;
    let rows = html! {
        @for event in &events {
            tr {
                (origin(event.at_ms, &event.by, &event.from))
                td {
                    @if event.action.is_empty() { (event.text) } @else { (event.action) } " "
                    @match event.outcome {
                        Some(Outcome::Failure) => (pill(Tone::Bad, page.t("Failed", "失败"))),
                        Some(Outcome::Unknown) => (pill(Tone::Warn, page.t("Outcome unknown", "结果未知"))),
                        _ if event.kind == Kind::Intent => span.muted { (page.t("requested", "已请求")) },
                        _ => {}
                    }
                }
                td { span.mono.clip title=(event.resource) { (event.resource) } }
                td.wrap {
                    (details(page, &event.details()))
                    @if !event.reason.is_empty() { p.muted { (event.reason) } }
                    @if let Some(n) = event.count.filter(|count| *count > 1) {
                        p.muted { (tr!(page, "{n} times", "{n} 次", n = n)) }
                    }
                }
            }
        }
    };
    Ok((rows, list.next))
}

fn origin(at_ms: u64, by: &str, from: &str) -> Markup {
    html! {
        td { (format::time(at_ms)) }
        td { @if by.is_empty() { (NONE) } @else { span.clip { (by) } } }
        td.mono { (from) }
    }
}

async fn changes(page: &Page, before: u64) -> Result<(Markup, u64)> {
    let list = page.admin.list_audit(wire::ListAuditRequest { before, max: ROWS }).await?;
    let rows = html! {
        @for record in &list.records {
            @let event = record.deed.clone().unwrap_or_default();
            tr {
                (origin(record.at_ms, &event.by, &event.from))
                @if let Some(event) = AuditEvent::parse(&event.what) {
                    td { (event.action) }
                    td { span.mono.clip title=(event.resource) { (event.resource) } }
                    td.wrap { (details(page, &event)) }
                } @else {
                    td.wrap colspan="2" { (event.what) }
                    td.wrap { (user_change(page, record)) }
                }
            }
        }
    };
    Ok((rows, list.next))
}

fn details(page: &Page, event: &AuditEvent) -> Markup {
    let text = |value: &Value| match value {
        Value::Null => NONE.to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    html! {
        @for (name, value) in &event.parameters { span.chip title=(text(value)) { (name) "=" (text(value)) } }
        @if event.truncated { "…" }
        @let changes = event.changes.iter().flatten();
        (folded(page, changes.map(|(name, change)| format!("{name}: {} → {}", text(&change.before), text(&change.after))).collect()))
    }
}

/// The properties and rules that a user lost and gained.
fn user_change(page: &Page, record: &wire::AuditRecord) -> Markup {
    let lines = |user: &wire::User| {
        let rule = |of: &wire::AclEntry| {
            format!("{} {} {} {}", of.decision, of.actions.join(","), of.resource, of.source_ips.join(","))
        };
        [user.user_type.clone(), user.user_status.clone()]
            .into_iter()
            .chain(user.acl.iter().map(rule))
            .collect()
    };
    let [before, after]: [BTreeSet<String>; 2] =
        [&record.before, &record.after].map(|user| user.as_ref().map(lines).unwrap_or_default());
    let lost = before.difference(&after).map(|line| format!("− {line}"));
    folded(page, lost.chain(after.difference(&before).map(|line| format!("+ {line}"))).collect())
}

fn folded(page: &Page, changes: Vec<String>) -> Markup {
    let lines = html! { @for change in &changes { p.muted { (change) } } };
    if changes.len() <= 2 {
        return lines;
    }
    html! { details { summary { (tr!(page, "{n} changes", "{n} 项变更", n = changes.len())) } (lines) } }
}
