//! The type that a body names.
//!
//! After Confluent's header come the indexes that lead to the type within the schema: their number and then each, as
//! zigzag varints. The number 0 stands for the first type.
//!
//! The compiler adds a nested type for each map. An index counts the types that the schema's text declares, as
//! Confluent's Java deserializer does. Its Python serializer also counts the added ones that precede the type in the
//! producer's source, whose order a registry does not keep. Such an index can have two meanings.

use prost_reflect::MessageDescriptor;
use prost_reflect::prost::encoding::decode_varint;

use super::schema::Compiled;

pub(super) struct Named {
    pub of: MessageDescriptor,
    /// What the indexes name if they count maps.
    pub rival: Option<MessageDescriptor>,
}

/// Reads all indexes, even if they lead nowhere.
pub(super) fn named_type(compiled: &Compiled, rest: &mut &[u8]) -> Option<Named> {
    let mut number =
        || decode_varint(rest).ok().filter(|zigzag| zigzag % 2 == 0).map(|zigzag| zigzag as usize / 2);
    let mut indexes = Vec::new();
    for _ in 0..number()? {
        indexes.push(number()?);
    }
    let mut meanings = vec![compiled.file.messages().nth(indexes.first().copied().unwrap_or(0))?];
    for index in indexes.into_iter().skip(1) {
        meanings = meanings.iter().flat_map(|outer| nested_types(compiled, outer, index)).collect();
    }
    let mut meanings = meanings.into_iter();
    Some(Named { of: meanings.next()?, rival: meanings.next() })
}

/// The meanings of one index, beginning with the one that counts no map.
fn nested_types(compiled: &Compiled, outer: &MessageDescriptor, index: usize) -> Vec<MessageDescriptor> {
    let (mut meanings, mut declared) = (Vec::new(), 0);
    for (with_maps, nested) in outer.child_messages().enumerate() {
        if !compiled.map_entries.contains(nested.full_name()) {
            meanings.extend((declared..=with_maps).contains(&index).then_some(nested));
            declared += 1;
        }
    }
    meanings.reverse();
    meanings
}
