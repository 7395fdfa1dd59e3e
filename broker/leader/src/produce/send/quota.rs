//! Describes a send to the [quotas](ledgermq_edge::policy::quotas).

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::Duration;

use ledgermq_common::QueueId;
use ledgermq_common::clock::UnixMillis;
use ledgermq_edge::policy::quotas::{Admission, Amount, Pass, Sending};
use ledgermq_edge::request::{CallContext, answer_by};
use tokio::time::Instant;

use super::Sent;
use crate::produce::Producers;

/// A paced send runs early enough to have this time for its commit.
const COMMIT_TIME: Duration = Duration::from_millis(200);

/// The time until which a quota may delay a send.
pub(crate) fn latest_start(context: &CallContext) -> Instant {
    answer_by(context).checked_sub(COMMIT_TIME).unwrap_or(context.deadline)
}

/// The broker's own writes are never limited.
pub(super) fn admit(
    producers: &Producers,
    context: &CallContext,
    sent: &[Sent<'_>],
    is_joined: bool,
) -> Admission {
    let user = context.asker.as_ref().map(|principal| &*principal.user);
    let names = sent.iter().map(|sent| sent.target.topic.name.as_str());
    if context.internal || !producers.kernel.quotas.limits_send(user, names) {
        return Admission::Now(Pass::default());
    }
    let (mut topics, mut ids, mut size) = (Vec::<(&str, Amount)>::new(), Vec::new(), Amount::default());
    let mut identity = DefaultHasher::new();
    producers.kernel.id.get().hash(&mut identity);
    for sent in sent {
        let topic = &sent.target.topic;
        // The queue and the time do not tell a retry from another message.
        let record = sent.record(QueueId(0), UnixMillis(0));
        let fingerprint = record.fingerprint();
        (topic.id.get(), record.id, fingerprint).hash(&mut identity);
        let amount = Amount { messages: 1, bytes: record.body.len() as u64 };
        size += amount;
        let position = ids.iter().position(|id| *id == topic.id).unwrap_or_else(|| {
            ids.push(topic.id);
            topics.push((&topic.name, Amount::default()));
            topics.len() - 1
        });
        if !producers.kernel.state.remembers(topic.id, record.id, fingerprint) {
            topics[position].1 += amount;
        }
    }
    let latest = latest_start(context);
    let identity = identity.finish();
    let admission =
        producers.kernel.quotas.admit(&Sending { user, topics: &topics, size, identity, is_joined, latest });
    if !matches!(admission, Admission::Now(_)) {
        // Otherwise a producer whose every send is executed twice would use only every second queue.
        ids.into_iter().for_each(|topic| producers.undo_next_queue(topic));
    }
    admission
}
