//! `ledgermq admin`: its areas, and topics.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Args, Subcommand, ValueEnum};
use ledgermq_client::Admin;
use ledgermq_proto::admin as wire;
use ledgermq_proto::rocketmq::MessageType;
use serde_json::{Value, json};

use super::admin_audit::{self, AuditArgs};
use super::admin_backup;
use super::admin_clients::{self, ClientsArgs, WhoamiArgs};
use super::admin_cluster::{self, ClusterCommand};
use super::admin_dead_letters::{self, DeadLetterCommand};
use super::admin_groups::{self, GroupCommand};
use super::admin_lite::{self, LiteCommand};
use super::admin_messages::{self, MessageCommand};
use super::admin_mqtt::{self, MqttCommand};
use super::admin_purge::{self, PurgeArgs};
use super::admin_quotas::{self, QuotaCommand};
use super::admin_retention;
use super::admin_roles::{self, RoleCommand};
use super::admin_stats::{self, HistoryArgs, TopicStatsArgs};
use super::admin_timers::{self, TimerCommand};
use super::admin_topic_config::{self, ConfigureArgs, SetArgs};
use super::admin_users::{self, AclCommand, UserCommand};
use super::admin_why;
use super::connection::ConnectionArgs;
use super::transaction::{TransactionCommand, transaction};
use crate::output;
use crate::table::table;

#[derive(Debug, Args)]
pub struct AdminArgs {
    #[command(flatten)]
    pub options: AdminOptions,
    #[command(subcommand)]
    pub area: Area,
}

#[derive(Debug, Args)]
pub struct AdminOptions {
    #[command(flatten)]
    connection: ConnectionArgs,
    /// Print JSON instead of tables.
    #[arg(long, global = true)]
    json: bool,
    /// Skip confirmation prompts. Without a terminal, the command never prompts.
    #[arg(short = 'y', long, global = true)]
    yes: bool,
}

#[derive(Debug, Subcommand)]
pub enum Area {
    /// Manage topics: create, list, show, update, delete.
    #[command(subcommand)]
    Topic(TopicCommand),
    /// Inspect and resolve undecided transactions: list, show, commit, roll back.
    #[command(subcommand)]
    Transaction(TransactionCommand),
    /// Manage nodes and replicas: status, leadership, membership.
    #[command(subcommand)]
    Cluster(ClusterCommand),
    /// Back up the running cluster to a directory or a bucket. A later backup to the same place is incremental.
    Backup {
        /// Backup directory on this machine, or s3://BUCKET/PREFIX. `ledgermq restore` reads it.
        #[arg(long, value_name = "DIR|URL", value_parser = super::bucket_args::location_parser())]
        to: PathBuf,
        #[command(flatten)]
        bucket: super::bucket_args::BucketArgs,
    },
    /// Manage consumer groups: settings, offsets, subscription conflicts.
    #[command(subcommand)]
    Group(GroupCommand),
    /// Inspect and configure lite topics.
    #[command(subcommand)]
    Lite(LiteCommand),
    /// Manage MQTT: bindings of topics, sessions, retained messages.
    #[command(subcommand)]
    Mqtt(MqttCommand),
    /// Query, search and trace messages.
    #[command(subcommand)]
    Message(MessageCommand),
    /// Explain the delivery state of a message for a consumer group.
    Why {
        topic: String,
        /// Message id, as printed by `send` and returned by every SDK.
        message_id: String,
        consumer_group: String,
    },
    /// List and recall delayed messages.
    #[command(subcommand)]
    Timer(TimerCommand),
    /// Show the rates and the lag of the last 15 minutes, for the cluster, a topic or a consumer group.
    History(HistoryArgs),
    /// List the clients that are connected to the brokers.
    Clients(ClientsArgs),
    /// Show the user of this command and the operations that it may perform.
    Whoami(WhoamiArgs),
    /// Show how much log each broker group retains, and why.
    Retention {
        /// Also show this topic's retention and the messages that expired before they were consumed.
        topic: Option<String>,
    },
    /// Inspect and redrive dead letters.
    #[command(subcommand)]
    Dlq(DeadLetterCommand),
    /// Manage users: create, update, delete, get, list.
    #[command(subcommand)]
    User(UserCommand),
    /// Manage ACLs: create, update, delete, get, list, test.
    #[command(subcommand)]
    Acl(AclCommand),
    /// Manage roles: create, delete, grant, revoke, get, list.
    #[command(subcommand)]
    Role(RoleCommand),
    /// Limit the rates of users, topics and consumer groups: set, delete, list.
    #[command(subcommand)]
    Quota(QuotaCommand),
    /// Show the audit log, newest first; export it, or verify an export.
    Audit(AuditArgs),
}

#[derive(Debug, Subcommand)]
pub enum TopicCommand {
    /// Create a topic in all broker groups, or in the specified broker groups.
    Create {
        name: String,
        /// Number of queues in each broker group. Default: the broker's setting.
        #[arg(long, default_value_t = 0, hide_default_value = true)]
        queues: u32,
        /// Message type of the topic. Messages of other types are rejected.
        #[arg(long = "type", value_enum, default_value_t = TopicType::Normal, value_name = "TYPE")]
        message_type: TopicType,
        /// Create the topic only in this broker group. May be repeated.
        #[arg(long = "group", value_name = "GROUP")]
        groups: Vec<String>,
    },
    /// List topics with their broker groups and queue counts.
    List,
    /// Search and sort the topics, with their messages, rates and lag.
    Stats(TopicStatsArgs),
    /// Show a topic's queues and consumer groups.
    Show { name: String },
    /// Change the settings of a topic.
    Set(SetArgs),
    /// Increase a topic's queue count. A FIFO topic gets a new generation of queues: FIFO consumer groups
    /// drain the previous generation before they consume the new one.
    Update {
        name: String,
        /// Number of queues in each broker group. Use `topic configure` to reduce it.
        #[arg(long)]
        queues: u32,
    },
    /// Set the read and write queue counts and the permission of a topic. To shrink it, lower the write
    /// count, wait until consumers have caught up, then lower the read count. No message is deleted.
    Configure(ConfigureArgs),
    /// Add a topic to the broker groups that do not host it yet, or to the specified broker groups.
    Spread {
        name: String,
        /// Add the topic only to this broker group. May be repeated.
        #[arg(long = "group", value_name = "GROUP")]
        groups: Vec<String>,
    },
    /// Empty a topic or one of its queues. It counts the messages first, and deletes none that arrive later.
    Purge(PurgeArgs),
    /// Delete a topic and its messages.
    Delete { name: String },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum TopicType {
    Normal,
    Fifo,
    Delay,
    Transaction,
    Lite,
    Priority,
}

pub async fn run(AdminArgs { options: arguments, area }: AdminArgs) -> anyhow::Result<ExitCode> {
    if let Area::Audit(audit) = &area
        && let Some(result) = audit.run_offline()
    {
        let (text, value) = result?;
        output::line(if arguments.json { value.to_string() } else { text })?;
        return Ok(ExitCode::SUCCESS);
    }
    let client = arguments.connection.connect().await?;
    let admin = client.admin();
    let (text, value) = match area {
        Area::Topic(command) => topic(&admin, command, arguments.yes).await?,
        Area::Transaction(command) => transaction(&admin, command).await?,
        Area::Group(command) => admin_groups::run(&admin, command, arguments.yes).await?,
        Area::Lite(command) => admin_lite::run(&admin, command).await?,
        Area::Mqtt(command) => admin_mqtt::run(&admin, command, arguments.yes).await?,
        Area::Message(command) => admin_messages::run(&admin, command).await?,
        Area::Why { topic, message_id, consumer_group } => {
            admin_why::why(&admin, topic, message_id, consumer_group).await?
        }
        Area::Timer(command) => admin_timers::run(&client, command, arguments.yes).await?,
        Area::History(arguments) => admin_stats::history(&admin, arguments).await?,
        Area::Clients(arguments) => admin_clients::list(&admin, arguments).await?,
        Area::Whoami(arguments) => admin_clients::whoami(&admin, arguments).await?,
        Area::Retention { topic } => admin_retention::show(&admin, topic).await?,
        Area::User(command) => admin_users::user(&admin, command, arguments.yes).await?,
        Area::Acl(command) => admin_users::acl(&admin, command).await?,
        Area::Role(command) => admin_roles::run(&admin, command, arguments.yes).await?,
        Area::Quota(command) => admin_quotas::run(&admin, command).await?,
        Area::Audit(arguments) => admin_audit::run(&admin, arguments).await?,
        Area::Dlq(command) => admin_dead_letters::run(&admin, command, arguments.json).await?,
        Area::Cluster(command) => admin_cluster::run(&admin, command, arguments.yes).await?,
        Area::Backup { to, bucket } => {
            admin_backup::run(&admin, &bucket.open(&to, &Default::default())?).await?
        }
    };
    if arguments.json {
        output::line(&value)?;
    } else {
        output::line(text)?;
    }
    Ok(if admin_stats::report_unavailable(&value) { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn topic(admin: &Admin, command: TopicCommand, yes: bool) -> anyhow::Result<(String, Value)> {
    Ok(match command {
        TopicCommand::Create { name, queues, message_type, groups } => {
            let message_type = message_type.on_the_wire() as i32;
            let request = wire::CreateTopicRequest { name: name.clone(), queues, message_type, groups };
            let answer = admin.create_topic(request).await?;
            let topic = answer.topic.unwrap_or_default();
            let text = if answer.created {
                format!(
                    "created topic {name}: {} {} in each of {}",
                    topic.queues,
                    if topic.queues == 1 { "queue" } else { "queues" },
                    topic.groups.join(", ")
                )
            } else {
                format!("topic {name} already exists with these settings")
            };
            (text, json!({ "created": answer.created, "topic": topic_as_json(&topic) }))
        }
        TopicCommand::List => {
            let topics = admin.list_topics(wire::ListTopicsRequest {}).await?.topics;
            let mut table = table(&["topic", "type", "queues per group", "groups", "generation", "draining"]);
            for topic in &topics {
                table.add_row([
                    topic.name.clone(),
                    type_name(topic.message_type),
                    topic.queues.to_string(),
                    topic.groups.join(", "),
                    generation_of(topic),
                    topic.draining.join(", "),
                ]);
            }
            (table.to_string(), topics.iter().map(topic_as_json).collect())
        }
        TopicCommand::Stats(arguments) => admin_stats::topics(admin, arguments).await?,
        TopicCommand::Show { name } => {
            let shown = admin.show_topic(wire::ShowTopicRequest { name: name.clone() }).await?;
            let (config_text, config) = admin_topic_config::show(admin, name).await;
            let mut value = shown_as_json(&shown);
            value["config"] = config;
            (format!("{}\n\n{config_text}", shown_as_text(&shown)), value)
        }
        TopicCommand::Configure(arguments) => admin_topic_config::configure(admin, arguments).await?,
        TopicCommand::Set(arguments) => admin_topic_config::set(admin, arguments, yes).await?,
        TopicCommand::Update { name, queues } => {
            let request = wire::UpdateTopicRequest { name, queues };
            updated(admin.update_topic(request).await?)
        }
        TopicCommand::Spread { name, groups } => {
            updated(admin.spread_topic(wire::SpreadTopicRequest { name, groups }).await?)
        }
        TopicCommand::Purge(arguments) => admin_purge::run(admin, arguments, yes).await?,
        TopicCommand::Delete { name } => {
            admin.delete_topic(wire::DeleteTopicRequest { name: name.clone() }).await?;
            (format!("deleted topic {name}"), json!({ "deleted": name }))
        }
    })
}

fn updated(answer: wire::UpdateTopicResponse) -> (String, Value) {
    let topic = answer.topic.unwrap_or_default();
    let (name, queues) = (&topic.name, topic.queues);
    let text = match (answer.changed, topic.draining.as_slice()) {
        (false, _) => format!("topic {name} already has {queues} queues in each broker group"),
        (true, []) => {
            format!("topic {name} has {queues} queues in each of {}", topic.groups.join(", "))
        }
        (true, draining) => format!(
            "topic {name} has {queues} queues in each of {}; still draining the previous generation: {}",
            topic.groups.join(", "),
            draining.join(", ")
        ),
    };
    (text, json!({ "changed": answer.changed, "topic": topic_as_json(&topic) }))
}

impl TopicType {
    fn on_the_wire(self) -> MessageType {
        match self {
            Self::Normal => MessageType::Normal,
            Self::Fifo => MessageType::Fifo,
            Self::Delay => MessageType::Delay,
            Self::Transaction => MessageType::Transaction,
            Self::Lite => MessageType::Lite,
            Self::Priority => MessageType::Priority,
        }
    }
}

pub fn type_name(number: i32) -> String {
    MessageType::try_from(number).map_or_else(|_| number.to_string(), |t| t.as_str_name().to_lowercase())
}

fn topic_as_json(topic: &wire::Topic) -> Value {
    json!({
        "name": topic.name,
        "type": type_name(topic.message_type),
        "queues": topic.queues,
        "groups": topic.groups,
        "created_ms": topic.created_ms,
        "generation": topic.generation,
        "growing_to": topic.growing_to,
        "draining": topic.draining,
    })
}

/// Empty for a topic that never grew by generations.
fn generation_of(topic: &wire::Topic) -> String {
    match (topic.generation, topic.growing_to) {
        (0, None) => String::new(),
        (generation, None) => generation.to_string(),
        (generation, Some(queues)) => format!("{generation}, growing to {queues} queues"),
    }
}

fn shown_as_text(shown: &wire::ShowTopicResponse) -> String {
    let topic = shown.topic.clone().unwrap_or_default();
    let mut queues = table(&["group", "queue", "first offset", "next offset", "messages"]);
    for queue in &shown.queues {
        queues.add_row([
            queue.group.clone(),
            queue.id.to_string(),
            queue.min_offset.to_string(),
            queue.max_offset.to_string(),
            queue.max_offset.saturating_sub(queue.min_offset).to_string(),
        ]);
    }
    let mut readers = table(&["group", "consumer group", "ready", "in flight"]);
    for reader in &shown.consumptions {
        readers.add_row([
            reader.group.clone(),
            reader.consumer_group.clone(),
            reader.ready.to_string(),
            reader.inflight.to_string(),
        ]);
    }
    let mut growth = String::new();
    if !shown.generations.is_empty() {
        let mut generations = table(&["group", "generation", "state", "total queues"]);
        for of in &shown.generations {
            generations.add_row([
                of.group.clone(),
                of.number.to_string(),
                of.state.clone(),
                of.queues.to_string(),
            ]);
        }
        let mut draining = table(&["group", "consumer group", "draining generation", "left"]);
        for of in &shown.draining {
            draining.add_row([
                of.group.clone(),
                of.consumer_group.clone(),
                of.generation.to_string(),
                of.left.to_string(),
            ]);
        }
        growth = format!("\n\n{generations}\n\n{draining}");
    }
    format!(
        "topic {} ({}, {} queues in each of {})\n\n{queues}\n\n{readers}{growth}",
        topic.name,
        type_name(topic.message_type),
        topic.queues,
        topic.groups.join(", ")
    )
}

fn shown_as_json(shown: &wire::ShowTopicResponse) -> Value {
    json!({
        "topic": shown.topic.as_ref().map(topic_as_json),
        "queues": shown.queues.iter().map(|queue| json!({
            "group": queue.group, "id": queue.id,
            "min_offset": queue.min_offset, "max_offset": queue.max_offset,
        })).collect::<Vec<_>>(),
        "consumptions": shown.consumptions.iter().map(|reader| json!({
            "group": reader.group, "consumer_group": reader.consumer_group,
            "ready": reader.ready, "inflight": reader.inflight,
        })).collect::<Vec<_>>(),
        "generations": shown.generations.iter().map(|of| json!({
            "group": of.group, "number": of.number, "state": of.state, "queues": of.queues,
        })).collect::<Vec<_>>(),
        "draining": shown.draining.iter().map(|of| json!({
            "group": of.group, "consumer_group": of.consumer_group,
            "generation": of.generation, "left": of.left,
        })).collect::<Vec<_>>(),
    })
}
