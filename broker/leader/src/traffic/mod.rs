//! The rates and the lag of a broker group over the last 15 minutes, in memory.
//!
//! The leader counts the messages that it stores and delivers, and takes a sample every five seconds. Followers
//! copy its samples, so that the next leader has them. A sample has no entry for an idle topic or for a consumer
//! group without lag.
//!
//! | Bound | Value | Beyond it |
//! |---|---|---|
//! | topics and subscriptions that are counted in an interval | 65,536 | the others count only in the totals |
//! | rates of a past sample | 2,048 | the smallest are omitted |
//! | lags of a sample | 8,192, and 512 of partition groups | the smallest are omitted |
//! | time spent on reading lags | 2 % | samples repeat the previous lags |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hashbrown::HashMap;
use ledgermq_admin::HISTORY_STEP_MS;
use ledgermq_common::clock::UnixMillis;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::inspected::{Flow, PartitionLags, Sample, SubscriptionLag};
use ledgermq_raft_store::EntryId;
use ledgermq_state::{BrokerState, ConsumerGroupId, TopicId};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::time::Instant;

pub(crate) const HISTORY_MS: u64 = 15 * 60 * 1000;
const COUNTED_MAX: usize = 65_536;
const FLOWS_MAX: usize = 2_048;
const SCAN_TIME_SHARE: u32 = 50;
/// Of one response to a follower.
const COPY_BYTES_MAX: usize = 1024 * 1024;
/// In place of a consumer group: the flow from producers.
pub(crate) const PRODUCERS: ConsumerGroupId = ConsumerGroupId(0);
/// In place of a consumer group: the flow to fetches of record batches, which name none.
const FETCHERS: ConsumerGroupId = ConsumerGroupId(u32::MAX);
/// Lag is growing if it rose in two successive windows.
const GROWTH_WINDOW_MS: u64 = 60_000;

#[derive(Debug, Default)]
pub struct History {
    counted: Mutex<Counted>,
    window: Mutex<Window>,
}

#[derive(Debug, Default)]
struct Counted {
    since: Option<Instant>,
    stored: Count,
    delivered: Count,
    flows: HashMap<(TopicId, ConsumerGroupId), Count>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Count {
    messages: u64,
    bytes: u64,
}

#[derive(Debug, Default)]
struct Window {
    samples: BTreeMap<u64, Arc<Sample>>,
    /// The newest sample; on the leader, with all counted flows.
    current: Arc<Sample>,
    /// The state that the lags of `current` were read from, and the earliest time to read them again.
    scanned: Option<(Option<EntryId>, Instant)>,
}

impl Count {
    fn add(&mut self, messages: usize, bytes: usize) {
        self.messages += messages as u64;
        self.bytes += bytes as u64;
    }
}

impl History {
    pub(crate) fn count_stored(&self, topic: TopicId, body_bytes: impl Iterator<Item = usize>) {
        let (messages, bytes) = body_bytes.fold((0, 0), |(messages, sum), bytes| (messages + 1, sum + bytes));
        self.count(topic, PRODUCERS, messages, bytes);
    }

    pub(crate) fn count_stored_batch(&self, topic: TopicId, messages: usize, body_bytes: usize) {
        self.count(topic, PRODUCERS, messages, body_bytes);
    }

    pub(crate) fn count_delivered(&self, topic: TopicId, to: ConsumerGroupId, messages: usize, bytes: usize) {
        self.count(topic, to, messages, bytes);
    }

    pub(crate) fn count_fetched(&self, topic: TopicId, messages: usize, bytes: usize) {
        self.count(topic, FETCHERS, messages, bytes);
    }

    fn count(&self, topic: TopicId, to: ConsumerGroupId, messages: usize, bytes: usize) {
        if messages == 0 {
            return;
        }
        let counted = &mut *self.counted.lock();
        let total = if to == PRODUCERS { &mut counted.stored } else { &mut counted.delivered };
        total.add(messages, bytes);
        if counted.flows.len() < COUNTED_MAX || counted.flows.contains_key(&(topic, to)) {
            counted.flows.entry((topic, to)).or_default().add(messages, bytes);
        }
    }

    /// Ends the interval on a replica that does not lead.
    pub fn skip_interval(&self) {
        self.end_interval();
    }

    pub fn newest_ms(&self) -> u64 {
        self.window.lock().samples.last_key_value().map_or(0, |(at_ms, _)| *at_ms)
    }

    /// Drops the samples that a wrong clock has put into the future.
    pub(crate) fn forget_after(&self, now: UnixMillis) {
        self.window.lock().samples.retain(|at_ms, _| *at_ms <= now.get());
    }

    /// Keeps a sample of the leader.
    pub fn copy(&self, sample: Sample) {
        let (sample, mut window) = (Arc::new(sample), self.window.lock());
        window.scanned = None;
        window.push(Arc::clone(&sample), sample);
    }

    /// The sample that rates are read from; empty if there is no recent one.
    pub(crate) fn current(&self, now: UnixMillis) -> Arc<Sample> {
        let current = Arc::clone(&self.window.lock().current);
        if now.get() <= current.at_ms + 3 * HISTORY_STEP_MS { current } else { Arc::default() }
    }

    pub(crate) fn samples_after(&self, after_ms: u64) -> wire::Inspected {
        let (mut copied, mut bytes) = (wire::Inspected::default(), 0);
        for sample in self.since(after_ms.saturating_add(1)) {
            if bytes >= COPY_BYTES_MAX {
                copied.truncated = true;
                break;
            }
            bytes += sample.encoded_len();
            copied.samples.push(Sample::clone(&sample));
        }
        copied
    }

    /// The samples of two minutes ago, one minute ago, and now.
    pub(crate) fn growth_samples(&self) -> Option<[Arc<Sample>; 3]> {
        let newest_ms = self.newest_ms();
        let before = |windows: u64| {
            let at_ms = newest_ms.checked_sub(windows * GROWTH_WINDOW_MS)?;
            self.window.lock().samples.range(..=at_ms).next_back().map(|(_, sample)| Arc::clone(sample))
        };
        Some([before(2)?, before(1)?, before(0)?])
    }

    /// The subscriptions whose lag rose in each of the last two minutes, with their latest lag.
    pub(crate) fn growing(&self) -> Vec<SubscriptionLag> {
        let Some([oldest, middle, newest]) = self.growth_samples() else { return Vec::new() };
        let in_sample = |sample: &Sample, lag: &SubscriptionLag| {
            let at = sample.lags.binary_search_by_key(&lag_key(lag), lag_key).ok();
            at.and_then(|at| sample.lags.get(at)).map_or(0, |lag| lag.messages)
        };
        let is_growing = |lag: &&SubscriptionLag| {
            in_sample(&oldest, lag) < in_sample(&middle, lag) && in_sample(&middle, lag) < lag.messages
        };
        newest.lags.iter().filter(is_growing).copied().collect()
    }

    pub(crate) fn since(&self, from_ms: u64) -> Vec<Arc<Sample>> {
        self.window.lock().samples.range(from_ms..).map(|(_, sample)| Arc::clone(sample)).collect()
    }

    /// The rates of the interval, without a time and without lags.
    fn end_interval(&self) -> Sample {
        let next = Counted { since: Some(Instant::now()), ..Counted::default() };
        let Counted { since, stored, delivered, flows } = std::mem::replace(&mut *self.counted.lock(), next);
        let length = since.map_or(Duration::from_millis(HISTORY_STEP_MS), |since| since.elapsed());
        let per_s = |count: u64| count as f64 / length.as_secs_f64().max(1.0);
        let flow = |((topic, group), count): ((TopicId, ConsumerGroupId), Count)| Flow {
            topic: topic.get(),
            consumer_group: group.get(),
            messages: per_s(count.messages) as f32,
            bytes: per_s(count.bytes) as f32,
        };
        let mut flows: Vec<Flow> = flows.into_iter().map(flow).collect();
        flows.sort_unstable_by_key(flow_key);
        let rates = wire::Rates {
            messages_in: per_s(stored.messages),
            bytes_in: per_s(stored.bytes),
            messages_out: per_s(delivered.messages),
            bytes_out: per_s(delivered.bytes),
        };
        Sample { rates: Some(rates), flows_truncated: flows.len() >= COUNTED_MAX, flows, ..Sample::default() }
    }

    /// Ends the interval on the leader. It calls `add_lags` unless the previous lags are repeated.
    pub(crate) fn sample(
        &self,
        at_ms: u64,
        partition_lags: Option<PartitionLags>,
        state: &BrokerState,
        add_lags: impl FnOnce(&mut Sample),
    ) {
        let mut sample = Sample { at_ms, partition_lags, ..self.end_interval() };
        let (previous, scanned) = {
            let window = self.window.lock();
            (Arc::clone(&window.current), window.scanned)
        };
        let (applied, began) = (state.last_command(), Instant::now());
        if scanned.is_some_and(|(of, again_at)| of == applied || began < again_at) {
            (sample.lag, sample.lags_truncated) = (previous.lag, previous.lags_truncated);
            sample.lags.clone_from(&previous.lags);
        } else {
            add_lags(&mut sample);
            self.window.lock().scanned = Some((applied, began + began.elapsed() * SCAN_TIME_SHARE));
        }
        self.keep(sample);
    }

    fn keep(&self, sample: Sample) {
        let current = Arc::new(sample);
        let mut past = Arc::clone(&current);
        if current.flows.len() > FLOWS_MAX {
            let past = Arc::make_mut(&mut past);
            past.flows.sort_unstable_by(|a, b| b.messages.total_cmp(&a.messages));
            past.flows.truncate(FLOWS_MAX);
            past.flows.shrink_to_fit();
            past.flows.sort_unstable_by_key(flow_key);
            past.flows_truncated = true;
        }
        self.window.lock().push(past, current);
    }
}

impl Window {
    /// Also drops the samples of a former leader whose clock was ahead.
    fn push(&mut self, sample: Arc<Sample>, current: Arc<Sample>) {
        let at_ms = sample.at_ms;
        self.samples.insert(at_ms, sample);
        self.samples.retain(|other, _| *other <= at_ms && at_ms - *other < HISTORY_MS);
        self.current = current;
    }
}

pub(crate) fn point(
    sample: &Sample,
    topic: Option<TopicId>,
    group: Option<ConsumerGroupId>,
) -> wire::HistoryPoint {
    if topic.is_none() && group.is_none() {
        return wire::HistoryPoint {
            at_ms: sample.at_ms,
            rates: sample.rates,
            lag: sample.lag,
            partial: false,
        };
    }
    let rates = rates_in(sample, topic, group);
    let lags = of_topic(&sample.lags, topic, |lag| lag.topic).iter();
    let lags = lags.filter(|lag| group.is_none_or(|group| group.get() == lag.consumer_group));
    let lag: u64 = lags.map(|lag| lag.messages).sum();
    wire::HistoryPoint {
        at_ms: sample.at_ms,
        partial: (sample.flows_truncated && rates.is_none()) || (sample.lags_truncated && lag == 0),
        rates: Some(rates.unwrap_or_default()),
        lag,
    }
}

/// The rates into the topic, if one is named, and out of it to the consumer group or to all. `None` if the sample
/// has no such flow.
pub(crate) fn rates_in(
    sample: &Sample,
    topic: Option<TopicId>,
    group: Option<ConsumerGroupId>,
) -> Option<wire::Rates> {
    let mut found: Option<wire::Rates> = None;
    for flow in of_topic(&sample.flows, topic, |flow| flow.topic) {
        let (messages, bytes) = (f64::from(flow.messages), f64::from(flow.bytes));
        if flow.consumer_group == PRODUCERS.get() {
            if topic.is_some() {
                let rates = found.get_or_insert_default();
                (rates.messages_in, rates.bytes_in) = (messages, bytes);
            }
        } else if group.is_none_or(|group| group.get() == flow.consumer_group) {
            let rates = found.get_or_insert_default();
            rates.messages_out += messages;
            rates.bytes_out += bytes;
        }
    }
    found
}

/// The entries of one topic, or all of them.
fn of_topic<T>(sorted: &[T], topic: Option<TopicId>, topic_of: impl Fn(&T) -> u32) -> &[T] {
    let Some(topic) = topic.map(TopicId::get) else { return sorted };
    let start = sorted.partition_point(|entry| topic_of(entry) < topic);
    sorted.get(start..sorted.partition_point(|entry| topic_of(entry) <= topic)).unwrap_or_default()
}

fn flow_key(flow: &Flow) -> (u32, u32) {
    (flow.topic, flow.consumer_group)
}

pub(crate) fn lag_key(lag: &SubscriptionLag) -> (u32, u32) {
    (lag.topic, lag.consumer_group)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_past_sample_has_the_busiest_topics_and_marks_the_points_of_the_others() {
        let history = History::default();
        history.skip_interval();
        let topics = FLOWS_MAX as u32 + 10;
        for topic in 1..=topics {
            history.count_stored(TopicId(topic), std::iter::repeat_n(100, 5 * topic as usize).take(500));
        }
        history.count_delivered(TopicId(topics), ConsumerGroupId(7), 1_000, 2_000);
        tokio::time::advance(Duration::from_secs(5)).await;
        history.keep(Sample { at_ms: 5_000, ..history.end_interval() });

        let past = history.since(0).remove(0);
        assert_eq!(past.flows.len(), FLOWS_MAX);
        let busy = point(&past, Some(TopicId(topics)), None);
        let rates = wire::Rates { messages_in: 100.0, bytes_in: 1e4, messages_out: 200.0, bytes_out: 400.0 };
        assert_eq!((busy.rates, busy.partial), (Some(rates), false));
        assert!(point(&past, Some(TopicId(1)), None).partial);
        let of_group = point(&past, None, Some(ConsumerGroupId(7))).rates;
        assert_eq!(of_group, Some(wire::Rates { messages_in: 0.0, bytes_in: 0.0, ..rates }));
        let quiet = |now| rates_in(&history.current(UnixMillis(now)), Some(TopicId(1)), None);
        assert_eq!(quiet(6_000).map(|rates| rates.messages_in), Some(1.0));
        assert_eq!(quiet(60_000), None, "an old sample has no current rates");
    }

    #[test]
    fn samples_stay_for_15_minutes_and_only_a_lag_that_keeps_rising_is_growing() {
        let history = History::default();
        for step in 1..=400 {
            let lag = |topic, messages| SubscriptionLag { topic, consumer_group: 1, messages };
            let lags =
                vec![lag(1, step), lag(2, 50), lag(3, 500 - step), lag(4, if step > 395 { 9 } else { 1 })];
            history.copy(Sample { at_ms: step * HISTORY_STEP_MS, lags, ..Sample::default() });
            assert_eq!(history.growing().is_empty(), step <= 24, "after {step} samples");
        }
        assert_eq!(history.since(0).len(), 180);
        assert_eq!(history.growing(), [SubscriptionLag { topic: 1, consumer_group: 1, messages: 400 }]);
    }
}
