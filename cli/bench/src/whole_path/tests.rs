//! The driver against a broker in memory, on a paused clock.

use bytes::Bytes;
use tokio::sync::{Mutex, mpsc};
use tokio::time::sleep;

use super::*;

/// What the broker delivers for a body.
type Fault = fn(Bytes) -> Vec<Bytes>;

#[derive(Clone)]
struct Sender(mpsc::UnboundedSender<Bytes>, Fault);

impl Slot for Sender {
    async fn send(&mut self, body: Bytes) -> anyhow::Result<()> {
        sleep(Duration::from_millis(1)).await;
        Ok((self.1)(body).into_iter().try_for_each(|body| self.0.send(body))?)
    }
}

struct Receiver {
    queue: Mutex<mpsc::UnboundedReceiver<Bytes>>,
    confirms_after: Duration,
}

impl Subscriber for Receiver {
    type Receipt = ();
    const UNCONFIRMED_MAX: usize = 100;

    async fn receive(&self, room: usize, mut deliver: impl FnMut(&[u8], ())) -> anyhow::Result<()> {
        let mut bodies = Vec::new();
        self.queue.lock().await.recv_many(&mut bodies, room).await;
        bodies.iter().for_each(|body| deliver(body, ()));
        Ok(())
    }

    async fn acknowledge(&self, _: Vec<()>) -> anyhow::Result<()> {
        sleep(self.confirms_after).await;
        Ok(())
    }
}

async fn pass(load: PathLoad, fault: Fault, confirms_after: Duration) -> anyhow::Result<PathReport> {
    let (sender, queue) = mpsc::unbounded_channel();
    let (warm_up, duration) = (Duration::from_millis(150), Duration::from_secs(1));
    let spec = PathSpec {
        load,
        protocol: Protocol::Nats,
        endpoint: "",
        topic: "",
        has_cumulative_acks: false,
        pids: &[],
        warm_up,
        duration,
    };
    let receiver = Receiver { queue: Mutex::new(queue), confirms_after };
    measure(&spec, vec![Sender(sender, fault); 100], async { Ok(receiver) }).await
}

const BACKLOG: PathLoad = PathLoad::Backlog { messages: 200 };
const SLOWLY: Duration = Duration::from_millis(100);

#[tokio::test(start_paused = true)]
async fn a_backlog_is_drained_when_the_last_acknowledgement_is_confirmed() {
    let report = pass(BACKLOG, |body| vec![body], SLOWLY).await.unwrap();
    assert_eq!((report.messages, report.messages_per_second, report.latency), (200, 1000.0, None));
}

#[tokio::test(start_paused = true)]
async fn the_rate_beside_faster_producers_is_that_of_the_confirmations() {
    let report = pass(PathLoad::KeepUp, |body| vec![body], SLOWLY).await.unwrap();
    // The producers could send 100,000. Each acknowledgement covers from half to all of the subscriber's room.
    assert!((500.0..=1000.0).contains(&report.messages_per_second), "{report:?}");
}

#[tokio::test(start_paused = true)]
async fn duplicates_are_no_part_of_the_rate() {
    let report = pass(BACKLOG, |body| vec![body; 2], SLOWLY).await.unwrap();
    assert_eq!((report.messages, report.duplicates), (200, 200));
}

#[tokio::test(start_paused = true)]
async fn a_lost_or_unknown_message_or_a_missing_confirmation_fails_the_load() {
    let cases: [(Fault, Duration, &str); 4] = [
        // The numbers are consecutive, so this doubles one half and loses the other.
        (|body| vec![body.clone(); usize::from(body[7] % 2) * 2], SLOWLY, "100 did not arrive"),
        (|body| vec![body.slice(..100)], SLOWLY, "did not send"),
        (|_| vec![Tally::new().unwrap().issue(Instant::now())], SLOWLY, "did not send"),
        (|body| vec![body], 2 * SILENCE_MAX, "100 others are not confirmed"),
    ];
    for (fault, confirms_after, expected) in cases {
        let error = pass(BACKLOG, fault, confirms_after).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_latency_of_a_message_includes_its_wait_for_a_slot() {
    let (tally, due) = (Tally::new().unwrap(), Instant::now());
    tally.timed_from.set(Some(due));
    let (sender, mut queue) = mpsc::unbounded_channel();
    let mut sends =
        Sends { idle: vec![Sender(sender, |body| vec![body])], busy: JoinSet::new(), tally: &tally };
    for _ in 0..10 {
        sends.send(Some(due)).await.unwrap();
        tally.arrive(&queue.recv().await.unwrap()).unwrap();
    }
    assert_eq!((tally.latency().unwrap().max_us / 1e3).round(), 10.0);
}

#[tokio::test]
async fn the_due_times_of_a_fixed_rate_do_not_depend_on_when_they_are_asked_for() {
    let mut ticks = Ticks::start().unwrap();
    let first = ticks.due(0, 2000).await.unwrap();
    for (index, ms) in [(9, 4), (1, 0), (2, 1)] {
        assert_eq!(ticks.due(index, 2000).await.unwrap() - first, Duration::from_millis(ms));
    }
}
