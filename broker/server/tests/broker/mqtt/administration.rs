//! Sessions and retained messages for administrators; users, ACLs and quotas for devices.

use base64::Engine as _;
use ledgermq_broker::config::AccessMode;
use ledgermq_mqtt::{Ack, Connect, Filter, Packet, Publish, Qos, Reason, Subscribe, Version, Will};
use ledgermq_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use serde_json::{Value, json};

use super::client::{Mqtt, message, narrow, persistent, transient};
use super::{metric, start_with};
use crate::kafka::{ADMINISTRATOR, admin, open_ports};
use crate::support::{Cluster, PATIENCE, eventually};

const FLEET: (&str, &str) = ("fleet", "fleet-secret");

fn as_user(connect: Connect, (user, password): (&str, &'static str)) -> Connect {
    Connect { user: Some(user.to_owned()), password: Some(password.into()), ..connect }
}

/// The reason code of the PUBACK or PUBREC.
fn publish(client: &mut Mqtt, publish: Publish) -> Reason {
    client.send(Packet::Publish(publish));
    match client.next() {
        Some(Packet::PubAck(ack) | Packet::PubRec(ack)) => ack.reason,
        other => panic!("{other:?} instead of an acknowledgement"),
    }
}

fn texts<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    list.as_array().into_iter().flatten().filter_map(|item| item[field].as_str()).collect()
}

#[test]
fn an_administrator_lists_and_deletes_sessions_and_retained_messages() {
    let cluster = start_with(1, open_ports);
    let node = &cluster.nodes[0];
    let will =
        Will { topic: "state/lamp".to_owned(), payload: "gone".into(), retain: true, ..Will::default() };
    let mut lamp = Mqtt::connect(node, &Connect { will: Some(will), ..persistent("lamp") });
    lamp.subscribe("commands/lamp", Qos::AtLeastOnce);
    let retained = Publish { retain: true, ..message("state/door", "open", Qos::AtLeastOnce, 1) };
    assert_eq!(publish(&mut lamp, retained), Reason::SUCCESS);
    let mut watcher = Mqtt::connect(node, &transient("watcher"));
    watcher.subscribe("state/lamp", Qos::AtMostOnce);

    let call = |method, path: &str| admin(node, method, &format!("/v1/mqtt/{path}"), &Value::Null);
    assert_eq!(texts(&call("GET", "sessions")["sessions"], "client_id"), ["lamp", "watcher"]);
    assert_eq!(texts(&call("GET", "sessions/lamp")["subscriptions"], "filter"), ["commands/lamp"]);
    call("DELETE", "sessions/lamp");
    assert_eq!(lamp.closed_with(), Reason::ADMINISTRATIVE_ACTION);
    assert_eq!(watcher.receive(), "gone");
    assert!(!Mqtt::accepted(node, &persistent("lamp")).1.session_present);
    assert_eq!(texts(&call("GET", "retained")["messages"], "subject"), ["state/door", "state/lamp"]);
    call("DELETE", "retained?subject=state/door");
    assert_eq!(texts(&call("GET", "retained")["messages"], "subject"), ["state/lamp"]);
}

fn start_with_fleet(mode: AccessMode) -> Cluster {
    let cluster = start_with(1, |config| {
        open_ports(config);
        let file = |extension: &str, text: &str| {
            let path = config.storage.data_dir.with_extension(extension);
            std::fs::write(&path, text).expect("a file beside the data");
            path.display().to_string()
        };
        let key_file = file("key", "a key of more than thirty-two characters");
        let first = file("first", &format!("{}:{}", ADMINISTRATOR.0, ADMINISTRATOR.1));
        (config.access.key_file, config.access.first_administrator_file) = (key_file, first);
        config.access.mode = mode;
    });
    let node = &cluster.nodes[0];
    admin(node, "PUT", "/v1/users/fleet", &json!({ "password": FLEET.1 }));
    let entries = json!([
        { "resource": "Mqtt:plant/${client}/#", "actions": ["Pub", "Sub"], "decision": "Allow" },
        { "resource": "Mqtt:plant/+/secret", "actions": ["Sub"], "decision": "Deny" },
    ]);
    admin(node, "PATCH", "/v1/users/fleet/acl", &json!({ "entries": entries }));
    cluster
}

#[test]
fn a_connection_ends_with_its_credential_and_its_session_keeps_its_position() {
    let cluster = start_with_fleet(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let mut service = Mqtt::connect(node, &as_user(transient("service"), ADMINISTRATOR));
    service.subscribe("plant/7/state", Qos::AtMostOnce);
    let mut device = Mqtt::connect(node, &as_user(narrow("7"), FLEET));
    device.subscribe("plant/7/command", Qos::AtLeastOnce);
    service.publish("plant/7/command", ["1", "2", "3", "4"]);
    let first = device.delivery();
    admin(node, "PATCH", "/v1/users/fleet", &json!({ "user_status": "disable" }));
    device.send(Packet::PubAck(Ack::new(first.packet_id)));
    assert_eq!(device.closed_with(), Reason::NOT_AUTHORIZED);
    admin(node, "PATCH", "/v1/users/fleet", &json!({ "user_status": "enable" }));

    let will = Will { topic: "plant/7/state".to_owned(), payload: "gone".into(), ..Will::default() };
    let mut device = Mqtt::connect(node, &as_user(Connect { will: Some(will), ..narrow("7") }, FLEET));
    let rest = std::iter::repeat_with(|| device.receive()).skip_while(|payload| payload == "1");
    assert_eq!(Vec::from_iter(rest.take(3)), ["2", "3", "4"], "loss");
    let mut telemetry = node.at_edge(async |_| {
        let channel = tonic::transport::Endpoint::from_shared(format!("http://{}", node.client_addr()))
            .expect("an address")
            .connect_lazy();
        let mut request = tonic::Request::new(futures_util::stream::pending());
        let basic =
            format!("Basic {}", base64::engine::general_purpose::STANDARD.encode("fleet:fleet-secret"));
        for (name, value) in [("authorization", basic.as_str()), ("x-mq-client-id", "service")] {
            request.metadata_mut().insert(name, value.parse().expect("a header"));
        }
        MessagingServiceClient::new(channel).telemetry(request).await.expect("a stream").into_inner()
    });
    admin(node, "PATCH", "/v1/users/fleet", &json!({ "password": "another-secret" }));
    let next = node.at_edge(async |_| tokio::time::timeout(PATIENCE, telemetry.message()).await);
    assert!(matches!(next, Ok(Ok(None))), "the gRPC stream did not end: {next:?}");
    assert_eq!(device.closed_with(), Reason::NOT_AUTHORIZED);
    assert_eq!(service.receive(), "gone");
}

#[test]
fn a_device_uses_only_the_names_that_the_rules_of_its_user_allow() {
    let cluster = start_with_fleet(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let mut device = eventually("the user and its rules", || {
        let (mut device, ack) = Mqtt::try_connect(node, &as_user(persistent("7"), FLEET));
        let own = message("plant/7/temp", "early", Qos::AtLeastOnce, 1);
        (ack.reason == Reason::SUCCESS && publish(&mut device, own) == Reason::SUCCESS).then_some(device)
    });
    let will = Will { topic: "plant/7/state".to_owned(), ..Will::default() };
    for (connect, reason) in [
        (transient("anonymous"), Reason::NOT_AUTHORIZED),
        (as_user(transient("8"), ("fleet", "wrong-secret")), Reason::BAD_USER_NAME_OR_PASSWORD),
        (as_user(Connect { will: Some(will), ..transient("8") }, FLEET), Reason::NOT_AUTHORIZED),
        (as_user(transient("7"), ADMINISTRATOR), Reason::NOT_AUTHORIZED),
    ] {
        assert_eq!(Mqtt::try_connect(node, &connect).1.reason, reason, "{}", connect.client_id);
    }

    let filters =
        ["plant/7/#", "plant/+/temp", "#"].map(|filter| Filter::new(filter, Qos::AtMostOnce)).into();
    device.send(Packet::Subscribe(Subscribe { packet_id: 1, filters, properties: Vec::new() }));
    let reasons = [Reason::SUCCESS, Reason::NOT_AUTHORIZED, Reason::NOT_AUTHORIZED];
    assert!(matches!(device.next(), Some(Packet::SubAck(ack)) if ack.reasons == reasons));
    let mut service = Mqtt::connect(node, &as_user(transient("service"), ADMINISTRATOR));
    service.subscribe("plant/8/#", Qos::AtMostOnce);
    service.publish("plant/7/secret", ["denied"]);
    service.publish("plant/7/command", ["allowed"]);
    assert_eq!(device.receive(), "allowed");

    let foreign = || message("plant/8/temp", "foreign", Qos::ExactlyOnce, 1);
    assert_eq!(publish(&mut device, foreign()), Reason::NOT_AUTHORIZED);
    let mut old =
        Mqtt::connect(node, &as_user(Connect { version: Version::V3_1_1, ..transient("9") }, FLEET));
    // MQTT 3.1.1 cannot reject it, so the next packet acknowledges the later message.
    old.send(Packet::Publish(foreign()));
    old.publish("plant/9/temp", ["later"]);
    assert_eq!(metric(node, "ledgermq_mqtt_messages_dropped_total", ""), 1);
    Mqtt::connect(node, &as_user(transient("8"), FLEET)).publish("plant/8/temp", ["own"]);
    assert_eq!(service.receive(), "own");

    admin(node, "DELETE", "/v1/users/fleet", &Value::Null);
    assert_eq!(device.closed_with(), Reason::NOT_AUTHORIZED);
}

#[test]
fn a_permissive_node_counts_a_device_without_a_user_for_as_long_as_it_is_connected() {
    let cluster = start_with_fleet(AccessMode::Permissive);
    let node = &cluster.nodes[0];
    let counted = || metric(node, "ledgermq_access_refused_total", "");
    for (connect, is_counted) in [(transient("7"), true), (as_user(transient("8"), FLEET), false)] {
        let mut device = Mqtt::connect(node, &connect);
        let before = counted();
        device.send(Packet::PingReq);
        assert_eq!(device.next(), Some(Packet::PingResp));
        assert_eq!(counted() > before, is_counted);
    }
}

#[test]
fn a_shared_subscription_works_beside_a_deny_of_other_names_in_its_topic() {
    let cluster = start_with_fleet(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let entry = json!({ "resource": "*", "actions": ["Sub"], "decision": "Allow" });
    admin(node, "PATCH", "/v1/users/fleet/acl", &json!({ "entries": [entry] }));
    let mut worker = Mqtt::connect(node, &as_user(transient("worker"), FLEET));
    worker.subscribe("$share/workers/jobs/#", Qos::AtLeastOnce);
    Mqtt::connect(node, &as_user(transient("service"), ADMINISTRATOR)).publish("jobs/7", ["job"]);
    assert_eq!(worker.receive(), "job");
}

#[test]
fn a_message_that_a_quota_rejects_is_not_stored_and_holds_no_packet_id() {
    let cluster = start_with(1, open_ports);
    let node = &cluster.nodes[0];
    let [mut device, mut subscriber] =
        ["device", "subscriber"].map(|id| Mqtt::connect(node, &persistent(id)));
    let rule = "/v1/quotas/produce/topic/mqtt";
    admin(node, "PUT", rule, &json!({ "bytes_per_second": 10, "mode": "reject" }));
    // The first message that the rule counts uses up the quota of several hours.
    let is_rejected = |device: &mut Mqtt| {
        publish(device, message("filler", vec![0; 100_000], Qos::AtLeastOnce, 1)) == Reason::QUOTA_EXCEEDED
    };
    eventually("the quota", || is_rejected(&mut device).then_some(()));
    subscriber.subscribe("readings", Qos::AtMostOnce);
    let mut old = Mqtt::connect(node, &Connect { version: Version::V3_1_1, ..transient("old") });
    for (method, path) in [("PUT", "/v1/topics/free?queues=1"), ("PUT", "/v1/mqtt/bindings/free")] {
        admin(node, method, path, &Value::Null);
    }
    // The second one has no quota, and must not overtake the first.
    old.send_all(
        [("readings", 1), ("free", 2)]
            .map(|(name, id)| Packet::Publish(message(name, "rejected", Qos::AtLeastOnce, id))),
    );
    assert_eq!(old.next(), None, "an acknowledgement would be a loss, because a retry can succeed");
    let mut reading =
        |payload: &'static str| publish(&mut device, message("readings", payload, Qos::ExactlyOnce, 2));
    assert_eq!(reading("rejected"), Reason::QUOTA_EXCEEDED);
    admin(node, "DELETE", rule, &Value::Null);
    eventually("the quota to end", || (reading("stored") == Reason::SUCCESS).then_some(()));
    assert_eq!(subscriber.receive(), "stored");
}
