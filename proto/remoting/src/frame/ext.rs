//! The ext fields of a header: names and texts.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};

use crate::FieldError;

/// Ext fields of one header. No client sends more than a few dozen; the limit keeps a header of empty
/// fields from taking many times the memory it came in.
pub const EXT_FIELDS_MAX: usize = 1_024;

/// Room for the header of a usual send.
const USUAL_FIELDS: usize = 16;
const USUAL_TEXT_BYTES: usize = 256;

/// Sorted by name, which is the order in which a signature covers them.
#[derive(Clone, Default)]
pub struct Ext {
    /// All names and values: every request has a dozen, and they share one allocation.
    text: String,
    fields: Vec<Span>,
}

/// Where a field is in the text. Its value follows its name.
#[derive(Clone, Copy)]
struct Span {
    name_at: usize,
    value_at: usize,
    end: usize,
}

impl Ext {
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        let span = self.fields.get(self.find(name).ok()?)?;
        Some(&self.text[span.value_at..span.end])
    }

    #[expect(clippy::indexing_slicing, reason = "`find` returned the index")]
    pub fn set(&mut self, name: impl AsRef<str>, value: impl AsRef<str>) {
        let (name, value) = (name.as_ref(), value.as_ref());
        if self.fields.is_empty() {
            self.fields.reserve(USUAL_FIELDS);
            self.text.reserve(USUAL_TEXT_BYTES);
        }
        let name_at = self.text.len();
        self.text.push_str(name);
        self.text.push_str(value);
        let span = Span { name_at, value_at: name_at + name.len(), end: self.text.len() };
        match self.find(name) {
            Ok(at) => self.fields[at] = span,
            Err(at) => self.fields.insert(at, span),
        }
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let text = &self.text;
        self.fields.iter().map(|span| (&text[span.name_at..span.value_at], &text[span.value_at..span.end]))
    }

    pub(super) fn receive(&mut self, name: &str, value: &str) -> Result<(), FieldError> {
        let (found, limit) = (self.fields.len() + 1, EXT_FIELDS_MAX);
        if found > limit {
            return Err(FieldError::TooMuch { field: "extFields", found, unit: "fields", limit });
        }
        self.set(name, value);
        Ok(())
    }

    #[expect(clippy::indexing_slicing, reason = "`set` keeps the spans within the text")]
    fn find(&self, name: &str) -> Result<usize, usize> {
        // Byte by byte, without a call of memcmp: names mostly differ in their first.
        let text = self.text.as_bytes();
        self.fields.binary_search_by(|span| text[span.name_at..span.value_at].iter().cmp(name.as_bytes()))
    }
}

impl PartialEq for Ext {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Ext {}

impl fmt::Debug for Ext {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_map().entries(self.iter()).finish()
    }
}

impl<'de> Deserialize<'de> for Ext {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Fields;
        impl<'de> Visitor<'de> for Fields {
            type Value = Ext;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("extFields, an object of texts")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Ext, A::Error> {
                let mut ext = Ext::default();
                while let Some((name, value)) = map.next_entry::<Value<'de>, Value<'de>>()? {
                    if let (Some(name), Some(value)) = (name.0, value.0) {
                        ext.receive(&name, &value).map_err(A::Error::custom)?;
                    }
                }
                Ok(ext)
            }
        }
        deserializer.deserialize_map(Fields)
    }
}

/// A text, or what the C++ core writes in its place; null is a field that is not there.
struct Value<'de>(Option<Cow<'de, str>>);

impl<'de> Deserialize<'de> for Value<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Scalar;
        impl<'de> Visitor<'de> for Scalar {
            type Value = Value<'de>;

            fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
                formatter.write_str("a text, a number or a boolean")
            }

            fn visit_str<E: Error>(self, value: &str) -> Result<Value<'de>, E> {
                Ok(Value(Some(value.to_owned().into())))
            }

            fn visit_borrowed_str<E: Error>(self, value: &'de str) -> Result<Value<'de>, E> {
                Ok(Value(Some(value.into())))
            }

            fn visit_bool<E: Error>(self, value: bool) -> Result<Value<'de>, E> {
                Ok(Value(Some(value.to_string().into())))
            }

            fn visit_i64<E: Error>(self, value: i64) -> Result<Value<'de>, E> {
                Ok(Value(Some(value.to_string().into())))
            }

            fn visit_u64<E: Error>(self, value: u64) -> Result<Value<'de>, E> {
                Ok(Value(Some(value.to_string().into())))
            }

            fn visit_f64<E: Error>(self, value: f64) -> Result<Value<'de>, E> {
                Ok(Value(Some(value.to_string().into())))
            }

            fn visit_unit<E: Error>(self) -> Result<Value<'de>, E> {
                Ok(Value(None))
            }
        }
        deserializer.deserialize_any(Scalar)
    }
}
