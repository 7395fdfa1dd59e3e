//! `ledgermq export`: the messages of a stopped node as JSON lines, or a backup of it.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::{ArgGroup, Args};
use ledgermq_broker::BrokerConfig;
use ledgermq_broker::offline::messages::{self, Exported, Filter, Summary};
use ledgermq_broker::offline::{Source, SourceLog, backup};
use ledgermq_common::LogIndex;
use ledgermq_common::message::BodyEncoding;
use serde_json::{Value, json};

use super::admin_backup::contents;
use crate::output;
use crate::settings::{BROKER_ENV_PREFIX, SettingsArgs, load_settings};

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true).args(["to", "backup_to"])))]
pub struct ExportArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// Read this one log directory instead of a node's data directory, for example `groups/1/log.damaged`.
    #[arg(long, value_name = "LOG_DIRECTORY", conflicts_with_all = ["config", "set"])]
    dir: Option<PathBuf>,
    /// Export only this broker group; may be repeated. With --dir: the name of the log's group.
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// Write the messages to this new file, one JSON object per line.
    #[arg(long, value_name = "FILE", value_parser = super::local_path::parser())]
    to: Option<PathBuf>,
    /// Write a backup for `ledgermq restore` to this directory.
    #[arg(long, value_name = "DIR", value_parser = super::local_path::parser())]
    backup_to: Option<PathBuf>,
    /// Export only messages of this topic; may be repeated.
    #[arg(long, value_name = "NAME", conflicts_with = "backup_to")]
    topic: Vec<String>,
    /// Export only messages at or after this log index. Requires a single broker group.
    #[arg(long, value_name = "N", conflicts_with = "backup_to")]
    from_index: Option<u64>,
    /// Print the summary as JSON instead of text.
    #[arg(long)]
    json: bool,
}

struct Report {
    text: String,
    value: Value,
    problems: Vec<String>,
}

pub fn run(arguments: &ExportArgs) -> anyhow::Result<ExitCode> {
    let source = match &arguments.dir {
        Some(directory) => {
            ensure!(
                arguments.group.len() <= 1,
                "--dir reads the log of one broker group: specify --group at most once"
            );
            Source::of_directory(directory, arguments.group.first().cloned())?
        }
        None => {
            let config: BrokerConfig = load_settings(&arguments.settings, None, BROKER_ENV_PREFIX)?;
            let source = Source::of_node(&config, &arguments.group)?;
            let is_exported = |id| source.logs.iter().any(|log| log.id().get() == id);
            for other in config.groups.iter().filter(|group| !group.standby && !is_exported(group.id)) {
                output::note(format_args!("note: broker group {} is not part of this export", other.name));
            }
            source
        }
    };
    let mut report = match (&arguments.to, &arguments.backup_to) {
        (Some(file), _) => write_messages(&source, file, arguments)?,
        (None, Some(directory)) => write_backup(&source, directory)?,
        (None, None) => bail!("specify --to FILE or --backup-to DIR"),
    };
    report.value["problems"] = json!(report.problems);
    output::line(if arguments.json { report.value.to_string() } else { report.text })?;
    for problem in &report.problems {
        output::note(format_args!("unreadable: {problem}"));
    }
    ensure!(report.problems.is_empty(), "the export is incomplete: parts of the source are unreadable");
    Ok(ExitCode::SUCCESS)
}

fn write_backup(source: &Source, to: &Path) -> anyhow::Result<Report> {
    let written = backup::write(source, to)?;
    let (table, groups) = contents(&written.groups);
    Ok(Report {
        text: format!("{table}\n\nwrote and verified the backup in {}", to.display()),
        value: json!({ "cluster": written.cluster, "groups": groups }),
        problems: written.problems,
    })
}

fn write_messages(source: &Source, to: &Path, arguments: &ExportArgs) -> anyhow::Result<Report> {
    ensure!(
        arguments.from_index.is_none() || source.logs.len() == 1,
        "--from-index: each broker group has its own log indexes; select one with --group NAME"
    );
    source.check_target(to)?;
    let filter =
        Filter { topics: arguments.topic.clone(), from_index: LogIndex(arguments.from_index.unwrap_or(0)) };
    // It holds message bodies, so only its owner may read it.
    let file = File::options().write(true).create_new(true).mode(0o600).open(to);
    let mut file =
        BufWriter::new(file.with_context(|| format!("--to {}: cannot create a new file", to.display()))?);
    let incomplete = || format!("{} is incomplete", to.display());
    let (mut lines, mut groups, mut problems) = (Vec::new(), Vec::new(), Vec::new());
    let mut unmatched = arguments.topic.clone();
    for log in &source.logs {
        let write = |message| writeln!(file, "{}", as_json(log, &message));
        let summary = messages::export(log, &filter, write).with_context(incomplete)?;
        lines.push(describe(log, &summary));
        groups.push(json!({
            "group": log.name, "id": log.id(), "messages": summary.messages, "not_stored": summary.not_stored,
            "first_index": summary.first_index, "last_index": summary.last_index,
            "committed_index": summary.committed_index,
        }));
        unmatched.retain(|topic| summary.unmatched_topics.contains(topic));
        problems.extend(summary.problems);
    }
    file.flush().and_then(|()| file.get_ref().sync_all()).with_context(incomplete)?;
    for topic in unmatched {
        output::note(format_args!("note: no message of topic {topic} was found"));
    }
    Ok(Report { text: lines.join("\n"), value: json!({ "groups": groups }), problems })
}

fn describe(log: &SourceLog, summary: &Summary) -> String {
    let Some(last) = summary.last_index else { return format!("{}: the log has no entries", log.label()) };
    let committed = summary.committed_index.map_or("none".to_owned(), |index| format!("up to {index}"));
    format!(
        "{}: exported {} messages, skipped {} retries and rejected sends; the log has entries {} to {last}, known \
         committed: {committed}",
        log.label(),
        summary.messages,
        summary.not_stored,
        summary.first_index
    )
}

fn as_json(log: &SourceLog, exported: &Exported) -> Value {
    let (message, properties) = (&exported.message, &exported.message.properties);
    let text = std::str::from_utf8(&message.body).ok();
    let headers = properties.headers.iter().map(|header| {
        json!({ "name": header.name, "value_base64": header.value.as_ref().map(|value| BASE64.encode(value)) })
    });
    json!({
        "broker": log.name,
        "log_index": exported.entry.index,
        "term": exported.entry.term,
        "known_committed": exported.is_known_committed,
        "exact": exported.is_exact,
        "status": exported.status.name(),
        "topic": exported.topic,
        "probable_topic": exported.probable_topic,
        "topic_id": message.topic.get(),
        "queue_id": message.queue.get(),
        "queue_offset": exported.queue_offset.map(|offset| offset.get()),
        "message_id": message.id,
        "message_type": message.message_type.name(),
        "tag": properties.tag,
        "keys": properties.keys,
        "properties": properties.user,
        "message_group": properties.message_group,
        "lite_topic": properties.lite_topic,
        "priority": properties.priority,
        "trace_context": properties.trace_context,
        "deliver_at_ms": properties.deliver_at_ms,
        "born_host": properties.born_host,
        "born_timestamp_ms": message.born_at.get(),
        "store_timestamp_ms": exported.stored_at.get(),
        "body_encoding": match message.body_encoding {
            BodyEncoding::Identity => "identity",
            BodyEncoding::Gzip => "gzip",
        },
        "body": text,
        "body_base64": text.is_none().then(|| BASE64.encode(&message.body)),
        "body_is_null": properties.is_body_null,
        "headers": headers.collect::<Vec<_>>(),
    })
}
