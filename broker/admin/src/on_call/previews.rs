//! The beginnings of bodies, for the rows of a list. A failure affects only the rows that it concerns.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use ledgermq_common::body::inflate;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::read_body_starts::Of;
use ledgermq_proto::rocketmq::Encoding;
use ledgermq_schemas::{BODY_BYTES_MAX, Decoded};
use tokio::time::{Instant, timeout_at};

use super::decode::{needs_schema, schema_sources, schema_topic};
use super::json_text::json_in;
use crate::{Cluster, Result};

/// A list reads this much of each stored body. A longer one cannot be decoded by a schema.
pub const BODY_START_BYTES: usize = 16 * 1024;
const JSON_CHARS: usize = 1_024;
/// A list does not wait longer for a schema registry.
const DECODING_TIME_MAX: Duration = Duration::from_secs(2);

/// What the rows of a list belong to, which determines the permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RowOwner<'a> {
    /// The offset of a row is its physical offset.
    Topic(&'a str),
    /// The offset of a row is that of a dead letter of this consumer group.
    ConsumerGroup(&'a str),
}

#[derive(Debug, Clone, Copy)]
pub struct ListedMessage<'a> {
    pub broker_group: &'a str,
    pub owner: RowOwner<'a>,
    pub offset: u64,
}

/// The beginning of a body as JSON.
#[derive(Debug, Clone, Default)]
pub struct Preview {
    /// Empty if the body is not JSON and was not decoded.
    pub json: String,
    /// Why a schema could not decode all of it.
    pub problem: String,
}

impl Cluster {
    /// Returns a result for each row. `None` stands for a message that is gone, or that a Deny rule hides.
    pub fn read_body_starts<'a>(
        &'a self,
        rows: &'a [ListedMessage<'a>],
    ) -> BoxFuture<'a, Vec<Result<Option<wire::QueriedMessage>>>> {
        Box::pin(async move {
            let mut offsets: BTreeMap<_, Vec<u64>> = BTreeMap::new();
            for row in rows {
                offsets.entry((row.broker_group, row.owner)).or_default().push(row.offset);
            }
            let mut calls = Vec::new();
            for (&(group, owner), offsets) in &offsets {
                calls.push(read(self, group, owner, offsets.clone()));
            }
            let results: BTreeMap<_, _> = offsets.keys().copied().zip(join_all(calls).await).collect();
            let message_of = |row: &ListedMessage<'a>| {
                let found = results[&(row.broker_group, row.owner)].as_ref().map_err(Clone::clone)?;
                let offset_of = |message: &wire::QueriedMessage| match row.owner {
                    RowOwner::Topic(_) => message.physical_offset,
                    RowOwner::ConsumerGroup(_) => message.offset(),
                };
                Ok(found.messages.iter().find(|message| offset_of(message) == row.offset).cloned())
            };
            rows.iter().map(message_of).collect()
        })
    }

    /// Returns a preview for each of the messages, which the caller has read with their bodies.
    pub fn preview_bodies<'a>(
        &'a self,
        messages: &'a [wire::QueriedMessage],
    ) -> BoxFuture<'a, Result<Vec<Preview>>> {
        Box::pin(async move {
            let schemas = self.node()?.schemas();
            let (sources, mut previews) = (schema_sources(schemas), vec![Preview::default(); messages.len()]);
            let (mut rows, mut bodies) = (Vec::new(), Vec::new());
            for (row, message) in messages.iter().enumerate() {
                let (content, is_whole) = content_start(message);
                if let Some(json) = json_in(&content) {
                    previews[row].json = start_of(json);
                } else if needs_schema(&sources, schema_topic(message), &content) {
                    previews[row].problem = "a list does not decode this body; open the message".to_owned();
                    if is_whole {
                        rows.push(row);
                        bodies.push((schema_topic(message), content));
                    }
                }
            }
            let preview = |_: &[u8], of: Decoded| Preview { json: start_of(&of.json), problem: of.problem };
            let (ends, mut done) = (Instant::now() + DECODING_TIME_MAX, 0);
            while done < bodies.len()
                && let Ok(Ok(decoded)) =
                    timeout_at(ends, schemas.decode_many(bodies[done..].to_vec(), preview)).await
            {
                for preview in decoded {
                    previews[rows[done]] = preview;
                    done += 1;
                }
            }
            Ok(previews)
        })
    }
}

async fn read(
    cluster: &Cluster,
    group: &str,
    owner: RowOwner<'_>,
    offsets: Vec<u64>,
) -> Result<wire::QueryMessagesResponse> {
    let of = Some(match owner {
        RowOwner::Topic(name) => Of::Topic(name.to_owned()),
        RowOwner::ConsumerGroup(name) => Of::ConsumerGroup(name.to_owned()),
    });
    cluster
        .operate(&cluster.group(group)?, Operation::ReadBodyStarts(wire::ReadBodyStarts { of, offsets }))
        .await
}

/// As much of the decompressed body as could be decoded, and whether that is all of it.
fn content_start(message: &wire::QueriedMessage) -> (Vec<u8>, bool) {
    let stored = message.body.get(..BODY_BYTES_MAX).unwrap_or(&message.body);
    let (mut content, is_whole) = match message.body_encoding() {
        Encoding::Gzip => {
            inflate(stored, BODY_BYTES_MAX).map_or_else(|start| (start, false), |all| (all, true))
        }
        _ => (stored.to_vec(), stored.len() == message.body_bytes as usize),
    };
    content.truncate(BODY_BYTES_MAX);
    (content, is_whole)
}

fn start_of(json: &str) -> String {
    json.chars().take(JSON_CHARS).collect()
}
