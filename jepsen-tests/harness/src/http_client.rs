//! `chaos run --client http`: one producer or consumer process that uses only the HTTP API.
//!
//! It behaves as docs/reference/http.md tells applications to: after a connection error, a 429 or a 5xx it repeats the
//! request at the next node, with the same `Idempotency-Key` or `attempt_id`.
//!
//! | Response | Recorded as |
//! |---|---|
//! | 200 | `ok` |
//! | 4xx, and no earlier attempt has an unknown outcome | `fail`: the message must never be delivered |
//! | anything else until the deadline | `info` |

use std::process::ExitCode;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper::{Request, StatusCode};
use hyper_util::rt::TokioIo;
use ledgermq_checkers::history::{Delivery, Kind, Operation, Receiving, Sending};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::client_processes::{ClientArgs, Role, WorkloadClientArgs, stop_at_end_of_input};
use super::load::Workload;
use super::recorder::Recorder;
use super::transactions::{Ending, commits, ending};
use super::workload::{AFTER_ERROR, RECEIVE_BATCH, body, number_in};

const LONG_POLL_MS: u64 = 2_000;
/// How long a node may hold a request through an election.
const HOLD_MS: u64 = 3_000;
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(LONG_POLL_MS + HOLD_MS + 1_000);
const REQUEST_DEADLINE: Duration = Duration::from_secs(30);

/// Runs until its standard input ends.
pub async fn run(arguments: WorkloadClientArgs) -> anyhow::Result<ExitCode> {
    let ClientArgs { began_ns, first_process, first_number, .. } = arguments.client;
    let recorder = Recorder::printing(began_ns, first_process, first_number);
    let client = HttpClient { arguments, recorder, stop: stop_at_end_of_input() };
    match (client.arguments.client.role, client.arguments.workload) {
        (Role::Producer, Workload::Transactions) => {
            tokio::join!(client.produce(), client.respond_to_checks());
        }
        (Role::Producer, _) => client.produce().await,
        (Role::Consumer, _) => client.consume().await,
    }
    Ok(ExitCode::SUCCESS)
}

#[derive(Deserialize)]
struct Receipt {
    message_id: String,
    offset: Option<u64>,
    transaction_id: Option<String>,
}

#[derive(Deserialize)]
struct Messages {
    messages: Vec<Message>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Message {
    message_id: String,
    handle: String,
    attempt: u32,
    body: String,
    body_base64: Option<String>,
    broker_group: String,
    queue: u32,
    offset: u64,
}

impl Message {
    fn number(&self) -> u64 {
        match &self.body_base64 {
            Some(encoded) => number_in(&STANDARD.decode(encoded).unwrap_or_default()),
            None => number_in(self.body.as_bytes()),
        }
    }

    fn delivery(&self) -> Delivery {
        Delivery {
            number: self.number(),
            id: self.message_id.clone(),
            queue: (self.broker_group.clone(), self.queue),
            offset: self.offset,
            attempt: self.attempt,
        }
    }
}

#[derive(Deserialize)]
struct Checks {
    checks: Vec<Check>,
}

#[derive(Deserialize)]
struct Check {
    transaction_id: String,
    message: Message,
}

struct HttpClient {
    arguments: WorkloadClientArgs,
    recorder: Recorder,
    stop: Arc<AtomicBool>,
}

impl HttpClient {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    fn session(&self) -> Session<'_> {
        let nodes = self.arguments.client.points.split(';').collect();
        Session { nodes, connection: None, recorder: &self.recorder, process: self.recorder.process() }
    }

    async fn produce(&self) {
        let WorkloadClientArgs { client, workload, message_groups, .. } = &self.arguments;
        let (mut session, mut next) = (self.session(), Instant::now());
        while self.is_running() {
            let number = self.recorder.next_number(&client.topic);
            let message_group = (*workload == Workload::Fifo)
                .then(|| format!("{}-{}", client.first_process, number % message_groups.max(&1)));
            let half = *workload == Workload::Transactions;
            let query = match &message_group {
                Some(group) => format!("?message_group={group}"),
                None if half => "?half=true".to_owned(),
                None => String::new(),
            };
            let sending = Sending { number, message_group, half, ..Sending::default() };
            let path = format!("/v1/topics/{}/messages{query}", client.topic);
            let key = format!("chaos-{number}");
            session.record(Kind::Invoke, Operation::Send(sending.clone()));
            match session.post::<Receipt>(&path, Some(&key), body(number, client.body_bytes).into()).await {
                Ok(Receipt { message_id, offset, transaction_id }) => {
                    let offset = offset.filter(|_| !half);
                    let stored = Sending { id: Some(message_id), offset, ..sending };
                    session.record(Kind::Ok, Operation::Send(stored));
                    if let Some(id) = transaction_id.filter(|_| ending(number) == Ending::Told) {
                        session.end_transaction(&id, number).await;
                    }
                }
                Err(kind) => session.record(kind, Operation::Send(sending)),
            }
            next = (next + Duration::from_micros(client.pause_us)).max(Instant::now());
            sleep_until(next).await;
        }
    }

    async fn respond_to_checks(&self) {
        let mut session = self.session();
        let path = format!("/v1/topics/{}/checks", self.arguments.client.topic);
        while self.is_running() {
            let request = json!({ "wait_ms": LONG_POLL_MS }).to_string();
            let response = session.post::<Checks>(&path, None, request.into()).await;
            for check in response.into_iter().flat_map(|response| response.checks) {
                session.end_transaction(&check.transaction_id, check.message.number()).await;
            }
        }
    }

    async fn consume(&self) {
        let WorkloadClientArgs { client: ClientArgs { topic, group, first_process, .. }, lease_s, .. } =
            &self.arguments;
        let (mut session, path) = (self.session(), format!("/v1/topics/{topic}/groups/{group}"));
        let receiving =
            Receiving { group: group.clone(), lease_ns: lease_s * 1_000_000_000, ..Receiving::default() };
        for attempt in (0_u64..).take_while(|_| self.is_running()) {
            let request = json!({
                "max": RECEIVE_BATCH,
                "wait_ms": LONG_POLL_MS,
                "invisible_ms": lease_s * 1_000,
                "attempt_id": format!("{first_process}-{attempt}"),
            });
            session.record(Kind::Invoke, Operation::Receive(receiving.clone()));
            let response = session.post(&format!("{path}/receive"), None, request.to_string().into()).await;
            let Ok(Messages { messages }) = response else {
                session.record(Kind::Info, Operation::Receive(receiving.clone()));
                continue;
            };
            let deliveries = messages.iter().map(Message::delivery).collect();
            session.record(
                Kind::Ok,
                Operation::Receive(Receiving { messages: deliveries, ..receiving.clone() }),
            );
            if messages.is_empty() {
                continue;
            }
            let numbers = messages.iter().map(Message::number).collect();
            let handles: Vec<&str> = messages.iter().map(|message| message.handle.as_str()).collect();
            let ack = Operation::Ack { group: group.clone(), numbers };
            session.call(ack, &format!("{path}/ack"), json!({ "handles": handles }).to_string().into()).await;
        }
    }
}

/// One process of the history: sequential requests over one connection.
struct Session<'a> {
    /// The first one is in use.
    nodes: Vec<&'a str>,
    connection: Option<SendRequest<Full<Bytes>>>,
    recorder: &'a Recorder,
    process: u32,
}

impl Session<'_> {
    /// After an unknown outcome, the history continues under a new process number.
    fn record(&mut self, kind: Kind, operation: Operation) {
        self.recorder.record(self.process, kind, operation);
        if kind == Kind::Info {
            self.process = self.recorder.process();
        }
    }

    async fn end_transaction(&mut self, id: &str, number: u64) {
        let commit = commits(number);
        let path = format!("/v1/transactions/{id}/{}", if commit { "commit" } else { "rollback" });
        self.call(Operation::End { number, commit }, &path, Bytes::new()).await;
    }

    /// Records an operation that may have taken effect even if it was rejected.
    async fn call(&mut self, operation: Operation, path: &str, body: Bytes) {
        self.record(Kind::Invoke, operation.clone());
        let response = self.post::<IgnoredAny>(path, None, body).await;
        self.record(if response.is_ok() { Kind::Ok } else { Kind::Info }, operation);
    }

    /// The error is how to record the failure.
    async fn post<T: DeserializeOwned>(
        &mut self,
        path: &str,
        key: Option<&str>,
        body: Bytes,
    ) -> Result<T, Kind> {
        let (deadline, mut failure) = (Instant::now() + REQUEST_DEADLINE, Kind::Fail);
        while Instant::now() < deadline {
            match timeout(ATTEMPT_TIMEOUT, self.attempt(path, key, body.clone())).await {
                Ok(Ok((StatusCode::OK, response))) => {
                    return serde_json::from_slice(&response).map_err(|_| Kind::Info);
                }
                Ok(Ok((StatusCode::TOO_MANY_REQUESTS, _))) => {}
                Ok(Ok((status, _))) if status.is_client_error() => break,
                _ => {
                    (failure, self.connection) = (Kind::Info, None);
                    self.nodes.rotate_left(1);
                }
            }
            sleep(AFTER_ERROR).await;
        }
        sleep(AFTER_ERROR).await;
        Err(failure)
    }

    async fn attempt(
        &mut self,
        path: &str,
        key: Option<&str>,
        body: Bytes,
    ) -> anyhow::Result<(StatusCode, Bytes)> {
        let node = *self.nodes.first().context("no node was given")?;
        let connection = match &mut self.connection {
            Some(connection) => connection,
            None => self.connection.insert(connect(node).await?),
        };
        let mut request = Request::post(path).header("host", node).header("request-timeout-ms", HOLD_MS);
        if let Some(key) = key {
            request = request.header("idempotency-key", key);
        }
        connection.ready().await?;
        let response = connection.send_request(request.body(Full::new(body))?).await?;
        Ok((response.status(), response.into_body().collect().await?.to_bytes()))
    }
}

pub async fn connect(node: &str) -> anyhow::Result<SendRequest<Full<Bytes>>> {
    let stream = TcpStream::connect(node).await?;
    stream.set_nodelay(true)?;
    let (sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}
