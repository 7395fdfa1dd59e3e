//! What precedes the response to an edge that asks for duplicates (ADR 0085).

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{QueueId, features};
use ledgermq_edge::produce::record_batches::packing;
use ledgermq_edge::request::{Purpose, Question, SendRequest};
use ledgermq_state::{Generation, HandOverSends, TopicView, Typed};

use super::{Sent, Target, resends};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::leadership::barrier;
use crate::produce::Producers;

pub(super) async fn before_send(
    producers: &Producers,
    topic: &TopicView,
    send: &SendRequest,
) -> Result<(), Ended> {
    let check = || resends::as_copies(producers, &send.messages, |_| Some(topic.id));
    let copies = resends::confirmed(&producers.kernel, check).await?;
    let keys = || {
        let target =
            Target { topic: topic.clone(), generation: Generation(0), is_question: true, queue: QueueId(0) };
        let batch = packing::is_candidate(send)
            .then(|| HandOverSends::key_of_batch(topic.id, packing::identity(&send.messages)));
        // One message is enough to reject a send that is retried as a whole.
        let count =
            if batch.is_some() && send.purpose != Purpose::Ask(Question::TakeBack) { 1 } else { usize::MAX };
        copies
            .as_ref()
            .unwrap_or(&send.messages)
            .iter()
            .take(count)
            .map(|message| key_of(&Sent { message, target: &target }))
            .chain(batch)
            .collect()
    };
    settle(&producers.kernel, send.purpose, keys).await
}

pub(super) async fn before_batch(kernel: &Kernel, question: Purpose, sent: &[Sent<'_>]) -> Result<(), Ended> {
    settle(kernel, question, || sent.iter().map(key_of).collect()).await
}

fn key_of(sent: &Sent<'_>) -> u64 {
    let record = sent.record(QueueId(0), UnixMillis(0));
    HandOverSends::key_of_message(sent.target.topic.id, record.id, record.fingerprint())
}

/// Afterwards the state has every send that was acknowledged, also by a later leader.
async fn settle(kernel: &Kernel, question: Purpose, keys: impl FnOnce() -> Vec<u64>) -> Result<(), Ended> {
    // A full disk stores no other attempt, and its reserve is not for sends.
    if question == Purpose::Ask(Question::RepeatsOnly)
        || kernel.state.feature_level() < features::SEND_HANDOVERS
        || kernel.check_room_for_messages().is_err()
    {
        return Ok(barrier(kernel).await?);
    }
    let command = HandOverSends { keys: keys(), is_taken_back: question == Purpose::Ask(Question::TakeBack) };
    kernel.propose(Typed::HandOverSends(command).encode(kernel.now())).await??;
    Ok(())
}
