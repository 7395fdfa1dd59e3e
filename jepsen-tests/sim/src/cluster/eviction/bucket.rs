//! A bucket with seeded faults. It also sees the log, so it knows the steps of an eviction and which objects are needed.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use ledgermq_broker::execution::{BlockCache, BucketCall, Buckets, Tiering, TieringSettings};
use ledgermq_common::clock::Clock as _;
use ledgermq_raft_store::AppliedEntry;
use ledgermq_state::{BrokerState, Command, EvictedObject, EvictedObjects, Location, ObjectStatus};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::time::sleep;

use super::{Report, Step};
use crate::cluster::witness::{TrueClock, Witness};
use crate::cluster::{GROUPS, TICK_MS, Victim};

const DELETE_AFTER_MS: u64 = 1_500;
/// Smaller than the objects of a run together, so that it cannot hide the loss of one.
const CACHE_BYTES: u64 = 512 << 10;
/// Each way takes more than a tick, so a crash after a step always precedes the next one.
const ONE_WAY_MS: Range<u64> = 2 * TICK_MS..4 * TICK_MS;
const SLOW_MS: u64 = 700;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    /// The request has no effect.
    Throttled,
    /// It has its effect, and fails.
    ResponseLost,
    Slow,
    /// An upload succeeds, and is stored with a flipped bit.
    Altered,
}

pub struct Bucket {
    witness: Arc<Mutex<Witness>>,
    random: StdRng,
    pub has_faults: bool,
    content: BTreeMap<String, Bytes>,
    /// The objects after the newest entry that any replica has applied, and its index.
    known: Option<(u64, EvictedObjects)>,
    /// The crash that the next such step causes.
    pub armed: Option<(Step, Victim)>,
    pub report: Report,
}

fn key_of(object: &EvictedObject) -> String {
    format!("{}/objects/{}", object.at.location, object.at.name())
}

impl Bucket {
    pub fn new(seed: u64, witness: &Arc<Mutex<Witness>>) -> Self {
        Self {
            witness: Arc::clone(witness),
            random: StdRng::seed_from_u64(seed),
            has_faults: true,
            content: BTreeMap::new(),
            known: None,
            armed: None,
            report: Report::default(),
        }
    }

    /// The node has just completed this step.
    pub fn step(&mut self, step: Step, node: usize) {
        let Some((_, victim)) = self.armed.take_if(|(armed, _)| *armed == step) else { return };
        self.report.crashes.push(step);
        self.witness.lock().victims = if victim == Victim::All { GROUPS[0].1.into() } else { vec![node] };
    }

    pub fn applied(&mut self, node: usize, entry: &AppliedEntry, state: &BrokerState) {
        let index = entry.id.index.get();
        if self.known.as_ref().is_some_and(|(known, _)| *known >= index) {
            return;
        }
        let unused_before = self.objects(ObjectStatus::Unused).count();
        self.known = Some((index, state.evicted_objects()));
        let step = match Command::required_level(&entry.payload).expect("a command").command {
            "ReserveObjects" => Step::Reserved,
            "EvictQueues" => {
                self.require(self.has_live_objects());
                Step::Evicted
            }
            "ReleaseLog" if self.objects(ObjectStatus::Live).next().is_some() => Step::LogReleased,
            "ExpireMessages" if self.objects(ObjectStatus::Unused).count() > unused_before => Step::Expired,
            "ForgetObjects" => Step::Forgotten,
            _ => return,
        };
        self.step(step, node);
    }

    /// Fails unless the bucket has the live objects and no others.
    pub fn is_tidy(&self) -> Result<()> {
        for status in [ObjectStatus::Reserved, ObjectStatus::Unused] {
            let left = self.objects(status).count();
            ensure!(left == 0, "{left} objects stay {status:?}");
        }
        let mut keys = self.content.keys().filter(|key| key.contains("/objects/"));
        let unknown = keys.find(|key| self.object(key).is_none());
        unknown.map_or(Ok(()), |key| Err(anyhow!("{key} stays in the bucket, and the log does not know it")))
    }

    fn objects(&self, status: ObjectStatus) -> impl Iterator<Item = &EvictedObject> {
        self.known.iter().flat_map(move |(_, objects)| objects.with_status(status))
    }

    fn object(&self, key: &str) -> Option<&EvictedObject> {
        let number = key.rsplit_once("/objects/")?.1.split('-').next()?.parse().ok()?;
        self.known.as_ref()?.1.get(number).filter(|object| key_of(object) == key)
    }

    /// The replicas may delete their copies from now on. Only a deletion changes older objects.
    fn has_live_objects(&self) -> Result<()> {
        let newest = self.objects(ObjectStatus::Live).map(|object| object.since).max();
        for object in self.objects(ObjectStatus::Live).filter(|object| Some(object.since) == newest) {
            let key = key_of(object);
            let pages = self.content.get(&key).with_context(|| format!("{key} is live and missing"))?;
            object.at.whole_content(pages).map_err(|why| anyhow!("{key} is live and damaged: {why}"))?;
        }
        Ok(())
    }

    fn may_delete(&self, key: &str) -> Result<()> {
        let Some(((_, known), object)) = self.known.as_ref().zip(self.object(key)) else { return Ok(()) };
        let is_needed = known.needed().any(|needed| needed.at.number == object.at.number);
        ensure!(!is_needed && object.status == ObjectStatus::Unused, "{key} is deleted while it is needed");
        let unused_ms = TrueClock.now().saturating_ms_since(object.since);
        ensure!(unused_ms >= DELETE_AFTER_MS, "{key} is deleted before its delay, after {unused_ms} ms");
        Ok(())
    }

    fn require(&self, promise: Result<()>) {
        if let Err(violation) = promise {
            self.witness.lock().violation.get_or_insert(violation.to_string());
        }
    }

    fn draw_fault(&mut self) -> Option<Fault> {
        let fault = match self.random.random_range(0..100) {
            0..2 => Fault::Throttled,
            2 => Fault::ResponseLost,
            3 => Fault::Slow,
            4..8 => Fault::Altered,
            _ => return None,
        };
        self.has_faults.then_some(fault)
    }
}

/// The bucket as one node reaches it.
struct Access {
    node: usize,
    bucket: Arc<Mutex<Bucket>>,
}

impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the bucket of node {}", self.node)
    }
}

/// For one life of a node, whose cache begins empty.
pub fn tiering(bucket: &Arc<Mutex<Bucket>>, node: usize) -> Arc<Tiering> {
    let settings = TieringSettings {
        url: "s3://simulated".to_owned(),
        local_window: "1s".to_owned(),
        delete_after_ms: DELETE_AFTER_MS,
        archive_retention_ms: None,
        check_interval: Duration::from_millis(150),
    };
    let access = Arc::new(Access { node, bucket: Arc::clone(bucket) });
    Arc::new(Tiering { settings, cache: BlockCache::new(access, CACHE_BYTES) })
}

impl Access {
    fn call<T: Send + 'static>(
        &self,
        effect: impl FnOnce(&mut Bucket, usize, Option<Fault>) -> Result<T, String> + Send + 'static,
    ) -> BucketCall<T> {
        let (bucket, node) = (Arc::clone(&self.bucket), self.node);
        Box::pin(async move {
            let (fault, one_way_ms) = {
                let mut bucket = bucket.lock();
                (bucket.draw_fault(), bucket.random.random_range(ONE_WAY_MS))
            };
            sleep(Duration::from_millis(if fault == Some(Fault::Slow) { SLOW_MS } else { one_way_ms })).await;
            let response = match fault {
                Some(Fault::Throttled) => Err("503 SlowDown".to_owned()),
                _ => effect(&mut bucket.lock(), node, fault),
            };
            sleep(Duration::from_millis(one_way_ms)).await;
            if fault == Some(Fault::ResponseLost) { Err("connection reset".to_owned()) } else { response }
        })
    }
}

impl Buckets for Access {
    fn get(&self, location: &Location, name: &str, range: Range<u64>, size: u64) -> BucketCall<Bytes> {
        let key = format!("{location}/{name}");
        self.call(move |bucket, node, _| {
            let content = bucket.content.get(&key).filter(|content| content.len() as u64 == size);
            let part = content.ok_or("404 NoSuchKey")?.slice(range.start as usize..range.end as usize);
            match bucket.object(&key).map(|object| object.status) {
                Some(ObjectStatus::Reserved) => bucket.step(Step::ReadBack, node),
                _ => bucket.report.downloads += 1,
            }
            Ok(part)
        })
    }

    fn put(&self, location: &Location, name: &str, content: Bytes) -> BucketCall<()> {
        let key = format!("{location}/{name}");
        self.call(move |bucket, node, fault| {
            let mut content = content.to_vec();
            if key.contains("/objects/") {
                if fault == Some(Fault::Altered) {
                    let at = bucket.random.random_range(0..content.len());
                    content[at] ^= 1;
                    bucket.report.altered_uploads += 1;
                }
                bucket.step(Step::Uploaded, node);
            }
            bucket.content.insert(key, content.into());
            Ok(())
        })
    }

    fn list(&self, location: &Location, subfolder: &str) -> BucketCall<Vec<(String, u64)>> {
        let prefix = format!("{location}/{subfolder}/");
        self.call(move |bucket, _, _| {
            let within = bucket.content.range(prefix.clone()..);
            Ok(Vec::from_iter(within.map_while(|(key, content)| {
                Some((key.strip_prefix(&prefix)?.to_owned(), content.len() as u64))
            })))
        })
    }

    fn delete(&self, location: &Location, subfolder: &str, names: Vec<String>) -> BucketCall<()> {
        let keys = Vec::from_iter(names.iter().map(|name| format!("{location}/{subfolder}/{name}")));
        self.call(move |bucket, node, _| {
            for key in keys {
                bucket.require(bucket.may_delete(&key));
                if bucket.content.remove(&key).is_some() && key.contains("/objects/") {
                    bucket.step(Step::Deleted, node);
                }
            }
            Ok(())
        })
    }
}
