//! How far this broker group is with leaving the cluster.
//!
//! ```text
//! active ─► closing ─► closed ─► finishing
//!    ▲         ▼         │
//!    └──── returning ◄───┘
//! ```
//!
//! Any other step does nothing, so one that is late or repeated is harmless.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | [`Removal`] | `n` 5 | stage u8, log time u64, retry window in ms u64, whether the group was writable u8 |

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::topic_config::perm;
use ledgermq_common::topic_stamp::is_group_local;

use super::commands::removal::RemovalStage::{Active, Closed, Closing, Finishing, Returning};
use super::commands::removal::{AdvanceRemoval, RemovalStage};
use super::{HasRouting, Routing};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::alone;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::commands::topic_config::SetRevokedPerm;
use crate::kernel::state::State;
use crate::names::TopicId;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removal {
    pub stage: RemovalStage,
    /// When the stage began.
    pub since: UnixMillis,
    pub retry_window_ms: u64,
    was_writable: bool,
}

encoded_fields!(Removal { stage, since, retry_window_ms, was_writable });
alone! { Removal => Removal, Routing.removal }

impl Routing {
    pub(crate) fn advance_removal(&mut self, kernel: &mut Kernel, command: AdvanceRemoval) {
        let (AdvanceRemoval { stage, retry_window_ms }, before) = (command, self.removal.clone());
        let since = kernel.scalars.now;
        self.removal = match (before.stage, stage) {
            (Active | Returning, Closing) => {
                let was_writable = kernel.configs.revoked_perm & perm::WRITE == 0;
                kernel.set_revoked_perm(SetRevokedPerm { mask: perm::WRITE, revoked: perm::WRITE });
                Removal { stage, since, retry_window_ms, was_writable }
            }
            (Closing | Closed, Closing) => Removal { retry_window_ms, ..before },
            (Closing, Closed) | (Closed, Finishing) => Removal { stage, since, ..before },
            (Closing | Closed, Returning) => {
                if before.was_writable {
                    kernel.set_revoked_perm(SetRevokedPerm { mask: perm::WRITE, revoked: 0 });
                }
                Removal { stage, since, ..before }
            }
            (Returning, Active) => Removal::default(),
            _ => before,
        };
        kernel.dirty.insert(RecordKey::Removal(Alone));
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.removal.stage, Closed | Finishing)
    }

    /// Consumers may send their failed messages back until the end.
    pub(super) fn is_closed_to(&self, kernel: &Kernel, topic: TopicId) -> bool {
        match self.removal.stage {
            Closed => kernel.topics.get(&topic).is_some_and(|topic| !is_group_local(&topic.name)),
            stage => stage == Finishing,
        }
    }
}

impl<S: HasRouting> State<S> {
    pub fn removal(&self) -> Removal {
        self.applied_state().routing().removal.clone()
    }

    /// Whether no later message will move a consumer group past those that its filter skips.
    pub(crate) fn is_closed(&self) -> bool {
        self.applied_state().routing().is_closed()
    }
}
