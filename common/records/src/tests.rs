use std::io::Write as _;

use bytes::Bytes;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::headers::{HEADERS_BYTES_MAX, Header};
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_common::message::{BodyEncoding, MessageProperties};
use proptest::collection::{btree_map, vec};
use proptest::option;
use proptest::prelude::*;

use crate::*;

type Headers = Vec<(String, Option<Vec<u8>>)>;
/// Timestamp, key, value and headers.
type Owned = (i64, Option<Vec<u8>>, Option<Vec<u8>>, Headers);

fn build(records: &[Owned], codec: Codec) -> (Batch, Summary) {
    let mut builder = BatchBuilder::with_capacity(0);
    for (delta, (timestamp, key, value, headers)) in (0..).zip(records) {
        let headers = headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
        builder.push(delta, *timestamp, key.as_deref(), value.as_deref(), headers);
    }
    builder.finish(codec)
}

fn owned(record: &Record<'_>) -> Owned {
    let headers = record.headers.map(|(name, value)| (name.to_owned(), value.map(<[u8]>::to_vec)));
    (record.timestamp, record.key.map(<[u8]>::to_vec), record.value.map(<[u8]>::to_vec), headers.collect())
}

fn record(key: Option<&[u8]>, value: Option<&[u8]>, headers: &[(&str, &[u8])]) -> Owned {
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), Some(value.to_vec())));
    (7, key.map(<[u8]>::to_vec), value.map(<[u8]>::to_vec), headers.collect())
}

fn three_records() -> Vec<Owned> {
    [&b"one"[..], b"two", b"three"]
        .map(|value| record(Some(b"key"), Some(value), &[("name", b"value")]))
        .into()
}

/// Returns the batch with another header and payload, and a checksum that fits them.
fn forged(batch: &Batch, change: impl FnOnce(&mut BatchHeader, &mut Vec<u8>)) -> Batch {
    let (mut header, mut payload) = (*batch.header(), batch.bytes()[HEADER_BYTES..].to_vec());
    change(&mut header, &mut payload);
    header.bytes = HEADER_BYTES + payload.len();
    Batch::sealed(header, [vec![0; HEADER_BYTES], payload].concat())
}

fn validate(batch: Batch) -> Result<(Batch, Summary), BatchError> {
    batch.validate(CONTENT_BYTES_MAX, |_| {})
}

fn as_message(record: Owned) -> MessageParts {
    build(&[record], Codec::None).0.open().unwrap().message(0, Origin::Records).unwrap()
}

fn as_record(id: &str, properties: &MessageProperties, encoding: BodyEncoding, body: &[u8]) -> Owned {
    let mut builder = BatchBuilder::with_capacity(0);
    builder.push_message(0, id, UnixMillis(7), properties, encoding, body);
    owned(&builder.finish(Codec::None).0.open().unwrap().record(0).unwrap())
}

fn any_records() -> impl Strategy<Value = Vec<Owned>> {
    let bytes = || option::of(vec(any::<u8>(), 0..200));
    let name = prop_oneof!["[aé]{0,2}", Just(names::TAG.to_owned())];
    vec((any::<i64>(), bytes(), bytes(), vec((name, option::of(vec(97..99_u8, 0..2))), 0..3)), 1..6)
}

fn any_codec() -> impl Strategy<Value = Codec> {
    proptest::sample::select(&Codec::ALL[..])
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn records_come_back_exactly_in_every_codec(records in any_records(), codec in any_codec()) {
        let (built, summary) = build(&records, codec);
        let mut visited = Vec::new();
        let parsed = Batch::parse(built.bytes().clone()).unwrap();
        let validated = parsed.validate(CONTENT_BYTES_MAX, |record| visited.push(owned(record))).unwrap();
        prop_assert_eq!(&visited, &records);
        prop_assert_eq!(Vec::from_iter(built.open().unwrap().records().map(|record| owned(&record))), records);
        prop_assert_eq!(validated, (built, summary));
    }

    #[test]
    fn a_damaged_batch_that_passes_validation_can_be_opened(
        records in any_records(),
        codec in any_codec(),
        damage in vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let damaged = forged(&build(&records, codec).0, |_, payload| {
            for (at, byte) in damage {
                *at.get_mut(payload) = byte;
            }
        });
        if let Ok((batch, _)) = validate(damaged) {
            prop_assert_eq!(batch.open().unwrap().records().count(), records.len());
        }
    }

    #[test]
    fn a_message_that_is_called_exact_comes_back_exactly(
        user in btree_map("(rmq\\.tag|kafka\\.key|\u{1}x|[a-z]{0,3}|[a-z]{4}|[a-z]{5})", "[a\n]{0,3}", 0..3),
        tag in option::of("[a ]{0,2}"),
        keys in vec("[abcdé ]{0,4}", 0..3),
        message_group in option::of("[a ]{0,2}"),
        trace_context in option::of("[a]{0,2}"),
    ) {
        let is_fifo = message_group.is_some();
        let properties = MessageProperties { user, tag, keys, message_group, trace_context, ..Default::default() };
        if !is_exact(&properties, is_fifo) {
            return Ok(());
        }
        let mut builder = BatchBuilder::with_capacity(0);
        builder.push_message(0, "id", UnixMillis(7), &properties, BodyEncoding::Identity, b"body");
        let keys = properties.keys.join(" ");
        let view = MessageView {
            id: "id",
            born_at: UnixMillis(7),
            tag: properties.tag.as_deref(),
            keys: (!keys.is_empty()).then_some(&keys),
            message_group: properties.message_group.as_deref(),
            trace_context: properties.trace_context.as_deref(),
            body: b"body",
        };
        let user = properties.user.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        prop_assert!(builder.push_view(&view, user));
        let open = builder.finish(Codec::None).0.open().unwrap();
        let (id, born_at) = (Some("id".to_owned()), Some(UnixMillis(7)));
        let sent = Some(MessageParts { id, born_at, properties, body: "body".into() });
        for position in 0..2 {
            prop_assert_eq!(&open.message(position, Origin::Messages { is_fifo }), &sent);
        }
    }
}

#[test]
fn records_that_span_the_parts_of_a_stream_are_found() {
    let value = |number: u8| Some(vec![number; 30_000 + usize::from(number)]);
    let records = Vec::from_iter((0..12).map(|number| (1, None, value(number), Vec::new())));
    for codec in Codec::ALL {
        let mut visited = Vec::new();
        build(&records, codec).0.walk(|record| visited.push(owned(record))).unwrap();
        assert!(visited == records, "{codec:?}");
    }
}

#[test]
fn snappy_is_also_read_without_the_framing_of_the_java_library() {
    let raw = forged(&build(&three_records(), Codec::None).0, |header, payload| {
        header.codec = Codec::Snappy;
        *payload = snap::raw::Encoder::new().compress_vec(payload).unwrap();
    });
    assert_eq!(validate(raw.clone()).unwrap().1.count, 3);

    let boasting = forged(&raw, |_, payload| *payload = vec![0xff, 0xff, 0xff, 0x07, 0]);
    assert!(matches!(validate(boasting), Err(BatchError::Compression { .. })));
}

#[test]
fn every_truncation_and_every_extension_of_the_payload_is_rejected() {
    for codec in Codec::ALL {
        let batch = build(&three_records(), codec).0;
        for length in 0..batch.bytes().len() - HEADER_BYTES {
            let truncated = forged(&batch, |_, payload| payload.truncate(length));
            assert!(validate(truncated).is_err(), "{codec:?}, {length} bytes");
        }
        assert!(validate(forged(&batch, |_, payload| payload.extend_from_within(..))).is_err(), "{codec:?}");
    }
}

#[test]
fn a_compression_bomb_is_abandoned_at_the_limit() {
    let records = vec![record(None, Some(&[0; 10_000]), &[]); 100];
    for codec in Codec::ALL {
        let mut visited = 0;
        let result = build(&records, codec).0.validate(100_000, |_| visited += 1);
        assert_eq!(result, Err(BatchError::ContentTooLarge { limit: 100_000 }), "{codec:?}");
        assert!(visited <= 10, "{codec:?}");
    }
    // A window of 128 MiB, and a gibibyte in blocks that repeat one byte. The missing last block is never reached.
    let bomb = forged(&build(&three_records(), Codec::Zstd).0, |_, payload| {
        *payload =
            [&[0x28, 0xb5, 0x2f, 0xfd, 0, 17 << 3][..], &[0x02, 0x00, 0x10, 0].repeat(8 * 1024)].concat();
    });
    assert_eq!(bomb.validate(1 << 20, |_| {}), Err(BatchError::ContentTooLarge { limit: 1 << 20 }));
}

#[test]
fn a_false_header_is_rejected_with_the_reason() {
    type Change = fn(&mut BatchHeader);
    let batch = build(&three_records(), Codec::None).0;
    let cases: [(Change, &str); 7] = [
        (
            |header| (header.count, header.last_offset_delta) = (i32::MAX as u32, i32::MAX as u32 - 1),
            "contains 3",
        ),
        (|header| (header.count, header.last_offset_delta) = (2, 1), "exceeds the record count"),
        (|header| header.last_offset_delta = 7, "last offset delta"),
        (|header| header.count = 0, "no records"),
        (|header| header.is_control = true, "control batches"),
        (|header| header.is_transactional = true, "needs a producer id"),
        (|header| header.producer.id = 5, "sequence number"),
    ];
    for (change, expected) in cases {
        let error = validate(forged(&batch, |header, _| change(header))).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }

    let changed = |at: usize, byte: u8| {
        let mut bytes = batch.bytes().to_vec();
        bytes[at] = byte;
        Batch::parse(bytes.into()).and_then(validate).unwrap_err()
    };
    assert!(matches!(changed(70, b'!'), BatchError::Checksum { .. }));
    assert!(matches!(changed(16, 1), BatchError::Magic { found: 1 }));
    assert!(matches!(changed(22, 5), BatchError::UnknownCodec { number: 5 }));
    assert!(matches!(changed(8, 0x7f), BatchError::Truncated { .. }));
    assert!(matches!(changed(11, 60), BatchError::Trailing { .. }));
}

#[test]
fn records_beyond_the_limits_of_a_message_are_rejected() {
    let fits = |record| validate(build(&[record], Codec::None).0).map(drop);
    let long = vec![0; RECORD_BYTES_MAX];
    assert_eq!(
        fits(record(None, Some(&long[..MESSAGE_BODY_BYTES_MAX]), &[("", &long[..HEADERS_BYTES_MAX])])),
        Ok(())
    );
    for too_large in [
        record(None, Some(&long[..=MESSAGE_BODY_BYTES_MAX]), &[]),
        record(Some(&long), None, &[]),
        record(
            None,
            None,
            &["rmq.tag", "rmq.keys", "rmq.trace_context"].map(|name| (name, &[b'x'; 12_000][..])),
        ),
    ] {
        assert!(matches!(fits(too_large), Err(BatchError::RecordTooLarge { index: 0, .. })));
    }
}

#[test]
fn gaps_are_rejected_from_clients_and_found_in_stored_batches() {
    let source = build(&three_records(), Codec::None).0.open().unwrap();
    let mut builder = BatchBuilder::with_capacity(0);
    for (delta, record) in [2, 5, 9].into_iter().zip(source.records()) {
        builder.push_record(delta, &record);
    }
    let sparse = builder.finish(Codec::Lz4).0;
    let open = sparse.open().unwrap();
    assert_eq!([0, 2, 3, 9, 10].map(|delta| open.position_from(delta)), [0, 0, 1, 2, 3]);
    assert_eq!(Vec::from_iter(open.records().map(|record| owned(&record))), three_records());
    let error = validate(forged(&sparse, |header, _| header.last_offset_delta = 2)).unwrap_err();
    assert!(matches!(error, BatchError::Record { index: 0, .. }), "{error}");
}

#[test]
fn the_greatest_timestamp_is_repaired_and_log_append_time_replaces_all() {
    let records = [50, 90, 20].map(|timestamp| (timestamp, None, None, Vec::new()));
    let batch = build(&records, Codec::Gzip).0;
    assert_eq!(validate(forged(&batch, |header, _| header.max_timestamp = -1)).unwrap().0, batch);
    assert_eq!(batch.header().max_timestamp, 90);

    let stamped = Batch::parse(batch.with_log_append_time(1_000).into_bytes()).unwrap();
    assert!(stamped.open().unwrap().records().all(|record| record.timestamp == 1_000));
    assert_eq!(stamped.verify_checksum(), Ok(()));
}

#[test]
fn a_fetched_batch_has_its_offset_and_a_valid_checksum() {
    let mut fetched = Vec::new();
    build(&three_records(), Codec::None).0.put_at(1 << 40, &mut fetched);
    let (batch, _) = validate(Batch::parse(fetched.into()).unwrap()).unwrap();
    assert_eq!(batch.header().base_offset, 1 << 40);
}

#[test]
fn a_marker_tells_its_outcome() {
    for is_commit in [true, false] {
        let marker = Batch::parse(Batch::marker(9, 2, is_commit, 5).into_bytes()).unwrap();
        assert_eq!(marker.marker_outcome(), Some(is_commit));
        assert_eq!(marker.header().producer, Producer { id: 9, epoch: 2, base_sequence: -1 });
        assert!(marker.header().is_transactional);
    }
    assert_eq!(build(&three_records(), Codec::None).0.marker_outcome(), None);
}

#[test]
fn the_summary_tells_one_tag_from_mixed_tags() {
    let tags = |tags: &[Option<&str>]| {
        let tagged = |tag: &Option<&str>| {
            record(None, None, &Vec::from_iter(tag.map(|tag| (names::TAG, tag.as_bytes()))))
        };
        validate(build(&Vec::from_iter(tags.iter().map(tagged)), Codec::None).0).unwrap().1.tags
    };
    assert_eq!(tags(&[None, None]), Tags::None);
    assert_eq!(tags(&[Some("a"), Some("a")]), Tags::One("a".to_owned()));
    for mixed in [[Some("a"), Some("b")], [None, Some("a")], [Some("a"), None]] {
        assert_eq!(tags(&mixed), Tags::Mixed);
    }
}

#[test]
fn a_record_of_a_kafka_client_becomes_a_message_and_the_same_record_again() {
    let headers: [(&str, &[u8]); 4] =
        [("a", b"1"), ("a", b"\xff"), (names::ID, b"id"), (names::TAG, b"paid")];
    for (key, keys, binary_key) in [
        (Some(&b"New York"[..]), &["New York"][..], None),
        (Some(b"\0\x01"), &[], Some("AAE=")),
        (Some(b""), &[], Some("")),
        (None, &[], None),
    ] {
        for value in [None, Some(&b""[..]), Some(b"value")] {
            let sent = record(key, value, &headers);
            let MessageParts { id, properties, body, .. } = as_message(sent.clone());
            assert_eq!((id.as_deref(), properties.tag.as_deref()), (Some("id"), Some("paid")));
            assert_eq!(properties.keys, keys);
            assert_eq!(properties.user.get(names::BINARY_KEY).map(String::as_str), binary_key);
            assert_eq!(as_record("id", &properties, BodyEncoding::Identity, &body), sent);
        }
    }
}

#[test]
fn what_a_message_cannot_hold_stays_visible() {
    let message = as_message(record(Some(&[b'k'; 5_000]), None, &[(names::TAG, b"a\nb"), (names::ID, b" ")]));
    assert_eq!((message.id, message.properties.tag), (None, None));
    assert_eq!(message.properties.user[names::OMITTED_KEY_BYTES], "5000");
    assert_eq!(message.properties.headers[0], Header { name: names::TAG.into(), value: Some("a\nb".into()) });
}

#[test]
fn a_message_becomes_a_record_without_gzip_and_hidden_properties() {
    let properties = MessageProperties {
        user: [("\u{1}WAIT", "false"), ("region", "north")]
            .map(|(name, value)| (name.into(), value.into()))
            .into(),
        keys: vec!["a".into(), "b".into()],
        message_group: Some("order-7".into()),
        ..MessageProperties::default()
    };
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(b"body").unwrap();
    let sent = as_record("id", &properties, BodyEncoding::Gzip, &gzip.finish().unwrap());
    let headers: [(&str, &[u8]); 3] = [("region", b"north"), (names::ID, b"id"), (names::KEYS, b"a b")];
    assert_eq!(sent, record(Some(b"order-7"), Some(b"body"), &headers));

    let back = as_message(sent);
    assert_eq!(
        (back.properties.message_group, back.properties.keys),
        (properties.message_group, properties.keys)
    );
    assert_eq!(back.body, Bytes::from("body"));

    let damaged = as_record("id", &MessageProperties::default(), BodyEncoding::Gzip, b"no gzip");
    assert_eq!(
        damaged,
        record(None, Some(b"no gzip"), &[(names::BODY_ENCODING, b"gzip"), (names::ID, b"id")])
    );
}

/// Huffman coding gains so little in the first 128 KiB that ruzstd 0.9.1 stores that block raw. It then codes the
/// next block with the table that it has not written.
#[test]
fn a_value_that_the_zstd_encoder_corrupts_is_not_lost() {
    for seed in 0..4 {
        let random = |at: usize| xxhash_rust::xxh3::xxh3_64_with_seed(&at.to_le_bytes(), seed) as usize;
        let mut value: Vec<u8> = (0..255).cycle().take(255 * 514).collect();
        for at in 1..value.len() {
            value.swap(at, random(at) % (at + 1));
        }
        for (to, from) in [(70_000, 10_000), (90_000, 60_000), (100_000, 85_000), (105_000, 97_500)] {
            value.copy_within(from..from + 5, to);
        }
        value.extend((0..60_000).map(|at| (random(at) % 255) as u8).chain(std::iter::repeat_n(0, 60_000)));
        let sent = [record(Some(b"a"), Some(&value), &[])];
        let (batch, mut read) = (build(&sent, Codec::Zstd).0, Vec::new());
        batch.walk(|record| read.push(owned(record))).unwrap();
        assert!(read == sent && batch.bytes().len() < value.len(), "seed {seed}");
    }
}

#[test]
fn a_record_keeps_the_headers_that_its_message_omits() {
    let long = vec![b'x'; 900_000];
    for (headers, shown, omitted) in
        [(vec![("trace", &long[..]), ("a", b"b")], 1, "1"), (vec![("", &b""[..]); 1025], 1024, "1025")]
    {
        let batch = build(&[record(None, None, &headers)], Codec::None).0;
        assert!(validate(batch.clone()).is_ok());
        let mut properties = batch.open().unwrap().message(0, Origin::Records).unwrap().properties;
        assert_eq!(properties.headers.len(), shown);
        properties.fold_headers();
        assert_eq!(properties.user["ledgermq.omitted_headers"], omitted);
    }
}
