//! `ledgermq init`: the explicit first start of broker groups whose `cluster.auto_bootstrap` is false.

use std::process::ExitCode;

use anyhow::ensure;
use clap::Args;
use ledgermq_broker::BrokerConfig;
use ledgermq_broker::process::init::{Outcome, init};
use serde_json::json;

use crate::output;
use crate::settings::{BROKER_ENV_PREFIX, SettingsArgs, load_settings};

#[derive(Debug, Args)]
pub struct InitArgs {
    #[command(flatten)]
    settings: SettingsArgs,
    /// Create only this broker group; may be repeated. Default: all groups of the node that have no log.
    #[arg(long, value_name = "NAME")]
    group: Vec<String>,
    /// Print JSON instead of text.
    #[arg(long)]
    json: bool,
}

pub async fn run(arguments: InitArgs) -> anyhow::Result<ExitCode> {
    let config: BrokerConfig = load_settings(&arguments.settings, None, BROKER_ENV_PREFIX)?;
    let outcomes = init(&config, &arguments.group).await?;
    let (mut lines, mut rows) = (Vec::new(), Vec::new());
    for (group, outcome) in &outcomes {
        let (state, node, text) = match *outcome {
            Outcome::Permitted => {
                ("permitted", config.node.id, "will be created as soon as all its members run".to_owned())
            }
            Outcome::Exists { node } => ("exists", node, format!("already exists: node {node} has its log")),
            Outcome::Elsewhere { node } => (
                "elsewhere",
                node,
                format!("is created by its member with the lowest id: run this command on node {node}"),
            ),
        };
        lines.push(format!("{group} {text}"));
        rows.push(json!({ "group": group, "state": state, "node": node }));
    }
    let has_changed = outcomes.iter().any(|(_, outcome)| *outcome == Outcome::Permitted);
    ensure!(has_changed, "{}. Nothing was changed", lines.join("; "));
    output::line(if arguments.json { json!(rows).to_string() } else { lines.join("\n") })?;
    Ok(ExitCode::SUCCESS)
}
