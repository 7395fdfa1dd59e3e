//! Remoting clients, on whichever node they are connected to.
//!
//! Only the node that has a client's connection knows its producers and can send it a request. So every node is
//! asked, and a node that does not respond in time counts as having no clients.

use std::future::Future;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_admin::{Error, Result};
use ledgermq_common::GroupName;
use ledgermq_common::names::excerpt;
use ledgermq_edge::routing::forward::identity::is_other_cluster;
use ledgermq_grpc::admin::error_of;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_remoting::codes::request;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting_front::clients;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request};

use super::LocalNode;
use crate::node::Node;
use crate::node::peers::{NODE_ANSWER_TIMEOUT, admin_at, others};

/// The header fields by which the requests about a consumer name its group.
const CONSUMER_GROUP_FIELDS: [&str; 2] = ["consumerGroup", "group"];
const ALLOWED_CODES: [i32; 4] = [
    request::GET_CONSUMER_STATUS_FROM_CLIENT,
    request::GET_CONSUMER_RUNNING_INFO,
    request::CONSUME_MESSAGE_DIRECTLY,
    request::PUSH_REPLY_MESSAGE_TO_CLIENT,
];

pub async fn producers(
    LocalNode { edge, node, .. }: &LocalNode,
    request: &wire::ListProducerPageRequest,
) -> Result<Vec<wire::ProducerPage>> {
    let mut pages = vec![wire::ProducerPage {
        producers: clients::producers(edge, &group_name(&request.group)?),
        next: String::new(),
    }];
    if !request.only_by_this_node {
        let of_one = |peer| {
            page_of(peer, wire::ListProducerPageRequest { only_by_this_node: true, ..request.clone() })
        };
        let responses =
            join_all(others(node).iter().map(|peer| timeout(NODE_ANSWER_TIMEOUT, ask(node, peer, &of_one))))
                .await;
        pages.extend(responses.into_iter().filter_map(Result::ok).flatten());
    }
    Ok(pages)
}

/// A node of an older release returns all its producers at once.
async fn page_of(
    mut peer: AdminClient<Channel>,
    request: wire::ListProducerPageRequest,
) -> Option<wire::ProducerPage> {
    let all = wire::ListProducersRequest { group: request.group.clone(), only_by_this_node: true };
    match peer.list_producer_page(request).await {
        Err(status) if status.code() == Code::Unimplemented => {
            let producers = peer.list_producers(all).await.ok()?.into_inner().producers;
            Some(wire::ProducerPage { producers, next: String::new() })
        }
        page => Some(page.ok()?.into_inner()),
    }
}

pub async fn ask_client(
    LocalNode { edge, node, .. }: &LocalNode,
    asked: wire::AskClientRequest,
    within: Duration,
) -> Result<wire::AskClientResponse> {
    if !ALLOWED_CODES.contains(&asked.code) {
        let message = format!("code is {}; it must be one of {ALLOWED_CODES:?}", asked.code);
        return Err(Error::invalid_argument(message));
    }
    let group = group_name(&asked.group)?;
    let connection = match CONSUMER_GROUP_FIELDS.iter().find_map(|field| asked.fields.get(*field)) {
        Some(consumer_group) => clients::member_connection(edge, &group, consumer_group, &asked.client_id),
        None => clients::connection_of(edge, &group, &asked.client_id),
    };
    if let Some(client) = connection {
        let mut question = Frame::request(asked.code, 0).with_body(asked.body);
        asked.fields.into_iter().for_each(|(name, value)| question.ext.set(name, value));
        let answer = client.ask(question, within).await;
        let answer = answer.map_err(|error| Error::deadline_exceeded(error.to_string()))?;
        let remark = answer.remark.unwrap_or_default();
        return Ok(wire::AskClientResponse { code: answer.code, remark, body: answer.body });
    }
    let not_here = || {
        let id = excerpt(&asked.client_id);
        Error::not_found(format!("client_id: no RocketMQ 4 client with the id \"{id}\" is connected"))
    };
    if asked.only_by_this_node {
        return Err(not_here());
    }
    let of_one = |mut peer: AdminClient<Channel>| {
        let mut request = Request::new(wire::AskClientRequest { only_by_this_node: true, ..asked.clone() });
        request.set_timeout(within);
        async move { Some(peer.ask_client(request).await.map(tonic::Response::into_inner)) }
    };
    // At most one node has the client; the others respond NOT_FOUND at once.
    let told = join_all(others(node).iter().map(|peer| timeout(within, ask(node, peer, &of_one)))).await;
    let mut told = told.into_iter().filter_map(Result::ok).flatten();
    let answer = told.find(|answer| !matches!(answer, Err(status) if status.code() == Code::NotFound || is_other_cluster(status)));
    answer.ok_or_else(not_here)?.map_err(error_of)
}

fn group_name(group: &str) -> Result<GroupName> {
    GroupName::parse(group).map_err(|error| Error::invalid_argument(format!("group: {error}")))
}

async fn ask<A, F: Future<Output = Option<A>>>(
    node: &Node,
    peer: &str,
    question: &impl Fn(AdminClient<Channel>) -> F,
) -> Option<A> {
    question(timeout(NODE_ANSWER_TIMEOUT, admin_at(node, peer)).await.ok()??).await
}
