//! The tables of the comparison. A ratio is taken within each round, because the machine's speed drifts between them.

use comfy_table::{Table, presets};
use ledgermq_bench::Latency;
use ledgermq_bench::disk::Disk;
use ledgermq_bench::whole_path::{PathLoad, PathReport};

use super::super::peers::NATS;
use super::super::rounds::{OWN, figure, median, ratio};
use super::Turn;
use super::chart::Curve;
use super::loads::{LOADS, Measured};
use super::path::Kind::{self, Driven};
use super::path::PathPlan;

const REPLICAS: f64 = 3.0;

impl Measured {
    /// Messages per second; where there are consumers, theirs.
    fn rate(&self) -> f64 {
        self.consume.as_ref().map_or(self.produce.messages_per_second, |consume| consume.messages_per_second)
    }
}

/// The results of one broker under one load, with their rounds.
fn rounds<'a>(turns: &'a [Turn], broker: &str, load: &str) -> Vec<(u32, &'a Measured)> {
    let of_broker = turns.iter().filter(|turn| turn.broker == broker);
    let of_load = |turn: &'a Turn| Some((turn.round, turn.results.loads.iter().find(|of| of.name == load)?));
    of_broker.filter_map(of_load).collect()
}

pub(super) fn rates(brokers: &[&str], turns: &[Turn], disk: &Disk) -> Table {
    let own: Vec<&str> = brokers.iter().copied().filter(|name| name.starts_with(OWN)).collect();
    let mut header = ["LOAD", "BROKER", "PER SECOND"].map(str::to_owned).to_vec();
    header.extend(own.iter().map(|name| format!("{name}\n÷ THIS")));
    let others = [
        "P50 µs",
        "P99 µs",
        "SERVER CPU-S\nPER MILLION",
        "WRITTEN PER\nPAYLOAD BYTE",
        "3 × PAYLOAD\n÷ DISK",
        "FAILED",
        "BEST LAYOUT",
    ];
    header.extend(others.map(str::to_owned));
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(header);
    for load in &LOADS {
        let mut title = load.name;
        for broker in brokers {
            let results = rounds(turns, broker, load.name);
            if results.is_empty() {
                continue;
            }
            let middle =
                |of: fn(&Measured) -> Option<f64>| median(results.iter().filter_map(|(_, it)| of(it)));
            let mut row = vec![std::mem::take(&mut title).to_owned(), (*broker).to_owned()];
            row.push(figure(middle(|it| Some(it.rate())), 0));
            row.extend(own.iter().map(|own| match own == broker {
                true => String::new(),
                false => ratio(&rates_of(&rounds(turns, own, load.name)), &rates_of(&results)),
            }));
            let payload = middle(|it| Some(it.produce.payload_bytes_per_second));
            let failed =
                |it: &Measured| it.produce.failed + it.consume.as_ref().map_or(0, |of| of.failed_acks);
            row.extend([
                figure(middle(|it| Some(it.produce.latency.p50_us)), 0),
                figure(middle(|it| Some(it.produce.latency.p99_us)), 0),
                figure(middle(|it| it.cpu_seconds_per_million), 1),
                figure(middle(|it| it.written_bytes_per_payload_byte), 1),
                figure(REPLICAS * payload / disk.sequential_bytes_per_second, 2),
                results.iter().map(|(_, it)| failed(it)).sum::<u64>().to_string(),
                layouts_of(&results),
            ]);
            table.add_row(row);
        }
    }
    table
}

/// Those that were the best in some round.
fn layouts_of(results: &[(u32, &Measured)]) -> String {
    let tried_several = results.iter().filter(|(_, it)| !it.other_layouts.is_empty());
    let names = tried_several.map(|(_, it)| if it.layout.is_empty() { "1 partition" } else { &it.layout });
    Vec::from_iter(std::collections::BTreeSet::from_iter(names)).join("; ")
}

fn rates_of(results: &[(u32, &Measured)]) -> Vec<(u32, f64)> {
    results.iter().map(|(round, it)| (*round, it.rate())).collect()
}

/// The reports of one broker under one load of the whole path, with their rounds.
fn path_rounds<'a>(turns: &'a [Turn], broker: &str, load: &str) -> Vec<(u32, &'a PathReport)> {
    let of_load = |turn: &'a Turn| {
        Some((turn.round, &turn.results.whole_path.iter().find(|of| of.name == load)?.report))
    };
    turns.iter().filter(|turn| turn.broker == broker).filter_map(of_load).collect()
}

/// The medians of p50, p99 and p99.9. A round in which the broker was overloaded counts as infinitely slow.
fn percentiles_ms(reports: &[(u32, &PathReport)]) -> [f64; 3] {
    let percentiles: [fn(Latency) -> f64; 3] = [|of| of.p50_us, |of| of.p99_us, |of| of.p999_us];
    percentiles.map(|us| median(reports.iter().map(|(_, it)| it.latency.map_or(f64::INFINITY, us))) / 1e3)
}

pub(super) fn whole_path(brokers: &[&str], turns: &[Turn], plan: &PathPlan) -> Table {
    let has_run = |broker: &&str| plan.names().any(|load| !path_rounds(turns, broker, load).is_empty());
    let brokers: Vec<&str> = brokers.iter().copied().filter(has_run).collect();
    let own: Vec<&str> = brokers.iter().copied().filter(|name| name.starts_with(OWN)).collect();
    let mut header = ["LOAD", "BROKER", "ACKNOWLEDGED\nPER SECOND"].map(str::to_owned).to_vec();
    header.extend(own.iter().map(|name| format!("{name}\n÷ THIS")));
    header.extend(["P50 ms", "P99 ms", "P99.9 ms", "SERVER CPU-S\nPER MILLION", "NOTES"].map(str::to_owned));
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header(header);
    for (load, kind) in &plan.loads {
        let rates = |broker: &str| -> Vec<(u32, f64)> {
            path_rounds(turns, broker, load)
                .iter()
                .map(|(round, it)| (*round, it.messages_per_second))
                .collect()
        };
        let mut title = load.clone();
        for broker in &brokers {
            let reports = path_rounds(turns, broker, load);
            // A broker without transactions has a row with empty cells. One that has them but did not run has none.
            let has_none = *kind == Driven(PathLoad::Transactions) && broker.starts_with(NATS.name);
            if reports.is_empty() && !has_none {
                continue;
            }
            let mut row = vec![std::mem::take(&mut title), (*broker).to_owned()];
            if !reports.is_empty() {
                row.push(figure(median(reports.iter().map(|(_, it)| it.messages_per_second)), 0));
                row.extend(own.iter().map(|own| match own == broker || kind.rate().is_some() {
                    true => String::new(),
                    false => ratio(&rates(own), &rates(broker)),
                }));
                row.extend(percentiles_ms(&reports).map(|ms| figure(ms, 2)));
                row.push(figure(median(reports.iter().filter_map(|(_, it)| it.cpu_seconds_per_million)), 1));
                row.push(notes(&reports));
            }
            table.add_row(row);
        }
    }
    table
}

fn notes(reports: &[(u32, &PathReport)]) -> String {
    let overloaded = reports.iter().filter(|(_, it)| it.is_overloaded).count();
    let duplicates: u64 = reports.iter().map(|(_, it)| it.duplicates).sum();
    let failed: u64 = reports.iter().map(|(_, it)| it.failed_calls).sum();
    let notes = [
        (overloaded > 0).then(|| format!("overloaded in {overloaded} of {} rounds", reports.len())),
        (duplicates > 0).then(|| format!("{duplicates} duplicates")),
        (failed > 0).then(|| format!("{failed} failed calls")),
    ];
    notes.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// Latency against load. The curve of a broker ends before the first rate that overloads it.
pub(super) fn curves<'a>(brokers: &[&'a str], turns: &[Turn], plan: &PathPlan) -> Vec<Curve<'a>> {
    let mut curves = Vec::new();
    for broker in brokers {
        let point = |(load, kind): &(String, Kind)| {
            let reports = path_rounds(turns, broker, load);
            Some((kind.rate()?, percentiles_ms(&reports))).filter(|_| !reports.is_empty())
        };
        let mut points = plan.loads.iter().filter_map(point).peekable();
        if points.peek().is_some() {
            let points = points.take_while(|(_, ms)| ms[0].is_finite()).collect();
            curves.push(Curve { name: broker, is_own: broker.starts_with(OWN), points });
        }
    }
    curves
}

/// The promise, the idle cost and the failovers of each broker.
pub(super) fn others(brokers: &[&str], turns: &[Turn]) -> Table {
    let mut table = Table::new();
    let header = [
        "BROKER",
        "DURABILITY OF AN ACK",
        "IDLE: % OF A CORE",
        "LEADER KILLED: GAPS ms",
        "FAILED ATTEMPTS",
        "DELAYED SYNCS",
    ];
    table.load_preset(presets::NOTHING).set_header(header);
    for broker in brokers {
        let turns: Vec<&Turn> = turns.iter().filter(|turn| turn.broker == *broker).collect();
        let Some(first) = turns.first() else { continue };
        let failovers = || turns.iter().filter_map(|turn| turn.results.failover);
        table.add_row([
            first.broker.clone(),
            first.acknowledged_means.to_owned(),
            figure(median(turns.iter().filter_map(|turn| turn.results.idle_cpu_percent)), 1),
            failovers().map(|failover| figure(failover.gap_ms, 0)).collect::<Vec<_>>().join(", "),
            failovers().map(|failover| failover.failed.to_string()).collect::<Vec<_>>().join(", "),
            figure(median(turns.iter().filter_map(|turn| Some(turn.delayed_syncs? as f64))), 0),
        ]);
    }
    table
}
