//! Authorization of devices, by the rules for subjects and for the topics that store them.
//!
//! The intent names the topic: [`Intent::Produce`] to publish, and [`Intent::Subscribe`] to subscribe or to receive.

use ledgermq_access::principal::OIDC;
use ledgermq_access::{Judgement, Need, SubjectNeed};
use ledgermq_common::names::excerpt;

use super::{Guard, NOBODY, unauthorized};
use crate::policy::users::Intent;
use crate::request::{Asker, CallContext, Refused};

impl Guard {
    /// Like [`Self::authorize`], for a subject or a filter.
    pub fn authorize_subject(
        &self,
        context: &CallContext,
        intent: Intent<'_>,
        subject: &str,
    ) -> Result<(), Refused> {
        if !self.is_on() || self.rules_allow(context, intent, subject) {
            return Ok(());
        }
        let Some(asker) = &context.asker else {
            return if self.lets_everybody_in() { Ok(()) } else { Err(unauthorized(NOBODY)) };
        };
        let needs: Vec<String> = intent.needs().map(|need| need.to_string()).collect();
        let resource = format!("Mqtt:{subject}");
        let (user, subject, needs) = (excerpt(&asker.user), excerpt(subject), needs.join(" and "));
        let why = format!(
            "user {user} has no permission for \"{subject}\": it needs a rule for that name, or {needs}"
        );
        let action = if matches!(intent, Intent::Produce(_)) { "produce" } else { "subscribe" };
        self.deny(context, (action, &resource), why)
    }

    /// Whether [`Self::authorize_subject`] would succeed. It counts no rejection.
    pub fn allows_subject(&self, context: &CallContext, intent: Intent<'_>, subject: &str) -> bool {
        self.lets_everybody_in() || self.rules_allow(context, intent, subject)
    }

    /// Whether the caller may receive some of the messages in `topic` that the filter matches.
    pub fn allows_part_of(&self, context: &CallContext, topic: &str, filter: &str) -> bool {
        let (known, from) = (self.known.borrow(), context.peer.map(|peer| peer.ip()));
        known.as_ref().zip(context.asker.as_ref()).is_some_and(|(known, asker)| {
            let mut needs = Intent::Subscribe(topic).needs();
            needs.all(|need| {
                known.users.allows_part_of(asker.principal(), &for_subject(context, need, filter), from)
            })
        })
    }

    /// For a will, which was authorized when its client connected. A session does not store the groups of a token, so
    /// only a rule or role that names the principal itself can withdraw the will of an OIDC principal.
    pub fn allows_will(&self, context: &CallContext, intent: Intent<'_>, subject: &str) -> bool {
        let ((user, from), known) = (context.origin(), self.known.borrow().clone());
        let Some(known) = known.filter(|_| user.starts_with(OIDC) && !self.lets_everybody_in()) else {
            return self.allows_subject(context, intent, subject);
        };
        let mut judged = intent
            .needs()
            .map(|need| known.users.judge_subject(user, &for_subject(context, need, subject), from));
        !judged.any(|judged| judged.is_deny_rule() || judged == Judgement::Blocked)
    }

    /// A share is a consumer group of these topics. A member that may not receive one of its messages would take
    /// that message away from the others, so it must be allowed all of them.
    pub fn authorize_share<'r>(
        &self,
        context: &CallContext,
        topics: impl Iterator<Item = &'r str>,
        consumer_group: &str,
        filter: &str,
    ) -> Result<(), Refused> {
        let from = context.peer.map(|peer| peer.ip());
        for topic in topics {
            self.authorize(context, [Intent::ConsumeShare { topic, group: consumer_group }])?;
            let known = self.known.borrow().clone();
            let Some((known, asker)) = known.zip(context.asker.as_ref()) else { continue };
            let mut needs = Intent::Subscribe(topic).needs();
            if needs.any(|need| {
                known.users.denies_part_of(asker.principal(), &for_subject(context, need, filter), from)
            }) {
                let resource = format!("Mqtt:{filter}");
                let (user, filter) = (excerpt(&asker.user), excerpt(filter));
                let why = format!("user {user} is denied a part of \"{filter}\", so it cannot share it");
                return self.deny(context, ("subscribe", &resource), why);
            }
        }
        Ok(())
    }

    /// Whether a rule lets the caller take over the session that `owner` has with the caller's client id.
    pub fn may_take_session(&self, context: &CallContext, owner: &str) -> bool {
        let (known, from) = (self.known.borrow(), context.peer.map(|peer| peer.ip()));
        known.as_ref().zip(context.asker.as_ref()).is_some_and(|(known, asker)| {
            known.users.may_take_session(asker.principal(), (owner, &context.client_id), from)
        })
    }

    /// The principal for clients without credentials. The caller has to authorize it, which fails for a user that does
    /// not exist.
    pub(crate) fn assume(&self, user: &str) -> Asker {
        Asker::new(user.into(), self.changed().unwrap_or(0))
    }

    fn rules_allow(&self, context: &CallContext, intent: Intent<'_>, subject: &str) -> bool {
        let known = self.known.borrow();
        let (Some(known), Some(asker)) = (known.as_ref(), &context.asker) else { return false };
        let from = context.peer.map(|peer| peer.ip());
        let mut needs = intent.needs();
        needs.all(|need| {
            known.users.judge_subject(asker.principal(), &for_subject(context, need, subject), from).allows()
        })
    }
}

fn for_subject<'r>(context: &'r CallContext, need: Need<'r>, subject: &'r str) -> SubjectNeed<'r> {
    SubjectNeed {
        subject,
        topic: need.name.unwrap_or_default(),
        client_id: &context.client_id,
        actions: need.actions,
    }
}
