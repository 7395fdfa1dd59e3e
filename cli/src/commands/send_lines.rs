//! The input of `send --lines`: the lines of standard input, in batches and in bounded memory.

use std::io::{BufRead, Read as _};

use anyhow::{Context as _, ensure};
use ledgermq_common::input::BYTE_ORDER_MARK;
use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use tokio::sync::mpsc;

const BATCH_LINES_MAX: usize = 64;
/// A longer line is sent alone.
const BATCH_BYTES_MAX: usize = 1024 * 1024;

pub struct Lines {
    receiver: mpsc::Receiver<anyhow::Result<Vec<u8>>>,
    /// Received, but not a part of the previous batch.
    held: Option<anyhow::Result<Vec<u8>>>,
    taken: u64,
    pub empty: u64,
}

pub struct LineBatch {
    pub first_line: u64,
    /// At least one, and none is empty.
    pub bodies: Vec<Vec<u8>>,
}

impl Lines {
    pub fn of_standard_input() -> Self {
        let (sender, receiver) = mpsc::channel(BATCH_LINES_MAX);
        // Not a task: the runtime would wait for a read from a terminal before the process could end.
        std::thread::spawn(move || {
            let (mut input, mut is_first) = (std::io::stdin().lock(), true);
            while let Some(line) = read_line(&mut input, std::mem::take(&mut is_first)).transpose() {
                let has_failed = line.is_err();
                if sender.blocking_send(line).is_err() || has_failed {
                    break;
                }
            }
        });
        Self { receiver, held: None, taken: 0, empty: 0 }
    }

    /// Waits for one line. With `is_batched`, it adds those that have arrived. An error follows the lines before it.
    pub async fn next_batch(&mut self, is_batched: bool) -> anyhow::Result<Option<LineBatch>> {
        let first = loop {
            let line = match self.held.take() {
                Some(line) => Some(line),
                None => self.receiver.recv().await,
            };
            let Some(line) = line else { return Ok(None) };
            self.taken += 1;
            match line
                .with_context(|| format!("stopped at line {}; the lines before it were sent", self.taken))?
            {
                line if line.is_empty() => self.empty += 1,
                line => break line,
            }
        };
        let mut bytes = first.len();
        let mut batch = LineBatch { first_line: self.taken, bodies: vec![first] };
        while is_batched && batch.bodies.len() < BATCH_LINES_MAX && self.held.is_none() {
            match self.receiver.try_recv() {
                Ok(Ok(line)) if !line.is_empty() && bytes + line.len() <= BATCH_BYTES_MAX => {
                    (bytes, self.taken) = (bytes + line.len(), self.taken + 1);
                    batch.bodies.push(line);
                }
                Ok(other) => self.held = Some(other),
                Err(_) => break,
            }
        }
        Ok(Some(batch))
    }
}

/// Returns the line without LF or CRLF, and the first line without a byte-order mark.
fn read_line(input: &mut impl BufRead, is_first: bool) -> anyhow::Result<Option<Vec<u8>>> {
    let mut read = Vec::new();
    let bytes_max = MESSAGE_BODY_BYTES_MAX + BYTE_ORDER_MARK.len() + "\r\n".len();
    if input.take(bytes_max as u64 + 1).read_until(b'\n', &mut read).context("cannot read standard input")?
        == 0
    {
        return Ok(None);
    }
    let mut line =
        read.strip_suffix(b"\n").map_or(&read[..], |line| line.strip_suffix(b"\r").unwrap_or(line));
    if is_first {
        let is_utf16 = matches!(line, [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..]);
        ensure!(
            !is_utf16,
            "the input is UTF-16; convert it to UTF-8, for example with `iconv -f utf-16 -t utf-8`"
        );
        line = line.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(line);
    }
    ensure!(
        line.len() <= MESSAGE_BODY_BYTES_MAX,
        "the line is longer than the limit of {MESSAGE_BODY_BYTES_MAX} bytes"
    );
    Ok(Some(line.to_vec()))
}
