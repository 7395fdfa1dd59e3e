//! From the subscriptions of a group's members to the topics of each. It does no I/O.
//!
//! A pattern selects the topics that it matches and that its member may see. Only the member's own request tells what
//! it may see, so a group stores:
//!
//! | What | Where | Changed by |
//! |---|---|---|
//! | the topics that any member reads | once, in the basis | the first member that sees a new one |
//! | those of them that a member's pattern matches, and that it may not see | in its selection; usually none | that member |
//!
//! Invariant: the step of a member uses its present permissions, so it never gets a topic that it may not see.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_edge::kafka::pattern::InvalidPattern;
use ledgermq_proto::admin::partition_group_member::TopicPartitions;
use ledgermq_state::{
    BrokerState, CatalogId, GroupRefusal, Hidden, Ownership, TopicPartition, TopicSelection,
};

use super::assignors::Pool;
use super::patterns::Matches;

/// In the subscribed topics of one group. With the subscriptions, a step then fits in one log entry.
const PARTITIONS_MAX: u64 = 200_000;
/// Pairs of a distinct subscription and a topic, and again of a pool and a member. They bound the work of a step.
const PAIRS_MAX: usize = 1_000_000;

/// The partition count of each topic.
pub(super) type Counts = BTreeMap<CatalogId, u32>;

pub(super) trait Catalog {
    /// The id and the partition count.
    fn named(&self, name: &str) -> Option<(CatalogId, u32)>;
    fn partitions(&self, topic: CatalogId) -> Option<u32>;

    fn has(&self, topic: CatalogId) -> bool {
        self.partitions(topic).is_some()
    }

    fn resolve(&self, topics: &[TopicPartitions]) -> BTreeSet<TopicPartition> {
        let known = topics.iter().filter_map(|of| Some((self.named(&of.topic)?.0, &of.partitions)));
        known.flat_map(|(topic, partitions)| partitions.iter().map(move |index| (topic, *index))).collect()
    }
}

impl Catalog for Arc<BrokerState> {
    fn named(&self, name: &str) -> Option<(CatalogId, u32)> {
        let (id, topic) = self.catalog_topic(name).filter(|(_, topic)| topic.entry.plan.is_none())?;
        Some((id, topic.entry.partitions.len() as u32))
    }

    fn partitions(&self, topic: CatalogId) -> Option<u32> {
        Some(self.catalog_topic_by_id(topic)?.entry.partitions.len() as u32)
    }
}

/// What one step knows beside the group.
#[derive(Debug, Clone, Default)]
pub(super) struct Scope {
    /// Of the patterns of all members. `None` at a feature level at which nodes report the matches of each member.
    pub matches: Option<Matches>,
    /// The group would exceed a limit, so it takes no new topics or partitions.
    pub is_frozen: bool,
    /// The matches that the stepping member may see.
    visible: Vec<CatalogId>,
}

impl Scope {
    pub fn new(matches: Option<Matches>, is_frozen: bool) -> Self {
        Self { matches, is_frozen, visible: Vec::new() }
    }

    fn matches_of(&self, pattern: &str) -> Result<Arc<[CatalogId]>, InvalidPattern> {
        self.matches.as_ref().and_then(|all| all.get(pattern)).cloned().unwrap_or(Ok(Arc::default()))
    }

    /// Applies the permissions of the stepping member. Returns the topics of `basis` that they hide.
    pub fn restrict(
        &mut self,
        pattern: &str,
        basis: &Counts,
        catalog: &impl Catalog,
        sees: impl Fn(CatalogId) -> bool,
    ) -> Result<BTreeSet<CatalogId>, InvalidPattern> {
        let hidden: Vec<_>;
        (self.visible, hidden) = self.matches_of(pattern)?.iter().partition(|topic| sees(**topic));
        Ok(hidden.into_iter().filter(|topic| basis.contains_key(topic) && catalog.has(*topic)).collect())
    }

    /// The topics of the stepping member.
    pub fn own_topics(&self, selection: &TopicSelection, basis: &Counts, catalog: &impl Catalog) -> Counts {
        self.counts(named(selection, catalog).chain(self.visible.iter().copied()), basis, catalog)
    }

    fn counts(
        &self,
        topics: impl Iterator<Item = CatalogId>,
        basis: &Counts,
        catalog: &impl Catalog,
    ) -> Counts {
        let count = |topic| {
            let present = catalog.partitions(topic)?;
            Some((topic, if self.is_frozen { *basis.get(&topic)? } else { present }))
        };
        topics.filter_map(count).collect()
    }

    /// The topics of all members, pooled by their subscribers. The member at `at` is the stepping one.
    pub fn pools(
        &self,
        members: &[Arc<Ownership>],
        at: usize,
        basis: &Counts,
        catalog: &impl Catalog,
    ) -> Result<Vec<Pool>, GroupRefusal> {
        let mut alike = BTreeMap::<_, Vec<usize>>::new();
        for (member, own) in members.iter().enumerate() {
            let TopicSelection { topics, pattern, matched, .. } = &*own.selection;
            let is_single = member == at || own.selection.hides_all_new();
            alike.entry((is_single.then_some(member), topics, pattern, matched)).or_default().push(member);
        }
        let classes = Vec::from_iter(alike.into_values());
        let all_named = classes.iter().flat_map(|class| named(&members[class[0]].selection, catalog));
        let known = all_named.chain(basis.keys().chain(&self.visible).copied());
        let known = self.counts(known, basis, catalog);

        let (mut readers, mut pairs) = (BTreeMap::<CatalogId, Vec<usize>>::new(), 0);
        for (class, first) in classes.iter().map(|members| members[0]).enumerate() {
            let own = &members[first];
            let matched = if first == at { self.visible.clone() } else { self.matched_by(own, &known) };
            let topics = named(&own.selection, catalog).chain(matched);
            for topic in BTreeSet::from_iter(topics.filter(|topic| known.contains_key(topic))) {
                readers.entry(topic).or_default().push(class);
                pairs += 1;
            }
            within(pairs <= PAIRS_MAX)?;
        }
        within(readers.keys().map(|topic| u64::from(known[topic])).sum::<u64>() <= PARTITIONS_MAX)?;

        let mut pooled = BTreeMap::<Vec<usize>, Counts>::new();
        for (topic, readers) in readers {
            pooled.entry(readers).or_default().insert(topic, known[&topic]);
        }
        within(pooled.keys().flatten().map(|class| classes[*class].len()).sum::<usize>() <= PAIRS_MAX)?;
        let pool = |(readers, topics): (Vec<usize>, Counts)| Pool {
            subscribers: readers.iter().flat_map(|class| &classes[*class]).copied().collect(),
            topics,
        };
        Ok(pooled.into_iter().map(pool).collect())
    }

    /// The topics that the pattern of another member selects.
    fn matched_by(&self, own: &Ownership, known: &Counts) -> Vec<CatalogId> {
        // The member learns of an invalid pattern at its own step.
        let matches = self.matches_of(&own.selection.pattern).unwrap_or_default();
        let hidden = own.selection.hidden();
        let is_selected = |topic: &CatalogId| match &hidden {
            Hidden::Topics(hidden) => !hidden.contains(topic),
            Hidden::AllNew => own.target.range((*topic, 0)..=(*topic, u32::MAX)).next().is_some(),
        };
        matches.iter().copied().filter(|topic| known.contains_key(topic)).filter(is_selected).collect()
    }
}

fn named(selection: &TopicSelection, catalog: &impl Catalog) -> impl Iterator<Item = CatalogId> {
    selection.names().filter_map(|name| Some(catalog.named(name)?.0))
}

fn within(is_within: bool) -> Result<(), GroupRefusal> {
    if is_within { Ok(()) } else { Err(GroupRefusal::Full) }
}
