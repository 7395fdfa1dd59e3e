//! The settings of a consumer group by key ([`ledgermq_common::group_config`]).
//!
//! A value lives in a field of the consumer group or of its options. The options also have the attributes as they were
//! last set, for tools that read them back. One that differs from the value in effect is *inactive*: an earlier release
//! stored it, and it takes effect only when it is set again.

use ledgermq_common::group_config::{self as table, *};
use ledgermq_common::group_options::GroupOptions;
use ledgermq_common::topic_config::{Effect, Setting, Values};
use ledgermq_common::{ConsumerGroupName, GroupName, features};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::consumption::SetGroupOptions;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;

use crate::lookup::check_consumer_group;
use crate::{Change, Cluster, Error, Result, consumer_groups};

/// Valid changes of settings, none of which depends on the clock any more.
#[derive(Debug, Clone)]
pub struct GroupChanges(Values);

impl GroupChanges {
    /// Also rejects a setting that a broker group could not act on yet, so that no part of the change is made.
    pub async fn new(cluster: &Cluster, name: &str, mut changes: Values) -> Result<Self> {
        for (key, value) in &changes {
            let setting = match validate(key, value) {
                Ok(setting) => setting,
                Err(_) if is_stored_without_effect(cluster, name, key, value).await? => None,
                Err(why) => return Err(Error::invalid_argument(why)),
            };
            if let Some(Setting { effect: Effect::Enforced(level), default, .. }) = setting
                && *level >= features::GROUP_STARTS
                && !["", *default].contains(&value.as_str())
            {
                check_level(cluster, key, *level).await?;
            }
        }
        let now = cluster.edge().router().now().get();
        if let Some(start) = changes.get_mut(START_TIME.key) {
            if start == "now" {
                *start = now.to_string();
            } else if start.parse().is_ok_and(|start: u64| start > now) {
                let why = format!(
                    "start.time is {start}, which is in the future; it must be at most {now}, or now"
                );
                return Err(Error::invalid_argument(why));
            }
        }
        let changes = Self(changes);
        if let Some(start_ms) = changes.value(&START_TIME).filter(|start_ms| *start_ms > 0) {
            check_start(cluster, name, start_ms).await?;
        }
        Ok(changes)
    }

    /// Resets every attribute of the table.
    pub fn default_attributes() -> Self {
        Self(SETTINGS.iter().filter(|of| is_attribute(of.key)).map(|of| of.to("")).collect())
    }

    /// The new value of a setting, if it changes.
    fn value<T: std::str::FromStr>(&self, setting: &Setting) -> Option<T> {
        let value = self.0.get(setting.key)?;
        if value.is_empty() { setting.default } else { value }.parse().ok()
    }

    /// The changes that concern the consumer group itself.
    pub fn request(&self, name: &str) -> wire::SetConsumerGroupRequest {
        let model = self.value::<String>(&LITE_MODEL);
        wire::SetConsumerGroupRequest {
            name: name.to_owned(),
            fifo: self.value(&FIFO),
            max_attempts: self.value(&MAX_ATTEMPTS).unwrap_or(0),
            backoff: None,
            priority_factor: self.value(&PRIORITY_FACTOR),
            lite_bind_topic: self.value(&LITE_BIND_TOPIC),
            lite_exclusive: model.map(|model| model.eq_ignore_ascii_case("Exclusive")),
            lite_client_quota: self.value(&LITE_CLIENT_QUOTA),
            lite_reset_offset_exclusive: self.value(&LITE_RESET_EXCLUSIVE),
            lite_reset_offset_unsubscribe: self.value(&LITE_RESET_UNSUBSCRIBE),
            pops: self.value(&POP),
        }
    }

    /// The options with the changes that concern them.
    pub fn applied_to(&self, mut options: GroupOptions) -> GroupOptions {
        for (setting, is_disabled) in [
            (CONSUME_ENABLE, &mut options.consume_disabled),
            (BROADCAST_ENABLE, &mut options.broadcast_disabled),
            (RETRY_ENABLE, &mut options.retries_disabled),
            (NOTIFY_ENABLE, &mut options.notifications_disabled),
        ] {
            *is_disabled = self.value(&setting).map_or(*is_disabled, |is_enabled: bool| !is_enabled);
        }
        options.start_ms = self.value(&START_TIME).unwrap_or(options.start_ms);
        options.is_wildcard = self.value(&LITE_WILDCARD).unwrap_or(options.is_wildcard);
        let mut attributes = options.attributes();
        for (key, value) in &self.0 {
            // An earlier release may have stored the key of a field among the attributes.
            match value.is_empty() || !is_attribute(key) {
                true => attributes.remove(key),
                false => attributes.insert(key.clone(), value.clone()),
            };
        }
        options.set_attributes(attributes);
        options
    }
}

/// An earlier release stored any attribute, and tools send back what they have read.
async fn is_stored_without_effect(cluster: &Cluster, name: &str, key: &str, value: &str) -> Result<bool> {
    if table::named(key).is_some_and(|setting| matches!(setting.effect, Effect::Enforced(_))) {
        return Ok(false);
    }
    for group in cluster.groups()? {
        if options_in(cluster, &group, name)
            .await?
            .attributes()
            .get(key)
            .is_some_and(|stored| stored == value)
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The key of an inactive `KEY=VALUE` whose value would be rejected if it were set again.
pub fn invalid_key(setting: &str) -> Option<&str> {
    let (key, value) = setting.split_once('=')?;
    validate(key, value).is_err().then_some(key)
}

/// A running group may lack a position in some broker groups, where a later start would skip a part of its backlog.
async fn check_start(cluster: &Cluster, name: &str, start_ms: u64) -> Result<()> {
    let (mut is_later, mut read) = (false, None);
    for group in cluster.groups()? {
        is_later |= options_in(cluster, &group, name).await?.start_ms < start_ms;
        let show = wire::ShowProgress { consumer_group: name.to_owned(), ..Default::default() };
        let page: wire::ProgressPage =
            cluster.as_node().operate(&group, Operation::ShowProgress(show)).await?;
        read = read.or(page.queues.into_iter().next());
    }
    if is_later && read.is_some() {
        return Err(Error::failed_precondition(format!(
            "start.time cannot be raised, because consumer group {name} has begun to consume; to skip messages, use \
             `ledgermq admin group reset`"
        )));
    }
    Ok(())
}

async fn check_level(cluster: &Cluster, key: &str, required: ledgermq_common::FeatureLevel) -> Result<()> {
    for group in cluster.groups()? {
        // A response of the leader has its level.
        options_in(cluster, &group, "-").await?;
        let level = cluster.edge().router().leaders().feature_level(&group);
        if level < required {
            return Err(Error::failed_precondition(format!(
                "consumer group setting {key} needs feature level {required}, and broker group {group} is at level \
                 {level}; once all its nodes run this release, raise the level with `ledgermq admin cluster upgrade`"
            )));
        }
    }
    Ok(())
}

/// The attributes that a request sets.
fn attributes_of(request: &wire::SetConsumerGroupRequest) -> Values {
    let model = request.lite_exclusive.map(|is_exclusive| if is_exclusive { "Exclusive" } else { "Shared" });
    let given = [
        request.priority_factor.map(|value| PRIORITY_FACTOR.to(value)),
        request.lite_bind_topic.as_ref().map(|value| LITE_BIND_TOPIC.to(value)),
        model.map(|value| LITE_MODEL.to(value)),
        request.lite_client_quota.map(|value| LITE_CLIENT_QUOTA.to(value)),
        request.lite_reset_offset_exclusive.map(|value| LITE_RESET_EXCLUSIVE.to(value)),
        request.lite_reset_offset_unsubscribe.map(|value| LITE_RESET_UNSUBSCRIBE.to(value)),
    ];
    given.into_iter().flatten().collect()
}

/// The settings of a consumer group in one broker group.
pub fn describe(shown: &wire::ConsumerGroup, options: &GroupOptions) -> wire::consumer_group_config::Group {
    let mut settings = attributes_of(&crate::group_settings::settings_of(shown.clone()));
    settings.entry(LITE_BIND_TOPIC.key.to_owned()).or_default();
    settings.extend([
        FIFO.to(shown.fifo),
        MAX_ATTEMPTS.to(shown.retry.as_ref().map_or(0, |retry| retry.max_attempts)),
        POP.to(shown.pops),
        CONSUME_ENABLE.to(!options.consume_disabled),
        BROADCAST_ENABLE.to(!options.broadcast_disabled),
        RETRY_ENABLE.to(!options.retries_disabled),
        NOTIFY_ENABLE.to(!options.notifications_disabled),
        START_TIME.to(options.start_ms),
        LITE_WILDCARD.to(options.is_wildcard),
    ]);
    let is_in_effect = |(key, value): &(String, String)| {
        settings.get(key).is_none_or(|effective| match (effective.parse::<u64>(), value.parse::<u64>()) {
            (Ok(effective), Ok(value)) => effective == value,
            _ if key == LITE_MODEL.key => effective.eq_ignore_ascii_case(value),
            _ => effective == value,
        })
    };
    let (set, inactive): (Values, Values) = options.attributes().into_iter().partition(is_in_effect);
    settings.retain(|key, value| table::named(key).is_some_and(|setting| setting.default != value));
    settings.extend(set);
    wire::consumer_group_config::Group { group: String::new(), settings, inactive }
}

pub(crate) async fn configure(
    cluster: &Cluster,
    request: wire::ConfigureConsumerGroupRequest,
) -> Result<wire::ConsumerGroupConfig> {
    let wire::ConfigureConsumerGroupRequest { name, settings } = request;
    check_consumer_group(cluster, &name).await?;
    let changes = GroupChanges::new(cluster, &name, settings).await?;
    let is_restricted = consumer_groups::authorize_settings(cluster, &changes.request(&name)).await?;
    for group in cluster.groups()? {
        let present = options_in(cluster, &group, &name).await?;
        let changed = changes.applied_to(present.clone());
        changed.check_size().map_err(Error::invalid_argument)?;
        if is_restricted && changed != present {
            cluster.authorize(Intent::ReconfigureGroup(&name))?;
        }
    }
    consumer_groups::set(cluster, changes.request(&name)).await?;
    change_options(cluster, &name, |options| GroupOptions {
        is_deleted: false,
        ..changes.applied_to(options)
    })
    .await?;
    show(cluster, wire::ShowConsumerGroupConfigRequest { name }).await
}

impl Change {
    pub async fn set_consumer_group(&self, request: wire::SetConsumerGroupRequest) -> Result<()> {
        set(self, request).await.map(drop)
    }
}

/// Also replaces the stored attributes that the request sets, so that they do not count as inactive.
pub(crate) async fn set(
    cluster: &Cluster,
    request: wire::SetConsumerGroupRequest,
) -> Result<wire::SetConsumerGroupResponse> {
    let (name, given) = (request.name.clone(), attributes_of(&request));
    let response = consumer_groups::set(cluster, request).await?;
    let follow = |options: GroupOptions| {
        let (stored, mut given) = (options.attributes(), given.clone());
        given.retain(|key, _| stored.contains_key(key));
        GroupChanges(given).applied_to(options)
    };
    if !given.is_empty() {
        change_options(cluster, &name, follow).await?;
    }
    Ok(response)
}

async fn change_options(
    cluster: &Cluster,
    name: &str,
    change: impl Fn(GroupOptions) -> GroupOptions,
) -> Result<()> {
    let consumer_group =
        ConsumerGroupName::parse(name).map_err(|error| Error::invalid_argument(error.to_string()))?;
    for group in cluster.groups()? {
        let present = options_in(cluster, &group, name).await?;
        let options = change(present.clone());
        if options != present {
            let set = SetGroupOptions { consumer_group: consumer_group.clone(), options };
            cluster.edge().consumer().set_group_options(&group, cluster.context(), set).await?;
        }
    }
    Ok(())
}

async fn options_in(cluster: &Cluster, group: &GroupName, name: &str) -> Result<GroupOptions> {
    // The caller is authorized for the consumer group.
    let context = &cluster.context().by_this_node();
    Ok(cluster.edge().consumer().group_options(group, context, name).await?.remove(name).unwrap_or_default())
}

pub(crate) async fn show(
    cluster: &Cluster,
    request: wire::ShowConsumerGroupConfigRequest,
) -> Result<wire::ConsumerGroupConfig> {
    let name = request.name;
    check_consumer_group(cluster, &name).await?;
    let mut groups = Vec::new();
    for group in cluster.groups()? {
        let show = wire::ShowConsumerGroupRequest { name: name.clone(), with_members: false };
        let shown: wire::ConsumerGroup = cluster.operate(&group, Operation::ShowConsumerGroup(show)).await?;
        if shown.exists {
            let described = describe(&shown, &options_in(cluster, &group, &name).await?);
            groups.push(wire::consumer_group_config::Group { group: group.to_string(), ..described });
        }
    }
    Ok(wire::ConsumerGroupConfig { groups })
}
