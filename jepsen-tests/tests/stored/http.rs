//! Blocking calls of the HTTP API, as a user of an archive.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::Result;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ledgermq_client::Credentials;
use serde_json::Value;

use crate::support::{Brokers, NODES, PATIENCE};

pub struct Http {
    address: String,
    authorization: String,
}

impl Http {
    pub fn of(brokers: &Brokers, user: &Credentials) -> Result<Self> {
        let authorization = BASE64.encode(format!("{}:{}", user.access_key, user.secret_key));
        Ok(Self { address: brokers.bed.cluster.web_address(NODES[0])?, authorization })
    }

    /// Returns the status and the body. `path` is below `/v1/`.
    pub fn call(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let Self { address, authorization } = self;
        // In HTTP/1.0 the response is not chunked, and ends with the connection.
        let request = format!(
            "{method} /v1/{path} HTTP/1.0\r\nHost: {address}\r\nAuthorization: Basic {authorization}\r\n\
             Request-Timeout-Ms: 60000\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        let (mut stream, mut response) = (TcpStream::connect(address).expect("an open port"), String::new());
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        stream.write_all(request.as_bytes()).expect(path);
        stream.read_to_string(&mut response).expect(path);
        let (head, body) = response.split_once("\r\n\r\n").expect(path);
        (head.split(' ').nth(1).and_then(|status| status.parse().ok()).expect(head), body.to_owned())
    }

    #[track_caller]
    pub fn get(&self, path: &str) -> Value {
        self.json("GET", path, "")
    }

    #[track_caller]
    pub fn post(&self, path: &str, body: &str) -> Value {
        self.json("POST", path, body)
    }

    #[track_caller]
    fn json(&self, method: &str, path: &str, body: &str) -> Value {
        let (status, body) = self.call(method, path, body);
        assert!((200..300).contains(&status), "{method} {path}: {status} {body}");
        if body.is_empty() { Value::Null } else { serde_json::from_str(&body).expect(path) }
    }
}
