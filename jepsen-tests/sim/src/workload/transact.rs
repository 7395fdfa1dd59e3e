//! A producer's transactions: half messages, ends said once, twice or both ways, and some left open until the faults
//! are over. Somebody is asked about those, as producers of the topic are, and mostly knows nothing.

use ledgermq_common::transaction_id::TransactionId;
use ledgermq_edge::request::transactions::{
    self as asked, AskedTransaction, AwaitTransactionChecks, DecisionSource, EndTransaction, ProducerHash,
    TransactionCheck,
};
use ledgermq_edge::request::{Refused, Stored, StoredAs};
use ledgermq_state::{Decision, MessageIdHash};
use tokio::time::Instant;

use super::sending::{message_to, topic_named};
use super::*;

/// How long somebody waits to be asked who has other things to do.
const ASIDE: Duration = Duration::from_millis(100);

/// A transaction its producer has not decided yet.
pub(super) struct Open {
    pub(super) id: String,
    pub(super) body: Bytes,
    pub(super) transaction: TransactionId,
}

impl Client {
    /// Stores a half, repeating until it is answered; the id makes that safe.
    pub(super) async fn half(&mut self, id: &str, body: &Bytes) -> Open {
        let message = message_to(Book::Payments, id, body);
        loop {
            match self.send_once(&message).await {
                Ok(GroupResponse::Stored(stored))
                    if matches!(stored[..], [Stored { place: StoredAs::Half(_), .. }]) =>
                {
                    let StoredAs::Half(transaction) = stored[0].place else { continue };
                    self.oracle.half_answered(&self.who, id, transaction.half);
                    return Open { id: id.to_owned(), body: body.clone(), transaction };
                }
                Ok(answer) => {
                    self.is_surprised("a half", &answer);
                    return std::future::pending().await;
                }
                Err(NotExecuted::NotLeader { .. }) => {}
                Err(_) => self.oracle.unknown_outcome(&self.who, id),
            }
        }
    }

    /// Decides, now and then after an attempt at the opposite.
    pub(super) async fn decide(&mut self, open: &Open) {
        let decision = if self.random.random_bool(0.6) { Decision::Commit } else { Decision::Rollback };
        if self.random.random_bool(0.2) {
            let opposite = match decision {
                Decision::Commit => Decision::Rollback,
                Decision::Rollback => Decision::Commit,
            };
            self.end_once(open, opposite, DecisionSource::Producer).await;
        }
        while !self.end_once(open, decision, DecisionSource::Producer).await {}
        if self.random.random_bool(0.1) {
            self.end_of_another(open).await;
        }
    }

    /// One attempt; whether it was answered.
    pub(super) async fn end_once(&mut self, open: &Open, decision: Decision, source: DecisionSource) -> bool {
        let Open { id, body, transaction } = open;
        let answer = match self.ask_leader(&end_of(*transaction, decision, source)).await {
            Ok(answer) => answer,
            Err(NotExecuted::NotLeader { .. }) => return false,
            Err(_) => {
                self.oracle.unknown_outcome(&self.who, id);
                return false;
            }
        };
        let taken = match &answer {
            GroupResponse::Done => Some(decision),
            GroupResponse::Refused(refused) => read_taken(refused).filter(|taken| *taken != decision),
            _ => None,
        };
        let Some(taken) = taken else {
            self.is_surprised("the end of a transaction", &answer);
            return std::future::pending().await;
        };
        self.oracle.end_answered(&self.who, id, taken, body);
        true
    }

    /// Another producer is to decide, once it is asked.
    pub(super) fn leave(&mut self, half: Open) {
        let decision = if self.random.random_bool(0.6) { Decision::Commit } else { Decision::Rollback };
        self.oracle.half_left(half.transaction.half, half.id, half.body, decision);
    }

    /// A late end whose transaction id means another message by now: it may end nothing.
    async fn end_of_another(&mut self, open: &Open) {
        let other = MessageIdHash::of(format!("{}-other", open.id).as_bytes());
        let id = TransactionId { message_id_hash: other.0, ..open.transaction };
        match self.ask_leader(&end_of(id, Decision::Rollback, DecisionSource::Producer)).await {
            Ok(GroupResponse::Refused(refused)) if refused.code == Code::InvalidTransactionId => {}
            Ok(answer) => self.is_surprised("an end for another message", &answer),
            Err(_) => {}
        }
    }

    /// Is asked about what is due, and has nothing to say.
    pub(super) async fn be_asked(&mut self) {
        let Ok(GroupResponse::TransactionChecks(checks)) = self.ask_leader(&wait_for_checks(ASIDE)).await
        else {
            return;
        };
        let producer = Some(ProducerHash::of(&self.who));
        let asked = checks.iter().map(|of| AskedTransaction { id: of.id, number: of.number, producer });
        let asked: Vec<AskedTransaction> = asked.collect();
        if !asked.is_empty() {
            // Untold it does not count, and is asked again.
            drop(self.ask_leader(&GroupRequest::TransactionsAsked(asked)).await);
        }
    }
}

pub(super) fn wait_for_checks(wait: Duration) -> GroupRequest {
    let topics = vec![topic_named(Book::Payments.topic())];
    let poll_until = Instant::now() + wait;
    GroupRequest::AwaitTransactionChecks(AwaitTransactionChecks { topics, senders: Vec::new(), poll_until })
}

/// Which half a producer is asked about.
pub(super) fn asked_about(check: &TransactionCheck) -> (TransactionId, &str) {
    (check.id, &check.message.message.id)
}

fn end_of(id: TransactionId, decision: Decision, source: DecisionSource) -> GroupRequest {
    let decision = match decision {
        Decision::Commit => asked::Decision::Commit,
        Decision::Rollback => asked::Decision::Rollback,
    };
    let topic = Some(topic_named(Book::Payments.topic()));
    GroupRequest::EndTransaction(EndTransaction { id, topic, decision, source })
}

/// What was decided before, where a leader refuses another decision.
fn read_taken(refused: &Refused) -> Option<Decision> {
    match refused.message.rsplit_once(": ")? {
        (_, "COMMIT") if refused.code == Code::PreconditionFailed => Some(Decision::Commit),
        (_, "ROLLBACK") if refused.code == Code::PreconditionFailed => Some(Decision::Rollback),
        _ => None,
    }
}
