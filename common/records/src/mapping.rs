//! Records as messages, and messages as records.
//!
//! | Record | Message, of a record that a Kafka client wrote | Record, of a message |
//! |---|---|---|
//! | value | the body, or a null body | the body, without its gzip encoding |
//! | key | a key if it is text, else Base64 in the property `kafka.key` | `kafka.key`, else the message group, else the keys joined by spaces |
//! | timestamp | the born time | the born time |
//! | headers | headers, as many as a message may have | the user properties, then the headers |
//! | headers `rmq.id`, `rmq.tag`, `rmq.trace_context` | the id, tag and trace context | the same |
//! | header `rmq.keys` | the keys; a text key is then the message group | the keys, if the record's key is something else |

use std::borrow::Cow;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ledgermq_common::body;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::headers::{HEADERS_BYTES_MAX, HEADERS_MAX, Header, OMITTED_HEADERS_PROPERTY};
use ledgermq_common::limits::{MESSAGE_GROUP_BYTES_MAX, MESSAGE_ID_BYTES_MAX, MESSAGE_PROPERTIES_BYTES_MAX};
use ledgermq_common::message::{BodyEncoding, MessageProperties};

use crate::{BatchBuilder, Record};

/// The headers and user properties that have a meaning in the mapping.
pub mod names {
    pub const ID: &str = "rmq.id";
    pub const TAG: &str = "rmq.tag";
    pub const KEYS: &str = "rmq.keys";
    pub const TRACE_CONTEXT: &str = "rmq.trace_context";
    /// A header with the value `gzip`, on a record whose body was too large or too damaged to be decompressed.
    pub const BODY_ENCODING: &str = ledgermq_common::body::ENCODING_PROPERTY;
    /// A user property: a record's key in Base64.
    pub const BINARY_KEY: &str = "kafka.key";
    /// A user property: the length of a record's key that is too long to be shown.
    pub const OMITTED_KEY_BYTES: &str = "ledgermq.omitted_key_bytes";
}

/// A longer key would leave too little room for the other properties of a message.
const SHOWN_KEY_BYTES_MAX: usize = MESSAGE_PROPERTIES_BYTES_MAX / 4;

/// Who wrote the records of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// A client whose protocol has records.
    Records,
    /// A [`BatchBuilder`], from messages that come back exactly ([`is_exact`]). The key of a FIFO message is its
    /// message group.
    Messages { is_fifo: bool },
}

/// The fields of a message that a record determines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageParts {
    pub id: Option<String>,
    pub born_at: Option<UnixMillis>,
    pub properties: MessageProperties,
    pub body: Bytes,
}

/// A message that is borrowed from the request in which it arrived.
#[derive(Debug, Clone, Copy)]
pub struct MessageView<'a> {
    pub id: &'a str,
    pub born_at: UnixMillis,
    pub tag: Option<&'a str>,
    /// Joined by single spaces.
    pub keys: Option<&'a str>,
    pub message_group: Option<&'a str>,
    pub trace_context: Option<&'a str>,
    pub body: &'a [u8],
}

impl<'a> Record<'a> {
    pub fn id(&self) -> Option<&'a str> {
        self.text_header(names::ID).filter(|id| is_id(id))
    }

    #[inline]
    pub fn tag(&self) -> Option<&'a str> {
        self.text_header(names::TAG)
    }

    /// Returns the keys of the record as a message, by which it can be searched.
    pub fn keys(&self, origin: Origin) -> impl Iterator<Item = &'a str> + use<'a> {
        let (whole, joined) = match (origin, self.text_header(names::KEYS)) {
            (Origin::Records, None) => (self.shown_key(), None),
            (Origin::Records, Some(keys)) if self.message_group(origin).is_none() => {
                (self.shown_key(), Some(keys))
            }
            (Origin::Messages { is_fifo: false }, _) => (None, self.key.and_then(text)),
            (_, keys) => (None, keys),
        };
        whole
            .into_iter()
            .chain(joined.into_iter().flat_map(|keys| keys.split(' ')).filter(|key| !key.is_empty()))
    }

    /// The length of the headers that become the tag, the keys and the trace context of a message.
    pub(crate) fn mapped_bytes(&self) -> usize {
        [names::TAG, names::KEYS, names::TRACE_CONTEXT]
            .into_iter()
            .filter_map(|name| self.text_header(name))
            .map(str::len)
            .sum()
    }

    fn message_group(&self, origin: Origin) -> Option<&'a str> {
        match origin {
            Origin::Records => {
                self.text_header(names::KEYS)?;
                self.shown_key().filter(|key| key.len() <= MESSAGE_GROUP_BYTES_MAX)
            }
            Origin::Messages { is_fifo } => self.key.filter(|_| is_fifo).and_then(text),
        }
    }

    fn shown_key(&self) -> Option<&'a str> {
        self.key
            .filter(|key| key.len() <= SHOWN_KEY_BYTES_MAX)
            .and_then(text)
            .filter(|key| !key.trim().is_empty())
    }

    /// Returns the value of the last header with this name, if it is text.
    #[inline]
    fn text_header(&self, name: &str) -> Option<&'a str> {
        self.headers.as_bytes().filter(|(found, _)| *found == name.as_bytes()).last()?.1.and_then(text)
    }
}

impl MessageParts {
    /// `content` holds the bytes of `record`.
    pub(crate) fn of(record: &Record<'_>, origin: Origin, content: &Bytes) -> Self {
        let mut properties = MessageProperties {
            tag: record.tag().map(str::to_owned),
            keys: record.keys(origin).map(str::to_owned).collect(),
            message_group: record.message_group(origin).map(str::to_owned),
            trace_context: record.text_header(names::TRACE_CONTEXT).map(str::to_owned),
            is_body_null: record.value.is_none(),
            ..MessageProperties::default()
        };
        let id = record.id();
        let (mut room, mut omitted) = (HEADERS_BYTES_MAX, 0_usize);
        for (name, value) in record.headers {
            let is_mapped = match name {
                names::ID => id.is_some(),
                names::TAG => properties.tag.is_some(),
                names::KEYS => record.text_header(names::KEYS).is_some(),
                names::TRACE_CONTEXT => properties.trace_context.is_some(),
                _ => false,
            };
            if is_mapped {
                continue;
            }
            let bytes = name.len() + value.map_or(0, <[u8]>::len);
            match value
                .filter(|_| origin != Origin::Records)
                .and_then(|value| std::str::from_utf8(value).ok())
            {
                Some(value) => drop(properties.user.insert(name.to_owned(), value.to_owned())),
                None if bytes > room || properties.headers.len() >= HEADERS_MAX => omitted += 1,
                None => {
                    room -= bytes;
                    let value = value.map(|value| content.slice_ref(value));
                    properties.headers.push(Header { name: name.to_owned(), value });
                }
            }
        }
        if omitted > 0 {
            properties.user.insert(OMITTED_HEADERS_PROPERTY.to_owned(), omitted.to_string());
        }
        if let Some(key) = record.key.filter(|_| origin == Origin::Records && record.shown_key().is_none()) {
            let (name, value) = if key.len() <= SHOWN_KEY_BYTES_MAX {
                (names::BINARY_KEY, BASE64.encode(key))
            } else {
                (names::OMITTED_KEY_BYTES, key.len().to_string())
            };
            properties.user.insert(name.to_owned(), value);
        }
        Self {
            id: id.map(str::to_owned),
            born_at: u64::try_from(record.timestamp).ok().map(UnixMillis),
            properties,
            body: content.slice_ref(record.value.unwrap_or_default()),
        }
    }
}

impl BatchBuilder {
    /// Appends a message at the next offset delta, without allocating.
    ///
    /// Returns `false` and appends nothing if the message would not come back exactly. In one batch, either all
    /// messages have a message group or none has.
    #[must_use]
    pub fn push_view<'a>(
        &mut self,
        view: &MessageView<'a>,
        properties: impl Iterator<Item = (&'a str, &'a str)> + Clone,
    ) -> bool {
        let MessageView { id, born_at, tag, keys, message_group, trace_context, body } = *view;
        let is_exact = is_id(id)
            && [Some(id), tag, keys, message_group, trace_context].into_iter().flatten().all(is_text)
            && keys.is_none_or(|keys| keys.split(' ').all(|key| !key.is_empty()))
            && properties.clone().all(|(name, _)| is_plain_name(name));
        if is_exact {
            let mapped = mapped_headers(id, tag, message_group.and(keys), trace_context);
            let headers = properties.map(|(name, value)| (name, Some(value.as_bytes()))).chain(mapped);
            let key = message_group.or(keys).map(str::as_bytes);
            self.push(self.next_offset_delta(), timestamp(born_at), key, Some(body), headers);
        }
        is_exact
    }

    /// Appends any message. Fields that a record cannot express, such as the priority, are left out.
    pub fn push_message(
        &mut self,
        offset_delta: u32,
        id: &str,
        born_at: UnixMillis,
        properties: &MessageProperties,
        encoding: BodyEncoding,
        body: &[u8],
    ) {
        let unzipped =
            (encoding == BodyEncoding::Gzip).then(|| body::inflate(body, body::CONTENT_BYTES_MAX).ok());
        let still_zipped =
            matches!(unzipped, Some(None)).then_some((names::BODY_ENCODING, Some(&b"gzip"[..])));
        let value =
            (!properties.is_body_null).then(|| unzipped.as_ref().and_then(Option::as_deref).unwrap_or(body));

        let has_binary_key = binary_key(properties).is_some();
        let keys = joined_keys(properties).filter(|_| has_binary_key || properties.message_group.is_some());
        let is_shown = |name: &str| !(is_hidden(name) || (has_binary_key && name == names::BINARY_KEY));
        let user = properties.user.iter().filter(|(name, _)| is_shown(name));
        let (tag, trace_context) = (properties.tag.as_deref(), properties.trace_context.as_deref());
        let headers = user
            .map(|(name, value)| (name.as_str(), Some(value.as_bytes())))
            .chain(properties.headers.iter().map(|header| (header.name.as_str(), header.value.as_deref())))
            .chain(still_zipped)
            .chain(mapped_headers(id, tag, keys.as_deref(), trace_context));
        self.push(offset_delta, timestamp(born_at), record_key(properties).as_deref(), value, headers);
    }
}

/// Returns the key that a message has as a record.
pub fn record_key(properties: &MessageProperties) -> Option<Cow<'_, [u8]>> {
    if let Some(key) = binary_key(properties) {
        return Some(key.into());
    }
    Some(match properties.message_group.as_deref().map(Cow::from).or_else(|| joined_keys(properties))? {
        Cow::Borrowed(key) => key.as_bytes().into(),
        Cow::Owned(key) => key.into_bytes().into(),
    })
}

/// Returns whether a message with these properties comes back from a batch with the same ones, apart from its born
/// host.
pub fn is_exact(properties: &MessageProperties, is_fifo: bool) -> bool {
    let MessageProperties {
        user,
        tag,
        keys,
        message_group,
        trace_context,
        born_host: _,
        deliver_at_ms: None,
        priority: None,
        lite_topic: None,
        headers,
        is_body_null: _,
    } = properties
    else {
        return false;
    };
    headers.is_empty()
        && message_group.is_some() == is_fifo
        && [tag, message_group, trace_context].into_iter().flatten().all(|field| is_text(field))
        && keys.iter().all(|key| !key.is_empty() && !key.contains(' ') && is_text(key))
        && user.keys().all(|name| is_plain_name(name))
}

/// They come last in a record, because the last header of a name counts.
fn mapped_headers<'a>(
    id: &'a str,
    tag: Option<&'a str>,
    keys: Option<&'a str>,
    trace_context: Option<&'a str>,
) -> impl Iterator<Item = (&'a str, Option<&'a [u8]>)> + Clone {
    [(names::ID, Some(id)), (names::TAG, tag), (names::KEYS, keys), (names::TRACE_CONTEXT, trace_context)]
        .into_iter()
        .filter_map(|(name, value)| Some((name, Some(value?.as_bytes()))))
}

fn binary_key(properties: &MessageProperties) -> Option<Vec<u8>> {
    BASE64.decode(properties.user.get(names::BINARY_KEY)?).ok()
}

fn joined_keys(properties: &MessageProperties) -> Option<Cow<'_, str>> {
    match properties.keys.as_slice() {
        [] => None,
        [key] => Some(key.into()),
        keys => Some(keys.join(" ").into()),
    }
}

fn timestamp(born_at: UnixMillis) -> i64 {
    i64::try_from(born_at.get()).unwrap_or(i64::MAX)
}

#[inline]
pub(crate) fn text(bytes: &[u8]) -> Option<&str> {
    std::str::from_utf8(bytes).ok().filter(|text| is_text(text))
}

#[inline]
fn is_text(text: &str) -> bool {
    // Without an early exit, the compiler vectorizes the check of the usual, printable ASCII.
    let is_printable_ascii = text.bytes().fold(true, |all, byte| all & (b' '..=b'~').contains(&byte));
    text.len() <= MESSAGE_PROPERTIES_BYTES_MAX && (is_printable_ascii || !text.chars().any(char::is_control))
}

fn is_id(id: &str) -> bool {
    id.len() <= MESSAGE_ID_BYTES_MAX && !id.trim().is_empty()
}

/// Brokers keep fields of their own among the user properties, under names that no client can send.
fn is_hidden(name: &str) -> bool {
    name.starts_with('\u{1}')
}

fn is_plain_name(name: &str) -> bool {
    !is_hidden(name)
        && !matches!(name, names::ID | names::TAG | names::KEYS | names::TRACE_CONTEXT | names::BINARY_KEY)
}
