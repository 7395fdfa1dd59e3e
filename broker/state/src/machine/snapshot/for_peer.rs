//! A snapshot that names files, as another replica can read it: whole, in the form every release reads.
//!
//! What the files hold takes the place of their names, at the start. It is made as it is sent: one file is
//! looked at at a time, and checked before any of it is sent. All are open from the beginning, because a
//! slow peer may outlast the snapshot.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use ledgermq_raft_store::SnapshotReader;

use super::{
    END, IDS, KEY_RUN_BYTES, KEY_RUN_END, MAGIC_WHOLE, NamedFiles, RUN_BYTES, RUN_END, SECTION_BYTES,
    SECTION_HEADER_BYTES, damaged, put_section, read_section,
};
use crate::encoding::wire::FieldReader;
use crate::index::consume_queue::run::Run;
use crate::index::derived_files::{FileKind, map};
use crate::index::list_file::LIST_HEADER_BYTES;
use crate::index::runs::RunFile as _;
use crate::kernel::key_index::KeyRun;
use crate::kernel::window_files::{ID_BYTES, put_id, visit_ids};
use crate::machine::shared_files::SharedFiles;

/// Of a file; whole ids, so that a receiver can take each section by itself.
const PIECE_BYTES: usize = SECTION_BYTES / ID_BYTES * ID_BYTES;

pub(crate) struct ForPeer {
    /// Behind the names.
    from: SnapshotReader,
    files: VecDeque<(FileKind, File)>,
    present: Option<Present>,
    ids: u64,
    runs: u64,
    key_runs: u64,
    ready: BytesMut,
    is_done: bool,
}

/// The file that is being sent.
struct Present {
    kind: u8,
    rest: Bytes,
    /// The section behind the last of its bytes.
    end: Option<u8>,
    bytes: u64,
}

impl ForPeer {
    /// With how many bytes it will be, of a snapshot of `bytes`. `None`: the snapshot is whole already.
    pub(crate) fn of(
        mut from: SnapshotReader,
        bytes: u64,
        shared: Option<&SharedFiles>,
    ) -> io::Result<Option<(Self, u64)>> {
        let Some(named) = NamedFiles::of(&mut from)? else { return Ok(None) };
        let shared = shared.ok_or_else(|| io::Error::other("the snapshot directory is not set"))?;
        let mut files = VecDeque::new();
        let mut made_bytes = bytes.saturating_sub((SECTION_HEADER_BYTES + named.bytes()) as u64);
        for file in named.files {
            let open = File::open(shared.file(named.by, file))?;
            made_bytes += sections_bytes(file.kind, open.metadata()?.len());
            files.push_back((file.kind, open));
        }
        let made = Self {
            from,
            files,
            present: None,
            ids: 0,
            runs: 0,
            key_runs: 0,
            ready: BytesMut::from(&MAGIC_WHOLE[..]),
            is_done: false,
        };
        Ok(Some((made, made_bytes)))
    }

    fn advance(&mut self) -> io::Result<()> {
        if let Some(present) = &mut self.present {
            if !present.rest.is_empty() {
                let len = present.rest.len().min(PIECE_BYTES);
                put_section(&mut self.ready, present.kind, &present.rest.split_to(len));
                return Ok(());
            }
            if let Some(kind) = present.end {
                put_section(&mut self.ready, kind, &present.bytes.to_le_bytes());
            }
            self.present = None;
            return Ok(());
        }
        if let Some((kind, file)) = self.files.pop_front() {
            self.present = Some(self.check(kind, &file)?);
            return Ok(());
        }
        let (kind, content) = read_section(&mut self.from)?;
        if kind != END {
            put_section(&mut self.ready, kind, &content);
            return Ok(());
        }
        let mut reader = FieldReader::new(&content);
        let mut counts = BytesMut::new();
        for more in [0, self.ids, 0, self.runs, self.key_runs] {
            let count = reader.u64("count").map_err(|error| damaged(error.field))?;
            counts.put_u64_le(count.saturating_add(more));
        }
        put_section(&mut self.ready, END, &counts);
        self.is_done = true;
        Ok(())
    }

    fn check(&mut self, kind: FileKind, file: &File) -> io::Result<Present> {
        let present = |kind, rest: Bytes, end| Present { kind, bytes: rest.len() as u64, rest, end };
        match kind {
            FileKind::Index => {
                self.runs += 1;
                let run = Run::check(map(file)?)?;
                Ok(present(RUN_BYTES, run.image().clone(), Some(RUN_END)))
            }
            FileKind::Keys => {
                self.key_runs += 1;
                let run = KeyRun::check(map(file)?)?;
                Ok(present(KEY_RUN_BYTES, run.image().clone(), Some(KEY_RUN_END)))
            }
            FileKind::Ids => {
                let mut ids = BytesMut::new();
                self.ids += visit_ids(file, |id| put_id(&mut ids, &id))?;
                Ok(present(IDS, ids.freeze(), None))
            }
            FileKind::Timers => Err(damaged("unexpected timer file")),
        }
    }
}

/// What a file of so many bytes becomes.
fn sections_bytes(kind: FileKind, file_bytes: u64) -> u64 {
    let header = SECTION_HEADER_BYTES as u64;
    let (bytes, end) = match kind {
        FileKind::Ids => (file_bytes.saturating_sub(LIST_HEADER_BYTES as u64), 0),
        _ => (file_bytes, header + 8),
    };
    bytes + bytes.div_ceil(PIECE_BYTES as u64) * header + end
}

impl Read for ForPeer {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        while self.ready.is_empty() {
            if self.is_done {
                return Ok(0);
            }
            self.advance()?;
        }
        let count = out.len().min(self.ready.len());
        self.ready.copy_to_slice(&mut out[..count]);
        Ok(count)
    }
}
