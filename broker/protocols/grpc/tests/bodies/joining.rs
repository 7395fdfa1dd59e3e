//! Calls that arrive in one read share a request to the leader, and keep their own results.
//!
//! The tests run on one thread, so all calls that are queued before an `await` reach the server together.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use h2::client::{ResponseFuture, SendRequest};
use ledgermq_common::{GroupId, QueueId, QueueOffset, ReceiptHandle};
use ledgermq_edge::request::GroupRequest;
use ledgermq_proto::framing::{Deframer, framed};
use ledgermq_proto::rocketmq::{
    self as rmq, AckMessageEntry, AckMessageRequest, AckMessageResponse, Code, SendMessageResponse,
};

use crate::support::*;

const PATIENT: &str = "100S";

struct Connection(SendRequest<Bytes>);

impl Connection {
    async fn to(node: &Node) -> Self {
        let tcp = tokio::net::TcpStream::connect(node.client_addr).await.expect("connected");
        tcp.set_nodelay(true).expect("set");
        let (sender, connection) = h2::client::handshake(tcp).await.expect("HTTP/2");
        tokio::spawn(connection);
        Self(sender)
    }

    fn call(&mut self, method: &str, timeout: &str, message: &impl prost::Message) -> ResponseFuture {
        let uri = format!("http://broker/apache.rocketmq.v2.MessagingService/{method}");
        let request = http::Request::post(uri).header("x-mq-client-id", "c").header("grpc-timeout", timeout);
        let (response, mut body) =
            self.0.send_request(request.body(()).expect("valid"), false).expect("queued");
        body.send_data(framed(message), true).expect("queued");
        response
    }

    fn send(&mut self, timeout: &str, message: rmq::Message) -> ResponseFuture {
        self.call("SendMessage", timeout, &rmq::SendMessageRequest { messages: vec![message] })
    }
}

async fn read<M: prost::Message + Default>(response: ResponseFuture) -> M {
    let mut body = response.await.expect("a response").into_body();
    let mut deframer = Deframer::default();
    while let Some(piece) = body.data().await {
        deframer.push(piece.expect("a body"));
    }
    deframer.message(usize::MAX).expect("readable").expect("complete")
}

/// The code, message id and offset of each response.
async fn results(responses: impl IntoIterator<Item = ResponseFuture>) -> Vec<(Code, String, i64)> {
    let mut results = Vec::new();
    for response in responses {
        let response: SendMessageResponse = read(response).await;
        let [entry] = &response.entries[..] else { panic!("{response:?}") };
        assert_eq!(code_of(&response.status), code_of(&entry.status));
        results.push((code_of(&entry.status), entry.message_id.clone(), entry.offset));
    }
    results
}

/// The message ids of each send that reached the leader.
fn sent_to(node: &Node) -> Vec<Vec<String>> {
    let requests = node.member.requests.lock();
    let sends = requests.iter().filter_map(|request| match request {
        GroupRequest::Send(send) => {
            assert_eq!(send.is_joined, send.messages.len() > 1);
            Some(send.messages.iter().map(|message| message.id.clone()).collect())
        }
        _ => None,
    });
    sends.collect()
}

#[tokio::test]
async fn joined_sends_are_validated_deduplicated_and_answered_one_by_one() {
    for through in [1, 2] {
        let cluster = Cluster::start(2).await;
        cluster.elect(Some(1));
        let mut connection = Connection::to(cluster.node(through)).await;
        let messages = [
            message("a"),
            rmq::Message { body: Bytes::new(), ..message("empty") },
            message("b"),
            rmq::Message { topic: resource("delays"), ..message("wrong type") },
            message("a"),
        ];
        let results = results(messages.map(|message| connection.send(PATIENT, message))).await;
        let results: Vec<_> =
            results.iter().map(|(code, id, offset)| (*code, id.as_str(), *offset)).collect();
        let expected = [
            (Code::Ok, "a", 0),
            (Code::MessageBodyEmpty, "empty", 0),
            (Code::Ok, "b", 1),
            (Code::MessagePropertyConflictWithType, "wrong type", 0),
            (Code::Ok, "a", 0),
        ];
        assert_eq!(results, expected);
        assert_eq!(sent_to(cluster.node(1)), [["a", "b", "a"]]);
    }
}

#[tokio::test]
async fn a_send_with_an_early_deadline_fails_without_the_others_that_are_held() {
    let cluster = Cluster::start(1).await;
    let mut connection = Connection::to(cluster.node(1)).await;
    let [a, hurried, b] = [(PATIENT, "a"), ("400m", "hurried"), (PATIENT, "b")]
        .map(|(time, id)| connection.send(time, message(id)));
    assert_eq!(results([hurried]).await[0].0, Code::HaNotAvailable);
    cluster.elect(Some(1));
    assert_eq!(results([a, b]).await, [(Code::Ok, "a".to_owned(), 0), (Code::Ok, "b".to_owned(), 1)]);
}

#[tokio::test]
async fn joined_sends_are_withdrawn_only_when_all_are_cancelled() {
    let cluster = Cluster::start(1).await;
    let mut connection = Connection::to(cluster.node(1)).await;
    let [first, kept] = ["first", "kept"].map(|id| connection.send(PATIENT, message(id)));
    let withdrawn = ["x", "y"].map(|id| connection.send("90S", message(id)));
    // Its response shows that the server has read all earlier frames.
    let invalid = || rmq::Message { body: Bytes::new(), ..message("invalid") };
    results([connection.send("10S", invalid())]).await;
    drop((first, withdrawn));
    results([connection.send("10S", invalid())]).await;
    cluster.elect(Some(1));
    assert_eq!(results([kept]).await[0].0, Code::Ok);
    results([connection.send(PATIENT, message("later"))]).await;
    assert_eq!(sent_to(cluster.node(1)), [vec!["first", "kept"], vec!["later"]]);
}

#[tokio::test]
async fn joined_sends_go_to_the_broker_groups_of_their_ids_and_do_not_wait_for_each_other() {
    let one = Cluster::start(1).await;
    let two = Cluster::start_beside(&one, "group-2").await;
    one.elect(Some(1));
    two.elect(Some(2));
    let mut connection = Connection::to(two.node(2)).await;
    let ids: Vec<String> = (0..24).map(|number| format!("m{number}")).collect();
    for id in &ids {
        results([connection.send(PATIENT, message(id))]).await;
    }
    let stored_in = |cluster: &Cluster| cluster.agreed.stored.lock().clone();
    let (in_one, in_two) = (stored_in(&one), stored_in(&two));
    assert!(in_one.len() > 1 && in_two.len() > 1, "{in_one:?} {in_two:?}");

    one.node(1).member.stopped.store(true, Ordering::SeqCst);
    let retries: Vec<_> = ids.iter().map(|id| (id, connection.send(PATIENT, message(id)))).collect();
    let (of_two, _held): (Vec<_>, Vec<_>) = retries.into_iter().partition(|(id, _)| in_two.contains_key(*id));
    for (code, id, offset) in results(of_two.into_iter().map(|(_, response)| response)).await {
        assert_eq!((code, offset as u64), (Code::Ok, in_two[&id]));
    }
    assert_eq!(sent_to(two.node(2)).last().map(Vec::len), Some(in_two.len()));
    assert_eq!(stored_in(&two), in_two);
}

#[tokio::test]
async fn joined_acknowledgements_are_answered_one_by_one() {
    let cluster = Cluster::start(1).await;
    cluster.elect(Some(1));
    let mut connection = Connection::to(cluster.node(1)).await;
    let handle = |group, offset| {
        let (group, queue, offset) = (GroupId(group), QueueId(0), QueueOffset(offset));
        let handle = ReceiptHandle {
            group,
            topic_id: 1,
            queue,
            offset,
            consumer_group_id: 1,
            delivery_epoch: 1,
            renewal: 0,
        };
        handle.encode()
    };
    let acks = [
        ("readers", handle(1, 0), Code::Ok),
        ("readers", "garbage".to_owned(), Code::InvalidReceiptHandle),
        ("others", handle(1, 1), Code::Ok),
        ("readers", handle(9, 2), Code::InvalidReceiptHandle),
        ("readers", handle(1, 3), Code::Ok),
    ];
    let responses = acks.each_ref().map(|(group, handle, _)| {
        let entries = vec![AckMessageEntry { receipt_handle: handle.clone(), ..Default::default() }];
        let request = AckMessageRequest { group: resource(group), topic: resource(TOPIC), entries };
        connection.call("AckMessage", PATIENT, &request)
    });
    for (response, (_, handle, code)) in responses.into_iter().zip(acks) {
        let response: AckMessageResponse = read(response).await;
        let handles: Vec<_> = response.entries.iter().map(|entry| entry.receipt_handle.clone()).collect();
        assert_eq!((code_of(&response.status), handles), (code, vec![handle]));
    }
    let requests = cluster.node(1).member.requests.lock();
    let acked = requests.iter().filter_map(|request| match request {
        GroupRequest::Ack(ack) => Some((ack.consumer_group.as_str(), ack.entries.len())),
        _ => None,
    });
    assert_eq!(acked.collect::<Vec<_>>(), [("readers", 2), ("others", 1)]);
}
