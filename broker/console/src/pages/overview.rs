//! The health of the cluster with its reasons, its traffic, and the greatest lags.

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::{self as wire, ConsumerGroupOrder, Severity, TopicOrder};
use maud::{Markup, html};

use super::{REFRESH_MS, groups, raft, topics};
use crate::format::{self, NONE};
use crate::layout::Section;
use crate::page::{Page, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Number, Text};
use crate::widgets::{
    Tone, bar, card, group_link, pill, section, table, tile, topic_link, verdict, with_code,
};
use crate::{chart, codes};

const TOP: u32 = 5;

pub async fn show(page: &Page) -> Result<Reply> {
    if !page.may(Intent::InspectCluster) {
        return Ok(Reply::Redirect("topics".to_owned(), None));
    }
    let busiest = wire::ListTopicStatsRequest {
        order: TopicOrder::Rate.into(),
        hide_internal: true,
        max: TOP,
        ..Default::default()
    };
    let slowest = wire::ListConsumerGroupStatsRequest {
        order: ConsumerGroupOrder::Lag.into(),
        max: TOP,
        ..Default::default()
    };
    let (health, status, history, busiest, slowest) = tokio::join!(
        page.admin.check_health(Default::default()),
        page.admin.cluster_status(Default::default()),
        page.admin.show_history(Default::default()),
        page.admin.list_topic_stats(busiest),
        page.admin.list_consumer_group_stats(slowest),
    );
    let status = status?;
    let latest = chart::latest(&history);
    let rates = latest.and_then(|point| point.rates);
    let reachable = status.nodes.iter().filter(|node| node.reachable).count();
    let or_none = |value: Option<String>| value.unwrap_or_else(|| NONE.to_owned());
    let all = |target: &str| html! { a href=(target) { (page.t("View all", "查看全部")) } };
    let subtitle = tr!(page, "Cluster {name}", "集群 {name}", name = status.cluster);
    View::new(Section::Overview).subtitle(subtitle).live(REFRESH_MS).show(html! {
        div #health { (section(page, &health, |report| findings(page, report))) }
        dl.tiles {
            (tile(page.t("Nodes up", "在线节点"), format!("{reachable} / {}", status.nodes.len()),
                tr!(page, "Broker groups: {n}", "{n} 个 Broker 组", n = status.groups.len())))
            (tile(page.terms.rate_in, or_none(rates.map(|rates| format::decimal(rates.messages_in))),
                or_none(rates.map(|rates| format::byte_rate(rates.bytes_in)))))
            (tile(page.terms.rate_out, or_none(rates.map(|rates| format::decimal(rates.messages_out))),
                or_none(rates.map(|rates| format::byte_rate(rates.bytes_out)))))
            (tile(page.terms.lag, or_none(latest.map(|point| format::count(point.lag))),
                page.t("messages, all groups", "条消息，全部消费者组")))
            (tile(page.terms.topics, or_none(busiest.as_ref().ok().map(|list| format::count(list.total))), all("topics")))
            (tile(page.terms.consumer_groups, or_none(slowest.as_ref().ok().map(|list| format::count(list.total))), all("groups")))
        }
        div.columns { (chart::messages(page, &history, true)) (chart::lag(page, &history)) }
        div.columns {
            (card(page.t("Busiest topics", "最活跃的主题"), all("topics?order=rate"),
                section(page, &busiest, |list| busiest_topics(page, &list.topics))))
            (card(page.t("Greatest lag", "堆积最多的消费者组"), all("groups?order=lag"),
                section(page, &slowest, |list| greatest_lags(page, &list.consumer_groups))))
        }
        div.columns {
            (chart::bytes(page, &history))
            (card(page.t("Nodes", "节点"), all("raft"), nodes(page, &status)))
        }
    })
}

fn severity(page: &Page, severity: Severity) -> (Tone, &'static str) {
    match severity {
        Severity::Ok | Severity::Notice => (Tone::Plain, page.t("Notice", "提示")),
        Severity::Warning => (Tone::Warn, page.t("Warning", "警告")),
        Severity::Critical => (Tone::Bad, page.t("Critical", "严重")),
    }
}

fn findings(page: &Page, report: &wire::HealthReport) -> Markup {
    let (tone, title, summary) = match report.verdict() {
        Severity::Ok | Severity::Notice => (
            Tone::Good,
            page.t("The cluster is healthy", "集群运行正常"),
            page.t(
                "Every broker group has a leader and serves its clients.",
                "所有 Broker 组都有 Leader，服务正常。",
            ),
        ),
        Severity::Warning => (
            Tone::Warn,
            page.t("The cluster needs attention", "集群需要关注"),
            page.t("Clients are still served.", "客户端仍可正常使用。"),
        ),
        Severity::Critical => (
            Tone::Bad,
            page.t("The cluster has a critical problem", "集群存在严重问题"),
            page.t(
                "Some clients are not served, or data is at risk.",
                "部分客户端无法使用，或数据存在风险。",
            ),
        ),
    };
    let reasons = html! {
        p { (summary) }
        ul {
            @for (index, finding) in report.findings.iter().enumerate() {
                @let is_remedy_next = report.findings.get(index + 1).is_some_and(|next| next.remedy == finding.remedy);
                @let (tone, label) = severity(page, finding.severity());
                @let (message, remedy) = codes::finding(page.language, finding);
                li data-code=(finding.code) {
                    (pill(tone, label))
                    div {
                        (with_code(&message)) " "
                        @if let Some(target) = subject(finding) { a href=(target) { (page.t("Show", "查看")) } }
                        @if !is_remedy_next { p { (with_code(&remedy)) } }
                    }
                }
            }
            @if report.omitted > 0 { li.muted { (tr!(page, "And {n} more.", "另有 {n} 项。", n = report.omitted)) } }
        }
    };
    verdict(tone, title, reasons)
}

/// The page about a finding's subject.
fn subject(finding: &wire::Finding) -> Option<String> {
    Some(match finding.code.as_str() {
        "dead_letters" => url("dead-letters", &[("group", &finding.consumer_group)]),
        "transactions_parked" => "transactions?view=parked".to_owned(),
        "transaction_conflicts" => "transactions?view=conflicts".to_owned(),
        "open_to_everybody" | "access_problem" => "users".to_owned(),
        _ if !finding.consumer_group.is_empty() => url("group", &[("name", &finding.consumer_group)]),
        _ if !finding.topic.is_empty() => url("topic", &[("name", &finding.topic)]),
        _ if finding.node != 0 || !finding.group.is_empty() => "raft".to_owned(),
        _ => return None,
    })
}

fn busiest_topics(page: &Page, list: &[wire::TopicStats]) -> Markup {
    if list.is_empty() {
        return topics::none_yet(page);
    }
    let t = page.terms;
    let rows = html! {
        @for topic in list {
            @let rates = topic.rates.unwrap_or_default();
            tr {
                td.name { (topic_link(&topic.name)) }
                td.n { (format::decimal(rates.messages_in)) }
                td.n { (format::decimal(rates.messages_out)) }
                td.n { (format::count(topic.messages)) }
            }
        }
    };
    table(page, &[Text(t.topic), Number(t.rate_in), Number(t.rate_out), Number(t.messages)], rows)
}

fn greatest_lags(page: &Page, list: &[wire::ConsumerGroupStats]) -> Markup {
    if list.is_empty() {
        return groups::none_yet(page, "orders");
    }
    let (t, greatest) = (page.terms, groups::greatest(list.iter().map(|group| group.lag)));
    let rows = html! {
        @for group in list { tr { td.name { (group_link(&group.name)) } (groups::lag_cells(page, group.lag, greatest)) } }
    };
    table(page, &[Text(t.consumer_group), Number(t.lag), Number(t.lag_age)], rows)
}

fn nodes(page: &Page, status: &wire::ClusterStatusResponse) -> Markup {
    let rows = html! {
        @for node in &status.nodes {
            @let replicas = status.groups.iter().flat_map(|group| &group.replicas).filter(|replica| replica.node == node.id);
            tr {
                td { (raft::node_name(page, node.id)) }
                td { (raft::reachability(page, node.reachable)) }
                td.n { (status.groups.iter().filter(|group| group.leader == node.id).count()) }
                td.n {
                    @if let Some(disk) = replicas.filter_map(|replica| replica.disk).min_by_key(|disk| disk.free_bytes) {
                        @let used = 1.0 - disk.free_bytes as f64 / disk.size_bytes.max(1) as f64;
                        span.muted { (tr!(page, "{free} free", "剩余 {free}", free = format::bytes(disk.free_bytes))) " · " }
                        (format!("{:.0} %", used * 100.0)) (bar(if used > 0.9 { Tone::Bad } else { Tone::Info }, used))
                    } @else { (NONE) }
                }
            }
        }
    };
    let (leads, disk) = (page.t("Groups led", "Leader 数"), page.t("Disk used", "磁盘使用率"));
    table(page, &[Text(page.terms.node), Text(page.terms.status), Number(leads), Number(disk)], rows)
}
