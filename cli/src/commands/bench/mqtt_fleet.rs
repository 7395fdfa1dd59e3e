//! The fleet of `ledgermq bench mqtt`: stored sessions, and resumes behind the messages of others, through a failover.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use clap::Args;
use ledgermq_bench::mqtt::Target;
use ledgermq_bench::mqtt::fleet::Fleet;
use ledgermq_cluster::{Cluster, Member};
use tokio::time::{Instant, sleep};

use super::mqtt::{GROUP, metric, resident_kib};
use super::own_cluster::wait_for_quiet;
use super::recovery::line;

/// A broker loads all sessions when it starts.
const READY_WITHIN: Duration = Duration::from_secs(300);
const MEMORY_INTERVAL: Duration = Duration::from_millis(100);
/// The stored sessions that are resumed after the failover.
const SAMPLED: u64 = 200;
/// The sessions at each distance, and the messages that each of them is owed.
const RESUMED: u64 = 51;
const OWED: u64 = 10;

#[derive(Debug, Args)]
pub struct FleetArgs {
    /// Store this many persistent sessions, and measure the brokers' memory through a failover. This and
    /// `--resume-behind` replace the subscribers.
    #[arg(long, default_value_t = 0, conflicts_with = "broker")]
    sessions: u32,
    /// Measure resuming a session behind this many messages of others, and behind a tenth of them, after a failover.
    #[arg(long, default_value_t = 0, conflicts_with = "broker", value_name = "MESSAGES")]
    resume_behind: u32,
}

impl FleetArgs {
    pub fn is_wanted(&self) -> bool {
        self.sessions > 0 || self.resume_behind > 0
    }

    /// The broker setting that admits the sessions, if the default does not.
    pub fn setting(&self) -> Option<String> {
        let bytes = u64::from(self.sessions) * 1536;
        (bytes > 512 << 20).then(|| format!("mqtt.sessions_memory_bytes={bytes}"))
    }
}

pub async fn run(arguments: &FleetArgs, cluster: &mut Cluster, message_size: usize) -> anyhow::Result<()> {
    let (sessions, others) = (u64::from(arguments.sessions), u64::from(arguments.resume_behind));
    let (leader, mut peak_kib) = (cluster.wait_leader(GROUP, READY_WITHIN).await?, 0.0);
    let (_, term) = cluster.group_and_term(GROUP).await?;
    let fleet = Fleet::new(target(cluster, leader, None)?);
    let (far, near) = (sessions..sessions + RESUMED, sessions + RESUMED..sessions + 2 * RESUMED);
    let filled = async {
        let began = Instant::now();
        fleet.register(0..far.end).await?;
        line("fleet.sessions_stored", (far.end as f64 / began.elapsed().as_secs_f64()).round(), "/s");
        let began = Instant::now();
        // The last message that a session is owed is the last of all, so that a resume has to get there.
        for hundredth in 1..=100 {
            fleet.report(others * (hundredth - 1) / 100..others * hundredth / 100, message_size).await?;
            let is_far_due = hundredth % (100 / OWED) == 0;
            fleet.command(far.clone().filter(|_| is_far_due)).await?;
            match hundredth {
                90 => fleet.register(near.clone()).await?,
                91.. => fleet.command(near.clone()).await?,
                _ => {}
            }
        }
        line("fleet.messages_of_others", (others as f64 / began.elapsed().as_secs_f64()).round(), "/s");
        wait_for_quiet(cluster.dir()).await;
        Ok(())
    };
    watching(&pids(cluster), &mut peak_kib, filled).await?;
    line(
        "fleet.elections_before_kill",
        cluster.group_and_term(GROUP).await?.1.saturating_sub(term) as f64,
        "",
    );

    let killed = cluster.wait_leader(GROUP, READY_WITHIN).await?;
    let (survivor, began) =
        (cluster.brokers().find(|it| *it != killed).context("one broker")?, Instant::now());
    cluster.kill(killed)?;
    let (fleet, sampled) = (
        fleet.at(target(cluster, survivor, Some(killed))?),
        (0..sessions).step_by(1 + (sessions / SAMPLED) as usize),
    );
    let processes = pids(cluster);
    let resumed = async {
        fleet.command(sampled.clone()).await?;
        line("fleet.failover_time", began.elapsed().as_secs_f64(), "s");
        let leader = cluster.wait_leader(GROUP, READY_WITHIN).await?;
        let fleet = fleet.at(target(cluster, leader, Some(killed))?);
        let stored = metric(cluster, leader, "ledgermq_mqtt_sessions{").await?;
        ensure!(stored >= near.end as f64, "the new leader has {stored} of {} sessions", near.end);
        line("fleet.sessions_after_failover", stored, "");
        let mut times = Vec::new();
        for (near, far) in near.zip(far) {
            times.push([fleet.resume(near, OWED).await?, fleet.resume(far, OWED).await?]);
        }
        if others > 0 {
            let tenth = report("resume.behind_a_tenth", times.iter().map(|pair| pair[0]).collect());
            let all = report("resume.behind_all", times.iter().map(|pair| pair[1]).collect());
            line("resume.ratio", all / tenth, "x");
        }
        for device in sampled {
            fleet.resume(device, 1).await?;
        }
        Ok(())
    };
    watching(&processes, &mut peak_kib, resumed).await?;

    let began = Instant::now();
    cluster.restart(killed)?;
    let processes = pids(cluster);
    watching(&processes, &mut peak_kib, cluster.wait_member_ready(killed, READY_WITHIN)).await?;
    line("fleet.restart_time", began.elapsed().as_secs_f64(), "s");
    line("fleet.peak_memory_of_a_broker", (peak_kib / 1024.0).round(), "MiB");
    Ok(())
}

fn target(cluster: &Cluster, first: Member, without: Option<Member>) -> anyhow::Result<Target> {
    let others = cluster.brokers().filter(|broker| *broker != first && Some(*broker) != without);
    let addresses = [first].into_iter().chain(others).map(|broker| cluster.mqtt_address(broker));
    Ok(Target { addresses: addresses.collect::<anyhow::Result<_>>()?, ..Target::default() })
}

fn pids(cluster: &Cluster) -> Vec<u32> {
    cluster.brokers().filter_map(|broker| cluster.pid(broker).ok()).collect()
}

/// Raises `peak_kib` to the most memory that one of the processes has during the work.
async fn watching(
    pids: &[u32],
    peak_kib: &mut f64,
    work: impl Future<Output = anyhow::Result<()>>,
) -> anyhow::Result<()> {
    let mut work = std::pin::pin!(work);
    loop {
        *peak_kib = pids.iter().filter_map(|pid| resident_kib(*pid).ok()).fold(*peak_kib, f64::max);
        tokio::select! {
            done = &mut work => return done,
            () = sleep(MEMORY_INTERVAL) => {}
        }
    }
}

/// Returns the median in milliseconds.
fn report(name: &str, mut times: Vec<Duration>) -> f64 {
    times.sort();
    let [median, longest] = [times.len() / 2, times.len() - 1].map(|at| times[at].as_secs_f64() * 1e3);
    line(&format!("{name}.p50"), median, "ms");
    line(&format!("{name}.max"), longest, "ms");
    median
}
