//! A message with its body decoded by a schema, on the node that got the call.

use ledgermq_common::body::{CONTENT_BYTES_MAX, inflate};
use ledgermq_common::names::excerpt;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::query_messages_request::By;
use ledgermq_proto::admin::show_decoded_message_request::By as Named;
use ledgermq_proto::rocketmq::Encoding;
use ledgermq_schemas::{BODY_BYTES_MAX, Decoded, Schemas, split_header};

use super::json_text::json_in;
use crate::names::topic_name;
use crate::{Cluster, Error, Result, messages};

pub async fn show(
    cluster: &Cluster,
    request: wire::ShowDecodedMessageRequest,
) -> Result<wire::DecodedMessage> {
    decoded(cluster, find(cluster, request).await?, cluster.context().deadline).await
}

pub(super) async fn decoded(
    cluster: &Cluster,
    message: wire::QueriedMessage,
    deadline: tokio::time::Instant,
) -> Result<wire::DecodedMessage> {
    let failed = |problem: &str| Decoded { problem: problem.to_owned(), ..Decoded::default() };
    let topic = schema_topic(&message);
    let inflated =
        (message.body_encoding() == Encoding::Gzip).then(|| inflate(&message.body, CONTENT_BYTES_MAX));
    let Decoded { format, schema, json, problem } = match inflated.transpose() {
        Ok(inflated) => {
            let decoding =
                cluster.node()?.schemas().decode(topic, inflated.as_deref().unwrap_or(&message.body));
            let decoded = tokio::time::timeout_at(deadline, decoding).await;
            decoded.unwrap_or_else(|_| failed("decoding did not end before the deadline of the call; retry"))
        }
        Err(_) => failed("the compressed body is damaged, or too large to be decompressed"),
    };
    Ok(wire::DecodedMessage { message: Some(message), format: format.to_owned(), schema, json, problem })
}

/// A retry or a dead letter has the schema of the topic that it was sent to.
pub(super) fn schema_topic(message: &wire::QueriedMessage) -> &str {
    message.origin.as_ref().map_or(&message.topic, |origin| &origin.topic)
}

pub(super) fn schema_sources(schemas: &Schemas) -> wire::SchemaSources {
    wire::SchemaSources {
        topics: schemas.topics().map(str::to_owned).collect(),
        has_registry: schemas.has_registry(),
    }
}

/// Whether a decompressed body of this topic can be understood only with one of these schemas.
pub fn needs_schema(sources: &wire::SchemaSources, topic: &str, body: &[u8]) -> bool {
    let has_schema = sources.topics.iter().any(|name| name == topic)
        || (sources.has_registry && split_header(body).is_some());
    has_schema && (1..=BODY_BYTES_MAX).contains(&body.len()) && json_in(body).is_none()
}

async fn find(cluster: &Cluster, request: wire::ShowDecodedMessageRequest) -> Result<wire::QueriedMessage> {
    let topic = topic_name(&request.topic)?;
    let (named, by) = match request.by {
        Some(Named::MessageId(id)) => (format!("with id \"{}\"", excerpt(&id)), By::MessageId(id)),
        Some(Named::Place(at)) => (format!("at offset {} of queue {}", at.offset, at.queue), By::Place(at)),
        None => return Err(Error::invalid_argument("by: specify a message id or a position")),
    };
    let mut query = wire::QueryMessagesRequest {
        topic: request.topic,
        by: Some(by),
        from: None,
        max: 1,
        with_body: true,
    };
    loop {
        let mut page = messages::query(cluster, query.clone()).await?;
        if let Some(message) = page.messages.pop() {
            return Ok(message);
        }
        query.from =
            Some(page.next.ok_or_else(|| Error::not_found(format!("topic {topic} has no message {named}")))?);
    }
}
