//! A snapshot on its way to another replica: its head, and its body with the files that it names. Every byte is
//! verified before it is sent.

use std::io;

use bytes::Bytes;

use super::body::{Framing, framed_bytes};
use super::catalog::SnapshotFile;
use crate::machine::{SnapshotReader, StateMachine};

pub(crate) struct Outgoing {
    file: SnapshotFile,
    is_head_sent: bool,
    body: SnapshotReader,
    framing: Framing,
    pub(crate) file_bytes: u64,
}

impl Outgoing {
    /// A receiver is told at first how much there will be. Fails if it would end up without retained messages.
    ///
    /// The snapshot at the purge pointer is not compared with the retained offset again: a new leader may have to
    /// send it before it can commit, and thus apply, the entry that allowed the purge.
    pub(crate) fn new(file: SnapshotFile, machine: &dyn StateMachine) -> io::Result<Self> {
        if let Some(damage) = file.damage() {
            return Err(io::Error::other(damage));
        }
        if file.is_substitute && file.head.boundary.next_physical_offset > machine.retained_from() {
            return Err(io::Error::other(format!(
                "the snapshot at entry {} skips retained messages",
                file.index()
            )));
        }
        let (body, bytes) = file.copy(machine)?;
        let file_bytes = file.head_bytes() + framed_bytes(bytes);
        Ok(Self { file, is_head_sent: false, body, framing: Framing::default(), file_bytes })
    }

    /// None behind the end.
    pub(crate) fn next_bytes(&mut self) -> io::Result<Bytes> {
        if !std::mem::replace(&mut self.is_head_sent, true) {
            return self.file.encoded_head();
        }
        let mut bytes = Vec::new();
        self.framing.next(&mut self.body, &mut bytes)?;
        Ok(bytes.into())
    }
}
