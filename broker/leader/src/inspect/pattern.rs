//! Whether a body contains a text, or has a JSON field with a value. No part of the body is copied into a tree.

use std::fmt;

use memchr::memmem::Finder;
use serde::Deserializer as _;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde_json::value::RawValue;

/// The header of a schema registry: a zero byte and the schema id.
const HEADER_BYTES: usize = 5;

pub(super) struct Pattern<'p> {
    text: Finder<'p>,
    field: &'p str,
}

impl<'p> Pattern<'p> {
    pub fn new(text: &'p str, field: &'p str) -> Self {
        Self { text: Finder::new(text), field }
    }

    /// The error says why the body cannot be compared.
    pub fn matches(&self, body: &[u8]) -> Result<bool, &'static str> {
        const NOT_JSON: &str = "the body is not JSON; search it for a text instead";
        if self.field.is_empty() {
            return Ok(self.text.find(body).is_some());
        }
        let json = body.get(HEADER_BYTES..).filter(|_| body.starts_with(&[0])).unwrap_or(body);
        match json.trim_ascii_start().first() {
            None => return Ok(false),
            Some(b'{' | b'[') => {}
            Some(_) => return Err(NOT_JSON),
        }
        // Every body is parsed. If errors depended on the text, their count would reveal bodies that a Deny rule hides.
        let Some(value) = self.value_in(json).map_err(|_| NOT_JSON)? else { return Ok(false) };
        let (text, string) = (self.text.needle(), serde_json::from_str::<String>(value));
        Ok(text.is_empty() || text == string.as_deref().unwrap_or(value).as_bytes())
    }

    /// The field as it is written in the body.
    fn value_in<'b>(&self, json: &'b [u8]) -> serde_json::Result<Option<&'b str>> {
        let mut value = serde_json::from_slice::<&RawValue>(json)?.get();
        for name in self.field.split('.') {
            if !value.starts_with(['{', '[']) {
                return Ok(None);
            }
            match serde_json::Deserializer::from_str(value).deserialize_any(Child(name))? {
                Some(child) => value = child.get(),
                None => return Ok(None),
            }
        }
        Ok(Some(value))
    }
}

/// Finds the member of an object that has this name, or the element of an array that has this index.
struct Child<'n>(&'n str);

impl<'de> Visitor<'de> for Child<'_> {
    type Value = Option<&'de RawValue>;

    fn expecting(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("an object or an array")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut found = None;
        while let Some((name, value)) = members.next_entry::<String, &RawValue>()? {
            if name == self.0 {
                found = Some(value);
            }
        }
        Ok(found)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut elements: A) -> Result<Self::Value, A::Error> {
        let (wanted, mut index, mut found) = (self.0.parse::<usize>().ok(), 0, None);
        while let Some(value) = elements.next_element::<&RawValue>()? {
            if wanted == Some(index) {
                found = Some(value);
            }
            index += 1;
        }
        Ok(found)
    }
}
