//! The calls that the broker process answers: replicas, membership, statistics and connected clients.

pub(crate) mod removal;

use std::cmp::Reverse;
use std::time::Duration;

use ledgermq_common::GroupName;
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin as wire;

use crate::node::{Count, Counter, Statistics};
use crate::paging::{fit, page_size};
use crate::{Cluster, Error, ErrorKind, Result, group_settings};

impl Cluster {
    pub async fn statistics(&self, group: &GroupName) -> Option<Statistics> {
        self.node().ok()?.statistics(group).await
    }

    pub async fn counter(&self, group: &GroupName, counter: Counter) -> Option<[Count; 3]> {
        self.node().ok()?.counter(group, counter).await
    }

    /// The producers of a broker group on all nodes.
    pub async fn producers(&self, group: &GroupName) -> Result<Vec<wire::Producer>> {
        let request = wire::ListProducersRequest { group: group.to_string(), only_by_this_node: false };
        Ok(list_producers(self, request).await?.producers)
    }

    /// Sends a request to a client, on whichever node it is connected to. `None` if it is not connected.
    pub async fn ask_client(
        &self,
        request: wire::AskClientRequest,
        timeout: Duration,
    ) -> Result<Option<wire::AskClientResponse>> {
        match self.node()?.ask_client(&CallContext::internal(timeout), request).await {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            response => response.map(Some),
        }
    }
}

pub(crate) async fn cluster_status(
    cluster: &Cluster,
    _: wire::ClusterStatusRequest,
) -> Result<wire::ClusterStatusResponse> {
    Ok(cluster.node()?.cluster_status().await)
}

pub(crate) async fn plan_members(
    cluster: &Cluster,
    request: wire::ChangeMembersRequest,
) -> Result<wire::MembersPlan> {
    let request = wire::ChangeMembersRequest { only_plan: true, ..request };
    cluster.node()?.change_members(cluster.context(), request).await
}

pub(crate) async fn add_group(
    cluster: &Cluster,
    request: wire::AddGroupRequest,
) -> Result<wire::AddGroupResponse> {
    // Whichever group appears after the present ones are listed is a joining one, even if this call ends early.
    let listed = cluster.edge().metadata().list_groups(cluster.context(), false).await?.unwrap_or_default();
    if listed.groups.iter().any(|of| of.name == request.group && of.state() >= wire::GroupState::Drained) {
        return Err(Error::failed_precondition(format!(
            "broker group {} has been removed; configure a new group with another id and name",
            request.group
        )));
    }
    let response = cluster.node()?.add_group(cluster.context(), request.clone()).await?;
    if !request.only_by_this_node {
        group_settings::finish_joining(cluster, &cluster.group(&request.group)?).await?;
    }
    Ok(response)
}

pub(crate) async fn list_producers(
    cluster: &Cluster,
    wire::ListProducersRequest { group, only_by_this_node }: wire::ListProducersRequest,
) -> Result<wire::ListProducersResponse> {
    let mut request = wire::ListProducerPageRequest { group, only_by_this_node, ..Default::default() };
    let mut producers = Vec::new();
    loop {
        let page = list_producer_page(cluster, request.clone()).await?;
        producers.extend(page.producers);
        if page.next.is_empty() {
            return Ok(wire::ListProducersResponse { producers });
        }
        request.after = page.next;
    }
}

pub(crate) async fn list_producer_page(
    cluster: &Cluster,
    request: wire::ListProducerPageRequest,
) -> Result<wire::ProducerPage> {
    if !request.after.is_empty() && !request.after.contains(' ') {
        return Err(Error::invalid_argument(
            "after: pass the `next` of the previous page, or leave it empty",
        ));
    }
    Ok(merge_producers(cluster.node()?.producers(&request).await?, &request))
}

fn merge_producers(
    pages: Vec<wire::ProducerPage>,
    request: &wire::ListProducerPageRequest,
) -> wire::ProducerPage {
    let cursor = |producer: &wire::Producer| format!("{} {}", producer.producer_group, producer.client_id);
    let complete_to = pages.iter().map(|page| page.next.clone()).filter(|next| !next.is_empty()).min();
    let mut producers: Vec<_> = pages.into_iter().flat_map(|page| page.producers).collect();
    producers.retain(|producer| cursor(producer) > request.after);
    // A client that moved to another node keeps its old connection for a while. The newest heartbeat wins.
    producers.sort_by_cached_key(|producer| (cursor(producer), Reverse(producer.heard_ms)));
    producers.dedup_by_key(|producer| cursor(producer));
    let next = fit(&mut producers, page_size(request.max), complete_to, cursor);
    wire::ProducerPage { producers, next }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_several_nodes_list_each_producer_once() {
        let producer = |client: u64, heard_ms| wire::Producer {
            producer_group: "senders".to_owned(),
            client_id: format!("client-{client}"),
            heard_ms,
            ..Default::default()
        };
        let all_of = |clients: &[u64], heard_ms| wire::ProducerPage {
            producers: clients.iter().map(|client| producer(*client, heard_ms)).collect(),
            next: String::new(),
        };
        let mut request = wire::ListProducerPageRequest { max: 2, ..Default::default() };
        let mut listed = Vec::new();
        loop {
            let of_peer = merge_producers(vec![all_of(&[3, 1, 2, 6], 20)], &request);
            // A node of an older release returns all its producers for every page.
            let page = merge_producers(vec![all_of(&[5, 2], 10), of_peer, all_of(&[7, 4], 30)], &request);
            assert!(page.producers.len() <= 2);
            listed.extend(page.producers);
            if page.next.is_empty() {
                break;
            }
            request.after = page.next;
        }
        let expected = [(1, 20), (2, 20), (3, 20), (4, 30), (5, 10), (6, 20), (7, 30)];
        assert_eq!(listed, expected.map(|(client, heard_ms)| producer(client, heard_ms)));
    }
}
