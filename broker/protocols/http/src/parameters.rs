//! Decoding the parameters of a request from its query and its body.
//!
//! A body is JSON if it begins with `{`, whatever its media type, because `curl -d` labels everything as a form. A real
//! form is read like the query. The operation's schema gives each value of a query its type:
//!
//! | Schema | Query |
//! |---|---|
//! | string, integer, boolean | `max=10`; a boolean without a value is true |
//! | array | `tags=a&tags=b` |
//! | object | `from.offset=7`, `from[offset]=7`, or `from=` and JSON |

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::ops::RangeInclusive;

use http::{HeaderMap, header};
use ledgermq_common::names::excerpt;
use ledgermq_edge::request::Code;
use percent_encoding::percent_decode;
use serde::de::{Deserialize, DeserializeOwned, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Value};

use crate::Problem;

pub(crate) type Fields = Map<String, Value>;

/// The media type in lower case, without parameters; empty if the request names none.
pub(crate) fn media_type(headers: &HeaderMap) -> String {
    let content_type =
        headers.get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok()).unwrap_or_default();
    content_type.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

pub(crate) fn header_text<'h>(headers: &'h HeaderMap, name: &str) -> Result<Option<&'h str>, Problem> {
    let text = headers.get(name).map(|value| std::str::from_utf8(value.as_bytes())).transpose();
    text.map_err(|_| Problem::bad_request(format!("the header {name} is not UTF-8")))
}

/// Merges the query and the body, and checks the names of the top level against the schema.
pub(crate) fn fields(schema: &Value, query: &str, body: &[u8], is_form: bool) -> Result<Fields, Problem> {
    let (mut fields, form): (Fields, &[u8]) = match body.trim_ascii() {
        [] => (Fields::new(), b""),
        form @ [b'a'..=b'z', ..] if is_form => (Fields::new(), form),
        _ => (from_json(body)?, b""),
    };
    let pairs = [query.as_bytes(), form].into_iter().flat_map(|pairs| pairs.split(|byte| *byte == b'&'));
    for pair in pairs.filter(|pair| !pair.is_empty()) {
        let mut parts = pair.splitn(2, |byte| *byte == b'=');
        let name = decoded(parts.next().unwrap_or_default(), "the name of a parameter")?;
        let text = decoded(parts.next().unwrap_or_default(), &excerpt(&name))?;
        insert(&mut fields, schema, &name, &name, text)?;
    }
    for (name, value) in &fields {
        let field = schema["properties"].get(name).ok_or_else(|| unknown(schema, name))?;
        if let Some(only) = field.get("const").filter(|only| *only != value) {
            return Err(Problem::bad_request(format!("{name} must be {only}, or be omitted")));
        }
        if let Some(names) =
            field["enum"].as_array().filter(|names| !value.is_null() && !names.contains(value))
        {
            let names: Vec<&str> = names.iter().filter_map(Value::as_str).collect();
            return Err(Problem::bad_request(format!(
                "{name} is {value}; it must be one of {}",
                names.join(", ")
            )));
        }
    }
    let mut required = schema["required"].as_array().into_iter().flatten().filter_map(Value::as_str);
    match required.find(|name| fields.get(*name).is_none_or(Value::is_null)) {
        Some(missing) => Err(Problem::bad_request(format!("{missing} is required"))),
        None => Ok(fields),
    }
}

/// Invalid UTF-8 is an error, where other decoders would silently replace it.
fn decoded(encoded: &[u8], what: &str) -> Result<String, Problem> {
    let spaced: Vec<u8> = encoded.iter().map(|byte| if *byte == b'+' { b' ' } else { *byte }).collect();
    String::from_utf8(percent_decode(&spaced).collect())
        .map_err(|_| Problem::bad_request(format!("{what} is not UTF-8 after percent-decoding")))
}

/// Puts the value of the parameter `name` at `path` of an object.
fn insert(fields: &mut Fields, schema: &Value, name: &str, path: &str, text: String) -> Result<(), Problem> {
    let (key, rest, field) = match schema.get("properties") {
        // The key of a map may contain anything.
        None => (path, None, &schema["additionalProperties"]),
        Some(properties) => {
            let (key, rest) = path.split_at(path.find(['.', '[']).unwrap_or(path.len()));
            let inner = rest.strip_prefix('.').or_else(|| rest.strip_prefix('[')?.strip_suffix(']'));
            let fits = |field: &&Value| rest.is_empty() || (inner.is_some() && field["type"] == "object");
            (key, inner, properties.get(key).filter(fits).ok_or_else(|| unknown(schema, name))?)
        }
    };
    let twice = || Problem::bad_request(format!("{} is given more than once", excerpt(name)));
    if let Some(rest) = rest {
        let inner = fields.entry(key).or_insert_with(|| Fields::new().into());
        insert(inner.as_object_mut().ok_or_else(twice)?, field, name, rest, text)
    } else if field["type"] == "array" {
        let items = fields.entry(key).or_insert_with(|| Value::Array(Vec::new()));
        items.as_array_mut().ok_or_else(twice)?.push(typed(&field["items"], name, text)?);
        Ok(())
    } else {
        fields.insert(key.to_owned(), typed(field, name, text)?).map_or(Ok(()), |_| Err(twice()))
    }
}

fn typed(schema: &Value, name: &str, text: String) -> Result<Value, Problem> {
    let (value, expected) = match schema["type"].as_str() {
        Some("integer") => (text.parse::<i64>().ok().map(Value::from), "an integer"),
        Some("number") => (text.parse().ok().map(Value::Number), "a number"),
        Some("boolean") if text.is_empty() => return Ok(true.into()),
        Some("boolean") => (text.parse::<bool>().ok().map(Value::from), "true or false"),
        Some("object") => (serde_json::from_str(&text).ok().map(Value::Object), "a JSON object"),
        _ => return Ok(text.into()),
    };
    value.ok_or_else(|| {
        Problem::bad_request(format!("{} is \"{}\"; it must be {expected}", excerpt(name), excerpt(&text)))
    })
}

fn unknown(schema: &Value, name: &str) -> Problem {
    let known: Vec<&str> =
        schema["properties"].as_object().into_iter().flat_map(Map::keys).map(String::as_str).collect();
    let expected = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
    Problem::bad_request(format!("unknown field \"{}\"; expected: {expected}", excerpt(name)))
}

pub(crate) fn from_fields<T: DeserializeOwned>(fields: Fields) -> Result<T, Problem> {
    serde_path_to_error::deserialize(Value::Object(fields)).map_err(|error| invalid_field(&error))
}

/// Windows tools write a byte order mark at the start of a UTF-8 file.
pub(crate) fn without_bom(json: &[u8]) -> &[u8] {
    json.strip_prefix("\u{feff}".as_bytes()).unwrap_or(json)
}

pub(crate) fn from_json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let mut json = serde_json::Deserializer::from_slice(without_bom(body));
    let value = serde_path_to_error::deserialize(&mut json).map_err(|error| invalid_field(&error))?;
    json.end().map_err(|error| malformed(&error))?;
    Ok(value)
}

pub(crate) fn invalid_field(error: &serde_path_to_error::Error<serde_json::Error>) -> Problem {
    if !error.inner().is_data() {
        malformed(error.inner())
    } else if error.path().iter().next().is_none() {
        Problem::bad_request(format!("the request body: {}", error.inner()))
    } else {
        Problem::bad_request(format!("{}: {}", error.path(), error.inner()))
    }
}

fn malformed(error: &serde_json::Error) -> Problem {
    Problem::bad_request(format!("the request body is not valid JSON: {error}"))
}

pub(crate) fn within<T: PartialOrd + fmt::Display>(
    code: Code,
    name: &str,
    value: T,
    allowed: RangeInclusive<T>,
) -> Result<T, Problem> {
    if allowed.contains(&value) {
        return Ok(value);
    }
    Err(Problem::of(
        code,
        format!("{name} is {value}; it must be between {} and {}", allowed.start(), allowed.end()),
    ))
}

/// Stops at the limit, because a few bytes of JSON per entry could otherwise take hundreds in memory.
pub(crate) fn bounded_list<'de, D: Deserializer<'de>, T: Deserialize<'de>, const MAX: usize>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    struct List<T>(usize, PhantomData<T>);
    impl<'de, T: Deserialize<'de>> Visitor<'de> for List<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an array")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut entries: A) -> Result<Vec<T>, A::Error> {
            let mut list = Vec::new();
            while let Some(entry) = entries.next_element()? {
                if list.len() == self.0 {
                    return Err(A::Error::custom(too_many(self.0)));
                }
                list.push(entry);
            }
            Ok(list)
        }
    }
    deserializer.deserialize_seq(List(MAX, PhantomData))
}

/// As [`bounded_list`], for an object. A repeated name is an error.
pub(crate) fn bounded_map<'de, D: Deserializer<'de>, T: Deserialize<'de>, const MAX: usize>(
    deserializer: D,
) -> Result<BTreeMap<String, T>, D::Error> {
    struct Object<T>(usize, PhantomData<T>);
    impl<'de, T: Deserialize<'de>> Visitor<'de> for Object<T> {
        type Value = BTreeMap<String, T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<Self::Value, A::Error> {
            let mut map = BTreeMap::new();
            while let Some((name, value)) = entries.next_entry::<String, T>()? {
                if map.len() == self.0 {
                    return Err(A::Error::custom(too_many(self.0)));
                }
                if map.contains_key(&name) {
                    return Err(A::Error::custom(format!("\"{}\" is given more than once", excerpt(&name))));
                }
                map.insert(name, value);
            }
            Ok(map)
        }
    }
    deserializer.deserialize_map(Object(MAX, PhantomData))
}

fn too_many(limit: usize) -> String {
    format!("too many entries; the limit is {limit}")
}
