//! Sees every entry when its first replica applies it.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use ledgermq_common::clock::{Clock, UnixMillis};
use ledgermq_common::{FeatureLevel, LogIndex, PhysicalOffset};
use ledgermq_raft_store::machine::RecoveredLog;
use ledgermq_raft_store::{AnyAnswer, AppliedEntry, ApplyError, EntryId, SnapshotReader, StateMachine};
use ledgermq_state::command::RecordCut;
use ledgermq_state::{BrokerState, Command};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::eviction::bucket::Bucket;
use super::{Crash, NODES, Report, TICK_MS, Victim};

/// Prefixes of the commands that clients and periodic tasks cause.
const NOT_STEPS: [&str; 9] = [
    "SuspendDelivery",
    "HandOverSends",
    "Append",
    "Lease",
    "Ack",
    "DeliverySteps",
    "SendSteps",
    "RecordCut",
    "NoteDeed",
];

/// The same on all nodes, so that stamps give the true order of proposals.
#[derive(Debug)]
pub struct TrueClock;

impl Clock for TrueClock {
    fn now(&self) -> UnixMillis {
        let elapsed = turmoil::sim_elapsed().unwrap_or_default();
        UnixMillis(1_800_000_000_000 + u64::try_from(elapsed.as_millis()).expect("a short run"))
    }
}

pub struct Witness {
    crash: Crash,
    /// The check of the cuts needs them.
    pub has_true_stamps: bool,
    /// Its name, and the node that was asked.
    operation: Option<(&'static str, usize)>,
    steps: Vec<String>,
    /// When each entry was proposed and first applied, by group and index.
    times: BTreeMap<(u32, u64), (UnixMillis, UnixMillis)>,
    pub victims: Vec<usize>,
    /// The operation is in a log.
    pub is_recorded: bool,
    pub violation: Option<String>,
    pub report: Report,
}

impl Witness {
    pub fn new(crash: Crash, has_true_stamps: bool) -> Self {
        let (steps, times, victims, report) = Default::default();
        Self {
            crash,
            has_true_stamps,
            operation: None,
            steps,
            times,
            victims,
            violation: None,
            is_recorded: false,
            report,
        }
    }

    pub fn begin(&mut self, operation: &'static str, requester: usize) {
        self.operation = Some((operation, requester));
        self.steps.clear();
        self.is_recorded = false;
    }

    pub fn story(&self) -> String {
        let (crash, steps) = (self.crash, self.steps[..self.steps.len().min(60)].join("\n"));
        self.operation.map(|of| format!("\nsteps of {of:?}, with {crash:?}:\n{steps}")).unwrap_or_default()
    }

    fn applied(&mut self, node: usize, group: u32, entry: &AppliedEntry, state: &BrokerState) {
        let (index, now) = (entry.id.index.get(), TrueClock.now());
        if self.times.contains_key(&(group, index)) {
            return;
        }
        let (proposed, command) = Command::decode(&entry.payload).expect("a command");
        self.times.insert((group, index), (proposed, now));
        let kind = Command::required_level(&entry.payload).expect("a command").command;
        let event = format!("{now}: {kind} is entry {index} of group {group}, on node {node}");
        self.report.trace_hash = xxh3_64_with_seed(event.as_bytes(), self.report.trace_hash);
        if let Command::RecordCut(cut) = command
            && self.has_true_stamps
        {
            self.check(&cut);
        }
        let is_step = !NOT_STEPS.iter().any(|prefix| kind.starts_with(prefix));
        let Some((operation, requester)) = self.operation.filter(|_| is_step) else { return };
        self.steps.push(event);
        // Apply skips a plan that is outdated.
        self.is_recorded |=
            kind == "AdvanceRemoval" || (kind == "BeginOperation" && !state.open_operations().is_empty());
        if self.steps.len() == self.crash.after_step {
            self.report.crashes.push((operation, kind));
            self.victims = match self.crash.victim {
                Victim::Leader => vec![node],
                Victim::Requester => vec![requester],
                Victim::All => (0..NODES).collect(),
            };
        }
    }

    /// No entry outside a cut may have been visible before an entry inside it was proposed.
    fn check(&mut self, cut: &RecordCut) {
        self.report.cuts += 1;
        let ends = || cut.ends.iter().map(|(group, (_, index))| (*group, *index));
        let inside =
            ends().filter_map(|(group, end)| self.times.range((group, 0)..=(group, end)).next_back());
        let outside =
            ends().filter_map(|(group, end)| self.times.range((group, end + 1)..(group + 1, 0)).next());
        if let Some((proposed, effect)) = inside.map(|(entry, (proposed, _))| (*proposed, entry)).max()
            && let Some((visible, cause)) = outside.map(|(entry, (_, applied))| (*applied, entry)).min()
            && visible.saturating_add_ms(TICK_MS) < proposed
        {
            self.violation =
                Some(format!("{cut:?} has entry {effect:?} but not the earlier entry {cause:?}"));
        }
    }
}

pub struct Witnessed {
    pub node: usize,
    pub group: u32,
    pub state: Arc<BrokerState>,
    pub witness: Arc<Mutex<Witness>>,
    pub bucket: Option<Arc<Mutex<Bucket>>>,
}

impl StateMachine for Witnessed {
    fn apply(&self, entries: &[AppliedEntry], answers: &mut Vec<AnyAnswer>) -> Result<(), ApplyError> {
        for entry in entries {
            self.state.apply(std::slice::from_ref(entry), answers)?;
            self.witness.lock().applied(self.node, self.group, entry, &self.state);
            self.bucket.iter().for_each(|bucket| bucket.lock().applied(self.node, entry, &self.state));
        }
        Ok(())
    }

    fn recover(&self, log: &dyn RecoveredLog) -> io::Result<()> {
        self.state.recover(log)
    }

    fn applied(&self) -> Option<EntryId> {
        self.state.applied()
    }

    fn log_flushed(&self, flushed: LogIndex) {
        self.state.log_flushed(flushed);
    }

    fn snapshot(&self) -> io::Result<(Option<EntryId>, SnapshotReader)> {
        self.state.snapshot()
    }

    fn restore(&self, applied: EntryId, snapshot: SnapshotReader) -> io::Result<()> {
        self.state.restore(applied, snapshot)
    }

    fn prefix_bytes(&self, snapshot: SnapshotReader) -> io::Result<u64> {
        self.state.prefix_bytes(snapshot)
    }

    fn copy_prefix(&self, snapshot: SnapshotReader) -> io::Result<Option<(SnapshotReader, u64)>> {
        self.state.copy_prefix(snapshot)
    }

    fn feature_level(&self) -> FeatureLevel {
        self.state.feature_level()
    }

    fn retained_from(&self) -> PhysicalOffset {
        self.state.retained_from()
    }
}
