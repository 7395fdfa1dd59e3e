//! A group that has lost its majority is recovered from one replica, exported, or repaired from intact frames.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::{Message, Outcome, Position, PullOptions, ReceivedHalf};
use ledgermq_cluster::Member::Broker;
use ledgermq_common::clock::{Clock as _, SystemClock, UnixMillis};
use ledgermq_jepsen_tests::bed::{Bed, binary};
use serde_json::Value;

use crate::{WITHIN, connect, eventually, nodes, refused, says};

fn run(arguments: &[&str]) -> Result<Output> {
    Ok(Command::new(binary()?).args(arguments).output()?)
}

/// An offline command with the configuration of a node; returns its JSON.
pub fn offline(bed: &Bed, node: u64, arguments: &[&str]) -> Result<Value> {
    let config = bed.cluster.config_path(Broker(node));
    let output = run(&[arguments, &["--json", "--config", text(&config)?]].concat())?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("a path in UTF-8")
}

/// Every file below a directory, with its length and time of modification.
pub fn files(directory: &Path) -> Result<BTreeMap<PathBuf, (u64, std::time::SystemTime)>> {
    let mut found = BTreeMap::new();
    for entry in std::fs::read_dir(directory)? {
        let (path, metadata) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?)))?;
        if metadata.is_dir() {
            found.append(&mut files(&path)?);
        }
        found.insert(path, (metadata.len(), metadata.modified()?));
    }
    Ok(found)
}

/// Returns the bodies, once all replicas have them.
pub async fn send(bed: &mut Bed, round: &str) -> Result<BTreeSet<String>> {
    let producer = connect(&bed.cluster.broker_access_points()).await?.producer();
    let bodies: BTreeSet<String> = (0..20).map(|number| format!("<{round} {number}>")).collect();
    for body in &bodies {
        // Generated ids would all go to one broker group.
        let message = Message::new("orders", body.clone()).id(format!("order-{}", rand::random::<u64>()));
        producer.send(message.tag("tag").key("key").property("a", "b")).await?;
    }
    eventually(async || {
        for group in bed.cluster.status().await?.groups {
            let ends: BTreeSet<_> =
                group.replicas.iter().filter(|it| it.reachable).map(|it| it.flushed_index).collect();
            ensure!(ends.len() == 1, "{group:?}");
        }
        Ok(())
    })
    .await?;
    Ok(bodies)
}

pub async fn stored(bed: &Bed) -> Result<BTreeSet<String>> {
    let client = connect(&bed.cluster.broker_access_points()).await?;
    let (reader, mut bodies) = (client.pull_consumer(PullOptions::new("auditors")), BTreeSet::new());
    for queue in reader.queues("orders").await? {
        let (mut offset, end) = (0, reader.offset(&queue, Position::End).await?);
        while offset < end {
            let pulled = reader.pull(&queue, offset, 32).await?;
            offset = pulled.next_offset;
            bodies.extend(pulled.messages.iter().map(|it| String::from_utf8_lossy(&it.body).into_owned()));
        }
    }
    Ok(bodies)
}

pub fn lose(bed: &mut Bed, node: u64) -> Result<()> {
    bed.cluster.kill(Broker(node))?;
    Ok(std::fs::remove_dir_all(bed.cluster.data_dir(Broker(node)))?)
}

/// Changes one byte of a message body in the first segment of a log.
fn damage(log: &Path, body: &str) -> Result<()> {
    let file = std::fs::File::options().read(true).write(true).open(log.join(format!("{:020}.log", 0)))?;
    let mut start = vec![0; 1 << 18];
    file.read_at(&mut start, 0)?;
    let at = start.windows(body.len()).position(|bytes| bytes == body.as_bytes()).context("the body")?;
    Ok(file.write_all_at(b"!", at as u64)?)
}

fn lines(file: &Path) -> Result<Vec<Value>> {
    std::fs::read_to_string(file)?.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_survivor_of_a_cluster_with_a_roster_becomes_a_new_group() -> Result<()> {
    let mut bed = Bed::make(|plan| (plan.brokers, plan.groups) = (2, 2)).await?;
    let peer = nodes::start(&mut bed, 3).await?;
    bed.admin(&["cluster", "add-node", "3", "--peer", &peer])?;
    let mut sent = send(&mut bed, "before").await?;
    refused(offline(&bed, 2, &["recover", "--yes"]), "stop the broker first")?;

    bed.cluster.kill(Broker(2))?;
    let untouched = files(&bed.cluster.data_dir(Broker(2)))?;
    refused(offline(&bed, 2, &["recover", "--yes"]), "start this node normally")?;
    lose(&mut bed, 1)?;
    refused(offline(&bed, 2, &["recover", "--yes"]), "start this node normally")?;
    lose(&mut bed, 3)?;
    // A node on an empty directory is running, but is not the voter that it was.
    bed.cluster.restart(Broker(3))?;
    says(&bed, Broker(3), "\"ready\":false").await?;
    let plan = eventually(async || offline(&bed, 2, &["recover", "--dry-run"])).await?;
    ensure!(plan["groups"][1]["members"] == serde_json::json!([1, 2, 3]), "{plan}");
    ensure!(plan["groups"][1]["recovered"] == false && plan["groups"][1]["last_ms"] != 0, "{plan}");
    refused(offline(&bed, 2, &["recover"]), "add --yes")?;
    refused(offline(&bed, 2, &["recover", "--yes", "--group", "other"]), "hosts no such broker group")?;
    assert_eq!(files(&bed.cluster.data_dir(Broker(2)))?, untouched);

    bed.cluster.kill(Broker(3))?;
    for _ in 0..2 {
        let done = offline(&bed, 2, &["recover", "--yes"])?;
        ensure!(done["groups"][0]["recovered"] == true && done["groups"][1]["recovered"] == true, "{done}");
    }
    bed.cluster.restart(Broker(2))?;
    says(&bed, Broker(2), "waits until").await?;
    // Two of three members serve.
    bed.cluster.restart(Broker(3))?;
    bed.cluster.wait_member_ready(Broker(2), WITHIN).await?;
    sent.extend(send(&mut bed, "after").await?);
    bed.cluster.restart(Broker(1))?;
    nodes::consists_of(&mut bed, &[1, 2, 3]).await?;
    lose(&mut bed, 2)?;
    assert_eq!(stored(&bed).await?, sent);
    bed.cluster.restart(Broker(2))?;
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_old_member_that_returns_after_a_recovery_is_fenced_and_its_log_can_be_exported() -> Result<()> {
    let mut bed = Bed::make(|plan| plan.nameservers = 0).await?;
    let mut sent = send(&mut bed, "before").await?;
    bed.cluster.kill(Broker(1))?;
    let dropped = send(&mut bed, "dropped").await?;
    bed.cluster.kill(Broker(3))?;
    lose(&mut bed, 2)?;

    let done = offline(&bed, 1, &["recover", "--yes"])?;
    let first_missing = done["groups"][0]["last_index"].as_u64().context("the last index")? + 1;
    bed.cluster.restart(Broker(1))?;
    bed.cluster.restart(Broker(2))?;
    bed.cluster.wait_member_ready(Broker(1), WITHIN).await?;
    sent.extend(send(&mut bed, "after").await?);
    bed.cluster.restart(Broker(3))?;
    let aside = bed.cluster.log_dir(Broker(3), 1).with_extension("diverged");
    eventually(async || Ok(aside.metadata()?)).await?;
    nodes::consists_of(&mut bed, &[1, 2, 3]).await?;
    assert_eq!(stored(&bed).await?, sent);

    let (file, from) = (bed.cluster.dir().join("dropped.jsonl"), first_missing.to_string());
    let exported = run(&["export", "--dir", text(&aside)?, "--from-index", &from, "--to", text(&file)?])?;
    ensure!(exported.status.success(), "{exported:?}");
    let bodies = lines(&file)?.iter().filter_map(|it| it["body"].as_str().map(str::to_owned)).collect();
    assert_eq!(dropped, bodies);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_node_is_exported_as_messages_and_as_a_backup() -> Result<()> {
    let out = tempfile::tempdir()?;
    let path = |name: &str| out.path().join(name).display().to_string();
    let mut bed = Bed::make(|plan| (plan.brokers, plan.nameservers) = (1, 0)).await?;
    let sent = send(&mut bed, "order").await?;
    for (topic, kind) in [("later", "delay"), ("halves", "transaction")] {
        bed.admin(&["topic", "create", topic, "--type", kind])?;
    }
    let client = connect(&bed.cluster.broker_access_points()).await?;
    let (producer, later) = (client.producer(), UnixMillis(SystemClock.now().get() + 3_600_000));
    producer.send(Message::new("later", "delayed").deliver_at(later)).await?;
    let recalled = producer.send(Message::new("later", "recalled").deliver_at(later)).await?;
    producer.recall("later", &recalled.recall_handle).await?;
    let halves = client.transactional_producer(["halves"], |_: &ReceivedHalf| Outcome::Unknown);
    let half = |body| Message::new("halves", body).check_after(Duration::from_secs(3_600));
    halves.send(half("half_committed")).await?.commit().await?;
    halves.send(half("half_rolled_back")).await?.rollback().await?;
    let _open = halves.send(half("half_open")).await?;
    producer.send(Message::new("binary", vec![0xff, 0])).await?;
    let log = bed.cluster.log_dir(Broker(1), 1);
    refused(offline(&bed, 1, &["export", "--to", &path("locked")]), "stop the broker first")?;
    let locked = run(&["export", "--dir", text(&log)?, "--to", &path("locked")])?;
    ensure!(!locked.status.success() && !out.path().join("locked").exists(), "{locked:?}");

    bed.cluster.terminate(Broker(1), WITHIN).await?;
    let untouched = files(&bed.cluster.data_dir(Broker(1)))?;
    offline(&bed, 1, &["export", "--to", &path("all")])?;
    refused(offline(&bed, 1, &["export", "--to", &path("all")]), "cannot create a new file")?;
    offline(&bed, 1, &["export", "--topic", "halves", "--to", &path("halves")])?;
    offline(&bed, 1, &["export", "--backup-to", &path("backup")])?;
    refused(offline(&bed, 1, &["export", "--backup-to", &path("backup")]), "already holds a backup")?;
    refused(offline(&bed, 1, &["export", "--to", text(&log.join("x"))?]), "inside the log directory")?;
    assert_eq!(files(&bed.cluster.data_dir(Broker(1)))?, untouched);
    let all = lines(&out.path().join("all"))?;
    ensure!(all.len() == 26 && all.iter().all(|it| it["known_committed"] == true && it["exact"] == true));
    let first = &all[0];
    ensure!(
        first["topic"] == "orders" && first["body"] == "<order 0>" && first["queue_offset"] == 0,
        "{first}"
    );
    ensure!(first["tag"] == "tag" && first["keys"][0] == "key" && first["properties"]["a"] == "b", "{first}");
    ensure!(all[20..25].iter().all(|it| it["status"] == it["body"]), "{:?}", &all[20..25]);
    ensure!(all[25]["body"].is_null() && all[25]["body_base64"] == "/wA=", "{}", all[25]);
    assert_eq!(lines(&out.path().join("halves"))?, all[22..25]);

    // The messages around a damaged entry are exported, and the command fails.
    let aside = out.path().join("log.damaged");
    ensure!(Command::new("cp").arg("-r").args([&log, &aside]).status()?.success());
    damage(&aside, all[10]["body"].as_str().context("a body")?)?;
    let (from, lost) = (all[5]["log_index"].to_string(), &all[10]["log_index"]);
    let partial = run(&["export", "--dir", text(&aside)?, "--from-index", &from, "--to", &path("partial")])?;
    let said = String::from_utf8_lossy(&partial.stderr);
    ensure!(!partial.status.success() && said.contains(&format!("entry {lost} is unreadable")), "{said}");
    let partial = lines(&out.path().join("partial"))?;
    ensure!(
        partial.iter().map(|it| &it["body"]).eq(all[5..10].iter().chain(&all[11..]).map(|it| &it["body"]))
    );
    ensure!(partial[5]["topic"] == "orders" && partial[5]["exact"] == false, "{}", partial[5]);
    ensure!(partial[14]["topic"].is_null() && partial[14]["probable_topic"] == "later", "{}", partial[14]);
    let cut = run(&["export", "--dir", text(&aside)?, "--group", "group-1", "--backup-to", &path("cut")])?;
    let said = String::from_utf8_lossy(&cut.stderr);
    ensure!(!cut.status.success() && said.contains(&format!("ends before entry {lost}")), "{said}");

    let before_damage = all[..10].iter().filter_map(|it| it["body"].as_str()).map(str::to_owned).collect();
    for (backup, expected) in [("cut", before_damage), ("backup", sent)] {
        std::fs::remove_dir_all(bed.cluster.data_dir(Broker(1)))?;
        offline(&bed, 1, &["restore", "--from", &path(backup)])?;
        bed.cluster.restart(Broker(1))?;
        bed.cluster.wait_ready(WITHIN).await?;
        assert_eq!(stored(&bed).await?, expected);
        bed.cluster.terminate(Broker(1), WITHIN).await?;
    }
    bed.cluster.restart(Broker(1))?;
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_that_are_all_damaged_in_different_places_repair_each_other() -> Result<()> {
    let mut bed = Bed::make(|plan| plan.nameservers = 0).await?;
    let mut sent = send(&mut bed, "before").await?;
    let brokers = [1, 2, 3].map(Broker);
    bed.cluster.kill_all(&brokers)?;
    for (broker, body) in brokers.into_iter().zip(["<before 0>", "<before 12>", "<before 4>"]) {
        damage(&bed.cluster.log_dir(broker, 1), body)?;
    }
    refused(offline(&bed, 1, &["recover", "--yes"]), "the log is damaged")?;
    brokers.into_iter().try_for_each(|broker| bed.cluster.restart(broker))?;
    bed.cluster.wait_ready(WITHIN).await?;
    sent.extend(send(&mut bed, "after").await?);
    assert_eq!(stored(&bed).await?, sent);
    // The third replica may have found a leader first, which replaces its whole log.
    let mut patched = 0;
    for broker in brokers {
        let names = files(&bed.cluster.log_dir(broker, 1))?;
        patched += usize::from(names.keys().any(|path| path.to_string_lossy().contains("/patched-")));
    }
    ensure!(patched >= 2, "{patched} replicas kept a copy of their damaged bytes");
    bed.passed().await
}
