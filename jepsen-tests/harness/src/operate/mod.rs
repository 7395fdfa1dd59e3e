//! `chaos operate`: random sequences of the manual's procedures and of faults, on real processes under load.
//!
//! A run is a series of episodes. Each episode has its own seed and its own cluster, so it can be replayed alone.
//! The seed determines the steps; timing and elections differ between replays.
//!
//! | Module | Job |
//! |---|---|
//! | `plan` | draws an episode's steps, within what a broker group can survive |
//! | `site` | the processes: supervision, commands, health |
//! | `ledger` | the load, and the check of every acknowledged message |
//! | `consumer` | the consumer group of the load |
//! | `episode` | runs the steps and the checks after each |
//! | `procedures`, `faults`, `rivals` | the steps; each returns the evidence that it happened |
//! | `files` | copies and corrupts data directories |

mod consumer;
mod episode;
mod faults;
pub mod files;
mod ledger;
pub mod plan;
mod procedures;
mod rivals;
pub mod site;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::{Args, ValueEnum as _};
use comfy_table::{Table, presets};
use ledgermq_common::output;
use ledgermq_common::time_args::length_ms;
use ledgermq_faultnet::Dice;
use tokio::time::Instant;

use self::episode::Settings;
use self::plan::{Kind, Plan};
use super::run::{a_day_at_most, locked, random_seed};

#[derive(Debug, Args)]
pub struct OperateArgs {
    /// Seed from which the episode seeds are derived. Default: random.
    #[arg(long)]
    seed: Option<u64>,
    /// Do not start a step after this time.
    #[arg(long, default_value = "10m", value_parser = a_day_at_most, value_name = "TIME")]
    duration: u64,
    /// Run only the episode with this seed, to its end.
    #[arg(long, value_name = "SEED", conflicts_with_all = ["seed", "duration"])]
    episode: Option<u64>,
    /// Steps per episode.
    #[arg(long, default_value_t = 14, value_parser = clap::value_parser!(u32).range(1..=100))]
    steps: u32,
    /// The binary of an older release. Some episodes start on it and upgrade. May be repeated.
    #[arg(long, value_name = "FILE")]
    older: Vec<PathBuf>,
    /// The binary under test. Default: this binary.
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Exclude these kinds of step. `slow-disks` requires root and /dev/fuse.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "STEPS")]
    without: Vec<Kind>,
    /// Time with load only, before each step.
    #[arg(long, default_value = "2s", value_parser = length_ms, value_name = "TIME")]
    pause: u64,
    /// A command that has not succeeded, or a cluster that is not healthy, after this time is a violation.
    #[arg(long, default_value = "2m", value_parser = a_day_at_most, value_name = "TIME")]
    timeout: u64,
    /// Continue with the next episode after a violation.
    #[arg(long)]
    keep_going: bool,
    /// Print the steps of the episode and run nothing.
    #[arg(long, requires = "episode")]
    dry_run: bool,
    /// Directory for the clusters; only those of failed episodes are kept. `chaos-operate-SEED` by default.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

impl OperateArgs {
    fn plan(&self, seed: u64) -> Plan {
        Plan::draw(seed, self.steps, self.older.len(), &self.without)
    }

    fn settings(&self) -> anyhow::Result<Settings> {
        let this = std::env::current_exe().context("cannot determine the path of the ledgermq executable")?;
        let existing = |flag: &str, path: &PathBuf| {
            ensure!(path.is_file(), "{flag} {}: no such file", path.display());
            Ok(std::path::absolute(path)?)
        };
        Ok(Settings {
            binary: existing("--binary", self.binary.as_ref().unwrap_or(&this))?,
            older: self.older.iter().map(|path| existing("--older", path)).collect::<Result<_, _>>()?,
            this,
            pause: Duration::from_millis(self.pause),
            timeout: Duration::from_secs(self.timeout),
        })
    }

    /// Has every option that influences the steps.
    fn replay_command(&self, episode: u64) -> String {
        let mut command = format!("ledgermq chaos operate --episode {episode} --steps {}", self.steps);
        let older = self.older.iter().map(|path| format!(" --older {}", path.display()));
        let binary = self.binary.iter().map(|path| format!(" --binary {}", path.display()));
        command
            .extend(older.chain(binary).chain(self.without.iter().map(|kind| format!(" --without {kind}"))));
        command
    }
}

/// The totals of a run.
#[derive(Default)]
struct Counts {
    steps: BTreeMap<Kind, u64>,
    episodes: u64,
    violations: u64,
    acknowledged: u64,
    consumed: u64,
    /// Comparisons of an acknowledged message with what a node or a backup returned.
    compared: u64,
    backups_checked: u64,
    kills_during_commands: u64,
    commands_retried: u64,
    restarts_after_exit: u64,
}

impl Counts {
    fn table(&self) -> Table {
        let mut table = Table::new();
        table.load_preset(presets::NOTHING);
        for kind in Kind::value_variants() {
            table.add_row([kind.to_string(), self.steps.get(kind).copied().unwrap_or(0).to_string()]);
        }
        for (name, count) in [
            ("kills during a command", self.kills_during_commands),
            ("commands retried", self.commands_retried),
            ("restarts after an exit", self.restarts_after_exit),
            ("backups restored and checked", self.backups_checked),
            ("messages acknowledged", self.acknowledged),
            ("messages consumed", self.consumed),
            ("messages compared", self.compared),
            ("episodes", self.episodes),
            ("violations", self.violations),
        ] {
            table.add_row([name.to_owned(), count.to_string()]);
        }
        table
    }
}

pub async fn run(
    arguments: OperateArgs,
    stop: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<ExitCode> {
    let settings = arguments.settings()?;
    let seed = arguments.episode.or(arguments.seed).unwrap_or_else(random_seed);
    if arguments.dry_run {
        let plan = arguments.plan(seed);
        output::line(plan.start)?;
        plan.steps.iter().try_for_each(|step| output::line(step).map(drop))?;
        return Ok(ExitCode::SUCCESS);
    }
    let out = arguments.out.clone().unwrap_or_else(|| PathBuf::from(format!("chaos-operate-{seed}")));
    let out = std::path::absolute(out)?;
    std::fs::create_dir_all(&out).with_context(|| format!("cannot create {}", out.display()))?;
    let _lock = locked(&out)?;
    let ends = arguments.episode.is_none().then(|| Instant::now() + Duration::from_secs(arguments.duration));
    let (mut seeds, mut counts, mut is_interrupted) = (Dice::new(seed), Counts::default(), false);
    let mut stop = std::pin::pin!(stop);
    if ends.is_some() {
        output::line(format_args!("seed {seed}"))?;
    }
    loop {
        let episode = arguments.episode.unwrap_or_else(|| seeds.below(1 << 32));
        let plan = arguments.plan(episode);
        // A replay must not overwrite the logs of the failure that it replays.
        let dir = tempfile::Builder::new().prefix(&format!("episode-{episode}-")).tempdir_in(&out)?.keep();
        output::line(format_args!("episode {episode}: {}", plan.start))?;
        counts.episodes += 1;
        let outcome = tokio::select! {
            outcome = episode::run(&plan, &settings, &dir, ends, &mut counts) => outcome,
            _ = &mut stop => {
                is_interrupted = true;
                Ok(())
            }
        };
        match outcome {
            Ok(()) => std::fs::remove_dir_all(&dir)?,
            Err(error) => {
                counts.violations += 1;
                output::line(format_args!(
                    "VIOLATION in episode {episode}: {error:#}\n  logs and data: {}\n  replay: {}",
                    dir.display(),
                    arguments.replay_command(episode)
                ))?;
            }
        }
        let has_time = ends.is_some_and(|ends| Instant::now() < ends);
        if is_interrupted || !has_time || (counts.violations > 0 && !arguments.keep_going) {
            break;
        }
    }
    output::line(format_args!("\n{}", counts.table()))?;
    if arguments.out.is_none() && std::fs::read_dir(&out)?.next().is_none() {
        std::fs::remove_dir(&out)?;
    }
    ensure!(!is_interrupted, "interrupted before the last episode was checked");
    Ok(if counts.violations == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
