//! The packages, the Helm chart and the nginx configuration of `deploy`, and archives in buckets. Each test is a program in
//! `jepsen-tests/operations/deployment` that runs in its own namespaces, and decides itself whether a missing
//! tool is a failure.

use std::io::Write as _;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use ledgermq_jepsen_tests::bed::binary;
use ledgermq_jepsen_tests::installation::folder;

const SKIPPED: i32 = 77;

fn run(program: &str) -> Result<()> {
    let mut python = Command::new("python3");
    let (file, options) = program.split_once(' ').unwrap_or((program, ""));
    python
        .arg("-B")
        .arg(folder("operations/deployment").join(file))
        .arg(binary()?)
        .args(options.split_whitespace());
    let output = python.output().context("running python3")?;
    let (steps, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    if output.status.code() == Some(SKIPPED) {
        // The test harness hides what a passing test prints with `eprintln!`.
        writeln!(std::io::stderr(), "left out: {program}, because {}", errors.trim())?;
        return Ok(());
    }
    ensure!(output.status.success(), "{program}: {}\n{errors}{steps}", output.status);
    Ok(())
}

#[test]
fn installed_packages_run_a_cluster_and_keep_its_configuration_and_data() -> Result<()> {
    run("packages.py")
}

#[test]
fn the_commands_of_the_readme_and_of_start_work() -> Result<()> {
    run("manual.py start")
}

#[test]
fn five_commands_secure_a_cluster_for_every_protocol() -> Result<()> {
    run("manual.py secured")
}

#[test]
fn the_secured_compose_cluster_serves_every_protocol() -> Result<()> {
    run("manual.py compose")
}

#[test]
fn the_helm_chart_installs_grows_and_rolls_without_a_failed_send() -> Result<()> {
    run("chart.py")
}

#[test]
fn http_the_console_and_grpc_work_behind_nginx() -> Result<()> {
    run("nginx.py")
}

#[test]
fn a_cluster_under_mixed_load_is_restored_from_a_bucket() -> Result<()> {
    run("archive.py mixed")
}

#[test]
fn the_commands_of_the_archive_manual_work() -> Result<()> {
    run("archive.py manual")
}

#[test]
fn no_fault_of_a_bucket_leaves_a_silent_gap() -> Result<()> {
    run("archive.py faults")
}

#[test]
fn a_bucket_that_stays_down_does_not_fill_the_disk() -> Result<()> {
    run("archive.py full-disk")
}

#[test]
fn evicted_messages_outlast_the_faults_of_a_bucket_and_the_loss_of_all_disks() -> Result<()> {
    run("tiering.py faults")
}

#[test]
fn every_protocol_reads_evicted_messages_after_a_failover_a_recovery_and_a_restore() -> Result<()> {
    run("tiering.py history")
}

#[test]
fn a_replacement_copies_the_window_whatever_the_history() -> Result<()> {
    run("tiering.py copies --mib 1280")
}

#[test]
fn disks_that_filled_up_during_an_outage_of_the_bucket_are_freed_after_it() -> Result<()> {
    run("tiering.py full-disks")
}
