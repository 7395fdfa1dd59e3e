//! `ledgermq chaos`: faults on a real cluster under load, the recorded history, and what it says.
//!
//! ```text
//! run ──► cluster ──► load (recorded) ──► faults, each proven to have happened ──► heal ──► drain
//!     ──► replicas compared ──► history.jsonl, history.edn ──► checkers ──► report.html, report.json
//! ```
//!
//! | Exit status | Meaning |
//! |---|---|
//! | 0 | every checker says valid, and every fault happened |
//! | 1 | an anomaly, or the run itself went wrong |
//! | 2 | something could not be judged: never a pass |
//!
//! `check` and `report` work on a recorded history alone, also one of another system. `replicas` compares
//! the files of nodes that have ended, also of a cluster that no run made. `operate` mixes faults with an
//! operator's procedures, and `mixed` combines all protocols and features; both have their own checks.

mod client_processes;
mod clock_faults;
mod delay;
mod disk_faults;
mod foreign_clients;
mod groups;
mod http_client;
mod judge;
mod leases;
mod load;
mod log;
mod member_faults;
mod mixed;
mod moments;
mod mqtt_client;
mod nemesis;
mod network_faults;
mod operate;
mod overload;
mod page;
mod recorder;
mod registers;
mod replicas;
mod report;
mod run;
mod scenario;
mod stream_consumer;
mod suite;
mod summary;
mod transactions;
mod workload;
mod zone_faults;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use comfy_table::{Table, presets};
use futures_util::future::LocalBoxFuture;
use ledgermq_checkers::Outcome;
use ledgermq_common::output;

pub use foreign_clients::JAVA_FLAGS;
use judge::{Evidence, Ordering};
use report::Report;
/// What a run does with each half message, for clients in programs of their own.
pub use transactions::{Ending, commits, ending};

#[derive(Debug, Subcommand)]
pub enum ChaosCommand {
    /// List the scenarios and the cluster types that each supports.
    List,
    /// Run one scenario: start a cluster, apply load and faults, and check the history.
    Run(run::RunArgs),
    /// Run one client of a scenario as a separate process.
    #[command(hide = true)]
    Client(client_processes::ClientArgs),
    /// Run one client of the HTTP API as a separate process.
    #[command(hide = true)]
    HttpClient(client_processes::WorkloadClientArgs),
    /// Run one MQTT client as a separate process.
    #[command(hide = true)]
    MqttClient(client_processes::WorkloadClientArgs),
    /// Run a set of scenarios in sequence and print one summary.
    Suite(suite::SuiteArgs),
    /// Run random sequences of documented operator procedures and faults, and check every acknowledged
    /// message.
    Operate(operate::OperateArgs),
    /// Combine random protocols, features, administration and faults, and account for every acknowledged message.
    Mixed(mixed::MixedArgs),
    /// Check a recorded history.
    Check(CheckArgs),
    /// Regenerate the report of a recorded history.
    Report(ReportArgs),
    /// Compare the logs of stopped nodes, entry by entry.
    Replicas(ReplicasArgs),
}

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// `history.jsonl` or `history.bin` of a run.
    history: PathBuf,
    /// Whether a consumer must see a queue in order.
    #[arg(long, value_enum, default_value_t = Ordering::Any)]
    order: Ordering,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct ReportArgs {
    /// `history.jsonl` or `history.bin` of a run.
    history: PathBuf,
    /// Directory for `report.html` and `report.json`. Default: the directory of the history.
    #[arg(long)]
    out: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub struct ReplicasArgs {
    /// The data directories of all nodes of a cluster.
    #[arg(required = true, num_args = 2..)]
    data_dirs: Vec<PathBuf>,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClusterKind {
    /// Child processes on this machine.
    Local,
    /// Child processes, each in its own network namespace, even if the scenario has no network faults.
    /// Requires root and `/dev/net/tun`.
    Netns,
    /// Containers of a new compose project, or of the running one that --project names. Requires docker;
    /// network partitions require root and `nft` on the daemon's host.
    Compose,
}

impl ClusterKind {
    fn name(self) -> &'static str {
        match self {
            Self::Local => "local",
            Self::Netns => "netns",
            Self::Compose => "compose",
        }
    }
}

/// `stop` resolves when the user wants a run to end.
pub fn run(
    command: ChaosCommand,
    stop: LocalBoxFuture<'static, anyhow::Result<()>>,
) -> LocalBoxFuture<'static, anyhow::Result<ExitCode>> {
    Box::pin(async move {
        match command {
            ChaosCommand::List => {
                let mut table = Table::new();
                table.load_preset(presets::NOTHING);
                table.set_header(["scenario", "clusters", "brokers", "description"]);
                for scenario in scenario::SCENARIOS {
                    let clusters: Vec<_> = scenario.clusters().iter().map(|cluster| cluster.name()).collect();
                    let brokers = match scenario.brokers_min() {
                        0 | 1 => String::new(),
                        least => format!("{least}+"),
                    };
                    table.add_row([scenario.name, &clusters.join(" "), &brokers, scenario.about]);
                }
                output::line(table)?;
                Ok(ExitCode::SUCCESS)
            }
            ChaosCommand::Client(arguments) => client_processes::run(arguments).await,
            ChaosCommand::HttpClient(arguments) => http_client::run(arguments).await,
            ChaosCommand::MqttClient(arguments) => mqtt_client::run(arguments).await,
            ChaosCommand::Run(arguments) => run::run(arguments, stop).await,
            ChaosCommand::Suite(arguments) => suite::run(arguments).await,
            ChaosCommand::Operate(arguments) => operate::run(arguments, stop).await,
            ChaosCommand::Mixed(arguments) => mixed::run(arguments, stop).await,
            ChaosCommand::Check(arguments) => {
                let report = report_of(&arguments.history, arguments.order)?.1;
                if arguments.json {
                    output::line(serde_json::to_string_pretty(&report)?)?;
                } else {
                    output::line(report.as_text())?;
                }
                Ok(exit_code(report.outcome))
            }
            ChaosCommand::Report(arguments) => {
                let beside = arguments.history.parent().map(PathBuf::from).unwrap_or_default();
                let out = arguments.out.unwrap_or(beside);
                let (evidence, report) = report_of(&arguments.history, Ordering::Any)?;
                for path in report::write(&out, &evidence, &report)? {
                    output::line(path.display())?;
                }
                Ok(exit_code(report.outcome))
            }
            ChaosCommand::Replicas(arguments) => {
                let mut found = replicas::Found::default();
                found.logs(&arguments.data_dirs);
                let verdict = found.verdict();
                if arguments.json {
                    output::line(serde_json::to_string_pretty(&verdict)?)?;
                } else {
                    output::line(report::verdicts_as_text(std::slice::from_ref(&verdict)))?;
                }
                Ok(exit_code(verdict.outcome))
            }
        }
    })
}

fn report_of(history: &Path, order: Ordering) -> anyhow::Result<(Evidence, Report)> {
    let evidence = judge::of_file(history, order)?;
    let report = Report::of(&evidence, replicas::beside(history), &moments::beside(history));
    Ok((evidence, report))
}

fn exit_code(outcome: Outcome) -> ExitCode {
    match outcome {
        Outcome::Valid => ExitCode::SUCCESS,
        Outcome::Invalid => ExitCode::FAILURE,
        Outcome::Unknown => ExitCode::from(2),
    }
}
