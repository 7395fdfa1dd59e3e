//! Moves the members of a group towards their targets, one step for each request (ADR 0092). It does no I/O.
//!
//! | The member | Step |
//! |---|---|
//! | has partitions outside its target | is told to revoke them, and keeps its epoch |
//! | still reports a partition that it is to revoke | none |
//! | has nothing to revoke | gets the group's epoch, and the partitions of its target that nobody holds |
//!
//! Invariant: a partition is assigned only while no other member has it assigned or is revoking it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ledgermq_edge::kafka::consumer_protocol::{PROTOCOL_TYPE, plain_assignment, read_subscription};
use ledgermq_edge::kafka::partition_groups::{ASSIGNORS, BROKER_ASSIGNOR_PREFIX};
use ledgermq_edge::kafka::pattern::InvalidPattern;
use ledgermq_state::{
    AssignmentBasis, CatalogId, GROUP_METADATA_BYTES_MAX, GroupHeader, GroupMember, GroupOutcome, GroupPhase,
    GroupRefusal, Hidden, MemberProfile, MemberRef, Ownership, PartitionGroupView, ReconcileMember,
    ReturnToClassic, TopicPartition, TopicSelection, Typed,
};

use super::assignors::{self, Target};
use super::subscriptions::{Catalog, Scope};

/// A group as it will be after the step of one member. Members are named by their positions.
#[derive(Debug, Clone, Default)]
pub(super) struct Draft {
    /// As it was read.
    header: GroupHeader,
    basis: AssignmentBasis,
    pub members: Vec<Arc<GroupMember>>,
    pub ownership: Vec<Arc<Ownership>>,
    changed: BTreeSet<usize>,
    /// The id of the member whose place the stepping one takes.
    replaces: Option<String>,
    /// The members or their subscriptions have changed since the targets were computed.
    is_outdated: bool,
    /// The stepping member is new, or asks for other topics.
    is_resubscribed: bool,
    pub scope: Scope,
}

impl Draft {
    /// Converts a classic group. That fails for members that are no consumers, or that use a custom assignor. It must
    /// wait while the group rebalances, because only its members know what they read then.
    pub fn of(view: Option<PartitionGroupView>, catalog: &impl Catalog) -> Result<Self, GroupRefusal> {
        let Some(PartitionGroupView { header, members, assignment }) = view else {
            return Ok(Self::default());
        };
        let Some(assignment) = assignment else {
            if matches!(header.phase, GroupPhase::Joining | GroupPhase::Syncing) {
                return Err(GroupRefusal::Rebalancing);
            }
            let ownership = members.iter().map(|member| converted(member, &header, catalog).map(Arc::new));
            let ownership = ownership.collect::<Option<_>>().ok_or(GroupRefusal::InconsistentProtocol)?;
            let changed = (0..members.len()).collect();
            return Ok(Self { header, members, ownership, changed, is_outdated: true, ..Self::default() });
        };
        let (basis, is_outdated) =
            (AssignmentBasis::clone(&assignment.basis), assignment.basis.epoch != header.generation);
        Ok(Self { header, basis, members, ownership: assignment.ownership, is_outdated, ..Self::default() })
    }

    pub fn epoch(&self) -> u32 {
        self.basis.epoch
    }

    pub fn with_instance(&self, instance_id: Option<&str>) -> Option<usize> {
        instance_id?;
        self.members.iter().position(|member| member.profile.instance_id.as_deref() == instance_id)
    }

    /// The member with this id, which must also own the instance id if one is given.
    pub fn find(&self, of: &MemberRef) -> Result<usize, GroupRefusal> {
        let found = self.members.iter().position(|member| member.profile.id == of.id);
        match self.with_instance(of.instance_id.as_deref()) {
            Some(holder) if found != Some(holder) => Err(GroupRefusal::Fenced),
            None if of.instance_id.is_some() && found.is_some() => Err(GroupRefusal::Fenced),
            _ => found.ok_or(GroupRefusal::UnknownMember),
        }
    }

    /// Puts a member in this place, or in a new one. Returns its position.
    pub fn seat(&mut self, place: Option<usize>, profile: MemberProfile) -> usize {
        let at = place.unwrap_or(self.members.len());
        if place.is_none() {
            self.members.push(Arc::default());
            self.ownership.push(Arc::default());
            (self.is_outdated, self.is_resubscribed) = (true, true);
        }
        let before = &self.members[at].profile;
        // The id of a request is no reason for a log entry.
        if *before != (MemberProfile { request: before.request, ..profile.clone() }) {
            self.changed.insert(at);
        }
        self.replaces = place.map(|_| before.id.clone());
        self.members[at] = Arc::new(GroupMember { profile, ..GroupMember::default() });
        at
    }

    pub fn change(&mut self, at: usize, change: impl FnOnce(&mut Ownership)) {
        let mut ownership = Ownership::clone(&self.ownership[at]);
        change(&mut ownership);
        if ownership != *self.ownership[at] {
            let (new, old) = (&ownership.selection, &self.ownership[at].selection);
            self.is_outdated |= new != old;
            self.is_resubscribed |= (&new.topics, &new.pattern) != (&old.topics, &old.pattern);
            self.ownership[at] = Arc::new(ownership);
            self.changed.insert(at);
        }
    }

    /// Finds the topics of this member's pattern among those that it `sees`. It must precede [`Self::retarget`].
    pub fn match_pattern(
        &mut self,
        at: usize,
        catalog: &impl Catalog,
        sees: impl Fn(CatalogId) -> bool,
    ) -> Result<(), InvalidPattern> {
        if self.scope.matches.is_none() {
            return Ok(());
        }
        let before = Arc::clone(&self.ownership[at].selection);
        let hidden = self.scope.restrict(&before.pattern, &self.basis.topics, catalog, sees)?;
        let is_restricted = !hidden.is_empty();
        let mut selection = before.with_hidden(&Hidden::Topics(hidden));
        // The other half is for members that join.
        if is_restricted
            && selection != *before
            && self.subscription_bytes() - before.bytes() + selection.bytes() > GROUP_METADATA_BYTES_MAX / 2
        {
            selection = before.with_hidden(&Hidden::AllNew);
        }
        self.change(at, |own| own.selection = Arc::new(selection));
        Ok(())
    }

    fn subscription_bytes(&self) -> usize {
        self.ownership.iter().map(|own| own.selection.bytes()).sum()
    }

    /// Computes new targets if the members, or the topics of this member, have changed.
    pub fn retarget(&mut self, at: usize, catalog: &impl Catalog) -> Result<(), GroupRefusal> {
        let own = &self.ownership[at];
        let own_topics = self.scope.own_topics(&own.selection, &self.basis.topics, catalog);
        let is_current = own_topics.iter().all(|(topic, count)| self.basis.topics.get(topic) == Some(count))
            && own.target.iter().all(|(topic, _)| own_topics.contains_key(topic));
        if is_current && !self.is_outdated {
            return Ok(());
        }
        if (self.scope.is_frozen && self.is_resubscribed)
            || self.subscription_bytes() > GROUP_METADATA_BYTES_MAX
        {
            return Err(GroupRefusal::Full);
        }
        let pools = self.scope.pools(&self.ownership, at, &self.basis.topics, catalog)?;
        let targets = if self.assignor() == ASSIGNORS[0] {
            assignors::uniform(&pools, &Vec::from_iter(self.ownership.iter().map(|own| &own.target)))
        } else {
            let profiles = self.members.iter().map(|member| &member.profile);
            let names = profiles.map(|profile| profile.instance_id.as_deref().unwrap_or(&profile.id));
            assignors::range(&pools, &Vec::from_iter(names))
        };
        for (member, target) in targets.into_iter().enumerate() {
            self.change(member, |own| own.target = target);
        }
        let is_announced = self.basis.epoch > 0 && self.basis.epoch != self.header.generation;
        self.basis = AssignmentBasis {
            epoch: if is_announced { self.header.generation } else { self.header.next_generation() },
            topics: pools.into_iter().flat_map(|pool| pool.topics).collect(),
        };
        self.is_outdated = false;
        self.changed.insert(at);
        Ok(())
    }

    /// The step of a member that names `known_epoch`. `owned` is what it reads, if it says so.
    pub fn reconcile(&mut self, at: usize, known_epoch: u32, owned: Option<&Target>, catalog: &impl Catalog) {
        let (mut own, epoch) = (Ownership::clone(&self.ownership[at]), self.basis.epoch);
        // Nobody waits for the partitions of a deleted topic.
        let exists =
            |(topic, _): &TopicPartition| self.basis.topics.contains_key(topic) || catalog.has(*topic);
        let reads_any = |held: &BTreeMap<TopicPartition, u32>| {
            held.keys()
                .any(|partition| exists(partition) && owned.is_none_or(|owned| owned.contains(partition)))
        };
        if reads_any(&own.revoking) {
            return;
        }
        let held = std::mem::take(&mut own.assigned);
        (own.assigned, own.revoking) =
            held.into_iter().partition(|(partition, _)| own.target.contains(partition));
        if !reads_any(&own.revoking) {
            own.revoking.clear();
            if own.epoch != epoch {
                (own.epoch, own.confirmed_epoch) = (epoch, known_epoch);
            }
            own.assigned.extend(self.available(at).into_iter().map(|partition| (partition, epoch)));
        }
        self.change(at, |before| *before = own);
    }

    /// The partitions that a member lacks, and that no other one holds.
    pub fn available(&self, at: usize) -> Target {
        let own = &self.ownership[at];
        let mut missing =
            Target::from_iter(own.target.iter().filter(|of| !own.assigned.contains_key(of)).copied());
        for (_, other) in self.ownership.iter().enumerate().filter(|(other, _)| *other != at) {
            if missing.is_empty() {
                break;
            }
            for partition in other.assigned.keys().chain(other.revoking.keys()) {
                missing.remove(partition);
            }
        }
        missing
    }

    /// The command that hands the group back to its members, once all of them are classic and in the same epoch.
    pub fn return_to_classic(&self) -> Option<Typed<GroupOutcome>> {
        let (group, version, generation) =
            (&self.header.name, self.header.version, self.ownership.first()?.epoch);
        let is_ready =
            |own: &Arc<Ownership>| own.is_classic && own.epoch == generation && own.revoking.is_empty();
        (self.ownership.iter().all(is_ready))
            .then(|| Typed::ReturnToClassic(ReturnToClassic { group: group.clone(), version, generation }))
    }

    /// `None` if the step changes nothing. It must follow [`Self::retarget`].
    pub fn command(&self, group: &str, at: usize) -> Option<Typed<GroupOutcome>> {
        self.changed.first()?;
        let member = self.members[at].profile.clone();
        let change = |at: &usize| (self.members[*at].profile.id.clone(), Arc::clone(&self.ownership[*at]));
        Some(Typed::ReconcileMember(ReconcileMember {
            group: group.to_owned(),
            version: self.header.version,
            phase_began: self.header.phase_began,
            protocol_type: PROTOCOL_TYPE.to_owned(),
            protocol: format!("{BROKER_ASSIGNOR_PREFIX}{}", self.assignor()),
            basis: self.basis.clone(),
            replaces: self.replaces.clone().unwrap_or_else(|| member.id.clone()),
            member,
            changes: self.changed.iter().map(change).collect(),
        }))
    }

    /// The assignor that most members prefer.
    fn assignor(&self) -> &'static str {
        let votes = |name: &&str| self.ownership.iter().filter(|own| own.selection.assignor == *name).count();
        ASSIGNORS.into_iter().rev().max_by_key(votes).unwrap_or(ASSIGNORS[0])
    }
}

/// A cooperative member may still read what it owned when it joined, although its assignment lacks it.
fn converted(member: &GroupMember, header: &GroupHeader, catalog: &impl Catalog) -> Option<Ownership> {
    let (_, subscription) =
        member.profile.protocols.first().filter(|_| header.protocol_type == PROTOCOL_TYPE)?;
    let (topics, owned) = read_subscription(&subscription.0)?;
    let (target, epoch) = (catalog.resolve(&plain_assignment(&member.assignment.0)?), header.generation);
    let since = |partition: &TopicPartition| (*partition, epoch);
    Some(Ownership {
        is_classic: true,
        selection: Arc::new(TopicSelection {
            topics: topics.into_iter().collect(),
            ..TopicSelection::default()
        }),
        epoch,
        confirmed_epoch: epoch,
        assigned: target.iter().map(since).collect(),
        revoking: catalog.resolve(&owned).difference(&target).map(since).collect(),
        target,
        ..Ownership::default()
    })
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{Rng as _, SeedableRng as _};

    use super::*;

    const TOPICS: [&str; 3] = ["a", "b", "c"];

    impl Catalog for BTreeMap<&str, (CatalogId, u32)> {
        fn named(&self, name: &str) -> Option<(CatalogId, u32)> {
            self.get(name).copied()
        }

        fn partitions(&self, topic: CatalogId) -> Option<u32> {
            self.values().find(|(id, _)| *id == topic).map(|(_, count)| *count)
        }
    }

    /// A group, and what each of its clients reads.
    #[derive(Default)]
    struct World {
        draft: Draft,
        reading: Vec<Target>,
        catalog: BTreeMap<&'static str, (CatalogId, u32)>,
    }

    impl World {
        /// The client obeys the response unless that is lost.
        fn heartbeat(&mut self, at: usize, reports: bool, is_lost: bool) {
            let draft = &mut self.draft;
            draft.retarget(at, &self.catalog).unwrap();
            draft.reconcile(at, 0, reports.then_some(&self.reading[at]), &self.catalog);
            draft.header.generation = draft.basis.epoch;
            if !is_lost {
                self.reading[at] = draft.ownership[at].assigned.keys().copied().collect();
            }
            let read =
                Vec::from_iter(self.reading.iter().flatten().filter(|(topic, _)| self.catalog.has(*topic)));
            assert_eq!(read.len(), BTreeSet::from_iter(&read).len(), "two owners in {:?}", self.reading);
        }

        fn subscribe(&mut self, at: usize, dice: &mut StdRng) {
            let topics = TOPICS.into_iter().filter(|_| dice.random_bool(0.7)).map(str::to_owned).collect();
            let assignor = ASSIGNORS[dice.random_range(0..2)].to_owned();
            let selection = Arc::new(TopicSelection { topics, assignor, ..Default::default() });
            self.draft.change(at, |own| own.selection = selection);
            self.heartbeat(at, false, dice.random_bool(0.3));
        }
    }

    #[test]
    fn no_partition_has_two_readers_and_each_gets_one_in_the_end() {
        for seed in 0..100 {
            let (mut world, dice) = (World::default(), &mut StdRng::seed_from_u64(seed));
            for step in 1..200 {
                let (members, topic) = (world.reading.len(), TOPICS[dice.random_range(0..3)]);
                let at = dice.random_range(0..members.max(1));
                match dice.random_range(0..20) {
                    _ if members == 0 || step % 23 == 0 => {
                        world.draft.seat(None, MemberProfile { id: step.to_string(), ..Default::default() });
                        world.reading.push(Target::new());
                        world.subscribe(members, dice);
                    }
                    0 if members > 2 => {
                        let draft = &mut world.draft;
                        drop((
                            draft.members.remove(at),
                            draft.ownership.remove(at),
                            world.reading.remove(at),
                        ));
                        draft.is_outdated = true;
                    }
                    1 => world.subscribe(at, dice),
                    2 | 3 => world.catalog.entry(topic).or_insert((CatalogId(step), 1)).1 += 2,
                    4 if step % 3 == 0 => drop(world.catalog.remove(topic)),
                    _ => world.heartbeat(at, dice.random_bool(0.5), dice.random_bool(0.3)),
                }
            }
            let members = world.reading.len();
            (0..4 * members).for_each(|turn| world.heartbeat(turn % members, true, false));
            let names =
                BTreeSet::from_iter(world.draft.ownership.iter().flat_map(|own| own.selection.names()));
            let subscribed = names.into_iter().filter_map(|name| world.catalog.named(name));
            let all = subscribed.flat_map(|(topic, count)| (0..count).map(move |index| (topic, index)));
            assert_eq!(
                Target::from_iter(world.reading.iter().flatten().copied()),
                all.collect(),
                "seed {seed}"
            );
            assert!(
                world.draft.ownership.iter().all(|own| own.is_reconciled(world.draft.epoch())),
                "seed {seed}"
            );
        }
    }

    /// The step of a member whose pattern matches every topic. Returns the topics of its assignment.
    fn pattern_step(
        world: &mut World,
        at: usize,
        visible: &[u32],
        is_frozen: bool,
    ) -> Result<Vec<u32>, GroupRefusal> {
        let all = BTreeSet::from_iter(world.catalog.values().map(|(id, _)| *id));
        let mut draft = world.draft.clone();
        draft.scope = Scope::new(Some([(".*".to_owned(), Ok(all.into_iter().collect()))].into()), is_frozen);
        draft.match_pattern(at, &world.catalog, |topic| visible.contains(&topic.get())).unwrap();
        draft.retarget(at, &world.catalog)?;
        draft.reconcile(at, 0, Some(&Target::new()), &world.catalog);
        (draft.header.generation, draft.is_resubscribed) = (draft.basis.epoch, false);
        world.draft = draft;
        Ok(world.draft.ownership[at].assigned.keys().map(|(topic, _)| topic.get()).collect())
    }

    fn seat_with_pattern(world: &mut World, rack: String) {
        let at = world.draft.seat(None, MemberProfile::default());
        let selection = Arc::new(TopicSelection { pattern: ".*".to_owned(), rack, ..Default::default() });
        world.draft.change(at, |own| own.selection = selection);
    }

    #[test]
    fn members_with_different_permissions_settle_also_without_room_for_their_hidden_topics() {
        for seed in 0..200 {
            let (mut world, dice) = (World::default(), &mut StdRng::seed_from_u64(seed));
            world.catalog.extend(TOPICS.into_iter().zip((1..).map(|id| (CatalogId(id), 4))));
            let permissions = |dice: &mut StdRng| Vec::from_iter((1..=3).filter(|_| dice.random_bool(0.6)));
            let mut visible = [(); 4].map(|()| permissions(dice));
            let step = |world: &mut World, at, visible: &[u32]| {
                let topics = pattern_step(world, at, visible, false).unwrap();
                assert!(topics.iter().all(|topic| visible.contains(topic)), "seed {seed}");
                topics.len()
            };
            for (at, visible) in visible.iter().enumerate() {
                let fills_half = at == 0 && seed % 10 == 0;
                seat_with_pattern(
                    &mut world,
                    "r".repeat(usize::from(fills_half) * GROUP_METADATA_BYTES_MAX / 2),
                );
                step(&mut world, at, visible);
            }
            for _ in 0..20 {
                let at = dice.random_range(0..4);
                if dice.random_bool(0.3) {
                    visible[at] = permissions(dice);
                }
                step(&mut world, at, &visible[at]);
            }
            let mut round = || {
                let owned: usize = (0..4).map(|at| step(&mut world, at, &visible[at])).sum();
                (owned, world.draft.epoch())
            };
            let rounds = [(); 6].map(|()| round());
            let partitions = 4 * BTreeSet::from_iter(visible.iter().flatten()).len();
            assert_eq!(rounds[5], (partitions, rounds[4].1), "seed {seed}");
        }
    }

    #[test]
    fn a_group_beyond_its_limit_keeps_its_partitions_and_admits_nobody() {
        let mut world = World::default();
        world.catalog.insert("a", (CatalogId(1), 2));
        seat_with_pattern(&mut world, String::new());
        assert_eq!(pattern_step(&mut world, 0, &[1, 2], false), Ok(vec![1, 1]));
        world.catalog.insert("b", (CatalogId(2), 199_999));
        assert_eq!(pattern_step(&mut world, 0, &[1, 2], false), Err(GroupRefusal::Full));
        assert_eq!((pattern_step(&mut world, 0, &[1, 2], true), world.draft.epoch()), (Ok(vec![1, 1]), 1));
        seat_with_pattern(&mut world, String::new());
        assert_eq!(pattern_step(&mut world, 1, &[1, 2], true), Err(GroupRefusal::Full));
    }
}
