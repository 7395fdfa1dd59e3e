//! `ledgermq admin mqtt`: bindings, sessions and retained messages.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use clap::Subcommand;
use ledgermq_client::Admin;
use ledgermq_common::devices::NEVER_EXPIRES;
use ledgermq_common::printable::one_line;
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use crate::table::table;
use crate::{human, output};

#[derive(Debug, Subcommand)]
pub enum MqttCommand {
    /// Store the MQTT topic names whose first level is TOPIC in that topic, instead of the topic `mqtt`.
    Bind {
        /// An existing topic of type NORMAL, DELAY or TRANSACTION.
        topic: String,
    },
    /// Return those names to the topic `mqtt`. MQTT subscribers no longer get the messages of TOPIC.
    Unbind { topic: String },
    /// List the topics that store MQTT messages.
    Bindings,
    /// Inspect and delete sessions.
    #[command(subcommand)]
    Session(SessionCommand),
    /// Inspect and delete retained messages.
    #[command(subcommand)]
    Retained(RetainedCommand),
}

#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// List the sessions by client id.
    List {
        /// Only client ids that begin with this text.
        prefix: Option<String>,
        /// Maximum number of sessions.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
        max: u32,
    },
    /// Show a session with its subscriptions and cursors.
    Show { client_id: String },
    /// End a session: close its connection, publish its will, and remove its subscriptions.
    Delete { client_id: String },
}

#[derive(Debug, Subcommand)]
pub enum RetainedCommand {
    /// List the retained messages by topic name.
    List {
        /// An MQTT topic filter, such as 'plant/+/state'. Default: all names.
        filter: Option<String>,
        /// Maximum number of messages.
        #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
        max: u32,
        /// How many bytes of each payload to show.
        #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(..=1024 * 1024))]
        payload_bytes: u32,
    },
    /// Remove the retained message of a topic name. Subscribers are not notified.
    Delete { name: String },
}

pub async fn run(admin: &Admin, command: MqttCommand, yes: bool) -> anyhow::Result<(String, Value)> {
    match command {
        MqttCommand::Bind { topic } => {
            let all = admin.bind_device_topic(wire::BindDeviceTopicRequest { topic: topic.clone() }).await?;
            if all.bindings.iter().any(|binding| binding.topic == topic && binding.publish_queues == 0) {
                output::note(format!(
                    "warning: devices can subscribe to {topic}/# but not publish there; that needs a NORMAL topic with \
                     queues in the broker group with the lowest id"
                ));
            }
            Ok(bindings(&all))
        }
        MqttCommand::Unbind { topic } => {
            output::confirm(&format!("Unbind {topic}? Subscribers will not get its later messages."), yes)?;
            Ok(bindings(&admin.unbind_device_topic(wire::UnbindDeviceTopicRequest { topic }).await?))
        }
        MqttCommand::Bindings => {
            Ok(bindings(&admin.list_device_bindings(wire::ListDeviceBindingsRequest {}).await?))
        }
        MqttCommand::Session(SessionCommand::List { prefix, max }) => {
            list_sessions(admin, prefix.unwrap_or_default(), max).await
        }
        MqttCommand::Session(SessionCommand::Show { client_id }) => {
            Ok(show_session(&admin.show_device_session(wire::ShowDeviceSessionRequest { client_id }).await?))
        }
        MqttCommand::Session(SessionCommand::Delete { client_id }) => {
            let name = one_line(&client_id);
            output::confirm(&format!("Delete the session of {name} with its subscriptions?"), yes)?;
            admin
                .delete_device_session(wire::DeleteDeviceSessionRequest { client_id: client_id.clone() })
                .await?;
            Ok((format!("deleted the session of {name}"), json!({ "deleted": client_id })))
        }
        MqttCommand::Retained(RetainedCommand::List { filter, max, payload_bytes }) => {
            list_retained(admin, filter.unwrap_or_default(), max, payload_bytes).await
        }
        MqttCommand::Retained(RetainedCommand::Delete { name }) => {
            admin.delete_retained(wire::DeleteRetainedRequest { subject: name.clone() }).await?;
            Ok((format!("deleted the retained message of {}", one_line(&name)), json!({ "deleted": name })))
        }
    }
}

fn bindings(all: &wire::DeviceBindings) -> (String, Value) {
    let mut rows = table(&["topic", "names", "queues", "publish queues", "broker groups", "bound"]);
    for of in &all.bindings {
        rows.add_row([
            of.topic.clone(),
            if of.is_default { "all others".to_owned() } else { format!("{}/#", of.topic) },
            if of.queues == 0 { "topic is missing".to_owned() } else { of.queues.to_string() },
            of.publish_queues.to_string(),
            of.groups.join(","),
            human::time(of.bound_ms),
        ]);
    }
    let values = all.bindings.iter().map(|of| {
        json!({
            "topic": of.topic, "is_default": of.is_default, "queues": of.queues, "publish_queues": of.publish_queues,
            "groups": of.groups, "bound_ms": of.bound_ms,
        })
    });
    (rows.to_string(), json!({ "bindings": values.collect::<Value>() }))
}

async fn list_sessions(admin: &Admin, prefix: String, max: u32) -> anyhow::Result<(String, Value)> {
    let (mut sessions, mut after) = (Vec::new(), String::new());
    let last = loop {
        let request = wire::ListDeviceSessionsRequest {
            prefix: prefix.clone(),
            after,
            max: max - sessions.len() as u32,
        };
        let mut page = admin.list_device_sessions(request).await?;
        sessions.append(&mut page.sessions);
        if page.next.is_empty() || sessions.len() >= max as usize {
            break page;
        }
        after = page.next;
    };
    let mut rows =
        table(&["client id", "user", "state", "since", "expiry", "subscriptions", "in flight", "skipped"]);
    for of in &sessions {
        rows.add_row([
            of.client_id.clone(),
            of.user.clone(),
            state(of),
            human::time(of.since_ms),
            expiry(of),
            of.subscription_count.to_string(),
            of.in_flight.to_string(),
            of.skipped.to_string(),
        ]);
    }
    let wire::DeviceSessionPage { total, connected, next, .. } = last;
    let text = format!("{rows}\n{total} sessions in the cluster, {connected} connected{}", more(&next));
    let sessions: Value = sessions.iter().map(session_json).collect();
    Ok((
        text,
        json!({ "sessions": sessions, "total": total, "connected": connected, "truncated": !next.is_empty() }),
    ))
}

fn show_session(session: &wire::DeviceSession) -> (String, Value) {
    let mut facts = table(&["field", "value"]);
    for (field, value) in [
        ("client id", session.client_id.clone()),
        ("user", session.user.clone()),
        ("state", state(session)),
        ("since", human::time(session.since_ms)),
        ("address", session.address.clone()),
        ("expiry", expiry(session)),
        ("will", session.will_subject.clone()),
        ("in flight", session.in_flight.to_string()),
        ("held packet ids", session.held_packet_ids.to_string()),
        ("skipped by retention", session.skipped.to_string()),
    ] {
        facts.add_row([field.to_owned(), value]);
    }
    let mut subscriptions = table(&["filter", "qos", "consumer group"]);
    for of in &session.subscriptions {
        subscriptions.add_row([of.filter.clone(), of.qos.to_string(), of.consumer_group.clone()]);
    }
    let mut cursors = table(&["topic", "broker group", "queue", "offset", "unread offsets"]);
    for of in &session.cursors {
        let unread = of.end.map(|end| end.saturating_sub(of.offset).to_string()).unwrap_or_default();
        cursors.add_row([
            of.topic.clone(),
            of.group.clone(),
            of.queue.to_string(),
            of.offset.to_string(),
            unread,
        ]);
    }
    let mut value = session_json(session);
    value["subscriptions"] = (session.subscriptions.iter())
        .map(|of| json!({ "filter": of.filter, "qos": of.qos, "consumer_group": of.consumer_group }))
        .collect();
    value["cursors"] = (session.cursors.iter())
        .map(|of| json!({ "topic": of.topic, "group": of.group, "queue": of.queue, "offset": of.offset, "end": of.end }))
        .collect();
    let tables = [
        Some(facts),
        (!session.subscriptions.is_empty()).then_some(subscriptions),
        (!session.cursors.is_empty()).then_some(cursors),
    ];
    (tables.into_iter().flatten().map(|table| table.to_string()).collect::<Vec<_>>().join("\n\n"), value)
}

fn session_json(of: &wire::DeviceSession) -> Value {
    json!({
        "client_id": of.client_id, "user": of.user, "node": of.node, "address": of.address, "since_ms": of.since_ms,
        "expiry_s": of.expiry_s, "will_subject": of.will_subject, "subscription_count": of.subscription_count,
        "in_flight": of.in_flight, "held_packet_ids": of.held_packet_ids, "skipped": of.skipped,
    })
}

fn state(session: &wire::DeviceSession) -> String {
    session.node.map_or_else(|| "offline".to_owned(), |node| format!("on node {node}"))
}

fn expiry(session: &wire::DeviceSession) -> String {
    match session.expiry_s {
        0 => "with the connection".to_owned(),
        NEVER_EXPIRES => "never".to_owned(),
        seconds => human::duration(u64::from(seconds) * 1000),
    }
}

async fn list_retained(
    admin: &Admin,
    filter: String,
    max: u32,
    payload_bytes_max: u32,
) -> anyhow::Result<(String, Value)> {
    let (mut messages, mut after) = (Vec::new(), String::new());
    let last = loop {
        let (filter, left) = (filter.clone(), max - messages.len() as u32);
        let mut page = admin
            .list_retained(wire::ListRetainedRequest { filter, after, max: left, payload_bytes_max })
            .await?;
        messages.append(&mut page.messages);
        if page.next.is_empty() || messages.len() >= max as usize {
            break page;
        }
        after = page.next;
    };
    let mut rows = table(&["name", "topic", "qos", "stored", "expires", "size", "payload"]);
    for of in &messages {
        let cut = if of.payload.len() < of.payload_bytes as usize { "..." } else { "" };
        rows.add_row([
            of.subject.clone(),
            of.topic.clone(),
            of.qos.to_string(),
            human::time(of.stored_ms),
            of.expires_ms.map(human::time).unwrap_or_default(),
            human::bytes(of.payload_bytes.into()),
            format!("{}{cut}", String::from_utf8_lossy(&of.payload)),
        ]);
    }
    let values = messages.iter().map(|of| {
        json!({
            "subject": of.subject, "topic": of.topic, "qos": of.qos, "stored_ms": of.stored_ms,
            "expires_ms": of.expires_ms, "publisher": of.publisher, "payload_bytes": of.payload_bytes,
            "payload_base64": BASE64.encode(&of.payload),
        })
    });
    let wire::RetainedPage { total, total_bytes, next, .. } = last;
    let text = format!(
        "{rows}\n{total} retained messages in the cluster, {}{}",
        human::bytes(total_bytes),
        more(&next)
    );
    let messages: Value = values.collect();
    Ok((
        text,
        json!({ "messages": messages, "total": total, "total_bytes": total_bytes, "truncated": !next.is_empty() }),
    ))
}

fn more(next: &str) -> &'static str {
    if next.is_empty() { "" } else { "; raise --max to list more" }
}
