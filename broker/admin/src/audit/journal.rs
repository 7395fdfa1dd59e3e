//! Events that wait on this broker's disk until the audit log can take them. Each is one synced file.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::audit_log::{Event, LINE_BYTES_MAX, Outcome};
use ledgermq_common::input;
use ledgermq_edge::Edge;
use ledgermq_proto::admin::AppendAuditEvents;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

const FORWARD_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const UNREADABLE_CHARS_MAX: usize = 8 * 1024;

pub struct Journal {
    directory: PathBuf,
    /// The files of the commands that are still running.
    open: watch::Sender<BTreeSet<PathBuf>>,
}

/// A file of the journal. It is forwarded once this is dropped.
pub struct Slot {
    journal: Arc<Journal>,
    path: PathBuf,
}

impl Journal {
    pub fn new(directory: PathBuf) -> Arc<Self> {
        Arc::new(Self { directory, open: watch::Sender::default() })
    }

    /// The names of the files sort by time.
    pub fn slot(self: &Arc<Self>, at_ms: u64) -> Slot {
        let path = self.directory.join(format!("{at_ms:016}-{:016x}.json", rand::random::<u64>()));
        self.open.send_modify(|open| open.extend([path.clone()]));
        Slot { journal: Arc::clone(self), path }
    }

    /// Never returns.
    pub async fn keep_forwarding(&self, edge: &Edge) {
        let (mut open, mut has_warned) = (self.open.subscribe(), false);
        loop {
            open.mark_unchanged();
            match self.forward(edge).await {
                Ok(()) => {
                    has_warned = false;
                    open.changed().await.expect("the journal has the sender");
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        let directory = self.directory.display();
                        tracing::warn!(%directory, %error, "failed to forward the audit journal; will retry");
                    }
                    sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    async fn forward(&self, edge: &Edge) -> io::Result<()> {
        let directory = self.directory.clone();
        for path in spawn_blocking(move || files(&directory)).await?? {
            if self.open.borrow().contains(&path) {
                continue;
            }
            let file = path.clone();
            let events = vec![spawn_blocking(move || read(&file)).await??.to_line()];
            let request = AppendAuditEvents { events, ..AppendAuditEvents::default() };
            let appended =
                edge.metadata().append_audit_events(Instant::now() + FORWARD_TIMEOUT, request).await;
            appended
                .map_err(io::Error::other)?
                .ok_or_else(|| io::Error::other("the feature level is below 4"))?;
            spawn_blocking(move || fs::remove_file(path)).await??;
        }
        Ok(())
    }
}

impl Slot {
    /// Replaces the event of this slot, durably.
    pub async fn write(&self, event: &Event) -> io::Result<()> {
        let (directory, path, line) = (self.journal.directory.clone(), self.path.clone(), event.to_line());
        let write = move || {
            fs::create_dir_all(&directory)?;
            let partial = path.with_extension("partial");
            let mut file = File::create(&partial)?;
            file.write_all(line.as_bytes())?;
            file.sync_all()?;
            fs::rename(partial, path)?;
            directory.ancestors().take(2).try_for_each(|directory| File::open(directory)?.sync_all())
        };
        spawn_blocking(write).await?
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.journal.open.send_modify(|open| open.retain(|path| *path != self.path));
    }
}

fn files(directory: &Path) -> io::Result<BTreeSet<PathBuf>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeSet::new()),
        entries => entries?,
    };
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<io::Result<BTreeSet<_>>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "json"));
    Ok(paths)
}

/// A damaged file becomes an event with its text.
fn read(path: &Path) -> io::Result<Event> {
    let content = input::read_file(path, LINE_BYTES_MAX as u64)?;
    Ok(Event::parse(&content).unwrap_or_else(|error| Event {
        outcome: Some(Outcome::Unknown),
        text: String::from_utf8_lossy(&content).chars().take(UNREADABLE_CHARS_MAX).collect(),
        reason: format!("a file of a broker's audit journal is damaged: {error}"),
        ..Event::default()
    }))
}
