//! The steps of a transaction that the home group takes in one entry, as its coordinator and a participant.
//!
//! Each command has exactly the effect of the separate commands in their order, and its outcome names what is left.
//! So a failure leaves a state that the separate commands could have left, and they can continue from it.
//!
//! | Case | Consequence |
//! |---|---|
//! | the coordinator rejects the step | nothing changes |
//! | the participant has an orphan | only the coordinator's step is taken; the separate one aborts the orphan |
//! | there are other participants | the transaction stays decided until they have written their markers |
//! | the command is repeated | so is each step, without effect |

use super::Kafka;
use super::commands::transactions::{DecideAndFinish, ExtendTransaction};
use super::coordinator::{CoordinatorOutcome, DecidedTransaction, ProducerRejection};
use crate::batches::Batches;
use crate::batches::participant::ParticipantOutcome;
use crate::directory::Directory;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;

impl Kafka {
    pub(crate) fn extend_and_begin(
        &mut self,
        kernel: &mut Kernel,
        batches: &mut Batches,
        command: ExtendTransaction,
    ) -> Result<CoordinatorOutcome, ProducerRejection> {
        let outcome = self.extend_transaction(kernel, command)?;
        if let CoordinatorOutcome::Extended(begin) = outcome {
            batches.begin_transaction(kernel, begin);
        }
        Ok(outcome)
    }

    pub(crate) fn decide_and_finish(
        &mut self,
        kernel: &mut Kernel,
        batches: &mut Batches,
        directory: &Directory,
        command: &DecideAndFinish,
        effects: &mut Effects,
    ) -> Result<CoordinatorOutcome, ProducerRejection> {
        let DecideAndFinish { decide, ends_epoch, home } = command;
        let outcome = if *ends_epoch {
            self.end_epoch(kernel, decide)?
        } else {
            self.decide_transaction(kernel, decide)?
        };
        let mut finish = |mut decided: DecidedTransaction| {
            if decided.participants.contains(home)
                && batches.write_markers(kernel, decided.marker, effects) == ParticipantOutcome::Done
            {
                decided.participants.retain(|participant| participant != home);
            }
            if !decided.participants.is_empty() {
                return Some(decided);
            }
            self.complete_transaction(kernel, directory, decided.marker.serial);
            None
        };
        Ok(match outcome {
            CoordinatorOutcome::Decided(decided) => {
                finish(decided).map_or(CoordinatorOutcome::Done, CoordinatorOutcome::Decided)
            }
            CoordinatorOutcome::Initialized { producer, previous } => {
                CoordinatorOutcome::Initialized { producer, previous: previous.and_then(finish) }
            }
            other => other,
        })
    }
}
