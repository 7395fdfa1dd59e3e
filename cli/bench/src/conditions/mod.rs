//! Slow syncs and a slow network that are the same for every broker, whatever its language.
//!
//! Both apply to the calling thread and to every thread and process that it starts afterwards, and cannot be undone.
//! A thread of this process holds each sync or packet back, so the brokers need no setting, library or proxy.

mod network;
mod syncs;

use std::collections::VecDeque;
use std::io;
use std::os::fd::RawFd;
use std::time::{Duration, Instant};

pub use network::delay_loopback;
pub use syncs::SlowSyncs;

/// A source of things that are held back.
trait Held: Send + 'static {
    type Item;
    /// Readable when `take` has something.
    fn descriptor(&self) -> RawFd;
    /// Returns an item with its delay. The delay of later items must not be shorter, unless they may wait.
    fn take(&mut self) -> io::Result<Option<(Self::Item, Duration)>>;
    fn release(&mut self, item: Self::Item);
}

/// Runs until the process ends. Without it the brokers would hang, so an error ends the process.
fn hold_back<H: Held>(mut source: H) {
    // SAFETY: both calls take only numbers. Without privileges the second fails, and delays are less exact under load.
    unsafe {
        libc::prctl(libc::PR_SET_TIMERSLACK, 1 as libc::c_ulong);
        libc::setpriority(libc::PRIO_PROCESS, 0, -20);
    }
    let mut held = VecDeque::<(Instant, H::Item)>::new();
    let mut step = || -> io::Result<()> {
        let wait = held.front().map(|(due, _)| due.saturating_duration_since(Instant::now()));
        if is_readable_within(source.descriptor(), wait)?
            && let Some((item, delay)) = source.take()?
        {
            held.push_back((Instant::now() + delay, item));
        }
        while held.front().is_some_and(|(due, _)| *due <= Instant::now()) {
            held.pop_front().into_iter().for_each(|(_, item)| source.release(item));
        }
        Ok(())
    };
    loop {
        match step() {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => {
                tracing::error!(%error, "cannot delay syncs or packets any longer");
                std::process::exit(1);
            }
            _ => {}
        }
    }
}

fn is_readable_within(fd: RawFd, wait: Option<Duration>) -> io::Result<bool> {
    let wait = wait.unwrap_or(Duration::from_secs(3600));
    let timeout = libc::timespec { tv_sec: wait.as_secs() as _, tv_nsec: wait.subsec_nanos().into() };
    let mut polled = libc::pollfd { fd, events: libc::POLLIN, revents: 0 };
    // SAFETY: both structures outlive the call, and the signal mask may be null.
    checked(unsafe { libc::ppoll(&mut polled, 1, &timeout, std::ptr::null()) })?;
    if polled.revents & libc::POLLHUP != 0 {
        // Every thread that was slowed has ended.
        loop {
            std::thread::park();
        }
    }
    Ok(polled.revents != 0)
}

fn checked(returned: libc::c_int) -> io::Result<libc::c_int> {
    if returned < 0 { Err(io::Error::last_os_error()) } else { Ok(returned) }
}
