//! Does the steps of a program, and proposes what a leader would.

use std::collections::BTreeSet;

use super::dead_letters::letter;
use super::lite::{lite_message, lite_parent};
use super::members::member;
use super::programs::Step;
use super::transaction_conflicts::{conflict, named};
use super::*;

/// Does the steps on a replica, as its leader; returns the answers as they were encoded.
pub(super) struct Leader {
    pub(super) replica: Replica,
    granted: Vec<(ConsumerGroupId, TopicId, Granted)>,
    halves: Vec<(TopicId, PhysicalOffset, String)>,
    pub(super) timers: Vec<RecallTimer>,
    pub(super) answers: Vec<Answer>,
}

impl Leader {
    pub(super) fn new() -> Self {
        let mut leader = Self {
            replica: Replica::in_memory(),
            granted: Vec::new(),
            halves: Vec::new(),
            timers: Vec::new(),
            answers: Vec::new(),
        };
        leader.replica.state.assert_invariants();
        leader.replica.topic("topic-0", 3);
        lite_parent(&mut leader.replica, "rooms");
        leader.replica.group("group-0");
        leader
    }

    pub(super) fn run(&mut self, steps: &[Step]) {
        steps.iter().for_each(|step| self.step(step));
    }

    pub(super) fn step(&mut self, step: &Step) {
        match step {
            Step::Send { topic, messages } => {
                let messages: Vec<NewMessage> = messages
                    .iter()
                    .map(|(queue, id, tag)| {
                        tagged(*queue, &format!("{}", id % 200), Some(&format!("tag-{tag}")))
                    })
                    .collect();
                let now = self.replica.now;
                let send = |messages: &[NewMessage]| encode_append(now, TopicId(*topic), messages);
                // Or each from another connection.
                let steps = Vec::from_iter(messages.chunks(1).map(send));
                self.propose(if steps.len() == 3 { encode_steps(now, &steps) } else { send(&messages) });
            }
            Step::Receive { group, topic, max, invisible_ms, tag, client } => {
                let (group, topic) = (ConsumerGroupId(*group), TopicId(*topic));
                let mut request = self.replica.request(group, topic, *max);
                if let Some(tag) = tag {
                    request.filter = TagFilter::tags([format!("tag-{tag}").as_str()]);
                }
                let Some(plan) = self.replica.state.plan_receive(&request) else { return };
                let client = ClientHash(u64::from(*client));
                let command =
                    Command::LeaseMessages(plan.command(client, *invisible_ms, *max % 2 == 0, "attempt"));
                let command = command.encode(self.replica.now);
                if let Answer::Leased(granted) = self.propose(command) {
                    assert_eq!(granted.len(), plan.messages().len(), "an undisturbed plan is granted");
                    self.granted.extend(granted.into_iter().map(|lease| (group, topic, lease)));
                }
            }
            Step::Producer(name, action, topic, number) => {
                let state = &self.replica.state;
                self.propose_command(&super::producers::random_command(
                    state, *name, *action, *topic, *number,
                ));
            }
            Step::WildLease { group, topic, queue, from, to, offsets } => {
                let offsets: Vec<QueueOffset> = offsets.iter().copied().map(QueueOffset).collect();
                let part = LeasePart {
                    queue: QueueId(*queue),
                    from: QueueOffset(*from),
                    to: QueueOffset(*to),
                    take: offsets.clone(),
                    redeliver: offsets.clone(),
                    finish: offsets,
                };
                self.propose_command(&Command::LeaseMessages(LeaseMessages {
                    consumer_group: ConsumerGroupId(*group),
                    topic: TopicId(*topic),
                    client: ClientHash(1),
                    invisible_ms: 5_000,
                    auto_renew: false,
                    attempt_id: String::new(),
                    parts: vec![part],
                }));
            }
            Step::OrderedLease { group, topic, queue, messages, pass_over } => {
                let (group, topic) = (ConsumerGroupId(*group), TopicId(*topic));
                let messages = messages
                    .iter()
                    .map(|&(offset, order, again)| OrderedMessage {
                        offset: QueueOffset(offset),
                        order: OrderKey(order),
                        again,
                    })
                    .collect();
                let pass_over = pass_over.iter().copied().map(QueueOffset).collect();
                let command = Command::LeaseInOrder(LeaseInOrder {
                    consumer_group: group,
                    topic,
                    client: ClientHash(2),
                    invisible_ms: 5_000,
                    auto_renew: true,
                    attempt_id: "attempt".to_owned(),
                    parts: vec![OrderedPart { queue: QueueId(*queue), messages, pass_over }],
                });
                if let Answer::Leased(granted) = self.propose(command.encode(self.replica.now)) {
                    self.granted.extend(granted.into_iter().map(|lease| (group, topic, lease)));
                }
            }
            Step::Ack(which) => {
                let Some((group, topic, _)) = self.pick(which[0]) else { return };
                let entries = which
                    .iter()
                    .filter_map(|which| self.pick(*which))
                    .map(|(_, _, lease)| AckEntry {
                        queue: lease.queue,
                        offset: lease.offset,
                        epoch: lease.epoch,
                    })
                    .collect();
                self.propose_command(&Command::AckMessages(AckMessages {
                    consumer_group: group,
                    topic,
                    entries,
                }));
            }
            Step::SharedEntry(steps) => {
                let steps = steps.iter().filter_map(|&(which, invisible_ms)| {
                    let change = self.change(which, invisible_ms.unwrap_or(0))?;
                    let ChangeInvisible { consumer_group, topic, queue, offset, epoch, .. } = change;
                    let ack = AckMessages {
                        consumer_group,
                        topic,
                        entries: vec![AckEntry { queue, offset, epoch }],
                    };
                    Some(invisible_ms.map_or(Command::AckMessages(ack), |_| Command::ChangeInvisible(change)))
                });
                self.propose_command(&Command::DeliverySteps(DeliverySteps { steps: steps.collect() }));
            }
            Step::Change(which, invisible_ms) => {
                let Some(change) = self.change(*which, *invisible_ms) else { return };
                let detaches = invisible_ms % 2 == 1;
                self.propose_command(&if detaches {
                    Command::DetachLease(change)
                } else {
                    Command::ChangeInvisible(change)
                });
            }
            Step::Extend(which, invisible_ms) => {
                let Some((consumer_group, topic, lease)) = self.pick(*which) else { return };
                self.propose_command(&Command::ExtendLeases(ExtendLeases {
                    extensions: vec![LeaseExtension {
                        consumer_group,
                        topic,
                        queue: lease.queue,
                        offset: lease.offset,
                        epoch: lease.epoch,
                        invisible_ms: *invisible_ms,
                        keep_renewing: invisible_ms % 2 == 0,
                    }],
                }));
            }
            Step::Delay { topic, messages } => {
                let messages: Vec<(UnixMillis, NewMessage)> = messages
                    .iter()
                    .map(|(queue, id, ahead_ms)| {
                        let deliver_at = self.replica.now.saturating_add_ms(*ahead_ms);
                        (deliver_at, message(*queue, &format!("{}", id % 300)))
                    })
                    .collect();
                let command = encode_delayed(self.replica.now, TopicId(*topic), &messages);
                if let Answer::Scheduled(scheduled) = self.propose(command) {
                    for (at, (deliver_at, _)) in scheduled.iter().zip(messages) {
                        if let (Placed::Pending { physical }, false) = (at.placed, at.repeated) {
                            self.timers.push(RecallTimer { deliver_at, physical });
                        }
                    }
                }
            }
            Step::Fire(beyond_ms, max) => {
                let through = self.replica.now.saturating_add_ms(*beyond_ms);
                self.propose_command(&Command::FireTimers(FireTimers { through, max: *max }));
            }
            Step::Recall(which) => {
                let Some(&timer) = self.timers.get(which % self.timers.len().max(1)) else { return };
                self.propose_command(&Command::RecallTimer(timer));
            }
            Step::CommitOffset(group, topic, queue, offset) => {
                self.propose_command(&Command::CommitOffset(CommitOffset {
                    consumer_group: ConsumerGroupId(*group),
                    topic: TopicId(*topic),
                    queue: QueueId(*queue),
                    offset: QueueOffset(*offset),
                    known: (offset % 3 == 1).then_some(ResetMark(0)),
                }));
                let (consumer_group, topic, queue) =
                    (ConsumerGroupId(*group), TopicId(*topic), QueueId(*queue));
                if offset % 2 == 1
                    && self.replica.state.feature_level() >= ledgermq_common::features::OFFSET_VERSIONS
                {
                    let version = self.replica.state.offset_state(consumer_group, topic, queue).version;
                    let commit = CommitOffset {
                        consumer_group,
                        topic,
                        queue,
                        offset: QueueOffset(offset / 2),
                        known: None,
                    };
                    self.propose_command(&Command::SetOffset(SetOffset { commit, version }));
                    let (name, forbidden) = (format!("topic-{}", topic.get()), offset % 4 == 1);
                    let forbid = ForbidTopic { consumer_group, topic: name, forbidden };
                    self.propose_command(&Command::ForbidTopic(forbid));
                    if offset % 5 < 2 {
                        let clear = ClearConsumerGroup { consumer_group, with_offsets: offset % 5 == 0 };
                        self.propose_command(&Command::ClearConsumerGroup(clear));
                    }
                    let options =
                        GroupOptions { retries_disabled: offset % 4 == 1, ..GroupOptions::default() };
                    self.propose_command(&Command::SetGroupOptions(SetGroupOptions {
                        consumer_group,
                        options,
                    }));
                }
            }
            Step::SkipMessages(group, topic, queue, first, through) => {
                self.propose_command(&Command::SkipMessages(crate::SkipMessages {
                    consumer_group: ConsumerGroupId(*group),
                    topic: TopicId(*topic),
                    queue: QueueId(*queue),
                    first: QueueOffset(*first),
                    through: QueueOffset(*through),
                }));
            }
            Step::Reset(group, topic, queues) => {
                self.propose_command(&Command::ResetProgress(ResetProgress {
                    consumer_group: ConsumerGroupId(*group),
                    topic: TopicId(*topic),
                    queues: queues.iter().map(|(q, o)| (QueueId(*q), QueueOffset(*o))).collect(),
                    // Some are repeats of others.
                    id: ResetId(queues.iter().map(|(_, offset)| offset % 4).sum()),
                }));
            }
            Step::GiveUp(which, forwarded) => {
                let Some((consumer_group, topic, _)) = self.pick(which[0]) else { return };
                let reason = if *forwarded {
                    DeadLetterReason::Forwarded
                } else {
                    DeadLetterReason::AttemptsExhausted
                };
                let letters = which
                    .iter()
                    .filter_map(|which| self.pick(*which))
                    .map(|(_, _, lease)| self.letter(topic, lease, reason))
                    .collect();
                self.propose_command(&Command::DeadLetter(DeadLetter { consumer_group, topic, letters }));
            }
            Step::Redrive(letter, which) => {
                let Some((consumer_group, topic, lease)) = self.pick(*which) else { return };
                let letter = RedrivenLetter {
                    letter: QueueOffset(*letter),
                    topic,
                    queue: lease.queue,
                    offset: lease.offset,
                };
                let letters = vec![letter];
                self.propose_command(&Command::RedriveDeadLetters(RedriveDeadLetters {
                    consumer_group,
                    letters,
                }));
            }
            Step::SetAttempts(name, attempts_max) => {
                let settings =
                    ConsumerGroupSettings { attempts_max: *attempts_max, ..ConsumerGroupSettings::default() };
                let name = format!("group-{name}");
                self.propose_command(&Command::UpdateConsumerGroup(UpdateConsumerGroup { name, settings }));
            }
            Step::Release { group, client } => self.propose_command(&Command::ReleaseClient(ReleaseClient {
                consumer_group: ConsumerGroupId(*group),
                client: ClientHash(u64::from(*client)),
            })),
            Step::Half { topic, halves } => {
                let topic = TopicId(*topic);
                let halves: Vec<NewHalf> = halves
                    .iter()
                    .map(|(queue, id, first_check_ms)| NewHalf {
                        message: message(*queue, &format!("{}", id % 200)),
                        first_check_ms: *first_check_ms,
                    })
                    .collect();
                let command = encode_halves(self.replica.now, topic, &halves);
                if let Answer::Halves(stored) = self.propose(command) {
                    let stored = stored.iter().zip(&halves);
                    self.halves
                        .extend(stored.map(|(at, half)| (topic, at.transaction, half.message.id.clone())));
                }
            }
            Step::End { which, topic, commit } => {
                let Some((of, transaction, id)) = self.half(*which) else { return };
                // Now and then by a wrong topic.
                let topic = if which % 7 == 0 { TopicId(*topic) } else { of };
                let end = Command::EndTransaction(EndTransaction {
                    topic,
                    transaction,
                    message: MessageIdHash::of(id.as_bytes()),
                    decision: if *commit { Decision::Commit } else { Decision::Rollback },
                    source: DecisionSource::Check,
                });
                // Or together with its retry.
                self.propose_command(&if which % 3 == 0 {
                    Command::SharedSteps(SharedSteps { steps: vec![end.clone(), end] })
                } else {
                    end
                });
            }
            Step::CountChecks(checks, next_check_ms) => {
                let command =
                    CountTransactionChecks { next_check_ms: *next_check_ms, checks: self.checks(checks) };
                self.propose_command(&Command::CountTransactionChecks(command));
            }
            Step::Conflict(which, commit) => {
                let Some((topic, half, id)) = self.half(*which) else { return };
                let decision = if *commit { Decision::Commit } else { Decision::Rollback };
                self.propose_command(&conflict(&self.replica, topic, half, &id, decision));
            }
            Step::Resolve(which, action) => {
                let Some((_, half, id)) = self.half(*which) else { return };
                let commands = [
                    Command::PublishRolledBack,
                    Command::DismissTransactionConflict,
                    Command::ResumeTransactionChecks,
                ];
                self.propose_command(&commands[usize::from(*action)](named(half, &id)));
            }
            Step::Park(checks) => {
                let command = ParkTransactions { transactions: self.checks(checks) };
                self.propose_command(&Command::ParkTransactions(command));
            }
            Step::CreateTopic(name, queues) => self.propose_command(&Command::CreateTopic(CreateTopic {
                name: format!("topic-{name}"),
                settings: TopicSettings {
                    message_type: if *name < 2 { MessageType::Fifo } else { MessageType::Normal },
                    ..TopicSettings::normal(*queues)
                },
            })),
            Step::Grow(topic, step, generation, queues) => {
                let (topic, generation) = (TopicId(*topic), Generation(*generation));
                let command = match step {
                    0 => Command::PrepareGeneration(PrepareGeneration {
                        topic,
                        generation,
                        queues: *queues,
                        former: super::generations::layout(&[1]),
                        layout: super::generations::layout(&[*queues]),
                    }),
                    1 => Command::CloseGeneration(CloseGeneration { topic, generation }),
                    _ => Command::OpenGeneration(OpenGeneration { topic, generation }),
                };
                self.propose_command(&command);
            }
            Step::SendInOrder(topic, generation, messages) => {
                let messages: Vec<NewMessage> =
                    messages.iter().map(|(queue, id)| message(*queue, &format!("{}", id % 200))).collect();
                let (topic, generation) = (TopicId(*topic), Generation(*generation));
                self.propose(encode_append_in_order(self.replica.now, topic, generation, &messages));
            }
            Step::StoreBatch(generation, messages) => {
                let messages: Vec<(TopicId, NewMessage)> = messages
                    .iter()
                    .map(|(topic, queue, id)| (TopicId(*topic), message(*queue, &format!("{}", id % 2_000))))
                    .collect();
                let listed: BTreeSet<TopicId> = messages.iter().map(|(topic, _)| *topic).collect();
                let generation = Generation(generation / 2);
                let topics: Vec<BatchTopic> =
                    listed.into_iter().map(|topic| BatchTopic { topic, generation }).collect();
                self.propose(encode_batch(self.replica.now, &topics, &messages));
            }
            Step::Drain(group, topic, generation) => {
                let (consumer_group, topic) = (ConsumerGroupId(*group), TopicId(*topic));
                let drain =
                    DrainGeneration { consumer_group, topic, generation: Generation(*generation), resets: 0 };
                let held = [(OrderKey::of(None), Generation(0))].into();
                self.propose_command(&Command::HoldMessageGroups(HoldMessageGroups { drain, held }));
                self.propose_command(&Command::DrainGeneration(drain));
                let (keys, is_taken_back) = (vec![u64::from(*group)], generation % 2 == 1);
                self.propose_command(&Command::HandOverSends(HandOverSends { keys, is_taken_back }));
            }
            Step::GrowTopic(name, queues) => self.propose_command(&Command::UpdateTopic(UpdateTopic {
                name: format!("topic-{name}"),
                settings: TopicSettings::normal(*queues),
            })),
            Step::DeleteTopic(name) => {
                self.propose_command(&Command::DeleteTopic(DeleteTopic { name: format!("topic-{name}") }));
            }
            Step::CreateGroup(name) => {
                self.propose_command(&Command::CreateConsumerGroup(CreateConsumerGroup {
                    name: format!("group-{name}"),
                    settings: ConsumerGroupSettings::default(),
                }));
            }
            Step::AutoCreateGroup(name) => {
                self.propose_command(&Command::AutoCreateConsumerGroup(CreateConsumerGroup {
                    name: format!("group-{name}"),
                    settings: ConsumerGroupSettings::default(),
                }));
            }
            Step::ExpireGroups(groups) => {
                let consumer_groups = groups.iter().copied().map(ConsumerGroupId).collect();
                self.propose_command(&Command::ExpireConsumerGroups(ExpireConsumerGroups {
                    consumer_groups,
                }));
            }
            Step::DeleteGroup(name) => {
                self.propose_command(&Command::DeleteConsumerGroup(DeleteConsumerGroup {
                    name: format!("group-{name}"),
                }));
            }
            Step::Expire { retention_ms, log_bytes_max } => {
                let now = self.replica.now;
                for plan in self.replica.state.expiry_plan(now, *retention_ms, *log_bytes_max) {
                    self.propose_command(&Command::ExpireMessages(plan));
                }
            }
            Step::Batch(step) => super::batch_steps::run(&mut self.replica, step),
            Step::Carry(which) => self.carry(which.as_deref()),
            Step::ReleaseLog => {
                let below = self.replica.state.log_pins().edge();
                self.propose_command(&Command::ReleaseLog(ReleaseLog { below }));
            }
            Step::SetRetention(topic, retention_ms) => {
                let command = SetTopicRetention { topic: TopicId(*topic), retention_ms: *retention_ms };
                self.propose_command(&Command::SetTopicRetention(command));
            }
            Step::Skip(bytes) => self.replica.log.skip(*bytes),
            Step::SendLite { topic, lite, ids } => {
                let lite = format!("lite-{lite}");
                let messages: Vec<NewMessage> =
                    ids.iter().map(|id| lite_message(&lite, &format!("{}", id % 300))).collect();
                self.propose(encode_lite(self.replica.now, TopicId(*topic), &lite, &messages));
            }
            Step::SyncLite { group, topic, client, action, names } => {
                let consumer_group = ConsumerGroupId(*group);
                let client_id = format!("client-{client}");
                let Some(action) = LiteAction::from_number(*action) else {
                    let client = ClientHash::of(&client_id);
                    self.propose_command(&Command::ReleaseClient(ReleaseClient { consumer_group, client }));
                    return;
                };
                let start = |name: &u8| if name % 2 == 0 { LiteStart::Min } else { LiteStart::Max };
                let lite_topics = names.iter().map(|name| (format!("lite-{name}"), start(name))).collect();
                let topic = TopicId(*topic);
                let sync = SyncLite { consumer_group, topic, client_id, version: 0, action, lite_topics };
                let moves = names.len() == 1
                    && self.replica.state.feature_level() >= ledgermq_common::features::LITE_POSITIONS;
                self.propose_command(&if moves { Command::SeekLite(sync) } else { Command::SyncLite(sync) });
            }
            Step::ReceiveLite { group, topic, client, max } => {
                let (group, topic) = (ConsumerGroupId(*group), TopicId(*topic));
                if *client == 0
                    && self.replica.state.feature_level() >= ledgermq_common::features::LITE_POSITIONS
                {
                    let read = ReadLiteParent {
                        consumer_group: group,
                        topic,
                        reads: max % 4 > 0,
                        starts: vec![(QueueId(1 << 24), QueueOffset(1))],
                    };
                    self.propose_command(&Command::ReadLiteParent(read));
                }
                let plan = self.replica.state.plan_lite_receive(&LiteReceive {
                    reads_parent: self.replica.state.reads_parent(group, topic),
                    consumer_group: group,
                    topic,
                    client: ClientHash::of(&format!("client-{client}")),
                    messages_max: *max,
                    bytes_max: 1 << 20,
                    now: self.replica.now,
                });
                let Some(plan) = plan else { return };
                let command =
                    Command::LeaseInOrder(plan.command(5_000, false, "attempt")).encode(self.replica.now);
                if let Answer::Leased(granted) = self.propose(command) {
                    assert_eq!(granted.len(), plan.messages().len(), "an undisturbed plan is granted");
                    self.granted.extend(granted.into_iter().map(|lease| (group, topic, lease)));
                }
            }
            Step::Suspend(which, invisible_ms) => {
                let Some(change) = self.change(*which, *invisible_ms) else { return };
                self.propose_command(&Command::SuspendDelivery(change));
            }
            Step::ExpireLite(topic, expire_after_ms) => {
                let topic = TopicId(*topic);
                let set = SetLiteTopic { topic, expire_after_ms: *expire_after_ms };
                self.propose_command(&Command::SetLiteTopic(set));
                let queues = (1 << 24..(1 << 24) + 12).collect();
                self.propose_command(&Command::ExpireLite(ExpireLite { topic, queues }));
            }
            Step::SetAttributes(group, flag) => {
                let attributes = GroupAttributes {
                    exclusive: *flag,
                    client_quota: 3,
                    reset_when_taken_over: *flag,
                    reset_on_unsubscribe: !*flag,
                    ..GroupAttributes::default()
                };
                self.propose_command(&Command::SetGroupAttributes(SetGroupAttributes {
                    consumer_group: ConsumerGroupId(*group),
                    attributes,
                }));
            }
            Step::SetFilters(group, topic, count) => {
                self.propose_command(&Command::SetFilters(SetFilters {
                    consumer_group: ConsumerGroupId(*group),
                    topic: TopicId(*topic),
                    filters: (0..*count).map(|number| format!("tag tag-{number}")).collect(),
                }));
            }
            Step::Join(group, client, mind) => {
                let member = member(&format!("client-{client}"), &format!("tag-{mind}"));
                let group = ConsumerGroupId(*group);
                if let Some(command) =
                    self.replica.state.plan_join(group, &member, self.replica.now).map(Command::JoinGroup)
                {
                    self.propose_command(&command);
                }
            }
            Step::Leave(group, client, ended) => {
                let consumer_group = ConsumerGroupId(*group);
                let client = ClientHash::of(&format!("client-{client}"));
                let joined = self.replica.state.member(consumer_group, client).unwrap_or_default();
                let leave = LeaveGroup { consumer_group, client, joined_at: joined.joined_at, ended: *ended };
                self.propose_command(&Command::LeaveGroup(leave));
            }
            Step::Lock(group, topic, client, queues) => {
                let client = ClientHash::of(&format!("client-{client}"));
                let queues: Vec<_> = queues.iter().map(|queue| (TopicId(*topic), QueueId(*queue))).collect();
                let now = self.replica.now;
                let plan = self.replica.state.plan_locks(ConsumerGroupId(*group), client, &queues, now);
                for command in plan
                    .command
                    .map(Command::LockQueues)
                    .into_iter()
                    .chain(plan.contest.map(Command::ContestLocks))
                {
                    self.propose_command(&command);
                }
            }
            Step::Unlock(group, topic, client, queues) => {
                let given_back = |&(queue, offset): &(u32, u64)| UnlockedQueue {
                    topic: TopicId(*topic),
                    queue: QueueId(queue),
                    committed: (offset % 2 == 0).then_some((QueueOffset(offset), None)),
                };
                self.propose_command(&Command::UnlockQueues(UnlockQueues {
                    consumer_group: ConsumerGroupId(*group),
                    client: ClientHash::of(&format!("client-{client}")),
                    queues: queues.iter().map(given_back).collect(),
                }));
            }
            Step::SetMode(group, leases) => {
                let mode = if *leases { GroupMode::Leases } else { GroupMode::Offsets };
                let command = SetGroupMode { consumer_group: ConsumerGroupId(*group), mode };
                self.propose_command(&Command::SetGroupMode(command));
                let (consumer_group, pops) = (command.consumer_group, *leases);
                self.propose_command(&Command::SetPops(SetPops { consumer_group, pops }));
            }
            Step::Fail(group, topic, queue, offset, level) => {
                let (state, log) = (&self.replica.state, &self.replica.log);
                let place = (TopicId(*topic), QueueId(*queue), QueueOffset(*offset));
                let Some(entry) = state.locate(place.0, place.1, place.2) else { return };
                let record = log.record(entry);
                let (consumer_group, physical) = (ConsumerGroupId(*group), entry.address());
                let retries_max = Some(3);
                let failed =
                    FailedMessage { consumer_group, physical, record: &record, level: *level, retries_max };
                let Ok(command) = state.plan_send_back(&failed, &Default::default(), self.replica.now) else {
                    return;
                };
                self.propose_command(&Command::SendBack(command));
            }
            Step::TakeRetries => {
                for LeftRetries { consumer_group, references, .. } in self.replica.state.left_retries(5) {
                    let log = &self.replica.log;
                    let taken = |(retry, entry): (QueueOffset, IndexEntry)| {
                        let reference = DeadLetterRecord::decode(&log.record(entry)).ok()?;
                        let DeadLetterRecord { topic, queue, offset, attempts, .. } = reference;
                        Some(TakenRetry { retry, topic, queue, offset, attempts })
                    };
                    let retries = references.into_iter().filter_map(taken).collect();
                    self.propose_command(&Command::TakeRetries(TakeRetries { consumer_group, retries }));
                }
            }
            Step::Configure(topic, read_queues, perm) => {
                use ledgermq_common::topic_config::{LITE_EXPIRATION, PERM, READ_QUEUES, RETENTION_MS};
                let count = read_queues.map(|count| count.to_string()).unwrap_or_default();
                let mut changes = vec![READ_QUEUES.to(&count), PERM.to(perm)];
                if perm % 2 == 1 {
                    changes.extend([RETENTION_MS.to(&count), LITE_EXPIRATION.to(&count)]);
                }
                let changes = changes.into_iter().collect();
                let topic = TopicId(*topic);
                let settings = self.replica.state.topic_by_id(topic).map(|topic| topic.settings);
                let settings = settings.unwrap_or(TopicSettings::normal(1));
                self.propose_command(&Command::ConfigureTopic(ConfigureTopic { topic, settings, changes }));
                self.propose_command(&Command::SetRevokedPerm(SetRevokedPerm { mask: 6, revoked: !*perm }));
                let (namespace, key) = (topic.to_string(), (perm % 2).to_string());
                let value = read_queues.map(|count| count.to_string());
                self.propose_command(&Command::SetKvConfig(SetKvConfig { namespace, key, value }));
            }
            Step::MixTopic(name, topic, mixed) => {
                let settings = TopicSettings::normal(2);
                let create = CreateTopic { name: format!("topic-{name}"), settings };
                self.propose_command(&Command::CreateMixedTopic(create));
                let set = SetMixedTopic { topic: TopicId(*topic), mixed: *mixed };
                self.propose_command(&Command::SetMixedTopic(set));
            }
            Step::Device(step) => drop(self.propose(super::device_steps::command(&self.replica, step))),
            Step::ChangeAccess(user, change) => self.propose_command(&super::access::step(*user, *change)),
            Step::Partitions(kind, a, b) => {
                self.propose_command(&super::partition_groups::step(&self.replica.state, *kind, *a, *b));
            }
            Step::ChangeQuota(topic, rate) => self.propose_command(&super::quotas::change(*topic, *rate)),
            Step::Pass(ms) => self.replica.pass_ms(*ms),
            Step::Rewind(ms) => {
                self.replica.now = UnixMillis(self.replica.now.get() - ms);
                self.propose_command(&Command::RewindTime(RewindTime { to: self.replica.now }));
            }
            Step::Malformed(body) => {
                let bytes = [&[1, 8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0][..], body].concat();
                self.propose(Bytes::from(bytes));
            }
        }
    }

    /// A letter that names the place of its message, as a leader's does.
    fn letter(&self, topic: TopicId, lease: Granted, reason: DeadLetterReason) -> Letter {
        let mut letter = letter(topic, lease, reason);
        if let Some(entry) = self.replica.state.locate(topic, lease.queue, lease.offset) {
            letter.record.physical = entry.physical;
            letter.record.record_bytes = entry.record_bytes;
            letter.record.in_batch = entry.in_batch;
        }
        letter
    }

    /// What the leader would carry, or records named without asking whether they are owed any more.
    fn carry(&mut self, which: Option<&[usize]>) {
        let state = &self.replica.state;
        let owed = match which {
            None => state.carry_plan(&state.log_pins(), 512 << 10, 1 << 30).records,
            Some(which) => which
                .iter()
                .filter_map(|which| {
                    let (topic, half, id) = self.half(*which)?;
                    let found = state.search(topic, SearchKey::MessageId(&id), PhysicalOffset(0), 1);
                    let FoundRecord { physical, record_bytes, .. } = *found.first()?;
                    let stored_at = UnixMillis(0);
                    let entry = IndexEntry::single(physical, record_bytes, 0, stored_at);
                    Some((Owed::Half(half), topic, entry))
                })
                .collect(),
        };
        let records: Vec<_> =
            owed.into_iter().map(|(owed, topic, at)| (owed, topic, self.replica.log.record(at))).collect();
        if !records.is_empty() {
            self.propose(encode_carried(self.replica.now, &records));
        }
    }

    fn half(&self, which: usize) -> Option<(TopicId, PhysicalOffset, String)> {
        self.halves.get(which % self.halves.len().max(1)).cloned()
    }

    fn checks(&self, checks: &[(usize, u32)]) -> Vec<TransactionCheck> {
        let named = checks.iter().filter_map(|(which, number)| Some((self.half(*which)?, *number)));
        named.map(|((_, transaction, _), number)| TransactionCheck { transaction, number }).collect()
    }

    fn change(&self, which: usize, invisible_ms: u64) -> Option<ChangeInvisible> {
        let (consumer_group, topic, lease) = self.pick(which)?;
        let Granted { queue, offset, epoch, .. } = lease;
        Some(ChangeInvisible { consumer_group, topic, queue, offset, epoch, invisible_ms })
    }

    fn pick(&self, which: usize) -> Option<(ConsumerGroupId, TopicId, Granted)> {
        self.granted.get(which % self.granted.len().max(1)).copied()
    }

    fn propose_command(&mut self, command: &Command) {
        self.propose(command.encode(self.replica.now));
    }

    fn propose(&mut self, command: Bytes) -> Answer {
        let answer = self.replica.propose_bytes(command);
        self.answers.push(answer.clone());
        answer
    }
}
