//! Device sessions, retained messages and bindings, which one broker group stores ([`ledgermq_edge::mqtt`]).

use std::collections::BTreeSet;

use ledgermq_common::TopicName;
use ledgermq_common::devices::Bindings;
use ledgermq_common::subjects::DEFAULT_TOPIC;
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::forward::device_reply::Kind as Reply;
use ledgermq_proto::forward::device_request::Kind as Request;

use crate::{Cluster, Error, Result};

pub async fn bind(cluster: &Cluster, request: wire::BindDeviceTopicRequest) -> Result<wire::DeviceBindings> {
    Ok(shown(cluster, cluster.edge().mqtt().bind_topic(cluster.context(), &topic(&request.topic)?).await?))
}

pub async fn unbind(
    cluster: &Cluster,
    request: wire::UnbindDeviceTopicRequest,
) -> Result<wire::DeviceBindings> {
    let (edge, context, name) = (cluster.edge(), cluster.context(), topic(&request.topic)?);
    if !edge.mqtt().device_bindings(context).await?.topics.contains_key(name.as_str()) {
        return Err(Error::not_found(format!("topic {name} is not bound")));
    }
    Ok(shown(cluster, edge.mqtt().unbind_topic(context, &name).await?))
}

pub async fn list_bindings(
    cluster: &Cluster,
    _: wire::ListDeviceBindingsRequest,
) -> Result<wire::DeviceBindings> {
    Ok(shown(cluster, cluster.edge().mqtt().device_bindings(cluster.context()).await?))
}

pub async fn list_sessions(
    cluster: &Cluster,
    request: wire::ListDeviceSessionsRequest,
) -> Result<wire::DeviceSessionPage> {
    match call(cluster, Request::ListSessions(request)).await? {
        Reply::Sessions(page) => Ok(page),
        _ => Err(Error::wrong_response()),
    }
}

pub async fn show_session(
    cluster: &Cluster,
    request: wire::ShowDeviceSessionRequest,
) -> Result<wire::DeviceSession> {
    let Reply::Session(mut session) = call(cluster, Request::ShowSession(request.client_id)).await? else {
        return Err(Error::wrong_response());
    };
    session.cursors.retain(|cursor| !hides(cluster, Intent::InspectTopic(&cursor.topic)));
    Ok(session)
}

pub async fn delete_session(
    cluster: &Cluster,
    request: wire::DeleteDeviceSessionRequest,
) -> Result<wire::DeleteDeviceSessionResponse> {
    call(cluster, Request::DeleteSession(request.client_id))
        .await
        .map(|_| wire::DeleteDeviceSessionResponse {})
}

pub async fn list_retained(
    cluster: &Cluster,
    request: wire::ListRetainedRequest,
) -> Result<wire::RetainedPage> {
    let Reply::Retained(mut page) = call(cluster, Request::ListRetained(request)).await? else {
        return Err(Error::wrong_response());
    };
    let guard = cluster.edge().guard();
    page.messages.retain(|message| !guard.hides_subject(cluster.context(), &message.topic, &message.subject));
    Ok(page)
}

pub async fn delete_retained(
    cluster: &Cluster,
    request: wire::DeleteRetainedRequest,
) -> Result<wire::DeleteRetainedResponse> {
    call(cluster, Request::DeleteRetained(request.subject)).await.map(|_| wire::DeleteRetainedResponse {})
}

async fn call(cluster: &Cluster, request: Request) -> Result<Reply> {
    Ok(cluster.edge().mqtt().call_devices(&cluster.home()?, cluster.context(), request).await?)
}

/// A topic of any protocol can be bound.
fn topic(name: &str) -> Result<TopicName> {
    TopicName::parse(name).map_err(|error| Error::invalid_argument(error.to_string()))
}

fn hides(cluster: &Cluster, intent: Intent<'_>) -> bool {
    cluster.edge().guard().hides(cluster.context(), intent)
}

fn shown(cluster: &Cluster, bindings: Bindings) -> wire::DeviceBindings {
    let visible = bindings.topics.into_iter().filter(|(topic, _)| !hides(cluster, Intent::ListTopic(topic)));
    let bindings = visible.map(|(topic, binding)| {
        let groups: BTreeSet<&String> = binding.streams.iter().map(|stream| &stream.group).collect();
        wire::DeviceBinding {
            is_default: topic == DEFAULT_TOPIC,
            topic,
            bound_ms: binding.bound_at.get(),
            queues: binding.streams.len() as u32,
            publish_queues: binding.publish_queues,
            groups: groups.into_iter().cloned().collect(),
        }
    });
    wire::DeviceBindings { bindings: bindings.collect() }
}
