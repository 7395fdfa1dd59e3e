//! Open transactions and transaction conflicts.
//!
//! Both lists go through the broker groups by name. The cursor is the id of the last item, which names its group.
//! The [transactions of Kafka producers](producer_transactions) follow the half messages.

use ledgermq_common::GroupName;
use ledgermq_common::names::excerpt;
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::transactions::{Decision, DecisionSource, EndTransaction};
use ledgermq_edge::request::{Code, GroupRequest, GroupResponse};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::rocketmq::TransactionResolution;

use crate::kafka::producer_transactions;
use crate::{Cluster, Error, ErrorKind, PRODUCER_TRANSACTION_PREFIX, Result};

const PAGE_DEFAULT: u32 = 100;
const PAGE_MAX: u32 = 1000;

pub async fn list(
    cluster: &Cluster,
    request: wire::ListTransactionsRequest,
) -> Result<wire::ListTransactionsResponse> {
    let mut listed = wire::ListTransactionsResponse::default();
    let after_producer = request.after.strip_prefix(PRODUCER_TRANSACTION_PREFIX);
    let (mut wanted, mut is_topic_known) =
        (page_size(request.max), request.topic.is_empty() || after_producer.is_some());
    let groups =
        if after_producer.is_some() { Vec::new() } else { remaining_groups(cluster, &request.after)? };
    for (group, after) in groups {
        let part = wire::ListTransactionsRequest { after, max: wanted, ..request.clone() };
        match cluster.call(&group, GroupRequest::ListTransactions(part)).await? {
            GroupResponse::Transactions(page) => {
                is_topic_known = true;
                wanted = wanted.saturating_sub(u32::try_from(page.transactions.len()).unwrap_or(u32::MAX));
                listed.transactions.extend(page.transactions);
            }
            GroupResponse::Refused(refused) if refused.code == Code::TopicNotFound => {}
            other => return Err(Error::of_response(other)),
        }
        if let (0, Some(last)) = (wanted, listed.transactions.last()) {
            listed.next = last.transaction_id.clone();
            break;
        }
    }
    if !is_topic_known {
        return Err(Error::not_found(format!("there is no topic {}", excerpt(&request.topic))));
    }
    let guard = cluster.edge().guard();
    listed.transactions.retain(|of| !guard.hides(cluster.context(), Intent::InspectTopic(&of.topic)));
    if wanted > 0 && !request.only_parked {
        let (after, max) = (after_producer.unwrap_or_default(), wanted as usize);
        let page = producer_transactions::list(cluster, &request.topic, after, max).await?;
        listed.next = page.get(max - 1).map(|last| last.transaction_id.clone()).unwrap_or_default();
        listed.transactions.extend(page);
    }
    Ok(listed)
}

pub async fn show(
    cluster: &Cluster,
    request: wire::ShowTransactionRequest,
) -> Result<wire::ShowTransactionResponse> {
    if let Some(name) = request.transaction_id.strip_prefix(PRODUCER_TRANSACTION_PREFIX) {
        let transaction = Some(producer_transactions::show(cluster, name).await?);
        return Ok(wire::ShowTransactionResponse { transaction, message: None });
    }
    let (id, group) = locate(cluster, "transaction_id", &request.transaction_id)?;
    match cluster.call(&group, GroupRequest::ShowTransaction(id)).await? {
        GroupResponse::Transaction(shown) => Ok(shown),
        other => Err(Error::of_response(other)),
    }
}

pub async fn end(
    cluster: &Cluster,
    request: wire::EndTransactionRequest,
) -> Result<wire::EndTransactionResponse> {
    if let Some(name) = request.transaction_id.strip_prefix(PRODUCER_TRANSACTION_PREFIX) {
        if request.decision() != TransactionResolution::Rollback {
            return Err(Error::invalid_argument(
                "decision: must be ROLLBACK; only its producer knows whether a Kafka transaction is complete",
            ));
        }
        return producer_transactions::abort(cluster, name).await.map(|()| wire::EndTransactionResponse {});
    }
    let (id, group) = locate(cluster, "transaction_id", &request.transaction_id)?;
    let decision = match request.decision() {
        TransactionResolution::Commit => Decision::Commit,
        TransactionResolution::Rollback => Decision::Rollback,
        TransactionResolution::Unspecified => {
            return Err(Error::invalid_argument("decision: must be COMMIT or ROLLBACK"));
        }
    };
    let end = EndTransaction { id, topic: None, decision, source: DecisionSource::Administrator };
    match cluster.call(&group, GroupRequest::EndTransaction(end)).await? {
        GroupResponse::Done => Ok(wire::EndTransactionResponse {}),
        GroupResponse::Refused(refused) if refused.code == Code::InvalidTransactionId => {
            Err(Error::not_found(refused.message))
        }
        other => Err(Error::of_response(other)),
    }
}

pub async fn list_conflicts(
    cluster: &Cluster,
    request: wire::ListTransactionConflictsRequest,
) -> Result<wire::ListTransactionConflictsResponse> {
    let mut listed = wire::ListTransactionConflictsResponse::default();
    let (mut wanted, mut is_topic_known) = (page_size(request.max), !request.after.is_empty());
    let mut not_found = None;
    for (group, after) in remaining_groups(cluster, &request.after)? {
        let part = wire::ListTransactionConflictsRequest { topic: request.topic.clone(), after, max: wanted };
        let page: wire::ListTransactionConflictsResponse =
            match cluster.operate(&group, Operation::ListTransactionConflicts(part)).await {
                Err(error) if error.kind == ErrorKind::NotFound => {
                    not_found = Some(error);
                    continue;
                }
                page => page?,
            };
        is_topic_known = true;
        wanted = wanted.saturating_sub(u32::try_from(page.conflicts.len()).unwrap_or(u32::MAX));
        listed.conflicts.extend(page.conflicts);
        listed.next = page.next;
        if !listed.next.is_empty() {
            break;
        }
    }
    not_found.filter(|_| !is_topic_known).map_or(Ok(listed), Err)
}

pub async fn resolve(
    cluster: &Cluster,
    request: wire::ResolveTransactionRequest,
) -> Result<wire::ResolveTransactionResponse> {
    let (_, group) = locate(cluster, "transaction_id", &request.transaction_id)?;
    cluster.operate(&group, Operation::ResolveTransaction(request)).await
}

fn page_size(requested: u32) -> u32 {
    if requested == 0 { PAGE_DEFAULT } else { requested.min(PAGE_MAX) }
}

/// The broker groups from the cursor on, each with its own cursor.
fn remaining_groups(cluster: &Cluster, after: &str) -> Result<Vec<(GroupName, String)>> {
    let first = if after.is_empty() { None } else { Some(locate(cluster, "after", after)?.1) };
    let later = cluster.groups()?.into_iter().filter(|group| Some(group) > first.as_ref());
    let later: Vec<_> = later.map(|group| (group, String::new())).collect();
    Ok(first.map(|group| (group, after.to_owned())).into_iter().chain(later).collect())
}

/// Parses a transaction id, and finds the broker group that it names.
fn locate(cluster: &Cluster, field: &str, text: &str) -> Result<(TransactionId, GroupName)> {
    let id =
        TransactionId::parse(text).map_err(|error| Error::invalid_argument(format!("{field}: {error}")))?;
    match cluster.view()?.group_by_id(id.group) {
        Some(group) => Ok((id, group.name.clone())),
        None => Err(Error::not_found(format!("this cluster has no broker group {}", id.group))),
    }
}
