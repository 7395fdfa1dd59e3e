//! The audit log outlasts activity, the size limit of the log, a failover and a restore.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::{Client, Message};
use ledgermq_cluster::ClusterPlan;
use ledgermq_cluster::Member::Broker;
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_jepsen_tests::users::administrator;
use ledgermq_proto::admin::{ListAuditEventsRequest, SetTopicRetentionRequest, ShowRetentionRequest};
use tokio::task::JoinSet;

use crate::backups::{empty, of_new_name, restore, start};
use crate::{WITHIN, eventually, refused};

/// How many changes the test makes; each has two events.
const CHANGES_VARIABLE: &str = "LEDGERMQ_AUDIT_CHANGES";
const SEGMENT_BYTES: u64 = 32 << 20;

fn limited(plan: &mut ClusterPlan) {
    (plan.nameservers, plan.segment_size_bytes) = (0, SEGMENT_BYTES);
    plan.administrator = Some(administrator());
    let limit = format!("topics.retention_bytes={}", 4 * SEGMENT_BYTES);
    plan.broker_settings.extend([limit, "topics.retention_check_ms=100".to_owned()]);
}

async fn connect(bed: &Bed) -> Result<Client> {
    Ok(Client::connect(&bed.cluster.broker_access_points(), bed.cluster.options()).await?)
}

async fn first_event(bed: &Bed) -> Result<String> {
    let request = ListAuditEventsRequest { max: 1, ..ListAuditEventsRequest::default() };
    connect(bed).await?.admin().list_audit_events(request).await?.events.pop().context("an event")
}

async fn make_changes(client: &Client, count: u64) -> Result<()> {
    let (made, mut tasks) = (Arc::new(AtomicU64::new(0)), JoinSet::new());
    for topic in (0..32).map(|number| format!("routine-{number}")) {
        client.producer().send(Message::new(&topic, "creates the topic")).await?;
        let (admin, made) = (client.admin(), Arc::clone(&made));
        tasks.spawn(async move {
            while made.fetch_add(1, Ordering::Relaxed) < count {
                let request = SetTopicRetentionRequest { topic: topic.clone(), retention_ms: None };
                admin.set_topic_retention(request).await?;
            }
            anyhow::Ok(())
        });
    }
    tasks.join_all().await.into_iter().collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_first_event_outlasts_activity_the_size_limit_a_failover_and_a_restore() -> Result<()> {
    let changes = std::env::var(CHANGES_VARIABLE).map_or(Ok(600), |count| count.parse())?;
    let directory = tempfile::tempdir()?;
    let path = |name: &str| directory.path().join(name).display().to_string();
    let mut old = Bed::stable(limited).await?;
    let (first, client) = (first_event(&old).await?, connect(&old).await?);
    ensure!(first.starts_with(r#"{"number":1,"#) && first.contains("the first administrator"), "{first}");
    let first_segment = old.cluster.log_dir(Broker(1), 1).join(format!("{:020}.log", 0));
    ensure!(first_segment.exists());
    make_changes(&client, changes).await?;

    // The segment with the first event goes, although the audit log has not expired.
    for _ in 0..(5 * SEGMENT_BYTES + SEGMENT_BYTES / 2) / (1 << 20) {
        client.producer().send(Message::new("bulk", vec![7; 1 << 20])).await?;
    }
    eventually(async || {
        let shown = client.admin().show_retention(ShowRetentionRequest::default()).await?;
        ensure!(!first_segment.exists(), "{shown:?}");
        Ok(())
    })
    .await?;

    // A backup fails if its log is released meanwhile, so every finished segment goes first.
    old.admin(&["topic", "purge", "bulk", "--yes"])?;
    let last_finished = format!("{:020}.log", 4 * SEGMENT_BYTES);
    eventually(async || {
        ensure!((1..=3).all(|id| !old.cluster.log_dir(Broker(id), 1).join(&last_finished).exists()));
        Ok(())
    })
    .await?;

    let leader = old.cluster.wait_leader(1, WITHIN).await?;
    old.cluster.kill(leader)?;
    assert_eq!(first_event(&old).await?, first);
    let exported = old.admin(&["audit", "export", "--to", &path("before")])?;
    ensure!(exported["first"] == 1 && exported["last"].as_u64() > Some(2 * changes), "{exported}");
    old.admin(&["backup", "--to", &path("backup")])?;
    old.admin(&["topic", "delete", "bulk", "--yes"])?;
    old.admin(&["audit", "export", "--to", &path("after")])?;
    old.passed().await?;

    let mut new = Bed::stable(|plan| {
        limited(plan);
        of_new_name(plan);
    })
    .await?;
    empty(&mut new, &[1, 2, 3])?;
    restore(&new, path("backup").as_ref(), &[])?;
    start(&mut new, &[1, 2, 3]).await?;
    assert_eq!(first_event(&new).await?, first);
    new.admin(&["audit", "verify", &path("before")])?;
    refused(new.admin(&["audit", "verify", &path("after")]), "restored to an earlier point")?;
    ensure!(new.admin(&["audit", "--kind", "recovery"])?[0]["action"] == "restore");
    ensure!(new.admin(&["audit", "export", "--to", &path("restored")])?["first"] == 1);
    new.passed().await
}
