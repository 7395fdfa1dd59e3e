//! `chaos mixed`: clients of all protocols, administration and faults in random combinations, with every
//! acknowledged message accounted for by [`ledgermq_checkers::accounts`].
//!
//! The seed determines the features, the steps and the clients' choices; timing differs between replays.
//!
//! | Module | Job |
//! |---|---|
//! | `features` | what a seed can switch on, the known faults, and shrinking |
//! | `episode` | one run on its own cluster |
//! | `writers`, `readers` | what the applications do, in any protocol |
//! | `clients` | the protocols |
//! | `operator` | administration and faults |
//! | `ageing`, `small_disks` | the ballast that fills segments, and the limits that it meets |
//! | `tiering`, `bucket_proxy` | where messages are evicted to, and the faults of that bucket |
//! | `context` | the state that all of them share |
//! | `report` | stories, totals and pairs |

mod ageing;
mod bucket_proxy;
mod clients;
mod context;
mod episode;
mod features;
mod identities;
mod operator;
mod readers;
mod report;
mod small_disks;
mod tiering;
mod writers;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use clap::Args;
use ledgermq_checkers::accounts::{EXCUSED_PERCENT_MAX, Violation};
use ledgermq_common::output;
use ledgermq_common::time_args::length_ms;
use tokio::time::Instant;

use self::episode::Settings;
use self::features::{BUCKET_FAULTS, Feature, Features, list};
use self::report::Pairs;
use self::small_disks::SmallDisks;
use super::run::{a_day_at_most, locked, random_seed};

#[derive(Debug, Args)]
pub struct MixedArgs {
    /// The first seed. Default: random.
    #[arg(long)]
    seed: Option<u64>,
    /// Run this many consecutive seeds, each on a new cluster.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..), value_name = "COUNT")]
    seeds: u64,
    /// Time with load and steps for each seed. The run is longer if its steps need more.
    #[arg(long, default_value = "15s", value_parser = a_day_at_most, value_name = "TIME")]
    duration: u64,
    /// The binary of the brokers and of the operator's commands. Default: this binary.
    #[arg(long, value_name = "PATH")]
    broker_binary: Option<PathBuf>,
    /// Use exactly these features instead of those of the seed.
    #[arg(long, value_enum, value_delimiter = ',')]
    features: Vec<Feature>,
    /// Never draw these features.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FEATURES")]
    #[arg(conflicts_with = "features", hide_possible_values = true)]
    without: Vec<Feature>,
    /// Run only the seeds that draw all these features. The others do not count.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FEATURES")]
    #[arg(conflicts_with = "features", hide_possible_values = true)]
    having: Vec<Feature>,
    /// A command, a cluster or a client that makes no progress for this time is a violation.
    #[arg(long, default_value = "40s", value_parser = a_day_at_most, value_name = "TIME")]
    timeout: u64,
    /// After a failure, search this long for the smallest set of features that still fails. 0s skips the search.
    #[arg(long, default_value = "15m", value_parser = length_ms, value_name = "TIME")]
    shrink: u64,
    /// Put the archives and the evicted messages below this s3://BUCKET/PREFIX instead of into the directory of each run.
    #[arg(long, value_name = "URL", requires = "bucket_set")]
    bucket: Option<String>,
    /// A setting of `[archive]` for that bucket, as in `endpoint=http://127.0.0.1:9000`. Tiering uses its endpoint,
    /// region, credentials and ca too. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", requires = "bucket")]
    bucket_set: Vec<String>,
    /// Directory for `pairs.csv`, and for the logs and data of failed runs. `chaos-mixed-SEED` by default.
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

pub async fn run(
    mut arguments: MixedArgs,
    stop: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<ExitCode> {
    tokio::select! {
        code = arguments.run_seeds() => code,
        _ = stop => bail!("interrupted before the last run was checked"),
    }
}

impl MixedArgs {
    fn features(&self, seed: u64) -> anyhow::Result<Features> {
        let features = match self.features.is_empty() {
            true => features::draw(seed, &self.without),
            false => self.features.iter().copied().collect(),
        };
        ensure!(!features.is_empty(), "--without excludes every protocol; leave at least one");
        for feature in &features {
            if let Some(rival) = feature.rivals().iter().find(|rival| features.contains(*rival)) {
                bail!("--features: {feature} cannot be combined with {rival}");
            }
            ensure!(
                feature.works_with(&features),
                "--features: {feature} needs one of {}",
                list(feature.prerequisites())
            );
        }
        Ok(features)
    }

    fn seed_from(&self, first: u64) -> anyhow::Result<u64> {
        const SEARCHED_MAX: u64 = 10_000;
        for seed in (0..SEARCHED_MAX).map(|index| first.wrapping_add(index)) {
            let features = self.features(seed)?;
            if self.having.iter().all(|feature| features.contains(feature)) {
                return Ok(seed);
            }
        }
        bail!("--having: none of the {SEARCHED_MAX} seeds from {first} on draws {}", list(&self.having))
    }

    fn settings(&self) -> anyhow::Result<Settings> {
        let binary = self.broker_binary.as_ref().map_or_else(std::env::current_exe, std::path::absolute)?;
        ensure!(binary.is_file(), "--broker-binary {}: no such file", binary.display());
        Ok(Settings {
            binary,
            duration: Duration::from_secs(self.duration),
            timeout: Duration::from_secs(self.timeout),
            bucket: self.bucket.clone(),
            bucket_settings: self.bucket_set.iter().map(|setting| format!("archive.{setting}")).collect(),
        })
    }

    async fn run_seeds(&mut self) -> anyhow::Result<ExitCode> {
        let (first, settings) = (self.seed.unwrap_or_else(random_seed), self.settings()?);
        self.features(first)?;
        if settings.plain_bucket_server().is_none() {
            if let Some(fault) = self.features.iter().find(|feature| BUCKET_FAULTS.contains(feature)) {
                bail!("--features: {fault} needs --bucket, and --bucket-set endpoint=http://HOST:PORT");
            }
            if self.features.is_empty() && !self.without.contains(&Feature::Tiering) {
                output::line(format_args!(
                    "no seed draws faults of the bucket, which need --bucket with an http endpoint"
                ))?;
                self.without.extend(BUCKET_FAULTS);
            }
        }
        let out =
            std::path::absolute(self.out.clone().unwrap_or_else(|| format!("chaos-mixed-{first}").into()))?;
        std::fs::create_dir_all(&out).with_context(|| format!("cannot create {}", out.display()))?;
        let _lock = locked(&out)?;
        let draws_small_disks = self.features.is_empty() && !self.without.contains(&Feature::SmallDisks);
        if draws_small_disks && let Err(error) = SmallDisks::probe(&out) {
            output::line(format_args!("no seed draws small-disks: {error:#}"))?;
            self.without.push(Feature::SmallDisks);
        }
        let draws_slow_disks = self.features.is_empty() && !self.without.contains(&Feature::SlowDisks);
        // Whoever can mount a tmpfs can also mount faultfs.
        if draws_slow_disks && (std::fs::File::open("/dev/fuse").is_err() || SmallDisks::probe(&out).is_err())
        {
            output::line(format_args!("no seed draws slow-disks, which needs root and /dev/fuse"))?;
            self.without.push(Feature::SlowDisks);
        }
        let (mut pairs, mut passed, mut inconclusive) = (Pairs::new(), 0, 0);
        let mut next = first;
        for _ in 0..self.seeds {
            let seed = self.seed_from(next)?;
            next = seed.wrapping_add(1);
            let features = self.features(seed)?;
            output::line(format_args!("seed {seed}: {}", list(&features)))?;
            let dir = tempfile::Builder::new().prefix(&format!("seed-{seed}-")).tempdir_in(&out)?.keep();
            let context = episode::run(seed, &features, &settings, &dir).await?;
            let audit = context.accounts.lock().audit();
            let verdict = match (audit.violations.is_empty(), audit.is_conclusive()) {
                (true, true) => "passed",
                (true, false) => "INCONCLUSIVE",
                (false, _) => "FAILED",
            };
            output::line(format_args!("  {verdict} in {:.0?}: {}", context.now(), report::totals(&audit)))?;
            output::line(format_args!("  segments: {}", context.segments.lock()))?;
            if context.has(Feature::Tiering) {
                output::line(format_args!("  tiering: {}", context.evictions.lock()))?;
            }
            let Some(violation) = audit.violations.first() else {
                if audit.is_conclusive() {
                    passed += 1;
                    pairs.add(&context.exercised.lock());
                } else {
                    inconclusive += 1;
                    output::line(format_args!(
                        "  at most {EXCUSED_PERCENT_MAX}% may be excused; use a longer --duration, or fewer steps that lose messages"
                    ))?;
                }
                std::fs::remove_dir_all(&dir)?;
                continue;
            };
            std::fs::write(dir.join("history.log"), report::history(&context, &audit))?;
            output::line(format_args!("  {}", report::violations(&context, &audit).join("\n  ")))?;
            output::line(format_args!("  history, logs and data: {}", dir.display()))?;
            self.shrink(seed, features, violation, &settings, &out).await?;
        }
        std::fs::write(out.join("pairs.csv"), pairs.csv())?;
        output::line(format_args!(
            "\n{passed} of {} seeds passed\n{}",
            self.seeds,
            pairs.summary().join("\n")
        ))?;
        Ok(match self.seeds - passed {
            0 => ExitCode::SUCCESS,
            rest if rest == inconclusive => ExitCode::from(2),
            _ => ExitCode::FAILURE,
        })
    }

    /// Prints the command for the fewest features with which the same client had the same fault.
    async fn shrink(
        &self,
        seed: u64,
        features: Features,
        violation: &Violation,
        settings: &Settings,
        out: &Path,
    ) -> anyhow::Result<()> {
        let (began, mut is_complete) = (Instant::now(), true);
        let smallest = features::shrink(features, async |subset| {
            is_complete = began.elapsed() < Duration::from_millis(self.shrink);
            if !is_complete {
                return Ok(false);
            }
            let dir = tempfile::tempdir_in(out)?;
            let audit = episode::run(seed, subset, settings, dir.path()).await?.accounts.lock().audit();
            let fails = audit
                .violations
                .iter()
                .any(|it| it.fault == violation.fault && it.client == violation.client);
            output::line(format_args!(
                "  {} with {}",
                if fails { "reproduced" } else { "not reproduced" },
                list(subset)
            ))?;
            Ok(fails)
        })
        .await?;
        let binary = self.broker_binary.as_ref().map(|path| format!(" --broker-binary {}", path.display()));
        let mut bucket = self.bucket.as_ref().map(|url| format!(" --bucket {url}")).unwrap_or_default();
        bucket.extend(self.bucket_set.iter().map(|setting| format!(" --bucket-set {setting}")));
        output::line(format_args!(
            "  smallest failing set{}: ledgermq chaos mixed --seed {seed} --duration {}s --features {}{}{bucket}",
            if is_complete { "" } else { " within --shrink" },
            self.duration,
            list(&smallest),
            binary.unwrap_or_default()
        ))
        .map(drop)
    }
}
