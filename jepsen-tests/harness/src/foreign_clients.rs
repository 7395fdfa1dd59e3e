//! Whose clients load a run: ours, or an unmodified SDK in a program of its own, which speaks as
//! `chaos client` does ([`super::client_processes`]).
//!
//! | `--client` | SDK | Program |
//! |---|---|---|
//! | `python` | PyPI `rocketmq-python-client` | `python_client.py`, part of this binary |
//! | `rust` | crate `rocketmq` 5.0.0 | `rust_sdk_client` of `jepsen-tests`: this binary does not depend on the crate |
//! | `java4` | `rocketmq-client` 4.9.8, the client of RocketMQ 4 | `Java4Client.java`, part of this binary |
//!
//! The first two do not say where a message they received lies, so a group of our client reads the same
//! messages. Clients of RocketMQ 4 say it, and have the cluster to themselves. What is particular to them:
//!
//! | | |
//! |---|---|
//! | order | is that of a queue which the producer chooses, in a topic of type NORMAL |
//! | broker groups | two: a send goes on at the other one while the address of the first is dead |
//! | such a send | may be there twice, once in each broker group that was tried |
//! | a message that was processed | comes again where the group's offset was not committed yet; which repeats and which order that allows is said in `ledgermq_checkers::fifo` |

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, ValueEnum};

use super::client_processes::{ClientProgram, PROCESSES_EACH};
use super::load::Workload;

const PYTHON_PROGRAM: &str = include_str!("python_client.py");
const RUST_PROGRAM: &str = "rust_sdk_client";
const JAVA_4_PROGRAM: &str = include_str!("Java4Client.java");
const JAVA_4_CLASS: &str = "Java4Client";
/// For short programs that share a machine with a cluster: Java's second compiler and its parallel collector would
/// take much and bring nothing.
pub const JAVA_FLAGS: [&str; 2] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];
/// It needs one for each call of its listener.
const JAVA_4_PROCESSES: u32 = 1 << 22;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum ClientKind {
    Own,
    /// The unmodified Python SDK, each producer and each consumer a process.
    Python,
    /// The unmodified Rust SDK, likewise.
    Rust,
    /// The unmodified Java client of RocketMQ 4, likewise.
    Java4,
}

#[derive(Debug, Args)]
pub struct ClientChoice {
    /// Whose client sends and receives. Messages of an SDK for RocketMQ 5 are read by a group of ours too,
    /// which sees where they lie.
    #[arg(long = "client", value_enum, default_value_t = ClientKind::Own)]
    kind: ClientKind,
    /// With `--client python`: an interpreter that finds `rocketmq-python-client`.
    #[arg(long, default_value = "python3", value_name = "INTERPRETER")]
    python: PathBuf,
    /// With `--client rust`: the program that has the SDK; `rust_sdk_client` beside this binary unless
    /// given.
    #[arg(long, value_name = "PATH")]
    rust_client: Option<PathBuf>,
    /// With `--client java4`: a folder with `rocketmq-tools` 4.9.8 and what that needs.
    #[arg(long, value_name = "FOLDER")]
    java4_jars: Option<PathBuf>,
}

impl ClientChoice {
    pub fn is_foreign(&self) -> bool {
        self.kind != ClientKind::Own
    }

    pub fn is_of_rocketmq_4(&self) -> bool {
        self.kind == ClientKind::Java4
    }

    /// An error if its processes cannot do what this workload is about, or are not there to be started.
    pub fn check(&self, workload: Workload) -> anyhow::Result<()> {
        let known: &[Workload] = match self.kind {
            ClientKind::Own => &[Workload::Queue],
            ClientKind::Python | ClientKind::Rust => {
                &[Workload::Queue, Workload::Fifo, Workload::Transactions]
            }
            // Only producers of their own producer group are asked about a half, and these end before the consumers.
            ClientKind::Java4 => &[Workload::Queue, Workload::Fifo],
        };
        if !known.contains(&workload) {
            let name = |workload: &Workload| {
                workload.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
            };
            let known: Vec<String> = known.iter().map(name).collect();
            ensure!(
                !self.is_of_rocketmq_4() || !workload.kinds().contains(&Workload::Leases),
                "clients of RocketMQ 4 have no leases, so --workload {} is not for them: these know {}",
                name(&workload),
                known.join(", ")
            );
            bail!(
                "clients that are processes, foreign ones and those that fail, do not go with every workload: \
                 these know --workload {} and not {}",
                known.join(", "),
                name(&workload)
            );
        }
        match self.kind {
            ClientKind::Own | ClientKind::Python => Ok(()),
            ClientKind::Rust => self.rust_program().map(|_| ()),
            ClientKind::Java4 => self.java_4_jars().map(|_| ()),
        }
    }

    /// The consumer group of its processes, beside that of the load.
    pub fn group(&self, of_load: &str) -> String {
        match self.kind {
            ClientKind::Own => of_load.to_owned(),
            ClientKind::Python => format!("{of_load}-python"),
            ClientKind::Rust => format!("{of_load}-rust"),
            ClientKind::Java4 => format!("{of_load}-java4"),
        }
    }

    /// What is started for each of its processes, made in `folder` where it has to be built.
    pub fn program(&self, folder: &Path) -> anyhow::Result<ClientProgram> {
        let (program, first) = match self.kind {
            ClientKind::Own => {
                return Ok(ClientProgram::Own(std::env::current_exe().context("cannot find this binary")?));
            }
            ClientKind::Python => (self.python.clone(), vec!["-c".to_owned(), PYTHON_PROGRAM.to_owned()]),
            ClientKind::Rust => (self.rust_program()?, Vec::new()),
            ClientKind::Java4 => return self.java_4_program(folder),
        };
        Ok(ClientProgram::Foreign { program, first, processes: PROCESSES_EACH })
    }

    fn rust_program(&self) -> anyhow::Result<PathBuf> {
        let program = match &self.rust_client {
            Some(program) => program.clone(),
            None => std::env::current_exe().context("cannot find this binary")?.with_file_name(RUST_PROGRAM),
        };
        ensure!(
            program.is_file(),
            "there is no {}: `cargo build --package ledgermq-jepsen-tests --bin {RUST_PROGRAM}` \
             builds it (with --release beside a release build), --rust-client names one elsewhere",
            program.display()
        );
        Ok(program)
    }

    fn java_4_jars(&self) -> anyhow::Result<&Path> {
        let has_client = |folder: &&Path| {
            let files = std::fs::read_dir(folder).into_iter().flatten().flatten();
            files.into_iter().any(|file| file.file_name().to_string_lossy().starts_with("rocketmq-tools-4."))
        };
        let folder = self.java4_jars.as_deref().filter(has_client);
        folder.context(
            "--client java4 needs --java4-jars FOLDER with rocketmq-tools 4.9.8 and what that needs: \
             `mvn -f jepsen-tests/java4/pom.xml dependency:copy-dependencies -DoutputDirectory=FOLDER` \
             fills it, where FOLDER is a whole path",
        )
    }

    fn java_4_program(&self, folder: &Path) -> anyhow::Result<ClientProgram> {
        let jars = self.java_4_jars()?.join("*");
        let source = folder.join(JAVA_4_CLASS).with_extension("java");
        std::fs::write(&source, JAVA_4_PROGRAM)
            .with_context(|| format!("cannot write {}", source.display()))?;
        let built = Command::new("javac").arg("-cp").arg(&jars).arg("-d").arg(folder).arg(&source).output();
        let built = built.context("--client java4 needs a JDK, whose javac cannot be started")?;
        ensure!(built.status.success(), "javac ended with {}: {built:?}", built.status);
        let mut first = JAVA_FLAGS.map(str::to_owned).to_vec();
        first.extend([
            // It logs to the home of whoever runs this.
            format!("-Duser.home={}", folder.display()),
            "-cp".to_owned(),
            format!("{}:{}", folder.display(), jars.display()),
            JAVA_4_CLASS.to_owned(),
        ]);
        Ok(ClientProgram::Foreign { program: PathBuf::from("java"), first, processes: JAVA_4_PROCESSES })
    }
}
