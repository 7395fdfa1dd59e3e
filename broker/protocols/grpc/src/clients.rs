//! Heartbeat and NotifyClientTermination, and the settings that this front attaches to a consumer's session.
//!
//! A heartbeat needs no session or telemetry stream: SDKs ignore a rejected heartbeat, so a client whose session had
//! expired would never get a new one.

use std::time::Duration;

use ledgermq_common::ConsumerGroupName;
use ledgermq_common::NameRules;
use ledgermq_edge::request::wire::protobuf::ok;
use ledgermq_edge::request::{CallContext, Refused};
use ledgermq_proto::rocketmq::{
    ClientType, HeartbeatRequest, HeartbeatResponse, NotifyClientTerminationRequest,
    NotifyClientTerminationResponse, Resource,
};

use crate::settings::is_lite;
use crate::{Front, validate};

/// Some SDKs omit from their requests what their settings say, and some read a response differently when they are push
/// consumers. A client without a session gets the default.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct ConsumerSettings {
    pub is_push: bool,
    /// Its settings name a type of consumer that cannot subscribe to lite topics.
    pub is_ordinary: bool,
    /// It has said that it is a lite consumer, or has subscribed to lite topics.
    pub is_lite: bool,
    /// The duration of its long polls.
    pub await_duration: Option<Duration>,
}

impl Front {
    pub(crate) fn consumer_settings(&self, context: &CallContext) -> ConsumerSettings {
        self.edge.sessions().attached(&context.client_id).unwrap_or_default()
    }

    pub(crate) fn note_lite_consumer(&self, context: &CallContext) {
        self.edge.sessions().attach(context, |settings: &mut ConsumerSettings| settings.is_lite = true);
    }

    /// Records a heartbeat or settings. A heartbeat has no `await_duration`, and keeps the known one.
    pub(crate) fn touch_session(
        &self,
        context: &CallContext,
        client_type: ClientType,
        await_duration: Option<Duration>,
    ) {
        if matches!(client_type, ClientType::Unspecified | ClientType::Producer) {
            return self.edge.sessions().touch(context);
        }
        self.edge.sessions().attach(context, |settings: &mut ConsumerSettings| {
            settings.is_push = is_push(client_type);
            settings.is_lite |= is_lite(client_type);
            settings.await_duration = await_duration.or(settings.await_duration);
        });
    }

    pub(crate) async fn heartbeat(
        &self,
        context: CallContext,
        request: HeartbeatRequest,
    ) -> Result<HeartbeatResponse, Refused> {
        let client_type = ClientType::try_from(request.client_type).unwrap_or_default();
        let consumer_group = consumer_group(context.names, request.group.as_ref())?;
        self.touch_session(&context, client_type, None);
        if let Some(consumer_group) = consumer_group {
            self.edge.clients().consumer_heartbeat(&context, consumer_group);
        }
        Ok(HeartbeatResponse { status: Some(ok()) })
    }

    pub(crate) async fn notify_client_termination(
        &self,
        context: CallContext,
        request: NotifyClientTerminationRequest,
    ) -> Result<NotifyClientTerminationResponse, Refused> {
        self.edge
            .clients()
            .terminate_client(&context, consumer_group(context.names, request.group.as_ref())?)
            .await;
        Ok(NotifyClientTerminationResponse { status: Some(ok()) })
    }
}

pub(crate) fn is_push(client_type: ClientType) -> bool {
    matches!(client_type, ClientType::PushConsumer | ClientType::LitePushConsumer)
}

fn consumer_group(
    names: NameRules,
    resource: Option<&Resource>,
) -> Result<Option<ConsumerGroupName>, Refused> {
    match resource {
        Some(resource) if !resource.name.is_empty() => {
            Ok(Some(validate::consumer_group(names, Some(resource))?))
        }
        _ => Ok(None),
    }
}
