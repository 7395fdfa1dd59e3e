//! A delayed message is taken out before its time. The handle names the group.

use ledgermq_common::TopicName;
use ledgermq_common::recall_handle::RecallHandle;

use super::Producer;
use crate::request::validate::Invalid;
use crate::request::{CallContext, GroupRequest, GroupResponse, Recall, Refused};

impl Producer {
    /// Answers the id of the message; an empty one if it cannot be read any more.
    pub async fn recall(
        &self,
        context: &CallContext,
        topic: TopicName,
        handle: &str,
    ) -> Result<String, Refused> {
        let hosted = self.metadata.locate(context, &topic).await?;
        if let Some(hosted) =
            hosted.first().filter(|_| !hosted.iter().any(|of| of.description.takes_delayed()))
        {
            let accepted = hosted.description.message_type.name();
            return Err(Invalid::RecallFromType { topic: topic.to_string(), accepted }.into());
        }
        let handle = RecallHandle::parse(handle).map_err(Invalid::RecallHandle)?;
        let cluster = self.router.cluster(context).await?;
        let Some(group) = cluster.group_by_id(handle.group).map(|group| group.name.clone()) else {
            return Err(Invalid::RecallHandleGroup { group: handle.group.get() }.into());
        };
        match self.router.call(&group, context, &GroupRequest::Recall(Recall { topic, handle })).await? {
            GroupResponse::Recalled(message_id) => Ok(message_id),
            other => Err(other.into_error(&group)),
        }
    }
}
