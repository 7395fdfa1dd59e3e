//! Following a topic without a consumer group. The cluster keeps nothing between two pages.

use futures_util::future::join_all;
use ledgermq_common::GroupName;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use prost::Message as _;
use rand::seq::SliceRandom as _;
use tokio::time::Instant;

use super::{decode, queue_of_partition};
use crate::names::topic_name;
use crate::topics::no_such_topic;
use crate::{Cluster, Error, ErrorKind, Result};

/// A page takes the messages of no further broker group once it has reached one of these.
const MESSAGES_MAX: usize = 256;
const BYTES_MAX: usize = 512 * 1024;
/// With the bodies, this stays below what a nameserver relays.
const JSON_BYTES_MAX: usize = 16 * 1024 * 1024;

pub async fn page(cluster: &Cluster, request: wire::TailMessagesRequest) -> Result<wire::TailPage> {
    let name = topic_name(&request.topic)?;
    let (mut groups, queue) = selected(cluster, &request).await?;
    // A busy broker group must not fill every page.
    groups.shuffle(&mut rand::rng());
    let cursor_of = |group: &GroupName| {
        let known = request.after.iter().find(|cursor| cursor.group == group.as_str()).cloned();
        known.unwrap_or_else(|| wire::TailCursor { group: group.to_string(), ..Default::default() })
    };
    let parts = groups.iter().map(|group| {
        let read = wire::ReadTail {
            topic: request.topic.clone(),
            from_ms: request.from_ms,
            offset: request.offset,
            queue,
            stop_at_end: request.stop_at_end,
            tags: request.tags.clone(),
            sql: request.sql.clone(),
            after: (!request.after.is_empty()).then(|| cursor_of(group)),
        };
        cluster.operate::<wire::TailPart>(group, Operation::ReadTail(read))
    });
    let (mut page, mut messages, mut bytes) = (wire::TailPage::default(), Vec::new(), 0);
    for (group, part) in groups.iter().zip(join_all(parts).await) {
        match part {
            Err(error) if error.kind == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
            Ok(_) if messages.len() >= MESSAGES_MAX || bytes >= BYTES_MAX => {
                page.next.push(cursor_of(group));
                page.has_more = true;
            }
            Ok(part) => {
                bytes += part.messages.iter().map(wire::QueriedMessage::encoded_len).sum::<usize>();
                messages.extend(part.messages);
                page.next.extend(part.next);
                page.has_more |= part.has_more;
                page.deleted += part.deleted;
            }
        }
    }
    if page.next.is_empty() && request.group.is_empty() {
        return Err(no_such_topic(&name));
    }
    if messages.is_empty() && !page.has_more && page.next.iter().all(|cursor| cursor.positions.is_empty()) {
        return Err(Error::not_found(format!(
            "topic {name} has no such queue or broker group; `ledgermq topic show` lists its queues"
        )));
    }
    messages.sort_by_key(|message| message.stored_ms);
    page.messages = with_json(cluster, messages, request.decode).await?;
    Ok(page)
}

/// The broker groups to ask, and the one queue to read in each, if any.
async fn selected(
    cluster: &Cluster,
    request: &wire::TailMessagesRequest,
) -> Result<(Vec<GroupName>, Option<u32>)> {
    if request.from_ms.is_some() && request.offset.is_some() {
        return Err(Error::invalid_argument("from_ms and offset are both given; give one"));
    }
    Ok(match request.partition {
        Some(_) if request.queue.is_some() || !request.group.is_empty() => {
            return Err(Error::invalid_argument("partition is given with group or queue; give one"));
        }
        Some(partition) => {
            let (group, queue) = queue_of_partition(cluster, &request.topic, partition).await?;
            (vec![group], Some(queue))
        }
        None if request.group.is_empty() => (cluster.groups()?, request.queue),
        None => (vec![cluster.group(&request.group)?], request.queue),
    })
}

async fn with_json(
    cluster: &Cluster,
    messages: Vec<wire::QueriedMessage>,
    decodes: bool,
) -> Result<Vec<wire::DecodedMessage>> {
    // A registry that is down must not make the page miss its deadline.
    let now = Instant::now();
    let deadline = now + cluster.context().deadline.saturating_duration_since(now) / 2;
    let (mut all, mut json_bytes) = (Vec::new(), 0);
    for message in messages {
        let mut decoded = match decodes {
            true => decode::decoded(cluster, message, deadline).await?,
            false => wire::DecodedMessage { message: Some(message), ..Default::default() },
        };
        if json_bytes + decoded.json.len() > JSON_BYTES_MAX {
            decoded.json.clear();
            decoded.problem =
                format!("a page holds {JSON_BYTES_MAX} bytes of JSON; get this message by its position");
        }
        json_bytes += decoded.json.len();
        all.push(decoded);
    }
    Ok(all)
}
