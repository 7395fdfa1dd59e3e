//! Batch records: appending, deduplication, and reading their messages one by one.

use ledgermq_records::{BatchBuilder, Codec, IndexHashes, Origin, Producer, names};

use super::*;

/// The key and the value of a message.
pub(super) type Pair = (Option<String>, Option<String>);

pub(super) fn pair(key: &str, value: &str) -> Pair {
    (Some(key.to_owned()), Some(value.to_owned()))
}

fn numbered(numbers: std::ops::Range<u32>) -> Vec<Pair> {
    numbers.map(|number| pair(&format!("key-{number}"), &format!("value-{number}"))).collect()
}

/// A batch as a client builds it. Message `n` has the timestamp `START + n`, and a tag if there are tags.
pub(super) fn batch(topic: TopicId, identity: u128, pairs: &[Pair], tags: &[&str]) -> BatchRecord {
    let mut builder = BatchBuilder::with_capacity(0);
    for ((key, value), delta) in pairs.iter().zip(0u32..) {
        let tag = tags.get(delta as usize % tags.len().max(1));
        let headers = tag.map(|tag| (names::TAG, Some(tag.as_bytes()))).into_iter();
        let (key, value) = (key.as_deref().map(str::as_bytes), value.as_deref().map(str::as_bytes));
        builder.push(delta, START.cast_signed() + i64::from(delta), key, value, headers);
    }
    let (batch, summary) = builder.finish(if identity % 3 == 2 { Codec::Lz4 } else { Codec::None });
    let mut hashes = IndexHashes::default();
    batch.walk(|record| hashes.add(record, Origin::Records)).expect("a valid batch");
    BatchRecord {
        topic,
        queue: QueueId(0),
        origin: Origin::Records,
        source: BatchSource::Sent { identity },
        tag_code: BatchRecord::code_of(&summary.tags),
        shared: BatchRecord::encode_shared(&MessageProperties::default()),
        hashes: hashes.finish(),
        batch,
    }
}

pub(super) fn in_transaction(record: BatchRecord, producer: u64, base_sequence: i32) -> BatchRecord {
    let producer = Producer { id: producer.cast_signed(), epoch: 0, base_sequence };
    BatchRecord { batch: record.batch.with_producer(producer, true), ..record }
}

fn command(records: Vec<BatchRecord>) -> Command {
    let batches = records.into_iter().map(|record| (Generation(0), record)).collect();
    Command::AppendBatches(AppendBatches { batches })
}

impl Replica {
    pub(super) fn append_batches(
        &mut self,
        records: Vec<BatchRecord>,
    ) -> Vec<Result<StoredAt, BatchRefusal>> {
        match self.propose(&command(records)) {
            Answer::BatchesAppended(results) => results,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn append_batch(&mut self, record: BatchRecord) -> StoredAt {
        self.append_batches(vec![record]).remove(0).expect("stored")
    }

    pub(super) fn message_at(&self, entry: IndexEntry) -> StoredMessage {
        let record = self.bytes_of(entry);
        let Some(InBatch { position, offset, .. }) = entry.in_batch else {
            return StoredMessage::decode(&record).expect("a message record");
        };
        let opened = BatchRecord::decode(&record).and_then(|record| record.open()).expect("a batch record");
        opened.message(position, GroupId(7), offset, entry.stored_at).expect("a message of the batch")
    }

    /// What a consumer may read from queue 0, with the offsets.
    pub(super) fn pairs(&self, topic: TopicId) -> Vec<(u64, Pair)> {
        let released_below = self.state.retained_from();
        let read = |(offset, entry): (QueueOffset, IndexEntry)| {
            assert!(entry.physical >= released_below, "offset {offset} is in a released segment");
            let StoredMessage { properties, body, .. } = self.message_at(entry);
            let value = (!properties.is_body_null).then(|| String::from_utf8_lossy(&body).into_owned());
            (offset.get(), (properties.keys.first().cloned(), value))
        };
        self.state.range(topic, QueueId(0), QueueOffset(0), u32::MAX).into_iter().map(read).collect()
    }
}

fn spans(replica: &Replica, topic: TopicId) -> Vec<(u64, u32)> {
    let spans = replica.state.spans_within(topic, QueueId(0), 0..u64::MAX, Isolation::Uncommitted);
    spans.map(|span| (span.first, span.count)).collect()
}

#[test]
fn a_batch_has_one_index_entry_and_its_messages_have_consecutive_offsets() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("orders", 1);
    replica.send(topic, &[message(0, "before")]);
    assert_eq!(replica.append_batch(batch(topic, 1, &numbered(0..100), &[])).offset, QueueOffset(1));
    assert_eq!(replica.append_batch(batch(topic, 2, &numbered(100..130), &[])).offset, QueueOffset(101));
    assert_eq!(replica.send(topic, &[message(0, "after")])[0].offset, QueueOffset(131));

    assert_eq!(spans(&replica, topic), [(0, 1), (1, 100), (101, 30), (131, 1)]);
    assert_eq!(replica.pairs(topic)[1..131], (1..).zip(numbered(0..130)).collect::<Vec<_>>());
    let inside = replica.state.locate(topic, QueueId(0), QueueOffset(108)).expect("stored");
    let message = replica.message_at(inside);
    assert_eq!((&message.body[..], message.born_at), (&b"value-107"[..], UnixMillis(START + 7)));
    assert_eq!(PlaceId::parse(&message.id).map(|place| place.offset), Some(QueueOffset(108)));
}

#[test]
fn a_retried_batch_is_stored_once_and_an_equal_batch_with_another_identity_again() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("orders", 1);
    let send = |identity| batch(topic, identity, &numbered(0..20), &[]);
    let results = replica.append_batches(vec![send(3), send(3), send(6)]);
    let retry = replica.append_batch(send(6));
    let results = results.into_iter().map(|result| result.expect("stored")).chain([retry]);
    let results: Vec<_> = results.map(|at| (at.offset.get(), at.repeated)).collect();
    assert_eq!(results, [(0, false), (0, true), (20, false), (20, true)]);
    assert_eq!(spans(&replica, topic), [(0, 20), (20, 20)]);
}

#[test]
fn a_rejected_batch_does_not_affect_the_others_of_its_command() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("orders", 1);
    let send = |topic, identity| batch(topic, identity, &numbered(0..2), &[]);
    let wrong_queue = BatchRecord { queue: QueueId(1), ..send(topic, 1) };
    let results = replica.append_batches(vec![wrong_queue, send(TopicId(99), 2), send(topic, 3)]);
    let results: Vec<_> = results.into_iter().map(|result| result.map(|at| at.offset.get())).collect();
    assert_eq!(results, [Err(Refusal::QueueUnknown.into()), Err(Refusal::TopicUnknown.into()), Ok(0)]);
}

#[test]
fn messages_of_a_batch_are_leased_acknowledged_and_redelivered_one_by_one() {
    let mut replica = Replica::in_memory();
    let (topic, group) = (replica.topic("orders", 1), replica.group("billing"));
    replica.append_batch(batch(topic, 1, &numbered(0..5), &[]));
    let first = replica.receive(group, topic, 3, 1_000);
    assert_eq!(offsets(&first), [(0, 0), (0, 1), (0, 2)]);
    replica.ack(group, topic, &[first[0], first[2]]);
    replica.pass_ms(2_000);
    let mut second: Vec<_> =
        replica.receive(group, topic, 9, 1_000).iter().map(|of| (of.offset.get(), of.attempt)).collect();
    second.sort_unstable();
    assert_eq!(second, [(1, 2), (3, 1), (4, 1)]);
}

#[test]
fn a_tag_filter_skips_a_batch_only_if_the_index_shows_that_nothing_matches() {
    let mut replica = Replica::in_memory();
    let (topic, group) = (replica.topic("orders", 1), replica.group("billing"));
    for (identity, tags) in (1..).zip([&["other"][..], &["paid"], &[], &["other", "paid"]]) {
        replica.append_batch(batch(topic, identity, &numbered(0..2), tags));
    }
    let request = ReceiveRequest { filter: TagFilter::tags(["paid"]), ..replica.request(group, topic, 32) };
    let plan = replica.state.plan_receive(&request).expect("a plan");
    assert_eq!(plan.messages().iter().map(|of| of.offset.get()).collect::<Vec<_>>(), [2, 3, 6, 7]);
}

#[test]
fn a_key_finds_its_batch_and_an_address_finds_its_message() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("orders", 1);
    replica.append_batch(batch(topic, 1, &numbered(0..50), &[]));
    replica.append_batch(batch(topic, 2, &numbered(50..100), &[]));
    let entry = replica.state.locate(topic, QueueId(0), QueueOffset(77)).expect("stored");
    let found = replica.state.search(topic, SearchKey::Key("key-77"), PhysicalOffset(0), 9);
    assert_eq!(found, [FoundRecord::single(entry.physical, entry.record_bytes)]);
    assert_eq!(replica.state.batch_at(entry.address()), Some(found[0]));
    let place = replica.state.place_in_batch(topic, QueueId(0), entry.address());
    assert_eq!(place, Some((QueueOffset(77), entry)));
}

#[test]
fn a_timestamp_finds_the_first_batch_that_reaches_it() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("orders", 1);
    for (identity, count) in (1..).zip([10, 30, 20, 40]) {
        replica.append_batch(batch(topic, identity, &numbered(0..count), &[]));
    }
    let first = |after: i64| {
        let span = replica.state.first_span_reaching(topic, QueueId(0), 0..100, START.cast_signed() + after);
        span.map(|span| span.first)
    };
    assert_eq!([9, 10, 29, 30, 40].map(first), [Some(0), Some(10), Some(10), Some(60), None]);
    assert_eq!(replica.state.max_timestamp(topic, QueueId(0), 0..60), Some(START.cast_signed() + 29));
}

#[test]
fn batches_and_single_records_survive_checkpoints_expiry_and_a_restart() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut replica = Replica::open(Some(directory.path()), Log::default());
    let topic = replica.topic("orders", 1);
    for round in 0..12u32 {
        replica.send(topic, &[message(0, &format!("single-{round}"))]);
        replica.append_batch(batch(topic, round.into(), &numbered(round * 9..round * 9 + 9), &[]));
        replica.pass_ms(1_000);
        if round % 2 == 1 {
            replica.state.checkpoint().expect("written");
        }
    }
    let all = replica.pairs(topic);
    for plan in replica.state.expiry_plan(replica.now, 4_500, None) {
        replica.propose(&Command::ExpireMessages(plan));
    }
    assert_eq!(replica.pairs(topic), all[80..]);
    replica.state.checkpoint().expect("written");
    let (digest, log) = (replica.state.state_digest(), replica.log.clone());
    replica.state.close().expect("closed");
    drop(replica);

    let mut restarted = Replica::open(Some(directory.path()), log);
    assert_eq!((restarted.state.state_digest(), &restarted.pairs(topic)[..]), (digest, &all[80..]));
    assert!(restarted.append_batch(batch(topic, 11, &numbered(0..9), &[])).repeated);
}

#[test]
fn a_command_is_decoded_as_it_was_encoded_and_no_part_of_it_is_accepted() {
    let records = [1, 2].map(|identity| batch(TopicId(1), identity, &numbered(0..3), &["a", "b"]));
    let command = command(records.into());
    let encoded = command.encode(UnixMillis(START));
    assert_eq!(Command::decode(&encoded).expect("decoded"), (UnixMillis(START), command));
    assert!((0..encoded.len()).all(|length| Command::decode(&encoded.slice(..length)).is_err()));
}
