//! Lets background work return its freed memory to the kernel, without knowing the allocator of the binary.

use std::sync::OnceLock;

static RELEASE: OnceLock<fn()> = OnceLock::new();

/// Sets the function that makes the allocator release its free memory now. Only the first call has an effect.
pub fn release_with(release: fn()) {
    RELEASE.get_or_init(|| release);
}

/// Blocks.
pub(crate) fn release() {
    if let Some(release) = RELEASE.get() {
        release();
    }
}
