//! Responses that are streams of server-sent events.
//!
//! A task produces the events, one write ahead of the connection, and ends with it. A stream that the node ends has a
//! last event named `problem`.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use ledgermq_edge::request::{Arrival, Code};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

use crate::Problem;
use crate::connection::Connection;
use crate::counters::Counted;
use crate::delivery::Message;
use crate::operation::{Call, Respond, to_json};
use crate::schema::Described as _;

const MEDIA_TYPE: &str = "text/event-stream";
const STREAMS_MAX: usize = 10_000;
/// Proxies close a silent response, and only a write detects a client that has vanished.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const COMMENT: Bytes = Bytes::from_static(b":\n\n");

/// Events that are written together.
#[derive(Default)]
pub(crate) struct Events(Vec<u8>);

impl Events {
    /// An event without a name is a message.
    pub fn push(&mut self, name: Option<&str>, id: Option<&str>, data: &impl Serialize) {
        self.push_json(name, id, &to_json(data));
    }

    /// Moves the position at which the client would resume.
    pub fn push_id(&mut self, id: &str) {
        self.0.extend(format!("id: {id}\n\n").bytes());
    }

    /// The JSON is one line, so no content can end the event or add a field.
    fn push_json(&mut self, name: Option<&str>, id: Option<&str>, json: &[u8]) {
        for (field, value) in [("event", name), ("id", id)] {
            self.0.extend(value.map(|value| format!("{field}: {value}\n")).unwrap_or_default().bytes());
        }
        for part in [b"data: ", json, b"\n"] {
            self.0.extend_from_slice(part);
        }
    }
}

pub(crate) struct Writer {
    connection: Arc<Connection>,
    writes: mpsc::Sender<(Bytes, Arrival)>,
}

impl Writer {
    /// `arrival` is confirmed when the connection takes the events.
    pub async fn write(&self, events: Events, arrival: Arrival) -> Result<(), Problem> {
        if !events.0.is_empty() {
            let bytes = self.connection.charge(events.0).await?;
            // If the client is gone, this task is about to be aborted.
            let _ = self.writes.send((bytes, arrival)).await;
        }
        Ok(())
    }
}

pub(crate) struct EventStream {
    writes: mpsc::Receiver<(Bytes, Arrival)>,
    _producer: AbortOnDropHandle<()>,
    _counted: Counted,
}

impl EventStream {
    pub fn spawn<F>(call: Call, produce: impl FnOnce(Call, Writer) -> F) -> Result<Self, Problem>
    where
        F: Future<Output = Result<Infallible, Problem>> + Send + 'static,
    {
        let streams = &call.web.0.counters.streams;
        let counted = streams.increment();
        if streams.get() > STREAMS_MAX {
            return Err(Problem::of(
                Code::TooManyRequests,
                format!("this node has reached {STREAMS_MAX} event streams"),
            ));
        }
        let (sender, writes) = mpsc::channel(1);
        let stopping = call.web.edge().router().stopping().clone();
        let writer = Writer { connection: Arc::clone(&call.client.connection), writes: sender.clone() };
        let produced = produce(call, writer);
        let producer = tokio::spawn(async move {
            let Err(problem) =
                stopping.run_until_cancelled(produced).await.unwrap_or_else(|| Err(Problem::stopping()));
            let mut last = Events::default();
            last.push_json(Some("problem"), None, &problem.into_json());
            let _ = sender.send((last.0.into(), Arrival::default())).await;
        });
        Ok(Self { writes, _producer: AbortOnDropHandle::new(producer), _counted: counted })
    }

    async fn next(mut self) -> Option<(Bytes, Self)> {
        let Ok(write) = timeout(KEEPALIVE_INTERVAL, self.writes.recv()).await else {
            return Some((COMMENT, self));
        };
        let (bytes, arrival) = write?;
        arrival.confirm();
        Some((bytes, self))
    }
}

impl Respond for EventStream {
    fn content() -> Value {
        let mut schema = Message::schema();
        schema["description"] =
            "The data of each unnamed event. A last event named `problem` says why the node ended the stream.".into();
        json!({ MEDIA_TYPE: { "schema": schema } })
    }

    fn respond(self) -> Response {
        // Some proxies hold the headers back until the body begins.
        let body = stream::iter([COMMENT]).chain(stream::unfold(self, Self::next)).map(Ok::<_, Infallible>);
        ([("content-type", MEDIA_TYPE), ("x-accel-buffering", "no")], Body::from_stream(body)).into_response()
    }
}
