//! What the commands print. The one who reads it may have enough of it, as `head -1` has: the command
//! then ends as it would have, with nothing more to say.
//!
//! Control characters are [escaped](printable) on a terminal and on standard error. Results that go to a pipe or a
//! file are not changed.

use std::fmt::Display;
use std::io::{BufRead as _, ErrorKind, IsTerminal as _, Read as _, Write as _, stderr, stdin, stdout};

use anyhow::Context as _;

use crate::printable;

const ANSWER_BYTES_MAX: u64 = 1024;

/// Prints a line of the result; whether somebody may still read it.
pub fn line(text: impl Display) -> anyhow::Result<bool> {
    bytes(text.to_string().as_bytes())
}

/// Like [`line()`], for bytes that need not be text.
pub fn bytes(bytes: &[u8]) -> anyhow::Result<bool> {
    let mut out = stdout().lock();
    let written = if out.is_terminal() {
        writeln!(out, "{}", printable::lines(&String::from_utf8_lossy(bytes)))
    } else {
        out.write_all(bytes).and_then(|()| writeln!(out))
    };
    match written.and_then(|()| out.flush()) {
        Ok(()) => Ok(true),
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        Err(error) => Err(error).context("cannot write to standard output"),
    }
}

/// Asks before something that cannot be taken back. Only a person at a terminal is asked: a script goes on
/// without an answer, as one with `--yes` does, also where it was started at a terminal and only its output
/// goes elsewhere.
pub fn confirm(question: &str, yes: bool) -> anyhow::Result<()> {
    if yes || !is_interactive() {
        return Ok(());
    }
    write!(stderr().lock(), "{}. Continue? [y/N] ", printable::lines(question))?;
    let mut answer = String::new();
    stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer)?;
    let is_yes = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    anyhow::ensure!(is_yes, "nothing was changed");
    Ok(())
}

/// Whether [`confirm`] would ask.
pub fn is_interactive() -> bool {
    stdin().is_terminal() && stdout().is_terminal() && stderr().is_terminal()
}

/// Tells the person at the terminal something that is no part of the result.
pub fn note(text: impl Display) {
    // Nobody is left who could be told that this failed.
    let _ = writeln!(stderr().lock(), "{}", printable::lines(&text.to_string()));
}
