//! Comparisons of group identities, on which brokers and nameservers must agree (ADR 0077).

use std::fmt;

use crate::raft::GroupIdentity;

impl GroupIdentity {
    /// Whether the two are certainly different groups.
    pub fn differs_from(&self, other: &Self) -> bool {
        self.epoch != other.epoch || (self.id != 0 && other.id != 0 && self.id != other.id)
    }

    /// As [`Self::differs_from`]. An unknown identity differs from none.
    pub fn are_different(one: Option<Self>, other: Option<Self>) -> bool {
        one.zip(other).is_some_and(|(one, other)| one.differs_from(&other))
    }

    /// Whether `ledgermq restore` or `recover` created it.
    pub fn is_rebuilt(&self) -> bool {
        self.restored_ms > 0 || self.recoveries > 0
    }

    /// Whether an operator created this group after `other`, by a command that replaces a group.
    pub fn supersedes(&self, other: &Self) -> bool {
        if self.id == other.id {
            // The commands of older releases change only the epoch.
            self.epoch > other.epoch
        } else if other.id == 0 {
            self.is_rebuilt() && self.epoch > other.epoch
        } else if self.origin == other.origin {
            self.recoveries > other.recoveries
        } else {
            self.restored_ms > other.created_ms
        }
    }

    /// Keeps only what [`Self::differs_from`] reads.
    pub fn brief(self) -> Self {
        Self { id: self.id, epoch: self.epoch, ..Self::default() }
    }
}

impl fmt::Display for GroupIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}-{}", self.id, self.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bootstrap(at: u64) -> GroupIdentity {
        GroupIdentity { id: at, origin: at, created_ms: at, ..GroupIdentity::default() }
    }

    fn restore(at: u64) -> GroupIdentity {
        GroupIdentity { restored_ms: at, epoch: 100, ..bootstrap(at) }
    }

    fn recover(of: GroupIdentity, at: u64) -> GroupIdentity {
        GroupIdentity { id: at, created_ms: at, epoch: of.epoch + 100, recoveries: of.recoveries + 1, ..of }
    }

    #[test]
    fn a_later_restore_or_a_recovery_of_the_group_supersedes_it() {
        let released = |epoch| GroupIdentity { epoch, ..GroupIdentity::default() };
        for (new, old) in [
            (restore(2), bootstrap(1)),
            (restore(3), restore(2)),
            (restore(4), recover(restore(2), 3)),
            (recover(bootstrap(5), 1), bootstrap(5)),
            (restore(1), released(1)),
            (recover(released(0), 1), released(0)),
            (released(1), released(0)),
        ] {
            assert!(new.differs_from(&old) && new.supersedes(&old), "{new:?} {old:?}");
            assert!(!old.supersedes(&new), "{new:?} {old:?}");
        }
    }

    #[test]
    fn rival_groups_do_not_supersede_each_other() {
        for (one, other) in [
            (bootstrap(1), bootstrap(2)),
            (restore(1), bootstrap(2)),
            (recover(bootstrap(1), 2), recover(bootstrap(1), 3)),
            (restore(2), recover(bootstrap(1), 3)),
            (GroupIdentity { epoch: 1, ..GroupIdentity::default() }, bootstrap(1)),
        ] {
            assert!(one.differs_from(&other), "{one:?} {other:?}");
            assert!(!one.supersedes(&other) && !other.supersedes(&one), "{one:?} {other:?}");
        }
    }
}
