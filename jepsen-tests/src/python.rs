//! The unmodified Python SDK: its virtual environment and its programs.

use std::path::PathBuf;
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};

use crate::installation;

/// The folder with the programs and `requirements.txt`.
pub fn programs() -> PathBuf {
    installation::folder("clients/grpc/python")
}

/// The interpreter of the SDK's environment. `None` where the machine has no Python and nothing
/// forbids skipping; under `CI=true` that is an error.
pub fn interpreter() -> Result<Option<PathBuf>> {
    static MADE: OnceLock<std::result::Result<Option<PathBuf>, String>> = OnceLock::new();
    MADE.get_or_init(|| make_environment().map_err(|error| format!("{error:#}")))
        .clone()
        .map_err(anyhow::Error::msg)
}

fn make_environment() -> Result<Option<PathBuf>> {
    let interpreter = installation::python("clients/grpc/python")?;
    ensure!(
        interpreter.is_some() || std::env::var_os("CI").is_none_or(|value| value != "true"),
        "python3 is missing, and CI=true forbids skipping the Python SDK"
    );
    Ok(interpreter)
}

/// `target/<profile>`: two levels above this test's executable.
pub fn build_folder() -> Result<PathBuf> {
    let exe = std::env::current_exe()?;
    let deps = exe.parent().context("the executable has no folder")?;
    Ok(deps.parent().unwrap_or(deps).to_path_buf())
}
