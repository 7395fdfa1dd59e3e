//! `ledgermq import-config`: creates the topics, consumer groups and users of a RocketMQ cluster.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Args;
use ledgermq_client::{Admin, AdminError};
use ledgermq_common::topic_config::{PERM, READ_QUEUES, WRITE_QUEUES};
use ledgermq_migration::files;
use ledgermq_migration::plan::{Group, Plan, Topic};
use ledgermq_migration::users::{self, Account};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_user_request::Change;
use ledgermq_remoting_client::cluster::Cluster;

use super::connection::{ConnectionArgs, read_credentials};
use crate::output;
use crate::table::table;

#[derive(Debug, Args)]
pub struct ImportConfigArgs {
    /// Directory of a RocketMQ broker, or its broker.conf, plain_acl.yml or a JSON file from store/config.
    /// Several brokers of one cluster can be imported together.
    #[arg(required_unless_present = "users_from", value_name = "FOLDER OR FILE")]
    paths: Vec<PathBuf>,
    /// Import the users and ACLs of ACL 2.0 from the running RocketMQ 5 cluster with these name servers.
    #[arg(long, value_name = "NAME SERVERS")]
    users_from: Option<String>,
    /// Super user of the source cluster.
    #[arg(long, value_name = "USER", requires_all = ["from_secret_key_file", "users_from"])]
    from_access_key: Option<String>,
    /// File that contains the secret key for --from-access-key.
    #[arg(long, value_name = "FILE", requires = "from_access_key")]
    from_secret_key_file: Option<PathBuf>,
    /// LedgerMQ's name servers for RocketMQ 4 clients. Required to import consumer group switches such as
    /// consumeEnable.
    #[arg(long, value_name = "NAME SERVERS")]
    to: Option<String>,
    /// Show what would be created, without connecting to LedgerMQ.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(arguments: ImportConfigArgs) -> anyhow::Result<ExitCode> {
    let mut read = Vec::new();
    for path in &arguments.paths {
        read.extend(files::read_all(path)?);
    }
    let mut plan = Plan::of(&read);
    if let Some(name_servers) = &arguments.users_from {
        let credentials =
            read_credentials(arguments.from_access_key, arguments.from_secret_key_file.as_deref())?;
        let accounts = users::read_from(&Cluster::new(name_servers, credentials), &mut plan.left_out).await;
        plan.add_users(
            accounts.context("cannot read the users; --users-from needs ACL 2.0 and a super user")?,
        );
    }
    let remoting = match &arguments.to {
        Some(name_servers) => {
            Some(Cluster::new(name_servers, arguments.connection.options_for("--to")?.credentials))
        }
        None => {
            plan.omit_switches();
            None
        }
    };
    let admin = if arguments.dry_run { None } else { Some(arguments.connection.connect().await?.admin()) };
    let is_whole = apply(&plan, admin.as_ref(), remoting.as_ref()).await?;
    print_remainder(&plan)?;
    Ok(if is_whole { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Prints a table for each kind of object. Returns whether all were imported.
async fn apply(plan: &Plan, admin: Option<&Admin>, remoting: Option<&Cluster>) -> anyhow::Result<bool> {
    let mut is_whole = true;
    let mut shown = |result: anyhow::Result<&str>| {
        is_whole &= result.is_ok();
        result.map_or_else(|error| format!("{error:#}"), str::to_owned)
    };
    let mut topics = table(&["topic", "type", "queues", "result"]);
    for topic in &plan.topics {
        let Topic { create, read_queues, write_queues, perm, .. } = topic;
        let mut result = match admin {
            Some(admin) => shown(create_topic(admin, topic).await),
            None => "would be created".to_owned(),
        };
        if topic.is_restricted() {
            result = format!("{result} ({read_queues} read, {write_queues} write, perm {perm})");
        }
        let kind = create.message_type().as_str_name().to_lowercase();
        topics.add_row([create.name.clone(), kind, create.queues.to_string(), result]);
    }
    let mut groups = table(&["consumer group", "ordered", "attempts", "result"]);
    for group in &plan.groups {
        let result = match admin {
            Some(admin) => shown(set_group(admin, remoting, group).await),
            None => "would be set".to_owned(),
        };
        let settings = &group.settings;
        let is_ordered = if settings.fifo == Some(true) { "yes" } else { "no" };
        groups.add_row([
            settings.name.clone(),
            is_ordered.to_owned(),
            settings.max_attempts.to_string(),
            result,
        ]);
    }
    let mut users = table(&["user", "type", "status", "ACL", "result"]);
    for user in &plan.users {
        let result = match admin {
            Some(admin) => shown(create_user(admin, user).await),
            None => "would be created".to_owned(),
        };
        let rules: Vec<_> =
            user.rules.iter().map(|(policy, rule)| format!("{}: {rule}", policy.as_str())).collect();
        let mut rules = rules.iter().map(String::as_str);
        users.add_row([
            user.name.as_str(),
            user.kind.as_str(),
            user.status.as_str(),
            rules.next().unwrap_or(""),
            result.as_str(),
        ]);
        for rule in rules {
            users.add_row(["", "", "", rule, ""]);
        }
    }
    for (list, rows) in [(topics, plan.topics.len()), (groups, plan.groups.len()), (users, plan.users.len())]
    {
        if rows > 0 {
            output::line(format_args!("{list}\n"))?;
        }
    }
    Ok(is_whole)
}

fn print_remainder(plan: &Plan) -> anyhow::Result<()> {
    if !plan.configuration.is_empty() {
        output::line("Add to the configuration file of each broker:")?;
        let mut sections: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (key, value) in &plan.configuration {
            let (section, name) = key.split_once('.').unwrap_or(("", key));
            sections.entry(section).or_default().push(format!("{name} = {value}"));
        }
        for (section, lines) in sections {
            output::line(format_args!("[{section}]\n{}\n", lines.join("\n")))?;
        }
    }
    for (heading, lines) in [("Check:", &plan.warnings), ("Not taken over:", &plan.left_out.lines())] {
        if !lines.is_empty() {
            output::line(format_args!("{heading}\n- {}\n", lines.join("\n- ")))?;
        }
    }
    Ok(())
}

async fn create_topic(admin: &Admin, topic: &Topic) -> anyhow::Result<&'static str> {
    let created = admin.create_topic(topic.create.clone()).await?.created;
    let mut settings = topic.settings.clone();
    if topic.is_restricted() {
        settings.extend([
            READ_QUEUES.to(topic.read_queues),
            WRITE_QUEUES.to(topic.write_queues),
            PERM.to(topic.perm),
        ]);
    }
    if !settings.is_empty() {
        let configure =
            wire::ConfigureTopicRequest { name: topic.create.name.clone(), groups: Vec::new(), settings };
        admin.configure_topic(configure).await?;
    }
    Ok(if created { "created" } else { "already exists" })
}

async fn set_group(admin: &Admin, remoting: Option<&Cluster>, group: &Group) -> anyhow::Result<&'static str> {
    admin.set_consumer_group(group.settings.clone()).await?;
    if !group.attributes.is_empty() {
        let (name, settings) = (group.settings.name.clone(), group.attributes.clone());
        admin.configure_consumer_group(wire::ConfigureConsumerGroupRequest { name, settings }).await?;
    }
    if let Some(cluster) = remoting {
        group.set_switches(cluster).await?;
    }
    Ok("set")
}

/// Changes no existing user, except to complete an interrupted import.
async fn create_user(admin: &Admin, account: &Account) -> anyhow::Result<&'static str> {
    let change = |change| {
        let (username, change) = (account.name.clone(), Some(change));
        admin.change_user(wire::ChangeUserRequest { username, change, ..wire::ChangeUserRequest::default() })
    };
    let (password, user_type) = (account.secret.clone(), account.kind.as_str().to_owned());
    let (user_status, entries) = (account.status.as_str().to_owned(), account.entries());
    let lookup =
        wire::ListUsersRequest { username: account.name.clone(), ..wire::ListUsersRequest::default() };
    let existing = match admin.list_users(lookup).await {
        Err(AdminError::NotFound { .. }) => None,
        listed => listed?.users.pop(),
    };
    // One change sets one policy. Custom rules take precedence, so setting them first never grants too much.
    let (default, custom): (Vec<_>, Vec<_>) =
        entries.into_iter().partition(|entry| entry.policy_type == "Default");
    let present = existing.as_ref().map_or(&[][..], |user| &user.acl[..]);
    let missing = |policy: &[wire::AclEntry]| !policy.iter().all(|entry| present.contains(entry));
    if let Some(user) = &existing {
        let imported = [&custom, &default].into_iter().filter(|policy| !missing(policy));
        let has_only_imported_rules = present.len() == imported.map(Vec::len).sum::<usize>();
        ensure!(
            user.user_type == user_type && user.user_status == user_status && has_only_imported_rules,
            "exists with other settings; to replace it, run `ledgermq admin user delete` and import again"
        );
    }
    if account.is_enabled() {
        // For an existing user this succeeds only with the same secret.
        change(Change::Create(wire::CreateUser { password, user_type })).await?;
    } else if existing.is_none() {
        // A new user is enabled, so it gets its real secret in the change that disables it.
        let unknown = format!("{:032x}", rand::random::<u128>());
        change(Change::Create(wire::CreateUser { password: unknown, user_type: String::new() })).await?;
        change(Change::Update(wire::UpdateUser { password, user_type, user_status })).await?;
    }
    for entries in [custom, default].into_iter().filter(|policy| missing(policy)) {
        change(Change::SetAcl(wire::SetAcl { entries })).await?;
    }
    Ok(if existing.is_some() { "already exists" } else { "created" })
}
