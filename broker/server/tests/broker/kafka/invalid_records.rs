//! The response to a rejected batch names each record that caused the rejection (KIP-467).

use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_kafka::ErrorCode;
use ledgermq_records::{Batch, BatchBuilder, Codec};

use super::administration::{create, topic};
use super::client::TIMESTAMP;
use super::{Client, start};

#[derive(Clone, Copy, PartialEq)]
enum Flaw {
    Valid,
    NoKey,
    Future,
    OverTheTopicsLimit,
    LargeValue,
    LargeHeaders,
    BinaryHeaderName,
}

use Flaw::*;

fn rejected(client: &mut Client, flaws: &[Flaw]) -> (ErrorCode, Vec<i32>) {
    let mut builder = BatchBuilder::with_capacity(0);
    for (index, &flaw) in (0..).zip(flaws) {
        let value = match flaw {
            OverTheTopicsLimit => vec![0; 100_000],
            LargeValue => vec![0; MESSAGE_BODY_BYTES_MAX + 1],
            _ => vec![0],
        };
        let text = vec![b'a'; if flaw == LargeHeaders { 12_000 } else { 1 }];
        let tag = if flaw == BinaryHeaderName { "@@@@@@" } else { "rmq.tag" };
        builder.push(
            index,
            if flaw == Future { 2 * TIMESTAMP } else { TIMESTAMP },
            (flaw != NoKey).then_some(b"key"),
            Some(&value),
            [tag, "rmq.keys", "rmq.trace_context"].map(|name| (name, Some(text.as_slice()))).into_iter(),
        );
    }
    // The builder takes only text as the name of a header.
    let mut bytes = builder.finish(Codec::None).0.bytes().to_vec();
    while flaws.contains(&BinaryHeaderName)
        && let Some(at) = bytes.windows(6).position(|part| part == b"@@@@@@")
    {
        bytes[at] = 0xff;
    }
    let batch = Batch::parse(bytes.into()).and_then(|batch| batch.recompressed(Codec::Lz4)).expect("a batch");
    let response = client.produce("table", 0, &batch);
    assert!(response.record_errors.iter().take(100).all(|of| of.batch_index_error_message.is_some()));
    (response.error_code, response.record_errors.iter().map(|of| of.batch_index).collect())
}

#[test]
fn every_invalid_record_is_named_and_no_valid_one() {
    let cluster = start(3, 1);
    let client = &mut Client::of(&cluster.nodes[cluster.follower()]);
    let configs = [
        ("cleanup.policy", "compact"),
        ("message.timestamp.after.max.ms", "600000"),
        ("max.decompressed.message.bytes", "90000"),
    ];
    create(client, topic("table", 1, &configs));
    for (flaw, code) in [
        (NoKey, ErrorCode::INVALID_RECORD),
        (Future, ErrorCode::INVALID_TIMESTAMP),
        (OverTheTopicsLimit, ErrorCode::INVALID_RECORD),
        (BinaryHeaderName, ErrorCode::INVALID_RECORD),
        (LargeValue, ErrorCode::MESSAGE_TOO_LARGE),
        (LargeHeaders, ErrorCode::MESSAGE_TOO_LARGE),
    ] {
        assert_eq!(rejected(client, &[Valid, flaw, Valid, flaw, Valid]), (code, vec![1, 3]));
    }
    assert_eq!(
        rejected(client, &[NoKey, Valid, Future, Valid, BinaryHeaderName]),
        (ErrorCode::INVALID_TIMESTAMP, vec![0, 2, 4])
    );
    assert_eq!(rejected(client, &[NoKey; 10_001]).1.len(), 10_000);
    assert_eq!(client.offset("table", 0, -1).offset, 0);
}
