//! Sends that another broker group has taken over (ADR 0085).
//!
//! A handover is a marker in the deduplication window, which bounds, persists and expires it. The window removes
//! nothing early, so taking a send back adds another marker, and a send is handed over while their number is odd.
//!
//! Invariant: after its handover, a send is either in the window already or rejected. The response to "do you have
//! it?" is therefore final until it is taken back.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `LastHandover` | `n` 4 | the log time; sends look for markers only while the window can have one |

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::features::SEND_HANDOVERS;
use ledgermq_common::limits::MESSAGE_ID_WINDOW_MS;

use super::Applied;
use super::transactions::HALF_KEY_SEED;
use super::window::{WindowEntry, WindowKey};
use crate::answer::Answer;
use crate::command::{AppendedMessage, Command, Fingerprint, HandOverSends};
use crate::names::TopicId;
use crate::records::{Alone, RecordKey, alone};

alone! { LastHandover: b"n\x04", UnixMillis, generations.last_handover }

impl HandOverSends {
    pub fn key_of_message(topic: TopicId, id: &str, fingerprint: Fingerprint) -> u64 {
        short(WindowKey::known_by(SEND_HANDOVERS, topic, id, fingerprint))
    }

    pub fn key_of_batch(topic: TopicId, identity: u128) -> u64 {
        short(WindowKey::of_batch(topic, identity))
    }
}

/// The half that depends on the content. A collision only makes an edge route a send again.
fn short(key: WindowKey) -> u64 {
    (key.get() >> 64) as u64
}

impl Applied {
    pub(super) fn hand_over_sends(&mut self, command: &HandOverSends) -> Answer {
        let stored_at = self.scalars.now;
        for &key in &command.keys {
            // More than once only if an expired marker had hidden later ones.
            while self.is_handed_over(key) == command.is_taken_back {
                let key = WindowKey::of_handover(key, self.markers_of(key)).get();
                self.window.insert(WindowEntry { key, queue: 0, offset: 0, stored_at });
                self.generations.last_handover = stored_at;
                self.dirty.insert(RecordKey::LastHandover(Alone));
            }
        }
        Answer::Noted
    }

    /// Whether the command would store a message that was handed over. A [closed](super::removal) group has handed over all.
    pub(super) fn has_handed_over(&self, command: &Command) -> bool {
        if !self.may_have_markers() && !self.is_closed() {
            return false;
        }
        let is_rejected = |topic: TopicId, message: &AppendedMessage| {
            let key = WindowKey::new(SEND_HANDOVERS, topic, message);
            let half = || {
                WindowKey::seeded(HALF_KEY_SEED, SEND_HANDOVERS, topic, &message.id, || message.fingerprint())
            };
            (self.is_closed_to(topic) || self.is_handed_over(short(key)))
                && self.window.find(key).or_else(|| self.window.find(half())).is_none()
        };
        match command {
            Command::AppendMessages(of) => of.messages.iter().any(|message| is_rejected(of.topic, message)),
            Command::AppendDelayed(of) => {
                of.messages.iter().any(|(_, message)| is_rejected(of.topic, message))
            }
            Command::AppendHalves(of) => of.halves.iter().any(|half| is_rejected(of.topic, &half.message)),
            Command::StoreBatch(of) => {
                of.messages.iter().any(|(topic, message)| is_rejected(*topic, message))
            }
            Command::AppendInOrder(of) if self.is_closed() => {
                of.append.messages.iter().any(|message| is_rejected(of.append.topic, message))
            }
            _ => false,
        }
    }

    pub(super) fn has_handed_over_batch(&self, topic: TopicId, identity: u128) -> bool {
        self.is_closed_to(topic)
            || (self.may_have_markers() && self.is_handed_over(HandOverSends::key_of_batch(topic, identity)))
    }

    fn may_have_markers(&self) -> bool {
        let last = self.generations.last_handover;
        last.get() > 0 && self.scalars.now.saturating_ms_since(last) <= MESSAGE_ID_WINDOW_MS
    }

    fn is_handed_over(&self, key: u64) -> bool {
        self.markers_of(key) % 2 == 1
    }

    fn markers_of(&self, key: u64) -> u32 {
        (0..u32::MAX)
            .take_while(|number| self.window.find(WindowKey::of_handover(key, *number)).is_some())
            .count() as u32
    }
}
