//! What clients say they are going to receive from, before their first receive.
//!
//! It counts from then on as if they had received. Where the first send creates a topic, members may wait
//! for it before it is there; what they want of it is known before its first message is stored.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_common::ConsumerGroupName;
use ledgermq_edge::request::{CallContext, Filter, GroupResponse, Subscribe};
use ledgermq_state::{ClientHash, TopicId};
use parking_lot::Mutex;

use super::join;
use crate::consumers::Consumers;
use crate::kernel::errors::Ended;

/// Subscriptions to topics that are not there. Beyond that they count from the first receive.
const EXPECTED_MAX: usize = 10_000;

#[derive(Debug, Default)]
pub(super) struct Expected(Mutex<BTreeMap<(String, ConsumerGroupName, String), Filter>>);

impl Expected {
    fn insert(&self, topic: &str, consumer_group: &ConsumerGroupName, client_id: &str, filter: &Filter) {
        let mut expected = self.0.lock();
        if expected.len() < EXPECTED_MAX {
            let key = (topic.to_owned(), consumer_group.clone(), client_id.to_owned());
            expected.insert(key, filter.clone());
        }
    }

    fn take(&self, topic: &str) -> Vec<(ConsumerGroupName, String, Filter)> {
        let mut expected = self.0.lock();
        let of_topic: Vec<_> = expected.keys().filter(|(name, _, _)| name == topic).cloned().collect();
        let taken = of_topic.into_iter().filter_map(|key| {
            let filter = expected.remove(&key)?;
            Some((key.1, key.2, filter))
        });
        taken.collect()
    }

    pub(super) fn sweep(&self, is_alive: impl Fn(ClientHash) -> bool) {
        self.0.lock().retain(|(_, _, client_id), _| is_alive(ClientHash::of(client_id)));
    }
}

pub(crate) async fn announce(
    consumers: &Consumers,
    context: &CallContext,
    subscribe: &Subscribe,
) -> Result<GroupResponse, Ended> {
    let Subscribe { consumer_group, subscriptions } = subscribe;
    let client = ClientHash::of(&context.client_id);
    consumers.liveness.record_heartbeat(client);
    let mut topics = BTreeSet::new();
    for (name, filter) in subscriptions {
        match consumers.kernel.state.topic(name.as_str()) {
            Some(topic) => {
                topics.insert(topic.id);
                count(consumers, consumer_group, topic.id, &context.client_id, filter).await?;
            }
            None => {
                let expected = &consumers.subscriptions.expected;
                expected.insert(name.as_str(), consumer_group, &context.client_id, filter);
            }
        }
    }
    if let Some(group) = consumers.kernel.state.consumer_group(consumer_group.as_str()) {
        consumers.subscriptions.reads_only(group.id, client, &topics);
    }
    Ok(GroupResponse::Done)
}

/// The topic was created; nothing is stored in it yet.
pub(crate) async fn expected_is_there(
    consumers: &Consumers,
    name: &str,
    topic: TopicId,
) -> Result<(), Ended> {
    for (consumer_group, client_id, filter) in consumers.subscriptions.expected.take(name) {
        count(consumers, &consumer_group, topic, &client_id, &filter).await?;
    }
    Ok(())
}

async fn count(
    consumers: &Consumers,
    consumer_group: &ConsumerGroupName,
    topic: TopicId,
    client_id: &str,
    filter: &Filter,
) -> Result<(), Ended> {
    let joined = async {
        let group = consumers.consumer_group_or_create(consumer_group).await?;
        join(consumers, (group.id, topic), (ClientHash::of(client_id), client_id), filter).await
    };
    match joined.await {
        // One filter too many, or a group that may not be created: the client's receives report it. The request
        // at hand may be another client's first send.
        Ok(_) | Err(Ended::Refused(_)) => Ok(()),
        Err(ended) => Err(ended),
    }
}
