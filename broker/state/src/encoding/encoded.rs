//! Values with one encoding, of which commands and stored records are made.
//!
//! | Value | Bytes |
//! |---|---|
//! | number, and an id that is one | little endian; in a key big endian, so that keys sort by number |
//! | bool | u8, 0 or 1 |
//! | text | length u16, UTF-8 |
//! | bytes | length u32, the bytes |
//! | list, set, map | count u32, then the items; an item of a map is its key and its value |
//! | one of a few names | u8, its number |
//! | perhaps a value | bool, then the value; its default where there is none |
//! | struct | the fields that [`encoded_fields`] names, in that order |
//! | struct with later fields | see [`extended_fields`] |
//!
//! Persisted: none of this ever changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::MessageType;
use ledgermq_common::quota::{Direction, Mode, Scope};
use ledgermq_common::{
    FeatureLevel, GroupName, LogIndex, PhysicalOffset, QueueId, QueueLayout, QueueOffset, ResetMark,
};

use super::wire::{FieldReader, MalformedField, put_count, put_text};
use crate::names::{
    AttemptHash, CatalogId, ClientHash, ConsumerGroupId, Decision, DeliveryEpoch, Generation, GroupMode,
    MessageIdHash, OrderKey, Permission, ResetId, TopicId,
};

pub(crate) trait Encoded: Sized {
    fn put(&self, out: &mut BytesMut);

    /// `field` names the value where it is malformed.
    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField>;
}

/// A part of the key of a record. All have a fixed length.
pub(crate) trait KeyPart: Copy {
    fn put_key(self, out: &mut Vec<u8>);

    fn take_key(from: &mut &[u8]) -> Option<Self>;
}

/// The bytes of a struct: these fields, in this order.
macro_rules! encoded_fields {
    ($name:ident { $($field:ident),* $(,)? }) => {
        impl $crate::encoding::encoded::Encoded for $name {
            fn put(&self, out: &mut bytes::BytesMut) {
                $($crate::encoding::encoded::Encoded::put(&self.$field, out);)*
            }

            fn read(
                reader: &mut $crate::encoding::wire::FieldReader<'_>,
                _: &'static str,
            ) -> Result<Self, $crate::encoding::wire::MalformedField> {
                Ok(Self { $($field: $crate::encoding::encoded::Encoded::read(reader, stringify!($field))?),* })
            }
        }
    };
}
pub(crate) use encoded_fields;

/// As [`encoded_fields`], for a released struct that has gained fields: `before; number + { added }; after`.
///
/// The added fields follow a u64 that never reaches 2^63, whose top bit says that they do. While they all have their
/// defaults, as they must below their feature level, the bytes are the released ones.
macro_rules! extended_fields {
    ($name:ident { $($before:ident),*; $number:ident + { $($added:ident),+ }; $($after:ident),* }) => {
        impl $crate::encoding::encoded::Encoded for $name {
            fn put(&self, out: &mut bytes::BytesMut) {
                use $crate::encoding::encoded::{EXTENDED, Encoded, is_default};
                $(Encoded::put(&self.$before, out);)*
                if $(is_default(&self.$added))&&+ {
                    Encoded::put(&(self.$number & !EXTENDED), out);
                } else {
                    Encoded::put(&(self.$number | EXTENDED), out);
                    $(Encoded::put(&self.$added, out);)+
                }
                $(Encoded::put(&self.$after, out);)*
            }

            fn read(
                reader: &mut $crate::encoding::wire::FieldReader<'_>,
                field: &'static str,
            ) -> Result<Self, $crate::encoding::wire::MalformedField> {
                use $crate::encoding::encoded::{EXTENDED, Encoded, is_default};
                $(let $before = Encoded::read(reader, stringify!($before))?;)*
                let number = reader.u64(stringify!($number))?;
                let is_extended = number & EXTENDED != 0;
                let value = Self {
                    $($before,)*
                    $number: number & !EXTENDED,
                    $($added: if is_extended { Encoded::read(reader, stringify!($added))? } else { Default::default() },)+
                    $($after: Encoded::read(reader, stringify!($after))?,)*
                };
                if is_extended $(&& is_default(&value.$added))+ { Err(reader.malformed(field)) } else { Ok(value) }
            }
        }
    };
}
pub(crate) use extended_fields;

pub(crate) const EXTENDED: u64 = 1 << 63;

pub(crate) fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

macro_rules! numbers {
    ($($number:ident: $($id:ident)*;)*) => {$(
        impl Encoded for $number {
            fn put(&self, out: &mut BytesMut) {
                out.put_slice(&self.to_le_bytes());
            }

            fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
                reader.$number(field)
            }
        }

        impl KeyPart for $number {
            fn put_key(self, out: &mut Vec<u8>) {
                out.extend(self.to_be_bytes());
            }

            fn take_key(from: &mut &[u8]) -> Option<Self> {
                let (bytes, rest) = from.split_first_chunk()?;
                *from = rest;
                Some(Self::from_be_bytes(*bytes))
            }
        }

        $(
            impl Encoded for $id {
                fn put(&self, out: &mut BytesMut) {
                    self.get().put(out);
                }

                fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
                    reader.$number(field).map(Self)
                }
            }

            impl KeyPart for $id {
                fn put_key(self, out: &mut Vec<u8>) {
                    self.get().put_key(out);
                }

                fn take_key(from: &mut &[u8]) -> Option<Self> {
                    $number::take_key(from).map(Self)
                }
            }
        )*
    )*};
}

numbers! {
    u16: ;
    u32: CatalogId ConsumerGroupId Generation QueueId TopicId;
    u64: AttemptHash ClientHash DeliveryEpoch LogIndex MessageIdHash OrderKey PhysicalOffset QueueOffset ResetId
        ResetMark UnixMillis;
}

impl KeyPart for () {
    fn put_key(self, _: &mut Vec<u8>) {}

    fn take_key(_: &mut &[u8]) -> Option<Self> {
        Some(())
    }
}

impl<A: KeyPart, B: KeyPart> KeyPart for (A, B) {
    fn put_key(self, out: &mut Vec<u8>) {
        self.0.put_key(out);
        self.1.put_key(out);
    }

    fn take_key(from: &mut &[u8]) -> Option<Self> {
        Some((A::take_key(from)?, B::take_key(from)?))
    }
}

impl<A: KeyPart, B: KeyPart, C: KeyPart> KeyPart for (A, B, C) {
    fn put_key(self, out: &mut Vec<u8>) {
        ((self.0, self.1), self.2).put_key(out);
    }

    fn take_key(from: &mut &[u8]) -> Option<Self> {
        Some((A::take_key(from)?, B::take_key(from)?, C::take_key(from)?))
    }
}

macro_rules! numbered_names {
    ($($name:ident)*) => {$(
        impl $crate::encoding::encoded::Encoded for $name {
            fn put(&self, out: &mut bytes::BytesMut) {
                bytes::BufMut::put_u8(out, *self as u8);
            }

            fn read(reader: &mut $crate::encoding::wire::FieldReader<'_>, field: &'static str) -> Result<Self, $crate::encoding::wire::MalformedField> {
                Self::from_number(reader.u8(field)?).ok_or_else(|| reader.malformed(field))
            }
        }
    )*};
}

pub(crate) use numbered_names;

numbered_names! { Decision Direction GroupMode MessageType Mode Permission Scope }

/// A list of (broker group text, queues u32), by name.
impl Encoded for QueueLayout {
    fn put(&self, out: &mut BytesMut) {
        put_count(out, self.groups().len());
        for (group, queues) in self.groups() {
            put_text(out, group.as_str());
            queues.put(out);
        }
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let groups: Vec<(String, u32)> = Encoded::read(reader, field)?;
        let groups =
            groups.into_iter().map(|(name, queues)| GroupName::parse(&name).map(|name| (name, queues)));
        let groups: Result<Vec<_>, _> = groups.collect();
        groups.ok().and_then(|groups| Self::new(groups).ok()).ok_or_else(|| reader.malformed(field))
    }
}

impl Encoded for () {
    fn put(&self, _: &mut BytesMut) {}

    fn read(_: &mut FieldReader<'_>, _: &'static str) -> Result<Self, MalformedField> {
        Ok(())
    }
}

impl Encoded for u8 {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(*self);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        reader.u8(field)
    }
}

impl Encoded for bool {
    fn put(&self, out: &mut BytesMut) {
        out.put_u8(u8::from(*self));
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        reader.bool(field)
    }
}

impl Encoded for FeatureLevel {
    fn put(&self, out: &mut BytesMut) {
        self.get().put(out);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        reader.u32(field).map(Self::new)
    }
}

impl Encoded for String {
    fn put(&self, out: &mut BytesMut) {
        put_text(out, self);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        reader.text(field)
    }
}

/// They are copied when they are read, so that a value in the state does not keep a whole entry in memory.
impl Encoded for Bytes {
    fn put(&self, out: &mut BytesMut) {
        put_count(out, self.len());
        out.put_slice(self);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let length = reader.count(1, field)?;
        reader.bytes(length, field).map(|bytes| Self::copy_from_slice(&bytes))
    }
}

impl Encoded for Arc<str> {
    fn put(&self, out: &mut BytesMut) {
        put_text(out, self);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        reader.text(field).map(Self::from)
    }
}

impl<T: Encoded> Encoded for Arc<T> {
    fn put(&self, out: &mut BytesMut) {
        T::put(self, out);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        T::read(reader, field).map(Self::new)
    }
}

impl<T: Encoded + Default + Clone> Encoded for Option<T> {
    fn put(&self, out: &mut BytesMut) {
        self.is_some().put(out);
        self.clone().unwrap_or_default().put(out);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let (is_some, value): (bool, T) = Encoded::read(reader, field)?;
        Ok(is_some.then_some(value))
    }
}

impl<A: Encoded, B: Encoded> Encoded for (A, B) {
    fn put(&self, out: &mut BytesMut) {
        self.0.put(out);
        self.1.put(out);
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Ok((A::read(reader, field)?, B::read(reader, field)?))
    }
}

impl<T: Encoded> Encoded for Vec<T> {
    fn put(&self, out: &mut BytesMut) {
        put_count(out, self.len());
        self.iter().for_each(|item| item.put(out));
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        let count = reader.u32(field)? as usize;
        // The count may be wrong: no more memory than there are bytes.
        let mut items = Self::with_capacity(count.min(reader.remaining() / size_of::<T>().max(1)));
        for _ in 0..count {
            items.push(T::read(reader, field)?);
        }
        Ok(items)
    }
}

impl<T: Encoded> Encoded for VecDeque<T> {
    fn put(&self, out: &mut BytesMut) {
        put_count(out, self.len());
        self.iter().for_each(|item| item.put(out));
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Vec::read(reader, field).map(Self::from)
    }
}

impl<T: Encoded + Ord> Encoded for BTreeSet<T> {
    fn put(&self, out: &mut BytesMut) {
        put_count(out, self.len());
        self.iter().for_each(|item| item.put(out));
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Vec::read(reader, field).map(Self::from_iter)
    }
}

impl<K: Encoded + Ord, V: Encoded> Encoded for BTreeMap<K, V> {
    fn put(&self, out: &mut BytesMut) {
        put_count(out, self.len());
        for (key, value) in self {
            key.put(out);
            value.put(out);
        }
    }

    fn read(reader: &mut FieldReader<'_>, field: &'static str) -> Result<Self, MalformedField> {
        Vec::read(reader, field).map(Self::from_iter)
    }
}
