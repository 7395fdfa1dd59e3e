//! The kinds of records that a broker group may have a million of, captured without copying them.
//!
//! A snapshot takes all records while the state is locked. With a million topics or sessions that would stall apply
//! and Raft for a second, so these kinds are stored in [`ChunkedMap`](super::chunked_map::ChunkedMap)s, and are
//! read later from clones.

use std::sync::Arc;

use super::applied::{Applied, QUEUES_PER_RECORD};
use super::names::TopicId;
use super::records::{RecordKey, RecordValue};

/// A state that has only the tables of these kinds.
#[derive(Debug, Clone)]
pub(crate) struct SharedRecords(Arc<Applied>);

impl RecordKey {
    /// Whether [`SharedRecords`] has the records of this kind.
    pub(crate) fn is_shared(&self) -> bool {
        matches!(
            self,
            Self::Topic(_)
                | Self::Queues(_)
                | Self::TopicRetention(_)
                | Self::MixedTopic(_)
                | Self::TopicConfig(_)
                | Self::DeviceSession(_)
                | Self::Retained(_)
                | Self::CatalogTopic(_)
                | Self::TopicStamp(_)
        )
    }
}

impl SharedRecords {
    pub(crate) fn of(applied: &Applied) -> Self {
        let mut tables =
            Applied { topics: applied.topics.clone(), mixed: applied.mixed.clone(), ..Applied::default() };
        tables.keeping.topics = applied.keeping.topics.clone();
        tables.configs.topics = applied.configs.topics.clone();
        tables.devices.sessions.by_epoch = applied.devices.sessions.by_epoch.clone();
        tables.devices.retained.values = applied.devices.retained.values.clone();
        tables.catalog.topics = applied.catalog.topics.clone();
        tables.fences.stamps = applied.fences.stamps.clone();
        Self(Arc::new(tables))
    }

    pub(crate) fn has(&self, topic: TopicId) -> bool {
        self.0.topics.contains_key(&topic)
    }

    /// In the order of their keys.
    pub(crate) fn records(&self) -> impl Iterator<Item = (RecordKey, RecordValue)> + Send + use<> {
        let (tables, of_queues) = (Arc::clone(&self.0), Arc::clone(&self.0));
        let queues = tables.topics.clone().into_keys().flat_map(move |id| {
            let queues = of_queues.topics.get(&id).map_or(0, |topic| topic.queues.len());
            (0..queues.div_ceil(QUEUES_PER_RECORD) as u32).map(move |block| RecordKey::Queues((id, block)))
        });
        let keys = (tables.topics.clone().into_keys().map(RecordKey::Topic))
            .chain(queues)
            .chain(tables.keeping.topics.clone().into_keys().map(RecordKey::TopicRetention))
            .chain(tables.mixed.clone().into_keys().map(RecordKey::MixedTopic))
            .chain(tables.configs.topics.clone().into_keys().map(RecordKey::TopicConfig))
            .chain(tables.devices.sessions.by_epoch.clone().into_keys().map(RecordKey::DeviceSession))
            .chain(tables.devices.retained.values.clone().into_keys().map(RecordKey::Retained))
            .chain(tables.catalog.topics.clone().into_keys().map(RecordKey::CatalogTopic))
            .chain(tables.fences.stamps.clone().into_keys().map(RecordKey::TopicStamp));
        keys.filter_map(move |key| Some((key, tables.record(key)?)))
    }

    /// These records and `others`, which are sorted, in the order of their keys.
    pub(crate) fn merged_with(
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
