//! One-way sends under a quota. Their client reads no response, so a rejection would lose the message.
//!
//! | The send | Result |
//! |---|---|
//! | cannot wait at the leader for a `pace` rule | it is retried here. Later one-way sends of the connection queue behind it, and a connection that has reached its limits is not read, which slows the client down |
//! | exceeds a `reject` rule, or is still retried when its connection has ended | it is dropped; the first drop of a connection is logged as a warning |

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::GroupName;
use ledgermq_common::message::Message;
use ledgermq_remoting::codes::response;
use tokio::sync::Mutex;

use super::{Checked, Outcome, store_alone};
use crate::Front;
use crate::connection::Connection;
use crate::refusal::Refusal;

/// The rule may be changed in the meantime.
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The one-way sends of a connection that wait for quota on this node.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The number of tasks that hold `head` or wait for it.
    tasks: AtomicUsize,
    head: Mutex<()>,
    has_warned: AtomicBool,
}

/// Stores one-way sends that were read together. Returns one outcome for each.
pub(super) async fn store(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    sends: &[&Checked],
    messages: &Arc<Vec<Message>>,
) -> Vec<Outcome> {
    let backlog = connection.one_way_backlog();
    let mut outcomes = None;
    if backlog.tasks.load(Ordering::Relaxed) == 0 {
        outcomes = Some(super::store(front, group, sends, messages).await);
    }
    let outcomes = match outcomes {
        Some(outcomes) if !outcomes.iter().any(|outcome| retry_after(outcome).is_some()) => outcomes,
        outcomes => {
            sends.iter().for_each(|send| send.admitted.release());
            backlog.tasks.fetch_add(1, Ordering::Relaxed);
            let stored =
                connection.until_closed(store_in_turn(front, group, backlog, sends, messages, outcomes));
            let stored = Box::pin(stored).await;
            backlog.tasks.fetch_sub(1, Ordering::Relaxed);
            let closed =
                Refusal::new(response::FLOW_CONTROL, "the connection ended while they waited for quota");
            stored.unwrap_or_else(|| vec![Err(closed); sends.len()])
        }
    };
    let mut errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
    if let Some(dropped) = errors.find(|refusal| refusal.code == response::FLOW_CONTROL)
        && !backlog.has_warned.swap(true, Ordering::Relaxed)
    {
        let (peer, reason) = (connection.peer(), &dropped.remark);
        tracing::warn!(%peer, reason, "dropped one-way sends; further drops of this connection are not logged");
    }
    outcomes
}

/// `outcomes` are those of a first attempt, if there was one.
async fn store_in_turn(
    front: &Front,
    group: &GroupName,
    backlog: &Backlog,
    sends: &[&Checked],
    messages: &Arc<Vec<Message>>,
    outcomes: Option<Vec<Outcome>>,
) -> Vec<Outcome> {
    let _head = backlog.head.lock().await;
    let mut outcomes = match outcomes {
        Some(outcomes) => outcomes,
        None => super::store(front, group, sends, messages).await,
    };
    while let Some(wait) = outcomes.iter().filter_map(retry_after).min() {
        tokio::time::sleep(wait.min(RETRY_INTERVAL_MAX)).await;
        let mut retries = Vec::new();
        for (send, outcome) in sends.iter().zip(&mut outcomes) {
            if retry_after(outcome).is_some() {
                retries.push(async move { *outcome = store_alone(front, group, send, messages).await });
            }
        }
        join_all(retries).await;
    }
    outcomes
}

/// `None` unless a `pace` rule rejected the send.
fn retry_after(outcome: &Outcome) -> Option<Duration> {
    outcome.as_ref().err()?.retry_after
}
