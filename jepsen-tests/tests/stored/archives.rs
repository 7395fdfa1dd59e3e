//! Opens the data that earlier releases wrote.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ledgermq_client::Credentials;
use ledgermq_jepsen_tests::installation::folder;
use ruzstd::decoding::StreamingDecoder;
use serde_json::Value;

use crate::support::{Brokers, NODES, text};
use crate::{compaction, directory, messages, streams};

/// What the brokers start with.
#[derive(Clone, Copy)]
pub enum Start {
    AllData,
    /// Node 2 has an empty disk, and then leads.
    LostDisk,
    /// The backup, or else the continuous archive, is restored.
    Backup,
}

/// Returns the brokers and the manifest. `edit` changes the text of their configuration.
pub fn open(name: &str, start: Start, edit: impl FnOnce(String) -> String) -> Result<(Brokers, Value)> {
    let (mut manifest, mut groups) = (Value::Null, 0);
    let mut brokers = Brokers::start(|plan| {
        let dir = plan.dir.clone();
        unpack(name, &dir)?;
        manifest = serde_json::from_slice(&fs::read(dir.join("manifest.json"))?)?;
        let file = dir.join("broker-1.toml");
        let mut config = edit(fs::read_to_string(&file)?);
        plan.administrator = config.contains("access-key").then(|| credentials(&manifest, "root"));
        for secret in ["access-key", "cluster-secret"] {
            // The plan writes an `access-key` of its own.
            let kept = dir.join(format!("released-{secret}"));
            if config.contains(secret) {
                fs::rename(dir.join(secret), &kept)?;
                config = config.replace(secret, &kept.to_string_lossy());
            }
        }
        fs::write(&file, &config)?;
        let has_archive = dir.join("archive").exists();
        if has_archive {
            // A restored cluster is a new one, and needs an archive of its own.
            let archive = dir.join(if matches!(start, Start::Backup) { "archive-2" } else { "archive" });
            plan.broker_settings.push(format!("archive.url={}", archive.display()));
        }
        match start {
            Start::AllData => {}
            Start::LostDisk => fs::remove_dir_all(dir.join("broker-2"))?,
            Start::Backup => {
                NODES.iter().try_for_each(|member| fs::remove_dir_all(dir.join(member.to_string())))?;
                if !has_archive {
                    // `restore` takes no standby group from these backups.
                    fs::write(&file, config.replace("standby = true\n", ""))?;
                }
                for how in ["--check", "--config=broker-1.toml"] {
                    let words = ["restore", "--from", if has_archive { "archive" } else { "backup" }, how];
                    let output = Command::new(&plan.binary).args(words).current_dir(&dir).output()?;
                    ensure!(output.status.success(), "{output:?}");
                }
            }
        }
        groups = config.matches("[[groups]]").count().try_into()?;
        plan.groups = groups;
        plan.broker_settings.push("consumer_groups.idle_expiry_s=0".to_owned());
        plan.configure_like(&file)
    })?;
    if matches!(start, Start::LostDisk) {
        (1..=groups).for_each(|group| brokers.lead(group, NODES[1]));
    }
    Ok((brokers, manifest))
}

/// The manifest of df06a8f lists no passwords, because they follow from the names.
pub fn credentials(manifest: &Value, user: &str) -> Credentials {
    let secret_key = match manifest.get("users") {
        Some(users) => text(&users[user]).to_owned(),
        None => format!("{user}-of-test-data"),
    };
    Credentials { access_key: user.to_owned(), secret_key }
}

/// Unpacks the contents of the archive's only folder.
fn unpack(name: &str, to: &Path) -> Result<()> {
    let packed = fs::read(folder("data").join(format!("{name}.tar.zst")))?;
    tar::Archive::new(StreamingDecoder::new(packed.as_slice())?).unpack(to)?;
    let top = fs::read_dir(to)?.next().context("the archive is empty")??.path();
    for item in fs::read_dir(top)? {
        let item = item?;
        fs::rename(item.path(), to.join(item.file_name()))?;
    }
    Ok(())
}

#[test]
fn messages_of_bee1e8e_are_all_there() -> Result<()> {
    messages::check("bee1e8e", Start::AllData)
}

#[test]
fn messages_of_73eac03_are_all_there() -> Result<()> {
    messages::check("73eac03", Start::AllData)
}

#[test]
fn messages_of_13f8ec9_are_all_there() -> Result<()> {
    messages::check("13f8ec9", Start::AllData)
}

#[test]
fn streams_of_13f8ec9_are_all_there() -> Result<()> {
    streams::check(Start::AllData)
}

#[test]
fn a_compaction_pass_of_13f8ec9_is_finished_at_the_newest_level() -> Result<()> {
    compaction::check(Start::AllData)
}

#[test]
fn data_of_df06a8f_is_all_there() -> Result<()> {
    directory::check(Start::AllData)
}
