//! What a session or a share is owed is fixed when the message is stored.

use ledgermq_broker::BrokerConfig;
use ledgermq_broker::config::GroupEntry;
use ledgermq_mqtt::{Ack, Packet, Qos, Reason};
use serde_json::{Value, json};

use super::client::{Mqtt, message, narrow, persistent, transient};
use super::{metric, start, start_with};
use crate::kafka::{admin, open_ports};
use crate::support::{Node, eventually};

fn two_groups(config: &mut BrokerConfig) {
    open_ports(config);
    config.groups.push(GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() });
}

fn frequent_retention(config: &mut BrokerConfig) {
    open_ports(config);
    config.topics.retention_check_ms = 100;
}

/// Lets retention remove the present messages of the default topic.
fn expire_all(node: &Node) {
    let (hosted, path) = (node.hosted(), "/v1/topics/mqtt/retention");
    let topic = hosted.state().topic("mqtt").expect("the default topic").id;
    admin(node, "PUT", path, &json!({ "retention_ms": 1_000 }));
    eventually("the expiry", || hosted.state().queue_ranges(topic)?[0].is_empty().then_some(()));
    admin(node, "PUT", path, &json!({ "retention_ms": 3_600_000 }));
}

fn subscribe_and_leave(node: &Node, client_id: &str, filter: &str) {
    let mut device = Mqtt::connect(node, &persistent(client_id));
    device.subscribe(filter, Qos::AtLeastOnce);
    device.leave();
}

#[test]
fn sessions_and_shares_keep_their_backlogs_in_all_broker_groups_through_a_bind_and_an_unbind() {
    let cluster = start_with(1, two_groups);
    let node = &cluster.nodes[0];
    let subscribe = |name: &str| {
        subscribe_and_leave(node, &format!("plain {name}"), "plant/#");
        subscribe_and_leave(node, &format!("shared {name}"), &format!("$share/{name}/plant/#"));
    };
    let send = |number: u32| admin(node, "POST", "/v1/topics/plant/messages", &json!(number));
    let mut sensor = Mqtt::connect(node, &transient("sensor"));
    admin(node, "PUT", "/v1/topics/plant?queues=1", &Value::Null);
    subscribe("first");
    sensor.publish("plant/a", ["10"]);
    send(98);
    admin(node, "PUT", "/v1/mqtt/bindings/plant", &Value::Null);
    subscribe("second");
    // Adding a broker group and saving the console's form also set what the consumer group has.
    let share = ledgermq_common::subjects::share_group("$share/second/plant/#").expect("a share");
    let attempts = node.hosted().state().consumer_group(&share).expect("its group").settings.attempts_max;
    admin(node, "PUT", &format!("/v1/groups/{share}"), &json!({ "max_attempts": attempts }));
    (11..30).for_each(|number| drop(send(number)));
    admin(node, "DELETE", "/v1/mqtt/bindings/plant", &Value::Null);
    eventually("the ends", || {
        node.hosted().state().bindings().closed.iter().all(|of| of.end < 100).then_some(())
    });
    subscribe("third");
    send(99);
    sensor.publish("plant/a", ["30"]);
    let mut devices = Vec::new();
    for (name, from) in [("first", 10), ("second", 11), ("third", 30)] {
        for client_id in ["plain", "shared"].map(|kind| format!("{kind} {name}")) {
            let mut device = Mqtt::connect(node, &persistent(&client_id));
            let mut received = Vec::from_iter((from..=30).map(|_| device.receive()));
            received.sort();
            assert_eq!(
                received,
                Vec::from_iter((from..=30).map(|number| number.to_string())),
                "loss for {client_id}"
            );
            devices.push(device);
        }
    }
    sensor.publish("plant/a", ["last"]);
    devices.iter_mut().for_each(|device| assert_eq!(device.receive(), "last"));
}

#[test]
fn retention_waits_for_a_session_and_a_gap_is_reported_once() {
    let cluster = start_with(1, |config| {
        open_ports(config);
        (config.topics.retention_s, config.topics.retention_check_ms) = (60, 100);
    });
    let (node, hosted) = (&cluster.nodes[0], cluster.nodes[0].hosted());
    let mut service = Mqtt::connect(node, &transient("service"));
    let mut device = Mqtt::connect(node, &narrow("device"));
    device.subscribe("commands", Qos::AtLeastOnce);
    let exactly_once = |device: &mut Mqtt, name: &str| {
        device.send(Packet::Publish(message(name, name.to_owned(), Qos::ExactlyOnce, 7)));
        assert_eq!(device.next(), Some(Packet::PubRec(Ack::new(7))));
    };
    exactly_once(&mut device, "unreleased");
    let state = hosted.state();
    let topic = state.topic("mqtt").expect("the default topic").id;
    eventually("the session's expiry", || {
        (state.topic_retention(topic, 60_000).retention_ms == 3_960_000).then_some(())
    });

    // More than the ring holds.
    (0..42).for_each(|_| service.publish("commands", [vec![0; 900_000]]));
    let first = device.delivery();
    expire_all(node);
    service.publish("commands", ["kept"]);
    device.send(Packet::PubAck(Ack::new(first.packet_id)));
    assert_eq!(device.closed_with(), Reason::IMPLEMENTATION_SPECIFIC_ERROR);

    let (mut device, ack) = Mqtt::accepted(node, &persistent("device"));
    assert!(!ack.session_present, "a silent loss");
    assert_eq!(device.receive(), "kept");
    service.subscribe("reused", Qos::AtMostOnce);
    exactly_once(&mut device, "reused");
    assert_eq!(service.receive(), "reused");
    device.leave();
    assert!(Mqtt::accepted(node, &persistent("device")).1.session_present);
    assert_eq!(metric(node, "ledgermq_mqtt_session_gaps_total", ""), 1);
}

#[test]
fn a_gap_is_reported_until_the_client_is_heard_even_if_it_is_sent_a_message_of_qos_2() {
    let cluster = start_with(1, frequent_retention);
    let node = &cluster.nodes[0];
    let mut device = Mqtt::connect(node, &persistent("device"));
    device.subscribe("commands", Qos::ExactlyOnce);
    device.leave();
    let mut service = Mqtt::connect(node, &transient("service"));
    service.publish("commands", ["expired"]);
    expire_all(node);
    service.send(Packet::Publish(message("commands", "kept", Qos::ExactlyOnce, 1)));
    assert_eq!(service.next(), Some(Packet::PubRec(Ack::new(1))));
    for _ in 0..2 {
        let (mut device, ack) = Mqtt::accepted(node, &persistent("device"));
        assert!(!ack.session_present, "a silent loss");
        assert_eq!(device.delivery().payload, "kept");
    }
}

#[test]
fn a_delivery_that_expires_between_the_connack_and_its_repetition_is_a_gap() {
    let cluster = start_with(1, frequent_retention);
    let node = &cluster.nodes[0];
    let mut service = Mqtt::connect(node, &transient("service"));
    let mut device = Mqtt::connect(node, &persistent("device"));
    device.subscribe("commands", Qos::AtLeastOnce);
    service.publish("commands", ["repeated", "expired"]);
    assert_eq!([device.delivery().payload, device.delivery().payload], ["repeated", "expired"]);
    device.leave();

    let mut device = Mqtt::connect(node, &narrow("device"));
    let first = device.delivery();
    expire_all(node);
    service.publish("commands", ["kept"]);
    device.send(Packet::PubAck(Ack::new(first.packet_id)));
    assert_eq!(device.closed_with(), Reason::IMPLEMENTATION_SPECIFIC_ERROR);

    let (mut device, ack) = Mqtt::accepted(node, &persistent("device"));
    assert!(!ack.session_present, "a silent loss");
    assert_eq!(device.receive(), "kept");
    device.leave();
    assert!(Mqtt::accepted(node, &persistent("device")).1.session_present);
    assert_eq!(metric(node, "ledgermq_mqtt_session_gaps_total", ""), 1);
}

#[test]
fn new_options_apply_only_to_later_messages_also_after_a_reconnect() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    subscribe_and_leave(node, "device", "commands");
    let mut service = Mqtt::connect(node, &transient("service"));
    service.publish("commands", ["1", "2", "3"]);
    let mut device = Mqtt::connect(node, &narrow("device"));
    device.delivery();
    device.subscribe("commands", Qos::AtMostOnce);
    device.leave();
    service.publish("commands", ["while offline at QoS 0"]);
    let mut device = Mqtt::connect(node, &persistent("device"));
    service.publish("commands", ["4"]);
    for (payload, qos) in [("1", 1), ("2", 1), ("3", 1), ("4", 0)] {
        let delivery = device.delivery();
        assert_eq!((delivery.payload, delivery.qos.number()), (payload.into(), qos), "loss");
    }
}

#[test]
fn retained_messages_continue_after_a_reconnect_and_no_value_goes_backwards() {
    let cluster = start(1);
    let node = &cluster.nodes[0];
    let mut service = Mqtt::connect(node, &transient("service"));
    for (name, value) in [("set/a", "a1"), ("set/b", "b1"), ("set/c", "c1"), ("other", "d1")] {
        service.retain(name, value);
    }
    let mut device = Mqtt::connect(node, &narrow("device"));
    device.subscribe("set/#", Qos::AtLeastOnce);
    assert_eq!([device.receive(), device.delivery().payload], ["a1", "b1"]);
    device.subscribe("other", Qos::AtLeastOnce);
    device.leave();
    ["b2", "b3"].into_iter().for_each(|value| service.retain("set/b", value));
    let mut device = Mqtt::connect(node, &narrow("device"));
    assert_eq!([(); 4].map(|()| device.receive()), ["c1", "d1", "b2", "b3"], "loss or order");
    device.leave();

    ["d2", "d3", "d4"].into_iter().for_each(|value| service.retain("other", value));
    let mut device = Mqtt::connect(node, &narrow("device"));
    let first = device.delivery();
    device.subscribe("other", Qos::AtLeastOnce);
    device.send(Packet::PubAck(Ack::new(first.packet_id)));
    assert_eq!(
        [first.payload, device.receive(), device.receive(), device.receive()],
        ["d2", "d3", "d4", "d4"],
        "order"
    );
}

#[test]
fn an_unbind_keeps_the_backlog_of_a_topic_that_was_just_created_again() {
    let cluster = start_with(1, two_groups);
    let node = &cluster.nodes[0];
    subscribe_and_leave(node, "device", "plant/#");
    admin(node, "PUT", "/v1/topics/plant?queues=1", &Value::Null);
    admin(node, "PUT", "/v1/mqtt/bindings/plant", &Value::Null);
    admin(node, "DELETE", "/v1/topics/plant", &Value::Null);
    admin(node, "PUT", "/v1/topics/plant?queues=1", &Value::Null);
    admin(node, "POST", "/v1/topics/plant/messages", &json!(7));
    admin(node, "DELETE", "/v1/mqtt/bindings/plant", &Value::Null);
    assert_eq!(Mqtt::connect(node, &persistent("device")).receive(), "7", "loss");
}

#[test]
fn a_retained_value_is_replaced_whichever_broker_group_its_message_id_selects() {
    let cluster = start_with(1, two_groups);
    let node = &cluster.nodes[0];
    admin(node, "PUT", "/v1/topics/plant?queues=1", &Value::Null);
    admin(node, "PUT", "/v1/mqtt/bindings/plant", &Value::Null);
    for value in 0..16 {
        admin(
            node,
            "POST",
            "/v1/topics/plant/messages?property.mqtt_topic=plant/a&property.mqtt_retain=true",
            &json!(value),
        );
        let retained = node.hosted().state().retained("plant/a", "", 1).0;
        assert_eq!(retained.first().map(|of| of.message.payload.clone()), Some(value.to_string().into()));
    }
}

#[test]
fn the_removal_of_a_broker_group_would_wait_for_offline_sessions_shares_and_timers() {
    let cluster = start_with(1, two_groups);
    let node = &cluster.nodes[0];
    admin(node, "PUT", "/v1/topics/plant?queues=1", &Value::Null);
    admin(node, "PUT", "/v1/topics/later?message_type=DELAY", &Value::Null);
    admin(node, "PUT", "/v1/mqtt/bindings/plant", &Value::Null);
    subscribe_and_leave(node, "plain", "plant/#");
    subscribe_and_leave(node, "shared", "$share/workers/plant/#");
    let waits_for = |what: &str| {
        admin(node, "GET", "/v1/cluster/groups/h/removal", &Value::Null).to_string().contains(what)
    };
    let reasons = ["MQTT session", "mqtt-workers-", "delayed messages"];
    assert_eq!(reasons.map(waits_for), [false; 3]);
    eventually("messages in the other broker group", || {
        admin(node, "POST", "/v1/topics/plant/messages", &json!(1));
        admin(node, "POST", "/v1/topics/later/messages?delay=1h", &json!(1));
        reasons.into_iter().all(waits_for).then_some(())
    });
}
