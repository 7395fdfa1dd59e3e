//! Programs of other languages that tests run, and their packages, installed once for all work trees and clones.
//!
//! Each lies in a folder of `jepsen-tests`, with the file that pins its packages. What is made of it lies below
//! `$XDG_CACHE_HOME/ledgermq-tests` (`~/.cache` by default), in a folder named by what it was made from, so a
//! changed pin makes a new one. `None` comes back where this machine lacks a tool, which is said aloud.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, bail, ensure};

/// Of `jepsen-tests`.
pub fn folder(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

/// The program for Node, beside its packages.
pub fn node(name: &str, program: &str) -> Result<Option<PathBuf>> {
    if lacks(name, &["node", "npm"]) {
        return Ok(None);
    }
    let (from, files) = (folder(name), ["package.json", "package-lock.json", program]);
    let installed = installation(name, &contents(&from, &files)?, |to| {
        for file in files {
            std::fs::copy(from.join(file), to.join(file))?;
        }
        run(Command::new("npm").args(["ci", "--ignore-scripts", "--no-audit", "--no-fund"]).current_dir(to))
    })?;
    Ok(Some(installed.join(program)))
}

/// The program of these sources.
pub fn go(name: &str, sources: &[&str]) -> Result<Option<PathBuf>> {
    if lacks(name, &["go"]) {
        return Ok(None);
    }
    let from = folder(name);
    let installed = installation(name, &contents(&from, &[&["go.sum"][..], sources].concat())?, |to| {
        // Stamping fails in a clone of another owner.
        run(Command::new("go")
            .args(["build", "-buildvcs=false", "-o"])
            .arg(to.join("program"))
            .env("CGO_ENABLED", "0")
            .current_dir(&from))
    })?;
    Ok(Some(installed.join("program")))
}

/// An interpreter that finds the packages.
pub fn python(name: &str) -> Result<Option<PathBuf>> {
    if lacks(name, &["python3"]) {
        return Ok(None);
    }
    let from = folder(name);
    let mut made_from = contents(&from, &["requirements.txt"])?;
    // The environment leads to this interpreter.
    made_from.extend(Command::new("python3").args(["-c", "import sys; print(sys.path)"]).output()?.stdout);
    let installed = installation(name, &made_from, |to| {
        run(Command::new("python3").args(["-m", "venv"]).arg(to))?;
        run(Command::new(to.join("bin/python"))
            .args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check", "-r"])
            .arg(from.join("requirements.txt")))
    })?;
    Ok(Some(installed.join("bin/python")))
}

/// A folder with the packages for Java, of this release.
pub fn jars(name: &str, release: &str) -> Result<Option<PathBuf>> {
    if lacks(name, &["javac", "mvn"]) {
        return Ok(None);
    }
    let from = folder(name);
    let made_from = [contents(&from, &["pom.xml"])?, release.into()].concat();
    let installed = installation(name, &made_from, |to| {
        run(Command::new("mvn")
            .args([
                "--quiet",
                "--batch-mode",
                &format!("-Drelease={release}"),
                "dependency:copy-dependencies",
            ])
            .arg(format!("-DoutputDirectory={}", to.display()))
            .current_dir(&from))
    })?;
    Ok(Some(installed))
}

/// A folder with these classes, built with those packages.
pub fn classes(name: &str, jars: &Path, names: &[&str]) -> Result<PathBuf> {
    let files: Vec<String> = names.iter().map(|class| format!("{class}.java")).collect();
    let files: Vec<&str> = files.iter().map(String::as_str).collect();
    let made_from = [contents(&folder(name), &files)?, jars.as_os_str().as_encoded_bytes().to_vec()].concat();
    installation(&format!("{name}-classes"), &made_from, |to| {
        let javac = &mut Command::new("javac");
        run(javac.arg("-cp").arg(jars.join("*")).arg("-d").arg(to).args(&files).current_dir(folder(name)))
    })
}

fn contents(folder: &Path, files: &[&str]) -> Result<Vec<u8>> {
    let read =
        |file: &&str| std::fs::read(folder.join(file)).with_context(|| format!("{file} of {folder:?}"));
    Ok(files.iter().map(read).collect::<Result<Vec<_>>>()?.concat())
}

/// The folder that `install` has filled, now or for an earlier run.
pub(crate) fn installation(
    name: &str,
    made_from: &[u8],
    install: impl FnOnce(&Path) -> Result<()>,
) -> Result<PathBuf> {
    let cache = cache()?;
    let folder = cache.join(format!("{}-{:08x}", name.replace('/', "-"), fnv1a(made_from)));
    if folder.exists() {
        return Ok(folder);
    }
    std::fs::create_dir_all(&cache).with_context(|| format!("making {}", cache.display()))?;
    let unfinished = tempfile::Builder::new().prefix("unfinished-").tempdir_in(&cache)?;
    install(unfinished.path()).with_context(|| format!("installing {name}"))?;
    let installed = unfinished.keep();
    if std::fs::rename(&installed, &folder).is_err() {
        ensure!(folder.exists(), "{} cannot become {}", installed.display(), folder.display());
        // Another process was faster.
        std::fs::remove_dir_all(&installed)?;
    }
    Ok(folder)
}

/// Whether this machine has not all of the programs.
pub fn lacks(name: &str, programs: &[&str]) -> bool {
    let folders = std::env::var_os("PATH").unwrap_or_default();
    let is_there =
        |program: &str| std::env::split_paths(&folders).any(|folder| folder.join(program).is_file());
    let missing = programs.iter().find(|program| !is_there(program));
    if let Some(missing) = missing {
        // The test harness keeps what a passing test prints with `eprintln!`.
        let _ = writeln!(
            std::io::stderr(),
            "left out: what jepsen-tests/{name} has, because this machine has no {missing}"
        );
    }
    missing.is_some()
}

pub(crate) fn run(command: &mut Command) -> Result<()> {
    let output = command.output().with_context(|| format!("starting {command:?}"))?;
    if !output.status.success() {
        bail!(
            "{command:?} ended with {}: {}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
    }
    Ok(())
}

fn cache() -> Result<PathBuf> {
    let caches = match std::env::var_os("XDG_CACHE_HOME") {
        Some(folder) => PathBuf::from(folder),
        None => PathBuf::from(std::env::var_os("HOME").context("neither XDG_CACHE_HOME nor HOME is set")?)
            .join(".cache"),
    };
    Ok(caches.join("ledgermq-tests"))
}

fn fnv1a(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}
