//! The timestamp that a single message has as a record. The records of a batch have their own.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::topic_config::TopicConfig;

/// It is never later than the store time, which is all that the index has for a search by time.
pub(super) fn of_single(config: &TopicConfig, born_at: UnixMillis, stored_at: UnixMillis) -> UnixMillis {
    if config.has_log_append_time() { stored_at } else { born_at.min(stored_at) }
}
