//! Clients without a user share a small budget for their unfinished requests, and users do not depend on it.

use bytes::{Bytes, BytesMut};
use ledgermq::cluster::Member;
use ledgermq_client::{Batch, Client, Message};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cluster::{PATIENCE, Secured, Who};
use crate::remoting::{BROKER, OF_QUEUE, ask_on, connect};

/// Eight such requests fit into the budget of 128 MiB, and leave less than 1 MiB.
const STALLED_BYTES: usize = (16 << 20) - (64 << 10);
const EXHAUSTED: &str = "requests of unauthenticated clients have reached this node's limit of 128 MiB";

/// Sends a request without its last byte, and returns the gRPC status.
async fn stall_grpc(address: String, path: &str) -> tonic::Status {
    let (mut sender, connection) =
        h2::client::handshake(TcpStream::connect(&address).await.unwrap()).await.unwrap();
    tokio::spawn(connection);
    let request = http::Request::post(format!("http://{address}{path}"))
        .header("content-type", "application/grpc")
        .header("x-mq-client-id", "tester@1");
    let (response, mut body) = sender.send_request(request.body(()).unwrap(), false).unwrap();
    let part = [&[0][..], &(STALLED_BYTES as u32 + 1).to_be_bytes(), &vec![0; STALLED_BYTES]].concat();
    body.send_data(Bytes::from(part), false).unwrap();
    tonic::Status::from_header_map(response.await.unwrap().headers()).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_requests_without_a_user_share_one_limit_and_leave_the_memory_of_users() {
    let cluster = Secured::start_small().await;
    let address = cluster.cluster.access_point(Member::Broker(1)).unwrap();
    let mut stalled = JoinSet::new();
    let paths = [
        "/apache.rocketmq.v2.MessagingService/SendMessage",
        "/apache.rocketmq.v2.MessagingService/QueryRoute",
    ];
    for path in paths.into_iter().cycle().take(9) {
        stalled.spawn(stall_grpc(address.clone(), path));
    }
    let status = timeout(PATIENCE, stalled.join_next()).await.unwrap().unwrap().unwrap();
    assert!(
        status.code() == tonic::Code::ResourceExhausted && status.message().contains(EXHAUSTED),
        "{status}"
    );

    // Eight more would fit if the remoting port had a budget of its own.
    let mut frame = BytesMut::new();
    Frame::request(request::SEND_MESSAGE_V2, 1).with_body(vec![0; STALLED_BYTES]).encode(&mut frame).unwrap();
    let (part, mut closed) = (frame.freeze().slice(..STALLED_BYTES), JoinSet::new());
    for _ in 0..8 {
        let (mut stream, part) = (connect(&cluster, BROKER).await, part.clone());
        closed
            .spawn(async move { stream.write_all(&part).await.is_err() || stream.read_u8().await.is_err() });
    }
    assert!(closed.join_next().await.unwrap().unwrap());
    assert!(
        std::fs::read_to_string(cluster.cluster.log_path(Member::Broker(1))).unwrap().contains(EXHAUSTED)
    );

    let (large, mut stream) = ("x".repeat(4 << 20), connect(&cluster, BROKER).await);
    for body in ["", &large] {
        let found = ask_on(&mut stream, Who::ROOT, request::GET_MAX_OFFSET, OF_QUEUE, body).await;
        assert_eq!(found.code, response::SUCCESS);
    }
    let message = Message::new("orders", large);
    let producer = async || Client::connect(&address, Who::ROOT.options()).await.unwrap().producer();
    producer().await.send(message.clone()).await.unwrap();
    producer().await.send_batch(Batch::new().message(message)).await.unwrap();
}
