//! Splits an encoded message into its fields, so that each can be decoded, or fail, by itself.

use std::collections::BTreeMap;

use prost_reflect::prost::encoding::{
    DecodeContext, WireType, decode_key, decode_varint, key_len, skip_field,
};
use prost_reflect::{DynamicMessage, MessageDescriptor};

/// One occurrence of a field.
#[derive(Clone, Copy)]
pub(super) struct Part<'b> {
    /// With its key.
    pub encoded: &'b [u8],
    /// The content, if the wire type is that of a message or a group.
    pub nested: Option<&'b [u8]>,
}

/// By field number. Of a `oneof`, it has only the member that was set last.
pub(super) struct Fields<'b>(pub BTreeMap<u32, Vec<Part<'b>>>);

impl<'b> Fields<'b> {
    pub fn split(of: &MessageDescriptor, mut rest: &'b [u8]) -> Result<Self, String> {
        let (mut fields, mut chosen) = (BTreeMap::<_, Vec<_>>::new(), BTreeMap::new());
        while !rest.is_empty() {
            let (number, part) = next(&mut rest).map_err(|error| error.to_string())?;
            let oneof = of.get_field(number).and_then(|field| field.containing_oneof());
            let replaced = oneof.and_then(|oneof| chosen.insert(oneof.path().last().copied(), number));
            if let Some(replaced) = replaced.filter(|replaced| *replaced != number) {
                fields.remove(&replaced);
            }
            fields.entry(number).or_default().push(part);
        }
        Ok(Self(fields))
    }

    pub fn get(&self, number: u32) -> &[Part<'b>] {
        self.0.get(&number).map_or(&[], Vec::as_slice)
    }
}

/// A message that has only these parts.
pub(super) fn decode(of: &MessageDescriptor, parts: &[Part<'_>]) -> Result<DynamicMessage, String> {
    DynamicMessage::decode(of.clone(), encoded(parts).as_slice()).map_err(|error| error.to_string())
}

pub(super) fn encoded(parts: &[Part<'_>]) -> Vec<u8> {
    parts.iter().flat_map(|part| part.encoded).copied().collect()
}

fn next<'b>(rest: &mut &'b [u8]) -> Result<(u32, Part<'b>), prost_reflect::prost::DecodeError> {
    let start = *rest;
    let (number, wire_type) = decode_key(rest)?;
    let value = *rest;
    skip_field(wire_type, number, rest, DecodeContext::default())?;
    let mut value = &value[..value.len() - rest.len()];
    let nested = match wire_type {
        WireType::LengthDelimited => decode_varint(&mut value).map(|_| Some(value))?,
        WireType::StartGroup => Some(&value[..value.len().saturating_sub(key_len(number))]),
        _ => None,
    };
    Ok((number, Part { encoded: &start[..start.len() - rest.len()], nested }))
}
