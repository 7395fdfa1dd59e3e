//! Verifies every snapshot and the files that it names, at the start and then once per scrub interval.
//!
//! A damaged snapshot is marked and stays on the disk. The log is never purged up to it, it is never sent,
//! and if it is the newest one the schedule takes another. It is used again once it verifies.

use std::io::{self, Read as _};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::machine::StateMachine;
use crate::offload::Offload;
use crate::snapshot::{SnapshotCatalog, SnapshotFile};

const BYTES_PER_S_MIN: u64 = 4 << 20;
const PIECES_PER_S: u32 = 4;

pub(super) struct SnapshotScrub {
    pub(super) catalog: Arc<SnapshotCatalog>,
    pub(super) machine: Arc<dyn StateMachine>,
    pub(super) offload: Offload,
    /// Zero: only the snapshots that were set aside, at the start.
    pub(super) interval: Duration,
}

impl SnapshotScrub {
    pub(super) async fn run(self, mut stopping: watch::Receiver<bool>) {
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = self.repeat() => {}
        }
    }

    async fn repeat(&self) {
        loop {
            let next = Instant::now() + self.interval;
            let snapshots = self.catalog.newest_first();
            let seconds_each = (self.interval.as_secs() / snapshots.len().max(1) as u64).max(1);
            // The base first. Only indexes are kept: an open file would hold the space of a deleted snapshot.
            let indexes: Vec<_> = snapshots.into_iter().rev().map(|file| file.index()).collect();
            for index in indexes {
                let Some(file) = self.catalog.get(index) else { continue };
                if self.interval.is_zero() && file.damage().is_none() {
                    continue;
                }
                // Damage is logged where the snapshot is marked.
                if let Err(error) = self.verify(&file, seconds_each).await
                    && file.damage().is_none()
                {
                    tracing::error!(%index, %error, "failed to scrub a snapshot");
                }
            }
            if self.interval.is_zero() {
                return;
            }
            sleep_until(next).await;
        }
    }

    async fn verify(&self, file: &SnapshotFile, seconds: u64) -> io::Result<()> {
        let (catalog, machine, opened) = (Arc::clone(&self.catalog), Arc::clone(&self.machine), file.clone());
        let open = move || catalog.verify(&opened).and_then(|()| opened.whole_body(&*machine));
        let (mut body, bytes) = self.offload.run(open).await?;
        let piece = (bytes / seconds).max(BYTES_PER_S_MIN) / u64::from(PIECES_PER_S);
        while self.catalog.get(file.index()).is_some() {
            let read =
                move || io::copy(&mut body.by_ref().take(piece), &mut io::sink()).map(|read| (body, read));
            let (rest, read) = self.offload.run(read).await?;
            if read < piece {
                let (catalog, file) = (Arc::clone(&self.catalog), file.clone());
                let clear = move || {
                    catalog.verified(&file);
                    Ok(())
                };
                return self.offload.run(clear).await;
            }
            body = rest;
            sleep(Duration::from_secs(1) / PIECES_PER_S).await;
        }
        Ok(())
    }
}
