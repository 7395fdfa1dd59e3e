//! The HTTP API of real brokers, through a minimal blocking client and through `curl`.

mod access;
mod administration;
mod bad_input;
mod console;
mod ends;
mod failover;
mod keys;
mod manual;
mod messages;
mod removal;
mod resends;
mod retries;
mod spread;
mod streams;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ledgermq_broker::BrokerConfig;
use ledgermq_broker::config::AccessMode;
use serde_json::{Value, json};

use crate::support::{Cluster, Node, eventually, free_ports};

/// Longer than a long poll and the election that it may be held through.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const ADMINISTRATOR: (&str, &str) = ("admin", "change-me");

fn start(nodes: usize) -> Cluster {
    start_with(nodes, |_| {})
}

fn start_with(nodes: usize, adjust: impl Fn(&mut BrokerConfig)) -> Cluster {
    Cluster::start_with(nodes, |config| {
        config.listen.web = format!("127.0.0.1:{}", free_ports(1)[0]);
        adjust(config);
    })
}

/// Includes those that `LEDGERMQ_TEST_GROUPS` adds.
fn broker_groups(cluster: &Cluster) -> Vec<&str> {
    cluster.nodes[0].config.groups.iter().map(|group| group.name.as_str()).collect()
}

fn enforce_access(config: &mut BrokerConfig) {
    let file = |extension: &str, text: &str| {
        let path = config.storage.data_dir.with_extension(extension);
        std::fs::write(&path, text).expect("a file beside the data");
        path.display().to_string()
    };
    let key_file = file("key", "a key of more than thirty-two characters");
    let first = file("first", &format!("{}:{}", ADMINISTRATOR.0, ADMINISTRATOR.1));
    (config.access.key_file, config.access.first_administrator_file) = (key_file, first);
    config.access.mode = AccessMode::Enforcing;
}

/// A missing tool skips the test, except in CI.
fn has_tool(tool: &str) -> bool {
    let is_installed = Command::new(tool).arg("--version").output().is_ok();
    if !is_installed {
        assert!(std::env::var_os("CI").is_none(), "{tool} is not installed");
        eprintln!("skipped: {tool} is not installed");
    }
    is_installed
}

/// A client of one node. Every request has a connection of its own.
#[derive(Clone)]
struct Http {
    address: String,
    headers: Vec<(String, String)>,
}

#[derive(Debug)]
struct Response {
    status: u16,
    head: String,
    body: String,
    /// Null if the body is not JSON.
    json: Value,
}

#[derive(Debug, Default)]
struct Event {
    name: String,
    id: String,
    data: Value,
}

struct Events(BufReader<TcpStream>);

impl Http {
    fn of(node: &Node) -> Self {
        let address = node.config.listen.web.clone();
        Self { address: address.clone(), headers: Vec::new() }
            .with("Host", &address)
            .with("Request-Timeout-Ms", "30000")
    }

    fn with(&self, name: &str, value: &str) -> Self {
        let mut client = self.clone();
        client.headers.retain(|(known, _)| known != name);
        client.headers.push((name.to_owned(), value.to_owned()));
        client
    }

    fn as_user(&self, (user, password): (&str, &str)) -> Self {
        self.with("Authorization", &format!("Basic {}", BASE64.encode(format!("{user}:{password}"))))
    }

    /// Sends the request line and the headers, without the empty line that ends them.
    fn begin(&self, request_line: &str) -> std::io::Result<TcpStream> {
        let mut stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(READ_TIMEOUT))?;
        let headers: String =
            self.headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        stream.write_all(format!("{request_line}\r\nConnection: close\r\n{headers}").as_bytes())?;
        Ok(stream)
    }

    fn open(&self, request_line: &str, body: &[u8]) -> std::io::Result<TcpStream> {
        let mut stream = self.begin(request_line)?;
        stream.write_all(&[format!("Content-Length: {}\r\n\r\n", body.len()).as_bytes(), body].concat())?;
        Ok(stream)
    }

    /// Returns `None` if the connection fails.
    fn try_request(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Option<Response> {
        Response::read(self.open(&format!("{method} {path} HTTP/1.1"), body.as_ref()).ok()?)
    }

    fn request(&self, method: &str, path: &str, body: impl AsRef<[u8]>) -> Response {
        self.try_request(method, path, body).unwrap_or_else(|| panic!("no response to {method} {path}"))
    }

    fn get(&self, path: &str) -> Response {
        self.request("GET", path, "")
    }

    fn post(&self, path: &str, body: impl AsRef<[u8]>) -> Response {
        self.request("POST", path, body)
    }

    fn create_topic(&self, topic: &str, message_type: &str) {
        self.request("PUT", &format!("/v1/topics/{topic}?message_type={message_type}"), "").ok();
    }

    fn send(&self, topic: &str, query: &str, body: impl AsRef<[u8]>) -> Value {
        self.post(&format!("/v1/topics/{topic}/messages?{query}"), body).ok()
    }

    /// The broker group of a topic's only message.
    fn broker_group_of(&self, topic: &str) -> String {
        let mut queues = items(&self.get(&format!("/v1/topics/{topic}")).ok()["queues"]);
        queues.retain(|queue| queue["max_offset"] != "0");
        assert_eq!(texts(&queues, "max_offset"), ["1"]);
        text(&queues[0]["group"]).to_owned()
    }

    /// Waits for exactly this many messages. `group` is the path of a consumer group.
    fn receive(&self, group: &str, query: &str, count: usize) -> Vec<Value> {
        let mut messages = Vec::new();
        eventually(&format!("{count} messages for {group}"), || {
            let max = (count - messages.len()).min(32);
            let path = format!("{group}/receive?max={max}&wait_ms=5000&invisible_ms=600000&{query}");
            messages.extend(items(&self.post(&path, "").ok()["messages"]));
            (messages.len() == count).then_some(())
        });
        messages
    }

    fn assert_drained(&self, group: &str) {
        assert_eq!(self.post(&format!("{group}/receive"), "").ok(), json!({ "messages": [] }));
    }

    fn ack(&self, group: &str, messages: &[Value]) -> Response {
        self.post(&format!("{group}/ack"), json!({ "handles": texts(messages, "handle") }).to_string())
    }

    /// HTTP/1.0, so that the body is not chunked.
    fn events(&self, method: &str, path: &str) -> Events {
        let mut reader =
            BufReader::new(self.open(&format!("{method} {path} HTTP/1.0"), b"").expect("a connection"));
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert!(reader.read_line(&mut head).expect("a response") > 0, "{head}");
        }
        assert!(head.contains(" 200 ") && head.contains("text/event-stream"), "{path}: {head}");
        Events(reader)
    }
}

impl Response {
    fn read(mut stream: TcpStream) -> Option<Self> {
        let mut bytes = Vec::new();
        // A reset may follow a complete response.
        let _ = stream.read_to_end(&mut bytes);
        let text = String::from_utf8(bytes).expect("a response is UTF-8");
        let (head, body) = text.split_once("\r\n\r\n")?;
        let status = head.split(' ').nth(1)?.parse().ok()?;
        let response = Self {
            status,
            head: head.to_owned(),
            body: body.to_owned(),
            json: serde_json::from_str(body).unwrap_or_default(),
        };
        response
            .header("content-length")
            .is_none_or(|length| length == body.len().to_string())
            .then_some(response)
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.head.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
    }

    #[track_caller]
    fn ok(self) -> Value {
        assert_eq!(self.status, 200, "{self:?}");
        self.json
    }

    #[track_caller]
    fn problem(self, status: u16, code: &str, detail: &str) -> Self {
        assert_eq!(self.header("content-type"), Some("application/problem+json"), "{self:?}");
        assert_eq!((self.status, &self.json["status"]), (status, &json!(status)), "{self:?}");
        assert!(
            self.json["code"] == code && text(&self.json["detail"]).contains(detail),
            "{code}, {detail}: {self:?}"
        );
        self
    }
}

impl Events {
    /// The next event with data; `None` at the end of the stream.
    fn next(&mut self) -> Option<Event> {
        let (mut event, mut comments) = (Event::default(), 0);
        for line in self.0.by_ref().lines() {
            match line.expect("the stream is readable").split_once(':') {
                Some(("event", name)) => name.trim().clone_into(&mut event.name),
                Some(("id", id)) => id.trim().clone_into(&mut event.id),
                Some(("data", data)) => event.data = serde_json::from_str(data).expect("the data is JSON"),
                Some(("", _)) => comments += 1,
                None if !event.data.is_null() => return Some(event),
                _ => {}
            }
            assert!(comments < 4, "no event arrived");
        }
        None
    }

    fn message(&mut self) -> Event {
        let event = self.next().expect("the stream goes on");
        assert_eq!(event.name, "", "{event:?}");
        event
    }

    fn messages(&mut self, count: usize) -> Vec<Value> {
        (0..count).map(|_| self.message().data).collect()
    }

    #[track_caller]
    fn assert_ends_with(&mut self, status: u16) {
        let last = self.next().expect("a last event");
        assert_eq!((last.name.as_str(), &last.data["status"]), ("problem", &json!(status)), "{last:?}");
        assert!(self.next().is_none());
    }
}

#[track_caller]
fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

#[track_caller]
fn items(value: &Value) -> Vec<Value> {
    value.as_array().unwrap_or_else(|| panic!("{value} is not an array")).clone()
}

fn texts(objects: &[Value], field: &str) -> Vec<String> {
    objects.iter().map(|object| text(&object[field]).to_owned()).collect()
}

fn sorted_bodies(messages: &[Value]) -> Vec<String> {
    let mut bodies = texts(messages, "body");
    bodies.sort();
    bodies
}
