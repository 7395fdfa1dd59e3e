//! Delayed messages: sent, sent again, and recalled before their time, at it, and behind it.

use ledgermq_common::message::{Message, MessageProperties};
use ledgermq_edge::request::{Recall, Stored, StoredAs};

use super::sending::{message_to, topic_named};
use super::*;

/// How often a producer recalls a delayed message.
const RECALL_SHARE: f64 = 0.4;
/// How often it asks a second time, as if the first answer had been lost.
const RECALL_AGAIN_SHARE: f64 = 0.3;
const DELAY_MS_MAX: u64 = 2_000;
/// How often a delayed send that was answered is sent once more.
const AGAIN_SHARE: f64 = 0.15;

impl Client {
    /// Repeats until the send is answered, and recalls some. Returns the recall.
    pub(super) async fn send_delayed(&mut self, id: &str, body: &Bytes) -> Option<GroupRequest> {
        let delay_ms = self.random.random_range(0..DELAY_MS_MAX);
        let deliver_at_ms = Some(EPOCH.get() + self.oracle.now_ms() + delay_ms);
        let properties = MessageProperties { deliver_at_ms, ..MessageProperties::default() };
        let message = Message { properties, ..message_to(Book::Reminders, id, body) };
        let at = self.schedule(&message).await?;
        let place = match at.place {
            StoredAs::Queue { queue, offset } => queue.map(|queue| (queue, offset)),
            _ => None,
        };
        self.oracle.delayed_answered(&self.who, id, place);
        if self.random.random_bool(AGAIN_SHARE) {
            // By now it may have fired, and another may lead.
            self.pause(delay_ms).await;
            let again = self.schedule(&message).await?;
            if (again.place != at.place || !again.is_repeat) && !self.oracle.has_expired(Book::Reminders, id)
            {
                self.oracle
                    .violate(format_args!("{}: {id} was answered {at:?} and then {again:?}", self.who));
            }
        }
        let StoredAs::Delayed(handle) = at.place else { return None };
        if !self.random.random_bool(RECALL_SHARE) {
            return None;
        }
        self.pause(delay_ms).await;
        let recall = GroupRequest::Recall(Recall { topic: topic_named(Book::Reminders.topic()), handle });
        self.recall(id, &recall).await;
        if self.random.random_bool(RECALL_AGAIN_SHARE) {
            // By now its time has come.
            self.pause(delay_ms).await;
            self.recall(id, &recall).await;
        }
        Some(recall)
    }

    async fn schedule(&mut self, message: &Message) -> Option<Stored> {
        loop {
            let Ok(answer) = self.send_once(message).await else { continue };
            return match &answer {
                GroupResponse::Stored(stored) if stored.len() == 1 => stored.first().copied(),
                answer
                    if sending::is_expired_id(answer)
                        && self.oracle.has_expired(Book::Reminders, &message.id) =>
                {
                    None
                }
                answer => {
                    self.is_surprised("a delayed send", answer);
                    None
                }
            };
        }
    }

    pub(super) async fn recall(&mut self, id: &str, request: &GroupRequest) {
        match self.insist(request).await {
            // Its text may be purged with the log.
            GroupResponse::Recalled(message) if message.is_empty() || message == id => {
                self.oracle.recall_answered(&self.who, id, true);
            }
            GroupResponse::Refused(refused) if refused.code == Code::PreconditionFailed => {
                self.oracle.recall_answered(&self.who, id, false);
            }
            answer => self.is_surprised("a recall", &answer),
        }
    }
}
