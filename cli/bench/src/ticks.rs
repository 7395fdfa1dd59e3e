//! A timer of the kernel that expires every millisecond. Tokio's timers are up to two milliseconds late, which is more
//! than the latency that is measured.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::FromRawFd as _;
use std::time::Duration;

use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::Instant;

const TICK: Duration = Duration::from_millis(1);

pub(crate) struct Ticks {
    timer: AsyncFd<File>,
    /// The time of tick 0.
    start: Instant,
    passed: u64,
}

impl Ticks {
    pub fn start() -> io::Result<Self> {
        // SAFETY: timerfd_create takes two numbers and returns one.
        let fd =
            unsafe { libc::timerfd_create(libc::CLOCK_MONOTONIC, libc::TFD_NONBLOCK | libc::TFD_CLOEXEC) };
        if fd < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new, so the file is its only owner and keeps it open while it is registered.
        let timer = unsafe { AsyncFd::register_with_interest(File::from_raw_fd(fd), Interest::READABLE) }?;
        let tick = libc::timespec { tv_sec: 0, tv_nsec: TICK.subsec_nanos().into() };
        let (setting, start) = (libc::itimerspec { it_interval: tick, it_value: tick }, Instant::now());
        // SAFETY: the setting outlives the call, and the pointer for the old setting may be null.
        if unsafe { libc::timerfd_settime(fd, 0, &setting, std::ptr::null_mut()) } < 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(Self { timer, start, passed: 0 })
    }

    /// Waits for the tick at which the message with this index is due, unless that has passed, and returns its time.
    pub async fn due(&mut self, index: u64, per_second: u32) -> io::Result<Instant> {
        let tick = index * 1000 / u64::from(per_second);
        while self.passed < tick {
            let mut expirations = [0; 8];
            self.timer.async_io(Interest::READABLE, |mut timer| timer.read_exact(&mut expirations)).await?;
            self.passed += u64::from_ne_bytes(expirations);
        }
        Ok(self.start + TICK * tick as u32)
    }
}
