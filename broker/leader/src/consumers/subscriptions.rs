//! What the members of consumer groups subscribe to, as far as their telemetry, receives and heartbeats say;
//! and whether they agree.
//!
//! Memory of the leader. While all members of a group want the same of a topic nothing else is stored. Once
//! they differ, the filters are in the log as well (`SetFilters`), before the first receive of the newcomer
//! is planned: so a later leader, which has not heard the members yet, knows what it must not pass over.
//! It takes what it finds there for alive until the time to lapse is over. Before a transfer of leadership, the only filter
//! of a group is recorded too ([`record_idle`]).
//!
//! | A member | Its filter |
//! |---|---|
//! | announces what it will receive ([`announced`]) | is alive from then on |
//! | receives, or waits for messages | is alive |
//! | was silent, no receive and no heartbeat, for the time to lapse | is dropped |
//! | says that it ends, announces others, or receives by another filter | is dropped at once |
//!
//! When a filter is dropped, what was left for it is judged anew.
//!
//! | Bound | Value | Beyond it |
//! |---|---|---|
//! | filters of one consumer group and topic | 16 | the receive is refused: TOO_MANY_REQUESTS |
//! | members remembered of one filter | 4,096 | only the filter is remembered, for the time to lapse |
//! | log lines about one consumer group and topic | 1 a minute | left out |

pub(crate) mod announced;
mod listed;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::Term;
use ledgermq_edge::request::{Code, Filter, Refused};
use ledgermq_state::{
    ClientHash, ConsumerGroupId, FilterMemory, LeftPlaces, OthersWant, SetFilters, StoredMessage, TagFilter,
    TopicId, Typed,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, MissedTickBehavior};

use super::Consumers;
use super::liveness::Liveness;
use super::wanted::Wanted;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("subscriptions");

const FILTERS_MAX: usize = 16;
const MEMBERS_OF_FILTER_MAX: usize = 4_096;
/// Filters that are recorded before a transfer, one entry each.
const TRANSFERRED_MAX: usize = 1_024;
/// Clients that a report names for one filter.
const CLIENTS_NAMED_MAX: usize = 4;
const LOG_INTERVAL: Duration = Duration::from_secs(60);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Members that joined within this time may not have come to all of their topics yet.
const TOPICS_SETTLE: Duration = Duration::from_secs(60);

type Key = (ConsumerGroupId, TopicId);

/// A filter as text, the same for the same subscription: `*`, `tag A||B` with the tags in order, or
/// `sql ` and the expression.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct FilterText(String);

impl FilterText {
    pub fn of(filter: &Filter) -> Self {
        Self(match filter {
            Filter::All => "*".to_owned(),
            Filter::Tags(tags) => {
                let tags: BTreeSet<&str> = tags.iter().map(String::as_str).collect();
                format!("tag {}", tags.into_iter().collect::<Vec<_>>().join("||"))
            }
            Filter::Sql(expression) => format!("sql {}", expression.text()),
        })
    }

    /// What an earlier leader wrote. One that cannot be read wants everything: nothing is passed over for
    /// as long as it is held.
    fn wanted(&self) -> Wanted {
        let text = self.0.as_str();
        let filter = if let Some(tags) = text.strip_prefix("tag ") {
            Filter::Tags(tags.split("||").map(str::to_owned).collect())
        } else if let Some(expression) = text.strip_prefix("sql ") {
            ledgermq_filter::parse_cached(expression).map_or(Filter::All, Filter::Sql)
        } else {
            Filter::All
        };
        Wanted::of(&filter)
    }
}

#[derive(Debug)]
pub(crate) struct Subscriptions {
    term_filters: Mutex<TermFilters>,
    /// One `SetFilters` at a time, so that the log ends with what is true last.
    recording: tokio::sync::Mutex<()>,
    expected: announced::Expected,
    /// A member left: somebody should look at once.
    changed: Arc<Notify>,
    lapse: Duration,
}

/// What this leader learnt in one term. What it knew of an earlier one is old.
#[derive(Debug, Default)]
struct TermFilters {
    term: Term,
    known: BTreeMap<Key, Subscribed>,
}

/// One consumer group and topic.
#[derive(Debug, Default)]
struct Subscribed {
    filters: BTreeMap<FilterText, HeldFilter>,
    logged: Option<Instant>,
    /// Its filter is to be in the log for the next leader, although all members agree.
    is_transferred: bool,
}

#[derive(Debug)]
struct HeldFilter {
    wanted: Arc<Wanted>,
    left: Arc<LeftPlaces>,
    examined: Examined,
    members: BTreeMap<ClientHash, Member>,
    /// It may have members that are not remembered: held until then at least.
    held_until: Option<Instant>,
}

/// What the plans for a filter have examined, and the conditions under which that holds.
#[derive(Debug, Default)]
struct Examined {
    memory: Arc<FilterMemory>,
    others: Vec<Arc<Wanted>>,
    is_fifo: bool,
}

impl Examined {
    fn memory(&mut self, others: &[Arc<Wanted>], is_fifo: bool) -> Arc<FilterMemory> {
        if self.is_fifo != is_fifo || !self.others.iter().map(Arc::as_ptr).eq(others.iter().map(Arc::as_ptr))
        {
            *self = Self { memory: Arc::default(), others: others.to_vec(), is_fifo };
        }
        Arc::clone(&self.memory)
    }
}

#[derive(Debug)]
struct Member {
    client_id: String,
    joined: Instant,
    last_seen: Instant,
    /// Receives that are under way.
    polls: u32,
    /// It receives by another filter now.
    is_gone: bool,
}

/// Members of a consumer group do not agree about a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Conflict {
    pub consumer_group: ConsumerGroupId,
    pub topic: TopicId,
    /// Each filter, and some of the clients that have it.
    pub filters: Vec<(String, Vec<String>)>,
}

/// What one receive has to know of the others.
#[derive(Debug, Clone, Default)]
pub(crate) struct Others {
    pub plan: OthersWant,
    /// Of the receives with its own filter.
    pub memory: Arc<FilterMemory>,
    wanted: Vec<Arc<Wanted>>,
}

impl Others {
    /// Whether a message is for another member of the group.
    pub fn want(&self, stored: &StoredMessage) -> bool {
        self.wanted.iter().any(|wanted| wanted.wants(stored))
    }
}

impl HeldFilter {
    fn new(wanted: Wanted) -> Self {
        Self {
            wanted: Arc::new(wanted),
            left: Arc::default(),
            examined: Examined::default(),
            members: BTreeMap::new(),
            held_until: None,
        }
    }
}

impl Subscriptions {
    pub fn new(lapse: Duration) -> Self {
        let (changed, expected) = Default::default();
        Self {
            term_filters: Mutex::default(),
            recording: tokio::sync::Mutex::default(),
            expected,
            changed,
            lapse,
        }
    }

    fn term_filters(&self, term: Term) -> MutexGuard<'_, TermFilters> {
        let mut term_filters = self.term_filters.lock();
        if term_filters.term < term {
            *term_filters = TermFilters { term, known: BTreeMap::new() };
        }
        term_filters
    }

    /// A client receives by a filter. `recorded` is what the log says of the group and topic.
    fn join(
        &self,
        term: Term,
        key: Key,
        (client, client_id): (ClientHash, &str),
        filter: &Filter,
        recorded: impl FnOnce() -> Vec<String>,
    ) -> Result<(), TooManyFilters> {
        let (text, now) = (FilterText::of(filter), Instant::now());
        let mut term_filters = self.term_filters(term);
        let lapses = now + self.lapse;
        let subscribed =
            term_filters.known.entry(key).or_insert_with(|| Subscribed::recorded(recorded(), lapses));
        if !subscribed.filters.contains_key(&text) && subscribed.filters.len() >= FILTERS_MAX {
            return Err(TooManyFilters);
        }
        let mut is_dropped = false;
        for (other, held) in &mut subscribed.filters {
            if *other == text {
                continue;
            }
            if let Some(member) = held.members.get_mut(&client) {
                member.is_gone = true;
                is_dropped = true;
            }
        }
        let held =
            subscribed.filters.entry(text.clone()).or_insert_with(|| HeldFilter::new(Wanted::of(filter)));
        if held.members.len() < MEMBERS_OF_FILTER_MAX || held.members.contains_key(&client) {
            let member = held.members.entry(client).or_insert_with(|| Member {
                client_id: client_id.to_owned(),
                joined: now,
                last_seen: now,
                polls: 0,
                is_gone: false,
            });
            member.is_gone = false;
            member.last_seen = now;
            member.polls += 1;
        } else {
            held.held_until = Some(lapses);
        }
        if is_dropped {
            subscribed.drop_lapsed(|_, member| !member.is_over());
        }
        Ok(())
    }

    /// Whether a receive that was counted in is so still.
    fn has_joined(&self, term: Term, key: Key, client: ClientHash, text: &FilterText) -> bool {
        let term_filters = self.term_filters(term);
        let held = term_filters.known.get(&key).and_then(|subscribed| subscribed.filters.get(text));
        held.is_some_and(|held| held.held_until.is_some() || held.members.contains_key(&client))
    }

    /// The receive is over.
    fn leave(&self, key: Key, client: ClientHash, text: &FilterText) {
        let mut term_filters = self.term_filters.lock();
        let held = term_filters.known.get_mut(&key).and_then(|subscribed| subscribed.filters.get_mut(text));
        let Some(member) = held.and_then(|held| held.members.get_mut(&client)) else { return };
        member.polls = member.polls.saturating_sub(1);
        member.last_seen = Instant::now();
        if member.is_over() {
            self.changed.notify_one();
        }
    }

    /// The client says that it ends.
    pub fn terminated(&self, consumer_group: ConsumerGroupId, client: ClientHash) {
        let mut term_filters = self.term_filters.lock();
        for (_, subscribed) in term_filters.known.range_mut(of_group(consumer_group)) {
            for held in subscribed.filters.values_mut() {
                if let Some(member) = held.members.get_mut(&client) {
                    member.is_gone = true;
                    member.polls = 0;
                }
            }
        }
        drop(term_filters);
        self.changed.notify_one();
    }

    /// Of all topics, the client reads these only.
    fn reads_only(&self, consumer_group: ConsumerGroupId, client: ClientHash, topics: &BTreeSet<TopicId>) {
        let mut term_filters = self.term_filters.lock();
        let others = term_filters.known.range_mut(of_group(consumer_group));
        for (_, subscribed) in others.filter(|((_, topic), _)| !topics.contains(topic)) {
            for held in subscribed.filters.values_mut() {
                if let Some(member) = held.members.get_mut(&client) {
                    member.is_gone = true;
                }
            }
        }
    }

    /// What the members with other filters want.
    fn others(&self, key: Key, own: &FilterText, is_fifo: bool) -> Others {
        let mut term_filters = self.term_filters.lock();
        let Some(subscribed) = term_filters.known.get_mut(&key) else { return Others::default() };
        let others = subscribed.filters.iter().filter(|(text, _)| subscribed.differs() && *text != own);
        let wanted: Vec<Arc<Wanted>> = others.map(|(_, held)| Arc::clone(&held.wanted)).collect();
        let tags: Vec<TagFilter> = wanted.iter().map(|wanted| wanted.tags()).collect();
        let held = subscribed.filters.get_mut(own);
        let (left, memory) = held
            .map(|held| (Arc::clone(&held.left), held.examined.memory(&wanted, is_fifo)))
            .unwrap_or_default();
        Others { plan: OthersWant { tags, left }, memory, wanted }
    }

    /// The same for some clients only. One that is no known member may have any filter whose members are not all known.
    fn others_among(&self, key: Key, own: &FilterText, clients: &[ClientHash]) -> Vec<Arc<Wanted>> {
        let term_filters = self.term_filters.lock();
        let Some(Subscribed { filters, .. }) = term_filters.known.get(&key) else { return Vec::new() };
        let has_unknown =
            clients.iter().any(|client| filters.values().all(|held| !held.members.contains_key(client)));
        let others = filters.iter().filter(|(text, held)| {
            *text != own
                && ((has_unknown && held.held_until.is_some())
                    || clients.iter().any(|client| held.members.contains_key(client)))
        });
        others.map(|(_, held)| Arc::clone(&held.wanted)).collect()
    }

    /// What the log should say of a group and topic: nothing while all agree.
    fn to_record(&self, key: Key) -> Vec<String> {
        self.term_filters.lock().known.get(&key).map(Subscribed::to_record).unwrap_or_default()
    }

    /// Marks and returns the subscriptions with one filter and no open receive. An open receive is repeated at the next
    /// leader at once.
    fn begin_transfer(&self, term: Term) -> Vec<Key> {
        let is_idle = |held: &HeldFilter| {
            let members = || held.members.values();
            members().all(|member| member.polls == 0)
                && (held.held_until.is_some() || members().any(|member| !member.is_over()))
        };
        let mut term_filters = self.term_filters(term);
        let idle =
            term_filters.known.iter_mut().filter(|(_, of)| !of.differs() && of.filters.values().any(is_idle));
        let marked = idle.take(TRANSFERRED_MAX).map(|(key, subscribed)| {
            subscribed.is_transferred = true;
            *key
        });
        marked.collect()
    }

    pub fn end_transfer(&self) {
        self.term_filters.lock().known.values_mut().for_each(|subscribed| subscribed.is_transferred = false);
    }

    /// Drops the filters nobody alive has. What the log says is known from here on.
    fn sweep(&self, term: Term, recorded: Vec<(Key, Vec<String>)>, liveness: &Liveness) {
        let lapses = Instant::now() + self.lapse;
        let mut term_filters = self.term_filters(term);
        for (key, filters) in recorded {
            term_filters.known.entry(key).or_insert_with(|| Subscribed::recorded(filters, lapses));
        }
        let is_alive = |client: ClientHash, member: &Member| {
            let last_seen = liveness
                .last_heartbeat(client)
                .map_or(member.last_seen, |last_seen| last_seen.max(member.last_seen));
            !member.is_over() && (member.polls > 0 || last_seen.elapsed() < self.lapse)
        };
        term_filters.known.values_mut().for_each(|subscribed| subscribed.drop_lapsed(is_alive));
        term_filters.known.retain(|_, subscribed| !subscribed.filters.is_empty());
        drop(term_filters);
        self.expected.sweep(|client| liveness.is_alive(client));
    }

    /// Groups and topics about which members do not agree, at most `max` of them.
    pub fn conflicts(&self, max: usize) -> Vec<Conflict> {
        let term_filters = self.term_filters.lock();
        let differing = term_filters.known.iter().filter(|(_, subscribed)| subscribed.differs());
        differing.take(max).map(|(key, subscribed)| subscribed.conflict(*key)).collect()
    }

    pub fn conflicts_of(&self, consumer_group: ConsumerGroupId) -> Vec<Conflict> {
        let term_filters = self.term_filters.lock();
        let differing =
            term_filters.known.range(of_group(consumer_group)).filter(|(_, subscribed)| subscribed.differs());
        differing.map(|(key, subscribed)| subscribed.conflict(*key)).collect()
    }

    /// The id of a client that is a member of any group.
    pub fn name_of(&self, client: ClientHash) -> Option<String> {
        let term_filters = self.term_filters.lock();
        let held = term_filters.known.values().flat_map(|subscribed| subscribed.filters.values());
        held.filter_map(|held| held.members.get(&client)).map(|member| member.client_id.clone()).next()
    }

    /// Whether a client receives from the topic for the group.
    pub fn has_members(&self, consumer_group: ConsumerGroupId, topic: TopicId) -> bool {
        let term_filters = self.term_filters.lock();
        let held =
            term_filters.known.get(&(consumer_group, topic)).into_iter().flat_map(|of| of.filters.values());
        held.flat_map(|held| held.members.values()).any(|member| !member.is_over())
    }

    /// The consumer groups that have recently announced or received from the topic.
    pub fn groups_of(&self, topic: TopicId) -> Vec<ConsumerGroupId> {
        self.term_filters.lock().known.keys().filter(|key| key.1 == topic).map(|key| key.0).collect()
    }

    /// Some of the clients that receive for a group.
    pub fn members_of(&self, consumer_group: ConsumerGroupId) -> BTreeSet<String> {
        let term_filters = self.term_filters.lock();
        let held = term_filters.known.range(of_group(consumer_group)).flat_map(|(_, of)| of.filters.values());
        let members = held.flat_map(|held| held.members.values()).filter(|member| !member.is_over());
        members.map(|member| member.client_id.clone()).take(CLIENTS_NAMED_MAX).collect()
    }

    /// The topics that members of a group receive from, if they are not the same ones for all; with some
    /// of the clients each. Members that came a moment ago do not count.
    pub fn differing_topics(&self, consumer_group: ConsumerGroupId) -> Vec<(Vec<TopicId>, Vec<String>)> {
        let term_filters = self.term_filters.lock();
        let mut topics: BTreeMap<&str, (BTreeSet<TopicId>, Instant)> = BTreeMap::new();
        for (&(_, topic), subscribed) in term_filters.known.range(of_group(consumer_group)) {
            for member in subscribed.filters.values().flat_map(|held| held.members.values()) {
                let (of, joined) =
                    topics.entry(&member.client_id).or_insert((BTreeSet::new(), member.joined));
                of.insert(topic);
                *joined = member.joined.min(*joined);
            }
        }
        let mut sets: BTreeMap<BTreeSet<TopicId>, Vec<String>> = BTreeMap::new();
        for (client_id, (of, joined)) in topics {
            if joined.elapsed() >= TOPICS_SETTLE {
                let clients = sets.entry(of).or_default();
                if clients.len() < CLIENTS_NAMED_MAX {
                    clients.push(client_id.to_owned());
                }
            }
        }
        if sets.len() < 2 {
            return Vec::new();
        }
        sets.into_iter().map(|(topics, clients)| (topics.into_iter().collect(), clients)).collect()
    }

    /// A conflict to write into the process's log, unless that was done a moment ago.
    fn conflict_to_log(&self, key: Key) -> Option<Conflict> {
        let mut term_filters = self.term_filters.lock();
        let subscribed = term_filters.known.get_mut(&key).filter(|subscribed| subscribed.differs())?;
        if subscribed.logged.is_some_and(|logged| logged.elapsed() < LOG_INTERVAL) {
            return None;
        }
        subscribed.logged = Some(Instant::now());
        Some(subscribed.conflict(key))
    }
}

impl Member {
    fn is_over(&self) -> bool {
        self.is_gone && self.polls == 0
    }
}

impl Subscribed {
    /// Their members are not known yet.
    fn recorded(filters: Vec<String>, lapses: Instant) -> Self {
        let filters = filters.into_iter().map(FilterText);
        let held = filters.map(|text| {
            let held = HeldFilter { held_until: Some(lapses), ..HeldFilter::new(text.wanted()) };
            (text, held)
        });
        Self { filters: held.collect(), ..Self::default() }
    }

    fn differs(&self) -> bool {
        self.filters.len() > 1
    }

    fn drop_lapsed(&mut self, is_alive: impl Fn(ClientHash, &Member) -> bool) {
        let now = Instant::now();
        let mut is_dropped = false;
        self.filters.retain(|_, held| {
            held.members.retain(|client, member| is_alive(*client, member));
            held.held_until = held.held_until.filter(|until| *until > now);
            let keeps = !held.members.is_empty() || held.held_until.is_some();
            is_dropped |= !keeps;
            keeps
        });
        if is_dropped {
            self.filters.values().for_each(|held| held.left.forget());
        }
    }

    fn to_record(&self) -> Vec<String> {
        let texts = self.filters.keys().map(|text| text.0.clone());
        match self.filters.len() {
            // Apply keeps no list of one filter. Every release reads this list as a set.
            1 if self.is_transferred => texts.clone().chain(texts).collect(),
            0 | 1 => Vec::new(),
            _ => texts.collect(),
        }
    }

    fn conflict(&self, (consumer_group, topic): Key) -> Conflict {
        let filters = self.filters.iter().map(|(text, held)| {
            let clients = held.members.values().take(CLIENTS_NAMED_MAX);
            (text.0.clone(), clients.map(|member| member.client_id.clone()).collect())
        });
        Conflict { consumer_group, topic, filters: filters.collect() }
    }
}

fn of_group(consumer_group: ConsumerGroupId) -> std::ops::RangeInclusive<Key> {
    (consumer_group, TopicId(0))..=(consumer_group, TopicId(u32::MAX))
}

/// No room for another filter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TooManyFilters;

/// A receive is under way; its client's filter counts for as long as this lives.
pub(crate) struct Membership<'h> {
    consumers: &'h Consumers,
    key: Key,
    client: ClientHash,
    client_id: &'h str,
    filter: &'h Filter,
    text: FilterText,
}

impl Membership<'_> {
    /// The same for the same filter.
    pub fn filter_text(&self) -> &str {
        &self.text.0
    }

    /// What the other members want, now.
    pub async fn others(&self, is_fifo: bool) -> Result<Others, Ended> {
        let subscriptions = &self.consumers.subscriptions;
        if !subscriptions.has_joined(self.consumers.kernel.term(), self.key, self.client, &self.text) {
            // Leadership went and came back while it waited.
            count_in(self.consumers, self.key, (self.client, self.client_id), self.filter).await?;
        }
        Ok(subscriptions.others(self.key, &self.text, is_fifo))
    }

    /// The other filters that these clients may have.
    pub fn others_among(&self, clients: &[ClientHash]) -> Vec<Arc<Wanted>> {
        self.consumers.subscriptions.others_among(self.key, &self.text, clients)
    }
}

impl Drop for Membership<'_> {
    fn drop(&mut self) {
        self.consumers.subscriptions.leave(self.key, self.client, &self.text);
    }
}

/// Counts a receive in. Where members differ, their filters are in the log when this returns.
pub(crate) async fn join<'h>(
    consumers: &'h Consumers,
    key: Key,
    (client, client_id): (ClientHash, &'h str),
    filter: &'h Filter,
) -> Result<Membership<'h>, Ended> {
    let text = FilterText::of(filter);
    // Made first: the receive may be given up while its filter is on its way into the log.
    let membership = Membership { consumers, key, client, client_id, filter, text };
    count_in(consumers, key, (client, client_id), filter).await?;
    Ok(membership)
}

async fn count_in(
    consumers: &Consumers,
    key: Key,
    client: (ClientHash, &str),
    filter: &Filter,
) -> Result<(), Ended> {
    let recorded = || consumers.kernel.state.filters_of(key.0, key.1);
    let joined = consumers.subscriptions.join(consumers.kernel.term(), key, client, filter, recorded);
    joined.map_err(|TooManyFilters| {
        let message =
            format!("members of the consumer group already use {FILTERS_MAX} other filters for the topic");
        Refused::new(Code::TooManyRequests, format!("{message}; the limit is {FILTERS_MAX}"))
    })?;
    record(consumers, key).await?;
    if let Some(conflict) = consumers.subscriptions.conflict_to_log(key) {
        log(&consumers.kernel, &conflict);
    }
    Ok(())
}

/// Has the log say what the members want.
async fn record(consumers: &Consumers, key: Key) -> Result<(), Ended> {
    let is_recorded = |filters: &[String]| filters == consumers.kernel.state.filters_of(key.0, key.1);
    if is_recorded(&consumers.subscriptions.to_record(key)) {
        return Ok(());
    }
    let _one = consumers.subscriptions.recording.lock().await;
    let filters = consumers.subscriptions.to_record(key);
    if is_recorded(&filters) {
        return Ok(());
    }
    set_filters(&consumers.kernel, key, filters).await
}

/// Before a transfer of leadership. Otherwise a member with another filter that reaches the next leader first would
/// skip the messages of members that are busy.
pub(crate) async fn record_idle(consumers: &Consumers) -> Result<(), Ended> {
    let subscriptions = &consumers.subscriptions;
    let _one = subscriptions.recording.lock().await;
    let keys = subscriptions.begin_transfer(consumers.kernel.term()).into_iter();
    join_all(keys.map(|key| set_filters(&consumers.kernel, key, subscriptions.to_record(key))))
        .await
        .into_iter()
        .collect()
}

async fn set_filters(kernel: &Kernel, key: Key, filters: Vec<String>) -> Result<(), Ended> {
    let command = SetFilters { consumer_group: key.0, topic: key.1, filters };
    kernel.propose(Typed::SetFilters(command).encode(kernel.now())).await??;
    Ok(())
}

fn log(kernel: &Kernel, conflict: &Conflict) {
    let name = kernel.state.consumer_group_by_id(conflict.consumer_group).map(|view| view.name);
    let topic = kernel.state.topic_by_id(conflict.topic).map(|view| view.name);
    let filters: Vec<String> = conflict
        .filters
        .iter()
        .map(|(filter, clients)| format!("\"{filter}\" of {}", clients.join(", ")))
        .collect();
    tracing::warn!(
        target: LOG_TARGET,
        group = %kernel.name(),
        consumer_group = name.unwrap_or_default(),
        topic = topic.unwrap_or_default(),
        filters = filters.join("; "),
        "members of a consumer group subscribe to a topic with different filters"
    );
}

/// Drops what nobody alive wants any more, while this replica leads.
pub(crate) async fn watch_subscriptions(consumers: Weak<Consumers>) {
    let mut sweep = tokio::time::interval(SWEEP_INTERVAL);
    sweep.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let Some(consumers) = consumers.upgrade() else { return };
        let changed = Arc::clone(&consumers.subscriptions.changed);
        if consumers.kernel.leads() {
            let recorded = consumers.kernel.state.differing_filters();
            let keys: Vec<Key> = recorded.iter().map(|(key, _)| *key).collect();
            consumers.liveness.enter_term(consumers.kernel.term());
            consumers.subscriptions.sweep(consumers.kernel.term(), recorded, &consumers.liveness);
            for key in keys {
                if let Err(ended) = record(&consumers, key).await {
                    tracing::debug!(
                        target: LOG_TARGET, group = %consumers.kernel.name(), ?ended,
                        "failed to remove lapsed filters; will retry"
                    );
                }
            }
        }
        drop(consumers);
        tokio::select! {
            _ = sweep.tick() => {}
            () = changed.notified() => {}
        }
    }
}

#[cfg(test)]
mod tests;
