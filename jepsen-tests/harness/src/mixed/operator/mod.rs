//! The steps of a run: administration by the command line, and faults. Each enters its documented effect in the
//! accounts.

mod deletions;
mod eviction;
mod old_data;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{bail, ensure};
use ledgermq_checkers::accounts::{Change, Clients, Effect, Reason};
use ledgermq_client::Client;
use ledgermq_client::proto::admin::ResolveTransactionRequest;
use ledgermq_client::proto::admin::resolve_transaction_request::Action;
use ledgermq_client::proto::admin::transaction_conflict::Kind;
use ledgermq_cluster::Member::Broker;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_faultfs as faultfs;
use ledgermq_faultnet::{Dice, Link};
use tokio::time::sleep;

use super::ageing::Ballast;
use super::bucket_proxy::{BucketFault, BucketProxy};
use super::clients::kafka_admin::KafkaAdmin;
use super::context::{Context, READER, Topic, WRITER, has_roles, has_users, password};
use super::episode::Settings;
use super::features::{self, Feature};
use super::readers::{WILDCARD_ROLE, lease_groups};
use crate::operate::files;
use crate::operate::plan::Interruption;
use crate::operate::site::{Site, administrator, group_name, is_backup_overtaken};

/// How long a temporary condition lasts.
const HOLD: Duration = Duration::from_millis(2_500);
/// For a change of a user to reach every node.
const PROPAGATION: Duration = Duration::from_secs(1);
const YEAR_MS: u64 = 365 * 24 * 3_600_000;
/// Longer than any writer repeats a send.
const RETRY_WINDOW: Duration = Duration::from_secs(15);
/// What a restore from the archive may lose.
const ARCHIVE_LOSS: Duration = Duration::from_secs(15);
/// In one run. The ballast fills fewer segments than this.
const OVERTAKEN_BACKUPS_MAX: u32 = 10;

/// Returns the steps with their earliest times. Each step feature occurs once in every started minute.
pub fn schedule(context: &Context, duration: Duration) -> Vec<(Duration, Feature)> {
    let mut steps = Vec::new();
    for feature in context.features.iter().copied().filter(|feature| feature.is_step()) {
        let mut dice = features::dice(context.seed, &format!("times of {feature}"));
        let (count, percent) = match feature {
            Feature::AddGroup => (1, 10..40),
            Feature::Spread => (1, 40..90),
            Feature::RemoveGroup => (1, 70..95),
            _ => (duration.as_secs().div_ceil(60), 10..90),
        };
        let mut time = || duration * (percent.start + dice.below(percent.end - percent.start)) as u32 / 100;
        steps.extend((0..count).map(|_| (time(), feature)));
    }
    steps.sort();
    steps
}

/// The end of a transaction that a restore or recovery lost is a conflict, which holds up a removal. Never returns; a
/// request that keeps failing shows as a removal that does not end.
async fn dismiss_lost_transactions(client: &Client) {
    loop {
        let listed = client.admin().list_transaction_conflicts(Default::default()).await.unwrap_or_default();
        for conflict in listed.conflicts.into_iter().filter(|it| it.kind() == Kind::UnknownTransaction) {
            let request = ResolveTransactionRequest {
                transaction_id: conflict.transaction_id,
                action: Action::Dismiss.into(),
            };
            drop(client.admin().resolve_transaction(request).await);
        }
        sleep(HOLD).await;
    }
}

pub struct Operator {
    pub site: Site,
    context: Arc<Context>,
    dice: Dice,
    /// In each broker group, by topic.
    queues: BTreeMap<&'static str, u64>,
    is_spread: bool,
    /// The id of the broker group that `remove-group` removes.
    last_group: u32,
    /// Counts the restores and recoveries. Each needs a new backup directory.
    history: u32,
    /// So does each backup that retention has overtaken.
    overtaken_backups: u32,
    /// Each needs a new archive, and a new place for evicted messages.
    restores: u32,
    settings: Settings,
    /// It runs from the end of `prepare` on.
    ballast: Option<Ballast>,
    /// Counts the times that new readers have read everything.
    readings: u32,
    /// Only in a run with faults of the bucket.
    proxy: Option<BucketProxy>,
}

impl Operator {
    pub fn new(site: Site, context: &Arc<Context>, settings: Settings, proxy: Option<BucketProxy>) -> Self {
        let queues = context.topics().iter().map(|topic| (topic.name(), 2)).collect();
        let (dice, is_spread) = (Dice::new(context.seed), !context.has(Feature::Spread));
        let last_group = site.groups + u32::from(context.has(Feature::AddGroup));
        Self {
            site,
            context: Arc::clone(context),
            dice,
            queues,
            is_spread,
            last_group,
            history: 0,
            overtaken_backups: 0,
            restores: 0,
            settings,
            ballast: None,
            readings: 0,
            proxy,
        }
    }

    /// Creates the users, topics and consumer groups.
    pub async fn prepare(&mut self) -> anyhow::Result<()> {
        self.site.wait_healthy().await?;
        if has_users(&self.context.features) {
            for user in [WRITER, READER] {
                self.set_password("create", user, &password(user)).await?;
                if has_roles(&self.context.features) {
                    self.admin(&format!("role create {user}")).await?;
                    self.admin(&format!("role grant {user} {user} cert:{user} oidc-group:{user}")).await?;
                }
                self.admin(&format!("acl create {} --resources * --actions Pub,Sub", self.holder(user)))
                    .await?;
            }
        }
        for topic in self.context.topics() {
            self.create(topic).await?;
            self.apply_settings(topic).await?;
            if topic.is_bound() && self.context.has(Feature::Mqtt) {
                self.admin(&format!("mqtt bind {}", topic.name())).await?;
            }
            for group in lease_groups(&self.context, topic) {
                self.admin(&format!(
                    "group set {group} --max-attempts 1000 --fifo {}",
                    topic == Topic::Orders
                ))
                .await?;
            }
        }
        self.create_wildcard_group(WILDCARD_ROLE).await?;
        self.prepare_ballast().await
    }

    async fn create_wildcard_group(&mut self, role: &str) -> anyhow::Result<()> {
        if !self.context.has(Feature::Lite) {
            return Ok(());
        }
        let group = format!("{}-{role}-{}", Feature::Grpc, Topic::Sessions.name());
        self.admin(&format!("group set {group} lite.sub.wildcard=true max.attempts=1000")).await
    }

    /// Whether the step applies to a parent of lite topics, whose queues are fixed and empty.
    fn fits_lite_topics(&self, step: Feature) -> bool {
        match step {
            Feature::CreateAgain | Feature::Recreate | Feature::Quotas | Feature::DenyRule => true,
            // A reset does not reach the lite topics of a new parent before the group has subscribed again.
            Feature::Reset => !self.context.has(Feature::Recreate),
            _ => false,
        }
    }

    pub async fn step(&mut self, at: Duration, feature: Feature) -> anyhow::Result<()> {
        let history = self.history;
        // These steps leave a client or a link a few kilobytes a second.
        let _ballast_waits = match &self.ballast {
            Some(ballast) if matches!(feature, Feature::KafkaAdmin | Feature::SlowLink) => {
                Some(self.site.supervised(ballast.pause()).await?)
            }
            _ => None,
        };
        self.dice = features::dice(self.context.seed, &format!("{feature} at {at:?}"));
        // All protocols meet in `events`, so it gets at least half of the steps.
        let mut topics = self.context.topics();
        topics.retain(|topic| *topic != Topic::Sessions || self.fits_lite_topics(feature));
        let any = self.choose(&topics);
        let (topic, user) = (self.choose(&[Topic::Events, any]), self.choose(&[READER, READER, WRITER]));
        let Broker(leader) = self.site.cluster.wait_leader(1, self.site.shell.timeout).await? else {
            bail!("the leader is not a broker")
        };
        let node = self.choose(&[self.site.nodes(), vec![leader; 2]].concat());
        match feature {
            Feature::CreateAgain => self.create(topic).await?,
            Feature::Configure => self.configure(topic).await?,
            Feature::Grow => {
                let queues = self.queues[topic.name()] + self.choose(&[1, 2]);
                self.queues.insert(topic.name(), queues);
                self.move_keys(topic, &format!("topic update {} --queues {queues}", topic.name())).await?;
            }
            Feature::Spread => {
                self.is_spread = true;
                for topic in topics {
                    self.move_keys(
                        topic,
                        &format!("topic spread {} {}", topic.name(), self.groups_of(topic)),
                    )
                    .await?;
                }
            }
            // The new topic could have evicted messages before it is set to be compacted, which is then rejected.
            Feature::Recreate if topic == Topic::Table && self.context.has(Feature::Tiering) => {
                self.recreate(Topic::Events).await?
            }
            Feature::Recreate => self.recreate(topic).await?,
            Feature::Rebind => self.rebind().await?,
            Feature::Reset => self.reset(topic).await?,
            Feature::Skip => self.skip(topic).await?,
            Feature::Purge => self.purge(if topic == Topic::Table { Topic::Events } else { topic }).await?,
            Feature::Retention => {
                self.expire(if topic == Topic::Table { Topic::Events } else { topic }).await?
            }
            Feature::Redrives => self.redrive().await?,
            Feature::Quotas => {
                let (direction, mode) =
                    self.choose(&[("produce", "pace"), ("produce", "reject"), ("consume", "pace")]);
                let rule = format!("{direction}:topic:{}", topic.name());
                self.admin(&format!("quota set {rule} --messages 5 --mode {mode}")).await?;
                self.wait(HOLD).await?;
                self.admin(&format!("quota delete {rule}")).await?;
            }
            Feature::KafkaAdmin => self.administer_by_kafka(topic, node).await?,
            Feature::DisableUser => {
                self.admin(&format!("user update {user} --status disable")).await?;
                self.block_others(user).await?;
                self.admin(&format!("user update {user} --status enable")).await?;
            }
            Feature::ChangePassword => {
                self.set_password("update", user, "a-secret-that-no-client-has").await?;
                self.block_others(user).await?;
                self.set_password("update", user, &password(user)).await?;
            }
            Feature::Block => {
                self.admin(&format!("role grant blocked {user}")).await?;
                self.block_others(user).await?;
                self.admin(&format!("role revoke blocked {user}")).await?;
            }
            Feature::DenyRule => self.deny(topic).await?,
            Feature::AddGroup => self.add_group().await?,
            Feature::RemoveGroup => self.remove_group().await?,
            Feature::Backups => {
                self.back_up().await?;
                let backup = self.back_up().await?;
                self.run_offline(&["restore", "--check", "--from", &backup]).await?;
            }
            Feature::Restore => self.restore().await?,
            Feature::LostCluster => self.lose_cluster().await?,
            Feature::Recover if self.context.has(Feature::OtherNodes) => self.recover(3).await?,
            Feature::Recover => self.recover(node).await?,
            Feature::Kills | Feature::LostDisk => {
                let is_all = feature == Feature::Kills && self.dice.below(4) == 0;
                let nodes = if is_all { self.site.nodes() } else { vec![node] };
                self.kill(&nodes, feature == Feature::LostDisk)?;
                self.wait(HOLD / 2).await?;
                self.start(&nodes)?;
            }
            Feature::Freezes => {
                self.context.log("", format!("node {node} is frozen for {:?}", 2 * HOLD));
                self.site.cluster.pause(Broker(node))?;
                self.wait(2 * HOLD).await?;
                self.site.cluster.resume(Broker(node))?;
            }
            Feature::KeptDamage => {
                if !self.damage_kept_files().await? {
                    return Ok(());
                }
            }
            Feature::SlowLink => self.slow_links(node).await?,
            Feature::SlowDisks => self.slow_disks(node).await?,
            Feature::WrongClock => self.start_with_wrong_clock(node).await?,
            Feature::BucketDown => self.disturb_bucket(BucketFault::Down).await?,
            Feature::BucketSlow => self.disturb_bucket(BucketFault::Slow).await?,
            Feature::BucketThrottling => self.disturb_bucket(BucketFault::Throttling).await?,
            other => bail!("{other} is not a step"),
        }
        self.context.exercised.lock().insert(feature);
        if feature == Feature::Recover && self.context.has(Feature::SmallDisks) {
            // The old member has no room for the new log beside the one that it sets aside.
            self.wait(2 * HOLD).await?;
            self.delete_logs_set_aside()?;
        }
        self.site.wait_healthy().await?;
        if self.history > history {
            self.delete_logs_set_aside()?;
            self.read_again().await?;
        }
        Ok(())
    }

    /// The options that choose the broker groups of a topic.
    fn groups_of(&self, topic: Topic) -> String {
        let cannot_leave = topic == Topic::Table || self.context.kafka_reads(topic);
        let end = match self.is_spread {
            // Lite topics cannot move.
            _ if topic == Topic::Sessions => {
                2 + u32::from(self.context.has(Feature::TwoGroups) && !self.context.has(Feature::RemoveGroup))
            }
            false => 2,
            true if cannot_leave && self.context.has(Feature::RemoveGroup) => self.last_group,
            true => return String::new(),
        };
        Vec::from_iter((1..end).map(|id| format!("--group {}", group_name(id)))).join(" ")
    }

    async fn create(&mut self, topic: Topic) -> anyhow::Result<()> {
        let (name, group) = (topic.name(), self.groups_of(topic));
        self.admin(&format!(
            "topic create {name} --type {} --queues {} {group}",
            topic.message_type(),
            self.queues[name]
        ))
        .await
    }

    async fn apply_settings(&mut self, topic: Topic) -> anyhow::Result<()> {
        if topic == Topic::Table {
            let lag = if self.context.uses(Feature::Compaction) { "max.compaction.lag.ms=1000" } else { "" };
            self.admin(&format!("topic set table cleanup.policy=compact {lag}")).await?;
        } else if self.context.uses(Feature::LongRetention) {
            self.set_usual_retention(topic).await?;
        }
        Ok(())
    }

    async fn set_usual_retention(&mut self, topic: Topic) -> anyhow::Result<()> {
        let ms = if self.context.has(Feature::LongRetention) { YEAR_MS.to_string() } else { String::new() };
        self.admin(&format!("topic set {} retention.ms={ms}", topic.name())).await
    }

    async fn configure(&mut self, topic: Topic) -> anyhow::Result<()> {
        let (name, began) = (topic.name(), self.context.now());
        let read_only = ("--group group-1 --perm", 4, 6);
        // A compacted topic must use all of its queues.
        let fewer_queues =
            if topic == Topic::Table { read_only } else { ("--write-queues", 1, self.queues[name]) };
        let (option, during, after) = self.choose(&[fewer_queues, read_only]);
        self.admin(&format!("topic configure {name} {option} {during}")).await?;
        self.wait(HOLD).await?;
        self.admin(&format!("topic configure {name} {option} {after}")).await?;
        self.record(self.since(began, Effect::MovesKeys, topic));
        Ok(())
    }

    /// Runs a command that changes the queues of a topic.
    async fn move_keys(&mut self, topic: Topic, command: &str) -> anyhow::Result<()> {
        let began = self.context.now();
        self.interruptible(&Vec::from_iter(command.split_whitespace())).await?;
        self.record(self.since(began, Effect::MovesKeys, topic));
        Ok(())
    }

    /// Runs an admin command. With `kills`, a node may die meanwhile.
    async fn interruptible(&mut self, command: &[&str]) -> anyhow::Result<()> {
        self.admin_with_kill(command).await?;
        self.site.wait_healthy().await.map(drop)
    }

    /// Returns as soon as the command has ended and the node runs again.
    async fn admin_with_kill(&mut self, command: &[&str]) -> anyhow::Result<()> {
        let (node, after_ms) = (self.choose(&self.site.nodes()), self.dice.below(200));
        let kill = (self.dice.below(2) == 0 && self.context.has(Feature::Kills))
            .then_some(Interruption { node, after_ms });
        let note = kill.map(|_| format!(", while node {node} is killed")).unwrap_or_default();
        self.context.log("", format!("admin {}{note}", command.join(" ")));
        self.site.admin_with_kill(command, kill).await
    }

    /// While the topic is unbound, no message passes between MQTT and the other protocols.
    async fn rebind(&mut self) -> anyhow::Result<()> {
        let began = self.context.now();
        self.admin("mqtt unbind events").await?;
        self.wait(HOLD).await?;
        self.admin("mqtt bind events").await?;
        let (mqtt, others) = (Clients::Only("mqtt".into()), Clients::Except("mqtt".into()));
        let unbound = self.since(began, Effect::Ends(Reason::Unbound), Topic::Events);
        self.record(Change { effect: Effect::MovesKeys, ..unbound.clone() });
        self.record(Change { writers: mqtt.clone(), subscribers: others.clone(), ..unbound.clone() });
        self.record(Change { writers: others, subscribers: mqtt, ..unbound });
        Ok(())
    }

    /// The readers pause, so that there is a backlog.
    async fn pause_readers(&mut self) -> anyhow::Result<()> {
        self.context.log("", "the readers pause");
        self.context.readers_pause.send_replace(true);
        self.wait(HOLD).await
    }

    /// An MQTT session skips the messages that a rule denies.
    async fn deny(&mut self, topic: Topic) -> anyhow::Result<()> {
        let began = self.context.now();
        let rule = format!("{} --resources Topic:{}", self.holder(READER), topic.name());
        self.admin(&format!("acl create {rule} --actions Sub --decision Deny")).await?;
        self.hold_ban(READER, Some(topic)).await?;
        self.admin(&format!("acl delete {rule}")).await?;
        self.wait(PROPAGATION).await?;
        let denied = self.end_of_backlog(Reason::Denied, topic, began);
        self.record(Change { subscribers: Clients::Only("mqtt-reader".into()), ..denied });
        Ok(())
    }

    /// Kafka's ACLs are rules of a local user, so they do not reach clients that have tokens or certificates.
    async fn administer_by_kafka(&mut self, topic: Topic, node: u64) -> anyhow::Result<()> {
        let (features, address) = (&self.context.features, self.site.cluster.kafka_address(Broker(node))?);
        let (user, denies) =
            (has_users(features).then(administrator), has_users(features) && !has_roles(features));
        self.context.log("", format!("Kafka's requests to node {node} limit the writers"));
        let mut admin = KafkaAdmin::connect(&address, user.as_ref()).await?;
        admin.read_replicas().await?;
        admin.limit_producers(Some(20_000.0)).await?;
        self.wait(HOLD).await?;
        admin.limit_producers(None).await?;
        if denies {
            self.context.log("", format!("CreateAcls denies writing to {}", topic.name()));
            admin.deny_writing(WRITER, topic.name()).await?;
            self.hold_ban(WRITER, Some(topic)).await?;
            admin.permit_writing(topic.name()).await?;
        }
        Ok(())
    }

    /// Who has the rules of a user.
    fn holder(&self, user: &str) -> String {
        format!("{}{user}", if has_roles(&self.context.features) { "Role:" } else { "" })
    }

    /// Holds the ban of a local user, and extends it to the clients that have its token or certificate.
    async fn block_others(&mut self, user: &str) -> anyhow::Result<()> {
        if !has_roles(&self.context.features) {
            return self.hold_ban(user, None).await;
        }
        self.admin(&format!("role grant blocked oidc:{user} cert:{user}")).await?;
        self.hold_ban(user, None).await?;
        self.admin(&format!("role revoke blocked oidc:{user} cert:{user}")).await
    }

    async fn hold_ban(&mut self, user: &str, topic: Option<Topic>) -> anyhow::Result<()> {
        let from = self.context.now() + PROPAGATION;
        self.wait(HOLD).await?;
        let effect = if user == READER { Effect::ForbidsReading } else { Effect::ForbidsWriting };
        self.record(Change::new(effect, topic.map(Topic::name), from..self.context.now()));
        Ok(())
    }

    async fn set_password(&mut self, verb: &str, user: &str, password: &str) -> anyhow::Result<()> {
        let file = self.site.cluster.dir().join("password").display().to_string();
        std::fs::write(&file, password)?;
        self.context.log("", format!("admin user {verb} {user} --password-file"));
        self.site.admin(&["user", verb, user, "--password-file", &file]).await
    }

    async fn add_group(&mut self) -> anyhow::Result<()> {
        let id = self.site.groups + 1;
        self.site.cluster.configure_standby_group(id, &group_name(id))?;
        self.context.log("", "the nodes restart one by one");
        self.site.roll(self.site.cluster.brokers().collect()).await?;
        self.admin(&format!("cluster add-group {}", group_name(id))).await?;
        self.site.groups = id;
        Ok(())
    }

    async fn remove_group(&mut self) -> anyhow::Result<()> {
        let (began, name) = (self.context.now(), group_name(self.last_group));
        let command = format!("cluster remove-group {name} --retry-window {}s", RETRY_WINDOW.as_secs());
        self.admin(&format!("{command} --dry-run")).await?;
        let stored = self.census_of_movable_topics().await?;
        self.site.groups -= 1;
        self.site.shell.timeout += 2 * RETRY_WINDOW;
        let (client, has_letters) = (self.connect().await?, self.context.has(Feature::Redrives));
        let (command, has_lost_tail) = (Vec::from_iter(command.split_whitespace()), self.history > 0);
        let redrives = self.keep_redriving()?;
        tokio::select! {
            () = redrives, if has_letters => {}
            removed = self.interruptible(&command) => removed?,
            () = dismiss_lost_transactions(&client), if has_lost_tail => {}
        }
        self.site.shell.timeout -= 2 * RETRY_WINDOW;
        for topic in self.context.topics() {
            self.record(self.since(began, Effect::MovesKeys, topic));
        }
        self.record_removal(&name, began, stored).await?;
        self.site.cluster.unconfigure_group(self.last_group)
    }

    /// Returns the directory.
    /// Returns the directory. The ballast can replace the whole log within seconds.
    async fn back_up(&mut self) -> anyhow::Result<String> {
        loop {
            let name = format!("backup-{}-{}", self.history, self.overtaken_backups);
            let backup = self.site.cluster.dir().join(name).display().to_string();
            match self.interruptible(&["backup", "--to", &backup]).await {
                Err(error)
                    if is_backup_overtaken(&error) && self.overtaken_backups < OVERTAKEN_BACKUPS_MAX =>
                {
                    self.overtaken_backups += 1;
                    self.site.wait_healthy().await?;
                }
                outcome => return outcome.map(|()| backup),
            }
        }
    }

    async fn restore(&mut self) -> anyhow::Result<()> {
        let (began, backup, until) = loop {
            let began = self.context.now();
            let backup = self.back_up().await?;
            self.wait(HOLD).await?;
            if !self.context.uses(Feature::PointInTime) {
                break (began, backup, None);
            }
            let until = SystemClock.now().to_string();
            self.wait(HOLD / 2).await?;
            if self.back_up().await? == backup {
                break (began, backup, Some(until));
            }
        };
        let mut command = vec!["restore", "--from", &backup];
        command.extend(until.iter().flat_map(|until| ["--until", until]));
        self.kill(&self.site.nodes(), true)?;
        self.begin_restored_history(&command, began).await
    }

    /// The readers pause meanwhile, so that the restored cluster owes them a backlog, and new messages after it.
    async fn lose_cluster(&mut self) -> anyhow::Result<()> {
        self.pause_readers().await?;
        self.wait(HOLD + ARCHIVE_LOSS).await?;
        let lost_from = self.context.now() - ARCHIVE_LOSS;
        self.kill(&self.site.nodes(), true)?;
        let archive = self.settings.archive(self.site.cluster.dir(), self.restores);
        let settings = self.settings.bucket_settings.clone();
        let mut command = vec!["restore", "--from", &archive];
        command.extend(settings.iter().flat_map(|setting| ["--set", setting]));
        self.site.shell.run(&[&command[..], &["--check"]].concat()).await?;
        self.begin_restored_history(&command, lost_from).await?;
        self.site.wait_healthy().await?;
        self.wait(2 * HOLD).await?;
        self.context.readers_pause.send_replace(false);
        Ok(())
    }

    async fn begin_restored_history(&mut self, command: &[&str], lost_from: Duration) -> anyhow::Result<()> {
        self.restores += 1;
        if self.context.has(Feature::Archive) {
            let archive = self.settings.archive(self.site.cluster.dir(), self.restores);
            self.site.cluster.override_setting(format!("archive.url={archive}"));
        }
        if self.context.has(Feature::Tiering) {
            let url = self.settings.tiering_url(self.site.cluster.dir(), self.restores);
            self.site.cluster.override_setting(format!("tiering.url={url}"));
        }
        let first = (1..=self.site.groups).map(|id| self.site.cluster.members_of(id)[0]).collect();
        self.begin_history(first, command, lost_from).await
    }

    async fn recover(&mut self, survivor: u64) -> anyhow::Result<()> {
        let began = self.context.now();
        // After this wait, the survivor has everything that was acknowledged before it.
        self.site.wait_healthy().await?;
        self.kill(&[survivor], false)?;
        self.wait(HOLD).await?;
        let others = Vec::from_iter(self.site.nodes().into_iter().filter(|node| *node != survivor));
        let (intact, lost) = others.split_at(1);
        self.kill(intact, false)?;
        self.kill(lost, true)?;
        self.begin_history([survivor].into(), &["recover", "--yes"], began).await
    }

    /// Runs an offline command on the first nodes of a history that may lack everything since `lost_from`.
    async fn begin_history(
        &mut self,
        first: BTreeSet<u64>,
        command: &[&str],
        lost_from: Duration,
    ) -> anyhow::Result<()> {
        for node in &first {
            self.context.log("", format!("{} on node {node}", command[0]));
            let config = self.site.cluster.config_path(Broker(*node)).display().to_string();
            self.run_offline(&[command, &["--config", &config]].concat()).await?;
        }
        self.history += 1;
        self.record(Change::new(Effect::Ends(Reason::LostTail), None, self.until_now(lost_from)));
        self.context.has_new_history.store(true, Ordering::Relaxed);
        let mut nodes = self.site.nodes();
        nodes.sort_by_key(|node| !first.contains(node));
        self.start(&nodes)
    }

    async fn start_with_wrong_clock(&mut self, node: u64) -> anyhow::Result<()> {
        let hours: i64 = self.choose(&[8, 4 * 24, 3 * 365 * 24, -8, -3 * 365 * 24]);
        self.context.log("", format!("the clock of node {node} is {hours:+} h off"));
        self.kill(&[node], false)?;
        self.site.cluster.clock(Broker(node))?.step_to(hours * 3_600_000)?;
        self.start(&[node])?;
        self.wait(HOLD).await?;
        // It is rejected, or the node gives the leadership away.
        drop(self.site.cluster.transfer(&group_name(1), Broker(node)).await);
        self.wait(HOLD).await?;
        self.context.log("", format!("the clock of node {node} is corrected"));
        self.site.cluster.clock(Broker(node))?.step_to(0)
    }

    async fn slow_links(&mut self, node: u64) -> anyhow::Result<()> {
        self.context.log("", format!("the links of node {node} are slow for {:?}", 2 * HOLD));
        let (host, mut links) = (self.site.cluster.host(Broker(node))?, self.site.cluster.links()?);
        let slow = Link { delay: Duration::from_millis(150), bytes_per_second: 100_000, ..Link::default() };
        let hosts = Vec::from_iter(0..=self.site.nodes().len());
        for other in hosts.iter().copied().filter(|other| *other != host) {
            links.set(&[(host, other, slow), (other, host, slow)])?;
        }
        sleep(2 * HOLD).await;
        ensure!(links.counters(&hosts)?.values().any(|link| link.delayed > 0), "no packet was delayed");
        links.heal()
    }

    async fn slow_disks(&mut self, node: u64) -> anyhow::Result<()> {
        let (nodes, ms) = (self.choose(&[vec![node], self.site.nodes()]), self.choose(&[20, 100, 400]));
        self.context.log("", format!("the syncs of nodes {nodes:?} take {ms} ms for {:?}", 2 * HOLD));
        let mut delayed_before = 0;
        for node in &nodes {
            let disk = self.site.cluster.disk(Broker(*node))?;
            delayed_before += disk.counters()?.delayed;
            let rule = faultfs::Rule::new([faultfs::Operation::Sync], faultfs::Effect::Delay { ms });
            disk.ask(&faultfs::Command::AddRule { rule })?;
        }
        self.wait(2 * HOLD).await?;
        let mut delayed = 0;
        for node in &nodes {
            let disk = self.site.cluster.disk(Broker(*node))?;
            disk.ask(&faultfs::Command::ClearRules)?;
            delayed += disk.counters()?.delayed;
        }
        ensure!(delayed > delayed_before, "no sync was delayed");
        Ok(())
    }

    fn kill(&mut self, nodes: &[u64], loses_disks: bool) -> anyhow::Result<()> {
        self.context.log(
            "",
            format!("nodes {nodes:?} are killed{}", if loses_disks { " and lose their disks" } else { "" }),
        );
        nodes.iter().try_for_each(|node| self.site.kill(*node).map(drop))?;
        for node in nodes.iter().filter(|_| loses_disks) {
            files::empty(&self.site.cluster.data_dir(Broker(*node)))?;
        }
        Ok(())
    }

    fn start(&mut self, nodes: &[u64]) -> anyhow::Result<()> {
        self.context.log("", format!("nodes {nodes:?} start"));
        nodes.iter().try_for_each(|node| self.site.start(Broker(*node)))
    }

    async fn admin(&mut self, command: &str) -> anyhow::Result<()> {
        self.context.log("", format!("admin {}", command.trim()));
        self.site.admin(&Vec::from_iter(command.split_whitespace())).await
    }

    /// As the administrator.
    async fn connect(&self) -> anyhow::Result<Client> {
        self.site.connect(&self.site.access_points()?).await
    }

    pub async fn wait(&mut self, time: Duration) -> anyhow::Result<()> {
        self.site.supervised(sleep(time)).await
    }

    fn choose<T: Clone>(&mut self, options: &[T]) -> T {
        options[self.dice.below(options.len() as u64) as usize].clone()
    }

    fn until_now(&self, from: Duration) -> Range<Duration> {
        from..self.context.now()
    }

    fn since(&self, from: Duration, effect: Effect, topic: Topic) -> Change {
        Change::new(effect, Some(topic.name()), self.until_now(from))
    }

    fn record(&self, change: Change) {
        self.context.accounts.lock().change(change);
    }
}
