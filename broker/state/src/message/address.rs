//! Addresses of records. Those in kept files are above every offset of the log, and those in a bucket above both.

use ledgermq_common::PhysicalOffset;

pub(crate) const KEPT: u64 = 1 << 62;
pub(crate) const EVICTED: u64 = 1 << 63;

/// Whether the record is in an object of the bucket.
pub fn is_evicted(address: PhysicalOffset) -> bool {
    address.get() >= EVICTED
}

/// Whether the record is in a kept file or an object, and not in the log.
pub fn is_kept(address: PhysicalOffset) -> bool {
    address.get() >= KEPT
}
