//! A real Apache RocketMQ from Maven Central: a name server and one broker on free ports, in one child process.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use crate::installation;

const FOLDER: &str = "clients/apache-rocketmq";
const STARTS_WITHIN: Duration = Duration::from_secs(180);

/// Dropping it stops the server and deletes its data.
#[derive(Debug)]
pub struct RocketMq {
    /// `127.0.0.1:PORT`.
    pub name_server: String,
    /// `127.0.0.1:PORT` of `broker-a` in `DefaultCluster`.
    pub broker: String,
    child: Child,
    _data: TempDir,
}

impl RocketMq {
    /// Starts `release` (`4.9.7` or `5.5.0`) with default settings plus the broker `settings`, each `key=value`.
    /// Blocks until the broker has started. Returns `None` where the machine lacks Java or Maven.
    pub fn start(release: &str, settings: &[&str]) -> Result<Option<Self>> {
        let Some(jars) = installation::jars(FOLDER, release)? else { return Ok(None) };
        let classes = installation::classes(FOLDER, &jars, &["Server"])?;
        let data = tempfile::tempdir()?;
        let mut child = Command::new("java")
            .arg(format!("@{}", installation::folder(FOLDER).join("java.options").display()))
            .args(["-cp", &format!("{}:{}/*", classes.display(), jars.display()), "Server"])
            .arg(data.path())
            .args(settings)
            // The server ends when this pipe closes, so it cannot outlive a killed test.
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("starting java")?;
        let output = child.stdout.take().context("the output is piped")?;
        let mut server = Self { name_server: String::new(), broker: String::new(), child, _data: data };
        let (ready, addresses) = mpsc::channel();
        // Reads to the end, so that the server never blocks on a full pipe.
        std::thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if let Some((name_server, broker)) =
                    line.strip_prefix("ready ").and_then(|rest| rest.split_once(' '))
                {
                    let _ = ready.send((name_server.to_owned(), broker.to_owned()));
                }
            }
        });
        (server.name_server, server.broker) = addresses
            .recv_timeout(STARTS_WITHIN)
            .with_context(|| format!("RocketMQ {release} did not start; see its standard error"))?;
        Ok(Some(server))
    }
}

impl Drop for RocketMq {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
