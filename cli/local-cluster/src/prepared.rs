//! A cluster of child processes before its first start. Its configurations are written and its disks are
//! mounted, so a caller can edit a configuration or restore a backup first.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::path::PathBuf;

use super::faults::{DiskProcess, Network};
use super::layout::{self, MemberPorts};
use super::{
    Cluster, ClusterPlan, Member, Process, Running, SkewedClock, reconfigure, start_disk, start_process,
};

pub struct Prepared {
    plan: ClusterPlan,
    ports: BTreeMap<Member, MemberPorts>,
    addresses: BTreeMap<Member, Ipv4Addr>,
    disks: BTreeMap<Member, DiskProcess>,
    network: Option<Network>,
}

impl Prepared {
    pub fn new(plan: ClusterPlan) -> anyhow::Result<Self> {
        layout::create_dir(&plan)?;
        let ports = layout::assign_ports(&plan)?;
        // Otherwise the program that has a port would pass the readiness check in the member's place.
        for (member, ports) in ports.iter().filter(|_| plan.port_base.is_some()) {
            for port in [ports.client, ports.http] {
                anyhow::ensure!(
                    crate::ports::can_listen(port),
                    "port {port} of {member} is in use; stop the program that has it, or choose another --port-base"
                );
            }
        }
        let hosts = usize::try_from(plan.brokers + plan.nameservers)?;
        let network = plan.faulty_network.then(|| Network::start(hosts, plan.network_seed)).transpose()?;
        let (mut addresses, mut disks) = (BTreeMap::new(), BTreeMap::new());
        for member in ports.keys().copied() {
            let address = match &network {
                Some(network) => network.address(layout::host(&plan, member)?),
                None => Ipv4Addr::LOCALHOST,
            };
            addresses.insert(member, address);
            if plan.faulty_disks && matches!(member, Member::Broker(_)) {
                disks.insert(member, start_disk(&plan, member)?);
            }
        }
        layout::write_configs(&plan, &ports, &addresses)?;
        Ok(Self { plan, ports, addresses, disks, network })
    }

    pub fn members(&self) -> impl Iterator<Item = Member> + '_ {
        self.ports.keys().copied()
    }

    pub fn config_path(&self, member: Member) -> PathBuf {
        layout::config_path(&self.plan, member)
    }

    /// Sets `key` of `[section]` in the member's configuration file.
    pub fn set(
        &self,
        member: Member,
        section: &str,
        key: &str,
        value: impl Into<toml::Value>,
    ) -> anyhow::Result<()> {
        reconfigure::set(&self.config_path(member), section, key, value.into())
    }

    /// Starts every process and returns at once.
    pub fn start(self) -> anyhow::Result<Cluster> {
        let Self { plan, ports, addresses, mut disks, network } = self;
        let mut members = BTreeMap::new();
        for (member, ports) in ports {
            let clock = (plan.skewed_clocks && matches!(member, Member::Broker(_)))
                .then(|| SkewedClock::create(layout::clock_path(&plan, member)))
                .transpose()?;
            let address = addresses.get(&member).copied().unwrap_or(Ipv4Addr::LOCALHOST);
            let process = start_process(&plan, member, clock.as_ref(), network.as_ref())?;
            let running = Running {
                access_point: format!("{address}:{}", ports.client),
                http: Some(format!("{address}:{}", ports.http)),
                remoting_nameserver: ports.remoting.map(|ports| format!("{address}:{}", ports.nameserver)),
                web: ports.web.map(|port| format!("{address}:{port}")),
                kafka: ports.kafka.map(|port| format!("{address}:{port}")),
                mqtt: ports.mqtt.map(|port| format!("{address}:{port}")),
                process: Process::Child(process),
                paused: false,
                clock,
                disk: disks.remove(&member),
            };
            members.insert(member, running);
        }
        Ok(Cluster { plan, members, network, project: None })
    }
}
