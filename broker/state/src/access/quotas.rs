//! The quota rules of the cluster. The broker group that stores the users stores them too.
//!
//! One record, `a` 4, has the log index of the last change and all rules. Usage is not replicated state.

use std::sync::Arc;

use ledgermq_common::quota::{QUOTAS_MAX, QuotaRules};

use super::commands::quota::ChangeQuota;
use super::commands::users::NoteDeed;
use super::{Access, HasAccess};
use crate::encoding::encoded::encoded_fields;
use crate::encoding::record::alone;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::state::State;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StoredQuotas {
    /// Log index of the last change; 0 before the first.
    pub version: u64,
    pub rules: Arc<QuotaRules>,
}

encoded_fields!(StoredQuotas { version, rules });

alone! { Quotas => StoredQuotas, Access.quotas }

impl Access {
    pub(crate) fn change_quota(
        &mut self,
        kernel: &mut Kernel,
        command: ChangeQuota,
        effects: &mut Effects,
    ) -> Result<(), Refusal> {
        let ChangeQuota { action, key, limits } = command;
        let (exists, count) = (self.quotas.rules.contains_key(&key), self.quotas.rules.len());
        match limits {
            None if !exists => return Err(Refusal::QuotaUnknown),
            Some(_) if !exists && count >= QUOTAS_MAX => return Err(Refusal::TooManyQuotas),
            None => Arc::make_mut(&mut self.quotas.rules).remove(&key),
            Some(limits) => Arc::make_mut(&mut self.quotas.rules).insert(key, limits),
        };
        self.quotas.version = kernel.applying_index.get();
        kernel.dirty.insert(RecordKey::Quotas(Alone));
        effects.access = true;
        self.record_action(kernel, NoteDeed { action });
        Ok(())
    }
}

impl<S: HasAccess> State<S> {
    pub fn quotas(&self) -> StoredQuotas {
        self.applied_state().access().quotas.clone()
    }
}
