//! Every metric that an alert rule or a dashboard names is one that the processes really expose, ours as well as
//! those that were written against release 2d514bf: `data/released-metrics.txt` has its series with their labels.

mod console;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ledgermq_client::{Client, ClientOptions, ConsumerOptions, Message};
use ledgermq_cluster::{Member, http_get};
use ledgermq_jepsen_tests::bed::Bed;

fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy")
}

/// What an expression names of ours.
fn names(expression: &str) -> impl Iterator<Item = String> {
    expression
        .split(|character: char| !character.is_ascii_alphanumeric() && character != '_')
        .filter(|word| word.starts_with("ledgermq_") || word.starts_with("rocketmq_"))
        .map(str::to_owned)
        .collect::<Vec<_>>()
        .into_iter()
}

fn expressions_of_rules(text: &str) -> Vec<&str> {
    text.lines().filter_map(|line| line.trim().strip_prefix("expr: ")).collect()
}

fn expressions_of_dashboard(value: &serde_json::Value, found: &mut Vec<String>) {
    match value {
        serde_json::Value::Object(fields) => {
            for (name, value) in fields {
                match value.as_str().filter(|_| name == "expr") {
                    Some(expression) => found.push(expression.to_owned()),
                    None => expressions_of_dashboard(value, found),
                }
            }
        }
        serde_json::Value::Array(values) => {
            values.iter().for_each(|value| expressions_of_dashboard(value, found));
        }
        _ => {}
    }
}

/// The names of samples in Prometheus' text, and of histograms that have none yet.
fn exposed(text: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for line in text.lines() {
        let mut words = line.split([' ', '{']);
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some("TYPE"), Some(name), Some("histogram")) => {
                names.extend(["_bucket", "_sum", "_count"].map(|suffix| format!("{name}{suffix}")));
            }
            (Some("#"), Some("TYPE"), Some(name), _) => {
                names.insert(name.to_owned());
            }
            _ => {}
        }
    }
    names
}

/// The labels of each series in Prometheus' text. Their values here hold neither braces nor commas.
fn labels(text: &str) -> BTreeMap<&str, BTreeSet<&str>> {
    let samples = text.lines().filter(|line| !line.starts_with('#'));
    let series = samples.filter_map(|sample| {
        let (name, labels) = sample.split_once(['{', ' '])?;
        let labels = labels.split_once('}').map_or("", |(labels, _)| labels);
        Some((name, labels.split(',').filter_map(|label| Some(label.split_once('=')?.0)).collect()))
    });
    series.collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rules_and_dashboards_name_metrics_that_exist() -> Result<()> {
    let rules = std::fs::read_to_string(deploy().join("prometheus/rules.yml"))?;
    let mut expressions: Vec<String> = expressions_of_rules(&rules).into_iter().map(str::to_owned).collect();
    ensure!(expressions.len() == rules.matches("- alert:").count(), "each alert has one expression");
    let dashboards = deploy().join("grafana/dashboards");
    for entry in std::fs::read_dir(&dashboards)? {
        let path = entry?.path();
        let dashboard = serde_json::from_slice(&std::fs::read(&path)?)
            .with_context(|| format!("{} is no JSON", path.display()))?;
        expressions_of_dashboard(&dashboard, &mut expressions);
    }
    ensure!(expressions.len() > 20, "only {} expressions were found", expressions.len());

    let archive = tempfile::tempdir()?;
    let url = format!("archive.url={}", archive.path().display());
    let bed = Bed::stable(|plan| plan.broker_settings.push(url)).await?;
    let client = Client::connect(&bed.cluster.broker_access_points(), ClientOptions::default()).await?;
    client.producer().send(Message::new("watched", "once")).await?;
    let options = ConsumerOptions::new("watchers").subscribe("watched", "*");
    let consumer = client.simple_consumer(options.await_duration(Duration::from_secs(10)));
    for message in consumer.receive(1).await? {
        consumer.ack(&message).await?;
    }
    let mut existing = BTreeSet::new();
    let mut answers = Vec::new();
    for member in bed.cluster.brokers().chain([Member::Nameserver(1)]) {
        let answer = http_get(&bed.cluster.http_address(member)?, "/metrics").await?;
        existing.extend(exposed(&answer.body));
        answers.push(answer);
    }
    let series: BTreeMap<&str, BTreeSet<&str>> =
        answers.iter().flat_map(|answer| labels(&answer.body)).collect();
    let changed = include_str!("../data/released-metrics.txt").lines().filter(|released| {
        let mut words = released.split(' ');
        let labels = words.next().and_then(|name| series.get(name));
        labels.is_none_or(|labels| words.any(|label| !labels.contains(label)))
    });
    let changed: Vec<&str> = changed.collect();
    ensure!(changed.is_empty(), "dashboards of release 2d514bf miss {changed:?}");
    let missing: BTreeSet<String> = expressions
        .iter()
        .flat_map(|expression| names(expression))
        .filter(|name| !existing.contains(name))
        .collect();
    ensure!(missing.is_empty(), "nobody exposes {missing:?}");
    bed.passed().await
}
