//! Lets sends, leases, acknowledgements, ends of transactions and the publishes of devices share log entries (ADR 0069).
//!
//! The first command starts a task, which lets all other runnable tasks add their commands and then proposes them
//! together. No command waits for a timer or for an earlier entry.
//!
//! | Condition | Result |
//! |---|---|
//! | a command is alone, or the feature level is too low | it is an entry of its own |
//! | a lease finds no other command in progress | it is proposed at once, ahead of the response to the send that woke its poll |
//! | a send finds no other send in progress, or is large and finds no command waiting | it is proposed at once |
//! | apply rejects one command | the others are not affected |
//! | the proposal fails | every command of the entry gets that error |
//! | the caller has gone | the command is still proposed, and its completion runs |

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use ledgermq_common::features;
use ledgermq_edge::request::NotExecuted;
use ledgermq_state::{Answer, Command, Granted, Proposal, Typed, encode_steps};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::errors::Ended;
use super::propose::{Outcome, read_result};
use super::{Kernel, fence};

/// The commands of one entry, some hundreds. A single command may be larger.
const ENTRY_BYTES_MAX: usize = 32 * 1024;

/// It is given the group instead of owning it, because the group owns the completions that wait.
type Completion = Box<dyn FnOnce(&Arc<Kernel>, Result<Answer, Ended>) + Send>;

#[derive(Default)]
pub(super) struct SharedEntries {
    /// The commands that are not proposed yet.
    waiting: Mutex<Vec<(Bytes, Completion)>>,
    /// The number of commands that have no result yet, whether they are proposed or not.
    in_progress: AtomicUsize,
    /// The sends that have no result yet.
    sends: AtomicUsize,
}

/// Proposes an acknowledgement, a change of an invisible time, or the end of a transaction.
pub(crate) async fn propose<T>(kernel: &Arc<Kernel>, command: &Typed<T>) -> Outcome<T> {
    let encoded = command.encode(kernel.now());
    if matches!(command.command(), Command::EndTransaction(_))
        && kernel.state.feature_level() < features::SHARED_TRANSACTION_ENDS
    {
        return Box::pin(kernel.propose(encoded)).await;
    }
    propose_encoded(kernel, encoded).await
}

/// Proposes the normal or FIFO messages of one send.
pub(crate) async fn propose_send<T>(kernel: &Arc<Kernel>, proposal: Proposal<T>) -> Outcome<T> {
    let shared = &kernel.shared_entries;
    let (others, _counted) = (shared.sends.fetch_add(1, Ordering::Relaxed), Counted(&shared.sends));
    let is_alone = others == 0
        || (proposal.encoded.len() > ENTRY_BYTES_MAX / 2 && shared.waiting.lock().is_empty())
        || fence::is_executing()
        || kernel.state.feature_level() < features::SHARED_SENDS;
    if is_alone { kernel.propose(proposal).await } else { propose_encoded(kernel, proposal).await }
}

struct Counted<'a>(&'a AtomicUsize);

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Proposes any command that can be a step of a shared entry.
pub(crate) async fn propose_encoded<T>(kernel: &Arc<Kernel>, proposal: Proposal<T>) -> Outcome<T> {
    let (sender, result) = oneshot::channel();
    // The caller may have gone.
    enqueue(kernel, proposal.encoded, move |_, answer| drop(sender.send(answer)));
    read_result(&proposal.result, result.await.map_err(|_| NotExecuted::Stopping)??)
}

/// Proposes a lease. `complete` runs even if the caller has gone, and may run before this function returns.
pub(crate) fn submit_lease(
    kernel: &Arc<Kernel>,
    command: &Typed<Vec<Granted>>,
    complete: impl FnOnce(&Arc<Kernel>, Outcome<Vec<Granted>>) + Send + 'static,
) {
    let Proposal { encoded: command, result } = command.encode(kernel.now());
    let complete = move |kernel: &Arc<Kernel>, answer: Result<Answer, Ended>| {
        complete(kernel, answer.and_then(|answer| read_result(&result, answer)))
    };
    let in_progress = &kernel.shared_entries.in_progress;
    if in_progress.compare_exchange(0, 1, Ordering::Relaxed, Ordering::Relaxed).is_err() {
        return enqueue(kernel, command, complete);
    }
    let (kernel, complete): (_, Completion) = (Arc::clone(kernel), Box::new(complete));
    let mut proposal = Box::pin(async move { propose_entry(&kernel, vec![command], vec![complete]).await });
    // The first poll queues the command for Raft. A new task would do that only after all runnable tasks.
    if proposal.as_mut().now_or_never().is_none() {
        tokio::spawn(proposal);
    }
}

fn enqueue(
    kernel: &Arc<Kernel>,
    command: Bytes,
    complete: impl FnOnce(&Arc<Kernel>, Result<Answer, Ended>) + Send + 'static,
) {
    let step: (Bytes, Completion) = (command, Box::new(complete));
    kernel.shared_entries.in_progress.fetch_add(1, Ordering::Relaxed);
    let is_first = {
        let mut waiting = kernel.shared_entries.waiting.lock();
        waiting.push(step);
        waiting.len() == 1
    };
    if is_first {
        tokio::spawn(propose_waiting(Arc::clone(kernel)));
    }
}

async fn propose_waiting(kernel: Arc<Kernel>) {
    tokio::task::yield_now().await;
    let waiting = std::mem::take(&mut *kernel.shared_entries.waiting.lock());
    let may_share = kernel.state.feature_level() >= features::SHARED_DELIVERY_ENTRIES;
    let (mut entries, mut entry_bytes) = (Vec::<(Vec<Bytes>, Vec<Completion>)>::new(), 0);
    for (command, completion) in waiting {
        entry_bytes += command.len();
        match entries.last_mut().filter(|_| may_share && entry_bytes <= ENTRY_BYTES_MAX) {
            Some((commands, completions)) => {
                commands.push(command);
                completions.push(completion);
            }
            None => {
                entry_bytes = command.len();
                entries.push((vec![command], vec![completion]));
            }
        }
    }
    let proposals =
        entries.into_iter().map(|(commands, completions)| propose_entry(&kernel, commands, completions));
    join_all(proposals).await;
}

async fn propose_entry(kernel: &Arc<Kernel>, commands: Vec<Bytes>, completions: Vec<Completion>) {
    let answers = match commands.as_slice() {
        [alone] => kernel.propose_encoded(alone.clone()).await.map(|answer| vec![answer]),
        steps => {
            let entry = Proposal::shared(encode_steps(kernel.now(), steps));
            kernel.propose(entry).await.and_then(|answers| Ok(answers?))
        }
    };
    kernel.shared_entries.in_progress.fetch_sub(completions.len(), Ordering::Relaxed);
    match answers {
        Ok(answers) => {
            assert_eq!(answers.len(), completions.len(), "apply answers once for each step");
            completions.into_iter().zip(answers).for_each(|(complete, answer)| complete(kernel, Ok(answer)));
        }
        Err(ended) => completions.into_iter().for_each(|complete| complete(kernel, Err(ended.clone()))),
    }
}
