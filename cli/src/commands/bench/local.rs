//! `ledgermq bench local`: a cluster of its own on this machine, one row for each measure, beside
//! the target and beside what the disk did in the same sitting.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use comfy_table::{Table, presets};
use ledgermq_bench::consume::{self, ConsumeSpec};
use ledgermq_bench::cost::Cost;
use ledgermq_bench::end_to_end::{self, EndToEndSpec};
use ledgermq_bench::produce::{self, ProduceSpec, Protocol};
use ledgermq_client::{Client, ClientOptions};
use ledgermq_proto::rocketmq::MessageType;
use serde_json::{Value, json};

use super::own_cluster::{ClusterArgs, OwnCluster, on_own_cluster};
use super::{create, disk_as_json, disk_in_words};
use crate::commands::time_args::seconds;
use crate::output;

const IDLE_FOR: Duration = Duration::from_secs(5);
const END_TO_END_MESSAGES: u32 = 1_000;
const IDLE: &str = "idle";
const END_TO_END: &str = "end to end, one in flight";

#[derive(Debug, Clone, Args)]
pub struct LocalArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Measurement duration of each benchmark.
    #[arg(long, default_value = "5s", value_parser = seconds, value_name = "TIME")]
    duration: u64,
    /// Warm-up time, excluded from the results.
    #[arg(long, default_value = "1s", value_parser = seconds, value_name = "TIME")]
    warm_up: u64,
    /// Run only the benchmarks whose name contains this text.
    #[arg(long, value_parser = part_of_a_name, value_name = "TEXT")]
    only: Option<String>,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

struct Load {
    name: &'static str,
    size_bytes: usize,
    producers: usize,
    in_flight: usize,
    batch: usize,
    /// Receive and acknowledge meanwhile, this many messages at a time.
    consume_batch: Option<u32>,
    target: &'static str,
    protocol: Protocol,
}

const LOADS: [Load; 10] = [
    load("1 KiB, one in flight", 1024, 1, 1, 1, None, "p50 ≤ 300 µs, p99 ≤ 900 µs"),
    load("1 KiB, 1 × 256", 1024, 1, 256, 1, None, "grows with messages in flight"),
    load("1 KiB, 8 × 64", 1024, 8, 64, 1, None, "≥ 40 k/s, ≤ 25 CPU-s per million"),
    load("1 KiB, 8 × 64, batches of 32", 1024, 8, 64, 32, None, "≥ 200 k/s, ≤ 6 CPU-s per million"),
    load("128 B, 8 × 16, batches of 256", 128, 8, 16, 256, None, "≥ 600 k/s"),
    load("16 KiB, 8 × 16", 16 * 1024, 8, 16, 1, None, "≥ 15 k/s"),
    load("1 KiB, 8 × 64, consumed one by one", 1024, 8, 64, 1, Some(1), "consume ≥ 15 k/s"),
    load("1 KiB, 8 × 64 of 32, consumed by 32", 1024, 8, 64, 32, Some(32), "consume ≥ 60 k/s"),
    remoting("1 KiB, 8 × 64, RocketMQ 4", 1, "≥ 1.8 × gRPC"),
    remoting("1 KiB, 8 × 64, batches of 32, RocketMQ 4", 32, "≥ 1.8 × gRPC"),
];

const fn remoting(name: &'static str, batch: usize, target: &'static str) -> Load {
    Load { protocol: Protocol::Remoting, ..load(name, 1024, 8, 64, batch, None, target) }
}

const fn load(
    name: &'static str,
    size_bytes: usize,
    producers: usize,
    in_flight: usize,
    batch: usize,
    consume_batch: Option<u32>,
    target: &'static str,
) -> Load {
    Load { name, size_bytes, producers, in_flight, batch, consume_batch, target, protocol: Protocol::Grpc }
}

fn part_of_a_name(text: &str) -> Result<String, String> {
    let names = Vec::from_iter([IDLE].into_iter().chain(LOADS.map(|load| load.name)).chain([END_TO_END]));
    if names.iter().any(|name| name.contains(text)) {
        return Ok(text.to_owned());
    }
    Err(format!("it matches no benchmark; they are:\n  {}", names.join("\n  ")))
}

struct Bench {
    arguments: LocalArgs,
    own: OwnCluster,
    rows: Vec<Value>,
    table: Table,
}

pub async fn run(arguments: LocalArgs) -> anyhow::Result<ExitCode> {
    let mut cluster = arguments.cluster.clone();
    let bench = on_own_cluster(&cluster, |own| measure(own, arguments.clone())).await?;
    let mut json = json!({ "disk": disk_as_json(&bench.own.disk), "rows": bench.rows });
    let mut text = format!("{}\n\n{}", disk_in_words(&bench.own.disk), bench.table);
    let groups = std::mem::replace(&mut cluster.groups, 1);
    if groups > 1 {
        let single = on_own_cluster(&cluster, |own| measure(own, arguments.clone())).await?;
        text = format!("{text}\n\n{}", compare_cpu(&single.rows, &bench.rows, groups));
        json["rows_with_one_group"] = single.rows.into();
    }
    output::line(if arguments.json { json.to_string() } else { text })?;
    Ok(ExitCode::SUCCESS)
}

fn compare_cpu(single: &[Value], several: &[Value], groups: u32) -> Table {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header([
        "SERVER CPU",
        "UNIT",
        "1 GROUP",
        &format!("{groups} GROUPS"),
        "RATIO",
    ]);
    let figures = [
        ("/cpu_percent_of_a_core", "% of a core"),
        ("/server_cost/cpu_seconds_per_million", "µs per message"),
    ];
    for (single, several) in single.iter().zip(several) {
        for (path, unit) in figures {
            let [Some(one), Some(many)] = [single, several].map(|row| row.pointer(path)?.as_f64()) else {
                continue;
            };
            let ratio = if one > 0.0 { format!("{:.2}", many / one) } else { "–".to_owned() };
            let name = single["name"].as_str().unwrap_or_default();
            table.add_row([name, unit, &format!("{one:.1}"), &format!("{many:.1}"), &ratio]);
        }
    }
    table
}

async fn measure(own: OwnCluster, arguments: LocalArgs) -> anyhow::Result<Bench> {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING).set_header([
        "ROW",
        "PER SECOND",
        "P50 µs",
        "P99 µs",
        "P99.9 µs",
        "CONSUMED PER SECOND",
        "SERVER CPU-S PER MILLION",
        "WRITTEN PER PAYLOAD BYTE",
        "MEMORY MiB",
        "TARGET",
    ]);
    let mut bench = Bench { arguments, own, rows: Vec::new(), table };
    if bench.wants(IDLE) {
        bench.idle().await?;
    }
    for (number, load) in LOADS.iter().enumerate() {
        if bench.wants(load.name) {
            bench.row(number, load).await.with_context(|| format!("row \"{}\"", load.name))?;
        }
    }
    if bench.wants(END_TO_END) {
        bench.end_to_end().await?;
    }
    Ok(bench)
}

impl Bench {
    fn wants(&self, name: &str) -> bool {
        self.arguments.only.as_deref().is_none_or(|only| name.contains(only))
    }

    async fn topic(&self, number: usize) -> anyhow::Result<String> {
        let topic = format!("bench-{number}");
        let client = Client::connect(&self.own.endpoint, ClientOptions::default()).await?;
        create(&client, &topic, MessageType::Normal).await?;
        Ok(topic)
    }

    async fn row(&mut self, number: usize, load: &Load) -> anyhow::Result<()> {
        let topic = self.topic(number).await?;
        let warm_up = Duration::from_secs(self.arguments.warm_up);
        let duration = Duration::from_secs(self.arguments.duration);
        let spec = ProduceSpec {
            endpoint: self.own.endpoints_for(load.protocol).remove(0),
            options: ClientOptions::default(),
            protocol: load.protocol,
            topic: topic.clone(),
            message_size_bytes: load.size_bytes,
            in_flight: load.in_flight,
            producers: load.producers,
            batch: load.batch,
            warm_up,
            duration,
        };
        let consuming = load.consume_batch.map(|batch| {
            let spec = ConsumeSpec {
                endpoint: self.own.endpoint.clone(),
                options: ClientOptions::default(),
                topic,
                group: "bench-readers".to_owned(),
                consumers: 8,
                in_flight: if batch == 1 { 64 } else { 16 },
                batch,
                warm_up,
                duration,
            };
            tokio::spawn(async move { consume::run(&spec, || {}, || {}).await })
        });
        let (mut start, mut end) = (None, None);
        let produced =
            produce::run(&spec, || start = Some(self.own.cost()), || end = Some(self.own.cost())).await?;
        let cost = match (start, end) {
            (Some(start), Some(end)) => start?.until(&end?, produced.messages),
            _ => anyhow::bail!("the servers' resource usage was not sampled"),
        };
        let consumed = match consuming {
            Some(task) => Some(task.await??),
            None => None,
        };
        let payload = produced.messages as f64 * load.size_bytes as f64;
        let written_per_payload =
            cost.written_bytes.filter(|_| payload > 0.0).map(|written| written as f64 / payload);
        self.table.add_row([
            load.name.to_owned(),
            format!("{:.0}", produced.messages_per_second),
            format!("{:.0}", produced.latency.p50_us),
            format!("{:.0}", produced.latency.p99_us),
            format!("{:.0}", produced.latency.p999_us),
            consumed.as_ref().map_or_else(String::new, |report| format!("{:.0}", report.messages_per_second)),
            cost.cpu_seconds_per_million.map_or_else(|| "–".to_owned(), |cost| format!("{cost:.1}")),
            written_per_payload.map_or_else(|| "–".to_owned(), |ratio| format!("{ratio:.2}")),
            mebibytes(&cost),
            load.target.to_owned(),
        ]);
        self.rows.push(json!({
            "name": load.name,
            "target": load.target,
            "produce": produced,
            "consume": consumed,
            "server_cost": cost,
            "written_bytes_per_payload_byte": written_per_payload,
        }));
        Ok(())
    }

    async fn idle(&mut self) -> anyhow::Result<()> {
        let start = self.own.cost()?;
        tokio::time::sleep(IDLE_FOR).await;
        let cost = start.until(&self.own.cost()?, 0);
        let percent = cost.cpu_seconds / IDLE_FOR.as_secs_f64() * 100.0;
        let target = "≤ 1 % of a core, ≤ 64 MiB";
        let mut row = vec![format!("idle: {percent:.1} % of a core")];
        row.extend(std::iter::repeat_n(String::new(), 7));
        row.extend([mebibytes(&cost), target.to_owned()]);
        self.table.add_row(row);
        self.rows.push(json!({
            "name": IDLE,
            "target": target,
            "cpu_percent_of_a_core": percent,
            "resident_bytes_max": cost.resident_bytes_max,
        }));
        Ok(())
    }

    async fn end_to_end(&mut self) -> anyhow::Result<()> {
        let spec = EndToEndSpec {
            endpoint: self.own.endpoint.clone(),
            options: ClientOptions::default(),
            topic: self.topic(LOADS.len()).await?,
            group: "bench-end-to-end-readers".to_owned(),
            message_size_bytes: 1024,
            messages: END_TO_END_MESSAGES,
        };
        let report = end_to_end::run(&spec).await.context("row \"end to end\"")?;
        let target = "≤ 1.5 × send";
        let mut row = vec![
            format!("end to end, one in flight: {:.2} × send", report.ratio),
            String::new(),
            format!("{:.0}", report.arrival.p50_us),
            format!("{:.0}", report.arrival.p99_us),
            format!("{:.0}", report.arrival.p999_us),
        ];
        row.extend(std::iter::repeat_n(String::new(), 4));
        row.push(target.to_owned());
        self.table.add_row(row);
        self.rows.push(json!({ "name": END_TO_END, "target": target, "result": report }));
        Ok(())
    }
}

fn mebibytes(cost: &Cost) -> String {
    format!("{:.0}", cost.resident_bytes_max as f64 / (1024.0 * 1024.0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_matches_no_benchmark_is_rejected_with_their_names() {
        for text in ["idle", "8 × 64", "end to end"] {
            assert_eq!(part_of_a_name(text).as_deref(), Ok(text));
        }
        let error = part_of_a_name("8 x 64").unwrap_err();
        assert!(error.contains("\n  1 KiB, 8 × 64\n"), "{error}");
    }

    #[test]
    fn the_cpu_of_several_groups_is_shown_beside_that_of_one() {
        let rows = |idle: f64, busy: f64| {
            [
                json!({ "name": "idle", "cpu_percent_of_a_core": idle }),
                json!({ "name": "busy", "server_cost": { "cpu_seconds_per_million": busy } }),
            ]
        };
        let table = compare_cpu(&rows(2.0, 20.0), &rows(8.0, 30.0), 16).to_string();
        let words = Vec::from_iter(table.split_whitespace()).join(" ");
        assert!(
            words.ends_with("idle % of a core 2.0 8.0 4.00 busy µs per message 20.0 30.0 1.50"),
            "{table}"
        );
    }
}
