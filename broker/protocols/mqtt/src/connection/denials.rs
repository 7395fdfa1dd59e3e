//! A message that the client may not receive waits or is skipped. A move to another role is a revoke and a grant, and
//! must not lose what arrives between them.
//!
//! | The rules still allow | The message |
//! |---|---|
//! | a subscription that it matches, so a Deny names it | is skipped |
//! | no message of any subscription | waits, since it holds nothing up |
//! | only other messages | waits with them for [`GRANT_WAIT`] after a change of the rules, and is then skipped |

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Connection;
use crate::counters::add;
use crate::filters::matching;

const GRANT_WAIT: Duration = Duration::from_secs(30);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// Since when a subscription of the connection is denied as a whole.
#[derive(Default)]
pub struct Denials(Option<Instant>);

impl Connection {
    /// Returns `true` if the message must be offered again, and `false` if it is to be skipped.
    pub(super) fn hold_denied(&mut self, subject: &str) -> bool {
        let filters =
            Vec::from_iter(matching(&self.subscriptions, |of| &of.filter, subject).map(|of| &of.filter));
        let mut is_held = false;
        if !filters.is_empty() && !filters.iter().any(|filter| self.link.may_subscribe(filter)) {
            if self.denials.0.is_none() {
                filters.iter().for_each(|filter| self.link.note_denied(filter));
            }
            let is_grant_expected = self.denials.0.get_or_insert_with(Instant::now).elapsed() < GRANT_WAIT
                && self.front.devices.router().guard().have_users_changed_within(GRANT_WAIT);
            is_held = is_grant_expected
                || !self.subscriptions.iter().any(|of| self.link.may_receive_part_of(&of.filter));
        }
        if !is_held {
            add(&self.front.counters.messages_denied, 1);
        } else if !std::mem::replace(&mut self.deliveries.is_waiting, true) {
            self.spawn(sleep(CHECK_INTERVAL), |connection, ()| connection.deliveries.is_waiting = false);
        }
        is_held
    }

    /// For each message that is allowed.
    pub(super) fn end_denials(&mut self) {
        self.denials.0.take_if(|_| self.subscriptions.iter().all(|of| self.link.may_subscribe(&of.filter)));
    }
}
