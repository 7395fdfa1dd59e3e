//! What an earlier release left behind: its data and its binary.
//!
//! `data/format-1.tar.gz` holds the three data directories of a group as release 2d514bf wrote them, with
//! the configuration it ran by. `manifest.json` in it says what was sent: messages of every type, 70 MB in
//! twenty of them so that the log has three segments, transactions that were committed, rolled back and left
//! open, and a consumer group that stopped in the middle.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ledgermq_client::{Client, ClientOptions, ConsumerOptions};
use ledgermq_cluster::ClusterPlan;
use serde::Deserialize;

use crate::installation::{folder, installation, run};

/// An optional folder of compressed binaries, which saves building them.
const BINARY_FOLDER: &str = "../../shared/released";
/// What should not come does not come for this long.
const SILENCE: Duration = Duration::from_secs(2);
const RECEIVE_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub struct Release {
    commit: &'static str,
    /// The environment variable with the path of its binary.
    variable: &'static str,
}

/// The release that wrote `data/format-1.tar.gz`.
pub const FIRST: Release = Release { commit: "2d514bf", variable: "LEDGERMQ_RELEASED_BINARY" };
pub const SECOND: Release = Release { commit: "bee1e8e", variable: "LEDGERMQ_RELEASED_BINARY_BEE1E8E" };
pub const THIRD: Release = Release { commit: "73eac03", variable: "LEDGERMQ_RELEASED_BINARY_73EAC03" };
pub const FOURTH: Release = Release { commit: "13f8ec9", variable: "LEDGERMQ_RELEASED_BINARY_13F8EC9" };
pub const FIFTH: Release = Release { commit: "df06a8f", variable: "LEDGERMQ_RELEASED_BINARY_DF06A8F" };

#[derive(Debug, Deserialize)]
pub struct Manifest {
    topics: BTreeMap<String, Vec<Sent>>,
    halves: Halves,
    #[serde(rename = "half-read")]
    half_read: HalfRead,
}

#[derive(Debug, Deserialize)]
struct Sent {
    id: String,
    /// `0:x*3500002` is a body of so many bytes that begins with `0:x` and goes on with `x`.
    body: String,
}

#[derive(Debug, Deserialize)]
struct Halves {
    commit: String,
    rollback: String,
    open: String,
}

#[derive(Debug, Deserialize)]
struct HalfRead {
    acked: usize,
    of: usize,
}

/// Puts the data where the brokers of the plan look for it, and has them configured as they were then.
pub fn unpack(plan: &mut ClusterPlan) -> Result<Manifest> {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("data/format-1.tar.gz");
    let status = Command::new("tar")
        .args(["--extract", "--gzip", "--strip-components=1", "--file"])
        .arg(&archive)
        .arg("--directory")
        .arg(&plan.dir)
        .status()
        .context("starting tar")?;
    ensure!(status.success(), "unpacking {} ended with {status}", archive.display());
    plan.nameservers = 0;
    plan.configure_like(&plan.dir.join("broker-1.toml"))?;
    // What was sent then would have expired by now.
    plan.broker_settings.push("topics.retention_s=0".to_owned());
    let manifest = std::fs::read(plan.dir.join("manifest.json"))?;
    serde_json::from_slice(&manifest).context("manifest.json")
}

/// The binary of the release, which is built from its commit once and then cached.
pub fn binary(Release { commit, variable }: Release) -> Result<PathBuf> {
    if let Some(path) = std::env::var_os(variable).map(PathBuf::from) {
        ensure!(path.is_file(), "{variable} names {}, where there is no file", path.display());
        return Ok(std::path::absolute(path)?);
    }
    let name = format!("ledgermq-{commit}-{}", std::env::consts::ARCH);
    let installed = installation(&name, b"", |to| {
        let (packed, binary) = (folder(BINARY_FOLDER).join(&name).with_extension("zst"), to.join("ledgermq"));
        if !packed.exists() {
            return build(commit, to)
                .with_context(|| format!("to skip the build, set {variable} to a binary"));
        }
        run(Command::new("zstd").arg("-d").arg(packed).arg("-o").arg(&binary))?;
        run(Command::new("chmod").arg("755").arg(binary))
    })?;
    Ok(installed.join("ledgermq"))
}

fn build(commit: &str, to: &Path) -> Result<()> {
    eprintln!("building release {commit}, which takes several minutes");
    let source = tempfile::tempdir_in(to)?;
    run(Command::new("git")
        .args(["clone", "--shared", "--no-checkout"])
        .arg(folder(".."))
        .arg(source.path()))?;
    run(Command::new("git").args(["checkout", commit]).current_dir(&source))
        .context("a shallow clone needs `git fetch --unshallow`")?;
    run(Command::new("cargo")
        .args(["build", "--locked", "--package", "ledgermq", "--target-dir", "target"])
        .envs([("CARGO_INCREMENTAL", "0"), ("CARGO_PROFILE_DEV_DEBUG", "0")])
        .env_remove("RUSTC_WORKSPACE_WRAPPER")
        .current_dir(&source))?;
    Ok(std::fs::rename(source.path().join("target/debug/ledgermq"), to.join("ledgermq"))?)
}

impl Manifest {
    /// Receives all that is due as groups that have read nothing; an error names what is
    /// missing or another.
    pub async fn check_all(&self, access_points: &str) -> Result<()> {
        let client = Client::connect(access_points, ClientOptions::default()).await?;
        for (topic, sent) in &self.topics {
            // A lite topic gives a new reader what is sent from then on.
            if topic == "tiny" {
                continue;
            }
            let due: Vec<&Sent> = sent.iter().filter(|sent| !sent.body.contains("39 days")).collect();
            let found = receive(&client, topic, &format!("check-{topic}"), due.len(), false).await?;
            for sent in due {
                let body = found.get(&sent.id).with_context(|| format!("{topic}: {} is missing", sent.id))?;
                ensure!(sent.is(body), "{topic}: {} has another body of {} bytes", sent.id, body.len());
            }
        }
        let seen = receive(&client, "halves", "check-halves", 1, true).await?;
        ensure!(seen.contains_key(&self.halves.commit), "the committed half is missing");
        for hidden in [&self.halves.rollback, &self.halves.open] {
            ensure!(!seen.contains_key(hidden), "{hidden} was never committed, and is delivered");
        }
        Ok(())
    }

    /// The group that stopped in the middle gets the rest, and that once.
    pub async fn check_rest(&self, access_points: &str) -> Result<()> {
        let client = Client::connect(access_points, ClientOptions::default()).await?;
        let left = self.half_read.of - self.half_read.acked;
        let rest = receive(&client, "plain", "half-read", left, true).await?;
        ensure!(rest.len() == left, "the group half-read got {} messages of {left}", rest.len());
        Ok(())
    }
}

impl Sent {
    fn is(&self, body: &[u8]) -> bool {
        match self.body.split_once('*') {
            Some((start, bytes)) => {
                let rest = body.strip_prefix(start.as_bytes());
                rest.is_some_and(|rest| rest.iter().all(|byte| *byte == b'x'))
                    && Ok(body.len()) == bytes.parse()
            }
            None => body == self.body.as_bytes(),
        }
    }
}

/// What the group gets, by message id: as many as are expected, and with `all` until no more come.
async fn receive(
    client: &Client,
    topic: &str,
    group: &str,
    expected: usize,
    all: bool,
) -> Result<BTreeMap<String, Vec<u8>>> {
    let options = ConsumerOptions::new(group).subscribe(topic, "*").await_duration(SILENCE);
    let consumer = client.simple_consumer(options);
    let mut found = BTreeMap::new();
    let deadline = tokio::time::Instant::now() + RECEIVE_WITHIN;
    while tokio::time::Instant::now() < deadline && (all || found.len() < expected) {
        let messages = consumer.receive(32).await?;
        if messages.is_empty() && found.len() >= expected {
            break;
        }
        for outcome in consumer.ack_many(&messages).await {
            outcome?;
        }
        found.extend(messages.into_iter().map(|message| (message.message_id, message.body.to_vec())));
    }
    consumer.close().await;
    Ok(found)
}
