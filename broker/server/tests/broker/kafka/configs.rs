//! The effects of topic configs.

use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_kafka::*;
use ledgermq_records::{Batch, BatchBuilder, Codec, Producer};
use ledgermq_remoting::codes::request;
use serde_json::{Value, json};

use super::administration::{amend, config, create, topic};
use super::client::{batch, batches_of, fetch_request, values};
use super::{Client, admin, open_ports, start, start_with};
use crate::remoting::{self, Wire};
use crate::remoting_messages::{TOPIC, stored, to_queue};
use crate::support::eventually;

fn now() -> i64 {
    SystemClock.now().get().cast_signed()
}

/// Records of one key.
fn at(timestamps: &[i64]) -> Batch {
    let mut builder = BatchBuilder::with_capacity(0);
    for (delta, timestamp) in (0..).zip(timestamps) {
        builder.push(delta, *timestamp, Some(b"key"), Some(b"value"), std::iter::empty());
    }
    builder.finish(Codec::None).0
}

fn first_batch(client: &mut Client, topic: &str, offset: i64) -> Batch {
    batches_of(&client.fetch(&fetch_request(topic, &[(0, offset)], 0))[0]).remove(0)
}

#[test]
fn a_batch_is_checked_and_recompressed_as_its_topic_says() {
    let mut cluster = start(3, 1);
    let client = &mut Client::of(&cluster.nodes[cluster.leader()]);
    create(
        client,
        topic(
            "timed",
            1,
            &[("message.timestamp.before.max.ms", "600000"), ("message.timestamp.after.max.ms", "600000")],
        ),
    );
    for shift in [-900_000, 900_000] {
        let response = client.produce("timed", 0, &at(&[now(), now() + shift]));
        assert_eq!(
            (response.error_code, response.record_errors[0].batch_index),
            (ErrorCode::INVALID_TIMESTAMP, 1)
        );
    }
    assert_eq!(client.append("timed", 0, &at(&[now(), -1])), 0);

    create(
        client,
        topic(
            "t",
            1,
            &[
                ("compression.type", "gzip"),
                ("max.decompressed.message.bytes", "9"),
                ("min.insync.replicas", "3"),
                ("remote.log.copy.disable", "false"),
            ],
        ),
    );
    let sent =
        batch(&["a", "b"], Codec::Lz4).with_producer(Producer { id: 7, epoch: 0, base_sequence: 0 }, false);
    assert_eq!([client.append("t", 0, &sent), client.append("t", 0, &sent)], [0, 0], "duplicates");
    assert_eq!(
        (first_batch(client, "t", 0).header().codec, values(&client.read("t", 0, 0))),
        (Codec::Gzip, vec!["a", "b"])
    );
    assert_eq!(
        client.produce("t", 0, &batch(&["0123456789"], Codec::Lz4)).error_code,
        ErrorCode::INVALID_RECORD
    );
    let follower = cluster.follower();
    cluster.nodes[follower].kill();
    eventually("a rejection", || {
        (client.produce("t", 0, &sent).error_code == ErrorCode::NOT_ENOUGH_REPLICAS).then_some(())
    });
}

#[test]
fn a_size_limit_deletes_only_once_it_is_active_and_only_topics_of_kafka_clients_keep_a_week() {
    let cluster = start_with(1, |config| config.topics.retention_check_ms = 100);
    let (node, client) = (&cluster.nodes[0], &mut Client::of(&cluster.nodes[0]));
    admin(node, "PUT", "/v1/topics/old", &json!({ "queues": 1 }));
    // What an earlier release has stored.
    let settings =
        json!({ "retention.bytes": "30000", "segment.bytes": "20000", "retention.bytes.active": "" });
    admin(node, "PATCH", "/v1/topics/old/config", &json!({ "settings": settings }));
    create(client, topic("new", 1, &[("retention.bytes", "30000"), ("segment.bytes", "20000")]));
    client.create("automatic");
    assert_eq!(
        ["old", "new", "automatic"].map(|name| config(client, name, "retention.ms").0),
        ["259200000", "604800000", "604800000"]
    );
    for name in [["old"; 8], ["new"; 8]].concat() {
        client.append(name, 0, &batch(&[[0; 10_000]], Codec::None));
    }
    let shrinks = |client: &mut Client, name| {
        eventually(name, || (client.offset(name, 0, -2).offset == 4).then_some(()))
    };
    let is_listed =
        || admin(node, "GET", "/v1/health", &Value::Null).to_string().contains("setting_inactive");
    shrinks(client, "new");
    assert_eq!((client.offset("old", 0, -2).offset, is_listed()), (0, true), "loss");
    assert_eq!(amend(client, "old", "retention.bytes", 0, "30000"), ErrorCode::NONE);
    shrinks(client, "old");
    assert!(!is_listed());
}

#[test]
fn fetch_and_seek_agree_on_a_timestamp_whoever_wrote_the_record_and_compaction_keeps_its_type() {
    let (cluster, _) = remoting::start(1, |config| {
        open_ports(config);
        config.topics.retention_check_ms = 100;
    });
    let client = &mut Client::of(&cluster.nodes[0]);
    let mut wire = Wire::connect(&cluster.nodes[0].config.listen.remoting);
    let mut send = |id, shift: i64| {
        let mut header = to_queue(0, &[("UNIQ_KEY", id)]);
        header.born_ms = now() + shift;
        stored(&wire.call_with(request::SEND_MESSAGE, &header, "x".into()));
    };
    client.create(TOPIC);
    send("ahead", 3_600_000);
    let timestamp = client.read(TOPIC, 0, 0)[0].timestamp;
    let found = client.offset(TOPIC, 0, timestamp);
    assert_eq!((found.offset, found.timestamp), (0, timestamp));

    assert_eq!(amend(client, TOPIC, "message.timestamp.type", 0, "LogAppendTime"), ErrorCode::NONE);
    send("behind", -3_600_000);
    create(
        client,
        topic(
            "c",
            1,
            &[
                ("message.timestamp.type", "LogAppendTime"),
                ("cleanup.policy", "compact"),
                ("max.compaction.lag.ms", "1"),
            ],
        ),
    );
    client.append("c", 0, &at(&[1, 2]));
    eventually("compaction", || (client.read("c", 0, 0).len() == 1).then_some(()));
    for name in [TOPIC, "c"] {
        let header = *first_batch(client, name, 1).header();
        assert!(header.is_log_append_time && header.max_timestamp > now() - 600_000, "{header:?}");
    }
}
