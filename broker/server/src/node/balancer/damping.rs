//! When a node may give or take a leadership.

use std::collections::BTreeMap;
use std::time::Duration;

use ledgermq_common::Term;
use tokio::time::Instant;

use crate::config::BalancerSection;

/// The wait of a node doubles with each lost leadership, at most so often.
const DOUBLINGS_MAX: u32 = 6;

pub struct Damping {
    settle: Duration,
    hold: Duration,
    /// The groups that this node leads or expects to lead, each with its term and the time when that was first seen.
    led: BTreeMap<u32, (Option<Term>, Instant)>,
    pins: BTreeMap<u32, (Term, Instant)>,
    healthy_since: Instant,
    losses: u32,
    /// When an operator moved a leadership away from this node.
    relieved_at: Option<Instant>,
}

impl Damping {
    pub fn new(config: &BalancerSection) -> Self {
        Self {
            settle: Duration::from_millis(config.settle_ms),
            hold: Duration::from_secs(config.transfer_hold_s),
            led: BTreeMap::new(),
            pins: BTreeMap::new(),
            healthy_since: Instant::now(),
            losses: 0,
            relieved_at: None,
        }
    }

    /// `leads` has the term of each group that this node leads now.
    pub fn observe(&mut self, leads: &BTreeMap<u32, Term>, is_healthy: bool) {
        let (before, now) = (std::mem::take(&mut self.led), Instant::now());
        if now - self.healthy_since > self.settle * (2 << DOUBLINGS_MAX) {
            self.losses = 0;
        }
        let has_lost = before.keys().any(|group| !leads.contains_key(group));
        self.losses = DOUBLINGS_MAX.min(self.losses + u32::from(has_lost));
        if has_lost || !is_healthy {
            self.healthy_since = now;
        }
        for (group, term) in leads {
            let same = before.get(group).copied().filter(|(known, _)| *known == Some(*term));
            self.led.insert(*group, same.unwrap_or((Some(*term), now)));
        }
    }

    /// A transfer to this node was started. If it has failed, that counts as a loss.
    pub fn expect(&mut self, group: u32) {
        self.led.insert(group, (None, Instant::now()));
    }

    /// The group is given away, which is no loss.
    pub fn release(&mut self, group: u32) {
        self.led.remove(&group);
    }

    /// An operator moved the group away from this node.
    pub fn relieve(&mut self, group: u32) {
        self.release(group);
        self.relieved_at = Some(Instant::now());
    }

    /// An operator chose this node as the leader of `term`.
    pub fn pin(&mut self, group: u32, term: Term) {
        self.pins.insert(group, (term, Instant::now()));
        self.relieved_at = None;
    }

    pub fn is_pinned(&self, group: u32, term: Term) -> bool {
        self.pins.get(&group).is_some_and(|(pinned, at)| *pinned == term && at.elapsed() < self.hold)
    }

    /// All its leaderships must have settled, or the home group could go in place of a newer one.
    pub fn may_give(&self, group: u32, term: Term) -> bool {
        !self.is_pinned(group, term)
            && self.led.get(&group).is_some_and(|(led, _)| *led == Some(term))
            && self.led.values().all(|(_, since)| since.elapsed() >= self.settle)
    }

    pub fn may_take(&self) -> bool {
        self.healthy_since.elapsed() >= self.settle * (1 << self.losses)
            && self.relieved_at.is_none_or(|at| at.elapsed() >= self.hold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn damping() -> Damping {
        Damping::new(&BalancerSection { transfer_hold_s: 100, ..BalancerSection::default() })
    }

    async fn seconds_until(is_true: impl Fn() -> bool) -> u64 {
        let began = Instant::now();
        while !is_true() {
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        began.elapsed().as_secs()
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_keeps_losing_leaderships_waits_longer_each_time() {
        let mut damping = damping();
        for expected in [30, 60, 120, 240, 480, 960, 1_920, 1_920] {
            assert_eq!(seconds_until(|| damping.may_take()).await, expected);
            damping.expect(1);
            damping.observe(&BTreeMap::new(), true);
        }
        tokio::time::advance(Duration::from_secs(4_000)).await;
        damping.observe(&BTreeMap::new(), false);
        assert_eq!(seconds_until(|| damping.may_take()).await, 30);
    }

    #[tokio::test(start_paused = true)]
    async fn a_transfer_holds_for_its_term_and_keeps_groups_off_the_former_leader() {
        let mut damping = damping();
        for (term, expected) in [(Term(1), 100), (Term(2), 30)] {
            damping.pin(1, Term(1));
            damping.observe(&[(1, term)].into(), true);
            assert_eq!(seconds_until(|| damping.may_give(1, term)).await, expected);
        }
        damping.relieve(1);
        assert_eq!(seconds_until(|| damping.may_take()).await, 100);
    }
}
