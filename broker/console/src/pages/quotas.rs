//! Rate limits by user, topic or consumer group, and their use.

use bytesize::ByteSize;
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::{self as wire, Quota};
use maud::{Markup, html};

use super::REFRESH_MS;
use crate::format;
use crate::forms::{action, input, select};
use crate::icons;
use crate::layout::{Section, problem};
use crate::page::{Failure, Page, Reply, Result, View};
use crate::widgets::Column::{Actions, Number, Text};
use crate::widgets::{Tone, bar, empty, slice, table};

type Choices = [(&'static str, &'static str)];

fn directions(page: &Page) -> [(&'static str, &'static str); 2] {
    [("produce", page.t("Produce", "生产")), ("consume", page.t("Consume", "消费"))]
}

fn scopes(page: &Page) -> [(&'static str, &'static str); 3] {
    [("user", page.terms.user), ("topic", page.terms.topic), ("group", page.terms.consumer_group)]
}

fn modes(page: &Page) -> [(&'static str, &'static str); 2] {
    [("pace", page.t("Pace", "匀速排队")), ("reject", page.t("Reject", "快速失败"))]
}

fn label<'v>(choices: &Choices, value: &'v str) -> &'v str {
    choices.iter().find(|(of, _)| *of == value).map_or(value, |(_, label)| label)
}

pub async fn list(page: &Page) -> Result<Reply> {
    let list = page.admin.list_quotas(Default::default()).await?;
    let may_change = page.may(Intent::OperateCluster);
    let (quotas, footer) = slice(page, "skip", &list.quotas);
    let rows = html! {
        @for status in quotas {
            @let quota = status.quota.clone().unwrap_or_default();
            @let usage = status.usage.clone().unwrap_or_default();
            tr {
                td {
                    span.chip { (label(&scopes(page), &quota.scope)) }
                    @if quota.name == "*" { (page.t("Default for each", "各自的默认值")) } @else { span.clip title=(quota.name) { (quota.name) } }
                }
                td { (label(&directions(page), &quota.direction)) }
                td { (label(&modes(page), &quota.mode)) }
                td.n { (use_of(&quota, usage.messages_per_second, quota.messages_per_second, format::decimal)) }
                td.n { (use_of(&quota, usage.bytes_per_second, quota.bytes_per_second, |rate| format::bytes(rate as u64))) }
                td.n { (format::count(usage.paced_requests)) }
                td.n { (format::count(usage.rejected_requests)) }
                td { @if may_change { div.row { (row_actions(page, &quota)) } } }
            }
        }
    };
    let columns = [
        Text(page.t("Applies to", "限流对象")),
        Text(page.t("Direction", "方向")),
        Text(page.t("Over the limit", "流控效果")),
        Number(page.t("Messages / s", "消息数 / 秒")),
        Number(page.t("Bytes / s", "字节数 / 秒")),
        Number(page.t("Paced", "排队次数")),
        Number(page.t("Rejected", "拒绝次数")),
        Actions,
    ];
    let add = page.t("Add quota", "添加配额");
    let create = html! {
        @if may_change {
            (action(page, "set-quota", add).primary(icons::PLUS).dialog(add, html! {
                div.fields {
                    (select(page.t("Direction", "方向"), "direction", "", &directions(page)))
                    (select(page.t("Applies to", "限流对象"), "scope", "", &scopes(page)))
                }
                (input(page.t("Name", "名称"), "name").required().hint(page.t("* sets the default for each one without its own rule.", "填 * 表示为没有专属规则的对象各自设置默认值。")))
                (limit_fields(page, &Quota::default()))
            }))
        }
    };
    let subtitle = page.t(
        "Limits for the whole cluster, with the current rate beside each.",
        "限额对整个集群生效，旁边显示当前速率。",
    );
    let text = page.t(
        "A quota keeps one user, topic or consumer group from crowding out the others.",
        "配额可以防止某个用户、主题或消费者组挤占其他人的资源。",
    );
    View::new(Section::Quotas).subtitle(subtitle).actions(create).live(REFRESH_MS).show(html! {
        section.card {
            @if list.quotas.is_empty() { (empty(page, icons::QUOTAS, page.t("No quotas", "还没有配额"), text, Some("ledgermq admin quota set produce:topic:orders --messages 1000"))) }
            @else { (table(page, &columns, rows)) (footer) }
        }
    })
}

/// The rate of a default rule is a sum over many subjects, so it is not compared with the limit.
fn use_of(quota: &Quota, rate: f64, limit: u64, text: fn(f64) -> String) -> Markup {
    let share = rate / limit.max(1) as f64;
    html! {
        @if limit > 0 && quota.name != "*" { span.lead { (bar(if share >= 0.9 { Tone::Warn } else { Tone::Info }, share)) } }
        (text(rate)) span.muted { " / " @if limit == 0 { "∞" } @else { (text(limit as f64)) } }
    }
}

fn limit_fields(page: &Page, quota: &Quota) -> Markup {
    let or_empty = |value: u64| if value == 0 { String::new() } else { value.to_string() };
    let (unlimited, default) = (page.t("No limit", "不限"), page.t("Default", "默认"));
    html! {
        div.fields {
            (input(page.t("Messages per second", "每秒消息数"), "messages").number().value(or_empty(quota.messages_per_second)).example(unlimited))
            (input(page.t("Bytes per second", "每秒字节数"), "bytes").value(or_empty(quota.bytes_per_second)).example(unlimited)
                .hint(page.t("Such as 10MiB.", "例如 10MiB。")))
            (input(page.t("Burst in ms", "突发时长（毫秒）"), "burst_ms").number().value(or_empty(quota.burst_ms.into())).example(default))
            (input(page.t("Longest wait in ms", "最长排队时间（毫秒）"), "max_wait_ms").number().value(or_empty(quota.max_wait_ms.into())).example(default))
        }
        (select(page.t("Over the limit", "流控效果"), "mode", &quota.mode, &modes(page)))
    }
}

fn row_actions(page: &Page, quota: &Quota) -> Markup {
    let of = |path, label| {
        action(page, path, label)
            .with("direction", &quota.direction)
            .with("scope", &quota.scope)
            .with("name", &quota.name)
    };
    let rule = format!("{}:{}:{}", quota.direction, quota.scope, quota.name);
    html! {
        (of("set-quota", page.t("Change", "修改")).dialog(&tr!(page, "Change the quota {rule}", "修改配额 {rule}"), limit_fields(page, quota)))
        (of("delete-quota", page.terms.delete).dangerous().dialog(&tr!(page, "Delete the quota {rule}", "删除配额 {rule}"), html! {}))
    }
}

pub async fn set(page: &Page) -> Result<Reply> {
    let params = &page.params;
    let bytes = params.optional("bytes").map(|text| text.trim().parse::<ByteSize>()).transpose();
    let bytes = bytes.map_err(|_| Failure::invalid("bytes: expected a size such as 500000 or 10MiB"))?;
    let mode = params.owned("mode");
    let request = wire::SetQuotaRequest {
        direction: params.required("direction")?,
        scope: params.required("scope")?,
        name: params.required("name")?.trim().to_owned(),
        messages_per_second: params.number("messages")?.unwrap_or(0),
        bytes_per_second: bytes.map_or(0, |size| size.as_u64()),
        burst_ms: params.number("burst_ms")?.unwrap_or(0),
        // The form still has the wait of a rule that is changed from pacing to rejecting.
        max_wait_ms: if mode == "reject" { 0 } else { params.number("max_wait_ms")?.unwrap_or(0) },
        mode,
    };
    let warnings = page.admin.set_quota(request).await?.warnings;
    if warnings.is_empty() {
        return Reply::done("saved", "quotas", &[]);
    }
    let title =
        page.t("Saved, but the quota limits no client at present", "已保存，但该配额目前不会限制任何客户端");
    View::new(Section::Quotas).show(problem(Tone::Warn, title, &warnings.join("; ")))
}

pub async fn delete(page: &Page) -> Result<Reply> {
    let (direction, scope, name) =
        (page.params.required("direction")?, page.params.required("scope")?, page.params.required("name")?);
    page.admin.delete_quota(wire::DeleteQuotaRequest { direction, scope, name }).await?;
    Reply::done("deleted", "quotas", &[])
}
