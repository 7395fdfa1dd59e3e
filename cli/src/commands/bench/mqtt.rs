//! `ledgermq bench mqtt`: QoS 1 throughput, and the cost of many subscribers.
//!
//! | Lines | Measurement | Brokers |
//! |---|---|---|
//! | `publish.*` | publishers with one message in flight each, into an offline session | any |
//! | `rabbitmq.*` | the same with three RabbitMQ nodes and a quorum queue | with `--rabbitmq` |
//! | `fan_out.*` | the subscribers of one name receive some messages | any |
//! | `*.entries_per_message`, `idle.*` | log entries, including the subscribers' progress; memory of their node | its own cluster |
//! | `reconnect.*` | the subscribers' node, a follower, is killed | its own cluster |
//! | `fleet.*`, `resume.*` | [stored sessions](super::mqtt_fleet), instead of the subscribers | with `--sessions` or `--resume-behind` |

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use ledgermq_bench::cost::named_number;
use ledgermq_bench::mqtt::Target;
use ledgermq_bench::mqtt::fan_out::Audience;
use ledgermq_bench::mqtt::publish::{self, PublishSpec};
use ledgermq_cluster::{Cluster, ClusterPlan, Member, http_get};
use tokio::time::{Instant, sleep};

use super::mqtt_fleet::{self, FleetArgs};
use super::own_cluster::wait_for_quiet;
use super::peers::{PeerCluster, PeerName};
use super::recovery::line;
use crate::commands::time_args::seconds;

pub(super) const GROUP: u32 = 1;
const READY_WITHIN: Duration = Duration::from_secs(60);
const STOP_WITHIN: Duration = Duration::from_secs(30);
/// As in production.
const SEGMENT_SIZE_BYTES: u64 = 1024 * 1024 * 1024;
/// Several times the interval at which a node stores the progress of its subscribers.
const SETTLE_TIME: Duration = Duration::from_secs(1);
const LAST_INDEX: &str = "ledgermq_raft_last_index{";

#[derive(Debug, Args)]
pub struct MqttArgs {
    /// Measure a running MQTT broker instead of a new local cluster: `HOST:PORT` of its nodes, separated by `;`.
    #[arg(long, value_name = "ADDRESSES", conflicts_with_all = ["binary", "settings"])]
    broker: Option<String>,
    /// User name for `--broker`. The password is read from `LEDGERMQ_MQTT_PASSWORD`.
    #[arg(long, requires = "broker")]
    user: Option<String>,
    /// Also run the publishers against three RabbitMQ nodes, which are installed below this directory if they are
    /// missing.
    #[arg(long, value_name = "DIR")]
    rabbitmq: Option<PathBuf>,
    /// Number of publishers; 0 skips them.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(..=900))]
    publishers: u16,
    /// How long the publishers are measured.
    #[arg(long, default_value = "10s", value_parser = seconds, value_name = "TIME")]
    duration: u64,
    /// Warm-up time of the publishers, excluded from the results.
    #[arg(long, default_value = "2s", value_parser = seconds, value_name = "TIME")]
    warm_up: u64,
    /// Number of subscribers of one name; 0 skips them.
    #[arg(long, default_value_t = 10_000)]
    subscribers: u32,
    /// Number of messages that each subscriber receives.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..))]
    messages: u32,
    #[command(flatten)]
    fleet: FleetArgs,
    /// Payload size.
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(8..=4_194_304), value_name = "BYTES")]
    message_size: u32,
    /// The `ledgermq` binary to measure. Default: this binary.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Parent directory for the files of the clusters, which are removed at the end.
    #[arg(long, default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// Override a broker setting, as in `--set raft.heartbeat_ms=50`. May be repeated.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

pub async fn run(arguments: MqttArgs) -> anyhow::Result<ExitCode> {
    ensure!(arguments.duration > 0, "--duration must be at least 1s");
    ensure!(
        arguments.publishers > 0 || arguments.rabbitmq.is_none(),
        "--rabbitmq needs at least one publisher"
    );
    let dir = tempfile::Builder::new().prefix("ledgermq-mqtt-").tempdir_in(&arguments.dir);
    let dir = dir.with_context(|| format!("--dir {}: cannot use this directory", arguments.dir.display()))?;
    let measured = async {
        let rate = match &arguments.broker {
            Some(addresses) => of_running_broker(&arguments, addresses).await?,
            None => of_own_cluster(&arguments, &dir.path().join("ledgermq")).await?,
        };
        if let Some(tools) = &arguments.rabbitmq {
            let other = of_rabbitmq(&arguments, &dir.path().join("rabbitmq"), tools).await?;
            line("publish.ratio_to_rabbitmq", rate / other, "x");
        }
        anyhow::Ok(ExitCode::SUCCESS)
    };
    let outcome = tokio::select! {
        outcome = measured => outcome,
        _ = crate::commands::asked_to_stop() => Err(anyhow::anyhow!("interrupted")),
    };
    if outcome.is_err() && dir.path().read_dir()?.next().is_some() {
        crate::output::note(format_args!("cluster files and logs: {}", dir.keep().display()));
    }
    outcome
}

/// Returns the publishers' rate, as the next two functions do.
async fn of_running_broker(arguments: &MqttArgs, addresses: &str) -> anyhow::Result<f64> {
    let target = Target {
        addresses: addresses.split(';').map(str::to_owned).collect(),
        user: arguments.user.clone(),
        password: arguments.user.as_ref().and(std::env::var("LEDGERMQ_MQTT_PASSWORD").ok()).map(Into::into),
    };
    let rate = publishers(arguments, &target, "publish").await?;
    if arguments.subscribers > 0 {
        let mut audience = Audience::new(target);
        let measured = async {
            subscribe_all(arguments, &mut audience).await?;
            broadcast(arguments, &mut audience).await
        };
        let outcome = measured.await;
        outcome.and(audience.dismiss().await)?;
    }
    Ok(rate)
}

async fn of_own_cluster(arguments: &MqttArgs, dir: &Path) -> anyhow::Result<f64> {
    let binary = match &arguments.binary {
        Some(binary) => std::path::absolute(binary)?,
        None => std::env::current_exe().context("cannot determine the path of the ledgermq executable")?,
    };
    ensure!(binary.is_file(), "--binary {}: no such file", binary.display());
    std::fs::create_dir(dir)?;
    let mut plan = ClusterPlan::new(binary, dir);
    (plan.mqtt, plan.segment_size_bytes, plan.log) = (true, SEGMENT_SIZE_BYTES, "warn".to_owned());
    plan.broker_settings = arguments.fleet.setting().into_iter().chain(arguments.settings.clone()).collect();
    let mut cluster = Cluster::start(plan)?;
    cluster.wait_ready(READY_WITHIN).await?;
    wait_for_quiet(dir).await;
    // The leader is last, and the subscribers' node first.
    let (leader, mut brokers) =
        (cluster.wait_leader(GROUP, READY_WITHIN).await?, Vec::from_iter(cluster.brokers()));
    brokers.sort_by_key(|broker| *broker == leader);
    let addresses =
        brokers.iter().map(|broker| cluster.mqtt_address(*broker)).collect::<anyhow::Result<_>>()?;
    let target = Target { addresses, ..Target::default() };
    let rate = publishers(arguments, &target, "publish").await?;
    if arguments.fleet.is_wanted() {
        mqtt_fleet::run(&arguments.fleet, &mut cluster, arguments.message_size as usize).await?;
    } else if let (Some(&node), true) = (brokers.first(), arguments.subscribers > 0) {
        subscribers(arguments, &mut cluster, (leader, node), Audience::new(target)).await?;
    }
    cluster.stop(STOP_WITHIN).await?;
    Ok(rate)
}

async fn of_rabbitmq(arguments: &MqttArgs, dir: &Path, tools: &Path) -> anyhow::Result<f64> {
    std::fs::create_dir(dir)?;
    let peer = PeerName::Rabbitmq.peer().context("RabbitMQ is not a known peer")?;
    let mut cluster = PeerCluster::new(peer, dir, &std::path::absolute(tools)?)?;
    crate::output::note(format_args!("starting RabbitMQ {}", cluster.prepare().await?));
    let addresses = cluster.ask(&["mqtt"]).await?.lines().map(str::to_owned).collect();
    cluster.start().await?;
    wait_for_quiet(dir).await;
    publishers(arguments, &Target { addresses, ..Target::default() }, "rabbitmq").await
}

async fn publishers(arguments: &MqttArgs, target: &Target, name: &str) -> anyhow::Result<f64> {
    if arguments.publishers == 0 {
        return Ok(0.0);
    }
    let spec = PublishSpec {
        publishers: arguments.publishers.into(),
        message_size_bytes: arguments.message_size as usize,
        warm_up: Duration::from_secs(arguments.warm_up),
        duration: Duration::from_secs(arguments.duration),
    };
    let report = publish::run(target, spec).await?;
    line(&format!("{name}.messages"), report.messages_per_second.round(), "/s");
    line(&format!("{name}.p50"), report.latency.p50_us / 1e3, "ms");
    line(&format!("{name}.p99"), report.latency.p99_us / 1e3, "ms");
    line(&format!("{name}.backlog_deliveries"), report.deliveries_per_second.round(), "/s");
    Ok(report.messages_per_second)
}

async fn subscribers(
    arguments: &MqttArgs,
    cluster: &mut Cluster,
    (leader, node): (Member, Member),
    mut audience: Audience,
) -> anyhow::Result<()> {
    let (messages, size) = (f64::from(arguments.messages), arguments.message_size as usize);
    let (_, term) = cluster.group_and_term(GROUP).await?;
    audience.grow_to(1).await?;
    let before = settled_index(cluster, leader).await?;
    audience.broadcast(arguments.messages.into(), size).await?;
    line("one.entries_per_message", (settled_index(cluster, leader).await? - before) / messages, "");

    let resident = resident_kib(cluster.pid(node)?)?;
    subscribe_all(arguments, &mut audience).await?;
    let before = settled_index(cluster, leader).await?;
    let each = |now: f64| (now - resident) / f64::from(arguments.subscribers);
    line("idle.memory_per_connection", each(resident_kib(cluster.pid(node)?)?), "KiB");
    broadcast(arguments, &mut audience).await?;
    line("fan_out.entries_per_message", (settled_index(cluster, leader).await? - before) / messages, "");
    line("idle.memory_after_fan_out", each(resident_kib(cluster.pid(node)?)?), "KiB");

    let killed_at = Instant::now();
    cluster.kill(node)?;
    audience.reconnected().await?;
    line("reconnect.time", killed_at.elapsed().as_secs_f64(), "s");
    line("reconnect.next_message", audience.broadcast(1, size).await?.as_secs_f64(), "s");
    line("elections", cluster.group_and_term(GROUP).await?.1.saturating_sub(term) as f64, "");
    Ok(())
}

async fn subscribe_all(arguments: &MqttArgs, audience: &mut Audience) -> anyhow::Result<()> {
    let began = Instant::now();
    audience.grow_to(arguments.subscribers.into()).await?;
    line("fan_out.subscribe_time", began.elapsed().as_secs_f64(), "s");
    Ok(())
}

async fn broadcast(arguments: &MqttArgs, audience: &mut Audience) -> anyhow::Result<()> {
    let elapsed = audience.broadcast(arguments.messages.into(), arguments.message_size as usize).await?;
    let deliveries = f64::from(arguments.messages) * f64::from(arguments.subscribers);
    line("fan_out.deliveries", (deliveries / elapsed.as_secs_f64()).round(), "/s");
    Ok(())
}

/// The index of the last log entry, once the progress of all subscribers is stored.
async fn settled_index(cluster: &Cluster, leader: Member) -> anyhow::Result<f64> {
    sleep(SETTLE_TIME).await;
    metric(cluster, leader, LAST_INDEX).await
}

/// The first sample whose line starts with `prefix`.
pub(super) async fn metric(cluster: &Cluster, broker: Member, prefix: &str) -> anyhow::Result<f64> {
    let metrics = http_get(&cluster.http_address(broker)?, "/metrics").await?.body;
    let sample = metrics.lines().find(|line| line.starts_with(prefix));
    let value = sample.and_then(|line| line.rsplit(' ').next()?.parse().ok());
    value.with_context(|| format!("the broker does not export the metric {prefix}…}}"))
}

/// Without the pages of mapped files, which are those of the log.
pub(super) fn resident_kib(pid: u32) -> anyhow::Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    Ok(named_number(&status, "RssAnon:")? as f64)
}
