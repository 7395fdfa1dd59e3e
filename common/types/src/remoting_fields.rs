//! What producers of RocketMQ 4 say of a message and no other protocol has a place for.
//!
//! A message has to come back to their consumers as it was sent. These fields are therefore kept with it, among
//! its user properties: so they travel between nodes, lie in the log and tell a repeated send from another
//! message like any property, also where nobody knows of them.
//!
//! | Name of the property | Value |
//! |---|---|
//! | 0x01 0x01 `flag` | the application's own number |
//! | 0x01 0x01 `sys` | sysFlag |
//! | 0x01, then the name | a property that RocketMQ keeps for itself, as `WAIT` or `RECONSUME_TIME` |
//!
//! No client can give such a name: RocketMQ 4's protocol ends names with 0x01, and gRPC's takes no control
//! characters. Whoever shows a message to anybody else takes these fields out first.

use std::collections::BTreeMap;

const MARK: &str = "\u{1}";
const FLAG: &str = "\u{1}\u{1}flag";
const SYS_FLAG: &str = "\u{1}\u{1}sys";

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemotingFields {
    pub flag: i32,
    pub sys_flag: i32,
    /// By RocketMQ's names. What a message has a field for (tag, keys, id, ..) stands there.
    pub system: BTreeMap<String, String>,
}

impl RemotingFields {
    /// Puts them among the user properties.
    pub fn put_into(self, user: &mut BTreeMap<String, String>) {
        for (name, number) in [(FLAG, self.flag), (SYS_FLAG, self.sys_flag)] {
            if number != 0 {
                user.insert(name.to_owned(), number.to_string());
            }
        }
        user.extend(self.system.into_iter().map(|(name, value)| (format!("{MARK}{name}"), value)));
    }

    /// Takes them out; what is left is the user's.
    pub fn take_from(user: &mut BTreeMap<String, String>) -> Self {
        let mut fields = Self::default();
        // They sort before all others, so that most messages are done with here.
        if !user.first_key_value().is_some_and(|(name, _)| name.starts_with(MARK)) {
            return fields;
        }
        let is_marked = |(name, _): &(String, String)| name.starts_with(MARK);
        let (marked, users): (BTreeMap<_, _>, BTreeMap<_, _>) =
            std::mem::take(user).into_iter().partition(is_marked);
        *user = users;
        for (mut name, value) in marked {
            match name.as_str() {
                FLAG => fields.flag = value.parse().unwrap_or_default(),
                SYS_FLAG => fields.sys_flag = value.parse().unwrap_or_default(),
                _ => {
                    fields.system.insert(name.split_off(MARK.len()), value);
                }
            }
        }
        fields
    }
}

/// A property that RocketMQ keeps for itself, of a message that still has these fields.
pub fn system_property<'a>(user: &'a BTreeMap<String, String>, name: &str) -> Option<&'a str> {
    user.get(&format!("{MARK}{name}")).map(String::as_str)
}

pub fn set_system_property(user: &mut BTreeMap<String, String>, name: &str, value: String) {
    user.insert(format!("{MARK}{name}"), value);
}

/// RocketMQ's property with the delay level of a message.
pub const DELAY_LEVEL: &str = "DELAY";
/// The producer group of a half message.
pub const PRODUCER_GROUP: &str = "PGROUP";
/// A user property: the seconds before the first check of a transaction.
pub const CHECK_IMMUNITY_S: &str = "CHECK_IMMUNITY_TIME_IN_SECONDS";
/// The number of the check that committed a transaction.
pub const CHECK_TIMES: &str = "TRANSACTION_CHECK_TIMES";
/// Makes a message with a used id and content a new one for the deduplication window. No consumer gets it.
pub const NONCE: &str = "LEDGERMQ_NONCE";
/// Not stored: the leader adds the physical offset of the original to a retried message or dead letter.
pub const ORIGIN_OFFSET: &str = "LEDGERMQ_ORIGIN_OFFSET";

/// Property keys that RocketMQ keeps for itself (`MessageConst`), sorted.
const RESERVED_PROPERTIES: [&str; 52] = [
    "1ST_POP_TIME",
    "ARRIVE_TIME",
    "BORN_TIMESTAMP",
    "BUYER_ID",
    "CLUSTER",
    "CONSUME_START_TIME",
    "CORRECTION_FLAG",
    "CORRELATION_ID",
    "DELAY",
    "DLQ_ORIGIN_MESSAGE_ID",
    "DLQ_ORIGIN_TOPIC",
    "DUP_INFO",
    "EXTEND_UNIQ_INFO",
    "INNER_MULTI_QUEUE_OFFSET",
    "INSTANCE_ID",
    "KEYS",
    "MAX_OFFSET",
    "MAX_RECONSUME_TIMES",
    "MIN_OFFSET",
    "MQ2_FLAG",
    "MSG_REGION",
    "MSG_TYPE",
    "ORIGIN_MESSAGE_ID",
    "PGROUP",
    "POP_CK",
    "POP_CK_OFFSET",
    "PUSH_REPLY_TIME",
    "REAL_QID",
    "REAL_TOPIC",
    "RECONSUME_TIME",
    "REPLY_TO_CLIENT",
    "RETRY_TOPIC",
    "TAGS",
    "TIMER_DELAY_LEVEL",
    "TIMER_DELAY_MS",
    "TIMER_DELAY_SEC",
    "TIMER_DELIVER_MS",
    "TIMER_DEL_UNIQKEY",
    "TIMER_DEQUEUE_MS",
    "TIMER_ENQUEUE_MS",
    "TIMER_OUT_MS",
    "TIMER_ROLL_TIMES",
    "TRACE_ON",
    "TRANSFER_FLAG",
    "TRAN_MSG",
    "TRAN_PREPARED_QUEUE_OFFSET",
    "TTL",
    "UNIQ_KEY",
    "WAIT",
    "_SYS_MSG_PRIORITY_",
    "__BORNHOST",
    "__CRC32#",
];

/// Whether RocketMQ keeps properties of this name for itself, so that no user has one.
pub fn is_reserved(name: &str) -> bool {
    RESERVED_PROPERTIES.binary_search(&name).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(properties: &[(&str, &str)]) -> BTreeMap<String, String> {
        properties.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn fields_come_back_and_leave_the_users_properties_alone() {
        let users = map(&[("flag", "mine"), ("WAIT", "mine too"), ("a", "")]);
        let system = map(&[("WAIT", "true"), ("RECONSUME_TIME", "2"), ("flag", "x")]);
        let fields = RemotingFields { flag: -7, sys_flag: 0x101, system };
        let mut user = users.clone();
        fields.clone().put_into(&mut user);
        assert_eq!(user.len(), users.len() + 5);
        assert_eq!(system_property(&user, "RECONSUME_TIME"), Some("2"));
        assert_eq!(RemotingFields::take_from(&mut user), fields);
        assert_eq!(user, users);
        assert_eq!(RemotingFields::take_from(&mut user), RemotingFields::default());
    }

    #[test]
    fn the_reserved_properties_are_sorted_so_that_every_one_is_found() {
        assert!(RESERVED_PROPERTIES.is_sorted());
    }

    #[test]
    fn a_message_without_any_has_no_property_more() {
        let mut user = BTreeMap::new();
        RemotingFields::default().put_into(&mut user);
        assert!(user.is_empty());
    }
}
