//! The latest message of a key (ADR 0066).

use bytes::Bytes;
use futures_util::future::try_join_all;
use ledgermq_common::{GroupName, TopicName};

use super::Consumer;
use crate::policy::users::Intent;
use crate::request::records::RecordRequest;
use crate::request::{
    CallContext, Delivered, GroupRequest, GroupResponse, Refused, is_tombstone, wrong_response,
};

impl Consumer {
    /// The latest message with this record key, and its broker group. Returns `None` if there is none, or if it is a
    /// tombstone. It sees every send that was acknowledged before the call.
    ///
    /// Producers may place a key differently, so every broker group is asked, and the latest store time decides.
    pub async fn latest(
        &self,
        context: &CallContext,
        topic: &TopicName,
        key: Bytes,
    ) -> Result<Option<(GroupName, Delivered)>, Refused> {
        self.router.guard().authorize(context, [Intent::BrowseTopic(topic.as_str())])?;
        let request =
            GroupRequest::Records(RecordRequest::Latest { topic: topic.clone(), key, of_each_queue: false });
        let asked = self.metadata.locate_every(context, topic).await?.into_iter().map(|hosted| {
            let request = &request;
            async move {
                match self.router.call_or_require_upgrade(&hosted.group, context, request).await? {
                    GroupResponse::Pulled(mut pulled) => {
                        Ok(pulled.messages.pop().map(|found| (hosted.group, found)))
                    }
                    _ => Err(wrong_response(&hosted.group)),
                }
            }
        });
        let latest =
            try_join_all(asked).await?.into_iter().flatten().max_by_key(|(_, found)| found.stored_at);
        Ok(latest.filter(|(_, found)| !is_tombstone(&found.message)))
    }
}
