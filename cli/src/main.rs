use std::process::ExitCode;

use ledgermq::allocator::{Allocator, release_free_memory};

/// A message passes some dozens of small allocations in the HTTP/2 and protobuf libraries; the C
/// library's allocator took a fifth of a loaded broker's time.
#[global_allocator]
static ALLOCATOR: Allocator = Allocator;

/// Makes the allocator return free memory to the kernel after ten seconds, unless `MIMALLOC_PURGE_DELAY` is set.
///
/// With its default of one second, a loaded broker keeps releasing the buffers of large batches and faulting them in
/// again.
fn delay_memory_purging() {
    use std::ffi::{c_int, c_long};
    /// `mi_option_purge_delay` of `mimalloc.h`, for which the Rust bindings have no constant.
    const PURGE_DELAY_OPTION: c_int = 15;
    const PURGE_DELAY_MS: c_long = 10_000;
    unsafe extern "C" {
        fn mi_option_set_default(option: c_int, value: c_long);
    }
    // SAFETY: the call only stores a number in the allocator's options, and no other thread runs yet.
    unsafe { mi_option_set_default(PURGE_DELAY_OPTION, PURGE_DELAY_MS) };
}

/// Restricts a statically linked glibc to its built-in sources of host names, `/etc/hosts` and DNS.
///
/// For any other source in `/etc/nsswitch.conf`, such as `resolve` or `myhostname`, it would load that module and
/// the machine's own `libc.so.6` into the process, which only works if both versions of glibc are the same.
fn use_built_in_resolvers() {
    #[cfg(all(target_os = "linux", target_env = "gnu", target_feature = "crt-static"))]
    {
        use std::ffi::{c_char, c_int};
        unsafe extern "C" {
            fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
        }
        // SAFETY: both arguments are static C strings, and no other thread runs yet.
        let status = unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
        assert_eq!(status, 0, "glibc has a database of host names");
    }
}

fn main() -> ExitCode {
    delay_memory_purging();
    ledgermq_broker::memory::release_with(release_free_memory);
    use_built_in_resolvers();
    ledgermq::run(std::env::args_os())
}
