//! The *ballast*: large messages that nobody reads, and that are dead soon after they are stored. They fill the
//! segments of one broker group, so that the few live messages in them must move before the segments can go.
//!
//! So little of the ballast is live at any time that neither the size limit nor a small disk is a reason to delete
//! another message, or to reject sends for long.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use ledgermq_client::proto::admin::{PreviewPurgeRequest, PurgeTopicRequest};
use ledgermq_client::{Client, Message};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

use super::clients::{AFTER_ERROR, attempt};
use super::context::Context;
use super::features::{Feature, Features};
use super::writers::BODY_PREFIX;
use crate::operate::files;
use crate::operate::site::group_name;

/// The least that a broker accepts.
pub const SEGMENT_BYTES: u64 = 32 << 20;
/// Of the size limit.
pub const SEGMENTS_MAX: u64 = 5;
/// How far the log must go into a segment for a snapshot to cover the earlier ones.
pub const OVERHANG_BYTES: u64 = 4 << 20;
const BODY_BYTES: usize = 1 << 20;
/// Between two sends. It keeps the live ballast below half a segment.
const PAUSE: Duration = Duration::from_millis(40);
const IDLE_PAUSE: Duration = Duration::from_millis(250);
const SENDS_PER_PURGE: u64 = 8;
const KEYS: u64 = 4;

pub fn broker_settings(features: &Features) -> Vec<String> {
    let mut settings = Vec::new();
    if features.contains(&Feature::Ballast) {
        settings.push("storage.purge_margin_entries=1000".to_owned());
    }
    if features.contains(&Feature::SizeLimit) {
        settings.push(format!("topics.retention_bytes={}", SEGMENTS_MAX * SEGMENT_BYTES));
    }
    if features.contains(&Feature::SmallDisks) {
        settings.push(format!("storage.log_room_min_bytes={}", SEGMENT_BYTES / 2));
    }
    settings
}

/// The group with the ballast has the space of seven segments, of which the reserves take some, and each other group of two.
pub fn disk_bytes(groups: u32) -> u64 {
    (5 + 2 * u64::from(groups)) * SEGMENT_BYTES
}

/// The least number of segments that a run fills.
pub fn segments_to_fill(context: &Context) -> u64 {
    match (context.has(Feature::SmallDisks), context.has(Feature::SizeLimit)) {
        (true, _) => 8,
        (_, true) => SEGMENTS_MAX + 2,
        _ => 2,
    }
}

/// How the messages of a ballast topic die.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Death {
    Expired,
    Purged,
    Superseded,
}

impl Death {
    pub fn of(context: &Context) -> Vec<Self> {
        let chosen = [(Feature::PurgedBallast, Self::Purged), (Feature::CompactedBallast, Self::Superseded)];
        let chosen = Vec::from_iter(chosen.into_iter().filter(|(it, _)| context.uses(*it)).map(|(_, it)| it));
        if chosen.is_empty() { vec![Self::Expired] } else { chosen }
    }

    pub fn topic(self) -> &'static str {
        match self {
            Self::Expired => "ballast",
            Self::Purged => "purged-ballast",
            Self::Superseded => "compacted-ballast",
        }
    }

    pub fn setting(self) -> Option<&'static str> {
        match self {
            Self::Expired => Some("retention.ms=100"),
            Self::Purged => None,
            Self::Superseded => Some("cleanup.policy=compact"),
        }
    }
}

/// The log of the broker group with the ballast, as its leader last reported it.
#[derive(Default)]
pub struct Segments {
    pub log_start: u64,
    pub log_end: u64,
    /// Why the last send or report failed, if it did.
    pub last_error: String,
    /// By filled segment: the messages of the accounts whose bodies it had uncompressed.
    messages: BTreeMap<u64, BTreeSet<usize>>,
    moved: usize,
}

impl Segments {
    pub fn deleted(&self) -> u64 {
        self.log_start / SEGMENT_BYTES
    }

    /// A segment has *moved* if it was among the first `deleted`, and a reader still got one of its messages.
    pub fn count_moved(&mut self, deleted: u64, was_read: impl Fn(usize) -> bool) {
        let gone = self.messages.range(..deleted);
        self.moved = gone.filter(|(_, numbers)| numbers.iter().copied().any(&was_read)).count();
    }
}

impl fmt::Display for Segments {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} filled, {} moved, {} deleted", self.log_end / SEGMENT_BYTES, self.moved, self.deleted())
    }
}

/// The task that sends the ballast and updates [`Context::segments`]. It ends when this is dropped.
pub struct Ballast {
    pub group: u32,
    sender: Arc<Sender>,
    task: JoinSet<()>,
}

struct Sender {
    context: Arc<Context>,
    client: Client,
    group: String,
    /// Of the group's replicas.
    log_dirs: Vec<PathBuf>,
    /// It sends while the log ends before this.
    goal: AtomicU64,
    turn: Arc<Mutex<()>>,
}

impl Ballast {
    pub fn new(context: &Arc<Context>, client: Client, group: u32, log_dirs: Vec<PathBuf>) -> Self {
        let (context, goal, turn) = (Arc::clone(context), AtomicU64::new(0), Arc::default());
        let sender = Sender { context, client, group: group_name(group), log_dirs, goal, turn };
        Self { group, sender: Arc::new(sender), task: JoinSet::new() }
    }

    /// After the delay, fills all segments of the run but the last.
    pub fn start(&mut self, delay: Duration) {
        let sender = Arc::clone(&self.sender);
        self.fill(segments_to_fill(&sender.context) - 1);
        self.task.spawn(async move {
            sleep(delay).await;
            sender.run().await;
        });
    }

    /// Lets the ballast go on until the log has had that many segments. Returns where the log then ends.
    pub fn fill(&self, segments: u64) -> u64 {
        let end = segments * SEGMENT_BYTES + OVERHANG_BYTES;
        self.sender.goal.fetch_max(end, Ordering::Relaxed);
        end
    }

    /// Nothing is sent while the guard lives.
    pub fn pause(&self) -> impl Future<Output = OwnedMutexGuard<()>> + use<> {
        Arc::clone(&self.sender.turn).lock_owned()
    }

    pub async fn observe(&self) -> anyhow::Result<()> {
        self.sender.observe().await.map(drop)
    }
}

impl Sender {
    async fn run(&self) {
        let (deaths, producer) = (Death::of(&self.context), self.client.producer());
        let (body, mut sent) = (Bytes::from(vec![b'.'; BODY_BYTES]), 0u64);
        loop {
            let turn = self.turn.lock().await;
            let (death, round) = (deaths[sent as usize % deaths.len()], sent / deaths.len() as u64);
            let step = attempt(async {
                if self.observe().await? >= self.goal.load(Ordering::Relaxed) {
                    return Ok(IDLE_PAUSE);
                }
                if death == Death::Purged && round % SENDS_PER_PURGE == 0 {
                    self.purge(death.topic()).await?;
                }
                producer
                    .send(Message::new(death.topic(), body.clone()).key((round % KEYS).to_string()))
                    .await?;
                sent += 1;
                Ok(PAUSE)
            });
            let pause = step.await.unwrap_or_else(|error| {
                self.context.log("ballast", format!("error: {error:#}"));
                self.context.segments.lock().last_error = format!("{error:#}");
                AFTER_ERROR
            });
            drop(turn);
            sleep(pause).await;
        }
    }

    async fn purge(&self, topic: &str) -> anyhow::Result<()> {
        let (admin, topic) = (self.client.admin(), topic.to_owned());
        let preview =
            admin.preview_purge(PreviewPurgeRequest { topic: topic.clone(), ..Default::default() }).await?;
        if !preview.ends.is_empty() {
            admin
                .purge_topic(PurgeTopicRequest { topic, ends: preview.ends, created_ms: preview.created_ms })
                .await?;
        }
        Ok(())
    }

    /// Returns the end of the log.
    async fn observe(&self) -> anyhow::Result<u64> {
        let parts = self.client.admin().show_retention(Default::default()).await?.parts;
        let log = parts.into_iter().find(|part| part.group == self.group).context("no report of the log")?;
        for segment in log.log_start / SEGMENT_BYTES..log.log_end / SEGMENT_BYTES {
            if !self.context.segments.lock().messages.contains_key(&segment) {
                let name = format!("{:020}.log", segment * SEGMENT_BYTES);
                let paths = Vec::from_iter(self.log_dirs.iter().map(|dir| dir.join(&name)));
                let numbers = spawn_blocking(move || paths.iter().find_map(|path| messages_in(path))).await?;
                self.context.segments.lock().messages.insert(segment, numbers.unwrap_or_default());
            }
        }
        let mut segments = self.context.segments.lock();
        // A restore or recovery may have cut the log.
        segments.messages.split_off(&(log.log_end / SEGMENT_BYTES));
        (segments.log_start, segments.log_end) = (log.log_start, log.log_end);
        Ok(log.log_end)
    }
}

/// Returns `None` if this replica does not have the segment, or none of the messages in it.
fn messages_in(segment: &Path) -> Option<BTreeSet<usize>> {
    let (bytes, mut numbers) = (std::fs::read(segment).ok()?, BTreeSet::new());
    let mut rest = &bytes[..];
    while let Some(at) = files::position(rest, BODY_PREFIX) {
        rest = &rest[at + BODY_PREFIX.len()..];
        let digits = rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        numbers.extend(std::str::from_utf8(&rest[..digits]).ok().and_then(|it| it.parse::<usize>().ok()));
    }
    (!numbers.is_empty()).then_some(numbers)
}
