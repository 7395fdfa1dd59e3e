//! Where a child's files and ports are, and the configuration each is given.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use ledgermq_broker_config::{AccessMode, BrokerConfig, GroupEntry, NodeEntry};
use ledgermq_client::Credentials;
use ledgermq_nameserver::NameserverConfig;
use serde::Serialize;

use super::Member;
use super::compose::ComposePlan;
use super::ports::{can_listen, claim, free_group_ports, free_ports, group_ports};

/// Small, because a segment is prepared at its full size and these clusters live on laptops.
const SEGMENT_SIZE_BYTES: u64 = 64 * 1024 * 1024;
const PORTS_PER_MEMBER: usize = 3;
/// With a chosen base, each member's ports begin this far after those of the one before.
const PORT_STRIDE: u16 = 10;
const KAFKA_PORT: u16 = 9_092;
const MQTT_PORT: u16 = 1_883;

#[derive(Debug, Clone)]
pub struct ClusterPlan {
    /// The `ledgermq` binary.
    pub binary: PathBuf,
    /// Members that run another one.
    pub binaries: BTreeMap<Member, PathBuf>,
    /// What each broker's configuration is made from in place of this release's defaults: an older release
    /// refuses keys that it does not know.
    pub broker_config: Option<toml::Table>,
    /// Everything the cluster writes is below it.
    pub dir: PathBuf,
    pub nameservers: u64,
    pub brokers: u64,
    pub groups: u32,
    /// So many of them, the last ones, are configured with `standby` and need `add-group`.
    pub standby_groups: u32,
    /// By group id. A group that is not listed has all brokers as members.
    pub members: BTreeMap<u32, Vec<u64>>,
    /// If there are any, the brokers are dealt over the zones `a`, `b` and `c` ([`Self::zone_of`]).
    pub leader_zones: Vec<String>,
    pub auto_create_topics: bool,
    /// `None` chooses free ports.
    pub port_base: Option<u16>,
    /// Threads of each broker; 0 is one per core. One by default: the brokers of such a cluster share
    /// a machine, and with a pool each they mostly wake each other's threads (half the throughput on
    /// two cores).
    pub worker_threads: usize,
    pub segment_size_bytes: u64,
    /// More settings for the brokers, as `--set` takes them.
    pub broker_settings: Vec<String>,
    /// With one, all members ask for users, and this is the first of them.
    pub administrator: Option<Credentials>,
    /// The log filter of the children.
    pub log: String,
    /// Each broker's data lies on a disk of its own that can fail; needs root and `/dev/fuse`.
    pub faulty_disks: bool,
    /// Syncs of such a disk reach the real one.
    pub sync_through: bool,
    /// Each broker has a wall clock of its own that can be wrong.
    pub skewed_clocks: bool,
    /// Each member is a host of its own, with links that can be bad; needs root and `/dev/net/tun`.
    pub faulty_network: bool,
    /// Decides what bad links do.
    pub network_seed: u64,
    /// Whether clients of RocketMQ 4 reach the brokers.
    pub remoting: Remoting,
    /// With [`Remoting::Usual`]: routes name a [`LocalGateway`](super::LocalGateway), which takes the first broker's
    /// ports. That broker gets those after the last one's.
    pub gateway: bool,
    /// Opens `listen.web` on the brokers, a key that older releases reject. With a `port_base`, the first broker
    /// takes the port below it and each further one is 10 higher; a port that is in use is replaced by a free one.
    pub web: bool,
    /// Opens `listen.kafka` on the brokers, a key that older releases reject. With a `port_base`, the brokers take
    /// 9092, 9093 and so on; a port that is in use is replaced by a free one.
    pub kafka: bool,
    /// The same for `listen.mqtt`, from 1883 on.
    pub mqtt: bool,
    /// Members are containers instead of children; of the rest only `dir` and `brokers` mean something then.
    /// A project that runs has as many brokers as it has.
    pub compose: Option<ComposePlan>,
}

impl ClusterPlan {
    /// A nameserver and one group of three brokers on free ports.
    pub fn new(binary: impl Into<PathBuf>, dir: impl Into<PathBuf>) -> Self {
        Self {
            binary: binary.into(),
            binaries: BTreeMap::new(),
            broker_config: None,
            dir: dir.into(),
            nameservers: 1,
            brokers: 3,
            groups: 1,
            members: BTreeMap::new(),
            leader_zones: Vec::new(),
            standby_groups: 0,
            auto_create_topics: true,
            port_base: None,
            worker_threads: 1,
            segment_size_bytes: SEGMENT_SIZE_BYTES,
            broker_settings: Vec::new(),
            administrator: None,
            log: "info,openraft=error".to_owned(),
            faulty_disks: false,
            sync_through: false,
            skewed_clocks: false,
            faulty_network: false,
            network_seed: 0,
            remoting: Remoting::Closed,
            gateway: false,
            web: false,
            kafka: false,
            mqtt: false,
            compose: None,
        }
    }

    /// Sets election timeouts of seconds, so that a busy machine causes no election. A killed leader is still
    /// replaced at once, because its connections close.
    pub fn tolerate_pauses(&mut self) {
        let timeouts = ["raft.election_timeout_min_ms=1500", "raft.election_timeout_max_ms=2500"];
        self.broker_settings.extend(timeouts.map(str::to_owned));
    }

    /// Gives the brokers zones, and moves the leaders to zone `b` within seconds. An election favours node 1, in `a`.
    pub fn use_zones(&mut self) {
        self.leader_zones = vec!["b".to_owned(), "a".to_owned()];
        self.broker_settings.push("balancer.settle_ms=500".to_owned());
    }

    /// Five brokers are dealt as 2 + 2 + 1. Empty without zones.
    pub fn zone_of(&self, broker: u64) -> &'static str {
        match broker.saturating_sub(1) * 3 / self.brokers.max(1) {
            _ if self.leader_zones.is_empty() => "",
            0 => "a",
            1 => "b",
            _ => "c",
        }
    }

    /// Configures the brokers as this file does.
    pub fn configure_like(&mut self, file: &Path) -> anyhow::Result<()> {
        let text =
            std::fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
        self.broker_config = Some(text.parse().with_context(|| file.display().to_string())?);
        Ok(())
    }

    /// Continues with the broker groups of an earlier run in `dir`. Further ones up to `wanted` stand by.
    pub fn resume_groups(&mut self, wanted: Option<u32>) -> anyhow::Result<()> {
        let (file, data) = (config_path(self, Member::Broker(1)), data_dir(self, Member::Broker(1)));
        let stored = (1..).take_while(|id| data.join(format!("groups/{id}")).exists()).last().unwrap_or(0);
        if stored == 0 {
            self.groups = wanted.unwrap_or(1);
            return Ok(());
        }
        // The file is generated, so it may have been deleted.
        let config =
            std::fs::read_to_string(file).ok().and_then(|text| toml::from_str::<BrokerConfig>(&text).ok());
        let initial =
            config.and_then(|config| config.groups.iter().filter(|it| !it.standby).map(|it| it.id).max());
        let initial = initial.unwrap_or(stored);
        let existing = stored.max(initial);
        self.groups = wanted.unwrap_or(existing);
        anyhow::ensure!(
            self.groups >= existing,
            "--groups {}: the cluster in {} has {existing} broker groups; omit --groups, or choose another --data",
            self.groups,
            self.dir.display()
        );
        self.standby_groups = self.groups - initial;
        Ok(())
    }

    fn members(&self) -> impl Iterator<Item = Member> {
        (1..=self.nameservers).map(Member::Nameserver).chain((1..=self.brokers).map(Member::Broker))
    }
}

/// The ports for clients of RocketMQ 4.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remoting {
    Closed,
    /// Any free ports.
    Free,
    /// RocketMQ's own, 9876 and 10911, at the first broker; 10 and 1,000 above them for each further one.
    /// A broker whose ports are in use has none.
    Usual,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct MemberPorts {
    pub client: u16,
    pub peer: u16,
    pub http: u16,
    pub remoting: Option<RemotingPorts>,
    pub web: Option<u16>,
    pub kafka: Option<u16>,
    pub mqtt: Option<u16>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct RemotingPorts {
    /// Of the first broker group.
    pub brokers: u16,
    pub nameserver: u16,
}

pub(super) fn create_dir(plan: &ClusterPlan) -> anyhow::Result<()> {
    std::fs::create_dir_all(&plan.dir)
        .with_context(|| format!("cannot create the cluster's directory {}", plan.dir.display()))
}

pub(super) fn config_path(plan: &ClusterPlan, member: Member) -> PathBuf {
    plan.dir.join(format!("{member}.toml"))
}

pub(super) fn log_path(plan: &ClusterPlan, member: Member) -> PathBuf {
    plan.dir.join(format!("{member}.log"))
}

pub(super) fn data_dir(plan: &ClusterPlan, member: Member) -> PathBuf {
    plan.dir.join(member.to_string())
}

pub(super) fn disk_files(plan: &ClusterPlan, member: Member) -> PathBuf {
    plan.dir.join(format!("{member}.disk"))
}

pub(super) fn clock_path(plan: &ClusterPlan, member: Member) -> PathBuf {
    plan.dir.join(format!("{member}.clock"))
}

/// The number of the member's host in a network of the cluster's own.
pub(super) fn host(plan: &ClusterPlan, member: Member) -> anyhow::Result<usize> {
    let number = match member {
        Member::Broker(number) => number,
        Member::Nameserver(number) => plan.brokers + number,
    };
    usize::try_from(number).context("more members than hosts")
}

pub(super) fn arguments(plan: &ClusterPlan, member: Member) -> Vec<OsString> {
    let command = match member {
        Member::Nameserver(_) => "nameserver",
        Member::Broker(_) => "broker",
    };
    let mut arguments: Vec<OsString> =
        vec!["--log".into(), plan.log.clone().into(), command.into(), "--config".into()];
    arguments.push(config_path(plan, member).into());
    if matches!(member, Member::Broker(_)) {
        for setting in &plan.broker_settings {
            arguments.push("--set".into());
            arguments.push(setting.into());
        }
    }
    arguments
}

pub(super) fn assign_ports(plan: &ClusterPlan) -> anyhow::Result<BTreeMap<Member, MemberPorts>> {
    let mut assigned = assign_own_ports(plan)?;
    for (member, ports) in &mut assigned {
        if let Member::Broker(number) = member {
            ports.remoting = remoting_ports(plan, *number)?;
            ports.web = plan.web.then(|| web_port(plan, *number)).transpose()?;
            ports.kafka = plan.kafka.then(|| consecutive_port(plan, KAFKA_PORT, *number)).transpose()?;
            ports.mqtt = plan.mqtt.then(|| consecutive_port(plan, MQTT_PORT, *number)).transpose()?;
        }
    }
    Ok(assigned)
}

fn web_port(plan: &ClusterPlan, number: u64) -> anyhow::Result<u16> {
    let above = u16::try_from(number.saturating_sub(1))?.checked_mul(PORT_STRIDE);
    usual_or_free_port(plan.port_base.and_then(|base| base.checked_sub(1)?.checked_add(above?)))
}

fn consecutive_port(plan: &ClusterPlan, first: u16, number: u64) -> anyhow::Result<u16> {
    usual_or_free_port(plan.port_base.and(first.checked_add(number.saturating_sub(1).try_into()?)))
}

fn usual_or_free_port(usual: Option<u16>) -> anyhow::Result<u16> {
    match usual.filter(|port| *port > 0 && claim([*port])) {
        Some(port) => Ok(port),
        None => free_ports(1)?.first().copied().context("a free port"),
    }
}

fn remoting_ports(plan: &ClusterPlan, number: u64) -> anyhow::Result<Option<RemotingPorts>> {
    match plan.remoting {
        Remoting::Closed => Ok(None),
        Remoting::Free => {
            let nameserver = free_ports(1)?.first().copied().context("a free port")?;
            // One more broker group may be added later.
            Ok(Some(RemotingPorts { brokers: free_group_ports(plan.groups + 1)?, nameserver }))
        }
        Remoting::Usual => {
            let place = if plan.gateway && number == 1 { plan.brokers } else { number.saturating_sub(1) };
            let above = u16::try_from(place)?;
            let ports = above.checked_mul(1_000).and_then(|far| far.checked_add(10_911));
            let Some(brokers) = ports else { return Ok(None) };
            let nameserver = 9_876 + 10 * above;
            let is_free = can_listen(nameserver) && group_ports(brokers, plan.groups).all(can_listen);
            Ok(is_free.then_some(RemotingPorts { brokers, nameserver }))
        }
    }
}

fn assign_own_ports(plan: &ClusterPlan) -> anyhow::Result<BTreeMap<Member, MemberPorts>> {
    let members: Vec<Member> = plan.members().collect();
    let Some(base) = plan.port_base else {
        let free = free_ports(members.len() * PORTS_PER_MEMBER)?;
        let ports = free.chunks_exact(PORTS_PER_MEMBER).filter_map(|chunk| match chunk {
            [client, peer, http] => Some(MemberPorts {
                client: *client,
                peer: *peer,
                http: *http,
                remoting: None,
                web: None,
                kafka: None,
                mqtt: None,
            }),
            _ => None,
        });
        return Ok(members.into_iter().zip(ports).collect());
    };
    let mut assigned = BTreeMap::new();
    for (index, member) in members.into_iter().enumerate() {
        let offset = u16::try_from(index).ok().and_then(|index| index.checked_mul(PORT_STRIDE));
        let first = offset.and_then(|offset| base.checked_add(offset)).filter(|first| *first < u16::MAX - 2);
        let first = first.with_context(|| format!("--port-base {base} leaves too few ports above it"))?;
        let ports = MemberPorts {
            client: first,
            peer: first + 1,
            http: first + 2,
            remoting: None,
            web: None,
            kafka: None,
            mqtt: None,
        };
        assigned.insert(member, ports);
    }
    Ok(assigned)
}

pub(super) fn write_configs(
    plan: &ClusterPlan,
    ports: &BTreeMap<Member, MemberPorts>,
    addresses: &BTreeMap<Member, Ipv4Addr>,
) -> anyhow::Result<()> {
    let at = |member: &Member, port: u16| {
        format!("{}:{port}", addresses.get(member).copied().unwrap_or(Ipv4Addr::LOCALHOST))
    };
    let mut nodes = Vec::new();
    let mut nameservers = Vec::new();
    for (member, ports) in ports {
        match member {
            Member::Broker(id) => {
                let (peer, client) = (at(member, ports.peer), at(member, ports.client));
                let routed = |own| if plan.gateway { super::gateway::BROKER_PORT } else { own };
                let remoting =
                    ports.remoting.map(|ports| at(member, routed(ports.brokers))).unwrap_or_default();
                nodes.push(NodeEntry { id: *id, peer, client, remoting, zone: plan.zone_of(*id).to_owned() });
            }
            Member::Nameserver(_) => nameservers.push(at(member, ports.client)),
        }
    }
    let members: Vec<u64> = nodes.iter().map(|node| node.id).collect();
    let groups: Vec<GroupEntry> = (1..=plan.groups)
        .map(|id| GroupEntry {
            id,
            name: format!("group-{id}"),
            members: plan.members.get(&id).unwrap_or(&members).clone(),
            standby: id + plan.standby_groups > plan.groups,
            leader_zones: plan.leader_zones.clone(),
        })
        .collect();
    let access = plan.administrator.as_ref().map(|first| AccessFiles::write(&plan.dir, first)).transpose()?;
    for (member, ports) in ports {
        match member {
            Member::Broker(id) => {
                let mut config = BrokerConfig {
                    worker_threads: plan.worker_threads,
                    nameservers: nameservers.clone(),
                    nodes: nodes.clone(),
                    groups: groups.clone(),
                    ..BrokerConfig::default()
                };
                config.node.id = *id;
                config.listen.client = at(member, ports.client);
                config.listen.peer = at(member, ports.peer);
                config.listen.http = at(member, ports.http);
                config.listen.web = ports.web.map(|port| at(member, port)).unwrap_or_default();
                config.listen.kafka = ports.kafka.map(|port| at(member, port)).unwrap_or_default();
                config.listen.mqtt = ports.mqtt.map(|port| at(member, port)).unwrap_or_default();
                if let Some(remoting) = ports.remoting {
                    config.listen.remoting = at(member, remoting.brokers);
                    config.listen.remoting_nameserver = at(member, remoting.nameserver);
                }
                if plan.gateway {
                    config.failover.gateways = vec![Ipv4Addr::LOCALHOST.to_string()];
                }
                config.storage.data_dir = std::path::absolute(data_dir(plan, *member))?;
                config.storage.segment_size_bytes = plan.segment_size_bytes;
                config.topics.auto_create = plan.auto_create_topics;
                if let Some(files) = &access {
                    config.access.mode = AccessMode::Enforcing;
                    config.access.key_file.clone_from(&files.key);
                    config.access.first_administrator_file.clone_from(&files.first_administrator);
                }
                let text = match &plan.broker_config {
                    None => changed(&config, &BrokerConfig::default())?,
                    Some(given) => toml::to_string(&placed(given, &toml::Table::try_from(&config)?))?,
                };
                write(&config_path(plan, *member), &text)?;
            }
            Member::Nameserver(_) => {
                let mut config = NameserverConfig::default();
                config.listen.client = at(member, ports.client);
                config.listen.http = at(member, ports.http);
                config.tls.directory = std::path::absolute(data_dir(plan, *member))?.join("tls");
                if let Some(files) = &access {
                    config.access.mode = AccessMode::Enforcing;
                    config.access.key_file.clone_from(&files.key);
                }
                write(&config_path(plan, *member), &changed(&config, &NameserverConfig::default())?)?;
            }
        }
    }
    Ok(())
}

/// What the configurations of all members name.
struct AccessFiles {
    key: String,
    first_administrator: String,
}

impl AccessFiles {
    fn write(dir: &Path, first: &Credentials) -> anyhow::Result<Self> {
        let write = |name: &str, text: &str| {
            let path = std::path::absolute(dir.join(name))?;
            write(&path, text).map(|()| path.display().to_string())
        };
        let first = format!("{}:{}\n", first.access_key, first.secret_key);
        Ok(Self {
            key: write("access-key", "the same for every cluster of a test, and long enough\n")?,
            first_administrator: write("first-administrator", &first)?,
        })
    }
}

/// The given configuration with the node, addresses and directory of this one, and no key more.
fn placed(given: &toml::Table, config: &toml::Table) -> toml::Table {
    let mut placed = given.clone();
    for key in ["node", "listen", "nodes"] {
        if let (Some(to), Some(from)) = (placed.get_mut(key), config.get(key)) {
            take_known(to, from);
        }
    }
    let storage = (placed.get_mut("storage"), config.get("storage"));
    if let (Some(toml::Value::Table(to)), Some(toml::Value::Table(from))) = storage
        && let Some(directory) = from.get("data_dir")
    {
        to.insert("data_dir".to_owned(), directory.clone());
    }
    placed
}

fn take_known(to: &mut toml::Value, from: &toml::Value) {
    match (to, from) {
        (toml::Value::Table(to), toml::Value::Table(from)) => {
            for (key, value) in to {
                if let Some(from) = from.get(key) {
                    take_known(value, from);
                }
            }
        }
        (toml::Value::Array(to), toml::Value::Array(from)) => {
            to.iter_mut().zip(from).for_each(|(to, from)| take_known(to, from));
        }
        (to, from) => *to = from.clone(),
    }
}

pub(super) fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

/// Only what is not the default: the binary may be of another release, which does not know all keys.
pub(super) fn changed<T: Serialize>(config: &T, default: &T) -> anyhow::Result<String> {
    let (mut config, default) = (toml::Table::try_from(config)?, toml::Table::try_from(default)?);
    remove_equal(&mut config, &default);
    Ok(toml::to_string(&config)?)
}

fn remove_equal(table: &mut toml::Table, other: &toml::Table) {
    table.retain(|key, value| {
        let other = other.get(key);
        if let (toml::Value::Table(table), Some(toml::Value::Table(other))) = (&mut *value, other) {
            remove_equal(table, other);
            return !table.is_empty();
        }
        Some(&*value) != other
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_keeps_the_groups_adds_further_ones_on_standby_and_rejects_fewer() {
        let dir = std::env::temp_dir().join(format!("ledgermq-resume-{}", std::process::id()));
        let start = |wanted| {
            let mut plan = ClusterPlan::new("ledgermq", &dir);
            plan.resume_groups(wanted)?;
            for id in 1..=plan.groups {
                std::fs::create_dir_all(dir.join(format!("broker-1/groups/{id}")))?;
            }
            write_configs(&plan, &assign_ports(&plan)?, &BTreeMap::new())?;
            anyhow::Ok((plan.groups, plan.standby_groups))
        };
        for (wanted, expected) in [(Some(2), (2, 0)), (None, (2, 0)), (Some(3), (3, 1)), (None, (3, 1))] {
            assert_eq!(start(wanted).unwrap(), expected, "{wanted:?}");
        }
        assert!(start(Some(2)).unwrap_err().to_string().contains("has 3 broker groups"));
        std::fs::remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_web_port_that_is_in_use_is_replaced() {
        let other_program = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let taken = other_program.local_addr().unwrap().port();
        let plan = ClusterPlan { port_base: taken.checked_add(1), ..ClusterPlan::new("ledgermq", "cluster") };
        let chosen = web_port(&plan, 1).unwrap();
        assert!(chosen != taken && can_listen(chosen));
    }
}
