//! Checks a `messages-*.tar.zst` through the command line.

use anyhow::Result;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_jepsen_tests::users::environment;
use ring::digest::{SHA256, digest};
use serde_json::{Value, json};

use crate::archives::{Start, credentials, open};
use crate::support::{Brokers, list, sorted, text};

/// Fields that depend on the time or on the connected clients.
const TRANSIENT: [&str; 5] = ["checks", "next_check_ms", "since_ms", "state", "clients"];

pub fn check(release: &str, start: Start) -> Result<()> {
    let (brokers, manifest) = open(&format!("messages-{release}"), start, |config| config)?;
    for (view, then) in manifest["views"].as_object().expect("views") {
        check_view(&brokers, view, then);
    }
    let is_far_due = Some(SystemClock.now().get() / 1_000) > manifest["far_due_s"].as_u64();
    for (topic, sent) in manifest["topics"].as_object().expect("topics") {
        check_topic(&brokers, topic, list(sent), is_far_due);
    }
    check_progress(&brokers, &manifest);
    let sends = [
        ("shop", "right", true),
        ("shop", "left", false),
        ("shop", "plain", false),
        ("gone", "right", false),
    ];
    for (user, topic, may) in sends {
        let mut send = brokers.command(&format!("send --topic {topic} --body x"));
        let output = send.envs(environment(&credentials(&manifest, user))).output()?;
        assert_eq!(output.status.success(), may, "the permission of {user} on {topic}: {output:?}");
    }
    brokers.passed()
}

fn check_view(brokers: &Brokers, view: &str, then: &Value) {
    let now = brokers.admin(view);
    if view != "audit" {
        return assert_kept(then, &now, view);
    }
    // A backup lacks the events of its own last run, and a start may add events.
    for event in list(then).iter().filter(|event| !text(&event["what"]).starts_with("read backup")) {
        let same = list(&now).iter().find(|other| other["number"] == event["number"]);
        assert_kept(event, same.unwrap_or(&Value::Null), view);
    }
}

/// A later release may add fields.
pub fn assert_kept(then: &Value, now: &Value, path: &str) {
    match (then, now) {
        (Value::Object(then), Value::Object(now)) => {
            for (key, then) in then.iter().filter(|(key, _)| !TRANSIENT.contains(&key.as_str())) {
                assert_kept(then, now.get(key).unwrap_or(&json!("missing")), &format!("{path}.{key}"));
            }
        }
        (Value::Array(then), Value::Array(now)) if then.len() == now.len() => {
            then.iter().zip(now).for_each(|(then, now)| assert_kept(then, now, path));
        }
        _ => assert_eq!(then, now, "{path} is lost or changed"),
    }
}

/// The id of a received message, of a message in the manifest, or the id itself.
pub fn id(message: &Value) -> &str {
    text(message.get("message_id").or(message.get("id")).unwrap_or(message))
}

pub fn sha256(text: &str) -> String {
    Vec::from_iter(digest(&SHA256, text.as_bytes()).as_ref().iter().map(|byte| format!("{byte:02x}")))
        .concat()
}

/// Receives exactly the expected messages.
fn receive<'a>(
    brokers: &Brokers,
    topic: &str,
    group: &str,
    expected: impl IntoIterator<Item = &'a Value>,
) -> Vec<Value> {
    let expected = sorted(expected.into_iter().map(id));
    let mut found = match expected.len() {
        0 => Vec::new(),
        count => take(brokers, topic, group, count, "60s"),
    };
    found.extend(take(brokers, topic, group, 1, "200ms"));
    assert_eq!(sorted(found.iter().map(id)), expected, "{topic} has lost or duplicate messages for {group}");
    found
}

pub fn take(brokers: &Brokers, topic: &str, group: &str, count: usize, wait: &str) -> Vec<Value> {
    let words = format!("receive --topic {topic} --group {group} --count {count} --wait {wait} --json");
    let output = brokers.command(&words).output().expect("the command starts");
    eprint!("{}", String::from_utf8_lossy(&output.stderr));
    serde_json::Deserializer::from_slice(&output.stdout).into_iter().map(|line| line.expect("JSON")).collect()
}

fn check_topic(brokers: &Brokers, topic: &str, sent: &[Value], is_far_due: bool) {
    let due = sent.iter().filter(|sent| sent["hidden"] != true || (sent["far"] == true && is_far_due));
    let get = |sent| brokers.admin(&format!("message get {topic} --id {}", id(sent)))[0].take();
    let found = match topic {
        // A new subscriber of a lite topic gets only later messages.
        "tiny" => due.clone().map(get).collect(),
        "ordered" => receive(brokers, topic, "in-order", due.clone()),
        _ => receive(brokers, topic, &format!("check-{topic}"), due.clone()),
    };
    let position = |sent| found.iter().position(|found| id(found) == id(sent)).expect("no message is lost");
    for one in due {
        let message = &found[position(one)];
        assert_eq!(sha256(text(&message["body"])), one["sha256"], "{} has lost its body", id(one));
        if let Some(tag) = one.get("tag") {
            let then = json!({ "tag": tag, "keys": [one["key"]], "properties": { "number": one["number"] } });
            assert_kept(&then, message, topic);
        }
        if let Some(group) = one.get("order") {
            let of_group = sent.iter().filter(|other| other["order"] == *group);
            assert!(of_group.map(position).is_sorted(), "message group {group} is out of order");
        }
    }
    for id in sent.iter().filter(|sent| sent["far"] == true && !is_far_due).map(id) {
        assert!(brokers.run(&format!("admin message trace {id} --json")).contains(id), "timer {id} is lost");
    }
}

fn check_progress(brokers: &Brokers, manifest: &Value) {
    let sent = |topic: &str| list(&manifest["topics"][topic]);
    let by_key = brokers.run("admin message query plain --key k0-0 --json");
    assert!(by_key.contains(id(&sent("plain")[0])), "the key index has lost k0-0");
    for (group, done) in [("half-read", "acked"), ("pullers --broadcast one --from oldest", "pulled")] {
        let rest = sent("plain").iter().filter(|sent| !list(&manifest[done]).contains(&sent["id"]));
        receive(brokers, "plain", group, rest);
    }
    receive(brokers, "left", "rewound", sent("left"));

    let work = receive(brokers, "work", "leased", sent("work"));
    let again = work.iter().filter(|message| message["delivery_attempt"] != 1);
    let mut leased = sorted(list(&manifest["leased"]).iter().map(id));
    leased.dedup();
    assert_eq!(sorted(again.map(id)), leased, "leases are lost");
    brokers.run("admin dlq redrive dying --yes");
    receive(brokers, "work", "dying", list(&manifest["dying"]));

    let open = sent("halves").iter().filter(|half| half.get("open").is_some());
    for half in open.clone() {
        brokers.run(&format!("admin transaction commit {} --yes", text(&half["open"])));
    }
    receive(brokers, "halves", "check-halves", open);
}
