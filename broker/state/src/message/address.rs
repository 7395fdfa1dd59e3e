//! Addresses of records. Those in kept files are above every offset of the log.

use ledgermq_common::PhysicalOffset;

pub(crate) const KEPT: u64 = 1 << 62;

/// Whether the record is in a kept file, and not in the log.
pub fn is_kept(address: PhysicalOffset) -> bool {
    address.get() >= KEPT
}
