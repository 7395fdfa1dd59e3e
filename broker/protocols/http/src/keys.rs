//! A topic as a table: the latest message of a key, and its deletion.

use bytes::Bytes;
use ledgermq_common::message::Message;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{Arrival, Code};

use crate::delivery::{self, Presenter};
use crate::message::{readable_topic_name, topic_name};
use crate::operation::{Call, Charged, Json};
use crate::schema::{NoParameters, request};
use crate::send::{SendResult, idempotency_key, random_id};
use crate::{NewMessage, Problem};

request! {
    pub(crate) struct KeyParameters requires ["key"] {
        /// The key of the message.
        pub key: String,
    }
}

impl KeyParameters {
    fn key(self) -> Result<String, Problem> {
        Some(self.key)
            .filter(|key| !key.is_empty())
            .ok_or_else(|| Problem::bad_request("key is missing or empty; add ?key=KEY"))
    }
}

pub(crate) async fn latest_by_path(
    call: Call,
    _: NoParameters,
) -> Result<Charged<delivery::Message>, Problem> {
    let key = call.path("key").to_owned();
    latest(call, KeyParameters { key }).await
}

pub(crate) async fn delete_by_path(call: Call, _: NoParameters) -> Result<Json<SendResult>, Problem> {
    let key = call.path("key").to_owned();
    delete(call, KeyParameters { key }).await
}

pub(crate) async fn latest(
    call: Call,
    parameters: KeyParameters,
) -> Result<Charged<delivery::Message>, Problem> {
    call.authorize(Intent::BrowseTopic(call.path("topic")))?;
    let (topic, key) = (readable_topic_name(call.path("topic"))?, Bytes::from(parameters.key()?));
    let Some((group, found)) = call.web.edge().consumer().latest(&call.context, &topic, key).await? else {
        let detail = format!("topic \"{topic}\" has no message with this key, or the key was deleted");
        return Err(Problem::of(Code::MessageNotFound, detail));
    };
    Charged::new(&call, Presenter::default().present(found, Some(&group)), Arrival::default()).await
}

pub(crate) async fn delete(call: Call, parameters: KeyParameters) -> Result<Json<SendResult>, Problem> {
    call.authorize(Intent::Produce(call.path("topic")))?;
    let new = NewMessage {
        message_id: idempotency_key(&call.headers)?,
        keys: vec![parameters.key()?],
        ..NewMessage::default()
    };
    let (topic, sender) = (topic_name(call.path("topic"))?, call.web.sender(&call.context, &call.headers)?);
    let mut tombstone = Message { body: Bytes::new(), ..new.build(topic, random_id(), "-".into(), &sender)? };
    tombstone.properties.is_body_null = true;
    call.web.send_one(&call.context, tombstone, false).await.map(Json)
}
