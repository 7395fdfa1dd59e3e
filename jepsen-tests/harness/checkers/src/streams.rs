//! Producers that keep several sends in flight, and transactions of several messages.
//!
//! | Anomaly | Meaning |
//! |---|---|
//! | `reordered` | a queue holds two messages of one [pipeline](crate::history::Sending::pipeline) in the wrong order |
//! | `unbalanced-transfer` | the amounts that a consumer group received of one transfer do not add up to 0 |
//!
//! The sends of a transfer complete with its transaction: `ok` if it committed and `fail` if it aborted. So
//! [`queue_log`](crate::queue_log) finds aborted reads, and [`total_queue`](crate::total_queue) lost commits. This
//! checker adds atomicity, which also holds when nobody knows the outcome.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::history::{Operation, Sending, Span};
use crate::messages::{Messages, Place};
use crate::verdict::{Findings, Verdict};

/// Whether the checker has anything to say about a send.
pub fn concerns(send: &Sending) -> bool {
    send.pipeline.is_some() || send.transfer.is_some()
}

pub fn check(spans: &[Span<'_>]) -> Verdict {
    let messages = Messages::of(spans);
    let mut findings = Findings::of("streams");
    let sends = spans.iter().filter_map(|span| match span.asked {
        Operation::Send(send) if concerns(send) => Some((send.number, send)),
        _ => None,
    });
    let sends: HashMap<u64, &Sending> = sends.collect();
    let mut stored: BTreeSet<(Place, u64)> = BTreeSet::new();
    let mut transfers = BTreeSet::new();
    for (name, group) in messages.groups() {
        // A redelivery counts once, and a message at a second place counts again.
        let received: BTreeSet<_> =
            group.deliveries.iter().filter_map(|of| Some((of.place?, of.number))).collect();
        let mut sums: BTreeMap<u64, i64> = BTreeMap::new();
        for (transfer, amount) in received.iter().filter_map(|(_, number)| sends.get(number)?.transfer) {
            let sum = sums.entry(transfer).or_default();
            *sum = sum.saturating_add(amount);
        }
        for (transfer, sum) in sums.iter().filter(|(_, sum)| **sum != 0) {
            findings.fatal("unbalanced-transfer", || {
                format!("{name} received a sum of {sum} for transfer {transfer}")
            });
        }
        transfers.extend(sums.into_keys());
        stored.extend(received);
    }
    let mut last = BTreeMap::new();
    for &(place, number) in &stored {
        let Some(pipeline) = sends.get(&number).and_then(|send| send.pipeline) else { continue };
        if let Some(before) = last.insert((pipeline, place.queue), number).filter(|before| *before > number) {
            findings.fatal("reordered", || {
                format!("{number} is at {}, after {before}", messages.place_name(place))
            });
        }
    }
    findings.count("messages", stored.len());
    findings.count("transfers", transfers.len());
    findings.verdict(stored.is_empty().then_some("no delivery has a queue position"))
}
