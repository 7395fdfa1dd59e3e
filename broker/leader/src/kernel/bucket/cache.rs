//! Downloaded blocks of objects, in memory. A block is verified before it enters, and the oldest one leaves first.
//!
//! A download is a task of its own. It outlives the request that started it, so a client with a short deadline makes
//! progress too, and concurrent readers share it. A failed download is remembered for [`RETRY_AFTER`].

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use ledgermq_common::{GroupId, QueueId};
use ledgermq_state::{ObjectCache, ObjectRef, TopicId};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

use super::misses::{self, Miss};
use super::{Buckets, OBJECTS};

const LOG_TARGET: &str = log_target!("tiering");

const BLOCK_PAGES: u64 = 4;
const BLOCK_BYTES: u64 = BLOCK_PAGES * ObjectRef::PAGE_CONTENT_BYTES;
/// Of one request to the bucket.
const DOWNLOAD_BLOCKS_MAX: usize = 128;
const DOWNLOADS_MAX: usize = 32;
const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// A failure is reported for so long, unless a later download of the same object succeeds.
const FAILURE_SHOWN: Duration = Duration::from_secs(300);
const READ_AHEAD_BYTES: Range<u64> = 128 * 1024..8 * 1024 * 1024;
/// Read-ahead takes at most this part of the cache.
const READ_AHEAD_PART: u64 = 4;
/// A queue that is not read for so long begins with the least read-ahead again.
const READER_IDLE: Duration = Duration::from_secs(10);

/// The checksum of an object, and the number of a block.
pub(super) type BlockKey = (u64, u64);

/// Resolves to the blocks that it was for.
pub(super) type Download = Shared<BoxFuture<'static, Result<Arc<[(BlockKey, Bytes)]>, Arc<str>>>>;

#[derive(Debug)]
pub struct BlockCache {
    pub(crate) buckets: Arc<dyn Buckets>,
    bytes_max: u64,
    runtime: Handle,
    turns: Semaphore,
    blocks: Mutex<Blocks>,
    /// When each queue was last read, and how much of it.
    readers: Mutex<Readers>,
}

#[derive(Debug, Default)]
struct Blocks {
    slots: BTreeMap<BlockKey, Slot>,
    /// The ready ones, oldest first.
    ready: VecDeque<BlockKey>,
    awaited: u64,
}

#[derive(Debug)]
enum Slot {
    Ready(Bytes),
    Awaited(Download),
}

#[derive(Debug, Default)]
struct Readers {
    queues: BTreeMap<(GroupId, TopicId, QueueId), (Instant, u64)>,
    swept_at: Option<Instant>,
}

impl BlockCache {
    /// Call it within the runtime that is to download.
    pub fn new(buckets: Arc<dyn Buckets>, bytes_max: u64) -> Arc<Self> {
        let (runtime, turns) = (Handle::current(), Semaphore::new(DOWNLOADS_MAX));
        Arc::new(Self {
            buckets,
            bytes_max,
            runtime,
            turns,
            blocks: Mutex::default(),
            readers: Mutex::default(),
        })
    }

    pub fn bytes(&self) -> u64 {
        self.blocks.lock().ready.len() as u64 * BLOCK_BYTES
    }

    fn finish(&self, keys: &[BlockKey], downloaded: &[(BlockKey, Bytes)]) {
        let blocks = &mut *self.blocks.lock();
        blocks.awaited -= keys.len() as u64;
        keys.iter().for_each(|key| drop(blocks.slots.remove(key)));
        blocks.slots.extend(downloaded.iter().map(|(key, bytes)| (*key, Slot::Ready(bytes.clone()))));
        blocks.ready.extend(downloaded.iter().map(|(key, _)| *key));
        let excess = blocks.ready.len().saturating_sub((self.bytes_max / BLOCK_BYTES) as usize);
        blocks.ready.drain(..excess).for_each(|key| drop(blocks.slots.remove(&key)));
    }

    async fn fetch(
        &self,
        object: &ObjectRef,
        blocks: Range<u64>,
    ) -> Result<Arc<[(BlockKey, Bytes)]>, String> {
        let _turn = self.turns.acquire().await;
        let position = |block: u64| (block * BLOCK_PAGES * ObjectRef::PAGE_BYTES).min(object.stored_bytes());
        let (range, name) =
            (position(blocks.start)..position(blocks.end), format!("{OBJECTS}/{}", object.name()));
        let pages = self.buckets.get(&object.location, &name, range.clone(), object.stored_bytes()).await?;
        let damaged = |why: &str| format!("{}/{name} is damaged: {why}", object.location);
        if pages.len() as u64 != range.end - range.start {
            return Err(damaged("the bucket returned only a part of it"));
        }
        let verify = |(block, pages): (u64, &[u8])| {
            let content = object.content_of(block * BLOCK_PAGES, pages).map_err(|why| damaged(&why))?;
            Ok::<_, String>(((object.checksum, block), Bytes::from(content)))
        };
        blocks.zip(pages.chunks((BLOCK_PAGES * ObjectRef::PAGE_BYTES) as usize)).map(verify).collect()
    }
}

/// The cache as one replica uses it.
#[derive(Debug)]
pub(crate) struct GroupCache {
    me: Weak<Self>,
    group: GroupId,
    shared: Arc<BlockCache>,
    pub(crate) downloads: AtomicU64,
    pub(crate) downloaded_bytes: AtomicU64,
    pub(crate) failed_downloads: AtomicU64,
    /// The last failure, with its time and the checksum of its object.
    failure: Mutex<Option<(Instant, u64, Arc<str>)>>,
}

impl GroupCache {
    pub(crate) fn new(group: GroupId, shared: &Arc<BlockCache>) -> Arc<Self> {
        let (downloads, downloaded_bytes, failed_downloads, failure) = Default::default();
        let shared = Arc::clone(shared);
        Arc::new_cyclic(|me| Self {
            me: me.clone(),
            group,
            shared,
            downloads,
            downloaded_bytes,
            failed_downloads,
            failure,
        })
    }

    pub(crate) fn recent_failure(&self) -> Option<String> {
        let failure = self.failure.lock();
        failure.as_ref().filter(|(at, ..)| at.elapsed() < FAILURE_SHOWN).map(|(.., why)| why.to_string())
    }

    fn note(&self, object: &ObjectRef, downloaded: Result<usize, &Arc<str>>) {
        self.downloads.fetch_add(1, Ordering::Relaxed);
        let mut failure = self.failure.lock();
        match downloaded {
            Ok(blocks) => {
                self.downloaded_bytes
                    .fetch_add(blocks as u64 * BLOCK_PAGES * ObjectRef::PAGE_BYTES, Ordering::Relaxed);
                failure.take_if(|(_, of, _)| *of == object.checksum);
            }
            Err(error) => {
                self.failed_downloads.fetch_add(1, Ordering::Relaxed);
                if failure.as_ref().is_none_or(|(at, ..)| at.elapsed() >= RETRY_AFTER) {
                    tracing::error!(target: LOG_TARGET, group = %self.group, %error, "evicted messages cannot be downloaded");
                    *failure = Some((Instant::now(), object.checksum, Arc::clone(error)));
                }
            }
        }
    }

    /// Starts downloads for those of the blocks that are neither there nor on their way.
    fn request(&self, blocks: &mut Blocks, object: &Arc<ObjectRef>, wanted: Range<u64>) {
        let Some(me) = self.me.upgrade() else { return };
        let absent =
            wanted.map(|block| (object.checksum, block)).filter(|key| !blocks.slots.contains_key(key));
        let absent = Vec::from_iter(absent);
        for run in absent.chunk_by(|a, b| a.1 + 1 == b.1).flat_map(|run| run.chunks(DOWNLOAD_BLOCKS_MAX)) {
            let task = self.shared.runtime.spawn(Arc::clone(&me).download(Arc::clone(object), run.to_vec()));
            let download = task.map(|ended| ended.unwrap_or_else(|_| Err("the node is stopping".into())));
            let download = download.boxed().shared();
            blocks.slots.extend(run.iter().map(|key| (*key, Slot::Awaited(download.clone()))));
            blocks.awaited += run.len() as u64;
        }
    }

    async fn download(
        self: Arc<Self>,
        object: Arc<ObjectRef>,
        keys: Vec<BlockKey>,
    ) -> Result<Arc<[(BlockKey, Bytes)]>, Arc<str>> {
        let blocks = keys[0].1..keys[0].1 + keys.len() as u64;
        let late = |_| {
            Err(format!("{} did not respond within {} s", object.location.url, DOWNLOAD_TIMEOUT.as_secs()))
        };
        let downloaded =
            timeout(DOWNLOAD_TIMEOUT, self.shared.fetch(&object, blocks)).await.unwrap_or_else(late);
        let downloaded = downloaded.map_err(Arc::<str>::from);
        self.note(&object, downloaded.as_ref().map(|blocks| blocks.len()));
        match &downloaded {
            Ok(blocks) => self.shared.finish(&keys, blocks),
            Err(_) => drop(tokio::spawn(async move {
                sleep(RETRY_AFTER).await;
                self.shared.finish(&keys, &[]);
            })),
        }
        downloaded
    }

    fn block(&self, object: &Arc<ObjectRef>, block: u64, range: &Range<u64>) -> Option<Bytes> {
        let key = (object.checksum, block);
        if let Some(bytes) = misses::pinned(key) {
            return Some(bytes);
        }
        let mut blocks = self.shared.blocks.lock();
        if !blocks.slots.contains_key(&key) && misses::is_tracked() {
            self.request(&mut blocks, object, blocks_of(range));
        }
        match blocks.slots.get(&key)? {
            Slot::Ready(bytes) => {
                misses::pin(key, bytes);
                Some(bytes.clone())
            }
            Slot::Awaited(download) => {
                misses::record(Miss {
                    object: Arc::clone(object),
                    range: range.clone(),
                    download: download.clone(),
                });
                None
            }
        }
    }
}

fn blocks_of(range: &Range<u64>) -> Range<u64> {
    range.start / BLOCK_BYTES..range.end.div_ceil(BLOCK_BYTES)
}

impl ObjectCache for GroupCache {
    fn read(&self, object: &Arc<ObjectRef>, range: Range<u64>) -> Option<Bytes> {
        let blocks = if range.is_empty() { 0..0 } else { blocks_of(&range) };
        let part = |block: u64| {
            let (bytes, start) = (self.block(object, block, &range)?, block * BLOCK_BYTES);
            Some(bytes.slice(
                range.start.saturating_sub(start) as usize..(range.end - start).min(BLOCK_BYTES) as usize,
            ))
        };
        // Every missing part is recorded, so that one wait is enough.
        let mut parts: Vec<Bytes> = Vec::from_iter(blocks.map(part)).into_iter().collect::<Option<_>>()?;
        if parts.len() == 1 { parts.pop() } else { Some(parts.concat().into()) }
    }

    fn prefetch(&self, object: &Arc<ObjectRef>, range: Range<u64>) {
        let mut blocks = self.shared.blocks.lock();
        if misses::is_tracked() && blocks.awaited * BLOCK_BYTES < self.shared.bytes_max / READ_AHEAD_PART {
            self.request(&mut blocks, object, blocks_of(&range));
        }
    }

    fn read_ahead_bytes(&self, (topic, queue): (TopicId, QueueId), bytes: u64) -> u64 {
        let (readers, now) = (&mut *self.shared.readers.lock(), Instant::now());
        if readers.swept_at.is_none_or(|at| now - at >= READER_IDLE) {
            readers.queues.retain(|_, (at, _)| now - *at < READER_IDLE);
            readers.swept_at = Some(now);
        }
        let (at, read) = readers.queues.entry((self.group, topic, queue)).or_insert((now, 0));
        (*at, *read) = (now, *read + bytes);
        let wanted = *read * 4;
        let share = self.shared.bytes_max / READ_AHEAD_PART / readers.queues.len() as u64;
        wanted.min(share).clamp(READ_AHEAD_BYTES.start, READ_AHEAD_BYTES.end)
    }
}
