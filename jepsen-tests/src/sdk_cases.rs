//! Programs of the unmodified SDKs of several languages, each with cases of what its users do.
//!
//! | Line | From | Means |
//! |---|---|---|
//! | `{"case": …, "fault": null}` | program | as it must be |
//! | `{"case": …, "fault": …}` | program | what was seen instead |
//! | `ready` | program, if its last case keeps the cluster busy | it waits for its turn to begin |
//! | `go` | harness | all programs are ready |
//! | `half` | program | in its last case, and going on: a leader may be killed, and brokers restarted |
//! | `over` | harness | all is as before |
//!
//! A program takes three arguments: the access points, one of them, and one that lives on. `LEDGERMQ` names
//! the command line, for what an administrator does meanwhile, and `LEDGERMQ_ACCESS_KEY` and `LEDGERMQ_SECRET_KEY`
//! say whose requests all of it makes ([`users`](crate::users)). It runs its cases beside each other where it can,
//! and ends with status 0 when all of them have had their say. One fault serves all programs, so those that
//! come first wait until the last has come as far or has ended.

use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_harness::JAVA_FLAGS;
use serde::Deserialize;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::Child;
use tokio::sync::{mpsc, watch};

use crate::bed::binary;
use crate::users::{application, environment};
use crate::{installation, python};

/// Cases have deadlines of their own, which are shorter and tell more.
const PROGRAM_WITHIN: Duration = Duration::from_secs(240);

/// A program, installed and built.
#[derive(Debug)]
pub struct SdkProgram {
    pub name: &'static str,
    command: Vec<PathBuf>,
}

#[derive(Debug, Deserialize)]
struct Case {
    case: String,
    fault: Value,
}

/// `None` where the machine lacks the tools of the language.
pub type Made = Result<Option<SdkProgram>>;

/// The program of a folder of `jepsen-tests`, as the functions below.
pub fn node(name: &'static str, folder: &str, program: &str) -> Made {
    let program = installation::node(folder, program)?;
    Ok(program.map(|program| SdkProgram { name, command: vec!["node".into(), program] }))
}

pub fn go(name: &'static str, folder: &str, sources: &[&str]) -> Made {
    Ok(installation::go(folder, sources)?.map(|program| SdkProgram { name, command: vec![program] }))
}

pub fn python() -> Made {
    let program = python::programs().join("sdk.py");
    Ok(python::interpreter()?.map(|python| SdkProgram { name: "Python", command: vec![python, program] }))
}

/// The first of the classes, with the others and this version of the SDK.
pub fn java(name: &'static str, version: &str, classes: &[&str]) -> Made {
    let Some(jars) = installation::jars("clients/grpc/java", version)? else { return Ok(None) };
    let path = format!(
        "{}:{}/*",
        installation::classes("clients/grpc/java", &jars, classes)?.display(),
        jars.display()
    );
    let main = classes.first().context("a class")?;
    Ok(Some(SdkProgram { name, command: java_command(&["-cp", &path, main]) }))
}

fn java_command(arguments: &[&str]) -> Vec<PathBuf> {
    ["java"].iter().chain(&JAVA_FLAGS).chain(arguments).map(PathBuf::from).collect()
}

/// The client for C++ with what Python puts around it.
pub fn python_4() -> Made {
    let Some(python) = installation::python("clients/remoting/python")? else { return Ok(None) };
    // It logs to the home of whoever runs this.
    let home = python.ancestors().nth(2).context("a folder")?;
    let home = format!("HOME={}", home.display());
    let program = installation::folder("clients/remoting/python").join("remoting.py");
    Ok(Some(SdkProgram { name: "Python 0.4.4", command: vec!["env".into(), home.into(), python, program] }))
}

/// The tools of a release of RocketMQ, in a folder of jars, with the client that speaks the protocol of version 4.
pub fn rocketmq_4(release: &str) -> Result<Option<PathBuf>> {
    installation::jars("clients/remoting/java", release)
}

/// A program of `clients/remoting/java/` with the client that those tools bring. `topic` is its own.
pub fn java_4(rocketmq_4: &Path, name: &'static str, class: &str, topic: &str) -> Result<SdkProgram> {
    let mut command = command_4(rocketmq_4, class)?;
    command.insert(1, format!("-Dname={topic}").into());
    Ok(SdkProgram { name, command })
}

fn command_4(rocketmq_4: &Path, class: &str) -> Result<Vec<PathBuf>> {
    let classes = installation::classes(
        "clients/remoting/java",
        rocketmq_4,
        &["Remoting", "Sharing", "Popping", "Order", "Case", "Commands"],
    )?;
    let path = format!("{}:{}/*", classes.display(), rocketmq_4.display());
    // Otherwise they go to the home of whoever runs this.
    let logs = format!("-Duser.home={}", classes.display());
    // The tools look there for how they are to log, and do not start without.
    let home = format!("-Drocketmq.home.dir={}", installation::folder("clients/remoting/java").display());
    Ok(java_command(&[&logs, &home, "-cp", &path, class]))
}

/// `mqadmin`, which takes seconds to start, and therefore runs for all of its commands.
pub struct Mqadmin {
    child: std::process::Child,
    input: std::process::ChildStdin,
    output: std::io::BufReader<std::process::ChildStdout>,
    servers: String,
}

impl Mqadmin {
    /// `servers` are the name servers.
    pub fn start(rocketmq_4: &Path, servers: &str) -> Result<Self> {
        let command = command_4(rocketmq_4, "Commands")?;
        let (program, arguments) = command.split_first().context("a program")?;
        let mut child = Command::new(program)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let input = child.stdin.take().context("the input is piped")?;
        let output = std::io::BufReader::new(child.stdout.take().context("the output is piped")?);
        Ok(Self { child, input, output, servers: servers.to_owned() })
    }

    /// What a command prints, errors included.
    pub fn run(&mut self, arguments: &[&str]) -> Result<String> {
        use std::io::{BufRead as _, Write as _};
        let line = [arguments, &["-n", &self.servers]].concat().join("\t");
        writeln!(self.input, "{line}")?;
        let mut text = String::new();
        while !text.ends_with("\ndone\n") {
            let read = self.output.read_line(&mut text)?;
            ensure!(read > 0, "mqadmin {arguments:?} has ended: {text}");
        }
        text.truncate(text.len() - "\ndone\n".len());
        Ok(text)
    }
}

impl Drop for Mqadmin {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// What a program needs to know of the fault.
#[derive(Debug, Clone)]
pub struct Middle {
    /// Dropped when the program has reached it, or has ended.
    pub ahead: mpsc::Sender<Infallible>,
    pub fault: watch::Receiver<Fault>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    Far,
    Near,
    Over,
}

impl SdkProgram {
    /// Runs all cases; returns what was wrong, each with the name of its case.
    pub async fn run(&self, endpoints: &[String; 3], log: &Path, middle: Middle) -> Result<Vec<String>> {
        let (program, arguments) = self.command.split_first().context("a program")?;
        let mut child = tokio::process::Command::new(program)
            .args(arguments)
            .args(endpoints)
            .env("LEDGERMQ", binary()?)
            .envs(environment(&application()))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(std::fs::File::create(log)?)
            .kill_on_drop(true)
            .spawn()
            .with_context(|| format!("starting {program:?}"))?;
        self.cases(&mut child, middle).await.with_context(|| format!("{}; see {}", self.name, log.display()))
    }

    async fn cases(&self, child: &mut Child, mut middle: Middle) -> Result<Vec<String>> {
        let mut input = child.stdin.take().context("the input is piped")?;
        let mut lines = BufReader::new(child.stdout.take().context("the output is piped")?).lines();
        let mut ahead = Some(middle.ahead);
        let mut faults = Vec::new();
        let mut count = 0;
        let mut deadline = tokio::time::Instant::now() + PROGRAM_WITHIN;
        let late = || format!("no end after {PROGRAM_WITHIN:?}");
        while let Some(line) =
            tokio::time::timeout_at(deadline, lines.next_line()).await.with_context(late)??
        {
            println!("{}: {line}", self.name);
            let awaited = match line.as_str() {
                "ready" => Some((Fault::Near, "go\n")),
                "half" => Some((Fault::Over, "over\n")),
                _ => None,
            };
            if let Some((awaited, word)) = awaited {
                ahead = None;
                middle.fault.wait_for(|fault| *fault >= awaited).await.context("no fault was brought in")?;
                // It has waited for the other programs, however slow they were.
                deadline = tokio::time::Instant::now() + PROGRAM_WITHIN;
                // One whose last case has failed meanwhile has ended, and says so itself.
                let _ = input.write_all(word.as_bytes()).await;
            }
            // SDKs print, too.
            let Ok(Case { case, fault }) = serde_json::from_str(&line) else { continue };
            count += 1;
            if !fault.is_null() {
                faults.push(format!("{}: {case}: {fault}", self.name));
            }
        }
        drop(ahead);
        let status = tokio::time::timeout_at(deadline, child.wait()).await.with_context(late)??;
        ensure!(status.success(), "{status} after {count} cases; {}", faults.join("; "));
        ensure!(count > 0, "no case has run");
        Ok(faults)
    }
}
