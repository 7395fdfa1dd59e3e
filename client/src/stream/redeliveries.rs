//! Keeps a message that crashes the application from using up the attempts of the messages that are prefetched with it.
//!
//! The broker counts an attempt for every lease of a lost client, unless the lease is *suspended*. So the consumer
//! suspends the lease of each redelivered message that it buffers, and *resumes* it when the application asks for a
//! message. The application gets the message after that response, or a crash might never count.
//!
//! One lease is resumed at a time. A backlog of retries would drain slowly that way, so the number grows each time the
//! application has survived as many redeliveries as a crash can leave behind.

use std::collections::{BTreeSet, VecDeque};

use super::outbox::Id;

#[derive(Default)]
pub(super) struct Redeliveries {
    /// Their first suspension has no response yet.
    pub suspending: BTreeSet<Id>,
    /// Suspended, and not behind another delivery of their lane.
    pub waiting: VecDeque<Id>,
    /// Resumed or being resumed, and still buffered.
    resumed: BTreeSet<Id>,
    /// The leases that were resumed since there was no backlog.
    streak: usize,
}

impl Redeliveries {
    pub fn next_to_resume(&mut self, prefetch: usize) -> Option<Id> {
        let at_once = 1 + self.streak / prefetch;
        if self.resumed.len() >= at_once || (at_once == 1 && !self.suspending.is_empty()) {
            return None;
        }
        let id = self.waiting.pop_front()?;
        self.resumed.insert(id);
        self.streak += 1;
        Some(id)
    }

    /// The delivery has left the buffer.
    pub fn remove(&mut self, id: Id) {
        self.resumed.remove(&id);
    }

    pub fn tick(&mut self) {
        if self.waiting.is_empty() && self.resumed.is_empty() {
            self.streak = 0;
        }
    }
}
