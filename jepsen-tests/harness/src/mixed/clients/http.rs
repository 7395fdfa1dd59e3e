//! The HTTP API.

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::Method;
use hyper::client::conn::http1::SendRequest;
use ledgermq_checkers::accounts::{Delivery, Envelope, Stamp};
use serde_json::{Value, json};

use super::{
    Decision, HOLD, LEASE, POLL, PROPERTY, Reader, Request, Settlement, Writer, message_id, user_properties,
};
use crate::http_client::connect;
use crate::mixed::context::{Actor, Topic};
use crate::mixed::features::Feature;

#[derive(Default)]
struct Connection(Option<SendRequest<Full<Bytes>>>);

impl Connection {
    /// `number` gives the idempotency key. The connection is kept only after a success.
    async fn call(
        &mut self,
        actor: &mut Actor,
        method: Method,
        path: &str,
        number: Option<usize>,
        body: Vec<u8>,
    ) -> anyhow::Result<Value> {
        let mut sender = match self.0.take() {
            Some(sender) => sender,
            None => connect(&actor.address()).await?,
        };
        let mut request = hyper::Request::builder()
            .method(method)
            .uri(format!("/v1/{path}"))
            .header("host", "localhost")
            .header("client-id", &actor.name)
            .header("request-timeout-ms", HOLD.as_millis() as u64);
        if let Some(number) = number {
            request = request.header("idempotency-key", message_id(number));
        }
        if let Some(token) = actor.token() {
            request = request.header("authorization", format!("Bearer {token}"));
        } else if let Some(user) = &actor.credentials {
            let basic = STANDARD.encode(format!("{}:{}", user.access_key, user.secret_key));
            request = request.header("authorization", format!("Basic {basic}"));
        }
        sender.ready().await?;
        let response = sender.send_request(request.body(Full::new(body.into()))?).await?;
        let (status, body) = (response.status(), response.into_body().collect().await?.to_bytes());
        let body: Value = serde_json::from_slice(&body).with_context(|| format!("{path}: {status}"))?;
        ensure!(status.is_success(), "{path}: {status}, {}", body["detail"]);
        self.0 = Some(sender);
        Ok(body)
    }

    async fn post(&mut self, actor: &mut Actor, path: &str, body: Value) -> anyhow::Result<Value> {
        self.call(actor, Method::POST, path, None, body.to_string().into()).await
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[derive(Default)]
pub struct HttpWriter {
    connection: Connection,
    receipt: Value,
}

impl Writer for HttpWriter {
    async fn send(&mut self, actor: &mut Actor, request: &Request) -> anyhow::Result<()> {
        let (Request { key, tag, .. }, topic) = (request, actor.topic.name());
        self.receipt = match &request.messages[..] {
            [(number, body)] if body.is_empty() => {
                let path = format!("topics/{topic}/keys/{key}");
                self.connection.call(actor, Method::DELETE, &path, Some(*number), Vec::new()).await?
            }
            [(number, body)] => {
                let option = match (actor.topic, request.deliver_at) {
                    (_, Some(at)) => format!("&deliver_at={}", at.get()),
                    (Topic::Orders, _) => format!("&message_group={key}"),
                    (Topic::Payments, _) => "&half=true".to_owned(),
                    _ => String::new(),
                };
                let path = format!(
                    "topics/{topic}/messages?key={key}&tag={tag}&property.{PROPERTY}={number}{option}"
                );
                self.connection.call(actor, Method::POST, &path, Some(*number), body.clone()).await?
            }
            batch => {
                let group = (actor.topic == Topic::Orders).then_some(key);
                let messages = Value::from_iter(batch.iter().map(|(number, body)| {
                    let (id, body) = (message_id(*number), STANDARD.encode(body));
                    json!({
                        "message_id": id, "body_base64": body, "keys": [key], "tag": tag, "message_group": group,
                        "properties": {PROPERTY: number.to_string()},
                    })
                }));
                self.connection
                    .post(actor, &format!("topics/{topic}/batch"), json!({"messages": messages}))
                    .await?
            }
        };
        Ok(())
    }

    async fn decide(&mut self, actor: &mut Actor, decision: Decision) -> anyhow::Result<()> {
        let (id, topic) = (text(&self.receipt["transaction_id"]), actor.topic.name());
        let (path, body) = match decision {
            Decision::Commit => (format!("transactions/{id}/commit"), json!({})),
            Decision::Abort => (format!("transactions/{id}/rollback"), json!({})),
            Decision::Recall => {
                (format!("topics/{topic}/recall"), json!({"recall_handle": self.receipt["recall_handle"]}))
            }
        };
        self.connection.post(actor, &path, body).await.map(drop)
    }

    fn disconnect(&mut self) {
        self.connection = Connection::default();
    }
}

#[derive(Default)]
pub struct HttpReader {
    /// It reads the dead letters of this consumer group instead of the topic.
    dead_letters_of: Option<String>,
    connection: Connection,
    held: Value,
    /// The handles of earlier acknowledgements.
    acknowledged: Vec<Value>,
}

impl HttpReader {
    pub fn of_dead_letters(group: String) -> Self {
        Self { dead_letters_of: Some(group), ..Self::default() }
    }

    async fn post(&mut self, actor: &mut Actor, action: &str, body: Value) -> anyhow::Result<Value> {
        let topic = self.dead_letters_of.as_ref().map(|group| format!("%25DLQ%25{group}"));
        let path = format!(
            "topics/{}/groups/{}/{action}",
            topic.as_deref().unwrap_or(actor.topic.name()),
            actor.name
        );
        self.connection.post(actor, &path, body).await
    }
}

impl Reader for HttpReader {
    async fn poll(&mut self, actor: &mut Actor) -> anyhow::Result<Vec<Delivery>> {
        let (wait, lease, tags) =
            (POLL.as_millis() as u64, LEASE.as_millis() as u64, Vec::from_iter(actor.tag));
        let request = json!({"max": 32, "wait_ms": wait, "invisible_ms": lease, "tags": tags});
        let response = self.post(actor, "receive", request).await?;
        let messages = response["messages"].as_array().context("the response has no messages")?;
        self.held = messages.iter().map(|message| message["handle"].clone()).collect();
        let mut deliveries = Vec::new();
        for message in messages {
            let position =
                format!("{}:{}:{}", text(&message["broker_group"]), message["queue"], message["offset"]);
            let keys = Vec::from_iter(message["keys"].as_array().into_iter().flatten().map(text)).join(" ");
            let properties = message["properties"].as_object().into_iter().flatten();
            let time = |field: &str| message[field].as_i64().unwrap_or(0);
            // A dead letter has a store time of its own.
            let stored_ms = if self.dead_letters_of.is_none() { time("stored_at_ms") } else { 0 };
            let envelope = Envelope {
                key: Some(keys.clone()),
                tag: Some(text(&message["tag"]).to_owned()),
                properties: Some(user_properties(
                    properties.map(|(name, value)| (name.as_str(), text(value))),
                )),
                stamps: actor
                    .context
                    .stamps(&[(Stamp::Born, time("born_at_ms")), (Stamp::Stored, stored_ms)]),
            };
            deliveries.push(Delivery {
                body: match message["body"].as_str() {
                    Some(body) => body.into(),
                    None => STANDARD.decode(text(&message["body_base64"]))?,
                },
                key: keys,
                position: self.dead_letters_of.is_none().then_some(position),
                envelope,
                ..Delivery::default()
            });
        }
        Ok(deliveries)
    }

    async fn settle(&mut self, actor: &mut Actor, how: Settlement) -> anyhow::Result<()> {
        if how != Settlement::Ack
            && !self.acknowledged.is_empty()
            && actor.sometimes(Feature::LateRequests, 100)
        {
            // Whatever the response is, the old handles must not acknowledge the present messages.
            let recent = self.acknowledged.rchunks(512).next();
            let _ = self.post(actor, "ack", json!({"handles": recent})).await;
        }
        let handles = self.held.take();
        let (action, body) = match how {
            Settlement::Ack => {
                self.acknowledged.extend(handles.as_array().into_iter().flatten().cloned());
                ("ack", json!({"handles": handles}))
            }
            Settlement::Nack => ("nack", json!({"handles": handles, "delay_ms": 0})),
            Settlement::DeadLetter => ("dead-letter", json!({"handles": handles})),
        };
        self.post(actor, action, body).await.map(drop)
    }

    fn restart(&mut self) {
        self.connection = Connection::default();
    }
}
