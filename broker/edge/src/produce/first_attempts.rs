//! Finds the first attempt of a send whose broker group has changed (ADR 0085).
//!
//! | Situation | Before the chosen broker group stores the send |
//! |---|---|
//! | the routing changed within the deduplication window | the other candidates are asked for it |
//! | it changed so recently that another attempt may be in flight | they hand it over, and reject that attempt |
//! | the chosen group has rejected it as moved | all other groups of the topic are asked; then the chosen one takes it back, and they hand it over |
//!
//! An attempt takes a send back *before* it has the others hand it over, so of two attempts that choose different
//! groups at least one is rejected or finds the other.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::message::Message;
use ledgermq_common::{GroupName, TopicName, features};
use tokio::time::{Instant, sleep, timeout};

use super::Producer;
use super::order::MOVED_PAUSE;
use crate::metadata::send_targets::{Carriers, Routing};
use crate::request::{
    CallContext, CallFailed, Code, GroupRequest, GroupResponse, Purpose, Question, Refused, SendRequest,
    Stored, answer_by,
};

/// A broker group that this node knows nothing about delays the keys of the others by at most this.
const LOOKUP_WAIT: Duration = Duration::from_secs(1);

/// A broker group, and what it is asked.
pub(super) type Inquiry = (GroupName, Question);

impl Producer {
    /// The questions in their order. `topics` is not empty.
    pub(super) async fn questions(
        &self,
        context: &CallContext,
        topics: &[TopicName],
        carriers: &Carriers,
        was_moved: bool,
    ) -> Result<Vec<Inquiry>, Refused> {
        let (chosen, mut others) = (&carriers.chosen, carriers.asked_first.clone());
        if was_moved {
            // Learns the level, without which the send could not be taken back.
            self.router.all_know(context, chosen, features::SEND_HANDOVERS).await?;
            others = self
                .metadata
                .locate_every(context, &topics[0])
                .await?
                .into_iter()
                .map(|of| of.group)
                .collect();
        } else if carriers.is_keyed {
            others =
                self.metadata.partitioned_topic(context, &topics[0]).await?.queues().into_keys().collect();
        }
        others.retain(|group| group != chosen);
        if others.is_empty() && !was_moved {
            return Ok(Vec::new());
        }
        let mut routing = if carriers.is_keyed { Routing::Settled } else { Routing::Changed };
        routing = routing.max(carriers.by_run.unwrap_or(Routing::Settled));
        for group in [others.as_slice(), std::slice::from_ref(chosen)].concat() {
            for topic in topics {
                match timeout(LOOKUP_WAIT, self.metadata.described_by(context, &group, topic)).await {
                    Ok(Ok(Some(topic))) => routing = routing.max(Routing::of(&topic, self.router.now())),
                    Ok(Ok(None)) => others.retain(|other| *other != group),
                    Ok(Err(_)) | Err(_) => {}
                }
            }
        }
        let all = |question| Vec::from_iter(others.iter().map(|group| (group.clone(), question)));
        let mut questions = match routing {
            // A send that is found stays handed over, for its next retry.
            _ if was_moved => [
                all(Question::RepeatsOnly),
                vec![(chosen.clone(), Question::TakeBack)],
                all(Question::HandOver),
            ]
            .concat(),
            Routing::Changing => all(Question::HandOver),
            Routing::Changed => all(Question::RepeatsOnly),
            Routing::Settled => Vec::new(),
        };
        for (group, question) in &mut questions {
            *question = self.known_question(group, *question);
        }
        Ok(questions)
    }

    /// One question for each of the carriers except `group`.
    pub(super) async fn questions_beside(
        &self,
        context: &CallContext,
        group: &GroupName,
        carriers: &Carriers,
        question: Question,
    ) -> Result<Vec<Inquiry>, Refused> {
        let mut questions = Vec::new();
        for other in carriers.asked_first.iter().chain([&carriers.chosen]).filter(|other| *other != group) {
            // Learns the level, without which nothing would be handed over.
            self.router.all_know(context, other, features::SEND_HANDOVERS).await?;
            questions.push((other.clone(), self.known_question(other, question)));
        }
        Ok(questions)
    }

    /// The leader of an older release would store a send with another question than [`Question::RepeatsOnly`].
    pub(super) fn known_question(&self, group: &GroupName, wanted: Question) -> Question {
        if self.router.leaders().feature_level(group) >= features::SEND_HANDOVERS {
            wanted
        } else {
            Question::RepeatsOnly
        }
    }

    /// The results of the first broker group that has all the messages, which are of one topic.
    pub(super) async fn first_attempt(
        &self,
        context: &CallContext,
        questions: &[Inquiry],
        messages: Arc<Vec<Message>>,
    ) -> Result<Option<Vec<Stored>>, Refused> {
        for (group, question) in questions {
            self.check_storable(context, group, &messages).await?;
            let (topic, purpose) = (messages[0].topic.clone(), Purpose::Ask(*question));
            let send = SendRequest { topic, messages: Arc::clone(&messages), purpose, is_joined: false };
            let response = match self.router.call(group, context, &GroupRequest::Send(send)).await {
                // It has just been removed.
                Err(CallFailed::UnknownGroup { .. }) => continue,
                response => response?,
            };
            match response {
                GroupResponse::Stored(stored) if stored.len() == messages.len() => return Ok(Some(stored)),
                GroupResponse::Moved => {}
                GroupResponse::Refused(refused) if refused.code == Code::TopicNotFound => {
                    self.metadata.forget_topic(group, &messages[0].topic)
                }
                other => return Err(other.into_error(group)),
            }
        }
        Ok(None)
    }

    /// Prepares to route a send again that `group` has rejected as moved.
    pub(super) async fn after_move(
        &self,
        context: &CallContext,
        group: &GroupName,
        topic: &TopicName,
    ) -> Result<(), Refused> {
        if Instant::now() + MOVED_PAUSE >= answer_by(context) {
            let why = format!("the queues of topic {topic} in broker group {group} are changing; retry");
            return Err(Refused::new(Code::HaNotAvailable, why));
        }
        sleep(MOVED_PAUSE).await;
        self.metadata.forget_topic(group, topic);
        Ok(())
    }
}
