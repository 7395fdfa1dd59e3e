//! The updates by which a leader keeps a nameserver's list of topics current (ADR 0070).
//!
//! The nameserver stores a *position* with its list and returns it in every response, so the leader keeps no state
//! that an election or a lost response could invalidate.
//!
//! | Position | Next update |
//! |---|---|
//! | none, or a version that the leader's journal lacks | the first page of all topics |
//! | within the pages | the changes since its version, and the next page |
//! | after the pages | the changes since its version |
//!
//! Invariant: the version is read before the routes, so a route that changes meanwhile is sent again later.

use std::fmt::Debug;

use ledgermq_proto::registry::{ListPosition, TopicList, TopicRoute, TopicUpdate};

use crate::request::TopicDescription;
use crate::request::wire::{placement, stamp, topic_config};

/// The topics of a page, and the changes of an update.
pub(crate) const TOPICS_MAX: usize = 2_048;

/// A log entry that changed a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ListVersion {
    pub index: u64,
    pub log_time_ms: u64,
}

/// The topics of one broker group that nameservers list.
pub trait TopicRoutes: Debug + Send + Sync {
    fn version(&self) -> ListVersion;

    /// Returns about `max` names of topics that changed after `since`, and the version that includes these changes.
    /// Returns `None` if `since` is too old, or belongs to another history.
    fn changed_since(&self, since: ListVersion, max: usize) -> Option<(ListVersion, Vec<String>)>;

    fn topic(&self, name: &str) -> Option<TopicDescription>;

    /// The topic that follows `name` in the order of names.
    fn topic_after(&self, name: &str) -> Option<TopicDescription>;

    fn revoked_perm(&self) -> u8;

    /// When the broker group last got its write permission back; 0 if never.
    fn reopened_ms(&self) -> u64;

    /// See [`TopicDescription::runs_since`].
    fn runs_since_ms(&self) -> Option<u64>;
}

/// Returns the update for a list at `position`, and whether the list is current after it.
pub(crate) fn next(
    routes: &dyn TopicRoutes,
    position: Option<&ListPosition>,
    topics_max: usize,
) -> (TopicUpdate, bool) {
    let continued = position.and_then(|from| {
        let since = ListVersion { index: from.index, log_time_ms: from.log_time_ms };
        Some((from, routes.changed_since(since, topics_max)?))
    });
    let (from, (version, names)) = match continued {
        Some((from, changes)) => (Some(from), changes),
        None => (None, (routes.version(), Vec::new())),
    };
    let page_after = from.map_or(Some(""), |from| from.listed_through.as_deref());
    let page = page_after.map(|after| list(routes, after, topics_max));
    let full_page = page.as_ref().filter(|page| page.topics.len() == topics_max);
    let listed_through = full_page.and_then(|page| page.topics.last()).map(|last| last.name.clone());
    let is_last = listed_through.is_none() && names.len() < topics_max;
    let mut update = TopicUpdate {
        from: from.cloned(),
        to: Some(ListPosition { index: version.index, log_time_ms: version.log_time_ms, listed_through }),
        page,
        revoked_perm: routes.revoked_perm().into(),
        reopened_ms: routes.reopened_ms(),
        runs_since_ms: routes.runs_since_ms(),
        ..TopicUpdate::default()
    };
    for name in names {
        match routes.topic(&name) {
            Some(topic) => update.changed.push(route(&topic)),
            None => update.deleted.push(name),
        }
    }
    (update, is_last)
}

/// All topics, for a nameserver that takes no updates.
pub(crate) fn whole(routes: &dyn TopicRoutes) -> TopicList {
    list(routes, "", usize::MAX)
}

fn list(routes: &dyn TopicRoutes, after: &str, max: usize) -> TopicList {
    let topics =
        std::iter::successors(routes.topic_after(after), |topic| routes.topic_after(topic.name.as_str()));
    TopicList { topics: topics.take(max).map(|topic| route(&topic)).collect() }
}

fn route(topic: &TopicDescription) -> TopicRoute {
    TopicRoute {
        name: topic.name.as_str().to_owned(),
        message_type: topic.message_type.number().into(),
        queues: topic.queues,
        created_ms: topic.created.get(),
        placement: topic.placement.as_deref().map(placement::write),
        config: topic_config::write(&topic.config),
        revoked_perm: topic.revoked_perm.into(),
        reopened_ms: topic.reopened.get(),
        stamp: topic.stamp.as_deref().map(stamp::write),
    }
}
