//! The audit log, on the leader of the home group (ADR 0087).

mod append;
mod outbox;
mod read;

use ledgermq_access::AUDIT_TOPIC;
use ledgermq_common::features;
use ledgermq_edge::policy::users::{changes_audit_topic, read_only_audit_topic};
use ledgermq_edge::request::{Code, GroupRequest, Refused};
use ledgermq_state::TopicView;

pub use self::append::{Submissions, append, keep_audit_log};
pub use self::outbox::note;
pub use self::read::{list_changes, list_events};
use super::hosted_group::HostedGroup;

/// Nobody changes the topic, whatever `access.mode` is.
pub fn check_request(hosted: &HostedGroup, request: &GroupRequest) -> Result<(), Refused> {
    if changes_audit_topic(request) && !has_namesake(hosted) { Err(read_only_audit_topic()) } else { Ok(()) }
}

pub fn check_send(topic: &TopicView) -> Result<(), Refused> {
    if topic.name == AUDIT_TOPIC && !topic.config.may_write() {
        return Err(Refused { code: Code::Forbidden, ..read_only_audit_topic() });
    }
    Ok(())
}

pub fn check_new_topic(name: &str) -> Result<(), Refused> {
    if name == AUDIT_TOPIC { Err(read_only_audit_topic()) } else { Ok(()) }
}

/// Whether a client has created a topic of this name under an older release. It stays that client's.
fn has_namesake(hosted: &HostedGroup) -> bool {
    hosted.state.topic(AUDIT_TOPIC).is_some_and(|topic| topic.config.may_write())
}

fn check_available(hosted: &HostedGroup) -> Result<(), Refused> {
    hosted.check_name("the audit log", "with all events", features::AUDIT_LOG)?;
    if has_namesake(hosted) {
        let why = format!(
            "the audit log keeps only the last changes, because a client's topic is named {AUDIT_TOPIC}; consume and \
             delete that topic"
        );
        return Err(Refused::new(Code::PreconditionFailed, why));
    }
    Ok(())
}
