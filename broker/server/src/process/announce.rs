//! Telling the nameservers what this node leads.
//!
//! A group is announced while this node leads it and may answer for it: at once when it begins to,
//! and when its topics or members change; the client of the registry repeats it as a heartbeat. Nothing waits
//! for a nameserver, and none is needed to serve.

use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::names::TRACE_TOPIC;
use ledgermq_common::{LogIndex, TopicName, features};
use ledgermq_edge::metadata::registry_client::{Announcement, RegistryClient};
use ledgermq_edge::metadata::route_updates::{ListVersion, TopicRoutes};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::request::TopicDescription;
use ledgermq_peers::Connect;
use ledgermq_state::{BrokerState, RouteVersion, TopicView};
use tokio::sync::watch;

use crate::config::TopicsSection;
use crate::execution::{HostedGroup, describe_topic};
use crate::node::cluster_map::MapKeeper;

/// Topics created one after the other are announced together.
const TOPIC_CHANGES_PAUSE: Duration = Duration::from_millis(200);

/// Announces until the group is gone or `leaving` turns true.
pub async fn announce(
    hosted: Weak<HostedGroup>,
    maps: Arc<MapKeeper>,
    settings: TopicsSection,
    nameservers: Vec<String>,
    connect: Arc<dyn Connect>,
    guard: Arc<Guard>,
    mut leaving: watch::Receiver<bool>,
) {
    let Some((mut leadership, mut topic_changes)) =
        hosted.upgrade().map(|hosted| (hosted.raft_leadership(), hosted.topic_changes()))
    else {
        return;
    };
    let (sender, announcement) = watch::channel(None);
    let _registry = RegistryClient::start(&nameservers, announcement, connect, &guard);
    let mut version = 0;
    let mut map_changes = maps.changes();
    while !*leaving.borrow_and_update() {
        let now = *leadership.borrow_and_update();
        topic_changes.borrow_and_update();
        let Some(hosted) = hosted.upgrade() else { return };
        version += 1;
        map_changes.mark_unchanged();
        let cluster = Arc::clone(&maps.map().view);
        let led = cluster.groups.get(hosted.name()).filter(|_| now.is_leader_ready);
        sender.send_replace(led.map(|group| Announcement {
            cluster: cluster.name.clone(),
            group: group.clone(),
            identity: hosted.group().identity(),
            leader: hosted.group().node(),
            term: now.term,
            cluster_groups: cluster.groups.values().map(|it| (it.name.to_string(), it.id.get())).collect(),
            auto_create_topics: settings.auto_create,
            default_queues: settings.default_queues,
            topics_version: version,
            topics: Arc::new(Routes(Arc::clone(hosted.state()))),
        }));
        drop(hosted);
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() { return },
            _ = topic_changes.changed() => tokio::time::sleep(TOPIC_CHANGES_PAUSE).await,
            _ = map_changes.changed() => {}
            _ = leaving.changed() => {}
        }
    }
    sender.send_replace(None);
}

#[derive(Debug)]
struct Routes(Arc<BrokerState>);

impl TopicRoutes for Routes {
    fn version(&self) -> ListVersion {
        list_version(self.0.route_version())
    }

    fn changed_since(&self, since: ListVersion, max: usize) -> Option<(ListVersion, Vec<String>)> {
        let since = RouteVersion { index: LogIndex(since.index), log_time: UnixMillis(since.log_time_ms) };
        self.0.route_changes(since, max).map(|(reached, names)| (list_version(reached), names))
    }

    fn topic(&self, name: &str) -> Option<TopicDescription> {
        listed(&self.0.topic(name)?)
    }

    fn topic_after(&self, name: &str) -> Option<TopicDescription> {
        let mut later =
            std::iter::successors(self.0.topic_after(name), |topic| self.0.topic_after(&topic.name));
        later.find_map(|topic| listed(&topic))
    }

    fn runs_since_ms(&self) -> Option<u64> {
        self.0.runs_since().map(UnixMillis::get)
    }

    fn reopened_ms(&self) -> u64 {
        self.0.reopened().get()
    }

    fn revoked_perm(&self) -> u8 {
        self.0.revoked_perm()
    }
}

fn list_version(version: RouteVersion) -> ListVersion {
    ListVersion { index: version.index.get(), log_time_ms: version.log_time.get() }
}

/// An older nameserver rejects the whole list if it cannot parse one name, so such topics are left out. The first
/// release also rejects the trace topic. Newer nameservers ask the leader for a topic that is not listed.
fn listed(topic: &TopicView) -> Option<TopicDescription> {
    let is_listed = |name: &TopicName| name.as_str() != TRACE_TOPIC && name.feature_level() == features::BASE;
    describe_topic(topic).filter(|topic| is_listed(&topic.name))
}
