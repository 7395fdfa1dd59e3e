//! Commands on their way into the log, and their answers on the way back, many at a time.
//!
//! Those who propose and openraft's core may run on different threads, and waking another thread
//! costs more than all else that a command needs there. A core that is woken for each command also
//! makes an append, a message to each follower and a sync of each. So commands gather until
//! everything that could run beside their proposers has run, and go over together; the answers of
//! those that went together come back to one task, which wakes the proposers on their own thread.
//!
//! Commands also gather while the disk or the link is the limit: with [`PIPELINE_DEPTH`] batches unanswered, the next
//! one waits for an answer, or for a small share of the time that the oldest has taken. Batches then reach the
//! followers evenly spread, about [`BATCHES_PER_COMMIT`] in the time of a commit, however long that is.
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
//! | a command that is proposed during a pause is handed over after it | the pauses are checked after it is taken |
//! | a proposer always hears of its command, also when the core stops | what is dropped is [`ProposeError::OutcomeUnknown`] |

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ledgermq_common::NodeId;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use parking_lot::Mutex;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout_at};

use super::Group;
use super::errors::ProposeError;
use crate::machine::AnyAnswer;
use crate::raft::contact::Contact;
use crate::raft::server::Raft;
use crate::raft::vocabulary::{Command, Consensus};

/// Commands that go to openraft in one message, and so in one append.
const TOGETHER_MAX: usize = 4_096;
/// Batches that may be unanswered before the next one waits.
const PIPELINE_DEPTH: usize = 3;
/// While the unanswered batches span less, waiting for the timer adds latency and saves no CPU time.
const SLOW_COMMIT: Duration = Duration::from_micros(1_500);
const BATCHES_PER_COMMIT: u32 = 16;
/// The resolution of the timer.
const GATHER_MIN: Duration = Duration::from_millis(1);
const GATHER_MAX: Duration = Duration::from_millis(25);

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
    pauses: Mutex<Pauses>,
    resumed: Notify,
    /// When each unanswered batch was handed over, oldest first.
    unanswered: Mutex<VecDeque<Instant>>,
    answered: Notify,
}

#[derive(Default)]
struct Pauses {
    last_id: u64,
    expiries: BTreeMap<u64, Instant>,
}

impl Pauses {
    fn unexpired(&mut self) -> &mut BTreeMap<u64, Instant> {
        self.expiries.retain(|_, expiry| Instant::now() < *expiry);
        &mut self.expiries
    }
}

impl Group {
    /// Keeps later proposals out of the log, for at most `limit`. Returns the id of the pause; pauses may overlap.
    pub fn pause_proposals(&self, limit: Duration) -> u64 {
        self.inner.proposals.pause(limit)
    }

    /// Ends a pause, and returns whether it was still in force.
    pub fn resume_proposals(&self, pause: u64) -> bool {
        self.inner.proposals.resume(pause)
    }
}

impl Proposals {
    fn pause(&self, limit: Duration) -> u64 {
        let mut pauses = self.pauses.lock();
        pauses.last_id += 1;
        let id = pauses.last_id;
        pauses.unexpired().insert(id, Instant::now() + limit);
        id
    }

    fn resume(&self, pause: u64) -> bool {
        let was_in_force = self.pauses.lock().unexpired().remove(&pause).is_some();
        self.resumed.notify_one();
        was_in_force
    }

    /// Waits for the pauses that have begun by now, so that a series of them cannot starve a command.
    async fn outlast_pauses(&self) {
        let begun = ..=self.pauses.lock().last_id;
        let next_expiry = || self.pauses.lock().unexpired().range(begun).next().map(|(_, expiry)| *expiry);
        while let Some(expiry) = next_expiry() {
            let _ = timeout_at(expiry, self.resumed.notified()).await;
        }
    }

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

    async fn gather(&self) {
        while let Some(due) = self.next_batch_due().filter(|due| Instant::now() < *due) {
            if timeout_at(due, self.answered.notified()).await.is_err() {
                return;
            }
        }
    }

    fn next_batch_due(&self) -> Option<Instant> {
        let unanswered = self.unanswered.lock();
        let (oldest, newest) = (*unanswered.front()?, *unanswered.back()?);
        let spacing = ((newest - oldest) / BATCHES_PER_COMMIT).clamp(GATHER_MIN, GATHER_MAX);
        (unanswered.len() >= PIPELINE_DEPTH && newest - oldest >= SLOW_COMMIT).then(|| newest + spacing)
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
        proposals.gather().await;
        let taken = proposals.take();
        proposals.outlast_pauses().await;
        let taken = taken.into_iter().filter(|proposal| !proposal.answer.is_closed());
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
                proposals.unanswered.lock().push_back(Instant::now());
                let proposals = Arc::clone(&proposals);
                tokio::spawn(async move {
                    answer(outcomes, proposers, node).await;
                    // Batches are answered in order, except when leadership ends.
                    proposals.unanswered.lock().pop_front();
                    proposals.answered.notify_one();
                });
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

    #[tokio::test(start_paused = true)]
    async fn commands_wait_until_every_pause_is_resumed_or_has_expired() {
        let (proposals, start, second) = (Proposals::default(), Instant::now(), Duration::from_secs(1));
        let (long, short) = (proposals.pause(9 * second), proposals.pause(second));
        tokio::join!(proposals.outlast_pauses(), async {
            assert!(proposals.resume(long));
            proposals.pause(9 * second);
        });
        assert_eq!(start.elapsed(), second);
        assert!(!proposals.resume(short) && !proposals.resume(long));
    }

    #[test]
    fn commands_gather_only_behind_several_slow_batches() {
        let start = Instant::now();
        let wait_after = |handed_over_us: &[u64]| {
            let times = handed_over_us.iter().map(|us| start + Duration::from_micros(*us));
            let proposals = Proposals { unanswered: Mutex::new(times.collect()), ..Proposals::default() };
            proposals.next_batch_due().map(|due| (due - start).as_micros())
        };
        assert_eq!(wait_after(&[0, 32_000]), None);
        assert_eq!(wait_after(&[0, 200, 400, 600]), None);
        assert_eq!(wait_after(&[0, 1_000, 2_000]), Some(3_000));
        assert_eq!(wait_after(&[0, 1_000, 32_000]), Some(34_000));
    }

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
