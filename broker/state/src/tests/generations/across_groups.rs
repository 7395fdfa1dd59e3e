//! Whole growths of a topic with order over several broker groups, in any order of what may happen.

use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

/// What may happen next among several broker groups, an edge, a driver and a consumer group.
#[derive(Debug, Clone)]
enum Step {
    /// A send by message group; the answer is lost or not. A stale edge knows the oldest generation
    /// that some broker group still serves.
    Send {
        key: u8,
        lost: bool,
        stale: bool,
    },
    /// A send that was not answered.
    Repeat {
        which: usize,
        stale: bool,
    },
    Grow(u32),
    /// The driver does its next step; the answer is lost or not.
    Drive,
    /// A step of an older look at the home's state arrives late.
    Late(usize),
    Receive {
        at: usize,
        max: u32,
    },
    Ack(usize),
    Drain {
        at: usize,
    },
    Reset,
    Pass(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0u8..6, proptest::bool::weighted(0.2), proptest::bool::weighted(0.4))
            .prop_map(|(key, lost, stale)| Step::Send { key, lost, stale }),
        4 => (any::<usize>(), any::<bool>()).prop_map(|(which, stale)| Step::Repeat { which, stale }),
        1 => (1u32..4).prop_map(Step::Grow),
        6 => Just(Step::Drive),
        2 => any::<usize>().prop_map(Step::Late),
        6 => (0usize..3, 1u32..6).prop_map(|(at, max)| Step::Receive { at, max }),
        8 => any::<usize>().prop_map(Step::Ack),
        4 => (0usize..3).prop_map(|at| Step::Drain { at }),
        1 => Just(Step::Reset),
        2 => (0u64..15_000).prop_map(Step::Pass),
    ];
    proptest::collection::vec(step, 1..220)
}

/// A protocol that lacks something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Lacking {
    Nothing,
    /// Each broker group opens as soon as it has closed.
    TheCloseOfAllBeforeAnOpen,
    /// A repeat goes to its new place at once.
    TheFormerPlace,
    /// A broker group asks no other whether a generation is drained.
    TheDrainElsewhere,
}

/// Three broker groups, and what clients and judges know.
struct Several {
    groups: Vec<Growing>,
    /// Commands a driver has proposed, by broker group: any of them may arrive again.
    proposed: Vec<(usize, Command)>,
    /// By message group: numbers of the sends that were answered, in order.
    answered: BTreeMap<u8, u32>,
    /// Sends without an answer: message group and number. A producer has one at a time per group.
    open_sends: BTreeMap<u8, u32>,
    /// Where each message was stored.
    stored: BTreeMap<(u8, u32), (usize, u32, u64)>,
    by_place: BTreeMap<(usize, u32, u64), (u8, u32)>,
    leases: Vec<(usize, Granted)>,
    /// The next number of each message group to be delivered for the first time.
    next: BTreeMap<u8, u32>,
    lacking: Lacking,
}

const FIRST_QUEUES: [u32; 3] = [2, 1, 2];

impl Several {
    fn new(lacking: Lacking) -> Self {
        Self {
            groups: FIRST_QUEUES.map(Growing::new).into(),
            proposed: Vec::new(),
            answered: BTreeMap::new(),
            open_sends: BTreeMap::new(),
            stored: BTreeMap::new(),
            by_place: BTreeMap::new(),
            leases: Vec::new(),
            next: BTreeMap::new(),
            lacking,
        }
    }

    fn placement(&self, group: usize) -> Option<PlacementView> {
        self.groups[group].replica.state.topic("steps").expect("the topic").placement
    }

    fn queues(&self) -> Vec<u32> {
        let topic = |of: &Growing| of.replica.state.topic("steps").expect("the topic").settings.queues;
        self.groups.iter().map(topic).collect()
    }

    fn now(&self) -> (Generation, Arc<QueueLayout>) {
        (0..3)
            .filter_map(|group| self.placement(group))
            .max_by_key(|placement| placement.generation)
            .map_or_else(|| (Generation(0), layout(&self.queues())), |of| (of.generation, of.layout))
    }

    /// The oldest generation that some broker group knows as the present one.
    fn past(&self) -> (Generation, Arc<QueueLayout>) {
        let known: Vec<_> = (0..3).map(|group| self.placement(group)).collect();
        let oldest = || known.iter().flatten().min_by_key(|placement| placement.generation);
        match oldest() {
            Some(oldest) if known.iter().all(Option::is_some) => (oldest.generation, oldest.layout.clone()),
            _ => (Generation(0), layout(&FIRST_QUEUES)),
        }
    }

    /// As an edge does it: former places in other broker groups first.
    fn send(&mut self, key: u8, number: u32, is_stale: bool) -> bool {
        let hash = u64::from(key) * 7 + 3;
        let (generation, newest) = if is_stale { self.past() } else { self.now() };
        let home = |layout: &QueueLayout| {
            let (group, queue) = layout.place(hash);
            ((0..3).find(|&number| broker_group(number) == *group).expect("one of three"), queue.get())
        };
        let (now, queue) = home(&newest);
        let mut places = Vec::new();
        let asks = self.lacking != Lacking::TheFormerPlace;
        for group in (0..3).filter(|&group| group != now && asks) {
            let Some(known) = self.placement(group) else { continue };
            let present = (known.generation < generation).then_some((known.generation, known.layout.clone()));
            let former = known.former.iter().rev().cloned();
            let mut before = present.into_iter().chain(former);
            places.extend(before.find_map(|(generation, layout)| {
                let (at, queue) = home(&layout);
                (at == group).then_some((at, queue, generation))
            }));
        }
        places.push((now, queue, generation));
        for (group, queue, generation) in places {
            let id = format!("{key}-{number}");
            if let Ok(at) = self.groups[group].send(generation.get(), queue, &id, &key.to_string()) {
                let place = (group, at.queue.get(), at.offset.get());
                let first = *self.stored.entry((key, number)).or_insert(place);
                assert_eq!(first, place, "{id} was stored twice");
                self.by_place.insert(place, (key, number));
                return true;
            }
        }
        false
    }

    fn propose(&mut self, group: usize, command: Command) {
        self.proposed.push((group, command.clone()));
        let answer = self.groups[group].replica.propose(&command);
        assert!(matches!(answer, Answer::Generation(_)), "{command:?}: {answer:?}");
    }

    fn grow(&mut self, by: u32) {
        let (generation, former) = self.now();
        if self.groups[0].replica.state.growth(self.groups[0].topic).is_some() {
            return;
        }
        let former_queues: Vec<u32> = former.groups().iter().map(|(_, queues)| *queues).collect();
        let more: Vec<u32> = former_queues.iter().map(|queues| queues + by).collect();
        let prepare = PrepareGeneration {
            topic: self.groups[0].topic,
            generation: generation.next(),
            queues: more[0],
            former,
            layout: layout(&more),
        };
        self.propose(0, Command::PrepareGeneration(prepare));
    }

    /// One step, chosen by nothing but what the states say; a driver that dies does no more than this.
    fn drive(&mut self) {
        if self.lacking == Lacking::TheCloseOfAllBeforeAnOpen {
            return self.drive_one_by_one();
        }
        let Some(growth) = self.groups[0].replica.state.growth(self.groups[0].topic) else { return };
        let behind = |group: &usize| {
            let of = &self.groups[*group];
            let state = of.replica.state.growth(of.topic);
            match growth.is_closed {
                false => state.is_none_or(|state| !state.is_closed),
                true => state.is_some(),
            }
        };
        let (group, topic) = match [1, 2, 0].into_iter().find(behind) {
            Some(group) => (group, self.groups[group].topic),
            None => return,
        };
        let is_prepared = self.groups[group].replica.state.growth(topic).is_some();
        let all_prepared = [1, 2]
            .iter()
            .all(|&other| self.groups[other].replica.state.growth(self.groups[other].topic).is_some());
        let command = if growth.is_closed {
            Command::OpenGeneration(OpenGeneration { topic, generation: growth.next })
        } else if is_prepared && all_prepared {
            Command::CloseGeneration(CloseGeneration { topic, generation: growth.current })
        } else {
            let group = if is_prepared { 3 - group } else { group };
            let queues = growth.layout.queues_of(&broker_group(group));
            let (former, layout) = (growth.former.clone(), growth.layout.clone());
            let topic = self.groups[group].topic;
            let prepare = PrepareGeneration { topic, generation: growth.next, queues, former, layout };
            return self.propose(group, Command::PrepareGeneration(prepare));
        };
        self.propose(group, command);
    }

    /// The broken driver: a broker group that is prepared closes and opens, and only then the next.
    fn drive_one_by_one(&mut self) {
        let Some(home) = self.groups[0].replica.state.growth(self.groups[0].topic) else { return };
        for group in [1, 2, 0] {
            let topic = self.groups[group].topic;
            let current = self.placement(group).map_or(Generation(0), |placement| placement.generation);
            if current == home.next {
                continue;
            }
            if group > 0 && self.groups[group].replica.state.growth(topic).is_none() {
                let queues = home.layout.queues_of(&broker_group(group));
                let (former, layout) = (home.former.clone(), home.layout.clone());
                let prepare = PrepareGeneration { topic, generation: home.next, queues, former, layout };
                self.propose(group, Command::PrepareGeneration(prepare));
            }
            self.propose(
                group,
                Command::CloseGeneration(CloseGeneration { topic, generation: home.current }),
            );
            return self
                .propose(group, Command::OpenGeneration(OpenGeneration { topic, generation: home.next }));
        }
    }

    fn receive(&mut self, group: usize, max: u32) {
        for lease in self.groups[group].receive(max) {
            let place = (group, lease.queue.get(), lease.offset.get());
            let (key, number) = self.by_place[&place];
            let next = self.next.entry(key).or_default();
            assert!(number <= *next, "{key}: {number} at {place:?} is delivered before {next}");
            *next = (*next).max(number + 1);
            self.leases
                .retain(|(at, held)| (*at, held.queue, held.offset) != (group, lease.queue, lease.offset));
            self.leases.push((group, lease));
        }
    }

    fn drain(&mut self, group: usize) {
        for candidate in self.groups[group].replica.state.drain_candidates(10) {
            let others = (0..3).filter(|&other| other != group);
            let named = others.filter(|&other| candidate.layout.queues_of(&broker_group(other)) > 0);
            let asks = self.lacking != Lacking::TheDrainElsewhere;
            if !asks
                || named.into_iter().all(|other| self.groups[other].has_drained(candidate.generation.get()))
            {
                self.groups[group].drain(candidate.generation.get(), candidate.resets);
            }
        }
    }

    fn hold(&mut self, group: usize) -> Option<Answer> {
        let candidate = self.groups[group].replica.state.hold_candidates().pop()?;
        let mut held = BTreeMap::new();
        for (number, of) in self.groups.iter().enumerate() {
            let Some(&through) = candidate.groups.get(&broker_group(number)) else { continue };
            for (generation, queue, offsets) in
                of.replica.state.unconsumed_through("workers", of.topic, through)?
            {
                for offset in offsets {
                    let oldest = held.entry(of.keys[&(queue, QueueOffset(offset))]).or_insert(generation);
                    *oldest = generation.min(*oldest);
                }
            }
        }
        let command = crate::HoldMessageGroups { drain: candidate.drain, held };
        Some(self.groups[group].replica.propose(&Command::HoldMessageGroups(command)))
    }

    /// Everything from the beginning again, in all broker groups; ends with the second round.
    fn reset(&mut self) {
        for group in &mut self.groups {
            let ranges = group.replica.state.queue_ranges(group.topic).expect("the topic");
            let queues = (0u32..).zip(ranges).map(|(queue, _)| at(queue, 0)).collect();
            let reset = ResetProgress {
                consumer_group: group.group,
                topic: group.topic,
                queues,
                id: ResetId::default(),
            };
            group.replica.propose(&Command::ResetProgress(reset));
        }
        for group in &mut self.groups {
            let (consumer_group, topic) = (group.group, group.topic);
            let forget = ResetProgress { consumer_group, topic, queues: Vec::new(), id: ResetId::default() };
            group.replica.propose(&Command::ResetProgress(forget));
        }
        self.leases.clear();
        self.next.clear();
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Send { key, lost, stale } => {
                if self.open_sends.contains_key(&key) {
                    return;
                }
                let number = self.answered.get(&key).copied().unwrap_or(0);
                if !self.send(key, number, stale) || lost {
                    self.open_sends.insert(key, number);
                } else {
                    self.answered.insert(key, number + 1);
                }
            }
            Step::Repeat { which, stale } => {
                let Some((&key, &number)) = self.open_sends.iter().nth(which % self.open_sends.len().max(1))
                else {
                    return;
                };
                if self.send(key, number, stale) {
                    self.open_sends.remove(&key);
                    self.answered.insert(key, number + 1);
                }
            }
            Step::Grow(by) => self.grow(by),
            Step::Drive => self.drive(),
            Step::Late(which) => {
                let Some((group, command)) = self.proposed.get(which % self.proposed.len().max(1)).cloned()
                else {
                    return;
                };
                let before = self.groups[group].replica.state.growth(self.groups[group].topic);
                self.groups[group].replica.propose(&command);
                assert_eq!(self.groups[group].replica.state.growth(self.groups[group].topic), before);
            }
            Step::Receive { at, max } => self.receive(at, max),
            Step::Ack(which) => {
                if self.leases.is_empty() {
                    return;
                }
                let (group, lease) = self.leases.swap_remove(which % self.leases.len());
                self.groups[group].ack(&[lease]);
            }
            Step::Drain { at } => {
                self.drain(at);
                self.hold(at);
            }
            Step::Reset => self.reset(),
            Step::Pass(ms) => self.groups.iter_mut().for_each(|group| group.replica.pass_ms(ms)),
        }
    }

    /// With everybody at work all that was sent is delivered, in order, and every generation drains.
    fn finish(&mut self) {
        for _ in 0..400 {
            self.drive();
            if let Some((&key, &number)) = self.open_sends.iter().next()
                && self.send(key, number, false)
            {
                self.open_sends.remove(&key);
                self.answered.insert(key, number + 1);
            }
            for group in 0..3 {
                self.groups[group].replica.pass_ms(10_000);
                self.receive(group, 32);
                for (group, lease) in std::mem::take(&mut self.leases) {
                    self.groups[group].ack(&[lease]);
                }
                self.drain(group);
            }
            let is_growing = self.groups.iter().any(|of| of.replica.state.growth(of.topic).is_some());
            let is_draining = self.groups.iter().any(|of| !of.replica.state.draining(of.topic).is_empty());
            if self.open_sends.is_empty() && !is_growing && !is_draining && self.next == self.answered {
                break;
            }
        }
        assert_eq!(self.open_sends, BTreeMap::new(), "a send was never stored");
        assert_eq!(self.next, self.answered, "not everything was delivered");
        for of in &self.groups {
            assert_eq!(of.replica.state.growths(), []);
            assert_eq!(of.replica.state.draining(of.topic), []);
        }
        let places: BTreeSet<_> = self.stored.values().collect();
        assert_eq!(places.len(), self.stored.len(), "two messages at one place");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn no_key_goes_backwards_while_a_topic_of_three_broker_groups_grows(program in steps()) {
        run(&program, Lacking::Nothing);
    }
}

fn run(program: &[Step], lacking: Lacking) {
    let mut several = Several::new(lacking);
    for step in program {
        several.step(step);
    }
    several.finish();
}

/// A protocol that lacks something must be detected by some of these programs.
fn detects(lacking: Lacking) {
    use proptest::strategy::ValueTree as _;
    let mut runner = proptest::test_runner::TestRunner::deterministic();
    let detected = (0..200).any(|_| {
        let program = steps().new_tree(&mut runner).expect("a program").current();
        std::panic::catch_unwind(|| run(&program, lacking)).is_err()
    });
    assert!(detected, "{lacking:?} went unnoticed");
}

#[test]
fn a_growth_without_any_of_its_parts_is_noticed() {
    detects(Lacking::TheCloseOfAllBeforeAnOpen);
    detects(Lacking::TheFormerPlace);
    detects(Lacking::TheDrainElsewhere);
}
