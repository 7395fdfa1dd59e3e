//! A collector's copy of the audit topic: its lines in any order, with redeliveries, and across restores.
//!
//! After a restore or recovery, the numbers of the lost events are used again, so the copy is a tree. A branch may begin
//! only with a `recovery` event, or with the changes that were waiting for their numbers and then such an event.

use std::collections::{BTreeMap, HashMap};

use serde::Deserialize;

use crate::audit_log::{Broken, Kind, Trailer, hash_of};

#[derive(Deserialize)]
struct Link {
    number: u64,
    previous: String,
    #[serde(default)]
    kind: Kind,
}

#[derive(Default)]
pub struct CollectedCopy {
    /// By hash.
    events: HashMap<String, Link>,
    /// The hash of the first line, before which the collector has read nothing.
    first: Option<String>,
}

/// Consecutive events, the last of which no other one continues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    pub events: Trailer,
    /// The first of its events that no other history has.
    pub own_from: u64,
}

impl CollectedCopy {
    pub fn add(&mut self, line: &[u8]) -> Result<(), Broken> {
        let link = serde_json::from_slice(line).map_err(|error| Broken::NoEvent(error.to_string()))?;
        let hash = hash_of(line);
        self.first.get_or_insert_with(|| hash.clone());
        self.events.insert(hash, link);
        Ok(())
    }

    /// Fails if an event is missing or altered.
    pub fn histories(&self) -> Result<Vec<History>, Broken> {
        let mut successors = BTreeMap::<(u64, &str), Vec<&str>>::new();
        for (hash, link) in &self.events {
            successors.entry((link.number, &link.previous)).or_default().push(hash);
        }
        let after = |hash: &str| {
            let found = successors.get(&(self.events[hash].number.saturating_add(1), hash));
            found.cloned().unwrap_or_default()
        };
        let leads_to_recovery = |hash: &str| {
            let mut open = vec![hash];
            while let Some(hash) = open.pop() {
                match self.events[hash].kind {
                    Kind::Recovery => return true,
                    Kind::Change => open.extend(after(hash)),
                    _ => {}
                }
            }
            false
        };
        let mut open = Vec::new();
        for (&(number, previous), hashes) in &successors {
            if hashes.len() > 1 && hashes.iter().filter(|hash| !leads_to_recovery(hash)).count() > 1 {
                return Err(Broken::Twice { number });
            }
            if self.events.get(previous).is_some_and(|before| before.number.checked_add(1) == Some(number)) {
                continue;
            }
            match successors.range(..(number, "")).next_back().map(|((before, _), _)| *before) {
                // A restore may go back to before the collector's start.
                Some(_) if self.begins_with(hashes) && self.has_recovery_before(number) => {}
                Some(before) if before + 1 == number => return Err(Broken::Altered { number: before }),
                Some(before) => return Err(Broken::Missing { from: before + 1, to: number - 1 }),
                None => {}
            }
            open.extend(hashes.iter().map(|hash| (*hash, number, number)));
        }
        let mut histories = Vec::new();
        while let Some((hash, first, own_from)) = open.pop() {
            let (last, next) = (self.events[hash].number, after(hash));
            if next.is_empty() {
                histories
                    .push(History { events: Trailer { first, last, sha256: hash.to_owned() }, own_from });
            }
            let own_from = if next.len() > 1 { last + 1 } else { own_from };
            open.extend(next.into_iter().map(|hash| (hash, first, own_from)));
        }
        histories.sort_by_key(|history| (history.own_from, history.events.last));
        Ok(histories)
    }

    fn begins_with(&self, hashes: &[&str]) -> bool {
        self.first.as_deref().is_some_and(|first| hashes.contains(&first))
    }

    fn has_recovery_before(&self, number: u64) -> bool {
        self.events.values().any(|link| link.kind == Kind::Recovery && link.number < number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit_log::{Chain, Event};

    fn lines(chain: &mut Chain, at_ms: u64, kinds: &[Kind]) -> Vec<String> {
        kinds.iter().map(|&kind| chain.append(Event { kind, at_ms, ..Event::default() })).collect()
    }

    /// The first event that is a history's own, and its last one.
    fn verify(parts: &[&[String]]) -> Result<Vec<(u64, u64)>, Broken> {
        let mut copy = CollectedCopy::default();
        parts.concat().iter().try_for_each(|line| copy.add(line.as_bytes()))?;
        Ok(copy.histories()?.iter().map(|history| (history.own_from, history.events.last)).collect())
    }

    #[test]
    fn a_copy_may_have_redeliveries_and_restores_but_no_gap_or_alteration() {
        let mut chain = Chain { first: 1, next: 1, hash: String::new() };
        let common = lines(&mut chain, 1, &[Kind::SignIn; 3]);
        let lost = lines(&mut chain.clone(), 1, &[Kind::Denial; 4]);
        let forged = lines(&mut chain.clone(), 3, &[Kind::SignIn]);
        let restored = lines(&mut chain, 2, &[Kind::Change, Kind::Recovery, Kind::SignIn]);
        assert_eq!(verify(&[&lost, &common, &common]), Ok(vec![(1, 7)]));
        assert_eq!(verify(&[&common, &lost, &common[1..], &restored]), Ok(vec![(4, 6), (4, 7)]));
        assert_eq!(
            verify(&[&lost[2..], &restored]),
            Ok(vec![(4, 6), (6, 7)]),
            "a restore to before the start"
        );
        assert_eq!(verify(&[&common, &lost, &forged]), Err(Broken::Twice { number: 4 }));
        assert_eq!(verify(&[&common, &forged, &lost[1..]]), Err(Broken::Altered { number: 4 }));
        assert_eq!(verify(&[&lost[2..], &common]), Err(Broken::Missing { from: 4, to: 5 }));
        assert!(verify(&[&common, &lost[1..], &restored]).is_err());
    }
}
