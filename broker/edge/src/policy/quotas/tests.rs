//! The limiter in virtual time.

use std::cell::{Cell, RefCell};
use std::future::pending;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use ledgermq_common::NodeId;
use ledgermq_common::quota::Throttled;
use ledgermq_proto::admin::Quota;
use tokio::time::{advance, sleep, timeout};

use super::rule::BUCKETS_MAX;
use super::sends::WAITING_PER_BUCKET_MAX;
use super::*;
use crate::request::CallContext;

const RUN: Duration = Duration::from_secs(60);
const COMMIT: Duration = Duration::from_millis(2);
const ONE: Amount = Amount { messages: 1, bytes: 1_000 };

fn pace(messages_per_second: u64) -> Quota {
    Quota { messages_per_second, ..Quota::default() }
}

fn reject(messages_per_second: u64) -> Quota {
    Quota { mode: "reject".to_owned(), ..pace(messages_per_second) }
}

fn key(text: &str) -> QuotaKey {
    QuotaKey::parse(text).expect("a rule")
}

fn set(quotas: &Quotas, rules: &[(&str, Quota)]) {
    let rule =
        |(text, quota): &(&str, Quota)| (key(text), wire::read_limits(&key(text), quota).expect("legal"));
    quotas.learn(quotas.version() + 1, &rules.iter().map(rule).collect());
}

fn broker(rules: &[(&str, Quota)]) -> Arc<Quotas> {
    let quotas = Arc::new(Quotas::default());
    set(&quotas, rules);
    quotas
}

/// A new send with a deadline of three seconds.
fn sending<'a>(user: &'a str, topics: &'a [(&'a str, Amount)]) -> Sending<'a> {
    static NEXT_IDENTITY: AtomicU64 = AtomicU64::new(0);
    let mut size = Amount::default();
    topics.iter().for_each(|(_, amount)| size += *amount);
    let identity = NEXT_IDENTITY.fetch_add(1, Ordering::Relaxed);
    let latest = Instant::now() + Duration::from_millis(2_500);
    Sending { user: Some(user), topics, size, identity, is_joined: false, latest }
}

/// Does what the executor and its caller do. Returns how long the send waited.
async fn run(quotas: &Arc<Quotas>, send: Sending<'_>) -> Result<Duration, Throttled> {
    let began = Instant::now();
    match quotas.admit(&send) {
        Admission::Now(_) => {}
        Admission::Rejected(throttled) => return Err(throttled),
        Admission::Later(turn) => {
            turn.0.comes(Box::pin(pending())).await;
            assert!(matches!(quotas.admit(&send), Admission::Now(_)), "a send runs in its turn");
            turn.0.started();
        }
    }
    Ok(began.elapsed())
}

async fn send(quotas: &Arc<Quotas>, user: &str, topic: &str) -> Result<Duration, Throttled> {
    run(quotas, sending(user, &[(topic, ONE)])).await
}

/// Runs `clients` for [`RUN`], while the brokers report to the first one.
async fn with_reports(brokers: &[Arc<Quotas>], clients: impl Future) {
    let reports = async {
        loop {
            sleep(REPORT_INTERVAL).await;
            brokers[0].report(NodeId(0), false);
            for (broker, node) in brokers.iter().zip(0..).skip(1) {
                if let Some(report) = broker.report(NodeId(node), true) {
                    broker.adopt(&report, &brokers[0].merge(&report));
                }
            }
        }
    };
    tokio::select! {
        biased;
        () = sleep(RUN) => {}
        _ = futures_util::future::join(clients, reports) => {}
    }
}

/// Threads that send without a pause, each to its leaders in turn. Returns the rate, and the rejections.
async fn produce(rule: &Quota, threads: usize, leaders: &[usize]) -> (f64, u64) {
    let brokers = [(); 3].map(|()| broker(&[("produce:user:alice", rule.clone())]));
    let (stored, rejected) = (Cell::new(0), Cell::new(0));
    let thread = async |first: usize| {
        for leader in leaders.iter().cycle().skip(first) {
            let count = if send(&brokers[*leader], "alice", "t").await.is_ok() { &stored } else { &rejected };
            count.set(count.get() + 1);
            sleep(COMMIT).await;
        }
    };
    with_reports(&brokers, join_all((0..threads).map(&thread))).await;
    assert!(
        brokers.iter().all(|broker| broker.state.lock().sends.is_empty()),
        "a cancelled send leaves nothing"
    );
    (stored.get() as f64 / RUN.as_secs_f64(), rejected.get())
}

#[track_caller]
fn assert_near(found: f64, expected: f64, percent: f64) {
    assert!(
        (found / expected - 1.0).abs() <= percent / 100.0,
        "{found} is not within {percent} % of {expected}"
    );
}

#[tokio::test(start_paused = true)]
async fn a_paced_producer_gets_its_quota_from_one_broker_group_and_no_more_from_three() {
    for leaders in [&[0][..], &[2], &[0, 1, 2], &[1, 1, 1, 1, 1, 1, 1, 1, 1, 2]] {
        for threads in [1, 32] {
            let (rate, rejected) = produce(&pace(100), threads, leaders).await;
            assert_near(rate, 100.0, 1.5);
            assert_eq!(rejected, 0, "{threads} threads, leaders {leaders:?}");
        }
    }
    let (rate, _) = produce(&Quota { bytes_per_second: 50_000, ..pace(100) }, 8, &[0, 1, 2]).await;
    assert_near(rate, 50.0, 1.5);
}

#[tokio::test(start_paused = true)]
async fn a_rejected_producer_gets_its_quota_and_one_burst() {
    for leaders in [&[2][..], &[0, 1, 2]] {
        let (rate, rejected) = produce(&reject(100), 1, leaders).await;
        assert_near(rate, 101.7, 1.0);
        assert!(rejected > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_producer_just_below_its_quota_is_never_throttled() {
    let brokers = [(); 3].map(|()| broker(&[("produce:topic:*", pace(100))]));
    let producer = async {
        for leader in brokers.iter().cycle() {
            assert_eq!(send(leader, "alice", "t").await, Ok(Duration::ZERO));
            sleep(Duration::from_millis(11)).await;
        }
    };
    with_reports(&brokers, producer).await;
    let usage = brokers[0].usage(&key("produce:topic:*"));
    assert_near(usage.messages_per_second, 1_000.0 / 11.0, 2.0);
    assert_near(usage.bytes_per_second, 1_000_000.0 / 11.0, 2.0);
    assert_eq!((usage.paced_requests, usage.last_throttled_ago_ms), (0, None));
}

#[tokio::test(start_paused = true)]
async fn a_rejection_says_when_to_retry_and_charges_no_rule() {
    let quotas = broker(&[
        ("produce:user:*", reject(2)),
        ("produce:user:bob", reject(9)),
        ("produce:topic:t", reject(4)),
    ]);
    for _ in 0..2 {
        send(&quotas, "alice", "t").await.expect("within the burst");
    }
    for _ in 0..10 {
        let throttled = send(&quotas, "alice", "t").await.expect_err("over the default").to_string();
        assert_eq!(throttled, "quota produce:user:* exceeded (2 messages/s for alice); retry after 500 ms");
    }
    for _ in 0..2 {
        send(&quotas, "carol", "t").await.expect("her own bucket, and the topic has quota left");
    }
    assert_eq!(send(&quotas, "bob", "t").await.expect_err("the topic").rule, "produce:topic:t");
    for _ in 0..9 {
        send(&quotas, "bob", "other").await.expect("his rule replaces the default");
    }
    advance(Duration::from_millis(500)).await;
    send(&quotas, "alice", "t").await.expect("after the wait");
    let usage = quotas.usage(&key("produce:user:*"));
    assert_eq!((usage.rejected_requests, usage.last_throttled.as_str()), (10, "alice"));
}

#[tokio::test(start_paused = true)]
async fn paced_sends_run_in_order_and_do_not_delay_other_users_of_the_topic() {
    let quotas = broker(&[("produce:user:alice", pace(5_000)), ("produce:topic:t", pace(100_000))]);
    let order = RefCell::new(Vec::new());
    let alice = async |number: usize| {
        let amount = Amount { messages: 1 + number as u64 % 7, bytes: 1 };
        run(&quotas, sending("alice", &[("t", amount)])).await.expect("paced");
        order.borrow_mut().push(number);
    };
    // Several sends are due in the same millisecond, and their timers fire in any order.
    let sends = tokio::task::unconstrained(join_all((0..1_000).map(&alice)));
    let (_, bob) = tokio::join!(biased; sends, send(&quotas, "bob", "t"));
    assert!(order.borrow().is_sorted());
    assert_eq!(bob, Ok(Duration::ZERO));
}

#[tokio::test(start_paused = true)]
async fn a_send_waits_neither_beyond_its_deadline_nor_beyond_the_rule() {
    let quotas = broker(&[("produce:user:alice", Quota { max_wait_ms: 1_500, ..pace(1) })]);
    send(&quotas, "alice", "t").await.expect("a full bucket");
    let topics = [("t", ONE)];
    let hurried =
        Sending { latest: Instant::now() + Duration::from_millis(900), ..sending("alice", &topics) };
    assert!(run(&quotas, hurried).await.expect_err("its deadline is too near").is_paced);
    let (second, third) = tokio::join!(biased; send(&quotas, "alice", "t"), send(&quotas, "alice", "t"));
    assert_eq!(second, Ok(Duration::from_secs(1)));
    assert_eq!(third.expect_err("beyond max_wait_ms").retry_after, Duration::from_secs(2));
}

#[tokio::test(start_paused = true)]
async fn waiting_sends_are_bounded_for_each_subject() {
    let quotas = broker(&[("produce:user:*", Quota { burst_ms: 1, ..pace(2_000) })]);
    let waiting = |user, bytes, copies: bool| {
        let topics = [("t", Amount { messages: 1, bytes })];
        let first = sending(user, &topics);
        let _burst = [(); 2].map(|()| quotas.admit(&sending(user, &topics)));
        let next = || match quotas.admit(&if copies { first } else { sending(user, &topics) }) {
            Admission::Later(turn) => Some(turn),
            _ => None,
        };
        std::iter::from_fn(next).collect::<Vec<_>>()
    };
    let (small, large, copies) =
        (waiting("a", 1, false), waiting("b", 1 << 20, false), waiting("c", 1 << 20, true));
    assert_eq!(small.len() as u64, WAITING_PER_BUCKET_MAX.messages);
    assert_eq!([large.len() as u64, copies.len() as u64], [WAITING_PER_BUCKET_MAX.bytes >> 20; 2]);
    drop((small, large, copies));
    assert!(quotas.state.lock().sends.is_empty());
}

#[tokio::test(start_paused = true)]
async fn copies_of_a_stored_waiting_or_running_send_cost_nothing() {
    let quotas = broker(&[("produce:user:alice", pace(1)), ("produce:user:bob", reject(1))]);
    let topics = [("t", ONE)];
    let first = sending("bob", &topics);
    let _in_flight = quotas.admit(&first);
    assert_eq!(run(&quotas, first).await, Ok(Duration::ZERO));
    assert_eq!(run(&quotas, sending("bob", &[("t", Amount::default())])).await, Ok(Duration::ZERO));
    send(&quotas, "bob", "t").await.expect_err("a new message");

    send(&quotas, "alice", "t").await.expect("a full bucket");
    let hedged = sending("alice", &topics);
    let waited =
        join_all([hedged, hedged, hedged, sending("alice", &topics)].map(|send| run(&quotas, send))).await;
    assert_eq!(waited, [1, 1, 1, 2].map(|seconds| Ok(Duration::from_secs(seconds))));
}

#[tokio::test(start_paused = true)]
async fn a_batch_above_the_burst_leaves_a_debt_and_joined_sends_get_no_credit() {
    let quotas = broker(&[("produce:user:alice", reject(10))]);
    let half = Amount { messages: 15, bytes: 1 };
    let topics = [("t", half), ("u", half)];
    run(&quotas, Sending { is_joined: true, ..sending("alice", &topics) })
        .await
        .expect_err("retried one by one");
    assert_eq!(quotas.usage(&key("produce:user:alice")).rejected_requests, 0);
    run(&quotas, sending("alice", &topics)).await.expect("a full bucket");
    assert_eq!(send(&quotas, "alice", "t").await.expect_err("in debt").retry_after.as_millis(), 2_100);
}

#[tokio::test(start_paused = true)]
async fn changing_a_rule_releases_its_waiters_and_leaves_other_rules_alone() {
    let quotas = broker(&[("produce:user:alice", pace(1)), ("produce:user:bob", reject(1))]);
    for user in ["alice", "bob"] {
        send(&quotas, user, "t").await.expect("a full bucket");
    }
    let change = async {
        sleep(COMMIT).await;
        set(&quotas, &[("produce:user:alice", pace(1_000)), ("produce:user:bob", reject(1))]);
        send(&quotas, "alice", "t").await
    };
    assert_eq!(tokio::join!(send(&quotas, "alice", "t"), change), (Ok(COMMIT), Ok(Duration::ZERO)));
    send(&quotas, "bob", "t").await.expect_err("his bucket is still empty");
    assert_eq!(quotas.usage(&key("produce:user:alice")).messages_per_second, 3.0, "counters continue");
    set(&quotas, &[]);
    assert!(!quotas.limits_send(Some("bob"), ["t"].into_iter()));
}

#[tokio::test(start_paused = true)]
async fn a_default_rule_has_a_bounded_number_of_buckets_and_drops_idle_ones() {
    let quotas = broker(&[("produce:topic:*", reject(1))]);
    let buckets = || quotas.state.lock().rules.values().map(|rule| rule.buckets.len()).sum::<usize>();
    let mut stored = 0;
    for topic in 0..BUCKETS_MAX + 100 {
        stored += usize::from(send(&quotas, "alice", &topic.to_string()).await.is_ok());
    }
    assert_eq!((stored, buckets()), (BUCKETS_MAX + 1, BUCKETS_MAX + 1), "further names share one bucket");
    advance(Duration::from_secs(11)).await;
    quotas.report(NodeId(1), true);
    assert_eq!(buckets(), 0);
}

fn client() -> CallContext {
    CallContext { internal: false, ..CallContext::internal(RUN) }
}

fn consumer(context: &CallContext) -> Consumer<'_> {
    Consumer { context, topic: "t", consumer_group: "billing", wanted: 32 }
}

/// Polls that never run out of messages at these leaders, and 20 that find none. Returns the rate of each.
async fn consume(rule: Quota, leaders: &[usize]) -> Vec<f64> {
    let brokers = [(); 3].map(|()| broker(&[("consume:group:billing", rule.clone())]));
    let (context, received) = (client(), RefCell::new(vec![0.0; leaders.len()]));
    let busy = async |(poll, leader): (usize, &usize)| {
        loop {
            let grant = brokers[*leader].grant(&consumer(&context)).await;
            sleep(COMMIT).await;
            let messages = u64::from(grant.messages());
            grant.settle_amount(Amount { messages, bytes: messages * ONE.bytes });
            received.borrow_mut()[poll] += messages as f64 / RUN.as_secs_f64();
        }
    };
    let idle = async |_| {
        loop {
            drop(brokers[leaders[0]].grant(&consumer(&context)).await);
            sleep(Duration::from_millis(100)).await;
        }
    };
    let polls = futures_util::future::join(
        join_all(leaders.iter().enumerate().map(&busy)),
        join_all((0..20).map(&idle)),
    );
    with_reports(&brokers, polls).await;
    received.take()
}

#[tokio::test(start_paused = true)]
async fn consumers_share_their_quota_and_none_starves() {
    let by_bytes = Quota { bytes_per_second: 200_000, ..Quota::default() };
    for rule in [pace(200), by_bytes] {
        for leaders in [&[1][..], &[0; 8], &[0, 1, 2, 0, 1, 2]] {
            let rates = consume(rule.clone(), leaders).await;
            assert_near(rates.iter().sum(), 200.0, 2.0);
            assert!(rates.iter().all(|rate| *rate > 100.0 / leaders.len() as f64), "{rates:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_throttled_poll_ends_with_its_rule_and_brokers_are_not_throttled() {
    let quotas = broker(&[("consume:user:*", Quota { bytes_per_second: 1, ..Quota::default() })]);
    let (context, node) = (client(), CallContext::internal(RUN));
    let first = quotas.try_grant(&consumer(&context)).expect("a full bucket");
    assert_eq!(first.messages(), 1, "the size of the messages is not known yet");
    first.settle_amount(ONE);
    assert_eq!(quotas.try_grant(&consumer(&node)).map(|grant| grant.messages()), Some(32));
    let poll = consumer(&context);
    let mut waiting = Box::pin(quotas.grant(&poll));
    assert!(timeout(RUN, &mut waiting).await.is_err());
    set(&quotas, &[]);
    assert_eq!(waiting.now_or_never().map(|grant| grant.messages()), Some(32));
}
