//! `ledgermq recover`: a new broker group from the one replica on this stopped node.

use std::io::{IsTerminal as _, stderr, stdin, stdout};
use std::process::ExitCode;

use anyhow::ensure;
use clap::Args;
use ledgermq_broker::BrokerConfig;
use ledgermq_broker::offline::recover::{Recovery, Survivor};
use ledgermq_common::times::date_of;
use serde_json::{Value, json};

use crate::output;
use crate::settings::{BROKER_ENV_PREFIX, SettingsArgs, load_settings};

#[derive(Debug, Args)]
pub struct RecoverArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// Recover only this broker group; may be repeated. Default: all groups of the node.
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// Node ids of the new group, this node included, if some machines are gone for good. Default: the old members.
    #[arg(long, value_name = "IDS", value_delimiter = ',')]
    members: Vec<u64>,
    /// Print what the replicas contain and what may be missing, without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation. Required without a terminal.
    #[arg(long)]
    yes: bool,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

pub async fn run(arguments: RecoverArgs) -> anyhow::Result<ExitCode> {
    let config: BrokerConfig = load_settings(&arguments.settings, None, BROKER_ENV_PREFIX)?;
    let recovery = Recovery::plan_with_members(&config, &arguments.group, &arguments.members).await?;
    let report = recovery.groups.iter().map(describe).collect::<Vec<_>>().join("\n\n");
    if arguments.json {
        output::note(report);
    } else {
        output::line(report)?;
    }
    let is_needed = recovery.groups.iter().any(|group| group.needs_recovery);
    let runs = is_needed && !arguments.dry_run;
    if runs {
        // Unlike other commands, this one does not proceed for a script that never said so.
        let can_ask = stdin().is_terminal() && stdout().is_terminal() && stderr().is_terminal();
        ensure!(
            arguments.yes || can_ask,
            "recovery can lose acknowledged messages: add --yes. Nothing was changed"
        );
        let question =
            "The old members will be fenced permanently, and entries that only they hold are dropped";
        output::confirm(question, arguments.yes)?;
        recovery.run().await?;
    }
    if arguments.json {
        let groups: Vec<Value> = recovery.groups.iter().map(|group| as_json(group, runs)).collect();
        output::line(json!({ "node": config.node.id, "groups": groups }))?;
    } else if runs {
        output::line(
            "\nRecovered. Start this node, then start the other members. Leave their data directories as they \
             are: each copies only what differs. Requests wait until a majority of the members has the log.",
        )?;
    } else {
        output::line("\nNothing was changed.")?;
    }
    Ok(ExitCode::SUCCESS)
}

fn describe(group: &Survivor) -> String {
    let Survivor { name, last, voters, members, .. } = group;
    if !group.needs_recovery {
        return format!("{name}: this replica is the only voter and needs no recovery");
    }
    let time = if group.last_at.get() == 0 { "unknown".to_owned() } else { date_of(group.last_at) };
    let committed = group.committed.map_or("no entry".to_owned(), |index| format!("up to entry {index}"));
    let mut lines = vec![
        format!("{name}:"),
        format!("  last entry       {} in term {}, time {time}", last.index, last.term),
        format!("  known committed  {committed}; later entries are kept too"),
        format!("  may be missing   sends, acknowledgements and other changes after entry {}", last.index),
        format!("  old voters       {voters:?}"),
        format!("  new members      {members:?}"),
    ];
    if group.has_users {
        lines.push(format!(
            "  revocations      changes of users and roles after {time} may be lost; repeat them"
        ));
    }
    lines.extend(group.peers.iter().map(|peer| format!("  {peer}")));
    lines.extend(group.warnings.iter().map(|warning| format!("  WARNING: {warning}")));
    lines.join("\n")
}

fn as_json(group: &Survivor, has_run: bool) -> Value {
    json!({
        "group": group.name,
        "needs_recovery": group.needs_recovery,
        "recovered": has_run && group.needs_recovery,
        "last_index": group.last.index,
        "last_term": group.last.term,
        "last_ms": group.last_at.get(),
        "revocations_lost_after_ms": (group.has_users && group.needs_recovery).then_some(group.last_at.get()),
        "committed_index": group.committed,
        "old_voters": group.voters,
        "members": group.members,
        "peers": group.peers,
        "warnings": group.warnings,
    })
}
