//! The audit log, on the leader of the home group (ADR 0087).

pub(crate) mod append;
pub(crate) mod outbox;
pub(crate) mod read;

use std::sync::Arc;

use ledgermq_access::AUDIT_TOPIC;
use ledgermq_common::features;
use ledgermq_edge::policy::users::{changes_audit_topic, read_only_audit_topic};
use ledgermq_edge::request::{Code, GroupRequest, Refused};

use self::append::Submissions;
use crate::access::AccessControl;
use crate::kernel::Kernel;

pub(crate) struct AuditLog {
    kernel: Arc<Kernel>,
    access_control: Arc<AccessControl>,
    submissions: Submissions,
}

impl AuditLog {
    pub(crate) fn new(kernel: &Arc<Kernel>, access_control: &Arc<AccessControl>) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            access_control: Arc::clone(access_control),
            submissions: Submissions::default(),
        })
    }
}

/// Nobody changes the topic, whatever `access.mode` is.
pub(crate) fn check_request(kernel: &Kernel, request: &GroupRequest) -> Result<(), Refused> {
    if changes_audit_topic(request) && !has_namesake(kernel) { Err(read_only_audit_topic()) } else { Ok(()) }
}

/// Whether a client has created a topic of this name under an older release. It stays that client's.
fn has_namesake(kernel: &Kernel) -> bool {
    kernel.state.topic(AUDIT_TOPIC).is_some_and(|topic| topic.config.may_write())
}

fn check_available(kernel: &Kernel) -> Result<(), Refused> {
    kernel.check_name("the audit log", "with all events", features::AUDIT_LOG)?;
    if has_namesake(kernel) {
        let why = format!(
            "the audit log keeps only the last changes, because a client's topic is named {AUDIT_TOPIC}; consume and \
             delete that topic"
        );
        return Err(Refused::new(Code::PreconditionFailed, why));
    }
    Ok(())
}
