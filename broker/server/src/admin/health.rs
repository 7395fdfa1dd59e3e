//! The problems that only this node knows, and the calls that collect them and the clients from the other nodes.

use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_admin::codes::Problem;
use ledgermq_admin::node::{PeerHealth, PeerReply};
use ledgermq_common::clock::Clock as _;
use ledgermq_common::{GroupId, GroupName, features};
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::{
    AccessPropagation, CheckHealthRequest, ClientPage, Finding, ListClientsRequest, Severity,
    ShowAccessPropagationRequest,
};
use tokio::time::{Instant, timeout};
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::execution::agreement::Verdict;
use crate::node::peers::admin_of;
use crate::node::stalls::Index;
use crate::node::{ClusterMap, Node};

const PEER_TIMEOUT: Duration = Duration::from_millis(1_700);
const CERTIFICATE_NOTICE_MS: u64 = 14 * 24 * 60 * 60 * 1000;
const REFUSAL_NOTICE: Duration = Duration::from_secs(5 * 60);
/// Beyond `archive.interval_ms`.
const ARCHIVE_LAG_WARNING_MS: u64 = 55_000;

pub fn findings(node: &Node) -> Vec<Finding> {
    let of_node = |problem: Problem| Finding { node: node.id().get(), ..problem.finding() };
    let of_replica = |problem: Problem, group: &GroupName, detail: String| Finding {
        group: group.to_string(),
        detail,
        ..of_node(problem)
    };
    let mut findings = Vec::new();
    if node.is_stopping() || node.drain().is_draining() {
        findings.push(of_node(Problem::NodeDraining));
    }
    let agreement = node.agreement();
    match agreement.standing().verdict {
        Verdict::Outvoted => {
            findings.push(Finding {
                count: node.clock().system_ahead_ms().unsigned_abs(),
                ..of_node(Problem::ClockSkew)
            });
        }
        Verdict::Disputed => findings.push(of_node(Problem::ClockDisputed)),
        Verdict::Agreed | Verdict::Unheard => {}
    }
    let pause_ms = Some(agreement.pauses().recent_ms()).filter(|ms| *ms > 0 && agreement.knows_time());
    findings.extend(pause_ms.map(|count| Finding { count, ..of_node(Problem::TimeJumped) }));
    let differing = agreement.differing_settings().into_iter();
    findings.extend(differing.map(|detail| Finding { detail, ..of_node(Problem::SettingDiffers) }));
    let mut peers = std::collections::BTreeSet::from([node.config().advertised_peer()]);
    let mut others = node.config().nodes.iter().filter(|other| other.id != node.id().get());
    let shared = others.find(|other| !peers.insert(other.peer.clone())).map(|other| other.peer.clone());
    findings.extend(shared.map(|detail| Finding { detail, ..of_node(Problem::PeerAddressShared) }));
    let map = node.map();
    findings.extend(
        map.missing_groups().map(|of| Finding { group: of.name.clone(), ..of_node(Problem::GroupMissing) }),
    );
    let unlisted = node.config().groups.iter().filter(|of| !of.standby && map.known.is_unlisted(of.id));
    findings.extend(unlisted.map(|of| Finding { group: of.name.clone(), ..of_node(Problem::GroupUnlisted) }));
    for (group, reason) in node.closed_groups() {
        findings.push(of_replica(Problem::ReplicaClosed, &group, reason.to_string()));
    }
    for (group, reason) in node.incomplete_groups() {
        findings.push(of_replica(Problem::ReplicaIncomplete, &group, reason));
    }
    for (group, directories) in node.diverged_logs() {
        let paths = directories.iter().map(|directory| directory.display().to_string());
        findings.extend(paths.map(|path| of_replica(Problem::LogDiverged, &group, path)));
    }
    for hosted in node.hosted_groups() {
        let problem = hosted.group().history_problem().or_else(|| hosted.group().foreign_members());
        findings.extend(problem.map(|problem| of_replica(Problem::HistoryConflict, hosted.name(), problem)));
        if hosted.leads() {
            findings.extend(of_leader_zones(&node.map(), hosted.id(), node.id().get()));
            let level = hosted.state().feature_level();
            let needed =
                if level < features::TIME_REWIND { features::TIME_REWIND.to_string() } else { String::new() };
            let ahead = |count| Finding { count, ..of_replica(Problem::LogTimeAhead, hosted.name(), needed) };
            findings.extend(hosted.log_time_lead_ms().map(ahead));
        }
        let tiering = hosted.tiering_status();
        let of_tiering = |problem, detail: String| of_replica(problem, hosted.name(), detail);
        findings.extend(tiering.read_failure.map(|error| of_tiering(Problem::EvictedUnreadable, error)));
        findings.extend(tiering.failures.into_iter().map(|error| of_tiering(Problem::TieringFailing, error)));
        if hosted.leads() && !tiering.sources.is_empty() {
            let finding = of_tiering(Problem::TieringDependsOnSource, tiering.sources.join(" and "));
            findings.push(Finding { count: tiering.source_bytes, ..finding });
        }
        if tiering.returning_bytes > 0 || tiering.is_return_in_log {
            findings.push(Finding {
                count: tiering.returning_bytes,
                ..of_tiering(Problem::TieringReturning, String::new())
            });
        }
        if let Some(status) = node.archive().map(|archive| archive.status(hosted.id())) {
            let of_archive = |problem, detail: &String| of_replica(problem, hosted.name(), detail.clone());
            findings.extend(status.failure().map(|error| of_archive(Problem::ArchiveFailing, error)));
            findings.extend(status.gaps.first().map(|gap| of_archive(Problem::ArchiveGap, gap)));
            let is_behind = status.lag_ms > Some(node.config().archive.interval_ms + ARCHIVE_LAG_WARNING_MS);
            let problem = if is_behind { Problem::ArchiveBehind } else { Problem::ArchiveCurrent };
            let lag_ms = status.lag_ms.filter(|_| is_behind || hosted.leads());
            findings.extend(lag_ms.map(|count| Finding { count, ..of_archive(problem, &String::new()) }));
        }
    }
    for (group, index, _) in node.stalls().stalled() {
        let (problem, stalled) = match index {
            Index::Commit => (Problem::CommitStalled, node.id()),
            Index::Applied => (Problem::ReplicaStalled, node.id()),
            Index::Peer(peer) => (Problem::ReplicaStalled, peer),
        };
        findings.push(Finding { node: stalled.get(), group: group.to_string(), ..problem.finding() });
    }
    for group in &node.map().groups {
        if node.maps().could_bootstrap_again(GroupId(group.id), &node.members_of(group)).is_some() {
            findings.push(Finding { group: group.name.clone(), ..of_node(Problem::MembersOutdated) });
        }
    }
    let config = node.config();
    let listed = config.nodes.iter().find(|entry| entry.id == config.node.id && !entry.zone.is_empty());
    findings.extend(listed.filter(|entry| entry.zone != config.zone()).map(|entry| Finding {
        detail: format!("{} / {}", config.zone(), entry.zone),
        ..of_node(Problem::ZoneConflict)
    }));
    let refusing = node.connections().refusing(REFUSAL_NOTICE, Instant::now());
    findings.extend(
        refusing.map(|key| Finding { detail: key.to_owned(), ..of_node(Problem::ConnectionsRefused) }),
    );
    let access = node.access_health();
    for (severity, problems) in [(Severity::Critical, access.reasons), (Severity::Warning, access.warnings)] {
        let finding =
            |detail| Finding { severity: severity.into(), detail, ..of_node(Problem::AccessProblem) };
        findings.extend(problems.into_iter().map(finding));
    }
    findings.extend(node.open_to_everybody().map(|_| of_node(Problem::OpenToEverybody)));
    let client = node.certificate().expires_s().map(|at_s| at_s.saturating_mul(1000));
    let peer = node.peer_tls().standing().expires.map(|at| at.get());
    for (port, expires_ms) in [("client", client), ("peer", peer)] {
        let left_ms = expires_ms.map(|at_ms| at_ms.saturating_sub(node.clock().now().get()));
        findings.extend(left_ms.filter(|left_ms| *left_ms < CERTIFICATE_NOTICE_MS).map(|count| Finding {
            severity: if count == 0 { Severity::Critical } else { Severity::Warning }.into(),
            count,
            detail: port.to_owned(),
            ..of_node(Problem::CertificateExpiring)
        }));
    }
    findings
}

fn of_leader_zones(map: &ClusterMap, group: GroupId, leader: u64) -> Vec<Finding> {
    let Some(group) = map.group(group) else { return Vec::new() };
    let finding = |problem: Problem, node, zone: &String| Finding {
        node,
        group: group.name.clone(),
        detail: zone.clone(),
        ..problem.finding()
    };
    let has_member = |zone: &&String| group.members.iter().any(|member| map.zone_of(*member) == *zone);
    let empty = group.leader_zones.iter().filter(|zone| !has_member(zone));
    let better = group.leader_zones.iter().find(has_member).filter(|zone| *zone != map.zone_of(leader));
    let outside = better.map(|zone| finding(Problem::LeaderOutsideZone, leader, zone));
    empty.map(|zone| finding(Problem::LeaderZoneEmpty, 0, zone)).chain(outside).collect()
}

pub async fn of_peers(node: &Node) -> Vec<(u64, PeerReply<PeerHealth>)> {
    ask_peers(node, |mut peer| async move {
        let asked_ms = node.clock().now().get();
        let report = peer.check_health(CheckHealthRequest { only_by_this_node: true }).await?.into_inner();
        Ok(PeerHealth { report, asked_ms, responded_ms: node.clock().now().get() })
    })
    .await
}

pub async fn clients_of_peers(
    node: &Node,
    request: &ListClientsRequest,
) -> Vec<(u64, PeerReply<ClientPage>)> {
    ask_peers(node, |mut peer| {
        let request = ListClientsRequest { only_by_this_node: true, ..request.clone() };
        async move { Ok(peer.list_clients(request).await?.into_inner()) }
    })
    .await
}

pub async fn access_of_peers(node: &Node, changed: u64) -> Vec<(u64, PeerReply<AccessPropagation>)> {
    let request = ShowAccessPropagationRequest { changed, only_by_this_node: true };
    ask_peers(node, |mut peer| async move { Ok(peer.show_access_propagation(request).await?.into_inner()) })
        .await
}

async fn ask_peers<T, F: Future<Output = Result<T, Status>>>(
    node: &Node,
    ask: impl Fn(AdminClient<Channel>) -> F,
) -> Vec<(u64, PeerReply<T>)> {
    let (map, ask) = (node.map(), &ask);
    let mut replies = Vec::new();
    for entry in map.nodes.iter().filter(|entry| entry.id != node.id().get()) {
        replies.push(async move {
            let asked = async { Some(ask(admin_of(node, entry.id, &entry.peer).await?).await) };
            let reply = match timeout(PEER_TIMEOUT, asked).await {
                Ok(Some(Ok(response))) => PeerReply::Responded(response),
                Ok(Some(Err(status))) if status.code() == Code::Unimplemented => PeerReply::OlderRelease,
                _ => PeerReply::Unreachable,
            };
            (entry.id, reply)
        });
    }
    join_all(replies).await
}
