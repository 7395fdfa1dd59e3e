//! Nodes start with wrong clocks, which are later corrected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_admin::AdminService;
use ledgermq_broker::defects::{self, Defect};
use ledgermq_broker::execution::HostedGroup;
use ledgermq_broker::execution::agreement::{STEP_PATIENCE, Verdict};
use ledgermq_common::clock::{Clock as _, UnixMillis};
use ledgermq_common::message::{Message, MessageType};
use ledgermq_common::{ConsumerGroupName, FeatureLevel, TopicName};
use ledgermq_edge::request::{AckEntry, CallContext, ChangeInvisible};
use ledgermq_proto::admin::CreateTopicRequest;
use ledgermq_proto::rocketmq;
use tokio::time::sleep;

use super::load::{context, receive};
use super::operator::{eventually, raise_level};
use super::witness::TrueClock;
use super::{Cluster, Crash, NODES, Victim, group_name, simulate};

const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;
const POLL: Duration = Duration::from_secs(1);
/// Timers and leases from before the fault are due after its correction.
const DUE_AFTER_MS: u64 = 90_000;
/// Agreeing clocks, and the polls.
const LATE_MS_MAX: u64 = 6_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Wrong {
    Leader,
    /// No majority agrees.
    LeaderWithOneDead,
    Majority,
    All,
}

struct Observer<'a> {
    cluster: &'a Cluster,
    /// When each timer or lease is due, by the id of its message.
    awaited: BTreeMap<String, UnixMillis>,
    may_be_early: bool,
    sent: usize,
}

impl Observer<'_> {
    fn leader(&self) -> Result<(usize, Arc<HostedGroup>)> {
        let mut replicas =
            (0..NODES).filter_map(|index| Some((index, self.cluster.nodes[index].replica(1)?)));
        replicas.find(|(_, replica)| replica.leads()).context("no leader")
    }

    async fn create(&self, name: &'static str, kind: rocketmq::MessageType) -> Result<()> {
        let groups = vec![group_name(1).to_string()];
        let request = CreateTopicRequest { name: name.into(), queues: 1, message_type: kind.into(), groups };
        let created = self.cluster.nodes[3].call(|life| async move {
            let context = CallContext::internal(Duration::from_secs(10));
            Ok(AdminService::without_node(life.edge).create_topic(&context, request).await?)
        });
        created.await.map(drop)
    }

    async fn send(&self, topic: &str, id: &str, deliver_at: Option<UnixMillis>) -> Result<()> {
        let mut message = Message::new(TopicName::parse(topic)?, id.to_owned(), "body".into());
        if let Some(at) = deliver_at {
            (message.message_type, message.properties.deliver_at_ms) = (MessageType::Delay, Some(at.get()));
        }
        eventually(async || {
            let mut messages = Arc::new(vec![message.clone()]);
            let sent = self.cluster.nodes[3].call(|life| async move {
                let producer = life.edge.producer();
                Ok(producer.send(&context(), &producer.admit_send()?, &mut messages).await?)
            });
            sent.await.map(drop)
        })
        .await
    }

    /// Sets a timer and takes a lease.
    async fn arm(&mut self, name: &str, after_ms: u64) -> Result<()> {
        let (timer, lease) = (format!("{name} timer"), format!("{name} lease"));
        let due = TrueClock.now().saturating_add_ms(after_ms);
        self.send("timers", &timer, Some(due)).await?;
        self.send("leases", &lease, None).await?;
        let leased = self.cluster.nodes[3].call(|life| async move {
            let received = receive(life.edge.clone(), "leases", false).await?;
            let handle = received.first().and_then(|it| it.lease).context("no lease")?.handle;
            let (topic, consumer_group) = (TopicName::parse("leases")?, ConsumerGroupName::parse("leases")?);
            let invisible_ms = Some(after_ms);
            let change = ChangeInvisible {
                topic,
                consumer_group,
                handle,
                invisible_ms,
                suspend: false,
                lite_topic: None,
            };
            Ok(life.edge.consumer().change_invisible(&context(), change).await?)
        });
        leased.await?;
        self.awaited.extend([(timer, due), (lease, due)]);
        Ok(())
    }

    /// Returns the ids of what it has received and acknowledged.
    async fn consume(&self, topic: &'static str) -> Result<Vec<String>> {
        let consumed = self.cluster.nodes[3].call(|life| async move {
            let mut entries = Vec::new();
            for delivered in receive(life.edge.clone(), topic, false).await? {
                let handle = delivered.lease.context("no lease")?.handle;
                entries.push(AckEntry { handle, message_id: delivered.message.id, lite_topic: None });
            }
            let ids = entries.iter().map(|entry| entry.message_id.clone()).collect();
            let (name, group) = (TopicName::parse(topic)?, ConsumerGroupName::parse(topic)?);
            drop(life.edge.consumer().ack(&context(), &name, &group, entries).await);
            Ok(ids)
        });
        consumed.await
    }

    /// Sends a message that nobody consumes yet, and checks the timers and leases.
    async fn poll(&mut self) -> Result<()> {
        sleep(POLL).await;
        self.send("backlog", &self.sent.to_string(), None).await?;
        self.sent += 1;
        for topic in ["timers", "leases"] {
            for id in self.consume(topic).await.unwrap_or_default() {
                let due = self.awaited.remove(&id).with_context(|| format!("the {id} came again"))?;
                let early_ms = due.saturating_ms_since(TrueClock.now());
                ensure!(early_ms < 100 || self.may_be_early, "the {id} ended {early_ms} ms early");
            }
        }
        let is_late = |due: &UnixMillis| TrueClock.now().saturating_ms_since(*due) > LATE_MS_MAX;
        ensure!(!self.awaited.values().any(is_late), "still waiting for {:?}", self.awaited);
        Ok(())
    }

    fn log_time_error_ms(&self) -> Result<u64> {
        Ok(self.leader()?.1.state().now().get().abs_diff(TrueClock.now().get()))
    }
}

async fn exercise(cluster: &Cluster, wrong: Wrong, ahead_ms: i64) -> Result<()> {
    let mut observer = Observer { cluster, awaited: BTreeMap::new(), may_be_early: false, sent: 0 };
    raise_level(cluster, FeatureLevel::NEWEST).await?;
    use rocketmq::MessageType::{Delay, Normal};
    for (name, kind) in [("timers", Delay), ("leases", Normal), ("backlog", Normal)] {
        eventually(async || observer.create(name, kind).await).await?;
    }
    observer.arm("first", DUE_AFTER_MS).await?;
    observer.poll().await?;

    let leader = observer.leader()?.0;
    let (other, is_minority) = ((leader + 1) % 3, matches!(wrong, Wrong::Leader | Wrong::LeaderWithOneDead));
    let mut restarted = match wrong {
        Wrong::Leader | Wrong::LeaderWithOneDead => vec![leader],
        Wrong::Majority => vec![leader, other],
        Wrong::All => Vec::from_iter(0..NODES),
    };
    for index in &restarted {
        cluster.nodes[*index].clock.ahead_ms.store(ahead_ms, Ordering::Relaxed);
    }
    if wrong == Wrong::LeaderWithOneDead {
        cluster.nodes[other].is_off.store(true, Ordering::Relaxed);
        restarted.push(other);
    }
    cluster.witness.lock().victims = restarted;
    observer.may_be_early = !is_minority && ahead_ms > 0;
    let began = tokio::time::Instant::now();
    while began.elapsed() < STEP_PATIENCE + 10 * POLL {
        observer.poll().await?;
        if is_minority {
            ensure!(observer.log_time_error_ms()? < LATE_MS_MAX, "the log has the time of a minority");
        }
    }
    if wrong == Wrong::Leader {
        let verdict = cluster.nodes[leader].agreement().context("a node is down")?.standing().verdict;
        ensure!(verdict == Verdict::Outvoted && observer.leader()?.0 != leader, "{verdict:?}");
    }

    for node in &cluster.nodes {
        node.clock.ahead_ms.store(0, Ordering::Relaxed);
        node.is_off.store(false, Ordering::Relaxed);
    }
    let began = tokio::time::Instant::now();
    while !observer.awaited.is_empty() || began.elapsed() < STEP_PATIENCE + 5 * POLL {
        observer.poll().await?;
    }
    ensure!(observer.log_time_error_ms()? < LATE_MS_MAX, "the log time is still wrong");
    observer.may_be_early = false;
    observer.arm("second", 5_000).await?;
    while !observer.awaited.is_empty() {
        observer.poll().await?;
    }
    let mut backlog = Vec::new();
    for _ in 0..=observer.sent / 32 {
        backlog.extend(observer.consume("backlog").await?);
    }
    ensure!(backlog.len() == observer.sent, "{} of {} messages are left", backlog.len(), observer.sent);
    Ok(())
}

fn run(wrong: Wrong, errors_ms: &[i64]) -> Result<()> {
    for (seed, &ahead_ms) in (1..).zip(errors_ms) {
        let client = async move |cluster: &Cluster| exercise(cluster, wrong, ahead_ms).await;
        simulate(seed, Crash { after_step: usize::MAX, victim: Victim::All }, true, client)
            .with_context(|| format!("{wrong:?} {ahead_ms} ms ahead"))?;
    }
    Ok(())
}

#[test]
fn one_wrong_clock_changes_nothing() -> Result<()> {
    run(Wrong::Leader, &[8 * HOUR_MS, -3 * YEAR_MS])
}

#[test]
fn one_wrong_clock_changes_nothing_while_another_node_is_dead() -> Result<()> {
    run(Wrong::LeaderWithOneDead, &[3 * YEAR_MS, -8 * HOUR_MS])
}

#[test]
fn timers_and_leases_work_after_a_majority_of_the_clocks_were_wrong() -> Result<()> {
    run(Wrong::Majority, &[8 * HOUR_MS, -3 * YEAR_MS])
}

#[test]
fn timers_and_leases_work_after_all_clocks_were_wrong() -> Result<()> {
    run(Wrong::All, &[3 * YEAR_MS, -8 * HOUR_MS])
}

#[test]
fn a_log_time_that_is_never_set_back_is_detected() {
    defects::activate(Some(Defect::RewindOmitted));
    let error = run(Wrong::All, &[3 * YEAR_MS]).expect_err("a violation");
    assert!(format!("{error:#}").contains("still"), "{error:#}");
}
