//! A principal ends with the credential that proved it, which matters where a client authenticates only once.
//!
//! A principal names the copy of the users that admitted it. For each user, a node remembers the last of its own
//! copies in which that user was missing, was disabled, or had another secret. That is exact for this node's clients,
//! and never rejects a valid principal of a node that has seen other copies.

use std::collections::HashMap;
use std::sync::Arc;

use ledgermq_access::Users;
use ledgermq_common::names::excerpt;
use tokio::time::{Instant, sleep};

use super::{AccessMode, Guard, Known};
use crate::request::{Asker, CallContext};

/// The lowest valid [`Asker::users_at`] of the enabled users whose credentials have changed since this node started.
pub(super) type ValidFrom = HashMap<Arc<str>, u64>;

impl Known {
    pub(super) fn valid_from_after(&self, changed: u64, users: &Users) -> ValidFrom {
        let limits = users.enabled().filter_map(|user| {
            let is_same = self.users.is_enabled(&**user) && self.users.has_same_secret(user, users);
            let from = if is_same { *self.valid_from.get(user)? } else { self.changed + 1 };
            // After a restore the log index goes back.
            Some((Arc::clone(user), from.min(changed)))
        });
        limits.collect()
    }

    fn has_revoked(&self, asker: &Asker) -> bool {
        !self.users.is_enabled(asker.principal()) || self.is_outdated(asker) || asker.has_expired()
    }

    pub(super) fn is_outdated(&self, asker: &Asker) -> bool {
        self.valid_from.get(&asker.user).is_some_and(|from| asker.users_at < *from)
    }
}

impl Guard {
    /// Whether a connection must end, because its principal may do nothing any more, its password has changed, its
    /// token has expired or has lost its key, or this node cannot tell.
    pub fn has_revoked(&self, context: &CallContext) -> bool {
        let Some(asker) = context.asker.as_ref().filter(|_| !self.lets_everybody_in()) else { return false };
        self.known.borrow().as_ref().is_some_and(|known| known.has_revoked(asker))
            || asker.signed_by.is_some_and(|key| self.issuers.have_withdrawn(key))
            || self.refuses_as_stale()
    }

    /// After a change other than of the users that may make [`Self::has_revoked`] hold.
    pub(crate) fn wake_connections(&self) {
        self.known.send_modify(|_| ());
    }

    /// For each request on a connection that has authenticated once: a permissive node counts and logs it if an
    /// enforcing one would not keep the connection.
    pub fn count_unauthenticated(&self, context: &CallContext) {
        if self.mode != AccessMode::Permissive {
            return;
        }
        let why = match (self.known.borrow().as_ref(), &context.asker) {
            (Some(_), None) => "the connection has no user, or its password was wrong".to_owned(),
            (Some(known), Some(asker)) if known.has_revoked(asker) => {
                format!("the credential of user {} is no longer valid", excerpt(&asker.user))
            }
            _ => return,
        };
        self.note_failed_sign_in(None, context.origin().1, &why);
    }

    /// A long poll ends, without an error, when the caller's token expires. The next one needs a new token.
    pub fn poll_end(&self, context: &CallContext, wanted: Instant) -> Instant {
        let asker = context.asker.as_ref().filter(|_| !self.lets_everybody_in());
        let expires = asker.and_then(Asker::lifetime).and_then(|left| Instant::now().checked_add(left));
        expires.map_or(wanted, |expires| wanted.min(expires))
    }

    /// Returns when [`Self::has_revoked`] holds.
    pub async fn revoked(&self, context: &CallContext) {
        let mut known = self.known.subscribe();
        let expiring = context.asker.as_ref().filter(|_| !self.lets_everybody_in());
        while !self.has_revoked(context) {
            let lifetime = expiring.and_then(Asker::lifetime);
            tokio::select! {
                _ = known.changed() => {}
                () = sleep(lifetime.unwrap_or_default()), if lifetime.is_some() => {}
            }
        }
    }

    /// Never returns.
    pub(crate) async fn at_each_change(&self, act: impl Fn()) {
        let mut known = self.known.subscribe();
        while known.changed().await.is_ok() {
            act();
        }
    }
}
