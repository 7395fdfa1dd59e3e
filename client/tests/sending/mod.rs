//! Batching, error kinds and events, against servers that fail or throttle on demand.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use ledgermq_client::{BatchingProducerBuilder, Client, ConnectionEvent, ErrorKind, Message};
use ledgermq_proto::rocketmq::Code;

use crate::common::{Mood, Server};
use crate::{PATIENCE, dead_address, options, until};

const FOREVER: Duration = Duration::from_secs(3_600);

async fn connect(server: &Server, total_deadline: Duration) -> Client {
    let builder = Client::builder(server.address.to_string()).options(options());
    builder.total_deadline(total_deadline).connect().await.unwrap()
}

/// Its batches are sent only when they are full or flushed.
async fn lingering(server: &Server) -> BatchingProducerBuilder {
    connect(server, PATIENCE).await.batching_producer().linger(FOREVER)
}

#[tokio::test]
async fn a_batch_is_sent_when_it_is_full_or_flushed_or_has_lingered() {
    let server = Server::start(&[]).await;
    let producer = lingering(&server).await.batch_messages(10).build().unwrap();
    let mut pending = Vec::new();
    for number in 0..25 {
        pending.push(producer.enqueue(Message::new("t", number.to_string())).await.unwrap());
    }
    let mut receipts = join_all(pending.drain(..20)).await;
    assert_eq!(server.arrivals(), 2);
    producer.flush().await.unwrap();
    assert_eq!((server.arrivals(), producer.buffered_bytes()), (3, 0));
    receipts.extend(pending.into_iter().map(|pending| pending.now_or_never().expect("it was flushed")));
    for receipt in receipts {
        let receipt = receipt.unwrap();
        assert_eq!(server.seen.lock().stored[&receipt.message_id], receipt.queue_offset);
    }

    let by_size = lingering(&server).await.batch_bytes(2_500).build().unwrap();
    for _ in 0..6 {
        by_size.enqueue(Message::new("t", vec![0; 1_000])).await.unwrap();
    }
    by_size.flush().await.unwrap();
    assert_eq!(server.arrivals(), 6);

    let by_time = lingering(&server).await.linger(Duration::from_millis(1)).build().unwrap();
    by_time.send(Message::new("t", "alone")).await.unwrap();
}

#[tokio::test]
async fn a_full_buffer_blocks_new_messages_until_the_cluster_recovers() {
    let server = Server::start(&[Mood::Answer(Code::HaNotAvailable)]).await;
    let producer = lingering(&server).await.buffer_bytes(100_000).build().unwrap();
    let message = || Message::new("t", vec![0; 10_000]);
    let mut admitted = 0;
    while let Some(pending) = producer.enqueue(message()).now_or_never() {
        pending.unwrap();
        admitted += 1;
        assert!(admitted <= 10, "the buffer is unbounded");
    }
    assert!(admitted >= 8, "{admitted}");
    until("a full buffer ends the lingering", || server.arrivals() > 0).await;
    assert!(producer.enqueue(message()).now_or_never().is_none());

    server.set_moods(&[Mood::Store]);
    producer.enqueue(Message::new("t", vec![0; 200_000])).await.unwrap();
    let clone = producer.clone();
    producer.close().await.unwrap();
    assert_eq!(server.seen.lock().stored.len(), admitted + 1, "cancelled calls send nothing");
    assert_eq!(clone.enqueue(message()).await.unwrap_err().kind(), ErrorKind::Closed);
}

/// The first id of a request selects the broker group, so a retry behind another message could be stored twice.
#[tokio::test]
async fn a_message_with_its_own_id_is_sent_alone() {
    let server = Server::start(&[]).await;
    let producer = lingering(&server).await.build().unwrap();
    for message in [Message::new("t", "1"), Message::new("t", "2").id("own"), Message::new("t", "3")] {
        producer.enqueue(message).await.unwrap();
    }
    until("the message with its own id is stored", || !server.seen.lock().arrivals.is_empty()).await;
    assert_eq!(server.seen.lock().arrivals, ["own"]);
    producer.flush().await.unwrap();
    assert_eq!(server.arrivals(), 2);
}

#[tokio::test]
async fn a_batch_whose_response_is_lost_is_retried_with_the_same_ids() {
    let seen = Arc::default();
    let silent = Server::start_with(Arc::clone(&seen), &[Mood::StoreInSilence]).await;
    let alive = Server::start_with(Arc::clone(&seen), &[]).await;
    let builder = Client::builder(format!("{};{}", silent.address, alive.address)).options(options());
    let client = builder.connect().await.unwrap();
    let producer = client.batching_producer().linger(FOREVER).build().unwrap();
    for _ in 0..5 {
        producer.enqueue(Message::new("t", "abc")).await.unwrap();
    }
    producer.flush().await.unwrap();
    until("both nodes have the batch", || seen.lock().arrivals.len() == 10).await;
    assert_eq!(seen.lock().stored.len(), 5);
    let statistics = client.statistics();
    assert_eq!((statistics.messages_sent, statistics.bytes_sent, statistics.messages_failed), (5, 15, 0));
    assert!(statistics.retries >= 1, "{statistics:?}");
}

#[tokio::test]
async fn fifo_messages_behind_a_failed_batch_are_not_sent_and_flush_reports_them() {
    let server = Server::start(&[Mood::StoreInSilence]).await;
    let client = connect(&server, Duration::from_secs(1)).await;
    let producer = client.batching_producer().batch_messages(1).build().unwrap();
    let mut pending = Vec::new();
    for id in ["first", "second", "third"] {
        pending.push(producer.enqueue(Message::new("t", "x").message_group("g").id(id)).await.unwrap());
    }
    let flushed = producer.flush().await.unwrap_err();
    assert!(flushed.to_string().starts_with("3 of the enqueued messages failed"), "{flushed}");
    assert!(flushed.is_retryable() && flushed.is_outcome_unknown(), "{flushed:?}");
    let errors = join_all(pending).await.into_iter().map(Result::unwrap_err);
    assert_eq!(errors.map(|error| error.is_outcome_unknown()).collect::<Vec<_>>(), [true, false, false]);
    assert!(server.seen.lock().arrivals.iter().all(|id| id == "first"));
    assert_eq!(client.statistics().messages_failed, 3);
    producer.flush().await.expect("a failure is reported once");
}

#[tokio::test]
async fn a_throttled_send_is_retried_and_finally_reported_as_throttled() {
    let throttle = Mood::Answer(Code::TooManyRequests);
    let server = Server::start(&[throttle, throttle, Mood::Store]).await;
    let client = connect(&server, PATIENCE).await;
    assert_eq!(client.producer().send(Message::new("t", "x")).await.unwrap().attempts, 3);
    assert_eq!(client.statistics().throttled, 2);

    server.set_moods(&[throttle]);
    let client = connect(&server, Duration::from_secs(2)).await;
    let error = client.producer().send(Message::new("t", "x")).await.unwrap_err();
    assert_eq!((error.kind(), error.is_retryable()), (ErrorKind::Throttled, true), "{error}");
}

#[tokio::test]
async fn events_and_statistics_report_a_failover_and_the_end_of_a_connection() {
    let (dead, server) = (dead_address().await, Server::start(&[]).await);
    let builder = Client::builder(format!("{dead};{}", server.address)).options(options());
    let mut events = builder.events();
    let client = builder.connect().await.unwrap();
    let statistics = client.statistics();
    assert_eq!((statistics.connect_failures, statistics.switches, statistics.connects), (1, 1, 1));
    drop(client);

    let mut seen = Vec::new();
    while let Some(event) = tokio::time::timeout(PATIENCE, events.recv()).await.unwrap() {
        seen.push(match event {
            ConnectionEvent::ConnectFailed { access_point, .. } => ("failed", access_point.to_string()),
            ConnectionEvent::Switched { to, .. } => ("switched", to.to_string()),
            ConnectionEvent::Connected { access_point, .. } => ("connected", access_point.to_string()),
            ConnectionEvent::Disconnected { access_point, .. } => ("ended", access_point.to_string()),
            other => panic!("{other}"),
        });
    }
    let alive = || server.address.to_string();
    assert_eq!(seen, [("failed", dead), ("switched", alive()), ("connected", alive()), ("ended", alive())]);
}

#[tokio::test]
async fn the_sessions_of_a_client_with_an_id_have_different_ids() {
    let server = Server::start(&[]).await;
    let client = Client::builder(server.address.to_string()).client_id("billing").connect().await.unwrap();
    let consumers =
        [(); 2].map(|()| client.simple_consumer(ledgermq_client::ConsumerOptions::new("workers")));
    assert_eq!(consumers.each_ref().map(|consumer| consumer.client_id()), ["billing", "billing@2"]);
}

#[tokio::test]
async fn the_messages_of_a_key_do_not_overtake_a_batch_that_is_retried() {
    let server = Server::start(&[Mood::Answer(Code::TooManyRequests), Mood::Store]).await;
    let producer = lingering(&server).await.batch_messages(4).build().unwrap();
    let mut pending = Vec::new();
    for number in 0..20 {
        let mut message = Message::new("prices", "value").key("item");
        message.id = (number == 9).then(|| "sent alone".to_owned());
        pending.push(producer.enqueue(message).await.unwrap());
    }
    producer.flush().await.unwrap();
    let offsets = join_all(pending).await.into_iter().map(|receipt| receipt.unwrap().queue_offset);
    assert_eq!(Vec::from_iter(offsets), Vec::from_iter(0..20), "the order of a key");
}
