//! Creates topics, on request or on first use, within `topics.auto_create_max` (ADR 0041).

use ledgermq_common::TopicName;
use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_state::{CreateTopic, TopicResult, TopicSettings, TopicView, Typed};
use tokio::time::Instant;

use super::{Topics, audit_topic};
use crate::consumers::subscriptions::announced;
use crate::kernel::errors::Ended;
use crate::kernel::long_poll::LongPoll;
use crate::kernel::reservations::Reserved;

impl Topics {
    /// The topic, made now where it is missing and the settings allow it.
    pub(crate) async fn topic_or_create(
        &self,
        name: &TopicName,
        queues: Option<u32>,
    ) -> Result<TopicView, Ended> {
        if let Some(topic) = self.kernel.state.topic(name.as_str()) {
            return Ok(topic);
        }
        if !self.kernel.settings.auto_create_topics {
            return Err(topic_not_found(name.as_str()).into());
        }
        self.auto_create_topic(name, queues).await?;
        let topic = self.kernel.state.topic(name.as_str()).ok_or_else(|| topic_not_found(name.as_str()))?;
        announced::expected_is_there(&self.consumers, name.as_str(), topic.id).await?;
        Ok(topic)
    }

    /// The topic, for somebody who reads it. Where its first send would create it, that is waited for;
    /// `None` if it did not come in time, or the process leaves.
    pub(crate) async fn topic_to_read(
        &self,
        name: &TopicName,
        until: Instant,
    ) -> Result<Option<TopicView>, Ended> {
        if let Some(topic) = self.kernel.state.topic(name.as_str()) {
            return Ok(Some(topic));
        }
        if !self.kernel.settings.auto_create_topics {
            return Err(topic_not_found(name.as_str()).into());
        }
        let mut poll = LongPoll::new(&self.kernel, until, self.kernel.topic_changes());
        while poll.next().await? {
            if let Some(topic) = self.kernel.state.topic(name.as_str()) {
                return Ok(Some(topic));
            }
        }
        Ok(None)
    }

    /// Whether it was this call that created the topic.
    pub(crate) async fn create_topic(
        &self,
        name: &TopicName,
        settings: TopicSettings,
    ) -> Result<bool, Ended> {
        audit_topic::check_new_topic(name.as_str())?;
        self.kernel.check_name("topic", name.as_str(), name.feature_level())?;
        let create = CreateTopic { name: name.to_string(), settings };
        let TopicResult { created, .. } =
            self.kernel.propose(Typed::CreateTopic(create).encode(self.kernel.now())).await??;
        if created {
            self.kernel.topics_changed();
        }
        Ok(created)
    }

    async fn auto_create_topic(&self, name: &TopicName, queues: Option<u32>) -> Result<(), Ended> {
        let _reserved = self.reserve_topic(name)?;
        let queues = queues.unwrap_or(self.kernel.settings.default_queues).max(1);
        self.create_topic(name, TopicSettings::normal(queues)).await.map(|_| ())
    }

    /// Room for one more topic that a client creates.
    pub(crate) fn reserve_topic(&self, name: &TopicName) -> Result<Reserved<'_>, Refused> {
        let max = self.kernel.settings.auto_creation.topics_max;
        self.new_topics.reserve(|| self.kernel.state.topic_count(), max).ok_or_else(|| {
            let message = format!(
                "topic \"{name}\" was not created: broker group {} has reached topics.auto_create_max = {max}; \
                 delete unused topics, raise the limit, or use `ledgermq admin topic create`",
                self.kernel.name
            );
            Refused::new(Code::Forbidden, message)
        })
    }
}
