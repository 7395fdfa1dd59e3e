//! One run: a cluster, its clients, the steps, and the reading of everything at the end.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, bail};
use ledgermq_checkers::accounts::Fault;
use ledgermq_cluster::{Cluster, ClusterPlan, Member, Remoting};
use tokio::task::JoinSet;

use super::ageing::{self, SEGMENT_BYTES};
use super::clients::grpc::checking_producer;
use super::context::{Context, READER, WRITER, has_users};
use super::features::{Feature, Features};
use super::identities::Identities;
use super::operator::{Operator, schedule};
use super::small_disks::SmallDisks;
use super::{readers, tiering, writers};
use crate::operate::site::{Shell, Site, administrator};

const BROKER_SETTINGS: [&str; 5] = [
    "topics.retention_check_ms=500",
    "transactions.timeout_ms=2000",
    "transactions.check_interval_ms=1000",
    "transactions.checks_max=1000",
    "failover.drain_ms=500",
];

#[derive(Clone)]
pub struct Settings {
    pub binary: PathBuf,
    pub duration: Duration,
    pub timeout: Duration,
    pub bucket: Option<String>,
    pub bucket_settings: Vec<String>,
}

impl Settings {
    /// The `archive.url` of the run in `dir` after that many restores.
    pub fn archive(&self, dir: &Path, restores: u32) -> String {
        match &self.bucket {
            Some(bucket) => format!("{bucket}/{}-{restores}", dir.file_name().unwrap_or_default().display()),
            None => dir.join(format!("archive-{restores}")).display().to_string(),
        }
    }
}

/// An error means that the cluster could not be set up. Any later failure is a violation in the accounts.
pub async fn run(
    seed: u64,
    features: &Features,
    settings: &Settings,
    dir: &Path,
) -> anyhow::Result<Arc<Context>> {
    let identities = Identities::new(features, [READER, WRITER], dir).await?;
    let mut disks = SmallDisks::default();
    let proxy = tiering::start_proxy(seed, features, settings).await?;
    let mut more = tiering::broker_settings(seed, features, settings, dir, proxy.as_ref());
    more.extend_from_slice(&identities.broker_settings);
    let site = start(seed, features, settings, &more, dir, &mut disks)?;
    let context = Arc::new(Context::new(seed, features.clone(), identities, &site.cluster)?);
    let (mut renewing, shared) = (JoinSet::new(), Arc::clone(&context));
    renewing.spawn(async move { shared.identities.keep_renewing().await });
    context.exercised.lock().extend(
        features.intersection(
            &[
                Feature::TwoGroups,
                Feature::ThreeGroups,
                Feature::OtherNodes,
                Feature::Zones,
                Feature::Archive,
                Feature::FourThreads,
                Feature::Roles,
                Feature::StrictTrust,
                Feature::SizeLimit,
                Feature::SmallDisks,
            ]
            .into(),
        ),
    );
    let mut operator = Operator::new(site, &context, settings.clone(), proxy);
    operator.prepare().await.with_context(|| format!("cannot set up the cluster in {}", dir.display()))?;
    context.events.lock().clear();
    if let Err(error) = exercise(&mut operator, &context, settings).await {
        context.accounts.lock().report(Fault::Stalled, "the cluster", format!("{error:#}"));
    }
    drop(operator);
    if features.contains(&Feature::SmallDisks) && !context.accounts.lock().audit().violations.is_empty() {
        disks.save()?;
    }
    Ok(context)
}

fn start(
    seed: u64,
    features: &Features,
    settings: &Settings,
    more: &[String],
    dir: &Path,
    disks: &mut SmallDisks,
) -> anyhow::Result<Site> {
    // Each claimed port holds a file descriptor, and the previous run has ended.
    ledgermq_cluster::release_ports();
    let groups = 1 + features.intersection(&[Feature::TwoGroups, Feature::ThreeGroups].into()).count() as u32;
    let faulty_network = features.contains(&Feature::SlowLink);
    let mut plan = ClusterPlan {
        nameservers: 0,
        groups,
        auto_create_topics: false,
        worker_threads: if features.contains(&Feature::FourThreads) { 4 } else { 1 },
        segment_size_bytes: SEGMENT_BYTES,
        broker_settings: [&BROKER_SETTINGS.map(str::to_owned), more, &ageing::broker_settings(features)]
            .concat(),
        administrator: has_users(features).then(administrator),
        faulty_network,
        faulty_disks: features.contains(&Feature::SlowDisks),
        network_seed: seed,
        skewed_clocks: features.contains(&Feature::WrongClock),
        remoting: Remoting::Free,
        web: true,
        kafka: true,
        mqtt: true,
        ..ClusterPlan::new(&settings.binary, dir)
    };
    plan.broker_settings.push(format!("raft.threads={}", plan.worker_threads));
    if features.contains(&Feature::OtherNodes) {
        plan.brokers = 4;
        // Node 3 is in every group, so that it can be the survivor of a recovery.
        plan.members = (1..).zip([[1, 2, 3], [2, 3, 4], [1, 3, 4], [2, 3, 4]].map(Vec::from)).collect();
    }
    if features.contains(&Feature::RemoveGroup) {
        // The groups of late readers are deleted, and an HTTP consumer cannot say that it leaves.
        plan.broker_settings.push("topics.subscription_lapse_ms=15000".to_owned());
    }
    if features.contains(&Feature::StrictTrust) {
        plan.broker_settings
            .extend(["access.refuse_stale_trust=true", "access.users_max_age_s=3"].map(str::to_owned));
    }
    if features.contains(&Feature::Zones) {
        plan.use_zones();
    }
    if features.contains(&Feature::Archive) {
        plan.broker_settings.push(format!("archive.url={}", settings.archive(dir, 0)));
        plan.broker_settings.push("archive.check_interval_s=5".to_owned());
        plan.broker_settings.extend_from_slice(&settings.bucket_settings);
    }
    if features.contains(&Feature::SmallDisks) {
        let bytes = ageing::disk_bytes(groups + u32::from(features.contains(&Feature::AddGroup)));
        for node in 1..=plan.brokers {
            disks.mount(dir.join(Member::Broker(node).to_string()), bytes)?;
        }
    }
    plan.tolerate_pauses();
    let cluster = Cluster::start(plan).context(match faulty_network {
        true => "cannot start a cluster in network namespaces; `--without slow-link` needs none",
        false => "cannot start a cluster",
    })?;
    let shell =
        Shell { binary: settings.binary.clone(), log: dir.join("commands.log"), timeout: settings.timeout };
    Ok(Site::new(cluster, shell, groups))
}

async fn exercise(
    operator: &mut Operator,
    context: &Arc<Context>,
    settings: &Settings,
) -> anyhow::Result<()> {
    let client = operator.site.connect(&operator.site.access_points()?).await?;
    let _checker = context.has(Feature::Transactions).then(|| checking_producer(&client, context));
    let (mut reading, mut writing) = (JoinSet::new(), JoinSet::new());
    context.topics().into_iter().for_each(|topic| readers::start(context, topic, &mut reading));
    wait_for_clients(&mut operator.site, context, Duration::ZERO).await?;
    context.topics().into_iter().for_each(|topic| writers::start(context, topic, &mut writing));

    let began = context.now();
    operator.start_ballast(settings.duration / 5);
    for (at, feature) in schedule(context, settings.duration) {
        operator.wait((began + at).saturating_sub(context.now())).await?;
        operator.step(at, feature).await.with_context(|| format!("step {feature}"))?;
    }
    let rest = (began + settings.duration).saturating_sub(context.now());
    operator.wait(rest.max(Duration::from_secs(2))).await?;

    let calm_from = context.now();
    context.is_calm.store(true, Ordering::Relaxed);
    context.log("", "the faults are over");
    wait_for_clients(&mut operator.site, context, calm_from).await?;
    let finished =
        operator.site.supervised(tokio::time::timeout(settings.timeout, writing.join_all())).await?;
    finished.context("a writer gets no acknowledgement")?;
    operator.finish().await?;
    if has_users(&context.features) {
        // An export verifies the chain that all the leaders, restores and recoveries of this run have left.
        let export = operator.site.cluster.dir().join("audit.jsonl").display().to_string();
        operator.site.admin(&["audit", "export", "--from", "1", "--to", &export]).await?;
    }
    Ok(())
}

/// Waits until every client has completed an operation that began at `since` or later.
async fn wait_for_clients(site: &mut Site, context: &Context, since: Duration) -> anyhow::Result<()> {
    site.until("every client to make progress", async |_| {
        for (name, progress) in context.progress.lock().iter() {
            // A dead-letter topic exists only from its first message on.
            let is_idle = name.contains(readers::DEAD_LETTER_ROLE)
                || name.contains(readers::LATE_ROLE)
                || (name.contains(readers::SLEEPER_ROLE) && !since.is_zero());
            if progress.succeeded_at < Some(since) && !is_idle {
                bail!("{name} last failed {}", progress.last_error);
            }
        }
        Ok(())
    })
    .await
}
