//! Message headers: an ordered list in which names may repeat and values are bytes or null (ADR 0052).
//!
//! They are stored and delivered exactly as they were sent. Two kinds of readers have only text properties:
//!
//! | Reader | Gets |
//! |---|---|
//! | a client whose protocol has no such headers, or an administrator | the headers that are text ([`MessageProperties::fold_headers`]) |
//! | another node | all of them, packed into a hidden property ([`MessageProperties::pack_headers`]) |

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;

use crate::limits::{MESSAGE_PROPERTIES_BYTES_MAX, MESSAGE_USER_PROPERTIES_MAX};
use crate::message::MessageProperties;
use crate::remoting_fields::is_reserved;

pub const HEADERS_MAX: usize = 1024;
/// The names and values of one message together.
pub const HEADERS_BYTES_MAX: usize = 32 * 1024;

/// How many headers a reader of text properties does not see.
pub const OMITTED_HEADERS_PROPERTY: &str = "ledgermq.omitted_headers";
/// `true` where the empty body stands for a null body.
pub const NULL_BODY_PROPERTY: &str = "ledgermq.null_body";

/// No client can send a property whose name begins with 0x01. The value is a list separated by commas, of
/// `NAME:VALUE` in Base64, or of `NAME` alone for a null value.
const PACKED_HEADERS: &str = "\u{1}LEDGERMQ_HEADERS";
const PACKED_NULL_BODY: &str = "\u{1}LEDGERMQ_NULL_BODY";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Header {
    pub name: String,
    /// `None` is a null value, which differs from an empty one.
    pub value: Option<Bytes>,
}

impl Header {
    /// The value, if name and value are legal as a text property.
    fn as_text(&self) -> Option<&str> {
        let value = std::str::from_utf8(self.value.as_ref()?).ok()?;
        let has_control = self.name.chars().chain(value.chars()).any(char::is_control);
        (!self.name.is_empty() && !has_control && !is_reserved(&self.name)).then_some(value)
    }

    fn pack(&self) -> String {
        let name = BASE64.encode(&self.name);
        match &self.value {
            Some(value) => format!("{name}:{}", BASE64.encode(value)),
            None => name,
        }
    }

    fn unpack(packed: &str) -> Option<Self> {
        let (name, value) = match packed.split_once(':') {
            Some((name, value)) => (name, Some(BASE64.decode(value).ok()?.into())),
            None => (packed, None),
        };
        Some(Self { name: String::from_utf8(BASE64.decode(name).ok()?).ok()?, value })
    }
}

impl MessageProperties {
    /// Whether storing the message requires [`features::HEADERS`](crate::features::HEADERS).
    pub fn has_headers_or_null_body(&self) -> bool {
        !self.headers.is_empty() || self.is_body_null
    }

    pub fn headers_bytes(&self) -> usize {
        self.headers
            .iter()
            .map(|header| header.name.len() + header.value.as_ref().map_or(0, Bytes::len))
            .sum()
    }

    /// The value of the last header with this name, if it is legal as a text property.
    pub fn text_header(&self, name: &str) -> Option<&str> {
        self.headers.iter().rfind(|header| header.name == name)?.as_text()
    }

    /// Turns the headers into user properties, for a reader that has nothing else.
    ///
    /// The last header of each name is shown if it is text, if no user property has its name, and if the limits on
    /// user properties leave room. The others are counted in [`OMITTED_HEADERS_PROPERTY`].
    pub fn fold_headers(&mut self) {
        if !self.has_headers_or_null_body() {
            return;
        }
        let headers = std::mem::take(&mut self.headers);
        let last: BTreeMap<&str, &Header> =
            headers.iter().map(|header| (header.name.as_str(), header)).collect();
        let mut bytes: usize = self.user.iter().map(|(name, value)| name.len() + value.len()).sum();
        let mut omitted = headers.len();
        for (name, header) in last {
            let Some(value) = header.as_text().filter(|_| !self.user.contains_key(name)) else { continue };
            let grown = bytes + name.len() + value.len();
            if grown <= MESSAGE_PROPERTIES_BYTES_MAX && self.user.len() < MESSAGE_USER_PROPERTIES_MAX {
                self.user.insert(name.to_owned(), value.to_owned());
                (bytes, omitted) = (grown, omitted - 1);
            }
        }
        if omitted > 0 {
            // A record may have had more headers than its message.
            let earlier = self.user.get(OMITTED_HEADERS_PROPERTY).and_then(|count| count.parse().ok());
            let omitted = omitted.saturating_add(earlier.unwrap_or(0));
            self.user.insert(OMITTED_HEADERS_PROPERTY.to_owned(), omitted.to_string());
        }
        if std::mem::take(&mut self.is_body_null) {
            self.user.insert(NULL_BODY_PROPERTY.to_owned(), "true".to_owned());
        }
    }

    /// The hidden properties that carry the headers and a null body between nodes, whose message format is
    /// released and has no field for them.
    pub fn pack_headers(&self) -> impl Iterator<Item = (String, String)> + use<> {
        let headers = (!self.headers.is_empty()).then(|| {
            let packed: Vec<String> = self.headers.iter().map(Header::pack).collect();
            (PACKED_HEADERS.to_owned(), packed.join(","))
        });
        headers.into_iter().chain(self.is_body_null.then(|| (PACKED_NULL_BODY.to_owned(), String::new())))
    }

    /// Reverses [`Self::pack_headers`]. A property that cannot be unpacked stays, so that nothing is lost.
    #[must_use]
    pub fn with_unpacked_headers(mut self) -> Self {
        self.is_body_null = self.user.remove(PACKED_NULL_BODY).is_some();
        let packed = self.user.get(PACKED_HEADERS);
        if let Some(headers) = packed.and_then(|packed| packed.split(',').map(Header::unpack).collect()) {
            self.headers = headers;
            self.user.remove(PACKED_HEADERS);
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(headers: &[(&str, Option<&[u8]>)]) -> MessageProperties {
        let header = |(name, value): &(&str, Option<&[u8]>)| Header {
            name: (*name).to_owned(),
            value: value.map(Bytes::copy_from_slice),
        };
        MessageProperties { headers: headers.iter().map(header).collect(), ..MessageProperties::default() }
    }

    #[test]
    fn packed_headers_keep_order_repeats_and_the_difference_between_null_and_empty() {
        let mixed = with(&[("b", Some(b"\xff,:")), ("a:,", None), ("b", Some(b"")), ("", None)]);
        let null_body = MessageProperties { is_body_null: true, ..with(&[]) };
        for sent in [mixed, with(&[("", None)]), null_body, with(&[])] {
            let packed = MessageProperties { user: sent.pack_headers().collect(), ..with(&[]) };
            assert_eq!(packed.with_unpacked_headers(), sent);
        }
    }

    #[test]
    fn a_reader_of_text_properties_sees_the_text_headers_and_a_count_of_the_others() {
        let too_long = vec![b'x'; MESSAGE_PROPERTIES_BYTES_MAX];
        let mut properties = with(&[
            ("hop", Some(b"first")),
            ("hop", Some(b"last")),
            ("replaced", Some(b"text")),
            ("replaced", Some(b"\xff")),
            ("null", None),
            ("line", Some(b"a\nb")),
            ("TAGS", Some(b"reserved")),
            ("own", Some(b"header")),
            ("long", Some(&too_long)),
        ]);
        properties.user.insert("own".to_owned(), "property".to_owned());
        assert_eq!((properties.text_header("hop"), properties.text_header("replaced")), (Some("last"), None));
        properties.fold_headers();
        let shown: Vec<_> =
            properties.user.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        assert_eq!(shown, [("hop", "last"), (OMITTED_HEADERS_PROPERTY, "8"), ("own", "property")]);
    }
}
