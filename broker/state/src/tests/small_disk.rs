//! A disk of some MiB that can be filled, freed and made larger: a tmpfs.

use std::fs::File;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::fs::FallocateFlags;
use tempfile::TempDir;

pub struct SmallDisk(TempDir);

impl SmallDisk {
    /// `None` where it cannot be had: it needs root, which CI has.
    pub fn mount(size_mib: u64) -> Option<Self> {
        let is_root = std::fs::metadata("/proc/self").expect("a process").uid() == 0;
        assert!(is_root || std::env::var_os("CI").is_none(), "CI runs as root");
        if !is_root {
            eprintln!("not run: needs root");
            return None;
        }
        let disk = Self(tempfile::tempdir().expect("a temporary directory"));
        disk.mount_with(&format!("size={size_mib}m"));
        Some(disk)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn resize(&self, size_mib: u64) {
        self.mount_with(&format!("remount,size={size_mib}m"));
    }

    fn mount_with(&self, options: &str) {
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", options, "tmpfs"]).arg(self.path());
        assert!(mount.status().expect("mount runs").success(), "{options}");
    }

    fn ballast(&self) -> PathBuf {
        self.path().join("ballast")
    }

    /// Somebody else takes all that is free.
    pub fn fill(&self) {
        self.fill_but(0);
    }

    /// ... or all but so much.
    pub fn fill_but(&self, left_bytes: u64) {
        let ballast = File::create(self.ballast()).expect("a file");
        for attempts_left in (0..100).rev() {
            let free = rustix::fs::statvfs(self.path()).expect("a disk");
            let bytes = (free.f_bavail * free.f_frsize).saturating_sub(left_bytes);
            if bytes == 0 {
                return;
            }
            match rustix::fs::fallocate(&ballast, FallocateFlags::empty(), 0, bytes) {
                // A running broker has taken some of the space meanwhile.
                Err(rustix::io::Errno::NOSPC) if attempts_left > 0 => ballast.set_len(0).expect("emptied"),
                filled => return filled.expect("room"),
            }
        }
    }

    pub fn free(&self) {
        std::fs::remove_file(self.ballast()).expect("it was filled");
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Whoever still has a file open there keeps it, and nobody else sees it.
        let _ = Command::new("umount").arg("--lazy").arg(self.path()).status();
    }
}
