//! The transactions of Kafka producers, in the calls that list, show and end half messages.
//!
//! `topic` is one of the transaction's topics, and `message_id` lists its partitions, as in `audit[0] orders[0,3]`.

use ledgermq_common::features;
use ledgermq_common::names::excerpt;
use ledgermq_edge::kafka::producers::{DecideTransaction, ProducerError, TransactionStatus, TransactionalId};
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::transaction::State;

use crate::{Cluster, Error, Result};

/// With the transactional id, it forms the id of such a transaction. The id of a half message has no colon.
pub const PRODUCER_TRANSACTION_PREFIX: &str = "kafka:";
/// Topics of a transaction, partitions of a topic, and transactions in a sentence.
const SHOWN_MAX: usize = 16;

/// The first `max` transactions after this transactional id that have not completed, in `topic` unless that is empty.
pub(crate) async fn list(
    cluster: &Cluster,
    topic: &str,
    after: &str,
    max: usize,
) -> Result<Vec<wire::Transaction>> {
    let (edge, context, mut listed) = (cluster.edge(), cluster.context().by_this_node(), Vec::new());
    let home = edge.router().home_group(&context).await?;
    if !edge.router().all_know(&context, &home, features::PRODUCERS).await? {
        return Ok(listed);
    }
    let is_wanted = |id: &TransactionalId| is_current(id) && id.name.as_str() > after;
    for id in edge.kafka().list_transactional_ids(&context, is_wanted).await? {
        if listed.len() >= max {
            break;
        }
        let id = edge.kafka().describe_transactional_id(&context, &id.name).await?;
        listed.extend(id.filter(is_current).and_then(|id| describe(cluster, home.as_str(), id, topic)));
    }
    Ok(listed)
}

/// A sentence about each open transaction of a topic, if the caller may list them.
pub(crate) async fn in_words(cluster: &Cluster, topic: &str) -> Result<String> {
    cluster.edge().guard().authorize(cluster.context(), [Intent::ListTransactions(topic)])?;
    let sentences = list(cluster, topic, "", SHOWN_MAX).await?.into_iter().map(|of| {
        let age_s = cluster.edge().router().now().get().saturating_sub(of.stored_ms) / 1_000;
        format!("{:?} has held {} for {age_s} s.", of.transaction_id, of.message_id)
    });
    Ok(Vec::from_iter(sentences).join(" "))
}

pub(crate) async fn show(cluster: &Cluster, name: &str) -> Result<wire::Transaction> {
    let home = cluster.edge().router().home_group(cluster.context()).await?;
    describe(cluster, home.as_str(), find(cluster, name).await?, "").ok_or_else(|| not_found(name))
}

/// The producer can abort too, and go on.
pub(crate) async fn abort(cluster: &Cluster, name: &str) -> Result<()> {
    let (edge, context) = (cluster.edge(), cluster.context().by_this_node());
    let ended = || {
        Error::failed_precondition(format!(
            "the transaction of {} has ended; list the transactions again",
            excerpt(name)
        ))
    };
    let failed = |error| if let ProducerError::Failed(refused) = error { refused.into() } else { ended() };
    let id = find(cluster, name).await?;
    match (id.status(), edge.kafka().transaction_serial(&context, name).await.map_err(failed)?) {
        (TransactionStatus::Aborting | TransactionStatus::Aborted, _) => Ok(()),
        (TransactionStatus::Open, serial @ 1..) => {
            let decide = DecideTransaction {
                transactional_id: id.name,
                producer: id.producer,
                serial,
                is_commit: false,
            };
            edge.kafka().end_epoch(&context, decide).await.map(drop).map_err(failed)
        }
        _ => Err(ended()),
    }
}

async fn find(cluster: &Cluster, name: &str) -> Result<TransactionalId> {
    let found =
        cluster.edge().kafka().describe_transactional_id(&cluster.context().by_this_node(), name).await?;
    found.ok_or_else(|| not_found(name))
}

fn not_found(name: &str) -> Error {
    Error::not_found(format!("transactional id {} has no transaction", excerpt(name)))
}

fn is_current(id: &TransactionalId) -> bool {
    matches!(
        id.status(),
        TransactionStatus::Open | TransactionStatus::Committing | TransactionStatus::Aborting
    )
}

/// Whoever asks about one topic learns of no other.
fn describe(
    cluster: &Cluster,
    home: &str,
    mut id: TransactionalId,
    topic: &str,
) -> Option<wire::Transaction> {
    let is_hidden = |intent: Intent<'_>| cluster.edge().guard().hides(cluster.context(), intent);
    id.topics
        .retain(|of| (topic.is_empty() || of.topic == topic) && !is_hidden(Intent::InspectTopic(&of.topic)));
    if (id.topics.is_empty() && !topic.is_empty()) || is_hidden(Intent::DescribeTransactionalId(&id.name)) {
        return None;
    }
    let state = match id.status() {
        TransactionStatus::Open => State::Pending,
        TransactionStatus::Committing | TransactionStatus::Committed => State::Committed,
        TransactionStatus::Aborting | TransactionStatus::Aborted => State::RolledBack,
        TransactionStatus::Empty | TransactionStatus::Unspecified => return None,
    };
    let held = id
        .topics
        .iter()
        .map(|of| format!("{}[{}]", of.topic, joined(of.partitions.iter().map(u32::to_string), ",")));
    let stored_ms = id.started_ms.unwrap_or(0);
    Some(wire::Transaction {
        transaction_id: format!("{PRODUCER_TRANSACTION_PREFIX}{}", id.name),
        group: home.to_owned(),
        topic: id.topics.first().map(|of| of.topic.clone()).unwrap_or_default(),
        state: state.into(),
        message_id: joined(held, " "),
        stored_ms,
        next_check_ms: if state == State::Pending { stored_ms + u64::from(id.timeout_ms) } else { 0 },
        ..wire::Transaction::default()
    })
}

fn joined(items: impl ExactSizeIterator<Item = String>, separator: &str) -> String {
    let more = (items.len() > SHOWN_MAX).then(|| "…".to_owned());
    Vec::from_iter(items.take(SHOWN_MAX).chain(more)).join(separator)
}
