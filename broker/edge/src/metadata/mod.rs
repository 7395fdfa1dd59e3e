//! What this node knows of topics, users and quotas, and what it tells nameservers.
//!
//! [`topics`] finds the broker groups of a topic, [`send_targets`] chooses among them, and [`catalog`] numbers their queues
//! as partitions. All of it is a cache of the leaders' state.

pub mod catalog;
mod quotas;
pub mod registry_client;
pub mod route_updates;
pub mod send_targets;
mod topic_list;
pub mod topics;
mod users;

use std::collections::BTreeMap;
use std::sync::Arc;

use ledgermq_common::{GroupName, TopicName};
use parking_lot::Mutex;

use self::catalog::CatalogCache;
use self::topics::CachedTopic;
use crate::routing::Router;

/// Looks up topics, and keeps the copies of users and quotas current.
#[derive(Clone)]
pub struct Metadata {
    router: Router,
    topics: Arc<Mutex<BTreeMap<(TopicName, GroupName), CachedTopic>>>,
    catalog: Arc<CatalogCache>,
}

impl Metadata {
    pub(crate) fn new(router: Router) -> Self {
        Self { router, topics: Arc::default(), catalog: Arc::default() }
    }
}
