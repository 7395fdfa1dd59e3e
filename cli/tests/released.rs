//! What scripts and configurations were written against is still understood. `released/` has what release
//! 2d514bf said of itself: each command with each of its flags, and the defaults of both processes with every
//! key, variable and flag. `released/df06a8f/` has the same of that release, and its metrics.

#![allow(clippy::unwrap_used, reason = "a test ends where its set-up fails")]

use std::collections::BTreeSet;
use std::process::{Command, Output};

/// How often a checkpoint is written shows in nothing but the time of the next start.
const DEFAULTS_CHANGED: [&str; 1] = ["[storage] checkpoint_interval_bytes = 268435456"];

const DF06A8F: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/released/df06a8f");

fn ledgermq(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_ledgermq")).args(arguments).output().unwrap()
}

fn is_unknown(line: &str) -> bool {
    // Help is given once all before it is understood; a flag that wants a value says that instead.
    let arguments: Vec<&str> = line.split_whitespace().chain(["--help"]).collect();
    let complaint = String::from_utf8(ledgermq(&arguments).stderr).unwrap();
    complaint.contains("unexpected argument") || complaint.contains("unrecognized subcommand")
}

#[test]
fn every_command_and_flag_of_the_first_release_is_known() {
    let released: Vec<&str> = include_str!("released/arguments.txt").lines().collect();
    assert!(released.len() > 250, "{}", released.len());
    let unknown: Vec<&str> = std::thread::scope(|scope| {
        let parts = released.chunks(released.len().div_ceil(4));
        let threads: Vec<_> = parts
            .map(|part| {
                scope.spawn(move || part.iter().copied().filter(|line| is_unknown(line)).collect::<Vec<_>>())
            })
            .collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
    });
    assert_eq!(unknown, [""; 0]);
}

#[test]
fn a_configuration_with_every_key_of_the_first_release_is_usable_and_means_the_same() {
    for (process, released) in [
        ("broker", include_str!("released/broker.toml")),
        ("nameserver", include_str!("released/nameserver.toml")),
    ] {
        let file = format!("{}/tests/released/{process}.toml", env!("CARGO_MANIFEST_DIR"));
        let checked = ledgermq(&["config", "check", "--process", process, &file]);
        assert!(checked.status.success(), "{}", String::from_utf8_lossy(&checked.stderr));
        let today = defaults(process);
        let mut gone = lines_with_section(released).filter(|line| !today.contains(line));
        let gone = gone.find(|line| !DEFAULTS_CHANGED.contains(&line.as_str()));
        assert_eq!(gone, None, "{process}");
    }
}

/// A line has a command, and the flags, variables and values that it adds to those of its parent.
#[test]
fn every_command_flag_variable_and_value_of_df06a8f_is_known() {
    for line in include_str!("released/df06a8f/arguments.txt").lines() {
        let (command, words) = line.split_once(':').unwrap();
        let output = ledgermq(&Vec::from_iter(command.split_whitespace().chain(["--help"])));
        assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        let help = String::from_utf8(output.stdout).unwrap();
        let shown = BTreeSet::from_iter(help.split(|c: char| !c.is_alphanumeric() && !"-_".contains(c)));
        for word in words.split_whitespace().filter(|word| !shown.contains(word)) {
            let is_hidden_flag = word.starts_with('-') && !is_unknown(&format!("{command} {word}"));
            assert!(is_hidden_flag, "`ledgermq {command}` has lost {word}");
        }
    }
}

#[test]
fn every_configuration_key_of_df06a8f_keeps_its_default_variable_and_flag() {
    for process in ["broker", "nameserver", "gateway"] {
        let (released, today) =
            (std::fs::read_to_string(format!("{DF06A8F}/{process}.toml")).unwrap(), defaults(process));
        assert_eq!(lines_with_section(&released).find(|line| !today.contains(line)), None, "{process}");
    }
}

/// `docs/reference/metrics.md` is generated from the table by which the processes write their metrics.
#[test]
fn every_metric_of_df06a8f_keeps_its_type_and_labels() {
    let manual = include_str!("../../docs/reference/metrics.md");
    for line in include_str!("released/df06a8f/metrics.txt").lines() {
        let [name, kind, labels @ ..] = &Vec::from_iter(line.split(' '))[..] else { panic!("{line}") };
        let row = manual.lines().find_map(|row| row.strip_prefix(&format!("| `{name}` | {kind} | ")));
        let (today, _) = row.and_then(|row| row.split_once(" |")).unwrap_or_else(|| panic!("{line} is lost"));
        let today = Vec::from_iter(today.split(", "));
        assert!(labels.iter().all(|label| today.contains(label)), "{line} now has the labels {today:?}");
    }
}

fn defaults(process: &str) -> BTreeSet<String> {
    let text = ledgermq(&["config", "show-defaults", "--process", process]).stdout;
    lines_with_section(&String::from_utf8(text).unwrap()).collect()
}

/// Each default below its section, and each variable with its flag.
fn lines_with_section(text: &str) -> impl Iterator<Item = String> {
    let mut section = "";
    text.lines().filter(|line| !line.is_empty()).map(move |line| {
        if line.starts_with('[') || line.starts_with('#') {
            section = line;
        }
        if line.starts_with("# ") { line.to_owned() } else { format!("{section} {line}") }
    })
}
