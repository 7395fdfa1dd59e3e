//! The wire form of a message that a query found.

use ledgermq_common::PhysicalOffset;
use ledgermq_proto::admin::FoundMessage;

use crate::request::Delivered;
use crate::request::wire::protobuf::{read_delivered, write_delivered};

/// RocketMQ's topic of all half messages. Here it is only a name that queries accept.
pub const HALF_TOPIC: &str = "RMQ_SYS_TRANS_HALF_TOPIC";
/// Likewise for parked half messages.
pub const PARKED_TOPIC: &str = "TRANS_CHECK_MAX_TIME_TOPIC";
/// Marks the cursor of a search by id or key that has left the local messages for the evicted ones.
pub const CURSOR_IN_BUCKET: u64 = 1 << 61;

pub fn write(delivered: Delivered) -> FoundMessage {
    FoundMessage {
        physical_offset: delivered.physical.unwrap_or_default().get(),
        topic: delivered.message.topic.to_string(),
        origin_topic: delivered.dead_letter.as_ref().map(|origin| origin.topic.clone()),
        // No caller reads the digest.
        message: Some(write_delivered(Delivered { body_md5: Some(String::new()), ..delivered })),
    }
}

/// Returns `None` if the message is malformed.
pub fn read(found: FoundMessage) -> Option<Delivered> {
    let delivered = read_delivered(found.message?, &mut None)?;
    Some(Delivered { physical: Some(PhysicalOffset(found.physical_offset)), ..delivered })
}
