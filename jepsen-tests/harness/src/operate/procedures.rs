//! The procedures of `docs/operate/nodes.md`, `backup.md`, `upgrades.md` and `security.md`, and `ledgermq recover`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ledgermq_client::{Client, ClientOptions, Credentials, Message, SendError};
use ledgermq_cluster::Member::{self, Broker};
use ledgermq_cluster::{Prepared, http_get};
use ledgermq_proto::admin::ClusterStatusResponse;

use super::episode::{self, Episode, Layout};
use super::files;
use super::ledger::Ledger;
use super::plan::{Interruption, Newcomer};
use super::site::{Site, administrator, group_name};

const ACCESS_KEY_FILE: &str = "access-key";
const CLUSTER_SECRET_FILE: &str = "cluster-secret";

impl Episode<'_> {
    pub async fn add_node(&mut self, new: Newcomer, kill: Option<Interruption>) -> anyhow::Result<String> {
        let peer = self.start_newcomer(new).await?;
        self.site
            .admin_with_kill(&["cluster", "add-node", &new.node.to_string(), "--peer", &peer], kill)
            .await?;
        self.members_changed().await
    }

    pub async fn remove_node(&mut self, node: u64, is_dead: bool) -> anyhow::Result<String> {
        if is_dead {
            self.site.cluster.scrap(Broker(node))?;
        }
        self.site.admin(&["cluster", "remove-node", &node.to_string()]).await?;
        if !is_dead {
            self.retire(node).await?;
        }
        self.members_changed().await
    }

    pub async fn replace_node(
        &mut self,
        old: u64,
        new: Newcomer,
        is_dead: bool,
        kill: Option<Interruption>,
    ) -> anyhow::Result<String> {
        let peer = self.start_newcomer(new).await?;
        if is_dead {
            self.site.cluster.scrap(Broker(old))?;
        }
        let command = ["cluster", "replace-node", &old.to_string(), &new.node.to_string(), "--peer", &peer];
        self.site.admin_with_kill(&command, kill).await?;
        if !is_dead {
            self.retire(old).await?;
        }
        self.members_changed().await
    }

    /// Returns the new node's peer address.
    async fn start_newcomer(&mut self, new: Newcomer) -> anyhow::Result<String> {
        let member = Broker(new.node);
        self.site.cluster.set_binary(member, self.settings.binary.clone());
        let peer = self.site.cluster.start_newcomer(new.node, Broker(new.like))?;
        let http = self.site.cluster.http_address(member)?;
        let readiness =
            self.site.until("the new node's start", async |_| http_get(&http, "/readyz").await).await?;
        ensure!(readiness.status != 200, "{member} is ready before it was added");
        Ok(peer)
    }

    async fn retire(&mut self, node: u64) -> anyhow::Result<()> {
        self.site.stop(Broker(node)).await?;
        self.site.cluster.scrap(Broker(node))
    }

    async fn members_changed(&mut self) -> anyhow::Result<String> {
        self.connect_load().await?;
        Ok(format!("the voters are {:?}", self.site.nodes()))
    }

    pub async fn update_configs(&mut self) -> anyhow::Result<String> {
        self.site.cluster.update_configs()?;
        self.site.roll(self.site.cluster.brokers().collect()).await?;
        Ok(format!("restarted with the members {:?}", self.site.nodes()))
    }

    /// Also spreads the load's topic over the new group.
    pub async fn add_group(&mut self) -> anyhow::Result<String> {
        let id = self.site.groups + 1;
        let name = group_name(id);
        self.site.cluster.configure_standby_group(id, &name)?;
        self.site.roll(self.site.cluster.brokers().collect()).await?;
        self.site
            .admin_at(&self.site.cluster.broker_access_points(), &["cluster", "add-group", &name])
            .await?;
        self.site.groups = id;
        self.load.note_spread();
        self.site.admin(&["topic", "spread", &self.load.ledger().topic]).await?;
        self.wait_for_message_in(id).await?;
        Ok(format!("{name} stores messages of the topic"))
    }

    pub async fn back_up_and_check(
        &mut self,
        is_full: bool,
        kill: Option<Interruption>,
    ) -> anyhow::Result<String> {
        if is_full {
            self.backup = None;
        }
        let kind = if self.backup.is_some() { "incremental" } else { "full" };
        let (backup, ledger) = self.back_up(kill).await?;
        let name = self.new_name("check");
        let layout = Layout {
            name: &name,
            nameservers: 0,
            nodes: 1,
            groups: self.site.groups,
            has_faulty_disks: false,
        };
        let mut restored = self.start_restored(&backup, &layout).await?;
        let found = episode::read(&mut restored, &ledger, None).await?;
        let messages = ledger.check(&found).with_context(|| format!("restored from {}", backup.display()))?;
        drop(restored);
        std::fs::remove_dir_all(self.dir.join(name))?;
        self.counts.compared += messages;
        self.counts.backups_checked += 1;
        Ok(format!("the restored {kind} backup has all {messages} messages"))
    }

    /// Returns the directory, and the messages that it must hold.
    pub async fn back_up(&mut self, kill: Option<Interruption>) -> anyhow::Result<(PathBuf, Ledger)> {
        let backup = self.backup.take().unwrap_or_else(|| self.dir.join(self.new_name("backup")));
        let (ledger, to) = (self.load.ledger(), backup.display().to_string());
        self.site.admin_with_kill(&["backup", "--to", &to], kill).await?;
        self.site.shell.run(&["restore", "--from", &to, "--check"]).await?;
        self.backup = Some(backup.clone());
        Ok((backup, ledger))
    }

    /// The cluster is lost after a backup, and the episode continues on a new one.
    pub async fn restore(&mut self, nodes: u64) -> anyhow::Result<String> {
        let (backup, ledger) = self.back_up(None).await?;
        self.site.supervised(self.load.set_producer(None)).await?;
        for node in self.site.nodes() {
            self.site.kill(node)?;
        }
        let name = self.new_name("cluster");
        let (groups, has_faulty_disks) = (self.site.groups, self.has_faulty_disks);
        let layout = Layout { name: &name, nameservers: 1, nodes, groups, has_faulty_disks };
        let restored = self.start_restored(&backup, &layout).await?;
        self.collect_counts();
        (self.site, self.backup) = (restored, None);
        self.copies.clear();
        self.check(&ledger, None).await?;
        self.counts.backups_checked += 1;
        self.load.replace_ledger(ledger).await;
        self.connect_load().await?;
        Ok(format!("continuing on {name}"))
    }

    /// Kills all nodes under load, empties all but `survivor` and `kept`, runs `recover` on the nodes `on`, and starts
    /// the survivor and the emptied nodes, which it returns.
    pub async fn recover_on(
        &mut self,
        survivor: u64,
        kept: Option<u64>,
        on: &[u64],
    ) -> anyhow::Result<Vec<u64>> {
        let mut others = self.site.nodes();
        others.retain(|node| *node != survivor);
        // With a bare majority left, every acknowledgement needs the survivor, so no message may be missing.
        let (spare, needed) = others.split_at(others.len() / 2);
        spare.iter().try_for_each(|node| self.site.kill(*node).map(drop))?;
        self.site.wait_healthy().await?;
        needed.iter().chain([&survivor]).try_for_each(|node| self.site.kill(*node).map(drop))?;
        others.retain(|node| Some(*node) != kept);
        for node in &others {
            files::empty(&self.site.cluster.data_dir(Broker(*node)))?;
        }
        for node in on {
            let config = self.site.cluster.config_path(Broker(*node)).display().to_string();
            self.site.shell.run(&["recover", "--config", &config, "--yes"]).await?;
        }
        [survivor].iter().chain(&others).try_for_each(|node| self.site.start(Broker(*node)))?;
        self.site.until("the survivor", async |site| site.is_ready(Broker(survivor)).await).await?;
        (self.backup, self.copies) = (None, BTreeMap::new());
        Ok(others)
    }

    pub async fn recover(&mut self, survivor: u64, stale: Option<u64>) -> anyhow::Result<String> {
        let (_, term_before) = self.site.cluster.group_and_term(1).await?;
        let emptied = self.recover_on(survivor, stale, &[survivor]).await?;
        if let Some(stale) = stale {
            self.wait_acks(5).await?;
            self.site.expect_repair(stale);
            self.site.start(Broker(stale))?;
        }
        let term = self.site.wait_healthy().await?.groups.first().map_or(0, |group| group.term);
        Ok(format!("{emptied:?} lost their disks; group-1 went from term {term_before} to {term}"))
    }

    async fn start_restored(&mut self, backup: &Path, layout: &Layout<'_>) -> anyhow::Result<Site> {
        let prepared = layout.prepare(self.settings, &self.settings.binary, self.dir)?;
        self.restore_into(backup, prepared, layout).await
    }

    pub async fn restore_into(
        &mut self,
        backup: &Path,
        prepared: Prepared,
        layout: &Layout<'_>,
    ) -> anyhow::Result<Site> {
        if self.application.is_some() {
            for member in prepared.members() {
                for (section, key, value) in self.security_settings("enforcing") {
                    prepared.set(member, section, key, value)?;
                }
            }
        }
        let (from, config) =
            (backup.display().to_string(), prepared.config_path(Broker(1)).display().to_string());
        self.site.shell.run(&["restore", "--from", &from, "--config", &config]).await?;
        let mut restored = Site::new(prepared.start()?, self.site.shell.clone(), layout.groups);
        restored.wait_healthy().await.with_context(|| format!("the restored {}", layout.name))?;
        Ok(restored)
    }

    pub async fn roll_to(&mut self, binary: &Path) -> anyhow::Result<String> {
        for member in self.site.cluster.members().collect::<Vec<_>>() {
            self.site.cluster.set_binary(member, binary.to_owned());
            self.site.roll(vec![member]).await?;
            self.wait_acks(5).await?;
        }
        Ok(format!("all nodes run {}", binary.display()))
    }

    pub async fn raise_level(&mut self) -> anyhow::Result<String> {
        let levels = |status: ClusterStatusResponse| -> Vec<u32> {
            status.groups.iter().map(|group| group.feature_level).collect()
        };
        let before = levels(self.site.wait_healthy().await?);
        self.site.admin(&["cluster", "upgrade"]).await?;
        let status = self.site.wait_healthy().await?;
        for group in &status.groups {
            let (name, level) = (&group.name, group.feature_level);
            ensure!(
                group.members_know_level.is_none_or(|known| known == level),
                "{name} stays at level {level}"
            );
        }
        Ok(format!("from {before:?} to {:?}", levels(status)))
    }

    /// Switches on users and TLS between nodes: `permissive` first, then `enforcing`.
    pub async fn secure(&mut self) -> anyhow::Result<String> {
        let shop = Credentials { access_key: "shop".to_owned(), secret_key: "secret-of-the-shop".to_owned() };
        let Credentials { access_key: root, secret_key: root_secret } = administrator();
        self.write_secret(ACCESS_KEY_FILE, &"a1".repeat(32))?;
        self.write_secret(CLUSTER_SECRET_FILE, &"b2".repeat(32))?;
        let first = self.write_secret("first-administrator", &format!("{root}:{root_secret}"))?;
        for broker in self.site.cluster.brokers() {
            self.site.cluster.set(broker, "access", "first_administrator_file", first.as_str())?;
        }
        self.roll_to_mode("permissive").await?;
        let password = self.write_secret("shop-secret", &shop.secret_key)?;
        let name = shop.access_key.clone();
        self.site.admin(&["user", "create", &name, "--password-file", &password]).await?;
        self.site
            .admin(&["acl", "create", &name, "--resources", "Topic:ledger-*", "--actions", "Pub"])
            .await?;
        self.application = Some(shop);
        self.connect_load().await?;
        std::fs::remove_file(first)?;
        self.roll_to_mode("enforcing").await?;

        let options = ClientOptions { total_deadline: Duration::from_secs(10), ..ClientOptions::default() };
        let anonymous = Client::connect(&self.site.access_points()?, options).await?.producer();
        match anonymous.send(Message::new(self.load.ledger().topic, "anonymous")).await {
            Err(SendError::Refused(refused)) => {
                Ok(format!("a send without a user gets code {}", refused.code))
            }
            other => bail!("a send without a user was not rejected: {other:?}"),
        }
    }

    async fn roll_to_mode(&mut self, mode: &str) -> anyhow::Result<()> {
        let members: Vec<Member> = self.site.cluster.members().collect();
        for member in &members {
            for (section, key, value) in self.security_settings(mode) {
                self.site.cluster.set(*member, section, key, value)?;
            }
        }
        self.site.roll(members).await?;
        self.site.wait_healthy().await.map(drop)
    }

    fn security_settings(&self, mode: &str) -> [(&'static str, &'static str, String); 4] {
        let path = |name| self.dir.join(name).display().to_string();
        [
            ("access", "mode", mode.to_owned()),
            ("access", "key_file", path(ACCESS_KEY_FILE)),
            ("peer_tls", "mode", mode.to_owned()),
            ("peer_tls", "secret", path(CLUSTER_SECRET_FILE)),
        ]
    }

    /// Returns the file's path.
    fn write_secret(&self, name: &str, line: &str) -> anyhow::Result<String> {
        use std::os::unix::fs::PermissionsExt as _;
        let path = self.dir.join(name);
        std::fs::write(&path, format!("{line}\n"))?;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o440))?;
        Ok(path.display().to_string())
    }
}
