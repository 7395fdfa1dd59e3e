use bytes::Bytes;
use ledgermq_mqtt::{
    Ack, Connect, Filter, Notice, Packet, Property, Publish, Qos, Reason, Subscribe, Version,
};

use super::client::{Mqtt, message, narrow, persistent, transient};
use super::{metric, start};
use crate::support::eventually;

#[test]
fn packets_that_are_sent_at_once_and_followed_by_a_close_take_effect_in_order() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let mut subscriber = Mqtt::connect(node, &transient("subscriber"));
    let filters = vec![Filter::new("a", Qos::AtMostOnce)];
    let at_most_once = |payload: String| Packet::Publish(message("a", payload, Qos::AtMostOnce, 0));
    let subscribe = Packet::Subscribe(Subscribe { packet_id: 1, filters, properties: Vec::new() });
    subscriber.send_all([at_most_once("early".to_owned()), subscribe, at_most_once("own".to_owned())]);
    assert!(matches!(subscriber.next(), Some(Packet::SubAck(_))));
    assert_eq!(subscriber.receive(), "own");

    let mut publisher = Mqtt::connect(node, &transient("publisher"));
    let messages = (0..3_000).map(|number| at_most_once(number.to_string()));
    publisher.send_all(messages.chain([Packet::Disconnect(Notice::default())]));
    drop(publisher);
    (0..3_000).for_each(|number| assert_eq!(subscriber.receive(), number.to_string()));
}

#[test]
fn a_publisher_that_exceeds_the_receive_maximum_stays_connected_and_loses_nothing() {
    const MESSAGES: u16 = 1_025;
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let mut subscriber = Mqtt::connect(node, &transient("subscriber"));
    subscriber.subscribe("a", Qos::AtLeastOnce);
    let (mut publisher, connack) = Mqtt::accepted(node, &transient("publisher"));
    assert!(connack.properties.contains(&Property::ReceiveMaximum(MESSAGES - 1)));
    publisher.send_all(
        (1..=MESSAGES).map(|id| Packet::Publish(message("a", id.to_string(), Qos::ExactlyOnce, id))),
    );
    (1..=MESSAGES).for_each(|id| assert_eq!(publisher.next(), Some(Packet::PubRec(Ack::new(id)))));
    publisher.send_all((1..=MESSAGES).map(|id| Packet::PubRel(Ack::new(id))));
    (1..=MESSAGES).for_each(|id| assert_eq!(publisher.next(), Some(Packet::PubComp(Ack::new(id)))));
    (1..=MESSAGES).for_each(|id| assert_eq!(subscriber.receive(), id.to_string()));
}

#[test]
fn a_subscriber_that_does_not_read_delays_nobody_and_loses_nothing() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let [mut slow, mut fast, mut publisher] =
        ["slow", "fast", "publisher"].map(|id| Mqtt::connect(node, &transient(id)));
    // The first message stays unacknowledged, which fills this window.
    let narrow = Connect { properties: vec![Property::ReceiveMaximum(1)], ..transient("narrow") };
    let mut narrow = Mqtt::connect(node, &narrow);
    narrow.subscribe("large", Qos::AtLeastOnce);
    fast.subscribe("large", Qos::AtLeastOnce);
    slow.subscribe("large", Qos::AtMostOnce);
    let payload = |number: u8| Bytes::from(vec![number; 900_000]);
    // The slow subscriber's socket is full after a few messages.
    for number in 0..12 {
        publisher.publish("large", [payload(number)]);
        assert!(fast.receive() == payload(number));
    }
    (0..12).for_each(|number| assert!(slow.receive() == payload(number)));
    drop(slow);
    // Now more than the ring holds.
    for number in 12..45 {
        publisher.publish("large", [payload(number)]);
        assert!(fast.receive() == payload(number));
    }
    let first = narrow.delivery();
    narrow.send(Packet::PingReq);
    assert_eq!(narrow.next(), Some(Packet::PingResp), "a second message exceeds the Receive Maximum");
    narrow.send(Packet::PubAck(Ack::new(first.packet_id)));
    (1..45).for_each(|number| assert!(narrow.receive() == payload(number)));
    assert!(metric(node, "ledgermq_mqtt_catch_up_reads_total", "") > 0);
}

#[test]
fn a_stopping_node_hands_its_sessions_over_with_their_packet_ids() {
    let mut cluster = start(3);
    let mut device = Mqtt::connect(&cluster.nodes[0], &persistent("device"));
    device.subscribe("commands/+", Qos::ExactlyOnce);
    let mut publisher = Mqtt::connect(&cluster.nodes[1], &transient("publisher"));
    publisher.publish("commands/a", ["acknowledged", "unacknowledged"]);
    publisher.send(Packet::Publish(message("commands/b", "received", Qos::ExactlyOnce, 9)));
    assert_eq!(publisher.next(), Some(Packet::PubRec(Ack::new(9))));
    assert_eq!(device.receive(), "acknowledged");
    let (unacknowledged, received) = (device.delivery(), device.delivery());
    device.send(Packet::PubRec(Ack::new(received.packet_id)));
    assert_eq!(device.next(), Some(Packet::PubRel(Ack::new(received.packet_id))));

    std::thread::scope(|scope| {
        scope.spawn(move || assert_eq!(device.closed_with(), Reason::SERVER_SHUTTING_DOWN));
        cluster.nodes[0].shut_down();
    });
    publisher.publish("commands/a", ["missed"]);
    let mut device = Mqtt::connect(&cluster.nodes[2], &persistent("device"));
    let again = device.delivery();
    assert_eq!(
        (again.dup, again.packet_id, again.payload),
        (true, unacknowledged.packet_id, unacknowledged.payload)
    );
    assert_eq!(device.next(), Some(Packet::PubRel(Ack::new(received.packet_id))));
    assert_eq!(device.receive(), "missed");
}

#[test]
fn a_drained_node_keeps_its_connections_and_sends_new_ones_elsewhere() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let mut connected = Mqtt::connect(node, &transient("connected"));
    node.at_edge(async |edge| edge.router().drain().begin());
    assert_eq!(Mqtt::try_connect(node, &transient("late")).1.reason, Reason::USE_ANOTHER_SERVER);
    connected.publish("a", ["m"]);
}

#[test]
fn deliveries_to_many_persistent_sessions_are_no_log_entries() {
    const SUBSCRIBERS: u64 = 100;
    const MESSAGES: u64 = 20;
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let mut publisher = Mqtt::connect(node, &transient("publisher"));
    let mut subscribers =
        Vec::from_iter((0..SUBSCRIBERS).map(|id| Mqtt::connect(node, &persistent(&id.to_string()))));
    subscribers.iter_mut().for_each(|subscriber| subscriber.subscribe("news", Qos::AtLeastOnce));
    let (before, began) = (metric(node, "ledgermq_raft_last_index", ""), std::time::Instant::now());
    for number in 0..MESSAGES {
        publisher.publish("news", [number.to_string()]);
        subscribers.iter_mut().for_each(|subscriber| assert_eq!(subscriber.receive(), number.to_string()));
    }
    let entries = metric(node, "ledgermq_raft_last_index", "") - before;
    // Progress is stored five times a second, so a slow machine has more of those entries.
    let allowed = 2 * MESSAGES + 10 * began.elapsed().as_secs() + 10;
    assert!((MESSAGES..=allowed).contains(&entries), "{entries} entries");
}

#[test]
fn a_share_gives_the_unacknowledged_message_of_a_lost_member_to_another() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let [mut publisher, mut first, mut second] =
        ["publisher", "first", "second"].map(|id| Mqtt::connect(node, &persistent(id)));
    publisher.publish("jobs/0", ["before the share"]);
    first.subscribe("$share/workers/jobs/+", Qos::AtLeastOnce);
    publisher.publish("other/1", ["of another name"]);
    publisher.publish("jobs/1", ["job"]);
    assert_eq!(first.delivery().payload, "job");
    second.subscribe("$share/workers/jobs/+", Qos::AtLeastOnce);
    drop(first);
    assert_eq!(second.receive(), "job");
}

#[test]
fn the_simultaneous_messages_of_many_devices_arrive_whole() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let mut subscriber = Mqtt::connect(node, &transient("subscriber"));
    subscriber.subscribe("sizes/+", Qos::AtMostOnce);
    let mut devices = Vec::from_iter((0..32).map(|id| Mqtt::connect(node, &transient(&id.to_string()))));
    // Together they are larger than one shared entry.
    let payload = |id: u8| Bytes::from(vec![id; 100 * usize::from(id)]);
    for (device, id) in devices.iter_mut().zip(0..) {
        device.send(Packet::Publish(message(&format!("sizes/{id}"), payload(id), Qos::AtLeastOnce, 1)));
    }
    devices.iter_mut().for_each(|device| assert_eq!(device.next(), Some(Packet::PubAck(Ack::new(1)))));
    let mut received = Vec::from_iter(devices.iter().map(|_| subscriber.receive()));
    received.sort();
    assert!(received.into_iter().eq((0..32).map(payload)));
}

#[test]
fn a_share_deals_a_burst_among_its_members_and_a_full_one_holds_nothing_back() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let [mut publisher, mut first, mut second] =
        ["publisher", "first", "second"].map(|id| Mqtt::connect(node, &transient(id)));
    first.subscribe("$share/workers/burst", Qos::AtLeastOnce);
    second.subscribe("$share/workers/burst", Qos::AtLeastOnce);
    let mut busy = Mqtt::connect(node, &narrow("busy"));
    busy.subscribe("$share/workers/long", Qos::AtLeastOnce);
    busy.subscribe("$share/workers/short", Qos::AtLeastOnce);
    eventually("the polls", || (node.long_polls() >= 4).then_some(()));
    publisher.publish("burst", ["job"; 16]);
    assert_eq!([first.delivery().payload, second.delivery().payload], ["job"; 2]);

    publisher.publish("long", ["long"]);
    busy.delivery();
    let mut idle = Mqtt::connect(node, &narrow("idle"));
    idle.subscribe("$share/workers/short", Qos::AtLeastOnce);
    publisher.publish("short", ["short"; 3]);
    assert_eq!([(); 3].map(|()| idle.receive()), ["short"; 3]);
}

#[test]
fn a_session_has_a_thousand_subscriptions() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let [mut hub, mut publisher] = ["hub", "publisher"].map(|id| Mqtt::connect(node, &persistent(id)));
    let names = (1..1_000).map(|number| format!("state/{number}")).chain(["+/all".to_owned()]);
    let filters = names.map(|name| Filter::new(&name, Qos::AtLeastOnce)).collect();
    hub.send(Packet::Subscribe(Subscribe { packet_id: 1, filters, properties: Vec::new() }));
    assert!(matches!(hub.next(), Some(Packet::SubAck(ack)) if ack.reasons == [Reason(1); 1_000]));
    hub.leave();
    let names = ["state/0", "state/1", "state/all", "state/500", "state/999"];
    names.into_iter().for_each(|name| publisher.publish(name, [name]));
    let mut hub = Mqtt::connect(node, &persistent("hub"));
    names[1..].iter().for_each(|name| assert_eq!(hub.receive(), *name));
}

#[test]
fn a_bridge_gets_no_echo_and_keeps_the_retain_flag() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let mut bridge =
        Mqtt::connect(node, &Connect { version: Version::V3_1_1, is_bridge: true, ..transient("bridge") });
    bridge.subscribe("site/#", Qos::AtLeastOnce);
    bridge.publish("site/light", ["own"]);
    Mqtt::connect(node, &transient("centre")).retain("site/light", "off");
    let delivery = bridge.delivery();
    assert_eq!((delivery.payload, delivery.retain), ("off".into(), true));
}

#[test]
fn a_message_with_expiry_zero_reaches_only_connected_subscribers_with_its_control_characters_escaped() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let [mut publisher, mut online, mut offline] =
        ["publisher", "online", "offline"].map(|id| Mqtt::connect(node, &persistent(id)));
    online.subscribe("door", Qos::AtMostOnce);
    offline.subscribe("door", Qos::AtLeastOnce);
    offline.leave();
    let properties =
        |text: &str| vec![Property::MessageExpiry(0), Property::User("trace".to_owned(), text.to_owned())];
    // On a stalled machine the message does expire.
    let delivery = eventually("a message with expiry 0", || {
        publisher.send(Packet::Publish(Publish {
            properties: properties("a\nb"),
            ..message("door", "now", Qos::AtLeastOnce, 1)
        }));
        publisher.next();
        publisher.publish("door", ["lasting"]);
        Some(online.delivery()).filter(|delivery| delivery.payload == "now")
    });
    assert_eq!(delivery.properties, properties(r"a\nb"));
    assert_eq!(Mqtt::connect(node, &persistent("offline")).receive(), "lasting");
}

/// The broker sees the progress of a slow reader only if little waits in the socket.
#[test]
#[cfg(target_os = "linux")]
fn the_socket_of_a_slow_reader_holds_little() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let [mut slow, mut publisher] = ["slow", "publisher"].map(|id| Mqtt::connect(node, &transient(id)));
    slow.subscribe("feed", Qos::AtMostOnce);
    (0..40).for_each(|_| publisher.publish("feed", [vec![0; 100_000]]));
    slow.await_packet();
    let sent = metric(node, "ledgermq_mqtt_messages_out_total", "");
    assert!(sent < 15, "{sent} messages");
}
