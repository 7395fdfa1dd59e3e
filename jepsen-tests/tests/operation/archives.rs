//! The continuous archive, in a directory. `operations/deployment/archive.py` tests buckets and their faults.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::Message;
use ledgermq_cluster::Member::Broker;
use ledgermq_cluster::{ClusterPlan, http_get};
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_jepsen_tests::kill::kill_and_restart_leader;
use ledgermq_proto::admin::{CheckHealthRequest, CreateCutRequest, ShowRetentionRequest};
use serde_json::Value;

use crate::backups::{empty, look, start, work};
use crate::disasters::{files, offline, send, stored};
use crate::{connect, eventually, refused, says};

const SEGMENT_BYTES: u64 = 32 << 20;

fn archiving(plan: &mut ClusterPlan, archive: &Path) {
    plan.nameservers = 0;
    plan.broker_settings.extend(["archive.interval_ms=100", "archive.check_interval_s=1"].map(str::to_owned));
    plan.broker_settings.push(format!("archive.url={}", archive.display()));
}

fn restore(bed: &Bed, from: &Path, more: &[&str]) -> Result<Value> {
    offline(bed, 1, &[&["restore", "--from", &from.display().to_string()], more].concat())
}

/// Waits until the archive can be restored to the present state.
async fn archived(bed: &Bed, archive: &Path) -> Result<Value> {
    let mut since_ms = SystemClock.now().get();
    if bed.admin(&["cluster", "status"])?["groups"].as_array().map(Vec::len) > Some(1) {
        let admin = connect(&bed.cluster.broker_access_points()).await?.admin();
        since_ms = eventually(async || Ok(admin.create_cut(CreateCutRequest {}).await?)).await?.at_ms;
    }
    archived_since(bed, archive, since_ms).await
}

async fn archived_since(bed: &Bed, archive: &Path, since_ms: u64) -> Result<Value> {
    eventually(async || {
        let checked = restore(bed, archive, &["--check"])?;
        ensure!(checked["to_ms"].as_u64() >= Some(since_ms), "{checked}");
        Ok(checked)
    })
    .await
}

/// Waits until a message with that body has been uploaded.
async fn has_object(archive: &Path, body: &str) -> Result<()> {
    let has_body = |bytes: Vec<u8>| bytes.windows(body.len()).any(|bytes| bytes == body.as_bytes());
    eventually(async || {
        let mut objects =
            files(archive)?.into_keys().filter(|path| path.extension().is_some_and(|it| it == "log"));
        ensure!(objects.any(|path| std::fs::read(path).is_ok_and(has_body)), "no object has {body}");
        Ok(())
    })
    .await
}

/// Waits for a finding with that code and those words.
pub async fn finds(bed: &Bed, code: &str, words: &str) -> Result<()> {
    let admin = connect(&bed.cluster.broker_access_points()).await?.admin();
    eventually(async || {
        let findings = admin.check_health(CheckHealthRequest::default()).await?.findings;
        ensure!(findings.iter().any(|it| it.code == code && it.message.contains(words)), "{findings:?}");
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lost_cluster_is_restored_from_its_archive_and_never_writes_there() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (archive, next) = (&directory.path().join("first"), &directory.path().join("next"));
    let mut bed = Bed::make(|plan| {
        archiving(plan, archive);
        plan.groups = 2;
    })
    .await?;
    work(&bed).await?;
    let earlier = look(&bed).await?;
    archived(&bed, archive).await?;
    let until = SystemClock.now().get().to_string();
    kill_and_restart_leader(&mut bed).await?;
    work(&bed).await?;
    let latest = look(&bed).await?;
    archived(&bed, archive).await?;
    finds(&bed, "archive_current", "Every entry of group-2 is archived").await?;

    empty(&mut bed, &[1, 2, 3])?;
    let source = files(archive)?;
    (1..=3).try_for_each(|node| bed.cluster.restart(Broker(node)))?;
    says(&bed, Broker(1), "shows that the group existed").await?;
    empty(&mut bed, &[1, 2, 3])?;
    let same = format!("archive.url={}/", archive.display());
    refused(restore(&bed, archive, &["--set", &same]), "is the source of this restore")?;

    let beyond = (SystemClock.now().get() + 3_600_000).to_string();
    refused(restore(&bed, archive, &["--until", &beyond]), "is beyond this copy of the log")?;

    // The brokers still have the source as their archive, as a careless trial would.
    restore(&bed, archive, &["--until", &until])?;
    start(&mut bed, &[1, 2, 3]).await?;
    assert_eq!(look(&bed).await?, earlier);
    for group in ["group-1", "group-2"] {
        let words = format!("{group}: {} belongs to another cluster", archive.display());
        finds(&bed, "archive_failing", &words).await?;
    }
    empty(&mut bed, &[1, 2, 3])?;

    bed.cluster.override_setting(format!("archive.url={}", next.display()));
    restore(&bed, archive, &[])?;
    start(&mut bed, &[1, 2, 3]).await?;
    assert_eq!(look(&bed).await?, latest);
    archived(&bed, next).await?;
    assert_eq!(files(archive)?, source);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_restore_continues_without_the_objects_that_it_has_read() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = directory.path();
    let mut bed = Bed::make(|plan| archiving(plan, archive)).await?;
    let mut sent = BTreeSet::new();
    for round in 0..4 {
        sent.extend(send(&mut bed, &round.to_string()).await?);
        archived(&bed, archive).await?;
    }
    empty(&mut bed, &[1, 2, 3])?;
    bed.cluster.override_setting("archive.url=".to_owned());

    // Flips a bit before the rest of a body, in the object that has it. The second call undoes that.
    let toggle = |rest: &str| {
        for path in files(archive)?.into_keys().filter(|path| path.is_file()) {
            let mut bytes = std::fs::read(&path)?;
            if let Some(at) = bytes.windows(rest.len()).position(|bytes| bytes == rest.as_bytes()) {
                bytes[at - 1] ^= 1;
                return Ok(std::fs::write(path, bytes)?);
            }
        }
        anyhow::bail!("no object has {rest}")
    };
    toggle("2 10>")?;
    ensure!(restore(&bed, archive, &[]).is_err(), "a damaged object was restored");
    toggle("2 10>")?;
    toggle("0 10>")?;
    restore(&bed, archive, &[])?;
    start(&mut bed, &[1, 2, 3]).await?;
    assert_eq!(stored(&bed).await?, sent);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recovery_begins_a_new_series_and_its_lost_tail_stays_restorable() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = directory.path();
    let mut bed = Bed::make(|plan| archiving(plan, archive)).await?;
    let kept = send(&mut bed, "kept").await?;
    bed.cluster.kill(Broker(1))?;
    let lost = send(&mut bed, "lost").await?;
    archived(&bed, archive).await?;
    let until = SystemClock.now().get().to_string();
    empty(&mut bed, &[2, 3])?;
    offline(&bed, 1, &["recover", "--yes"])?;
    start(&mut bed, &[1, 2, 3]).await?;
    let new = send(&mut bed, "new").await?;
    ensure!(archived(&bed, archive).await?["earlier"].as_array().map(Vec::len) == Some(1));

    bed.cluster.override_setting("archive.url=".to_owned());
    for (options, expected) in [(&[][..], &kept | &new), (&["--until", &until], &kept | &lost)] {
        empty(&mut bed, &[1, 2, 3])?;
        restore(&bed, archive, options)?;
        start(&mut bed, &[1, 2, 3]).await?;
        assert_eq!(stored(&bed).await?, expected);
    }
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restore_points_expire_by_their_age_and_never_by_wrong_clocks() -> Result<()> {
    const MONTH_MS: u32 = 30 * 24 * 3_600_000;
    let directory = tempfile::tempdir()?;
    let archive = directory.path();
    let mut bed = Bed::stable(|plan| {
        archiving(plan, archive);
        plan.skewed_clocks = true;
    })
    .await?;
    send(&mut bed, "old").await?;
    archived(&bed, archive).await?;
    // The recovery ends a series, which then expires after a week.
    bed.cluster.kill(Broker(1))?;
    empty(&mut bed, &[2, 3])?;
    offline(&bed, 1, &["recover", "--yes"])?;
    start(&mut bed, &[1, 2, 3]).await?;
    send(&mut bed, "new").await?;
    archived(&bed, archive).await?;

    let ended_series = |bed: &Bed, since_ms: u64| {
        let checked = restore(bed, archive, &["--check"])?;
        ensure!(checked["to_ms"].as_u64() >= Some(since_ms), "{checked}");
        checked["earlier"].as_array().map(Vec::len).context("earlier")
    };
    let is_kept = async |bed: &Bed, since_ms: u64| {
        eventually(async || ended_series(bed, since_ms)).await?;
        // A check replaces missing objects before it expires any, so the second repair shows that a whole check has run.
        let series = std::fs::read_dir(archive.join("1"))?.flatten().map(|entry| entry.path()).max();
        let log = series.context("no series")?.join("log");
        for _ in 0..2 {
            let paths = Vec::from_iter(std::fs::read_dir(&log)?.flatten().map(|entry| entry.path()));
            let mut objects = paths.iter().filter(|path| path.extension().is_some_and(|of| of == "log"));
            objects.try_for_each(std::fs::remove_file)?;
            assert_eq!(eventually(async || ended_series(bed, since_ms)).await?, 1);
        }
        anyhow::Ok(())
    };
    let now_ms = SystemClock.now().get();
    bed.cluster.kill(Broker(1))?;
    bed.cluster.clock(Broker(1))?.step_to(MONTH_MS.into())?;
    bed.cluster.restart(Broker(1))?;
    says(&bed, Broker(1), "agree against this node's clock").await?;
    is_kept(&bed, now_ms).await?;

    let later_ms = now_ms + u64::from(MONTH_MS);
    bed.cluster.kill_all(&[1, 2, 3].map(Broker))?;
    for node in [Broker(2), Broker(3)] {
        bed.cluster.clock(node)?.step_to(MONTH_MS.into())?;
    }
    start(&mut bed, &[1, 2, 3]).await?;
    send(&mut bed, "later").await?;
    finds(&bed, "time_jumped", "has jumped").await?;
    is_kept(&bed, later_ms).await?;

    bed.cluster.override_setting("archive.retention_s=1".to_owned());
    for node in (1..=3).map(Broker) {
        bed.restart(node).await?;
    }
    eventually(async || (ended_series(&bed, later_ms)? == 0).then_some(()).context("the series is kept"))
        .await?;
    bed.passed().await
}

/// Sends a segment of messages that expire at once, and returns when they have.
async fn churn(bed: &Bed) -> Result<()> {
    let producer = connect(&bed.cluster.broker_access_points()).await?.producer();
    for _ in 0..SEGMENT_BYTES / (1 << 20) * 7 / 4 {
        producer.send(Message::new("fleeting", vec![7; 1 << 20])).await?;
    }
    eventually(async || {
        let queue = &bed.admin(&["topic", "show", "fleeting"])?["queues"][0];
        ensure!(queue["min_offset"] == queue["max_offset"], "{queue}");
        Ok(())
    })
    .await
}

async fn log_start(bed: &Bed) -> Result<u64> {
    let admin = connect(&bed.cluster.broker_access_points()).await?.admin();
    Ok(admin.show_retention(ShowRetentionRequest::default()).await?.parts[0].log_start)
}

async fn log_starts_after(bed: &Bed, offset: u64) -> Result<u64> {
    eventually(async || {
        Some(log_start(bed).await?).filter(|start| *start > offset).context("the log is kept")
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_is_kept_for_the_archive_which_reports_a_gap_and_expires_by_itself() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let (mounted, unmounted) = (directory.path().join("mounted"), directory.path().join("unmounted"));
    let archive = &mounted.join("archive");
    std::fs::create_dir(&mounted)?;
    let mut bed = Bed::stable(|plan| {
        archiving(plan, archive);
        (plan.brokers, plan.segment_size_bytes) = (1, SEGMENT_BYTES);
        let settings = ["storage.snapshot_interval_bytes=1048576", "topics.retention_check_ms=100"];
        plan.broker_settings.extend(settings.map(str::to_owned));
    })
    .await?;
    bed.admin(&["topic", "create", "fleeting", "--queues", "1"])?;
    bed.admin(&["topic", "set", "fleeting", "--retention", "1s"])?;
    archived(&bed, archive).await?;

    bed.cluster.kill(Broker(1))?;
    std::fs::rename(&mounted, &unmounted)?;
    start(&mut bed, &[1]).await?;
    churn(&bed).await?;
    finds(&bed, "archive_failing", "create or mount it").await?;
    let metrics = http_get(&bed.cluster.http_address(Broker(1))?, "/metrics").await?.body;
    let lag = metrics.lines().find(|line| line.starts_with("ledgermq_archive_lag_seconds{"));
    ensure!(lag.and_then(|line| line.rsplit(' ').next()?.parse().ok()) >= Some(0.5), "{lag:?}");
    ensure!(log_start(&bed).await? < SEGMENT_BYTES);
    std::fs::rename(&unmounted, &mounted)?;
    let start_of_log = log_starts_after(&bed, SEGMENT_BYTES - 1).await?;
    let checked = archived(&bed, archive).await?;
    ensure!(checked["from_ms"] == 0 && checked["earlier"] == serde_json::json!([]), "{checked}");

    // A leader without an archive releases what it has not uploaded.
    bed.cluster.override_setting("archive.url=".to_owned());
    bed.restart(Broker(1)).await?;
    churn(&bed).await?;
    let start_of_log = log_starts_after(&bed, start_of_log).await?;
    bed.cluster.override_setting(format!("archive.url={}", archive.display()));
    bed.restart(Broker(1)).await?;
    finds(&bed, "archive_gap", "nothing between").await?;

    bed.cluster.override_setting("archive.retention_s=2".to_owned());
    bed.restart(Broker(1)).await?;
    let before = BTreeSet::from_iter(files(archive)?.into_keys().filter(|path| path.extension().is_some()));
    churn(&bed).await?;
    log_starts_after(&bed, start_of_log).await?;
    let sent = send(&mut bed, "last").await?;
    eventually(async || {
        let left = Vec::from_iter(before.iter().filter(|path| path.exists()));
        ensure!(
            left.iter().all(|path| path.ends_with("backup.json") || path.ends_with("head.json")),
            "{left:?}"
        );
        Ok(())
    })
    .await?;
    archived(&bed, archive).await?;
    empty(&mut bed, &[1])?;
    refused(restore(&bed, archive, &["--until", "1h"]), "the earliest time")?;
    restore(&bed, archive, &[])?;
    start(&mut bed, &[1]).await?;
    assert_eq!(stored(&bed).await?, sent);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_started_copy_of_a_disk_does_not_displace_the_original() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let archive = directory.path();
    let mut drill = Bed::make(|plan| (plan.brokers, plan.nameservers) = (1, 0)).await?;
    empty(&mut drill, &[1])?;
    drill.cluster.override_setting(format!("archive.url={}", archive.display()));
    drill.cluster.override_setting("archive.interval_ms=100".to_owned());
    let mut bed = Bed::make(|plan| {
        archiving(plan, archive);
        plan.brokers = 1;
    })
    .await?;
    let mut sent = send(&mut bed, "before").await?;
    archived(&bed, archive).await?;
    bed.cluster.pause(Broker(1))?;
    let [from, to] = [&bed, &drill].map(|bed| bed.cluster.data_dir(Broker(1)));
    ensure!(std::process::Command::new("cp").arg("-a").args([from, to]).status()?.success());
    start(&mut drill, &[1]).await?;
    for round in ["drill", "more"] {
        send(&mut drill, round).await?;
    }
    // The copy writes the head only after a change, so the time must precede its last one.
    let since_ms = SystemClock.now().get();
    send(&mut drill, "most").await?;
    has_object(archive, "<most 9>").await?;
    archived_since(&drill, archive, since_ms).await?;

    // The original stays idle. The copy writes the head last, and the original restarts.
    bed.cluster.resume(Broker(1))?;
    finds(&bed, "archive_failing", "another history of this broker group").await?;
    eventually(async || refused(restore(&bed, archive, &["--check"]), "has several histories")).await?;
    bed.cluster.kill(Broker(1))?;
    send(&mut drill, "last").await?;
    // The messages are sent in the order of their texts.
    has_object(archive, "<last 9>").await?;
    drill.passed().await?;
    start(&mut bed, &[1]).await?;
    sent.extend(send(&mut bed, "after").await?);
    has_object(archive, "<after 9>").await?;

    empty(&mut bed, &[1])?;
    bed.cluster.override_setting("archive.url=".to_owned());
    let error = restore(&bed, archive, &[]).err().context("a history was chosen silently")?.to_string();
    let mut restored = Vec::new();
    for name in error.split("--series ").skip(1).filter_map(|rest| rest.split(' ').next()) {
        restore(&bed, archive, &["--series", name])?;
        start(&mut bed, &[1]).await?;
        restored.push(stored(&bed).await?);
        empty(&mut bed, &[1])?;
    }
    ensure!(restored.len() == 2 && restored.contains(&sent), "{error}: {restored:?}");
    bed.passed().await
}
