//! `ledgermq admin user` and `admin acl`: who may do what. The words are
//! those of `mqadmin createUser`, `createAcl` and their like.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::{Args, Subcommand};
use ledgermq_admin::replacing_denies;
use ledgermq_client::Admin;
use ledgermq_common::input;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_role_request::Change as RoleChange;
use ledgermq_proto::admin::change_user_request::Change;
use serde_json::{Value, json};

use super::admin_roles;
use crate::output;
use crate::table::table;

#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user. Without --password-file, a random password is generated and printed.
    Create {
        username: String,
        /// File that contains the password, which clients use as their secret key. `-` reads standard input.
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Super (all permissions) or Normal (the permissions in the user's ACL).
        #[arg(long = "type", default_value = "Normal", value_name = "TYPE")]
        user_type: String,
    },
    /// Update the specified settings of a user.
    Update {
        username: String,
        /// File that contains the new password. `-` reads standard input.
        #[arg(long, value_name = "FILE", conflicts_with = "new_password")]
        password_file: Option<PathBuf>,
        /// Generate a random password and print it.
        #[arg(long)]
        new_password: bool,
        /// Super or Normal.
        #[arg(long = "type", value_name = "TYPE")]
        user_type: Option<String>,
        /// enable or disable. A disabled user's requests are rejected.
        #[arg(long, value_name = "STATUS")]
        status: Option<String>,
    },
    /// Delete a user and its ACL.
    Delete { username: String },
    /// Show a user and its ACL.
    Get { username: String },
    /// List the users.
    List,
}

#[derive(Debug, Subcommand)]
pub enum AclCommand {
    /// Add an ACL entry that allows or denies actions. Replaces an existing entry for the same resource, but a Deny
    /// entry only if the new one names all of its actions and addresses.
    Create(Entries),
    /// Same as `create`, except that a Deny entry replaces any other.
    Update(Entries),
    /// Delete a user's ACL entries for the specified resources, or all entries of the policy.
    Delete {
        /// A user, or Role:NAME.
        #[arg(value_parser = subject)]
        username: String,
        /// Comma-separated resources, such as Topic:orders.
        #[arg(long, alias = "resource", value_delimiter = ',', value_name = "RESOURCES")]
        resources: Vec<String>,
        /// Custom or Default.
        #[arg(long = "policy", default_value = "Custom", value_name = "POLICY")]
        policy: String,
    },
    /// Show a user's ACL.
    Get {
        /// A user, or Role:NAME.
        #[arg(value_parser = subject)]
        username: String,
    },
    /// List the ACLs of all users.
    List,
    /// Check whether a user is authorized for an action, and show the deciding ACL entry.
    Test {
        /// A user, cert:NAME or oidc:NAME.
        #[arg(value_parser = subject)]
        username: String,
        /// Pub, Sub, Create, Update, Delete, Get or List.
        action: String,
        /// Resource, such as Topic:orders or Group:billing. Topic:* checks access to all topics.
        resource: String,
        /// IP address of the client.
        #[arg(long, default_value = "", hide_default_value = true, value_name = "ADDRESS")]
        source_ip: String,
        /// A group in the token of an OIDC principal; may be repeated.
        #[arg(long = "group", value_name = "GROUP")]
        groups: Vec<String>,
    },
}

#[derive(Debug, Args)]
pub struct Entries {
    /// A user, or Role:NAME.
    #[arg(value_parser = subject)]
    username: String,
    /// Comma-separated resources: Topic:orders, Topic:ord*, Topic:*, Group:billing, Mqtt:plant/${client}/#, Admin:cluster, Cluster:*, or * for all
    /// resources.
    #[arg(long, alias = "resource", required = true, value_delimiter = ',', value_name = "RESOURCES")]
    resources: Vec<String>,
    /// Comma-separated actions: All, Pub, Sub, Create, Update, Delete, Get, List.
    #[arg(long, alias = "action", required = true, value_delimiter = ',', value_name = "ACTIONS")]
    actions: Vec<String>,
    /// Apply the entry only to clients at these addresses or networks, such as 10.1.0.0/16. It is ignored for
    /// other clients.
    #[arg(long = "source-ip", alias = "source-ips", value_delimiter = ',', value_name = "ADDRESSES")]
    source_ips: Vec<String>,
    /// Allow or Deny.
    #[arg(long, default_value = "Allow", value_name = "DECISION")]
    decision: String,
    /// Custom or Default. Default entries apply only when no Custom entry matches.
    #[arg(long = "policy", default_value = "Custom", value_name = "POLICY")]
    policy: String,
    /// Replace a Deny entry for the same resource, even if that lifts it for other actions or addresses.
    #[arg(long)]
    replace: bool,
}

/// `mqadmin` calls a user `User:alice`.
pub fn subject(text: &str) -> Result<String, String> {
    Ok(text.strip_prefix("User:").unwrap_or(text).to_owned())
}

fn role_in(subject: &str) -> Option<String> {
    subject
        .split_once(':')
        .filter(|(kind, _)| kind.eq_ignore_ascii_case("Role"))
        .map(|(_, role)| role.to_owned())
}

pub async fn user(admin: &Admin, command: UserCommand, yes: bool) -> anyhow::Result<(String, Value)> {
    match command {
        UserCommand::Create { username, password_file, user_type } => {
            let password = Password::read_or_make(password_file.as_deref())?;
            let create = wire::CreateUser { password: password.text.clone(), user_type: user_type.clone() };
            change(admin, &username, Change::Create(create)).await?;
            let text = format!("created user {username} ({user_type}){}", password.told());
            Ok((text, json!({ "created": username, "password": password.made() })))
        }
        UserCommand::Update { username, password_file, new_password, user_type, status } => {
            let password = match (&password_file, new_password) {
                (None, false) => None,
                (file, _) => Some(Password::read_or_make(file.as_deref())?),
            };
            let update = wire::UpdateUser {
                password: password.as_ref().map(|password| password.text.clone()).unwrap_or_default(),
                user_type: user_type.unwrap_or_default(),
                user_status: status.unwrap_or_default(),
            };
            anyhow::ensure!(
                update != wire::UpdateUser::default(),
                "nothing to update: specify --password-file, --new-password, --type or --status"
            );
            change(admin, &username, Change::Update(update)).await?;
            let told = password.as_ref().map(Password::told).unwrap_or_default();
            let made = password.as_ref().and_then(Password::made);
            Ok((format!("updated user {username}{told}"), json!({ "updated": username, "password": made })))
        }
        UserCommand::Delete { username } => {
            output::confirm(
                &format!(
                    "User {username} and its ACL will be deleted, its clients will be rejected, and others with its permissions may take over its MQTT sessions"
                ),
                yes,
            )?;
            change(admin, &username, Change::Delete(wire::DeleteUser {})).await?;
            Ok((format!("deleted user {username}"), json!({ "deleted": username })))
        }
        UserCommand::Get { username } => {
            let user = get(admin, username).await?;
            let text = format!(
                "user {} ({}, {})\n\n{}",
                user.username,
                user.user_type,
                user.user_status,
                acl_as_text(std::slice::from_ref(&user))
            );
            Ok((text, as_json(&user)))
        }
        UserCommand::List => {
            let users = all(admin).await?;
            let mut rows = table(&["user", "type", "status", "entries"]);
            for user in &users {
                let entries = user.acl.len().to_string();
                rows.add_row([&user.username, &user.user_type, &user.user_status, &entries]);
            }
            Ok((rows.to_string(), users.iter().map(as_json).collect()))
        }
    }
}

pub async fn acl(admin: &Admin, command: AclCommand) -> anyhow::Result<(String, Value)> {
    let is_update = matches!(command, AclCommand::Update(_));
    match command {
        AclCommand::Create(entries) | AclCommand::Update(entries) => {
            let Entries { username, resources, actions, source_ips, decision, policy, replace } = entries;
            let entry = |resource| wire::AclEntry {
                policy_type: policy.clone(),
                resource,
                actions: actions.clone(),
                source_ips: source_ips.clone(),
                decision: decision.clone(),
            };
            let set = wire::SetAcl { entries: resources.into_iter().map(entry).collect() };
            let set = replacing_denies(set, |denies| replace || (is_update && denies));
            if let Some(role) = role_in(&username) {
                return admin_roles::change(admin, role, RoleChange::SetAcl(set)).await;
            }
            change(admin, &username, Change::SetAcl(set)).await?;
            let user = get(admin, username).await?;
            Ok((acl_as_text(std::slice::from_ref(&user)), as_json(&user)))
        }
        AclCommand::Delete { username, resources, policy } => {
            let delete = wire::DeleteAcl { policy_type: policy, resources };
            if let Some(role) = role_in(&username) {
                return admin_roles::change(admin, role, RoleChange::DeleteAcl(delete)).await;
            }
            change(admin, &username, Change::DeleteAcl(delete)).await?;
            let user = get(admin, username).await?;
            Ok((acl_as_text(std::slice::from_ref(&user)), as_json(&user)))
        }
        AclCommand::Get { username } => {
            if let Some(role) = role_in(&username) {
                return admin_roles::show(admin, role).await;
            }
            let user = get(admin, username).await?;
            Ok((acl_as_text(std::slice::from_ref(&user)), as_json(&user)))
        }
        AclCommand::List => {
            let users = all(admin).await?;
            Ok((acl_as_text(&users), users.iter().map(as_json).collect()))
        }
        AclCommand::Test { username, action, resource, source_ip, groups } => {
            let wire::TestAclResponse { allowed, reason } = {
                let (principal, resource, action) = (username.clone(), resource.clone(), action.clone());
                // Older releases have only the first call.
                if groups.is_empty() {
                    admin
                        .test_acl(wire::TestAclRequest { username: principal, resource, action, source_ip })
                        .await?
                } else {
                    admin
                        .test_principal(wire::TestPrincipalRequest {
                            principal,
                            groups,
                            resource,
                            action,
                            source_ip,
                        })
                        .await?
                }
            };
            let verdict = if allowed { "may" } else { "may not" };
            let text = format!("{username} {verdict} {action} on {resource}: {reason}");
            Ok((text, json!({ "allowed": allowed, "reason": reason })))
        }
    }
}

struct Password {
    text: String,
    /// Nobody else knows it.
    is_made: bool,
}

impl Password {
    fn read_or_make(file: Option<&Path>) -> anyhow::Result<Self> {
        let Some(path) = file else {
            return Ok(Self { text: format!("{:032x}", rand::random::<u128>()), is_made: true });
        };
        let text = if path == Path::new("-") {
            input::read_text(std::io::stdin(), input::SECRET_BYTES_MAX)
                .context("cannot read standard input")?
        } else {
            input::read_secret_file(path)
                .with_context(|| format!("cannot read --password-file {}", path.display()))?
        };
        let text = text.trim().to_owned();
        anyhow::ensure!(!text.is_empty(), "--password-file {} is empty", path.display());
        Ok(Self { text, is_made: false })
    }

    fn made(&self) -> Option<&str> {
        self.is_made.then_some(&self.text)
    }

    fn told(&self) -> String {
        self.made().map(|password| format!("; password (shown only once): {password}")).unwrap_or_default()
    }
}

async fn change(admin: &Admin, username: &str, change: Change) -> anyhow::Result<()> {
    let only_creates = matches!(change, Change::Create(_));
    let request = wire::ChangeUserRequest {
        username: username.to_owned(),
        change: Some(change),
        ..wire::ChangeUserRequest::default()
    };
    let changed = admin.change_user(request).await?;
    if !only_creates {
        warn_of_unconfirmed(admin, changed).await;
    }
    Ok(())
}

/// The change is committed, so this never fails the command.
pub async fn warn_of_unconfirmed(
    admin: &Admin,
    wire::ChangeUserResponse { changed }: wire::ChangeUserResponse,
) {
    let request = wire::ShowAccessPropagationRequest { changed, only_by_this_node: false };
    match admin.show_access_propagation(request).await {
        Ok(shown) => {
            for wire::access_propagation::Unconfirmed { node, reason } in shown.unconfirmed {
                output::note(format_args!(
                    "warning: the change is committed, but node {node} has not confirmed it, because {reason}; until \
                     it does, it may serve clients by the previous users and roles"
                ));
            }
        }
        Err(error) => output::note(format_args!(
            "warning: the change is committed, but which nodes have it is not known: {error}"
        )),
    }
}

async fn get(admin: &Admin, username: String) -> anyhow::Result<wire::User> {
    let request = wire::ListUsersRequest { username, ..wire::ListUsersRequest::default() };
    admin.list_users(request).await?.users.pop().context("the broker's response contains no user")
}

async fn all(admin: &Admin) -> anyhow::Result<Vec<wire::User>> {
    let (mut users, mut after) = (Vec::new(), String::new());
    loop {
        let request = wire::ListUsersRequest { after, ..wire::ListUsersRequest::default() };
        let page = admin.list_users(request).await?;
        users.extend(page.users);
        if page.next.is_empty() {
            return Ok(users);
        }
        after = page.next;
    }
}

fn acl_as_text(users: &[wire::User]) -> String {
    let mut rows = table(&["user", "policy", "resource", "actions", "decision", "source addresses"]);
    for (user, entry) in users.iter().flat_map(|user| user.acl.iter().map(move |entry| (user, entry))) {
        rows.add_row([
            user.username.clone(),
            entry.policy_type.clone(),
            entry.resource.clone(),
            entry.actions.join(","),
            entry.decision.clone(),
            entry.source_ips.join(","),
        ]);
    }
    rows.to_string()
}

pub fn as_json(user: &wire::User) -> Value {
    json!({
        "username": user.username, "user_type": user.user_type, "user_status": user.user_status,
        "acl": entries_as_json(&user.acl),
    })
}

pub fn entries_as_json(acl: &[wire::AclEntry]) -> Value {
    let entries = acl.iter().map(|entry| {
        json!({
            "policy_type": entry.policy_type, "resource": entry.resource, "actions": entry.actions,
            "source_ips": entry.source_ips, "decision": entry.decision,
        })
    });
    entries.collect()
}
