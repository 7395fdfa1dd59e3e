//! Lets the messages of a run grow old, damages the files that they have moved to, and reads them again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::future::OptionFuture;
use ledgermq_checkers::accounts::{Accounts, Fault};
use ledgermq_cluster::Member::Broker;
use tokio::task::JoinSet;

use super::Operator;
use crate::mixed::ageing::{Ballast, Death, SEGMENT_BYTES, SEGMENTS_MAX, segments_to_fill};
use crate::mixed::clients::attempt;
use crate::mixed::clients::grpc::Sdk;
use crate::mixed::context::{Actor, Topic, WRITER};
use crate::mixed::features::Feature;
use crate::mixed::readers::{self, LATE_ROLE, SLEEPER_ROLE};
use crate::operate::files;
use crate::operate::site::{Site, group_name};

const CHECK_EVERY: Duration = Duration::from_millis(500);
/// Where space is not short, a broker need not free a segment, so a run waits only this long for that.
const DELETION_PATIENCE: Duration = Duration::from_secs(6);

impl Operator {
    /// Creates the topics of the ballast in a broker group that stays.
    pub(super) async fn prepare_ballast(&mut self) -> anyhow::Result<()> {
        if !self.context.uses(Feature::Ballast) {
            return Ok(());
        }
        let stays = |id: &u32| *id != self.last_group || !self.context.has(Feature::RemoveGroup);
        // Until they are spread, the topics are in the first group.
        let groups = Vec::from_iter((1..=if self.is_spread { self.site.groups } else { 1 }).filter(stays));
        let any = self.choose(&groups);
        let group = self.choose(&[1, any]);
        for death in Death::of(&self.context) {
            let topic = death.topic();
            self.admin(&format!("topic create {topic} --queues 1 --group {}", group_name(group))).await?;
            if let Some(setting) = death.setting() {
                self.admin(&format!("topic set {topic} {setting}")).await?;
            }
        }
        let members = self.site.cluster.members_of(group).into_iter();
        let log_dirs = members.map(|node| self.site.cluster.log_dir(Broker(node), group)).collect();
        self.ballast = Some(Ballast::new(&self.context, self.connect().await?, group, log_dirs));
        Ok(())
    }

    pub fn start_ballast(&mut self, delay: Duration) {
        self.ballast.iter_mut().for_each(|ballast| ballast.start(delay));
    }

    /// Waits until that many segments are filled, and gives the leader time to delete them.
    async fn age(&mut self, segments: u64) -> anyhow::Result<()> {
        let Some(goal) = self.ballast.as_ref().map(|ballast| ballast.fill(segments)) else { return Ok(()) };
        let (context, mut reached, mut progressed_at) = (Arc::clone(&self.context), 0, self.context.now());
        while reached < goal {
            self.wait(CHECK_EVERY / 2).await?;
            let log = context.segments.lock();
            // The log also grows by leases and acknowledgements.
            if log.log_end >= goal || log.log_end.abs_diff(reached) >= SEGMENT_BYTES / 16 {
                (reached, progressed_at) = (log.log_end, context.now());
            }
            ensure!(
                context.now() < progressed_at + self.settings.timeout,
                "the ballast is not accepted although nearly all of the log is dead ({log}): {}",
                log.last_error
            );
        }
        let deadline = context.now() + DELETION_PATIENCE;
        while context.now() < deadline && context.segments.lock().deleted() < segments {
            self.wait(CHECK_EVERY / 2).await?;
        }
        context.log("", format!("segments: {}", context.segments.lock()));
        Ok(())
    }

    /// Returns `false` if nothing has moved to kept files, or all of that is evicted.
    pub(super) async fn damage_kept_files(&mut self) -> anyhow::Result<bool> {
        self.age(1).await?;
        let group = self.ballast.as_ref().context("there is no ballast")?.group;
        let node = self.choose(&self.site.cluster.members_of(group));
        let kept = self.site.cluster.log_dir(Broker(node), group).join("kept");
        let kept_files = files::list(&kept).unwrap_or_default();
        if kept_files.is_empty() {
            return Ok(false);
        }
        self.site.expect_repair(node);
        // A replica without its kept files releases no segment, and a small disk has no room for its repair.
        let has_small_disk = self.context.has(Feature::SmallDisks);
        let pause = self.ballast.as_ref().filter(|_| has_small_disk).map(Ballast::pause);
        let _pause = OptionFuture::from(pause).await;
        if self.dice.below(2) == 0 {
            self.context.log("", format!("a bit flips in each kept file of node {node}"));
            for path in kept_files {
                // The broker may have deleted it meanwhile.
                drop(files::flip_bit(&path, path.metadata().map_or(0, |it| it.len() / 2)));
            }
            self.offer_leadership(group, node).await;
            self.read_again().await?;
        }
        // Damage that no read has met must not outlast the step.
        self.kill(&[node], false)?;
        self.context.log("", format!("the kept files of node {node} are deleted"));
        if kept.exists() {
            std::fs::remove_dir_all(&kept)?;
        }
        self.start(&[node])?;
        self.site.wait_healthy().await?;
        self.site.end_step();
        self.delete_logs_set_aside()?;
        self.offer_leadership(group, node).await;
        if has_small_disk {
            self.wait(4 * CHECK_EVERY).await?;
            self.kill(&[node], true)?;
            self.start(&[node])?;
        }
        Ok(true)
    }

    /// A replica that knows of its damage declines, and one outside the leaders' zone gives the leadership back.
    async fn offer_leadership(&mut self, group: u32, node: u64) {
        let outcome = self.site.cluster.transfer(&group_name(group), Broker(node)).await;
        self.context.log("", format!("node {node} is to lead group {group}: {outcome:?}"));
    }

    /// The manual allows that, and a small disk needs it.
    pub(super) fn delete_logs_set_aside(&self) -> anyhow::Result<()> {
        for node in self.site.nodes() {
            let groups = self.site.cluster.data_dir(Broker(node)).join("groups");
            for path in files::list(&groups)?.iter().flat_map(|group| files::list(group).unwrap_or_default())
            {
                let name = path.file_name().unwrap_or_default().to_string_lossy();
                if name.starts_with("log.damaged") || name.starts_with("log.diverged") {
                    std::fs::remove_dir_all(&path)?;
                }
            }
        }
        Ok(())
    }

    /// New readers read everything that is acknowledged by now, and stop. Returns their subscribers.
    pub(super) async fn read_again(&mut self) -> anyhow::Result<Vec<usize>> {
        let (context, mut tasks, mut subscribers) = (Arc::clone(&self.context), JoinSet::new(), Vec::new());
        self.readings += 1;
        let role = format!("{LATE_ROLE}{}", self.readings);
        let groups = |protocols: &[Feature], topic: Topic| {
            let used = protocols.iter().filter(|protocol| context.has(**protocol));
            Vec::from_iter(used.map(|protocol| format!("{protocol}-{role}-{}", topic.name())))
        };
        if context.has(Feature::Fifo) {
            for group in groups(&[Feature::Grpc, Feature::Http], Topic::Orders) {
                self.admin(&format!("group set {group} --fifo true")).await?;
            }
        }
        self.create_wildcard_group(&role).await?;
        context.log("", format!("the readers {role} begin"));
        for topic in context.topics() {
            subscribers.extend(readers::start_late(&context, topic, &role, &mut tasks));
        }
        self.wait_for_readers(|accounts| accounts.owed_to(subscribers.iter().copied())).await?;
        if context.has(Feature::Tombstones) {
            // One copy of a tombstone settles its account, and the others must follow the values of their queues.
            self.wait(2 * CHECK_EVERY).await?;
        }
        tasks.shutdown().await;
        subscribers.iter().for_each(|subscriber| context.accounts.lock().stop(*subscriber, context.now()));
        // A removal would wait for them.
        if context.has(Feature::RemoveGroup) && !context.exercised.lock().contains(&Feature::RemoveGroup) {
            self.wait(4 * CHECK_EVERY).await?;
            for topic in self.movable_topics() {
                for group in groups(&[Feature::Grpc, Feature::Http, Feature::Remoting], topic) {
                    // A reader by offsets has no group before its first commit.
                    self.admin(&format!("group set {group} --max-attempts 1000")).await?;
                    self.admin(&format!("group delete {group}")).await?;
                }
            }
        }
        Ok(subscribers)
    }

    /// Returns when nothing is owed, or when that has not become less for the timeout.
    async fn wait_for_readers(&mut self, owed: impl Fn(&Accounts) -> usize) -> anyhow::Result<()> {
        let (mut fewest, mut progressed_at) = (usize::MAX, self.context.now());
        while fewest > 0 && self.context.now() < progressed_at + self.settings.timeout {
            self.wait(CHECK_EVERY * if fewest == usize::MAX { 1 } else { 2 }).await?;
            let owed = owed(&self.context.accounts.lock());
            if owed < fewest {
                (fewest, progressed_at) = (owed, self.context.now());
            }
        }
        Ok(())
    }

    /// After the last send: every message grows old, and is then read by whoever is still owed it and by new readers.
    pub async fn finish(&mut self) -> anyhow::Result<()> {
        let context = Arc::clone(&self.context);
        if let Some(ballast) = &self.ballast {
            self.site.until("a report of the log", async |_| attempt(ballast.observe()).await).await?;
        }
        let in_use = context.segments.lock().log_end / SEGMENT_BYTES + 1;
        let aged = self.age(in_use.max(segments_to_fill(&context))).await;
        if let Err(error) = aged {
            context.accounts.lock().report(Fault::Stalled, "the ballast", format!("{error:#}"));
        }
        self.wait_for_eviction().await?;
        let deleted = context.segments.lock().deleted();
        context.sleepers_wake.send_replace(true);
        if context.has(Feature::Redrives) {
            self.redrive().await?;
        }
        let mut readers = self.read_again().await?;
        let had_new_readers = !readers.is_empty();
        self.wait_for_readers(|accounts| {
            accounts.owed_to(accounts.subscribers(|it| it.stopped_at.is_none()))
        })
        .await?;
        {
            let accounts = context.accounts.lock();
            readers.extend(accounts.subscribers(|it| it.name.contains(SLEEPER_ROLE)));
            let was_read = |number| readers.iter().any(|reader| accounts.has_consumed(*reader, number));
            context.segments.lock().count_moved(deleted, was_read);
        }
        self.look_up_every_key().await?;
        self.check_downloads(had_new_readers).await?;
        self.check_size_limit().await
    }

    async fn look_up_every_key(&mut self) -> anyhow::Result<()> {
        let (context, mut sdk) = (Arc::clone(&self.context), Sdk::default());
        let mut actor = Actor::new(&context, Feature::Grpc, LATE_ROLE, Topic::Table, WRITER);
        let numbers = context.accounts.lock().last_of_keys(Topic::Table.name());
        for number in numbers {
            let key = context.accounts.lock().message(number).key.clone();
            let body = self
                .site
                .until("a read by key", async |_| attempt(sdk.latest(&mut actor, &key)).await)
                .await?;
            context.accounts.lock().look_up(number, body, context.now());
        }
        Ok(())
    }

    async fn check_size_limit(&mut self) -> anyhow::Result<()> {
        let Some(ballast) = self.ballast.as_ref().filter(|_| self.context.has(Feature::SizeLimit)) else {
            return Ok(());
        };
        let is_within = async |site: &mut Site| {
            for node in site.cluster.members_of(ballast.group) {
                let count = files::segments(&site.cluster.log_dir(Broker(node), ballast.group))?.len();
                ensure!(
                    count as u64 <= SEGMENTS_MAX,
                    "node {node} has {count} segments, and the limit is {SEGMENTS_MAX}"
                );
            }
            Ok(())
        };
        self.site.until("the size limit to hold", is_within).await
    }
}
