//! Device sessions, wills, retained messages, bindings and shares.

use ledgermq_common::devices::{
    DeviceMessage, NotStored, Owner, Progress, Qos, RETAINED_BYTES_MAX, SUBSCRIPTIONS_PER_SESSION_MAX,
    Subscription, SubscriptionOptions, TopicQueues, Will,
};
use ledgermq_common::subjects::{DEFAULT_TOPIC, share_group};

use super::*;
use crate::machine::applied::Part as _;
use crate::mqtt::Mqtt;

const HOME: &str = "home";

pub(super) fn device_message(subject: &str, payload: &str, retain: bool) -> DeviceMessage {
    let payload = Bytes::from(payload.to_owned());
    DeviceMessage { subject: subject.to_owned(), payload, retain, ..DeviceMessage::default() }
}

pub(super) fn record(queue: u32, of: &DeviceMessage) -> NewMessage {
    NewMessage { properties: of.properties(), body: of.payload.clone(), ..message(queue, "id") }
}

/// Binds the topic as it is in this broker group now.
pub(super) fn binding(state: &BrokerState, topic: &str, is_refresh: bool) -> Command {
    let parts = state.topic(topic).map(|view| TopicQueues {
        topic: topic.to_owned(),
        group: HOME.to_owned(),
        topic_id: view.id.get(),
        publish_queues: view.settings.queues,
        ends: state.queue_ranges(view.id).expect("queues").into_iter().map(|range| range.end).collect(),
    });
    let (topic, home) = (topic.to_owned(), HOME.to_owned());
    Command::BindTopic(BindTopic { topic, home, parts: Vec::from_iter(parts), is_refresh })
}

struct Home {
    replica: Replica,
    topic: TopicId,
    /// Numbers the connections, and the changes of subscriptions.
    last_number: u64,
}

impl Home {
    fn new() -> Self {
        Self::of(Replica::in_memory())
    }

    fn of(mut replica: Replica) -> Self {
        let topic = replica.topic(DEFAULT_TOPIC, 1);
        replica.propose(&binding(&replica.state, DEFAULT_TOPIC, false));
        Self { replica, topic, last_number: 0 }
    }

    fn propose_bytes(&mut self, command: Bytes) -> Answer {
        match self.replica.propose_bytes(command) {
            Answer::Refused(refusal) => panic!("{refusal}"),
            answer => answer,
        }
    }

    fn propose(&mut self, command: Command) -> Answer {
        self.propose_bytes(command.encode(self.replica.now))
    }

    /// The next connection of a client whose session lasts a minute.
    fn connecting(&mut self, client_id: &str) -> Connecting {
        self.last_number += 1;
        let (owner, number) = (Owner { node: 1, run: 1 }, self.last_number);
        Connecting { client_id: client_id.to_owned(), owner, number, expiry_s: 60, ..Connecting::default() }
    }

    fn try_connect(&mut self, head: &Connecting, will: Option<&DeviceMessage>) -> Answer {
        let records = Vec::from_iter(will.map(|will| (self.topic, record(0, will))));
        self.propose_bytes(head.encode(self.replica.now, &records))
    }

    fn connect(&mut self, client_id: &str, change: impl FnOnce(&mut Connecting)) -> Arc<DeviceSession> {
        let mut head = self.connecting(client_id);
        change(&mut head);
        match self.try_connect(&head, None) {
            Answer::Connected(ConnectOutcome::Connected { session, .. }) => session,
            other => panic!("{other:?}"),
        }
    }

    fn lose(&mut self, epoch: u64) {
        self.propose(Command::DisconnectDevices(DisconnectDevices {
            ends: vec![ConnectionEnd::lost(epoch)],
        }));
    }

    /// Publishes messages with their packet ids, and releases ids.
    fn publish(
        &mut self,
        (epoch, sequence): (u64, u64),
        messages: &[(u16, &DeviceMessage)],
        releases: &[u16],
    ) -> Answer {
        let item = |(position, &(packet_id, message)): (u32, &(u16, &DeviceMessage))| PublishedItem {
            position,
            packet_id,
            retain: message.retain,
        };
        let head = Publishing {
            epoch,
            sequence,
            messages: messages.len() as u32,
            items: (0..).zip(messages).map(item).collect(),
            releases: releases.to_vec(),
            ..Publishing::default()
        };
        let records: Vec<_> = messages.iter().map(|(_, message)| (self.topic, record(0, message))).collect();
        self.propose_bytes(head.encode(self.replica.now, &records))
    }

    fn publish_will(&mut self, session: &DeviceSession) -> Answer {
        let will = record(0, &session.will.as_ref().expect("a will").message);
        let head = Wills { epochs: vec![session.epoch], dropped: Vec::new() };
        self.propose_bytes(head.encode(self.replica.now, &[(self.topic, will)]))
    }

    fn subscribe(&mut self, epoch: u64, add: &[&str], remove: &[&str]) -> Vec<Subscription> {
        self.last_number += 1;
        let options = SubscriptionOptions { qos: Qos::AtLeastOnce, ..SubscriptionOptions::default() };
        let command = ChangeSubscriptions {
            epoch,
            sequence: self.last_number,
            add: add.iter().map(|filter| ((*filter).to_owned(), options)).collect(),
            remove: remove.iter().map(|filter| (*filter).to_owned()).collect(),
            bindings_version: self.replica.state.bindings().version,
            ..ChangeSubscriptions::default()
        };
        match self.propose(Command::ChangeSubscriptions(command)) {
            Answer::Subscribed(SubscribeOutcome::Subscribed { subscriptions, .. }) => subscriptions,
            other => panic!("{other:?}"),
        }
    }

    fn stored(&self) -> u64 {
        self.replica.state.queue_ranges(self.topic).expect("the topic")[0].end
    }

    fn retained(&self, filter: &str) -> Vec<(String, Bytes)> {
        let (values, next) = self.replica.state.retained(filter, "", 100);
        assert_eq!(next, None);
        values.iter().map(|value| (value.message.subject.clone(), value.message.payload.clone())).collect()
    }
}

fn will(delay_s: u32) -> Option<Will> {
    Some(Will { message: device_message("status", "gone", false), delay_s })
}

#[test]
fn an_exactly_once_message_is_stored_once_until_its_id_is_released() {
    let (mut home, sent) = (Home::new(), device_message("a", "1", false));
    let first = home.connect("sensor", |_| {}).epoch;
    home.publish((first, 1), &[(7, &sent), (7, &sent), (0, &sent)], &[]);
    home.publish((first, 1), &[(7, &sent), (7, &sent), (0, &sent)], &[]);
    assert_eq!(home.stored(), 2, "neither the repeated id nor the retry is stored");

    let second = home.connect("sensor", |_| {});
    assert!(second.is_resumed && second.state.held_ids.contains(&7));
    assert_eq!(home.publish((first, 2), &[(0, &sent)], &[7]), Answer::Published(PublishOutcome::Fenced));
    home.publish((second.epoch, 1), &[(7, &sent)], &[7]);
    assert_eq!(home.stored(), 2);
    home.publish((second.epoch, 2), &[(7, &sent)], &[]);
    assert_eq!(home.stored(), 3, "a released id belongs to a new message");
    assert!(home.connect("sensor", |it| it.clean_start = true).state.held_ids.is_empty());
}

#[test]
fn a_retry_of_a_connect_finds_its_session_and_a_delayed_one_takes_nothing_over() {
    let mut home = Home::new();
    let (earlier, later) = (home.connecting("sensor"), home.connecting("sensor"));
    let Answer::Connected(ConnectOutcome::Connected { session, .. }) = home.try_connect(&later, None) else {
        panic!()
    };
    assert_eq!(
        home.try_connect(&later, None),
        Answer::Connected(ConnectOutcome::Connected { session, replaced: None })
    );
    assert_eq!(home.try_connect(&earlier, None), Answer::Connected(ConnectOutcome::Fenced));
}

#[test]
fn a_session_belongs_to_its_user_until_it_has_expired() {
    let mut home = Home::new();
    let epoch = home.connect("sensor", |it| it.user = "ann".to_owned()).epoch;
    let other = Connecting { user: "bob".to_owned(), checks_user: true, ..home.connecting("sensor") };
    assert_eq!(home.try_connect(&other, None), Answer::Connected(ConnectOutcome::OfAnotherUser));
    home.subscribe(epoch, &["a"], &[]);
    home.lose(epoch);
    home.replica.pass_ms(59_999);
    assert_eq!(home.try_connect(&other, None), Answer::Connected(ConnectOutcome::OfAnotherUser));
    home.replica.pass_ms(1);
    let Answer::Connected(ConnectOutcome::Connected { session, .. }) = home.try_connect(&other, None) else {
        panic!()
    };
    assert!(!session.is_resumed && session.state.subscriptions.is_empty());
}

#[test]
fn a_will_is_published_once_after_its_delay_or_with_the_end_of_its_session() {
    for (delay_s, expiry_s, due_ms) in [(10, 60, 10_000), (100, 60, 60_000), (100, 0, 0)] {
        let mut home = Home::new();
        let session = home.connect("sensor", |it| (it.will, it.expiry_s) = (will(delay_s), expiry_s));
        assert_eq!(home.publish_will(&session), Answer::WillsPublished(vec![]), "it is connected");
        home.lose(session.epoch);
        assert_eq!(home.replica.state.next_will(), Some(UnixMillis(START + due_ms)));
        if due_ms > 0 {
            home.replica.pass_ms(due_ms - 1);
            assert_eq!(home.publish_will(&session), Answer::WillsPublished(vec![]));
            home.replica.pass_ms(1);
        }
        home.propose(Command::ExpireDevices(ExpireDevices { max: 10 }));
        assert_eq!(home.publish_will(&session), Answer::WillsPublished(vec![0]));
        assert_eq!(home.publish_will(&session), Answer::WillsPublished(vec![]));
        assert_eq!(home.stored(), 1);
        assert_eq!(home.replica.state.device_session("sensor").is_some(), delay_s < expiry_s);
    }
}

#[test]
fn a_takeover_publishes_a_due_will_and_cancels_a_delayed_one_unless_it_starts_clean() {
    for (delay_s, clean_start, is_published) in [(0, false, true), (10, false, false), (10, true, true)] {
        let mut home = Home::new();
        let old = home.connect("sensor", |it| it.will = will(delay_s));
        let mut head = Connecting { clean_start, ..home.connecting("sensor") };
        let mut answer = home.try_connect(&head, None);
        assert_eq!(
            answer == Answer::Connected(ConnectOutcome::Stale),
            is_published,
            "the leader has to bring the will"
        );
        if is_published {
            head.will_of = old.epoch;
            answer = home.try_connect(&head, old.will.as_ref().map(|will| &will.message));
        }
        assert!(
            matches!(answer, Answer::Connected(ConnectOutcome::Connected { replaced: Some(it), .. }) if it == old)
        );
        home.lose(old.epoch);
        home.replica.pass_ms(60_000);
        home.publish_will(&old);
        assert_eq!(home.stored(), u64::from(is_published));
    }
}

#[test]
fn a_subscription_keeps_its_start_and_a_cursor_never_moves_back() {
    let (mut home, sent) = (Home::new(), device_message("a", "1", false));
    let epoch = home.connect("sensor", |_| {}).epoch;
    let stream = home.replica.state.bindings().streams().next().cloned().expect("a stream");
    home.publish((epoch, 1), &[(0, &sent)], &[]);
    assert_eq!(home.subscribe(epoch, &["a"], &[])[0].start(&stream), Some(1));
    home.publish((epoch, 2), &[(0, &sent), (0, &sent), (0, &sent)], &[]);
    assert_eq!(home.subscribe(epoch, &["a"], &[])[0].start(&stream), Some(1));
    for (sequence, cursor) in [(2, 3), (1, 4), (3, 2)] {
        let progress = Progress { cursors: [(stream.id, cursor)].into(), ..Progress::default() };
        let sessions = vec![SessionReport { epoch, sequence, progress }];
        home.propose(Command::ReportProgress(ReportProgress { sessions }));
    }
    let resumed = home.connect("sensor", |_| {});
    assert_eq!(resumed.state.position(&stream), Some(3));

    let filters: Vec<String> = (0..SUBSCRIPTIONS_PER_SESSION_MAX).map(|number| number.to_string()).collect();
    let made = home.subscribe(resumed.epoch, &filters.iter().map(String::as_str).collect::<Vec<_>>(), &[]);
    assert_eq!(made.len(), SUBSCRIPTIONS_PER_SESSION_MAX - 1);
}

#[test]
fn a_retained_message_outlives_retention_until_it_is_replaced_emptied_or_expired() {
    let mut home = Home::new();
    let epoch = home.connect("sensor", |_| {}).epoch;
    let brief = DeviceMessage { expiry_s: Some(5), ..device_message("a/brief", "3", true) };
    let [old, new, other, empty, plain] =
        [("a/b", "1", true), ("a/b", "2", true), ("ab", "4", true), ("ab", "", true), ("a/b", "5", false)]
            .map(|(subject, payload, retain)| device_message(subject, payload, retain));
    home.publish((epoch, 1), &[&old, &new, &brief, &other, &plain].map(|message| (0, message)), &[]);
    assert_eq!(home.retained("#").len(), 3);
    assert_eq!(home.retained("a/+").len(), 2);
    home.publish((epoch, 2), &[(0, &empty)], &[]);
    home.replica.pass_ms(5_000);
    home.propose(Command::ExpireDevices(ExpireDevices { max: 10 }));
    for plan in home.replica.state.expiry_plan(home.replica.now, 1, None) {
        home.replica.propose(&Command::ExpireMessages(plan));
    }
    assert_eq!(home.replica.state.queue_ranges(home.topic).expect("the topic")[0], 6..6);
    assert_eq!(home.retained("#"), [("a/b".to_owned(), new.payload)]);
    home.replica.propose(&Command::DeleteTopic(DeleteTopic { name: DEFAULT_TOPIC.to_owned() }));
    assert_eq!((home.retained("#"), home.replica.state.device_stats().retained_bytes), (vec![], 0));
}

#[test]
fn another_producer_retains_only_the_subjects_of_its_bound_topic() {
    let mut home = Home::new();
    let [bound, unbound] = ["plant", "office"].map(|name| home.replica.topic(name, 1));
    home.propose(binding(&home.replica.state, "plant", false));
    for (topic, subject) in [(bound, "plant/a"), (bound, "office/a"), (unbound, "office/b")] {
        let marked = record(0, &device_message(subject, "1", true));
        home.replica.send(topic, &[NewMessage { id: subject.to_owned(), ..marked }]);
    }
    assert_eq!(home.retained("#"), [("plant/a".to_owned(), Bytes::from("1"))]);
}

#[test]
fn a_full_table_rejects_a_new_retained_message_and_still_replaces_an_old_one() {
    let mut home = Home::new();
    let epoch = home.connect("sensor", |_| {}).epoch;
    let [old, new] = ["old", "new"].map(|subject| device_message(subject, "1", true));
    home.publish((epoch, 1), &[(0, &old)], &[]);
    Mqtt::of_mut(&mut home.replica.state.applied_state_mut()).set_retained_bytes(RETAINED_BYTES_MAX);
    let not_stored = [(0, NotStored::RetainedFull)].into();
    let answer = home.publish((epoch, 2), &[(7, &new), (0, &old)], &[]);
    assert_eq!(
        answer,
        Answer::Published(PublishOutcome::Published { messages: 2, not_stored, stored: vec![1] })
    );
    assert!(home.replica.state.device_connection(epoch).expect("connected").state.held_ids.is_empty());
}

#[test]
fn streams_follow_the_queues_of_a_bound_topic() {
    let mut home = Home::new();
    let topic = home.replica.topic("plant", 1);
    home.replica.send(topic, &[message(0, "before")]);
    let refreshed = |home: &mut Home, is_refresh| {
        home.propose(binding(&home.replica.state, "plant", is_refresh));
        let bindings = home.replica.state.bindings();
        let streams = bindings.streams().filter(|stream| stream.topic == "plant");
        streams.map(|stream| (stream.id, stream.first)).collect::<Vec<_>>()
    };
    assert_eq!(refreshed(&mut home, true), []);
    assert_eq!(refreshed(&mut home, false), [(2, 1)]);
    let settings = TopicSettings::normal(2);
    home.replica.propose(&Command::UpdateTopic(UpdateTopic { name: "plant".to_owned(), settings }));
    home.replica.send(topic, &[message(1, "after")]);
    assert_eq!(refreshed(&mut home, true), [(2, 1), (3, 0)]);
    assert_eq!(home.replica.state.bindings().topics["plant"].publish_queues, 1, "no subject moves");
    home.replica.propose(&Command::DeleteTopic(DeleteTopic { name: "plant".to_owned() }));
    assert_eq!(refreshed(&mut home, true), []);
    assert_eq!(home.replica.state.bindings().topic_of("plant/a"), "plant");
    home.replica.topic("plant", 1);
    assert_eq!(refreshed(&mut home, true), [(4, 0)]);
}

#[test]
fn a_share_ends_with_its_last_member_and_a_late_close_spares_its_successor() {
    let (mut home, filter) = (Home::new(), "$share/workers/a");
    let consumer_group = share_group(filter).expect("a share");
    let [first, second] = ["first", "second"].map(|client_id| home.connect(client_id, |_| {}).epoch);
    let number = home.subscribe(first, &[filter], &[])[0].share;
    assert_eq!(home.subscribe(second, &[filter], &[])[0].share, number);
    home.subscribe(first, &[], &[filter]);
    home.lose(second);
    assert_eq!(home.replica.state.unused_shares(10), []);
    home.replica.pass_ms(60_000);
    home.propose(Command::ExpireDevices(ExpireDevices { max: 10 }));
    assert_eq!(home.replica.state.unused_shares(10), [(number, consumer_group.clone())]);

    let next = home.subscribe(first, &[filter], &[])[0].share;
    home.replica.send(home.topic, &[message(0, "before")]);
    let topics = vec![DEFAULT_TOPIC.to_owned()];
    let open = Command::OpenShare(OpenShare { consumer_group: consumer_group.clone(), number: next, topics });
    home.propose(open.clone());
    home.replica.send(home.topic, &[message(0, "after")]);
    home.propose(open);
    home.propose(Command::CloseShare(CloseShare { consumer_group: consumer_group.clone(), number }));
    let group = home.replica.state.consumer_group(&consumer_group).expect("the group").id;
    assert_eq!(offsets(&home.replica.receive(group, home.topic, 10, 1_000)), [(0, 1)]);
    home.propose(Command::CloseShare(CloseShare { consumer_group: consumer_group.clone(), number: next }));
    assert!(home.replica.state.consumer_group(&consumer_group).is_none());
}

#[test]
fn a_late_will_replaces_no_value_that_another_client_retained_after_its_node_was_last_heard() {
    for (publisher, heard_ms, value) in [
        ("new", Some(0), "online"),
        ("new", Some(2), "offline"),
        ("old", Some(0), "offline"),
        ("new", None, "offline"),
    ] {
        let mut home = Home::new();
        let will = Will { message: device_message("status", "offline", true), delay_s: 0 };
        let old = home.connect("old", |it| it.will = Some(will));
        let epoch = home.connect("new", |_| {}).epoch;
        home.replica.pass_ms(1);
        let online =
            DeviceMessage { publisher: publisher.to_owned(), ..device_message("status", "online", true) };
        home.publish((epoch, 1), &[(0, &online)], &[]);
        let node_heard_at = heard_ms.map(|ms| UnixMillis(START + ms));
        let ends = vec![ConnectionEnd { node_heard_at, ..ConnectionEnd::lost(old.epoch) }];
        home.propose(Command::DisconnectDevices(DisconnectDevices { ends }));
        assert_eq!(home.publish_will(&old), Answer::WillsPublished(vec![0]));
        assert_eq!(home.retained("status")[0].1, value, "{publisher}, {heard_ms:?}");
    }
}

#[test]
fn sessions_extend_only_the_default_retention_of_the_topics_that_they_read() {
    let mut home = Home::new();
    let topics = ["read", "unread", "own"].map(|name| {
        let topic = home.replica.topic(name, 1);
        home.propose(binding(&home.replica.state, name, false));
        topic
    });
    home.replica
        .propose(&Command::SetTopicRetention(SetTopicRetention { topic: topics[2], retention_ms: Some(5) }));
    let epoch = home.connect("sensor", |_| {}).epoch;
    home.subscribe(epoch, &["$share/a/read/#", "own"], &[]);
    let retentions = |home: &mut Home, default_ms| {
        let seconds = home.replica.state.retention_wanted_by_sessions();
        home.propose(Command::KeepForSessions(KeepForSessions { seconds }));
        topics.map(|topic| home.replica.state.topic_retention(topic, default_ms).retention_ms)
    };
    assert_eq!(retentions(&mut home, 1_000), [66_000, 1_000, 5]);
    assert_eq!(retentions(&mut home, 0), [0, 0, 5]);
    home.propose(Command::EndDeviceSession(EndDeviceSession { epoch }));
    assert_eq!(retentions(&mut home, 1_000), [1_000, 1_000, 5]);
}

#[test]
fn unlimited_attempts_more_subscriptions_and_closed_streams_begin_with_their_feature_level() {
    let raise = |level| Command::RaiseFeatureLevel(RaiseFeatureLevel { level });
    let mut replica = Replica::at_first_level();
    replica.propose(&raise(ledgermq_common::features::DEVICE_SESSIONS));
    let mut home = Home::of(replica);
    let (topic, epoch) = (home.replica.topic("plant", 1), home.connect("sensor", |_| {}).epoch);
    let filters = Vec::from_iter((0..300).map(|number| number.to_string()));
    let attempts =
        |home: &Home, name| home.replica.state.consumer_group(name).expect("a share").settings.attempts_max;
    let observe = |home: &mut Home, name: &'static str| {
        home.propose(binding(&home.replica.state, "plant", false));
        home.propose(Command::OpenShare(OpenShare {
            consumer_group: name.to_owned(),
            number: 1,
            topics: vec!["plant".to_owned()],
        }));
        home.replica.send(topic, &[message(0, name)]);
        home.propose(Command::UnbindTopic(UnbindTopic { topic: "plant".to_owned() }));
        let made = home.subscribe(epoch, &Vec::from_iter(filters.iter().map(String::as_str)), &[]);
        (attempts(home, name), made.len(), home.replica.state.bindings().closed.len())
    };
    assert_eq!(observe(&mut home, "old"), (17, 256, 0));
    home.replica.propose(&raise(ledgermq_common::features::DEVICE_BACKLOGS));
    assert_eq!(observe(&mut home, "new"), (i32::MAX as u32, 300, 1));
    assert_eq!(attempts(&home, "old"), i32::MAX as u32);

    assert_eq!([1, 2].map(|end| home.replica.state.has_share_finished("new", topic, 0, end)), [true, false]);
    let group = home.replica.state.consumer_group("new").expect("a share").id;
    home.replica.receive(group, topic, 10, 1_000);
    assert!(!home.replica.state.has_share_finished("new", topic, 0, 2), "the message is not acknowledged");
}

#[test]
fn a_cursor_from_the_lost_entries_of_another_broker_group_skips_no_new_message() {
    let mut home = Home::new();
    let part = TopicQueues {
        topic: "plant".to_owned(),
        group: "other".to_owned(),
        ends: vec![0],
        ..TopicQueues::default()
    };
    let bind =
        BindTopic { topic: "plant".to_owned(), home: HOME.to_owned(), parts: vec![part], is_refresh: false };
    home.propose(Command::BindTopic(bind.clone()));
    let epoch = home.connect("sensor", |_| {}).epoch;
    home.subscribe(epoch, &["plant/#"], &[]);
    let progress = Progress { cursors: [(2, 90)].into(), ..Progress::default() };
    home.propose(Command::ReportProgress(ReportProgress {
        sessions: vec![SessionReport { epoch, sequence: 1, progress }],
    }));
    home.propose(Command::SettleStreams(SettleStreams {
        truncations: [(2, 40)].into(),
        ..SettleStreams::default()
    }));
    assert_eq!(home.propose(Command::BindTopic(bind)), Answer::Bound(BindOutcome::Changed(false)));
    let bindings = home.replica.state.bindings();
    let position = home.connect("sensor", |_| {}).state.position(&bindings.topics["plant"].streams[0]);
    assert_eq!((position, bindings.closed_at(2)), (Some(40), Some(40)), "loss");
}

#[test]
fn after_a_recovery_a_session_forgets_its_packet_ids_and_is_not_present_until_its_client_is_heard() {
    let (mut home, sent) = (Home::new(), device_message("a", "1", false));
    let epoch = home.connect("sensor", |_| {}).epoch;
    home.subscribe(epoch, &["a"], &[]);
    home.publish((epoch, 1), &[(7, &sent)], &[]);
    home.replica.propose(&Command::BeginHistory(crate::command::BeginHistory { at: UnixMillis(START) }));
    assert!(!home.connect("sensor", |_| {}).is_resumed);
    let told = home.connect("sensor", |_| {});
    assert_eq!((told.is_resumed, told.state.subscriptions.len()), (false, 1));
    home.publish((told.epoch, 1), &[(7, &sent)], &[]);
    assert_eq!(home.stored(), 2, "loss");
    let next = home.connect("sensor", |_| {});
    assert!(next.is_resumed && next.state.held_ids.contains(&7));
}

#[test]
fn a_jump_of_the_time_does_not_end_a_session() {
    let mut home = Home::new();
    for (offline_ms, is_resumed) in [(59_000, true), (60_000, false)] {
        let epoch = home.connect("lamp", |_| ()).epoch;
        home.lose(epoch);
        super::rewind::jump(&mut home.replica);
        home.replica.pass_ms(offline_ms);
        assert_eq!(home.connect("lamp", |_| ()).is_resumed, is_resumed);
    }
}
