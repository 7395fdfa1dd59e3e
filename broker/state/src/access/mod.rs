//! Users, roles, quotas and the audit log. Rules name topics and consumer groups, and outlive them.

pub(crate) mod audit_log;
pub(crate) mod commands;
pub(crate) mod queries;
pub(crate) mod quotas;
mod users;

use std::collections::BTreeSet;
use std::ops::Range;

use ledgermq_common::PhysicalOffset;

use self::audit_log::AuditLog;
use self::quotas::StoredQuotas;
use self::users::Principals;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::feature::{DeletedMessages, Feature, OwedScan};
use crate::kernel::inconsistency::Inconsistency;
use crate::kernel::state::HasKernel;
use crate::kernel::time::Rewind;
use crate::names::{ConsumerGroupId, TopicId};

#[derive(Debug, Default)]
pub(crate) struct Access {
    principals: Principals,
    audit: AuditLog,
    quotas: StoredQuotas,
}

pub(crate) trait HasAccess: HasKernel {
    fn access(&self) -> &Access;
}

impl Feature for Access {
    fn topic_deleted(&mut self, _: &mut Kernel, _: TopicId) {}

    fn consumer_group_deleted(&mut self, _: &mut Kernel, _: ConsumerGroupId) {}

    fn consumer_groups_expired(&mut self, _: &mut Kernel, _: &BTreeSet<ConsumerGroupId>) {}

    fn queues_added(&mut self, _: &mut Kernel, _: TopicId, _: Range<u32>) {}

    fn messages_deleted(&mut self, _: &mut Kernel, _: &mut DeletedMessages, _: &mut Effects) {}

    /// An audit event keeps the time at which it was recorded.
    fn time_rewound(&mut self, _: &mut Kernel, _: Rewind, _: &mut Effects) {}

    fn history_began(&mut self, _: &mut Kernel) {}

    fn owed_records(&mut self, _: &Kernel) -> Option<OwedScan> {
        None
    }

    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        None
    }

    fn check_references(&self, _: &Kernel) -> Result<(), Inconsistency> {
        Ok(())
    }

    fn check_invariants(&self, _: &Kernel) -> Result<(), Inconsistency> {
        self.principals.check_invariants()?;
        self.audit.check_invariants()
    }
}
