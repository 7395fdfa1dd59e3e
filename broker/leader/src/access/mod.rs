//! Users, roles and quota rules, on the leader of the home group.

pub(crate) mod pages;
pub(crate) mod quotas;
pub(crate) mod roles;
pub(crate) mod users;

use std::sync::Arc;

use crate::kernel::Kernel;

pub(crate) struct AccessControl {
    kernel: Arc<Kernel>,
    /// Held from the check of a change of users, or the numbering of audit events, until the entry is applied.
    user_change: Arc<tokio::sync::Mutex<()>>,
}

impl AccessControl {
    pub(crate) fn new(kernel: &Arc<Kernel>) -> Arc<Self> {
        Arc::new(Self { kernel: Arc::clone(kernel), user_change: Arc::default() })
    }

    /// No user or role changes until the guard is dropped.
    pub(crate) async fn pause_changes(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.user_change.lock().await
    }
}
