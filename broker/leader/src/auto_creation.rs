//! Topics and consumer groups that clients create by using them: the limits, and the expiry of idle consumer
//! groups (ADR 0041). [`ledgermq_state`] decides whether a group holds state; only the leader knows whether it is
//! idle.
//!
//! | Event | Consequence |
//! |---|---|
//! | the leader changes | the new leader starts a new idle period |
//! | a request arrives while its group's expiry is being committed | that request may fail with CONSUMER_GROUP_NOT_FOUND; the retry creates the group again |
//! | the feature level is below [`features::GROUP_EXPIRY`] | the limits apply; groups created meanwhile never expire |

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ledgermq_common::{ConsumerGroupName, Term, TopicName, features};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_state::{
    Answer, Command, ConsumerGroupId, ConsumerGroupSettings, ConsumerGroupView, CreateConsumerGroup,
    ExpireConsumerGroups, TopicSettings,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::agreement::Limit;
use super::hosted_group::{Ended, HostedGroup, unexpected};
use ledgermq_broker_config::BrokerConfig;

const LOG_TARGET: &str = log_target!("auto_creation");

const EXPIRED_PER_ENTRY_MAX: usize = 256;

/// The configured limits on what clients create in one broker group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AutoCreation {
    pub topics_max: u64,
    /// `None`: clients create no consumer groups.
    pub consumer_groups_max: Option<u64>,
    /// `None`: consumer groups do not expire.
    pub idle_expiry: Option<Duration>,
    /// How long a partition group without members keeps its offsets; 0 means for ever.
    pub offsets_retention_ms: u64,
}

impl AutoCreation {
    pub const UNLIMITED: Self = Self {
        topics_max: u64::MAX,
        consumer_groups_max: Some(u64::MAX),
        idle_expiry: None,
        offsets_retention_ms: 0,
    };
}

impl From<&BrokerConfig> for AutoCreation {
    fn from(config: &BrokerConfig) -> Self {
        let groups = &config.consumer_groups;
        // A consumer could not bring an expired group back where it may not create one.
        let expires = groups.auto_create && groups.idle_expiry_s > 0;
        Self {
            topics_max: config.topics.auto_create_max,
            consumer_groups_max: groups.auto_create.then_some(groups.auto_create_max),
            idle_expiry: expires.then(|| Duration::from_secs(groups.idle_expiry_s)),
            offsets_retention_ms: groups.offsets_retention_s * 1_000,
        }
    }
}

/// The leader's memory of creations in flight and of consumer groups in use.
#[derive(Debug, Default)]
pub(super) struct Usage {
    new_topics: InFlight,
    new_groups: InFlight,
    /// The term and the time at which the current idle period began.
    period: Mutex<Option<(Term, Instant)>>,
    /// The consumer groups that had a request in this period.
    used: Mutex<BTreeSet<ConsumerGroupId>>,
}

/// Counts creations that are proposed and not applied, so that concurrent ones cannot pass a limit together.
#[derive(Debug, Default)]
struct InFlight(AtomicU64);

pub(super) struct Reserved<'a>(&'a InFlight);

impl InFlight {
    fn reserve(&self, existing: impl FnOnce() -> usize, max: u64) -> Option<Reserved<'_>> {
        let others = self.0.fetch_add(1, Ordering::SeqCst);
        let reserved = Reserved(self);
        (existing() as u64 + others < max).then_some(reserved)
    }
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::SeqCst);
    }
}

impl HostedGroup {
    pub(super) async fn auto_create_topic(&self, name: &TopicName, queues: Option<u32>) -> Result<(), Ended> {
        let _reserved = self.reserve_topic(name)?;
        let queues = queues.unwrap_or(self.settings.default_queues).max(1);
        self.create_topic(name, TopicSettings::normal(queues)).await.map(|_| ())
    }

    /// Room for one more topic that a client creates.
    pub(super) fn reserve_topic(&self, name: &TopicName) -> Result<Reserved<'_>, Refused> {
        let max = self.settings.auto_creation.topics_max;
        self.usage.new_topics.reserve(|| self.state.topic_count(), max).ok_or_else(|| {
            let message = format!(
                "topic \"{name}\" was not created: broker group {} has reached topics.auto_create_max = {max}; \
                 delete unused topics, raise the limit, or use `ledgermq admin topic create`",
                self.name
            );
            Refused::new(Code::Forbidden, message)
        })
    }

    /// Returns the consumer group, which is created first if it is missing and the configuration allows that.
    pub(super) async fn consumer_group_or_create(
        &self,
        name: &ConsumerGroupName,
    ) -> Result<ConsumerGroupView, Ended> {
        let group = match self.state.consumer_group(name.as_str()) {
            Some(group) => group,
            None => self.auto_create_consumer_group(name).await?,
        };
        if self.settings.auto_creation.idle_expiry.is_some() {
            self.usage.used.lock().insert(group.id);
        }
        Ok(group)
    }

    async fn auto_create_consumer_group(&self, name: &ConsumerGroupName) -> Result<ConsumerGroupView, Ended> {
        self.check_name("consumer group", name.as_str(), name.feature_level())?;
        let Some(max) = self.settings.auto_creation.consumer_groups_max else {
            let message = format!(
                "consumer group \"{name}\" does not exist, and consumer_groups.auto_create is false; create it \
                 with `ledgermq admin group set {name}`"
            );
            return Err(Refused::new(Code::ConsumerGroupNotFound, message).into());
        };
        let Some(_reserved) = self.usage.new_groups.reserve(|| self.state.consumer_group_count(), max) else {
            let message = format!(
                "consumer group \"{name}\" was not created: broker group {} has reached \
                 consumer_groups.auto_create_max = {max}; delete unused groups with `ledgermq admin group \
                 delete`, or raise the limit",
                self.name
            );
            return Err(Refused::new(Code::Forbidden, message).into());
        };
        let create =
            CreateConsumerGroup { name: name.to_string(), settings: ConsumerGroupSettings::default() };
        let command = if self.state.feature_level() >= features::GROUP_EXPIRY {
            Command::AutoCreateConsumerGroup(create)
        } else {
            Command::CreateConsumerGroup(create)
        };
        match self.propose(command.encode(self.now())).await? {
            Answer::ConsumerGroup { .. } => {}
            other => return Err(unexpected("CreateConsumerGroup", &other)),
        }
        self.state.consumer_group(name.as_str()).ok_or_else(|| {
            let message = format!("consumer group \"{name}\" was deleted meanwhile");
            Refused::new(Code::ConsumerGroupNotFound, message).into()
        })
    }
}

/// At the end of an idle period, removes the consumer groups that had no request in it and hold no state.
pub(super) async fn expire_idle_groups(hosted: &HostedGroup) -> Result<(), Ended> {
    let Some(own) = hosted.settings.auto_creation.idle_expiry else { return Ok(()) };
    let idle_expiry = Duration::from_millis(hosted.limit(Limit::IdleExpiryS, 1_000, own.as_millis() as u64));
    if idle_expiry.is_zero() {
        return Ok(());
    }
    let (term, now) = (hosted.term(), Instant::now());
    let used = {
        let mut period = hosted.usage.period.lock();
        let began = period.filter(|(of_term, _)| *of_term == term).map(|(_, began)| began);
        if began.is_some_and(|began| now < began + idle_expiry) {
            return Ok(());
        }
        *period = Some((term, now));
        if began.is_none() {
            return Ok(());
        }
        std::mem::take(&mut *hosted.usage.used.lock())
    };
    let state = Arc::clone(&hosted.state);
    let mut idle = hosted.beside.run(move || state.expirable_consumer_groups()).await?;
    idle.retain(|group| !used.contains(group));
    for batch in idle.chunks(EXPIRED_PER_ENTRY_MAX) {
        let is_still_idle = |group: &ConsumerGroupId| {
            let is_used = hosted.usage.used.lock().contains(group);
            !is_used && hosted.subscriptions.members_of(*group).is_empty()
        };
        let consumer_groups: Vec<_> = batch.iter().copied().filter(is_still_idle).collect();
        if consumer_groups.is_empty() {
            continue;
        }
        let command = Command::ExpireConsumerGroups(ExpireConsumerGroups { consumer_groups });
        match hosted.propose(command.encode(hosted.now())).await? {
            Answer::ConsumerGroupsExpired(names) if names.is_empty() => {}
            Answer::ConsumerGroupsExpired(names) => tracing::info!(
                target: LOG_TARGET,
                group = %hosted.name(),
                consumer_groups = names.join(","),
                "removed idle consumer groups that held no state (consumer_groups.idle_expiry_s)"
            ),
            other => return Err(unexpected("ExpireConsumerGroups", &other)),
        }
    }
    Ok(())
}
