//! `ledgermq admin topic set` and `configure`, and the settings that `topic show` prints.

use clap::{ArgGroup, Args};
use ledgermq_client::Admin;
use ledgermq_common::topic_config::{
    Effect, PERM, READ_QUEUES, RETENTION_MS, SETTINGS, Setting, WRITE_QUEUES, may_delete, perm,
};
use ledgermq_proto::admin as wire;
use serde_json::{Value, json};

use super::admin_retention::{self, Retention};
use crate::table::table;

#[derive(Debug, Args)]
#[command(after_long_help = settings_help(SETTINGS))]
pub struct SetArgs {
    /// The name of the topic.
    name: String,
    /// The settings to change; `KEY=` resets one to its default. `--help` lists the keys.
    #[arg(required_unless_present = "retention", value_name = "KEY=VALUE", value_parser = key_and_value)]
    settings: Vec<(String, String)>,
    /// How long messages are kept, consumed or not: 30s, 15m, 72h, 7d, forever, or default (the broker's setting).
    #[arg(long, conflicts_with = "settings", value_parser = admin_retention::parse)]
    retention: Option<Retention>,
    /// Change the settings only in this broker group. May be repeated.
    #[arg(long = "group", value_name = "GROUP", conflicts_with = "retention")]
    groups: Vec<String>,
}

/// The broker validates the setting, because it may know keys that this program does not.
pub(super) fn key_and_value(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text.split_once('=').ok_or("expected KEY=VALUE, or KEY= to reset the setting")?;
    Ok((key.to_owned(), value.to_owned()))
}

pub(super) fn settings_help(settings: &[Setting]) -> String {
    let row = |Setting { key, kind, default, effect, description }: &Setting| {
        let default = if default.is_empty() { String::new() } else { format!(" [default: {default}]") };
        let note = match effect {
            Effect::Enforced(_) => "",
            Effect::Stored => " [only stored and reported]",
            Effect::Derived => " [read-only]",
        };
        format!("\n  {key}: {kind}{default}{note}\n          {description}")
    };
    format!("Settings:{}", settings.iter().map(row).collect::<String>())
}

/// The retention that the settings choose, unless it is unlimited or invalid. The last value of a key counts.
fn limited_retention(settings: &[(String, String)]) -> Option<Retention> {
    match settings.iter().rfind(|(key, _)| key == RETENTION_MS.key)?.1.trim() {
        "" => Some(Retention::Default),
        ms => ms.parse().ok().map(Retention::Ms),
    }
}

pub async fn set(admin: &Admin, arguments: SetArgs, yes: bool) -> anyhow::Result<(String, Value)> {
    let SetArgs { name, settings, retention, groups } = arguments;
    // This call works at every feature level.
    if let Some(retention) = retention {
        return admin_retention::set(admin, name, retention, yes).await;
    }
    if let Some(retention) = limited_retention(&settings) {
        admin_retention::confirm(admin, &name, retention, yes).await?;
    }
    if let Some((key, _)) =
        settings.iter().find(|(key, value)| key != RETENTION_MS.key && may_delete(key, value))
    {
        admin_retention::confirm_setting(admin, &name, key, yes).await?;
    }
    let request = wire::ConfigureTopicRequest { name, groups, settings: settings.into_iter().collect() };
    let (text, value) = shown(&admin.configure_topic(request).await?);
    Ok((text, json!({ "config": value })))
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub struct ConfigureArgs {
    name: String,
    /// Number of readable queues in each broker group. Messages in the other queues are kept but not
    /// delivered.
    #[arg(long, group = "change", value_name = "N")]
    read_queues: Option<u32>,
    /// Number of writable queues in each broker group.
    #[arg(long, group = "change", value_name = "N")]
    write_queues: Option<u32>,
    /// Permission, as in RocketMQ: 6 read and write, 4 read only, 2 write only, 0 neither.
    #[arg(long, group = "change", value_parser = clap::value_parser!(u32).range(0..=7))]
    perm: Option<u32>,
    /// Configure the topic only in this broker group. May be repeated.
    #[arg(long = "group", value_name = "GROUP")]
    groups: Vec<String>,
}

pub async fn configure(admin: &Admin, arguments: ConfigureArgs) -> anyhow::Result<(String, Value)> {
    let ConfigureArgs { name, read_queues, write_queues, perm, groups } = arguments;
    let given = [(READ_QUEUES, read_queues), (WRITE_QUEUES, write_queues), (PERM, perm)];
    let settings = given.iter().filter_map(|(setting, value)| value.map(|value| setting.to(value))).collect();
    set(admin, SetArgs { name, settings, retention: None, groups }, false).await
}

/// The part of `topic show`. A broker of an earlier release does not have the call, which must not fail the rest.
pub async fn show(admin: &Admin, name: String) -> (String, Value) {
    match admin.show_topic_config(wire::ShowTopicConfigRequest { name }).await {
        Ok(config) => shown(&config),
        Err(error) => (format!("topic settings are not available: {error}"), Value::Null),
    }
}

fn shown(config: &wire::TopicConfigResponse) -> (String, Value) {
    let mut rows =
        table(&["group", "read queues", "write queues", "perm", "hidden messages", "other settings"]);
    for of in &config.groups {
        let letter = |bit: u8, letter| if of.perm & u32::from(bit) == 0 { '-' } else { letter };
        let wiped = if of.write_wiped { ", write permission wiped" } else { "" };
        let columns = [READ_QUEUES.key, WRITE_QUEUES.key, PERM.key];
        let others = of.settings.iter().filter(|(key, _)| !columns.contains(&key.as_str()));
        rows.add_row([
            of.group.clone(),
            of.read_queues.to_string(),
            of.write_queues.to_string(),
            format!("{} ({}{}){wiped}", of.perm, letter(perm::READ, 'R'), letter(perm::WRITE, 'W')),
            of.hidden_messages.to_string(),
            Vec::from_iter(others.map(|(key, value)| format!("{key}={value}"))).join(" "),
        ]);
    }
    let text = match config.groups.iter().map(|of| of.hidden_messages).sum::<u64>() {
        0 => rows.to_string(),
        hidden => format!(
            "{rows}\n\nwarning: {hidden} unconsumed messages are in queues beyond the read queue count; raise it \
             with `ledgermq admin topic configure --read-queues` before they expire"
        ),
    };
    let groups = config.groups.iter().map(|of| {
        json!({
            "group": of.group, "stored_queues": of.stored_queues,
            "read_queues": of.read_queues, "write_queues": of.write_queues,
            "perm": of.perm, "write_wiped": of.write_wiped, "hidden_messages": of.hidden_messages,
            "settings": of.settings,
        })
    });
    (text, groups.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_among_the_settings_is_found_for_the_confirmation() {
        for (line, expected) in [
            ("perm=6", None),
            ("retention.ms=-1", None),
            ("retention.ms=", Some(Retention::Default)),
            ("retention.ms=-1 retention.ms=1000 perm=6", Some(Retention::Ms(1000))),
        ] {
            let settings = Vec::from_iter(line.split(' ').map(|text| key_and_value(text).unwrap()));
            assert_eq!(limited_retention(&settings), expected, "{line}");
        }
    }
}
