//! Writes a message field by field. A field that cannot be decoded is marked, and hides no other.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::names::excerpt;
use prost_reflect::prost::Message as _;
use prost_reflect::prost_types::Any;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, Value};

use super::built_in::DECIMAL;
use super::fields::{self, Fields, Part};
use crate::Decoded;
use crate::json::{Json, Written, decimal, too_deep};

const UNKNOWN_NAMED_MAX: usize = 8;
const NANOS_PER_SECOND: u32 = 1_000_000_000;

pub(super) fn decode(
    of: &MessageDescriptor,
    with_type: bool,
    bytes: &[u8],
    json: Json,
) -> Result<Decoded, String> {
    let fields = Fields::split(of, bytes)?;
    let mut writer = Writer { json, unknown: BTreeSet::new() };
    if with_type {
        writer.open_with_type(of.full_name())?;
        writer.members(of, &fields)?;
        writer.json.close("}")?;
    } else {
        writer.message(of, bytes)?;
    }
    if !writer.unknown.is_empty() {
        let unknown = Vec::from_iter(writer.unknown).join(", ");
        writer.json.report(&format!("the schema lacks fields of the body: {unknown}"));
    }
    Ok(writer.json.finish())
}

/// The types whose JSON is not an object of their fields.
enum Special {
    Any,
    /// Its JSON is that of its only field.
    Wrapper,
    /// The library writes it.
    Canonical,
}

impl Special {
    fn of(of: &MessageDescriptor) -> Option<Self> {
        match of.full_name().strip_prefix("google.protobuf.")? {
            "Any" => Some(Self::Any),
            "BoolValue" | "BytesValue" | "DoubleValue" | "FloatValue" | "Int32Value" | "Int64Value"
            | "StringValue" | "UInt32Value" | "UInt64Value" => Some(Self::Wrapper),
            "Duration" | "Empty" | "FieldMask" | "ListValue" | "Struct" | "Timestamp" | "Value" => {
                Some(Self::Canonical)
            }
            _ => None,
        }
    }
}

struct Writer {
    json: Json,
    /// JSON has no place for them.
    unknown: BTreeSet<String>,
}

impl Writer {
    fn message(&mut self, of: &MessageDescriptor, bytes: &[u8]) -> Written {
        let fields = match Fields::split(of, bytes) {
            Ok(fields) => fields,
            Err(reason) => return self.json.undecoded(bytes, &reason),
        };
        let is_plain = fields.0.keys().all(|number| of.get_field(*number).is_some());
        match (Special::of(of).filter(|_| is_plain), of.get_field(1)) {
            (Some(Special::Any), _) => match Any::decode(bytes) {
                Ok(any) if !bytes.is_empty() => return self.any(of, &any),
                _ => {}
            },
            (Some(Special::Wrapper), Some(only)) if only.kind().as_message().is_none() => {
                return self.field(&only, fields.get(1));
            }
            (Some(Special::Canonical), _) => match canonical(of, bytes) {
                Ok(value) if depth(&value) > self.json.depth_left() => return Err(too_deep()),
                Ok(value) => return self.json.value(&value),
                Err(reason) => self.json.report(&reason),
            },
            _ => {}
        }
        self.json.open("{")?;
        self.members(of, &fields)?;
        self.json.close("}")
    }

    fn members(&mut self, of: &MessageDescriptor, fields: &Fields<'_>) -> Written {
        for field in of.fields() {
            let parts = fields.get(field.number());
            if !parts.is_empty() || !field.supports_presence() {
                self.json.key(field.name())?;
                self.field(&field, parts)?;
            }
        }
        for (number, parts) in fields.0.iter().filter(|(number, _)| of.get_field(**number).is_none()) {
            let Some(extension) = of.get_extension(*number) else {
                if self.unknown.len() < UNKNOWN_NAMED_MAX {
                    self.unknown.insert(format!("{number} of {}", excerpt(of.name())));
                }
                continue;
            };
            self.json.key(extension.json_name())?;
            self.parts(of, &extension.kind(), extension.is_list(), parts, |message| {
                message.get_extension(&extension).into_owned()
            })?;
        }
        match (of.full_name() == DECIMAL).then(|| confluent_decimal(of, fields)).flatten() {
            Some(Ok(digits)) => self.json.key("@decimal").and_then(|()| self.json.value(&digits))?,
            Some(Err(reason)) => self.json.report(&reason),
            None => {}
        }
        Ok(())
    }

    fn field(&mut self, field: &FieldDescriptor, parts: &[Part<'_>]) -> Written {
        match field.kind() {
            Kind::Message(entry) if field.is_map() => self.map(&entry, parts),
            kind => self.parts(field.parent_message(), &kind, field.is_list(), parts, |message| {
                message.get_field(field).into_owned()
            }),
        }
    }

    /// Writes a field or an extension of `of`, which `get` reads.
    fn parts(
        &mut self,
        of: &MessageDescriptor,
        kind: &Kind,
        is_list: bool,
        parts: &[Part<'_>],
        get: impl Fn(&DynamicMessage) -> Value,
    ) -> Written {
        if !is_list {
            return self.values(of, kind, parts, &get);
        }
        self.json.open("[")?;
        parts.chunks(1).try_for_each(|part| self.values(of, kind, part, &get))?;
        self.json.close("]")
    }

    /// Writes one value, or the items of a packed list.
    fn values(
        &mut self,
        of: &MessageDescriptor,
        kind: &Kind,
        parts: &[Part<'_>],
        get: &impl Fn(&DynamicMessage) -> Value,
    ) -> Written {
        if let Kind::Message(nested) = kind {
            // The parts of a message merge as if their contents were joined.
            return match parts.iter().map(|part| part.nested).collect::<Option<Vec<_>>>() {
                Some(contents) => self.message(nested, &contents.concat()),
                None => self.json.undecoded(&fields::encoded(parts), "it is not encoded as a message"),
            };
        }
        match fields::decode(of, parts) {
            Ok(message) => self.scalar(kind, &get(&message)),
            Err(reason) => self.json.undecoded(&fields::encoded(parts), &reason),
        }
    }

    fn scalar(&mut self, kind: &Kind, value: &Value) -> Written {
        match value {
            Value::Bool(value) => self.json.value(value),
            Value::I32(value) => self.json.value(value),
            Value::U32(value) => self.json.value(value),
            Value::I64(value) => self.json.value(&value.to_string()),
            Value::U64(value) => self.json.value(&value.to_string()),
            Value::F32(value) => self.json.float(*value),
            Value::F64(value) => self.json.float(*value),
            Value::String(value) => self.json.value(value),
            Value::Bytes(value) => self.json.bytes(value),
            Value::EnumNumber(number) => match kind.as_enum().and_then(|of| of.get_value(*number)) {
                Some(named) if named.full_name() == "google.protobuf.NULL_VALUE" => self.json.value(&()),
                Some(named) => self.json.value(named.name()),
                None => self.json.value(number),
            },
            Value::List(values) => values.iter().try_for_each(|value| self.scalar(kind, value)),
            Value::Message(_) | Value::Map(_) => Err("a field is not of its declared type".to_owned()),
        }
    }

    /// In the order of the keys. The last entry of a key counts.
    fn map(&mut self, entry: &MessageDescriptor, parts: &[Part<'_>]) -> Written {
        let (mut entries, mut invalid) = (BTreeMap::new(), Vec::new());
        for part in parts {
            match map_entry(entry, part) {
                Some((key, fields)) => drop(entries.insert(key, fields)),
                None => invalid.push(*part),
            }
        }
        self.json.open("{")?;
        for (key, fields) in entries {
            self.json.key(&key_text(key))?;
            self.field(&entry.map_entry_value_field(), fields.get(2))?;
        }
        if !invalid.is_empty() {
            self.json.key("@entries")?;
            self.json.undecoded(&fields::encoded(&invalid), "entries of the map are malformed")?;
        }
        self.json.close("}")
    }

    fn open_with_type(&mut self, name: &str) -> Written {
        self.json.open("{")?;
        self.json.key("@type")?;
        self.json.value(name)
    }

    fn any(&mut self, of: &MessageDescriptor, any: &Any) -> Written {
        self.open_with_type(&any.type_url)?;
        let name = any.type_url.rsplit('/').next().unwrap_or_default();
        let content = of.parent_pool().get_message_by_name(name);
        let plain = content.as_ref().filter(|content| Special::of(content).is_none());
        if let Some((content, Ok(fields))) =
            plain.map(|content| (content, Fields::split(content, &any.value)))
        {
            self.members(content, &fields)?;
        } else {
            self.json.key("value")?;
            match content {
                Some(content) => self.message(&content, &any.value)?,
                None => self
                    .json
                    .undecoded(&any.value, &format!("the schema has no message {}", excerpt(name)))?,
            }
        }
        self.json.close("}")
    }
}

fn map_entry<'b>(entry: &MessageDescriptor, part: &Part<'b>) -> Option<(MapKey, Fields<'b>)> {
    let fields = Fields::split(entry, part.nested?).ok()?;
    let key = fields::decode(entry, fields.get(1)).ok()?.get_field_by_number(1)?.into_owned();
    Some((key.into_map_key()?, fields))
}

fn key_text(key: MapKey) -> String {
    match key {
        MapKey::Bool(key) => key.to_string(),
        MapKey::I32(key) => key.to_string(),
        MapKey::I64(key) => key.to_string(),
        MapKey::U32(key) => key.to_string(),
        MapKey::U64(key) => key.to_string(),
        MapKey::String(key) => key,
    }
}

/// Fails where the library would write other values alike.
fn canonical(of: &MessageDescriptor, bytes: &[u8]) -> Result<serde_json::Value, String> {
    let message = DynamicMessage::decode(of.clone(), bytes).map_err(|error| error.to_string())?;
    let nanos = message.get_field_by_name("nanos").and_then(|nanos| nanos.as_i32()).unwrap_or(0);
    let seconds = message.get_field_by_name("seconds").and_then(|seconds| seconds.as_i64()).unwrap_or(0);
    let has_wrong_sign =
        if of.name() == "Timestamp" { nanos < 0 } else { seconds.signum() * i64::from(nanos) < 0 };
    if has_wrong_sign || nanos.unsigned_abs() >= NANOS_PER_SECOND {
        return Err(format!("{nanos} nanoseconds are out of range"));
    }
    if has_unknown_fields(&message) {
        return Err("it has unknown fields".to_owned());
    }
    serde_json::to_value(&message).map_err(|error| error.to_string())
}

fn has_unknown_fields(message: &DynamicMessage) -> bool {
    let is_in = |value: &Value| value.as_message().is_some_and(has_unknown_fields);
    message.unknown_fields().next().is_some()
        || message.fields().any(|(_, value)| match value {
            Value::List(values) => values.iter().any(is_in),
            Value::Map(values) => values.values().any(is_in),
            _ => is_in(value),
        })
}

fn depth(value: &serde_json::Value) -> usize {
    match value {
        serde_json::Value::Array(items) => 1 + items.iter().map(depth).max().unwrap_or(0),
        serde_json::Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
        _ => 0,
    }
}

/// `None` if one of its fields is marked already, or if the schema declares the type differently.
fn confluent_decimal(of: &MessageDescriptor, fields: &Fields<'_>) -> Option<Result<String, String>> {
    let message = fields::decode(of, &[fields.get(1), fields.get(3)].concat()).ok()?;
    let (unscaled, scale) = (message.get_field_by_number(1)?, message.get_field_by_number(3)?);
    Some(decimal(unscaled.as_bytes()?, scale.as_i32()?.into()))
}
