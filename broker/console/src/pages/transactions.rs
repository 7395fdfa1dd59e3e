//! Half messages that wait for their outcome, and outcomes that conflicted.

use ledgermq_admin::{ListedMessage, PRODUCER_TRANSACTION_PREFIX, RowOwner};
use ledgermq_common::TransactionId;
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::resolve_transaction_request::Action;
use ledgermq_proto::admin::transaction::State;
use ledgermq_proto::admin::transaction_conflict::Kind;
use ledgermq_proto::rocketmq::TransactionResolution;
use maud::{Markup, html};

use super::REFRESH_MS;
use crate::format::{self, NONE};
use crate::forms::{action, search};
use crate::layout::Section;
use crate::page::{Failure, Page, ROWS, Reply, Result, View};
use crate::widgets::Column::{Actions, Number, Text};
use crate::widgets::{Tone, empty, message_link, pager, pill, section, table, tabs, topic_link};
use crate::{icons, previews};

pub async fn list(page: &Page) -> Result<Reply> {
    let (view, topic, after) =
        (page.params.get("view"), page.params.get("topic").trim().to_owned(), page.params.owned("after"));
    let is_allowed = page.may(Intent::ListTransactions(&topic));
    let content = if view == "conflicts" {
        let list = page
            .admin
            .list_transaction_conflicts(wire::ListTransactionConflictsRequest { topic, after, max: ROWS })
            .await;
        let rows = list.iter().flat_map(|list| &list.conflicts);
        let halves = Vec::from_iter(rows.map(|of| half(&of.group, &of.topic, &of.transaction_id)));
        let lines = previews::lines(page, &halves).await;
        section(page, &list, |list| conflicts(page, list, &lines))
    } else {
        let request =
            wire::ListTransactionsRequest { topic, only_parked: view == "parked", after, max: ROWS };
        let list = page.admin.list_transactions(request).await;
        let rows = list.iter().flat_map(|list| &list.transactions);
        let halves = Vec::from_iter(rows.map(|of| half(&of.group, &of.topic, &of.transaction_id)));
        let lines = previews::lines(page, &halves).await;
        section(page, &list, |list| open(page, list, &lines))
    };
    let views = [
        ("", page.t("Open", "未决")),
        ("parked", page.t("Parked", "已挂起")),
        ("conflicts", page.t("Conflicts", "冲突")),
    ];
    let subtitle = page.t(
        "A half message is invisible until its transaction commits. After too many unanswered checks it is parked.",
        "半事务消息在事务提交前对消费者不可见；回查多次仍无结果则会被挂起。",
    );
    View::new(Section::Transactions).subtitle(subtitle).live_if(is_allowed, REFRESH_MS).show(html! {
        section.card {
            header { (search(page, "topic", page.t("Exact topic name", "完整的主题名称"), &["view"])) (tabs(page, "view", view, &views)) }
            (content)
        }
    })
}

/// `None` for the transaction of a Kafka producer, and for one whose topic is unknown.
fn half<'a>(broker_group: &'a str, topic: &'a str, transaction_id: &str) -> Option<ListedMessage<'a>> {
    let id = TransactionId::parse(transaction_id).ok().filter(|_| !topic.is_empty())?;
    Some(ListedMessage { broker_group, owner: RowOwner::Topic(topic), offset: id.half.get() })
}

fn open(page: &Page, list: &wire::ListTransactionsResponse, lines: &[Markup]) -> Markup {
    let rows = html! {
        @for (of, line) in list.transactions.iter().zip(lines) {
            @let is_parked = of.state() == State::Parked;
            @let is_half = !of.transaction_id.starts_with(PRODUCER_TRANSACTION_PREFIX);
            tr {
                td {
                    @if is_half { (message_link(&of.topic, &of.message_id, &position(&of.group, &of.transaction_id), "")) }
                    @else { span.mono.clip { (of.transaction_id) " " (of.message_id) } }
                    (line)
                }
                td { (topic_link(&of.topic)) }
                td { @if is_parked { (pill(Tone::Warn, page.t("Parked", "已挂起"))) } @else { (pill(Tone::Info, page.t("Pending", "待确认"))) } }
                td.n { (format::duration(page.language, page.now_ms.saturating_sub(of.stored_ms))) }
                td.n { (of.checks) }
                td.n {
                    @if is_parked || !is_half { (NONE) }
                    @else if of.next_check_ms < page.now_ms { div.phrase { (page.t("When a producer connects", "等待生产者上线")) } }
                    @else { (format::clock(of.next_check_ms)) }
                }
                td {
                    @if page.may(Intent::OperateCluster) {
                        @let dialog = |decision, label, effect| decide(page, &of.transaction_id, &of.message_id, decision, label, effect);
                        div.row {
                            @if is_parked {
                                (dialog("resume", page.t("Check again", "重新回查"), page.t("Producers will be asked for the outcome again.", "将重新向生产者回查事务状态。")))
                            }
                            @if is_half { (dialog("commit", page.t("Commit", "提交"), page.t(
                                "Consumers will receive the message. Commit only if the producer's local transaction has committed.",
                                "消费者将收到该消息。请确认生产者的本地事务已经提交。",
                            ))) }
                            (dialog("rollback", page.t("Roll back", "回滚"), page.t(
                                "No consumer will receive the message. Roll back only if the producer's local transaction has failed.",
                                "消费者将不会收到该消息。请确认生产者的本地事务已经失败。",
                            )))
                        }
                    }
                }
            }
        }
    };
    let columns = [
        Text(page.t("Message", "消息")),
        Text(page.terms.topic),
        Text(page.terms.status),
        Number(page.t("Age", "已等待")),
        Number(page.t("Checks", "回查次数")),
        Number(page.t("Next check", "下次回查")),
        Actions,
    ];
    let text = page.t(
        "Half messages appear here until they commit or roll back. They need a topic of this type.",
        "半事务消息在提交或回滚之前会显示在这里。发送它们需要事务类型的主题。",
    );
    let command = "ledgermq admin topic create payments --type transaction";
    html! {
        @if list.transactions.is_empty() { (empty(page, icons::TRANSACTIONS, page.t("No transaction is waiting", "没有等待中的事务"), text, Some(command))) }
        @else { (table(page, &columns, rows)) }
        (pager(page, "after", &list.next, ""))
    }
}

fn conflicts(page: &Page, list: &wire::ListTransactionConflictsResponse, lines: &[Markup]) -> Markup {
    let rows = html! {
        @for (of, line) in list.conflicts.iter().zip(lines) {
            tr {
                td { @if of.message_id.is_empty() { span.mono.clip { (of.transaction_id) } } @else { (message_link(&of.topic, &of.message_id, &position(&of.group, &of.transaction_id), "")) } (line) }
                td { (topic_link(&of.topic)) }
                td {
                    (pill(Tone::Bad, match of.kind() {
                        Kind::CommitAfterRollback => page.t("Commit after rollback", "回滚后又提交"),
                        Kind::RollbackAfterCommit => page.t("Rollback after commit", "提交后又回滚"),
                        Kind::UnknownTransaction | Kind::Unspecified => page.t("Unknown transaction", "未知事务"),
                    }))
                }
                td { (format::time(of.recorded_ms)) }
                td {
                    @if page.may(Intent::OperateCluster) {
                        @let dialog = |decision, label, effect| decide(page, &of.transaction_id, &of.message_id, decision, label, effect);
                        div.row {
                            @if of.publishable {
                                (dialog("publish", page.t("Publish", "发布"), page.t("Consumers will receive the message that was rolled back.", "消费者将收到这条已回滚的消息。")))
                            }
                            (dialog("dismiss", page.t("Dismiss", "忽略"), page.t("The conflict is removed, and the first outcome stands.", "将移除该冲突记录，事务结果保持不变。")))
                        }
                    }
                }
            }
        }
    };
    let columns = [
        Text(page.t("Message", "消息")),
        Text(page.terms.topic),
        Text(page.t("Conflict", "冲突")),
        Text(page.t("Time", "时间")),
        Actions,
    ];
    let text = page.t(
        "A conflict is recorded when a producer contradicts the outcome of a transaction.",
        "生产者给出与事务结果相反的决定时，会在这里记录冲突。",
    );
    html! {
        @if list.conflicts.is_empty() { (empty(page, icons::CHECK, page.t("No conflicts", "没有冲突"), text, None)) }
        @else { (table(page, &columns, rows)) }
        (pager(page, "after", &list.next, ""))
    }
}

fn decide(page: &Page, id: &str, message_id: &str, decision: &str, label: &str, effect: &str) -> Markup {
    let form = action(page, "resolve-transaction", label).with("id", id).with("decision", decision);
    let form = form.with("view", page.params.get("view")).with("topic", page.params.get("topic"));
    let content = html! {
        p { (effect) }
        dl.facts {
            dt { (page.t("Transaction ID", "事务 ID")) } dd.mono { (id) }
            dt { (page.terms.message_id) } dd.mono { (message_id) }
        }
    };
    if decision == "rollback" { form.dangerous() } else { form }.dialog(label, content)
}

pub async fn resolve(page: &Page) -> Result<Reply> {
    let id = page.params.required("id")?;
    let end = |decision: TransactionResolution| {
        page.admin.end_transaction(wire::EndTransactionRequest {
            transaction_id: id.clone(),
            decision: decision.into(),
        })
    };
    let resolve = |action: Action| {
        page.admin.resolve_transaction(wire::ResolveTransactionRequest {
            transaction_id: id.clone(),
            action: action.into(),
        })
    };
    let outcome =
        |response: wire::ResolveTransactionResponse| if response.changed { "saved" } else { "unchanged" };
    let done = match page.params.get("decision") {
        "commit" => end(TransactionResolution::Commit).await.map(|_| "committed")?,
        "rollback" => end(TransactionResolution::Rollback).await.map(|_| "rolled-back")?,
        "resume" => resolve(Action::ResumeChecks).await.map(outcome)?,
        "publish" => resolve(Action::Publish).await.map(outcome)?,
        "dismiss" => resolve(Action::Dismiss).await.map(outcome)?,
        _ => return Err(Failure::invalid("decision: must be commit, rollback, resume, publish or dismiss")),
    };
    Reply::done(
        done,
        "transactions",
        &[("view", page.params.get("view")), ("topic", page.params.get("topic"))],
    )
}

fn position(broker_group: &str, transaction_id: &str) -> String {
    let id = TransactionId::parse(transaction_id);
    id.map(|id| format!("{broker_group}:{}", id.half.get())).unwrap_or_default()
}
