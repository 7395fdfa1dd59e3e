//! Binding a topic: each broker group describes its queues, and the home stores them as streams.

use futures_util::future::try_join_all;
use ledgermq_common::devices::{Bindings, TopicQueues};
use ledgermq_common::message::MessageType;
use ledgermq_common::subjects::DEFAULT_TOPIC;
use ledgermq_common::{GroupName, TopicName};
use ledgermq_proto::forward::device_request::{Bind, DescribeQueues, ReadBindings};

use super::{Mqtt, Reply, Request, wire, wrong_reply};
use crate::request::wire::topic;
use crate::request::{CallContext, Code, CreateTopic, DescribeTopic, GroupRequest, GroupResponse, Refused};

impl Mqtt {
    pub async fn device_bindings(&self, context: &CallContext) -> Result<Bindings, Refused> {
        self.bindings_after(context, Request::ReadBindings(ReadBindings {})).await
    }

    /// Returns all bindings. For a bound topic it brings the streams up to date.
    pub async fn bind_topic(&self, context: &CallContext, name: &TopicName) -> Result<Bindings, Refused> {
        let described = self.metadata.describe(context, name).await?;
        let parts = self
            .describe_queues(context, |group| described.contains_key(group), vec![name.to_string()])
            .await?;
        if parts.is_empty() {
            let why = match described.is_empty() {
                true => format!("there is no topic {name}; create it first"),
                false => {
                    format!("topic {name} cannot be bound: its type must be NORMAL, DELAY or TRANSACTION")
                }
            };
            return Err(Refused::new(Code::TopicNotFound, why));
        }
        let bind =
            Bind { topic: name.to_string(), parts: parts.into_iter().map(wire::write_queues).collect() };
        self.bindings_after(context, Request::Bind(bind)).await
    }

    pub async fn unbind_topic(&self, context: &CallContext, name: &TopicName) -> Result<Bindings, Refused> {
        // The home learns of new queues only periodically, and sessions are owed their messages too. A deleted topic,
        // or one with too many queues, must still be unbound.
        if self.device_bindings(context).await?.topics.contains_key(name.as_str())
            && let Err(refused) = self.bind_topic(context, name).await
            && !matches!(refused.code, Code::TopicNotFound | Code::PreconditionFailed)
        {
            return Err(refused);
        }
        self.bindings_after(context, Request::Unbind(name.to_string())).await
    }

    /// Creates the default topic in the home if it is missing there, and binds it. One queue keeps all subjects in
    /// one order.
    pub async fn bind_default_topic(&self, context: &CallContext) -> Result<Bindings, Refused> {
        let (home, name) = (self.router.home_group(context).await?, topic(DEFAULT_TOPIC)?);
        let describe = DescribeTopic { name: name.clone(), create_if_missing: false, queues: None };
        let described = self.router.call(&home, context, &GroupRequest::DescribeTopic(describe)).await?;
        if !matches!(&described, GroupResponse::Topics(topics) if !topics.is_empty()) {
            let create = CreateTopic { name: name.clone(), queues: 1, message_type: MessageType::Normal };
            self.router.call_or_require_upgrade(&home, context, &GroupRequest::CreateTopic(create)).await?;
        }
        self.bind_topic(context, &name).await
    }

    /// The queues of the topics in the chosen broker groups. It fails unless all of those respond.
    pub async fn describe_queues(
        &self,
        context: &CallContext,
        is_chosen: impl Fn(&str) -> bool,
        topics: Vec<String>,
    ) -> Result<Vec<TopicQueues>, Refused> {
        let cluster = self.router.cluster(context).await?;
        let groups: Vec<&GroupName> =
            cluster.groups.keys().filter(|group| is_chosen(group.as_str())).collect();
        let request = Request::DescribeQueues(DescribeQueues { topics });
        let calls = groups.into_iter().map(|group| self.call_devices(group, context, request.clone()));
        let mut parts = Vec::new();
        for reply in try_join_all(calls).await? {
            let Reply::Queues(queues) = reply else { return Err(wrong_reply()) };
            parts.extend(queues.topics.into_iter().map(wire::read_queues));
        }
        Ok(parts)
    }

    async fn bindings_after(&self, context: &CallContext, request: Request) -> Result<Bindings, Refused> {
        match self.call_devices(&self.router.home_group(context).await?, context, request).await? {
            Reply::Bindings(bindings) => Ok(wire::read_bindings(bindings)),
            _ => Err(wrong_reply()),
        }
    }
}
