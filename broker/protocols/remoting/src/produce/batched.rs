//! A batch request that expects a response. Its messages are decoded only if it cannot be stored as it was
//! [transcoded](super::transcode), or if the leader reports a duplicate.

use std::sync::Arc;

use ledgermq_common::GroupName;
use ledgermq_remoting::frame::Frame;

use super::transcode::Transcoded;
use super::{Content, conclude, outcome, read_batch, route, store_unless_retry};
use crate::Front;
use crate::connection::Connection;
use crate::refusal::Refusal;

pub(super) async fn send(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let (routed, content) = route(front, group, connection, request, true).await?;
    let (edge, send) = (front.edge(), &routed.send);
    let host = || front.store_host(group, connection);
    let (mut attempt, messages, stored) = match content {
        Content::Decoded(sent) => {
            let mut messages = routed.messages(front, connection, request, sent).await?;
            (front.resends().begin(connection, group, &mut messages, send.is_idempotent), messages, None)
        }
        Content::Transcoded(transcoded) => {
            let Transcoded { packer, ids } = *transcoded;
            let (topic, born_ms) = (send.topic.as_str(), routed.header.born_ms.unsigned_abs());
            let attempt = front.resends().classify(connection, (group, topic), born_ms, ids.iter().copied());
            let batch =
                packer.finish(send.topic.clone(), Some(send.queue), connection.peer_text().to_owned());
            let appended = match batch.filter(|_| !attempt.needs_nonce()) {
                Some(batch) => edge
                    .producer()
                    .append_packed(&send.context, &send.admitted, group, batch)
                    .await
                    .transpose(),
                None => None,
            };
            let stored = match appended {
                Some(Ok(appended)) if appended.is_repeat => Some(appended.of_messages(ids.len())),
                Some(result) => {
                    let result =
                        result.map(|appended| appended.of_messages(ids.len())).map_err(Refusal::from);
                    return conclude(
                        front,
                        group,
                        connection,
                        host(),
                        request,
                        (routed.send, attempt),
                        result,
                    );
                }
                None => None,
            };
            let sent = read_batch(&send.topic, request)?;
            let mut messages = routed.messages(front, connection, request, sent).await?;
            attempt.mark(&mut messages);
            (attempt, messages, stored)
        }
    };
    let messages = Arc::new(messages);
    let mut result = match stored {
        Some(stored) => Ok(stored),
        None => outcome(
            edge.producer().send_to(&send.context, &[&send.admitted], group, &send.topic, &messages, 0).await,
        ),
    };
    if result.as_ref().is_ok_and(|stored| attempt.is_ambiguous(stored)) {
        store_unless_retry(front, group, connection, (send, &mut attempt), &messages, &mut result).await;
    }
    conclude(front, group, connection, host(), request, (routed.send, attempt), result)
}
