//! Deny rules for subjects in the requests of other protocols, which name a topic.
//!
//! A message with a denied subject is not stored. A reader cannot skip single messages without taking them from its
//! consumer group, so a topic that may store a denied subject is not read at all ([`ledgermq_access::Need::of_all_subjects`]).

use ledgermq_access::{Actions, SubjectNeed};
use ledgermq_common::devices::subject_of;
use ledgermq_common::message::MessageProperties;
use ledgermq_common::names::excerpt;
use ledgermq_records::Origin;

use super::Guard;
use crate::request::records::{NewBatch, RecordRequest};
use crate::request::{CallContext, Code, GroupRequest, Refused};

impl Guard {
    /// Whether a list must omit a message with this subject.
    pub fn hides_subject(&self, context: &CallContext, topic: &str, subject: &str) -> bool {
        let Some(asker) = context.asker.as_ref().filter(|_| !context.internal && !self.lets_everybody_in())
        else {
            return false;
        };
        let need = SubjectNeed { subject, topic, client_id: "", actions: Actions::SUB.or(Actions::GET) };
        let (known, from) = (self.known.borrow(), context.peer.map(|peer| peer.ip()));
        known
            .as_ref()
            .is_some_and(|known| known.users.judge_subject(asker.principal(), &need, from).is_deny_rule())
    }

    /// Rejects a send if a Deny rule matches the subject of one of its messages.
    pub(super) fn check_subjects(
        &self,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<(), Refused> {
        let Some(asker) = context.asker.as_ref().filter(|_| !context.internal) else { return Ok(()) };
        let known = self.known.borrow().as_ref().filter(|known| known.users.has_device_topics()).cloned();
        let Some(known) = known else { return Ok(()) };
        let from = context.peer.map(|peer| peer.ip());
        let denies = |topic: &str, subject: Option<&str>| {
            known.users.subject_deny(asker.principal(), (topic, subject), Actions::PUB, from).is_some()
        };
        let check = |topic: &str, properties: &MessageProperties| {
            let Some(subject) = subject_of(topic, properties).filter(|subject| denies(topic, Some(subject)))
            else {
                return Ok(());
            };
            let resource = format!("Mqtt:{subject}");
            let (user, subject) = (excerpt(&asker.user), excerpt(&subject));
            self.deny(
                context,
                ("produce", &resource),
                format!("user {user} has no permission: Pub on Mqtt:{subject}"),
            )
        };
        let check_batch = |batch: &NewBatch| {
            let open =
                batch.batch.open().map_err(|error| Refused::new(Code::BadRequest, error.to_string()))?;
            let origin =
                batch.packed.as_ref().map_or(Origin::Records, |of| Origin::Messages { is_fifo: of.is_fifo });
            let mut messages = (0..open.len()).filter_map(|position| open.message(position, origin));
            messages.try_for_each(|message| check(batch.topic.as_str(), &message.properties))
        };
        let messages = match request {
            GroupRequest::Send(send) => &send.messages,
            GroupRequest::StoreBatch(batch) => &batch.messages,
            GroupRequest::Records(RecordRequest::Append(batches)) => {
                return batches.iter().filter(|of| denies(of.topic.as_str(), None)).try_for_each(check_batch);
            }
            _ => return Ok(()),
        };
        let mut limited = messages.iter().filter(|message| denies(message.topic.as_str(), None));
        limited.try_for_each(|message| check(message.topic.as_str(), &message.properties))
    }
}
