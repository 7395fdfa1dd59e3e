//! The order of an idempotent producer's batches in a broker group that may have forgotten the producer.

use bytes::Bytes;
use ledgermq_kafka::*;
use ledgermq_records::{Batch, BatchBuilder, Codec, Producer};

use super::administration::{create, topic};
use super::client::{TIMESTAMP, produce_request, values};
use super::{Client, start};
use crate::support::eventually;

const TOPIC: &str = "transfers";
const STORED: ErrorCode = ErrorCode::NONE;
const RETRY: ErrorCode = ErrorCode::NOT_LEADER_OR_FOLLOWER;
const GAP: ErrorCode = ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;

#[derive(Clone, Copy)]
struct Sender {
    id: i64,
    epoch: i16,
}

impl Sender {
    fn init(client: &mut Client) -> Self {
        Self::init_with(client, &InitProducerIdRequest { transactional_id: None, ..Default::default() })
    }

    fn init_with(client: &mut Client, request: &InitProducerIdRequest) -> Self {
        eventually("a producer id", || {
            let response = client.call(4, request);
            (response.error_code == ErrorCode::NONE).then_some(Self { id: response.producer_id, epoch: 0 })
        })
    }

    fn record(self, base_sequence: i32, key: Option<&[u8]>, value: &str) -> Bytes {
        let mut builder = BatchBuilder::with_capacity(0);
        builder.push(0, TIMESTAMP, key, Some(value.as_bytes()), std::iter::empty());
        let producer = Producer { id: self.id, epoch: self.epoch, base_sequence };
        builder.finish(Codec::None).0.with_producer(producer, false).into_bytes()
    }

    /// One record, whose key and value are its sequence number.
    fn batch(self, sequence: i32) -> Bytes {
        let text = sequence.to_string();
        self.record(sequence, Some(text.as_bytes()), &text)
    }

    fn send<const N: usize>(
        self,
        client: &mut Client,
        partition: i32,
        sequences: [i32; N],
    ) -> [ErrorCode; N] {
        pipelined(client, partition, sequences.map(|sequence| self.batch(sequence)))
    }
}

fn codes(response: &ProduceResponse) -> Vec<ErrorCode> {
    response.responses[0].partition_responses.iter().map(|of| of.error_code).collect()
}

/// Sends a request for each batch, all in one write, so that they share a log entry.
fn pipelined<const N: usize>(client: &mut Client, partition: i32, batches: [Bytes; N]) -> [ErrorCode; N] {
    let frame =
        |batch| encode_request(&produce_request(TOPIC, &[(partition, batch)]), 9, 0, "tester").to_vec();
    client.write(&batches.map(frame).concat());
    [(); N].map(|()| codes(&client.receive::<ProduceRequest>(9, 0))[0])
}

fn delete(client: &mut Client, name: &str) {
    let request =
        DeleteTopicsRequest { topic_names: vec![name.to_owned()], timeout_ms: 60_000, ..Default::default() };
    assert_eq!(client.call(5, &request).responses[0].error_code, ErrorCode::NONE);
}

/// Afterwards every broker group may have forgotten each producer that exists now.
fn forget_a_younger_producer(client: &mut Client) {
    let younger = Sender::init(client);
    for partition in &client.create("scratch").topics[0].partitions {
        client.append(
            "scratch",
            partition.partition_index,
            &Batch::parse(younger.batch(0)).expect("a batch"),
        );
    }
    delete(client, "scratch");
}

#[track_caller]
fn assert_stored(client: &mut Client, partition: i32, expected: &[&str]) {
    assert_eq!(values(&client.read(TOPIC, partition, 0)), expected);
}

#[test]
fn the_successor_of_a_rejected_batch_waits_for_a_retry_or_a_new_epoch() {
    let cluster = start(1, 1);
    let client = &mut Client::of(&cluster.nodes[0]);
    let sender = Sender::init(client);
    forget_a_younger_producer(client);

    assert_eq!(sender.send(client, 0, [0]), [ErrorCode::UNKNOWN_TOPIC_OR_PARTITION]);
    let configs = [("cleanup.policy", "compact"), ("max.message.bytes", "500")];
    assert_eq!(create(client, topic(TOPIC, 4, &configs)).error_code, ErrorCode::NONE);
    client.create(TOPIC);
    assert_eq!(sender.send(client, 0, [1]), [GAP]);

    let mut corrupt = sender.batch(0).to_vec();
    *corrupt.last_mut().unwrap() ^= 1;
    let rejected = [
        (1, corrupt.into(), ErrorCode::CORRUPT_MESSAGE),
        (2, sender.record(0, Some(b"key"), &"v".repeat(500)), ErrorCode::MESSAGE_TOO_LARGE),
        // Only the leader rejects this one.
        (3, sender.record(0, None, "no key"), ErrorCode::INVALID_RECORD),
    ];
    for (partition, first, code) in rejected {
        assert_eq!(pipelined(client, partition, [first, sender.batch(1), sender.batch(2)]), [code, GAP, GAP]);
    }
    for partition in 0..4 {
        assert_eq!(sender.send(client, partition, [1, 2]), [GAP; 2]);
        assert_eq!(sender.send(&mut Client::of(&cluster.nodes[0]), partition, [1]), [RETRY]);
        assert_stored(client, partition, &[]);
        let resumed = Sender { epoch: (partition % 2) as i16, ..sender };
        assert_eq!(resumed.send(client, partition, [0, 1, 2]), [STORED; 3]);
        assert_stored(client, partition, &["0", "1", "2"]);
    }
}

#[test]
fn a_rejected_batch_is_not_confirmed_by_a_retry_that_begins_earlier() {
    let cluster = start(1, 1);
    let client = &mut Client::of(&cluster.nodes[0]);
    let sender = Sender::init(client);
    client.create(TOPIC);
    forget_a_younger_producer(client);
    // Batch 5 was lost with another connection.
    assert_eq!(sender.send(client, 0, [6]), [RETRY]);
    assert_eq!(sender.send(client, 0, [5, 6]), [RETRY; 2]);
    assert_eq!(sender.send(client, 0, [6]), [RETRY]);
    assert_eq!(sender.send(client, 0, [5, 6]), [STORED; 2]);
    assert_stored(client, 0, &["5", "6"]);
}

#[test]
fn no_node_stores_the_successor_of_a_batch_that_found_no_majority() {
    let mut cluster = start(3, 1);
    let survivor = cluster.follower();
    let client = &mut Client::of(&cluster.nodes[survivor]);
    let sender = Sender::init(client);
    client.create(TOPIC);
    forget_a_younger_producer(client);

    let others = [(survivor + 1) % 3, (survivor + 2) % 3];
    for other in others {
        cluster.nodes[other].kill();
    }
    let first = ProduceRequest { timeout_ms: 1, ..produce_request(TOPIC, &[(0, sender.batch(0))]) };
    assert_ne!(codes(&client.call(9, &first)), [STORED]);
    for other in others {
        cluster.nodes[other].start();
    }
    cluster.wait_ready();

    eventually("a response that is no redirect", || {
        let [code] = sender.send(client, 0, [1]);
        assert_ne!(code, STORED);
        (code == GAP).then_some(())
    });
    for node in &cluster.nodes {
        assert_ne!(sender.send(&mut Client::of(node), 0, [1]), [STORED]);
    }
    assert_stored(client, 0, &[]);
    eventually("the retries", || (sender.send(client, 0, [0, 1]) == [STORED; 2]).then_some(()));
    assert_stored(client, 0, &["0", "1"]);
}

#[test]
fn a_forgotten_producer_continues_after_at_most_one_retry() {
    let cluster = start(1, 2);
    let [old, new] = &mut [(); 2].map(|()| Client::of(&cluster.nodes[0]));
    let sender = Sender::init(old);
    old.create(TOPIC);
    for partition in 0..8 {
        assert_eq!(sender.send(old, partition, [0]), [STORED]);
    }
    delete(old, TOPIC);
    old.create(TOPIC);

    assert_eq!(sender.send(old, 0, [1, 2]), [STORED; 2]);
    assert_eq!(sender.send(new, 1, [1, 2]), [RETRY; 2]);
    assert_eq!(sender.send(new, 1, [1, 2]), [STORED; 2]);

    // The producer is known in one broker group and forgotten in the other.
    let both = produce_request(TOPIC, &[(0, sender.batch(3)), (7, sender.batch(1))]);
    assert_eq!(codes(&new.call(9, &both)), [STORED, RETRY]);
    assert_eq!(codes(&new.call(9, &both)), [STORED; 2]);
    assert_stored(new, 0, &["1", "2", "3"]);
    assert_stored(new, 7, &["1"]);

    // A new connection costs a known producer no retry.
    let known = produce_request(TOPIC, &[(0, sender.batch(4)), (7, sender.batch(2))]);
    assert_eq!(codes(&Client::of(&cluster.nodes[0]).call(9, &known)), [STORED; 2]);
}

#[test]
fn only_a_connection_like_that_of_kafkajs_is_not_asked_for_a_retry() {
    let cluster = start(1, 1);
    let client = &mut Client::of(&cluster.nodes[0]);
    let sender = Sender::init(client);
    client.create(TOPIC);
    forget_a_younger_producer(client);
    let request = |partition, sequence, leader_epoch: i32| {
        let mut batch = sender.batch(sequence).to_vec();
        batch[12..16].copy_from_slice(&leader_epoch.to_be_bytes());
        produce_request(TOPIC, &[(partition, batch.into())])
    };
    let cases = [
        (0, Some(3), 7, 0, RETRY),
        (0, Some(0), 7, 0, RETRY),
        (0, Some(2), 7, -1, RETRY),
        (0, None, 8, 0, RETRY),
        (0, Some(2), 7, 0, STORED),
        (1, None, 7, 0, STORED),
    ];
    for (partition, api_versions, version, leader_epoch, expected) in cases {
        let mut client = Client::of(&cluster.nodes[0]);
        if let Some(version) = api_versions {
            client.call(version, &ApiVersionsRequest::default());
        }
        assert_eq!(codes(&client.call(version, &request(partition, 5, leader_epoch))), [expected]);
    }

    // KafkaJS sends nothing behind a rejected batch, so this is another client.
    let rejected = ProduceRequest { acks: 2, ..request(2, 0, 0) };
    assert_eq!(codes(&client.call(7, &rejected)), [ErrorCode::INVALID_REQUIRED_ACKS]);
    assert_eq!(codes(&client.call(7, &request(2, 1, 0))), [GAP]);
}

#[test]
fn a_batch_that_was_outside_its_transaction_is_not_overtaken() {
    let cluster = start(1, 1);
    let client = &mut Client::of(&cluster.nodes[0]);
    client.create(TOPIC);
    let transactional_id = Some("teller".to_owned());
    let init = InitProducerIdRequest {
        transactional_id: transactional_id.clone(),
        transaction_timeout_ms: 600_000,
        ..Default::default()
    };
    let teller = Sender::init_with(client, &init);
    forget_a_younger_producer(client);
    // Version 12 adds the partition to the transaction.
    let mut write = |version, partition, base_sequence| {
        let producer = Producer { id: teller.id, epoch: teller.epoch, base_sequence };
        let batch = Batch::parse(teller.batch(base_sequence)).unwrap().with_producer(producer, true);
        let request = produce_request(TOPIC, &[(partition, batch.into_bytes())]);
        codes(
            &client.call(version, &ProduceRequest { transactional_id: transactional_id.clone(), ..request }),
        )[0]
    };
    assert_eq!([write(9, 0, 0), write(12, 0, 1)], [ErrorCode::INVALID_TXN_STATE, GAP]);
    assert_eq!([write(9, 0, 0), write(9, 0, 1)], [STORED; 2]);
    // With one epoch, the sequence numbers of a forgotten producer go on.
    assert_eq!([write(12, 1, 9), write(12, 1, 9)], [RETRY, STORED]);
    assert_stored(client, 0, &["0", "1"]);
    assert_stored(client, 1, &["9"]);
}
