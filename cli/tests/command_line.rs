//! What a person at a terminal sees when a command line or a file is wrong.

#![allow(clippy::unwrap_used, reason = "a test ends where its set-up fails")]

use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

fn ledgermq(arguments: &[&str], env: &[(&str, &str)]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_ledgermq"))
        .args(arguments)
        .env_remove("LEDGERMQ_ENDPOINT")
        .envs(env.iter().copied())
        .output()
        .unwrap()
}

/// The one line on standard error of a command that must fail.
fn complaint(output: &Output) -> String {
    let text = String::from_utf8(output.stderr.clone()).unwrap();
    assert!(!output.status.success(), "{text}");
    assert_eq!(text.lines().count(), 1, "more than one line:\n{text}");
    assert!(text.starts_with("ledgermq: "), "{text}");
    text
}

struct File(tempfile::TempDir, PathBuf);

impl File {
    fn with(text: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ledgermq.toml");
        std::fs::write(&path, text).unwrap();
        Self(dir, path)
    }

    fn path(&self) -> &str {
        assert!(self.1.starts_with(self.0.path()));
        self.1.to_str().unwrap()
    }
}

#[test]
fn config_check_names_key_value_and_nearest_name() {
    for (text, expected) in [
        ("[listen]\nclinet = '127.0.0.1:1'\n", "unknown key `listen.clinet`"),
        ("[listen]\nclinet = '127.0.0.1:1'\n", "did you mean `listen.client`?"),
        ("worker_threads = 'many'\n", "key `worker_threads`"),
        ("worker_threads = 'many'\n", "is the string \"many\", expected a whole number"),
        ("[[nodes]]\nid = 1\n", "key `nodes.0.peer` is missing and has no default"),
        ("[topics]\ndefault_queues = 0\n", "topics.default_queues = 0: must be between 1"),
        ("[registry]\nexpiry_ms = 1\n", "registry.expiry_ms"),
        ("listen = [\n", "is not valid TOML: line "),
    ] {
        let file = File::with(text);
        let line = complaint(&ledgermq(&["config", "check", file.path()], &[]));
        assert!(line.contains(expected), "{line}");
    }
}

#[test]
fn the_shown_defaults_pass_the_check_of_either_process() {
    for process in ["broker", "nameserver"] {
        let shown = ledgermq(&["config", "show-defaults", "--process", process], &[]);
        assert!(shown.status.success());
        let file = File::with(std::str::from_utf8(&shown.stdout).unwrap());
        let checked = ledgermq(&["config", "check", file.path()], &[]);
        let told = String::from_utf8(checked.stdout).unwrap();
        assert!(
            checked.status.success() && told.contains(&format!("valid {process} configuration")),
            "{told}"
        );
    }
}

#[test]
fn config_check_tells_whose_file_it_is() {
    for (text, kind) in [
        ("[listen]\nclient = '127.0.0.1:9876'\n[tls]\ndirectory = '/tmp/tls'\n", "valid nameserver"),
        ("[listen]\nclient = '0.0.0.0:9876'\n", "valid nameserver"),
        ("[listen]\npeer = '0.0.0.0:8082'\n", "valid broker"),
        ("[listen]\nclient = '0.0.0.0:8081'\n", "valid broker configuration, and valid nameserver"),
    ] {
        let file = File::with(text);
        let checked = ledgermq(&["config", "check", file.path()], &[]);
        let told = String::from_utf8(checked.stdout).unwrap();
        assert!(checked.status.success() && told.contains(&format!(": {kind}")), "{text}: {told}");
    }
    let file = File::with("[listen]\nclient = '127.0.0.1:9876'\n[registry]\nexpiry = 1\n");
    let line = complaint(&ledgermq(&["config", "check", file.path()], &[]));
    assert!(line.contains("`registry.expiry`"), "{line}");
}

#[test]
fn a_command_whose_reader_has_gone_ends_quietly() {
    for arguments in [["config", "reference"], ["config", "show-defaults"]] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let mut command = Command::new(env!("CARGO_BIN_EXE_ledgermq"));
        let output = command.args(arguments).stdout(writer).stderr(Stdio::piped()).output().unwrap();
        let told = String::from_utf8(output.stderr).unwrap();
        assert!(output.status.success() && told.is_empty(), "{}: {told}", output.status);
    }
}

#[test]
fn endless_input_is_rejected_with_its_limit() {
    for (arguments, limit) in [
        ("send --topic t --body -", "4194304 bytes"),
        ("send --topic t --body x --tls-ca /dev/zero", "4194304 bytes"),
        ("send --topic t --body x --access-key a --secret-key-file /dev/zero", "65536 bytes"),
        ("config check /dev/zero", "1048576 bytes"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_ledgermq"));
        command.args(arguments.split(' ')).stdin(std::fs::File::open("/dev/zero").unwrap());
        let line = complaint(&command.output().unwrap());
        assert!(line.contains(limit), "{arguments}: {line}");
    }
}

/// Every command prints through the same two functions; this one needs no cluster.
#[test]
fn control_characters_reach_neither_a_terminal_nor_standard_error() {
    use std::io::Read as _;
    use std::os::fd::{FromRawFd as _, OwnedFd};

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a\x1b]0;title\x07.toml");
    let check = ["config", "check", path.to_str().unwrap()];
    let escaped = r"a\u001b]0;title\u0007.toml";
    assert!(complaint(&ledgermq(&check, &[])).contains(escaped));

    std::fs::write(&path, "").unwrap();
    assert!(ledgermq(&check, &[]).stdout.contains(&0x1b), "a pipe gets the text as it is");
    let (mut ours, mut theirs, none) = (0, 0, std::ptr::null_mut());
    // SAFETY: the pointers are valid or null, and each descriptor that the call opens gets one owner.
    let (mut ours, theirs) = unsafe {
        assert_eq!(
            libc::openpty(&raw mut ours, &raw mut theirs, none, std::ptr::null(), std::ptr::null()),
            0
        );
        (std::fs::File::from_raw_fd(ours), OwnedFd::from_raw_fd(theirs))
    };
    let mut command = Command::new(env!("CARGO_BIN_EXE_ledgermq"));
    assert!(command.args(check).stdout(theirs).status().unwrap().success());
    let mut shown = [0; 4096];
    let bytes = ours.read(&mut shown).unwrap();
    let shown = String::from_utf8_lossy(&shown[..bytes]);
    assert!(shown.contains(escaped), "{shown:?}");
}

#[test]
fn every_key_is_a_flag_and_an_environment_variable() {
    let line = complaint(&ledgermq(&["broker", "--topics.default_queues", "none"], &[]));
    assert!(
        line.contains("key `topics.default_queues` in flag --topics.default_queues is \"none\""),
        "{line}"
    );
    let line = complaint(&ledgermq(&["broker", "--set", "topics.default_queues=none"], &[]));
    assert!(line.contains("key `topics.default_queues`"), "{line}");
    let line = complaint(&ledgermq(&["broker"], &[("LEDGERMQ_BROKER__RAFT__HEARTBEAT_MS", "soon")]));
    assert!(line.contains("environment variable LEDGERMQ_BROKER__RAFT__HEARTBEAT_MS is \"soon\""), "{line}");
    let line = complaint(&ledgermq(&["nameserver"], &[("LEDGERMQ_NAMESERVER__LISTEN__CLIENTS", "x")]));
    assert!(line.contains("unknown key `listen.clients`"), "{line}");
}

#[test]
fn a_missing_file_and_an_unreachable_cluster_are_one_line_each() {
    assert!(!Path::new("/nonexistent").exists());
    let line = complaint(&ledgermq(&["broker", "--config", "/nonexistent/b.toml"], &[]));
    assert!(line.contains("cannot read configuration file /nonexistent/b.toml"), "{line}");
    let port = ledgermq::cluster::free_ports(1).unwrap()[0];
    let endpoint = format!("127.0.0.1:{port}");
    let arguments = ["send", "--endpoint", &endpoint, "--timeout-ms", "200", "--topic", "t", "--body", "b"];
    let line = complaint(&ledgermq(&arguments, &[]));
    assert!(line.contains(&format!("cannot reach {endpoint}")), "{line}");
}

#[test]
fn a_refused_connection_is_told_while_it_is_tried_again() {
    let port = ledgermq::cluster::free_ports(1).unwrap()[0];
    let endpoint = format!("127.0.0.1:{port}");
    // The connection's flags stand before or behind the words of a command.
    let arguments = ["admin", "topic", "list", "--endpoint", &endpoint, "--timeout", "1500ms"];
    let output = ledgermq(&arguments, &[]);
    let told = String::from_utf8(output.stderr).unwrap();
    let lines: Vec<&str> = told.lines().collect();
    let [first, last] = lines.as_slice() else { panic!("{told}") };
    assert!(first.contains(&endpoint) && first.contains("retrying for up to 1500ms"), "{first}");
    assert!(last.starts_with("ledgermq: ") && !output.status.success(), "{last}");
}

#[test]
fn flags_and_values_of_the_first_release_are_understood() {
    let port = ledgermq::cluster::free_ports(1).unwrap()[0];
    let endpoint = format!("127.0.0.1:{port}");
    for line in [
        "receive --topic t --group g --wait-ms 20000 --from oldest --broadcast i",
        "send --topic t --body b --delay-ms 1000",
        "admin --json group reset g t --to 1797588000000",
        "admin group set g --backoff-ms 1000,5000 --fifo true",
        "admin group set g --exponential-ms 1000,60000,2",
        "admin message query t --from-ms 0 --to-ms 1797588000000",
        "admin lite set t --expiration-minutes 30",
        "admin topic set t --retention 7d",
        "bench produce --duration 1 --warm-up 0",
        "bench end-to-end --duration 1",
    ] {
        let mut arguments: Vec<&str> = line.split(' ').collect();
        // Where the first release took them: directly behind the command that connects.
        let at = if line.starts_with("bench") { 2 } else { 1 };
        arguments.splice(at..at, ["--endpoint", &endpoint, "--timeout-ms", "1"]);
        // Understood, and then there is nobody to ask.
        let told = complaint(&ledgermq(&arguments, &[]));
        assert!(told.contains("cannot reach"), "{line}: {told}");
    }
}

#[test]
fn an_import_shows_what_it_would_make_and_what_not() {
    let topics = File::with(
        r#"{"topicConfigTable": {
            "orders": {"perm": 6, "readQueueNums": 16, "writeQueueNums": 4},
            "old": {"perm": 4, "readQueueNums": 1, "writeQueueNums": 1}
        }}"#,
    );
    let shown = ledgermq(&["import-config", "--dry-run", topics.path()], &[]);
    assert!(shown.status.success(), "{}", String::from_utf8_lossy(&shown.stderr));
    let text = String::from_utf8(shown.stdout).unwrap();
    let rows: Vec<Vec<&str>> = text.lines().map(|line| line.split_whitespace().collect()).collect();
    assert!(
        rows.contains(&vec![
            "orders", "normal", "16", "would", "be", "created", "(16", "read,", "4", "write,", "perm", "6)"
        ]),
        "{text}"
    );
    assert!(text.contains("(1 read, 1 write, perm 4)"), "{text}");
}

#[test]
fn the_version_names_the_commit() {
    let shown = String::from_utf8(ledgermq(&["--version"], &[]).stdout).unwrap();
    let commit = shown.strip_prefix(concat!("ledgermq ", env!("CARGO_PKG_VERSION"), " (commit "));
    let commit = commit.and_then(|rest| rest.strip_suffix(")\n")).unwrap_or_else(|| panic!("{shown}"));
    let head = Command::new("git").args(["--git-dir", "../.git", "rev-parse", "--short=12", "HEAD"]).output();
    let head =
        head.ok().filter(|head| head.status.success()).map(|head| String::from_utf8(head.stdout).unwrap());
    let given = option_env!("LEDGERMQ_COMMIT").filter(|given| !given.is_empty());
    assert_eq!(commit, given.or(head.as_deref()).map_or("unknown", str::trim));
}

#[test]
fn bash_completes_subcommands_flags_and_configuration_keys() {
    let script = File::with(std::str::from_utf8(&ledgermq(&["completions", "bash"], &[]).stdout).unwrap());
    // As bash calls a completion function: with the command, the word at the cursor, and the word before it.
    let complete = r#"source "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
        _ledgermq ledgermq "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[*]}""#;
    for (typed, expected) in [
        ("ledgermq dem", "demo"),
        ("ledgermq admin cluster add-node --dry", "--dry-run"),
        ("ledgermq broker --listen.cl", "--listen.client"),
    ] {
        let mut bash = Command::new("bash");
        let output = bash.args(["-c", complete, script.path()]).args(typed.split(' ')).output().unwrap();
        assert_eq!(String::from_utf8(output.stdout).unwrap().trim(), expected, "{typed}");
    }
}

#[test]
fn every_visible_command_has_a_man_page() {
    let directory = tempfile::tempdir().unwrap();
    let pages = directory.path().join("man1");
    assert!(ledgermq(&["man", pages.to_str().unwrap()], &[]).status.success());
    let page = |name: &str| std::fs::read_to_string(pages.join(name));
    assert!(page("ledgermq.1").unwrap().contains(r"ledgermq\-admin(1)"));
    assert!(page("ledgermq-admin-cluster-add-node.1").unwrap().contains(r"\-\-dry\-run"));
    assert!(page("ledgermq-faultfs.1").is_err() && page("ledgermq-help.1").is_err());
    assert!(complaint(&ledgermq(&["man", "/dev/null/man1"], &[])).contains("cannot create /dev/null/man1"));
}

#[test]
fn doctor_says_why_it_cannot_reach_a_cluster() {
    // A port that is bound and does not listen refuses connections, and no other test can take it.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let closed = socket.local_addr().unwrap().to_string();
    for (endpoint, code) in [(closed.as_str(), "connection_refused"), ("no port", "invalid_options")] {
        let output = ledgermq(&["doctor", "--json", "--endpoint", endpoint], &[]);
        let report: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!(output.status.code(), Some(3), "{report}");
        assert!(report["verdict"] == "unknown" && report["findings"][0]["code"] == code, "{report}");
    }
}

#[test]
fn a_url_an_ambiguous_unit_and_a_used_port_are_rejected_before_anything_happens() {
    let other_program = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let (taken, dir) = (other_program.local_addr().unwrap(), tempfile::tempdir().unwrap());
    let dev = format!("dev --data {} --port-base {}", dir.path().display(), taken.port());
    for (line, expected) in [
        ("admin backup --to gs://bucket/x", "not a URL"),
        ("export --backup-to s3://bucket/x", "not a URL"),
        ("restore --from gs://bucket/x", "not a URL"),
        ("restore --from s3://bucket/x --s3-endpoint http://127.0.0.1:1", "must be `env` or `file:PATH`"),
        ("admin topic set orders --retention 6M", "minutes or months"),
        (dev.as_str(), "choose another --port-base"),
    ] {
        let output = ledgermq(&Vec::from_iter(line.split(' ')), &[("LEDGERMQ_ENDPOINT", &taken.to_string())]);
        let told = String::from_utf8(output.stderr).unwrap();
        assert!(!output.status.success() && told.contains(expected), "{line}: {told}");
    }
}
