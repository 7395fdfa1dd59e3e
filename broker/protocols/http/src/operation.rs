//! An operation of the API: a method, a path, and a handler whose types describe it in the OpenAPI document.

use std::convert::Infallible;
use std::marker::PhantomData;
use std::sync::OnceLock;

use axum::body::Body;
use axum::extract::{FromRequestParts as _, RawPathParams, Request};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, HeaderValue, Method, header};
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::{Arrival, CallContext, Code};
use ledgermq_listener::RequestMemory;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::body::{self, BodyLimit};
use crate::parameters::{self, Fields, media_type};
use crate::schema::Described;
use crate::{Client, Problem, Web, cloud_events};

pub(crate) const JSON: &str = "application/json";
const PARAMETERS_LIMIT: BodyLimit = BodyLimit::of("this operation", 256 * 1024);
const MESSAGE_LIMIT: BodyLimit =
    BodyLimit { subject: "a message", bytes: MESSAGE_BODY_BYTES_MAX, code: Code::MessageBodyTooLarge };
/// The largest message and the largest batch fit in Base64.
const EVENT_LIMIT: BodyLimit = BodyLimit::of("a structured CloudEvent", 6 * 1024 * 1024);
const BATCH_LIMIT: BodyLimit = BodyLimit::of("a batch", 24 * 1024 * 1024);
const CHUNK_BYTES: usize = 64 * 1024;

type Handler = dyn Fn(Call, Fields) -> BoxFuture<'static, Result<Response, Problem>> + Send + Sync;

pub(crate) struct Operation {
    pub method: Method,
    pub path: String,
    pub id: &'static str,
    pub payload: Payload,
    /// The request headers that it reads, besides those that all operations do.
    pub headers: &'static [&'static str],
    describe: Box<dyn Fn() -> Description + Send + Sync>,
    description: OnceLock<Description>,
    handler: Box<Handler>,
}

/// What the request body is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Payload {
    Parameters,
    Message,
    Batch,
}

pub(crate) struct Description {
    pub text: String,
    /// The schema of the parameters, without those in the path.
    pub parameters: Value,
    /// The schemas of a successful response, by media type.
    pub content: Value,
}

/// In the extensions of a response, for the metrics.
#[derive(Clone, Copy)]
pub(crate) struct OperationId(pub &'static str);

/// An authenticated request.
pub(crate) struct Call {
    pub web: Web,
    pub client: Client,
    pub context: CallContext,
    pub headers: HeaderMap,
    pub body: Bytes,
    path: RawPathParams,
}

impl Call {
    /// A parameter of the path, percent-decoded; empty if the operation has none of this name.
    pub fn path(&self, name: &str) -> &str {
        self.path.iter().find(|(key, _)| *key == name).map_or("", |(_, value)| value)
    }

    pub fn authorize(&self, intent: Intent<'_>) -> Result<(), Problem> {
        Ok(self.web.edge().guard().authorize(&self.context, [intent])?)
    }
}

impl Operation {
    pub fn new(
        method: Method,
        path: String,
        id: &'static str,
        describe: impl Fn() -> Description + Send + Sync + 'static,
        handler: Box<Handler>,
    ) -> Self {
        let (describe, description) = (Box::new(describe), OnceLock::new());
        Self { method, path, id, payload: Payload::Parameters, headers: &[], describe, description, handler }
    }

    pub fn typed<In, Out, F>(
        method: Method,
        path: &str,
        id: &'static str,
        handler: fn(Call, In) -> F,
        text: &'static str,
    ) -> Self
    where
        In: Described + DeserializeOwned + 'static,
        Out: Respond,
        F: Future<Output = Result<Out, Problem>> + Send + 'static,
    {
        let describe =
            move || Description { text: text.to_owned(), parameters: In::schema(), content: Out::content() };
        let handler: Box<Handler> = Box::new(move |call, fields| {
            let handled = parameters::from_fields(fields).map(|parameters| handler(call, parameters));
            Box::pin(async move { Ok(handled?.await?.respond()) })
        });
        Self::new(method, path.to_owned(), id, describe, handler)
    }

    pub fn with(self, payload: Payload, headers: &'static [&'static str]) -> Self {
        Self { payload, headers, ..self }
    }

    pub fn description(&self) -> &Description {
        self.description.get_or_init(&self.describe)
    }

    pub async fn serve(&self, web: Web, client: Client, request: Request) -> Response {
        let mut response = self.execute(&web, client, request).await.into_response();
        response.extensions_mut().insert(OperationId(self.id));
        response
    }

    async fn execute(&self, web: &Web, client: Client, request: Request) -> Result<Response, Problem> {
        // Before the body is read, so that an unknown client takes no memory.
        client.context()?;
        let (mut request, body) = request.into_parts();
        let path = RawPathParams::from_request_parts(&mut request, &()).await;
        let path = path.map_err(|rejection| Problem::bad_request(rejection.body_text()))?;
        // To some calls an empty name means all, which a script with an unset variable does not want.
        if let Some((name, _)) = path.iter().find(|(_, value)| value.is_empty()) {
            return Err(Problem::bad_request(format!("the {name} in the path is empty")));
        }
        let media_type = media_type(&request.headers);
        let limit = match self.payload {
            Payload::Parameters => PARAMETERS_LIMIT,
            Payload::Message if media_type == cloud_events::STRUCTURED => EVENT_LIMIT,
            Payload::Message => MESSAGE_LIMIT,
            Payload::Batch => BATCH_LIMIT,
        };
        let (body, _reserved) =
            body::read(RequestMemory::of(true), &client.connection, &request.headers, body, limit).await?;
        let fields = parameters::fields(
            &self.description().parameters,
            request.uri.query().unwrap_or_default(),
            if self.payload == Payload::Parameters { &body } else { b"" },
            media_type == "application/x-www-form-urlencoded",
        )?;
        let context = client.context()?;
        client.connection.touch_session(web.edge(), &context);
        (self.handler)(
            Call { web: web.clone(), client, context, headers: request.headers, body, path },
            fields,
        )
        .await
    }
}

/// The result of a handler.
pub(crate) trait Respond {
    /// The schemas by media type.
    fn content() -> Value;
    fn respond(self) -> Response;
}

pub(crate) fn json_content(schema: &Value) -> Value {
    json!({ JSON: { "schema": schema } })
}

/// One line, whose end keeps a shell's prompt apart from it.
pub(crate) fn to_json(value: &impl Serialize) -> Vec<u8> {
    let mut json = serde_json::to_vec(value).expect("the keys of all maps are strings");
    json.push(b'\n');
    json
}

pub(crate) fn json_response(body: impl Into<Body>) -> Response {
    ([(header::CONTENT_TYPE, HeaderValue::from_static(JSON))], body.into()).into_response()
}

pub(crate) struct Json<T>(pub T);

impl<T: Described + Serialize> Respond for Json<T> {
    fn content() -> Value {
        json_content(&T::schema())
    }

    fn respond(self) -> Response {
        json_response(to_json(&self.0))
    }
}

/// JSON with message bodies. It counts against the response budget, and confirms its arrival when the connection takes
/// the last byte.
pub(crate) struct Charged<T> {
    json: Bytes,
    arrival: Arrival,
    of: PhantomData<T>,
}

impl<T: Serialize> Charged<T> {
    pub async fn new(call: &Call, value: T, arrival: Arrival) -> Result<Self, Problem> {
        let json = to_json(&value);
        drop(value);
        Ok(Self { json: call.client.connection.charge(json).await?, arrival, of: PhantomData })
    }
}

impl<T: Described> Respond for Charged<T> {
    fn content() -> Value {
        json_content(&T::schema())
    }

    fn respond(self) -> Response {
        let Self { mut json, arrival, .. } = self;
        let length = HeaderValue::from(json.len());
        let chunks = std::iter::from_fn(move || {
            let chunk = json.split_to(json.len().min(CHUNK_BYTES));
            arrival.begin();
            if json.is_empty() {
                arrival.confirm();
            }
            (!chunk.is_empty()).then_some(Ok::<_, Infallible>(chunk))
        });
        let mut response = json_response(Body::from_stream(futures_util::stream::iter(chunks)));
        response.headers_mut().insert(header::CONTENT_LENGTH, length);
        response
    }
}
