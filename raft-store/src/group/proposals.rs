//! Commands on their way into the log, and their answers on the way back, many at a time.
//!
//! Those who propose and openraft's core may run on different threads, and waking another thread
//! costs more than all else that a command needs there. A core that is woken for each command also
//! makes an append, a message to each follower and a sync of each. So commands gather until
//! everything that could run beside their proposers has run, and go over together; the answers of
//! those that went together come back to one task, which wakes the proposers on their own thread.
//!
//! ```text
//! proposers ── waiting ──> hand_over ── one message ──> openraft's core
//!     ^                                                      │ one wake-up, rarely more
//!     └───────── one oneshot each <── answer <───────────────┘
//! ```
//!
//! | Invariant | Kept by |
//! |---|---|
//! | commands are handed over in the order they were proposed | one list, one task |
//! | a command whose proposer is gone before it was handed over is not proposed | looked at when it is taken |
//! | a proposer always hears of its command, also when the core stops | what is dropped is [`ProposeError::OutcomeUnknown`] |

use std::sync::Arc;

use bytes::Bytes;
use ledgermq_common::NodeId;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};

use super::errors::ProposeError;
use crate::machine::AnyAnswer;
use crate::raft::contact::Contact;
use crate::raft::server::Raft;
use crate::raft::vocabulary::{Command, Consensus};

/// Commands that go to openraft in one message, and so in one append.
const TOGETHER_MAX: usize = 4_096;

type Outcome = Result<AnyAnswer, ProposeError>;

struct Proposal {
    command: Command,
    answer: oneshot::Sender<Outcome>,
}

/// What was proposed and not yet handed over. The caller bounds how much that may be.
#[derive(Default)]
pub(super) struct Proposals {
    waiting: Mutex<Vec<Proposal>>,
    has_some: Notify,
}

impl Proposals {
    /// The receiver is dropped unanswered if the command was, or may have been, lost on its way.
    pub(super) fn add(&self, command: Bytes) -> oneshot::Receiver<Outcome> {
        let (answer, answered) = oneshot::channel();
        let is_first = {
            let mut waiting = self.waiting.lock();
            waiting.push(Proposal { command: Command(command), answer });
            waiting.len() == 1
        };
        if is_first {
            self.has_some.notify_one();
        }
        answered
    }

    fn take(&self) -> Vec<Proposal> {
        let mut waiting = self.waiting.lock();
        let taken = waiting.len().min(TOGETHER_MAX);
        let rest = waiting.split_off(taken);
        if !rest.is_empty() {
            self.has_some.notify_one();
        }
        std::mem::replace(&mut *waiting, rest)
    }
}

/// Runs where the proposers run, as long as the group is open.
pub(super) async fn hand_over(proposals: Arc<Proposals>, raft: Raft, contact: Arc<Contact>, node: NodeId) {
    loop {
        proposals.has_some.notified().await;
        let taken = proposals.take().into_iter().filter(|proposal| !proposal.answer.is_closed());
        let (commands, proposers): (Vec<_>, Vec<_>) =
            taken.map(|proposal| (proposal.command, proposal.answer)).unzip();
        if commands.is_empty() {
            continue;
        }
        // Appended, they would wait with an unknown outcome; rejected, they can go to another leader.
        if contact.majority_lost_for().is_some() {
            for proposer in proposers {
                let _ = proposer.send(Err(ProposeError::NotLeader { leader: None }));
            }
            continue;
        }
        let mut outcomes = Vec::with_capacity(commands.len());
        let writes = raft.write_many(commands.into_iter().map(|command| {
            let (responder, outcome) = ProgressResponder::complete_only();
            outcomes.push(outcome);
            (command, Some(responder))
        }));
        match writes.await {
            Ok(()) => {
                tokio::spawn(answer(outcomes, proposers, node));
            }
            Err(_) => {
                for proposer in proposers {
                    let _ = proposer.send(Err(ProposeError::Stopped));
                }
            }
        }
    }
}

async fn answer<E>(
    outcomes: Vec<impl Future<Output = Result<ClientWriteResult<Consensus>, E>>>,
    proposers: Vec<oneshot::Sender<Outcome>>,
    node: NodeId,
) {
    for (outcome, proposer) in outcomes.into_iter().zip(proposers) {
        let outcome = match outcome.await {
            Ok(Ok(written)) => Ok(written.data),
            Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
                // openraft may name this replica while its lease is in doubt; that helps nobody.
                let leader = forward.leader_id.map(NodeId).filter(|leader| *leader != node);
                Err(ProposeError::NotLeader { leader })
            }
            // Appended here, and then a new leader came, or this replica stopped.
            Ok(Err(_)) | Err(_) => Err(ProposeError::OutcomeUnknown),
        };
        // The proposer may have given up; the entry is applied all the same.
        let _ = proposer.send(outcome);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn all_that_went_together_hear_when_the_core_stops() {
        // The core drops their responders.
        let outcomes = (0..3).map(|_| ProgressResponder::<Consensus, _>::complete_only().1).collect();
        let (proposers, answers): (Vec<_>, Vec<_>) = (0..3).map(|_| oneshot::channel()).unzip();
        answer(outcomes, proposers, NodeId(1)).await;
        for answered in answers {
            assert!(matches!(answered.await, Ok(Err(ProposeError::OutcomeUnknown))));
        }
    }

    #[tokio::test]
    async fn more_than_fit_into_one_message_go_in_several_and_none_is_left() {
        let proposals = Proposals::default();
        let answers: Vec<_> = (0..=TOGETHER_MAX).map(|_| proposals.add(Bytes::from_static(b"x"))).collect();
        proposals.has_some.notified().await;
        assert_eq!(proposals.take().len(), TOGETHER_MAX);
        proposals.has_some.notified().await;
        assert_eq!(proposals.take().len(), 1);
        drop(answers);
    }
}
