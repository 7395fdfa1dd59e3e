//! What this node knows of topics, users and quotas, and what it tells nameservers.
//!
//! [`directory`] changes topics and lists them. [`topics`] finds the broker groups of a topic, [`send_targets`] chooses
//! among them, and [`catalog`] has their partition numbers; these three only cache the leaders' state.

mod audit_log;
pub mod catalog;
mod creation;
pub mod directory;
mod quotas;
pub mod registry_client;
pub mod route_updates;
pub(crate) mod runs;
pub mod send_targets;
mod subscribers;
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
    drafts: Arc<directory::Drafts>,
}

impl Metadata {
    pub(crate) fn new(router: Router) -> Self {
        Self { router, topics: Arc::default(), catalog: Arc::default(), drafts: Arc::default() }
    }
}
