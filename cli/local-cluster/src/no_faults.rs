//! Replaces `faults.rs` without the feature `faults`: a plan with a faulty disk or network fails to start.

use std::net::Ipv4Addr;
use std::os::fd::RawFd;

use crate::{ClusterPlan, Member};

const DISABLED: &str = "this build has no fault injection; enable the feature `faults` of ledgermq-cluster";

pub enum DiskProcess {}
pub enum Network {}

pub fn start_disk(_: &ClusterPlan, _: Member) -> anyhow::Result<DiskProcess> {
    anyhow::bail!(DISABLED)
}

pub fn heal_disk(disk: &mut DiskProcess) -> anyhow::Result<()> {
    match *disk {}
}

pub fn enter(_namespace: RawFd) -> std::io::Result<()> {
    Err(std::io::ErrorKind::Unsupported.into())
}

impl Network {
    pub fn start(_hosts: usize, _seed: u64) -> anyhow::Result<Self> {
        anyhow::bail!(DISABLED)
    }

    pub fn address(&self, _host: usize) -> Ipv4Addr {
        match *self {}
    }

    pub fn namespace(&self, _host: usize) -> RawFd {
        match *self {}
    }
}
