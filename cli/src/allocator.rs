//! The allocator of the binary.
//!
//! mimalloc gives each thread its own pages, and only that thread can release them. Most of a broker's buffers are
//! freed by another thread than the one that allocated them, so after a burst the threads would keep hundreds of
//! megabytes. A timer therefore begins a round, and each thread releases its free pages at its next allocation.

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mimalloc::MiMalloc;

const ROUND_INTERVAL: Duration = Duration::from_secs(60);

static ROUND: AtomicU32 = AtomicU32::new(0);

thread_local! {
    /// It has no destructor, so using it allocates nothing.
    static FINISHED_ROUND: Cell<u32> = const { Cell::new(0) };
}

#[derive(Debug)]
pub struct Allocator;

// SAFETY: every call goes to mimalloc unchanged, and a release frees only pages that have no live block.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let round = ROUND.load(Ordering::Relaxed);
        if FINISHED_ROUND.get() != round {
            finish_round(round);
        }
        // SAFETY: the caller's contract is that of mimalloc.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: as above.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: as above.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: as above.
        unsafe { MiMalloc.dealloc(block, layout) }
    }
}

#[cold]
fn finish_round(round: u32) {
    // A new thread has nothing to release.
    if FINISHED_ROUND.replace(round) != 0 {
        release_free_memory();
    }
}

/// Returns the free pages of this thread, and those of no thread, to the kernel.
pub fn release_free_memory() {
    unsafe extern "C" {
        safe fn mi_collect(force: bool);
    }
    mi_collect(true);
}

/// Starts the timer, which runs until the process ends.
pub(crate) fn keep_releasing() -> std::io::Result<()> {
    let timer = || {
        loop {
            // This thread goes first, so that those that serve requests have less to release.
            release_free_memory();
            ROUND.fetch_add(1, Ordering::Relaxed);
            std::thread::sleep(ROUND_INTERVAL);
        }
    };
    std::thread::Builder::new().name("memory".to_owned()).spawn(timer).map(drop)
}

#[cfg(test)]
mod tests {
    #[test]
    fn mimalloc_is_built_without_large_pages() {
        unsafe extern "C" {
            safe fn mi_good_size(size: usize) -> usize;
        }
        // With them, the size would be rounded up to its class, 320 KiB.
        assert!(
            mi_good_size(260 << 10) < 320 << 10,
            "the flags of .cargo/config.toml did not reach the C compiler"
        );
    }
}
