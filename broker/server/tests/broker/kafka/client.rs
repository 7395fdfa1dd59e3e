//! A blocking client that sends exactly the requests that a test asks for.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::num::NonZeroU32;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use ledgermq_kafka::*;
use ledgermq_records::{Batch, BatchBuilder, BatchHeader, Codec};
use ring::{digest, hmac, pbkdf2};

use crate::support::{Node, eventually};

/// Longer than any request is held.
const READ_TIMEOUT: Duration = Duration::from_secs(90);
pub const TIMESTAMP: i64 = 1_700_000_000_000;

pub struct Client {
    stream: TcpStream,
    sent: i32,
}

/// A fetched record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetched {
    pub offset: i64,
    pub timestamp: i64,
    pub key: Option<Vec<u8>>,
    pub value: Option<Vec<u8>>,
    pub headers: Vec<(String, Option<Vec<u8>>)>,
}

impl Client {
    pub fn of(node: &Node) -> Self {
        let stream = TcpStream::connect(node.kafka_addr()).expect("an open port");
        stream.set_read_timeout(Some(READ_TIMEOUT)).expect("a timeout");
        stream.set_nodelay(true).expect("TCP_NODELAY");
        Self { stream, sent: 0 }
    }

    pub fn write(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).expect("an open connection");
    }

    /// Returns the correlation id.
    pub fn send<R: Request>(&mut self, version: i16, request: &R) -> i32 {
        self.sent += 1;
        self.write(&encode_request(request, version, self.sent, "tester"));
        self.sent
    }

    /// The next frame without its length; `None` if the broker has closed the connection.
    pub fn frame(&mut self) -> Option<Bytes> {
        let mut length = [0; LENGTH_BYTES];
        if let Err(error) = self.stream.read_exact(&mut length) {
            assert!(matches!(error.kind(), ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset), "{error}");
            return None;
        }
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        self.stream.read_exact(&mut frame).expect("a whole frame");
        Some(frame.into())
    }

    /// The next response, which must be the one to the request with this correlation id.
    #[track_caller]
    pub fn receive<R: Request>(&mut self, version: i16, correlation_id: i32) -> R::Response {
        let frame = self.frame().expect("a response before the end of the connection");
        let (id, response) = decode_response::<R>(frame, version).expect("a well-formed response");
        assert_eq!(id, correlation_id, "responses keep the order of the requests");
        response
    }

    #[track_caller]
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> R::Response {
        let correlation_id = self.send(version, request);
        self.receive::<R>(version, correlation_id)
    }

    pub fn metadata(&mut self, topic: &str, allow_auto_topic_creation: bool) -> MetadataResponse {
        let topics = Some(vec![MetadataRequestTopic { name: Some(topic.to_owned()), ..Default::default() }]);
        self.call(12, &MetadataRequest { topics, allow_auto_topic_creation, ..Default::default() })
    }

    /// Has the topic created as a producer does, and returns when its partitions have leaders.
    pub fn create(&mut self, topic: &str) -> MetadataResponse {
        eventually(topic, || {
            let metadata = self.metadata(topic, true);
            let topic = metadata.topics.first().filter(|topic| topic.error_code == ErrorCode::NONE)?;
            topic.partitions.iter().all(|partition| partition.leader_id >= 0).then_some(metadata)
        })
    }

    /// Retries a redirect.
    pub fn produce(&mut self, topic: &str, partition: i32, batch: &Batch) -> PartitionProduceResponse {
        let request = produce_request(topic, &[(partition, batch.bytes().clone())]);
        eventually("a leader to produce to", || {
            let response = self.call(9, &request).responses.remove(0).partition_responses.remove(0);
            (response.error_code != ErrorCode::NOT_LEADER_OR_FOLLOWER).then_some(response)
        })
    }

    /// Returns the base offset.
    #[track_caller]
    pub fn append(&mut self, topic: &str, partition: i32, batch: &Batch) -> i64 {
        let response = self.produce(topic, partition, batch);
        assert_eq!(response.error_code, ErrorCode::NONE, "{response:?}");
        response.base_offset
    }

    /// The partitions of the request's first topic. Retries a redirect.
    pub fn fetch(&mut self, request: &FetchRequest) -> Vec<FetchPartitionData> {
        eventually("a leader to fetch from", || {
            let partitions = self.call(12, request).responses.remove(0).partitions;
            let is_redirected =
                |data: &FetchPartitionData| data.error_code == ErrorCode::NOT_LEADER_OR_FOLLOWER;
            (!partitions.iter().any(is_redirected)).then_some(partitions)
        })
    }

    /// All records of a partition from this offset on, without markers.
    pub fn read(&mut self, topic: &str, partition: i32, mut from: i64) -> Vec<Fetched> {
        let (mut records, end) = (Vec::new(), self.offset(topic, partition, -1).offset);
        while from < end {
            let data = self.fetch(&fetch_request(topic, &[(partition, from)], 1_000)).remove(0);
            assert_eq!(data.error_code, ErrorCode::NONE, "{data:?}");
            records.extend(records_of(&data).into_iter().filter(|record| record.offset >= from));
            if let Some(last) = batches_of(&data).last().map(Batch::header) {
                from = last.base_offset + i64::from(last.last_offset_delta) + 1;
            }
        }
        records
    }

    pub fn offset(
        &mut self,
        topic: &str,
        partition_index: i32,
        timestamp: i64,
    ) -> ListOffsetsPartitionResponse {
        let partitions = vec![ListOffsetsPartition { partition_index, timestamp, ..Default::default() }];
        let topics = vec![ListOffsetsTopic { name: topic.to_owned(), partitions }];
        let request = ListOffsetsRequest { replica_id: -1, topics, ..Default::default() };
        self.call(7, &request).topics.remove(0).partitions.remove(0)
    }
}

pub fn handshake(client: &mut Client, version: i16, mechanism: &str) -> SaslHandshakeResponse {
    client.call(version, &SaslHandshakeRequest { mechanism: mechanism.to_owned() })
}

/// A failure must also end the connection.
pub fn token(client: &mut Client, token: String) -> Result<String, ErrorCode> {
    let response = client.call(2, &SaslAuthenticateRequest { auth_bytes: token.into() });
    if response.error_code == ErrorCode::NONE {
        return Ok(String::from_utf8(response.auth_bytes.to_vec()).expect("text"));
    }
    assert_eq!(client.frame(), None);
    Err(response.error_code)
}

pub fn plain(node: &Node, (user, password): (&str, &str)) -> Result<Client, ErrorCode> {
    let mut client = Client::of(node);
    assert_eq!(handshake(&mut client, 1, "PLAIN").error_code, ErrorCode::NONE);
    token(&mut client, format!("\0{user}\0{password}")).map(|_| client)
}

pub fn scram(node: &Node, mechanism: &str, (user, password): (&str, &str)) -> Result<Client, ErrorCode> {
    let (derivation, algorithm) = match mechanism {
        "SCRAM-SHA-256" => (pbkdf2::PBKDF2_HMAC_SHA256, hmac::HMAC_SHA256),
        _ => (pbkdf2::PBKDF2_HMAC_SHA512, hmac::HMAC_SHA512),
    };
    let sign = |key: &[u8], text: &str| {
        hmac::sign(&hmac::Key::new(algorithm, key), text.as_bytes()).as_ref().to_vec()
    };
    let mut client = Client::of(node);
    assert_eq!(handshake(&mut client, 1, mechanism).error_code, ErrorCode::NONE);
    let first = format!("n={user},r=nonce");
    let challenge = token(&mut client, format!("n,,{first}"))?;
    let [nonce, salt, iterations] = Vec::from_iter(challenge.split(',').map(|field| &field[2..]))[..] else {
        panic!("{challenge}")
    };
    let (salt, iterations) =
        (BASE64.decode(salt).expect("Base64"), iterations.parse::<NonZeroU32>().expect("a count"));
    let mut salted = vec![0; algorithm.digest_algorithm().output_len()];
    pbkdf2::derive(derivation, iterations, &salt, password.as_bytes(), &mut salted);
    let transcript = format!("{first},{challenge},c=biws,r={nonce}");
    let key = sign(&salted, "Client Key");
    let signature = sign(digest::digest(algorithm.digest_algorithm(), &key).as_ref(), &transcript);
    let proof =
        BASE64.encode(Vec::from_iter(key.iter().zip(signature).map(|(key, signature)| key ^ signature)));
    let last = token(&mut client, format!("c=biws,r={nonce},p={proof}"))?;
    assert_eq!(last, format!("v={}", BASE64.encode(sign(&sign(&salted, "Server Key"), &transcript))));
    Ok(client)
}

/// Records without keys and headers.
pub fn batch<V: AsRef<[u8]>>(values: &[V], codec: Codec) -> Batch {
    let mut builder = BatchBuilder::with_capacity(0);
    for (delta, value) in (0..).zip(values) {
        builder.push(delta, TIMESTAMP, None, Some(value.as_ref()), std::iter::empty());
    }
    builder.finish(codec).0
}

pub fn produce_request(topic: &str, batches: &[(i32, Bytes)]) -> ProduceRequest {
    let data =
        |(index, bytes): &(i32, Bytes)| PartitionProduceData { index: *index, records: Some(bytes.clone()) };
    let topic = TopicProduceData {
        name: topic.to_owned(),
        partition_data: batches.iter().map(data).collect(),
        ..Default::default()
    };
    ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 60_000, topic_data: vec![topic] }
}

/// `from` has partitions and offsets.
pub fn fetch_request(topic: &str, from: &[(i32, i64)], max_wait_ms: i32) -> FetchRequest {
    let partition = |&(partition, fetch_offset): &(i32, i64)| FetchPartition {
        partition,
        fetch_offset,
        partition_max_bytes: 1024 * 1024,
        ..Default::default()
    };
    let topics = vec![FetchTopic {
        topic: topic.to_owned(),
        partitions: from.iter().map(partition).collect(),
        ..Default::default()
    }];
    FetchRequest { max_wait_ms, min_bytes: 1, topics, ..Default::default() }
}

/// Verifies the checksums, as clients do.
pub fn batches_of(data: &FetchPartitionData) -> Vec<Batch> {
    let (mut rest, mut batches) = (Bytes::from(data.records.0.concat()), Vec::new());
    while !rest.is_empty() {
        let length = BatchHeader::read(&rest).expect("a header").bytes;
        let batch = Batch::parse(rest.split_to(length)).expect("a batch");
        batch.verify_checksum().expect("a valid checksum");
        batches.push(batch);
    }
    batches
}

pub fn records_of(data: &FetchPartitionData) -> Vec<Fetched> {
    let mut records = Vec::new();
    for batch in batches_of(data).iter().filter(|batch| !batch.header().is_control) {
        let walked = batch.walk(|record| {
            records.push(Fetched {
                offset: batch.header().base_offset + i64::from(record.offset_delta),
                timestamp: record.timestamp,
                key: record.key.map(<[u8]>::to_vec),
                value: record.value.map(<[u8]>::to_vec),
                headers: record
                    .headers
                    .map(|(name, value)| (name.to_owned(), value.map(<[u8]>::to_vec)))
                    .collect(),
            });
        });
        walked.expect("valid records");
    }
    records
}

pub fn values(records: &[Fetched]) -> Vec<&str> {
    records
        .iter()
        .map(|record| std::str::from_utf8(record.value.as_deref().expect("a value")).expect("text"))
        .collect()
}
