//! Lite topics: where they are, who reads them, and receiving from all of them.
//!
//! A lite topic lies in one broker group, chosen by the server's own hash of its name over the parent's
//! queues, as a message group does ([`crate::produce::order`]). A subscription is taken apart accordingly; a full
//! list goes to every group, so that each forgets what the client no longer reads. So does a client's first addition,
//! which binds the consumer group.
//!
//! | Request | Fault | Code |
//! |---|---|---|
//! | any | the topic is not of type LITE | BAD_REQUEST |
//! | any | the name of a lite topic is blank, too long, or holds other characters | ILLEGAL_LITE_TOPIC |
//! | subscription | more lite topics than the consumer group allows a client | LITE_SUBSCRIPTION_QUOTA_EXCEEDED |
//!
//! A poll of a simple consumer goes to every broker group, as any does ([`super::fan_out`]).

use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::limits::LITE_SUBSCRIPTIONS_PER_CLIENT_MAX;
use ledgermq_common::message::MessageType;
use ledgermq_common::{GroupName, TopicName};

use super::Consumer;
use crate::metadata::topics::{HostedTopic, place_lite};
use crate::request::validate::{self, Invalid};
use crate::request::{CallContext, Code, GroupRequest, GroupResponse, LiteAction, Refused, SyncLite};

/// Well within the 3 s that an SDK waits.
const BINDING_WAIT: Duration = Duration::from_secs(1);

impl Consumer {
    /// Changes which lite topics of a parent the client reads.
    pub async fn sync_lite(&self, context: &CallContext, mut sync: SyncLite) -> Result<(), Refused> {
        let count = sync.lite_topics.len();
        if count > LITE_SUBSCRIPTIONS_PER_CLIENT_MAX as usize {
            return Err(Invalid::TooManyLiteTopics { count }.into());
        }
        // A name that never was one cannot be subscribed to; leaving it is no fault.
        if matches!(sync.action, LiteAction::Add | LiteAction::Replace) {
            sync.lite_topics.iter().try_for_each(|name| validate::lite_topic(name))?;
        }
        let additions = self.clients.sessions.lite_additions(context, &sync.consumer_group, &sync.topic);
        let mut additions = additions.lock().await;
        let binds = sync.action == LiteAction::Add && !additions.is_bound();
        additions.complete(sync.action, &mut sync.lite_topics);
        self.sync_lite_topics(context, &sync, binds).await?;
        additions.done(sync.action, sync.lite_topics);
        Ok(())
    }

    /// The broker group that stores a lite topic.
    pub async fn lite_home(
        &self,
        context: &CallContext,
        parent: &str,
        name: &str,
    ) -> Result<GroupName, Refused> {
        let parent = TopicName::parse(parent).map_err(Invalid::Topic)?;
        Ok(place_lite(&self.metadata.locate_every(context, &parent).await?, name).0.group.clone())
    }

    async fn sync_lite_topics(
        &self,
        context: &CallContext,
        sync: &SyncLite,
        binds: bool,
    ) -> Result<(), Refused> {
        let (count, consumer_group) = (sync.lite_topics.len(), &sync.consumer_group);
        let hosted = self.metadata.locate_every(context, &sync.topic).await?;
        check_lite(&sync.topic, &hosted)?;
        let is_full_list = matches!(sync.action, LiteAction::Replace | LiteAction::RemoveAll);
        if sync.action == LiteAction::Replace {
            // Each group sees its part only.
            let quota = self.consumer_group(context, consumer_group).await.lite_quota;
            if count > quota as usize {
                return Err(Refused::new(
                    Code::LiteSubscriptionQuotaExceeded,
                    format!(
                        "lite_topic_set has {count} entries; consumer group {consumer_group} allows {quota}"
                    ),
                ));
            }
        }
        let mut parts: Vec<Vec<String>> = vec![Vec::new(); hosted.len()];
        for name in &sync.lite_topics {
            let (chosen, _) = place_lite(&hosted, name);
            if let Some(at) = hosted.iter().position(|hosted| hosted.group == chosen.group)
                && let Some(part) = parts.get_mut(at)
            {
                part.push(name.clone());
            }
        }
        let calls = hosted.iter().zip(parts).filter(|(_, part)| is_full_list || binds || !part.is_empty());
        let calls = calls.map(|(hosted, lite_topics)| {
            // An addition does not depend on a broker group that has none of its lite topics.
            let is_needed = is_full_list || !lite_topics.is_empty();
            let (consumer_group, topic) = (consumer_group.clone(), sync.topic.clone());
            let part = SyncLite { consumer_group, topic, lite_topics, ..*sync };
            async move {
                let request = GroupRequest::SyncLite(part);
                let call = self.router.call(&hosted.group, context, &request);
                if !is_needed {
                    drop(tokio::time::timeout(BINDING_WAIT, call).await);
                    return Ok(());
                }
                match call.await? {
                    GroupResponse::Done => Ok(()),
                    other => Err(other.into_error(&hosted.group)),
                }
            }
        });
        join_all(calls).await.into_iter().collect()
    }
}

fn is_lite(hosted: &HostedTopic) -> bool {
    hosted.description.message_type == MessageType::Lite
}

fn check_lite(topic: &TopicName, hosted: &[HostedTopic]) -> Result<(), Invalid> {
    match hosted.iter().find(|hosted| !is_lite(hosted)) {
        None => Ok(()),
        Some(other) => Err(Invalid::NotLite {
            topic: topic.to_string(),
            accepted: other.description.message_type.name(),
        }),
    }
}
