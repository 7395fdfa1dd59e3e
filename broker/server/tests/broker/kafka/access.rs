//! SASL, and the permissions of Kafka clients.

use ledgermq_broker::config::AccessMode;
use ledgermq_kafka::*;
use ledgermq_records::{BatchBuilder, Codec};
use serde_json::{Value, json};

use super::client::{batch, fetch_request, handshake, plain, scram, token};
use super::{ADMINISTRATOR, Client, admin, metric, start, start_with};
use crate::support::{Cluster, eventually};

pub(super) const SHOP: (&str, &str) = ("shop", "shop-secret");

/// One node with the user [`SHOP`], who has no permissions yet.
pub(super) fn start_with_users(mode: AccessMode) -> Cluster {
    let cluster = start_with(1, |config| {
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
    admin(&cluster.nodes[0], "PUT", "/v1/users/shop", &json!({ "password": SHOP.1 }));
    eventually("the user", || scram(&cluster.nodes[0], "SCRAM-SHA-256", SHOP).ok());
    cluster
}

#[test]
fn only_a_client_that_proves_its_password_is_served() {
    let cluster = start_with_users(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let is_served = |mut client: Client| client.call(12, &MetadataRequest::default()).brokers.len() == 1;
    assert_eq!(plain(node, SHOP).map(is_served), Ok(true));
    assert_eq!(scram(node, "SCRAM-SHA-512", SHOP).map(is_served), Ok(true));
    let failed = Err(ErrorCode::SASL_AUTHENTICATION_FAILED);
    for wrong in [("shop", "wrong-secret"), ("nobody", "nobody")] {
        assert_eq!(plain(node, wrong).map(is_served), failed);
        assert_eq!(scram(node, "SCRAM-SHA-256", wrong).map(is_served), failed);
    }
    let mut impostor = Client::of(node);
    handshake(&mut impostor, 1, "PLAIN");
    assert_eq!(token(&mut impostor, format!("admin\0{}\0{}", SHOP.0, SHOP.1)).err(), failed.err());
    assert_eq!(token(&mut Client::of(node), String::new()), Err(ErrorCode::ILLEGAL_SASL_STATE));

    // Version 0 of the handshake is followed by tokens without a header.
    let mut old = Client::of(node);
    assert_eq!(handshake(&mut old, 0, "GSSAPI").mechanisms, ["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"]);
    assert_eq!(handshake(&mut old, 0, "PLAIN").error_code, ErrorCode::NONE);
    old.write(b"\0\0\0\x11\0shop\0shop-secret");
    assert_eq!(old.frame().as_deref(), Some(&[][..]));
    assert!(is_served(old));

    let mut anonymous = Client::of(node);
    assert_eq!(anonymous.call(3, &ApiVersionsRequest::default()).error_code, ErrorCode::NONE);
    anonymous.send(12, &MetadataRequest::default());
    assert_eq!(anonymous.frame(), None);
    assert_eq!(metric(node, "ledgermq_kafka_disconnects_total", "authentication_required"), 1);
    let mut greedy = Client::of(node);
    greedy.write(&100_000_u32.to_be_bytes());
    assert_eq!(greedy.frame(), None);
    assert_eq!(metric(node, "ledgermq_kafka_disconnects_total", "request_too_large"), 1);
}

#[test]
fn every_request_is_authorized_by_the_present_rules_of_its_user() {
    let cluster = start_with_users(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let mut administrator = plain(node, ADMINISTRATOR).expect("the administrator");
    administrator.create("orders");
    let secret_id = administrator.create("secret").topics[0].topic_id;
    let allow = |actions: &[&str]| {
        let entry = json!({ "resource": "Topic:orders", "actions": actions, "decision": "Allow" });
        admin(node, "PATCH", "/v1/users/shop/acl", &json!({ "entries": [entry] }));
    };
    let mut shop = plain(node, SHOP).expect("the user");
    let errors = |shop: &mut Client, topic| {
        let fetched = shop.fetch(&fetch_request(topic, &[(0, 0)], 0)).remove(0);
        let produced = shop.produce(topic, 0, &batch(&["value"], Codec::None));
        let described = shop.metadata(topic, true).topics.remove(0);
        [described.error_code, produced.error_code, fetched.error_code, shop.offset(topic, 0, -1).error_code]
    };
    let (allowed, denied) = (ErrorCode::NONE, ErrorCode::TOPIC_AUTHORIZATION_FAILED);
    assert_eq!(errors(&mut shop, "orders"), [denied; 4]);
    allow(&["Pub"]);
    eventually("Pub", || (errors(&mut shop, "orders") == [allowed, allowed, denied, denied]).then_some(()));
    allow(&["Sub"]);
    eventually("Sub", || (errors(&mut shop, "orders") == [allowed, denied, allowed, allowed]).then_some(()));
    for topic in ["secret", "missing"] {
        assert_eq!(errors(&mut shop, topic), [denied; 4]);
    }
    assert_eq!(administrator.offset("secret", 0, -1).offset, 0);

    let all =
        shop.call(12, &MetadataRequest { include_topic_authorized_operations: true, ..Default::default() });
    let listed = Vec::from_iter(
        all.topics.iter().map(|topic| (topic.name.as_deref(), topic.topic_authorized_operations)),
    );
    assert_eq!(listed, [(Some("orders"), 1 << 3 | 1 << 8 | 1 << 10)]);
    let topics = Some(vec![MetadataRequestTopic { topic_id: secret_id, name: None }]);
    let by_id = shop.call(12, &MetadataRequest { topics, ..Default::default() }).topics.remove(0);
    assert_eq!((by_id.error_code, by_id.name), (denied, None));

    admin(node, "PATCH", "/v1/users/shop", &json!({ "password": "another-secret" }));
    shop.send(12, &MetadataRequest::default());
    assert_eq!(shop.frame(), None, "the old password keeps its permissions");
    let mut shop = plain(node, ("shop", "another-secret")).expect("the new password");
    assert_eq!(errors(&mut shop, "orders"), [allowed, denied, allowed, allowed]);
    admin(node, "DELETE", "/v1/users/shop", &Value::Null);
    shop.send(12, &MetadataRequest::default());
    assert_eq!(shop.frame(), None, "a deleted user keeps its permissions");
}

#[test]
fn a_node_that_does_not_enforce_access_serves_clients_with_and_without_sasl() {
    for cluster in [start(1, 1), start_with_users(AccessMode::Permissive)] {
        let node = &cluster.nodes[0];
        let has_users = node.config.access.mode != AccessMode::Disabled;
        for mut client in [Client::of(node), plain(node, ("shop", "wrong-secret")).expect("any password")] {
            client.create("orders");
            let before = metric(node, "ledgermq_access_refused_total", "");
            client.append("orders", 0, &batch(&["value"], Codec::None));
            assert_eq!(metric(node, "ledgermq_access_refused_total", "") > before, has_users);
        }
        let offered = handshake(&mut Client::of(node), 1, "SCRAM-SHA-256");
        assert_eq!(offered.error_code == ErrorCode::NONE, has_users, "{offered:?}");
    }
}

#[test]
fn a_deny_of_mqtt_names_holds_for_the_records_of_a_bound_topic() {
    let cluster = start_with_users(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    plain(node, ADMINISTRATOR).expect("the administrator").create("orders");
    admin(node, "PUT", "/v1/mqtt/bindings/orders", &Value::Null);
    let entries = json!([
        { "resource": "Topic:orders", "actions": ["Pub", "Sub"], "decision": "Allow" },
        { "resource": "Mqtt:orders/secret", "actions": ["Pub", "Sub"], "decision": "Deny" },
    ]);
    admin(node, "PATCH", "/v1/users/shop/acl", &json!({ "entries": entries }));
    let mut shop = plain(node, SHOP).expect("the user");
    let mut produce = |names: [&str; 2]| {
        let mut records = BatchBuilder::with_capacity(0);
        for (delta, name) in (0..).zip(names) {
            records.push(delta, 1, None, Some(b"value"), [("mqtt_topic", Some(name.as_bytes()))].into_iter());
        }
        shop.produce("orders", 0, &records.finish(Codec::Snappy).0).error_code
    };
    eventually("Pub", || (produce(["orders/open"; 2]) == ErrorCode::NONE).then_some(()));
    let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED;
    assert_eq!(produce(["orders/open", "orders/secret"]), denied);
    assert_eq!(shop.fetch(&fetch_request("orders", &[(0, 0)], 0)).remove(0).error_code, denied);
}

#[test]
fn a_transactional_id_needs_a_rule_of_its_own() {
    let cluster = start_with_users(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let init = |client: &mut Client| super::transactions::Teller::init(client, 60_000).map(drop);
    let listed =
        |client: &mut Client| client.call(0, &ListTransactionsRequest::default()).transaction_states.len();
    assert_eq!(init(&mut plain(node, ADMINISTRATOR).expect("the administrator")), Ok(()));
    let mut shop = plain(node, SHOP).expect("the user");
    assert_eq!(
        (init(&mut shop), listed(&mut shop)),
        (Err(ErrorCode::TRANSACTIONAL_ID_AUTHORIZATION_FAILED), 0)
    );
    let entry = json!({ "resource": "TransactionalId:tell*", "actions": ["Pub"], "decision": "Allow" });
    admin(node, "PATCH", "/v1/users/shop/acl", &json!({ "entries": [entry] }));
    eventually("the rule", || init(&mut shop).ok());
    assert_eq!(listed(&mut shop), 1);
}
