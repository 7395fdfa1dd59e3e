//! Checks the locked crates against `deny.toml`.

use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ledgermq_jepsen_tests::installation;

fn deny(arguments: &[&str]) -> Result<()> {
    let mut command = Command::new("cargo-deny");
    let output = command.arg("--locked").args(arguments).current_dir(installation::folder("..")).output();
    let output = output.context("starting cargo-deny")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}

#[test]
fn licences_and_sources_are_allowed_and_no_advisory_applies() -> Result<()> {
    if installation::lacks("tests/dependencies.rs", &["cargo-deny"]) {
        return Ok(());
    }
    deny(&["check", "licenses", "sources"])?;
    match deny(&["fetch", "db"]) {
        Ok(()) => deny(&["check", "--disable-fetch", "advisories"]),
        Err(error) => {
            eprintln!("advisories are not checked, because their database cannot be reached: {error}");
            Ok(())
        }
    }
}
