//! A broker group leaves the cluster.

use ledgermq_common::GroupName;
use ledgermq_common::topic_config::perm;
use ledgermq_edge::request::{CallContext, GroupRequest, GroupResponse};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::{GroupOperation, SetRevokedPerm};

use super::spread::{create_in, numbered, send, send_late, stored, two_groups};
use super::*;

const REMOVAL: &str = "/v1/cluster/groups/h/removal";

fn wait_for(http: &Http, stage: &str) -> Vec<Value> {
    eventually(stage, || {
        Some(http.get(REMOVAL).ok()).filter(|of| of["stage"] == stage).map(|of| items(&of["obstacles"]))
    })
}

fn findings_about_h(http: &Http) -> Vec<String> {
    let mut findings = items(&http.get("/v1/health").ok()["findings"]);
    findings.retain(|finding| finding["group"] == "h");
    texts(&findings, "code")
}

/// As `mqadmin addWritePerm` does. Returns the reason for its rejection.
fn add_write_permission(node: &Node) -> String {
    let operation = Some(Operation::SetRevokedPerm(SetRevokedPerm { mask: perm::WRITE.into(), revoked: 0 }));
    let request = GroupRequest::Operation(GroupOperation { operation });
    let (group, context) =
        (GroupName::parse("h").expect("a name"), CallContext::internal(crate::support::PATIENCE));
    match node.at_edge(async |edge| edge.router().call(&group, &context, &request).await) {
        Ok(GroupResponse::Refused(refused)) => refused.message,
        other => panic!("not rejected: {other:?}"),
    }
}

fn send_step(http: &Http, step: u32) {
    (0..8).for_each(|key| drop(http.send("steps", &format!("message_group={key}"), format!("{key}-{step}"))));
}

#[test]
fn what_cannot_leave_a_broker_group_is_named_and_nothing_changes() {
    let (_cluster, http) = two_groups();
    http.post("/v1/cluster/groups/g/removal", "").problem(409, "PRECONDITION_FAILED", "home group");
    create_in(&http, "h", "alone", "NORMAL");
    http.create_topic("lite", "LITE");
    http.create_topic("table", "NORMAL");
    http.request(
        "PATCH",
        "/v1/topics/table/config",
        json!({ "settings": { "cleanup.policy": "compact" } }).to_string(),
    )
    .ok();
    http.post(REMOVAL, "").problem(409, "PRECONDITION_FAILED", "topic spread");
    let obstacles = wait_for(&http, "active");
    assert_eq!(texts(&obstacles, "topic"), ["alone", "lite", "table"]);
    assert!(obstacles.iter().all(|of| of["is_blocking"] == true));
}

#[test]
fn a_broker_group_is_removed_when_it_owes_nothing_also_after_a_cancellation_and_a_restart() {
    let (mut cluster, http) = two_groups();
    let (plain, ordered) = ("/v1/topics/t/groups/readers", "/v1/topics/steps/groups/workers");
    let close = || {
        http.post(REMOVAL, json!({ "retry_window_ms": 0 }).to_string()).ok();
        wait_for(&http, "closed")
    };
    http.create_topic("t", "NORMAL");
    http.create_topic("steps", "FIFO");
    http.request("PUT", "/v1/groups/workers", json!({ "fifo": true }).to_string()).ok();
    (0..8).for_each(|id| send(&cluster.nodes[0], numbered(id..id + 1)));
    send_step(&http, 0);
    let in_h = || ["t", "steps"].map(|topic| stored(&http, topic)[1]);
    let before = in_h();

    assert_eq!(texts(&close(), "topic"), ["t", "steps"]);
    assert_eq!(findings_about_h(&http), ["group_leaving", "single_replica"]);
    assert!(add_write_permission(&cluster.nodes[0]).contains("--cancel"));
    let compact = json!({ "settings": { "cleanup.policy": "compact" } }).to_string();
    http.request("PATCH", "/v1/topics/t/config", compact).problem(
        409,
        "PRECONDITION_FAILED",
        "being removed",
    );
    (0..16).for_each(|id| send(&cluster.nodes[0], numbered(id..id + 1)));
    assert!(!send_late(&cluster.nodes[0], "h", &numbered(99..100)));
    send_step(&http, 1);
    assert_eq!(in_h(), before);

    http.post(REMOVAL, json!({ "cancel": true }).to_string()).ok();
    wait_for(&http, "active");
    (0..24).for_each(|id| send(&cluster.nodes[0], numbered(id..id + 1)));
    send_step(&http, 2);
    assert!(in_h()[0] > before[0] && in_h()[1] > before[1]);
    assert_eq!(stored(&http, "t").iter().sum::<u64>(), 24, "duplicates");

    close();
    cluster.nodes[0].shut_down();
    cluster.nodes[0].start();
    cluster.wait_ready();
    let (leased, mut steps) = (http.receive(plain, "", 24), Vec::new());
    let mut work = |count: usize| {
        for _ in 0..count {
            let step = http.receive(ordered, "", 1);
            http.ack(ordered, &step).ok();
            steps.extend(texts(&step, "body"));
        }
    };
    work(24);
    assert_eq!(texts(&wait_for(&http, "closed"), "topic"), ["t"]);
    http.ack(plain, &leased).ok();
    wait_for(&http, "removed");
    assert!(items(&http.get("/v1/cluster").ok()["groups"]).iter().all(|group| group["name"] != "h"));
    assert_eq!(findings_about_h(&http), [""; 0]);

    send_step(&http, 3);
    work(8);
    steps.sort_by_key(|step| step.as_bytes()[0]);
    assert_eq!(steps, Vec::from_iter((0..32).map(|number| format!("{}-{}", number / 4, number % 4))));
    (24..32).for_each(|id| send(&cluster.nodes[0], numbered(id..id + 1)));
    http.receive(plain, "", 8);
    // A new consumer group does not wait for the removed broker group either.
    http.request("PUT", "/v1/groups/late", json!({ "fifo": true }).to_string()).ok();
    for _ in 0..stored(&http, "steps")[0] {
        http.ack("/v1/topics/steps/groups/late", &http.receive("/v1/topics/steps/groups/late", "", 1)).ok();
    }
}
