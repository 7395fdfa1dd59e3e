//! Wake-ups for long polls that read queues by offset. They do not compete for messages, so an arrival wakes all
//! watchers of its queue.

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::QueueId;
use ledgermq_state::TopicId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::long_poll::Wakeup;
use super::waiters::{PollingFull, WaiterCount};

/// Pairs of a long poll and a queue, in one broker group.
const WATCHED_MAX: usize = 1_000_000;

#[derive(Debug, Default)]
pub(crate) struct QueueWatchers(Mutex<Watched>);

#[derive(Debug, Default)]
struct Watched {
    next_number: u64,
    by_queue: BTreeMap<(TopicId, QueueId, u64), Arc<Notify>>,
}

/// A registered long poll. Dropping it removes the registration.
#[derive(Debug)]
pub(crate) struct QueueWatch {
    watchers: Arc<QueueWatchers>,
    count: Arc<WaiterCount>,
    number: u64,
    queues: Vec<(TopicId, QueueId)>,
    notify: Arc<Notify>,
}

impl QueueWatchers {
    pub fn watch(
        self: &Arc<Self>,
        queues: Vec<(TopicId, QueueId)>,
        count: &Arc<WaiterCount>,
    ) -> Result<QueueWatch, PollingFull> {
        let notify = Arc::new(Notify::new());
        let mut watched = self.0.lock();
        if watched.by_queue.len() + queues.len() > WATCHED_MAX {
            return Err(PollingFull);
        }
        count.enter()?;
        let number = watched.next_number;
        watched.next_number += 1;
        watched
            .by_queue
            .extend(queues.iter().map(|&(topic, queue)| ((topic, queue, number), Arc::clone(&notify))));
        Ok(QueueWatch { watchers: Arc::clone(self), count: Arc::clone(count), number, queues, notify })
    }

    pub fn messages_arrived(&self, topic: TopicId, queue: QueueId) {
        let watched = self.0.lock();
        watched
            .by_queue
            .range((topic, queue, 0)..=(topic, queue, u64::MAX))
            .for_each(|(_, of)| of.notify_one());
    }
}

impl Wakeup for QueueWatch {
    /// A notification is stored until it is awaited, so none can be lost.
    fn arm(&mut self) {}

    async fn woken(&mut self) {
        self.notify.notified().await;
    }
}

impl Drop for QueueWatch {
    fn drop(&mut self) {
        self.count.leave();
        let mut watched = self.watchers.0.lock();
        for &(topic, queue) in &self.queues {
            watched.by_queue.remove(&(topic, queue, self.number));
        }
    }
}
