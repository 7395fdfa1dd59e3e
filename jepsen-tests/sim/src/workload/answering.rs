//! Producers that answer for half messages their sender left open, each connected to one node and no other.
//!
//! What a half is to become they know as the members of a producer group do: from what they have in
//! common. Of a half that nobody decides they know nothing, and are asked until it is parked.

use ledgermq_edge::request::transactions::{DecisionSource, TransactionCheck};

use super::transact::{Open, asked_about, wait_for_checks};
use super::*;

/// A wait without anything to ask ends after this.
const WAIT: Duration = Duration::from_millis(400);

impl Workload {
    pub(super) async fn answer(self, node: usize) {
        let who = format!("answering producer {node}");
        let mut waiting = self.client(&who, 700 + node as u64);
        let mut deciding = self.client(&who, 710 + node as u64);
        while !self.all_is_answered() {
            waiting.turn_to(node);
            for check in waiting.checks().await {
                let (transaction, asked) = asked_about(&check);
                let Some((id, body, decision)) = self.oracle.left_half(transaction.half) else { continue };
                if asked != id {
                    self.oracle.violate(format_args!("{who} was shown {asked} and asked about {id}"));
                }
                let half = Open { id, body, transaction };
                deciding.end_once(&half, decision, DecisionSource::Check).await;
            }
        }
        self.stage.answering_done.fetch_add(1, Ordering::SeqCst);
    }

    fn all_is_answered(&self) -> bool {
        self.stage.is_healed()
            && self.stage.producers_done() == self.plan.producers
            && self.oracle.left_halves_have_ended()
            && self.oracle.abandoned_are_parked()
    }
}

impl Client {
    /// Waits at its node, which waits at the leader in its place.
    async fn checks(&mut self) -> Vec<TransactionCheck> {
        match self.ask(&wait_for_checks(WAIT), Request::Await).await {
            Ok(GroupResponse::TransactionChecks(checks)) => checks,
            Ok(answer) => {
                self.is_surprised("a wait", &answer);
                Vec::new()
            }
            Err(_) => Vec::new(),
        }
    }
}
