//! `ledgermq admin cluster remove-group`. The cluster finishes a removal by itself; the command only reports progress.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use clap::Args;
use ledgermq_client::Admin;
use ledgermq_common::times::length_ms;
use ledgermq_proto::admin::{
    DropGroupRequest, DroppedGroup, GroupRemoval, RemovalObstacle, RemoveGroupRequest,
    ShowGroupRemovalRequest,
};
use serde_json::{Value, json};

use crate::output;

/// A removal takes long, and a busy or electing group may miss some requests for its progress.
const FAILURES_MAX: u32 = 5;
const ASK_EVERY: Duration = Duration::from_secs(1);
const TELL_EVERY: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct RemoveGroupArgs {
    /// Name of the broker group.
    group: String,
    /// Print what the removal waits for and what prevents it, without changing anything.
    #[arg(long, conflicts_with = "cancel")]
    dry_run: bool,
    /// End a removal that has not finished, and open the group to sends again.
    #[arg(long)]
    cancel: bool,
    /// Return as soon as the cluster has recorded the request.
    #[arg(long)]
    no_wait: bool,
    /// How long the closed group stays to recognize retries; a later retry is stored again. Default and limit: 10m.
    #[arg(long, value_name = "TIME", conflicts_with = "cancel", value_parser = |text: &str| length_ms(text, Some(1_000)))]
    retry_window: Option<u64>,
    /// Remove a group that has no leader and will never have one again.
    #[arg(long, conflicts_with_all = ["cancel", "retry_window", "no_wait"])]
    dead: bool,
    /// With --dead: accept the loss of the group's queues and messages.
    #[arg(long, requires = "dead")]
    lose_data: bool,
}

pub async fn run(admin: &Admin, arguments: RemoveGroupArgs, yes: bool) -> anyhow::Result<(String, Value)> {
    let RemoveGroupArgs { group, dry_run, cancel, no_wait, retry_window, dead, lose_data } = arguments;
    if dead {
        return drop_dead(admin, DropGroupRequest { group, lose_data, dry_run }, yes).await;
    }
    let show = || admin.show_group_removal(ShowGroupRemovalRequest { group: group.clone() });
    if !cancel {
        let plan = show().await.inspect_err(|_| {
            output::note("for a group that is gone for good, add --dead");
        })?;
        if dry_run {
            let is_removable = plan.stage == "active" && check_unblocked(&group, &plan).is_ok();
            let verdict = if is_removable { "\nNothing blocks its removal." } else { "" };
            return Ok((as_text(&group, &plan) + verdict, as_json(&group, &plan)));
        }
        check_unblocked(&group, &plan)?;
        if plan.stage == "active" {
            output::note(format_args!("{}\n", as_text(&group, &plan)));
            output::confirm(&format!("Broker group {group} will be closed to sends and then removed"), yes)?;
        }
    }
    let mut removal = admin
        .remove_group(RemoveGroupRequest { group: group.clone(), cancel, retry_window_ms: retry_window })
        .await?;
    let mut failures = 0;
    let (mut told, mut told_at) = (String::new(), Instant::now());
    while !no_wait && removal.stage != if cancel { "active" } else { "removed" } {
        if cancel != matches!(removal.stage.as_str(), "active" | "returning") {
            bail!("another command has changed the removal: {}", as_text(&group, &removal));
        }
        check_unblocked(&group, &removal)?;
        let text = as_text(&group, &removal);
        if text != told && told_at.elapsed() >= TELL_EVERY {
            output::note(format_args!("{text}"));
            (told, told_at) = (text, Instant::now());
        }
        tokio::time::sleep(ASK_EVERY).await;
        match show().await {
            Ok(shown) => (removal, failures) = (shown, 0),
            Err(error) if failures < FAILURES_MAX => {
                output::note(format_args!("{error}; retrying"));
                failures += 1;
            }
            Err(error) => {
                return Err(error).context("the cluster goes on; run the same command to see its progress");
            }
        }
    }
    let text = if cancel { format!("{group} is {}", removal.stage) } else { as_text(&group, &removal) };
    Ok((text, as_json(&group, &removal)))
}

async fn drop_dead(admin: &Admin, request: DropGroupRequest, yes: bool) -> anyhow::Result<(String, Value)> {
    let group = request.group.clone();
    let mut outcome = admin.drop_group(DropGroupRequest { dry_run: true, ..request.clone() }).await?;
    if !request.dry_run && !outcome.is_dropped {
        if outcome.topic_count == 0 || request.lose_data {
            output::note(loss_as_text(&group, &outcome));
            output::confirm(&format!("Broker group {group} will be removed for good"), yes)?;
        }
        outcome = admin.drop_group(request).await?;
    }
    let text = match outcome.is_dropped {
        true => format!(
            "{group} is removed; delete it from the configurations that have it before its nodes start again"
        ),
        false => loss_as_text(&group, &outcome),
    };
    let DroppedGroup { is_dropped, topics, topic_count } = outcome;
    Ok((text, json!({ "group": group, "dropped": is_dropped, "topics": topics, "topic_count": topic_count })))
}

fn loss_as_text(group: &str, DroppedGroup { topics, topic_count, .. }: &DroppedGroup) -> String {
    if *topic_count == 0 {
        return format!("{group} has no leader, and no topic has queues there.");
    }
    let names = Vec::from_iter(topics.iter().map(|topic| topic.escape_debug().to_string())).join(", ");
    format!(
        "{group} has no leader. {topic_count} topics lose their queues there, with all messages, retries and dead \
         letters: {names}{}.\nTheir Kafka partitions are numbered again, and the Kafka offsets in them are deleted. \
         A FIFO topic among them must be deleted and created again.",
        if *topic_count > topics.len() as u64 { ", and others" } else { "" }
    )
}

fn check_unblocked(group: &str, removal: &GroupRemoval) -> anyhow::Result<()> {
    if removal.obstacles.iter().any(|obstacle| obstacle.is_blocking) {
        bail!("the broker group cannot be removed. {}", as_text(group, removal));
    }
    Ok(())
}

fn as_text(group: &str, removal: &GroupRemoval) -> String {
    let GroupRemoval { stage, obstacles, retained_messages } = removal;
    if stage == "removed" {
        return format!("{group} is removed; its files are still on its nodes");
    }
    // The messages are not counted in every stage.
    let retained = match retained_messages {
        0 => String::new(),
        count => format!(" It retains {count} messages, which cannot be read after the removal."),
    };
    let mut lines = vec![format!("{group} is {stage}.{retained}")];
    for RemovalObstacle { topic, reason, remedy, is_blocking } in obstacles {
        let topic =
            if topic.is_empty() { String::new() } else { format!("topic {}: ", topic.escape_debug()) };
        lines.push(format!(
            "  {}: {topic}{reason}; {remedy}",
            if *is_blocking { "blocked" } else { "waiting" }
        ));
    }
    lines.join("\n")
}

fn as_json(group: &str, removal: &GroupRemoval) -> Value {
    let obstacles = removal.obstacles.iter().map(|of| json!({ "topic": of.topic, "reason": of.reason, "remedy": of.remedy, "is_blocking": of.is_blocking }));
    let obstacles = Value::from_iter(obstacles);
    json!({ "group": group, "stage": removal.stage, "retained_messages": removal.retained_messages, "obstacles": obstacles })
}
