//! The section `[balancer]`.

use serde::{Deserialize, Serialize};

use crate::{InvalidValue, within};

pub(crate) const SOURCE: &str = include_str!("balancer.rs");

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BalancerSection {
    /// Whether this node gives and takes the leadership of broker groups in order to balance the leaders, and to
    /// follow `leader_zones`.
    pub enabled: bool,
    /// How long a node must be healthy before it takes a leadership, and how long a new leader stays at least.
    pub settle_ms: u64,
    /// How long after `admin cluster transfer` the group stays with its new leader, and the former leader takes no
    /// other group.
    pub transfer_hold_s: u64,
}

impl Default for BalancerSection {
    fn default() -> Self {
        Self { enabled: true, settle_ms: 30_000, transfer_hold_s: 24 * 60 * 60 }
    }
}

impl BalancerSection {
    pub(crate) fn validate(&self) -> Result<(), InvalidValue> {
        within("balancer.settle_ms", self.settle_ms, 100, 60 * 60 * 1000)?;
        within("balancer.transfer_hold_s", self.transfer_hold_s, 0, 10 * 365 * 24 * 60 * 60)
    }
}
