//! ACLs, SCRAM credentials and quotas, as Kafka's tools manage them.

use std::num::NonZeroU32;

use ledgermq_broker::config::AccessMode;
use ledgermq_kafka::*;
use ledgermq_records::Codec;
use ring::pbkdf2;
use serde_json::{Value, json};

use super::access::{SHOP, start_with_users};
use super::client::{batch, fetch_request, plain, scram};
use super::{ADMINISTRATOR, Client, admin, number};

const OPERATIONS: [&str; 9] = ["", "Any", "All", "Read", "Write", "Create", "Delete", "Alter", "Describe"];
const PERMISSIONS: [&str; 4] = ["", "Any", "Deny", "Allow"];

/// `PERMISSION OPERATION TOPIC HOST` for the user `shop`. A prefix ends with `+`.
fn binding(text: &str) -> AclCreation {
    let [permission, operation, topic, host] = Vec::from_iter(text.split(' '))[..] else { panic!("{text}") };
    let number = |names: &[&str], name| names.iter().position(|known| *known == name).expect(text) as i8;
    AclCreation {
        resource_type: 2,
        resource_name: topic.trim_end_matches('+').to_owned(),
        resource_pattern_type: if topic.ends_with('+') { 4 } else { 3 },
        principal: "User:shop".to_owned(),
        host: host.to_owned(),
        operation: number(&OPERATIONS, operation),
        permission_type: number(&PERMISSIONS, permission),
    }
}

fn create(client: &mut Client, bindings: &[&str]) -> Vec<ErrorCode> {
    let creations = bindings.iter().copied().map(binding).collect();
    client.call(3, &CreateAclsRequest { creations }).results.iter().map(|of| of.error_code).collect()
}

/// Returns the code of each binding that matched.
fn delete(client: &mut Client, text: &str) -> Vec<ErrorCode> {
    let of = binding(text);
    let filter = DescribeAclsRequest {
        resource_type_filter: of.resource_type,
        resource_name_filter: Some(of.resource_name),
        pattern_type_filter: of.resource_pattern_type,
        principal_filter: Some(of.principal),
        host_filter: Some(of.host),
        operation: of.operation,
        permission_type: of.permission_type,
    };
    let result = client.call(3, &DeleteAclsRequest { filters: vec![filter] }).filter_results.remove(0);
    result.matching_acls.iter().map(|of| of.error_code).collect()
}

/// The bindings that affect a topic, sorted.
fn listed(client: &mut Client, topic: &str) -> Vec<String> {
    let filter = DescribeAclsRequest {
        resource_type_filter: 2,
        resource_name_filter: Some(topic.to_owned()),
        pattern_type_filter: 2,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    let mut all = Vec::new();
    for DescribeAclsResource { resource_name, pattern_type, acls, .. } in client.call(3, &filter).resources {
        all.extend(acls.iter().map(|of| {
            let (permission, operation) =
                (PERMISSIONS[of.permission_type as usize], OPERATIONS[of.operation as usize]);
            format!(
                "{permission} {operation} {resource_name}{} {}",
                if pattern_type == 4 { "+" } else { "" },
                of.host
            )
        }));
    }
    all.sort();
    all
}

#[test]
fn a_deny_wins_as_in_kafka_and_describe_reads_no_message() {
    let cluster = start_with_users(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let (mut root, mut shop) = (plain(node, ADMINISTRATOR).unwrap(), plain(node, SHOP).unwrap());
    root.create("orders");
    let sent = |shop: &mut Client| shop.produce("orders", 0, &batch(&["paid"], Codec::None)).error_code;
    let denied = ErrorCode::TOPIC_AUTHORIZATION_FAILED;

    assert_eq!(create(&mut root, &["Allow Describe orders *"]), [ErrorCode::NONE]);
    assert_eq!(shop.metadata("orders", false).topics[0].partitions.len(), 4);
    assert_eq!(shop.offset("orders", 0, -1).offset, 0);
    let resources = vec![DescribeConfigsResource {
        resource_type: 2,
        resource_name: "orders".into(),
        configuration_keys: None,
    }];
    assert_eq!(
        shop.call(4, &DescribeConfigsRequest { resources, ..Default::default() }).results[0].error_code,
        ErrorCode::NONE
    );
    assert_eq!(
        (sent(&mut shop), shop.fetch(&fetch_request("orders", &[(0, 0)], 0))[0].error_code),
        (denied, denied)
    );
    let user = admin(node, "GET", "/v1/users/shop", &Value::Null);
    assert_eq!(user["users"][0]["acl"][0]["actions"], json!(["List"]), "Get would permit queries: {user}");

    assert_eq!(create(&mut root, &["Allow Write orders *"]), [ErrorCode::NONE]);
    assert_eq!(sent(&mut shop), ErrorCode::NONE);
    assert_eq!(create(&mut root, &["Deny Write or+ *", "Deny Read or+ *"]), [ErrorCode::NONE; 2]);
    assert_eq!(sent(&mut shop), denied);
    assert_eq!(create(&mut root, &["Deny All or+ *"]), [ErrorCode::INVALID_REQUEST]);
    assert_eq!(delete(&mut root, "Deny Write or+ *"), [ErrorCode::NONE]);
    assert_eq!(sent(&mut shop), ErrorCode::NONE);
    assert_eq!(
        listed(&mut root, "orders"),
        ["Allow Describe orders *", "Allow Write orders *", "Deny Read or+ *"]
    );
    assert_eq!(delete(&mut root, "Allow Any orders *"), [ErrorCode::NONE; 2]);
    assert_eq!(shop.metadata("orders", false).topics[0].error_code, denied);
}

#[test]
fn a_binding_that_no_rule_expresses_is_rejected_and_concurrent_ones_all_arrive() {
    let cluster = start_with_users(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let mut root = plain(node, ADMINISTRATOR).unwrap();
    admin(
        node,
        "PATCH",
        "/v1/users/shop/acl",
        &json!({ "entries": [{ "resource": "Topic:mine", "actions": ["Pub"], "decision": "Allow" }] }),
    );
    assert_eq!(create(&mut root, &["Allow Read t 10.0.0.1"]), [ErrorCode::NONE]);
    for text in [
        "Allow Write t 10.0.0.2",
        "Allow Read t *",
        "Deny Describe t *",
        "Deny Write m+ *",
        "Allow Read a* *",
        "Allow Read t host",
    ] {
        assert_eq!(create(&mut root, &[text]), [ErrorCode::INVALID_REQUEST], "{text}");
    }
    assert_eq!(listed(&mut root, "t"), ["Allow Read t 10.0.0.1"]);

    let texts = Vec::from_iter(OPERATIONS[3..].iter().map(|operation| format!("Allow {operation} shared *")));
    let clients = Vec::from_iter(texts.iter().map(|_| plain(node, ADMINISTRATOR).unwrap()));
    std::thread::scope(|scope| {
        for (text, mut client) in texts.iter().zip(clients) {
            scope.spawn(move || assert_eq!(create(&mut client, &[text]), [ErrorCode::NONE]));
        }
    });
    assert_eq!(listed(&mut root, "shared").len(), texts.len());
}

#[test]
fn a_user_from_a_salted_password_authenticates_by_that_mechanism_only() {
    let cluster = start_with_users(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let mut root = plain(node, ADMINISTRATOR).unwrap();
    let set = |root: &mut Client, (name, password): (&str, &str), iterations: u32| {
        let mut salted = vec![0; 32];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            NonZeroU32::new(iterations).unwrap(),
            b"salt",
            password.as_bytes(),
            &mut salted,
        );
        let (iterations, salt, salted_password) = (iterations.cast_signed(), "salt".into(), salted.into());
        let upsertions = vec![ScramCredentialUpsertion {
            name: name.into(),
            mechanism: 1,
            iterations,
            salt,
            salted_password,
        }];
        root.call(0, &AlterUserScramCredentialsRequest { upsertions, deletions: Vec::new() }).results[0]
            .error_code
    };
    let alice = ("alice", "her secret");
    assert_eq!(set(&mut root, alice, 100), ErrorCode::UNACCEPTABLE_CREDENTIAL);
    assert_eq!(set(&mut root, alice, 5_000), ErrorCode::NONE);
    assert!(scram(node, "SCRAM-SHA-256", alice).is_ok());
    assert!(
        scram(node, "SCRAM-SHA-256", ("alice", "a guess")).is_err()
            && scram(node, "SCRAM-SHA-512", alice).is_err()
    );
    assert_eq!(set(&mut root, (SHOP.0, "another"), 4_096), ErrorCode::UNACCEPTABLE_CREDENTIAL);
    assert_eq!(set(&mut root, SHOP, 4_096), ErrorCode::NONE);
    assert!(plain(node, SHOP).is_ok());
    let described = root.call(0, &DescribeUserScramCredentialsRequest { users: None }).results;
    let iterations =
        described.iter().map(|of| Vec::from_iter(of.credential_infos.iter().map(|of| of.iterations)));
    assert_eq!(Vec::from_iter(iterations), [&[4_096, 4_096][..], &[5_000], &[4_096, 4_096]]);

    let deletions = vec![ScramCredentialDeletion { name: "alice".into(), mechanism: 1 }];
    let request = AlterUserScramCredentialsRequest { deletions, upsertions: Vec::new() };
    for expected in [ErrorCode::NONE, ErrorCode::RESOURCE_NOT_FOUND] {
        assert_eq!(root.call(0, &request).results[0].error_code, expected);
    }
    assert!(scram(node, "SCRAM-SHA-256", alice).is_err());
    assert!(plain(node, ("alice", " SCRAM")).is_err(), "the stored text is no password");
}

#[test]
fn a_byte_rate_is_a_part_of_the_quota_rule_of_its_user() {
    let cluster = start_with_users(AccessMode::Enforcing);
    let node = &cluster.nodes[0];
    let mut root = plain(node, ADMINISTRATOR).unwrap();
    admin(node, "PUT", "/v1/quotas/produce/user/shop", &json!({ "messages_per_second": 50 }));
    let mut alter = |entity_type: &str, key: &str, remove| {
        let entity = vec![QuotaEntity { entity_type: entity_type.into(), entity_name: Some("shop".into()) }];
        let ops = vec![QuotaOperation { key: key.into(), value: Double::new(2_048.0), remove }];
        let request =
            AlterClientQuotasRequest { entries: vec![QuotaAlteration { entity, ops }], validate_only: false };
        let code = root.call(1, &request).entries[0].error_code;
        let described = root.call(1, &DescribeClientQuotasRequest::default()).entries.unwrap();
        let rule = &admin(node, "GET", "/v1/quotas", &Value::Null)["quotas"][0]["quota"];
        assert_eq!(number(&rule["messages_per_second"]), 50, "{rule}");
        (code, Vec::from_iter(described.iter().flat_map(|of| &of.values).map(|of| of.value.get())))
    };
    assert_eq!(alter("client-id", "producer_byte_rate", false), (ErrorCode::INVALID_REQUEST, vec![]));
    assert_eq!(alter("user", "request_percentage", false), (ErrorCode::INVALID_REQUEST, vec![]));
    assert_eq!(alter("user", "producer_byte_rate", false), (ErrorCode::NONE, vec![2_048.0]));
    assert_eq!(alter("user", "producer_byte_rate", true), (ErrorCode::NONE, vec![]));
}
