//! A network namespace in which every packet to a loopback address leaves through a TUN device, and comes back after
//! half the round trip. So the delay lies between any two processes: among the nodes, and before their clients.
//!
//! The namespace has no other interface and no name, and ends with its last process.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, RawFd};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::{Held, checked, hold_back};

const DEVICE: &str = "delay";
const PACKET_BYTES_MAX: usize = 65_535;
/// A packet that a process sends has the input interface `lo`. One that comes back has not, and is delivered.
const ROUTING: [&str; 6] = [
    "link set lo up",
    "link set delay mtu 65535 txqueuelen 10000 up",
    "route add 127.0.0.0/8 dev delay src 127.0.0.1 table 100",
    "rule add pref 1 iif lo lookup 100",
    "rule add pref 2 lookup local",
    "rule del pref 0",
];

pub fn delay_loopback(round_trip: Duration) -> anyhow::Result<()> {
    // SAFETY: the call takes only a number.
    checked(unsafe { libc::unshare(libc::CLONE_NEWNET) })
        .context("cannot create a network namespace; that needs root")?;
    let device = open_device().context("cannot create a device with /dev/net/tun")?;
    for setting in ["route_localnet", "accept_local"] {
        let path = format!("/proc/sys/net/ipv4/conf/{DEVICE}/{setting}");
        std::fs::write(&path, "1").with_context(|| format!("cannot write {path}"))?;
    }
    for line in ROUTING {
        let output =
            Command::new("ip").args(line.split(' ')).output().context("cannot run ip; install iproute2")?;
        ensure!(output.status.success(), "ip {line}: {}", String::from_utf8_lossy(&output.stderr).trim());
    }
    let packets = Packets { device, delay: round_trip / 2, buffer: vec![0; PACKET_BYTES_MAX] };
    std::thread::Builder::new().name("slow-network".to_owned()).spawn(|| hold_back(packets))?;
    Ok(())
}

fn open_device() -> io::Result<File> {
    let device = File::options().read(true).write(true).open("/dev/net/tun")?;
    // SAFETY: the structure consists of numbers and a pointer that may be null.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    request.ifr_name.iter_mut().zip(DEVICE.bytes()).for_each(|(to, byte)| *to = byte as libc::c_char);
    request.ifr_ifru.ifru_flags = (libc::IFF_TUN | libc::IFF_NO_PI) as libc::c_short;
    // SAFETY: the request reads and writes one such structure.
    checked(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &mut request) })?;
    Ok(device)
}

struct Packets {
    device: File,
    delay: Duration,
    buffer: Vec<u8>,
}

impl Held for Packets {
    type Item = Vec<u8>;

    fn descriptor(&self) -> RawFd {
        self.device.as_raw_fd()
    }

    fn take(&mut self) -> io::Result<Option<(Vec<u8>, Duration)>> {
        let bytes = self.device.read(&mut self.buffer)?;
        Ok(Some((self.buffer[..bytes].to_vec(), self.delay)))
    }

    fn release(&mut self, packet: Vec<u8>) {
        if let Err(error) = self.device.write_all(&packet) {
            tracing::warn!(%error, "a delayed packet was lost");
        }
    }
}
