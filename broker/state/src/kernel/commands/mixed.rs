//! Commands of topics that take messages of several types.
//!
//! | Kind | Body |
//! |---|---|
//! | `CreateMixedTopic` | as `CreateTopic` |
//! | `SetMixedTopic` | topic u32, mixed u8 |

use crate::encoding::encoded::encoded_fields;
use crate::names::TopicId;

/// Says whether a topic takes delayed and transactional messages beside ordinary ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetMixedTopic {
    pub topic: TopicId,
    pub mixed: bool,
}

encoded_fields!(SetMixedTopic { topic, mixed });
