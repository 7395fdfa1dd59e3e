//! Who leads which group, as far as this node has heard.
//!
//! Sources: the replicas hosted here, hints in replies, answers to probes, and registrations. The
//! newest term wins; within a term a leader cannot change, so a contradiction in one term is a
//! "nobody known" giving way to a name. A restore can lower the term, so one that nobody confirms can be forgotten.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{FeatureLevel, GroupName, NodeId, Term};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::request::{Leadership, LocalGroups};

const UNCONFIRMED_MAX: Duration = Duration::from_secs(2);

pub struct LeaderTable {
    local: Arc<dyn LocalGroups>,
    /// With the time at which its term was last reported.
    heard: Mutex<BTreeMap<GroupName, (Leadership, Instant)>>,
    /// The highest that anybody told of a group. A level never falls.
    levels: Mutex<BTreeMap<GroupName, FeatureLevel>>,
    version: watch::Sender<u64>,
}

impl LeaderTable {
    pub fn new(local: Arc<dyn LocalGroups>) -> Self {
        Self { local, heard: Mutex::default(), levels: Mutex::default(), version: watch::Sender::new(0) }
    }

    /// The newest that is known, from the local replica or from others.
    pub fn get(&self, group: &GroupName) -> Leadership {
        let heard = self.heard.lock().get(group).map(|(heard, _)| *heard).unwrap_or_default();
        match self.local.leadership(group) {
            Some(local) => newest(*local.borrow(), heard),
            None => heard,
        }
    }

    pub fn learn(&self, group: &GroupName, told: Leadership) {
        let mut heard = self.heard.lock();
        let now = Instant::now();
        let (known, confirmed_at) = heard.entry(group.clone()).or_insert((Leadership::default(), now));
        if told.term >= known.term {
            *confirmed_at = now;
        }
        let better = newest(*known, told);
        if better != *known {
            *known = better;
            drop(heard);
            self.version.send_modify(|version| *version = version.wrapping_add(1));
        }
    }

    /// Forgets the leadership of `group` if no node has reported its term lately.
    pub fn forget_unconfirmed(&self, group: &GroupName) {
        let mut heard = self.heard.lock();
        if heard.get(group).is_some_and(|(_, confirmed_at)| confirmed_at.elapsed() > UNCONFIRMED_MAX) {
            heard.remove(group);
        }
    }

    /// What all members of the group know, as far as this node has heard.
    pub fn feature_level(&self, group: &GroupName) -> FeatureLevel {
        let heard = self.levels.lock().get(group).copied().unwrap_or_default();
        heard.max(self.local.feature_level(group))
    }

    pub fn learn_level(&self, group: &GroupName, told: FeatureLevel) {
        if told > FeatureLevel::FIRST {
            let mut levels = self.levels.lock();
            let known = levels.entry(group.clone()).or_default();
            *known = told.max(*known);
        }
    }

    /// `node` says it does not lead. What was heard of it in terms up to `term` is void.
    pub fn denied(&self, group: &GroupName, node: NodeId, term: Term) {
        let mut heard = self.heard.lock();
        if let Some((known, _)) = heard.get_mut(group)
            && known.leader == Some(node)
            && known.term <= term
        {
            known.leader = None;
        }
    }

    /// Rises with everything learned from others.
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.version.subscribe()
    }
}

fn newest(a: Leadership, b: Leadership) -> Leadership {
    match a.term.cmp(&b.term) {
        std::cmp::Ordering::Greater => a,
        std::cmp::Ordering::Less => b,
        std::cmp::Ordering::Equal => Leadership { term: a.term, leader: a.leader.or(b.leader) },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::NoLocalGroups;

    #[tokio::test(start_paused = true)]
    async fn the_term_of_a_replaced_group_is_forgotten_once_nobody_reports_it() {
        let table = LeaderTable::new(Arc::new(NoLocalGroups));
        let group = GroupName::parse("g").expect("name");
        let [old, new] = [9, 4].map(|term| Leadership { term: Term(term), leader: Some(NodeId(term)) });
        table.learn(&group, old);
        for expected in [old, new] {
            tokio::time::advance(UNCONFIRMED_MAX).await;
            table.forget_unconfirmed(&group);
            table.learn(&group, new);
            assert_eq!(table.get(&group), expected);
        }
    }

    #[test]
    fn an_older_term_never_replaces_a_newer_one() {
        let table = LeaderTable::new(Arc::new(NoLocalGroups));
        let group = GroupName::parse("g").expect("name");
        let leader = |term, node| Leadership { term: Term(term), leader: Some(NodeId(node)) };
        table.learn(&group, leader(5, 1));
        table.learn(&group, leader(4, 2));
        assert_eq!(table.get(&group), leader(5, 1));
        table.learn(&group, Leadership { term: Term(5), leader: None });
        assert_eq!(table.get(&group), leader(5, 1));
        table.denied(&group, NodeId(1), Term(4));
        assert_eq!(table.get(&group), leader(5, 1), "a denial from an older term is old news");
        table.denied(&group, NodeId(1), Term(5));
        assert_eq!(table.get(&group), Leadership { term: Term(5), leader: None });
        table.learn(&group, leader(6, 3));
        assert_eq!(table.get(&group), leader(6, 3));
    }
}
