//! The subcommands, one file each.

mod admin;
mod admin_areas;
mod admin_audit;
mod admin_backup;
mod admin_clients;
mod admin_cluster;
mod admin_dead_letters;
mod admin_drain;
mod admin_groups;
mod admin_kafka_groups;
mod admin_lite;
mod admin_members;
mod admin_messages;
mod admin_mqtt;
mod admin_purge;
mod admin_quotas;
mod admin_remove_group;
mod admin_reset;
mod admin_retention;
mod admin_roles;
mod admin_search;
mod admin_skip;
mod admin_stats;
mod admin_timers;
mod admin_topic_config;
mod admin_trace;
mod admin_upgrade_plan;
mod admin_users;
mod admin_why;
mod admin_zones;
mod bench;
mod body;
mod broker;
mod bucket_args;
mod build_notice;
mod config;
mod connection;
mod context;
mod delivery_ends;
mod demo;
mod dev;
mod doctor;
mod endpoint;
mod export;
#[cfg(feature = "chaos")]
mod faultfs;
mod gateway;
mod health;
mod import_config;
mod init;
mod latest;
mod local_path;
mod nameserver;
mod new_cluster;
mod receive;
mod recover;
mod relay;
mod restore;
mod send;
mod send_lines;
mod shell_help;
mod tail;
mod top;
mod transaction;

use std::process::ExitCode;

use anyhow::Context as _;
use clap::{ArgMatches, Parser, Subcommand};
use ledgermq_common::time_args;
#[cfg(feature = "chaos")]
use ledgermq_harness as chaos;

use crate::logging::LoggingArgs;

/// A RocketMQ-compatible message broker whose CommitLog is a Raft log.
#[derive(Debug, Parser)]
#[command(name = "ledgermq", version, propagate_version = true)]
pub struct Cli {
    #[command(flatten)]
    pub logging: LoggingArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker.
    Broker(broker::BrokerArgs),
    /// Run a nameserver.
    Nameserver(nameserver::NameserverArgs),
    /// Run a gateway: a proxy that gives RocketMQ 4 clients one address and transparent broker failover.
    Gateway(gateway::GatewayArgs),
    /// Check the readiness or liveness of a running process.
    Health(health::HealthArgs),
    /// Check the health of a cluster, and print each problem with its remedy.
    ///
    /// The exit status is 0 if the cluster is healthy, 1 with warnings, 2 with critical problems, and 3 if it could
    /// not be checked.
    Doctor(doctor::DoctorArgs),
    /// Show a live view of health, rates, leaders, the busiest topics and consumer lag.
    Top(top::TopArgs),
    /// Write the files of a secured cluster, validate a configuration file, or print the defaults.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Run a local development cluster with one nameserver and three brokers.
    Dev(dev::DevArgs),
    /// Kill leaders under load and count lost and duplicated messages.
    Demo(demo::DemoArgs),
    /// Inject faults into a cluster under load and check the recorded history.
    #[command(subcommand)]
    #[cfg(feature = "chaos")]
    Chaos(chaos::ChaosCommand),
    /// Mount a fault-injecting file system for a node of a test cluster.
    #[command(hide = true)]
    #[cfg(feature = "chaos")]
    Faultfs(faultfs::FaultfsArgs),
    /// Remember the address, the authority and the user of a cluster.
    #[command(subcommand)]
    Context(context::ContextCommand),
    #[command(flatten)]
    Area(admin_areas::TopLevelArea),
    /// The commands from `topic` to `audit`, with their options before them.
    Admin(admin::AdminArgs),
    /// Import the topics, consumer groups, users and settings of a RocketMQ cluster.
    ImportConfig(import_config::ImportConfigArgs),
    /// Continuously copy messages from a RocketMQ cluster to a LedgerMQ cluster, or back.
    Relay(relay::RelayArgs),
    /// Create the broker groups of a new cluster whose `cluster.auto_bootstrap` is false.
    Init(init::InitArgs),
    /// Restore a backup into a new cluster, or verify a backup.
    Restore(restore::RestoreArgs),
    /// Rebuild a broker group from the replica on this stopped node after a majority is lost.
    Recover(recover::RecoverArgs),
    /// Export the messages of a stopped node or a log directory, or create a backup from it.
    Export(export::ExportArgs),
    /// Send messages.
    Send(send::SendArgs),
    /// Receive and acknowledge messages.
    Receive(receive::ReceiveArgs),
    /// Follow a topic without consuming its messages.
    Tail(tail::TailArgs),
    /// Print the latest message of a key.
    ///
    /// The exit status is 3 if the topic has no message with the key, or if the key was deleted.
    Latest(latest::LatestArgs),
    /// Measure throughput, latency and resource usage.
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Print a shell completion script.
    Completions(shell_help::CompletionsArgs),
    /// Write the man pages into a directory.
    Man(shell_help::ManArgs),
}

impl Cli {
    /// Servers tell what they do; tools speak up only when something is wrong.
    pub fn default_log(&self) -> &'static str {
        match self.command {
            // The Raft engine reports every retry as a warning; what matters of it we report ourselves.
            Command::Broker(_) | Command::Nameserver(_) | Command::Gateway(_) => "info,openraft=error",
            // Requests that a power cut leaves without an answer are what it is for.
            #[cfg(feature = "chaos")]
            Command::Faultfs(_) => "warn,fuser=off",
            _ => "warn",
        }
    }

    pub fn run(self, matches: &ArgMatches) -> anyhow::Result<ExitCode> {
        let below = matches.subcommand().map(|(_, matches)| matches);
        match self.command {
            Command::Broker(arguments) => broker::run(&arguments, below),
            Command::Nameserver(arguments) => nameserver::run(&arguments, below),
            Command::Gateway(arguments) => gateway::run(&arguments, below),
            Command::Health(arguments) => block_on(health::run(arguments)),
            Command::Doctor(arguments) => block_on(doctor::run(arguments)),
            Command::Top(arguments) => block_on(top::run(arguments)),
            Command::Config(command) => config::run(&command),
            Command::Dev(arguments) => block_on(dev::run(arguments)),
            Command::Demo(arguments) => block_on(demo::run(arguments)).inspect(|_| build_notice::print()),
            #[cfg(feature = "chaos")]
            Command::Chaos(command) => {
                block_on_with_workers(1, chaos::run(command, Box::pin(asked_to_stop())))
            }
            #[cfg(feature = "chaos")]
            Command::Faultfs(arguments) => faultfs::run(&arguments),
            Command::Context(command) => context::run(command),
            Command::Admin(arguments) | Command::Area(admin_areas::TopLevelArea(arguments)) => {
                block_on(admin::run(arguments))
            }
            Command::Tail(arguments) => block_on(tail::run(arguments)),
            Command::ImportConfig(arguments) => block_on(import_config::run(arguments)),
            Command::Relay(arguments) => block_on(relay::run(arguments)),
            Command::Init(arguments) => block_on(init::run(arguments)),
            Command::Restore(arguments) => block_on(restore::run(arguments)),
            Command::Recover(arguments) => block_on(recover::run(arguments)),
            Command::Export(arguments) => export::run(&arguments),
            Command::Send(arguments) => block_on(send::run(arguments)),
            Command::Receive(arguments) => block_on(receive::run(arguments)),
            Command::Latest(arguments) => block_on(latest::run(arguments)),
            Command::Bench(command) => bench::run(command).inspect(|_| build_notice::print()),
            Command::Completions(arguments) => shell_help::completions(&arguments),
            Command::Man(arguments) => shell_help::man(&arguments),
        }
    }
}

/// Children are started from the main thread, which lives as long as the process: a child is
/// killed when the thread that started it ends.
fn block_on<T>(work: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the async runtime")?
        .block_on(work)
}

/// Likewise, with worker threads for spawned tasks, which continue while `work` blocks on a disk or a command.
fn block_on_with_workers<T>(
    workers: usize,
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(workers)
        .enable_all()
        .build()
        .context("cannot start the async runtime")?
        .block_on(work)
}

/// Resolves at SIGINT or SIGTERM.
async fn asked_to_stop() -> anyhow::Result<()> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        outcome = tokio::signal::ctrl_c() => outcome?,
        _ = terminate.recv() => {}
    }
    Ok(())
}
