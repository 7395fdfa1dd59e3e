//! Brings old messages into the page cache on a blocking thread, so that a request thread does not wait for the disk.
//!
//! The log is divided into *chunks*. Loading one reads it, maps its pages and finds its frames. A chunk is loaded
//!
//! - when a caller names records in it ([`CommitLog::load`]), or
//! - when it lies just ahead of a reader that has visited neighbouring chunks.
//!
//! What is known about chunks is only a hint: a read verifies what it needs and reports errors itself, and if the
//! kernel has evicted a page meanwhile, the read waits for it.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};

use ledgermq_common::PhysicalOffset;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::CommitLog;
use super::read::Place;
use crate::store::ReadError;

const CHUNK_BYTES: u64 = 256 << 10;
/// A chunk is forgotten when another one takes its slot.
const SLOTS: u64 = 2048;
/// A reader is sequential if one of this many chunks before its own was visited.
const CHUNKS_BEHIND: u64 = 4;
/// How far the log is loaded ahead of a sequential reader. Each chunk that it visits requests one more, because a
/// burst of reads would delay the syncs on the same disk.
const CHUNKS_AHEAD: u64 = 32;
/// For one call of [`CommitLog::load`], and for the queue of all sequential readers.
const CHUNKS_WAITING_MAX: usize = 256;

const VISITED: u64 = 1;
const REQUESTED: u64 = 2;
const LOADED: u64 = 4;
const FLAG_BITS: u32 = 3;

#[derive(Debug)]
pub struct ReadAhead {
    /// The number of a chunk, and its flags.
    slots: Vec<AtomicU64>,
    queue: Mutex<Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    chunks: VecDeque<u64>,
    has_thread: bool,
}

/// Resolves when the records are in memory. The loading goes on whether or not this is polled.
#[derive(Debug, Default)]
pub struct Loading(Option<JoinHandle<()>>);

impl Future for Loading {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().map_or(Poll::Ready(()), |task| Pin::new(task).poll(context).map(drop))
    }
}

impl Default for ReadAhead {
    fn default() -> Self {
        Self { slots: (0..SLOTS).map(|_| AtomicU64::new(0)).collect(), queue: Mutex::default() }
    }
}

impl ReadAhead {
    fn has(&self, chunk: u64, flags: u64) -> bool {
        let slot = self.slots[(chunk % SLOTS) as usize].load(Ordering::Relaxed);
        slot >> FLAG_BITS == chunk && slot & flags != 0
    }

    fn mark(&self, chunk: u64, flag: u64) {
        let marked =
            |slot: u64| Some(if slot >> FLAG_BITS == chunk { slot } else { chunk << FLAG_BITS } | flag);
        let _ =
            self.slots[(chunk % SLOTS) as usize].fetch_update(Ordering::Relaxed, Ordering::Relaxed, marked);
    }

    /// Notes a read, and returns the chunks to load ahead of it.
    fn visit(&self, read: RangeInclusive<u64>) -> Option<RangeInclusive<u64>> {
        let (first, last) = (*read.start(), *read.end());
        if self.has(last, VISITED) {
            return None;
        }
        read.take(CHUNKS_WAITING_MAX).for_each(|chunk| self.mark(chunk, VISITED));
        let is_sequential =
            (first.saturating_sub(CHUNKS_BEHIND)..first).any(|chunk| self.has(chunk, VISITED));
        is_sequential.then_some(last + 1..=last + CHUNKS_AHEAD)
    }

    /// `None` ends the turn of the calling thread.
    fn next_in_queue(&self) -> Option<u64> {
        let mut queue = self.queue.lock();
        let next = queue.chunks.pop_front();
        queue.has_thread = next.is_some();
        next
    }
}

fn chunks_of(at: PhysicalOffset, len: u32) -> RangeInclusive<u64> {
    at.get() / CHUNK_BYTES..=at.get().saturating_add(u64::from(len.saturating_sub(1))) / CHUNK_BYTES
}

impl CommitLog {
    /// Starts to load those of the records that are neither in the tail cache nor loaded already.
    pub fn load(self: &Arc<Self>, records: &mut dyn Iterator<Item = (PhysicalOffset, u32)>) -> Loading {
        let tail_start = self.tail_start();
        let mut cold = Vec::new();
        for chunk in records.filter(|(at, _)| *at < tail_start).flat_map(|(at, len)| chunks_of(at, len)) {
            if cold.len() == CHUNKS_WAITING_MAX {
                break;
            }
            if !self.read_ahead.has(chunk, LOADED) && !cold.contains(&chunk) {
                cold.push(chunk);
            }
        }
        if cold.is_empty() {
            return Loading::default();
        }
        let log = Arc::clone(self);
        let load = move || cold.into_iter().for_each(|chunk| log.load_chunk(chunk));
        Loading(Handle::try_current().ok().map(|runtime| runtime.spawn_blocking(load)))
    }

    /// Called before `len` bytes at `at` are read from a segment.
    pub fn read_ahead_of(self: &Arc<Self>, at: PhysicalOffset, len: u32) {
        let Some(ahead) = self.read_ahead.visit(chunks_of(at, len)) else { return };
        let Ok(runtime) = Handle::try_current() else { return };
        let tail_start = self.tail_start().get() / CHUNK_BYTES;
        let mut queue = self.read_ahead.queue.lock();
        for chunk in ahead.take_while(|chunk| *chunk < tail_start) {
            if queue.chunks.len() < CHUNKS_WAITING_MAX && !self.read_ahead.has(chunk, REQUESTED | LOADED) {
                self.read_ahead.mark(chunk, REQUESTED);
                queue.chunks.push_back(chunk);
            }
        }
        if queue.chunks.is_empty() || std::mem::replace(&mut queue.has_thread, true) {
            return;
        }
        drop(queue);
        // One thread and small reads, so that an append never queues behind much of this at the disk.
        let log = Arc::clone(self);
        runtime.spawn_blocking(move || {
            while let Some(chunk) = log.read_ahead.next_in_queue() {
                log.load_chunk(chunk);
            }
        });
    }

    /// Where the payloads of the tail cache begin.
    fn tail_start(&self) -> PhysicalOffset {
        let inner = self.inner.lock();
        inner.cache.first_payload_at().unwrap_or(inner.end.at)
    }

    fn load_chunk(&self, chunk: u64) {
        if self.read_ahead.has(chunk, LOADED) {
            return;
        }
        let (mut at, end) = (PhysicalOffset(chunk * CHUNK_BYTES), PhysicalOffset((chunk + 1) * CHUNK_BYTES));
        let is_complete = end <= self.inner.lock().flushed.at;
        while at < end {
            let place = {
                let inner = self.inner.lock();
                inner.segment_at(at).map(|segment| inner.place_in(Arc::clone(segment)))
            };
            if let Some(place) = place {
                // The reader that needs these bytes meets the error itself.
                let _ = self.load_range(&place, at.max(place.segment.header.start), end.min(place.end.at));
            }
            let segment_bytes = self.config.segment_bytes;
            at = PhysicalOffset(at.get() - at.get() % segment_bytes + segment_bytes);
        }
        if is_complete {
            self.read_ahead.mark(chunk, LOADED);
        }
    }

    fn load_range(
        &self,
        place: &Place,
        mut at: PhysicalOffset,
        end: PhysicalOffset,
    ) -> Result<(), ReadError> {
        if at >= end {
            return Ok(());
        }
        let segment = &place.segment;
        segment.file.load(segment.file_position(at), (end.get() - at.get()) as usize);
        while at < end {
            at = self.load_region(place, at)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_sequential_reader_has_chunks_loaded_ahead_of_it() {
        let ahead = ReadAhead::default();
        for chunk in [500, 100, 900, 120] {
            assert_eq!(ahead.visit(chunk..=chunk), None, "a jump to chunk {chunk}");
        }
        assert_eq!(ahead.visit(121..=122), Some(123..=154));
        (123..=154).for_each(|chunk| ahead.mark(chunk, REQUESTED));
        assert_eq!(ahead.visit(122..=122), None, "a chunk is visited once");
        assert_eq!(ahead.visit(123..=123), Some(124..=155), "one more than is requested");
        assert!(!ahead.has(123 + SLOTS, REQUESTED), "another chunk of the same slot");
    }
}
