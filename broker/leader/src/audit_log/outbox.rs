//! The events of the outbox, and the form in which `ListAudit` returns changes.

use ledgermq_common::audit::{AuditEvent, Fields, json};
use ledgermq_common::audit_log::{Event, Kind, Outcome, Rule, User};
use ledgermq_common::features;
use ledgermq_edge::policy::users::wire::write;
use ledgermq_proto::admin as wire;
use ledgermq_state::{Audited, AuditedAction, NoteDeed, Typed};

use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

/// For a node that has not recorded an intent. `false`: the feature level is too low.
pub(crate) async fn record(kernel: &Kernel, action: &wire::Deed) -> Result<bool, Ended> {
    if kernel.state.feature_level() < features::ACCESS {
        return Ok(false);
    }
    let wire::Deed { by, from, what } = action.clone();
    let command = NoteDeed { action: AuditedAction { by, from, what } };
    kernel.propose(Typed::NoteDeed(command).encode(kernel.now())).await??;
    Ok(true)
}

pub(super) fn event_of(number: u64, audited: &Audited) -> Event {
    let AuditedAction { by, from, what } = audited.action.clone();
    let [before, after] =
        [&audited.before, &audited.after].map(|user| user.as_deref().map(write).map(stored));
    let described = match (AuditEvent::parse(&what), after.as_ref().or(before.as_ref())) {
        (Some(details), _) => Event::new(Kind::Change, details),
        (None, Some(User { username, .. })) => {
            let action = what.strip_suffix(&format!(" {username}")).unwrap_or(&what);
            let details = AuditEvent::new(action, &format!("User:{username}"), Fields::new());
            Event { text: what, ..Event::new(Kind::Change, details) }
        }
        (None, None) => Event { text: what, ..Event::default() },
    };
    Event {
        number,
        at_ms: audited.at.get(),
        outcome: Some(Outcome::Success),
        by,
        from,
        before,
        after,
        ..described
    }
}

pub(super) fn record_of(event: Event) -> wire::AuditRecord {
    let mut details = event.details();
    if event.outcome == Some(Outcome::Unknown) {
        details.parameters.insert("outcome".to_owned(), json!("unknown"));
    }
    let what = if event.text.is_empty() { details.encode() } else { event.text };
    wire::AuditRecord {
        number: event.number,
        at_ms: event.at_ms,
        deed: Some(wire::Deed { by: event.by, from: event.from, what }),
        before: event.before.map(shown),
        after: event.after.map(shown),
    }
}

fn stored(wire::User { username, user_type, user_status, acl }: wire::User) -> User {
    let rule = |wire::AclEntry { policy_type, resource, actions, source_ips, decision }| Rule {
        policy_type,
        resource,
        actions,
        source_ips,
        decision,
    };
    User { username, user_type, user_status, acl: acl.into_iter().map(rule).collect() }
}

fn shown(User { username, user_type, user_status, acl }: User) -> wire::User {
    let entry = |Rule { policy_type, resource, actions, source_ips, decision }| wire::AclEntry {
        policy_type,
        resource,
        actions,
        source_ips,
        decision,
    };
    wire::User { username, user_type, user_status, acl: acl.into_iter().map(entry).collect() }
}
