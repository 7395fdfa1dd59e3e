//! `ledgermq admin transaction`: open transactions, and conflicting ends.

use anyhow::Context as _;
use clap::Subcommand;
use ledgermq_client::Admin;
use ledgermq_common::TransactionId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::resolve_transaction_request::Action;
use ledgermq_proto::admin::transaction::State;
use ledgermq_proto::admin::transaction_conflict::Kind;
use ledgermq_proto::rocketmq::TransactionResolution;
use serde_json::{Value, json};

use crate::table::table;

/// Bytes of a body that are shown.
const BODY_SHOWN_BYTES: usize = 256;

#[derive(Debug, Subcommand)]
pub enum TransactionCommand {
    /// List undecided transactions, oldest first.
    List {
        /// List only transactions of this topic.
        #[arg(long)]
        topic: Option<String>,
        /// List only parked transactions (TRANS_CHECK_MAX_TIME_TOPIC), which reached the maximum number of
        /// checks.
        #[arg(long)]
        parked: bool,
        /// Continue after this transaction id: the `next` of the previous page.
        #[arg(long)]
        after: Option<String>,
        /// Maximum number of transactions.
        #[arg(long, default_value_t = 100)]
        max: u32,
    },
    /// Show one transaction with its message.
    Show { transaction_id: String },
    /// Commit a transaction and make its message visible. An earlier rollback is not overridden.
    Commit { transaction_id: String },
    /// Roll back a transaction and discard its message. An earlier commit is not overridden.
    Rollback { transaction_id: String },
    /// Resume the producer checks of an undecided transaction, including a parked one.
    Resume { transaction_id: String },
    /// List commits and rollbacks that were rejected because the transaction had the opposite outcome or was
    /// unknown.
    Conflicts {
        /// List only conflicts of this topic.
        #[arg(long)]
        topic: Option<String>,
        /// Continue after this transaction id: the `next` of the previous page.
        #[arg(long)]
        after: Option<String>,
        /// Maximum number of conflicts.
        #[arg(long, default_value_t = 100)]
        max: u32,
    },
    /// Deliver a rolled-back message that its producer committed later, and remove the conflict.
    Publish { transaction_id: String },
    /// Remove conflicts from the list. The outcomes stay, and the messages can no longer be published.
    Dismiss {
        #[arg(required = true)]
        transaction_ids: Vec<String>,
    },
}

pub async fn transaction(admin: &Admin, command: TransactionCommand) -> anyhow::Result<(String, Value)> {
    match command {
        TransactionCommand::List { topic, parked, after, max } => {
            let request = wire::ListTransactionsRequest {
                topic: topic.unwrap_or_default(),
                only_parked: parked,
                after: after.unwrap_or_default(),
                max,
            };
            let listed = admin.list_transactions(request).await?;
            let mut rows = table(&["transaction", "topic", "state", "message id", "stored", "checks"]);
            for open in &listed.transactions {
                rows.add_row([
                    open.transaction_id.clone(),
                    open.topic.clone(),
                    state_name(open).to_owned(),
                    open.message_id.clone(),
                    date_of(UnixMillis(open.stored_ms)),
                    open.checks.to_string(),
                ]);
            }
            let more = if listed.next.is_empty() {
                String::new()
            } else {
                format!("\n\nmore: --after {}", listed.next)
            };
            let value = json!({
                "transactions": listed.transactions.iter().map(as_json).collect::<Vec<_>>(),
                "next": listed.next,
            });
            Ok((format!("{rows}{more}"), value))
        }
        TransactionCommand::Show { transaction_id } => {
            let shown = admin.show_transaction(wire::ShowTransactionRequest { transaction_id }).await?;
            let found = shown.transaction.clone().unwrap_or_default();
            let mut text = format!(
                "transaction {} of topic {} in {}: {}\nmessage id {}, stored {}, {} checks, next check {}",
                found.transaction_id,
                found.topic,
                found.group,
                state_name(&found),
                found.message_id,
                match found.stored_ms {
                    0 => "at an unknown time".to_owned(),
                    ms => date_of(UnixMillis(ms)),
                },
                found.checks,
                match found.next_check_ms {
                    0 => "none".to_owned(),
                    ms => date_of(UnixMillis(ms)),
                },
            );
            let mut value = json!({ "transaction": as_json(&found) });
            if let Some(mut message) = shown.message {
                let encoding = message.system_properties.map_or(0, |system| system.body_encoding);
                ledgermq_common::body::decode(&mut message.body, encoding, &mut message.user_properties);
                value["message"] =
                    json!({ "properties": message.user_properties, "body_bytes": message.body.len() });
                let part = super::body::add(&mut value["message"], &message.body, BODY_SHOWN_BYTES);
                text.push_str(&format!(
                    "\nproperties {:?}\nbody, {}: {}",
                    message.user_properties,
                    crate::human::bytes(message.body.len() as u64),
                    part.escape_debug()
                ));
            }
            Ok((text, value))
        }
        TransactionCommand::Commit { transaction_id } => {
            decide(admin, transaction_id, TransactionResolution::Commit, "committed").await
        }
        TransactionCommand::Rollback { transaction_id } => {
            decide(admin, transaction_id, TransactionResolution::Rollback, "rolled back").await
        }
        TransactionCommand::Resume { transaction_id } => {
            resolve(admin, transaction_id, Action::ResumeChecks).await
        }
        TransactionCommand::Conflicts { topic, after, max } => {
            let (topic, after) = (topic.unwrap_or_default(), after.unwrap_or_default());
            conflicts(admin, wire::ListTransactionConflictsRequest { topic, after, max }).await
        }
        TransactionCommand::Publish { transaction_id } => {
            resolve(admin, transaction_id, Action::Publish).await
        }
        TransactionCommand::Dismiss { transaction_ids } => {
            // A malformed id rejects the whole command.
            for id in &transaction_ids {
                TransactionId::parse(id).with_context(|| format!("cannot dismiss \"{id}\""))?;
            }
            let (mut lines, mut values) = (Vec::new(), Vec::new());
            for transaction_id in transaction_ids {
                let (line, value) = resolve(admin, transaction_id, Action::Dismiss).await?;
                lines.push(line);
                values.push(value);
            }
            Ok((lines.join("\n"), values.into()))
        }
    }
}

async fn conflicts(
    admin: &Admin,
    request: wire::ListTransactionConflictsRequest,
) -> anyhow::Result<(String, Value)> {
    let listed = admin.list_transaction_conflicts(request).await?;
    let mut rows =
        table(&["transaction", "topic", "kind", "rejected", "message id", "recorded", "publishable"]);
    let mut values = Vec::new();
    for conflict in &listed.conflicts {
        let kind = match conflict.kind() {
            Kind::CommitAfterRollback => "commit_after_rollback",
            Kind::RollbackAfterCommit => "rollback_after_commit",
            Kind::UnknownTransaction => "unknown_transaction",
            Kind::Unspecified => "unspecified",
        };
        let rejected = conflict.rejected().as_str_name().to_lowercase();
        let source = if conflict.from_check { "check" } else { "producer" };
        rows.add_row([
            conflict.transaction_id.clone(),
            conflict.topic.clone(),
            kind.to_owned(),
            format!("{rejected} by {source}"),
            conflict.message_id.clone(),
            date_of(UnixMillis(conflict.recorded_ms)),
            if conflict.publishable { "yes" } else { "no" }.to_owned(),
        ]);
        values.push(json!({
            "transaction_id": conflict.transaction_id,
            "group": conflict.group,
            "topic": conflict.topic,
            "kind": kind,
            "rejected": rejected,
            "source": source,
            "message_id": conflict.message_id,
            "recorded_ms": conflict.recorded_ms,
            "publishable": conflict.publishable,
        }));
    }
    let more =
        if listed.next.is_empty() { String::new() } else { format!("\n\nmore: --after {}", listed.next) };
    Ok((format!("{rows}{more}"), json!({ "conflicts": values, "next": listed.next })))
}

async fn resolve(admin: &Admin, transaction_id: String, action: Action) -> anyhow::Result<(String, Value)> {
    let request =
        wire::ResolveTransactionRequest { transaction_id: transaction_id.clone(), action: action.into() };
    let changed = admin.resolve_transaction(request).await?.changed;
    let outcome = match (action, changed) {
        (Action::Publish, true) => "published",
        (Action::Publish, false) => "already committed",
        (Action::Dismiss, true) => "dismissed",
        (Action::Dismiss, false) => "not listed",
        (Action::ResumeChecks | Action::Unspecified, _) => "checks resumed",
    };
    let value = json!({ "transaction_id": transaction_id, "outcome": outcome, "changed": changed });
    Ok((format!("{outcome}: {transaction_id}"), value))
}

async fn decide(
    admin: &Admin,
    transaction_id: String,
    decision: TransactionResolution,
    done: &str,
) -> anyhow::Result<(String, Value)> {
    let request =
        wire::EndTransactionRequest { transaction_id: transaction_id.clone(), decision: decision.into() };
    admin.end_transaction(request).await?;
    Ok((format!("{done}: {transaction_id}"), json!({ "transaction_id": transaction_id, "outcome": done })))
}

fn state_name(transaction: &wire::Transaction) -> &'static str {
    match transaction.state() {
        State::Unspecified => "unknown",
        State::Pending => "pending",
        State::Parked => "parked",
        State::Committed => "committed",
        State::RolledBack => "rolled back",
    }
}

fn as_json(transaction: &wire::Transaction) -> Value {
    json!({
        "transaction_id": transaction.transaction_id,
        "group": transaction.group,
        "topic": transaction.topic,
        "state": state_name(transaction),
        "message_id": transaction.message_id,
        "stored_ms": transaction.stored_ms,
        "checks": transaction.checks,
        "next_check_ms": transaction.next_check_ms,
        "since_ms": transaction.since_ms,
    })
}
