//! Rate limit on wrong passwords, per client address.
//!
//! An address may send [`BURST`] wrong passwords at once and then one per [`INTERVAL`]. Beyond that, its passwords
//! are not checked at all, because checking them would tell a guesser which one is right.
//!
//! | Case | Counted against |
//! |---|---|
//! | the user has authenticated from this address before | that user and address, so another client behind the same NAT cannot lock it out |
//! | the address has sent the same wrong password before | nothing, so a device with a stale password locks no other out |
//! | an IPv6 address | its /64 network |
//! | the table is full | one allowance for all addresses that are not in it |

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

const BURST: u32 = 10;
const INTERVAL: Duration = Duration::from_secs(1);
/// Of each of the tables.
const ENTRIES_MAX: usize = 65_536;
const OVERFLOW: Key = 0;

/// A keyed hash of an address, or of an address and a user name.
type Key = u64;

#[derive(Debug, Default)]
pub(super) struct PasswordAttempts {
    hasher: RandomState,
    table: Mutex<Table>,
}

#[derive(Debug, Default)]
struct Table {
    /// When the allowance is complete again.
    restored_at: HashMap<Key, Instant>,
    authenticated: HashSet<Key>,
    wrong_guesses: HashSet<Key>,
    swept_at: Option<Instant>,
}

impl PasswordAttempts {
    /// What identifies a repetition, for [`Self::limit`]. A SCRAM proof is different each time, and has none.
    pub(super) fn guess(&self, of: impl Hash) -> Key {
        self.hasher.hash_one(of)
    }

    /// Runs `check`, or returns `None` if the allowance is used up. The check runs under the lock, so that concurrent
    /// guesses cannot exceed the allowance.
    pub(super) fn limit<T, E>(
        &self,
        from: Option<IpAddr>,
        user: &str,
        guess: Option<Key>,
        check: impl FnOnce() -> Result<T, E>,
    ) -> Option<Result<T, E>> {
        let mut table = self.table.lock();
        let (pair, key, restored_at) = self.allowance(&mut table, from, user)?;
        let checked = check();
        if checked.is_err() {
            if table.wrong_guesses.len() >= ENTRIES_MAX {
                table.wrong_guesses.clear();
            }
            if guess.is_none_or(|guess| table.wrong_guesses.insert(guess)) {
                table.restored_at.insert(key, restored_at + INTERVAL);
            }
        } else if table.authenticated.insert(pair) && table.authenticated.len() > ENTRIES_MAX {
            table.authenticated = HashSet::from([pair]);
        }
        Some(checked)
    }

    /// Whether [`Self::limit`] would run a check now; for checks that are too slow to run under its lock.
    pub(super) fn allows(&self, from: Option<IpAddr>, user: &str) -> bool {
        self.allowance(&mut self.table.lock(), from, user).is_some()
    }

    /// Returns the key of the address and the user, the key to count against, and when its allowance is complete.
    fn allowance(&self, table: &mut Table, from: Option<IpAddr>, user: &str) -> Option<(Key, Key, Instant)> {
        let network = from.map(network_of);
        let (pair, now) = (self.hasher.hash_one((network, user)), Instant::now());
        let key = if table.authenticated.contains(&pair) { pair } else { self.hasher.hash_one(network) };
        let key = if table.has_room_for(key, now) { key } else { OVERFLOW };
        let restored_at = table.restored_at.get(&key).map_or(now, |at| now.max(*at));
        (restored_at <= now + INTERVAL * (BURST - 1)).then_some((pair, key, restored_at))
    }
}

impl Table {
    fn has_room_for(&mut self, key: Key, now: Instant) -> bool {
        if self.restored_at.len() >= ENTRIES_MAX && self.swept_at.is_none_or(|at| now >= at + INTERVAL) {
            self.swept_at = Some(now);
            self.restored_at.retain(|_, at| *at > now);
        }
        self.restored_at.len() < ENTRIES_MAX || self.restored_at.contains_key(&key)
    }
}

fn network_of(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    fn is_checked(attempts: &PasswordAttempts, from: u32, user: &str, is_right: bool) -> bool {
        let check = || if is_right { Ok(()) } else { Err(()) };
        attempts.limit(Some(Ipv4Addr::from_bits(from).into()), user, None, check).is_some()
    }

    #[tokio::test(start_paused = true)]
    async fn an_address_that_guesses_gets_one_attempt_per_interval_and_locks_out_no_working_client() {
        let attempts = PasswordAttempts::default();
        assert!(is_checked(&attempts, 1, "alice", true));
        let guesses = (0..100).filter(|guess| is_checked(&attempts, 1, &format!("user-{guess}"), false));
        assert_eq!(guesses.count(), BURST as usize);
        assert!(!is_checked(&attempts, 1, "bob", true), "a right guess is not revealed");
        assert!(is_checked(&attempts, 1, "alice", true) && is_checked(&attempts, 2, "bob", true));
        assert_eq!((0..100).filter(|_| is_checked(&attempts, 1, "alice", false)).count(), BURST as usize);
        tokio::time::advance(INTERVAL).await;
        assert!(is_checked(&attempts, 1, "bob", false) && !is_checked(&attempts, 1, "bob", false));
    }

    #[tokio::test(start_paused = true)]
    async fn many_addresses_do_not_grow_the_table_beyond_its_limit() {
        let attempts = PasswordAttempts::default();
        let checked = (0..70_000).filter(|from| is_checked(&attempts, *from, "root", false)).count();
        assert_eq!(checked, ENTRIES_MAX + BURST as usize);
        tokio::time::advance(INTERVAL * BURST).await;
        assert!(is_checked(&attempts, 70_000, "root", true));
        assert!(attempts.table.lock().restored_at.is_empty());
    }
}
