//! How much the log can still take.
//!
//! A segment is reserved whole, so appends need room on the disk only where one segment ends. What is
//! left is therefore the rest of the segment in use, the next one where its space is reserved already,
//! and as many more as the disk has room for. `free_min_bytes` of the disk are never counted: no
//! segment takes them, because checkpoints and snapshots need them, and without snapshots nothing of the log
//! could ever be released.
//!
//! Votes and all other promises need no room: the superblock has its size from the first day.
//!
//! What is free is asked for every now and then ([`LogRoom::look`]), never by an append. The answer may
//! be old, and others use the disk too: the writer, which would meet that, waits for room
//! ([`crate::writer`]).

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use ledgermq_common::{NodeId, PhysicalOffset};
use parking_lot::Mutex;

use crate::io::{Disk, Space};

#[derive(Debug)]
pub struct LogRoom {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    segment_bytes: u64,
    free_min_bytes: u64,
    /// What the next snapshot is expected to need beside that.
    snapshot_bytes: AtomicU64,
    free_bytes: AtomicU64,
    total_bytes: AtomicU64,
    /// Where the log ends, written yet or not.
    end: AtomicU64,
    /// Where the segment in use ends.
    segment_end: AtomicU64,
    next_is_reserved: AtomicBool,
}

impl LogRoom {
    pub fn new(disk: Arc<dyn Disk>, directory: PathBuf, segment_bytes: u64, free_min_bytes: u64) -> Self {
        let room = Self {
            disk,
            directory,
            segment_bytes,
            free_min_bytes,
            snapshot_bytes: AtomicU64::new(0),
            free_bytes: AtomicU64::new(u64::MAX),
            total_bytes: AtomicU64::new(u64::MAX),
            end: AtomicU64::new(0),
            segment_end: AtomicU64::new(0),
            next_is_reserved: AtomicBool::new(false),
        };
        if let Err(error) = room.look() {
            tracing::warn!(%error, "failed to read the free space of the log's disk");
        }
        room
    }

    /// Asks the disk what is free. Blocks.
    pub fn look(&self) -> io::Result<Space> {
        let space = self.disk.space(&self.directory)?;
        self.free_bytes.store(space.free_bytes, Ordering::Relaxed);
        self.total_bytes.store(space.total_bytes, Ordering::Relaxed);
        Ok(space)
    }

    /// What the last look found.
    pub fn space(&self) -> Space {
        Space {
            free_bytes: self.free_bytes.load(Ordering::Relaxed),
            total_bytes: self.total_bytes.load(Ordering::Relaxed),
        }
    }

    /// Whether one more segment may be made. Blocks.
    pub fn check_segment(&self) -> io::Result<()> {
        let free_bytes = self.look()?.free_bytes;
        if free_bytes < self.segment_bytes.saturating_add(self.kept_free_bytes()) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// Allocates the next segment, if there is room for it. Blocks.
    pub fn reserve_next<T>(&self, allocate: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        // It counts as reserved before it leaves the free space, or a look in between would miss a whole segment.
        let allocated = self.check_segment().and_then(|()| {
            self.reserved_next(true);
            allocate()
        });
        // Until the next look it would count twice. If this one fails, the periodic one corrects that.
        allocated.inspect(|_| drop(self.look())).inspect_err(|_| self.reserved_next(false))
    }

    /// So large was the newest snapshot; the next one is written before an older one goes.
    pub fn snapshot_takes(&self, bytes: u64) {
        self.snapshot_bytes.store(bytes, Ordering::Relaxed);
    }

    fn kept_free_bytes(&self) -> u64 {
        self.free_min_bytes.saturating_add(self.snapshot_bytes.load(Ordering::Relaxed))
    }

    pub fn reserved_next(&self, is_reserved: bool) {
        self.next_is_reserved.store(is_reserved, Ordering::Release);
    }

    pub fn log_ends_at(&self, end: PhysicalOffset) {
        self.end.store(end.get(), Ordering::Release);
    }

    pub fn segment_ends_at(&self, end: PhysicalOffset) {
        self.segment_end.store(end.get(), Ordering::Release);
    }

    pub fn end(&self) -> PhysicalOffset {
        PhysicalOffset(self.end.load(Ordering::Acquire))
    }

    /// Bytes of frames that the log has room for.
    pub fn left_bytes(&self) -> u64 {
        let next = if self.next_is_reserved.load(Ordering::Acquire) { self.segment_bytes } else { 0 };
        let reserved = (self.segment_end.load(Ordering::Acquire) + next).saturating_sub(self.end().get());
        let free = self.free_bytes.load(Ordering::Relaxed).saturating_sub(self.kept_free_bytes());
        reserved.saturating_add(free - free % self.segment_bytes)
    }
}

/// A member that is silent for so many looks stores nothing. Looks are counted, not time, so that a process
/// which stood still itself blames nobody.
const SILENT_LOOKS_MAX: u32 = 12;

/// What the logs of the other members have room for, as far as they said.
#[derive(Debug, Default)]
pub struct PeerRooms(Mutex<BTreeMap<NodeId, PeerRoom>>);

#[derive(Debug, Default)]
struct PeerRoom {
    /// `None`: it does not say, as nodes of older releases do not.
    bytes: Option<u64>,
    silent_looks: u32,
}

impl PeerRooms {
    /// The member answered.
    pub fn heard(&self, node: NodeId, room_bytes: Option<u64>) {
        self.0.lock().insert(node, PeerRoom { bytes: room_bytes, silent_looks: 0 });
    }

    /// Called at regular intervals by who leads. Members that were never heard of are counted from here.
    pub fn look(&self, members: &[NodeId]) {
        let mut rooms = self.0.lock();
        for member in members {
            let room = rooms.entry(*member).or_default();
            room.silent_looks = room.silent_looks.saturating_add(1);
        }
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }

    pub fn is_silent(&self, node: NodeId) -> bool {
        self.0.lock().get(&node).is_some_and(|room| room.silent_looks > SILENT_LOOKS_MAX)
    }

    /// `None`: it did not say.
    pub fn of(&self, node: NodeId) -> Option<u64> {
        self.0.lock().get(&node).and_then(|room| room.bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::SimulatedDisk;

    #[test]
    fn whole_segments_count_and_what_is_kept_free_does_not() {
        let disk = SimulatedDisk::new(1);
        disk.set_capacity(350);
        let room = LogRoom::new(Arc::new(disk.clone()), PathBuf::from("/"), 100, 40);
        room.segment_ends_at(PhysicalOffset(100));
        room.log_ends_at(PhysicalOffset(30));
        assert_eq!(room.left_bytes(), 70 + 300);
        disk.set_capacity(139);
        room.look().unwrap();
        assert_eq!(room.left_bytes(), 70);
        assert_eq!(room.check_segment().unwrap_err().kind(), io::ErrorKind::StorageFull);
        room.reserved_next(true);
        room.log_ends_at(PhysicalOffset(130));
        assert_eq!(room.left_bytes(), 70);
        room.segment_ends_at(PhysicalOffset(200));
        room.reserved_next(false);
        assert_eq!(room.left_bytes(), 70);
        disk.set_capacity(250);
        room.look().unwrap();
        assert_eq!(room.left_bytes(), 70 + 200);
        room.snapshot_takes(30);
        assert_eq!(room.left_bytes(), 70 + 100, "a snapshot has its room");
    }

    #[test]
    fn a_segment_counts_while_it_is_allocated_and_not_after_that_has_failed() {
        let disk = SimulatedDisk::new(1);
        disk.set_capacity(300);
        let room = LogRoom::new(Arc::new(disk.clone()), PathBuf::from("/"), 100, 0);
        room.reserve_next(|| Err::<(), _>(io::ErrorKind::QuotaExceeded.into())).unwrap_err();
        assert_eq!(room.left_bytes(), 300);
        let meanwhile = room.reserve_next(|| {
            disk.set_capacity(200);
            room.look().map(|_| room.left_bytes())
        });
        assert_eq!((meanwhile.unwrap(), room.left_bytes()), (300, 300));
    }

    #[test]
    fn who_is_not_heard_of_is_silent_until_it_speaks_again() {
        let rooms = PeerRooms::default();
        let members = [NodeId(2), NodeId(3)];
        rooms.heard(NodeId(2), Some(5));
        (0..SILENT_LOOKS_MAX).for_each(|_| rooms.look(&members));
        assert!(!members.iter().any(|member| rooms.is_silent(*member)));
        rooms.look(&members);
        assert!(members.iter().all(|member| rooms.is_silent(*member)));
        rooms.heard(NodeId(2), Some(5));
        rooms.heard(NodeId(3), None);
        assert!(!members.iter().any(|member| rooms.is_silent(*member)));
        assert_eq!((rooms.of(NodeId(2)), rooms.of(NodeId(3))), (Some(5), None));
    }
}
