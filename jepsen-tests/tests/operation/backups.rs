//! A backup of a running cluster becomes a cluster of another name.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::{
    Client, ClientOptions, ConsumerOptions, Message, Outcome, Position, PullOptions, PulledMessage,
    ReceivedHalf,
};
use ledgermq_cluster::ClusterPlan;
use ledgermq_cluster::Member::Broker;
use ledgermq_common::clock::{Clock as _, SystemClock, UnixMillis};
use ledgermq_jepsen_tests::bed::{Bed, binary};
use ledgermq_jepsen_tests::kill::kill_and_restart_leader;
use ledgermq_jepsen_tests::senders::Senders;
use ledgermq_proto::admin::{CreateCutRequest, NodeStatusRequest, ShowRetentionRequest};
use serde_json::Value;

use crate::disasters::offline;
use crate::{WITHIN, connect, eventually, nodes, refused, says};

const NEW_NAME: &str = "cluster.name=restored";

/// What clients and operators see.
#[derive(Debug, PartialEq)]
pub struct Seen {
    messages: Vec<PulledMessage>,
    committed: Vec<Option<u64>>,
    queues_and_readers: Value,
    open_transactions: Value,
    /// Of each group, digests of its recent ids, queues, timers and keys.
    digests: Vec<String>,
}

pub async fn look(bed: &Bed) -> Result<Seen> {
    let client = connect(&bed.cluster.broker_access_points()).await?;
    let reader = client.pull_consumer(PullOptions::new("auditors"));
    let (mut messages, mut committed) = (Vec::new(), Vec::new());
    let mut queues = reader.queues("orders").await?;
    queues.sort();
    for queue in queues {
        let (mut offset, end) = (0, reader.offset(&queue, Position::End).await?);
        while offset < end {
            let pulled = reader.pull(&queue, offset, 32).await?;
            offset = pulled.next_offset;
            messages.extend(pulled.messages);
        }
        committed.push(reader.committed(&queue).await?);
    }
    let digests = eventually(async || {
        let mut all = Vec::new();
        for broker in bed.cluster.brokers() {
            all.push(digests(&connect(&bed.cluster.access_point(broker)?).await?).await?);
        }
        all.dedup();
        ensure!(all.len() == 1, "the replicas differ: {all:?}");
        Ok(all.concat())
    })
    .await?;
    let queues_and_readers = bed.admin(&["topic", "show", "orders"])?;
    Ok(Seen {
        messages,
        committed,
        queues_and_readers,
        open_transactions: bed.admin(&["transaction", "list"])?,
        digests,
    })
}

/// Without that of the records, among which are the members.
async fn digests(node: &Client) -> Result<Vec<String>> {
    let status = node.admin().node_status(NodeStatusRequest { with_state_digest: true }, WITHIN).await?;
    let replicas = status.groups.into_iter().filter_map(|group| group.replica);
    replicas
        .map(|replica| Ok(replica.state_digest.split_once('-').context("at rest")?.1.to_owned()))
        .collect()
}

/// Something of every kind. Answers the handles of delayed messages.
pub async fn work(bed: &Bed) -> Result<Vec<String>> {
    for (topic, kind) in [("orders", "normal"), ("later", "delay"), ("halves", "transaction")] {
        bed.admin(&["topic", "create", topic, "--type", kind, "--queues", "2"])?;
    }
    let client = connect(&bed.cluster.broker_access_points()).await?;
    let (producer, mut handles) = (client.producer(), Vec::new());
    let halves = client.transactional_producer(["halves"], |_: &ReceivedHalf| Outcome::Unknown);
    let later = UnixMillis(SystemClock.now().get() + 3_600_000);
    for number in 0..20 {
        // Generated ids would all go to one broker group.
        let id = format!("order-{}", rand::random::<u64>());
        let message = |topic| {
            Message::new(topic, format!("body {number}")).id(&id).tag("tag").key("key").property("a", "b")
        };
        producer.send(message("orders")).await?;
        handles.push(producer.send(message("later").deliver_at(later)).await?.recall_handle);
        let half = halves.send(message("halves").check_after(Duration::from_secs(3_600))).await?;
        if number % 2 == 0 {
            half.commit().await?;
        }
    }
    let billing = client.simple_consumer(ConsumerOptions::new("billing").subscribe("orders", "*"));
    for message in billing.receive(5).await? {
        billing.ack(&message).await?;
    }
    billing.close().await;
    // A broker group that lost the race for the poll gives back what it had granted.
    eventually(async || {
        let shown = bed.admin(&["topic", "show", "orders"])?;
        ensure!(shown["consumptions"].as_array().context("readers")?.iter().all(|of| of["inflight"] == 0));
        Ok(())
    })
    .await?;
    let auditors = client.pull_consumer(PullOptions::new("auditors"));
    for queue in auditors.queues("orders").await? {
        auditors.commit(&queue, auditors.offset(&queue, Position::End).await? / 2).await?;
    }
    Ok(handles)
}

/// Answers how many bytes were new.
pub fn back_up(bed: &Bed, to: &Path) -> Result<u64> {
    let told = bed
        .admin_at(&bed.cluster.nameserver_access_points(), &["backup", "--to", &to.display().to_string()])?;
    told["new_bytes"].as_u64().context("new bytes")
}

pub fn restore(bed: &Bed, from: &Path, more: &[&str]) -> Result<()> {
    let mut command = Command::new(binary()?);
    command.args(["restore", "--set", NEW_NAME, "--from"]).arg(from).args(more);
    let output = command.arg("--config").arg(bed.cluster.config_path(Broker(1))).output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

pub fn empty(bed: &mut Bed, nodes: &[u64]) -> Result<()> {
    for broker in nodes.iter().copied().map(Broker) {
        bed.cluster.kill(broker)?;
        std::fs::remove_dir_all(bed.cluster.data_dir(broker))?;
    }
    Ok(())
}

pub async fn start(bed: &mut Bed, nodes: &[u64]) -> Result<()> {
    nodes.iter().try_for_each(|node| bed.cluster.restart(Broker(*node)))?;
    bed.cluster.wait_ready(WITHIN).await
}

pub fn of_new_name(plan: &mut ClusterPlan) {
    plan.nameservers = 0;
    plan.broker_settings.push(NEW_NAME.to_owned());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_has_every_message_offset_open_transaction_and_timer() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let backup = directory.path();
    let mut old = Bed::make(|plan| (plan.brokers, plan.groups) = (2, 2)).await?;
    // From here on its log names its nodes, which are not those of the new cluster.
    let peer = nodes::start(&mut old, 3).await?;
    old.admin(&["cluster", "add-node", "3", "--peer", &peer])?;
    let senders =
        Senders::start(&old.cluster.broker_access_points(), "busy", 2, Duration::from_millis(10)).await?;
    senders.wait_acks(50).await?;
    ensure!(back_up(&old, backup)? > 0);
    senders.finish().await?;
    work(&old).await?;
    let earlier = look(&old).await?;
    let until = SystemClock.now().get().to_string();
    connect(&old.cluster.broker_access_points()).await?.admin().create_cut(CreateCutRequest {}).await?;
    kill_and_restart_leader(&mut old).await?;
    let handles = work(&old).await?;
    let latest = look(&old).await?;
    ensure!((earlier.messages.len(), latest.messages.len()) == (20, 40));
    let (more, again) = (back_up(&old, backup)?, back_up(&old, backup)?);
    ensure!(again < more / 10, "{again} bytes were new where nothing happened, after {more}");
    old.passed().await?;

    let mut new = Bed::make(|plan| {
        of_new_name(plan);
        plan.groups = 2;
    })
    .await?;
    refused(back_up(&new, backup), "contains a backup of cluster ledgermq")?;
    empty(&mut new, &[1])?;
    refused(restore(&new, backup, &[]), "node 2 runs")?;
    empty(&mut new, &[2, 3])?;
    restore(&new, backup, &["--check"])?;
    restore(&new, backup, &[])?;
    refused(restore(&new, backup, &[]), "holds data")?;
    new.cluster.restart(Broker(1))?;
    says(&new, Broker(1), "waits until all its members").await?;
    let hasty = ClientOptions { total_deadline: Duration::from_secs(3), ..ClientOptions::default() };
    let hasty = Client::connect(&new.cluster.access_point(Broker(1))?, hasty).await?;
    ensure!(hasty.producer().send(Message::new("orders", "on one disk")).await.is_err());
    start(&mut new, &[2, 3]).await?;
    nodes::consists_of(&mut new, &[1, 2, 3]).await?;
    kill_and_restart_leader(&mut new).await?;
    assert_eq!(look(&new).await?, latest);
    let producer = connect(&new.cluster.broker_access_points()).await?.producer();
    for handle in handles {
        producer.recall("later", &handle).await?;
    }
    let open =
        latest.open_transactions["transactions"][0]["transaction_id"].as_str().context("an open one")?;
    new.admin(&["transaction", "commit", open])?;

    let of_new = tempfile::tempdir()?;
    back_up(&new, of_new.path())?;
    empty(&mut new, &[1, 2, 3])?;
    restore(&new, backup, &["--until", &until])?;
    start(&mut new, &[1, 2, 3]).await?;
    assert_eq!(look(&new).await?, earlier);
    refused(back_up(&new, of_new.path()), "is not part of this log")?;
    new.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_log_that_has_lost_its_beginning_is_restored_from_a_snapshot() -> Result<()> {
    let (outdated, backup) = (tempfile::tempdir()?, tempfile::tempdir()?);
    let small = |plan: &mut ClusterPlan| {
        plan.segment_size_bytes = 32 << 20;
        let settings = [
            "storage.snapshot_interval_bytes=1048576",
            "storage.purge_margin_entries=1000",
            "topics.retention_check_ms=100",
        ];
        plan.broker_settings.extend(settings.map(str::to_owned));
    };
    let mut old = Bed::make(|plan| {
        small(plan);
        plan.brokers = 1;
    })
    .await?;
    back_up(&old, outdated.path())?;
    old.admin(&["topic", "create", "fleeting"])?;
    old.admin(&["topic", "set", "fleeting", "--retention", "1s"])?;
    let client = connect(&old.cluster.broker_access_points()).await?;
    let producer = client.producer();
    let large = |topic| Message::new(topic, vec![7; 4 << 20]);
    for _ in 0..9 {
        producer.send(large("fleeting")).await?;
    }
    eventually(async || {
        for _ in 0..200 {
            producer.send(Message::new("fleeting", vec![7; 2_000])).await?;
        }
        let kept = client.admin().show_retention(ShowRetentionRequest::default()).await?;
        ensure!(kept.parts[0].log_start >= 32 << 20, "{kept:?}");
        Ok(())
    })
    .await?;
    old.admin(&["topic", "delete", "fleeting"])?;
    work(&old).await?;
    // Into the next segment, by entries that are longer than gRPC's usual limit.
    for _ in 0..8 {
        producer.send(large("large")).await?;
    }
    refused(back_up(&old, outdated.path()), "retention has released")?;
    back_up(&old, backup.path())?;
    let latest = look(&old).await?;
    old.cluster.kill(Broker(1))?;
    let exported = tempfile::tempdir()?;
    let (to, of_stopped) = (exported.path().join("orders"), exported.path().join("backup"));
    let told = offline(&old, 1, &["export", "--topic", "orders", "--to", &to.display().to_string()])?;
    ensure!(told["groups"][0]["messages"] == 20 && told["groups"][0]["first_index"] != 0, "{told}");
    offline(&old, 1, &["export", "--backup-to", &of_stopped.display().to_string()])?;
    start(&mut old, &[1]).await?;
    old.passed().await?;

    let mut new = Bed::make(|plan| {
        small(plan);
        of_new_name(plan);
    })
    .await?;
    empty(&mut new, &[1, 2, 3])?;
    refused(restore(&new, backup.path(), &["--until", "1h"]), "the earliest time")?;
    restore(&new, backup.path(), &[])?;
    start(&mut new, &[1, 2, 3]).await?;
    kill_and_restart_leader(&mut new).await?;
    assert_eq!(look(&new).await?, latest);

    // Likewise from the backup of the stopped node, and then from one survivor.
    empty(&mut new, &[1, 2, 3])?;
    restore(&new, &of_stopped, &[])?;
    start(&mut new, &[1, 2, 3]).await?;
    assert_eq!(look(&new).await?, latest);
    empty(&mut new, &[1, 2])?;
    new.cluster.kill(Broker(3))?;
    offline(&new, 3, &["recover", "--yes", "--set", NEW_NAME])?;
    start(&mut new, &[1, 2, 3]).await?;
    assert_eq!(look(&new).await?, latest);
    new.passed().await
}

/// The messages in `debits` and in `credits`.
fn bookings(bed: &Bed) -> Result<(u64, u64)> {
    let count = |topic| {
        bed.admin(&["topic", "show", topic])?["queues"][0]["max_offset"].as_u64().context("an offset")
    };
    Ok((count("debits")?, count("credits")?))
}

/// Only the client links the two broker groups: it sends each message after the previous one was acknowledged.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn broker_groups_are_restored_to_one_instant() -> Result<()> {
    let backup = tempfile::tempdir()?;
    let mut bed = Bed::make(|plan| {
        of_new_name(plan);
        (plan.brokers, plan.groups) = (1, 2);
    })
    .await?;
    for (topic, group) in [("debits", "group-1"), ("credits", "group-2")] {
        bed.admin(&["topic", "create", topic, "--queues", "1", "--group", group])?;
    }
    let producer = connect(&bed.cluster.broker_access_points()).await?.producer();
    let (count, mut sent) = tokio::sync::watch::channel(0);
    let transfers = tokio::spawn(async move {
        for topic in ["debits", "credits"].into_iter().cycle() {
            producer.send(Message::new(topic, "1")).await.expect("stored");
            count.send_modify(|count| *count += 1);
        }
    });
    let mut runs = Vec::new();
    for _ in 0..2 {
        let before = *sent.borrow() + 20;
        sent.wait_for(|sent| *sent >= before).await?;
        let told = bed.admin(&["backup", "--to", &backup.path().display().to_string()])?;
        runs.push((told["cut_ms"].as_u64().context("a cut")?.to_string(), before..=*sent.borrow() + 1));
    }
    transfers.abort();
    for (options, range) in [(&["--until", &runs[0].0][..], &runs[0].1), (&[], &runs[1].1)] {
        empty(&mut bed, &[1])?;
        restore(&bed, backup.path(), options)?;
        start(&mut bed, &[1]).await?;
        let (debits, credits) = bookings(&bed)?;
        ensure!((credits..=credits + 1).contains(&debits), "{debits} debits and {credits} credits");
        ensure!(range.contains(&(debits + credits)), "{debits} + {credits} messages, not {range:?}");
    }
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_has_the_broker_groups_of_its_time() -> Result<()> {
    let backup = tempfile::tempdir()?;
    let mut bed = Bed::stable(|plan| {
        of_new_name(plan);
        (plan.brokers, plan.groups, plan.standby_groups) = (1, 2, 1);
    })
    .await?;
    let back_up = |bed: &Bed| bed.admin(&["backup", "--to", &backup.path().display().to_string()]);
    let now = || SystemClock.now().get().to_string();
    let restore_to = async |bed: &mut Bed, options: &[&str]| {
        empty(bed, &[1])?;
        restore(bed, backup.path(), options)?;
        start(bed, &[1]).await
    };
    let groups_of_new_topic = |bed: &Bed, topic: &str| {
        bed.admin(&["topic", "create", topic, "--queues", "1"])?;
        bed.admin(&["topic", "show", topic])?["queues"].as_array().map(Vec::len).context("queues")
    };
    assert_eq!(groups_of_new_topic(&bed, "first")?, 1);
    let on_standby = now();
    bed.admin(&["cluster", "add-group", "group-2"])?;
    let added = now();
    back_up(&bed)?;
    bed.admin(&["cluster", "remove-group", "group-2", "--retry-window", "1ms"])?;
    back_up(&bed)?;

    restore_to(&mut bed, &["--until", &added, "--no-cut"]).await?;
    assert_eq!(groups_of_new_topic(&bed, "second")?, 2);
    restore_to(&mut bed, &["--until", &on_standby]).await?;
    assert_eq!(groups_of_new_topic(&bed, "second")?, 1);
    bed.admin(&["cluster", "add-group", "group-2"])?;
    assert_eq!(groups_of_new_topic(&bed, "third")?, 2);
    // Before its first entry. `add-group` needs the feature level of that entry.
    restore_to(&mut bed, &["--until", "1h"]).await?;
    bed.admin(&["cluster", "add-group", "group-2"])?;
    assert_eq!(groups_of_new_topic(&bed, "first")?, 2);
    bed.passed().await
}
