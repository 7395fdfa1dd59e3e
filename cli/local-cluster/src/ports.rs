//! Free TCP ports for children. They lie below the range from which the kernel takes the local
//! ports of outgoing connections, or a connection could take one between its choice and its use.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::sync::{Mutex, PoisonError};

use anyhow::{Context as _, bail};

const FIRST: u16 = 15_000;
const LAST: u16 = 32_000;

/// Of the ports that this process has handed out. Nothing listens on such a port before its child starts, or after
/// it was killed; the UDP port of the same number tells this process and all others that it is taken.
static CLAIMS: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

pub fn free_ports(count: usize) -> anyhow::Result<Vec<u16>> {
    let ports: Vec<u16> = candidates(LAST).filter(|port| claim([*port])).take(count).collect();
    if ports.len() < count {
        bail!("fewer than {count} free ports between {FIRST} and {LAST}");
    }
    Ok(ports)
}

/// Makes all ports of this process available again. None of its clusters may still exist.
pub fn release_ports() {
    CLAIMS.lock().unwrap_or_else(PoisonError::into_inner).clear();
}

/// Ports for clients of RocketMQ 4, of which the first broker group's is named and the others follow from it.
pub(crate) fn free_group_ports(groups: u32) -> anyhow::Result<u16> {
    let end = LAST - 10 * u16::try_from(groups)?;
    let lowest = candidates(end).find(|lowest| claim(group_ports(lowest + 2, groups)));
    Ok(lowest.with_context(|| format!("no free ports for {groups} broker groups"))? + 2)
}

/// The RocketMQ 4 ports of the broker groups. Each has a second one below it, for old clients.
pub(crate) fn group_ports(first: u16, groups: u32) -> impl Iterator<Item = u16> {
    (first..u16::MAX).step_by(10).take(groups as usize).flat_map(|port| [port - 2, port])
}

/// Each process begins at a place of its own, so it seldom takes what another one's children have just left.
fn candidates(end: u16) -> impl Iterator<Item = u16> {
    let start = FIRST + (std::process::id() as u16).wrapping_mul(7_919) % (end - FIRST);
    (start..end).chain(FIRST..start)
}

/// Takes all of them, or none.
pub(crate) fn claim(ports: impl IntoIterator<Item = u16>) -> bool {
    let claim_one = |port| UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok().filter(|_| can_listen(port));
    let Some(claims) = ports.into_iter().map(claim_one).collect::<Option<Vec<_>>>() else { return false };
    CLAIMS.lock().unwrap_or_else(PoisonError::into_inner).extend(claims);
    true
}

pub(crate) fn can_listen(port: u16) -> bool {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_port_is_handed_out_once_and_can_be_bound() {
        let mut ports = free_ports(20).unwrap();
        ports.extend(free_ports(20).unwrap());
        assert_eq!(ports.iter().collect::<BTreeSet<_>>().len(), 40);
        for port in ports {
            TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
            assert!(
                UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_err(),
                "another process would take {port}"
            );
        }
    }
}
