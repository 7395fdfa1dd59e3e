//! `ledgermq admin cluster upgrade --dry-run`: the feature levels, and the topics about which broker groups disagree.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_client::Admin;
use ledgermq_common::devices::STREAMS_MAX;
use ledgermq_common::topic_config::{Effect, PERM, READ_QUEUES, SETTINGS, Setting, WRITE_QUEUES};
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use crate::table::table;

const REMEDY: &str = "The upgrade keeps every part as it is and deletes nothing, so each broker group goes on applying its own \
                      value.\nChoose one with `ledgermq admin topic set TOPIC SETTING=VALUE`, before or after the upgrade.";

const PARTLY_DELETED_REMEDY: &str = "Finish the deletion with `ledgermq admin topic delete TOPIC`. Unless it is a FIFO topic that has \
                                     grown,\n`ledgermq admin topic spread TOPIC` creates the missing queues again instead.";

pub async fn show(admin: &Admin, only: Option<String>) -> anyhow::Result<(String, Value)> {
    let (mut lines, mut levels) = (Vec::new(), Vec::new());
    let groups = admin.cluster_status(wire::ClusterStatusRequest {}).await?.groups;
    for group in groups.iter().filter(|group| only.as_ref().is_none_or(|only| *only == group.name)) {
        let (name, replicas) = (&group.name, || group.replicas.iter());
        let from = replicas().map(|replica| replica.feature_level).max().unwrap_or(0);
        let newest = replicas().map(|replica| replica.knows_feature_level).max().unwrap_or(0);
        let behind = replicas().find(|replica| !replica.reachable || replica.knows_feature_level < newest);
        lines.push(match behind {
            Some(replica) => format!(
                "{name} would stay at feature level {from}: node {} is down or runs an older release",
                replica.node
            ),
            None if newest > from => {
                format!("{name} would be upgraded from feature level {from} to {newest}")
            }
            None => format!("{name} is at feature level {from}, the highest that all its members support"),
        });
        levels.push(json!({ "group": name, "from": from, "level": behind.map_or(newest, |_| from) }));
    }
    anyhow::ensure!(!levels.is_empty(), "there is no broker group {}", only.unwrap_or_default());

    let bindings = admin.list_device_bindings(wire::ListDeviceBindingsRequest {}).await?.bindings;
    let (mut shown, mut conflicts, mut bound_queues) =
        (table(&["topic", "setting", "values"]), Vec::new(), 0);
    let findings = admin.check_health(wire::CheckHealthRequest::default()).await?.findings;
    if let Some(failure) =
        findings.iter().find(|of| ["no_leader", "group_unavailable"].contains(&of.code.as_str()))
    {
        lines.push(format!("partly deleted topics may be missing below. {}", failure.message));
    }
    let offline = BTreeSet::from_iter(
        findings.iter().filter(|of| of.code == "topic_partly_deleted").map(|of| &of.topic),
    );
    let (mut remains, mut partly_deleted) = (table(&["partly deleted topic", "remains in"]), Vec::new());
    for topic in admin.list_topics(wire::ListTopicsRequest {}).await?.topics {
        if offline.contains(&topic.name) || lacks_queues_of_its_generation(admin, &topic).await? {
            remains.add_row([topic.name.clone(), topic.groups.join(", ")]);
            partly_deleted.push(json!({ "topic": topic.name, "groups": topic.groups }));
        }
        let is_bound = bindings.iter().any(|binding| binding.topic == topic.name);
        if topic.groups.len() == 1 && !is_bound {
            continue;
        }
        let parts =
            admin.show_topic_config(wire::ShowTopicConfigRequest { name: topic.name.clone() }).await?.groups;
        bound_queues +=
            parts.iter().filter(|_| is_bound).map(|part| part.stored_queues as usize).sum::<usize>();
        for setting in SETTINGS.iter().filter(|setting| must_agree(setting)) {
            let value = |part: &wire::topic_config_response::Group| {
                part.settings.get(setting.key).cloned().unwrap_or_else(|| setting.default.to_owned())
            };
            let values = BTreeMap::from_iter(parts.iter().map(|part| (&part.group, value(part))));
            if BTreeSet::from_iter(values.values().map(|value| value.to_ascii_lowercase())).len() > 1 {
                let texts = values.iter().map(|(group, value)| {
                    format!("{group}: {}", if value.is_empty() { "default" } else { value })
                });
                shown.add_row([topic.name.clone(), setting.key.to_owned(), Vec::from_iter(texts).join(", ")]);
                conflicts.push(json!({ "topic": topic.name, "setting": setting.key, "values": values }));
            }
        }
    }
    lines.push(match conflicts.len() {
        0 => "the broker groups agree about the settings of all topics".to_owned(),
        _ => format!("\n{shown}\n\n{REMEDY}"),
    });
    if !partly_deleted.is_empty() {
        lines.push(format!("\n{remains}\n\n{PARTLY_DELETED_REMEDY}"));
    }
    if bound_queues > STREAMS_MAX {
        lines.push(format!(
            "the topics that are bound to MQTT have {bound_queues} queues, and subscribers read only {STREAMS_MAX}; \
             unbind one with `ledgermq admin mqtt unbind`"
        ));
    }
    let value = json!({
        "groups": levels, "conflicts": conflicts, "partly_deleted": partly_deleted, "mqtt_queues": bound_queues,
    });
    Ok((lines.join("\n"), value))
}

/// Before the upgrade, the home group knows only the topics that have partition numbers.
async fn lacks_queues_of_its_generation(admin: &Admin, topic: &wire::Topic) -> anyhow::Result<bool> {
    if topic.generation == 0 {
        return Ok(false);
    }
    let shown = admin.show_topic(wire::ShowTopicRequest { name: topic.name.clone() }).await?;
    Ok(shown.generations.iter().any(|of| of.state == "current" && of.queues as usize > shown.queues.len()))
}

/// Queue counts and permissions may differ by design, and a setting without an effect does no harm.
fn must_agree(setting: &Setting) -> bool {
    matches!(setting.effect, Effect::Enforced(_))
        && ![READ_QUEUES.key, WRITE_QUEUES.key, PERM.key].contains(&setting.key)
}
