//! The system clock of a node, and its comparison with the others. The nodes read each other's profiles directly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use ledgermq_broker::execution::agreement::{Agreement, ClockRecord};
use ledgermq_common::clock::{Clock, UnixMillis};
use ledgermq_common::steady_clock::{SteadyClock, TimeSource};
use ledgermq_common::{GroupId, NodeId};
use parking_lot::Mutex;

use super::witness::TrueClock;
use super::{Cluster, GROUPS, NODES};
use crate::workload::node_number;

/// Shorter than every error of a clock.
pub const RETENTION_S: u64 = 3_600;
const INTERVAL: Duration = Duration::from_millis(500);
const ROUND_TRIP: Duration = Duration::from_millis(10);

/// The clock of nodes that compare none. Simulated time stands still while code runs, so a test lets some pass here.
#[derive(Debug, Default)]
pub struct CommonClock {
    ahead_ms: AtomicU64,
    /// The readings before the next step, and its milliseconds.
    pub step: Mutex<Option<(u32, u64)>>,
}

impl Clock for CommonClock {
    fn now(&self) -> UnixMillis {
        let mut step = self.step.lock();
        match step.take() {
            Some((0, ms)) => _ = self.ahead_ms.fetch_add(ms, Ordering::Relaxed),
            later => *step = later.map(|(readings, ms)| (readings - 1, ms)),
        }
        TrueClock.now().saturating_add_ms(self.ahead_ms.load(Ordering::Relaxed))
    }
}

/// It outlives the process.
#[derive(Debug, Default)]
pub struct MachineClock {
    pub ahead_ms: AtomicI64,
    record: Mutex<Option<ClockRecord>>,
}

impl TimeSource for MachineClock {
    fn system(&self) -> UnixMillis {
        UnixMillis(TrueClock.now().get().saturating_add_signed(self.ahead_ms.load(Ordering::Relaxed)))
    }

    fn elapsed(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_default()
    }
}

pub fn start(cluster: &Arc<Cluster>, index: usize) -> Arc<Agreement> {
    let machine = &cluster.nodes[index].clock;
    let settings = [("topics.retention_s".to_owned(), RETENTION_S.to_string())].into();
    let (clock, record) = (SteadyClock::over(machine.clone()), machine.record.lock().clone());
    let agreement = Arc::new(Agreement::new(NodeId(node_number(index)), clock, settings, record));
    tokio::spawn(compare(Arc::clone(cluster), index, Arc::clone(&agreement)));
    agreement
}

async fn compare(cluster: Arc<Cluster>, index: usize, agreement: Arc<Agreement>) {
    let id = |node| NodeId(node_number(node));
    let hosted = GROUPS.into_iter().filter(|(_, members)| members.contains(&index));
    let voters = BTreeMap::from_iter(hosted.map(|(group, members)| (GroupId(group), members.map(id).into())));
    loop {
        tokio::time::sleep(INTERVAL).await;
        for peer in (0..NODES).filter(|peer| *peer != index) {
            if let Some(of_peer) = cluster.nodes[peer].agreement() {
                agreement.hear(id(peer), of_peer.profile(), ROUND_TRIP);
            }
        }
        agreement.note_all_asked();
        agreement.decide(voters.clone(), &Vec::from_iter((0..NODES).map(id)));
        if let Some(record) = agreement.record() {
            agreement.note_saved(&record);
            *cluster.nodes[index].clock.record.lock() = Some(record);
        }
    }
}
