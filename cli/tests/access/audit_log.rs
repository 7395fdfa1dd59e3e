//! What the audit log records, who can read it, and that nobody can change it.

use std::time::Duration;

use ledgermq::cluster::Member;
use ledgermq_access::AUDIT_TOPIC;
use ledgermq_client::{Admin, Client, ClientOptions};
use ledgermq_common::audit_log::{Chain, Event, Kind, Outcome};
use ledgermq_proto::admin as wire;
use ledgermq_remoting::codes::{request, response};

use crate::cluster::{PATIENCE, SECRET, Secured, Who};
use crate::effects::{ALICE, is_rejected, succeeds};
use crate::remoting::{BROKER, ask};

async fn events(admin: &Admin) -> Vec<Event> {
    let (mut events, mut request) =
        (Vec::new(), wire::ListAuditEventsRequest { max: 50, ..Default::default() });
    loop {
        let page = admin.list_audit_events(request.clone()).await.unwrap();
        events.extend(page.events.iter().map(|line| Event::parse(line.as_bytes()).unwrap()));
        request.from = page.next;
        if page.next == 0 {
            return events;
        }
    }
}

pub async fn awaited(cluster: &Secured, what: &str, is_it: impl Fn(&Event) -> bool) -> Event {
    cluster.until(what, async || events(&cluster.root).await.iter().any(&is_it)).await;
    events(&cluster.root).await.into_iter().find(is_it).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_has_an_intent_and_an_outcome_and_the_list_of_changes_omits_failures() {
    let cluster = Secured::start_small().await;
    succeeds(&cluster, Who::ROOT, "admin topic update orders --queues 3");
    is_rejected(&cluster, Who::ROOT, "admin topic update missing --queues 3", "missing");
    is_rejected(&cluster, Who::ROOT, "admin user delete root --yes", "the last one");
    let mut events = events(&cluster.root).await;
    events.retain(|event| matches!(event.kind, Kind::Intent | Kind::Change));
    let [.., intent, done, other_intent, failed, last_user] = &events[..] else { panic!("{events:?}") };
    assert_eq!((intent.kind, intent.by.as_str(), intent.from.as_str()), (Kind::Intent, "root", "127.0.0.1"));
    assert_eq!(intent.to_string(), "update topic name=orders queues=3");
    assert_eq!((done.intent, done.outcome), (Some(intent.number), Some(Outcome::Success)));
    assert_eq!(done.to_string(), "update topic name=orders queues=3; queues: 2 -> 3");
    assert_eq!((failed.intent, failed.outcome), (Some(other_intent.number), Some(Outcome::Failure)));
    assert_eq!((last_user.resource.as_str(), last_user.outcome), ("User:root", Some(Outcome::Failure)));
    assert!(last_user.reason.contains("the last one"));

    let (mut listed, mut request) = (Vec::new(), wire::ListAuditRequest { before: 0, max: 1 });
    loop {
        let page = cluster.root.list_audit(request).await.unwrap();
        listed.extend(
            page.records.into_iter().map(|record| (record.deed.unwrap().what, record.after.is_some())),
        );
        request.before = page.next;
        if page.next == 0 {
            break;
        }
    }
    let expected = ["update topic {", "create user alice", "create topic {", "the first administrator"];
    assert_eq!(listed.len(), expected.len(), "{listed:?}");
    for ((what, has_user), start) in listed.iter().zip(expected) {
        assert!(what.starts_with(start) && *has_user != start.ends_with('{'), "{listed:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sign_ins_denials_and_inspections_are_merged_and_have_no_secret() {
    let mut cluster = Secured::start_small().await;
    let mistyped = Who { user: "a-secret-in-the-name", secret: "wrong secret" };
    for who in [mistyped, Who { user: "alice", ..mistyped }] {
        is_rejected(&cluster, who, "admin topic show orders", "secret key is wrong");
    }
    succeeds(&cluster, Who::ROOT, "admin message query orders --key invoice-7");
    let address = cluster.cluster.access_point(Member::Nameserver(1)).unwrap();
    let alice = Client::connect(&address, ALICE.options()).await.unwrap().admin();
    for _ in 0..40 {
        alice.show_topic(wire::ShowTopicRequest { name: "orders".to_owned() }).await.unwrap_err();
    }
    let seen = awaited(&cluster, "the inspection", |event| {
        event.kind == Kind::Inspection && !event.resource.ends_with(AUDIT_TOPIC)
    })
    .await;
    assert_eq!((seen.by.as_str(), seen.resource.as_str()), ("root", "Topic:orders"));
    assert_eq!(seen.to_string(), "query messages key=invoice-7");
    for (by, outcome) in [("", Outcome::Failure), ("alice", Outcome::Failure), ("alice", Outcome::Success)] {
        awaited(&cluster, by, |of| {
            (of.kind, of.by.as_str(), of.outcome) == (Kind::SignIn, by, Some(outcome))
        })
        .await;
    }

    // A node that stops reports the repeats that it has counted.
    assert!(cluster.cluster.terminate(Member::Nameserver(1), PATIENCE).await.unwrap().success());
    let all = events(&cluster.root).await;
    let denials = Vec::from_iter(all.iter().filter(|event| event.kind == Kind::Denial));
    assert!(denials.len() <= 2 && denials.iter().all(|of| of.by == "alice" && of.resource == "Topic:orders"));
    assert_eq!(denials.iter().filter_map(|event| event.count).sum::<u64>(), 40);
    assert_eq!(denials[0].action, "show topic");
    let text: String = all.iter().map(Event::to_line).collect();
    for secret in [SECRET, Who::ROOT.secret, mistyped.user, mistyped.secret] {
        assert!(!text.contains(secret), "{secret}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_topic_is_read_only_and_needs_a_rule_with_its_name() {
    let cluster = Secured::start().await;
    for line in [
        "send --topic TOPIC --body forged",
        "admin topic delete TOPIC --yes",
        "admin topic create TOPIC --group group-2",
        "admin topic spread TOPIC",
        "admin topic update TOPIC --queues 2",
        "admin topic set TOPIC --retention 1m --yes",
    ] {
        let (is_good, told) = cluster.type_in(Who::ROOT, &line.replace("TOPIC", AUDIT_TOPIC));
        assert!(!is_good && (told.contains("read-only") || told.contains("not writable")), "{line}: {told}");
    }
    // A send that names its queue ignores the topic's `perm`.
    let fields = [("producerGroup", "p"), ("topic", AUDIT_TOPIC), ("queueId", "0"), ("sysFlag", "0")];
    let rest =
        [("defaultTopic", "TBW102"), ("defaultTopicQueueNums", "1"), ("bornTimestamp", "1"), ("flag", "0")];
    let sent =
        ask(&cluster, Who::ROOT, BROKER, request::SEND_MESSAGE, &[fields, rest].concat(), "forged").await;
    assert_eq!(sent.code, response::NO_PERMISSION, "{:?}", sent.remark);
    let attempt = awaited(&cluster, "the denial", |event| event.kind == Kind::Denial).await;
    assert_eq!((attempt.by.as_str(), attempt.action.as_str()), ("root", "produce"));

    let receive = format!("receive --topic {AUDIT_TOPIC} --group collector --filter change --wait 30s");
    succeeds(&cluster, Who::ROOT, "admin acl create alice --resources *,Topic:*,Topic:__* --actions All");
    cluster.until("the rules", async || cluster.type_in(ALICE, "admin topic list").0).await;
    assert!(!succeeds(&cluster, ALICE, "admin topic list").contains(AUDIT_TOPIC));
    is_rejected(&cluster, ALICE, &receive, "only a rule with that exact name");
    succeeds(
        &cluster,
        Who::ROOT,
        &format!("admin acl create alice --resources Topic:{AUDIT_TOPIC} --actions Sub"),
    );
    let is_received = async || cluster.type_in(ALICE, &receive).1.contains("the first administrator");
    cluster.until("the first event", is_received).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn verify_detects_an_altered_a_shortened_and_a_rewritten_export() {
    let cluster = Secured::start_small().await;
    let path = cluster.files.path().join("audit.jsonl");
    let export = format!("admin audit export --to {}", path.display());
    succeeds(&cluster, Who::ROOT, &export);
    is_rejected(&cluster, Who::ROOT, &export, "never replaces a file");
    let exported = std::fs::read_to_string(&path).unwrap();
    let lines = Vec::from_iter(exported.lines());
    let verify = |text: &str, who: Who, flag: &str| {
        std::fs::write(&path, text).unwrap();
        cluster.type_in(who, &format!("admin audit verify {}{flag}", path.display()))
    };
    let offline = |text: &str| verify(text, Who::NOBODY, " --offline");
    assert!(verify(&exported, Who::ROOT, "").1.contains("intact and match the cluster"));
    assert!(offline(&format!("\u{feff}{}", exported.replace('\n', "\r\n"))).0);

    let without = |index: usize| [&lines[..index], &lines[index + 1..]].concat().join("\n");
    for (text, problem) in [
        (exported.replacen("root", "rook", 1), "event 1 was altered"),
        (without(0), "event 1 is missing"),
        (without(1), "event 2 is missing"),
        (without(lines.len() - 2), "is missing"),
        (without(lines.len() - 1), "has no trailer"),
        (String::new(), "has no audit events"),
    ] {
        let (is_good, told) = offline(&text);
        assert!(!is_good && told.contains(problem), "{problem}: {told}");
    }
    let collected = without(lines.len() - 1);
    assert!(!verify(&collected, Who::ROOT, "").0 && verify(&collected, Who::ROOT, " --collected").0);

    let mut chain = Chain { first: 1, next: 1, hash: String::new() };
    let forge =
        |line: &&str| chain.append(Event::parse(line.replace("alice", "bob").as_bytes()).unwrap()) + "\n";
    let forged: String = lines[..lines.len() - 1].iter().map(forge).collect();
    let (is_good, told) = verify(&(forged + &chain.trailer().to_line()), Who::ROOT, "");
    assert!(!is_good && told.contains("the file was rewritten"), "{told}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_audit_log_a_change_is_rejected_and_a_repair_waits_in_the_journal() {
    let mut cluster = Secured::start().await;
    let others = [Member::Broker(2), Member::Broker(3)];
    cluster.cluster.kill_all(&others).unwrap();
    let address = cluster.cluster.access_point(Member::Broker(1)).unwrap();
    let options = ClientOptions { total_deadline: Duration::from_secs(8), ..Who::ROOT.options() };
    let root = Client::connect(&address, options).await.unwrap().admin();
    let mut admin = wire::admin_client::AdminClient::new(cluster.channel.clone());
    let delete = Who::ROOT.request(wire::DeleteTopicRequest { name: "orders".to_owned() });
    let rejected = admin.delete_topic(delete).await.unwrap_err();
    assert!(rejected.message().contains("the audit log cannot be written"), "{rejected}");
    root.drain_node(wire::DrainNodeRequest { node: 1, cancel: true, ..Default::default() }).await.unwrap();

    cluster.cluster.kill(Member::Broker(1)).unwrap();
    for member in cluster.cluster.brokers().collect::<Vec<_>>() {
        cluster.cluster.restart(member).unwrap();
    }
    cluster.cluster.wait_ready(PATIENCE).await.unwrap();
    let is_repair = |of: &Event| of.action == "drain node" && of.outcome == Some(Outcome::Success);
    assert_eq!(awaited(&cluster, "the journal", is_repair).await.by, "root");
    succeeds(&cluster, Who::ROOT, "admin topic show orders");
}
