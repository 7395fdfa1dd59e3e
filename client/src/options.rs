//! What a client may be told. Every duration has a default that suits an election of a second.

use std::time::Duration;

pub use ledgermq_access::signature::Credentials;
use ledgermq_access::signature::grpc_header;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_common::times::date_of;
use tonic::metadata::MetadataMap;

/// How connections are secured.
#[derive(Debug, Clone, Default)]
pub enum TlsMode {
    /// No encryption.
    #[default]
    Plaintext,
    /// TLS without verification of the server's certificate, such as the self-signed one that a node
    /// generates. It does not protect against a man in the middle.
    Unverified,
    /// TLS with verification of the server's certificate and host name.
    Verified {
        /// The trusted certificate authorities, in PEM.
        authorities_pem: Vec<u8>,
    },
}

/// Signs what is sent with these headers. A signature is of the time alone, and servers do not compare it with theirs,
/// so one is good for all requests.
pub(crate) fn sign(credentials: &Credentials, headers: &mut MetadataMap) {
    let now = date_of(SystemClock.now());
    let authorization = grpc_header(&credentials.access_key, &credentials.secret_key, &now);
    // What no header can hold is no user's name: the server says that it misses one.
    if let (Ok(now), Ok(authorization)) = (now.parse(), authorization.parse()) {
        headers.insert("x-mq-date-time", now);
        headers.insert("authorization", authorization);
    }
}

/// The settings of [`Client::connect`](crate::Client::connect). [`Client::builder`](crate::Client::builder)
/// has these and more.
#[derive(Debug, Clone)]
pub struct ClientOptions {
    /// How connections are secured. The default is plaintext.
    pub tls: TlsMode,
    /// RocketMQ's resource namespace, which is empty by default. LedgerMQ ignores it: all namespaces share their
    /// topics and consumer groups.
    pub namespace: String,
    /// The user that signs the requests. By default they are anonymous.
    pub credentials: Option<Credentials>,
    /// The limit of one attempt to open a connection. The default is 2 s.
    pub connect_timeout: Duration,
    /// The limit of one attempt of a request, which the server gets as its deadline. The default is 3 s.
    pub request_timeout: Duration,
    /// The limit of all attempts of a request together. The default is 30 s. A request that is still waiting
    /// behind 2,048 requests in flight fails up to one second earlier.
    pub total_deadline: Duration,
    /// The number of HTTP/2 connections to each node. The default is 1.
    pub connections_per_access_point: usize,
    /// The id of the client's first producer or consumer. Further ones get `ID@2`, `ID@3` and so on, so that they
    /// are independent. By default each has a random id.
    pub client_id: Option<String>,
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            tls: TlsMode::Plaintext,
            namespace: String::new(),
            credentials: None,
            connect_timeout: Duration::from_secs(2),
            request_timeout: Duration::from_secs(3),
            total_deadline: Duration::from_secs(30),
            connections_per_access_point: 1,
            client_id: None,
        }
    }
}
