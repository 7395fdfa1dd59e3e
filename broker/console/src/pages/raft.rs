//! The leader, term and replicas of each broker group, refreshed every second.

use std::f64::consts::TAU;

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::cluster_status_response::Group;
use ledgermq_proto::admin::{self as wire, Replica};
use maud::{Markup, html};

use crate::format::{self, NONE};
use crate::forms::{action, select};
use crate::layout::Section;
use crate::page::{Page, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Actions, Number, Text};
use crate::widgets::{Tone, bar, card, pill, table};

/// Under load a follower is always a few entries behind. Its bar is full, and its colour changes, at this lag.
const LAG_NOTABLE_ENTRIES: u64 = 1_000;

pub async fn show(page: &Page) -> Result<Reply> {
    let (status, zones) = tokio::try_join!(
        page.admin.cluster_status(Default::default()),
        page.admin.show_zones(Default::default())
    )?;
    let subtitle = page.t(
        "Each broker group replicates its log with Raft. A message is acknowledged when a majority has synced it.",
        "每个 Broker 组通过 Raft 复制日志，多数派副本刷盘后消息才会被确认。",
    );
    View::new(Section::Raft).subtitle(subtitle).live(1_000).show(html! {
        @for group in &status.groups { (broker_group(page, group, &zones)) }
        (card(page.t("Nodes", "节点"), "", nodes(page, &status, &zones)))
    })
}

pub fn node_name(page: &Page, node: u64) -> String {
    tr!(page, "Node {node}", "节点 {node}")
}

pub fn reachability(page: &Page, is_reachable: bool) -> Markup {
    if is_reachable {
        pill(Tone::Good, page.t("Up", "在线"))
    } else {
        pill(Tone::Bad, page.t("Unreachable", "不可达"))
    }
}

pub fn role(page: &Page, group: &Group, replica: &Replica) -> (Tone, &'static str) {
    if !replica.reachable {
        (Tone::Bad, page.t("Unreachable", "不可达"))
    } else if replica.node == group.leader {
        (Tone::Info, "Leader")
    } else if !replica.is_voter {
        (Tone::Plain, "Learner")
    } else if !has_leader(group) {
        (Tone::Warn, page.t("No leader", "等待选举"))
    } else if replica.lag_entries >= LAG_NOTABLE_ENTRIES {
        (Tone::Warn, page.t("Catching up", "追赶中"))
    } else {
        (Tone::Good, "Follower")
    }
}

/// Followers still name a dead leader until they elect another.
fn has_leader(group: &Group) -> bool {
    group.replicas.iter().any(|replica| replica.node == group.leader && replica.reachable)
}

fn name_with_zone(page: &Page, zones: &wire::Zones, node: u64) -> Markup {
    let placed = zones.nodes.iter().find(|it| it.node == node && !it.zone.is_empty());
    html! {
        (node_name(page, node))
        @if let Some(placed) = placed { " " span.muted title=(page.t("Zone", "可用区")) { "· " (placed.zone) } }
    }
}

fn broker_group(page: &Page, group: &Group, zones: &wire::Zones) -> Markup {
    let placed = zones.groups.iter().find(|it| it.group == group.name);
    let critical = placed.iter().flat_map(|it| &it.critical_zones);
    let preferred = placed.map(|it| it.leader_zones.join(", ")).filter(|zones| !zones.is_empty());
    let is_whole = group.replicas.iter().all(|replica| replica.reachable && replica.is_voter);
    let leader = group.replicas.iter().find(|replica| replica.node == group.leader);
    let voters = leader.map_or(0, |leader| leader.voters.len());
    let responding = group.replicas.iter().filter(|replica| replica.reachable && replica.is_voter).count();
    let (tone, state) = match (has_leader(group), is_whole) {
        (false, _) => (Tone::Bad, page.t("No leader", "无 Leader")),
        (true, false) if responding * 2 <= voters => (Tone::Bad, page.t("No quorum", "未达多数派")),
        (true, false) => (Tone::Warn, page.t("Degraded", "已降级")),
        (true, true) if group.standby => (Tone::Plain, page.t("Standby", "待命")),
        (true, true) => (Tone::Good, page.t("Healthy", "正常")),
    };
    let rows = html! {
        @for replica in &group.replicas {
            @let (tone, name) = role(page, group, replica);
            tr data-node=(replica.node) {
                td { (name_with_zone(page, zones, replica.node)) }
                td { (pill(tone, name)) }
                @for value in [replica.term, replica.last_index, replica.flushed_index, replica.committed_index, replica.applied_index] {
                    td.n { @if replica.reachable { (format::count(value)) } @else { (NONE) } }
                }
                td.n {
                    @if replica.reachable && has_leader(group) {
                        (format::count(replica.lag_entries)) (bar(tone, replica.lag_entries as f64 / LAG_NOTABLE_ENTRIES as f64))
                    } @else { (NONE) }
                }
            }
        }
    };
    let columns = [
        Text(page.t("Replica", "副本")),
        Text(page.t("Role", "角色")),
        Number(page.t("Term", "任期")),
        Number(page.t("Last index", "最新日志")),
        Number(page.t("Flushed", "已刷盘")),
        Number(page.t("Committed", "已提交")),
        Number(page.t("Applied", "已应用")),
        Number(page.t("Lag in entries", "落后条数")),
    ];
    html! {
        section.card data-group=(group.name) data-leader=[has_leader(group).then_some(group.leader)] {
            header {
                div.row {
                    h2 { (group.name) } (pill(tone, state))
                    @for zone in critical { (pill(Tone::Warn, &tr!(page, "Quorum depends on zone {zone}", "多数派依赖可用区 {zone}"))) }
                    span.muted hidden[group.replicas.iter().all(|replica| !replica.reachable)] { (tr!(page, "Term {term} · feature level {level}", "任期 {term} · 特性级别 {level}", term = group.term, level = group.feature_level)) }
                    @if let Some(preferred) = preferred { span.muted { (tr!(page, "Leader zones: {preferred}", "Leader 首选可用区：{preferred}")) } }
                }
                div.row { @if page.may(Intent::OperateCluster) { (group_actions(page, group)) } }
            }
            div.raft { (ring(page, group)) (table(page, &columns, rows)) }
        }
    }
}

/// The replicas on a circle. Their places are fixed, so a failover moves only the highlight and the lines.
fn ring(page: &Page, group: &Group) -> Markup {
    let count = group.replicas.len();
    let (radius, height) = if count > 3 { (96.0, 290) } else { (80.0, 236) };
    let place = |index: usize| {
        let angle = TAU * index as f64 / count as f64;
        let center = radius + 58.0;
        if count == 1 {
            (145.0, 130.0)
        } else {
            ((145.0 + 100.0 * angle.sin()).round(), (center - radius * angle.cos()).round())
        }
    };
    let leader = group.replicas.iter().position(|replica| replica.node == group.leader && replica.reachable);
    html! {
        svg.ring viewBox={ "0 0 290 " (height) } aria-hidden="true" {
            g {
                @if let Some((x1, y1)) = leader.map(place) {
                    @for (index, replica) in group.replicas.iter().enumerate().filter(|(index, _)| Some(*index) != leader) {
                        @let (x2, y2) = place(index);
                        line class=(role(page, group, replica).0.class()) x1=(x1) y1=(y1) x2=(x2) y2=(y2) {}
                    }
                }
            }
            @for (index, replica) in group.replicas.iter().enumerate() {
                @let (x, y) = place(index);
                @let (tone, name) = role(page, group, replica);
                @let lag = (replica.reachable && leader.is_some_and(|leader| leader != index)).then_some(replica.lag_entries);
                g class=(tone.class()) transform=(format!("translate({x} {y})")) {
                    circle r="21" {}
                    text.id y="5.5" { (replica.node) }
                    // The labels of the top replica are above it, clear of the lines.
                    text.role y=(if index > 0 { 40 } else if lag.is_some() { -42 } else { -33 }) { (name) }
                    text y=(if index > 0 { 53 } else { -29 }) {
                        @match lag {
                            Some(0) => { (page.t("in sync", "已同步")) }
                            Some(lag) => { (tr!(page, "{n} behind", "落后 {n} 条", n = format::count(lag))) }
                            None => {}
                        }
                    }
                }
            }
        }
    }
}

fn group_actions(page: &Page, group: &Group) -> Markup {
    let name = &group.name;
    let heirs = group.replicas.iter().filter(|of| of.reachable && of.is_voter && of.node != group.leader);
    let heirs: Vec<_> =
        heirs.map(|replica| (replica.node.to_string(), node_name(page, replica.node))).collect();
    html! {
        a.button href=(url("members", &[("group", name)])) { (page.t("Membership", "成员管理")) }
        @if !heirs.is_empty() {
            (action(page, "transfer", page.t("Transfer leadership", "转移 Leader")).with("group", name).dialog(
                &tr!(page, "Transfer the leadership of {name}", "转移 {name} 的 Leader"),
                html! {
                    p { (page.t("Requests are held during the handover, and no message is lost.", "切换期间请求会被暂存，不会丢失消息。")) }
                    (select(page.t("New leader", "新的 Leader"), "node", "", &heirs))
                },
            ))
        }
        @if let Some(level) = group.members_know_level.filter(|level| *level > group.feature_level) {
            (action(page, "upgrade", page.t("Upgrade", "升级")).with("group", name).dangerous().dialog(
                &tr!(page, "Raise {name} to feature level {level}", "将 {name} 升级到特性级别 {level}"),
                html! { p { (page.t("This cannot be undone: older releases can no longer run this broker group.", "此操作不可撤销：旧版本将无法再运行该 Broker 组。")) } },
            ))
        }
    }
}

fn nodes(page: &Page, status: &wire::ClusterStatusResponse, zones: &wire::Zones) -> Markup {
    let rows = html! {
        @for node in &status.nodes {
            tr {
                td { (name_with_zone(page, zones, node.id)) }
                td { (reachability(page, node.reachable)) }
                td.mono { (node.client_address) }
                td.mono { (node.peer_address) }
                td { (node.peer_tls.as_ref().map_or(NONE, |tls| tls.mode.as_str())) }
                td.n {
                    @if node.reachable && page.may(Intent::OperateCluster) {
                        a.button href=(url("drain", &[("node", &node.id.to_string())])) { (page.t("Drain", "摘流")) }
                    }
                }
            }
        }
    };
    let columns = [
        Text(page.terms.node),
        Text(page.terms.status),
        Text(page.t("Client address", "客户端地址")),
        Text(page.t("Peer address", "节点间地址")),
        Text(page.t("Peer TLS", "节点间 TLS")),
        Actions,
    ];
    table(page, &columns, rows)
}

pub async fn transfer(page: &Page) -> Result<Reply> {
    let (group, node) = (page.params.required("group")?, page.params.required_number("node")?);
    let request = wire::TransferLeadershipRequest { group, node, ..Default::default() };
    let moved = page.admin.transfer_leadership(request).await?.moved;
    Reply::done(if moved { "transferred" } else { "unchanged" }, "raft", &[("n", &node.to_string())])
}

pub async fn upgrade(page: &Page) -> Result<Reply> {
    let request = wire::UpgradeGroupRequest { group: page.params.required("group")?, ..Default::default() };
    let upgraded = page.admin.upgrade_group(request).await?;
    Reply::done(if upgraded.level > upgraded.from { "saved" } else { "unchanged" }, "raft", &[])
}
