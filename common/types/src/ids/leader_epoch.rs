//! Leader epochs: Raft terms in the 31 bits that clients keep beside a position.
//!
//! Each recovery or restore begins a new *history* of a broker group, which is named by its first leader epoch. The
//! first history has the epoch 0.

use crate::Term;

/// A recovery or restore raises the term to a multiple of this, plus a random number below 10⁶.
const TERMS_PER_RANGE: u64 = 1_000_000_000;
const EPOCHS_PER_RANGE: u32 = 10_000_000;

pub fn of(term: Term) -> u32 {
    let (range, within) = (term.get() / TERMS_PER_RANGE % 200, term.get() % TERMS_PER_RANGE);
    (range * u64::from(EPOCHS_PER_RANGE) + within).min(i32::MAX as u64) as u32
}

/// The lowest epoch that as many recoveries and restores lead to; 0 if there was none.
pub fn range_start(epoch: u32) -> u32 {
    epoch - epoch % EPOCHS_PER_RANGE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_leader_epoch_rises_with_each_election_after_restores_and_recoveries() {
        let terms = [7, 8, 3_000_999_999, 100_000_999_999, 100_001_000_000, 101_000_000_000, 101_000_000_001];
        assert!(terms.map(Term).map(of).is_sorted_by(|one, next| one < next));
    }
}
