//! Verifies the whole log once per interval, so that corruption in cold data is found while the other replicas
//! still have an intact copy. A finding ends the replica (`rot`).
//!
//! The pace follows from the size of the log, in pieces so small that they are not felt. A pass covers the entries
//! that are applied when it begins. A start continues an unfinished pass, and otherwise begins a new one.
//!
//! The file `scrub` exists during a long pass. It is never synced: without it, the pass begins again.
//!
//! ```text
//! offset size field
//!      0    8 index of the last verified entry
//!      8    8 index of the last entry of the pass
//!     16    4 CRC32C of bytes 0..16
//! ```

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::LogIndex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::frame::{u32_at, u64_at};
use crate::io::Disk;
use crate::offload::Offload;
use crate::position::LogPosition;
use crate::raft::state_machine::ApplyProgress;
use crate::store::LogStore;

pub(super) const FILE_NAME: &str = "scrub";
const CRC_AT: usize = 16;
/// A small log is not stretched over the whole time.
const BYTES_PER_S_MIN: u64 = 1 << 20;
const PIECES_PER_S: u64 = 4;
const PAUSE: Duration = Duration::from_millis(1000 / PIECES_PER_S);
/// The position is stored this often in an interval, and at least every [`SAVE_INTERVAL_MAX`].
const SAVES_PER_INTERVAL: u32 = 16;
const SAVE_INTERVAL_MAX: Duration = Duration::from_secs(600);

#[derive(Clone)]
pub(super) struct Scrub {
    pub(super) store: LogStore,
    pub(super) progress: Arc<ApplyProgress>,
    pub(super) disk: Arc<dyn Disk>,
    pub(super) file: PathBuf,
    pub(super) offload: Offload,
    /// Zero: never.
    pub(super) interval: Duration,
}

impl Scrub {
    pub(super) async fn run(self, mut stopping: watch::Receiver<bool>) {
        if self.interval.is_zero() {
            return;
        }
        tokio::select! {
            biased;
            _ = stopping.wait_for(|stopping| *stopping) => {}
            () = self.repeat() => {}
        }
    }

    async fn repeat(&self) {
        // The end of the log may never be committed, so the replay is over at the last known commit.
        let committed = self.store.read_committed().unwrap_or_default().index;
        while self.progress.is_replaying() && self.progress.applied() < Some(committed) {
            sleep(PAUSE).await;
        }
        match self.on_disk(Self::load).await {
            Ok((from, last)) => self.pass(from, Some(last).min(self.progress.applied())).await,
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(file = %self.file.display(), %error, "the log scrub starts over");
            }
        }
        loop {
            let next = Instant::now() + self.interval;
            self.pass(None, self.progress.applied()).await;
            sleep_until(next).await;
        }
    }

    async fn pass(&self, from: Option<LogPosition>, last: Option<LogIndex>) {
        let (group, Some(last)) = (self.store.identity().group, last) else { return };
        match self.verify(from, last).await {
            Ok(0) => {}
            Ok(bytes) => tracing::info!(%group, bytes, "the log scrub found no corruption"),
            Err(error) => tracing::error!(%group, %error, "scrubbing the log"),
        }
        // A file that stays only makes the next start repeat the end of this pass.
        let _ = self.on_disk(|scrub| scrub.disk.remove(&scrub.file)).await;
    }

    async fn verify(&self, mut from: Option<LogPosition>, last: LogIndex) -> io::Result<u64> {
        let (mut bytes, mut saved_at) = (0, Instant::now());
        loop {
            let log_bytes = self.store.physical_end().get().saturating_sub(self.store.physical_start().get());
            let pace = log_bytes / self.interval.as_secs().max(1);
            let piece = pace.max(BYTES_PER_S_MIN) / PIECES_PER_S;
            let seen = self.store.beside(move |store| store.scrub(from, last, piece)).await?;
            bytes += seen.bytes;
            let Some(next) = seen.next else { return Ok(bytes) };
            from = Some(next);
            let is_due = saved_at.elapsed() >= SAVE_INTERVAL_MAX.min(self.interval / SAVES_PER_INTERVAL);
            if let Some(verified) = next.last.filter(|_| is_due) {
                saved_at = Instant::now();
                if let Err(error) = self.on_disk(move |scrub| scrub.save(verified.index, last)).await {
                    tracing::warn!(file = %self.file.display(), %error, "failed to store the position of the log scrub");
                }
            }
            sleep(PAUSE).await;
        }
    }

    fn save(&self, verified: LogIndex, last: LogIndex) -> io::Result<()> {
        let mut bytes = [verified, last].map(|index| index.get().to_le_bytes()).concat();
        bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
        // In place, so that neither a crash nor a full disk leaves it empty.
        self.disk.open(&self.file).or_else(|_| self.disk.create(&self.file))?.write_at(&bytes, 0)
    }

    /// Where the stored pass continues, unless that entry was released, and where it ends.
    fn load(&self) -> io::Result<(Option<LogPosition>, LogIndex)> {
        let mut bytes = [0; CRC_AT + 4];
        self.disk.open(&self.file)?.read_at(&mut bytes, 0)?;
        if crc32c::crc32c(&bytes[..CRC_AT]) != u32_at(&bytes, CRC_AT) {
            return Err(io::Error::other("the file is damaged: its checksum does not match"));
        }
        let verified = self.store.boundary_at(LogIndex(u64_at(&bytes, 0))).map_err(io::Error::other)?;
        Ok((verified.map(LogPosition::from), LogIndex(u64_at(&bytes, 8))))
    }

    async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let scrub = self.clone();
        self.offload.run(move || work(&scrub)).await
    }
}
