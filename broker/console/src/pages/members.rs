//! Changing the members of a broker group after a plan, and draining a node.

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_members_request::Change;
use ledgermq_proto::admin::members_plan::Stage;
use maud::html;

use super::raft::{node_name, role};
use crate::format;
use crate::forms::{action, hidden, input};
use crate::layout::Section;
use crate::page::{Failure, Page, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Actions, Text};
use crate::widgets::{Tone, card, notice, pill, table, tile};

pub async fn show(page: &Page) -> Result<Reply> {
    page.require(Intent::OperateCluster)?;
    let name = page.params.required("group")?;
    let status = page.admin.cluster_status(Default::default()).await?;
    let Some(group) = status.groups.iter().find(|group| group.name == name) else {
        return Err(Failure::not_found(tr!(
            page,
            "Broker group {name} does not exist.",
            "Broker 组 {name} 不存在。"
        )));
    };
    let rows = html! {
        @for replica in &group.replicas {
            @let (tone, role) = role(page, group, replica);
            @let node = replica.node;
            tr {
                td { (node_name(page, node)) }
                td { (pill(tone, role)) }
                td {
                    div.row {
                        @if node != group.leader {
                            (action(page, "rejoin", page.t("Rejoin", "重新加入")).with("group", &name).with("node", node).dangerous().dialog(
                                &tr!(page, "Let node {node} rejoin {name}", "让节点 {node} 重新加入 {name}"),
                                html! { p { (page.t(
                                    "The replica leaves the group, catches up as a learner, and votes again. Until then the group tolerates fewer failures.",
                                    "该副本会先退出，再以 Learner 身份追平日志，然后恢复投票。在此期间，该组可容忍的故障数会减少。",
                                )) } },
                            ))
                        }
                        form method="post" action="plan-members" {
                            (hidden("group", &name)) (hidden("node", &node.to_string())) (hidden("change", "remove"))
                            button { (page.t("Plan removal", "预览移除")) }
                        }
                    }
                }
            }
        }
    };
    let columns = [Text(page.terms.node), Text(page.t("Role", "角色")), Actions];
    View::new(Section::Raft).title(tr!(page, "Members of {name}", "{name} 的成员")).show(html! {
        div.columns {
            (card(page.t("Replicas", "副本"), "", table(page, &columns, rows)))
            (card(page.t("Add a node", "添加节点"), "", html! {
                form.inset.stack method="post" action="plan-members" {
                    p.muted { (page.t(
                        "Start the node first, with this broker group in its configuration. You will see the plan before anything changes.",
                        "请先启动新节点，并在其配置中列出该 Broker 组。执行前会先显示变更计划。",
                    )) }
                    (hidden("group", &name)) (hidden("change", "add"))
                    div.fields {
                        (input(page.t("Node ID", "节点 ID"), "node").number().required())
                        (input(page.t("Peer address", "节点间地址"), "peer").required().example("host:port"))
                    }
                    div.buttons { button.primary { (page.t("Show the plan", "预览计划")) } }
                }
            }))
        }
    })
}

fn request(page: &Page) -> Result<wire::ChangeMembersRequest> {
    let change = match page.params.get("change") {
        "add" => Change::AddAt(page.params.required("peer")?.trim().to_owned()),
        "remove" => Change::Remove(true),
        _ => return Err(Failure::invalid("change: must be add or remove")),
    };
    let (group, node) = (page.params.required("group")?, page.params.required_number("node")?);
    Ok(wire::ChangeMembersRequest { group, node, change: Some(change), ..Default::default() })
}

/// A POST although it changes nothing: the leader connects to the given address, which a link must not cause.
pub async fn plan(page: &Page) -> Result<Reply> {
    let request = request(page)?;
    let plan = page.admin.plan_members(request.clone()).await?;
    let wire::ChangeMembersRequest { group, node, change, .. } = request;
    let adds = matches!(change, Some(Change::AddAt(_)));
    let (title, label) = if adds {
        (
            tr!(page, "Add node {node} to {group}", "将节点 {node} 加入 {group}"),
            page.t("Add the node", "添加节点"),
        )
    } else {
        (
            tr!(page, "Remove node {node} from {group}", "从 {group} 移除节点 {node}"),
            page.t("Remove the node", "移除节点"),
        )
    };
    let responding = plan.voters_after.iter().filter(|voter| !plan.silent.contains(voter)).count();
    let tolerated = responding.saturating_sub(plan.voters_after.len() / 2 + 1);
    let confirm = ["group", "node", "change", "peer"]
        .into_iter()
        .fold(action(page, "change-members", label), |form, name| form.with(name, page.params.get(name)));
    View::new(Section::Raft).title(title).subtitle(page.t("This is the plan. Nothing has changed yet.", "以下是变更计划，尚未执行。")).show(html! {
        dl.tiles {
            (tile(page.t("Voters now", "当前投票成员"), format::list(&plan.voters), ""))
            (tile(page.t("Voters afterwards", "变更后投票成员"), format::list(&plan.voters_after), ""))
            (tile(page.t("Failures tolerated afterwards", "变更后可容忍故障数"), tolerated, ""))
            (tile(page.t("Not responding", "无响应的节点"), format::list(&plan.silent), ""))
            @if adds { (tile(page.t("Log to copy", "需复制的日志"), format::bytes(plan.log_bytes), "")) }
        }
        @match plan.stage() {
            Stage::Possible => {
                (confirm.dangerous().form(html! {
                    @if tolerated == 0 {
                        (notice(Tone::Warn, page.t("Afterwards, one more failure stops this broker group.", "变更后，再有一个节点故障，该 Broker 组就会停止服务。")))
                    }
                }))
            }
            Stage::UnderWay => { (notice(Tone::Info, page.t("This change is already in progress.", "该变更正在进行中。"))) }
            Stage::Done => { (notice(Tone::Good, page.t("This change is already complete.", "该变更已经完成。"))) }
            Stage::NotCarried | Stage::Unspecified => { (notice(Tone::Bad, not_hosted(page))) }
        }
    })
}

fn not_hosted(page: &Page) -> &'static str {
    page.t(
        "The configuration of the new node does not list it in the members of this broker group. Add it there and restart the node.",
        "新节点的配置没有把它列为该 Broker 组的成员。请修改配置并重启该节点。",
    )
}

pub async fn change(page: &Page) -> Result<Reply> {
    match page.admin.change_members(request(page)?).await?.stage() {
        Stage::NotCarried => Err(Failure::invalid(not_hosted(page))),
        _ => Reply::done("members", "raft", &[]),
    }
}

pub async fn rejoin(page: &Page) -> Result<Reply> {
    let (group, node) = (page.params.required("group")?, page.params.required_number("node")?);
    page.admin.rejoin_replica(wire::RejoinReplicaRequest { group, node, ..Default::default() }).await?;
    Reply::done("members", "raft", &[])
}

pub async fn show_drain(page: &Page) -> Result<Reply> {
    let node = page.params.required_number("node")?;
    let drain = page.admin.show_drain(wire::DrainNodeRequest { node, ..Default::default() }).await?;
    let (state, form) = match (drain.draining, drain.remaining_ms) {
        (false, _) => {
            (page.t("Serving", "服务中"), action(page, "drain", page.t("Start draining", "开始摘流")))
        }
        (true, remaining_ms) => (
            if remaining_ms == 0 {
                page.t("Drained", "摘流完成")
            } else {
                page.t("Draining", "摘流中")
            },
            action(page, "drain", page.t("Cancel the drain", "取消摘流")).with("cancel", true),
        ),
    };
    let effect = page.t(
        "Before maintenance, a drain moves RocketMQ 4 clients to the other nodes. It lasts until the node restarts. \
         Other clients need none, and a stopping node hands over its leadership itself.",
        "维护前先摘流，可将 RocketMQ 4 客户端迁移到其他节点，摘流状态持续到节点重启。\
         其他客户端无需摘流；节点停止时会自动转移 Leader。",
    );
    View::new(Section::Raft).title(tr!(page, "Drain node {node}", "节点 {node} 摘流")).live(1_000).show(html! {
        dl.tiles {
            (tile(page.terms.status, state, ""))
            (tile(page.t("RocketMQ 4 connections", "RocketMQ 4 连接数"), format::count(drain.connections), ""))
            (tile(page.t("Longest remaining wait", "最长剩余等待"), format::duration(page.language, drain.remaining_ms), ""))
        }
        section.card.inset { (form.with("node", node).form(html! { p { (effect) } })) }
    })
}

pub async fn drain(page: &Page) -> Result<Reply> {
    let (node, cancel) = (page.params.required_number("node")?, page.params.optional("cancel").is_some());
    page.admin.drain_node(wire::DrainNodeRequest { node, cancel, ..Default::default() }).await?;
    Ok(Reply::Redirect(url("drain", &[("node", &node.to_string())]), None))
}
