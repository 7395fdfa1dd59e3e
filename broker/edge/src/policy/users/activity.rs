//! The sign-ins, denials and inspections of this node, until the audit log has them.
//!
//! The first of its kind is due at once. Its repeats are counted, and are due an hour later. No request waits for the
//! audit log, so a node that crashes loses what it has not reported.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, Hash, RandomState};
use std::net::IpAddr;
use std::time::Duration;

use ledgermq_common::audit::{AuditEvent, Fields};
use ledgermq_common::audit_log::{Event, Kind, Outcome};
use ledgermq_common::clock::UnixMillis;
use parking_lot::Mutex;
use tokio::time::Instant;

const MERGED_FOR: Duration = Duration::from_secs(3_600);
/// Different events of one class at a time. Further ones are counted by their user.
const OF_USER_MAX: usize = 1_000;
const OF_CLASS_MAX: usize = 10_000;
/// Of one request to the audit log.
pub const REPORT_EVENTS_MAX: usize = 200;

/// Each has its own limit, so that clients without a user cannot keep the others from being named.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Class {
    SignIn,
    FailedSignIn,
    Denial,
    Inspection,
    /// One that a client makes in passing.
    Change,
}

impl Class {
    pub fn event(self, action: &str, resource: &str, parameters: Fields) -> Event {
        let (kind, outcome) = match self {
            Self::SignIn => (Kind::SignIn, Some(Outcome::Success)),
            Self::FailedSignIn => (Kind::SignIn, Some(Outcome::Failure)),
            Self::Denial => (Kind::Denial, Some(Outcome::Failure)),
            Self::Inspection => (Kind::Inspection, None),
            Self::Change => (Kind::Change, Some(Outcome::Success)),
        };
        Event { outcome, ..Event::new(kind, AuditEvent::new(action, resource, parameters)) }
    }
}

#[derive(Debug, Default)]
pub struct Activity {
    hasher: RandomState,
    table: Mutex<Table>,
    /// Held from a report until it is confirmed, so that no event is in two.
    pub reporting: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct Table {
    entries: HashMap<u64, Entry>,
    /// The entries of each class, and of each class and user.
    sizes: HashMap<u64, usize>,
}

#[derive(Debug)]
struct Entry {
    /// Its keys in [`Table::sizes`].
    owners: [u64; 2],
    event: Event,
    /// The occurrences that the audit log does not have, from `first` to `last`.
    count: u64,
    first: Instant,
    last: Instant,
    due: Instant,
}

/// Events for one request to the audit log.
#[derive(Debug, Default)]
pub struct Report {
    pub events: Vec<Event>,
    counts: Vec<(u64, u64)>,
}

impl Activity {
    /// Occurrences are merged if they have the same class, user, address and `details`. `event` runs for the first.
    pub fn note(
        &self,
        class: Class,
        (by, from): (&str, Option<IpAddr>),
        details: impl Hash,
        event: impl FnOnce() -> Event,
    ) {
        let (key, now) = (self.hasher.hash_one((class, by, from, details)), Instant::now());
        let Table { entries, sizes } = &mut *self.table.lock();
        let entry = match entries.get_mut(&key) {
            Some(entry) => entry,
            None => {
                // External principals have no limit on their number, so they share their overflow.
                let is_full =
                    sizes.get(&self.hasher.hash_one(class)).is_some_and(|size| *size >= OF_CLASS_MAX);
                let by = by.find(':').filter(|_| is_full).map_or(by, |colon| &by[..=colon]);
                let owners = [self.hasher.hash_one(class), self.hasher.hash_one((class, by))];
                let [of_class, of_user] = owners.map(|owner| sizes.get(&owner).copied().unwrap_or(0));
                let is_beyond = of_class >= OF_CLASS_MAX || of_user >= OF_USER_MAX;
                entries.entry(if is_beyond { owners[1] } else { key }).or_insert_with(|| {
                    owners.iter().for_each(|owner| *sizes.entry(*owner).or_default() += 1);
                    let event = if is_beyond {
                        let reason = "too many different events within an hour on one node".to_owned();
                        Event { reason, ..class.event("overflow", "", Fields::new()) }
                    } else {
                        Event { from: from.map(|from| from.to_string()).unwrap_or_default(), ..event() }
                    };
                    let event = Event { by: by.to_owned(), ..event };
                    Entry { owners, event, count: 0, first: now, last: now, due: now }
                })
            }
        };
        if entry.count == 0 {
            entry.first = now;
        }
        (entry.count, entry.last) = (entry.count + 1, now);
    }

    /// The events that are due, or `all` of them, up to [`REPORT_EVENTS_MAX`].
    pub fn report(&self, clock: UnixMillis, all: bool) -> Report {
        let (now, mut report) = (Instant::now(), Report::default());
        let time_of = |at: Instant| clock.get().saturating_sub(now.duration_since(at).as_millis() as u64);
        let Table { entries, sizes } = &mut *self.table.lock();
        entries.retain(|key, entry| {
            let is_due = all || entry.due <= now;
            if is_due && entry.count == 0 {
                entry.owners.iter().for_each(|owner| *sizes.entry(*owner).or_default() -= 1);
                return false;
            }
            if is_due && report.events.len() < REPORT_EVENTS_MAX {
                let (at_ms, until_ms) = (time_of(entry.first), Some(time_of(entry.last)));
                report.events.push(Event {
                    at_ms,
                    until_ms,
                    count: Some(entry.count),
                    ..entry.event.clone()
                });
                report.counts.push((*key, entry.count));
            }
            true
        });
        sizes.retain(|_, size| *size > 0);
        report
    }

    /// The audit log has these events.
    pub fn confirm(&self, report: &Report) {
        let (mut table, now) = (self.table.lock(), Instant::now());
        for (key, count) in &report.counts {
            if let Some(entry) = table.entries.get_mut(key) {
                (entry.count, entry.first) = (entry.count.saturating_sub(*count), entry.last);
                entry.due = now + MERGED_FOR;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fail(activity: &Activity, user: &str) {
        let class = Class::FailedSignIn;
        activity.note(class, (user, None), (), || class.event("sign in", "", Fields::new()));
    }

    fn reported(activity: &Activity) -> Vec<(String, Option<u64>)> {
        let reports = std::iter::repeat_with(|| activity.report(UnixMillis(1), false));
        let reports =
            reports.take_while(|report| !report.events.is_empty()).inspect(|of| activity.confirm(of));
        reports.flat_map(|report| report.events).map(|event| (event.by, event.count)).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_is_reported_at_once_and_its_repeats_once_an_hour() {
        let activity = Activity::default();
        fail(&activity, "alice");
        drop(activity.report(UnixMillis(1), false));
        assert_eq!(reported(&activity), [("alice".to_owned(), Some(1))], "a report that failed is repeated");
        (0..500).for_each(|_| fail(&activity, "alice"));
        assert_eq!(reported(&activity), []);
        tokio::time::advance(MERGED_FOR).await;
        assert_eq!(reported(&activity), [("alice".to_owned(), Some(500))]);
        tokio::time::advance(MERGED_FOR).await;
        assert_eq!(reported(&activity), []);
        assert!(activity.table.lock().sizes.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_flood_is_counted_by_its_user_and_hides_no_other_user() {
        let activity = Activity::default();
        let inspect = |user, key: usize| activity.note(Class::Inspection, (user, None), key, Event::default);
        (0..OF_USER_MAX + 70).for_each(|key| inspect("alice", key));
        (0..2).for_each(|key| inspect("bob", key));
        let events = reported(&activity);
        assert_eq!(events.len(), OF_USER_MAX + 3);
        assert!(events.contains(&("alice".to_owned(), Some(70))));
    }
}
