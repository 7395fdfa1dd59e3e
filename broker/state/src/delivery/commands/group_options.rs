//! `SetGroupOptions`: consumer group u32, then the options: five switches u8 each, in the order of their fields,
//! and a text.

use ledgermq_common::group_options::GroupOptions;

use crate::encoding::encoded::encoded_fields;
use crate::names::ConsumerGroupId;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetGroupOptions {
    pub consumer_group: ConsumerGroupId,
    pub options: GroupOptions,
}

encoded_fields!(GroupOptions {
    consume_disabled,
    broadcast_disabled,
    retries_disabled,
    notifications_disabled,
    is_deleted,
    displayed,
});
encoded_fields!(SetGroupOptions { consumer_group, options });
