//! Keeps a batch out of the log while its predecessor may be missing (ADR 0075).
//!
//! Apply accepts any sequence number from a producer that the broker group may have forgotten, and it can forget one
//! between the proposal of a batch and its turn. A batch that [needs its predecessor](NewBatch::needs_predecessor) is
//! therefore proposed only if it is in order whatever is forgotten meanwhile:
//!
//! | The batch | Result |
//! |---|---|
//! | has sequence number 0 | proposed |
//! | is the next batch or a retry, by the applied state | proposed |
//! | follows a batch of the same command that apply will accept | proposed |
//! | is from a producer that may be forgotten | `UnknownProducer`, after a read barrier |
//! | anything else | the rejection that apply would give, after a read barrier |

use std::collections::BTreeMap;

use ledgermq_edge::request::NotExecuted;
use ledgermq_edge::request::records::{BatchRejection, NewBatch};
use ledgermq_state::{BatchRecord, ProducerSequence, SequenceRefusal};

use crate::kernel::{Kernel, leadership};

/// Returns the rejections among the batches of one command, by their position.
pub(super) async fn screen(
    kernel: &Kernel,
    batches: &[(&NewBatch, &BatchRecord)],
) -> Result<BTreeMap<usize, BatchRejection>, NotExecuted> {
    if !batches.iter().any(|(batch, _)| is_screened(batch)) || rejections(kernel, batches).is_empty() {
        return Ok(BTreeMap::new());
    }
    Box::pin(leadership::barrier(kernel)).await?;
    Ok(rejections(kernel, batches))
}

fn is_screened(batch: &NewBatch) -> bool {
    batch.needs_predecessor && batch.batch.header().producer.base_sequence != 0
}

fn rejections(kernel: &Kernel, batches: &[(&NewBatch, &BatchRecord)]) -> BTreeMap<usize, BatchRejection> {
    let (mut successors, mut rejections) = (BTreeMap::new(), BTreeMap::new());
    for (position, (batch, record)) in batches.iter().enumerate() {
        let Some(of) = ProducerSequence::of(record.batch.header()) else { continue };
        let key = (record.topic, record.queue.get(), of.producer);
        let follows = if successors.get(&key) == Some(&of) {
            Ok(true)
        } else {
            kernel.state.is_batch_in_order(record.topic, record.queue, of, record.count())
        };
        match (follows, is_screened(batch)) {
            (Ok(true), _) | (Ok(false), false) => {
                successors.insert(key, of.after(record.count()));
            }
            (Ok(false), true) => {
                rejections.insert(position, BatchRejection::UnknownProducer);
            }
            (Err(refusal), true) => {
                rejections.insert(position, rejection_of(refusal));
            }
            (Err(_), false) => {}
        }
    }
    rejections
}

pub(super) fn rejection_of(refusal: SequenceRefusal) -> BatchRejection {
    let kind = match refusal {
        SequenceRefusal::OutOfOrder { .. } => BatchRejection::OutOfOrderSequence,
        SequenceRefusal::StaleEpoch { .. } => BatchRejection::StaleEpoch,
        SequenceRefusal::NotInTransaction | SequenceRefusal::TransactionOpen => {
            BatchRejection::InvalidTransactionState
        }
        SequenceRefusal::TooManyRanges => BatchRejection::Policy,
    };
    kind(refusal.to_string())
}
