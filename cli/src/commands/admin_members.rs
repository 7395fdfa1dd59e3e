//! `ledgermq admin cluster add-node|remove-node|replace-node`: the plan, then one step after the other.
//!
//! A step that was begun is finished by the cluster. The same command again goes on where this one ended.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use clap::{Args, Subcommand};
use indicatif::HumanBytes;
use ledgermq_client::Admin;
use ledgermq_proto::admin::change_members_request::Change;
use ledgermq_proto::admin::members_plan::Stage;
use ledgermq_proto::admin::{ChangeMembersRequest, ClusterStatusRequest, MembersPlan};
use serde_json::{Value, json};

use crate::output;
use crate::table::table;

const ASK_EVERY: Duration = Duration::from_millis(250);
const TELL_EVERY: Duration = Duration::from_secs(5);
/// A step that is held up by a silent node is not waited for longer.
const SILENCE_MAX: Duration = Duration::from_secs(60);

#[derive(Debug, Subcommand)]
pub enum MembersCommand {
    /// Add a node to the broker groups whose members list it in its own configuration. Start the node on an
    /// empty data directory first.
    #[command(name = "add-node")]
    Add {
        #[command(flatten)]
        new: NewNode,
        #[command(flatten)]
        scope: Scope,
    },
    /// Remove a node, running or not, from its broker groups.
    #[command(name = "remove-node")]
    Remove {
        /// Id of the node to remove.
        node: u64,
        #[command(flatten)]
        scope: Scope,
    },
    /// Add a new node to the broker groups of an old node, then remove the old node once the new node is a
    /// voter.
    #[command(name = "replace-node")]
    Replace {
        /// Id of the node to replace.
        old: u64,
        #[command(flatten)]
        new: NewNode,
        #[command(flatten)]
        scope: Scope,
    },
}

#[derive(Debug, Args)]
pub struct NewNode {
    /// Id of the new node.
    node: u64,
    /// Peer address of the new node, as in its own `[[nodes]]` entry.
    #[arg(long, value_name = "HOST:PORT")]
    peer: String,
}

#[derive(Debug, Args)]
pub struct Scope {
    /// Change only this broker group. May be repeated.
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
    /// Print the plan without changing anything.
    #[arg(long)]
    dry_run: bool,
}

struct Step {
    request: ChangeMembersRequest,
    plan: MembersPlan,
}

pub async fn run(admin: &Admin, command: MembersCommand, yes: bool) -> anyhow::Result<(String, Value)> {
    let (new, old, scope) = match command {
        MembersCommand::Add { new, scope } => (Some(new), None, scope),
        MembersCommand::Remove { node, scope } => (None, Some(node), scope),
        MembersCommand::Replace { old, new, scope } => {
            ensure!(
                old != new.node,
                "the old and new node ids are the same; to keep the id, start the node on an empty data \
                 directory instead"
            );
            (Some(new), Some(old), scope)
        }
    };
    let steps = plan(admin, new.as_ref(), old, &scope.groups).await?;
    let value =
        json!({ "dry_run": scope.dry_run, "steps": steps.iter().map(Step::as_json).collect::<Vec<_>>() });
    if steps.is_empty() {
        let state = old.map_or_else(
            || "the node is already a voter".to_owned(),
            |old| format!("node {old} is not a member"),
        );
        return Ok((format!("nothing to do: {state}"), value));
    }
    if scope.dry_run {
        return Ok((as_text(&steps), value));
    }
    output::note(format_args!("{}\n", as_text(&steps)));
    output::confirm("The membership will change as shown above", yes)?;
    let mut lines = Vec::new();
    for step in &steps {
        let (group, what) = (&step.request.group, step.what());
        let done = step.carry_out(admin).await;
        let voters = done
            .with_context(|| format!("{group}: {what} did not complete; run the same command to resume"))?;
        lines.push(format!("{group}: finished {what}; the voters are {}", listed(&voters)));
    }
    if let Some(old) = old.filter(|_| scope.groups.is_empty()) {
        lines.push(format!("node {old} only forwards requests now; stop it once no client uses its address"));
    }
    Ok((lines.join("\n"), value))
}

async fn plan(
    admin: &Admin,
    new: Option<&NewNode>,
    old: Option<u64>,
    named: &[String],
) -> anyhow::Result<Vec<Step>> {
    let groups = admin.cluster_status(ClusterStatusRequest {}).await?.groups;
    if let Some(unknown) = named.iter().find(|name| groups.iter().all(|group| group.name != **name)) {
        bail!("--group: broker group {unknown} does not exist");
    }
    let (mut steps, mut is_carried) = (Vec::new(), false);
    for group in
        groups.iter().filter(|group| named.contains(&group.name) || (named.is_empty() && !group.standby))
    {
        let request = |node, change| ChangeMembersRequest {
            group: group.name.clone(),
            node,
            change: Some(change),
            ..Default::default()
        };
        let has = |node: u64| {
            group
                .replicas
                .iter()
                .any(|of| of.node == node || (of.node == group.leader && of.voters.contains(&node)))
        };
        if old.is_some_and(|old| !has(old)) {
            continue;
        }
        let mut added = None;
        if let Some(NewNode { node, peer }) = new {
            let request = request(*node, Change::AddAt(peer.clone()));
            let plan = admin.plan_members(request.clone()).await?;
            if plan.stage() == Stage::NotCarried {
                let is_needed = old.is_some() || !named.is_empty();
                ensure!(
                    !is_needed,
                    "the configuration of node {node} does not list it in the members of {}; add it there \
                     and restart the node",
                    group.name
                );
                continue;
            }
            is_carried = true;
            added = Some(plan.clone()).filter(|plan| plan.stage() != Stage::Done);
            steps.push(Step { request, plan });
        }
        if let Some(old) = old {
            let request = request(old, Change::Remove(true));
            let plan = match added {
                // The leader judges it when its turn has come.
                Some(added) => {
                    let voters_after =
                        added.voters_after.iter().copied().filter(|voter| *voter != old).collect();
                    MembersPlan { voters: added.voters_after.clone(), voters_after, ..added }
                }
                None => admin.plan_members(request.clone()).await?,
            };
            steps.push(Step { request, plan });
        }
    }
    ensure!(
        is_carried || old.is_some(),
        "the configuration of the new node does not list it in the members of any broker group; add it \
         there and restart the node"
    );
    steps.retain(|step| step.plan.stage() != Stage::Done);
    Ok(steps)
}

impl Step {
    fn adds(&self) -> bool {
        matches!(self.request.change, Some(Change::AddAt(_)))
    }

    fn what(&self) -> String {
        format!("{} node {}", if self.adds() { "adding" } else { "removing" }, self.request.node)
    }

    /// How many more voters may fail afterwards without stopping the group.
    fn may_fail(&self) -> usize {
        let MembersPlan { voters_after, silent, .. } = &self.plan;
        let answering = voters_after.iter().filter(|voter| !silent.contains(voter)).count();
        answering.saturating_sub(voters_after.len() / 2 + 1)
    }

    fn as_json(&self) -> Value {
        json!({
            "group": self.request.group, "node": self.request.node,
            "change": if self.adds() { "add" } else { "remove" },
            "voters": self.plan.voters, "voters_after": self.plan.voters_after, "silent": self.plan.silent,
            "may_fail": self.may_fail(), "log_bytes": self.plan.log_bytes,
        })
    }

    /// The voters in the end.
    async fn carry_out(&self, admin: &Admin) -> anyhow::Result<Vec<u64>> {
        let mut plan = admin.change_members(self.request.clone()).await?;
        let (mut told_at, mut answered_at) = (Instant::now(), Instant::now());
        while plan.stage() == Stage::UnderWay {
            if plan.silent.is_empty() || (self.adds() && !plan.silent.contains(&self.request.node)) {
                answered_at = Instant::now();
            }
            ensure!(answered_at.elapsed() < SILENCE_MAX, "no response from node {}", listed(&plan.silent));
            if self.adds() && told_at.elapsed() >= TELL_EVERY {
                let ChangeMembersRequest { group, node, .. } = &self.request;
                output::note(format_args!("{group}: node {node} is {} entries behind", plan.lag_entries));
                told_at = Instant::now();
            }
            tokio::time::sleep(ASK_EVERY).await;
            plan = admin.plan_members(self.request.clone()).await?;
        }
        ensure!(plan.stage() == Stage::Done, "the membership change was cancelled by another request");
        Ok(plan.voters)
    }
}

fn as_text(steps: &[Step]) -> String {
    let mut table =
        table(&["group", "step", "to copy", "voters", "afterwards", "silent", "failures tolerated"]);
    for step in steps {
        table.add_row([
            step.request.group.clone(),
            step.what(),
            if step.adds() { HumanBytes(step.plan.log_bytes).to_string() } else { "-".to_owned() },
            listed(&step.plan.voters),
            listed(&step.plan.voters_after),
            listed(&step.plan.silent),
            step.may_fail().to_string(),
        ]);
    }
    table.to_string()
}

fn listed(nodes: &[u64]) -> String {
    if nodes.is_empty() {
        return "-".to_owned();
    }
    nodes.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}
