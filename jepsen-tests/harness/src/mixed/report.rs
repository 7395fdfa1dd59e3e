//! The text of a run's result, and the pairs of features that met in all runs.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_checkers::accounts::{Audit, Violation};

use super::context::Context;
use super::features::{Feature, Features, KNOWN_FAULTS, KNOWN_RACES, list};

const CLIENT_EVENTS_SHOWN: usize = 6;
const PAIRS_SHOWN: usize = 20;

pub fn totals(audit: &Audit) -> String {
    let ended: String = audit.ended.iter().map(|(reason, count)| format!(", {reason:?} {count}")).collect();
    format!(
        "{} messages acknowledged; by subscriber: consumed {}{ended}; {}% excused",
        audit.acknowledged,
        audit.consumed,
        audit.excused_percent()
    )
}

/// One line for each fault and client, and the story of the first message of each fault.
pub fn violations(context: &Context, audit: &Audit) -> Vec<String> {
    let (mut lines, mut told) = (Vec::new(), BTreeSet::new());
    for alike in audit.violations.chunk_by(|a, b| (a.fault, &a.client) == (b.fault, &b.client)) {
        let Violation { fault, client, message, detail } = &alike[0];
        let first = message.map(|number| format!(", first message {number}")).unwrap_or_default();
        lines.push(format!("VIOLATION {client}: {fault} ({}{first}) {detail}", alike.len()));
        if let Some(number) = message
            && told.insert(fault)
        {
            lines.extend(story(context, *number, client));
        }
    }
    lines
}

/// The events of the message, the steps, and what its writer and `client` did next.
fn story(context: &Context, number: usize, client: &str) -> Vec<String> {
    let (accounts, events) = (context.accounts.lock(), context.events.lock());
    let (mut story, message) = (accounts.story(number), accounts.message(number));
    story.extend(
        events.iter().filter(|(_, who, _)| who.is_empty()).map(|(at, _, step)| (*at, format!("* {step}"))),
    );
    for name in BTreeSet::from([client, &message.writer]) {
        let later = events.iter().filter(|(at, who, _)| who == name && *at >= message.sent_at);
        story.extend(later.take(CLIENT_EVENTS_SHOWN).map(|(at, who, event)| (*at, format!("{who} {event}"))));
    }
    story.sort_by_key(|(at, _)| *at);
    story.iter().map(|(at, event)| format!("{:9.3} s  {event}", at.as_secs_f64())).collect()
}

/// Every event of the run, in the order of time.
pub fn history(context: &Context, audit: &Audit) -> String {
    let accounts = context.accounts.lock();
    let mut events = context.events.lock().clone();
    for number in 0..accounts.next_number() {
        events.extend(
            accounts.story(number).into_iter().map(|(at, event)| (at, format!("message {number}:"), event)),
        );
    }
    for Violation { fault, client, message, .. } in &audit.violations {
        let violation = |number| {
            (
                accounts.message(number).sent_at,
                format!("message {number}:"),
                format!("VIOLATION {client}: {fault}"),
            )
        };
        events.extend(message.map(violation));
    }
    events.sort_by_key(|(at, ..)| *at);
    events.iter().map(|(at, subject, event)| format!("{:.3} {subject} {event}\n", at.as_secs_f64())).collect()
}

/// For each pair of features that can meet, the number of passed runs in which both took effect.
pub struct Pairs(BTreeMap<[Feature; 2], u64>);

impl Pairs {
    pub fn new() -> Self {
        Self(
            Feature::all()
                .flat_map(|a| {
                    Feature::all().filter(move |b| a < *b && a.can_meet(*b)).map(move |b| ([a, b], 0))
                })
                .collect(),
        )
    }

    pub fn add(&mut self, exercised: &Features) {
        for (pair, runs) in &mut self.0 {
            *runs += u64::from(pair.iter().all(|feature| exercised.contains(feature)));
        }
    }

    pub fn summary(&self) -> Vec<String> {
        let unmet = Vec::from_iter(self.0.iter().filter(|(_, runs)| **runs == 0).map(|(pair, _)| list(pair)));
        let mut lines = vec![format!(
            "{} of {} pairs of features met in a passed run",
            self.0.len() - unmet.len(),
            self.0.len()
        )];
        if (1..=PAIRS_SHOWN).contains(&unmet.len()) {
            lines.push(format!("never met: {}", unmet.join(" ")));
        }
        for (heading, known) in
            [("known faults, which no seed draws:", KNOWN_FAULTS), ("known races:", KNOWN_RACES)]
        {
            lines.extend(known.first().map(|_| heading.to_owned()));
            lines.extend(known.iter().map(|(features, fault)| format!("  {}: {fault}", list(*features))));
        }
        lines
    }

    pub fn csv(&self) -> String {
        let rows: String = self.0.iter().map(|(pair, runs)| format!("{},{runs}\n", list(pair))).collect();
        format!("first,second,runs\n{rows}")
    }
}
