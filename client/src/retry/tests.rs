//! Hedging in virtual time, so that the results do not depend on the load of the machine.

use futures_util::future::join_all;
use tokio::net::TcpListener;
use tokio::time::sleep;

use super::*;
use crate::ClientOptions;

const FAST: Duration = Duration::from_millis(1);
const NEVER: Duration = Duration::from_secs(3_600);

struct TwoNodes {
    connections: Connections,
    listeners: [TcpListener; 2],
}

impl TwoNodes {
    /// Connects to both nodes, then pauses the clock.
    async fn connect() -> Self {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listeners = [bind().await, bind().await];
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap().to_string());
        let points = addresses.join(";").parse().unwrap();
        let connections =
            Connections::new(&points, &ClientOptions::default(), None, std::sync::Arc::default()).unwrap();
        for point in 0..2 {
            connections.get(point).await.unwrap();
        }
        tokio::time::pause();
        Self { connections, listeners }
    }

    async fn after_fast_responses() -> Self {
        let nodes = Self::connect().await;
        for _ in 0..100 {
            nodes.request([FAST, FAST]).await;
        }
        nodes
    }

    /// Returns the node that responded, given the latency of each.
    async fn request(&self, latencies: [Duration; 2]) -> usize {
        let attempt = Duration::from_secs(3);
        let deadline = Instant::now() + attempt;
        let budget = Budget { operation: "send", deadline, attempt, hedged: true, line: Line::Sends };
        let second_port = self.listeners[1].local_addr().unwrap().port();
        let respond = |connection: LiveConnection, _| async move {
            let node = usize::from(connection.origin().port_u16() == Some(second_port));
            sleep(latencies[node]).await;
            Ok(Verdict::Done(node))
        };
        call(&self.connections, budget, respond).await.unwrap().0
    }

    /// How long more requests than may be hedged at once take when the first node has stopped responding.
    async fn time_to_leave_a_silent_node(&self) -> Duration {
        let began = Instant::now();
        let responders = join_all((0..100).map(|_| self.request([NEVER, FAST]))).await;
        assert_eq!(responders, [1; 100]);
        began.elapsed()
    }
}

#[tokio::test]
async fn a_node_that_was_fast_is_left_within_tens_of_milliseconds_when_it_stops_responding() {
    let nodes = TwoNodes::after_fast_responses().await;
    let took = nodes.time_to_leave_a_silent_node().await;
    assert!(took < Duration::from_millis(60), "{took:?}");
    assert_eq!(nodes.request([FAST, FAST]).await, 1);
}

#[tokio::test]
async fn a_node_of_unknown_latency_gets_half_a_second() {
    let took = TwoNodes::connect().await.time_to_leave_a_silent_node().await;
    assert!(took >= Duration::from_millis(500), "{took:?}");
}

/// If one late response moved all requests to the next node, a slow cluster would get each of them twice.
#[tokio::test]
async fn a_node_that_responds_to_others_is_not_left_because_one_request_is_late() {
    let nodes = TwoNodes::after_fast_responses().await;
    let (late, other) = tokio::join!(nodes.request([NEVER, FAST]), nodes.request([FAST, FAST]));
    assert_eq!((late, other), (1, 0));
    assert_eq!(nodes.request([FAST, FAST]).await, 0);
}

#[tokio::test]
async fn a_request_over_its_quota_waits_as_long_as_the_broker_says_and_fails_if_that_is_too_long() {
    let nodes = TwoNodes::connect().await;
    let started = Instant::now();
    let attempt = Duration::from_secs(3);
    let deadline = started + Duration::from_secs(3);
    let budget = Budget { operation: "send", deadline, attempt, hedged: true, line: Line::Sends };
    let mut attempts_at = Vec::new();
    let reject = |_, _| {
        attempts_at.push(started.elapsed().as_millis() / 100);
        let message = "quota produce:topic:t exceeded (1 messages/s); retry after 1100 ms".to_owned();
        async { Ok(Verdict::<()>::TryAgain { code: Code::TooManyRequests as i32, message }) }
    };
    let error = Error::from(call(&nodes.connections, budget, reject).await.unwrap_err());
    assert_eq!(attempts_at, [0, 11, 22]);
    assert!(Instant::now() < deadline);
    assert_eq!(error.kind(), ErrorKind::Throttled);
    assert!(error.to_string().contains("quota produce:topic:t"), "{error}");
    assert_eq!(nodes.connections.counters().read().switches, 0);
}

#[tokio::test(start_paused = true)]
async fn calls_that_wait_for_a_dial_end_at_their_deadline() {
    // It never completes a TLS handshake.
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let points = silent.local_addr().unwrap().to_string().parse().unwrap();
    let options = ClientOptions { tls: crate::TlsMode::Unverified, ..ClientOptions::default() };
    let connections = Connections::new(&points, &options, None, std::sync::Arc::default()).unwrap();
    let attempt = Duration::from_secs(3);
    let deadline = Instant::now() + attempt;
    let calls = (0..20).map(|_| {
        let budget = Budget { operation: "send", deadline, attempt, hedged: true, line: Line::Sends };
        call(&connections, budget, |_, _| async { Ok(Verdict::Done(())) })
    });
    assert!(join_all(calls).await.iter().all(Result::is_err));
    assert!(deadline.elapsed() <= FAST, "{:?} late", deadline.elapsed());
}
