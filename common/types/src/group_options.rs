//! The options of a consumer group besides FIFO delivery and the retry policy.

use crate::limits::GROUP_DISPLAYED_BYTES_MAX;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupOptions {
    /// Pulls and receives are rejected.
    pub consume_disabled: bool,
    /// Pulls of broadcasting consumers are rejected.
    pub broadcast_disabled: bool,
    /// A message that a consumer sends back is not retried.
    pub retries_disabled: bool,
    /// Members are not notified of membership changes.
    pub notifications_disabled: bool,
    /// `deleteSubGroup` has kept the offsets. RocketMQ's tools do not see the group until a member joins.
    pub is_deleted: bool,
    /// The fields that only tools read, as JSON; empty if they have their defaults.
    pub displayed: String,
    /// [`START_TIME`](crate::group_config::START_TIME), Unix ms.
    pub start_ms: u64,
    /// [`LITE_WILDCARD`](crate::group_config::LITE_WILDCARD).
    pub is_wildcard: bool,
}

impl GroupOptions {
    pub fn check_size(&self) -> Result<(), String> {
        match self.displayed.len() {
            ..=GROUP_DISPLAYED_BYTES_MAX => Ok(()),
            bytes => Err(format!(
                "the configuration has {bytes} bytes; the limit is {GROUP_DISPLAYED_BYTES_MAX}: set fewer attributes"
            )),
        }
    }
}
