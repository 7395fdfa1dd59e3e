//! Under load, one node of three restarts with each mistake in its configuration, and is asked to lead.

mod rows;

use std::collections::BTreeSet;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::Message;
use ledgermq_cluster::Member::{self, Broker};
use ledgermq_cluster::http_get;
use ledgermq_jepsen_tests::bed::{Bed, binary};
use ledgermq_proto::admin::{CheckHealthRequest, Finding, Severity};
use parking_lot::Mutex;
use toml::Value;

use self::rows::{Mistake, NO_ROW, ROWS, SETTINGS};
use crate::disasters::stored;
use crate::{WITHIN, connect, eventually};

const VICTIM: Member = Broker(3);
const TRANSFER_TIME: Duration = Duration::from_secs(8);
const SEND_EVERY: Duration = Duration::from_millis(100);
/// So many sends outlast several checks of the retention.
const SENDS_PER_ROW: usize = 15;

/// A path is a key with the index of an element, such as `groups.1.name`.
fn key_of(path: &str) -> String {
    Vec::from_iter(path.split('.').filter(|part| part.parse::<usize>().is_err())).join(".")
}

#[test]
fn every_configuration_key_has_a_row_or_a_reason() -> Result<()> {
    let reference =
        String::from_utf8(Command::new(binary()?).args(["config", "reference"]).output()?.stdout)?;
    let of_broker = reference.split("\n## ").find(|part| part.starts_with("Broker")).context("no broker")?;
    let (mut section, mut keys) = (String::new(), BTreeSet::new());
    for line in of_broker.lines() {
        if let Some(title) = line.strip_prefix("### `") {
            section = format!("{}.", title.trim_matches(['[', ']', '`']));
        } else if let Some((key, _)) = line.strip_prefix("| `").and_then(|row| row.split_once('`')) {
            keys.insert(format!("{section}{key}"));
        }
    }
    let excused = NO_ROW.iter().flat_map(|(_, keys)| keys.split(' ').map(str::to_owned));
    let covered = BTreeSet::from_iter(ROWS.iter().map(|(path, ..)| key_of(path)).chain(excused));
    assert_eq!(Vec::from_iter(keys.symmetric_difference(&covered)), Vec::<&String>::new());
    Ok(())
}

fn config(bed: &Bed, node: Member) -> Result<Value> {
    Ok(Value::Table(std::fs::read_to_string(bed.cluster.config_path(node))?.parse()?))
}

fn write_config(bed: &Bed, node: Member, config: &Value) -> Result<()> {
    Ok(std::fs::write(bed.cluster.config_path(node), toml::to_string(config)?)?)
}

fn get<'a>(config: &'a Value, path: &str) -> Option<&'a Value> {
    path.split('.').try_fold(config, |value, part| match part.parse::<usize>() {
        Ok(index) => value.get(index),
        Err(_) => value.get(part),
    })
}

/// `None` removes the key or the element.
fn put(within: &mut Value, path: &str, value: Option<Value>) -> Result<()> {
    let (first, rest) = path.split_once('.').map_or((path, None), |(first, rest)| (first, Some(rest)));
    match (within, rest, value) {
        (Value::Array(items), Some(rest), value) => put(&mut items[first.parse::<usize>()?], rest, value)?,
        (Value::Array(items), None, Some(value)) => items.insert(first.parse()?, value),
        (Value::Array(items), None, None) => drop(items.remove(first.parse()?)),
        (Value::Table(table), Some(rest), value) => {
            put(table.entry(first).or_insert_with(|| toml::Table::new().into()), rest, value)?;
        }
        (Value::Table(table), None, Some(value)) => drop(table.insert(first.to_owned(), value)),
        (Value::Table(table), None, None) => drop(table.remove(first).context("the file lacks the key")?),
        (other, ..) => anyhow::bail!("{other} has no {first}"),
    }
    Ok(())
}

fn literal(bed: &Bed, text: &str) -> Result<Value> {
    Ok(text.replace("DIR", &bed.cluster.dir().display().to_string()).parse()?)
}

/// The warnings and critical findings of `doctor`.
async fn problems(bed: &Bed) -> Result<Vec<Finding>> {
    let admin = connect(&bed.cluster.access_point(Broker(1))?).await?.admin();
    let findings = admin.check_health(CheckHealthRequest::default()).await?.findings;
    Ok(findings.into_iter().filter(|it| it.severity() > Severity::Notice).collect())
}

/// What must be the same after each mistake.
async fn shape(bed: &mut Bed) -> Result<String> {
    let problems = problems(bed).await?;
    ensure!(problems.is_empty(), "{problems:?}");
    let groups = bed.cluster.status().await?.groups.into_iter().map(|group| {
        let replicas = group.replicas.iter().map(|it| (it.node, it.is_voter, it.reachable));
        (group.name.clone(), BTreeSet::from_iter(replicas))
    });
    let groups = Vec::from_iter(groups);
    let queues = bed.admin(&["topic", "show", "orders"])?["queues"].as_array().map(Vec::len);
    Ok(format!("{groups:?}, {queues:?} queues"))
}

struct Sweep {
    bed: Bed,
    acknowledged: Arc<Mutex<BTreeSet<String>>>,
}

impl Sweep {
    async fn nothing_is_lost(&self) -> Result<()> {
        let acknowledged = self.acknowledged.lock().clone();
        let stored = eventually(async || stored(&self.bed).await).await?;
        let lost = Vec::from_iter(acknowledged.difference(&stored));
        ensure!(lost.is_empty(), "lost or hidden: {lost:?}");
        Ok(())
    }

    /// What the node has logged as it ended, or else what it and `doctor` report.
    async fn complaints(&mut self, log_start: usize) -> Result<String> {
        if self.bed.cluster.has_ended(VICTIM)? {
            return Ok(std::fs::read_to_string(self.bed.cluster.log_path(VICTIM))?.split_off(log_start));
        }
        let readiness = http_get(&self.bed.cluster.http_address(VICTIM)?, "/readyz").await?.body;
        let problems =
            problems(&self.bed).await?.into_iter().map(|it| format!("{} {}", it.message, it.remedy));
        Ok(format!("{readiness} {:?}", Vec::from_iter(problems)))
    }

    async fn lead(&self) -> Result<()> {
        for group in ["group-1", "group-2"] {
            // Some mistakes keep it from leading.
            let transfer =
                eventually(async || self.bed.cluster.transfer_through(Broker(1), group, VICTIM).await);
            drop(tokio::time::timeout(TRANSFER_TIME, transfer).await);
        }
        let count = || self.acknowledged.lock().len();
        let goal = count() + SENDS_PER_ROW;
        eventually(async || (count() >= goal).then_some(()).context("sends have stopped")).await?;
        self.nothing_is_lost().await
    }

    async fn make(&mut self, path: &str, mistake: Mistake, words: &str) -> Result<()> {
        let (right, other) = (config(&self.bed, VICTIM)?, config(&self.bed, Broker(2))?);
        let value = match mistake {
            Mistake::Omitted => None,
            Mistake::OfNode2(path) => Some(get(&other, path).context("node 2 lacks the key")?.clone()),
            Mistake::Is(text) => Some(literal(&self.bed, text)?),
        };
        let mut wrong = right.clone();
        put(&mut wrong, path, value)?;
        self.bed.cluster.terminate(VICTIM, WITHIN).await?;
        let log_start = std::fs::read(self.bed.cluster.log_path(VICTIM))?.len();
        write_config(&self.bed, VICTIM, &wrong)?;
        self.bed.cluster.restart(VICTIM)?;
        let named = eventually(async || {
            let complaints = self.complaints(log_start).await?;
            ensure!(complaints.contains(words), "nothing says {words:?}: {complaints}");
            println!("{path} {mistake:?}: {}", complaints.trim());
            Ok(())
        })
        .await;
        let mut served = Ok(());
        if !self.bed.cluster.has_ended(VICTIM)? {
            served = self.lead().await;
            self.bed.cluster.terminate(VICTIM, WITHIN).await?;
        }
        write_config(&self.bed, VICTIM, &right)?;
        self.bed.cluster.restart(VICTIM)?;
        self.bed.cluster.wait_member_ready(VICTIM, WITHIN).await?;
        self.nothing_is_lost().await.and(served).and(named)
    }
}

async fn sweep(sections: &[&str]) -> Result<()> {
    let mut bed = Bed::stable(|plan| {
        plan.groups = 2;
        plan.broker_settings.push("failover.drain_ms=0".to_owned());
    })
    .await?;
    for node in (1..=3).map(Broker) {
        let mut file = config(&bed, node)?;
        SETTINGS.iter().try_for_each(|(path, text)| put(&mut file, path, Some(literal(&bed, text)?)))?;
        write_config(&bed, node, &file)?;
        bed.restart(node).await?;
    }
    bed.admin(&["topic", "create", "orders", "--queues", "2"])?;
    let producer = connect(&bed.cluster.broker_access_points()).await?.producer();
    let acknowledged = Arc::new(Mutex::new(BTreeSet::new()));
    let noted = Arc::clone(&acknowledged);
    let load = tokio::spawn(async move {
        for body in (0u64..).map(|number| number.to_string()) {
            if producer.send(Message::new("orders", body.clone())).await.is_ok() {
                noted.lock().insert(body);
            }
            tokio::time::sleep(SEND_EVERY).await;
        }
    });
    let before = eventually(async || shape(&mut bed).await).await?;
    let (mut sweep, mut failures) = (Sweep { bed, acknowledged }, Vec::new());
    let is_chosen = |path: &str| path.split('.').next().is_some_and(|first| sections.contains(&first));
    for (path, mistake, words) in ROWS.iter().filter(|(path, ..)| is_chosen(path)) {
        if let Err(error) = sweep.make(path, *mistake, words).await {
            failures.push(format!("{path} {mistake:?}: {error:#}"));
        }
        let restored = eventually(async || {
            let after = shape(&mut sweep.bed).await?;
            ensure!(after == before, "{after}, but before: {before}");
            Ok(())
        });
        restored.await.with_context(|| format!("after {path} {mistake:?}; {failures:#?}"))?;
    }
    load.abort();
    ensure!(failures.is_empty(), "{failures:#?}");
    sweep.bed.passed().await
}

const PARTS: [&[&str]; 3] = [
    &["node", "cluster", "listen", "advertise", "storage"],
    &["nodes", "groups", "nameservers"],
    &["topics", "consumer_groups", "access", "mqtt", "archive", "tiering"],
];

#[test]
fn every_row_belongs_to_a_sweep() {
    for (path, ..) in ROWS {
        assert!(PARTS.concat().contains(&path.split('.').next().unwrap()), "{path}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sweep_of_identity_and_storage() -> Result<()> {
    sweep(PARTS[0]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sweep_of_membership_and_groups() -> Result<()> {
    sweep(PARTS[1]).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sweep_of_retention_and_archive() -> Result<()> {
    sweep(PARTS[2]).await
}
