//! Message queries of RocketMQ's clients and tools.

use ledgermq_proto::admin::QueryMessagesRequest;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_remoting::bodies::{Body as _, GroupConfig, QueueIndex};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::headers::{QueryRequest, QueueIndexRequest, SendBackRequest, ViewRequest};
use ledgermq_remoting::record::Record;

use crate::remoting::{Nothing, Wire, start};
use crate::remoting_messages::{TOPIC, bodies, connect, records_of, stored, to_queue};
use crate::support::eventually;
use crate::transaction_conflicts::operator;

pub fn by_key(topic: &str, key: &str) -> QueryRequest {
    let (topic, key) = (topic.to_owned(), key.to_owned());
    QueryRequest { topic, key, messages_max: 64, end_ms: i64::MAX, ..QueryRequest::default() }
}

pub fn query(wire: &mut Wire, query: &QueryRequest) -> Vec<Record> {
    let answer = wire.call(request::QUERY_MESSAGE, query);
    assert!([response::SUCCESS, response::QUERY_NOT_FOUND].contains(&answer.code), "{answer:?}");
    records_of(&answer)
}

fn numbers(records: &[Record]) -> Vec<i32> {
    bodies(records).into_iter().map(|body| body.parse().expect("a number")).collect()
}

#[test]
fn a_query_returns_the_newest_matches_within_its_time_range() {
    let (cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    for number in 0..70 {
        let tag = if number % 10 == 0 { "tenth" } else { "other" };
        let header = to_queue(number % 4, &[("UNIQ_KEY", "same"), ("KEYS", "account other"), ("TAGS", tag)]);
        stored(&wire.call_with(request::SEND_MESSAGE, &header, number.to_string().into()));
    }
    let newest = |messages_max| QueryRequest { messages_max, ..by_key(TOPIC, "account") };
    let all = query(&mut wire, &newest(1_000));
    assert_eq!(numbers(&all), Vec::from_iter(6..70));
    assert_eq!(numbers(&query(&mut wire, &newest(3))), [67, 68, 69]);
    assert_eq!(query(&mut wire, &newest(0)), []);
    let by_id = QueryRequest { is_unique_key: Some(true), messages_max: 1, ..by_key(TOPIC, "same") };
    assert_eq!(numbers(&query(&mut wire, &by_id)), Vec::from_iter(38..70));
    let by_tag = QueryRequest { index_type: Some("T".to_owned()), messages_max: 3, ..by_key(TOPIC, "tenth") };
    assert_eq!(numbers(&query(&mut wire, &by_tag)), [40, 50, 60]);

    let (begin_ms, end_ms) = (all[20].store_ms, all[30].store_ms);
    let within: Vec<_> =
        all.iter().filter(|it| (begin_ms..=end_ms).contains(&it.store_ms)).cloned().collect();
    assert_eq!(query(&mut wire, &QueryRequest { begin_ms, end_ms, ..newest(64) }), within);
    assert_eq!(query(&mut wire, &QueryRequest { begin_ms, end_ms, ..newest(2) }), within[within.len() - 2..]);

    let entries = QueueIndexRequest {
        topic: TOPIC.to_owned(),
        queue_id: 2,
        index: 1,
        count: 2,
        consumer_group: Some("nobody".to_owned()),
    };
    let answer = wire.call(request::QUERY_CONSUME_QUEUE, &entries);
    let index = QueueIndex::read(&answer.body).unwrap_or_else(|_| panic!("{answer:?}"));
    let offsets: Vec<_> = index.queue_data.iter().map(|entry| entry.physic_offset).collect();
    assert_eq!((index.max_queue_index, offsets), (17, vec![all[0].physical_offset, all[4].physical_offset]));
}

#[test]
fn retried_messages_and_dead_letters_are_found_under_the_topics_of_their_group() {
    let (cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    let group = GroupConfig { group_name: "readers".to_owned(), ..GroupConfig::default() };
    let created = wire.call_with(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &Nothing, group.write());
    assert_eq!(created.code, response::SUCCESS, "{created:?}");
    for id in ["1", "2"] {
        stored(&wire.call_with(
            request::SEND_MESSAGE,
            &to_queue(1, &[("UNIQ_KEY", id), ("KEYS", id)]),
            id.into(),
        ));
    }
    for (from, to, delay_level) in [(TOPIC, "%RETRY%readers", 1), ("%RETRY%readers", "%DLQ%readers", -1)] {
        for id in ["1", "2"] {
            let failed = eventually("the message is visible", || query(&mut wire, &by_key(from, id)).pop());
            let back = |id: &str| SendBackRequest {
                origin_message_id: Some(id.to_owned()),
                physical_offset: failed.physical_offset,
                consumer_group: "readers".to_owned(),
                delay_level,
                ..SendBackRequest::default()
            };
            assert_eq!(
                wire.call(request::CONSUMER_SEND_MSG_BACK, &back("lost")).code,
                response::MESSAGE_ILLEGAL
            );
            assert_eq!(wire.call(request::CONSUMER_SEND_MSG_BACK, &back(id)).code, response::SUCCESS);
        }
        let found = eventually("the message is found", || {
            Some(query(&mut wire, &by_key(to, "2"))).filter(|it| !it.is_empty())
        });
        assert_eq!((bodies(&found), found[0].topic.as_str(), found[0].queue_offset), (vec!["2"], to, 1));
        assert_eq!(found[0].properties.get("RETRY_TOPIC"), Some(TOPIC));
        assert_eq!(query(&mut wire, &QueryRequest { is_unique_key: Some(true), ..by_key(to, "2") }), found);
        let view = ViewRequest { topic: None, physical_offset: found[0].physical_offset };
        assert_eq!(records_of(&wire.call(request::VIEW_MESSAGE_BY_ID, &view)), found);

        let request = QueryMessagesRequest {
            topic: to.to_owned(),
            by: Some(By::Key("2".to_owned())),
            ..Default::default()
        };
        let page = operator(&cluster, 0, async |mut admin| admin.query_messages(request).await);
        let offsets: Vec<_> =
            page.expect("a page").into_inner().messages.iter().map(|it| it.offset).collect();
        assert_eq!(offsets, [Some(1)]);
    }
}
