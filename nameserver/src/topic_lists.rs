//! The topics of each broker group, and how registrations change them ([`ledgermq_edge::metadata::route_updates`]).
//!
//! A list is *complete* unless its pages are still arriving or it has reached [`TOPICS_PER_GROUP_MAX`]. Only a
//! complete list can say that a topic does not exist; otherwise the edge asks the leader.

use std::collections::BTreeMap;
use std::ops::Bound;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{GroupName, TopicName};
use ledgermq_edge::request::TopicDescription;
use ledgermq_edge::request::topology::TopicKnowledge;
use ledgermq_edge::request::wire::{protobuf, stamp};
use ledgermq_proto::registry as pb;

use crate::registry::{RegisterError, count};

const TOPICS_PER_GROUP_MAX: usize = 4_000_000;
/// Of each part of one registration.
const TOPICS_PER_REQUEST_MAX: usize = 1_000_000;

#[derive(Default)]
pub(crate) struct TopicLists {
    groups: BTreeMap<GroupName, List>,
    /// The number of names that at least one list has.
    distinct: usize,
}

#[derive(Default)]
struct List {
    topics: BTreeMap<TopicName, TopicDescription>,
    /// `None` after a whole list, which a leader of an older release sends.
    position: Option<pb::ListPosition>,
    revoked_perm: u8,
    reopened_ms: u64,
    runs_since_ms: Option<u64>,
    has_overflowed: bool,
}

/// A validated update. A whole list is one page, without positions.
pub(crate) struct Change {
    from: Option<pb::ListPosition>,
    to: Option<pb::ListPosition>,
    page: Option<BTreeMap<TopicName, TopicDescription>>,
    changed: BTreeMap<TopicName, TopicDescription>,
    deleted: Vec<String>,
    revoked_perm: u32,
    reopened_ms: u64,
    runs_since_ms: Option<u64>,
}

impl Change {
    pub(crate) fn read(
        whole: Option<pb::TopicList>,
        update: Option<pb::TopicUpdate>,
    ) -> Result<Option<Self>, RegisterError> {
        let update = match (whole, update) {
            (Some(whole), _) => {
                let revoked_perm = whole.topics.first().map_or(0, |topic| topic.revoked_perm);
                pb::TopicUpdate { page: Some(whole), revoked_perm, ..pb::TopicUpdate::default() }
            }
            (None, Some(pb::TopicUpdate { to: None, .. })) => {
                return Err(RegisterError::Missing { field: "update.to" });
            }
            (None, Some(update)) => update,
            (None, None) => return Ok(None),
        };
        let pb::TopicUpdate { from, to, page, changed, deleted, revoked_perm, reopened_ms, runs_since_ms } =
            update;
        if let Some(name) = to.as_ref().and_then(|to| to.listed_through.as_deref()) {
            TopicName::parse(name)?;
        }
        count("update.deleted", deleted.len(), TOPICS_PER_REQUEST_MAX)?;
        let page = page.map(|page| read_topics(page.topics)).transpose()?;
        Ok(Some(Self {
            from,
            to,
            page,
            changed: read_topics(changed)?,
            deleted,
            revoked_perm,
            reopened_ms,
            runs_since_ms,
        }))
    }
}

impl TopicLists {
    pub(crate) fn topic(&self, group: &GroupName, topic: &TopicName) -> TopicKnowledge {
        let Some(list) = self.groups.get(group) else { return TopicKnowledge::Unknown };
        match list.topics.get(topic) {
            Some(known) => TopicKnowledge::Known(TopicDescription {
                revoked_perm: list.revoked_perm,
                reopened: known.reopened.max(UnixMillis(list.reopened_ms)),
                runs_since: list.runs_since_ms.map(UnixMillis),
                ..known.clone()
            }),
            None if list.has_overflowed || listed_through(&list.position).is_some() => {
                TopicKnowledge::Unknown
            }
            None => TopicKnowledge::Absent,
        }
    }

    pub(crate) fn position(&self, group: &GroupName) -> Option<pb::ListPosition> {
        self.groups.get(group)?.position.clone()
    }

    pub(crate) fn distinct(&self) -> usize {
        self.distinct
    }

    /// Returns whether a route may have changed, or `None` if the change does not continue the list.
    pub(crate) fn apply(&mut self, group: &GroupName, change: Change) -> Option<bool> {
        let Change { from, to, page, changed, deleted, revoked_perm, reopened_ms, runs_since_ms } = change;
        if from.is_some() && from != self.position(group) {
            return None;
        }
        let mut list = self.groups.remove(group).unwrap_or_default();
        let revoked_perm = u8::try_from(revoked_perm).unwrap_or_default();
        let is_changed = page.is_some() || from != to || list.revoked_perm != revoked_perm;
        if let Some(page) = page {
            let (after, through) = (listed_through(&from).unwrap_or(""), listed_through(&to));
            let later = list.topics.range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
            let covered = later
                .map(|(name, _)| name)
                .take_while(|name| through.is_none_or(|last| name.as_str() <= last));
            let gone: Vec<TopicName> = covered.filter(|name| !page.contains_key(*name)).cloned().collect();
            gone.iter().for_each(|name| self.remove(&mut list, name.as_str()));
            list.has_overflowed &= from.is_some();
            page.into_values().for_each(|topic| self.insert(&mut list, topic));
        }
        deleted.iter().for_each(|name| self.remove(&mut list, name));
        changed.into_values().for_each(|topic| self.insert(&mut list, topic));
        self.groups
            .insert(group.clone(), List { position: to, revoked_perm, reopened_ms, runs_since_ms, ..list });
        Some(is_changed)
    }

    pub(crate) fn retain(&mut self, keep: impl Fn(&GroupName) -> bool) {
        let gone: Vec<GroupName> = self.groups.keys().filter(|group| !keep(group)).cloned().collect();
        for group in gone {
            let names = self.groups.remove(&group).unwrap_or_default().topics.into_keys();
            self.distinct -= names.filter(|name| !self.has(name.as_str())).count();
        }
    }

    /// `list` is not in `groups` while it is changed.
    fn insert(&mut self, list: &mut List, topic: TopicDescription) {
        let name = topic.name.clone();
        if let Some(known) = list.topics.get_mut(&name) {
            *known = TopicDescription { name: known.name.clone(), ..topic };
        } else if list.topics.len() >= TOPICS_PER_GROUP_MAX {
            list.has_overflowed = true;
        } else {
            self.distinct += usize::from(!self.has(name.as_str()));
            list.topics.insert(name, topic);
        }
    }

    fn remove(&mut self, list: &mut List, name: &str) {
        self.distinct -= usize::from(list.topics.remove(name).is_some() && !self.has(name));
    }

    fn has(&self, name: &str) -> bool {
        self.groups.values().any(|list| list.topics.contains_key(name))
    }
}

fn listed_through(position: &Option<pb::ListPosition>) -> Option<&str> {
    position.as_ref()?.listed_through.as_deref()
}

fn read_topics(topics: Vec<pb::TopicRoute>) -> Result<BTreeMap<TopicName, TopicDescription>, RegisterError> {
    count("topics", topics.len(), TOPICS_PER_REQUEST_MAX)?;
    let read = |topic: pb::TopicRoute| {
        let name = TopicName::parse(&topic.name)?;
        let description = TopicDescription {
            name: name.clone(),
            message_type: protobuf::topic_type(topic.message_type),
            queues: topic.queues,
            created: UnixMillis(topic.created_ms),
            placement: topic.placement.and_then(ledgermq_edge::request::wire::placement::read),
            // Only producers of brokers' ports are asked about what such a topic has.
            is_mixed: false,
            config: ledgermq_edge::request::wire::topic_config::read(topic.config),
            revoked_perm: 0,
            reopened: UnixMillis(topic.reopened_ms),
            runs_since: None,
            stamp: topic.stamp.map(stamp::read),
        };
        Ok((name, description))
    };
    topics.into_iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(index: u64, listed_through: Option<&str>) -> Option<pb::ListPosition> {
        Some(pb::ListPosition { index, log_time_ms: 0, listed_through: listed_through.map(str::to_owned) })
    }

    fn page(from: Option<pb::ListPosition>, to: Option<pb::ListPosition>, names: &[&str]) -> Change {
        let route = |name: &&str| pb::TopicRoute { name: (*name).to_owned(), ..Default::default() };
        let page = Some(pb::TopicList { topics: names.iter().map(route).collect() });
        let update = pb::TopicUpdate { from, to, page, ..Default::default() };
        Change::read(None, Some(update)).expect("valid").expect("a change")
    }

    #[test]
    fn only_a_complete_list_denies_a_topic_and_an_update_from_another_position_is_ignored() {
        let [group, other] = ["g", "h"].map(|name| GroupName::parse(name).expect("a name"));
        let mut lists = TopicLists::default();
        let of = |lists: &TopicLists, name| lists.topic(&group, &TopicName::parse(name).expect("a name"));
        assert_eq!(lists.apply(&group, page(None, at(1, Some("b")), &["a", "b"])), Some(true));
        assert_eq!(of(&lists, "c"), TopicKnowledge::Unknown);
        assert_eq!(lists.apply(&group, page(at(2, Some("b")), at(2, None), &["c"])), None);
        assert_eq!(lists.apply(&group, page(at(1, Some("b")), at(1, None), &["d"])), Some(true));
        assert_eq!(of(&lists, "c"), TopicKnowledge::Absent);

        lists.apply(&other, page(None, at(1, None), &["a", "x"]));
        assert_eq!(lists.distinct(), 4);
        lists.retain(|name| *name == other);
        assert_eq!((lists.distinct(), of(&lists, "a")), (2, TopicKnowledge::Unknown));
    }
}
