//! The `ledgermq` binary as a library, so that tests can start clusters of it.
//!
//! | Module | What it holds |
//! |---|---|
//! | [`allocator`] | mimalloc, with a periodic release of free memory |
//! | [`cluster`] | clusters of child processes |
//! | `commands` | one file per subcommand |
//! | `contexts` | the remembered clusters of this user |
//! | `human` | sizes, durations, times and rates for people |
//! | `logging` | tracing to standard error |
//! | `supervisor` | the word to systemd |
//! | `table` | lists, at a terminal and in a pipe |

pub mod allocator;
mod commands;
mod contexts;
mod human;
mod logging;
mod settings;
mod supervisor;
mod table;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::{CommandFactory as _, FromArgMatches as _};
pub use ledgermq_cluster as cluster;
use ledgermq_common::output;

use commands::Cli;

/// Runs one command line. What goes wrong is told in one line on standard error.
pub fn run(arguments: impl IntoIterator<Item = OsString>) -> ExitCode {
    let matches = match command_line().try_get_matches_from(arguments) {
        Ok(matches) => matches,
        Err(error) => {
            // Also how --help and --version end; clap knows which stream and status each takes.
            let _ = error.print();
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(2));
        }
    };
    let outcome = match Cli::from_arg_matches(&matches) {
        Ok(cli) => logging::start(&cli.logging, cli.default_log()).and_then(|()| cli.run(&matches)),
        Err(error) => Err(error.into()),
    };
    match outcome {
        Ok(code) => code,
        Err(error) => {
            output::note(format_args!("ledgermq: {}", in_one_line(&error)));
            ExitCode::FAILURE
        }
    }
}

fn command_line() -> clap::Command {
    settings::with_generated_flags(Cli::command().version(env!("LEDGERMQ_VERSION")))
}

/// The chain of causes, outermost first. A cause that its predecessor already quotes is left out.
fn in_one_line(error: &anyhow::Error) -> String {
    let mut line = String::new();
    for cause in error.chain() {
        let text = cause.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
        if line.is_empty() {
            line = text;
        } else if !line.contains(&text) {
            line = format!("{line}: {text}");
        }
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chain_of_causes_is_one_line_without_repetition() {
        let inner = std::io::Error::other("port 80\nis taken");
        let error = anyhow::Error::new(inner).context("cannot listen").context("cannot start: cannot listen");
        assert_eq!(in_one_line(&error), "cannot start: cannot listen: port 80 is taken");
    }

    #[test]
    fn the_release_has_one_number() {
        let release = ledgermq_common::RELEASE;
        assert_eq!(env!("CARGO_PKG_VERSION"), release);
        assert!(
            include_str!("../../CHANGELOG.md")
                .lines()
                .find(|line| line.starts_with("## 0"))
                .is_some_and(|line| line.contains(release))
        );
        assert!(
            include_str!("../../deploy/helm/ledgermq/Chart.yaml")
                .contains(&format!("appVersion: \"{release}\""))
        );
    }

    #[test]
    fn the_command_line_is_consistent() {
        settings::with_generated_flags(Cli::command()).debug_assert();
    }
}
