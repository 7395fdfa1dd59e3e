//! Messages and offsets as clients of RocketMQ 4 send, read and commit them, through whichever node.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::{GzEncoder, ZlibEncoder};
use ledgermq_proto::rocketmq::{Code, Encoding};
use ledgermq_remoting::FieldError;
use ledgermq_remoting::bodies::{Body as _, Heartbeat, ProducerData};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::{Ext, Frame};
use ledgermq_remoting::headers::{
    CheckTransactionRequest, CommitOffsetRequest, EndTransactionRequest, GroupOffsetRequest, Header, Names,
    OffsetAnswer, OffsetByTimeRequest, ProgressRequest, PullAnswer, PullRequest, QueueRequest, ResetRequest,
    SendAnswer, SendRequest,
};
use ledgermq_remoting::record::batch::BatchMessage;
use ledgermq_remoting::record::{OffsetId, Properties, Record, SysFlag, records};

use crate::remoting::{Nothing, Wire, start};
use crate::support::client::{Receive, message, system};
use crate::support::{Client, Cluster, eventually};

pub const TOPIC: &str = "orders";

/// Sends of most clients name their fields by letters.
pub struct Short(pub SendRequest);

impl Header for Short {
    fn read_as(names: Names, ext: &Ext) -> Result<Self, FieldError> {
        SendRequest::read_as(names, ext).map(Self)
    }

    fn write_as(&self, _: Names, ext: &mut Ext) {
        self.0.write_as(Names::Letters, ext);
    }
}

pub fn properties(given: &[(&str, &str)]) -> Properties {
    let text = given.iter().map(|(name, value)| format!("{name}\u{1}{value}\u{2}")).collect::<String>();
    Properties::parse(&text).expect("properties")
}

pub fn to_queue(queue: i32, given: &[(&str, &str)]) -> SendRequest {
    let text = properties(given).iter().map(|(name, value)| format!("{name}\u{1}{value}\u{2}")).collect();
    SendRequest {
        producer_group: "writers".to_owned(),
        topic: TOPIC.to_owned(),
        default_topic: "TBW102".to_owned(),
        default_topic_queues: 4,
        queue_id: queue,
        born_ms: 1_700_000_000_000,
        properties: Some(text),
        ..SendRequest::default()
    }
}

pub fn stored(answer: &Frame) -> SendAnswer {
    assert_eq!(answer.code, response::SUCCESS, "{:?}", answer.remark);
    SendAnswer::read(&answer.ext).expect("the fields of an answer")
}

pub fn from_queue(queue: i32, offset: i64) -> PullRequest {
    PullRequest {
        consumer_group: "readers".to_owned(),
        topic: TOPIC.to_owned(),
        queue_id: queue,
        queue_offset: offset,
        messages_max: 32,
        sys_flag: PullRequest::MAY_WAIT | PullRequest::HAS_SUBSCRIPTION,
        suspend_ms: 5_000,
        subscription: Some("*".to_owned()),
        ..PullRequest::default()
    }
}

pub fn pulled(answer: &Frame) -> (PullAnswer, Vec<Record>) {
    let records = records(answer.body.clone()).collect::<Result<_, _>>().expect("records");
    (PullAnswer::read(&answer.ext).expect("the fields of an answer"), records)
}

pub fn bodies(records: &[Record]) -> Vec<&str> {
    records.iter().map(|record| std::str::from_utf8(&record.body).expect("text")).collect()
}

/// On a node that does not lead: what it is asked goes to the leader and back.
pub fn connect(cluster: &Cluster) -> Wire {
    Wire::connect(&cluster.nodes[cluster.follower()].config.listen.remoting)
}

pub fn zlib(content: &[u8]) -> Bytes {
    let mut encoder = ZlibEncoder::new(Vec::new(), Compression::new(5));
    encoder.write_all(content).expect("compressed");
    encoder.finish().expect("compressed").into()
}

#[test]
fn messages_of_rocketmq_4_lie_where_their_producer_chose_and_come_back_as_they_were() {
    let (cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    let given = [("UNIQ_KEY", "id-1"), ("TAGS", "paid"), ("KEYS", "a b"), ("WAIT", "true"), ("amount", "5")];
    let mut header = to_queue(3, &given);
    header.flag = 7;
    let first = stored(&wire.call_with(request::SEND_MESSAGE, &header, "one".into()));
    assert_eq!((first.queue_id, first.queue_offset, first.trace_on), (3, 0, Some(true)));
    let second = Short(to_queue(3, &[("UNIQ_KEY", "id-2")]));
    assert_eq!(stored(&wire.call_with(request::SEND_MESSAGE_V2, &second, "two".into())).queue_offset, 1);

    let mut batch = BytesMut::new();
    for (id, body) in [("id-3", "three"), ("id-4", "four")] {
        let properties = properties(&[("UNIQ_KEY", id)]);
        BatchMessage { flag: 0, body: body.into(), properties }.encode(&mut batch).expect("a batch");
    }
    let header = Short(SendRequest { is_batch: Some(true), ..to_queue(3, &[]) });
    let both = stored(&wire.call_with(request::SEND_BATCH_MESSAGE, &header, batch.freeze()));
    assert_eq!((both.queue_offset, both.message_id.split(',').count()), (2, 2));

    let (answer, records) = pulled(&wire.call(request::PULL_MESSAGE, &from_queue(3, 0)));
    assert_eq!((answer.next_offset, answer.min_offset, answer.max_offset), (4, 0, 4));
    assert_eq!(bodies(&records), ["one", "two", "three", "four"]);
    let of_first = &records[0];
    let told: OffsetId = first.message_id.parse().expect("an id that says where the message is");
    assert_eq!(of_first.physical_offset, told.physical_offset);
    assert_eq!(of_first.store_host, told.store_host);
    assert_eq!((of_first.flag, of_first.queue_id, of_first.born_ms), (7, 3, 1_700_000_000_000));
    assert!(of_first.store_ms > of_first.born_ms && records[1].physical_offset > told.physical_offset);
    let mut kept = of_first.properties.iter().collect::<Vec<_>>();
    kept.sort_unstable();
    let added = [("CLUSTER", "test"), ("MSG_REGION", "DefaultRegion"), ("TRACE_ON", "true")];
    let mut expected = [&given[..], &added[..]].concat();
    expected.sort_unstable();
    assert_eq!(kept, expected);

    // By tag, by expression, and what is wrong.
    let of_tag = PullRequest { subscription: Some("other || paid".to_owned()), ..from_queue(3, 0) };
    assert_eq!(bodies(&pulled(&wire.call(request::PULL_MESSAGE, &of_tag)).1), ["one"]);
    let sql = |text: &str| PullRequest {
        subscription: Some(text.to_owned()),
        expression_type: Some("SQL92".to_owned()),
        ..from_queue(3, 0)
    };
    assert_eq!(bodies(&pulled(&wire.call(request::LITE_PULL_MESSAGE, &sql("amount > 4"))).1), ["one"]);
    let refused = wire.call(request::PULL_MESSAGE, &sql("amount >"));
    assert_eq!(refused.code, response::SUBSCRIPTION_PARSE_FAILED);
    let refused = wire.call_with(request::SEND_MESSAGE, &to_queue(4, &[]), "x".into());
    let remark = refused.remark.unwrap_or_default();
    assert_eq!(refused.code, response::INVALID_PARAMETER);
    assert!(remark.contains("queueId is 4; topic \"orders\" has 4 write and 4 read queues in g"), "{remark}");
    let wrong = SendRequest { broker_name: Some("h".to_owned()), ..to_queue(0, &[]) };
    assert_eq!(wire.call_with(request::SEND_MESSAGE, &wrong, "x".into()).code, response::SYSTEM_ERROR);
}

#[test]
fn sends_that_arrive_together_share_an_entry_and_have_each_its_own_answer() {
    let (cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    let mut together = |sends: &[Short]| wire.call_together(request::SEND_MESSAGE_V2, sends);
    let send = |queue, id| Short(to_queue(queue, &[("UNIQ_KEY", id)]));
    let place = |answer: &Frame| {
        (answer.code == response::SUCCESS).then(|| (stored(answer).queue_id, stored(answer).queue_offset))
    };
    together(&[send(0, "earlier")]);
    let leader = cluster.nodes[cluster.leader()].hosted();
    let entries = || leader.state().last_command().expect("a send").index.get();

    let before = entries();
    let sends =
        [send(1, "a"), send(9, "no-queue"), send(2, "earlier"), send(0, "b"), send(3, "a"), send(1, "c")];
    let places: Vec<_> = together(&sends).iter().map(place).collect();
    assert_eq!(places, [Some((1, 0)), None, Some((2, 0)), Some((0, 1)), Some((3, 0)), Some((1, 1))]);
    assert!(entries() - before < 4, "five sends took {} entries", entries() - before);

    let delayed = Short(to_queue(2, &[("UNIQ_KEY", "later"), ("DELAY", "18")]));
    let elsewhere = Short(SendRequest { topic: "others".to_owned(), ..send(1, "e").0 });
    let answers = together(&[send(1, "d"), delayed, elsewhere]);
    assert_eq!((place(&answers[0]), place(&answers[2])), (Some((1, 2)), Some((1, 0))));
    assert!(stored(&answers[1]).recall_handle.is_some());

    // The leader refuses them together, and then each.
    let lite = ledgermq_proto::admin::CreateTopicRequest {
        name: "lite".to_owned(),
        queues: 4,
        message_type: ledgermq_proto::rocketmq::MessageType::Lite as i32,
        ..Default::default()
    };
    tokio::runtime::Runtime::new().expect("a runtime").block_on(async {
        let address = format!("http://{}", cluster.nodes[0].client_addr());
        let channel = tonic::transport::Endpoint::from_shared(address).expect("an address").connect_lazy();
        ledgermq_proto::admin::admin_client::AdminClient::new(channel)
            .create_topic(lite)
            .await
            .expect("made");
    });
    let unfit = ["f", "g"].map(|id| Short(SendRequest { topic: "lite".to_owned(), ..send(0, id).0 }));
    let codes: Vec<_> = together(&unfit).iter().map(|answer| answer.code).collect();
    assert_eq!(codes, [response::MESSAGE_ILLEGAL; 2]);
}

#[test]
fn a_delayed_message_goes_into_any_topic_and_comes_in_time() {
    let (cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    stored(&wire.call_with(request::SEND_MESSAGE, &to_queue(2, &[("UNIQ_KEY", "now")]), "now".into()));
    for (id, name, value) in [("level", "DELAY", "1"), ("time", "TIMER_DELAY_MS", "300")] {
        let header = to_queue(2, &[("UNIQ_KEY", id), (name, value)]);
        let answer = stored(&wire.call_with(request::SEND_MESSAGE, &header, id.into()));
        assert_eq!(answer.queue_id, 2);
    }
    let mut seen = Vec::new();
    eventually("the delayed messages", || {
        let (_, records) = pulled(&wire.call(request::PULL_MESSAGE, &from_queue(2, seen.len() as i64)));
        for record in records {
            let delay = record.properties.get("DELAY").or(record.properties.get("TIMER_DELAY_MS"));
            seen.push(format!("{} {}", String::from_utf8_lossy(&record.body), delay.unwrap_or("-")));
        }
        (seen.len() == 3).then_some(())
    });
    assert_eq!(seen, ["now -", "time 300", "level 1"]);
    let header = to_queue(0, &[("DELAY", "soon")]);
    let remark = wire.call_with(request::SEND_MESSAGE, &header, "x".into()).remark.unwrap_or_default();
    assert!(remark.contains("property DELAY is \"soon\""), "{remark}");
}

/// Both SDKs compress long bodies, each by a way that the other does not know.
#[test]
fn a_compressed_body_is_read_by_clients_of_both_protocols() {
    let (cluster, _) = start(1, |_| {});
    let mut wire = Wire::connect(&cluster.nodes[0].config.listen.remoting);
    let content = "0123456789".repeat(1_000);
    let header = SendRequest {
        sys_flag: SysFlag::COMPRESSED,
        flag: 9,
        ..to_queue(0, &[("UNIQ_KEY", "zlib"), ("MSG_TYPE", "x")])
    };
    let sent = zlib(content.as_bytes());
    stored(&wire.call_with(request::SEND_MESSAGE, &header, sent.clone()));
    let damaged = sent.slice(..sent.len() - 1);
    let refused = wire.call_with(request::SEND_MESSAGE, &header, damaged);
    assert_eq!(refused.code, response::MESSAGE_ILLEGAL, "{:?}", refused.remark);

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async {
        let client = Client::connect(&cluster.nodes[0].client_addr()).await;
        let (code, received) = client.receive(TOPIC, "grpc-readers", Receive::default()).await;
        assert_eq!((code, received.len()), (Code::Ok, 1));
        assert_eq!(system(&received[0]).body_encoding, Encoding::Gzip as i32);
        assert!(received[0].user_properties.is_empty(), "{:?}", received[0].user_properties);
        let mut read = String::new();
        GzDecoder::new(&received[0].body[..]).read_to_string(&mut read).expect("gzip");
        assert_eq!(read, content);

        let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
        gzip.write_all(content.as_bytes()).expect("compressed");
        let mut message = message(TOPIC, "gzip", "");
        message.body = gzip.finish().expect("compressed").into();
        message.system_properties.as_mut().expect("there").body_encoding = Encoding::Gzip as i32;
        client.send(message).await;
    });

    let queues = (0..4).flat_map(|queue| {
        let pull = PullRequest { sys_flag: PullRequest::HAS_SUBSCRIPTION, ..from_queue(queue, 0) };
        pulled(&wire.call(request::PULL_MESSAGE, &pull)).1
    });
    let records = queues.collect::<Vec<_>>();
    let of =
        |id: &str| records.iter().find(|record| record.properties.get("UNIQ_KEY") == Some(id)).expect(id);
    assert_eq!((of("zlib").sys_flag, &of("zlib").body), (SysFlag(SysFlag::COMPRESSED), &sent));
    assert_eq!((of("zlib").flag, of("zlib").properties.get("MSG_TYPE")), (9, Some("x")));
    assert_eq!((of("gzip").sys_flag, &of("gzip").body[..]), (SysFlag(0), content.as_bytes()));
    assert_eq!(of("gzip").properties.get("colour"), Some("red"));
}

#[test]
fn a_group_goes_on_where_it_committed_also_after_the_leader_died() {
    let (mut cluster, _) = start(3, |_| {});
    let mut wire = connect(&cluster);
    for number in 0..5 {
        let id = number.to_string();
        stored(&wire.call_with(request::SEND_MESSAGE, &to_queue(0, &[("UNIQ_KEY", &id)]), id.clone().into()));
    }
    let queue = |queue_id| QueueRequest { topic: TOPIC.to_owned(), queue_id };
    let offset = |answer: Frame| match answer.code {
        response::SUCCESS => Ok(OffsetAnswer::read(&answer.ext).expect("an offset").offset),
        code => Err(code),
    };
    assert_eq!(offset(wire.call(request::GET_MAX_OFFSET, &queue(0))), Ok(5));
    assert_eq!(offset(wire.call(request::GET_MIN_OFFSET, &queue(0))), Ok(0));
    let at = |timestamp_ms, boundary: Option<&str>| OffsetByTimeRequest {
        topic: TOPIC.to_owned(),
        queue_id: 0,
        timestamp_ms,
        boundary: boundary.map(str::to_owned),
    };
    assert_eq!(offset(wire.call(request::SEARCH_OFFSET_BY_TIMESTAMP, &at(0, None))), Ok(0));
    let late = at(i64::MAX, Some("upper"));
    assert_eq!(offset(wire.call(request::SEARCH_OFFSET_BY_TIMESTAMP, &late)), Ok(4), "the last message");

    let group = |zero_if_none| GroupOffsetRequest {
        consumer_group: "readers".to_owned(),
        topic: TOPIC.to_owned(),
        queue_id: 0,
        zero_if_none,
    };
    assert_eq!(
        offset(wire.call(request::QUERY_CONSUMER_OFFSET, &group(None))),
        Ok(0),
        "the first message is there"
    );
    let none = wire.call(request::QUERY_CONSUMER_OFFSET, &group(Some(false)));
    assert_eq!(offset(none), Err(response::QUERY_NOT_FOUND));
    let commit = |commit_offset| CommitOffsetRequest {
        consumer_group: "readers".to_owned(),
        topic: TOPIC.to_owned(),
        queue_id: 0,
        commit_offset,
    };
    assert_eq!(wire.call(request::UPDATE_CONSUMER_OFFSET, &commit(3)).code, response::SUCCESS);
    assert_eq!(
        wire.call(request::UPDATE_CONSUMER_OFFSET, &commit(2)).code,
        response::SUCCESS,
        "it goes back"
    );
    let asked = ProgressRequest { consumer_group: "readers".to_owned(), topic: None };
    // The replica that is asked may be a moment behind.
    eventually("the progress of the group", || {
        let progress = wire.call(request::GET_CONSUME_STATS, &asked);
        let table = std::str::from_utf8(&progress.body).expect("text");
        table.contains("\"queueId\":0}:{\"brokerOffset\":5,\"consumerOffset\":2,").then_some(())
    });
    let beyond = wire.call(request::PULL_MESSAGE, &from_queue(0, 99));
    assert_eq!((beyond.code, pulled(&beyond).0.next_offset), (response::PULL_OFFSET_MOVED, 5));

    let reset = ResetRequest {
        consumer_group: "readers".to_owned(),
        topic: TOPIC.to_owned(),
        is_force: true,
        ..ResetRequest::default()
    };
    let answer = wire.call(request::INVOKE_BROKER_TO_RESET_OFFSET, &reset);
    let table = std::str::from_utf8(&answer.body).expect("text");
    assert!(answer.code == response::SUCCESS && table.contains("\"queueId\":0}:0"), "{answer:?}");
    assert_eq!(offset(wire.call(request::QUERY_CONSUMER_OFFSET, &group(None))), Ok(0));
    assert_eq!(wire.call(request::UPDATE_CONSUMER_OFFSET, &commit(3)).code, response::SUCCESS);

    // The question waits for the next leader: an error would make old clients skip the backlog.
    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    assert_eq!(offset(wire.call(request::QUERY_CONSUMER_OFFSET, &group(None))), Ok(3));
    let (_, rest) = pulled(&wire.call(request::PULL_MESSAGE, &from_queue(0, 3)));
    assert_eq!(bodies(&rest), ["3", "4"]);
    let sent = wire.call_with(request::SEND_MESSAGE, &to_queue(0, &[("UNIQ_KEY", "4")]), "4".into());
    assert_eq!(stored(&sent).queue_offset, 5, "the client had the first response, so this is a new message");

    let poll = PullRequest { suspend_ms: 300, ..from_queue(0, 6) };
    let began = std::time::Instant::now();
    let nothing = wire.call(request::PULL_MESSAGE, &poll);
    assert_eq!((nothing.code, pulled(&nothing).0.next_offset), (response::PULL_NOT_FOUND, 6));
    assert!(began.elapsed() >= Duration::from_millis(200), "it waited for messages");
}

#[test]
fn a_transaction_ends_as_its_producer_says_also_when_it_is_asked() {
    let (cluster, _) = start(3, |config| {
        config.transactions.timeout_ms = 500;
        config.transactions.check_interval_ms = 1_000;
    });
    let mut wire = connect(&cluster);
    let half = |id: &str| to_queue(1, &[("UNIQ_KEY", id), ("TRAN_MSG", "true"), ("PGROUP", "writers")]);
    let end = |sent: &SendAnswer, outcome| EndTransactionRequest {
        producer_group: "writers".to_owned(),
        outcome,
        queue_offset: sent.queue_offset,
        physical_offset: sent.message_id.parse::<OffsetId>().expect("an offset id").physical_offset,
        message_id: sent.transaction_id.clone(),
        transaction_id: sent.transaction_id.clone(),
        ..EndTransactionRequest::default()
    };
    let [paid, dropped, open] = ["paid", "dropped", "open"]
        .map(|id| stored(&wire.call_with(request::SEND_MESSAGE, &half(id), id.to_owned().into())));
    assert_eq!(wire.call(request::END_TRANSACTION, &end(&paid, 8)).code, response::SUCCESS);
    assert_eq!(wire.call(request::END_TRANSACTION, &end(&dropped, 12)).code, response::SUCCESS);
    assert_eq!(wire.call(request::END_TRANSACTION, &end(&open, 0)).code, response::SUCCESS, "not known yet");
    let (_, records) = pulled(&wire.call(request::PULL_MESSAGE, &from_queue(1, 0)));
    assert_eq!(bodies(&records), ["paid"]);
    assert_eq!(records[0].properties.get("PGROUP"), Some("writers"));

    // The producer was started again: another connection, of the same producer group.
    drop(wire);
    let mut wire = connect(&cluster);
    let producers = vec![ProducerData { group_name: "writers".to_owned() }];
    let heartbeat =
        Heartbeat { client_id: "writer".to_owned(), producer_data_set: producers, ..Heartbeat::default() };
    wire.send(request::HEART_BEAT, &Nothing, heartbeat.write());
    let asked = loop {
        let frame = wire.receive().expect("a question");
        if !frame.is_answer() {
            break frame;
        }
    };
    assert_eq!((asked.code, asked.is_one_way()), (request::CHECK_TRANSACTION_STATE, true));
    let question = CheckTransactionRequest::read(&asked.ext).expect("a question");
    let told: OffsetId = open.message_id.parse().expect("an id that says where the half is");
    assert_eq!(
        (question.message_id.as_ref(), question.physical_offset),
        (open.transaction_id.as_ref(), told.physical_offset)
    );
    let (record, rest) = (records_of(&asked), 1);
    assert_eq!((record.len(), bodies(&record)), (rest, vec!["open"]));
    wire.send(request::END_TRANSACTION, &end(&open, 8), Bytes::new());
    assert_eq!(wire.receive().expect("an answer").code, response::SUCCESS);
    assert_eq!(bodies(&pulled(&wire.call(request::PULL_MESSAGE, &from_queue(1, 1))).1), ["open"]);
}

pub fn records_of(frame: &Frame) -> Vec<Record> {
    records(frame.body.clone()).collect::<Result<_, _>>().expect("records")
}
