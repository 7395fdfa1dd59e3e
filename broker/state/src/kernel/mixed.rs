//! Topics that take messages of several types.
//!
//! A topic has one type, and a message of another type is rejected. Producers that choose their queue send
//! ordinary, delayed and half messages into one topic, and the type of each follows from its properties. Such a
//! topic keeps its type and has a mark beside it, so that whoever knows nothing of the mark treats it as that.
//!
//! | Record | Key | Value |
//! |---|---|---|
//! | `MixedTopic` | `m` 4, topic u32 | none: it is there or not |
//!
//! Apply stores every type in any topic. What a topic takes is judged before something is proposed, by
//! [`TopicView::takes`](crate::TopicView::takes).
//!
//! | Failure | Consequence |
//! |---|---|
//! | a mixed topic is to be made and the name is taken | the topic stays as it is |
//! | the mark for a topic of type LITE, or below feature level 3 of any type but NORMAL | rejected |
//! | a mixed topic gets such a type | the mark is removed |

use ledgermq_common::message::MessageType;

use super::Kernel;
use super::commands::mixed::SetMixedTopic;
use super::commands::naming::{CreateTopic, TopicSettings};
use super::refusal::Refusal;
use super::topics::TopicResult;
use crate::encoding::record::in_large_map;
use crate::encoding::record_keys::RecordKey;
use crate::names::TopicId;

in_large_map! { MixedTopic => (), Kernel.mixed }

impl Kernel {
    pub(crate) fn create_mixed_topic(&mut self, command: CreateTopic) -> Result<TopicResult, Refusal> {
        let settings = TopicSettings { message_type: MessageType::Normal, ..command.settings };
        let answer = self.create_topic(CreateTopic { settings, ..command })?;
        if let TopicResult { id, created: true } = answer {
            self.mark_mixed(id, true);
        }
        Ok(answer)
    }

    pub(crate) fn set_mixed_topic(&mut self, command: SetMixedTopic) -> Result<TopicResult, Refusal> {
        let SetMixedTopic { topic: id, mixed } = command;
        let topic = self.topics.get(&id).ok_or(Refusal::TopicUnknown)?;
        if mixed && !topic.settings.message_type.may_mix(self.feature_level()) {
            return Err(Refusal::QueuesOfOrderedTopic);
        }
        self.mark_mixed(id, mixed);
        Ok(TopicResult { id, created: false })
    }

    pub(super) fn mark_mixed(&mut self, topic: TopicId, mixed: bool) {
        let is_changed =
            if mixed { self.mixed.insert(topic, ()).is_none() } else { self.mixed.remove(&topic).is_some() };
        if is_changed {
            self.dirty.insert(RecordKey::MixedTopic(topic));
        }
    }
}
