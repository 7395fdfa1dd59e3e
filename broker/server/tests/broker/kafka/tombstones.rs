//! Deleted keys of compacted topics.

use std::sync::Arc;

use ledgermq_common::headers::NULL_BODY_PROPERTY;
use ledgermq_common::message::Message;
use ledgermq_common::{GroupName, QueueId, TopicName};
use ledgermq_edge::request::{CallContext, Code};
use ledgermq_records::{BatchBuilder, Codec};
use serde_json::{Value, json};

use super::client::{TIMESTAMP, batches_of, fetch_request, records_of};
use super::{Client, admin, start, start_with};
use crate::support::{Node, PATIENCE, eventually};

fn configure(node: &Node, settings: &Value) {
    admin(node, "PATCH", "/v1/topics/users/config", &json!({ "settings": settings }));
}

fn write(client: &mut Client, partition: i32, key: &str, value: Option<&[u8]>) {
    let mut builder = BatchBuilder::with_capacity(0);
    builder.push(0, TIMESTAMP, Some(key.as_bytes()), value, std::iter::empty());
    client.append("users", partition, &builder.finish(Codec::None).0);
}

/// For each partition, whether its last record is a value; `None` without records.
fn last_values(client: &mut Client, partitions: i32) -> Vec<Option<bool>> {
    let request = fetch_request("users", &Vec::from_iter((0..partitions).map(|index| (index, 0))), 0);
    client.fetch(&request).iter().map(|data| Some(records_of(data).pop()?.value.is_some())).collect()
}

#[test]
fn a_deletion_reaches_each_queue_that_has_the_key_and_its_retry_loses_no_later_value() {
    let cluster = start(3, 2);
    let mut client = Client::of(&cluster.nodes[0]);
    client.create("users");
    configure(&cluster.nodes[0], &json!({ "cleanup.policy": "compact" }));
    let (topic, context) = (TopicName::parse("users").expect("a name"), || CallContext::internal(PATIENCE));
    for (number, node) in cluster.nodes.iter().enumerate() {
        eventually("the policy", || {
            let parts = node.at_edge(async |edge| edge.metadata().locate(&context(), &topic).await).ok()?;
            (parts.iter().filter(|part| part.description.config.is_compacted()).count() == 2).then_some(())
        });
        // The broker places this key in partition 3.
        let mut tombstone = Message::new(topic.clone(), format!("deletion-{number}"), "-".into());
        tombstone.properties.keys = vec!["abc".to_owned()];
        tombstone.properties.user.insert(NULL_BODY_PROPERTY.to_owned(), "true".to_owned());
        let delete = || {
            let mut messages = Arc::new(vec![tombstone.clone()]);
            node.at_edge(async |edge| {
                edge.producer().send(&context(), &edge.producer().admit_send()?, &mut messages).await
            })
            .expect("stored")
        };
        for partition in [0, 1, 5, 6] {
            write(&mut client, partition, "abc", Some(b"address"));
        }
        let batch = node.at_edge(async |edge| {
            edge.producer()
                .store_batch(&context(), &edge.producer().admit_send()?, vec![tombstone.clone()], "")
                .await
                .map(drop)
        });
        assert_eq!(batch.map_err(|refused| refused.code), Err(Code::PreconditionFailed));

        delete();
        let deleted = Vec::from_iter((0..8).map(|index| [0, 1, 3, 5, 6].contains(&index).then_some(false)));
        assert_eq!(last_values(&mut client, 8), deleted);
        write(&mut client, 5, "abc", Some(b"new address"));
        assert!(delete()[0].is_repeat);
        assert_eq!(last_values(&mut client, 8)[5], Some(true), "the later value is lost");
    }
}

#[test]
fn a_send_that_is_rejected_for_a_queue_or_a_key_deletes_nothing() {
    let cluster = start_with(1, |_| {});
    let (node, mut client) = (&cluster.nodes[0], Client::of(&cluster.nodes[0]));
    client.create("users");
    configure(node, &json!({ "cleanup.policy": "compact" }));
    write(&mut client, 0, "abc", Some(b"address"));
    let (topic, group) = (TopicName::parse("users").expect("a name"), GroupName::parse("g").expect("a name"));
    let message = |queue, keys: &[&str]| {
        let mut message = Message::new(topic.clone(), format!("{queue} {keys:?}"), "-".into());
        message.properties.keys = keys.iter().map(ToString::to_string).collect();
        message.properties.user.insert(NULL_BODY_PROPERTY.to_owned(), "true".to_owned());
        Message { queue: Some(QueueId(queue)), ..message }
    };
    for (messages, code) in [
        (vec![message(99, &["abc"])], Code::BadRequest),
        (vec![message(1, &["abc"]), message(1, &[])], Code::IllegalMessageKey),
    ] {
        let (context, messages) = (CallContext::internal(PATIENCE), Arc::new(messages));
        let sent = node.at_edge(async |edge| {
            edge.producer()
                .send_to(&context, &[&edge.producer().admit_send()?], &group, &topic, &messages, 0)
                .await
        });
        assert_eq!(sent.map(drop).map_err(|refused| refused.code), Err(code));
        assert_eq!(last_values(&mut client, 2), [Some(true), None], "the value is lost");
    }
}

#[test]
fn a_deleted_key_stays_deleted_and_no_record_takes_the_place_of_its_tombstone() {
    let cluster = start_with(1, |config| config.topics.retention_check_ms = 100);
    let (node, mut client) = (&cluster.nodes[0], Client::of(&cluster.nodes[0]));
    client.create("users");
    configure(
        node,
        &json!({ "cleanup.policy": "compact", "max.compaction.lag.ms": "1", "delete.retention.ms": "0" }),
    );
    for value in [&b"old"[..], b"new"] {
        write(&mut client, 0, "abc", Some(value));
    }
    let request = fetch_request("users", &[(0, 0)], 0);
    eventually("compaction", || (records_of(&client.fetch(&request)[0]).len() == 1).then_some(()));
    admin(node, "DELETE", "/v1/topics/users/keys/abc", &Value::Null);
    eventually("the removal of the key", || (last_values(&mut client, 4) == [None; 4]).then_some(()));

    let batches = batches_of(&client.fetch(&request)[0]);
    let headers = batches.iter().map(|batch| (batch.header().base_offset, batch.header().count));
    assert_eq!(Vec::from_iter(headers), [(2, 0)]);
    assert!(batches_of(&client.call(4, &request).responses[0].partitions[0]).is_empty());
}
