//! What a leader asks about how a consumer group consumes ([`mode`](crate::delivery::mode)).

use ledgermq_common::clock::UnixMillis;

use crate::delivery::HasDelivery;
use crate::delivery::commands::mode::SetGroupMode;
use crate::kernel::state::State;
use crate::names::{ConsumerGroupId, GroupMode};

/// Whether somebody may consume in the mode that he needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModePlan {
    /// The group is in it.
    InForce,
    /// It may be, by this entry.
    Propose(SetGroupMode),
    /// Members of the other kind consume, or did a moment ago: there is nothing for this one.
    OfOthers,
}

impl ModePlan {
    pub fn command(self) -> Option<SetGroupMode> {
        match self {
            Self::Propose(command) => Some(command),
            Self::InForce | Self::OfOthers => None,
        }
    }
}

impl<S: HasDelivery> State<S> {
    /// How the group consumes now.
    pub fn group_mode(&self, group: ConsumerGroupId) -> GroupMode {
        self.applied_state().delivery().group_mode(group)
    }

    /// Whether its members get messages where they leave it to the server.
    pub fn pops(&self, group: ConsumerGroupId) -> bool {
        self.applied_state().delivery().pops.contains(&group)
    }

    /// To be asked for a client that wants to consume. `is_leased` says whether consumers with leases were
    /// heard of lately, which only a leader knows: one that took over less than
    /// [`CLIENT_EXPIRY_MS`](ledgermq_common::limits::CLIENT_EXPIRY_MS) ago says yes. It does not matter for a
    /// group that never had a lease.
    pub fn plan_mode(
        &self,
        group: ConsumerGroupId,
        wanted: GroupMode,
        is_leased: bool,
        now: UnixMillis,
    ) -> ModePlan {
        let applied = self.applied_state();
        if applied.delivery().group_mode(group) == wanted {
            return ModePlan::InForce;
        }
        let is_free = match wanted {
            GroupMode::Leases => {
                applied.delivery().may_lease_again(group, now.max(applied.kernel().scalars.now))
            }
            GroupMode::Offsets => !is_leased || !applied.delivery().has_received(group),
        };
        let command = SetGroupMode { consumer_group: group, mode: wanted };
        if is_free { ModePlan::Propose(command) } else { ModePlan::OfOthers }
    }
}
