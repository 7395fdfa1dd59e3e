//! A consumer gives a message up.
//!
//! The receipt handle names the group that knows the delivery. Where a client has none, every group that
//! carries the topic is asked for the message id, and the one that has it under delivery acts.

use futures_util::future::join_all;
use ledgermq_common::features;

use super::Consumer;
use crate::request::{
    CallContext, ChangeInvisible, Code, GiveUp, GivenUp, GroupRequest, GroupResponse, Refused,
};

/// How long a lease is extended in order to validate its handle.
const VALIDATION_LEASE_MS: u64 = 30_000;

impl Consumer {
    pub async fn give_up(&self, context: &CallContext, give_up: GiveUp) -> Result<(), Refused> {
        let groups = match &give_up.what {
            GivenUp::Delivery(handle) => {
                let group = self.group_of_handle(context, handle.group).await?;
                // A leader of an older release reports success for a stale handle, but does not extend its lease.
                if give_up.rejects_stale_handle
                    && !self.router.all_know(context, &group, features::STALE_DEAD_LETTER_HANDLES).await?
                {
                    let extension = ChangeInvisible {
                        topic: give_up.topic.clone(),
                        consumer_group: give_up.consumer_group.clone(),
                        handle: *handle,
                        invisible_ms: Some(VALIDATION_LEASE_MS),
                        suspend: false,
                        lite_topic: give_up.lite_topic.clone(),
                    };
                    self.change_invisible(context, extension).await?;
                }
                vec![group]
            }
            GivenUp::Message(_) => {
                let hosted = self.metadata.locate(context, &give_up.topic).await?;
                hosted.into_iter().map(|hosted| hosted.group).collect()
            }
        };
        let request = GroupRequest::DeadLetter(give_up);
        let calls = groups.into_iter().map(|group| {
            let request = &request;
            async move {
                match self.router.call(&group, context, request).await? {
                    GroupResponse::Done => Ok(()),
                    other => Err(other.into_error(&group)),
                }
            }
        });
        settle(join_all(calls).await)
    }
}

/// One group that did it is enough. One that could not be asked may have the message, so "not there"
/// counts only when all say so.
fn settle(answers: Vec<Result<(), Refused>>) -> Result<(), Refused> {
    let mut refusal = None;
    for answer in answers {
        match answer {
            Ok(()) => return Ok(()),
            Err(refused) if refused.code != Code::MessageNotFound => refusal = Some(refused),
            Err(refused) => {
                refusal.get_or_insert(refused);
            }
        }
    }
    refusal.map_or(Ok(()), Err)
}
