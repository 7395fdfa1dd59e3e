//! Three brokers write twenty times the size of their disks, without `topics.retention_bytes`. A slow topic with a
//! year's retention, a compacted table, stray dead letters and far timers have messages in every segment.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use ledgermq_client::{Client, ConsumerOptions, Message, Producer, ReceivedMessage};
use ledgermq_cluster::{Member, http_get};
use ledgermq_jepsen_tests::bed::Bed;
use tempfile::TempDir;

const MIB: u64 = 1 << 20;
const DISK_BYTES: u64 = 512 * MIB;
const SEGMENT_BYTES: u64 = 32 * MIB;
const DISKS_WRITTEN: u64 = 20;
/// A round sends so many messages to the topic that expires, and as many to the table.
const LARGE_PER_ROUND: u64 = 8;
const LARGE_BYTES: u64 = 256 << 10;
const ROUNDS_PER_DISK: u64 = DISK_BYTES / (2 * LARGE_PER_ROUND * LARGE_BYTES);
const ROUNDS_PER_STRAY: u64 = 8;
const KEYS: u64 = 100;
/// Limits the rate to 16 MiB/s, so that the messages of one retention take a small part of the disk.
const ROUND: Duration = Duration::from_millis(250);
const NODES: [Member; 3] = [Member::Broker(1), Member::Broker(2), Member::Broker(3)];
const FIGURES: [&str; 3] = ["bytes of disk", "bytes of memory", "open files"];

/// File systems in memory.
struct Disks(Vec<TempDir>);

impl Disks {
    fn mount() -> Result<Self> {
        let mut disks = Self(Vec::new());
        for _ in NODES {
            let directory = tempfile::tempdir()?;
            let options = ["-t", "tmpfs", "-o", &format!("size={DISK_BYTES}"), "tmpfs"];
            ensure!(
                Command::new("mount").args(options).arg(directory.path()).status()?.success(),
                "mount failed"
            );
            disks.0.push(directory);
        }
        Ok(disks)
    }
}

impl Drop for Disks {
    fn drop(&mut self) {
        for disk in &self.0 {
            drop(Command::new("umount").arg("--lazy").arg(disk.path()).status());
        }
    }
}

/// The greatest value of each of the [`FIGURES`] among the brokers.
async fn measure(bed: &Bed) -> Result<[u64; 3]> {
    let mut greatest = [0; 3];
    for member in NODES {
        let free = metric(bed, member, "ledgermq_disk_free_bytes").await?;
        let process = format!("/proc/{}", bed.cluster.pid(member)?);
        let status = std::fs::read_to_string(Path::new(&process).join("status"))?;
        let memory = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).context("no RssAnon")?;
        let memory_kib: u64 = memory.trim_end_matches("kB").trim().parse()?;
        let files = Path::new(&process).join("fd").read_dir()?.count() as u64;
        let figures = [DISK_BYTES - free, memory_kib << 10, files];
        greatest = std::array::from_fn(|at| greatest[at].max(figures[at]));
    }
    Ok(greatest)
}

async fn metric(bed: &Bed, member: Member, name: &str) -> Result<u64> {
    let metrics = http_get(&bed.cluster.http_address(member)?, "/metrics").await?.body;
    let line = metrics.lines().find(|line| line.starts_with(name)).with_context(|| format!("no {name}"))?;
    Ok(line.rsplit(' ').next().unwrap_or_default().parse::<f64>()? as u64)
}

fn large(number: u64) -> Bytes {
    number.to_le_bytes().repeat(LARGE_BYTES as usize / 8).into()
}

async fn send_round(producer: &Producer, round: u64) -> Result<()> {
    let numbers = round * LARGE_PER_ROUND..(round + 1) * LARGE_PER_ROUND;
    producer.send_many(numbers.clone().map(|number| Message::new("clicks", large(number))).collect()).await?;
    let update = |number| Message::new("table", large(number)).key((number % KEYS).to_string());
    producer.send_many(numbers.map(update).collect()).await?;
    producer.send(Message::new("ledger", round.to_string())).await?;
    if round.is_multiple_of(ROUNDS_PER_STRAY) {
        producer
            .send(Message::new("reminders", round.to_string()).delay(Duration::from_secs(20 * 3_600)))
            .await?;
        producer.send(Message::new("jobs", round.to_string())).await?;
    }
    Ok(())
}

/// Reads a topic from its start, until it `is_complete`.
async fn read(
    client: &Client,
    topic: &str,
    mut is_complete: impl FnMut(&ReceivedMessage) -> bool,
) -> Result<()> {
    let options =
        ConsumerOptions::new("auditors").subscribe(topic, "*").await_duration(Duration::from_secs(30));
    let consumer = client.simple_consumer(options);
    loop {
        let messages = consumer.receive(16).await?;
        ensure!(!messages.is_empty(), "{topic} lacks messages");
        consumer.ack_many(&messages).await.into_iter().collect::<Result<(), _>>()?;
        if messages.iter().any(&mut is_complete) {
            return Ok(());
        }
    }
}

async fn check_retained(bed: &Bed, client: &Client, rounds: u64) -> Result<()> {
    for (topic, step) in [("ledger", 1), ("%DLQ%workers", ROUNDS_PER_STRAY)] {
        let mut missing =
            BTreeSet::from_iter((0..rounds).step_by(step as usize).map(|round| round.to_string()));
        let take = |message: &ReceivedMessage| {
            assert!(missing.remove(&*String::from_utf8_lossy(&message.body)), "{topic} has a message twice");
            missing.is_empty()
        };
        read(client, topic, take).await?;
    }
    let numbers = rounds * LARGE_PER_ROUND - KEYS..rounds * LARGE_PER_ROUND;
    let mut missing = BTreeMap::from_iter(numbers.map(|number| ((number % KEYS).to_string(), large(number))));
    let take = |message: &ReceivedMessage| {
        missing.retain(|key, value| (key, &*value) != (&message.keys[0], &message.body));
        missing.is_empty()
    };
    read(client, "table", take).await?;
    let timers = bed.admin(&["timer", "list", "--max", "1000"])?;
    let listed = timers["timers"].as_array().with_context(|| format!("no timers: {timers}"))?;
    ensure!(listed.len() as u64 == rounds.div_ceil(ROUNDS_PER_STRAY), "{} timers are left", listed.len());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn small_disks_take_twenty_times_their_size_and_keep_what_is_retained() -> Result<()> {
    if std::fs::metadata("/proc/self")?.uid() != 0 {
        eprintln!("not run: needs root");
        return Ok(());
    }
    let disks = Disks::mount()?;
    let bed = Bed::prepare(|plan| {
        (plan.nameservers, plan.segment_size_bytes) = (0, SEGMENT_BYTES);
        plan.tolerate_pauses();
        plan.broker_settings.extend(["topics.retention_check_ms=500".to_owned()]);
        for (member, disk) in NODES.into_iter().zip(&disks.0) {
            std::os::unix::fs::symlink(disk.path(), plan.dir.join(member.to_string()))?;
        }
        Ok(())
    })
    .await?;
    for words in [
        "topic create clicks --queues 4",
        "topic set clicks retention.ms=2000 --yes",
        "topic create table --queues 4",
        "topic set table cleanup.policy=compact",
        "topic create ledger --queues 1",
        "topic set ledger --retention 365d",
        "topic create jobs --queues 1",
        "topic create reminders --queues 1 --type delay",
    ] {
        bed.admin(&Vec::from_iter(words.split(' ')))?;
    }
    let client = Client::connect(&bed.cluster.broker_access_points(), bed.cluster.options()).await?;
    let mut jobs = client.consumer("workers").subscribe("jobs").stream().await?;
    let (producer, mut pace, mut peaks) = (client.producer(), tokio::time::interval(ROUND), Vec::new());
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    for disk in 0..DISKS_WRITTEN {
        let mut peak = [0; 3];
        for round in disk * ROUNDS_PER_DISK..(disk + 1) * ROUNDS_PER_DISK {
            pace.tick().await;
            send_round(&producer, round).await.with_context(|| format!("round {round}"))?;
            if round.is_multiple_of(ROUNDS_PER_STRAY) {
                jobs.try_next().await?.context("the job was not delivered")?.dead_letter().await?;
            }
            if round.is_multiple_of(4) {
                let figures = measure(&bed).await?;
                peak = std::array::from_fn(|at| peak[at].max(figures[at]));
            }
        }
        eprintln!("after {} disks: {:?}", disk + 1, Vec::from_iter(peak.iter().zip(FIGURES)));
        peaks.push(peak);
    }
    ensure!(client.statistics().throttled == 0, "sends were rejected: {:?}", client.statistics());
    check_retained(&bed, &client, DISKS_WRITTEN * ROUNDS_PER_DISK).await?;

    // The first quarter warms up.
    let quarter = peaks.len() / 4;
    for (at, name) in FIGURES.into_iter().enumerate() {
        let [early, late] =
            [1, 3].map(|of| peaks[of * quarter..][..quarter].iter().map(|peak| peak[at]).max());
        let (early, late) = early.zip(late).context("no figures")?;
        ensure!(
            late <= early + early / 4,
            "{name} grew from {early} in the second quarter to {late} in the last"
        );
    }
    bed.passed().await
}
