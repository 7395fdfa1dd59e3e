//! The faulty disks and networks of a cluster. `no_faults.rs` replaces this module without the feature `faults`.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context as _, bail, ensure};
pub(crate) use ledgermq_faultfs::DiskProcess;
use ledgermq_faultnet::{Counters, Firewalls, Link, Walled};
pub(crate) use ledgermq_faultnet::{Network, enter};

use crate::docker::{self, Inspected};
use crate::{Cluster, ClusterPlan, Container, Member, Process, container, layout};

impl Cluster {
    /// The links between the members, for the time of a fault; an error where they have none of their
    /// own.
    pub fn links(&self) -> anyhow::Result<Links<'_>> {
        if let Some(network) = &self.network {
            return Ok(Links::Switch(network));
        }
        let mut containers = Vec::new();
        for (member, running) in &self.members {
            let Process::Container(container) = &running.process else {
                bail!("the members of this cluster do not run on separate hosts");
            };
            containers.push((self.host(*member)?, container));
        }
        Ok(Links::Filters(firewalls(&containers)?))
    }

    /// The disk of a broker; an error where disks are not faulty.
    pub fn disk(&mut self, member: Member) -> anyhow::Result<&mut DiskProcess> {
        self.member_mut(member)?.disk.as_mut().with_context(|| format!("{member} has no faulty disk"))
    }
}

/// A process of its own that outlives its broker and ends with this one.
pub(crate) fn start_disk(plan: &ClusterPlan, member: Member) -> anyhow::Result<DiskProcess> {
    use std::os::unix::process::CommandExt as _;
    let at = layout::data_dir(plan, member);
    let mut program = std::process::Command::new(&plan.binary);
    program.arg("faultfs").arg("--files").arg(layout::disk_files(plan, member)).arg("--at").arg(&at);
    if plan.sync_through {
        program.arg("--through");
    }
    // Ctrl-C is for the parent, which takes the disks away after the processes that use them.
    program.process_group(0);
    DiskProcess::start(program, &at)
        .with_context(|| format!("the disk of {member} cannot be mounted (that needs root and /dev/fuse)"))
}

pub(crate) fn heal_disk(disk: &mut DiskProcess) -> anyhow::Result<()> {
    disk.ask(&ledgermq_faultfs::Command::ClearRules)?;
    Ok(())
}

/// For the time of one fault; dropping it heals what filters cut.
pub enum Links<'a> {
    /// A network of our own: links may be bad in every way.
    Switch(&'a Network),
    /// Filters in the namespaces of containers: links are cut or good.
    Filters(Firewalls),
}

impl Links<'_> {
    pub fn set(&mut self, links: &[(usize, usize, Link)]) -> anyhow::Result<()> {
        match self {
            Self::Switch(network) => {
                for (from, to, link) in links {
                    network.set_link(*from, *to, *link);
                }
            }
            Self::Filters(walls) => walls.set(links)?,
        }
        Ok(())
    }

    /// All links are good again.
    pub fn heal(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Switch(network) => network.heal(),
            Self::Filters(walls) => walls.heal()?,
        }
        Ok(())
    }

    /// What the links from each to each of these hosts did so far.
    pub fn counters(&self, hosts: &[usize]) -> anyhow::Result<BTreeMap<(usize, usize), Counters>> {
        let counted = match self {
            Self::Switch(_) => BTreeMap::new(),
            Self::Filters(walls) => walls.counters()?,
        };
        let of = |from, to| match self {
            Self::Switch(network) => network.counters(from, to),
            Self::Filters(_) => counted.get(&(from, to)).copied().unwrap_or_default(),
        };
        let pairs = hosts.iter().flat_map(|from| hosts.iter().map(move |to| (*from, *to)));
        Ok(pairs.map(|(from, to)| ((from, to), of(from, to))).collect())
    }
}

/// The links between these containers as they are now: addresses change with a restart.
fn firewalls(members: &[(usize, &Container)]) -> anyhow::Result<Firewalls> {
    Firewalls::possible().map_err(anyhow::Error::msg)?;
    let ids: Vec<String> = members.iter().map(|(_, container)| container.id().to_owned()).collect();
    let mut hosts = Vec::new();
    let mut here: Vec<Ipv4Addr> = Vec::new();
    for ((host, _), inspected) in members.iter().zip(docker::inspect(&ids)?) {
        let networks = inspected.network_settings.networks.values();
        let addresses = networks.clone().filter_map(|network| network.address.parse().ok()).collect();
        here.extend(networks.filter_map(|network| network.gateway.parse::<Ipv4Addr>().ok()));
        hosts.push(Walled { host: *host, namespace: namespace(&inspected)?, addresses });
    }
    here.sort_unstable();
    here.dedup();
    Ok(Firewalls::new(hosts, here)?)
}

/// The network of a container, which must be a process of this very machine.
fn namespace(inspected: &Inspected) -> anyhow::Result<std::fs::File> {
    let (pid, name) = (inspected.state.pid, container::service(inspected));
    let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    ensure!(
        pid != 0 && groups.contains(&inspected.id),
        "process {pid} of this machine is not {name}: network partitions require running on the docker \
         daemon's host"
    );
    let path = format!("/proc/{pid}/ns/net");
    std::fs::File::open(&path).with_context(|| format!("cannot open {path}"))
}
