//! Properties of a message: `name` 0x01 `value` 0x02, repeated.
//!
//! | What comes | What it means |
//! |---|---|
//! | no 0x02 at the end | the same |
//! | an empty value | no property, as in Java |
//! | a name twice | the last value, as in Java |
//! | 0x01 in a value | a part of it. New Java clients read it so; others drop the property |
//! | a piece without 0x01, or with an empty name | refused. RocketMQ drops it in silence: it is the rest of a value with 0x02 in it |

use std::collections::BTreeMap;

use super::PROPERTIES_BYTES_MAX;
use crate::FieldError;

const NAME_END: char = '\u{1}';
const VALUE_END: char = '\u{2}';
const FIELD: &str = "properties";

/// In the order they came. Kept as the text they are on the wire, so that most are never taken apart.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Properties {
    /// Each piece ended, no name twice, no value empty.
    text: String,
}

impl Properties {
    pub const KEYS: &str = "KEYS";
    pub const TAGS: &str = "TAGS";
    /// The client's id of the message.
    pub const UNIQUE_KEY: &str = "UNIQ_KEY";
    pub const WAIT: &str = "WAIT";
    pub const DELAY_LEVEL: &str = "DELAY";
    pub const DELAY_S: &str = "TIMER_DELAY_SEC";
    pub const DELAY_MS: &str = "TIMER_DELAY_MS";
    pub const DELIVER_AT_MS: &str = "TIMER_DELIVER_MS";
    /// When a timer was due. A message that has this property is not delayed by its timer properties again.
    pub const TIMER_OUT_MS: &str = "TIMER_OUT_MS";
    pub const TIMER_ENQUEUE_MS: &str = "TIMER_ENQUEUE_MS";
    pub const TIMER_DEQUEUE_MS: &str = "TIMER_DEQUEUE_MS";
    pub const PRIORITY: &str = "_SYS_MSG_PRIORITY_";
    pub const TRACE_ON: &str = "TRACE_ON";
    pub const TRANSACTION_ID: &str = "__transactionId__";
    pub const IS_HALF: &str = "TRAN_MSG";
    pub const PRODUCER_GROUP: &str = "PGROUP";
    pub const CHECK_TIMES: &str = "TRANSACTION_CHECK_TIMES";
    pub const CHECK_IMMUNITY_S: &str = "CHECK_IMMUNITY_TIME_IN_SECONDS";
    pub const RETRY_TOPIC: &str = "RETRY_TOPIC";
    pub const ORIGIN_MESSAGE_ID: &str = "ORIGIN_MESSAGE_ID";
    pub const ORIGIN_GROUP: &str = "ORIGIN_GROUP";
    pub const RECONSUME_TIME: &str = "RECONSUME_TIME";
    pub const MAX_RECONSUME_TIMES: &str = "MAX_RECONSUME_TIMES";
    pub const REAL_TOPIC: &str = "REAL_TOPIC";
    pub const REAL_QUEUE_ID: &str = "REAL_QID";
    pub const SHARDING_KEY: &str = "__SHARDINGKEY";
    pub const CORRELATION_ID: &str = "CORRELATION_ID";
    pub const REPLY_TO_CLIENT: &str = "REPLY_TO_CLIENT";
    pub const PUSH_REPLY_TIME: &str = "PUSH_REPLY_TIME";
    pub const TTL: &str = "TTL";
    pub const MESSAGE_TYPE: &str = "MSG_TYPE";
    pub const CLUSTER: &str = "CLUSTER";
    /// A consumer traces a message only if it has this.
    pub const REGION: &str = "MSG_REGION";
    pub const POP_CHECK_POINT: &str = "POP_CK";
    pub const FIRST_POP_TIME: &str = "1ST_POP_TIME";

    pub fn parse(text: &str) -> Result<Self, FieldError> {
        FieldError::check_bytes(FIELD, text.len(), PROPERTIES_BYTES_MAX)?;
        if is_plain(text) {
            let end = if text.is_empty() || text.ends_with(VALUE_END) { "" } else { "\u{2}" };
            return Ok(Self { text: [text, end].concat() });
        }
        // The place of each name's last value.
        let mut last = BTreeMap::new();
        let mut pieces = Vec::new();
        for piece in text.split(VALUE_END).filter(|piece| !piece.is_empty()) {
            match piece.split_once(NAME_END) {
                Some(("", _)) => return Err(malformed(piece)),
                Some((_, "")) => {}
                Some((name, value)) => {
                    last.insert(name, pieces.len());
                    pieces.push((name, value));
                }
                None => return Err(malformed(piece)),
            }
        }
        let mut text = String::with_capacity(text.len() + 1);
        for (at, (name, value)) in pieces.into_iter().enumerate() {
            if last.get(name) == Some(&at) {
                append(&mut text, name, value);
            }
        }
        Ok(Self { text })
    }

    /// The names and values in an unparsed text, with any duplicates. A piece that lacks either yields `None`.
    pub fn pairs(text: &str) -> impl Iterator<Item = Option<(&str, &str)>> {
        text.split_terminator(VALUE_END).map(|piece| {
            piece.split_once(NAME_END).filter(|(name, value)| !name.is_empty() && !value.is_empty())
        })
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.text.split_terminator(VALUE_END).filter_map(|piece| piece.split_once(NAME_END))
    }

    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        // Most that a send is asked for are not there, which one search of the text shows.
        if !self.text.contains(name) {
            return None;
        }
        self.iter().find(|(found, _)| *found == name).map(|(_, value)| value)
    }

    /// Puts the property last. An empty value takes it away.
    pub fn set(&mut self, name: &str, value: &str) -> Result<(), FieldError> {
        if name.is_empty() || name.contains([NAME_END, VALUE_END]) {
            return Err(FieldError::malformed("name of a property", name, "a text without 0x01 and 0x02"));
        }
        if value.contains(VALUE_END) {
            return Err(FieldError::malformed("value of a property", value, "a text without 0x02"));
        }
        let mut text = String::with_capacity(self.text.len() + name.len() + value.len() + 2);
        for (other, kept) in self.iter().filter(|(other, _)| *other != name) {
            append(&mut text, other, kept);
        }
        if !value.is_empty() {
            append(&mut text, name, value);
        }
        self.text = text;
        Ok(())
    }

    /// What is written. The last end is left out where it alone would not fit: a client that sent the
    /// longest properties without it gets them back.
    pub fn wire_text(&self) -> Result<&str, FieldError> {
        let text = self.text.as_str();
        let text = if text.len() > PROPERTIES_BYTES_MAX { text.trim_end_matches(VALUE_END) } else { text };
        FieldError::check_bytes(FIELD, text.len(), PROPERTIES_BYTES_MAX).map(|()| text)
    }
}

/// Whether the text has only a few properties, all with distinct names and with values, as that of most messages has.
#[expect(clippy::indexing_slicing, reason = "`is_plain` checks the index")]
fn is_plain(text: &str) -> bool {
    let mut names = [""; 8];
    text.split_terminator(VALUE_END).enumerate().all(|(index, piece)| {
        let Some((name, value)) = piece.split_once(NAME_END) else { return false };
        // An empty name equals an unused slot.
        let is_plain = index < names.len() && !value.is_empty() && !names.contains(&name);
        if is_plain {
            names[index] = name;
        }
        is_plain
    })
}

fn malformed(piece: &str) -> FieldError {
    FieldError::malformed(FIELD, piece, "a name, 0x01 and a value")
}

fn append(text: &mut String, name: &str, value: &str) {
    text.push_str(name);
    text.push(NAME_END);
    text.push_str(value);
    text.push(VALUE_END);
}
