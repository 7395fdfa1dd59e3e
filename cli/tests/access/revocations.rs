//! A revocation says how far it has come, survives a restore, and reaches a token whatever that omits.

use std::process::Command;

use ledgermq::cluster::Member;
use ledgermq_common::audit_log::{Kind as EventKind, Outcome};
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_kafka as kafka_wire;
use ledgermq_oidc::test_issuer::{AUDIENCE, TestIssuer};
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use crate::audit_log::awaited;
use crate::caller::{Answer, Caller, Credential, Proof};
use crate::cluster::{PATIENCE, Secured, Who};
use crate::effects::{ALICE, is_rejected, succeeds};
use crate::principals::{Ending, Kind, Site};
use crate::{BROKER, kafka, web};

async fn small_site(settings: Vec<String>) -> Site {
    Site::start(|plan| (plan.brokers, plan.nameservers, plan.broker_settings) = (1, 0, settings)).await
}

async fn get(site: &Site, credential: &Credential, path: &str) -> Answer {
    let caller = Caller::new(&site.secured.cluster.web_address(BROKER).unwrap(), credential);
    web::call(&caller, "GET", path, "").await.map(drop)
}

fn token(issuer: &TestIssuer, claims: &Value) -> Credential {
    Credential { proof: Proof::Token(issuer.signed(&json!({}), claims)), ..Credential::NONE }
}

/// Returns the standard output and the standard error of a command that has succeeded.
fn outputs(cluster: &Secured, line: &str) -> (String, String) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_ledgermq"));
    command.args(line.split(' ')).env("LEDGERMQ_ENDPOINT", cluster.cluster.access_point(BROKER).unwrap());
    let output = command
        .envs([("LEDGERMQ_ACCESS_KEY", Who::ROOT.user), ("LEDGERMQ_SECRET_KEY", Who::ROOT.secret)])
        .output();
    let output = output.unwrap();
    let [stdout, stderr] = [output.stdout, output.stderr].map(|text| String::from_utf8(text).unwrap());
    assert!(output.status.success(), "{line}: {stderr}");
    (stdout, stderr)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_commits_with_a_node_down_and_names_that_node() {
    let mut cluster = Secured::start_with(|plan| plan.nameservers = 0, |_| ()).await;
    cluster
        .until("all nodes to confirm", async || {
            outputs(&cluster, "role grant blocked cert:shop-1").1.is_empty()
        })
        .await;
    cluster.cluster.kill(Member::Broker(3)).unwrap();
    for line in ["role grant blocked cert:*.shop.example", "user update alice --status disable"] {
        let warnings = outputs(&cluster, line).1;
        assert!(warnings.contains("node 3 has not confirmed it, because it does not respond"), "{warnings}");
    }
    assert!(
        outputs(&cluster, "acl test cert:*.shop.example Pub Topic:orders")
            .0
            .contains("it has the role blocked")
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_lists_the_revocations_that_it_undoes_and_can_keep_them() {
    let mut cluster = Secured::start_with(|plan| (plan.brokers, plan.nameservers) = (1, 0), |_| ()).await;
    outputs(&cluster, "role grant viewer alice cert:shop-*");
    let until = SystemClock.now().get() + 1;
    cluster.until("a later time", async || SystemClock.now().get() > until).await;
    for line in ["role grant blocked cert:shop-7", "user update alice --new-password", "user create bob"] {
        outputs(&cluster, line);
    }
    let events = async |cluster: &Secured| {
        cluster.root.list_audit_events(wire::ListAuditEventsRequest::default()).await.unwrap().events
    };
    let (backup, copy) = (cluster.files.path().join("backup"), cluster.files.path().join("copy"));
    let mut collected = events(&cluster).await;
    outputs(&cluster, &format!("admin backup --to {}", backup.display()));
    let config = cluster.cluster.config_path(BROKER);
    let restore =
        format!("restore --from {} --config {} --until {until}", backup.display(), config.display());
    for (option, says) in
        [("", "3 later changes of users and roles are undone"), (" --keep-access-changes", "applied the 3")]
    {
        cluster.cluster.kill(BROKER).unwrap();
        std::fs::remove_dir_all(cluster.cluster.data_dir(BROKER)).unwrap();
        let told = outputs(&cluster, &format!("{restore}{option}")).0;
        for expected in
            [says, "cert:shop-7", "update user alice: new password, by root", "repeat any revocation after"]
        {
            assert!(told.contains(expected), "{expected}: {told}");
        }
        cluster.cluster.restart(BROKER).unwrap();
        cluster.cluster.wait_ready(PATIENCE).await.unwrap();
        let is_blocked = outputs(&cluster, "acl test cert:shop-7 Get Topic:orders").0.contains("blocked");
        let is_rejected = !cluster.type_in(ALICE, "topic show orders").0;
        assert_eq!([is_blocked, is_rejected], [!option.is_empty(); 2], "{option}");

        collected.extend(events(&cluster).await);
        std::fs::write(&copy, collected.join("\n")).unwrap();
        let verified = outputs(&cluster, &format!("audit verify --collected {}", copy.display())).0;
        assert!(
            verified.contains("match the cluster") && verified.contains("from before a restore"),
            "{verified}"
        );
    }
    cluster.cluster.kill(BROKER).unwrap();
    let planned =
        outputs(&cluster, &format!("recover --config {} --members 1 --dry-run", config.display())).0;
    assert!(planned.contains("changes of users and roles after"), "{planned}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_whose_groups_are_elsewhere_is_rejected_once_a_role_restricts_a_group() {
    let site = small_site(Vec::new()).await;
    let root = |line| succeeds(&site.secured, Who::ROOT, line);
    let elsewhere = [json!({ "_claim_names": { "groups": "src1" } }), json!({ "hasgroups": true })];
    let reads = async |claims: &Value| get(&site, &token(&site.issuer, claims), "/v1/topics/orders").await;
    for line in
        ["role grant viewer oidc:*", "role create no-cards", "role grant no-cards oidc-group:contractors"]
    {
        root(line);
    }
    for [restricts, lifts] in [
        [
            "acl create Role:no-cards --resources Topic:cards --actions All --decision Deny",
            "acl delete Role:no-cards",
        ],
        ["role grant blocked oidc-group:leavers", "role revoke blocked oidc-group:leavers"],
    ] {
        for claims in &elsewhere {
            reads(claims).await.unwrap();
            root(restricts);
            assert!(reads(claims).await.unwrap_err().contains("are not all in its token"));
            reads(&json!({})).await.expect("a token without groups");
            root(lifts);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_issuers_have_separate_names() {
    let (kubernetes, files) = (TestIssuer::start().await.unwrap(), tempfile::tempdir().unwrap());
    kubernetes.require_discovery_token("of the pod");
    std::fs::write(files.path().join("token"), "of the pod\n").unwrap();
    let entry = format!(
        "oidc_issuers=[{{name='k8s', issuer='{}', audience='{AUDIENCE}', discovery_token_file='{}', \
         groups_claim='kubernetes.io.namespace'}}]",
        kubernetes.url(),
        files.path().join("token").display()
    );
    let site = small_site(vec![entry]).await;
    succeeds(&site.secured, Who::ROOT, "role grant viewer oidc:dana oidc-group:k8s:shop");
    let (people, pod) = (&site.issuer, json!({ "sub": "web", "kubernetes.io": { "namespace": "shop" } }));
    for (issuer, claims, rejection) in [
        (people, json!({ "sub": "dana" }), None),
        (&kubernetes, pod, None),
        (&kubernetes, json!({ "sub": "dana" }), Some("oidc:k8s:dana has no role")),
        (people, json!({ "groups": ["k8s:shop"] }), Some("belong to an entry of oidc_issuers")),
        (&kubernetes, json!({ "sub": "dana", "iss": people.url() }), Some("signature of the token is wrong")),
        (people, json!({ "sub": "dana", "iss": "https://other.example" }), Some("nor one of oidc_issuers")),
    ] {
        let answer = get(&site, &token(issuer, &claims), "/v1/topics").await;
        assert!(
            rejection.map_or(answer.is_ok(), |why| answer.as_ref().is_err_and(|of| of.contains(why))),
            "{claims}: {answer:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_audit_log_names_who_tried_what() {
    let site = small_site(vec!["topics.auto_create=true".to_owned()]).await;
    let cluster = &site.secured;
    let revoked = site.enrol_for(Kind::Certificate, Ending::RevocationList).await;
    site.end(&revoked, Ending::RevocationList).await;
    cluster.until("the list", async || get(&site, &revoked, "/v1/topics").await.is_err()).await;
    get(&site, &site.forged(Kind::Certificate, "impostor"), "/v1/topics").await.unwrap_err();
    get(&site, &token(&site.issuer, &json!({ "sub": "late", "exp": 1 })), "/v1/topics").await.unwrap_err();
    let topics = ["de", "fr"].map(|end| format!("{}-{end}", "settlement".repeat(9)));
    for topic in &topics {
        is_rejected(cluster, ALICE, &format!("topic show {topic}"), "no permission");
    }
    succeeds(cluster, Who::ROOT, "send --topic by-use --body paid");
    succeeds(cluster, Who::ROOT, "role grant operator alice");
    let tool = Caller::new(
        &cluster.cluster.kafka_address(BROKER).unwrap(),
        &site.credential(Kind::Password, "alice"),
    );
    let is_reset = async || {
        let committed = kafka::call(&tool, &kafka::commit()).await.expect("an operator may reset offsets");
        committed.topics[0].partitions[0].error_code == kafka_wire::ErrorCode::NONE
    };
    cluster.until("the reset", is_reset).await;

    let of_topics = topics.iter().map(|topic| ("alice".to_owned(), EventKind::Denial, topic.as_str()));
    for (by, kind, text) in of_topics.chain([
        (revoked.principal(), EventKind::SignIn, "is revoked (serial number"),
        (String::new(), EventKind::SignIn, "not from an authority"),
        ("oidc:late".to_owned(), EventKind::SignIn, "has expired"),
        ("root".to_owned(), EventKind::Change, "Topic:by-use"),
        ("alice".to_owned(), EventKind::Change, "orders:0=0"),
        ("root".to_owned(), EventKind::Inspection, "export audit log"),
    ]) {
        let event =
            awaited(cluster, text, |of| of.by == by && of.kind == kind && of.to_line().contains(text)).await;
        assert_eq!(
            event.outcome == Some(Outcome::Failure),
            matches!(kind, EventKind::SignIn | EventKind::Denial)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_super_user_without_a_credential_is_no_administrator() {
    let site = small_site(Vec::new()).await;
    let root = Caller::new(&site.secured.cluster.kafka_address(BROKER).unwrap(), &Credential::root());
    let upsertions = vec![kafka_wire::ScramCredentialUpsertion {
        name: "tools".into(),
        mechanism: 1,
        iterations: 4_096,
        salt: "salt".into(),
        salted_password: vec![0; 32].into(),
    }];
    let deletions = vec![kafka_wire::ScramCredentialDeletion { name: "tools".into(), mechanism: 1 }];
    let alter = kafka_wire::AlterUserScramCredentialsRequest::default;
    kafka::call(&root, &kafka_wire::AlterUserScramCredentialsRequest { upsertions, ..alter() })
        .await
        .unwrap();
    succeeds(&site.secured, Who::ROOT, "user update tools --type Super");
    kafka::call(&root, &kafka_wire::AlterUserScramCredentialsRequest { deletions, ..alter() }).await.unwrap();
    is_rejected(&site.secured, Who::ROOT, "user delete root --yes", "the last one");
}
