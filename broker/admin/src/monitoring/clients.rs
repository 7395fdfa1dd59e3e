//! The clients of all protocols, from the session registry of each broker.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join;
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::ClientLanguage;
use ledgermq_edge::sessions::{Role, SessionInfo};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::client_page::Count;
use ledgermq_proto::admin::connected_client::Connection;

use super::{check_search, matches_search, page_size};
use crate::node::PeerReply;
use crate::paging::fit;
use crate::{Cluster, Error, Result};

const PAGE_MAX: u32 = 1_000;
/// Sessions that are read while the registry is locked.
const SCAN_CHUNK: usize = 256;
/// Of each list in a row of one node.
const ITEMS_MAX: usize = 16;

pub async fn list(cluster: &Cluster, request: wire::ListClientsRequest) -> Result<wire::ClientPage> {
    check_search(&request.search)?;
    let node = cluster.node()?;
    let (id, on_thread, own_request) = (node.id(), cluster.clone(), request.clone());
    let own = tokio::task::spawn_blocking(move || of_this_node(&on_thread, id, &own_request));
    let peers =
        async { if request.only_by_this_node { Vec::new() } else { node.peer_clients(&request).await } };
    let (own, peers) = join(own, peers).await;
    let mut pages = vec![own.map_err(|_| Error::aborted("this node is stopping"))?];
    let mut unavailable_nodes = Vec::new();
    for (peer, reply) in peers {
        match reply {
            PeerReply::Responded(page) => pages.push(page),
            PeerReply::OlderRelease | PeerReply::Unreachable => unavailable_nodes.push(peer),
        }
    }
    let mut page = merge(pages, page_size(request.max, PAGE_MAX));
    let shows = |intent: Intent<'_>| !cluster.edge().guard().hides(cluster.context(), intent);
    for client in &mut page.clients {
        client.topics.retain(|topic| shows(Intent::InspectTopic(topic)));
        client.consumer_groups.retain(|group| shows(Intent::InspectGroup(group)));
    }
    // Peers search in their own name, so a row may have matched only by a name that the caller must not see.
    page.clients.retain(|client| client.truncated || matches(client, &request.search));
    Ok(wire::ClientPage { unavailable_nodes, ..page })
}

fn of_this_node(cluster: &Cluster, node: u64, request: &wire::ListClientsRequest) -> wire::ClientPage {
    let max = page_size(request.max, PAGE_MAX);
    let (mut clients, mut counts, mut after) = (Vec::new(), BTreeMap::<&str, u64>::new(), String::new());
    loop {
        let sessions = cluster.edge().sessions().list(&after, SCAN_CHUNK);
        let Some(last) = sessions.last() else { break };
        after = last.client_id.to_string();
        for session in sessions {
            let protocol = session.identity.protocol;
            *counts.entry(protocol).or_default() += 1;
            let is_candidate = clients.len() <= max
                && *session.client_id > *request.after
                && (request.protocol.is_empty() || request.protocol == protocol);
            if is_candidate {
                clients.extend(
                    Some(row(node, session)).filter(|row| matches(row, &request.search)).map(shorten),
                );
            }
        }
    }
    let next = fit(&mut clients, max, None, |client| client.client_id.clone());
    let count = |(protocol, clients): (&str, u64)| Count { node, protocol: protocol.to_owned(), clients };
    wire::ClientPage {
        clients,
        next,
        counts: counts.into_iter().map(count).collect(),
        unavailable_nodes: Vec::new(),
    }
}

fn row(node: u64, session: SessionInfo) -> wire::ConnectedClient {
    let (mut topics, mut producer_groups) = (Vec::new(), BTreeSet::new());
    let mut consumer_groups: BTreeSet<String> =
        session.lease_groups.iter().map(ToString::to_string).collect();
    for role in session.roles {
        match role {
            Role::Producer(topic) => topics.push(topic.to_string()),
            Role::ProducerGroup(_, name) => drop(producer_groups.insert(name)),
            Role::ConsumerGroup(_, name) => drop(consumer_groups.insert(name)),
            Role::TransactionalProducer | Role::LiteConsumer => {}
        }
    }
    let language = match session.identity.sdk {
        ClientLanguage::Java => "Java",
        ClientLanguage::Go => "Go",
        ClientLanguage::Python => "Python",
        ClientLanguage::Node => "Node.js",
        ClientLanguage::DotNet => ".NET",
        ClientLanguage::Cpp => "C++",
        ClientLanguage::Rust => "Rust",
        ClientLanguage::Other => "",
    };
    wire::ConnectedClient {
        client_id: session.client_id.to_string(),
        protocol: session.identity.protocol.to_owned(),
        user: session.identity.principal.as_deref().unwrap_or_default().to_owned(),
        language: language.to_owned(),
        version: session.identity.version,
        connections: session
            .connections
            .iter()
            .map(|end| Connection { node, address: end.to_string() })
            .collect(),
        idle_ms: u64::try_from(session.idle.as_millis()).unwrap_or(u64::MAX),
        topics,
        producer_groups: producer_groups.into_iter().collect(),
        consumer_groups: consumer_groups.into_iter().collect(),
        truncated: false,
    }
}

fn matches(client: &wire::ConnectedClient, search: &str) -> bool {
    let addresses = client.connections.iter().map(|connection| &connection.address);
    let names = client.topics.iter().chain(&client.producer_groups).chain(&client.consumer_groups);
    [&client.client_id, &client.user]
        .into_iter()
        .chain(addresses)
        .chain(names)
        .any(|text| matches_search(text, search))
}

fn shorten(mut client: wire::ConnectedClient) -> wire::ConnectedClient {
    client.truncated = client.connections.len() > ITEMS_MAX;
    client.connections.truncate(ITEMS_MAX);
    for names in [&mut client.topics, &mut client.producer_groups, &mut client.consumer_groups] {
        client.truncated |= names.len() > ITEMS_MAX;
        names.truncate(ITEMS_MAX);
    }
    client
}

/// A client that is connected to several nodes gets one row.
fn merge(pages: Vec<wire::ClientPage>, max: usize) -> wire::ClientPage {
    let complete_to = pages.iter().map(|page| page.next.clone()).filter(|next| !next.is_empty()).min();
    let (mut by_id, mut counts) = (BTreeMap::<String, wire::ConnectedClient>::new(), Vec::new());
    for page in pages {
        counts.extend(page.counts);
        for client in page.clients {
            let Some(known) = by_id.get_mut(&client.client_id) else {
                by_id.insert(client.client_id.clone(), client);
                continue;
            };
            known.idle_ms = known.idle_ms.min(client.idle_ms);
            known.truncated |= client.truncated;
            known.connections.extend(client.connections);
            known.connections.sort_by_key(|connection| connection.node);
            for (names, more) in [
                (&mut known.topics, client.topics),
                (&mut known.producer_groups, client.producer_groups),
                (&mut known.consumer_groups, client.consumer_groups),
            ] {
                names.extend(more);
                names.sort_unstable();
                names.dedup();
            }
        }
    }
    counts.sort_by_key(|count| count.node);
    let mut clients: Vec<_> = by_id.into_values().collect();
    let next = fit(&mut clients, max, complete_to, |client| client.client_id.clone());
    wire::ClientPage { clients, next, counts, unavailable_nodes: Vec::new() }
}
