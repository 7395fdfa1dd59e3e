//! The processes of one cluster as an operator sees them: supervised, administered by the command line, and
//! healthy or not.
//!
//! Every wait supervises. A broker whose data was damaged may exit with a failure status, and is restarted as
//! systemd would. Any other exit is a violation.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ledgermq_client::{Client, ClientOptions, Credentials};
use ledgermq_cluster::Member::{self, Broker};
use ledgermq_cluster::{ChildProcess, Cluster};
use ledgermq_proto::admin::ClusterStatusResponse;
use tokio::time::{Instant, sleep};

use super::plan::Interruption;

/// `RestartSec` of the systemd unit.
const RESTART_AFTER: Duration = Duration::from_secs(1);
const SUPERVISE_EVERY: Duration = Duration::from_millis(50);
const RETRY_AFTER: Duration = Duration::from_millis(300);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);

pub fn administrator() -> Credentials {
    Credentials { access_key: "root".to_owned(), secret_key: "secret-of-the-operator".to_owned() }
}

pub fn group_name(group: u32) -> String {
    format!("group-{group}")
}

/// Runs `ledgermq` commands. Their output is appended to one log.
#[derive(Clone)]
pub struct Shell {
    pub binary: PathBuf,
    pub log: PathBuf,
    pub timeout: Duration,
}

impl Shell {
    /// The error has the command's output.
    pub async fn run(&self, arguments: &[&str]) -> anyhow::Result<()> {
        use std::io::Write as _;
        let line = format!("ledgermq {}", arguments.join(" "));
        let mut log = std::fs::File::options().create(true).append(true).open(&self.log)?;
        writeln!(log, "$ {line}")?;
        let output_at = usize::try_from(log.metadata()?.len())?;
        let Credentials { access_key, secret_key } = administrator();
        let environment =
            [("LEDGERMQ_ACCESS_KEY", access_key.into()), ("LEDGERMQ_SECRET_KEY", secret_key.into())];
        let arguments: Vec<OsString> = arguments.iter().map(OsString::from).collect();
        let mut child = ChildProcess::start(&self.binary, &arguments, &environment, None, &self.log)?;
        let ending = match child.wait(self.timeout).await? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => format!("ended with {status}"),
            None => format!("still runs after {} s", self.timeout.as_secs()),
        };
        let log = std::fs::read(&self.log)?;
        let output = String::from_utf8_lossy(log.get(output_at..).unwrap_or_default());
        bail!("`{line}` {ending}: {}", output.lines().last().unwrap_or_default())
    }
}

pub struct Site {
    pub cluster: Cluster,
    pub shell: Shell,
    pub groups: u32,
    /// Members that a step has stopped and will start again.
    stopped: BTreeSet<Member>,
    damaged: BTreeSet<Member>,
    restart_at: BTreeMap<Member, Instant>,
    kill_at: Option<(Member, Instant)>,
    pub restarts_after_exit: u64,
    pub commands_retried: u64,
    pub kills_during_commands: u64,
}

impl Site {
    pub fn new(mut cluster: Cluster, shell: Shell, groups: u32) -> Self {
        cluster.set_administrator(administrator());
        Self {
            cluster,
            shell,
            groups,
            stopped: BTreeSet::new(),
            damaged: BTreeSet::new(),
            restart_at: BTreeMap::new(),
            kill_at: None,
            restarts_after_exit: 0,
            commands_retried: 0,
            kills_during_commands: 0,
        }
    }

    pub fn nodes(&self) -> Vec<u64> {
        let id = |member| if let Broker(id) = member { Some(id) } else { None };
        self.cluster.members().filter_map(id).collect()
    }

    /// Of all nameservers and brokers.
    pub fn access_points(&self) -> anyhow::Result<String> {
        let points = self.cluster.members().map(|member| self.cluster.access_point(member));
        Ok(points.collect::<anyhow::Result<Vec<_>>>()?.join(";"))
    }

    /// Connects as the administrator.
    pub async fn connect(&self, access_points: &str) -> anyhow::Result<Client> {
        let options = ClientOptions { total_deadline: REQUEST_TIMEOUT, ..self.cluster.options() };
        Ok(Client::connect(access_points, options).await?)
    }

    /// Until the end of the step, the node may exit to have its data repaired at the next start.
    pub fn expect_repair(&mut self, node: u64) {
        self.damaged.insert(Broker(node));
    }

    pub fn end_step(&mut self) {
        self.damaged.clear();
    }

    fn supervise(&mut self) -> anyhow::Result<()> {
        let now = Instant::now();
        if let Some((member, _)) = self.kill_at.take_if(|(_, at)| *at <= now) {
            self.cluster.kill(member)?;
            self.restart_at.insert(member, now + RESTART_AFTER);
        }
        for (member, status) in self.cluster.fallen()? {
            match self.restart_at.get(&member) {
                _ if self.stopped.contains(&member) => {}
                Some(at) if now < *at => {}
                Some(_) => {
                    self.restart_at.remove(&member);
                    self.cluster.restart(member)?;
                }
                None => {
                    let is_for_repair =
                        self.damaged.contains(&member) && status.code().is_some_and(|c| c != 0);
                    let log = self.cluster.log_path(member);
                    ensure!(is_for_repair, "{member} exited with {status}: {}", last_line(&log));
                    self.restarts_after_exit += 1;
                    self.restart_at.insert(member, now + RESTART_AFTER);
                }
            }
        }
        Ok(())
    }

    pub async fn supervised<T>(&mut self, work: impl Future<Output = T>) -> anyhow::Result<T> {
        let mut work = std::pin::pin!(work);
        loop {
            self.supervise()?;
            if let Ok(done) = tokio::time::timeout(SUPERVISE_EVERY, &mut work).await {
                return Ok(done);
            }
        }
    }

    /// Retries until the attempt succeeds. After the timeout, returns its last error.
    pub async fn until<T>(
        &mut self,
        goal: &str,
        mut attempt: impl AsyncFnMut(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let deadline = Instant::now() + self.shell.timeout;
        loop {
            match attempt(self).await {
                Ok(done) => return Ok(done),
                Err(error) if Instant::now() >= deadline => {
                    return Err(
                        error.context(format!("waited {} s for {goal}", self.shell.timeout.as_secs()))
                    );
                }
                Err(_) => self.supervised(sleep(RETRY_AFTER)).await?,
            }
        }
    }

    /// Runs `ledgermq admin`, and retries it after a failure as the manual says.
    pub async fn admin(&mut self, arguments: &[&str]) -> anyhow::Result<()> {
        self.admin_at(&self.access_points()?, arguments).await
    }

    pub async fn admin_at(&mut self, access_points: &str, arguments: &[&str]) -> anyhow::Result<()> {
        let arguments = [&["admin"], arguments, &["--yes", "--endpoint", access_points]].concat();
        let (shell, mut attempts) = (self.shell.clone(), 0);
        self.until("a command to succeed", async |site| {
            attempts += 1;
            match site.supervised(shell.run(&arguments)).await? {
                Err(error) if !is_backup_overtaken(&error) => Err(error),
                outcome => Ok(outcome),
            }
        })
        .await??;
        self.commands_retried += u64::from(attempts > 1);
        Ok(())
    }

    /// Like [`Self::admin`], and kills a node meanwhile, or afterwards if the command ends first.
    pub async fn admin_with_kill(
        &mut self,
        arguments: &[&str],
        kill: Option<Interruption>,
    ) -> anyhow::Result<()> {
        let Some(Interruption { node, after_ms }) = kill else { return self.admin(arguments).await };
        self.kill_at = Some((Broker(node), Instant::now() + Duration::from_millis(after_ms)));
        self.admin(arguments).await?;
        self.kills_during_commands += u64::from(self.kill_at.is_none());
        self.until("the restart of the killed node", async |site| {
            ensure!(site.kill_at.is_none() && site.restart_at.is_empty(), "node {node} is down");
            Ok(())
        })
        .await
    }

    /// SIGKILL. Returns the id of the process that was killed.
    pub fn kill(&mut self, node: u64) -> anyhow::Result<u32> {
        self.supervise()?;
        self.stopped.insert(Broker(node));
        self.restart_at.remove(&Broker(node));
        self.cluster.kill(Broker(node))?;
        self.cluster.pid(Broker(node))
    }

    /// SIGTERM, which must end the process with status 0.
    pub async fn stop(&mut self, member: Member) -> anyhow::Result<()> {
        self.stopped.insert(member);
        let status = self.cluster.terminate(member, self.shell.timeout).await?;
        ensure!(status.success(), "{member} exited with {status} after SIGTERM");
        Ok(())
    }

    pub fn start(&mut self, member: Member) -> anyhow::Result<()> {
        self.stopped.remove(&member);
        self.cluster.restart(member)
    }

    /// Restarts one member after the other, and waits for `/readyz` of each.
    pub async fn roll(&mut self, members: Vec<Member>) -> anyhow::Result<()> {
        for member in members {
            self.stop(member).await?;
            self.start(member)?;
            self.until("a restarted node", async |site| site.is_ready(member).await).await?;
        }
        Ok(())
    }

    pub async fn is_ready(&mut self, member: Member) -> anyhow::Result<()> {
        if self.cluster.has_ended(member)? {
            bail!("{member} has exited: {}", last_line(&self.cluster.log_path(member)));
        }
        self.cluster.wait_member_ready(member, Duration::ZERO).await
    }

    /// Waits until every running node is ready, votes in every group, and has applied an entry that was
    /// committed after the wait began or is the last one.
    pub async fn wait_healthy(&mut self) -> anyhow::Result<ClusterStatusResponse> {
        let mut goals = BTreeMap::new();
        self.until("a healthy cluster", async |site| {
            let running: Vec<Member> =
                site.cluster.members().filter(|it| !site.stopped.contains(it)).collect();
            // Brokers first: they explain why a nameserver is not ready.
            for member in running.iter().rev() {
                site.is_ready(*member).await?;
            }
            let status = site.cluster.status().await?;
            (1..=site.groups).try_for_each(|id| site.check_group(&status, id, &mut goals))?;
            Ok(status)
        })
        .await
    }

    /// `goals` keeps the index that each group's leader had last at the first look.
    fn check_group(
        &self,
        status: &ClusterStatusResponse,
        id: u32,
        goals: &mut BTreeMap<(u32, u64), u64>,
    ) -> anyhow::Result<()> {
        let (name, nodes) = (group_name(id), self.cluster.members_of(id));
        let group = status.groups.iter().find(|group| group.id == id);
        let group = group.with_context(|| format!("the status has no {name}"))?;
        let replica = |node| group.replicas.iter().find(|replica| replica.node == node && replica.reachable);
        let leader = replica(group.leader).with_context(|| format!("{name} has no leader"))?;
        let goal = *goals.entry((id, group.term)).or_insert(leader.last_index);
        for node in nodes.iter().copied().filter(|node| !self.stopped.contains(&Broker(*node))) {
            let own = replica(node).with_context(|| format!("{name}: node {node} does not respond"))?;
            ensure!(
                own.leader == group.leader,
                "{name}: node {node} follows {}, not {}",
                own.leader,
                group.leader
            );
            ensure!(own.is_voter, "{name}: node {node} is not a voter");
            ensure!(
                own.voters == nodes,
                "{name}: node {node} has the voters {:?}, not {nodes:?}",
                own.voters
            );
            let applied = own.applied_index;
            ensure!(applied >= goal, "{name}: node {node} has applied entry {applied} of {goal}");
        }
        Ok(())
    }

    /// Makes the node the leader of every group, so that reads come from its own log.
    pub async fn lead_all(&mut self, node: u64) -> anyhow::Result<()> {
        for group in 1..=self.groups {
            self.cluster.transfer(&group_name(group), Broker(node)).await?;
        }
        Ok(())
    }

    /// The index of the last entry on the node's disk.
    pub async fn flushed_index(&mut self, node: u64, group: u32) -> anyhow::Result<u64> {
        self.until("the status of a replica", async |site| {
            let replicas = site.cluster.replicas(group).await?;
            let own = replicas.iter().find(|replica| replica.node == node && replica.reachable);
            Ok(own.with_context(|| format!("node {node} does not respond"))?.flushed_index)
        })
        .await
    }
}

fn last_line(log: &Path) -> String {
    let log = std::fs::read(log).unwrap_or_default();
    String::from_utf8_lossy(&log).lines().last().unwrap_or_default().to_owned()
}

/// Retention has released log that the backup needs, so no retry into its directory can succeed.
pub fn is_backup_overtaken(error: &anyhow::Error) -> bool {
    format!("{error:#}").contains("start a new one in an empty directory")
}
