//! Keeps clients from creating or writing to the topic of the audit log.

use ledgermq_access::AUDIT_TOPIC;
use ledgermq_edge::policy::users::read_only_audit_topic;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_state::TopicView;

pub(super) fn check_send(topic: &TopicView) -> Result<(), Refused> {
    if topic.name == AUDIT_TOPIC && !topic.config.may_write() {
        return Err(Refused { code: Code::Forbidden, ..read_only_audit_topic() });
    }
    Ok(())
}

pub(crate) fn check_new_topic(name: &str) -> Result<(), Refused> {
    if name == AUDIT_TOPIC { Err(read_only_audit_topic()) } else { Ok(()) }
}
