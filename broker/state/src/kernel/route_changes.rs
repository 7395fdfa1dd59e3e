//! The names of the topics whose routes changed recently, from which a leader updates the nameservers (ADR 0070).
//!
//! The journal is derived and not stored. Every replica keeps it, and its versions name log entries, so a new leader
//! continues where the previous one stopped. A reader whose version is not in the journal lists all topics again.

use std::collections::VecDeque;

use ledgermq_common::LogIndex;
use ledgermq_common::clock::UnixMillis;

use super::Kernel;
use super::state::{HasKernel, State};
use crate::names::TopicId;

const CHANGES_MAX: usize = 65_536;

/// The routes as they were after one log entry. The log time tells apart histories that have the same index, such as
/// those before and after a restore.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RouteVersion {
    pub index: LogIndex,
    pub log_time: UnixMillis,
}

#[derive(Debug, Default)]
pub(crate) struct RouteChanges {
    /// The journal has all changes after this version.
    oldest: RouteVersion,
    changes: VecDeque<(RouteVersion, Box<str>)>,
}

impl RouteChanges {
    fn newest(&self) -> RouteVersion {
        self.changes.back().map_or(self.oldest, |(version, _)| *version)
    }
}

impl Kernel {
    /// Records that the route of an existing topic changes with the entry that is being applied.
    pub(crate) fn note_route_change(&mut self, topic: TopicId) {
        let Some(topic) = self.topics.get(&topic) else { return };
        let version = RouteVersion { index: self.applying_index, log_time: self.scalars.now };
        let journal = &mut self.route_changes;
        if journal.changes.back().is_some_and(|(at, name)| *at == version && **name == *topic.name) {
            return;
        }
        if journal.changes.len() >= CHANGES_MAX
            && let Some((dropped, _)) = journal.changes.pop_front()
        {
            journal.oldest = dropped;
        }
        journal.changes.push_back((version, topic.name.as_str().into()));
    }

    /// The journal of a state that was loaded begins at that state.
    pub(crate) fn begin_route_changes(&mut self) {
        let index = self.scalars.applied.unwrap_or_default().index;
        let oldest = RouteVersion { index, log_time: self.scalars.now };
        self.route_changes = RouteChanges { oldest, changes: VecDeque::new() };
    }
}

impl<S: HasKernel> State<S> {
    pub fn route_version(&self) -> RouteVersion {
        self.applied_state().kernel().route_changes.newest()
    }

    /// Returns about `max` names of topics that were created, changed or deleted after `since`, and the version that
    /// includes these changes. Returns `None` if the journal does not have `since`.
    pub fn route_changes(&self, since: RouteVersion, max: usize) -> Option<(RouteVersion, Vec<String>)> {
        let applied = self.applied_state();
        let RouteChanges { oldest, changes } = &applied.kernel().route_changes;
        let first = changes.partition_point(|(version, _)| version.index <= since.index);
        let before = first.checked_sub(1).map_or(*oldest, |at| changes[at].0);
        if before != since {
            return None;
        }
        let (mut reached, mut names) = (since, Vec::new());
        for (version, name) in changes.range(first..) {
            // The changes of one entry stay together.
            if names.len() >= max && *version != reached {
                break;
            }
            reached = *version;
            names.push(name.to_string());
        }
        Some((reached, names))
    }
}
