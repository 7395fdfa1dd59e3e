//! The nodes that the broker group is meant to have. Raft's leader makes its members follow.

use super::Kernel;
use super::commands::roster::Roster;
use super::state::{HasKernel, State};
use crate::encoding::record::alone;
use crate::encoding::record_keys::{Alone, RecordKey};

alone! { Roster => Roster, Kernel.roster }

impl Kernel {
    /// Of two changes that were made from the same roster the first one counts.
    pub(crate) fn set_roster(&mut self, roster: Roster) -> bool {
        let is_set = roster.version > self.roster.version && !roster.nodes.is_empty();
        if is_set {
            self.roster = roster;
            self.dirty.insert(RecordKey::Roster(Alone));
        }
        is_set
    }
}

impl<S: HasKernel> State<S> {
    /// `None` until the members were changed for the first time.
    pub fn roster(&self) -> Option<Roster> {
        Some(self.applied_state().kernel().roster.clone()).filter(|roster| roster.version > 0)
    }
}
