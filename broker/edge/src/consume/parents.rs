//! Rejects the requests about a parent of lite topics that its leaders would accept without effect.
//!
//! | Request | Why a leader cannot reject it |
//! |---|---|
//! | the receive of a client of unknown type that subscribes to nothing | it sees only the subscriptions in its own broker group |
//! | an ordinary consumer's receive, or a reset, below [`LITE_POSITIONS`] | it may run an older release |

use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::features::LITE_POSITIONS;
use ledgermq_common::message::MessageType;
use ledgermq_common::{GroupName, TopicName};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;

use super::Consumer;
use crate::request::{CallContext, Code, GroupRequest, GroupResponse, ReceiveRequest, Refused};

/// A receive proceeds unchecked after this time, and meets the outage itself.
const CHECK_WAIT: Duration = Duration::from_secs(1);

/// What a receive from a parent would read in one broker group, in ascending order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reads {
    Nothing,
    /// Everything, or the broker group cannot tell.
    Possibly,
    ItsSubscriptions,
}

impl Consumer {
    /// `broker` names the broker group to ask; all are asked if it names none. `false` if the topic is not found.
    pub async fn is_lite_parent(&self, context: &CallContext, broker: &str, topic: &TopicName) -> bool {
        let Ok(cluster) = self.router.cluster(context).await else { return false };
        let description = match cluster.groups.get_key_value(broker) {
            Some((group, _)) => self.metadata.known_topic(context, group, topic).await,
            None => {
                self.metadata.locate(context, topic).await.unwrap_or_default().pop().map(|of| of.description)
            }
        };
        description.is_some_and(|of| of.message_type == MessageType::Lite)
    }

    /// Rejects a reset in a parent unless all its broker groups can move positions in lite topics.
    pub async fn check_lite_reset(
        &self,
        context: &CallContext,
        broker: &str,
        topic: &TopicName,
    ) -> Result<(), Refused> {
        if !self.is_lite_parent(context, broker, topic).await {
            return Ok(());
        }
        self.require_lite_positions(context, topic, "a reset in lite topics").await
    }

    /// Rejects an ordinary consumer of a parent that a leader of an older release would leave without messages.
    pub async fn check_ordinary_reader(
        &self,
        context: &CallContext,
        broker: &str,
        receive: &ReceiveRequest,
    ) -> Result<(), Refused> {
        let is_current = |group| self.router.leaders().feature_level(group) >= LITE_POSITIONS;
        let cluster = self.router.topology().cluster();
        if cluster.as_ref().is_none_or(|cluster| cluster.groups.keys().all(is_current))
            || Box::pin(self.reads_of_parent(context, broker, receive)).await != Reads::Nothing
        {
            return Ok(());
        }
        let what = "reading all lite topics of a parent";
        Box::pin(self.require_lite_positions(context, &receive.topic, what)).await
    }

    /// Rejects the receive of a client whose settings this node lacks, if it can get nothing from a parent. Returns
    /// whether its subscriptions prove it a lite consumer.
    pub async fn check_unidentified_reader(
        &self,
        context: &CallContext,
        broker: &str,
        receive: &ReceiveRequest,
    ) -> Result<bool, Refused> {
        match Box::pin(self.reads_of_parent(context, broker, receive)).await {
            Reads::Nothing => {
                let why = format!(
                    "topic {} has the type LITE, the client subscribes to none of its lite topics, and this node lacks \
                     the client's settings; subscribe, open the telemetry stream to this node, or set \
                     lite.sub.wildcard=true for consumer group {}",
                    receive.topic, receive.consumer_group
                );
                Err(Refused::new(Code::BadRequest, why))
            }
            reads => Ok(reads == Reads::ItsSubscriptions),
        }
    }

    async fn require_lite_positions(
        &self,
        context: &CallContext,
        topic: &TopicName,
        what: &str,
    ) -> Result<(), Refused> {
        for hosted in self.metadata.locate(context, topic).await? {
            let group = &hosted.group;
            if !self.router.all_know(context, group, LITE_POSITIONS).await? {
                let why = format!(
                    "{what} needs feature level {LITE_POSITIONS}, and broker group {group} is at level {}; once all its \
                     nodes run this release, raise the level with `ledgermq admin cluster upgrade`",
                    self.router.leaders().feature_level(group)
                );
                return Err(Refused::new(Code::PreconditionFailed, why));
            }
        }
        Ok(())
    }

    async fn reads_of_parent(&self, context: &CallContext, broker: &str, receive: &ReceiveRequest) -> Reads {
        // The client is authorized to receive.
        let context = &context.by_this_node();
        let check = async {
            if !self.is_lite_parent(context, broker, &receive.topic).await {
                return None;
            }
            let hosted = self.metadata.locate_every(context, &receive.topic).await.ok()?;
            let each = join_all(hosted.iter().map(|of| self.reads_in(context, &of.group, receive))).await;
            each.into_iter().map(|reads| reads.unwrap_or(Reads::Possibly)).max()
        };
        tokio::time::timeout(CHECK_WAIT, check).await.ok().flatten().unwrap_or(Reads::Possibly)
    }

    async fn reads_in(
        &self,
        context: &CallContext,
        group: &GroupName,
        receive: &ReceiveRequest,
    ) -> Option<Reads> {
        let name = receive.consumer_group.as_str();
        let operate = async |operation| {
            let request = GroupRequest::Operation(wire::GroupOperation { operation: Some(operation) });
            match self.router.call(group, context, &request).await.ok()? {
                GroupResponse::Operation(answered) => answered.result,
                _ => None,
            }
        };
        let show = wire::ShowConsumerGroupRequest { name: name.to_owned(), with_members: false };
        let Answered::ConsumerGroup(shown) = operate(Operation::ShowConsumerGroup(show)).await? else {
            return None;
        };
        let is_bound = shown.attributes.is_some_and(|of| !of.lite_bind_topic.is_empty());
        if !self.router.all_know(context, group, LITE_POSITIONS).await.ok()? {
            return Some(if is_bound { Reads::Possibly } else { Reads::Nothing });
        }
        if self.group_options(group, context, name).await.ok()?.get(name).is_some_and(|of| of.is_wildcard) {
            return Some(Reads::Possibly);
        }
        if !is_bound {
            return Some(Reads::Nothing);
        }
        let inspect = wire::InspectLite {
            topic: receive.topic.to_string(),
            consumer_group: name.to_owned(),
            client_id: context.client_id.clone(),
            ..Default::default()
        };
        let Answered::LiteInspection(found) = operate(Operation::InspectLite(inspect)).await? else {
            return None;
        };
        Some(if found.subscribed_count > 0 { Reads::ItsSubscriptions } else { Reads::Nothing })
    }
}
