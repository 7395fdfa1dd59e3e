//! A seccomp filter stops `fsync`, `fdatasync` and `msync`, and each continues after the delay. Concurrent syncs wait
//! concurrently, as on a network disk. Writes to a file that was opened with `O_SYNC` are not delayed.

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use anyhow::Context as _;

use super::{Held, checked, hold_back};

/// The delay is off at first, so that clusters start at full speed.
#[derive(Clone, Default)]
pub struct SlowSyncs(Arc<Switch>);

#[derive(Default)]
struct Switch {
    is_on: AtomicBool,
    delayed: AtomicU64,
}

impl SlowSyncs {
    pub fn install(delay: Duration) -> anyhow::Result<Self> {
        let (this, (sender, receiver)) = (Self::default(), mpsc::channel());
        // The thread starts first, so that it has no filter itself.
        std::thread::Builder::new()
            .name("slow-syncs".to_owned())
            .spawn(move || receiver.recv().map(hold_back::<Syncs>))?;
        let listener = filter_syncs().context("cannot intercept syncs; that needs seccomp and Linux 5.19")?;
        sender
            .send(Syncs { listener, delay, switch: Arc::clone(&this.0) })
            .ok()
            .context("the thread ended")?;
        Ok(this)
    }

    pub fn switch_on(&self) {
        self.0.is_on.store(true, Relaxed);
    }

    /// Returns the number of syncs that were delayed since it was switched on.
    pub fn switch_off(&self) -> u64 {
        self.0.is_on.store(false, Relaxed);
        self.0.delayed.swap(0, Relaxed)
    }
}

fn filter_syncs() -> io::Result<OwnedFd> {
    let instruction = |code: u32, jt, k| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let skip_if =
        |call: libc::c_long, skipped| instruction(libc::BPF_JMP | libc::BPF_JEQ, skipped, call as u32);
    let mut instructions = [
        // The number of the system call.
        instruction(libc::BPF_LD | libc::BPF_ABS, 0, 0),
        skip_if(libc::SYS_fsync, 3),
        skip_if(libc::SYS_fdatasync, 2),
        skip_if(libc::SYS_msync, 1),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_USER_NOTIF),
    ];
    let program = libc::sock_fprog { len: instructions.len() as u16, filter: instructions.as_mut_ptr() };
    // A signal must not restart the wait, and the filter must not turn on mitigations that slow the processor.
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
        | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV
        | libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    let [on, unused]: [libc::c_ulong; 2] = [1, 0];
    // SAFETY: the program outlives the call, and the descriptor that it returns is new.
    unsafe {
        checked(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, on, unused, unused, unused))?;
        let fd = libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &raw const program);
        Ok(OwnedFd::from_raw_fd(checked(fd as libc::c_int)?))
    }
}

struct Syncs {
    listener: OwnedFd,
    delay: Duration,
    switch: Arc<Switch>,
}

impl Held for Syncs {
    /// The id of the notification.
    type Item = u64;

    fn descriptor(&self) -> RawFd {
        self.listener.as_raw_fd()
    }

    fn take(&mut self) -> io::Result<Option<(u64, Duration)>> {
        // SAFETY: the structure consists of numbers, and the kernel requires zeros.
        let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the request writes one such structure.
        match checked(unsafe { libc::ioctl(self.descriptor(), libc::SECCOMP_IOCTL_NOTIF_RECV, &mut call) }) {
            // The caller was killed or interrupted.
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
            Ok(_) if self.switch.is_on.load(Relaxed) => {
                self.switch.delayed.fetch_add(1, Relaxed);
                Ok(Some((call.id, self.delay)))
            }
            Ok(_) => Ok(Some((call.id, Duration::ZERO))),
        }
    }

    fn release(&mut self, id: u64) {
        let flags = libc::SECCOMP_USER_NOTIF_FLAG_CONTINUE as u32;
        let mut response = libc::seccomp_notif_resp { id, val: 0, error: 0, flags };
        // SAFETY: the request reads one such structure. It fails only if the caller has been killed.
        unsafe { libc::ioctl(self.descriptor(), libc::SECCOMP_IOCTL_NOTIF_SEND, &mut response) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_syncs_of_a_child_process_are_delayed_only_while_the_switch_is_on() {
        let slowed = std::thread::spawn(|| {
            let slow = SlowSyncs::install(Duration::from_millis(1)).unwrap();
            let file = concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml");
            let sync = |option| {
                assert!(std::process::Command::new("sync").args([option, file]).status().unwrap().success());
            };
            sync("--");
            slow.switch_on();
            sync("--");
            sync("--data");
            slow.switch_off()
        });
        assert_eq!(slowed.join().unwrap(), 2);
    }
}
