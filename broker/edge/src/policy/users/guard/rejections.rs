//! What a rejection leaves: a count, a line in the node's log, and an audit event. Sign-ins and changes in passing leave
//! only the event.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ledgermq_access::principal::{CERTIFICATE, external_name};
use ledgermq_common::audit::{AuditEvent, fields, json};
use ledgermq_common::audit_log::Event;
use ledgermq_common::names::excerpt;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{AccessMode, Guard, unauthorized};
use crate::policy::users::activity::Class;
use crate::request::{CallContext, Refused};

/// The same rejection is logged once in so long.
const LOGGED_AGAIN_AFTER: Duration = Duration::from_secs(60);
/// Different ones within that time. What is beyond is counted.
const LOGGED_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Rejections {
    count: AtomicU64,
    logged: Mutex<HashMap<String, Instant>>,
}

impl Guard {
    /// Requests that were rejected, or would have been.
    pub fn refused(&self) -> u64 {
        self.rejections.count.load(Ordering::Relaxed)
    }

    /// `method` is the kind of credential.
    pub(super) fn note_sign_in(&self, user: &str, from: Option<IpAddr>, method: &str) {
        let event =
            || Class::SignIn.event("sign in", &format!("User:{user}"), fields(json!({ "method": method })));
        self.activity.note(Class::SignIn, (user, from), method, event);
    }

    /// `claimed` is a name and a method. Returns the message for the client. The event names only a user that exists: any other name may be a password
    /// that was typed into the wrong field.
    pub(super) fn note_failed_sign_in(
        &self,
        claimed: Option<(&str, &str)>,
        from: Option<IpAddr>,
        reason: &str,
    ) -> String {
        let (claimed, method) = claimed.unzip();
        let exists = |user: &&str| self.known.borrow().as_ref().is_some_and(|known| known.users.exists(user));
        let user = claimed.filter(exists).unwrap_or_default();
        let resource = if user.is_empty() { String::new() } else { format!("User:{user}") };
        let why =
            claimed.map_or_else(|| reason.to_owned(), |user| format!("user {}: {reason}", excerpt(user)));
        self.note_rejection(Class::FailedSignIn, (user, from), ("sign in", &resource), method, reason);
        self.rejections.log(&why, from, self.mode);
        why
    }

    /// `name` is empty unless a certificate or token has proved it.
    pub(super) fn note_failed_external(&self, name: &str, from: Option<IpAddr>, method: &str, why: &str) {
        let resource = if name.is_empty() { String::new() } else { format!("User:{name}") };
        self.note_rejection(Class::FailedSignIn, (name, from), ("sign in", &resource), Some(method), why);
        self.rejections.log(why, from, self.mode);
    }

    /// For a connection that a port has closed, which no `access.mode` prevents. `certificate` may be empty.
    pub fn note_closed_connection(&self, from: IpAddr, certificate: &str, why: &str) {
        let name = external_name(CERTIFICATE, certificate).unwrap_or_default();
        let event = || Event {
            reason: why.to_owned(),
            ..Class::FailedSignIn.event("connect", "", fields(json!({})))
        };
        if self.is_on() {
            self.activity.note(Class::FailedSignIn, (&name, Some(from)), why, event);
        }
        let why = if name.is_empty() { why.to_owned() } else { format!("{name}: {why}") };
        self.rejections.log(&why, Some(from), AccessMode::Enforcing);
    }

    /// Records a change that a client has made in passing, for which no request waits. `details` tell two apart.
    pub fn note_change(&self, context: &CallContext, details: AuditEvent) {
        if self.is_on() {
            let event =
                || Class::Change.event(&details.action, &details.resource, details.parameters.clone());
            self.activity.note(
                Class::Change,
                context.origin(),
                (context.peer, details.clone().encode()),
                event,
            );
        }
    }

    /// Rejects a request of a principal, unless the mode allows everything. `attempt` is an action and a resource.
    pub fn deny(&self, context: &CallContext, attempt: (&str, &str), why: String) -> Result<(), Refused> {
        let (user, from) = context.origin();
        self.note_rejection(Class::Denial, (user, from), attempt, None, &why);
        self.rejections.log(&why, from, self.mode);
        if self.lets_everybody_in() { Ok(()) } else { Err(unauthorized(why)) }
    }

    fn note_rejection(
        &self,
        class: Class,
        origin: (&str, Option<IpAddr>),
        (action, resource): (&str, &str),
        method: Option<&str>,
        reason: &str,
    ) {
        let parameters =
            || fields(json!({ "method": method, "enforced": self.lets_everybody_in().then_some(false) }));
        let event = || Event { reason: reason.to_owned(), ..class.event(action, resource, parameters()) };
        self.activity.note(class, origin, (action, resource, method, reason), event);
    }
}

impl Rejections {
    fn log(&self, why: &str, from: Option<IpAddr>, mode: AccessMode) {
        self.count.fetch_add(1, Ordering::Relaxed);
        let from = from.map_or_else(String::new, |from| from.to_string());
        let said = format!("{from} {why}");
        let mut logged = self.logged.lock();
        if logged.get(&said).is_some_and(|at| at.elapsed() < LOGGED_AGAIN_AFTER) {
            return;
        }
        if logged.len() >= LOGGED_MAX {
            logged.retain(|_, at| at.elapsed() < LOGGED_AGAIN_AFTER);
        }
        if logged.len() < LOGGED_MAX {
            logged.insert(said, Instant::now());
            drop(logged);
            match mode {
                AccessMode::Permissive => {
                    tracing::warn!(from, "access.mode = enforcing would reject a request: {why}");
                }
                _ => tracing::warn!(from, "rejected a request: {why}"),
            }
        }
    }
}
