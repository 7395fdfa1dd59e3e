//! `ledgermq admin role`. `admin acl` sets the rules of a role.

use anyhow::Context as _;
use clap::{Args, Subcommand};
use ledgermq_access::principal::WILDCARD_CERTIFICATE;
use ledgermq_client::Admin;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_role_request::Change;
use serde_json::{Value, json};

use super::admin_users::{entries_as_json, warn_of_unconfirmed};
use crate::output;
use crate::table::table;

/// Of one role in the list.
const MEMBERS_SHOWN_MAX: usize = 3;

#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// Create a role. Set its rules with `ledgermq admin acl create Role:NAME`.
    Create { role: String },
    /// Delete a role with its rules.
    Delete { role: String },
    /// Give a role to principals.
    Grant(Members),
    /// Take a role from principals.
    Revoke(Members),
    /// Show a role with its members and rules.
    Get { role: String },
    /// List the roles.
    List,
}

#[derive(Debug, Args)]
pub struct Members {
    role: String,
    /// USER, cert:NAME, oidc:NAME or oidc-group:NAME. The last three may end in * to match a prefix.
    #[arg(required = true, value_parser = super::admin_users::subject)]
    members: Vec<String>,
}

pub async fn run(admin: &Admin, command: RoleCommand, yes: bool) -> anyhow::Result<(String, Value)> {
    match command {
        RoleCommand::Create { role } => change(admin, role, Change::Create(wire::CreateRole {})).await,
        RoleCommand::Grant(Members { role, members }) => {
            for name in members.iter().filter(|name| name.starts_with(WILDCARD_CERTIFICATE)) {
                output::note(format_args!(
                    "{name} is no pattern: it names the wildcard certificate with exactly that name"
                ));
            }
            change(admin, role, Change::Grant(wire::RoleMembers { members })).await
        }
        RoleCommand::Revoke(Members { role, members }) => {
            change(admin, role, Change::Revoke(wire::RoleMembers { members })).await
        }
        RoleCommand::Delete { role } => {
            output::confirm(
                &format!("Role {role} will be deleted, and its rules will no longer apply to its members"),
                yes,
            )?;
            let change = Some(Change::Delete(wire::DeleteRole {}));
            let changed = admin.change_role(wire::ChangeRoleRequest { role: role.clone(), change }).await?;
            warn_of_unconfirmed(admin, changed).await;
            Ok((format!("deleted role {role}"), json!({ "deleted": role })))
        }
        RoleCommand::Get { role } => show(admin, role).await,
        RoleCommand::List => {
            let (mut roles, mut request) = (Vec::new(), wire::ListRolesRequest::default());
            loop {
                let page = admin.list_roles(request.clone()).await?;
                roles.extend(page.roles);
                if page.next.is_empty() {
                    break;
                }
                request.after = page.next;
            }
            let mut rows = table(&["role", "type", "rules", "members"]);
            for role in &roles {
                let (shown, more) = role.members.split_at(role.members.len().min(MEMBERS_SHOWN_MAX));
                let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
                rows.add_row([
                    &role.name,
                    kind(role),
                    &role.acl.len().to_string(),
                    &(shown.join(", ") + &more),
                ]);
            }
            Ok((rows.to_string(), roles.iter().map(as_json).collect()))
        }
    }
}

/// Shows the role afterwards.
pub async fn change(admin: &Admin, role: String, change: Change) -> anyhow::Result<(String, Value)> {
    let only_creates = matches!(change, Change::Create(_));
    let changed =
        admin.change_role(wire::ChangeRoleRequest { role: role.clone(), change: Some(change) }).await?;
    if !only_creates {
        warn_of_unconfirmed(admin, changed).await;
    }
    // The caller may just have given up its own permission.
    let done = (format!("changed role {role}"), json!({ "name": role }));
    Ok(show(admin, role).await.unwrap_or(done))
}

pub async fn show(admin: &Admin, role: String) -> anyhow::Result<(String, Value)> {
    anyhow::ensure!(!role.is_empty(), "the name of the role is empty");
    let mut page = admin.list_roles(wire::ListRolesRequest { role, after: String::new() }).await?;
    let role = page.roles.pop().context("the broker's response contains no role")?;
    let mut rules = table(&["resource", "actions", "decision", "source addresses"]);
    for entry in &role.acl {
        rules.add_row([
            &entry.resource,
            &entry.actions.join(","),
            &entry.decision,
            &entry.source_ips.join(","),
        ]);
    }
    let rules = if role.acl.is_empty() { "no rules".to_owned() } else { rules.to_string() };
    let members = if role.members.is_empty() { "none".to_owned() } else { role.members.join(", ") };
    Ok((format!("role {} ({})\nmembers: {members}\n\n{rules}", role.name, kind(&role)), as_json(&role)))
}

fn kind(role: &wire::Role) -> &'static str {
    if role.built_in { "built in" } else { "custom" }
}

fn as_json(role: &wire::Role) -> Value {
    json!({ "name": role.name, "built_in": role.built_in, "members": role.members, "acl": entries_as_json(&role.acl) })
}
