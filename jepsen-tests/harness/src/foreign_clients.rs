//! Whose clients load a run: ours, or an unmodified SDK in a program of its own, which speaks as
//! `chaos client` does ([`super::client_processes`]).
//!
//! | `--client` | SDK | Program |
//! |---|---|---|
//! | `python` | PyPI `rocketmq-python-client` | `python_client.py`, part of this binary |
//! | `rust` | crate `rocketmq` 5.0.0 | `rust_sdk_client` of `jepsen-tests`: this binary does not depend on the crate |
//! | `java4` | `rocketmq-client` 4.9.8, the client of RocketMQ 4 | `Java4Client.java`, part of this binary |
//! | `kafka` | PyPI `confluent-kafka` | `kafka_client.py`, part of this binary |
//! | `http` | none | `chaos http-client` ([`super::http_client`]) |
//! | `mqtt` | none | `chaos mqtt-client` ([`super::mqtt_client`]) |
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
const KAFKA_PROGRAM: &str = include_str!("kafka_client.py");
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
    /// The LedgerMQ Rust SDK, with simple consumers.
    Own,
    /// The LedgerMQ Rust SDK, with stream consumers.
    Stream,
    /// The unmodified Python SDK, with one process for each producer and consumer.
    Python,
    /// The unmodified Rust SDK, with one process for each producer and consumer.
    Rust,
    /// The unmodified RocketMQ 4 Java client, with one process for each producer and consumer.
    Java4,
    /// The unmodified Kafka client confluent-kafka, with one process for each producer and consumer.
    Kafka,
    /// The HTTP API, with one process for each producer and consumer.
    Http,
    /// MQTT at QoS 2 with persistent sessions, with one process for each publisher and for one subscriber.
    Mqtt,
}

impl ClientKind {
    pub fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }
}

#[derive(Debug, Args)]
pub struct ClientChoice {
    /// Client implementation that sends and receives. With a RocketMQ 5 SDK, a LedgerMQ consumer group also
    /// reads the messages to record their positions.
    #[arg(long = "client", value_enum, default_value_t = ClientKind::Own)]
    kind: ClientKind,
    /// With `--client python`: an interpreter that has `rocketmq-python-client` installed. With `--client
    /// kafka`: one that has `confluent-kafka`.
    #[arg(long, default_value = "python3", value_name = "INTERPRETER")]
    python: PathBuf,
    /// With `--client rust`: the client program. Default: `rust_sdk_client` in this binary's directory.
    #[arg(long, value_name = "PATH")]
    rust_client: Option<PathBuf>,
    /// With `--client java4`: a directory with `rocketmq-tools` 4.9.8 and its dependencies.
    #[arg(long, value_name = "FOLDER")]
    java4_jars: Option<PathBuf>,
}

impl ClientChoice {
    pub fn kind(&self) -> ClientKind {
        self.kind
    }

    /// Whether it runs in programs of its own. The other clients run as tasks of the load.
    pub fn is_foreign(&self) -> bool {
        !matches!(self.kind, ClientKind::Own | ClientKind::Stream)
    }

    /// Fails if the client runs as tasks of the load and does not support the workload.
    pub fn check_in_process(&self, workload: Workload) -> anyhow::Result<()> {
        ensure!(
            self.kind == ClientKind::Own
                || self.is_foreign()
                || matches!(workload, Workload::Queue | Workload::Fifo),
            "--client {} supports only --workload queue and fifo",
            self.kind.name()
        );
        Ok(())
    }

    pub fn is_of_rocketmq_4(&self) -> bool {
        self.kind == ClientKind::Java4
    }

    pub fn is_kafka(&self) -> bool {
        self.kind == ClientKind::Kafka
    }

    pub fn is_http(&self) -> bool {
        self.kind == ClientKind::Http
    }

    pub fn is_mqtt(&self) -> bool {
        self.kind == ClientKind::Mqtt
    }

    /// An error if its processes cannot do what this workload is about, or are not there to be started.
    pub fn check(&self, workload: Workload) -> anyhow::Result<()> {
        let known: &[Workload] = match self.kind {
            ClientKind::Own | ClientKind::Stream | ClientKind::Mqtt => &[Workload::Queue],
            ClientKind::Python | ClientKind::Rust | ClientKind::Http => {
                &[Workload::Queue, Workload::Fifo, Workload::Transactions]
            }
            // Only producers of their own producer group are asked about a half, and these end before the consumers.
            ClientKind::Java4 => &[Workload::Queue, Workload::Fifo],
            // Both workloads check the order of each producer in each partition.
            ClientKind::Kafka => &[Workload::Queue, Workload::Transactions],
        };
        if !known.contains(&workload) {
            let name = |workload: &Workload| {
                workload.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
            };
            let known: Vec<String> = known.iter().map(name).collect();
            ensure!(
                !self.is_of_rocketmq_4() || !workload.kinds().contains(&Workload::Leases),
                "RocketMQ 4 clients have no leases and do not support --workload {}; supported: {}",
                name(&workload),
                known.join(", ")
            );
            bail!(
                "clients in separate processes (other SDKs, client faults) support only --workload {}, not \
                 {}",
                known.join(", "),
                name(&workload)
            );
        }
        match self.kind {
            ClientKind::Own
            | ClientKind::Stream
            | ClientKind::Python
            | ClientKind::Http
            | ClientKind::Mqtt => Ok(()),
            ClientKind::Rust => self.rust_program().map(|_| ()),
            ClientKind::Java4 => self.java_4_jars().map(|_| ()),
            ClientKind::Kafka => self.check_kafka_package(),
        }
    }

    /// The consumer group of its processes, beside that of the load.
    pub fn group(&self, of_load: &str) -> String {
        match self.kind {
            ClientKind::Own | ClientKind::Stream => of_load.to_owned(),
            ClientKind::Python => format!("{of_load}-python"),
            ClientKind::Rust => format!("{of_load}-rust"),
            ClientKind::Java4 => format!("{of_load}-java4"),
            ClientKind::Kafka => format!("{of_load}-kafka"),
            ClientKind::Http => format!("{of_load}-http"),
            ClientKind::Mqtt => format!("{of_load}-mqtt"),
        }
    }

    /// What is started for each of its processes, made in `folder` where it has to be built.
    pub fn program(&self, folder: &Path) -> anyhow::Result<ClientProgram> {
        let (program, first) = match self.kind {
            ClientKind::Own | ClientKind::Stream => return Ok(ClientProgram::Own(this_binary()?)),
            ClientKind::Http => (this_binary()?, vec!["chaos".to_owned(), "http-client".to_owned()]),
            ClientKind::Mqtt => (this_binary()?, vec!["chaos".to_owned(), "mqtt-client".to_owned()]),
            ClientKind::Python => (self.python.clone(), vec!["-c".to_owned(), PYTHON_PROGRAM.to_owned()]),
            ClientKind::Kafka => (self.python.clone(), vec!["-c".to_owned(), KAFKA_PROGRAM.to_owned()]),
            ClientKind::Rust => (self.rust_program()?, Vec::new()),
            ClientKind::Java4 => return self.java_4_program(folder),
        };
        Ok(ClientProgram::Foreign { program, first, processes: PROCESSES_EACH })
    }

    fn check_kafka_package(&self) -> anyhow::Result<()> {
        let imported = Command::new(&self.python).args(["-c", "import confluent_kafka"]).output();
        ensure!(
            imported.is_ok_and(|output| output.status.success()),
            "--client kafka needs the package confluent-kafka in {}: install it with pip, or set --python",
            self.python.display()
        );
        Ok(())
    }

    fn rust_program(&self) -> anyhow::Result<PathBuf> {
        let program = match &self.rust_client {
            Some(program) => program.clone(),
            None => this_binary()?.with_file_name(RUST_PROGRAM),
        };
        ensure!(
            program.is_file(),
            "{} does not exist: build it with `cargo build --package ledgermq-jepsen-tests --bin \
             {RUST_PROGRAM}` (add --release for a release build), or set --rust-client",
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
            "--client java4 needs --java4-jars FOLDER with rocketmq-tools 4.9.8 and its dependencies: \
             download them with `mvn -f jepsen-tests/clients/remoting/java/pom.xml dependency:copy-dependencies \
             -DoutputDirectory=FOLDER`, where FOLDER is an absolute path",
        )
    }

    fn java_4_program(&self, folder: &Path) -> anyhow::Result<ClientProgram> {
        let jars = self.java_4_jars()?.join("*");
        let source = folder.join(JAVA_4_CLASS).with_extension("java");
        std::fs::write(&source, JAVA_4_PROGRAM)
            .with_context(|| format!("cannot write {}", source.display()))?;
        let built = Command::new("javac").arg("-cp").arg(&jars).arg("-d").arg(folder).arg(&source).output();
        let built = built.context("--client java4 needs a JDK, but javac cannot be started")?;
        ensure!(built.status.success(), "javac exited with {}: {built:?}", built.status);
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

fn this_binary() -> anyhow::Result<PathBuf> {
    std::env::current_exe().context("cannot determine the path of the ledgermq executable")
}
