//! Topics with order that grow: each step alone.

mod across_groups;

use std::collections::BTreeMap;

use ledgermq_common::{GroupName, QueueLayout};

use super::order::grouped;
use super::*;

pub(super) fn layout(queues: &[u32]) -> Arc<QueueLayout> {
    let groups = queues.iter().enumerate().map(|(number, queues)| (broker_group(number), *queues));
    Arc::new(QueueLayout::new(groups).expect("a layout"))
}

fn broker_group(number: usize) -> GroupName {
    GroupName::parse(&format!("g{number}")).expect("a name")
}

/// One broker group with a topic and a consumer group that keep order.
struct Growing {
    replica: Replica,
    topic: TopicId,
    group: ConsumerGroupId,
    keys: BTreeMap<(QueueId, QueueOffset), OrderKey>,
    memory: Arc<FilterMemory>,
}

impl Growing {
    fn new(queues: u32) -> Self {
        let mut replica = Replica::in_memory();
        let settings = TopicSettings { message_type: MessageType::Fifo, ..TopicSettings::normal(queues) };
        let create = CreateTopic { name: "steps".to_owned(), settings };
        let Answer::Topic(TopicResult { id: topic, .. }) = replica.propose(&Command::CreateTopic(create))
        else {
            panic!("a topic");
        };
        let settings = ConsumerGroupSettings { fifo: true, ..ConsumerGroupSettings::default() };
        let create = CreateConsumerGroup { name: "workers".to_owned(), settings };
        let Answer::ConsumerGroup(ConsumerGroupResult { id: group, .. }) =
            replica.propose(&Command::CreateConsumerGroup(create))
        else {
            panic!("a group");
        };
        Self { replica, topic, group, keys: BTreeMap::new(), memory: Arc::default() }
    }

    fn prepare(&mut self, generation: u32, queues: u32) -> Answer {
        let former = layout(&[self.replica.state.topic_by_id(self.topic).map_or(1, |t| t.settings.queues)]);
        self.prepare_as(generation, queues, former, layout(&[queues.max(1)]))
    }

    fn prepare_as(
        &mut self,
        generation: u32,
        queues: u32,
        former: Arc<QueueLayout>,
        layout: Arc<QueueLayout>,
    ) -> Answer {
        let generation = Generation(generation);
        let prepare = PrepareGeneration { topic: self.topic, generation, queues, former, layout };
        self.replica.propose(&Command::PrepareGeneration(prepare))
    }

    fn close(&mut self, generation: u32) -> Answer {
        let close = CloseGeneration { topic: self.topic, generation: Generation(generation) };
        self.replica.propose(&Command::CloseGeneration(close))
    }

    fn open(&mut self, generation: u32) -> Answer {
        let open = OpenGeneration { topic: self.topic, generation: Generation(generation) };
        self.replica.propose(&Command::OpenGeneration(open))
    }

    fn drain(&mut self, generation: u32, resets: u32) -> Answer {
        self.replica.propose(&Command::DrainGeneration(DrainGeneration {
            consumer_group: self.group,
            topic: self.topic,
            generation: Generation(generation),
            resets,
        }))
    }

    fn grow(&mut self, generation: u32, queues: u32) {
        assert_eq!(self.prepare(generation, queues), at_generation(generation - 1));
        assert_eq!(self.close(generation - 1), at_generation(generation - 1));
        assert_eq!(self.open(generation), at_generation(generation));
    }

    fn send(
        &mut self,
        generation: u32,
        queue: u32,
        id: &str,
        message_group: &str,
    ) -> Result<StoredAt, Refusal> {
        let messages = [grouped(queue, id, message_group)];
        let generation = Generation(generation);
        let command = encode_append_in_order(self.replica.now, self.topic, generation, &messages);
        match self.replica.propose_bytes(command) {
            Answer::Stored(stored) => {
                self.keys.insert((stored[0].queue, stored[0].offset), OrderKey::of(Some(message_group)));
                Ok(stored[0])
            }
            Answer::Refused(refusal) => Err(refusal),
            other => panic!("{other:?}"),
        }
    }

    fn receive(&mut self, max: u32) -> Vec<Granted> {
        let request = ReceiveRequest {
            memory: Arc::clone(&self.memory),
            ..self.replica.request(self.group, self.topic, max)
        };
        let keys = &self.keys;
        let mut order_of = |queue, offset, _: IndexEntry| keys.get(&(queue, offset)).copied();
        let Some(plan) = self.replica.state.plan_ordered_receive(&request, &mut order_of) else {
            return Vec::new();
        };
        match self.replica.propose(&Command::LeaseInOrder(plan.command(
            ClientHash::of("client"),
            10_000,
            false,
            "",
        ))) {
            Answer::Leased(granted) => granted,
            other => panic!("{other:?}"),
        }
    }

    fn ack(&mut self, granted: &[Granted]) {
        self.replica.ack(self.group, self.topic, granted);
    }

    fn has_drained(&self, generation: u32) -> bool {
        self.replica.state.has_drained("workers", "steps", Generation(generation)).expect("the topic")
    }
}

fn at_generation(generation: u32) -> Answer {
    Answer::Generation(Generation(generation))
}

#[test]
fn a_step_out_of_its_order_is_refused_and_one_again_does_nothing() {
    let mut steps = Growing::new(3);
    // Nothing is prepared.
    assert_eq!(steps.close(0), Answer::Refused(Refusal::GenerationNotPrepared));
    assert_eq!(steps.open(1), Answer::Refused(Refusal::GenerationNotPrepared));
    assert_eq!(steps.prepare(0, 8), Answer::Refused(Refusal::GenerationNotPrepared));
    for queues in [0, 1_000_000_000] {
        assert_eq!(steps.prepare(1, queues), Answer::Refused(Refusal::QueueCount));
    }
    assert_eq!(steps.prepare(1, 2), Answer::Refused(Refusal::QueuesCannotShrink));
    // Prepared, twice, and not otherwise.
    assert_eq!(steps.prepare(1, 8), at_generation(0));
    assert_eq!(steps.prepare_as(1, 8, layout(&[3]), layout(&[8])), at_generation(0));
    assert_eq!(steps.prepare(1, 9), Answer::Refused(Refusal::GenerationUnderWay));
    assert_eq!(steps.prepare(2, 9), Answer::Refused(Refusal::GenerationUnderWay));
    assert_eq!(steps.open(1), Answer::Refused(Refusal::GenerationNotClosed));
    assert_eq!(steps.open(2), Answer::Refused(Refusal::GenerationNotPrepared));
    assert_eq!(steps.close(1), Answer::Refused(Refusal::GenerationNotPrepared));
    // Closed, twice: the end stays where it was.
    assert_eq!(steps.close(0), at_generation(0));
    let before = steps.replica.state.state_digest();
    assert_eq!(steps.close(0), at_generation(0));
    assert_eq!(steps.replica.state.state_digest(), before);
    // Open, twice; every step of what is past is done.
    assert_eq!(steps.open(1), at_generation(1));
    assert_eq!(steps.open(1), at_generation(1));
    assert_eq!(steps.close(0), at_generation(1));
    assert_eq!(steps.prepare(1, 50), at_generation(1));
    assert_eq!(steps.prepare(3, 50), Answer::Refused(Refusal::GenerationNotPrepared));
    let topic = steps.replica.state.topic("steps").expect("the topic");
    assert_eq!(topic.settings.queues, 8);
    assert_eq!(topic.placement.expect("it grew").layout, layout(&[8]));
    // Unknown topics and groups, and topics without order.
    let known = steps.topic;
    steps.topic = TopicId(99);
    let unknown = Answer::Refused(Refusal::TopicUnknown);
    assert_eq!(
        [steps.close(0), steps.open(1), steps.drain(0, 0)],
        [unknown.clone(), unknown.clone(), unknown.clone()]
    );
    assert_eq!(steps.prepare_as(1, 8, layout(&[3]), layout(&[8])), unknown);
    assert_eq!(steps.send(1, 0, "a", "k"), Err(Refusal::TopicUnknown));
    steps.topic = steps.replica.topic("plain", 3);
    assert_eq!(steps.prepare(1, 8), Answer::Refused(Refusal::TopicWithoutOrder));
    steps.topic = known;
    steps.group = ConsumerGroupId(99);
    assert_eq!(steps.drain(0, 0), Answer::Refused(Refusal::ConsumerGroupUnknown));
    // It cannot lose its order with its generations.
    let plain = UpdateTopic { name: "steps".to_owned(), settings: TopicSettings::normal(8) };
    assert_eq!(
        steps.replica.propose(&Command::UpdateTopic(plain)),
        Answer::Refused(Refusal::QueuesOfOrderedTopic)
    );
}

#[test]
fn a_topic_keeps_a_bounded_number_of_ended_generations_and_forgets_those_that_hold_nothing() {
    let mut steps = Growing::new(1);
    let max = GENERATIONS_MAX as u32;
    for generation in 1..=max {
        steps.send(generation - 1, 0, &generation.to_string(), "k").expect("stored");
        steps.grow(generation, generation + 1);
    }
    assert_eq!(steps.prepare(max + 1, max + 2), Answer::Refused(Refusal::TooManyGenerations));
    let mut empty = Growing::new(1);
    for generation in 1..=max + 3 {
        empty.replica.pass_ms(11 * 60 * 1000);
        empty.grow(generation, generation + 1);
    }
}

#[test]
fn a_send_is_stored_by_the_generation_it_was_placed_by_or_not_at_all() {
    let mut steps = Growing::new(3);
    let first = steps.send(0, 2, "first", "k").expect("stored");
    assert_eq!(steps.send(1, 2, "early", "k"), Err(Refusal::GenerationEnded));
    steps.prepare(1, 8);
    steps.send(0, 1, "second", "k").expect("prepared is not served yet");
    assert_eq!(steps.send(1, 5, "early", "k"), Err(Refusal::GenerationEnded));
    steps.close(0);
    for generation in [0, 1] {
        assert_eq!(steps.send(generation, 1, "held", "k"), Err(Refusal::GenerationEnded));
        let again = steps.send(generation, 1, "first", "k").expect("a repeat gets its first answer");
        assert_eq!((again.queue, again.offset, again.repeated), (first.queue, first.offset, true));
    }
    // A command of a version that knows no generations is one of the first.
    let command = encode_append(steps.replica.now, steps.topic, &[grouped(0, "old", "k")]);
    assert_eq!(steps.replica.propose_bytes(command), Answer::Refused(Refusal::GenerationEnded));
    steps.open(1);
    assert_eq!(steps.send(0, 1, "late", "k"), Err(Refusal::GenerationEnded));
    assert_eq!(steps.send(2, 1, "late", "k"), Err(Refusal::GenerationEnded));
    assert_eq!(steps.send(1, 7, "late", "k").expect("served").offset, QueueOffset(0));
    assert_eq!(steps.send(1, 7, "first", "k").expect("a repeat").queue, first.queue);
    let before = |ids: [&'static str; 2]| {
        let messages = ids.map(|id| (id, grouped(0, id, "k").fingerprint()));
        steps.replica.state.stored_before(steps.topic, messages)
    };
    assert!(before(["first", "second"]).is_some());
    assert!(before(["first", "never"]).is_none());
}

#[test]
fn what_lies_behind_an_end_waits_until_the_generation_is_drained() {
    let mut steps = Growing::new(2);
    for number in 0..4 {
        steps.send(0, number % 2, &number.to_string(), &format!("k{number}")).expect("stored");
    }
    let held = steps.receive(1);
    steps.grow(1, 4);
    for queue in 0..4 {
        steps.send(1, queue, &format!("new {queue}"), &format!("k{queue}")).expect("stored");
    }
    assert!(!steps.has_drained(0));
    assert_eq!(steps.drain(0, 0), Answer::Drained(false));
    let rest = steps.receive(100);
    assert_eq!(rest.len(), 3, "only what the first generation stored: {rest:?}");
    steps.ack(&rest);
    assert_eq!(steps.receive(100), []);
    assert_eq!(steps.drain(0, 0), Answer::Drained(false), "one is not acknowledged");
    // Nobody grants it either, whoever proposes.
    let behind = OrderedMessage { offset: QueueOffset(0), order: OrderKey(7), again: false };
    let wild = Command::LeaseInOrder(LeaseInOrder {
        consumer_group: steps.group,
        topic: steps.topic,
        client: ClientHash(1),
        invisible_ms: 1_000,
        auto_renew: false,
        attempt_id: String::new(),
        parts: vec![OrderedPart {
            queue: QueueId(3),
            messages: vec![behind],
            pass_over: vec![QueueOffset(0)],
        }],
    });
    assert_eq!(steps.replica.propose(&wild), Answer::Leased(Vec::new()));
    // A consumer group without order does not wait.
    let plain = steps.replica.group("plain");
    assert_eq!(steps.replica.receive(plain, steps.topic, 100, 1_000).len(), 8);
    steps.ack(&held);
    assert!(steps.has_drained(0));
    assert_eq!(steps.replica.state.drain_candidates(10).len(), 1);
    assert_eq!(steps.receive(100), [], "drained is what an entry says");
    assert_eq!(steps.drain(0, 7), Answer::Drained(false), "asked before a reset");
    assert_eq!(steps.drain(1, 0), Answer::Drained(false), "it has not ended");
    assert_eq!(steps.drain(0, 0), Answer::Drained(true));
    assert_eq!(steps.drain(0, 0), Answer::Drained(true));
    assert_eq!(steps.receive(100).len(), 4);
    assert_eq!(steps.replica.state.drain_candidates(10), []);
}

#[test]
fn a_consumer_group_that_comes_later_begins_with_the_old_generation_and_a_reset_begins_again() {
    let mut steps = Growing::new(1);
    steps.send(0, 0, "old", "k").expect("stored");
    steps.grow(1, 2);
    steps.send(1, 1, "new", "k").expect("stored");
    steps.grow(2, 3);
    steps.send(2, 2, "newest", "k").expect("stored");
    for (generation, place) in [(0, (0, 0)), (1, (1, 0))] {
        let granted = steps.receive(10);
        assert_eq!(offsets(&granted), [place]);
        steps.ack(&granted);
        assert_eq!(steps.drain(generation, 0), Answer::Drained(true));
    }
    assert_eq!(offsets(&steps.receive(10)), [(2, 0)]);
    let settings = ConsumerGroupSettings { fifo: true, ..ConsumerGroupSettings::default() };
    let create = CreateConsumerGroup { name: "late".to_owned(), settings };
    let Answer::ConsumerGroup(ConsumerGroupResult { id: late, .. }) =
        steps.replica.propose(&Command::CreateConsumerGroup(create))
    else {
        panic!("a group");
    };
    let first = std::mem::replace(&mut steps.group, late);
    assert_eq!(offsets(&steps.receive(10)), [(0, 0)]);
    steps.group = first;
    // To the beginning: the old generation comes before the new one again.
    let queues = (0..3).map(|queue| at(queue, 0)).collect();
    let reset = ResetProgress { consumer_group: first, topic: steps.topic, queues, id: ResetId::default() };
    steps.replica.propose(&Command::ResetProgress(reset));
    assert_eq!(steps.drain(1, 0), Answer::Drained(false), "what was asked before the reset is void");
    let again = steps.receive(10);
    assert_eq!(offsets(&again), [(0, 0)]);
    steps.ack(&again);
    assert_eq!(steps.drain(0, 1), Answer::Drained(true));
    assert_eq!(offsets(&steps.receive(10)), [(1, 0)]);
    // Deleting the topic takes all of it along.
    steps.replica.propose(&Command::DeleteTopic(DeleteTopic { name: "steps".to_owned() }));
    assert_eq!(steps.replica.state.growths(), []);
    assert_eq!(steps.replica.state.has_drained("workers", "steps", Generation(0)), None);
}

#[test]
fn a_dead_letter_counts_as_consumed_and_a_broker_group_may_join_with_a_later_generation() {
    let mut steps = Growing::new(1);
    steps.send(0, 0, "poison", "k").expect("stored");
    steps.grow(1, 2);
    let granted = steps.receive(1);
    assert!(!steps.has_drained(0));
    let letter = super::dead_letters::letter(steps.topic, granted[0], DeadLetterReason::Forwarded);
    steps.replica.propose(&Command::DeadLetter(DeadLetter {
        consumer_group: steps.group,
        topic: steps.topic,
        letters: vec![letter],
    }));
    assert!(steps.has_drained(0));

    let mut joined = Growing::new(2);
    assert_eq!(joined.prepare_as(5, 2, layout(&[4]), layout(&[4, 2])), at_generation(4));
    assert_eq!(joined.close(4), at_generation(4));
    assert_eq!(joined.open(5), at_generation(5));
    joined.send(5, 0, "new", "k").expect("stored");
    assert_eq!(joined.receive(10), [], "generation 4 is not drained elsewhere");
    assert_eq!(joined.drain(4, 0), Answer::Drained(true));
    assert_eq!(joined.receive(10).len(), 1);
}

#[test]
fn a_generation_that_ends_with_a_filtered_message_is_drained() {
    let mut steps = Growing::new(1);
    steps.send(0, 0, "unwanted", "alice").unwrap();
    let request = ReceiveRequest {
        filter: TagFilter::tags(["wanted"]),
        ..steps.replica.request(steps.group, steps.topic, 32)
    };
    let mut order_of = |_, _, _: IndexEntry| Some(OrderKey::of(Some("alice")));
    assert!(steps.replica.state.plan_ordered_receive(&request, &mut order_of).is_none());
    steps.grow(1, 2);
    let plan =
        steps.replica.state.plan_ordered_receive(&request, &mut order_of).expect("a plan that skips it");
    steps.replica.propose(&Command::LeaseInOrder(plan.command(ClientHash::of("client"), 10_000, false, "")));
    assert!(steps.has_drained(0));
}
