//! The groups that this node hosts and that are not open, each with the reason.

use std::collections::BTreeMap;
use std::fmt;

use ledgermq_common::GroupName;
use tokio::sync::watch;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Closed {
    /// The log and the state are being recovered.
    Opening,
    /// The replica opens once it has a leader, disk space or the decision of the operator.
    Waiting(String),
    /// The last attempt to open the replica failed.
    Failed(String),
}

impl fmt::Display for Closed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Opening => f.write_str("its log and state are being recovered"),
            Self::Waiting(reason) | Self::Failed(reason) => f.write_str(reason),
        }
    }
}

pub struct ClosedGroups {
    hosted: usize,
    closed: watch::Sender<BTreeMap<GroupName, Closed>>,
}

impl ClosedGroups {
    pub fn all_opening(hosted: impl Iterator<Item = GroupName>) -> Self {
        let closed: BTreeMap<_, _> = hosted.map(|name| (name, Closed::Opening)).collect();
        Self { hosted: closed.len(), closed: watch::Sender::new(closed) }
    }

    pub fn list(&self) -> BTreeMap<GroupName, Closed> {
        self.closed.borrow().clone()
    }

    /// Returns whether the reason changed.
    pub fn set(&self, group: &GroupName, reason: Closed) -> bool {
        self.closed.send_if_modified(|closed| closed.insert(group.clone(), reason.clone()) != Some(reason))
    }

    pub fn opened(&self, group: &GroupName) {
        self.closed.send_if_modified(|closed| closed.remove(group).is_some());
    }

    /// Resolves when the first attempt to open each group has an outcome.
    pub async fn attempted(&self) {
        let mut closed = self.closed.subscribe();
        // The sender outlives this borrow, so the wait cannot fail.
        drop(closed.wait_for(|closed| closed.values().all(|reason| *reason != Closed::Opening)).await);
    }

    /// Resolves with the first group and its error when every hosted group has failed to open.
    pub async fn all_failed(&self) -> (GroupName, String) {
        let mut changes = self.closed.subscribe();
        loop {
            let closed = changes.borrow_and_update().clone();
            let failed = closed.values().filter(|reason| matches!(reason, Closed::Failed(_))).count();
            if let Some((group, reason)) = closed.into_iter().next().filter(|_| failed == self.hosted) {
                return (group, reason.to_string());
            }
            drop(changes.changed().await);
        }
    }
}
