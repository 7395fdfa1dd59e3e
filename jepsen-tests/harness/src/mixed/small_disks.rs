//! File systems in memory that limit the data directories of a run.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};

use crate::operate::files;

/// They are unmounted when it is dropped.
#[derive(Default)]
pub struct SmallDisks(Vec<PathBuf>);

impl SmallDisks {
    /// Fails if this process cannot mount one below `dir`.
    pub fn probe(dir: &Path) -> anyhow::Result<()> {
        let dir = tempfile::tempdir_in(dir)?;
        Self::default().mount(dir.path().to_owned(), 1 << 20)
    }

    pub fn mount(&mut self, dir: PathBuf, bytes: u64) -> anyhow::Result<()> {
        std::fs::create_dir_all(&dir)?;
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &format!("size={bytes}"), "tmpfs"]).arg(&dir))
            .context("cannot mount a tmpfs, which needs root")?;
        self.0.push(dir);
        Ok(())
    }

    /// Copies the content of each disk to a directory beside it. The brokers must have ended.
    pub fn save(&self) -> anyhow::Result<()> {
        self.0.iter().try_for_each(|dir| files::copy(dir, &dir.with_extension("disk")))
    }
}

impl Drop for SmallDisks {
    fn drop(&mut self) {
        for dir in &self.0 {
            if let Err(error) = run(Command::new("umount").arg("--lazy").arg(dir)) {
                tracing::warn!(dir = %dir.display(), "small disk not unmounted: {error:#}");
            }
        }
    }
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr).trim());
    Ok(())
}
