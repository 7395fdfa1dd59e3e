//! What a new user does first: the manual, a secured cluster, contexts, and messages from the shell.

#![allow(clippy::unwrap_used, reason = "a test ends where its set-up fails")]

mod contexts;
mod manual;
mod messages;
mod new_cluster;

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use ledgermq::cluster::{Cluster, ClusterPlan, Prepared};

const BINARY: &str = env!("CARGO_BIN_EXE_ledgermq");
const PATIENCE: Duration = Duration::from_secs(60);

/// A user with an empty home directory, which is also the working directory.
struct Shell {
    home: tempfile::TempDir,
    variables: Vec<(&'static str, String)>,
}

#[derive(Debug)]
struct Ended {
    is_success: bool,
    output: String,
    errors: String,
}

impl Shell {
    fn new() -> Self {
        Self { home: tempfile::tempdir().unwrap(), variables: Vec::new() }
    }

    fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.home.path().join(name)
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), content).unwrap();
    }

    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap()
    }

    /// Words are separated by spaces; `~` stands for a space within a word.
    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(BINARY);
        command.args(line.split(' ').map(|word| word.replace('~', " "))).current_dir(self.home.path());
        command.env_clear().env("HOME", self.home.path()).envs(self.variables.clone());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    fn pipe(&self, input: &[u8], line: &str) -> Ended {
        let mut child = self.command(line).spawn().unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let ended = std::thread::scope(|scope| {
            scope.spawn(move || stdin.write_all(input));
            child.wait_with_output().unwrap()
        });
        let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
        Ended { is_success: ended.status.success(), output: text(&ended.stdout), errors: text(&ended.stderr) }
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let ended = self.pipe(b"", line);
        assert!(ended.is_success, "{line}: {ended:?}");
        ended.output
    }

    #[track_caller]
    fn fails(&self, line: &str, reason: &str) -> String {
        let ended = self.pipe(b"", line);
        assert!(!ended.is_success && ended.errors.contains(reason), "{line}: {ended:?}");
        ended.errors
    }

    async fn start(
        &self,
        change: impl FnOnce(&mut ClusterPlan),
        configure: impl FnOnce(&Prepared),
    ) -> Cluster {
        let mut plan = ClusterPlan::new(BINARY, self.path("cluster"));
        (plan.brokers, plan.auto_create_topics) = (1, false);
        change(&mut plan);
        plan.tolerate_pauses();
        let prepared = Prepared::new(plan).unwrap();
        configure(&prepared);
        let mut cluster = prepared.start().unwrap();
        cluster.wait_ready(PATIENCE).await.unwrap();
        cluster
    }
}

/// Ends the process with the test.
struct Running(std::process::Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
