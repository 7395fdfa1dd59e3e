//! Packs the payloads of the tail cache into chunks of one size, in log order.
//!
//! A payload stays in the cache for seconds or days. Left where it was allocated, it would keep a whole receive
//! buffer alive, or a page of the allocator that is otherwise free, and resident memory would rise far above the
//! cache's budget. Chunks are freed in the order in which they were filled.
//!
//! A slice of a payload keeps its chunk alive, so readers get a copy of a record, and a state machine copies what it
//! keeps.

use bytes::{Bytes, BytesMut};

const CHUNK_BYTES: usize = 1 << 20;
/// A larger payload fills most of its own buffer, and is not copied.
const PACKED_BYTES_MAX: usize = CHUNK_BYTES / 4;

#[derive(Debug, Default)]
pub struct PayloadArena {
    /// The unused rest of the current chunk.
    rest: BytesMut,
}

impl PayloadArena {
    pub fn pack(&mut self, payload: Bytes) -> Bytes {
        if payload.len() > PACKED_BYTES_MAX {
            return payload;
        }
        if payload.len() > self.rest.capacity() {
            self.rest = BytesMut::with_capacity(CHUNK_BYTES);
        }
        self.rest.extend_from_slice(&payload);
        self.rest.split().freeze()
    }
}

/// Copies a record that may lie in a chunk. A stalled consumer can hold a record for a long time.
pub fn detach(record: Bytes) -> Bytes {
    if record.len() > PACKED_BYTES_MAX || record.is_unique() {
        return record;
    }
    Bytes::copy_from_slice(&record)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn payloads_are_adjacent_until_a_chunk_is_full() {
        let mut arena = PayloadArena::default();
        let payloads: Vec<Bytes> = (0..12).map(|fill| Bytes::from(vec![fill; 200_000])).collect();
        let packed: Vec<Bytes> = payloads.iter().map(|payload| arena.pack(payload.clone())).collect();
        assert!(packed == payloads);
        let chunks = packed.chunk_by(|first, second| first.as_ptr_range().end == second.as_ptr());
        assert_eq!(chunks.map(<[Bytes]>::len).collect::<Vec<_>>(), [5, 5, 2]);
    }

    #[test]
    fn a_large_payload_is_not_copied() {
        let payload = Bytes::from(vec![7; PACKED_BYTES_MAX + 1]);
        assert_eq!(PayloadArena::default().pack(payload.clone()).as_ptr(), payload.as_ptr());
    }
}
