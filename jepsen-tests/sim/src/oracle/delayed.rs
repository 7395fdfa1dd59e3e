//! What producers are told about delayed messages and their recalls.

use super::{Oracle, reminder};
use crate::model::Place;

impl Oracle {
    /// A producer was told that its delayed message is stored, and where, if it is visible.
    pub fn delayed_answered(&self, who: &str, id: &str, place: Option<Place>) {
        let mut state = self.0.lock();
        let stored = state.model.accounts().place(&reminder(id)).map(|stored| stored.place);
        if place.is_some_and(|place| state.model.accounts().copy_at(&reminder(id), place).is_none()) {
            state.violate(format!("{who} was told {id} is at {place:?}, it is at {stored:?}"));
        }
        state.delayed.insert(id.to_owned());
        state.tallies.delayed += 1;
        state.trace.event(who, format_args!("{id} is stored, visible: {place:?}"));
    }

    /// A producer was told that its message is recalled, or that it is too late for that.
    pub fn recall_answered(&self, who: &str, id: &str, is_told_so: bool) {
        let mut state = self.0.lock();
        let is_recalled = state.model.is_recalled(id);
        if !is_recalled && is_told_so {
            state.violate(format!("{who} was told that {id} is recalled, and no entry says so"));
        }
        // The leader gives this answer without an entry, so the model does not see it.
        if !is_told_so && state.model.must_remember_recall(id) {
            state.violate(format!("{who} was told that it is too late to recall {id}, which is recalled"));
        }
        state.tallies.recalled += u64::from(is_recalled);
        state.trace.event(who, format_args!("recall of {id}: {is_told_so}"));
    }
}
