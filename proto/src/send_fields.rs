//! Field numbers of a send in `apache.rocketmq.v2`, for use with [`crate::fields`].

// SendMessageRequest
pub const MESSAGES: u64 = 1;
// Message
pub const TOPIC: u64 = 1;
pub const USER_PROPERTIES: u64 = 2;
pub const SYSTEM_PROPERTIES: u64 = 3;
pub const BODY: u64 = 4;
// An entry of a map
pub const KEY: u64 = 1;
pub const VALUE: u64 = 2;
// SystemProperties
pub const TAG: u64 = 1;
pub const KEYS: u64 = 2;
pub const MESSAGE_ID: u64 = 3;
pub const BODY_ENCODING: u64 = 5;
pub const MESSAGE_TYPE: u64 = 6;
pub const BORN_TIMESTAMP: u64 = 7;
pub const BORN_HOST: u64 = 8;
pub const QUEUE_ID: u64 = 13;
pub const TRACE_CONTEXT: u64 = 18;
// SendMessageResponse and SendResultEntry
pub const STATUS: u64 = 1;
pub const ENTRIES: u64 = 2;
pub const RESULT_MESSAGE_ID: u64 = 2;
pub const TRANSACTION_ID: u64 = 3;
pub const OFFSET: u64 = 4;
