//! Consumers that go, with a word and without one: what they hold is soon with others, and who has only
//! changed its node keeps what it has.

mod leaders;

use std::time::Duration;

use ledgermq_proto::rocketmq::{Code, Message, ReceiveMessageRequest};

use crate::support::client::{Receive, duration, id, message, queue, resource, system};
use crate::support::{Client, Cluster, Node, PATIENCE, eventually, stop};
use crate::three_nodes::{blocking, start};

/// Far longer than a test waits: only a message that was given back comes again.
const LEASE: Duration = Duration::from_secs(600);

fn one() -> Receive {
    Receive { batch: 1, invisible: LEASE, poll: PATIENCE, ..Receive::default() }
}

async fn member(cluster: &Cluster, node: usize, name: &str) -> Client {
    Client::connect(&cluster.nodes[node].client_addr()).await.named(name)
}

async fn next(client: &Client) -> Message {
    let (code, mut messages) = client.receive("t", "c", one()).await;
    assert_eq!((code, messages.len()), (Code::Ok, 1));
    messages.remove(0)
}

async fn polls_wait(cluster: Cluster, count: usize) -> Cluster {
    blocking(cluster, move |cluster| {
        eventually("polls to wait", || {
            (cluster.nodes.iter().map(Node::long_polls).sum::<usize>() == count).then_some(())
        });
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_dead_client_holds_is_given_back_and_what_one_holds_that_moved_is_not() {
    let mut cluster = start().await;
    let (dies, moves) = (member(&cluster, 0, "dies").await, member(&cluster, 0, "moves").await);
    for id in ["1", "2"] {
        dies.send(message("t", id, id)).await;
    }
    let (of_dead, of_moved) = (next(&dies).await, next(&moves).await);
    // A push consumer always has a poll open; it falls with the connection.
    let polls =
        [dies, moves].map(|client| tokio::spawn(async move { client.receive("t", "c", one()).await }));
    cluster = polls_wait(cluster, 2).await;
    polls.iter().for_each(tokio::task::JoinHandle::abort);
    let moved = member(&cluster, 1, "moves").await;
    let polls_again = tokio::spawn(async move { moved.receive("quiet", "c", one()).await });
    let heir = member(&cluster, 2, "heir").await;
    let given_back = next(&heir).await;
    assert_eq!(id(&given_back), id(&of_dead), "by the end of its connection alone");
    assert_eq!(system(&given_back).delivery_attempt, Some(2));
    // Both connections ended at the same time; what was given back is visible a second later.
    let (code, more) = heir.receive("t", "c", Receive { poll: Duration::from_secs(2), ..one() }).await;
    assert_eq!((code, more.len()), (Code::MessageNotFound, 0), "the other client only changed its node");
    assert_eq!(heir.ack("t", "c", &of_moved).await, Code::Ok);
    polls_again.abort();
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_that_says_that_it_ends_gets_nothing_more_wherever_its_polls_wait() {
    let mut cluster = start().await;
    member(&cluster, 0, "producer").await.send(message("t", "1", "1")).await;
    let heir = member(&cluster, 0, "heir").await;
    assert_eq!(heir.ack("t", "c", &next(&heir).await).await, Code::Ok);
    let mut polls = Vec::new();
    for node in 0..3 {
        let ends = member(&cluster, node, "ends").await;
        polls.push(tokio::spawn(async move { ends.receive("t", "c", one()).await }));
    }
    cluster = polls_wait(cluster, 3).await;
    let ends = member(&cluster, 1, "ends").await;
    assert_eq!(ends.terminate("c").await, Code::Ok);
    // These are over at once, although they were to wait for as long as the next one.
    heir.send(message("t", "2", "2")).await;
    assert_eq!(id(&next(&heir).await), "2");
    for poll in polls {
        assert_eq!(poll.await.expect("a poll").0, Code::MessageNotFound);
    }
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_answer_that_its_client_did_not_take_is_delivered_to_another() {
    let cluster = start().await;
    for node in 0..3 {
        let client = member(&cluster, node, "impatient").await;
        // More than the window of a stream, so that the answer cannot be in the client's hands at once.
        client.send(message("t", &node.to_string(), &"x".repeat(3_000_000))).await;
        let request = ReceiveMessageRequest {
            group: Some(resource("c")),
            message_queue: Some(queue("t", -1)),
            batch_size: 1,
            invisible_duration: Some(duration(LEASE)),
            long_polling_timeout: Some(duration(PATIENCE)),
            ..ReceiveMessageRequest::default()
        };
        let request = client.request(request, PATIENCE);
        let mut items = client.stub().receive_message(request).await.expect("a stream").into_inner();
        items.message().await.expect("an item").expect("a status");
        drop(items);
        let other = member(&cluster, node, "other").await;
        let again = next(&other).await;
        assert_eq!(id(&again), node.to_string());
        assert_eq!(other.ack("t", "c", &again).await, Code::Ok);
    }
    stop(cluster).await;
}
