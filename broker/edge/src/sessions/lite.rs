//! The sessions of lite consumers: notifying them of evictions, and ordering their subscription changes (ADR 0016).
//!
//! ```text
//! this node ── AwaitTakenLite (its lite consumers) ──► leader of each group
//!           ◄── the lite topics that other clients took over ──
//!           ── Event::LiteTopicEvicted ──► the client
//! client    ── its subscriptions without that lite topic ──► any node
//! ```
//!
//! An eviction stays in the replicated state until the client unsubscribes, so a lost notification is sent again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use ledgermq_common::{ConsumerGroupName, GroupName, TopicName};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::{Clients, Event, Role, Sessions};
use crate::request::{AwaitTakenLite, CallContext, GroupRequest, GroupResponse, LiteAction, TakenLite};
use crate::routing::leader_watch::PAUSE;

/// Clients in one request to a leader. Further ones are not notified; they only stop receiving the lite topic.
const CLIENTS_MAX: usize = 10_000;
/// An SDK knows of its addition when it has the response, which takes at most 3 s.
pub(super) const ADDITION_WINDOW: Duration = Duration::from_secs(5);

/// The lite topics that a client has just added to one subscription.
///
/// SDKs send their full list at the start and every 30 s, and add single lite topics concurrently. A full list can
/// therefore arrive after an addition that it lacks, and would cancel that addition. To prevent this, a subscription's
/// requests run one at a time under the lock of this value, and a full list is extended by the recent additions.
#[derive(Debug, Default)]
pub(crate) struct Additions {
    added: BTreeMap<String, Instant>,
}

/// Attached to the session.
type AdditionsBySubscription = BTreeMap<(ConsumerGroupName, TopicName), Arc<Mutex<Additions>>>;

impl Clients {
    pub(super) fn watch_lite_evictions<'a>(&'a self, group: &'a GroupName) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let changed = self.sessions.table.lock().channels.lite_changed.subscribe();
            let request = |poll_until| {
                let client_ids = self.sessions.lite_consumers();
                (!client_ids.is_empty())
                    .then(|| GroupRequest::AwaitTakenLite(AwaitTakenLite { client_ids, poll_until }))
            };
            let handle = |response| async move {
                let GroupResponse::TakenLite(evictions) = response else { return false };
                if evictions.is_empty() {
                    // A leader that is stopping ends each poll at once.
                    tokio::time::sleep(PAUSE).await;
                }
                evictions.iter().for_each(|eviction| self.sessions.push_eviction(eviction));
                true
            };
            self.router.watch_leader(group, changed, request, handle).await;
        })
    }
}

impl Sessions {
    /// Returns their client ids, sorted.
    pub(super) fn lite_consumers(&self) -> Vec<String> {
        let table = self.table.lock();
        let holders = table.channels.holders(&Role::LiteConsumer);
        let client_ids: BTreeSet<&str> = holders.map(|(_, channel)| &*channel.client_id).collect();
        client_ids.into_iter().take(CLIENTS_MAX).map(str::to_owned).collect()
    }

    /// Uses the newest channel, because a client may reconnect before its old channel is closed.
    pub(super) fn push_eviction(&self, eviction: &TakenLite) {
        let table = self.table.lock();
        let newest = table.channels_of(&eviction.client_id).find(|it| it.roles.contains(&Role::LiteConsumer));
        let Some(sink) = newest.map(|channel| Arc::clone(&channel.sink)) else { return };
        drop(table);
        sink.push(Event::LiteTopicEvicted { lite_topic: &eviction.lite_topic });
    }

    /// Returns the client's recent additions to a subscription; none are remembered while the registry is full.
    pub(crate) fn lite_additions(
        &self,
        context: &CallContext,
        consumer_group: &ConsumerGroupName,
        topic: &TopicName,
    ) -> Arc<Mutex<Additions>> {
        let additions = self.attach(context, |all: &mut AdditionsBySubscription| {
            all.retain(|_, additions| {
                let is_in_use = Arc::strong_count(additions) > 1;
                is_in_use || additions.try_lock().is_ok_and(|mut additions| additions.expire())
            });
            Arc::clone(all.entry((consumer_group.clone(), topic.clone())).or_default())
        });
        additions.unwrap_or_default()
    }
}

impl Additions {
    /// Whether a request has succeeded lately, and so has bound the consumer group in every broker group.
    pub(crate) fn is_bound(&self) -> bool {
        !self.added.is_empty()
    }

    /// Extends a full list by the recent additions that it lacks.
    pub(crate) fn complete(&mut self, action: LiteAction, lite_topics: &mut Vec<String>) {
        self.expire();
        if action == LiteAction::Replace {
            let missing = self.added.keys().filter(|added| !lite_topics.contains(added));
            let missing: Vec<String> = missing.cloned().collect();
            lite_topics.extend(missing);
        }
    }

    /// Records a request that has succeeded.
    pub(crate) fn done(&mut self, action: LiteAction, lite_topics: Vec<String>) {
        match action {
            LiteAction::Add => {
                let now = Instant::now();
                self.added.extend(lite_topics.into_iter().map(|added| (added, now)));
            }
            LiteAction::Remove => self.added.retain(|added, _| !lite_topics.contains(added)),
            LiteAction::RemoveAll => self.added.clear(),
            LiteAction::Replace => {}
        }
    }

    /// Returns whether any addition is left.
    fn expire(&mut self) -> bool {
        self.added.retain(|_, at| at.elapsed() < ADDITION_WINDOW);
        !self.added.is_empty()
    }
}
