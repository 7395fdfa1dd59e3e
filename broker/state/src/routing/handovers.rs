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

use super::Routing;
use super::commands::generation::HandOverSends;
use crate::encoding::record::alone;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::window::{HALF_KEY_SEED, WindowEntry, WindowKey};
use crate::message::append::AppendedMessage;
use crate::message::fingerprint::Fingerprint;
use crate::names::TopicId;

alone! { LastHandover => UnixMillis, Routing.last_handover }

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

impl Routing {
    pub(crate) fn hand_over_sends(&mut self, kernel: &mut Kernel, command: &HandOverSends) {
        let stored_at = kernel.scalars.now;
        for &key in &command.keys {
            // More than once only if an expired marker had hidden later ones.
            while self.is_handed_over(kernel, key) == command.is_taken_back {
                let key = WindowKey::of_handover(key, self.markers_of(kernel, key)).get();
                kernel.window.insert(WindowEntry { key, queue: 0, offset: 0, stored_at });
                self.last_handover = stored_at;
                kernel.dirty.insert(RecordKey::LastHandover(Alone));
            }
        }
    }

    pub(crate) fn has_handed_over_batch(&self, kernel: &Kernel, topic: TopicId, identity: u128) -> bool {
        self.is_closed_to(kernel, topic)
            || (self.may_have_markers(kernel)
                && self.is_handed_over(kernel, HandOverSends::key_of_batch(topic, identity)))
    }

    fn may_have_markers(&self, kernel: &Kernel) -> bool {
        let last = self.last_handover;
        last.get() > 0 && kernel.scalars.now.saturating_ms_since(last) <= MESSAGE_ID_WINDOW_MS
    }

    fn is_handed_over(&self, kernel: &Kernel, key: u64) -> bool {
        self.markers_of(kernel, key) % 2 == 1
    }

    fn markers_of(&self, kernel: &Kernel, key: u64) -> u32 {
        (0..u32::MAX)
            .take_while(|number| kernel.window.find(WindowKey::of_handover(key, *number)).is_some())
            .count() as u32
    }

    /// Whether [`Self::has_handed_over`] can be true for any message.
    pub(crate) fn may_have_handed_over(&self, kernel: &Kernel) -> bool {
        self.may_have_markers(kernel) || self.is_closed()
    }

    /// Whether storing the message would store one that was handed over. A [closed](crate::routing::removal) group has handed
    /// over all.
    pub(crate) fn has_handed_over(&self, kernel: &Kernel, topic: TopicId, message: &AppendedMessage) -> bool {
        let key = WindowKey::new(SEND_HANDOVERS, topic, message);
        let half =
            || WindowKey::seeded(HALF_KEY_SEED, SEND_HANDOVERS, topic, &message.id, || message.fingerprint());
        (self.is_closed_to(kernel, topic) || self.is_handed_over(kernel, short(key)))
            && kernel.window.find(key).or_else(|| kernel.window.find(half())).is_none()
    }
}
