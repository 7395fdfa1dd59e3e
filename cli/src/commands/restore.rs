//! `ledgermq restore`: a backup into the data directory of a broker that has never run.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Args;
use ledgermq_backup::Backup;
use ledgermq_broker::BrokerConfig;
use ledgermq_broker::process::restore::{self, Restored, Target, restore};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;
use serde_json::{Value, json};

use super::admin_backup::{contents, cut_line};
use super::time_args::moment;
use crate::output;
use crate::settings::{BROKER_ENV_PREFIX, SettingsArgs, load_settings};

#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// Backup directory written by `ledgermq admin backup`. It is not modified.
    #[arg(long, value_name = "DIR", value_parser = super::local_path::parser())]
    from: PathBuf,
    /// Restore to this point in time: 2026-12-18T10:00 in UTC, 2h for two hours ago, or Unix time.
    #[arg(long, value_name = "TIME", value_parser = moment)]
    until: Option<UnixMillis>,
    /// Restore each broker group to its own end or time instead of a common cut. This can tear transactions.
    #[arg(long, conflicts_with = "check")]
    no_cut: bool,
    /// Verify every byte of the backup and that no retained message is missing, without restoring.
    #[arg(long, conflicts_with = "until")]
    check: bool,
    /// Restore even if retained messages are missing from the backup. Those messages are lost.
    #[arg(long, conflicts_with = "check")]
    allow_incomplete: bool,
    #[command(flatten)]
    settings: SettingsArgs,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

pub async fn run(arguments: RestoreArgs) -> anyhow::Result<ExitCode> {
    let (text, value) = if arguments.check {
        check(&arguments.from)?
    } else {
        let config: BrokerConfig = load_settings(&arguments.settings, None, BROKER_ENV_PREFIX)?;
        let target = Target { until: arguments.until, ignores_cuts: arguments.no_cut };
        told(&restore(&config, &arguments.from, target, arguments.allow_incomplete).await?)
    };
    output::line(if arguments.json { value.to_string() } else { text })?;
    Ok(ExitCode::SUCCESS)
}

fn check(directory: &Path) -> anyhow::Result<(String, Value)> {
    let backup = Backup::open(directory)?;
    restore::check(&backup)?;
    let (text, groups) = contents(&backup.groups);
    let cut_ms = backup.cut.map(|cut| cut.at_ms);
    let cut = cut_line(backup.groups.len(), cut_ms);
    let text = format!("{text}{cut}\n\nthe backup of cluster {} is complete and intact", backup.cluster);
    Ok((text, json!({ "cluster": backup.cluster, "groups": groups, "cut_ms": cut_ms })))
}

fn told(restored: &[Restored]) -> (String, Value) {
    let (mut lines, mut rows) = (Vec::new(), Vec::new());
    for Restored { group, node, end, gap, cut_at, is_standby } in restored {
        lines.push(match end {
            Some(end) if end.at.get() == 0 => {
                format!("{group}: restored; the group had no activity before that time")
            }
            Some(end) => {
                format!("{group}: restored up to entry {}, written at {}", end.index, date_of(end.at))
            }
            None => format!("{group}: not restored on this node; also run this command on node {node}"),
        });
        lines.extend(gap.iter().map(|gap| {
            format!("{group}: the messages before log offset {} were not in the backup", gap.log_start)
        }));
        if *is_standby {
            lines.push(format!(
                "{group}: on standby, as at that time; after the start, run `ledgermq admin cluster add-group {group}`"
            ));
        }
        let (index, at_ms) = end.map(|end| (end.index, end.at.get())).unzip();
        rows.push(json!({ "group": group, "node": node, "last_index": index, "last_ms": at_ms, "cut_ms": cut_at, "incomplete": gap.is_some(), "standby": is_standby }));
    }
    let active = restored.iter().filter(|group| !group.is_standby).count();
    let cut = cut_line(active, restored.iter().find_map(|group| group.cut_at).map(UnixMillis::get));
    let next = "next, start all nodes, the restored ones first; messages older than their retention expire immediately";
    (format!("{}{cut}\n{next}", lines.join("\n")), json!(rows))
}
