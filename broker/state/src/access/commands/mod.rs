//! The commands of users, roles, quotas and the audit log.

pub(crate) mod audit_log;
pub(crate) mod quota;
pub(crate) mod users;
