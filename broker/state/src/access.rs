//! What a leader asks about users ([`access`](super::applied::access)).

use std::sync::Arc;

use ledgermq_access::User;

use super::machine::BrokerState;

impl BrokerState {
    /// Log index of the last change of users; 0 before the first.
    pub fn access_changed(&self) -> u64 {
        self.applied_state().access.changed
    }

    /// All users, and the change that made them so.
    pub fn users(&self) -> (u64, Vec<Arc<User>>) {
        let applied = self.applied_state();
        (applied.access.changed, applied.access.users.values().cloned().collect())
    }

    pub fn user(&self, name: &str) -> Option<Arc<User>> {
        self.applied_state().access.user(name).cloned()
    }
}
