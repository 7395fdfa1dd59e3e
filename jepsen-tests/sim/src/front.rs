//! The port a simulated broker serves its clients on. The leader executes what it is asked ([`leader`]); the
//! rest of this stands for the edge of the node.
//!
//! Both directions carry frames of a 4-byte length (big endian), one byte that says what it is, and:
//!
//! | Request | Content |
//! |---|---|
//! | 0 forwarded | a request to the leader ([`frame`]), which is another node perhaps |
//! | 1 await | a producer waits to be asked about transactions: the same, passed on to the leader |
//! | 2 placement | none: where messages with order belong, as this node has applied it, which may be old |
//!
//! | Answer | Content |
//! |---|---|
//! | 0 forwarded | the leader's, or that of a node that does not lead |
//! | 1 placement | generation u32, queues u32, little endian |
//!
//! A producer waits at one node, always the same. Its node waits at the leader in its place, passes on what it
//! is given, and tells the leader what it asked, which counts as a check.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the node dies between asking and telling | the check does not count; it is asked again |
//! | the answer of the leader is lost | likewise, once the leader no longer takes it for being asked |
//! | another leads | what the old one asked is forgotten with it |

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use ledgermq_edge::request::transactions::{AskedTransaction, ProducerHash, TransactionCheck};
use ledgermq_edge::request::wire::frame;
use ledgermq_edge::request::{CallContext, GroupRequest, GroupResponse};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

#[cfg(doc)]
use crate::leader;
use crate::leader::Leader;
use crate::names::{FIRST_QUEUES, ORDERED_TOPIC, group_name};
use crate::network::{Network, SimStream};
use crate::plan::NODES;
use crate::workload::{FRONT_PORT, host_name};

/// Larger than any frame of the workload.
const FRAME_BYTES_MAX: u32 = 1 << 20;
const FORWARD_PATIENCE: Duration = Duration::from_millis(900);
/// A node that finds no leader does not ask its producer to try again at once.
const PAUSE: Duration = Duration::from_millis(50);

#[derive(Debug, Clone)]
pub enum Request {
    Forwarded(Bytes),
    Await(Bytes),
    Placement,
}

#[derive(Debug, Clone)]
pub enum Response {
    Forwarded(Bytes),
    Placement { generation: u32, queues: u32 },
}

/// What serves the clients of one life of a node.
#[derive(Clone)]
pub struct Front {
    pub leader: Arc<Leader>,
    /// A broken build: producers of other nodes are never asked about a half.
    pub asks_own_producers_only: bool,
    pub node: usize,
    pub network: Network,
}

impl Front {
    /// Serves one connection until it ends.
    pub async fn serve(&self, mut stream: SimStream) -> io::Result<()> {
        loop {
            match Request::read(&mut stream).await? {
                Request::Forwarded(request) => self.leader.serve(&request, &mut stream).await?,
                Request::Await(request) => self.wait_for_producer(&request, &mut stream).await?,
                Request::Placement => self.placement().write(&mut stream).await?,
            }
        }
    }

    async fn wait_for_producer(&self, request: &Bytes, stream: &mut SimStream) -> io::Result<()> {
        let answer = self.pass_on(request).await;
        if answer.is_none() {
            tokio::time::sleep(PAUSE).await;
        }
        let nothing = || {
            let request = GroupRequest::TransactionsAsked(Vec::new());
            frame::write_answer(request, Ok(GroupResponse::TransactionChecks(Vec::new()))).into()
        };
        let answer = answer.unwrap_or_else(nothing);
        Response::Forwarded(answer.clone()).write(stream).await?;
        if let Ok(GroupResponse::TransactionChecks(checks)) = frame::read_answer(&answer)
            && !checks.is_empty()
        {
            self.tell_asked(&checks).await;
        }
        Ok(())
    }

    /// The producer of this node was asked. Untold it does not count, and is asked again.
    async fn tell_asked(&self, checks: &[TransactionCheck]) {
        let producer = Some(ProducerHash::of(&format!("producer of node {}", self.node)));
        let asked = checks.iter().map(|of| AskedTransaction { id: of.id, number: of.number, producer });
        let request = GroupRequest::TransactionsAsked(asked.collect());
        let context = CallContext::internal(FORWARD_PATIENCE);
        self.pass_on(&frame::write_request(&group_name(), &context, &request).into()).await;
    }

    /// `None`: nobody leads, it cannot be reached, or it keeps silent.
    async fn pass_on(&self, request: &Bytes) -> Option<Bytes> {
        let leader = self.leader.known_leader()?;
        let answer = if leader == self.node {
            self.leader.answer(request).await.ok()?
        } else if self.asks_own_producers_only || leader >= NODES {
            return None;
        } else {
            let exchange = self.exchange(leader, request);
            tokio::time::timeout(FORWARD_PATIENCE, exchange).await.ok()?.ok()?
        };
        frame::read_answer(&answer).is_ok().then_some(answer)
    }

    async fn exchange(&self, leader: usize, request: &Bytes) -> io::Result<Bytes> {
        let address = format!("{}:{FRONT_PORT}", host_name(leader));
        let mut stream = self.network.dial(&host_name(self.node), &address).await?;
        Request::Forwarded(request.clone()).write(&mut stream).await?;
        match Response::read(&mut stream).await? {
            Response::Forwarded(answer) => Ok(answer),
            Response::Placement { .. } => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    fn placement(&self) -> Response {
        let placement = self.leader.state().topic(ORDERED_TOPIC).and_then(|topic| topic.placement);
        placement.map_or(Response::Placement { generation: 0, queues: FIRST_QUEUES }, |of| {
            let queues = of.layout.groups().iter().map(|(_, queues)| queues).sum();
            Response::Placement { generation: of.generation.get(), queues }
        })
    }
}

impl Request {
    async fn read(stream: &mut SimStream) -> io::Result<Self> {
        let (kind, content) = read_frame(stream).await?;
        match kind {
            0 => Ok(Self::Forwarded(content)),
            1 => Ok(Self::Await(content)),
            2 => Ok(Self::Placement),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    pub async fn write(&self, stream: &mut SimStream) -> io::Result<()> {
        match self {
            Self::Forwarded(request) => write_frame(stream, 0, request).await,
            Self::Await(request) => write_frame(stream, 1, request).await,
            Self::Placement => write_frame(stream, 2, &[]).await,
        }
    }
}

impl Response {
    pub async fn read(stream: &mut SimStream) -> io::Result<Self> {
        match read_frame(stream).await? {
            (0, answer) => Ok(Self::Forwarded(answer)),
            (1, mut content) if content.len() == 8 => {
                Ok(Self::Placement { generation: content.get_u32_le(), queues: content.get_u32_le() })
            }
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }

    pub async fn write(&self, stream: &mut SimStream) -> io::Result<()> {
        match self {
            Self::Forwarded(answer) => write_frame(stream, 0, answer).await,
            Self::Placement { generation, queues } => {
                let content = [generation.to_le_bytes(), queues.to_le_bytes()].concat();
                write_frame(stream, 1, &content).await
            }
        }
    }
}

async fn read_frame(stream: &mut SimStream) -> io::Result<(u8, Bytes)> {
    let len = stream.read_u32().await?;
    if len == 0 || len > FRAME_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut frame = vec![0; len as usize];
    stream.read_exact(&mut frame).await?;
    let mut frame = Bytes::from(frame);
    Ok((frame.get_u8(), frame))
}

async fn write_frame(stream: &mut SimStream, kind: u8, content: &[u8]) -> io::Result<()> {
    let mut out = BytesMut::with_capacity(content.len() + 5);
    out.put_u32(u32::try_from(content.len() + 1).expect("a small frame"));
    out.put_u8(kind);
    out.put_slice(content);
    stream.write_all(&out).await
}
