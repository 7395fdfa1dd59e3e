//! Searching in bodies, decoding, skipping, emptying and the warning about expiry, for messages and consumer groups of
//! Kafka and of RocketMQ, over two broker groups.

use ledgermq_kafka::ErrorCode;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::show_decoded_message_request::By;
use ledgermq_proto::admin::{self as wire, SearchMessagesRequest, SkipMessagesRequest};
use ledgermq_proto::rocketmq::{Code, Encoding, MessageType};
use ledgermq_records::Codec;
use serde_json::json;
use tokio::runtime::Runtime;
use tonic::transport::Channel;

use super::client::{batch, values};
use super::groups::{GROUP, Member};
use super::transactions::Teller;
use super::{Client, admin, start, start_with};
use crate::remoting_messages::zlib;
use crate::support::client::{Receive, id, message};
use crate::support::{self, Cluster, PATIENCE, eventually};

/// Blocking calls to one node.
struct Operator {
    admin: AdminClient<Channel>,
    rocketmq: support::Client,
    runtime: Runtime,
}

macro_rules! call {
    ($operator:expr, $method:ident($request:expr)) => {
        $operator.runtime.block_on($operator.admin.clone().$method($request)).map(tonic::Response::into_inner)
    };
}

impl Operator {
    fn at(cluster: &Cluster, node: usize) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let rocketmq = runtime.block_on(support::Client::connect(&cluster.nodes[node].client_addr()));
        Self { admin: runtime.block_on(support::admin(cluster, node)), rocketmq, runtime }
    }

    /// A topic with one queue, in the first broker group.
    fn create(&self, topic: &str) {
        let request = wire::CreateTopicRequest {
            name: topic.into(),
            queues: 1,
            groups: vec!["g".into()],
            message_type: 0,
        };
        call!(self, create_topic(request)).expect("created");
    }

    fn send(&self, topic: &str, id: &str, body: &[u8], encoding: Encoding) {
        let mut message = message(topic, id, "");
        message.body = body.to_vec().into();
        let properties = message.system_properties.as_mut().expect("system properties");
        (properties.body_encoding, properties.body_digest) = (encoding.into(), None);
        self.runtime.block_on(self.rocketmq.send(message));
    }

    /// The sorted bodies of the remaining pages, and the last page.
    fn search(&self, mut request: SearchMessagesRequest) -> (Vec<String>, wire::MessageSearchPage) {
        let (mut bodies, mut reason) = (Vec::new(), String::new());
        loop {
            let page = eventually("a page", || {
                call!(self, search_messages(request.clone())).inspect_err(|error| eprintln!("{error}")).ok()
            });
            bodies
                .extend(page.messages.iter().map(|found| String::from_utf8_lossy(&found.body).into_owned()));
            reason += &page.unread_reason;
            if page.next.is_empty() {
                bodies.sort();
                return (bodies, wire::MessageSearchPage { unread_reason: reason, ..page });
            }
            request.after = page.next;
        }
    }

    /// The offset and the `[match]` with its context for all pages, and the last page with the first reason.
    fn excerpts(&self, mut request: SearchMessagesRequest) -> (Vec<String>, wire::MessageSearchPage) {
        let (mut found, mut reasons) = (Vec::new(), Vec::new());
        loop {
            let wire::BodySearchPage { page, excerpts } =
                call!(self, search_bodies(request.clone())).expect("a page");
            let page = page.expect("its counts");
            assert!(
                excerpts.len() == page.messages.len()
                    && (request.max == 0 || excerpts.len() <= request.max as usize)
            );
            for (message, wire::Excerpt { before, matched, after }) in page.messages.iter().zip(excerpts) {
                found.push(format!("{} {before}[{matched}]{after}", message.offset()));
            }
            reasons.push(page.unread_reason.clone());
            if page.next.is_empty() {
                let unread_reason = reasons.into_iter().find(|reason| !reason.is_empty()).unwrap_or_default();
                return (found, wire::MessageSearchPage { unread_reason, ..page });
            }
            request.after = page.next;
        }
    }

    fn skip(&self, request: &SkipMessagesRequest) -> (u64, u64, u64) {
        let preview = eventually("a preview", || {
            call!(self, preview_skip(request.clone())).inspect_err(|error| eprintln!("{error}")).ok()
        });
        let (first, created_ms) = (preview.first.as_ref().expect("a place").offset, preview.created_ms);
        let confirmed =
            SkipMessagesRequest { through: Some(preview.through), first, created_ms, ..request.clone() };
        for (outdated, reason) in [
            (SkipMessagesRequest { first: first + 1, ..confirmed.clone() }, "has gone back"),
            (SkipMessagesRequest { created_ms: created_ms - 1, ..confirmed.clone() }, "was created at"),
        ] {
            assert_rejected(call!(self, skip_messages(outdated)), reason);
        }
        let done = call!(self, skip_messages(confirmed));
        assert_eq!(done.expect("skipped"), preview);
        (preview.through, preview.skipped, preview.again)
    }
}

fn for_text(topic: &str, text: &str) -> SearchMessagesRequest {
    SearchMessagesRequest { topic: topic.to_owned(), text: text.to_owned(), ..Default::default() }
}

#[track_caller]
fn assert_rejected<T: std::fmt::Debug>(result: Result<T, tonic::Status>, reason: &str) {
    let status = result.expect_err(reason);
    assert!(status.message().contains(reason), "expected {reason}: {status}");
}

#[test]
fn a_search_finds_each_match_once_in_every_codec_and_continues_on_another_node_after_a_failover() {
    let mut cluster = start(3, 2);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let (mut client, mut expected) = (Client::of(&cluster.nodes[leader]), Vec::new());
    client.create("orders");
    for (partition, codec) in [0, 1, 4, 6, 7].into_iter().zip(Codec::ALL) {
        let bodies = Vec::from_iter(
            (0..20).map(|n| format!("{} {} {n}", if n % 7 == 0 { "bad" } else { "good" }, codec.name())),
        );
        client.append("orders", partition, &batch(&bodies, codec));
        expected.extend(bodies.into_iter().filter(|body| body.starts_with("bad")));
    }
    let operator = Operator::at(&cluster, leader);
    operator.send("orders", "zlib", &zlib(b"bad zlib"), Encoding::Gzip);
    operator.send("orders", "plain", b"too bad", Encoding::Identity);
    expected.extend(["bad zlib".to_owned(), "too bad".to_owned()]);
    expected.sort();
    for (max, max_searched) in [(0, 0), (1, 0), (0, 3)] {
        let (found, last) =
            operator.search(SearchMessagesRequest { max, max_searched, ..for_text("orders", "bad") });
        assert_eq!((&found, last.searched, last.total, last.unread), (&expected, 102, 102, 0));
    }

    let first = call!(
        operator,
        search_messages(SearchMessagesRequest { max_searched: 5, ..for_text("orders", "bad") })
    )
    .unwrap();
    assert_eq!((first.messages.len(), first.searched, first.total), (1, 5, 102));
    cluster.nodes[leader].kill();
    let operator = Operator::at(&cluster, follower);
    let (rest, last) =
        operator.search(SearchMessagesRequest { after: first.next, ..for_text("orders", "bad") });
    expected.retain(|body| first.messages[0].body != body.as_bytes());
    assert_eq!((rest, last.searched), (expected, 102));
}

#[test]
fn a_search_compares_json_fields_within_a_time_range_and_reports_what_it_cannot_read() {
    let cluster = start(1, 2);
    let (mut client, operator) = (Client::of(&cluster.nodes[0]), Operator::at(&cluster, 0));
    operator.create("orders");
    client.create("orders");
    let bodies = [
        r#"{"customer":{"id":7},"items":[{"sku":"a"},{"sku":"b"}]}"#,
        r#"{"customer":{"id":"\u0037"}}"#,
        r#"{"customer":{"id":77},"id":7}"#,
        "\0\0\0\0\x01{\"customer\": {\"id\": 7}}",
        r#"{"customer":7}"#,
        "customer 7",
        r#"{"customer":{"id":7"#,
    ];
    client.append("orders", 0, &batch(&bodies, Codec::Lz4));
    for (field, text, matches) in
        [("customer.id", "7", &[3, 1, 0][..]), ("items.1.sku", "b", &[0]), ("id", "", &[2])]
    {
        let (found, _) =
            operator.search(SearchMessagesRequest { field: field.into(), ..for_text("orders", text) });
        assert_eq!(found, Vec::from_iter(matches.iter().map(|at| bodies[*at])), "{field}");
    }
    // A count that depended on the text would reveal the bodies that a Deny rule hides.
    for text in ["7", "absent"] {
        let (_, last) =
            operator.search(SearchMessagesRequest { field: "customer".into(), ..for_text("orders", text) });
        assert!(
            last.unread == 2 && last.unread_reason.starts_with("g:0:5: the body is not JSON"),
            "{last:?}"
        );
    }

    let count = |from_ms, to_ms| {
        call!(
            operator,
            show_message_count(wire::ShowMessageCountRequest { topic: "orders".into(), from_ms, to_ms })
        )
        .unwrap()
    };
    let between = count(0, 0).to_ms;
    eventually("a later time", || (count(0, 0).to_ms > between).then_some(()));
    operator.send("orders", "late", b"late customer", Encoding::Identity);
    operator.send("orders", "damaged", &zlib(b"customer")[..8], Encoding::Gzip);
    assert_eq!((count(0, between).messages, count(between, 0).messages), (7, 2));
    let (found, last) =
        operator.search(SearchMessagesRequest { to_ms: between, ..for_text("orders", "customer") });
    assert_eq!((found.len(), last.total, last.unread), (7, 7, 0));
    let (found, last) =
        operator.search(SearchMessagesRequest { from_ms: between, ..for_text("orders", "customer") });
    assert_eq!((found, last.unread), (vec!["late customer".to_owned()], 1));
    assert!(last.unread_reason.contains("g:0:8: the compressed body is damaged"), "{last:?}");

    for (request, reason) in [
        (for_text("orders", ""), "specify a text"),
        (for_text("orders", &"x".repeat(1_025)), "text has 1025 bytes; the limit is 1024"),
        (for_text("missing", "x"), "missing"),
        (SearchMessagesRequest { field: "items[0]".into(), ..for_text("orders", "") }, "items.0.sku"),
        (
            SearchMessagesRequest { after: "1:2".into(), ..for_text("orders", "x") },
            "is not the `next` of a search",
        ),
        (SearchMessagesRequest { from_ms: 2, to_ms: 1, ..for_text("orders", "x") }, "must be later"),
    ] {
        assert_rejected(call!(operator, search_messages(request)), reason);
    }
}

#[test]
fn a_search_finds_text_as_it_is_shown_and_numbers_by_their_value() {
    let cluster = start(1, 2);
    let (mut client, operator) = (Client::of(&cluster.nodes[0]), Operator::at(&cluster, 0));
    operator.create("orders");
    client.create("orders");
    let long = format!(r#"{{"a":"{0}needle{0}"}}"#, "x".repeat(2_000));
    let bodies = [
        r#"{"name":"M\u00fcller \"\u5f20\""}"#,
        r#"{"url":"a\/b \ud83d\ude00"}"#,
        r#"{"path":"\\u00fc \u202e\ud83d"}"#,
        "{\n  \"amount\" : 250.00\n}",
        r#"{"amount":"250.0"}"#,
        r#"{"amount":2.5e2}"#,
        r#"{"amount":"0250"}"#,
        r#"{"amount":9007199254740993}"#,
        r#"{"a":{},"a.b":{"c.d":[1]}}"#,
        long.as_str(),
    ];
    client.append("orders", 0, &batch(&bodies, Codec::Zstd));
    let around = format!("9 …{}[needle]{}…", "x".repeat(24), "x".repeat(40));
    for (field, text, expected) in [
        ("", "ü", &[r#"0 {"name":"M[ü]ller \"张\""}"#][..]),
        ("", r#"r \"张"#, &[r#"0 {"name":"Mülle[r \"张]\""}"#]),
        ("", r#"r "张"#, &[r#"0 {"name":"Mülle[r "张]""}"#]),
        ("", r"M\u00fc", &[r#"0 {"name":"[M\u00fc]ller \"\u5f20\""}"#]),
        ("", "/b 😀", &[r#"1 {"url":"a[/b 😀]"}"#]),
        ("", "path", &[r#"2 {"[path]":"\\u00fc \u202e\ud83d"}"#]),
        ("", r#""amount": 250"#, &[r#"3 {["amount": 250].00}"#]),
        ("", "needle", &[around.as_str()]),
        (
            "amount",
            "250",
            &[r#"3 { "amount" : [250.00] }"#, r#"4 {"amount":["250.0"]}"#, r#"5 {"amount":[2.5e2]}"#],
        ),
        ("amount", "25", &[]),
        ("amount", "-250", &[]),
        ("amount", "9007199254740992", &[]),
        ("a.b.c.d.0", "1", &[r#"8 {"a":{},"a.b":{"c.d":[[1]]}}"#]),
    ] {
        let (found, last) =
            operator.excerpts(SearchMessagesRequest { field: field.into(), ..for_text("orders", text) });
        assert!(found == expected && last.unread == 0, "{field} {text}: {found:?} {last:?}");
    }

    operator.send("orders", "binary", b"\x08\x2a\x12\x03abc", Encoding::Identity);
    let (found, last) = operator.excerpts(for_text("orders", "abc"));
    assert_eq!((found, last.unread), (vec!["10  * [abc]".to_owned()], 0));
    let (_, last) = operator.excerpts(for_text("orders", "42"));
    assert!(last.unread == 1 && last.unread_reason.starts_with("g:0:10: only the bytes"), "{last:?}");
}

#[test]
fn a_search_decodes_bodies_and_counts_each_that_it_cannot_decode_once() {
    const ORDERS: u16 = 90;
    let folder = tempfile::tempdir().unwrap();
    let avro = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"},
        {"name":"amount","type":{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}}]}"#;
    std::fs::write(folder.path().join("orders.avsc"), avro).unwrap();
    std::fs::write(
        folder.path().join("clicks.proto"),
        r#"syntax = "proto3"; message Click { int64 ms = 1; }"#,
    )
    .unwrap();
    let closed = format!("http://127.0.0.1:{}", support::free_ports(1)[0]);
    let cluster = start_with(1, |config| {
        let files = ["orders={}/orders.avsc", "clicks={}/clicks.proto"];
        config.schemas.files =
            files.map(|entry| entry.replace("{}", &folder.path().to_string_lossy())).to_vec();
        config.schemas.registry.clone_from(&closed);
    });
    let (mut client, operator) = (Client::of(&cluster.nodes[0]), Operator::at(&cluster, 0));
    for topic in ["orders", "clicks", "events"] {
        operator.create(topic);
        client.create(topic);
    }
    let order = |n: u16| match n % 6 {
        0 => b"\x54\x04\x61\xa8".to_vec(),
        1 => b"\xff".to_vec(),
        2 => br#"{"amount":250}"#.to_vec(),
        3 => vec![0xff; ledgermq_schemas::BODY_BYTES_MAX + 1],
        _ => b"\x02\x02\x01".to_vec(),
    };
    for n in (0..ORDERS).step_by(6) {
        client.append("orders", 0, &batch(&Vec::from_iter((n..n + 6).map(order)), Codec::Lz4));
    }
    let pair =
        |n| [format!(r#"{n} {{"id":42,"amount":["250.00"]}}"#), format!(r#"{} {{"amount":[250]}}"#, n + 2)];
    let expected = Vec::from_iter((0..ORDERS).step_by(6).flat_map(pair));
    for (max, max_searched) in [(0, 0), (1, 0), (3, 0), (0, 7)] {
        let request =
            SearchMessagesRequest { field: "amount".into(), max, max_searched, ..for_text("orders", "250") };
        let (found, last) = operator.excerpts(request);
        assert_eq!((&found, last.searched, last.unread), (&expected, 90, 30), "{max} {max_searched}");
        assert!(last.unread_reason.starts_with("g:0:1: the body cannot be decoded"), "{last:?}");
    }

    operator.send("clicks", "known", &zlib(b"\x08\xe7\x24"), Encoding::Gzip);
    operator.send("clicks", "newer", b"\x08\x01\x10\xe7\x24", Encoding::Identity);
    let (found, last) = operator.excerpts(for_text("clicks", "4711"));
    assert_eq!((found, last.unread), (vec![r#"0 {"ms":"[4711]"}"#.to_owned()], 1));
    assert!(last.unread_reason.starts_with("g:0:1: the schema lacks fields"), "{last:?}");

    // More schemas than one step fetches.
    let events = Vec::from_iter((0..40).map(|id| [0, 0, 0, 0, id, 0x54]));
    client.append("events", 0, &batch(&events, Codec::None));
    let (found, last) = operator.excerpts(for_text("events", "42"));
    assert_eq!((found.len(), last.searched, last.unread), (0, 40, 40));
    assert!(last.unread_reason.starts_with("g:0:0: the schema registry is unreachable"), "{last:?}");
}

#[test]
fn a_search_and_a_skip_pass_over_aborted_records_and_markers() {
    let cluster = start(1, 2);
    let (mut client, operator) = (Client::of(&cluster.nodes[0]), Operator::at(&cluster, 0));
    client.create("transfers");
    let teller = Teller::init(&mut client, 600_000).unwrap();
    for (sequence, value, commits) in [(0, "x aborted", false), (1, "x committed", true)] {
        teller.transfer(&mut client, sequence, value);
        assert_eq!(teller.end(&mut client, commits), ErrorCode::NONE);
    }
    teller.transfer(&mut client, 2, "x open");
    let (found, last) = operator.search(for_text("transfers", "x"));
    assert_eq!((found, last.searched, last.unread), (vec!["x committed".to_owned(); 2], 10, 2));
    assert!(last.unread_reason.contains("a transaction is open"), "{last:?}");

    let mut member = Member::at(client);
    assert_eq!(member.commit("transfers", 7, 1), ErrorCode::NONE);
    assert_eq!(member.commit("transfers", 0, 0), ErrorCode::NONE);
    let request = SkipMessagesRequest {
        consumer_group: GROUP.into(),
        topic: "transfers".into(),
        partition: Some(7),
        ..Default::default()
    };
    assert_eq!(operator.skip(&request), (2, 1, 0));
    assert_eq!((member.committed("transfers", 7), member.committed("transfers", 0)), (3, 0));
    // A late retry does not move the group back.
    assert_eq!(member.commit("transfers", 7, 4), ErrorCode::NONE);
    assert_eq!(operator.skip(&SkipMessagesRequest { through: Some(2), ..request.clone() }), (2, 0, 0));
    assert_eq!(member.committed("transfers", 7), 4);
    for (request, reason) in [
        (request.clone(), "through: specify"),
        (SkipMessagesRequest { through: Some(5), ..request.clone() }, "end before offset 5"),
        (SkipMessagesRequest { through: Some(0), partition: Some(8), ..request }, "partition is 8"),
    ] {
        assert_rejected(call!(operator, skip_messages(request)), reason);
    }
}

#[test]
fn a_rocketmq_group_skips_the_message_that_it_holds() {
    let cluster = start(1, 2);
    let operator = Operator::at(&cluster, 0);
    operator.create("orders");
    operator.create("unread");
    for id in ["bad", "held", "waiting"] {
        operator.send("orders", id, b"body", Encoding::Identity);
    }
    let receive = |batch| {
        let receive = Receive { batch, poll: PATIENCE, invisible: 20 * PATIENCE, ..Receive::default() };
        let (code, messages) =
            operator.runtime.block_on(operator.rocketmq.receive("orders", "billing", receive));
        assert_eq!(code, Code::Ok);
        Vec::from_iter(messages.iter().map(|message| id(message).to_owned()))
    };
    assert_eq!(receive(2), ["bad", "held"]);
    let request = SkipMessagesRequest {
        consumer_group: "billing".into(),
        topic: "orders".into(),
        group: "g".into(),
        ..Default::default()
    };
    assert_eq!(operator.skip(&request), (0, 1, 0));
    assert_eq!(receive(32), ["waiting"]);
    assert_eq!(operator.skip(&SkipMessagesRequest { through: Some(2), ..request.clone() }), (2, 2, 0));
    for (request, reason) in [
        (request.clone(), "has consumed all"),
        (SkipMessagesRequest { queue: 1, ..request.clone() }, "has no queue 1"),
        (SkipMessagesRequest { topic: "unread".into(), ..request.clone() }, "has no position"),
        (SkipMessagesRequest { consumer_group: "misspelled".into(), ..request }, "no consumer group"),
    ] {
        assert_rejected(call!(operator, preview_skip(request)), reason);
    }
}

#[test]
fn a_purge_deletes_exactly_what_its_preview_counted() {
    let cluster = start(1, 2);
    let (mut client, operator) = (Client::of(&cluster.nodes[0]), Operator::at(&cluster, 0));
    client.create("orders");
    for partition in [0, 1, 7] {
        client.append("orders", partition, &batch(&["old", "old"], Codec::Zstd));
    }
    let preview = |topic: &str, partition| {
        call!(
            operator,
            preview_purge(wire::PreviewPurgeRequest { topic: topic.into(), partition, ..Default::default() })
        )
    };
    let purge = |wire::PurgePreview { ends, created_ms, .. }| {
        call!(operator, purge_topic(wire::PurgeTopicRequest { topic: "orders".into(), ends, created_ms }))
            .map(|done| done.messages)
    };
    assert_eq!(purge(preview("orders", Some(1)).unwrap()).unwrap(), 2);
    assert_eq!([0, 1, 7].map(|partition| client.offset("orders", partition, -2).offset), [0, 2, 0]);

    let all = preview("orders", None).unwrap();
    assert_eq!((all.messages, all.ends.len()), (4, 2));
    client.append("orders", 7, &batch(&["new"], Codec::None));
    let mut beyond = all.clone();
    beyond.ends[1].offset = 9;
    assert_rejected(purge(beyond), "offset is 9");
    assert_rejected(purge(wire::PurgePreview { created_ms: 1, ..all.clone() }), "preview the purge again");
    assert_eq!((purge(all.clone()).unwrap(), purge(all).unwrap()), (4, 0));
    assert_eq!(values(&client.read("orders", 7, 2)), ["new"]);
    assert_eq!(operator.search(for_text("orders", "old")).0, [""; 0]);

    let lite = wire::CreateTopicRequest {
        name: "lite".into(),
        message_type: MessageType::Lite.into(),
        ..Default::default()
    };
    call!(operator, create_topic(lite)).unwrap();
    assert_rejected(preview("lite", None), "cannot be emptied");
}

#[test]
fn a_body_is_decoded_by_the_file_of_its_topic_or_returned_with_the_reason() {
    let file = tempfile::Builder::new().suffix(".avsc").tempfile().unwrap();
    std::fs::write(&file, r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}"#)
        .unwrap();
    let closed = format!("http://127.0.0.1:{}", support::free_ports(1)[0]);
    let cluster = start_with(1, |config| {
        config.schemas.files = ["orders={}", "lost={}.deleted.avsc"]
            .map(|entry| entry.replace("{}", &file.path().to_string_lossy()))
            .to_vec();
        config.schemas.registry.clone_from(&closed);
    });
    let operator = Operator::at(&cluster, 0);
    for (id, topic, body, encoding, json, problem) in [
        ("a", "orders", zlib(b"\x54").to_vec(), Encoding::Gzip, r#"{"id":42}"#, ""),
        ("b", "orders", b"\xff".to_vec(), Encoding::Identity, "", "cannot be decoded"),
        ("c", "other", b"\0\0\0\0\x01\x54".to_vec(), Encoding::Identity, "", "registry is unreachable"),
        ("d", "lost", b"\x54".to_vec(), Encoding::Identity, "", "deleted.avsc"),
    ] {
        operator.send(topic, id, &body, encoding);
        let request =
            wire::ShowDecodedMessageRequest { topic: topic.into(), by: Some(By::MessageId(id.into())) };
        let decoded = call!(operator, show_decoded_message(request)).unwrap();
        assert!(decoded.json == json && decoded.problem.contains(problem), "{decoded:?}");
        assert_eq!(decoded.message.unwrap().body, body);
    }
}

#[test]
fn groups_whose_unconsumed_messages_are_about_to_expire_are_a_warning() {
    let cluster = start_with(1, |config| {
        config.groups.push(ledgermq_broker::config::GroupEntry {
            id: 2,
            name: "g2".into(),
            ..config.groups[0].clone()
        });
        // The messages outlast their retention, so that the test need not meet its last fifth.
        config.topics.retention_check_ms = 3_600_000;
    });
    let (mut client, operator) = (Client::of(&cluster.nodes[0]), Operator::at(&cluster, 0));
    client.create("orders");
    for partition in [0, 7] {
        client.append("orders", partition, &batch(&["a", "b", "c"], Codec::None));
    }
    let mut member = Member::at(client);
    assert_eq!(member.commit("orders", 7, 2), ErrorCode::NONE);
    for (consumer_group, to) in
        [("behind", json!({ "beginning": true })), ("current", json!({ "end": true }))]
    {
        let mut body = to;
        body["topic"] = "orders".into();
        admin(&cluster.nodes[0], "POST", &format!("/v1/groups/{consumer_group}/reset"), &body);
    }
    let expiring = || {
        let report = call!(operator, check_health(wire::CheckHealthRequest::default())).unwrap();
        let findings = report.findings.into_iter().filter(|finding| finding.code == "messages_expiring");
        Vec::from_iter(findings.map(|of| (of.severity(), of.count, of.consumer_group)))
    };
    let configure = |settings| {
        admin(&cluster.nodes[0], "PATCH", "/v1/topics/orders/config", &json!({ "settings": settings }))
    };
    assert_eq!(expiring(), []);
    configure(json!({ "retention.ms": "5" }));
    let expected =
        [(6, "behind"), (4, GROUP)].map(|(count, group)| (wire::Severity::Warning, count, group.to_owned()));
    eventually("the warnings", || (expiring() == expected).then_some(()));
    configure(json!({ "cleanup.policy": "compact" }));
    assert_eq!(expiring(), []);
}

#[test]
fn a_kafka_group_that_retention_has_overtaken_stays_a_warning_after_it_has_moved_on() {
    let cluster = start_with(1, |config| {
        let first = config.groups[0].clone();
        config.groups.push(ledgermq_broker::config::GroupEntry { id: 2, name: "g2".into(), ..first });
        config.topics.retention_check_ms = 100;
    });
    let (mut client, operator) = (Client::of(&cluster.nodes[0]), Operator::at(&cluster, 0));
    client.create("orders");
    for partition in [0, 7] {
        client.append("orders", partition, &batch(&["a", "b", "c"], Codec::None));
    }
    let mut member = Member::at(client);
    assert_eq!(
        [(0, 1), (7, 2)].map(|(partition, at)| member.commit("orders", partition, at)),
        [ErrorCode::NONE; 2]
    );
    admin(
        &cluster.nodes[0],
        "PATCH",
        "/v1/topics/orders/config",
        &json!({ "settings": { "retention.ms": "5" } }),
    );
    let is_reported = || {
        let report = call!(operator, check_health(wire::CheckHealthRequest::default())).unwrap();
        report
            .findings
            .iter()
            .any(|of| (&*of.code, &*of.consumer_group, of.count) == ("messages_expired", GROUP, 3))
    };
    eventually("the warning", || is_reported().then_some(()));
    assert_eq!([0, 7].map(|partition| member.commit("orders", partition, 3)), [ErrorCode::NONE; 2]);
    assert!(is_reported());
}
