//! What administrators change at a RocketMQ name server. Here it is replicated, so every name server gives the
//! same response, also after a restart.
//!
//! | Code | Name | Stored by |
//! |---|---|---|
//! | 100, 101, 102, 219 | PUT_KV_CONFIG, GET_KV_CONFIG, DELETE_KV_CONFIG, GET_KVLIST_BY_NAMESPACE | the broker group with the lowest id |
//! | 205, 327 | WIPE_WRITE_PERM_OF_BROKER, ADD_WRITE_PERM_OF_BROKER | the broker group that is named |

use ledgermq_admin::AdminService;
use ledgermq_common::names::excerpt;
use ledgermq_common::topic_config::perm;
use ledgermq_common::{GroupName, features, rocketmq_names};
use ledgermq_edge::request::CallContext;
use ledgermq_edge::request::topology::home_of;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_remoting::bodies::{Body as _, KeyValues};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{BrokerRequest, Header as _, KvRequest};

use super::{Command, misunderstood, operate, topics};
use crate::refusal::Refusal;
use crate::{Front, builtin, topic_config};

pub async fn read_kv(front: &Front, context: &CallContext, request: &Frame) -> Result<Frame, Refusal> {
    let KvRequest { namespace, key, .. } = KvRequest::read(&request.ext)?;
    let key = (request.code == request::GET_KV_CONFIG).then(|| key.unwrap_or_default());
    let wanted = key.as_ref().map_or_else(String::new, |key| format!(" with key \"{}\"", excerpt(key)));
    let remark = format!("namespace \"{}\" has no entry{wanted}", excerpt(&namespace));
    let not_found = Refusal::new(response::QUERY_NOT_FOUND, remark);
    let home = home(front, context).await?;
    if !front.edge().router().all_know(context, &home, features::TOPIC_CONFIG).await? {
        // The level is unknown without a leader, too. Only a leader's response proves that there is no entry.
        let list = wire::ListConsumerGroupsRequest { after: String::new(), max: 1 };
        operate(front, &home, context, Operation::ListConsumerGroups(list)).await?;
        if !front.edge().router().all_know(context, &home, features::TOPIC_CONFIG).await? {
            return Err(not_found);
        }
    }
    let read = Operation::ReadKvConfig(wire::ReadKvConfig { namespace, key });
    let Answered::KvEntries(wire::KvEntries { entries }) = operate(front, &home, context, read).await? else {
        return Err(misunderstood());
    };
    let mut found = request.answer(response::SUCCESS);
    match entries.values().next() {
        None => return Err(not_found),
        Some(value) if request.code == request::GET_KV_CONFIG => found.ext.set("value", value),
        Some(_) => found.body = KeyValues { table: entries }.write(),
    }
    Ok(found)
}

pub async fn write_kv(front: &Front, context: &CallContext, request: &Frame) -> Result<Frame, Refusal> {
    let KvRequest { namespace, key, value } = KvRequest::read(&request.ext)?;
    let key = key.ok_or_else(|| Refusal::new(response::SYSTEM_ERROR, "key is missing"))?;
    // The binary header format does not tell an empty value from none.
    let value = (request.code == request::PUT_KV_CONFIG).then(|| value.unwrap_or_default());
    let set = Operation::SetKvConfig(wire::SetKvConfig { namespace, key, value });
    let home = home(front, context).await?;
    audited(front, context, request, operate(front, &home, context, set)).await?;
    Ok(request.answer(response::SUCCESS))
}

/// The response has the number of topics of the broker group; 0 if there is no such group, as in RocketMQ.
pub async fn set_write_perm(front: &Front, context: &CallContext, request: &Frame) -> Result<Frame, Refusal> {
    let wiped = request.code == request::WIPE_WRITE_PERM_OF_BROKER;
    let name = BrokerRequest::read(&request.ext)?.broker_name;
    let cluster = front.edge().router().cluster(context).await?;
    let mut count = 0;
    if let Some((group, _)) = cluster.groups.get_key_value(name.as_str()) {
        let revoked = if wiped { perm::WRITE } else { 0 };
        count =
            audited(front, context, request, set_revoked_perm(front, context, group, perm::WRITE, revoked))
                .await?;
    }
    let mut done = request.answer(response::SUCCESS);
    done.ext.set(if wiped { "wipeTopicCount" } else { "addTopicCount" }, count.to_string());
    Ok(done)
}

/// Changes the permission bits in `mask`. Returns the number of topics of the broker group.
pub(super) async fn set_revoked_perm(
    front: &Front,
    context: &CallContext,
    group: &GroupName,
    mask: u8,
    revoked: u8,
) -> Result<usize, Refusal> {
    let count = topics::all(front, group, context).await?.len();
    if revoked != 0 && front.edge().router().all_know(context, group, features::TOPIC_CONFIG).await? {
        // The routes of built-in topics read the flag from this topic.
        builtin::store(front, context, group, group.as_str(), 1).await?;
    }
    let set = wire::SetRevokedPerm { mask: mask.into(), revoked: revoked.into() };
    operate(front, group, context, Operation::SetRevokedPerm(set)).await?;
    if let Ok(own) = rocketmq_names::topic(group.as_str()) {
        topic_config::await_route(front, context, group, &own).await;
    }
    Ok(count)
}

async fn home(front: &Front, context: &CallContext) -> Result<GroupName, Refusal> {
    let cluster = front.edge().router().cluster(context).await?;
    let home = home_of(&cluster).map(|home| home.name.clone());
    home.ok_or_else(|| Refusal::new(response::SYSTEM_ERROR, "the cluster has no broker group"))
}

/// Runs a change inside the admin service. It changes no setting that the audit log compares, so a broker handles
/// it as a name server does.
async fn audited<T>(
    front: &Front,
    context: &CallContext,
    request: &Frame,
    change: impl Future<Output = Result<T, Refusal>>,
) -> Result<T, Refusal> {
    Command::new(&AdminService::without_node(front.edge().clone()), context, request).change(|_| change).await
}
