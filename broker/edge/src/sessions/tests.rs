use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::Message;
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_common::{GroupId, GroupName, PhysicalOffset, TopicName};
use tokio::time::advance;

use super::*;
use crate::request::transactions::{ProducerHash, TransactionCheck};
use crate::request::{Asker, Delivered, LiteAction, TakenLite};

fn topic(name: &str) -> TopicName {
    TopicName::parse(name).expect("a topic name")
}

fn readers() -> ConsumerGroupName {
    ConsumerGroupName::parse("readers").expect("a group name")
}

fn address(port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port))
}

fn client(id: &str) -> CallContext {
    CallContext { client_id: id.to_owned(), peer: Some(address(1)), ..CallContext::internal(Duration::ZERO) }
}

fn check(of: &str) -> TransactionCheck {
    let id = TransactionId { group: GroupId(1), topic_id: 1, half: PhysicalOffset(1), message_id_hash: 1 };
    let message = Delivered {
        message: Message::new(topic(of), "m".to_owned(), "body".into()),
        offset: None,
        physical: None,
        stored_at: UnixMillis(1),
        store_host: String::new(),
        attempt: 1,
        lease: None,
        transaction: Some(id),
        dead_letter: None,
        body_md5: None,
    };
    TransactionCheck { id, topic: topic(of), number: 1, message, sender: None, asked: Vec::new() }
}

/// A client's queue of events.
struct Inbox {
    capacity: usize,
    events: Mutex<Vec<String>>,
}

impl Inbox {
    fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.events.lock())
    }
}

impl Sink for Inbox {
    fn push(&self, event: Event<'_>) -> bool {
        let mut events = self.events.lock();
        let fits = events.len() < self.capacity;
        events.extend(fits.then(|| match event {
            Event::TransactionCheck(check) => format!("check {}", check.topic),
            Event::MembershipChanged { consumer_group } => format!("rebalance {consumer_group}"),
            Event::OffsetsReset { topic, .. } => format!("reset {topic}"),
            Event::LiteTopicEvicted { lite_topic } => format!("evicted {lite_topic}"),
        }));
        fits
    }
}

fn open(sessions: &Arc<Sessions>, id: &str, capacity: usize, roles: &[Role]) -> (Channel, Arc<Inbox>) {
    let inbox = Arc::new(Inbox { capacity, events: Mutex::default() });
    let channel = sessions.open_channel(&client(id), inbox.clone());
    roles.iter().for_each(|role| channel.add_role(role.clone()));
    (channel, inbox)
}

fn is_empty(sessions: &Sessions) -> bool {
    let table = sessions.table.lock();
    table.sessions.is_empty() && table.channels.by_role.is_empty() && table.channels.producer_topics == 0
}

#[test]
fn checks_go_round_robin_and_skip_producers_that_left_or_do_not_read() {
    let sessions = Arc::new(Sessions::default());
    let (check, roles) = (check("orders"), [Role::Producer(topic("orders"))]);
    assert_eq!(sessions.push_check(&check), None);

    let (one, first) = open(&sessions, "a", 9, &roles);
    let (two, second) = open(&sessions, "b", 9, &roles);
    let (three, stuck) = open(&sessions, "c", 1, &roles);
    for _ in 0..6 {
        assert!(sessions.push_check(&check).is_some());
    }
    assert_eq!([&first, &second, &stuck].map(|inbox| inbox.take().len()), [3, 2, 1]);

    drop((one, three));
    assert!(sessions.push_check(&check).is_some());
    assert_eq!([&first, &second, &stuck].map(|inbox| inbox.take().len()), [0, 1, 0]);
    drop(two);
    assert_eq!(sessions.push_check(&check), None);
    assert_eq!(sessions.produced_topics(), []);
    assert!(is_empty(&sessions));
}

#[test]
fn a_half_message_makes_its_sender_a_producer_of_the_topic() {
    let sessions = Arc::new(Sessions::default());
    let mut changed = sessions.table.lock().channels.producers_changed.subscribe();
    let (_channel, inbox) = open(&sessions, "a", 9, &[]);
    sessions.record_half_message("a", &topic("orders"));
    sessions.record_half_message("stranger", &topic("others"));
    assert!(changed.has_changed().expect("open"));
    changed.mark_unchanged();
    sessions.record_half_message("a", &topic("orders"));
    assert!(!changed.has_changed().expect("open"), "a second half message restarts no watch");
    assert_eq!(sessions.produced_topics(), [(topic("orders"), true)]);
    assert_eq!(sessions.half_message_senders(), [ProducerHash::of("a")]);
    assert!(sessions.push_check(&check("orders")).is_some());
    assert_eq!(inbox.take(), ["check orders"]);
}

#[test]
fn a_check_goes_to_the_sender_then_to_other_senders_then_to_other_producers() {
    let sessions = Arc::new(Sessions::default());
    let roles = [Role::Producer(topic("orders"))];
    let _channels = ["silent", "other", "sender", "late"].map(|id| open(&sessions, id, 9, &roles));
    ["other", "sender"].into_iter().for_each(|id| sessions.record_half_message(id, &topic("orders")));
    let mut check = TransactionCheck { sender: Some(ProducerHash::of("sender")), ..check("orders") };
    while let Some(next) = sessions.push_check(&check) {
        check.asked.push(next);
    }
    assert_eq!(check.asked, ["sender", "other", "late", "silent"].map(ProducerHash::of));
}

#[test]
fn a_membership_change_reaches_the_members_in_its_broker_group_only() {
    let sessions = Arc::new(Sessions::default());
    let [g1, g2] = ["g1", "g2"].map(|name| GroupName::parse(name).expect("a group name"));
    let member = |group: &GroupName, name: &str| Role::ConsumerGroup(group.clone(), name.to_owned());
    let (_a, both) = open(&sessions, "a", 9, &[member(&g1, "x"), member(&g1, "y")]);
    let (_b, elsewhere) = open(&sessions, "b", 9, &[member(&g2, "x")]);
    sessions.notify_membership_changed(&g1, Some(vec!["x".to_owned()]));
    assert_eq!(both.take(), ["rebalance x"]);
    sessions.notify_membership_changed(&g1, None);
    assert_eq!(both.take(), ["rebalance x", "rebalance y"]);
    assert_eq!(elsewhere.take(), [""; 0]);
}

#[test]
fn an_eviction_goes_to_the_newest_lite_channel_of_its_client() {
    let sessions = Arc::new(Sessions::default());
    let (_other, other) = open(&sessions, "b", 9, &[Role::LiteConsumer]);
    let (_old, old) = open(&sessions, "a", 9, &[Role::LiteConsumer]);
    let (_new, new) = open(&sessions, "a", 9, &[Role::LiteConsumer]);
    let (_plain, plain) = open(&sessions, "a", 9, &[]);
    assert_eq!(sessions.lite_consumers(), ["a", "b"]);
    sessions.push_eviction(&TakenLite { client_id: "a".to_owned(), lite_topic: "room".to_owned() });
    assert_eq!(new.take(), ["evicted room"]);
    assert_eq!([other, old, plain].map(|inbox| inbox.take().len()), [0; 3]);
}

#[tokio::test(start_paused = true)]
async fn a_full_list_does_not_cancel_a_recent_lite_addition() {
    let sessions = Sessions::default();
    let of = |name| sessions.lite_additions(&client("a"), &readers(), &topic(name));
    let full_list = |mut known: Vec<String>| {
        of("t").try_lock().expect("unlocked").complete(LiteAction::Replace, &mut known);
        known
    };
    of("t").lock().await.done(LiteAction::Add, vec!["a".to_owned(), "b".to_owned()]);
    assert_eq!(full_list(vec!["b".to_owned()]), ["b", "a"]);
    of("t").lock().await.done(LiteAction::Remove, vec!["b".to_owned()]);
    assert_eq!(full_list(vec![]), ["a"]);
    advance(lite::ADDITION_WINDOW).await;
    assert_eq!(full_list(vec![]), [""; 0], "by now the client knows of its addition");
    let expired = Arc::downgrade(&of("t"));
    of("other");
    assert!(expired.upgrade().is_none(), "a subscription without recent additions is removed");
}

/// Closes a connection of client `a`. Returns the silence in each report.
async fn disconnect(sessions: &Sessions, port: u16) -> Vec<u64> {
    let reports = sessions.disconnect("a", address(port)).await;
    let reports = reports.inspect(|lost| assert_eq!(lost.consumer_group, readers()));
    reports.map(|lost| lost.silent.as_secs()).collect()
}

#[tokio::test(start_paused = true)]
async fn a_consumer_is_lost_after_its_last_connection_and_sooner_if_it_was_polling() {
    let sessions = Sessions::default();
    let connect = |port| sessions.connect(&client("a"), address(port), &readers());
    assert_eq!([connect(1), connect(1), connect(2)], [true, false, true]);
    assert!(disconnect(&sessions, 1).await.is_empty());
    sessions.open_poll("a").complete();
    assert_eq!(disconnect(&sessions, 2).await, [15], "a completed poll was not cut off");

    assert!(connect(3));
    drop(sessions.open_poll("a"));
    assert_eq!(disconnect(&sessions, 3).await, [5]);
    assert!(is_empty(&sessions));

    assert!(connect(4));
    drop(sessions.open_poll("a"));
    let (first, second) = tokio::join!(disconnect(&sessions, 4), async {
        tokio::time::sleep(Duration::from_secs(4)).await;
        assert!(connect(5));
        disconnect(&sessions, 5).await
    });
    assert_eq!((first, second), (vec![], vec![15]), "the grace period restarts at the second disconnect");
}

#[test]
fn a_session_records_a_bounded_number_of_consumer_groups() {
    let sessions = Sessions::default();
    for number in 0..=consumers::GROUPS_MAX {
        let group = ConsumerGroupName::parse(&format!("g{number}")).expect("a group name");
        sessions.connect(&client("a"), address(1), &group);
    }
    assert_eq!(sessions.list("", 1)[0].lease_groups.len(), consumers::GROUPS_MAX);
}

#[tokio::test(start_paused = true)]
async fn termination_ends_the_polls_of_that_client_and_keeps_its_attached_state() {
    let sessions = Sessions::default();
    for id in ["a", "b"] {
        sessions.connect(&client(id), address(1), &readers());
    }
    sessions.attach(&client("a"), |state: &mut u8| *state = 7);
    let (poll, other) = (sessions.open_poll("a"), sessions.open_poll("b"));
    sessions.terminate("a");
    assert!(tokio::time::timeout(EXPIRY, poll.terminated()).await.is_ok());
    assert!(tokio::time::timeout(EXPIRY, other.terminated()).await.is_err());
    assert!(disconnect(&sessions, 1).await.is_empty(), "a terminated client is not reported as lost");
    assert_eq!(sessions.attached("a"), Some(7u8), "the responses to its last requests depend on it");
}

#[tokio::test(start_paused = true)]
async fn only_closed_sessions_without_heartbeats_expire() {
    let sessions = Arc::new(Sessions::default());
    let _channel = open(&sessions, "connected", 9, &[]);
    for id in ["beating", "connected", "silent"] {
        sessions.attach(&client(id), |state: &mut u8| *state = 7);
    }
    sessions.touch(&client("unknown"));
    assert_eq!(sessions.table.lock().sessions.len(), 3, "a heartbeat alone opens no session");
    for _ in 0..2 {
        advance(EXPIRY / 2).await;
        sessions.attach(&client("beating"), |state: &mut u16| *state += 1);
    }
    let attached = ["beating", "connected", "silent"].map(|id| sessions.attached::<u8>(id));
    assert_eq!(attached, [Some(7), Some(7), None]);
    assert_eq!(sessions.attached("beating"), Some(2u16));
}

#[tokio::test(start_paused = true)]
async fn a_full_registry_still_opens_channels_and_recovers_by_expiry() {
    let sessions = Arc::new(Sessions::default());
    let attach = |id: &str| sessions.attach(&client(id), |state: &mut u8| *state = 7).is_some();
    assert!((0..SESSIONS_MAX).all(|number| attach(&number.to_string())));
    assert!(!attach("late") && attach("0"));
    assert!(!sessions.connect(&client("late"), address(1), &readers()));

    let (channel, _) = open(&sessions, "producer", 9, &[Role::Producer(topic("orders"))]);
    assert!(attach("producer") && sessions.push_check(&check("orders")).is_some());
    drop(channel);
    assert_eq!(sessions.table.lock().sessions.len(), SESSIONS_MAX);
    advance(EXPIRY).await;
    assert!(attach("late"));
}

#[tokio::test(start_paused = true)]
async fn the_list_has_the_connected_clients_of_every_protocol_in_pages() {
    let sessions = Arc::new(Sessions::default());
    let roles = [Role::Producer(topic("orders"))];
    let _channel = open(&sessions, "a", 9, &roles);
    let context = CallContext {
        protocol: "other",
        language: ClientLanguage::Go,
        version: "1.2".to_owned(),
        asker: Some(Asker::new("alice".into(), 1)),
        ..client("a")
    };
    sessions.connect(&context, address(2), &readers());
    sessions.touch(&context);
    sessions.attach(&client("b, not connected"), |state: &mut u8| *state = 7);
    sessions.connect(&client("c"), address(3), &readers());
    advance(Duration::from_secs(3)).await;

    let identity = Identity {
        protocol: "other",
        address: Some(address(1)),
        principal: Some("alice".into()),
        sdk: ClientLanguage::Go,
        version: "1.2".to_owned(),
    };
    let first = SessionInfo {
        client_id: "a".into(),
        identity,
        idle: Duration::from_secs(3),
        connections: [address(1), address(2)].into(),
        roles: roles.into(),
        lease_groups: [readers()].into(),
    };
    assert_eq!(sessions.list("", 1), [first]);
    assert_eq!(Vec::from_iter(sessions.list("a", 9).iter().map(|row| &*row.client_id)), ["c"]);
}
