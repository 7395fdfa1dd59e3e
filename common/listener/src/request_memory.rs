//! The memory that unfinished requests share, on all ports of a process.
//!
//! A front reserves bytes as they arrive, never by an announced length. Clients that have yet to authenticate share a
//! separate, small budget, so they cannot take the memory of users.

use std::sync::{Arc, LazyLock};

use tokio::sync::Semaphore;

pub const REQUEST_MEMORY_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// A RocketMQ 4 client signs the body too, so its first request must fit in here.
const UNAUTHENTICATED_BYTES_MAX: usize = 128 * 1024 * 1024;

static SHARED: LazyLock<RequestMemory> =
    LazyLock::new(|| RequestMemory::new(REQUEST_MEMORY_BYTES_MAX, "all clients"));
static UNAUTHENTICATED: LazyLock<RequestMemory> =
    LazyLock::new(|| RequestMemory::new(UNAUTHENTICATED_BYTES_MAX, "unauthenticated clients"));

#[derive(Debug)]
pub struct RequestMemory {
    free: Arc<Semaphore>,
    exhausted: MemoryExhausted,
}

#[derive(Debug, Clone, Copy, thiserror::Error)]
#[error("the unfinished requests of {clients} have reached this node's limit of {} MiB; retry later", .bytes_max >> 20)]
pub struct MemoryExhausted {
    clients: &'static str,
    bytes_max: usize,
}

impl RequestMemory {
    fn new(bytes_max: usize, clients: &'static str) -> Self {
        Self { free: Arc::new(Semaphore::new(bytes_max)), exhausted: MemoryExhausted { clients, bytes_max } }
    }

    /// `is_admitted`: the client has authenticated, or does not have to.
    pub fn of(is_admitted: bool) -> &'static Self {
        if is_admitted { &SHARED } else { &UNAUTHENTICATED }
    }

    /// One permit for each free byte, for a front that waits for memory.
    pub fn permits(&self) -> Arc<Semaphore> {
        Arc::clone(&self.free)
    }
}

/// The share of one connection or request. Dropping it returns the bytes.
#[derive(Debug, Default)]
pub struct Reservation(Option<(&'static RequestMemory, usize)>);

impl Reservation {
    /// So much of a connection's input is not reserved, so that small requests are read however busy the node is.
    pub const CONNECTION_BYTES_FREE: usize = 16 * 1024;

    /// Holds exactly `bytes` of `memory` from now on. After an error, it holds what it held before.
    pub fn resize(&mut self, memory: &'static RequestMemory, bytes: usize) -> Result<(), MemoryExhausted> {
        let kept =
            self.0.filter(|(held, _)| std::ptr::eq(*held, memory)).map_or(0, |(_, held)| held.min(bytes));
        if bytes > kept {
            let more = u32::try_from(bytes - kept).unwrap_or(u32::MAX);
            memory.free.try_acquire_many(more).map_err(|_| memory.exhausted)?.forget();
        }
        if let Some((former, held)) = self.0.replace((memory, bytes)) {
            former.free.add_permits(held - kept);
        }
        Ok(())
    }

    /// Covers the unfinished input of a connection.
    pub fn cover(&mut self, input_bytes: usize, is_admitted: bool) -> Result<(), MemoryExhausted> {
        self.resize(RequestMemory::of(is_admitted), input_bytes.saturating_sub(Self::CONNECTION_BYTES_FREE))
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some((memory, bytes)) = self.0 {
            memory.free.add_permits(bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservations_share_a_limit_and_return_every_byte() {
        let [small, large] = [10, 100].map(|bytes| &*Box::leak(Box::new(RequestMemory::new(bytes, "tests"))));
        let free = || [small, large].map(|memory| memory.free.available_permits());
        let (mut first, mut second) = (Reservation::default(), Reservation::default());
        first.resize(small, 6).unwrap();
        second.resize(small, 3).unwrap();
        second.resize(small, 5).unwrap_err();
        assert_eq!(free(), [1, 100]);
        first.resize(large, 50).unwrap();
        second.resize(small, 10).unwrap();
        first.resize(large, 20).unwrap();
        assert_eq!(free(), [0, 80]);
        drop((first, second));
        assert_eq!(free(), [10, 100]);
    }
}
