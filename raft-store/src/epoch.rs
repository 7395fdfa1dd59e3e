//! Epochs separate the histories that `ledgermq recover` and `ledgermq restore` begin from the one before.
//!
//! An epoch is a range of [`TERMS_PER_EPOCH`] Raft terms. Both commands continue the log early in
//! the next epoch, so the epoch is stored with every vote and entry and needs no format of its own. The epoch is
//! a part of the group identity, and the only part that releases up to 73eac03 know (ADR 0077).

use ledgermq_common::Term;

/// Ten elections a second would take three years to use these up.
pub const TERMS_PER_EPOCH: u64 = 1_000_000_000;

/// Releases without random identities count epochs from 1. Beginning here keeps a new group apart from one that such
/// a release made from the same backup.
pub(crate) const FIRST_TERM_WITH_IDENTITY: Term = Term(100 * TERMS_PER_EPOCH);

pub fn of(term: Term) -> u64 {
    term.get() / TERMS_PER_EPOCH
}

/// The first term of the epoch after that of `term`.
pub fn next_first_term(term: Term) -> Term {
    Term((of(term) + 1) * TERMS_PER_EPOCH)
}
