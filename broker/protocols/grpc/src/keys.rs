//! Our own `Keys`: the latest message of a key.

use ledgermq_common::names::is_system_topic;
use ledgermq_common::{TopicName, rocketmq_names};
use ledgermq_edge::request::wire::protobuf::{ok, write_shown};
use ledgermq_edge::request::{CallContext, Refused};
use ledgermq_proto::messaging::{GetLatestRequest, GetLatestResponse};

use crate::{Front, validate};

impl Front {
    pub(crate) async fn get_latest(
        &self,
        context: CallContext,
        request: GetLatestRequest,
    ) -> Result<GetLatestResponse, Refused> {
        // Other protocols create topics with names that RocketMQ does not allow.
        let name = request.topic.as_ref().map_or("", |topic| &topic.name);
        let topic = match TopicName::parse(name) {
            Ok(topic) if rocketmq_names::check_topic(name).is_err() && !is_system_topic(name) => topic,
            _ => validate::topic(context.names, request.topic.as_ref())?,
        };
        let (group, found) = self.edge.consumer().latest(&context, &topic, request.key).await?.unzip();
        let broker_group = group.map(|group| group.to_string()).unwrap_or_default();
        Ok(GetLatestResponse { status: Some(ok()), message: found.map(write_shown), broker_group })
    }
}
