//! Steps in which two groups of the same name meet. The load keeps running.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use ledgermq_client::Message;
use ledgermq_cluster::Member::{Broker, Nameserver};
use ledgermq_cluster::http_get;

use super::episode::{self, Episode, Layout};
use super::files;
use super::site::group_name;

/// Between two starts: enough for the nodes that run to elect a leader if they can.
const START_GAP: Duration = Duration::from_millis(1_500);
const TRIAL_BODY: &str = "only a trial";

impl Episode<'_> {
    pub async fn start_in_order(&mut self, order: &[u64]) -> anyhow::Result<()> {
        for node in order {
            self.site.start(Broker(*node))?;
            self.site.supervised(tokio::time::sleep(START_GAP)).await?;
        }
        Ok(())
    }

    /// Restores one backup twice on the cluster's own machines. All nodes but the first keep their old directories.
    pub async fn restore_twice(&mut self, order: &[u64]) -> anyhow::Result<String> {
        let (backup, saved) = self.back_up(None).await?;
        let first = order.iter().copied().min().context("the cluster has no node")?;
        let others: Vec<u64> = order.iter().copied().filter(|node| *node != first).collect();
        let config = self.site.cluster.config_path(Broker(first)).display().to_string();
        self.site.cluster.update_configs()?;
        for _ in 0..2 {
            self.wait_acks(5).await?;
            let unwanted = self.load.ledger().bodies().last();
            order.iter().try_for_each(|node| self.site.kill(*node).map(drop))?;
            files::empty(&self.site.cluster.data_dir(Broker(first)))?;
            self.site
                .shell
                .run(&["restore", "--from", &backup.display().to_string(), "--config", &config])
                .await?;
            self.load.rewind(saved.clone());
            self.site.start(Broker(first))?;
            for group in (1..=self.site.groups).map(group_name) {
                self.wait_until_reported(first, &format!("{group} was restored")).await?;
            }
            self.start_in_order(&others).await?;
            self.site.wait_healthy().await?;
            let found = self.check(&self.load.ledger(), None).await?;
            ensure!(
                found.iter().all(|it| Some(&it.body) != unwanted.as_ref()),
                "{unwanted:?} outlived the restore"
            );
        }
        self.backup = None;
        self.copies.clear();
        Ok(format!("{others:?} gave up their logs both times"))
    }

    /// Restores a backup on other machines, with the cluster's name, nameserver and copy of the rosters.
    pub async fn trial_restore(&mut self) -> anyhow::Result<String> {
        let (backup, saved) = self.back_up(None).await?;
        let (name, cluster) = (self.new_name("trial"), self.site.wait_healthy().await?.cluster);
        let layout = Layout {
            name: &name,
            nameservers: 0,
            nodes: 3,
            groups: self.site.groups,
            has_faulty_disks: false,
        };
        let prepared = layout.prepare(self.settings, &self.settings.binary, self.dir)?;
        let live = &self.site.cluster;
        let copy = live
            .brokers()
            .map(|it| live.config_path(it).with_extension("toml.rosters"))
            .find(|it| it.exists());
        for member in prepared.members() {
            prepared.set(member, "cluster", "name", cluster.as_str())?;
            let (path, nameserver) = (prepared.config_path(member), live.access_point(Nameserver(1))?);
            std::fs::write(
                &path,
                format!("nameservers = [\"{nameserver}\"]\n{}", std::fs::read_to_string(&path)?),
            )?;
            if let Some(copy) = &copy {
                std::fs::copy(copy, path.with_extension("toml.rosters"))?;
            }
        }
        let mut trial = self.restore_into(&backup, prepared, &layout).await?;
        for node in trial.nodes() {
            let client = trial.connect(&trial.cluster.access_point(Broker(node))?).await?;
            client.producer().send(Message::new(&saved.topic, TRIAL_BODY)).await?;
        }
        let routed = self.site.connect(&self.site.cluster.nameserver_access_points()).await?;
        routed.producer().send(Message::new(&saved.topic, name.clone())).await?;
        self.counts.compared += saved.check(&episode::read(&mut trial, &saved, None).await?)?;
        let found = self.check(&self.load.ledger(), None).await?;
        ensure!(found.iter().all(|it| it.body != TRIAL_BODY), "the cluster has a message of the trial");
        ensure!(found.iter().any(|it| it.body == name), "the nameserver sent a message to the trial");
        drop(trial);
        std::fs::remove_dir_all(self.dir.join(name))?;
        Ok(format!(
            "no message crossed over, {} a copy of the rosters",
            if copy.is_some() { "with" } else { "without" }
        ))
    }

    /// `recover` is also run on a second survivor, which starts once the first one serves.
    pub async fn recover_twice(&mut self, survivor: u64, rival: u64) -> anyhow::Result<String> {
        self.recover_on(survivor, Some(rival), &[survivor, rival]).await?;
        self.wait_acks(5).await?;
        self.site.start(Broker(rival))?;
        self.wait_until_reported(rival, "different bootstraps, restores or recoveries").await?;
        self.wait_acks(5).await?;
        ensure!(self.site.is_ready(Broker(rival)).await.is_err(), "both survivors are ready");
        self.site.kill(rival)?;
        files::empty(&self.site.cluster.data_dir(Broker(rival)))?;
        self.site.start(Broker(rival))?;
        Ok(format!("node {rival} reported the other group and stayed out until it was emptied"))
    }

    async fn wait_until_reported(&mut self, node: u64, words: &str) -> anyhow::Result<()> {
        let http = self.site.cluster.http_address(Broker(node))?;
        let reported = self.site.until(words, async |_| {
            let body = http_get(&http, "/readyz").await?.body;
            ensure!(body.contains(words), "node {node} reports {body}");
            Ok(())
        });
        reported.await
    }
}
