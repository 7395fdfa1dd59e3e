//! Runs the `curl` examples of the quickstart and of `docs/reference/http.md` as they are written. A `.curlrc` directs
//! `localhost:8080` to the test's broker, and makes an HTTP error fail the example.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use super::{enforce_access, has_tool, start, start_with};
use crate::support::Cluster;

fn examples(file: &str) -> Vec<String> {
    let text =
        std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(file)).expect(file);
    let blocks = text.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks.filter(|block| block.contains("localhost:8080/v1/")).map(str::to_owned).collect()
}

/// Returns what the example printed; of a stream, up to its first message.
fn run(example: &str, cluster: &Cluster, directory: &Path) -> String {
    let address = &cluster.nodes[0].config.listen.web;
    let settings = format!(
        "connect-to = localhost:8080:{address}\nnoproxy = *\nfail-with-body\nsilent\nmax-time = 60\n"
    );
    std::fs::write(directory.join(".curlrc"), settings).expect("a temporary directory");
    let is_stream = example.starts_with("curl -N");
    let script = if is_stream { format!("exec {example}") } else { example.to_owned() };
    let mut shell = Command::new("bash");
    shell.args(["-e", "-o", "pipefail", "-c", &script]).current_dir(directory).env("CURL_HOME", directory);
    let mut shell = shell.stdout(Stdio::piped()).spawn().expect("bash runs");
    let mut printed = String::new();
    for line in BufReader::new(shell.stdout.take().expect("a pipe")).lines() {
        printed += &line.expect("text");
        if is_stream && printed.contains("data: {\"message_id\"") {
            shell.kill().and_then(|()| shell.wait()).expect("curl runs");
            return printed;
        }
    }
    let is_success = shell.wait().expect("bash ends").success();
    let found_nothing = ["\"messages\":[]", "\"results\":[]"].iter().any(|empty| printed.contains(empty));
    assert!(is_success && !is_stream && !found_nothing, "{example}\n{printed}");
    printed
}

#[test]
fn the_curl_examples_work_as_written() {
    if !has_tool("curl") || !has_tool("jq") {
        return;
    }
    let directory = tempfile::tempdir().expect("a temporary directory");
    let (open, secured) = (start(1), start_with(1, enforce_access));
    let printed: String = examples("docs/start/quickstart.md")
        .iter()
        .map(|example| run(example, &open, directory.path()))
        .collect();
    assert!(printed.contains("\"body\":\"hello\"") && printed.contains("[{\"status\":200}]"), "{printed}");

    let examples = examples("docs/reference/http.md");
    assert!(examples.len() > 10);
    for example in examples {
        run(&example, if example.contains("curl -u ") { &secured } else { &open }, directory.path());
    }
}
