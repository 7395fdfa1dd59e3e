//! Transactions in situations that real clients do not produce on demand.

use std::time::Duration;

use ledgermq_broker::config::GroupEntry;
use ledgermq_broker::offline::Source;
use ledgermq_broker::offline::messages::{self, Status};
use ledgermq_common::clock::UnixMillis;
use ledgermq_kafka::*;
use ledgermq_proto::rocketmq::{Code, Message, QueryOffsetPolicy};
use ledgermq_records::{BatchBuilder, Codec, Producer};
use serde_json::{Value, json};

use super::client::{batch, fetch_request, produce_request, records_of, values};
use super::groups::{GROUP, Member};
use super::{Client, admin, metric, number, start, start_with, web};
use crate::support::client::{Pull, Receive};
use crate::support::{self, PATIENCE, eventually};

pub(super) const TOPIC: &str = "transfers";
/// One in each of two broker groups.
const PARTITIONS: [i32; 2] = [0, 7];

/// The id and epoch of the transactional id `teller`.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Teller(i64, i16);

/// Repeats a request for as long as a client would.
fn retried(mut request: impl FnMut() -> ErrorCode) -> ErrorCode {
    let is_transient = |code| {
        [ErrorCode::COORDINATOR_NOT_AVAILABLE, ErrorCode::COORDINATOR_LOAD_IN_PROGRESS].contains(&code)
    };
    eventually("the coordinator", || Some(request()).filter(|code| !is_transient(*code)))
}

impl Teller {
    pub(super) fn init(client: &mut Client, transaction_timeout_ms: i32) -> Result<Self, ErrorCode> {
        let transactional_id = Some("teller".to_owned());
        let request =
            InitProducerIdRequest { transactional_id, transaction_timeout_ms, ..Default::default() };
        let mut teller = Self(-1, -1);
        let code = retried(|| {
            let response = client.call(4, &request);
            teller = Self(response.producer_id, response.producer_epoch);
            response.error_code
        });
        if code == ErrorCode::NONE { Ok(teller) } else { Err(code) }
    }

    /// Returns the code of the first partition.
    fn add(self, client: &mut Client, partitions: &[i32]) -> ErrorCode {
        let topic = AddPartitionsToTxnTopic { name: TOPIC.to_owned(), partitions: partitions.to_vec() };
        let request = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: "teller".to_owned(),
            v3_and_below_producer_id: self.0,
            v3_and_below_producer_epoch: self.1,
            v3_and_below_topics: vec![topic],
        };
        retried(|| {
            client.call(3, &request).results_by_topic_v3_and_below[0].results_by_partition[0]
                .partition_error_code
        })
    }

    fn write(self, client: &mut Client, partition: i32, base_sequence: i32, value: &str) -> ErrorCode {
        self.produce(client, 9, partition, base_sequence, value)
    }

    fn produce(
        self,
        client: &mut Client,
        version: i16,
        partition: i32,
        base_sequence: i32,
        value: &str,
    ) -> ErrorCode {
        let producer = Producer { id: self.0, epoch: self.1, base_sequence };
        let bytes = batch(&[value], Codec::None).with_producer(producer, true).into_bytes();
        let request = ProduceRequest {
            transactional_id: Some("teller".to_owned()),
            ..produce_request(TOPIC, &[(partition, bytes)])
        };
        eventually("a leader to produce to", || {
            let code = client.call(version, &request).responses[0].partition_responses[0].error_code;
            (code != ErrorCode::NOT_LEADER_OR_FOLLOWER).then_some(code)
        })
    }

    pub(super) fn transfer(self, client: &mut Client, sequence: i32, value: &str) {
        assert_eq!(self.add(client, &PARTITIONS), ErrorCode::NONE);
        for partition in PARTITIONS {
            assert_eq!(self.write(client, partition, sequence, value), ErrorCode::NONE);
        }
    }

    fn end_once(self, client: &mut Client, version: i16, committed: bool) -> ErrorCode {
        let transactional_id = "teller".to_owned();
        let request =
            EndTxnRequest { transactional_id, producer_id: self.0, producer_epoch: self.1, committed };
        client.call(version, &request).error_code
    }

    /// As a client of transaction version 2 writes, without adding the partitions.
    fn write_both(self, client: &mut Client, sequence: i32, value: &str) -> [ErrorCode; 2] {
        PARTITIONS.map(|partition| self.produce(client, 12, partition, sequence, value))
    }

    fn end_epoch(self, client: &mut Client, committed: bool) -> Result<Self, ErrorCode> {
        let transactional_id = "teller".to_owned();
        let response = client.call(
            5,
            &EndTxnRequest { transactional_id, producer_id: self.0, producer_epoch: self.1, committed },
        );
        match response.error_code {
            ErrorCode::NONE => Ok(Self(response.producer_id, response.producer_epoch)),
            code => Err(code),
        }
    }

    fn commit_offset(self, client: &mut Client, committed_offset: i64) -> ErrorCode {
        let partitions = vec![TxnOffsetCommitRequestPartition { committed_offset, ..Default::default() }];
        let request = TxnOffsetCommitRequest {
            transactional_id: "teller".to_owned(),
            group_id: GROUP.to_owned(),
            producer_id: self.0,
            producer_epoch: self.1,
            topics: vec![TxnOffsetCommitRequestTopic {
                name: TOPIC.to_owned(),
                partitions,
                ..Default::default()
            }],
            ..Default::default()
        };
        client.call(5, &request).topics[0].partitions[0].error_code
    }

    pub(super) fn end(self, client: &mut Client, committed: bool) -> ErrorCode {
        retried(|| self.end_once(client, 3, committed))
    }
}

/// Leaves a record of an open transaction in the first partition of `transfers`.
pub fn open_transaction(client: &mut Client) {
    let teller = Teller::init(client, 600_000).expect("a producer id");
    assert_eq!(teller.add(client, &[0]), ErrorCode::NONE);
    assert_eq!(teller.write(client, 0, 0, "open"), ErrorCode::NONE);
}

/// The last stable offset and the values of both partitions, which must be equal.
#[track_caller]
fn committed(client: &mut Client) -> (i64, String) {
    let request =
        FetchRequest { isolation_level: 1, ..fetch_request(TOPIC, &PARTITIONS.map(|index| (index, 0)), 0) };
    let [first, second] = PARTITIONS.map(|index| {
        let partitions = client.fetch(&request);
        let data = partitions.iter().find(|data| data.partition_index == index).expect("the partition");
        (data.last_stable_offset, values(&records_of(data)).join(" "))
    });
    assert_eq!(first, second);
    first
}

#[test]
fn a_delayed_end_txn_does_not_end_the_next_transaction() {
    let cluster = start(1, 2);
    let (mut old, mut new) = (Client::of(&cluster.nodes[0]), Client::of(&cluster.nodes[0]));
    old.create(TOPIC);
    let teller = Teller::init(&mut old, 600_000).unwrap();
    assert_eq!(teller.add(&mut old, &[0, 99]), ErrorCode::OPERATION_NOT_ATTEMPTED);
    assert_eq!(teller.write(&mut old, 0, 0, "unannounced"), ErrorCode::INVALID_TXN_STATE);
    teller.transfer(&mut old, 0, "first");
    // The client has given up on the old connection, where its EndTxn is still in flight.
    assert_eq!(teller.end(&mut new, true), ErrorCode::NONE);
    assert_eq!(teller.end(&mut new, true), ErrorCode::NONE);
    teller.transfer(&mut new, 1, "second");
    assert_eq!(teller.end_once(&mut old, 3, true), ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
    assert_eq!(committed(&mut new), (2, "first".to_owned()));
    assert_eq!(teller.end(&mut new, false), ErrorCode::NONE);
    assert_eq!(teller.end(&mut new, true), ErrorCode::INVALID_TXN_STATE);
    assert_eq!(committed(&mut new), (4, "first".to_owned()));

    Teller::init(&mut new, 600_000).unwrap();
    assert_eq!(teller.end(&mut new, true), ErrorCode::PRODUCER_FENCED);
    assert_eq!(teller.end_once(&mut new, 1, true), ErrorCode::INVALID_PRODUCER_EPOCH);
}

#[test]
fn the_next_leader_commits_an_open_transaction_and_times_out_an_abandoned_one() {
    let mut cluster = start(3, 2);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut client = Client::of(&cluster.nodes[follower]);
    client.create(TOPIC);
    let teller = Teller::init(&mut client, 600_000).unwrap();
    teller.transfer(&mut client, 0, "committed");
    cluster.nodes[leader].kill();
    assert_eq!(teller.end(&mut client, true), ErrorCode::NONE);
    assert_eq!(committed(&mut client), (2, "committed".to_owned()));

    let hasty = Teller::init(&mut client, 1).unwrap();
    assert_eq!(hasty.add(&mut client, &PARTITIONS), ErrorCode::NONE);
    let describe = DescribeTransactionsRequest { transactional_ids: vec!["teller".to_owned()] };
    eventually("the timeout", || {
        (client.call(0, &describe).transaction_states[0].transaction_state == "CompleteAbort").then_some(())
    });
    for partition in PARTITIONS {
        assert_eq!(hasty.write(&mut client, partition, 0, "late"), ErrorCode::INVALID_PRODUCER_EPOCH);
    }
}

#[test]
fn a_transaction_within_the_home_group_takes_three_entries_and_an_export_has_its_outcome() {
    let mut cluster = start(1, 1);
    let node = &cluster.nodes[0];
    let client = &mut Client::of(node);
    client.create(TOPIC);
    let teller = Teller::init(client, 600_000).unwrap();
    // Background tasks write entries too, so the cheapest of several transactions counts.
    let entries_of = |transact: &mut dyn FnMut(i32)| {
        let last_index = || metric(node, "ledgermq_raft_last_index", "");
        let entries = (0..4).map(|round| {
            let before = last_index();
            transact(round);
            last_index() - before
        });
        entries.min()
    };
    let with_one_epoch = entries_of(&mut |round| {
        assert_eq!(teller.add(client, &[0]), ErrorCode::NONE);
        assert_eq!(teller.write(client, 0, round, "first"), ErrorCode::NONE);
        assert_eq!(teller.end(client, round != 1), ErrorCode::NONE);
    });
    let mut teller = Teller::init(client, 600_000).unwrap();
    let with_offsets = entries_of(&mut |round| {
        assert_eq!(teller.produce(client, 12, 0, 0, "second"), ErrorCode::NONE);
        assert_eq!(teller.commit_offset(client, round.into()), ErrorCode::NONE);
        teller = teller.end_epoch(client, round != 3).unwrap();
    });
    assert_eq!((with_one_epoch, with_offsets), (Some(3), Some(4)));
    assert_eq!(Member::at(Client::of(node)).committed(TOPIC, 0), 2);
    assert_eq!(teller.produce(client, 12, 0, 0, "open"), ErrorCode::NONE);

    cluster.nodes[0].shut_down();
    let source = Source::of_node(&cluster.nodes[0].config, &[]).expect("a log");
    let filter = messages::Filter { topics: vec![TOPIC.to_owned()], ..Default::default() };
    let mut statuses = Vec::new();
    let export = messages::export(&source.logs[0], &filter, |exported| {
        statuses.push(exported.status);
        Ok(())
    });
    export.expect("an export");
    let (yes, no) = (Status::HalfCommitted, Status::HalfRolledBack);
    assert_eq!(statuses, [yes, no, yes, yes, yes, yes, yes, no, Status::HalfOpen]);
}

fn bodies(messages: &[Message]) -> Vec<&[u8]> {
    messages.iter().map(|message| &message.body[..]).collect()
}

#[test]
fn consumers_of_other_protocols_wait_for_an_open_transaction_and_skip_an_aborted_one() {
    let cluster = start_with(1, |config| config.topics.default_queues = 1);
    let node = &cluster.nodes[0];
    let mut client = Client::of(node);
    client.create(TOPIC);
    let teller = Teller::init(&mut client, 600_000).unwrap();
    for (sequence, value) in [(0, "aborted"), (1, "committed")] {
        assert_eq!(teller.add(&mut client, &[0]), ErrorCode::NONE);
        assert_eq!(teller.write(&mut client, 0, sequence, value), ErrorCode::NONE);
        if sequence == 0 {
            assert_eq!(teller.end(&mut client, false), ErrorCode::NONE);
        }
    }
    assert_eq!(client.append(TOPIC, 0, &batch(&["plain"], Codec::None)), 3);

    let receive = |poll| Receive { poll, ..Receive::default() };
    node.at_edge(async |_| {
        let grpc = support::Client::connect(&node.client_addr()).await;
        // A consumer that starts at the end will get all of the open transaction.
        assert_eq!(grpc.query_offset(TOPIC, QueryOffsetPolicy::End, None).await, (Code::Ok, 2));
        let (_, pulled, next) = grpc.pull(TOPIC, "pulling", Pull::default()).await;
        assert_eq!((pulled.len(), next), (0, Some(2)));
        let (_, received) = grpc.receive(TOPIC, "receiving", receive(Duration::from_secs(1))).await;
        assert!(received.is_empty(), "{received:?}");
    });
    assert_eq!(teller.end(&mut client, true), ErrorCode::NONE);
    node.at_edge(async |_| {
        let grpc = support::Client::connect(&node.client_addr()).await;
        let expected = [&b"committed"[..], b"plain"];
        let (_, pulled, next) = grpc.pull(TOPIC, "pulling", Pull::default()).await;
        assert_eq!((bodies(&pulled), next), (expected.to_vec(), Some(5)));
        let (_, received) = grpc.receive(TOPIC, "receiving", receive(PATIENCE / 2)).await;
        assert_eq!(bodies(&received), expected);
    });
}

#[test]
fn a_group_that_has_consumed_everything_but_the_markers_has_no_lag() {
    let cluster = start(1, 2);
    let node = &cluster.nodes[0];
    let mut member = Member::at(Client::of(node));
    member.client.create(TOPIC);
    let teller = Teller::init(&mut member.client, 600_000).unwrap();
    teller.transfer(&mut member.client, 0, "first");
    assert_eq!(teller.end(&mut member.client, true), ErrorCode::NONE);
    let path = format!("/v1/topics/{TOPIC}/groups/{GROUP}/backlog");
    for (partition, lag) in PARTITIONS.into_iter().zip([2, 0]) {
        assert_eq!(member.commit(TOPIC, partition, 1), ErrorCode::NONE);
        assert_eq!(number(&admin(node, "GET", &path, &Value::Null)["ready"]), lag);
    }
}

#[test]
fn with_its_own_epoch_no_late_request_reaches_the_next_transaction_and_a_timeout_fences_nobody() {
    const STALE: ErrorCode = ErrorCode::INVALID_PRODUCER_EPOCH;
    let cluster = start(1, 2);
    let (old, new) = (&mut Client::of(&cluster.nodes[0]), &mut Client::of(&cluster.nodes[0]));
    old.create(TOPIC);
    let feature = old.call(3, &ApiVersionsRequest::default()).finalized_features.remove(0);
    assert_eq!((feature.name.as_str(), feature.max_version_level), ("transaction.version", 2));
    let unused = Teller::init(old, 600_000).unwrap();
    let first = unused.end_epoch(new, false).unwrap();
    assert_eq!(unused.write_both(old, 0, "late"), [STALE; 2]);
    assert_eq!(first.write_both(old, 0, "aborted"), [ErrorCode::NONE; 2]);
    let second = first.end_epoch(new, false).unwrap();
    assert_eq!(first.end_epoch(new, false), Ok(second));
    assert_eq!(second.commit_offset(new, 1), ErrorCode::NONE);
    assert_eq!(second.write_both(new, 0, "committed"), [ErrorCode::NONE; 2]);
    assert_eq!((first.write_both(old, 1, "late"), first.commit_offset(old, 9)), ([STALE; 2], STALE));
    assert_eq!(first.end_epoch(old, false), Err(ErrorCode::PRODUCER_FENCED));
    second.end_epoch(new, true).unwrap();
    assert_eq!(committed(new), (4, "committed".to_owned()));
    assert_eq!(Member::at(Client::of(&cluster.nodes[0])).committed(TOPIC, 0), 1);

    let hasty = Teller::init(new, 1).unwrap();
    eventually("the timeout", || (hasty.commit_offset(new, 2) == STALE).then_some(()));
    assert_eq!(hasty.end_epoch(new, true), Err(ErrorCode::INVALID_TXN_STATE));
    assert_eq!(hasty.end_epoch(new, false), Ok(Teller(hasty.0, hasty.1 + 1)));
    Teller::init(old, 600_000).unwrap();
    assert_eq!(hasty.end_epoch(new, false), Err(ErrorCode::PRODUCER_FENCED));
}

#[test]
fn an_operator_sees_an_open_transaction_but_not_its_records_and_aborts_it() {
    let cluster = start_with(1, |config| config.topics.default_queues = 1);
    let node = &cluster.nodes[0];
    let client = &mut Client::of(node);
    client.create(TOPIC);
    let teller = Teller::init(client, 600_000).unwrap();
    let with_id = |id: &str| {
        let mut builder = BatchBuilder::with_capacity(0);
        builder.push(0, 1, None, Some(b"x"), [("rmq.id", Some(id.as_bytes()))].into_iter());
        builder.finish(Codec::None).0
    };
    let open =
        with_id("open").with_producer(Producer { id: teller.0, epoch: teller.1, base_sequence: 0 }, true);
    client.call(
        12,
        &ProduceRequest {
            transactional_id: Some("teller".to_owned()),
            ..produce_request(TOPIC, &[(0, open.into_bytes())])
        },
    );
    assert_eq!(client.append(TOPIC, 0, &with_id("behind")), 1);

    let get = |path: &str| admin(node, "GET", path, &Value::Null);
    let offset =
        |id| get(&format!("/v1/topics/{TOPIC}/messages?message_id={id}"))["messages"][0]["offset"].take();
    assert_eq!((offset("open"), number(&offset("behind"))), (Value::Null, 1));
    let why = |id| {
        get(&format!("/v1/topics/{TOPIC}/messages/{id}/explanation?consumer_group=billing"))["explanation"]
            .take()
    };
    assert_eq!([&why("open")["code"], &why("behind")["code"]], ["transaction_open", "behind_transaction"]);
    assert!(why("behind")["message"].to_string().contains("kafka:teller"));
    let page = get("/v1/transactions?max=1");
    assert_eq!([&page["transactions"][0]["message_id"], &page["next"]], ["transfers[0]", "kafka:teller"]);
    assert_eq!(get("/v1/transactions?after=kafka:teller")["transactions"], json!([]));
    assert!(web(node, "GET", "/transactions", &Value::Null).contains("kafka:teller"));
    let old = |before| node.hosted().state().transactions_begun_before(UnixMillis(before)).len();
    assert_eq!([old(1), old(u64::MAX)], [0, 1]);

    admin(node, "POST", "/v1/transactions/kafka:teller/end", &json!({ "decision": "ROLLBACK" }));
    assert_eq!(
        (get("/v1/transactions")["transactions"].take(), why("open")["code"].take()),
        (json!([]), json!("not_committed"))
    );
    assert_eq!(teller.end_epoch(client, true), Err(ErrorCode::INVALID_TXN_STATE));
}

#[test]
fn a_tool_finds_an_open_transaction_and_aborts_it_in_all_its_partitions() {
    let cluster = start(1, 2);
    let mut client = Client::of(&cluster.nodes[0]);
    client.create(TOPIC);
    let teller = Teller::init(&mut client, 600_000).unwrap();
    teller.transfer(&mut client, 0, "hanging");
    for (pattern, duration_filter, count) in [("tell.*", -1, 1), ("tell", -1, 0), ("", 600_000, 0)] {
        let transactional_id_pattern = Some(pattern.to_owned());
        let request =
            ListTransactionsRequest { transactional_id_pattern, duration_filter, ..Default::default() };
        assert_eq!(client.call(2, &request).transaction_states.len(), count, "{pattern}");
    }
    for (transaction_result, producer_epoch, partition, expected) in [
        (true, teller.1, 0, ErrorCode::INVALID_REQUEST),
        (false, teller.1 + 1, 0, ErrorCode::INVALID_PRODUCER_EPOCH),
        (false, teller.1, 1, ErrorCode::INVALID_TXN_STATE),
        (false, teller.1, 0, ErrorCode::NONE),
    ] {
        let topics =
            vec![WritableTxnMarkerTopic { name: TOPIC.to_owned(), partition_indexes: vec![partition] }];
        let marker = WritableTxnMarker {
            producer_id: teller.0,
            producer_epoch,
            transaction_result,
            topics,
            ..Default::default()
        };
        let response = client.call(2, &WriteTxnMarkersRequest { markers: vec![marker] });
        assert_eq!(response.markers[0].topics[0].partitions[0].error_code, expected);
    }
    let request = FetchRequest { isolation_level: 1, ..fetch_request(TOPIC, &[(PARTITIONS[1], 0)], 0) };
    let data =
        eventually("the marker", || client.fetch(&request).pop().filter(|data| data.last_stable_offset == 2));
    assert_eq!(records_of(&data), []);
}

#[test]
fn a_transaction_ends_although_one_of_its_broker_groups_was_dropped() {
    let mut cluster = start_with(2, |config| {
        config.groups[0].members = vec![1];
        let home = config.groups[0].clone();
        config.groups.push(GroupEntry { id: 2, name: "g2".to_owned(), members: vec![2], ..home });
    });
    let mut client = Client::of(&cluster.nodes[0]);
    client.create(TOPIC);
    let teller = Teller::init(&mut client, 600_000).unwrap();
    assert_eq!(teller.add(&mut client, &PARTITIONS), ErrorCode::NONE);
    assert_eq!(teller.write(&mut client, 0, 0, "kept"), ErrorCode::NONE);

    cluster.nodes[1].kill();
    admin(&cluster.nodes[0], "POST", "/v1/cluster/groups/g2/drop", &json!({ "lose_data": true }));
    assert_eq!(teller.end(&mut client, true), ErrorCode::NONE);
    let fetched = client.fetch(&FetchRequest { isolation_level: 1, ..fetch_request(TOPIC, &[(0, 0)], 0) });
    assert_eq!(values(&records_of(&fetched[0])), ["kept"]);
    assert!(Teller::init(&mut client, 600_000).is_ok());
}
