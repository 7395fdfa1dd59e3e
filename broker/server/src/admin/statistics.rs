//! Message totals and rates of the broker groups that this node hosts.
//!
//! Offsets only increase, so a rate is the difference between two samples of them. A sample is taken every
//! [`SAMPLE_INTERVAL`], and kept for the longest window of a rate.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ledgermq_admin::node::{Count, Counter, Statistics};
use ledgermq_common::clock::{Clock as _, UnixMillis};
use ledgermq_common::{GroupName, QueueId, QueueOffset};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::counters::{self, CONSUMPTIONS_MAX, Consumption, History};
use crate::execution::HostedGroup;
use crate::node::Node;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const SAMPLES_MAX: usize = 61;
/// Queues that are searched for the first message of a day.
const QUEUES_MAX: usize = 10_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1000;

pub struct Sampler {
    node: Arc<Node>,
    started: UnixMillis,
    groups: Mutex<BTreeMap<GroupName, Samples>>,
}

#[derive(Default)]
struct Samples {
    /// Newest first.
    totals: VecDeque<Totals>,
    /// Copied on write while a request reads it.
    history: Arc<History>,
    /// Computed once a day, because it searches every queue.
    midnight: Option<Midnight>,
}

#[derive(Debug, Clone, Copy)]
struct Totals {
    at: Instant,
    stored: u64,
    consumed: u64,
}

/// The messages that were stored before `day` began, and before the previous day began.
#[derive(Debug, Clone, Copy)]
struct Midnight {
    day: UnixMillis,
    stored: [u64; 2],
}

impl Sampler {
    pub fn new(node: Arc<Node>) -> Arc<Self> {
        Arc::new(Self { started: node.clock().now(), node, groups: Mutex::default() })
    }

    /// Takes samples until it is dropped.
    pub async fn run(self: Arc<Self>) {
        loop {
            for hosted in self.node.hosted_groups() {
                let of_group = Arc::clone(&hosted);
                let history = self.with(hosted.name(), |samples| Arc::clone(&samples.history));
                let now = self.node.clock().now();
                let sampled = tokio::task::spawn_blocking(move || {
                    let (totals, consumed) = sample(&of_group);
                    let starts =
                        counters::starts(&of_group, &history, now, consumed.iter().map(|(of, _)| of));
                    (totals, consumed, starts)
                });
                let Ok((totals, consumed, starts)) = sampled.await else { return };
                self.with(hosted.name(), |samples| {
                    Arc::make_mut(&mut samples.history).begin(starts);
                    Arc::make_mut(&mut samples.history).add(totals.at, consumed.into_iter());
                    samples.totals.push_front(totals);
                    samples.totals.truncate(SAMPLES_MAX);
                });
            }
            tokio::time::sleep(SAMPLE_INTERVAL).await;
        }
    }

    pub(super) async fn statistics(&self, group: &GroupName) -> Option<Statistics> {
        let hosted = self.hosted(group)?;
        let now_ms = self.node.clock().now().get();
        let day = UnixMillis(now_ms - now_ms % DAY_MS);
        let days = [day, UnixMillis(day.get().saturating_sub(DAY_MS))];
        let known = self.with(group, |samples| samples.midnight).filter(|known| known.day == day);
        let of_group = Arc::clone(&hosted);
        let read = tokio::task::spawn_blocking(move || {
            let search = || Midnight { day, stored: days.map(|day| stored_before(&of_group, day)) };
            (sample(&of_group).0, known.unwrap_or_else(search))
        });
        let (now, midnight) = read.await.ok()?;
        let totals = self.with(group, |samples| {
            samples.midnight = Some(midnight);
            samples.totals.clone()
        });
        let ([today, yesterday], status) = (midnight.stored, hosted.group().status());
        Some(Statistics {
            started: self.started,
            stored: [now.stored, today, yesterday],
            stored_per_s: rates(now, &totals, |totals| totals.stored),
            consumed: now.consumed,
            consumed_per_s: rates(now, &totals, |totals| totals.consumed),
            earliest: hosted.state().retention_view().oldest_at,
            log_begins: status.physical_start.get(),
            log_ends: status.physical_end.get(),
            disk_bytes: status.disk.map_or(0, |disk| disk.total_bytes),
            free_bytes: status.disk.map_or(0, |disk| disk.free_bytes),
        })
    }

    pub(super) async fn counter(&self, group: &GroupName, counter: Counter) -> Option<[Count; 3]> {
        let (hosted, now) = (self.hosted(group)?, self.node.clock().now());
        let history = self.with(group, |samples| Arc::clone(&samples.history));
        tokio::task::spawn_blocking(move || counters::read(&hosted, &history, now, &counter)).await.ok()?
    }

    fn hosted(&self, group: &GroupName) -> Option<Arc<HostedGroup>> {
        self.node.hosted_groups().find(|hosted| hosted.name() == group)
    }

    fn with<T>(&self, group: &GroupName, access: impl FnOnce(&mut Samples) -> T) -> T {
        access(self.groups.lock().entry(group.clone()).or_default())
    }
}

/// The totals, and the messages that each consumer group has consumed of each topic.
fn sample(hosted: &HostedGroup) -> (Totals, Vec<(Consumption, u64)>) {
    let state = hosted.state();
    let each = hosted.consumptions(CONSUMPTIONS_MAX).into_iter().map(|of| {
        let named = state.consumer_group(&of.consumer_group).zip(state.topic(&of.topic));
        let stored = named.map_or(0, |(group, topic)| counters::ever_offered(hosted, group.id, &topic));
        let consumed = stored.saturating_sub(of.ready);
        ((of.topic, of.consumer_group), consumed)
    });
    let each: Vec<_> = each.collect();
    let consumed = each.iter().map(|(_, consumed)| consumed).sum();
    (Totals { at: Instant::now(), stored: state.messages_ever_stored(), consumed }, each)
}

fn stored_before(hosted: &HostedGroup, at: UnixMillis) -> u64 {
    let state = hosted.state();
    let queues = state.each_topic().flat_map(|topic| {
        let queues = state.queue_ranges(topic.id).map_or(0, |ranges| ranges.len());
        (0..u32::try_from(queues).unwrap_or(u32::MAX)).map(move |queue| (topic.id, QueueId(queue)))
    });
    let offsets = queues.take(QUEUES_MAX).filter_map(|(topic, queue)| state.offset_at(topic, queue, at));
    offsets.map(QueueOffset::get).sum()
}

/// Per second over each window, or over the uptime if that is shorter.
fn rates(now: Totals, earlier: &VecDeque<Totals>, of: impl Fn(&Totals) -> u64) -> [f64; 3] {
    [1, 6, 60].map(|back: usize| {
        let Some(then) = earlier.get(back).or_else(|| earlier.back()) else { return 0.0 };
        let took_s = (now.at - then.at).as_secs_f64();
        if took_s < 1.0 { 0.0 } else { of(&now).saturating_sub(of(then)) as f64 / took_s }
    })
}
