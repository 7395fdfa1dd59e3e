//! The response to a send that a quota delays. It never leaves the node of the leader.

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::future::BoxFuture;
use tokio::time::Instant;

/// The right of a charged send to run at a later time. Dropping it removes the send from its queue.
#[derive(Debug, Clone)]
pub struct Turn(pub(crate) Arc<dyn QueuedSend>);

#[async_trait]
pub(crate) trait QueuedSend: Debug + Send + Sync {
    fn due(&self) -> Instant;

    /// Returns when the send is due or `interrupted` completes, and all earlier sends of its queue have started.
    /// From then on the quota lets the send pass.
    async fn comes(&self, interrupted: BoxFuture<'_, ()>);

    /// Lets the next send of the queue start.
    fn started(&self);
}

impl PartialEq for Turn {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}
