//! What an earlier release left behind: its data, and where it is at hand its binary.
//!
//! `data/format-1.tar.gz` holds the three data directories of a group as release 2d514bf wrote them, with
//! the configuration it ran by. `manifest.json` in it says what was sent: messages of every type, 70 MB in
//! twenty of them so that the log has three segments, transactions that were committed, rolled back and left
//! open, and a consumer group that stopped in the middle.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ledgermq_client::{Client, ClientOptions, ConsumerOptions};
use ledgermq_cluster::ClusterPlan;
use serde::Deserialize;

/// Where the compressed binary of a release is looked for, unless its variable is set.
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

/// The binary of the release, unpacked into `folder` where need be; `None`, and lines that say so and
/// how to get it, where it is not at hand. In CI a missing binary is an error.
pub fn binary(release: Release, folder: &Path) -> Result<Option<PathBuf>> {
    let Release { commit, variable } = release;
    if let Some(path) = std::env::var_os(variable).map(PathBuf::from) {
        ensure!(path.is_file(), "{variable} names {}, where there is no file", path.display());
        return Ok(Some(std::path::absolute(path)?));
    }
    let name = format!("ledgermq-{commit}-{}", std::env::consts::ARCH);
    let packed = Path::new(env!("CARGO_MANIFEST_DIR")).join(BINARY_FOLDER).join(&name).with_extension("zst");
    if !packed.exists() {
        ensure!(
            std::env::var_os("CI").is_none(),
            "CI must test upgrades from release {commit}: provide {}, or set {variable} to its binary",
            packed.display()
        );
        // Not by `eprintln!`, whose text is kept back where a test passes.
        writeln!(
            std::io::stderr(),
            "LEFT OUT: nodes of release {commit} in one group with nodes of this one, because the binary of that \
             release is not at hand. To have it:\n  \
             git worktree add ../ledgermq-{commit} {commit}\n  \
             (cd ../ledgermq-{commit} && cargo build --release --package ledgermq)\n  \
             export {variable}=$PWD/../ledgermq-{commit}/target/release/ledgermq"
        )?;
        return Ok(None);
    }
    let path = folder.join(name);
    let status = Command::new("zstd").args(["-d", "-q"]).arg(&packed).arg("-o").arg(&path).status();
    let status = status.with_context(|| format!("zstd, which unpacks {}", packed.display()))?;
    ensure!(status.success(), "unpacking {} ended with {status}", packed.display());
    let mut permissions = std::fs::metadata(&path)?.permissions();
    std::os::unix::fs::PermissionsExt::set_mode(&mut permissions, 0o755);
    std::fs::set_permissions(&path, permissions)?;
    Ok(Some(path))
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
