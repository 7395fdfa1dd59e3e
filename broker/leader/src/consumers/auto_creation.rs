//! Consumer groups that clients create by using them: the limit, and the expiry of idle ones (ADR 0041).
//! [`ledgermq_state`] decides whether a group holds state; only the leader knows whether it is idle.
//!
//! | Event | Consequence |
//! |---|---|
//! | the leader changes | the new leader starts a new idle period |
//! | a request arrives while its group's expiry is being committed | that request may fail with CONSUMER_GROUP_NOT_FOUND; the retry creates the group again |
//! | the feature level is below [`features::GROUP_EXPIRY`] | the limits apply; groups created meanwhile never expire |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{ConsumerGroupName, Term, features};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_state::{
    ConsumerGroupId, ConsumerGroupSettings, ConsumerGroupView, CreateConsumerGroup, ExpireConsumerGroups,
    Typed,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Consumers;
use crate::agreement::Limit;
use crate::kernel::errors::Ended;
use crate::kernel::reservations::Reservations;

const LOG_TARGET: &str = log_target!("auto_creation");

const EXPIRED_PER_ENTRY_MAX: usize = 256;

/// The leader's memory of the consumer groups that are being created or in use.
#[derive(Debug, Default)]
pub(super) struct Usage {
    new_groups: Reservations,
    /// The term and the time at which the current idle period began.
    period: Mutex<Option<(Term, Instant)>>,
    /// The consumer groups that had a request in this period.
    used: Mutex<BTreeSet<ConsumerGroupId>>,
}

impl Consumers {
    /// Returns the consumer group, which is created first if it is missing and the configuration allows that.
    pub(crate) async fn consumer_group_or_create(
        &self,
        name: &ConsumerGroupName,
    ) -> Result<ConsumerGroupView, Ended> {
        let group = match self.kernel.state.consumer_group(name.as_str()) {
            Some(group) => group,
            None => self.auto_create_consumer_group(name).await?,
        };
        if self.kernel.settings.auto_creation.idle_expiry.is_some() {
            self.usage.used.lock().insert(group.id);
        }
        Ok(group)
    }

    async fn auto_create_consumer_group(&self, name: &ConsumerGroupName) -> Result<ConsumerGroupView, Ended> {
        self.kernel.check_name("consumer group", name.as_str(), name.feature_level())?;
        let Some(max) = self.kernel.settings.auto_creation.consumer_groups_max else {
            let message = format!(
                "consumer group \"{name}\" does not exist, and consumer_groups.auto_create is false; create it \
                 with `ledgermq admin group set {name}`"
            );
            return Err(Refused::new(Code::ConsumerGroupNotFound, message).into());
        };
        let Some(_reserved) = self.usage.new_groups.reserve(|| self.kernel.state.consumer_group_count(), max)
        else {
            let message = format!(
                "consumer group \"{name}\" was not created: broker group {} has reached \
                 consumer_groups.auto_create_max = {max}; delete unused groups with `ledgermq admin group \
                 delete`, or raise the limit",
                self.kernel.name
            );
            return Err(Refused::new(Code::Forbidden, message).into());
        };
        let create =
            CreateConsumerGroup { name: name.to_string(), settings: ConsumerGroupSettings::default() };
        let command = if self.kernel.state.feature_level() >= features::GROUP_EXPIRY {
            Typed::AutoCreateConsumerGroup(create)
        } else {
            Typed::CreateConsumerGroup(create)
        };
        self.kernel.propose(command.encode(self.kernel.now())).await??;

        self.kernel.state.consumer_group(name.as_str()).ok_or_else(|| {
            let message = format!("consumer group \"{name}\" was deleted meanwhile");
            Refused::new(Code::ConsumerGroupNotFound, message).into()
        })
    }
}

/// At the end of an idle period, removes the consumer groups that had no request in it and hold no state.
pub(crate) async fn expire_idle_groups(consumers: &Consumers) -> Result<(), Ended> {
    let Some(own) = consumers.kernel.settings.auto_creation.idle_expiry else { return Ok(()) };
    let idle_expiry =
        Duration::from_millis(consumers.kernel.limit(Limit::IdleExpiryS, 1_000, own.as_millis() as u64));
    if idle_expiry.is_zero() {
        return Ok(());
    }
    let (term, now) = (consumers.kernel.term(), Instant::now());
    let used = {
        let mut period = consumers.usage.period.lock();
        let began = period.filter(|(of_term, _)| *of_term == term).map(|(_, began)| began);
        if began.is_some_and(|began| now < began + idle_expiry) {
            return Ok(());
        }
        *period = Some((term, now));
        if began.is_none() {
            return Ok(());
        }
        std::mem::take(&mut *consumers.usage.used.lock())
    };
    let state = Arc::clone(&consumers.kernel.state);
    let mut idle = consumers.kernel.blocking.run(move || state.expirable_consumer_groups()).await?;
    idle.retain(|group| !used.contains(group));
    for batch in idle.chunks(EXPIRED_PER_ENTRY_MAX) {
        let is_still_idle = |group: &ConsumerGroupId| {
            let is_used = consumers.usage.used.lock().contains(group);
            !is_used && consumers.subscriptions.members_of(*group).is_empty()
        };
        let consumer_groups: Vec<_> = batch.iter().copied().filter(is_still_idle).collect();
        if consumer_groups.is_empty() {
            continue;
        }
        let command = Typed::ExpireConsumerGroups(ExpireConsumerGroups { consumer_groups });
        let names = consumers.kernel.propose(command.encode(consumers.kernel.now())).await??;
        if !names.is_empty() {
            tracing::info!(
                target: LOG_TARGET,
                group = %consumers.kernel.name(),
                consumer_groups = names.join(","),
                "removed idle consumer groups that held no state (consumer_groups.idle_expiry_s)"
            );
        }
    }
    Ok(())
}
