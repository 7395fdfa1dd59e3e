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

use super::Applied;
use crate::answer::Answer;
use crate::command::RemovalStage::{self, Active, Closed, Closing, Finishing, Returning};
use crate::command::{AdvanceRemoval, SetRevokedPerm};
use crate::encoded::encoded_fields;
use crate::machine::BrokerState;
use crate::names::TopicId;
use crate::records::{Alone, RecordKey, alone};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removal {
    pub stage: RemovalStage,
    /// When the stage began.
    pub since: UnixMillis,
    pub retry_window_ms: u64,
    was_writable: bool,
}

encoded_fields!(Removal { stage, since, retry_window_ms, was_writable });
alone! { Removal: b"n\x05", Removal, generations.removal }

impl Applied {
    pub(super) fn advance_removal(&mut self, command: AdvanceRemoval) -> Answer {
        let (AdvanceRemoval { stage, retry_window_ms }, before) = (command, self.generations.removal.clone());
        let since = self.scalars.now;
        self.generations.removal = match (before.stage, stage) {
            (Active | Returning, Closing) => {
                let was_writable = self.configs.revoked_perm & perm::WRITE == 0;
                self.set_revoked_perm(SetRevokedPerm { mask: perm::WRITE, revoked: perm::WRITE });
                Removal { stage, since, retry_window_ms, was_writable }
            }
            (Closing | Closed, Closing) => Removal { retry_window_ms, ..before },
            (Closing, Closed) | (Closed, Finishing) => Removal { stage, since, ..before },
            (Closing | Closed, Returning) => {
                if before.was_writable {
                    self.set_revoked_perm(SetRevokedPerm { mask: perm::WRITE, revoked: 0 });
                }
                Removal { stage, since, ..before }
            }
            (Returning, Active) => Removal::default(),
            _ => before,
        };
        self.dirty.insert(RecordKey::Removal(Alone));
        Answer::Noted
    }

    pub(super) fn is_closed(&self) -> bool {
        matches!(self.generations.removal.stage, Closed | Finishing)
    }

    /// Consumers may send their failed messages back until the end.
    pub(super) fn is_closed_to(&self, topic: TopicId) -> bool {
        match self.generations.removal.stage {
            Closed => self.topics.get(&topic).is_some_and(|topic| !is_group_local(&topic.name)),
            stage => stage == Finishing,
        }
    }
}

impl BrokerState {
    pub fn removal(&self) -> Removal {
        self.applied_state().generations.removal.clone()
    }

    /// Whether no later message will move a consumer group past those that its filter skips.
    pub(crate) fn is_closed(&self) -> bool {
        self.applied_state().is_closed()
    }
}
