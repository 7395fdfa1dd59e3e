//! Turns a leader's stream of pieces into the objects of a series.

use std::collections::VecDeque;

use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use ledgermq_proto::admin::backup_piece::Piece;
use ledgermq_proto::admin::{BackupChunk, BackupHead, BackupPiece, LogMark};
use tokio::sync::{Semaphore, SemaphorePermit};

use super::{Base, Gap, HEAD, Head, LogObject, Series};
use crate::chunk_file::ChunkBuffer;
use crate::json_file::{FORMAT_WITH_SERIES, FORMAT_WITH_SHARED_PARTS};
use crate::{BackupError, Point, json_file};

/// An object ends with the chunk that reaches this size.
pub(super) const OBJECT_BYTES: u64 = 8 << 20;
/// A shorter chunk of a snapshot ends a section, such as a kept file. Shared parts end there too, so that an unchanged
/// section has the same parts in every snapshot.
pub const SNAPSHOT_CHUNK_BYTES: u64 = 1 << 20;
const UPLOADS_MAX: usize = 4;
/// A long upload writes the head after this many objects, so that it can be resumed.
const OBJECTS_PER_HEAD: usize = 16;

/// The objects in the memory of this process, for all broker groups together.
static BUFFERS: Semaphore = Semaphore::const_new(8);

/// The response to a `ReadBackupRequest`.
pub type Pieces = BoxStream<'static, Result<BackupPiece, String>>;

#[derive(Debug, thiserror::Error)]
pub enum CopyError {
    #[error("{0}")]
    Stream(String),
    #[error(transparent)]
    Store(#[from] BackupError),
}

struct Source {
    pieces: futures_util::stream::Fuse<Pieces>,
    head: BackupHead,
    peeked: Option<BackupChunk>,
    ends_parts_at_sections: bool,
}

/// The content of one object.
struct Gathered {
    buffer: ChunkBuffer,
    last: LogMark,
    segment: u64,
    permit: SemaphorePermit<'static>,
}

fn hash_of(content: &[bytes::Bytes]) -> String {
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    content.iter().for_each(|part| context.update(part));
    context.finish().as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unexpected() -> CopyError {
    CopyError::Stream("the leader sent unexpected data; use the leader's release".to_owned())
}

impl Source {
    async fn open(mut pieces: Pieces, group: u32) -> Result<Self, CopyError> {
        match pieces.next().await.transpose().map_err(CopyError::Stream)?.and_then(|piece| piece.piece) {
            Some(Piece::Head(head)) if head.group_id == group => {
                Ok(Self { pieces: pieces.fuse(), head, peeked: None, ends_parts_at_sections: false })
            }
            _ => Err(unexpected()),
        }
    }

    /// `None` at the end of the log, or of the snapshot.
    async fn chunk(&mut self, is_log: bool) -> Result<Option<BackupChunk>, CopyError> {
        if self.peeked.is_none()
            && let Some(piece) = self.pieces.next().await
        {
            let Some(Piece::Chunk(chunk)) = piece.map_err(CopyError::Stream)?.piece else {
                return Err(unexpected());
            };
            if crc32c::crc32c(&chunk.content) != chunk.crc32c {
                return Err(CopyError::Stream("a chunk was damaged on its way from the leader".to_owned()));
            }
            self.peeked = Some(chunk);
        }
        Ok(self.peeked.take_if(|chunk| chunk.segment.is_some() == is_log))
    }

    async fn gather(&mut self, is_log: bool) -> Result<Option<Gathered>, CopyError> {
        let permit = BUFFERS.acquire().await.expect("it is never closed");
        let (mut buffer, mut end) = (ChunkBuffer::new(), None);
        while buffer.seal.bytes < OBJECT_BYTES
            && let Some(chunk) = self.chunk(is_log).await?
        {
            end = Some((chunk.last.unwrap_or_default(), chunk.segment.unwrap_or_default()));
            let ends_section = (chunk.content.len() as u64) < SNAPSHOT_CHUNK_BYTES;
            buffer.push(chunk.content, chunk.crc32c);
            if ends_section && self.ends_parts_at_sections && !is_log {
                break;
            }
        }
        Ok(end.map(|(last, segment)| Gathered { buffer, last, segment, permit }))
    }

    /// A stream that is cut short may end without an error.
    fn check_reached(&self, last: Option<LogMark>) -> Result<(), CopyError> {
        match last {
            Some(last) if last.index >= self.head.last_index => Ok(()),
            _ => Err(CopyError::Stream("the log was not received completely".to_owned())),
        }
    }
}

impl Series {
    /// Adds what the leader sends after [`Self::last`]. `saved` gets each new end once the head has it.
    pub async fn append(
        &mut self,
        pieces: Pieces,
        saved: &(dyn Fn(LogMark) + Sync),
    ) -> Result<(), CopyError> {
        let mut source = Source::open(pieces, self.group).await?;
        let BackupHead { segment_bytes, roster_version, last_index, taken_ms, .. } = source.head;
        let mut head = Head { segment_bytes, roster_version, ..self.head.clone() };
        let mut last = self.last();
        if last.is_none() {
            let base = self.put_base(&mut source).await?;
            (head.first_index, last) = (base.next_index, base.before());
        }
        loop {
            let is_end;
            (last, is_end) = self.put_log(&mut source, last, OBJECTS_PER_HEAD).await?;
            if is_end {
                source.check_reached(last)?;
                head.latest = Point { index: last_index, taken_ms };
            }
            head.last = last.map(|last| (last.index, last.chain));
            json_file::put(&self.store, &self.key(HEAD), &head).await?;
            self.head = head.clone();
            last.into_iter().for_each(saved);
            if is_end {
                return Ok(());
            }
        }
    }

    /// Adds the start of a full copy, whose log the series has already.
    pub async fn add_base(&self, pieces: Pieces) -> Result<(), CopyError> {
        self.put_base(&mut Source::open(pieces, self.group).await?).await.map(drop)
    }

    /// The stream has exactly the entries of the gap.
    pub async fn fill(&self, gap: &Gap, pieces: Pieces) -> Result<(), CopyError> {
        let mut source = Source::open(pieces, self.group).await?;
        // A search by time expects the times of the objects in order.
        source.head.taken_ms = gap.taken_ms;
        let (last, _) = self.put_log(&mut source, gap.after, usize::MAX).await?;
        source.check_reached(last)
    }

    async fn put_base(&self, source: &mut Source) -> Result<Base, CopyError> {
        let BackupHead { last_index, taken_ms, .. } = source.head;
        let mut base = Base {
            next_index: 0,
            chain: 0,
            earliest: Point::default(),
            taken_ms,
            parts: Vec::new(),
            hashes: Vec::new(),
        };
        source.ends_parts_at_sections = self.shares_parts;
        let present = if self.shares_parts { self.base_objects().await? } else { Default::default() };
        while let Some(Gathered { buffer, last, permit, .. }) = source.gather(false).await? {
            (base.next_index, base.chain) = (last.index + 1, last.chain);
            base.earliest = Point { index: last_index, taken_ms };
            if self.shares_parts {
                let content = buffer.content.clone();
                let hash = tokio::task::spawn_blocking(move || hash_of(&content)).await;
                base.hashes.push(hash.map_err(|error| CopyError::Stream(error.to_string()))?);
            }
            let name = base.part_name(base.parts.len(), buffer.seal);
            if !self.shares_parts || present.get(&name) != Some(&buffer.seal.bytes) {
                self.store.put(&self.key(&format!("base/{name}")), buffer.content, permit).await?;
            }
            base.parts.push(buffer.seal);
        }
        // The snapshot is whole if the log follows it, or if there is no log after it.
        if source.peeked.is_none() {
            source.check_reached(base.before())?;
        }
        let format = if base.hashes.is_empty() { FORMAT_WITH_SERIES } else { FORMAT_WITH_SHARED_PARTS };
        json_file::put_in_format(&self.store, &self.key(&format!("base/{}", base.name())), format, &base)
            .await?;
        Ok(base)
    }

    /// Returns the last entry that is stored, and whether the stream has ended.
    async fn put_log(
        &self,
        source: &mut Source,
        mut after: Option<LogMark>,
        objects_max: usize,
    ) -> Result<(Option<LogMark>, bool), CopyError> {
        let (mut uploads, mut count) = (VecDeque::new(), 0);
        while count < objects_max
            && let Some(Gathered { buffer, last, segment, permit }) = source.gather(true).await?
        {
            let object = LogObject {
                first: after.map_or(0, |after| after.index + 1),
                last: last.index,
                chain_before: after.map_or(0, |after| after.chain),
                chain_after: last.chain,
                segment,
                taken_ms: source.head.taken_ms,
                seal: buffer.seal,
            };
            uploads.push_back(self.store.put(
                &self.key(&format!("log/{}", object.name())),
                buffer.content,
                permit,
            ));
            (after, count) = (Some(last), count + 1);
            if uploads.len() == UPLOADS_MAX
                && let Some(upload) = uploads.pop_front()
            {
                upload.await?;
            }
        }
        for upload in uploads {
            upload.await?;
        }
        Ok((after, count < objects_max))
    }
}
