//! The state as records: the form in which it is checkpointed, sent as a snapshot and compared.
//!
//! A value is a version u8 (1), and then the [`Record`]'s value.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use super::applied::{Applied, Part};
use crate::encoding::encoded::Encoded;
use crate::encoding::record::{OwnedKeys, Record};
use crate::encoding::record_keys::{RecordKey, kinds, record_table};
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::names::TopicId;

const VALUE_VERSION: u8 = 1;

macro_rules! records {
    ($($kind:ident($key:ty) = $tag:literal,)*) => {
        // State that is in no record would be lost with the next snapshot.
        const _: () = {
            let mut has_record = [false; Applied::PARTS];
            $(has_record[<<kinds::$kind as Record>::Owner as Part>::NUMBER] = true;)*
            let mut part = 0;
            while part < Applied::PARTS {
                assert!(has_record[part], "a feature has no kind of record; add it to encoding/record_keys.rs");
                part += 1;
            }
        };

        #[derive(Debug, Clone, PartialEq)]
        pub(crate) enum RecordValue {
            $($kind(<kinds::$kind as Record>::Value),)*
        }

        impl RecordValue {
            pub(crate) fn encode(&self) -> Bytes {
                let mut out = BytesMut::new();
                VALUE_VERSION.put(&mut out);
                match self {
                    $(Self::$kind(value) => value.put(&mut out),)*
                }
                out.freeze()
            }

            pub(crate) fn decode(key: RecordKey, value: &Bytes) -> Result<Self, MalformedField> {
                let mut reader = FieldReader::new(value);
                if reader.u8("value version")? != VALUE_VERSION {
                    return Err(reader.malformed("value version"));
                }
                let value = match key {
                    $(RecordKey::$kind(_) => Self::$kind(Encoded::read(&mut reader, stringify!($kind))?),)*
                };
                reader.end("end of the value")?;
                Ok(value)
            }
        }

        /// Whether [`SharedRecords`] has the records of this kind.
        pub(super) fn is_shared(key: &RecordKey) -> bool {
            match key {
                $(RecordKey::$kind(_) => kinds::$kind::IS_LARGE,)*
            }
        }

        impl Applied {
            /// The present content of a record; `None` when it does not exist (any more).
            pub(crate) fn record(&self, key: RecordKey) -> Option<RecordValue> {
                match key {
                    $(RecordKey::$kind(key) => kinds::$kind::get(Part::of(self), key).map(RecordValue::$kind),)*
                }
            }

            /// The keys of all records, in order.
            #[cfg(test)]
            pub(crate) fn record_keys(&self) -> impl Iterator<Item = RecordKey> {
                self.record_keys_where(|_| true)
            }

            /// The keys of the selected kinds, in order. `is_selected` must depend on the kind alone.
            pub(super) fn record_keys_where(
                &self,
                is_selected: fn(&RecordKey) -> bool,
            ) -> impl Iterator<Item = RecordKey> {
                let by_kind: Vec<Box<dyn Iterator<Item = RecordKey> + '_>> =
                    vec![$(Box::new(kinds::$kind::keys(Part::of(self)).map(RecordKey::$kind))),*];
                by_kind.into_iter().flat_map(move |keys| keys.take_while(is_selected))
            }

            /// Puts a record where it belongs, when the state is loaded. The order of records is free.
            pub(crate) fn load_record(
                &mut self,
                key: RecordKey,
                value: RecordValue,
            ) -> Result<(), MisplacedRecord> {
                let belongs = match (key, value) {
                    $((RecordKey::$kind(key), RecordValue::$kind(value)) => {
                        kinds::$kind::load(Part::of_mut(self), key, value)
                    })*
                    _ => false,
                };
                if belongs { Ok(()) } else { Err(MisplacedRecord { key }) }
            }

            /// A state that has only the tables of the large kinds.
            fn large_tables(&self) -> Self {
                let mut copy = Self::default();
                $(kinds::$kind::share(Part::of(self), Part::of_mut(&mut copy));)*
                copy
            }

            fn large_keys(&self) -> Vec<OwnedKeys<RecordKey>> {
                let mut by_kind: Vec<OwnedKeys<RecordKey>> = Vec::new();
                $(if let Some(keys) = kinds::$kind::owned_keys(Part::of(self)) {
                    by_kind.push(Box::new(keys.map(RecordKey::$kind)));
                })*
                by_kind
            }
        }
    };
}

record_table!(records);

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("record {key:?} has a value of the wrong kind, or is out of range for its topic")]
pub(crate) struct MisplacedRecord {
    key: RecordKey,
}

/// The kinds of records that a broker group may have a million of, captured without copying them.
///
/// A snapshot takes all records while the state is locked. With a million topics or sessions that would stall apply
/// and Raft for a second, so these kinds are read later from clones of their tables.
#[derive(Debug, Clone)]
pub(crate) struct SharedRecords(Arc<Applied>);

impl SharedRecords {
    pub(super) fn of(applied: &Applied) -> Self {
        Self(Arc::new(applied.large_tables()))
    }

    pub(super) fn has(&self, topic: TopicId) -> bool {
        self.0.kernel.topics.contains_key(&topic)
    }

    /// In the order of their keys.
    pub(super) fn records(&self) -> impl Iterator<Item = (RecordKey, RecordValue)> + Send + use<> {
        let tables = Arc::clone(&self.0);
        tables.large_keys().into_iter().flatten().filter_map(move |key| Some((key, tables.record(key)?)))
    }

    /// These records and `others`, which are sorted, in the order of their keys.
    pub(super) fn merged_with(
        &self,
        others: Vec<(RecordKey, RecordValue)>,
    ) -> impl Iterator<Item = (RecordKey, RecordValue)> + Send + use<> {
        let (mut own, mut others) = (self.records().peekable(), others.into_iter().peekable());
        std::iter::from_fn(move || match (own.peek(), others.peek()) {
            (Some((one, _)), Some((other, _))) if other < one => others.next(),
            (Some(_), _) => own.next(),
            (None, _) => others.next(),
        })
    }
}
