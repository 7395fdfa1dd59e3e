//! Which registrations are trusted on a port that is open to clients.
//!
//! A broker is *authenticated* by its peer certificate, or by a proof made with the access key. Brokers of older
//! releases send no proof, and must keep their routes during a rolling upgrade in either direction. So an
//! unauthenticated registration is accepted only where it contradicts no authenticated one:
//!
//! | Authenticated registrations since the start | Unauthenticated registration |
//! |---|---|
//! | none | accepted |
//! | some, and they name another cluster or not all of its groups | rejected |
//! | of its group, with other members or addresses | rejected |
//! | of its group, within [`LEADER_PROTECTED_FOR`] | not accepted yet; the broker retries |
//! | otherwise | accepted, until an authenticated one replaces it, whatever the terms are |
//!
//! `registry.require_authentication` rejects every unauthenticated registration.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ledgermq_common::GroupName;
use ledgermq_edge::metadata::registry_client::HEARTBEAT_INTERVAL;
use ledgermq_edge::request::topology::GroupView;

/// Two heartbeats. With one more heartbeat it is below the shortest expiry, so routes have no gap when a broker
/// of an older release becomes leader.
pub(crate) const LEADER_PROTECTED_FOR: Duration = HEARTBEAT_INTERVAL.saturating_mul(2);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Registrant {
    Authenticated,
    Unauthenticated,
}

/// What authenticated brokers have said about the cluster. It does not expire: an outage must not open the routes
/// to everybody.
#[derive(Debug, Default)]
pub(crate) struct Trusted {
    cluster: Option<String>,
    /// `None`: an authenticated broker named the group, and none has registered it.
    groups: BTreeMap<GroupName, Option<GroupView>>,
}

impl Trusted {
    pub(crate) fn learn(&mut self, cluster: &str, groups: &BTreeSet<GroupName>, view: &GroupView) {
        if self.cluster.as_deref() != Some(cluster) {
            *self = Self { cluster: Some(cluster.to_owned()), groups: BTreeMap::new() };
        }
        for group in groups {
            self.groups.entry(group.clone()).or_default();
        }
        self.groups.insert(view.name.clone(), Some(view.clone()));
    }

    /// `groups` are all groups of the cluster according to the registration, its own among them.
    pub(crate) fn agrees_with(&self, cluster: &str, groups: &BTreeSet<GroupName>, view: &GroupView) -> bool {
        let Some(trusted_cluster) = &self.cluster else { return true };
        let has_same_members = |trusted: &GroupView| {
            trusted.id == view.id
                && trusted.members.len() == view.members.len()
                && trusted.members.iter().all(|member| view.members.contains(member))
        };
        trusted_cluster == cluster
            && groups.iter().all(|group| self.groups.contains_key(group))
            && self.groups.get(&view.name).and_then(Option::as_ref).is_none_or(has_same_members)
    }
}
