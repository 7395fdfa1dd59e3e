//! Check-back: asking the producers on this node for the outcome of transactions (ADR 0008).
//!
//! ```text
//! this node ── AwaitTransactionChecks (the topics of its producers) ──► leader of each group
//!           ◄── the checks that are due ──
//!           ── Event::TransactionCheck ──► a producer
//!           ── TransactionsAsked ──► leader, which counts the check in the log
//! producer  ── commit or rollback ──► any node
//! ```
//!
//! The leader counts a check only when a node reports that it asked a producer. If that producer does not respond soon,
//! another one is asked, as part of the same check.
//!
//! | Order of producers | Reason |
//! |---|---|
//! | the sender of the half message | it knows the outcome best |
//! | those that have sent half messages, round-robin | every SDK requires a checker of them |
//! | the others, round-robin | they may have no checker, and then do not respond |
//!
//! | Failure | Consequence |
//! |---|---|
//! | the leader dies after it handed out a check | the next leader hands it out again |
//! | this node dies before its report | the leader soon hands the check to another node |
//! | the report is retried | it counts once, because it has the number of the check |
//! | no producer accepts the check | there is no report, and the leader tries another node |

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ledgermq_common::{GroupName, TopicName};
use tracing::debug;

use super::channels::signal;
use super::{Clients, Event, Role, Sessions, Table};
use crate::request::topology::TopicKnowledge;
use crate::request::transactions::{
    AskedTransaction, AwaitTransactionChecks, ProducerHash, TransactionCheck,
};
use crate::request::{CallContext, GroupRequest, GroupResponse};
use crate::routing::leader_watch::PAUSE;

const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Topics in one request to a leader. A node with more watches the first ones only.
const TOPICS_MAX: usize = 10_000;
/// Senders in one request to a leader. The half messages of older ones are checked with any producer.
const SENDERS_MAX: usize = 10_000;

impl Clients {
    pub(super) fn watch_transaction_checks<'a>(&'a self, group: &'a GroupName) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let changed = self.sessions.table.lock().channels.producers_changed.subscribe();
            let request = |poll_until| {
                let topics = self.topics_to_check(group);
                (!topics.is_empty()).then(|| {
                    let senders = self.sessions.half_message_senders();
                    GroupRequest::AwaitTransactionChecks(AwaitTransactionChecks {
                        topics,
                        senders,
                        poll_until,
                    })
                })
            };
            let handle = |response| async move {
                let GroupResponse::TransactionChecks(checks) = response else { return false };
                self.ask_producers(group, &checks).await;
                true
            };
            self.router.watch_leader(group, changed, request, handle).await;
        })
    }

    /// Returns the topics that have a producer here, except those known to accept no transactions.
    fn topics_to_check(&self, group: &GroupName) -> Vec<TopicName> {
        let may_have_transactions = |topic: &TopicName| match self.router.topology().topic(group, topic) {
            TopicKnowledge::Known(description) => description.takes_halves(),
            TopicKnowledge::Absent | TopicKnowledge::Unknown => true,
        };
        let topics = self.sessions.produced_topics().into_iter();
        let topics =
            topics.filter(|(topic, has_half_messages)| *has_half_messages || may_have_transactions(topic));
        topics.map(|(topic, _)| topic).take(TOPICS_MAX).collect()
    }

    async fn ask_producers(&self, group: &GroupName, checks: &[TransactionCheck]) {
        let ask = |check: &TransactionCheck| {
            let producer = Some(self.sessions.push_check(check)?);
            Some(AskedTransaction { id: check.id, number: check.number, producer })
        };
        let asked: Vec<_> = checks.iter().filter_map(ask).collect();
        if asked.is_empty() {
            tokio::time::sleep(PAUSE).await;
            return;
        }
        let context = CallContext::internal(REPORT_TIMEOUT);
        let report = GroupRequest::TransactionsAsked(asked);
        if let Err(failed) = self.router.caller().call(group, &context, &report, context.deadline).await {
            debug!(%group, %failed, "failed to report transaction checks to the leader; they are not counted");
        }
    }
}

impl Sessions {
    /// Makes every channel of the client a transactional producer of the topic.
    pub(crate) fn record_half_message(&self, client_id: &str, topic: &TopicName) {
        let role = Role::Producer(topic.clone());
        let Table { sessions, channels, .. } = &mut *self.table.lock();
        for id in sessions.get(client_id).into_iter().flat_map(|session| &session.channels) {
            channels.add_role(*id, Role::TransactionalProducer);
            channels.add_role(*id, role.clone());
        }
        let holders = channels.by_role.get_mut(&role);
        if holders.is_some_and(|holders| !std::mem::replace(&mut holders.has_half_messages, true)) {
            signal(&channels.producers_changed);
        }
    }

    /// Returns the newest first.
    pub(super) fn half_message_senders(&self) -> Vec<ProducerHash> {
        let table = self.table.lock();
        let senders = table.channels.holders(&Role::TransactionalProducer).rev();
        senders.map(|(_, channel)| channel.producer).take(SENDERS_MAX).collect()
    }

    /// Returns each topic that has a producer here, and whether it has had a half message.
    pub(super) fn produced_topics(&self) -> Vec<(TopicName, bool)> {
        let table = self.table.lock();
        let topics = table.channels.by_role.iter().filter_map(|(role, holders)| match role {
            Role::Producer(topic) => Some((topic.clone(), holders.has_half_messages)),
            _ => None,
        });
        topics.collect()
    }

    /// Pushes the check to one producer that has not had it yet, and returns that producer.
    pub(super) fn push_check(&self, check: &TransactionCheck) -> Option<ProducerHash> {
        let role = Role::Producer(check.topic.clone());
        let mut candidates = Vec::new();
        for (id, channel) in self.table.lock().channels.holders(&role) {
            if !check.asked.contains(&channel.producer) {
                let is_sender = Some(channel.producer) == check.sender;
                let rank = (!is_sender, !channel.roles.contains(&Role::TransactionalProducer));
                candidates.push((rank, id, channel.producer, Arc::clone(&channel.sink)));
            }
        }
        // The sort is stable, so each rank stays in round-robin order.
        candidates.sort_by_key(|(rank, ..)| *rank);
        let (_, id, producer, _) =
            candidates.iter().find(|(.., sink)| sink.push(Event::TransactionCheck(check)))?;
        if let Some(holders) = self.table.lock().channels.by_role.get_mut(&role) {
            holders.last_chosen = *id;
        }
        Some(*producer)
    }
}
