//! The identity and the roster of each broker group, and which reports of other nodes may change them (ADR 0077).
//!
//! | The known identity comes from | Another identity replaces it |
//! |---|---|
//! | a replica on this node | never; the whole report is ignored |
//! | a replica whose log has diverged | if the sender hosts that group |
//! | another node | if this node asked the sender, the sender hosts the group, and either its identity supersedes the known one or no member confirms the known one |
//!
//! A roster belongs to one identity. After a recovery it stays with version 0, so that the members can still be
//! found and any roster of the new group replaces it. After a restore or a bootstrap it is dropped.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_proto::admin::{GroupList, GroupRecord, GroupState, Roster};
use ledgermq_proto::forward::KnownGroups;
use ledgermq_proto::raft::GroupIdentity;

use crate::config::is_zone;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    Replica,
    DivergedReplica,
    Peer,
}

/// How a report arrived.
#[derive(Debug, Clone, Copy)]
pub enum Report<'a> {
    Unsolicited,
    /// `confirmed` are the groups for which some member has just responded with the known identity.
    Response {
        confirmed: &'a BTreeSet<u32>,
    },
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Knowledge {
    /// Ordered by group id.
    pub rosters: Vec<Roster>,
    pub identities: BTreeMap<u32, (GroupIdentity, Source)>,
    /// The newest list of the directory.
    pub directory: Option<GroupList>,
    /// The zones that the nodes have reported, by node id. An empty one was withdrawn.
    pub zones: BTreeMap<u64, String>,
}

/// Whether a roster that came with the identity `tagged` can be one of the group `own`. Older releases tag none.
pub fn can_belong(tagged: Option<GroupIdentity>, own: Option<GroupIdentity>) -> bool {
    own.is_none_or(|own| tagged.map_or(!own.is_rebuilt(), |tagged| !tagged.differs_from(&own)))
}

impl Knowledge {
    pub fn identity(&self, group: u32) -> Option<GroupIdentity> {
        self.identities.get(&group).map(|(identity, _)| *identity)
    }

    pub fn roster(&self, group: u32) -> Option<&Roster> {
        self.rosters.iter().find(|roster| roster.group_id == group)
    }

    pub fn to_wire(&self, cluster: &str) -> KnownGroups {
        let hosted = self.identities.iter().filter(|(_, (_, source))| *source == Source::Replica);
        KnownGroups {
            cluster: cluster.to_owned(),
            rosters: self.rosters.clone(),
            identities: self.identities.iter().map(|(group, (identity, _))| (*group, *identity)).collect(),
            hosted: hosted.map(|(group, _)| *group).collect(),
            directory: self.directory.clone(),
            zones: self.zones.clone(),
            sender: 0,
            leads_home: None,
        }
    }

    /// Each node is the authority on its own zone. Hearsay is for the nodes that are down.
    pub fn merge_zones(&mut self, told: &KnownGroups, is_wanted: impl Fn(u64) -> bool) {
        if !told.zones.contains_key(&told.sender) && is_wanted(told.sender) {
            self.zones.entry(told.sender).and_modify(String::clear);
        }
        for (node, zone) in told.zones.iter().filter(|(node, zone)| is_wanted(**node) && is_zone(zone)) {
            if *node == told.sender || !self.zones.contains_key(node) {
                self.zones.insert(*node, zone.clone());
            }
        }
    }

    pub fn removed(&self) -> impl Iterator<Item = &GroupRecord> {
        self.directory
            .iter()
            .flat_map(|list| &list.groups)
            .filter(|group| group.state() == GroupState::Removed)
    }

    /// The groups that the directory has in service.
    pub fn listed(&self) -> impl Iterator<Item = &GroupRecord> {
        self.directory
            .iter()
            .flat_map(|list| &list.groups)
            .filter(|group| group.state() < GroupState::Drained)
    }

    /// Whether only a configuration has the group. Its first roster lists it.
    pub fn is_unlisted(&self, group: u32) -> bool {
        self.roster(group).is_none()
            && self.directory.as_ref().is_some_and(|list| list.groups.iter().all(|of| of.id != group))
    }

    pub fn take_directory(&mut self, list: GroupList) {
        if !list.groups.is_empty()
            && self.directory.as_ref().is_none_or(|known| known.revision < list.revision)
        {
            self.directory = Some(list);
        }
    }

    pub fn set_roster(&mut self, roster: Roster) {
        self.rosters.retain(|known| known.group_id != roster.group_id);
        self.rosters.push(roster);
        self.rosters.sort_by_key(|roster| roster.group_id);
    }

    pub fn set_source(&mut self, group: u32, source: Source) {
        self.identities.entry(group).and_modify(|known| known.1 = source);
    }

    pub fn set_identity(&mut self, group: u32, identity: GroupIdentity, source: Source) {
        let old = self.identity(group);
        if !can_belong(old, Some(identity)) {
            // The new history of the home group may not have the removal.
            self.directory.take_if(|list| list.groups.first().is_some_and(|home| home.id == group));
            if old.is_none_or(|old| old.origin == identity.origin) {
                self.rosters.iter_mut().filter(|it| it.group_id == group).for_each(|it| it.version = 0);
            } else {
                self.rosters.retain(|roster| roster.group_id != group);
                if identity.restored_ms > 0 {
                    // A restore replaces the whole cluster, which may have fewer groups now.
                    self.identities.retain(|_, (_, source)| *source != Source::Peer);
                    self.rosters.retain(|roster| self.identities.contains_key(&roster.group_id));
                }
            }
        }
        self.identities.insert(group, (identity, source));
    }

    /// Takes the identities of a report. Returns whether its sender belongs to the same cluster.
    pub fn merge_identities(&mut self, told: &KnownGroups, report: Report<'_>) -> bool {
        let conflicts = self.conflicts(told);
        if conflicts.iter().any(|conflict| conflict.source == Source::Replica) {
            return false;
        }
        for Conflict { group, own, theirs, source } in conflicts {
            let gives_way = source == Source::DivergedReplica
                || matches!(report, Report::Response { confirmed } if theirs.supersedes(&own) || !confirmed.contains(&group));
            if gives_way && told.hosted.contains(&group) {
                self.set_identity(group, theirs, Source::Peer);
            }
        }
        if !self.conflicts(told).is_empty() {
            return false;
        }
        for (group, theirs) in &told.identities {
            if self.identities.get(group).is_none_or(|(own, source)| own.id == 0 && *source == Source::Peer) {
                self.set_identity(*group, *theirs, Source::Peer);
            }
        }
        true
    }

    fn conflicts(&self, told: &KnownGroups) -> Vec<Conflict> {
        let conflict = |(&group, &theirs)| {
            let &(own, source) = self.identities.get(&group)?;
            own.differs_from(&theirs).then_some(Conflict { group, own, theirs, source })
        };
        told.identities.iter().filter_map(conflict).collect()
    }
}

struct Conflict {
    group: u32,
    own: GroupIdentity,
    theirs: GroupIdentity,
    source: Source,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn knowing(restored_ms: u64, source: Source) -> Knowledge {
        let (id, created_ms) = (restored_ms, restored_ms);
        let identity = GroupIdentity { id, origin: id, restored_ms, created_ms, ..GroupIdentity::default() };
        let rosters = [1, 2].map(|group_id| Roster { group_id, version: 7, ..Roster::default() }).into();
        Knowledge { rosters, identities: [(1, (identity, source))].into(), ..Knowledge::default() }
    }

    #[test]
    fn only_a_node_itself_changes_or_withdraws_its_known_zone() {
        let mut known = Knowledge::default();
        for (sender, zones, expected) in [
            (2, &[(3, "a"), (9, "a")][..], "a"),
            (2, &[(3, "b")], "a"),
            (3, &[(3, "not a zone")], "a"),
            (3, &[(3, "c")], "c"),
            (3, &[], ""),
            (2, &[(3, "c")], ""),
        ] {
            let zones = zones.iter().map(|(node, zone)| (*node, (*zone).to_owned())).collect();
            known.merge_zones(&KnownGroups { sender, zones, ..KnownGroups::default() }, |node| node < 9);
            assert_eq!(known.zones, [(3, expected.to_owned())].into());
        }
    }

    #[test]
    fn another_identity_is_taken_only_from_a_member_and_never_over_that_of_a_replica() {
        let (none, first) = (BTreeSet::new(), BTreeSet::from([1]));
        let [unconfirmed, confirmed] = [&none, &first].map(|confirmed| Report::Response { confirmed });
        for (source, sender, report, is_taken) in [
            (Source::Replica, knowing(9, Source::Replica), unconfirmed, false),
            (Source::Peer, knowing(9, Source::Replica), Report::Unsolicited, false),
            (Source::Peer, knowing(9, Source::Peer), unconfirmed, false),
            (Source::Peer, knowing(1, Source::Replica), confirmed, false),
            (Source::Peer, knowing(1, Source::Replica), unconfirmed, true),
            (Source::Peer, knowing(9, Source::Replica), confirmed, true),
            (Source::DivergedReplica, knowing(1, Source::Replica), Report::Unsolicited, true),
        ] {
            let mut known = knowing(5, source);
            assert_eq!(
                known.merge_identities(&sender.to_wire("c"), report),
                is_taken,
                "{source:?} {sender:?}"
            );
            if is_taken {
                assert_eq!((known.identity(1), known.rosters.len()), (sender.identity(1), 0));
            } else {
                assert_eq!(known, knowing(5, source));
            }
        }
    }
}
