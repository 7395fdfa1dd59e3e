//! Brokers whose system clocks are wrong. The simulation covers more cases, without the real processes.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::{ConsumerOptions, Message, Position, PullOptions};
use ledgermq_cluster::Member::{self, Broker};
use ledgermq_cluster::http_get;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_jepsen_tests::bed::{Bed, binary};
use ledgermq_jepsen_tests::released;

use crate::archives::finds;
use crate::backups::{back_up, empty, start};
use crate::disasters::{offline, send, stored};
use crate::{WITHIN, connect, eventually, refused, says};

const HOUR_MS: i64 = 3_600_000;

fn restart_ahead(bed: &mut Bed, node: Member, ahead_ms: i64) -> Result<()> {
    bed.cluster.kill(node)?;
    bed.cluster.clock(node)?.step_to(ahead_ms)?;
    bed.cluster.restart(node)
}

async fn bed_of_fifth_release() -> Result<Bed> {
    let old = released::binary(released::FIFTH)?;
    Bed::stable(|plan| {
        plan.binaries = (1..=3).map(|node| (Broker(node), old.clone())).collect();
        plan.skewed_clocks = true;
    })
    .await
}

async fn log_time_ahead_s(bed: &Bed, node: Member) -> Result<f64> {
    let metrics = http_get(&bed.cluster.http_address(node)?, "/metrics").await?.body;
    let sample = metrics.lines().find(|line| line.starts_with("ledgermq_log_time_seconds"));
    let seconds: f64 = sample.and_then(|line| line.rsplit(' ').next()).context("no log time")?.parse()?;
    Ok(seconds - SystemClock.now().get() as f64 / 1e3)
}

async fn log_time_is_right(bed: &Bed, node: Member) -> Result<()> {
    let ahead_s = log_time_ahead_s(bed, node).await?;
    ensure!(ahead_s.abs() < WITHIN.as_secs_f64(), "the log time is {ahead_s} s ahead");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_wrong_clock_does_not_lead_and_sends_go_on_when_another_is_dead() -> Result<()> {
    let mut bed = Bed::make(|plan| (plan.nameservers, plan.skewed_clocks) = (0, true)).await?;
    let before = send(&mut bed, "before").await?;
    restart_ahead(&mut bed, Broker(1), 96 * HOUR_MS)?;
    says(&bed, Broker(1), "a majority of the nodes agree against this node's clock").await?;
    finds(&bed, "clock_skew", "clock").await?;
    eventually(async || refused(bed.cluster.transfer("group-1", Broker(1)).await, "clock")).await?;

    bed.cluster.kill(Broker(2))?;
    restart_ahead(&mut bed, Broker(1), 96 * HOUR_MS)?;
    let during = send(&mut bed, "during").await?;
    finds(&bed, "clock_disputed", "elapsed time").await?;
    log_time_is_right(&bed, Broker(3)).await?;

    bed.cluster.clock(Broker(1))?.step_to(0)?;
    eventually(async || bed.cluster.transfer("group-1", Broker(1)).await).await?;
    assert_eq!(stored(&bed).await?, &before | &during);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_loses_nothing_by_starts_days_ahead_and_behind() -> Result<()> {
    let mut bed = Bed::stable(|plan| {
        (plan.brokers, plan.nameservers, plan.skewed_clocks) = (1, 0, true);
        plan.broker_settings.push("topics.retention_check_ms=100".to_owned());
    })
    .await?;
    let mut sent = send(&mut bed, "first").await?;
    for (round, days) in [5, 1, 5].into_iter().enumerate() {
        restart_ahead(&mut bed, Broker(1), days * 24 * HOUR_MS)?;
        bed.cluster.wait_member_ready(Broker(1), WITHIN).await?;
        eventually(async || {
            let ahead_s = log_time_ahead_s(&bed, Broker(1)).await?;
            ensure!(ahead_s < (days * 86_400 + 60) as f64, "the log time is not set back");
            Ok(())
        })
        .await?;
        sent.append(&mut send(&mut bed, &round.to_string()).await?);
        if days == 5 {
            finds(&bed, "time_jumped", "has jumped").await?;
        }
        assert_eq!(stored(&bed).await?, sent);
    }
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_of_both_releases_outvote_a_wrong_clock() -> Result<()> {
    let mut bed = bed_of_fifth_release().await?;
    let mut sent = send(&mut bed, "before").await?;
    for (node, ahead_ms) in [(Broker(1), 96 * HOUR_MS), (Broker(2), 0)] {
        bed.cluster.set_binary(node, binary()?);
        restart_ahead(&mut bed, node, ahead_ms)?;
        says(&bed, Broker(1), "a majority of the nodes agree against this node's clock").await?;
        sent.append(&mut send(&mut bed, &node.to_string()).await?);
    }
    bed.cluster.kill(Broker(2))?;
    sent.append(&mut send(&mut bed, "alone").await?);
    log_time_is_right(&bed, Broker(1)).await?;
    assert_eq!(stored(&bed).await?, sent);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_the_fifth_release_stamped_ahead_is_rolled_to_the_right_time() -> Result<()> {
    const DELAY: Duration = Duration::from_secs(3);
    const LEASE: Duration = Duration::from_secs(10);
    let mut bed = bed_of_fifth_release().await?;
    bed.admin(&["topic", "create", "timers", "--type", "delay"])?;
    let mut sent = send(&mut bed, "before").await?;
    restart_ahead(&mut bed, Broker(1), 8 * HOUR_MS)?;
    eventually(async || bed.cluster.transfer("group-1", Broker(1)).await).await?;
    sent.append(&mut send(&mut bed, "ahead").await?);
    bed.cluster.clock(Broker(1))?.step_to(0)?;
    for node in (1..=3).map(Broker) {
        bed.cluster.set_binary(node, binary()?);
        bed.restart(node).await?;
    }
    sent.append(&mut send(&mut bed, "frozen").await?);
    finds(&bed, "log_time_ahead", "").await?;
    let report = bed.admin_at(&bed.cluster.broker_access_points(), &["cluster", "status"])?;
    ensure!(report["groups"][0]["feature_level"] == 4, "{report}");
    let client = connect(&bed.cluster.broker_access_points()).await?;
    let timer = || Message::new("timers", "timer").delay(DELAY);
    refused(client.producer().send(timer()).await.map_err(Into::into), "ledgermq admin cluster upgrade")?;
    client.producer().send(Message::new("leases", "lease")).await?;
    let reader = |topic| {
        let options = ConsumerOptions {
            invisible_duration: LEASE,
            await_duration: Duration::from_secs(1),
            ..ConsumerOptions::new(topic)
        };
        client.simple_consumer(options.subscribe(topic, "*"))
    };
    let receive = async |topic| {
        eventually(async || reader(topic).receive(1).await?.pop().context("nothing is visible")).await
    };
    receive("leases").await?;

    bed.admin(&["cluster", "upgrade"])?;
    eventually(async || log_time_is_right(&bed, Broker(2)).await).await?;
    receive("leases").await?;
    let began = Instant::now();
    client.producer().send(timer()).await?;
    receive("timers").await?;
    ensure!(began.elapsed() >= DELAY - Duration::from_millis(100), "the timer fired early");

    sent.append(&mut send(&mut bed, "after").await?);
    let until = SystemClock.now().get().to_string();
    send(&mut bed, "too late").await?;
    let directory = tempfile::tempdir()?;
    back_up(&bed, directory.path())?;
    empty(&mut bed, &[1, 2, 3])?;
    offline(&bed, 1, &["restore", "--from", &directory.path().display().to_string(), "--until", &until])?;
    start(&mut bed, &[1, 2, 3]).await?;
    assert_eq!(stored(&bed).await?, sent);
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_keeps_what_a_clock_that_was_behind_has_dated() -> Result<()> {
    let backup = tempfile::tempdir()?;
    let mut bed = Bed::stable(|plan| {
        (plan.brokers, plan.nameservers, plan.skewed_clocks) = (1, 0, true);
        plan.broker_settings.push("topics.retention_check_ms=100".to_owned());
    })
    .await?;
    let mut sent = send(&mut bed, "behind").await?;
    restart_ahead(&mut bed, Broker(1), 96 * HOUR_MS)?;
    bed.cluster.wait_ready(WITHIN).await?;
    sent.append(&mut send(&mut bed, "corrected").await?);
    let to = backup.path().display().to_string();
    bed.admin(&["backup", "--to", &to])?;
    empty(&mut bed, &[1])?;
    offline(&bed, 1, &["restore", "--from", &to])?;
    start(&mut bed, &[1]).await?;

    // Retention has run when the message of another topic is gone.
    bed.admin(&["topic", "create", "brief", "--queues", "1"])?;
    bed.admin(&["topic", "set", "brief", "--retention", "1s", "--yes"])?;
    let client = connect(&bed.cluster.broker_access_points()).await?;
    client.producer().send(Message::new("brief", "brief")).await?;
    let reader = client.pull_consumer(PullOptions::new("auditors"));
    let queue = reader.queues("brief").await?.remove(0);
    eventually(async || {
        ensure!(reader.offset(&queue, Position::Beginning).await? == 1, "the message has not expired");
        Ok(())
    })
    .await?;
    assert_eq!(stored(&bed).await?, sent);
    bed.passed().await
}
