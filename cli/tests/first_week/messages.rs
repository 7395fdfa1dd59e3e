use std::io::{BufRead as _, BufReader, Write as _};

use ledgermq::cluster::Member::Broker;
use ledgermq::cluster::{Cluster, ClusterPlan};
use ledgermq_client::Client;
use ledgermq_proto::admin::TailMessagesRequest;
use serde_json::Value;

use crate::{PATIENCE, Running, Shell};

/// The commands go through the nameserver.
async fn start(change: impl FnOnce(&mut ClusterPlan)) -> (Shell, Cluster) {
    let mut shell = Shell::new();
    let cluster = shell.start(change, |_| {}).await;
    shell.variables = vec![("LEDGERMQ_ENDPOINT", cluster.nameserver_access_points())];
    (shell, cluster)
}

fn numbers(range: std::ops::Range<u32>) -> String {
    range.map(|number| format!("{number}\n")).collect()
}

fn sorted(text: &str) -> Vec<&str> {
    let mut lines = Vec::from_iter(text.lines());
    lines.sort_unstable();
    lines
}

#[tokio::test]
async fn lines_are_sent_in_order_and_tail_consumes_none() {
    let (shell, _cluster) = start(|_| {}).await;
    shell.run("topic create orders.eu");
    let input = format!("\u{feff}first\r\n\r\n{}last", numbers(0..700));
    let sent = shell.pipe(input.as_bytes(), "send --topic orders.eu --lines");
    assert!(sent.is_success && sent.errors.contains("empty lines skipped: 1"), "{sent:?}");
    assert_eq!(sent.output.lines().count(), 702);

    let all = format!("first\n{}last\n", numbers(0..700));
    assert_eq!(shell.run("tail orders.eu --from oldest --no-follow"), all);
    assert_eq!(shell.run("tail --topic orders.eu --from 1h --count 2"), "first\n0\n");
    assert_eq!(shell.run("tail orders.eu --no-follow"), "");
    let shown: Value = serde_json::from_str(&shell.run("topic show orders.eu --json")).unwrap();
    assert_eq!(shown["consumptions"], serde_json::json!([]));
    assert_eq!(sorted(&shell.run("receive --topic orders.eu --group billing.eu --count 702")), sorted(&all));
    shell.run("group reset billing.eu orders.eu --to 1h");
    let measured = shell
        .pipe(b"", "bench produce --topic orders.eu --duration 1s --warm-up 0s --producers 1 --in-flight 1");
    assert!(
        measured.is_success && measured.errors.contains("unoptimised") != ledgermq_broker::IS_OPTIMISED,
        "{measured:?}"
    );
}

#[tokio::test]
async fn tail_keeps_its_start_and_its_end_while_messages_arrive() {
    let (shell, cluster) = start(|_| {}).await;
    shell.run("topic create orders");
    shell.run("send --topic orders --body early");
    let admin = Client::connect(&cluster.broker_access_points(), cluster.options()).await.unwrap().admin();
    for (from_ms, stop_at_end, expected) in [(0, true, 1), (0, false, 3), (u64::MAX, false, 0)] {
        let topic = "orders".to_owned();
        let request =
            TailMessagesRequest { topic, from_ms: Some(from_ms), stop_at_end, ..Default::default() };
        let after = admin.tail_messages(request.clone()).await.unwrap().next;
        shell.run("send --topic orders --body late");
        let page = admin.tail_messages(TailMessagesRequest { after, ..request }).await.unwrap();
        assert_eq!((page.messages.len(), page.has_more), (expected, false));
    }
}

#[tokio::test]
async fn a_line_that_cannot_be_sent_is_named_after_those_before_it_are_stored() {
    let (shell, _cluster) = start(|_| {}).await;
    shell.run("topic create orders");
    let largest = "x".repeat(4 * 1024 * 1024);
    let sent =
        shell.pipe(format!("a\n{largest}\r\n{largest}x\nb\n").as_bytes(), "send --topic orders --lines");
    assert!(
        !sent.is_success && sent.errors.contains("line 3") && sent.errors.contains("4194304"),
        "{sent:?}"
    );
    assert!(shell.run("tail orders --from oldest --no-follow") == format!("a\n{largest}\n"));
    assert!(shell.pipe(b"\xFF\xFEa\0\n\0", "send --topic orders --lines").errors.contains("UTF-16"));
    assert!(shell.pipe(b"\na\n", "send --topic missing --lines").errors.contains("line 2"));
    shell.fails("tail missing.eu", "there is no topic missing.eu");
    shell.fails("tail orders --queue 8", "no such queue");
    shell.fails("tail orders --sql region~=", "filter");
}

#[tokio::test]
async fn a_purge_through_an_offset_keeps_the_later_messages() {
    let (shell, _cluster) = start(|_| {}).await;
    shell.run("topic create orders --queues 1");
    for body in ["a", "b", "c"] {
        shell.run(&format!("send --topic orders --body {body}"));
    }
    for (options, why) in
        [("--through 1", "needs --queue"), ("--partition 0 --through 3", "end before offset 3")]
    {
        let ended = shell.pipe(b"", &format!("topic purge orders {options}"));
        assert!(!ended.is_success && ended.errors.contains(why), "{ended:?}");
    }
    assert!(shell.run("topic purge orders --partition 0 --through 1").contains("deleted 2 messages"));
    assert!(shell.run("topic purge orders --partition 0 --through 0").contains("deleted 0 messages"));
    assert_eq!(shell.run("tail orders --no-follow --from oldest"), "c\n");
}

#[tokio::test]
async fn tail_selects_by_offset_and_filter_and_decodes() {
    let (shell, _cluster) = start(|_| {}).await;
    shell.run("topic create orders --queues 1");
    for (body, tag, region) in [("a", "red", "eu"), ("b", "blue", "us"), ("c", "green", "eu")] {
        shell.run(&format!("send --topic orders --body {body} --tag {tag} --property region={region}"));
    }
    let tail = |options| shell.run(&format!("tail orders --no-follow {options}"));
    assert_eq!(tail("--partition 0 --offset 1"), "b\nc\n");
    assert_eq!(tail("--from oldest --filter red~||~blue"), "a\nb\n");
    assert_eq!(tail("--from oldest --sql region~=~'eu'"), "a\nc\n");
    let line: Value = serde_json::from_str(&tail("--queue 0 --offset 2 --json")).unwrap();
    assert_eq!((&line["body"], &line["tag"], &line["offset"]), (&"c".into(), &"green".into(), &2.into()));

    shell.run("topic purge orders");
    shell
        .write("order.avsc", r#"{"type":"record","name":"Order","fields":[{"name":"cents","type":"long"}]}"#);
    assert!(shell.pipe(&[0x54], "send --topic orders --body -").is_success);
    let ended = shell.pipe(b"", "tail orders --offset 0 --no-follow --schema order.avsc");
    assert_eq!(serde_json::from_str::<Value>(&ended.output).unwrap(), serde_json::json!({ "cents": 42 }));
    assert!(ended.errors.contains("3 offsets were deleted"), "{ended:?}");
}

#[tokio::test]
async fn a_broadcast_instance_stops_at_its_count_and_resumes_with_the_next_message() {
    let (shell, _cluster) = start(|_| {}).await;
    shell.run("topic create prices --queues 1 --group group-1");
    assert!(shell.pipe(numbers(0..20).as_bytes(), "send --topic prices --lines").is_success);
    for range in [0..3, 3..4, 4..20] {
        let line = format!(
            "receive --topic prices --group caches --broadcast a --from oldest --count {}",
            range.len()
        );
        assert_eq!(shell.run(&line), numbers(range));
    }
}

#[tokio::test]
async fn a_search_prints_the_matches_by_time_and_does_not_count_a_binary_body_as_searched() {
    let (shell, _cluster) = start(|_| {}).await;
    shell.run("topic create orders --queues 4");
    let padding = "x".repeat(600);
    for number in 0..8 {
        shell.run(&format!(
            r#"send --topic orders --body {{"padding":"{padding}","name":"M\u00fcller{number}"}}"#
        ));
    }
    assert!(shell.pipe(b"\x08\x2a", "send --topic orders --body -").is_success);
    let ended = shell.pipe(b"", "message search orders Müller");
    let numbers = String::from_iter(ended.output.split("Müller").skip(1).map(|rest| &rest[..1]));
    assert_eq!(numbers, "01234567", "{ended:?}");
    assert!(
        ended.errors.contains("searched 8 of 9 messages; 8 match") && ended.errors.contains("binary"),
        "{ended:?}"
    );
    let found: Value = serde_json::from_str(&shell.run("message search orders Müller3 --json")).unwrap();
    assert_eq!(found["messages"][0]["excerpt"]["matched"], "Müller3");
}

#[tokio::test]
async fn tail_follows_two_broker_groups_through_a_failover_and_notices_a_new_topic() {
    let (mut shell, mut cluster) = start(|plan| (plan.brokers, plan.groups) = (3, 2)).await;
    shell.variables = vec![("LEDGERMQ_ENDPOINT", cluster.broker_access_points())];
    shell.run("topic create orders");
    shell.run("send --topic orders --body before");
    let mut tail = Running(shell.command("tail orders").spawn().unwrap());
    let mut notes = BufReader::new(tail.0.stderr.take().unwrap()).lines().map(Result::unwrap);
    let mut lines = BufReader::new(tail.0.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(notes.any(|note| note.contains("following orders")));

    // Each line arrives while the input is still open.
    let send = Running(shell.command("send --topic orders --lines --timeout 60s").spawn().unwrap());
    for node in 1..=3 {
        cluster.kill_all(&[Broker(node)]).unwrap();
        for number in 0..8 {
            writeln!(send.0.stdin.as_ref().unwrap(), "{node}.{number}").unwrap();
            assert_eq!(lines.next().unwrap(), format!("{node}.{number}"));
        }
        cluster.restart(Broker(node)).unwrap();
        cluster.wait_ready(PATIENCE).await.unwrap();
    }
    shell.run("topic delete orders --timeout 60s");
    shell.run("topic create orders --timeout 60s");
    assert!(notes.any(|note| note.starts_with("ledgermq: ") && note.contains("topic")));
    assert_eq!(lines.next(), None);
    assert!(!tail.0.wait().unwrap().success());
}
