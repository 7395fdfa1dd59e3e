//! Tests that misbehave, for the tests of the runner.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

#[test]
fn passes() {}

#[test]
fn lacks_a_tool() {
    eprintln!("skipped: jq is not installed");
}

#[test]
fn panics() {
    panic!("seed {:?} is bad\n{}the end", std::env::var("PROPTEST_RNG_SEED"), "trace\n".repeat(100));
}

#[test]
fn hangs() -> std::io::Result<()> {
    let mut child = Command::new("sleep").arg("600").process_group(0).spawn()?;
    println!("waiting for process {}", child.id());
    child.wait().map(drop)
}

#[test]
fn starts_a_daemon() -> std::io::Result<()> {
    println!("directory {}", std::env::temp_dir().display());
    Command::new("setsid").args(["sh", "-c", "sleep 600 & echo process $!"]).status().map(drop)
}

#[test]
fn fails_at_first() {
    assert!(std::fs::File::create_new("attempted").is_err(), "the first attempt");
}
