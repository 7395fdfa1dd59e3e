//! An MQTT device keeps its session and its messages when its role or its credential changes.

use ledgermq_common::audit_log::Kind as EventKind;
use ledgermq_mqtt::{Packet, Qos};

use crate::audit_log::awaited;
use crate::caller::{Caller, Credential, Wire};
use crate::cluster::{PATIENCE, Who};
use crate::effects::succeeds;
use crate::principals::{Kind, Site};
use crate::{BROKER, mqtt};

fn device(site: &Site, credential: &Credential) -> Caller {
    Caller::new(&site.secured.cluster.mqtt_address(BROKER).unwrap(), credential)
}

async fn publish(site: &Site, name: &str, payload: &'static str) {
    mqtt::call(device(site, &Credential::root()), mqtt::publish(name, payload, Qos::AtLeastOnce))
        .await
        .unwrap();
}

async fn next_payload(wire: &mut Wire) -> bytes::Bytes {
    match tokio::time::timeout(PATIENCE, mqtt::read(wire)).await.expect("a message").unwrap() {
        Packet::Publish(publish) => publish.payload,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_moves_to_another_role_gets_what_was_sent_in_between() {
    let site = Site::start(|plan| (plan.brokers, plan.nameservers) = (1, 0)).await;
    let root = |line: &str| succeeds(&site.secured, Who::ROOT, line);
    site.enrol("commands", &[("Mqtt:commands/#", "Sub")], Kind::ALL).await;
    site.enrol("settings", &[("Mqtt:settings/#", "Sub")], Kind::ALL).await;
    for (name, filters) in [("meter-1", &["commands/#"][..]), ("meter-2", &["commands/#", "settings/#"])] {
        for role in ["commands", "settings"] {
            root(&format!("role grant {role} cert:{name}"));
        }
        let meter = device(&site, &site.credential(Kind::Certificate, name));
        let mut wire = mqtt::in_session(&meter, name).await.unwrap();
        for filter in filters {
            mqtt::exchange(&mut wire, &mqtt::subscribe(filter)).await.unwrap();
        }
        root(&format!("role revoke commands cert:{name}"));
        publish(&site, "commands/all", "between").await;
        let by = format!("cert:{name}");
        let denial =
            awaited(&site.secured, "the denial", |of| of.by == by && of.kind == EventKind::Denial).await;
        assert_eq!(denial.resource, "Mqtt:commands/#");
        root(&format!("role grant commands cert:{name}"));
        publish(&site, "commands/all", "after").await;
        assert_eq!([next_payload(&mut wire).await, next_payload(&mut wire).await], ["between", "after"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_device_that_moves_to_a_narrower_role_gets_what_that_role_allows() {
    let site = Site::start(|plan| (plan.brokers, plan.nameservers) = (1, 0)).await;
    let root = |line: &str| succeeds(&site.secured, Who::ROOT, line);
    site.enrol("wide", &[("Mqtt:commands/#", "Sub")], Kind::ALL).await;
    site.enrol("narrow", &[("Mqtt:commands/a/#", "Sub")], Kind::ALL).await;
    root("role grant wide cert:meter");
    let meter = device(&site, &site.credential(Kind::Certificate, "meter"));
    let mut wire = mqtt::in_session(&meter, "meter").await.unwrap();
    mqtt::exchange(&mut wire, &mqtt::subscribe("commands/#")).await.unwrap();
    root("role grant narrow cert:meter");
    root("role revoke wide cert:meter");
    publish(&site, "commands/b/all", "denied").await;
    publish(&site, "commands/a/all", "allowed").await;
    assert_eq!(next_payload(&mut wire).await, "allowed");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_session_changes_its_owner_by_a_rule_or_after_its_user_is_deleted() {
    let site = Site::start(|plan| (plan.brokers, plan.nameservers) = (1, 0)).await;
    let root = |line: &str| succeeds(&site.secured, Who::ROOT, line);
    site.enrol("fleet", &[("Mqtt:#", "All")], Kind::ALL).await;
    root("role grant fleet cert:meter-*");
    for name in ["meter-1", "meter-2"] {
        let old = device(&site, &site.credential(Kind::Password, "fleet"));
        mqtt::exchange(&mut mqtt::in_session(&old, name).await.unwrap(), &mqtt::subscribe("commands"))
            .await
            .unwrap();
    }
    publish(&site, "commands", "owed").await;
    let resume = async |certificate: &str, client_id: &str| {
        let new = device(&site, &site.credential(Kind::Certificate, certificate));
        let mut wire = mqtt::in_session(&new, client_id).await.ok()?;
        Some(next_payload(&mut wire).await)
    };
    assert_eq!(resume("meter-1", "meter-1").await, None, "no wildcard allows it");
    root("acl create Role:fleet --resources Mqtt:$sessions/fleet/${user} --actions Update");
    assert_eq!(resume("meter-1", "meter-2").await, None, "it is another device's session");
    assert_eq!(resume("meter-1", "meter-1").await.unwrap(), "owed");
    site.enrol("others", &[("Mqtt:settings", "Sub")], Kind::ALL).await;
    root("role grant others cert:other");
    root("user delete fleet --yes");
    let other = device(&site, &site.credential(Kind::Certificate, "other"));
    assert!(mqtt::in_session(&other, "meter-2").await.is_err(), "it may not receive the backlog");
    assert_eq!(resume("meter-9", "meter-2").await.unwrap(), "owed");
    assert_eq!(resume("meter-9", "meter-1").await, None, "it has its new owner");
    for kind in [EventKind::Denial, EventKind::Change] {
        let event = awaited(&site.secured, "the takeover", |of| {
            of.kind == kind && of.resource == "Mqtt:$sessions/fleet/meter-1"
        });
        assert_eq!(event.await.by, "cert:meter-1");
    }
}
