//! The steps by which a broker group leaves the cluster.
//!
//! | Kind | Body |
//! |---|---|
//! | `AdvanceRemoval` | the next stage u8, the retry window in ms u64 |

use crate::encoding::encoded::{encoded_fields, numbered_names};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
#[repr(u8)]
pub enum RemovalStage {
    #[default]
    Active = 0,
    /// Routes offer no write queue, and FIFO topics get a generation without the group.
    Closing = 1,
    /// Apply stores no new send.
    Closed = 2,
    /// Nothing is owed, and the removal cannot be cancelled.
    Finishing = 3,
    /// It was cancelled, and FIFO topics get the group back.
    Returning = 4,
}

impl RemovalStage {
    pub const fn number(self) -> u8 {
        self as u8
    }

    pub fn from_number(number: u8) -> Option<Self> {
        [Self::Active, Self::Closing, Self::Closed, Self::Finishing, Self::Returning]
            .into_iter()
            .find(|stage| stage.number() == number)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AdvanceRemoval {
    pub stage: RemovalStage,
    /// Only read with [`RemovalStage::Closing`], which also changes it for a removal in progress.
    pub retry_window_ms: u64,
}

encoded_fields!(AdvanceRemoval { stage, retry_window_ms });

numbered_names! { RemovalStage }
