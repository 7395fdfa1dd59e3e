//! Compares this node's clock and settings with those of all other nodes, for its [`Agreement`].
//!
//! The file `clock` in the data directory has the time at which the node last ran, and its pauses. It only postpones
//! deletions; without it, the log time stands in.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::steady_clock::SteadyClock;
use ledgermq_common::{GroupId, NodeId};
use ledgermq_edge::routing::forward::channel::open_channel;
use ledgermq_proto::admin::CheckHealthRequest;
use ledgermq_proto::forward::agreement_client::AgreementClient;
use ledgermq_proto::forward::agreement_server::{self, AgreementServer};
use ledgermq_proto::forward::{CompareRequest, NodeProfile};
use serde_json::Value;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

use crate::config::{BrokerConfig, NodeEntry, SHARED_KEYS};
use crate::execution::agreement::{Agreement, ClockRecord, Profile, SharedSettings, Verdict};
use crate::node::Node;
use crate::node::peers::admin_of;

const FILE: &str = "clock";
const INTERVAL: Duration = Duration::from_secs(2);
/// While the node has no verdict, or a bad one.
const SHORT_INTERVAL: Duration = Duration::from_millis(500);
/// Between two rounds that peers ask for.
const PAUSE: Duration = Duration::from_millis(20);
/// A slower call continues during the next rounds.
const ROUND_TIME: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(10);
const SAVE_INTERVAL: Duration = Duration::from_secs(10 * 60);

/// Blocks.
pub fn agreement(config: &BrokerConfig, clock: SteadyClock) -> Agreement {
    let path = config.storage.data_dir.join(FILE);
    let record = match std::fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            tracing::warn!(path = %path.display(), %error, "failed to read the time of the last run; using the log time");
            None
        }
        read => read.ok(),
    };
    Agreement::new(config.node_id(), clock, shared_settings(config), record)
}

fn shared_settings(config: &BrokerConfig) -> SharedSettings {
    let tree = serde_json::to_value(config).unwrap_or_default();
    let of_key = |key: &&str| {
        let mut value = key.split('.').try_fold(&tree, |value, part| value.get(part))?.clone();
        if let Value::Array(items) = &mut value {
            items.sort_by_key(ToString::to_string);
        }
        Some(((*key).to_owned(), value.to_string()))
    };
    SHARED_KEYS.iter().filter_map(of_key).collect()
}

#[derive(Clone)]
pub struct Comparison {
    node: Arc<Node>,
    /// A peer has started.
    wanted: Arc<Notify>,
}

#[tonic::async_trait]
impl agreement_server::Agreement for Comparison {
    async fn compare(&self, request: Request<CompareRequest>) -> Result<Response<NodeProfile>, Status> {
        if request.get_ref().is_new {
            self.wanted.notify_one();
        }
        let Profile { system, confirmed, is_outvoted, is_continuous, running, pauses_ms, settings } =
            self.node.agreement().profile();
        Ok(Response::new(NodeProfile {
            cluster: self.node.cluster().to_owned(),
            node: self.node.id().get(),
            system_ms: system.unwrap_or_default().get(),
            confirmed_ms: confirmed.map(UnixMillis::get),
            is_outvoted,
            is_continuous,
            running_ms: running.as_millis().try_into().unwrap_or(u64::MAX),
            pauses_ms,
            settings: settings.unwrap_or_default(),
        }))
    }
}

impl Comparison {
    /// A node without peers knows the time on return.
    pub fn new(node: Arc<Node>) -> Self {
        let comparison = Self { node, wanted: Arc::default() };
        comparison.decide();
        comparison
    }

    /// For the peer port.
    pub fn service(&self) -> AgreementServer<Self> {
        AgreementServer::new(self.clone())
    }

    /// Drops `starting` when the time is known, or each peer has been asked once.
    pub async fn run(self, starting: oneshot::Sender<()>) {
        let (agreement, mut starting) = (self.node.agreement(), Some(starting));
        let (mut channels, mut reported) = (BTreeMap::new(), Reported::default());
        let (mut calls, mut asked) = (JoinSet::new(), BTreeSet::new());
        for round in 0u64.. {
            let (map, before) = (self.node.map(), agreement.standing().verdict);
            // Peers must learn at once that this node is no candidate for leadership, or is one again.
            let is_new = round == 0 || !agreement.knows_time() || reported.is_changed;
            let mut known: BTreeMap<String, Channel> = std::mem::take(&mut channels);
            let others = map.nodes.iter().filter(|entry| entry.id != self.node.id().get());
            for peer in others.filter(|entry| asked.insert(entry.id)) {
                let (this, channel, peer) = (self.clone(), known.remove(&peer.peer), peer.clone());
                calls.spawn(async move {
                    (peer.id, timeout(CALL_TIMEOUT, this.ask(&peer, channel, is_new)).await)
                });
            }
            let round_end = Instant::now() + ROUND_TIME;
            while let Ok(Some(Ok((peer, response)))) = timeout_at(round_end, calls.join_next()).await {
                asked.remove(&peer);
                channels.extend(response.ok().flatten());
                if before == Verdict::Unheard {
                    self.decide();
                }
                starting.take_if(|_| agreement.knows_time());
            }
            agreement.note_all_asked();
            self.decide();
            starting.take();
            reported.update(&self.node).await;
            sleep(PAUSE).await;
            if !reported.is_changed {
                let is_agreed = agreement.standing().verdict == Verdict::Agreed;
                // The timeout is the normal case.
                let _ =
                    timeout(if is_agreed { INTERVAL } else { SHORT_INTERVAL }, self.wanted.notified()).await;
            }
        }
    }

    fn decide(&self) {
        let map = self.node.map();
        let hosted = self.node.config().hosted_groups().filter_map(|entry| map.group(GroupId(entry.id)));
        let voters = hosted
            .map(|group| (GroupId(group.id), self.node.members_of(group).into_iter().map(NodeId).collect()));
        let nodes = Vec::from_iter(map.nodes.iter().map(|entry| NodeId(entry.id)));
        self.node.agreement().decide(voters.collect(), &nodes);
    }

    /// Returns the connection for the next round.
    async fn ask(
        &self,
        peer: &NodeEntry,
        channel: Option<Channel>,
        is_new: bool,
    ) -> Option<(String, Channel)> {
        let connect = async || open_channel(self.node.peer_tls().clone(), &peer.peer).await.ok();
        let call = async |channel: Channel| {
            let asked = Instant::now();
            let response = AgreementClient::new(channel.clone()).compare(CompareRequest { is_new }).await;
            (response, asked.elapsed(), channel)
        };
        let was_open = channel.is_some();
        let mut called = call(if let Some(channel) = channel { channel } else { connect().await? }).await;
        if was_open && called.0.as_ref().is_err_and(|status| status.code() != Code::Unimplemented) {
            // The peer may have restarted.
            called = call(connect().await?).await;
        }
        let (profile, round_trip) = match called.0.map(Response::into_inner) {
            Ok(told) if told.node == peer.id && told.cluster == self.node.cluster() => {
                (profile_of(told), called.1)
            }
            Err(status) if status.code() == Code::Unimplemented => self.ask_older_release(peer).await?,
            _ => return None,
        };
        self.node.agreement().hear(NodeId(peer.id), profile, round_trip);
        Some((peer.peer.clone(), called.2))
    }

    /// Its health report has its time, unless it is older than that call too.
    async fn ask_older_release(&self, peer: &NodeEntry) -> Option<(Profile, Duration)> {
        let mut admin = admin_of(&self.node, peer.id, &peer.peer).await?;
        let asked = Instant::now();
        let system = match admin.check_health(CheckHealthRequest { only_by_this_node: true }).await {
            Ok(report) => Some(UnixMillis(report.get_ref().checked_ms)),
            Err(status) if status.code() == Code::Unimplemented => None,
            Err(_) => return None,
        };
        Some((Profile { system, ..Profile::default() }, asked.elapsed()))
    }
}

fn profile_of(told: NodeProfile) -> Profile {
    Profile {
        system: Some(UnixMillis(told.system_ms)),
        confirmed: told.confirmed_ms.map(UnixMillis),
        is_outvoted: told.is_outvoted,
        is_continuous: told.is_continuous,
        running: Duration::from_millis(told.running_ms),
        pauses_ms: told.pauses_ms,
        settings: Some(told.settings),
    }
}

/// What the log and the file `clock` have been told.
#[derive(Default)]
struct Reported {
    is_outvoted: bool,
    /// `is_outvoted` changed in the last round.
    is_changed: bool,
    problem: Option<Verdict>,
    saved: Option<(ClockRecord, Instant)>,
}

impl Reported {
    async fn update(&mut self, node: &Node) {
        let verdict = node.agreement().standing().verdict;
        let is_outvoted = verdict == Verdict::Outvoted;
        self.is_changed = std::mem::replace(&mut self.is_outvoted, is_outvoted) != is_outvoted;
        let problem = clock_problem(node);
        if verdict != Verdict::Unheard {
            let before = std::mem::replace(&mut self.problem, problem.as_ref().map(|_| verdict));
            match problem {
                Some(problem) if before != self.problem => tracing::error!("{problem}"),
                None if before.is_some() => tracing::info!("this node's clock agrees with a majority again"),
                _ => {}
            }
        }

        let Some(record) = node.agreement().record() else { return };
        let (saved, saved_at) = self.saved.get_or_insert_with(|| (record.without_pauses(), Instant::now()));
        let has_new_pauses = !saved.has_same_pauses(&record);
        if !has_new_pauses && saved_at.elapsed() < SAVE_INTERVAL && !node.agreement().is_record_ahead() {
            return;
        }
        if let Some(notice) = pause_notice(node).filter(|_| has_new_pauses) {
            tracing::warn!("{notice}");
        }
        (*saved, *saved_at) = (record.clone(), Instant::now());
        let directory = node.config().storage.data_dir.clone();
        match tokio::task::spawn_blocking(move || save(&directory, &record)).await {
            Ok(Ok(())) => node.agreement().note_saved(saved),
            Ok(Err(error)) => tracing::warn!(%error, "failed to record the time of this run"),
            Err(_) => {}
        }
    }
}

fn save(directory: &Path, record: &ClockRecord) -> std::io::Result<()> {
    let partial = directory.join(FILE).with_extension("partial");
    let mut file = std::fs::File::create(&partial)?;
    file.write_all(&serde_json::to_vec(record)?)?;
    file.sync_all()?;
    std::fs::rename(partial, directory.join(FILE))?;
    std::fs::File::open(directory)?.sync_all()
}

/// Describes a system clock that no majority agrees with.
pub fn clock_problem(node: &Node) -> Option<String> {
    let ahead_s = node.clock().system_ahead_ms() / 1_000;
    match node.agreement().standing().verdict {
        Verdict::Outvoted => Some(format!(
            "a majority of the nodes agree against this node's clock, which is {} s {} the time of the cluster; set \
             it with NTP, and the node recovers by itself",
            ahead_s.abs(),
            if ahead_s < 0 { "behind" } else { "ahead of" }
        )),
        Verdict::Disputed => Some(
            "no majority of the nodes agree on the time, so it advances by elapsed time only; set the clocks with NTP, \
             and start the stopped nodes"
                .to_owned(),
        ),
        Verdict::Agreed | Verdict::Unheard => None,
    }
}

pub fn pause_notice(node: &Node) -> Option<String> {
    let hours = node.agreement().record().map(|_| node.agreement().pauses().recent_ms())? as f64 / 3.6e6;
    (hours > 0.0).then(|| {
        format!(
            "the time has jumped {hours:.1} h ahead, after a long stop or by a wrong clock; these hours do not count \
             towards the retention of earlier data. Check the clock"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_shared_key_exists() {
        let settings = shared_settings(&BrokerConfig::default());
        assert_eq!(Vec::from_iter(SHARED_KEYS.iter().filter(|key| !settings.contains_key(**key))), [&""; 0]);
    }
}
