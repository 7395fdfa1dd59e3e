//! A broker group is added to a running cluster, and topics spread over it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::{Batch, Client, ConsumerOptions, Message, Outcome, ReceivedHalf};
use ledgermq_cluster::Member::Broker;
use ledgermq_common::clock::{Clock as _, SystemClock, UnixMillis};
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_jepsen_tests::history::judge;
use ledgermq_jepsen_tests::python::interpreter;
use ledgermq_jepsen_tests::recorded::{LoadPlan, RecordedProcess};

use crate::{POLL, WITHIN, connect, eventually, refused};

/// By its name it comes before the old one.
const NEW: &str = "annex";
const KEYS: u32 = 12;
const IDS: u32 = 16;

/// Messages in the topic's queues, by broker group.
fn stored(bed: &Bed, topic: &str) -> Result<BTreeMap<String, u64>> {
    let mut stored = BTreeMap::new();
    for queue in bed.admin(&["topic", "show", topic])?["queues"].as_array().context("queues")? {
        let group = queue["group"].as_str().context("a group")?.to_owned();
        *stored.entry(group).or_default() += queue["max_offset"].as_u64().context("an offset")?;
    }
    Ok(stored)
}

async fn reaches_new_group(bed: &Bed, topic: &str) -> Result<()> {
    eventually(async || {
        ensure!(stored(bed, topic)?.get(NEW) > Some(&0), "{NEW} has nothing of {topic}");
        Ok(())
    })
    .await
}

/// The same messages of every kind each time; answers where they are.
async fn send_the_same(client: &Client) -> Result<Vec<String>> {
    let (producer, mut places) = (client.producer(), Vec::new());
    let halves = client.transactional_producer(["halves"], |_: &ReceivedHalf| Outcome::Unknown);
    let later = UnixMillis(SystemClock.now().get() + 3_600_000);
    for number in 0..IDS {
        let message = |topic: &str, kind: &str| Message::new(topic, "body").id(format!("{kind}-{number}"));
        places.push(producer.send(message("plain", "alone")).await?.queue_offset.to_string());
        producer.send_batch(Batch::new().message(message("plain", "batch"))).await?;
        places.push(producer.send(message("later", "delayed").deliver_at(later)).await?.recall_handle);
        places.push(halves.send(message("halves", "half")).await?.transaction_id);
    }
    Ok(places)
}

/// Answers how many steps each key has made.
async fn send_in_order(client: Client, ends: Arc<AtomicBool>) -> Result<u32> {
    let (producer, mut step) = (client.producer(), 0);
    while !ends.load(Ordering::SeqCst) {
        for key in 0..KEYS {
            producer
                .send(Message::new("steps", format!("{key} {step}")).message_group(key.to_string()))
                .await?;
        }
        step += 1;
        tokio::time::sleep(POLL).await;
    }
    Ok(step)
}

async fn receive_in_order(client: &Client, steps: u32) -> Result<()> {
    let options =
        ConsumerOptions::new("workers").subscribe("steps", "*").await_duration(Duration::from_secs(1));
    let (consumer, mut next) = (client.simple_consumer(options), [0; KEYS as usize]);
    while next.iter().any(|next| *next < steps) {
        let messages = consumer.receive(32).await?;
        for message in &messages {
            let (key, step) = std::str::from_utf8(&message.body)?.split_once(' ').context("our own body")?;
            let (next, step) = (&mut next[key.parse::<usize>()?], step.parse::<u32>()?);
            ensure!(
                step == *next || (step < *next && message.delivery_attempt > 1),
                "key {key}: {step} for {next}"
            );
            *next = (*next).max(step + 1);
        }
        consumer.ack_many(&messages).await.into_iter().collect::<Result<(), _>>()?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn topics_spread_over_a_new_group_with_their_order_and_without_repeats() -> Result<()> {
    let Some(python) = interpreter()? else {
        eprintln!("left out: this machine has no python3");
        return Ok(());
    };
    let mut bed = Bed::make(|_| {}).await?;
    let topics = [
        ("plain", "normal"),
        ("later", "delay"),
        ("halves", "transaction"),
        ("steps", "fifo"),
        ("small", "lite"),
    ];
    for (topic, kind) in topics {
        bed.admin(&["topic", "create", topic, "--type", kind, "--queues", "2"])?;
    }
    bed.admin(&["topic", "set", "plain", "--retention", "9d"])?;
    bed.admin(&["group", "set", "workers", "--fifo", "true"])?;
    // Node 1 is never restarted, and its configuration never has the new group.
    let client = connect(&bed.cluster.access_point(Broker(1))?).await?;
    let first_places = send_the_same(&client).await?;
    client.producer().send(Message::new("small", "body").lite_topic("one")).await?;
    let load = LoadPlan {
        endpoints: bed.cluster.nameserver_access_points(),
        topic: "python".to_owned(),
        consumer_group: "python".to_owned(),
        producers: 2,
        pause_ms: 40,
        consumer: "push",
        stderr: bed.cluster.dir().join("python.stderr"),
    };
    let mut load = RecordedProcess::python_load(&python, &load)?;
    load.wait_acks(20, WITHIN)?;

    bed.cluster.start_with_group(4, Broker(3), (2, NEW), &[2, 3])?;
    for node in [2, 3] {
        bed.restart(Broker(node)).await?;
        load.wait_acks(20, WITHIN)?;
    }
    let ends = Arc::new(AtomicBool::new(false));
    let in_order = tokio::spawn(send_in_order(client.clone(), Arc::clone(&ends)));
    bed.cluster.wait_ready(WITHIN).await?;
    let add = |node| bed.admin_at(&bed.cluster.access_point(Broker(node))?, &["cluster", "add-group", NEW]);
    refused(add(1), "to a node that has it")?;
    ensure!(add(4)?["added"] == true && add(1)?["added"] == false);
    ensure!(bed.admin(&["topic", "create", "fresh"])?["topic"]["groups"][0] == NEW);

    refused(bed.admin(&["topic", "spread", "small"]), "cannot move")?;
    // As a script does that makes its topics at every deployment.
    ensure!(bed.admin(&["topic", "create", "small", "--type", "lite"])?["created"] == false);
    ensure!(bed.admin(&["topic", "create", "steps", "--type", "fifo"])?["topic"]["generation"] == 1);
    reaches_new_group(&bed, "steps").await?;
    ends.store(true, Ordering::SeqCst);
    let steps = in_order.await??;
    for topic in ["plain", "later", "halves", "python"] {
        ensure!(bed.admin(&["topic", "spread", topic])?["changed"] == true);
    }
    let spread_at = Instant::now();
    ensure!(send_the_same(&client).await? == first_places, "before the new group takes its share");
    reaches_new_group(&bed, "python").await?;
    load.drain(WITHIN)?;
    println!("the SDK had consumed all of the new queues {:?} after the topic spread", spread_at.elapsed());
    let verdict = judge(&load.finish()?);
    ensure!(
        verdict.lost.is_empty() && verdict.duplicated.is_empty() && verdict.failed.is_empty(),
        "{verdict:?}"
    );

    ensure!(send_the_same(&client).await? == first_places, "after the new group took its share");
    ensure!(stored(&bed, "plain")?.values().sum::<u64>() == u64::from(2 * IDS));
    ensure!(bed.admin(&["topic", "update", "plain", "--queues", "3"])?["changed"] == true);
    let kept = client
        .admin()
        .show_retention(ledgermq_proto::admin::ShowRetentionRequest { topic: "plain".to_owned() })
        .await?;
    ensure!(kept.parts.iter().map(|part| part.retention_ms).eq([9 * 86_400_000; 2]), "{kept:?}");
    tokio::time::timeout(2 * WITHIN, receive_in_order(&client, steps)).await??;
    bed.passed().await
}

/// Waits until no node leads two broker groups more than another member of one of them.
async fn is_balanced(bed: &mut Bed, groups: usize) -> Result<()> {
    eventually(async || {
        let status = bed.cluster.status().await?;
        let active = Vec::from_iter(status.groups.iter().filter(|group| !group.standby));
        let leaders = Vec::from_iter(active.iter().map(|group| group.leader));
        let led = |node| leaders.iter().filter(|leader| **leader == node).count();
        ensure!(leaders.len() == groups && led(0) == 0, "the leaders are {leaders:?}");
        for group in active {
            ensure!(
                group.replicas.iter().all(|other| led(group.leader) < led(other.node) + 2),
                "the leaders are {leaders:?}"
            );
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_grow_to_six_with_four_groups_and_one_group_is_removed_under_load() -> Result<()> {
    const TOPICS: [(&str, &str); 2] = [("normal", "--producers 2"), ("fifo", "--producers 12 --fifo")];
    let python = interpreter()?.context("this test needs python3")?;
    let mut bed = Bed::make(|plan| plan.tolerate_pauses()).await?;
    let (endpoints, mut loads) = (bed.cluster.nameserver_access_points(), Vec::new());
    bed.admin(&["group", "set", "fifo", "--fifo", "true"])?;
    for (topic, options) in TOPICS {
        bed.admin(&["topic", "create", topic, "--type", topic, "--queues", "2"])?;
        let arguments =
            format!("--endpoints {endpoints} --topic {topic} --group {topic} --pause-ms 1500 {options}");
        let stderr = bed.cluster.dir().join(format!("{topic}.stderr"));
        loads.push(RecordedProcess::python(
            &python,
            "load.py",
            &Vec::from_iter(arguments.split(' ')),
            &stderr,
        )?);
    }
    for (id, node, others) in [(2, 4, [2, 3]), (3, 5, [2, 4]), (4, 6, [2, 5])] {
        loads.iter().try_for_each(|load| load.wait_acks(6, WITHIN))?;
        let name = format!("group-{id}");
        bed.cluster.start_with_group(node, Broker(node - 1), (id, &name), &others)?;
        for other in others {
            bed.restart(Broker(other)).await?;
        }
        bed.cluster.wait_ready(WITHIN).await?;
        bed.admin_at(&bed.cluster.access_point(Broker(node))?, &["cluster", "add-group", &name])?;
        for (topic, _) in TOPICS {
            // On a busy machine the operation outlasts the command.
            eventually(async || bed.admin(&["topic", "spread", topic])).await?;
        }
    }
    for (topic, _) in TOPICS {
        eventually(async || {
            let stored = stored(&bed, topic)?;
            ensure!(stored.values().filter(|count| **count > 0).count() == 4, "{topic}: {stored:?}");
            Ok(())
        })
        .await?;
    }
    is_balanced(&mut bed, 4).await?;
    bed.admin(&["cluster", "remove-group", "group-3", "--retry-window", "10s", "--yes"])?;
    is_balanced(&mut bed, 3).await?;

    for ((topic, _), mut load) in TOPICS.into_iter().zip(loads) {
        ensure!(stored(&bed, topic)?.keys().eq(["group-1", "group-2", "group-4"]));
        load.wait_acks(20, WITHIN)?;
        load.drain(2 * WITHIN)?;
        let (events, mut next) = (load.finish()?, BTreeMap::new());
        let verdict = judge(&events);
        ensure!(verdict.is_clean(), "{topic}: {verdict:?}");
        for event in events.iter().filter(|event| topic == "fifo" && event.e == "got") {
            let (key, step) = event.n.as_ref().and_then(|n| n.split_once('-')).context("a number")?;
            let (next, step) = (next.entry(key).or_insert(0), step.parse::<u32>()?);
            ensure!(step <= *next, "message group {key}: {step} came before {next}");
            *next = (*next).max(step + 1);
        }
    }
    bed.passed().await
}
