//! Deliveries of which this node knows that they were passed on to their client.
//!
//! In memory only, for leases that are renewed by the server. Remembered for longer than the first lease lasts; afterwards
//! the renewal itself is the proof. [`renewal`](super::renewal) says how a new leader learns of them.

use std::time::Duration;

use hashbrown::{HashMap, HashSet};
use ledgermq_edge::request::validate::AUTO_RENEW_LEASE_MS;
use ledgermq_state::DeliveryEpoch;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a generation collects; what it holds is remembered for as long again.
const GENERATION: Duration = Duration::from_millis(2 * AUTO_RENEW_LEASE_MS);
/// In one generation. Beyond that deliveries are not remembered, and their leases end once.
const ARRIVED_MAX: usize = 4_000_000;

#[derive(Debug)]
pub(super) struct Arrivals(Mutex<Generations>);

#[derive(Debug)]
pub(crate) struct Generations {
    began: Instant,
    current: HashSet<DeliveryEpoch>,
    former: HashSet<DeliveryEpoch>,
    /// Deliveries that went out more than once, and which time was the last.
    repeated: HashMap<DeliveryEpoch, Transmission>,
}

/// One answer that a delivery went out with; the first one of each is number 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(super) struct Transmission(u64);

/// No further response may have the delivery.
const RELEASED: Transmission = Transmission(u64::MAX);

/// Who repeats a receive under its attempt id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Repeater {
    Client,
    /// A node that releases what a lost leader granted to an abandoned poll. The client may have retried that poll
    /// through another node, and then keeps its deliveries.
    Cleanup,
}

impl Default for Arrivals {
    fn default() -> Self {
        let (current, former) = (HashSet::new(), HashSet::new());
        Self(Mutex::new(Generations { began: Instant::now(), current, former, repeated: HashMap::new() }))
    }
}

impl Arrivals {
    pub fn arrived(&self, deliveries: impl Iterator<Item = DeliveryEpoch>) {
        let mut generations = self.0.lock();
        generations.turn();
        let room = ARRIVED_MAX.saturating_sub(generations.current.len());
        generations.current.extend(deliveries.take(room));
    }

    pub fn contains(&self, delivery: DeliveryEpoch) -> bool {
        let generations = self.0.lock();
        generations.current.contains(&delivery) || generations.former.contains(&delivery)
    }

    /// Starts another response with these deliveries, so that the fate of earlier responses no longer matters.
    /// Returns `None` for each delivery that the response must leave out.
    pub fn repeat(
        &self,
        deliveries: impl Iterator<Item = DeliveryEpoch>,
        by: Repeater,
    ) -> Vec<Option<Transmission>> {
        let mut generations = self.0.lock();
        let repeat = |delivery| {
            let last = generations.repeated.entry(delivery).or_default();
            let is_taken = *last == RELEASED || (by == Repeater::Cleanup && *last != Transmission::default());
            (!is_taken).then(|| {
                last.0 += 1;
                *last
            })
        };
        deliveries.map(repeat).collect()
    }

    /// Returns for each delivery whether it may be released, because no later response has it. No retry gets such
    /// a delivery afterwards, even before the release is applied.
    pub fn release(&self, deliveries: impl Iterator<Item = (DeliveryEpoch, Transmission)>) -> Vec<bool> {
        let mut generations = self.0.lock();
        let release = |(delivery, transmission)| {
            let last = generations.repeated.entry(delivery).or_default();
            let is_last = *last == transmission;
            if is_last {
                *last = RELEASED;
            }
            is_last
        };
        deliveries.map(release).collect()
    }

    pub fn last_transmission(&self, delivery: DeliveryEpoch) -> Transmission {
        self.0.lock().repeated.get(&delivery).copied().unwrap_or_default()
    }

    /// Forgets what is old.
    pub fn sweep(&self) {
        self.0.lock().turn();
    }
}

impl Generations {
    fn turn(&mut self) {
        if self.began.elapsed() >= GENERATION {
            self.began = Instant::now();
            self.former = std::mem::take(&mut self.current);
            // Those of the last moments may be needed for some seconds more; without them a delivery that
            // was repeated just now may come once too often.
            self.repeated.clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delivery_is_either_released_or_returned_to_the_retry_of_its_client() {
        let arrivals = Arrivals::default();
        let repeat = |epoch, by| arrivals.repeat([DeliveryEpoch(epoch)].into_iter(), by)[0];
        let release =
            |epoch, transmission| arrivals.release([(DeliveryEpoch(epoch), transmission)].into_iter())[0];

        assert!(repeat(1, Repeater::Client).is_some());
        assert_eq!(repeat(1, Repeater::Cleanup), None, "the client has it");

        let cleanup = repeat(2, Repeater::Cleanup).expect("nobody has it");
        assert!(repeat(2, Repeater::Client).is_some());
        assert!(!release(2, cleanup), "the client has it");

        assert!(release(3, repeat(3, Repeater::Cleanup).expect("nobody has it")));
        assert_eq!(repeat(3, Repeater::Client), None, "its release is in flight");
    }

    #[tokio::test(start_paused = true)]
    async fn an_arrival_is_known_for_longer_than_the_first_lease_and_then_forgotten() {
        let arrivals = Arrivals::default();
        tokio::time::advance(GENERATION - Duration::from_millis(1)).await;
        arrivals.arrived([DeliveryEpoch(7)].into_iter());
        tokio::time::advance(Duration::from_millis(AUTO_RENEW_LEASE_MS)).await;
        arrivals.sweep();
        assert!(arrivals.contains(DeliveryEpoch(7)), "its lease is renewed for the first time now");
        assert!(!arrivals.contains(DeliveryEpoch(8)));
        for _ in 0..2 {
            tokio::time::advance(GENERATION).await;
            arrivals.sweep();
        }
        assert!(!arrivals.contains(DeliveryEpoch(7)));
        assert!(arrivals.0.lock().former.is_empty());
    }
}
