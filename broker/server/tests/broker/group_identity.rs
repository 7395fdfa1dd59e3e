//! A leader executes no request that was meant for another group of its name.

use std::sync::Arc;

use ledgermq_edge::request::topology::MemberView;
use ledgermq_edge::routing::forward::Lane;
use ledgermq_edge::routing::forward::link::Links;
use ledgermq_peers::TcpConnect;
use ledgermq_proto::forward::forward_reply::Reply;
use ledgermq_proto::forward::forward_request::Request;
use ledgermq_proto::forward::{CallContext, ForwardRequest};
use ledgermq_proto::raft::GroupIdentity;

use crate::support::Cluster;

#[test]
fn a_forwarded_request_with_another_identity_is_not_executed() {
    let cluster = Cluster::start(1);
    let node = &cluster.nodes[cluster.leader()];
    let own = node.hosted().group().identity().unwrap();
    let (other_id, other_epoch) = (GroupIdentity { id: !own.id, ..own }, GroupIdentity { epoch: 100, ..own });
    for (identity, is_foreign) in
        [(Some(own), false), (None, false), (Some(other_id), true), (Some(other_epoch), true)]
    {
        let request = ForwardRequest {
            group: node.hosted().name().to_string(),
            context: Some(CallContext { remaining_ms: 30_000, internal: true, ..CallContext::default() }),
            request: Some(Request::ListTopics(Default::default())),
            identity,
            ..ForwardRequest::default()
        };
        let reply = node.at_edge(async |_| {
            let links = Links::new(Arc::new(TcpConnect));
            let member = MemberView {
                node: node.config.node_id(),
                peer_address: node.config.advertised_peer(),
                client_address: String::new(),
                group_address: String::new(),
            };
            links.call(&member, Lane::Consume, || request, drop).await.unwrap().0.reply
        });
        assert!(!matches!(reply, Some(Reply::Refused(_))), "{reply:?}");
        assert_eq!(matches!(reply, Some(Reply::NotExecuted(_))), is_foreign, "{identity:?}: {reply:?}");
    }
}
