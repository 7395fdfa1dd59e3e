//! Consumption by offsets: pulls, commits, resets, skips and retries.

pub(crate) mod group_admin;
pub(crate) mod new_groups;
pub(crate) mod progress;
pub(crate) mod pull;
pub(crate) mod send_back;
pub(crate) mod skip;
mod stale_offsets;

use std::sync::Arc;

use self::progress::PullOffsets;
use self::stale_offsets::PulledOffsets;
use crate::consumers::Consumers;
use crate::kernel::Kernel;
use crate::timers::Timers;
use crate::topics::Topics;
use crate::traffic::History;

pub(crate) struct Offsets {
    kernel: Arc<Kernel>,
    history: Arc<History>,
    consumers: Arc<Consumers>,
    topics: Arc<Topics>,
    timers: Arc<Timers>,
    pull_offsets: PullOffsets,
    checked_pulls: PulledOffsets,
}

impl Offsets {
    pub(crate) fn new(
        kernel: &Arc<Kernel>,
        history: &Arc<History>,
        consumers: &Arc<Consumers>,
        topics: &Arc<Topics>,
        timers: &Arc<Timers>,
    ) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            history: Arc::clone(history),
            consumers: Arc::clone(consumers),
            topics: Arc::clone(topics),
            timers: Arc::clone(timers),
            pull_offsets: PullOffsets::default(),
            checked_pulls: PulledOffsets::default(),
        })
    }
}
