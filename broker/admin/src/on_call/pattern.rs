//! Whether a body contains a text, or has a JSON field with a value. No part of the body is copied into a tree.
//!
//! | Body | A text is compared with | A field is looked up in |
//! |---|---|---|
//! | JSON, also after a registry's header | its bytes, and each form of [`json_text`] | the body |
//! | decoded by a schema | its bytes, and each form of its JSON | its JSON |
//! | other text | its bytes | nothing: unread |
//! | binary | its bytes; without a match it is unread | nothing: unread |

use std::fmt;

use ledgermq_proto::admin::Excerpt;
use ledgermq_schemas::Decoded;
use memchr::memmem::Finder;
use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

use super::json_text::{self, json_in, readable};

const BEFORE_CHARS: usize = 24;
const MATCH_CHARS: usize = 80;
const AFTER_CHARS: usize = 40;
/// Each part of an excerpt is taken from this many bytes, which may be mostly white space.
const WINDOW_BYTES: usize = 512;

const NOT_JSON: &str = "the body is not JSON; search it for a text instead, or give its schema in [schemas]";
const BINARY: &str = "only the bytes of this binary body were compared; it has no schema in [schemas], or is too large to be decoded";

pub struct Pattern {
    text: Finder<'static>,
    field: String,
    number: Option<Number>,
    /// The text may have been copied from indented JSON.
    spans_a_colon: bool,
}

#[derive(Default)]
pub struct Compared {
    /// Present if the body matches.
    pub excerpt: Option<Excerpt>,
    /// Why a match may have been missed. It never depends on the text, because the count of such bodies would reveal
    /// those that a Deny rule hides.
    pub problem: Option<&'static str>,
}

impl Pattern {
    pub fn new(text: &str, field: &str) -> Self {
        Self {
            text: Finder::new(text).into_owned(),
            field: field.to_owned(),
            number: Number::parse(text),
            spans_a_colon: text.contains("\": "),
        }
    }

    /// For a body without a schema.
    pub fn compare(&self, body: &[u8]) -> Compared {
        if !self.field.is_empty() {
            return match json_in(body).map(|json| self.find_field(json)) {
                Some(Ok(excerpt)) => Compared { excerpt, problem: None },
                None if body.trim_ascii().is_empty() => Compared::default(),
                Some(Err(_)) | None => Compared { excerpt: None, problem: Some(NOT_JSON) },
            };
        }
        match text_in(body).or_else(|| json_in(body)) {
            Some(text) => Compared { excerpt: self.find_text(text, body), problem: None },
            None => Compared { excerpt: self.find(body), problem: Some(BINARY) },
        }
    }

    /// The error says why a match may have been missed.
    pub(super) fn compare_decoded(&self, body: &[u8], decoded: Decoded) -> Result<Option<Excerpt>, String> {
        let excerpt = match (self.field.as_str(), decoded.json.as_str()) {
            ("", json) => self.find_text(json, body),
            (_, json) => self.find_field(json.trim_start()).map_err(|error| error.to_string())?,
        };
        if excerpt.is_none() && !decoded.problem.is_empty() { Err(decoded.problem) } else { Ok(excerpt) }
    }

    /// `text` is how `body` is shown.
    fn find_text(&self, text: &str, body: &[u8]) -> Option<Excerpt> {
        let is_json = json_text::begins_like_json(text);
        let has_escapes = is_json && text.contains('\\');
        let shown = if has_escapes { readable(text) } else { text.into() };
        let mut found = self.find(shown.as_bytes());
        if has_escapes {
            found = found.or_else(|| self.find(json_text::unescaped(text).as_bytes()));
        }
        if is_json && self.spans_a_colon {
            found = found.or_else(|| self.find(json_text::on_one_line(text).as_bytes()));
        }
        if !std::ptr::eq(shown.as_bytes(), body) {
            found = found.or_else(|| self.find(body));
        }
        found
    }

    fn find(&self, bytes: &[u8]) -> Option<Excerpt> {
        let (start, text) = (self.text.find(bytes)?, self.text.needle());
        Some(excerpt(&bytes[..start], text, &bytes[start + text.len()..]))
    }

    fn find_field(&self, json: &str) -> serde_json::Result<Option<Excerpt>> {
        let mut found = None;
        visit(json, &self.field, &mut |value| {
            if found.is_none() && self.equals(value) {
                let start = value.as_ptr().addr() - json.as_ptr().addr();
                let [before, value, after] =
                    [&json[..start], value, &json[start + value.len()..]].map(readable);
                found = Some(excerpt(before.as_bytes(), value.as_bytes(), after.as_bytes()));
            }
        })?;
        Ok(found)
    }

    /// `value` is JSON. Amounts are often strings, but a string such as `007` or `1e3` is an identifier.
    fn equals(&self, value: &str) -> bool {
        let string = value.starts_with('"').then(|| serde_json::from_str::<String>(value).ok()).flatten();
        let (text, content) = (self.text.needle(), string.as_deref().unwrap_or(value));
        let may_be_number = self.number.is_some() && !(string.is_some() && content.contains(['e', 'E']));
        text.is_empty()
            || text == content.as_bytes()
            || (may_be_number && Number::parse(content) == self.number)
    }
}

/// `None` for binary data.
fn text_in(body: &[u8]) -> Option<&str> {
    let is_control = |byte: &u8| *byte < b' ' && !matches!(byte, b'\n' | b'\r' | b'\t');
    std::str::from_utf8(body).ok().filter(|_| !body.iter().any(is_control))
}

/// A match with the text around it, on one line.
pub(super) fn excerpt(before: &[u8], matched: &[u8], after: &[u8]) -> Excerpt {
    let on_one_line = |bytes: &[u8]| {
        let blank = |c: char| if c.is_control() { ' ' } else { c };
        let mut chars = Vec::from_iter(String::from_utf8_lossy(bytes).chars().map(blank));
        chars.dedup_by(|one, other| (*one, *other) == (' ', ' '));
        chars
    };
    let start_of = |bytes: &[u8], chars_max: usize| {
        let chars = on_one_line(bytes.get(..WINDOW_BYTES).unwrap_or(bytes));
        let is_cut = chars.len() > chars_max || bytes.len() > WINDOW_BYTES;
        chars.into_iter().take(chars_max).chain(is_cut.then_some('…')).collect()
    };
    let chars = on_one_line(&before[before.len().saturating_sub(WINDOW_BYTES)..]);
    let left_out = chars.len().saturating_sub(BEFORE_CHARS);
    let ellipsis = (left_out > 0 || before.len() > WINDOW_BYTES).then_some('…');
    Excerpt {
        before: ellipsis.into_iter().chain(chars.into_iter().skip(left_out)).collect(),
        matched: start_of(matched, MATCH_CHARS),
        after: start_of(after, AFTER_CHARS),
    }
}

/// The exact value of a JSON number, which a float would round: its digits without outer zeros, times a power of ten.
#[derive(Default, PartialEq, Eq)]
struct Number {
    is_negative: bool,
    digits: String,
    exponent: i64,
}

impl Number {
    fn parse(text: &str) -> Option<Self> {
        let (unsigned, is_digit) = (text.strip_prefix('-').unwrap_or(text), |c: char| c.is_ascii_digit());
        if !unsigned.starts_with(is_digit) || !unsigned.ends_with(is_digit) {
            return None;
        }
        serde_json::from_str::<IgnoredAny>(text).ok()?;
        let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole, fraction].concat();
        let shortened = all.trim_end_matches('0');
        if shortened.is_empty() {
            return Some(Self::default());
        }
        Some(Self {
            is_negative: text.starts_with('-'),
            digits: shortened.trim_start_matches('0').to_owned(),
            exponent: i64::from(exponent.parse::<i32>().ok()?) + whole.len() as i64 - shortened.len() as i64,
        })
    }
}

/// Calls `found` with each value that `path` names, as it is written. A dot separates two names, or is part of one.
fn visit(json: &str, path: &str, found: &mut dyn FnMut(&str)) -> serde_json::Result<()> {
    if !json.starts_with(['{', '[']) {
        return Ok(());
    }
    serde_json::Deserializer::from_str(json).deserialize_any(Children { path, found })
}

struct Children<'a> {
    path: &'a str,
    found: &'a mut dyn FnMut(&str),
}

impl Children<'_> {
    fn enter<E: serde::de::Error>(&mut self, name: &str, value: &RawValue) -> Result<(), E> {
        match self.path.strip_prefix(name).map(|rest| (rest, rest.strip_prefix('.'))) {
            Some(("", _)) => (self.found)(value.get()),
            Some((_, Some(below))) => visit(value.get(), below, self.found).map_err(E::custom)?,
            _ => {}
        }
        Ok(())
    }
}

impl<'de> Visitor<'de> for Children<'_> {
    type Value = ();

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<(), A::Error> {
        while let Some((name, value)) = members.next_entry::<String, &RawValue>()? {
            self.enter::<A::Error>(&name, value)?;
        }
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut elements: A) -> Result<(), A::Error> {
        let name = self.path.split_once('.').map_or(self.path, |(first, _)| first);
        let (wanted, mut index) = (name.parse::<usize>().ok(), 0);
        while let Some(value) = elements.next_element::<&RawValue>()? {
            if wanted == Some(index) {
                self.enter::<A::Error>(name, value)?;
            }
            index += 1;
        }
        Ok(())
    }
}
