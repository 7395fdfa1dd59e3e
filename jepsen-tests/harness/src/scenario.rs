//! The scenarios: a fault and whom it meets.

mod table;

use ledgermq_cluster::{COMPOSE_SIZES, ClusterPlan};

pub use self::table::SCENARIOS;
use super::ClusterKind;
use super::client_processes::ClientFault;
use super::clock_faults::ClockFault;
use super::disk_faults::{DiskFault, Rotten, SCRUB_EVERY_S};
use super::member_faults::MemberFault;
use super::network_faults::NetworkFault;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// Nothing: what the figures are without a fault.
    None,
    /// SIGKILL, and a restart on the same files.
    Kill,
    /// SIGSTOP, and SIGCONT after a while: the process keeps its sockets and does nothing.
    Stop,
    /// SIGTERM, its orderly end, and a restart.
    Terminate,
    /// Leadership goes from broker to broker, again and again.
    Transfer,
    /// More sends than the cluster can take.
    Overload,
    /// The brokers of a zone reach only each other.
    ZoneLoss,
    Member(MemberFault),
    Disk(DiskFault),
    Clock(ClockFault),
    Network(NetworkFault),
    Client(ClientFault),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    Leader,
    Follower,
    /// A majority, the leader among them.
    Majority,
    /// As many as the others are still a majority without, the leader among them.
    Minority,
    /// As many, all of them followers.
    Followers,
    /// All brokers at once.
    All,
    /// All brokers one after the other, each back before the next.
    EachInTurn,
    /// Likewise the brokers of each zone.
    EachZone,
    Nameservers,
    /// One of the clients that are processes of their own.
    Clients,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Scenario {
    pub name: &'static str,
    pub fault: Fault,
    pub target: Target,
    pub about: &'static str,
}

/// Segments so small that a full disk is noticed soon.
const SMALL_SEGMENT_BYTES: u64 = 32 * 1024 * 1024;
const MESSAGE_BYTES: u32 = 1024;
const FILLING_MESSAGE_BYTES: u32 = 16 * 1024;
/// Snapshots so often that there is one to rot.
const SNAPSHOT_EVERY_BYTES: u64 = 1024 * 1024;
const CHECKPOINT_EVERY_BYTES: u64 = 1024 * 1024;

impl Scenario {
    /// What the cluster needs for this fault to be possible.
    pub fn prepare(self, plan: &mut ClusterPlan) {
        match self.fault {
            Fault::Disk(fault) => {
                plan.faulty_disks = true;
                match fault {
                    DiskFault::Full => plan.segment_size_bytes = SMALL_SEGMENT_BYTES,
                    DiskFault::Rotten(Rotten::Snapshot) => plan
                        .broker_settings
                        .push(format!("storage.snapshot_interval_bytes={SNAPSHOT_EVERY_BYTES}")),
                    DiskFault::RottenBelow => {
                        plan.broker_settings.push(format!("storage.scrub_interval_s={SCRUB_EVERY_S}"));
                    }
                    DiskFault::Rotten(Rotten::Index) => plan
                        .broker_settings
                        .push(format!("storage.checkpoint_interval_bytes={CHECKPOINT_EVERY_BYTES}")),
                    _ => {}
                }
            }
            Fault::Clock(_) => plan.skewed_clocks = true,
            Fault::Network(_) => plan.faulty_network = true,
            Fault::ZoneLoss => {
                plan.faulty_network = true;
                plan.use_zones();
            }
            Fault::None
            | Fault::Kill
            | Fault::Stop
            | Fault::Terminate
            | Fault::Transfer
            | Fault::Member(_)
            | Fault::Overload
            | Fault::Client(_) => {}
        }
    }

    /// A disk only becomes full when much is written.
    pub fn message_size(self) -> u32 {
        if self.fault == Fault::Disk(DiskFault::Full) { FILLING_MESSAGE_BYTES } else { MESSAGE_BYTES }
    }

    /// Fewer brokers make this no scenario of its own.
    pub fn brokers_min(self) -> u64 {
        let is_of_five = matches!(self.fault, Fault::Network(NetworkFault::Bridge | NetworkFault::Ring))
            || matches!(self.target, Target::Minority | Target::Followers);
        match self.fault {
            _ if is_of_five => 5,
            Fault::Transfer => 2,
            Fault::Member(_) | Fault::ZoneLoss => 3,
            _ => 1,
        }
    }

    /// How many brokers a run of it has where so many are wanted.
    pub fn brokers_on(self, cluster: ClusterKind, wanted: u64) -> u64 {
        let least = wanted.max(self.brokers_min());
        match cluster {
            ClusterKind::Local | ClusterKind::Netns => least,
            // More than there can be is refused by `check`.
            ClusterKind::Compose => COMPOSE_SIZES.into_iter().find(|size| *size >= least).unwrap_or(least),
        }
    }

    /// The clusters on which the fault can happen.
    pub fn clusters(self) -> &'static [ClusterKind] {
        use ClusterKind::{Compose, Local, Netns};
        match self.fault {
            Fault::None
            | Fault::Kill
            | Fault::Stop
            | Fault::Terminate
            | Fault::Transfer
            | Fault::Overload
            | Fault::Client(_) => &[Local, Netns, Compose],
            // The directories of containers are volumes.
            Fault::Member(MemberFault::Replace | MemberFault::CatchUp) => &[Local, Netns],
            Fault::Member(_) => &[Local, Netns, Compose],
            Fault::Disk(_) | Fault::Clock(_) => &[Local, Netns],
            // Such a run makes networks of its own either way.
            Fault::Network(fault) if fault.is_cut() => &[Local, Netns, Compose],
            Fault::Network(_) | Fault::ZoneLoss => &[Local, Netns],
        }
    }

    /// An error that says why this scenario cannot run there. A project of somebody's own has as many
    /// brokers as it has.
    pub fn check(self, cluster: ClusterKind, brokers: Option<u64>) -> Result<(), String> {
        if !self.clusters().contains(&cluster) {
            let why = match self.fault {
                Fault::Member(_) => "container directories are docker volumes",
                Fault::Disk(_) => "containers use the host's disks",
                Fault::Clock(_) => "containers use the host's clock",
                _ => "container links can be cut, but not made slow or lossy",
            };
            let name = self.name;
            return Err(format!("{name} cannot run with --cluster compose: {why}; use --cluster local"));
        }
        let Some(brokers) = brokers else { return Ok(()) };
        if brokers < self.brokers_min() {
            let (name, least) = (self.name, self.brokers_min());
            return Err(format!(
                "{name} needs {least} brokers (--nodes {least}), this cluster has {brokers}"
            ));
        }
        if self.fault == Fault::ZoneLoss && brokers == 4 {
            return Err("--nodes 4: one of three zones would have half of the voters; use 3 or 5".to_owned());
        }
        if cluster == ClusterKind::Compose && !COMPOSE_SIZES.contains(&brokers) {
            let sizes = COMPOSE_SIZES.map(|size| size.to_string()).join(" or ");
            return Err(format!(
                "--nodes {brokers}: a newly created compose cluster has {sizes} brokers; use --project for \
                 a cluster of another size"
            ));
        }
        Ok(())
    }

    pub fn can_run_on(self, cluster: ClusterKind) -> bool {
        self.check(cluster, Some(self.brokers_on(cluster, 1))).is_ok()
    }

    pub fn loses_power(self) -> bool {
        matches!(self.fault, Fault::Disk(DiskFault::PowerLoss | DiskFault::TornTail))
    }
}

impl Fault {
    pub fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Kill => "kill",
            Self::Stop => "stop",
            Self::Terminate => "term",
            Self::Transfer => "transfer",
            Self::Member(fault) => fault.name(),
            Self::Overload => "overload",
            Self::ZoneLoss => "cut-off-zone",
            Self::Disk(fault) => fault.name(),
            Self::Clock(fault) => fault.name(),
            Self::Network(fault) => fault.name(),
            Self::Client(fault) => fault.name(),
        }
    }
}

/// As clap parses it.
pub fn parse(name: &str) -> Result<Scenario, String> {
    SCENARIOS
        .iter()
        .find(|scenario| scenario.name == name)
        .copied()
        .ok_or_else(|| "unknown scenario; see `ledgermq chaos list`".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_stands_once_and_is_found() {
        for scenario in SCENARIOS {
            assert_eq!(parse(scenario.name), Ok(*scenario));
        }
        assert!(parse("kill-everything").is_err());
    }

    #[test]
    fn a_scenario_that_cannot_run_somewhere_is_refused_with_the_reason() {
        let refused =
            |name: &str, cluster, brokers| parse(name).unwrap().check(cluster, brokers).unwrap_err();
        let disks = refused("slow-disk-leader", ClusterKind::Compose, Some(3));
        assert!(disks.contains("--cluster compose") && disks.contains("the host's disks"), "{disks}");
        assert!(refused("clock-step-one", ClusterKind::Compose, None).contains("clock"));
        assert!(refused("loss", ClusterKind::Compose, Some(3)).contains("cut, but not made slow"));
        let few = refused("kill-minority", ClusterKind::Local, Some(3));
        assert!(few.contains("needs 5 brokers (--nodes 5)") && few.contains("has 3"), "{few}");
        assert!(refused("ring", ClusterKind::Netns, Some(4)).contains("needs 5 brokers"));
        assert!(refused("kill-minority", ClusterKind::Compose, Some(3)).contains("--nodes 5"));
        assert!(refused("kill-leader", ClusterKind::Compose, Some(4)).contains("has 3 or 5 brokers"));
        assert!(refused("kill-leader", ClusterKind::Compose, Some(7)).contains("--nodes 7"));
        for scenario in SCENARIOS {
            for cluster in scenario.clusters() {
                assert_eq!(scenario.check(*cluster, Some(5)), Ok(()), "{}", scenario.name);
            }
        }
        assert_eq!(parse("isolate-leader").unwrap().check(ClusterKind::Compose, Some(3)), Ok(()));
        assert_eq!(parse("ring").unwrap().check(ClusterKind::Compose, None), Ok(()), "somebody's own");
    }

    #[test]
    fn a_run_has_the_least_brokers_that_are_enough_for_it_and_that_the_cluster_can_have() {
        let on = |name: &str, cluster, wanted| parse(name).unwrap().brokers_on(cluster, wanted);
        assert_eq!(on("kill-leader", ClusterKind::Local, 1), 1);
        assert_eq!(on("ring", ClusterKind::Local, 3), 5);
        assert_eq!(on("kill-leader", ClusterKind::Compose, 1), 3);
        assert_eq!(on("kill-leader", ClusterKind::Compose, 4), 5);
        assert_eq!(on("ring", ClusterKind::Compose, 3), 5);
        assert_eq!(on("kill-leader", ClusterKind::Compose, 7), 7);
    }
}
