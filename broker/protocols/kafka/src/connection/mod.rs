//! One connection, served by one task.
//!
//! Responses keep the order of requests. Produce requests are pipelined ([`Pipeline`]). Any other request runs alone,
//! after all earlier ones are complete, as in Kafka.
//!
//! | Event | Result |
//! |---|---|
//! | a frame is too long, incomplete for too long, or malformed | the connection is closed: the protocol has no error for it |
//! | an API or a version that is not advertised | the same, except for ApiVersions, which responds with the versions |
//! | a request before the required authentication | the connection is closed |
//! | too much is in flight, or the client reads no responses | the connection is not read |
//! | the client closes the connection | the requests that arrived are completed; long polls are abandoned |
//! | the node stops | the requests that have started are completed and answered; long polls are abandoned |

mod input;
mod output;
mod session;

use std::time::Duration;

use bytes::Bytes;
use ledgermq_kafka::{
    ApiKey, ApiVersionsRequest, DecodeError, ErrorCode, ProduceRequest, Request, RequestHeader,
    SaslAuthenticateRequest, SaslHandshakeRequest, decode_request, encode_response,
};
use ledgermq_listener::ClientStream;
use tokio::io::ReadHalf;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

pub(crate) use self::input::Memory;
use self::input::{Frame, Input};
pub(crate) use self::output::Output;
use self::session::Session;
use crate::limits::{
    ANONYMOUS_REQUEST_BYTES_MAX, AUTHENTICATION_TIME, IDLE_TIME, REQUEST_BYTES_MAX, TOKEN_REQUEST_BYTES_MAX,
    UNSENT_BYTES_MAX,
};
use crate::produce::{self, Pipeline};
use crate::sasl::Sasl;
use crate::{Call, Front, dispatch};

/// Closing a socket with unread input resets it, which can destroy the last responses before the client reads them.
const LINGER: Duration = Duration::from_secs(1);
/// A shorter response does not count against the response budget.
const CHARGED_RESPONSE_BYTES_MIN: usize = 64 * 1024;

const BARE_HEADER: RequestHeader =
    RequestHeader { api_key: 0, api_version: 0, correlation_id: 0, client_id: None };

/// Why a connection ends.
#[derive(Debug)]
pub(crate) enum Closed {
    ByClient,
    Leaving,
    /// `reason` is a label of the metrics.
    Fault {
        reason: &'static str,
        detail: String,
    },
}

impl Closed {
    pub fn because(reason: &'static str, detail: impl Into<String>) -> Self {
        Self::Fault { reason, detail: detail.into() }
    }

    fn malformed(what: &str, error: DecodeError) -> Self {
        Self::because("malformed_request", format!("{what} is malformed: {error}"))
    }

    fn unsupported(header: &RequestHeader) -> Self {
        let RequestHeader { api_key, api_version, .. } = header;
        let name = ApiKey::from_number(*api_key).map_or("unknown", ApiKey::name);
        Self::because(
            "unsupported_request",
            format!("API {api_key} ({name}) version {api_version} is not served"),
        )
    }
}

struct Connection {
    front: Front,
    input: Input<ReadHalf<ClientStream>>,
    pipeline: Pipeline,
    session: Session,
    sasl: Sasl,
    authenticate_by: Instant,
    leaving: CancellationToken,
}

pub(crate) async fn serve(front: Front, stream: ClientStream, leaving: CancellationToken) {
    let counters = &front.shared.counters;
    let _connected = counters.connected();
    let (session, peer) = (Session::new(front.clone(), stream.info()), stream.info().peer_addr);
    stream.limit_unsent_bytes(UNSENT_BYTES_MAX);
    let (reader, writer) = tokio::io::split(stream);
    let mut connection = Connection {
        front: front.clone(),
        input: Input::new(reader, front.shared.request_memory.clone()),
        pipeline: Pipeline::new(front.clone(), Output::new(writer)),
        session,
        sasl: Sasl::default(),
        authenticate_by: Instant::now() + AUTHENTICATION_TIME,
        leaving,
    };
    let closed = loop {
        if let Err(closed) = connection.serve_request().await {
            break closed;
        }
    };
    if let Closed::Fault { reason, detail } = closed {
        counters.count_disconnect(reason);
        if reason != "idle" && counters.may_log(reason) {
            tracing::warn!(%peer, reason, "closing the connection of a Kafka client: {detail}");
        }
    }
    let mut output = connection.pipeline.finish().await;
    let lingering = async {
        output.shut_down().await;
        connection.input.discard().await;
    };
    drop(timeout(LINGER, lingering).await);
}

impl Connection {
    async fn serve_request(&mut self) -> Result<(), Closed> {
        let Frame { bytes, memory } = self.next_frame().await?;
        if self.sasl.expects_bare_token() {
            return self.bare_token(&bytes).await;
        }
        let frame_bytes = bytes.len();
        let (header, body) =
            RequestHeader::read(bytes).map_err(|error| Closed::malformed("a header", error))?;
        let api = ApiKey::from_number(header.api_key).ok_or_else(|| Closed::unsupported(&header))?;
        self.front.shared.counters.count_request(api);
        if api != ApiKey::Produce {
            self.pipeline.drain().await?;
        }
        if !api.versions().contains(&header.api_version) {
            if api != ApiKey::ApiVersions {
                return Err(Closed::unsupported(&header));
            }
            // A newer client reads this in version 0, and asks again.
            let response = dispatch::api_versions(ErrorCode::UNSUPPORTED_VERSION);
            return self
                .respond(encode_response::<ApiVersionsRequest>(&response, 0, header.correlation_id))
                .await;
        }
        let mut call = self.session.call(&header);
        match api {
            ApiKey::ApiVersions => {
                let request: ApiVersionsRequest = decode(&call, body)?;
                self.session.set_software(&request);
                call.connection.signature.note_api_versions(call.version);
                // Any node serves any request, so only the cluster must be the expected one (KIP-1242).
                let clusters = request.cluster_id.zip(call.edge().topology().cluster());
                let is_misrouted = clusters.is_some_and(|(expected, own)| expected != own.name);
                let mut response = dispatch::api_versions(if is_misrouted {
                    ErrorCode::REBOOTSTRAP_REQUIRED
                } else {
                    ErrorCode::NONE
                });
                crate::transactions::offer_version_2(&call, &mut response).await;
                self.respond(encode::<ApiVersionsRequest>(&call, &response)).await
            }
            ApiKey::SaslHandshake => {
                let response = self.sasl.handshake(&call, &decode(&call, body)?);
                self.respond(encode::<SaslHandshakeRequest>(&call, &response)).await
            }
            ApiKey::SaslAuthenticate => {
                let response = self.sasl.authenticate(&call, &decode(&call, body)?).await?;
                self.session.set_principal(self.sasl.principal());
                self.respond(encode::<SaslAuthenticateRequest>(&call, &response)).await?;
                response
                    .error_message
                    .map_or(Ok(()), |why| Err(Closed::because("authentication_failed", why)))
            }
            _ => {
                if self.sasl.admit(&call, api).await? {
                    call.context.asker = self.sasl.principal();
                    self.session.set_principal(self.sasl.principal());
                }
                self.session.register(&call);
                if api == ApiKey::Produce {
                    self.produce(&call, decode(&call, body)?, frame_bytes, memory).await
                } else {
                    self.handle(&call, api, &header, body).await
                }
            }
        }
    }

    async fn next_frame(&mut self) -> Result<Frame, Closed> {
        self.pipeline.wait_for_room().await?;
        if self.leaving.is_cancelled() {
            return Err(Closed::Leaving);
        }
        let guard = self.front.edge().guard();
        let (bytes_max, idle_until) = if self.sasl.has_authenticated()
            || self.session.has_admitted_certificate()
            || guard.lets_everybody_in()
        {
            (REQUEST_BYTES_MAX, Instant::now() + IDLE_TIME)
        } else if Instant::now() < self.authenticate_by {
            let may_send_token = guard.issuers().is_some();
            (
                if may_send_token { TOKEN_REQUEST_BYTES_MAX } else { ANONYMOUS_REQUEST_BYTES_MAX },
                self.authenticate_by,
            )
        } else {
            return Err(Closed::because(
                "authentication_required",
                "the client did not authenticate in time",
            ));
        };
        // The requests of one read are all submitted before any starts, so that they share a log entry.
        if let Some(frame) = self.input.buffered_frame(bytes_max)? {
            return Ok(frame);
        }
        self.pipeline.start().await;
        let frame = self.leaving.run_until_cancelled(self.input.frame(bytes_max, idle_until));
        self.pipeline.alongside(frame).await?.unwrap_or(Err(Closed::Leaving))
    }

    async fn produce(
        &mut self,
        call: &Call,
        request: ProduceRequest,
        frame_bytes: usize,
        memory: Option<Memory>,
    ) -> Result<(), Closed> {
        let memory = match memory {
            Some(memory) => memory,
            // Small frames are not charged while they are read, but many of them can be in flight.
            None => self.pipeline.alongside(self.input.charge(frame_bytes)).await?,
        };
        let prepared = self.pipeline.alongside(produce::prepare(call, request)).await?;
        self.pipeline.submit(prepared, frame_bytes, memory);
        Ok(())
    }

    async fn handle(
        &mut self,
        call: &Call,
        api: ApiKey,
        header: &RequestHeader,
        body: Bytes,
    ) -> Result<(), Closed> {
        let handler =
            dispatch::handle(call, api, body).map_err(|error| Closed::malformed(api.name(), error))?;
        let handler = handler.ok_or_else(|| Closed::unsupported(header))?;
        let response = if dispatch::is_long_poll(api) {
            tokio::select! {
                biased;
                response = handler => response,
                () = self.leaving.cancelled() => return Err(Closed::Leaving),
                () = self.input.ended() => return Err(Closed::ByClient),
            }
        } else {
            handler.await
        };
        let bytes: usize = response.iter().map(Bytes::len).sum();
        if bytes >= CHARGED_RESPONSE_BYTES_MIN && call.charges.lock().is_empty() {
            let charge = call.connection.budget.reserve(bytes, call.context.deadline).await;
            let charge =
                charge.map_err(|exhausted| Closed::because("response_budget", exhausted.to_string()))?;
            call.charges.lock().push(charge);
        }
        self.respond(response).await
    }

    /// After version 0 of SaslHandshake, the tokens of both sides are frames without a header.
    async fn bare_token(&mut self, token: &[u8]) -> Result<(), Closed> {
        let call = self.session.call(&BARE_HEADER);
        let reply = self.sasl.step(&call, token).await?;
        self.session.set_principal(self.sasl.principal());
        self.respond(vec![Bytes::copy_from_slice(&(reply.len() as u32).to_be_bytes()), reply]).await
    }

    async fn respond(&mut self, frame: Vec<Bytes>) -> Result<(), Closed> {
        self.pipeline.respond(frame).await
    }
}

fn decode<R: Request>(call: &Call, body: Bytes) -> Result<R, Closed> {
    decode_request(body, call.version).map_err(|error| Closed::malformed(R::API.name(), error))
}

fn encode<R: Request>(call: &Call, response: &R::Response) -> Vec<Bytes> {
    encode_response::<R>(response, call.version, call.correlation_id)
}
