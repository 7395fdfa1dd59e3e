//! Tells the leader's [windows](super::planner::window) which offsets of a [progress](super::progress) have changed.
//!
//! Watchers are no part of the replicated state, and nothing that apply does depends on them. A follower has none.
//!
//! Invariant: as long as a progress [has](Watchers::has) a watcher, that watcher learns of every change. A watcher is
//! removed if it falls too far behind or if an offset becomes unseen again, and a new progress has none.

use std::ops::Range;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

/// Changes that one watcher may have unread.
const CHANGES_MAX: usize = 4_096;

/// Ranges of offsets that are now seen, and whose leases may have changed.
#[derive(Debug, Default)]
pub(super) struct Changes(Mutex<Vec<Range<u64>>>);

impl Changes {
    pub(super) fn take(&self) -> Vec<Range<u64>> {
        std::mem::take(&mut self.0.lock())
    }

    /// Returns `false` if there is no room.
    fn push(&self, changed: Range<u64>) -> bool {
        let mut changes = self.0.lock();
        match changes.last_mut().filter(|last| (last.start..=last.end).contains(&changed.start)) {
            Some(last) => last.end = last.end.max(changed.end),
            None => changes.push(changed),
        }
        changes.len() <= CHANGES_MAX
    }
}

#[derive(Debug, Default)]
pub(super) struct Watchers(Mutex<Vec<Weak<Changes>>>);

impl Watchers {
    pub(super) fn add(&self) -> Arc<Changes> {
        let (changes, mut watchers) = (Arc::default(), self.0.lock());
        watchers.retain(|watcher| watcher.strong_count() > 0);
        watchers.push(Arc::downgrade(&changes));
        changes
    }

    pub(super) fn has(&self, changes: &Arc<Changes>) -> bool {
        self.0.lock().iter().any(|watcher| watcher.as_ptr() == Arc::as_ptr(changes))
    }

    pub(super) fn notify(&mut self, changed: Range<u64>) {
        self.0.get_mut().retain(|watcher| watcher.upgrade().is_some_and(|of| of.push(changed.clone())));
    }

    pub(super) fn clear(&mut self) {
        self.0.get_mut().clear();
    }
}

/// Apply continues with a copy of a progress that a checkpoint holds.
impl Clone for Watchers {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }
}

/// Two states are equal whoever watches them.
impl PartialEq for Watchers {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Watchers {}
