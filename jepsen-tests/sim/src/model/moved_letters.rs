//! At the size limit, an open dead letter moves to the end of its queue: unchanged, and once from each offset.

use std::collections::BTreeSet;

use ledgermq_common::QueueOffset;
use ledgermq_state::{ConsumerGroupId, DeadLetterReason, SendBack, SendBackOutcome};

use super::Place;

/// The offsets that dead letters have left.
#[derive(Default)]
pub(super) struct MovedLetters(BTreeSet<(ConsumerGroupId, QueueOffset)>);

impl MovedLetters {
    /// Returns the offset that the letter has left, if it moved.
    pub(super) fn apply(
        &mut self,
        letters: &mut Vec<(Place, DeadLetterReason)>,
        command: &SendBack,
        outcome: SendBackOutcome,
    ) -> Result<Option<QueueOffset>, String> {
        let letter = ((command.reference.queue, command.reference.offset), command.reference.reason);
        let from = command.letter.filter(|from| letters.get(from.get() as usize) == Some(&letter));
        let from = from.ok_or_else(|| format!("{command:?} does not name its own dead letter"))?;
        match outcome {
            SendBackOutcome::Repeated | SendBackOutcome::Gone => Ok(None),
            SendBackOutcome::DeadLetter if self.0.insert((command.consumer_group, from)) => {
                letters.push(letter);
                Ok(Some(from))
            }
            _ => Err(format!("{command:?} was answered by {outcome:?}")),
        }
    }
}
