//! Draws an episode from its seed, without I/O. Fewer steps of the same seed are a prefix of more steps.
//!
//! The cluster is healthy before each step, and a step stays within what a group can survive:
//!
//! | Step | Precondition |
//! |---|---|
//! | a disk is lost, rolled back or corrupted; a dead node is removed; a kill during a command | three nodes |
//! | a snapshot is damaged | the group's log was purged, so the replica depends on the snapshot |
//! | anything but kills, copies and the upgrade itself | no node runs an older release |
//! | anything that a feature level brings | the level was raised |

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use clap::ValueEnum;
use ledgermq_faultnet::Dice;

const NODES_MAX: usize = 4;
const GROUPS_MAX: u32 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Kind {
    AddNode,
    RemoveNode,
    ReplaceNode,
    UpdateConfigs,
    AddGroup,
    Backup,
    Restore,
    Recover,
    Upgrade,
    Downgrade,
    RaiseLevel,
    Secure,
    Purge,
    Kill,
    LoseDisk,
    CopyDisk,
    RollBackDisk,
    DamageSnapshot,
    DamageLogs,
    SlowDisks,
    ColdRollBack,
    RestoreTwice,
    TrialRestore,
    RecoverTwice,
}

impl Display for Kind {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        self.to_possible_value().map_or(Ok(()), |value| f.write_str(value.get_name()))
    }
}

/// A node is killed while a command runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interruption {
    pub node: u64,
    pub after_ms: u64,
}

/// A new node, and the member whose configuration it copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Newcomer {
    pub node: u64,
    pub like: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SnapshotDamage {
    Header,
    Body,
    Deleted,
    AllDeleted,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    AddNode {
        new: Newcomer,
        kill: Option<Interruption>,
    },
    RemoveNode {
        node: u64,
        is_dead: bool,
    },
    ReplaceNode {
        old: u64,
        new: Newcomer,
        is_dead: bool,
        kill: Option<Interruption>,
    },
    UpdateConfigs,
    AddGroup,
    Backup {
        is_full: bool,
        kill: Option<Interruption>,
    },
    Restore {
        nodes: u64,
    },
    /// All other nodes lose their disks, except that `stale` comes back later with its old one.
    Recover {
        survivor: u64,
        stale: Option<u64>,
    },
    Upgrade,
    Downgrade,
    RaiseLevel,
    Secure,
    Purge {
        group: u32,
    },
    Kill {
        nodes: Vec<u64>,
    },
    LoseDisk {
        node: u64,
    },
    CopyDisk {
        node: u64,
    },
    RollBackDisk {
        node: u64,
    },
    DamageSnapshot {
        node: u64,
        group: u32,
        damage: SnapshotDamage,
    },
    /// Group 1 on the first node, group 2 on the second.
    DamageLogs {
        nodes: Vec<u64>,
    },
    SlowDisks {
        sync_ms: u64,
    },
    /// The disk is rolled back while all nodes are down, and they start in this order.
    ColdRollBack {
        node: u64,
        order: Vec<u64>,
    },
    RestoreTwice {
        order: Vec<u64>,
    },
    TrialRestore,
    RecoverTwice {
        survivor: u64,
        rival: u64,
    },
}

impl Step {
    pub fn kind(&self) -> Kind {
        match self {
            Self::AddNode { .. } => Kind::AddNode,
            Self::RemoveNode { .. } => Kind::RemoveNode,
            Self::ReplaceNode { .. } => Kind::ReplaceNode,
            Self::UpdateConfigs => Kind::UpdateConfigs,
            Self::AddGroup => Kind::AddGroup,
            Self::Backup { .. } => Kind::Backup,
            Self::Restore { .. } => Kind::Restore,
            Self::Recover { .. } => Kind::Recover,
            Self::Upgrade => Kind::Upgrade,
            Self::Downgrade => Kind::Downgrade,
            Self::RaiseLevel => Kind::RaiseLevel,
            Self::Secure => Kind::Secure,
            Self::Purge { .. } => Kind::Purge,
            Self::Kill { .. } => Kind::Kill,
            Self::LoseDisk { .. } => Kind::LoseDisk,
            Self::CopyDisk { .. } => Kind::CopyDisk,
            Self::RollBackDisk { .. } => Kind::RollBackDisk,
            Self::DamageSnapshot { .. } => Kind::DamageSnapshot,
            Self::DamageLogs { .. } => Kind::DamageLogs,
            Self::SlowDisks { .. } => Kind::SlowDisks,
            Self::ColdRollBack { .. } => Kind::ColdRollBack,
            Self::RestoreTwice { .. } => Kind::RestoreTwice,
            Self::TrialRestore => Kind::TrialRestore,
            Self::RecoverTwice { .. } => Kind::RecoverTwice,
        }
    }

    /// The nodes whose data the step creates or changes.
    pub fn affected(&self) -> Vec<u64> {
        match self {
            Self::AddNode { new, .. } | Self::ReplaceNode { new, .. } => vec![new.node],
            Self::LoseDisk { node } | Self::RollBackDisk { node } | Self::DamageSnapshot { node, .. } => {
                vec![*node]
            }
            Self::Kill { nodes } | Self::DamageLogs { nodes } => nodes.clone(),
            Self::Restore { nodes } => (1..=*nodes).collect(),
            Self::Recover { survivor, stale } => stale.iter().chain([survivor]).copied().collect(),
            Self::ColdRollBack { order, .. } | Self::RestoreTwice { order } => order.clone(),
            Self::RecoverTwice { survivor, rival } => vec![*survivor, *rival],
            _ => Vec::new(),
        }
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let dead = |is_dead: &bool| if *is_dead { " (dead)" } else { "" };
        write!(f, "{}", self.kind())?;
        match self {
            Self::AddNode { new, .. } => write!(f, " {}", new.node),
            Self::RemoveNode { node, is_dead } => write!(f, " {node}{}", dead(is_dead)),
            Self::ReplaceNode { old, new, is_dead, .. } => {
                write!(f, " {old}{} by {}", dead(is_dead), new.node)
            }
            Self::Restore { nodes } => write!(f, " into {nodes} node(s)"),
            Self::Recover { survivor, stale: None } => write!(f, " from {survivor}"),
            Self::Recover { survivor, stale: Some(stale) } => write!(f, " from {survivor}, {stale} returns"),
            Self::Purge { group } => write!(f, " group-{group}"),
            Self::Kill { nodes } | Self::DamageLogs { nodes } => write!(f, " {nodes:?}"),
            Self::LoseDisk { node } | Self::CopyDisk { node } | Self::RollBackDisk { node } => {
                write!(f, " {node}")
            }
            Self::DamageSnapshot { node, group, damage } => write!(f, " {node}, group-{group}, {damage:?}"),
            Self::SlowDisks { sync_ms } => write!(f, " {sync_ms} ms"),
            Self::ColdRollBack { node, order } => write!(f, " {node}, starting {order:?}"),
            Self::RestoreTwice { order } => write!(f, " on {order:?}"),
            Self::RecoverTwice { survivor, rival } => write!(f, " from {survivor} and {rival}"),
            _ => Ok(()),
        }?;
        match self {
            Self::AddNode { kill: Some(kill), .. }
            | Self::ReplaceNode { kill: Some(kill), .. }
            | Self::Backup { kill: Some(kill), .. } => write!(f, ", killing {}", kill.node),
            _ => Ok(()),
        }
    }
}

/// The cluster that an episode starts with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Start {
    pub nodes: u64,
    pub groups: u32,
    /// An index into the older binaries.
    pub older: Option<usize>,
    /// The data directories are on faultfs, which costs CPU time. Only slow disks need it.
    pub has_faulty_disks: bool,
}

impl Display for Start {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write!(f, "{} node(s), {} group(s)", self.nodes, self.groups)?;
        if let Some(older) = self.older {
            write!(f, ", older binary {}", older + 1)?;
        }
        f.write_str(if self.has_faulty_disks { ", on faultfs" } else { "" })
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Plan {
    pub start: Start,
    pub steps: Vec<Step>,
}

impl Plan {
    pub fn draw(seed: u64, steps: u32, older_binaries: usize, without: &[Kind]) -> Self {
        let mut dice = Dice::new(seed);
        let start = Start {
            nodes: if dice.below(2) == 0 { 1 } else { 3 },
            groups: if dice.below(2) == 0 && !without.contains(&Kind::AddGroup) { 1 } else { GROUPS_MAX },
            older: Some(dice.below(3 * older_binaries as u64 + 1) as usize).filter(|at| *at < older_binaries),
            has_faulty_disks: dice.below(4) == 0 && !without.contains(&Kind::SlowDisks),
        };
        let mut model = Model {
            dice,
            nodes: (1..=start.nodes).collect(),
            last_node: start.nodes,
            groups: start.groups,
            release: if start.older.is_some() { Release::Older } else { Release::Raised },
            has_faulty_disks: start.has_faulty_disks,
            is_secure: false,
            are_configs_stale: false,
            purged: BTreeSet::new(),
            copied: BTreeSet::new(),
        };
        let steps = (0..steps).map_while(|_| model.kind(without).map(|kind| model.step(kind))).collect();
        Self { start, steps }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    Older,
    /// The binary under test at the older release's feature level.
    Upgraded,
    Raised,
}

/// The cluster after the steps that were drawn so far.
struct Model {
    dice: Dice,
    nodes: BTreeSet<u64>,
    last_node: u64,
    groups: u32,
    release: Release,
    has_faulty_disks: bool,
    is_secure: bool,
    are_configs_stale: bool,
    purged: BTreeSet<u32>,
    /// Nodes of whose disk there is a copy.
    copied: BTreeSet<u64>,
}

impl Model {
    /// 0 if the step's precondition does not hold.
    fn weight(&self, kind: Kind) -> u64 {
        let nodes = self.nodes.len();
        let (is_redundant, is_raised) = (nodes >= 3, self.release == Release::Raised);
        let is_upgraded = self.release != Release::Older;
        let (is_possible, weight) = match kind {
            Kind::AddNode => (is_raised && nodes < NODES_MAX, if is_redundant { 2 } else { 40 }),
            Kind::RemoveNode => (is_raised && nodes > 1, if nodes == NODES_MAX { 12 } else { 2 }),
            Kind::ReplaceNode => (is_raised, 5),
            Kind::UpdateConfigs => (self.are_configs_stale, 1),
            Kind::AddGroup => (is_raised && self.groups < GROUPS_MAX, 25),
            Kind::Backup => (is_upgraded, 4),
            Kind::Restore => (is_raised, 2),
            Kind::TrialRestore => (is_raised, 3),
            Kind::Recover | Kind::RecoverTwice | Kind::RestoreTwice => (is_raised && is_redundant, 3),
            Kind::Upgrade => (!is_upgraded, 20),
            Kind::Downgrade => (self.release == Release::Upgraded, 10),
            Kind::RaiseLevel => (self.release == Release::Upgraded, 20),
            Kind::Secure => (is_raised && !self.is_secure, 2),
            Kind::Purge => (is_upgraded && self.purged.is_empty(), 6),
            Kind::Kill => (true, 4),
            Kind::LoseDisk => (is_upgraded && is_redundant, 6),
            Kind::CopyDisk => (self.copied.is_empty(), 8),
            Kind::RollBackDisk | Kind::ColdRollBack => {
                (is_raised && is_redundant && !self.copied.is_empty(), 10)
            }
            Kind::DamageSnapshot => (is_upgraded && is_redundant && !self.purged.is_empty(), 10),
            Kind::DamageLogs => (is_upgraded && is_redundant, 3),
            Kind::SlowDisks => (is_upgraded && self.has_faulty_disks, 10),
        };
        if is_possible { weight } else { 0 }
    }

    /// `None` if no step is possible.
    fn kind(&mut self, without: &[Kind]) -> Option<Kind> {
        let allowed = Kind::value_variants().iter().copied().filter(|kind| !without.contains(kind));
        let lots: Vec<Kind> = allowed.flat_map(|kind| (0..self.weight(kind)).map(move |_| kind)).collect();
        lots.get(self.dice.below(lots.len() as u64) as usize).copied()
    }

    fn step(&mut self, kind: Kind) -> Step {
        let node = pick(&mut self.dice, &self.nodes);
        match kind {
            Kind::AddNode => Step::AddNode { kill: self.interruption(), new: self.newcomer() },
            Kind::RemoveNode => Step::RemoveNode { node, is_dead: self.remove(node, self.nodes.len()) },
            Kind::ReplaceNode => {
                let (before, kill, new) = (self.nodes.len(), self.interruption(), self.newcomer());
                let is_dead = self.remove(node, before);
                Step::ReplaceNode { old: node, new, is_dead, kill: kill.filter(|_| !is_dead) }
            }
            Kind::UpdateConfigs => {
                self.are_configs_stale = false;
                Step::UpdateConfigs
            }
            Kind::AddGroup => {
                self.groups += 1;
                Step::AddGroup
            }
            Kind::Backup => Step::Backup { is_full: self.dice.below(3) == 0, kill: self.interruption() },
            Kind::Restore => {
                let nodes = if self.dice.below(4) == 0 { 1 } else { 3 };
                (self.nodes, self.last_node, self.are_configs_stale) = ((1..=nodes).collect(), nodes, false);
                self.copied.clear();
                Step::Restore { nodes }
            }
            Kind::Recover => {
                let other = pick(&mut self.dice, &self.nodes);
                self.copied.clear();
                Step::Recover { survivor: node, stale: Some(other).filter(|other| *other != node) }
            }
            Kind::Upgrade => self.move_to(Release::Upgraded, Step::Upgrade),
            Kind::Downgrade => self.move_to(Release::Older, Step::Downgrade),
            Kind::RaiseLevel => self.move_to(Release::Raised, Step::RaiseLevel),
            Kind::Secure => {
                self.is_secure = true;
                Step::Secure
            }
            Kind::Purge => {
                let group = pick(&mut self.dice, &(1..=self.groups).collect());
                self.purged.insert(group);
                Step::Purge { group }
            }
            Kind::Kill if self.dice.below(3) == 0 => {
                Step::Kill { nodes: self.nodes.iter().copied().collect() }
            }
            Kind::Kill => Step::Kill { nodes: vec![node] },
            // The oldest node has the most outdated configuration.
            Kind::LoseDisk if self.dice.below(3) == 0 => {
                Step::LoseDisk { node: self.nodes.first().copied().unwrap_or(node) }
            }
            Kind::LoseDisk => Step::LoseDisk { node },
            Kind::CopyDisk => {
                self.copied.insert(node);
                Step::CopyDisk { node }
            }
            Kind::RollBackDisk => Step::RollBackDisk { node: self.copied.pop_first().unwrap_or(node) },
            Kind::DamageSnapshot => {
                let damage = match self.dice.below(4) {
                    0 => SnapshotDamage::Header,
                    1 => SnapshotDamage::Body,
                    2 => SnapshotDamage::Deleted,
                    _ => SnapshotDamage::AllDeleted,
                };
                Step::DamageSnapshot { node, group: pick(&mut self.dice, &self.purged), damage }
            }
            Kind::DamageLogs => {
                let victims = self.nodes.iter().copied().cycle().skip_while(|other| *other != node);
                Step::DamageLogs { nodes: victims.take(self.groups as usize).collect() }
            }
            Kind::SlowDisks => Step::SlowDisks { sync_ms: 100 * (1 + self.dice.below(5)) },
            Kind::ColdRollBack => {
                Step::ColdRollBack { node: self.copied.pop_first().unwrap_or(node), order: self.shuffled() }
            }
            Kind::RestoreTwice => {
                self.copied.clear();
                Step::RestoreTwice { order: self.shuffled() }
            }
            Kind::TrialRestore => Step::TrialRestore,
            Kind::RecoverTwice => {
                self.copied.clear();
                let rival = self.shuffled().into_iter().find(|other| *other != node).unwrap_or(node);
                Step::RecoverTwice { survivor: node, rival }
            }
        }
    }

    fn shuffled(&mut self) -> Vec<u64> {
        let mut left = self.nodes.clone();
        std::iter::from_fn(|| left.take(&pick(&mut self.dice, &left))).take(self.nodes.len()).collect()
    }

    fn move_to(&mut self, release: Release, step: Step) -> Step {
        self.release = release;
        step
    }

    fn newcomer(&mut self) -> Newcomer {
        let like = pick(&mut self.dice, &self.nodes);
        self.last_node += 1;
        self.nodes.insert(self.last_node);
        self.are_configs_stale = true;
        Newcomer { node: self.last_node, like }
    }

    /// Returns whether the node dies before its removal from a cluster of `nodes`.
    fn remove(&mut self, node: u64, nodes: usize) -> bool {
        self.nodes.remove(&node);
        self.copied.remove(&node);
        self.are_configs_stale = true;
        self.dice.below(2) == 0 && nodes >= 3
    }

    fn interruption(&mut self) -> Option<Interruption> {
        let kill = Interruption { node: pick(&mut self.dice, &self.nodes), after_ms: self.dice.below(600) };
        (self.dice.below(2) == 0 && self.nodes.len() >= 3).then_some(kill)
    }
}

fn pick<T: Copy + Default>(dice: &mut Dice, from: &BTreeSet<T>) -> T {
    from.iter().nth(dice.below(from.len() as u64) as usize).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twenty_episodes_have_every_kind_of_step_except_the_excluded() {
        let kinds = |without: &[Kind]| -> BTreeSet<Kind> {
            (0..20).flat_map(|seed| Plan::draw(seed, 14, 1, without).steps).map(|step| step.kind()).collect()
        };
        assert!(kinds(&[]).iter().eq(Kind::value_variants()), "{:?}", kinds(&[]));
        let left = kinds(&[Kind::Purge]);
        assert!(!left.contains(&Kind::Purge) && !left.contains(&Kind::DamageSnapshot), "{left:?}");
    }

    #[test]
    fn a_shorter_replay_runs_the_first_steps_of_the_episode() {
        for seed in 0..100 {
            let (short, long) = (Plan::draw(seed, 5, 2, &[]), Plan::draw(seed, 14, 2, &[]));
            assert_eq!((short.start, &short.steps[..]), (long.start, &long.steps[..5]));
        }
    }
}
