//! A reader that goes through an evicted queue needs few requests to the bucket.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use ledgermq_edge::request::wire::found;
use ledgermq_edge::request::{GroupRequest, GroupResponse};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{FindMessages, GroupOperation, find_messages};

use super::*;

/// They take about 150 blocks of the cache, and without read-ahead each block is one request.
const MESSAGES: usize = 2_000;
const DOWNLOADS_MAX: u64 = 60;

/// Evicts a topic in one round, so that it has one section, and empties the cache.
fn evict(bed: &mut Bed, topic: &str, count: usize) {
    bed.set_window("1s");
    await_eviction(bed.leader(), topic, count);
    bed.restart(|_| {});
}

fn start() -> Bed {
    Bed::start(1, |config| "1h".clone_into(&mut config.tiering.local_window))
}

/// A batch would be one record, which is one download.
fn send_singly(bed: &Bed) {
    let client = bed.client();
    for number in 0..MESSAGES {
        let mut sent = message(TOPIC, &format!("id-{number}"), &body(number));
        sent.system_properties.as_mut().expect("properties").tag = Some(format!("tag-{}", number % 20));
        bed.runtime.block_on(client.send(sent));
    }
}

fn assert_few_downloads(bed: &Bed) {
    let downloads = metric(bed.leader(), "ledgermq_tiering_downloads_total");
    assert!((1..=DOWNLOADS_MAX).contains(&downloads), "{downloads} downloads");
}

#[test]
fn an_event_stream_reads_ahead() {
    let mut bed = start();
    send_singly(&bed);
    evict(&mut bed, TOPIC, MESSAGES);

    let mut stream = TcpStream::connect(&bed.leader().config.listen.web).expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    write!(stream, "GET /v1/topics/{TOPIC}/events?from=beginning HTTP/1.0\r\nHost: localhost\r\n\r\n")
        .expect("a request");
    let bodies = BufReader::new(stream).lines().filter_map(|line| {
        let event: Value = serde_json::from_str(line.expect("a line").strip_prefix("data: ")?).expect("JSON");
        Some(event["body"].as_str().expect("a message").to_owned())
    });
    assert_eq!(Vec::from_iter(bodies.take(MESSAGES)), Vec::from_iter((0..MESSAGES).map(body)));
    assert_few_downloads(&bed);
}

#[test]
fn the_list_of_dead_letters_reads_ahead() {
    let mut bed = start();
    let received = bed.send_and_give_up(0..MESSAGES);
    evict(&mut bed, "%DLQ%billing", MESSAGES);

    let mut request = ledgermq_proto::admin::ListDeadLettersRequest {
        consumer_group: "billing".to_owned(),
        ..Default::default()
    };
    let mut ids = bed.runtime.block_on(async {
        let (mut admin, mut ids) = (crate::support::admin(&bed.cluster, 0).await, Vec::new());
        loop {
            let page = admin.list_dead_letters(request.clone()).await.expect("a page").into_inner();
            ids.extend(page.letters.into_iter().map(|letter| letter.message_id));
            let Some(next) = page.next else { return ids };
            request.from = Some(next);
        }
    });
    let mut failed = Vec::from_iter(received.iter().map(id));
    ids.sort();
    failed.sort_unstable();
    assert_eq!(ids, failed);
    assert_few_downloads(&bed);
}

#[test]
fn a_query_by_tag_downloads_only_the_newest_matches() {
    let mut bed = start();
    send_singly(&bed);
    evict(&mut bed, TOPIC, MESSAGES);

    let find = FindMessages {
        topic: TOPIC.to_owned(),
        by: Some(find_messages::By::Tag("tag-7".to_owned())),
        from_ms: 0,
        to_ms: u64::MAX,
        max: 32,
    };
    let request = GroupRequest::Operation(GroupOperation { operation: Some(Operation::FindMessages(find)) });
    let group = GroupName::parse("g").expect("a name");
    let call = async |edge: &ledgermq_edge::Edge| {
        edge.router().call(&group, &CallContext::internal(PATIENCE), &request).await
    };
    let Ok(GroupResponse::Operation(answer)) = bed.leader().at_edge(call) else { panic!("the query failed") };
    let Some(Answered::FoundMessages(page)) = answer.result else { panic!("{answer:?}") };
    let ids = page.messages.into_iter().map(|of| found::read(of).expect("a message").message.id.to_string());
    let newest = (MESSAGES - 32 * 20 + 7..MESSAGES).step_by(20).map(|number| format!("id-{number}"));
    assert_eq!(Vec::from_iter(ids), Vec::from_iter(newest));
    assert_few_downloads(&bed);
}
