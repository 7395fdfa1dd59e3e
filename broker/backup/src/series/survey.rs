//! What the listing of a series shows: its bases, its log and its gaps. Retention deletes by it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ledgermq_proto::admin::LogMark;

use super::upload::OBJECT_BYTES;
use super::{Base, HEAD, LogObject, SHARED_PREFIX, Series};
use crate::chunk_file::{ChunkReader, StoredFile};
use crate::group::{GroupBackup, LogFile, Point, Start};
use crate::{Result, json_file};

/// Entries that the head vouches for, and that no object has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Gap {
    pub after: Option<LogMark>,
    pub last: u64,
    /// Of the object before it.
    pub(super) taken_ms: u64,
}

impl Gap {
    pub fn first(&self) -> u64 {
        self.after.map_or(0, |after| after.index + 1)
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "the objects with the entries {} to {} are missing or truncated", self.first(), self.last)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Stretch {
    Stored(LogObject),
    Missing(Gap),
}

pub struct Survey {
    pub(super) series: Series,
    /// Those with all their parts, in the order of the log.
    pub(super) bases: Vec<Base>,
    /// The others, each with what it lacks.
    pub broken_bases: Vec<String>,
    /// All objects in `base/`, with their sizes.
    base_objects: BTreeMap<String, u64>,
    /// Also those that are not needed.
    pub(super) objects: Vec<LogObject>,
    /// From the oldest base on.
    pub(super) log: Vec<Stretch>,
}

/// The last log object that a listing has shown.
#[derive(Debug, Clone, Copy)]
pub struct Tail(LogObject);

impl Series {
    /// The objects in `base/`, with their sizes.
    pub(super) async fn base_objects(&self) -> Result<BTreeMap<String, u64>> {
        let listed = self.store.list(&self.key("base"), |name, size| Some((name.to_owned(), size))).await?;
        Ok(BTreeMap::from_iter(listed))
    }

    /// Lists only the objects from `tail` on. `None` unless they reach the head.
    pub async fn follow_tail(&self, Tail(known): Tail) -> Result<Option<Tail>> {
        let mut series = self.clone();
        series.read_head().await?;
        let mut objects = self.store.list_from(&self.key("log"), Some(known.first), LogObject::parse).await?;
        objects.sort_unstable_by_key(|object| (object.first, object.last, object.taken_ms));
        let last = furthest_path(&objects, known.first).0.pop();
        Ok(last.filter(|last| series.last().is_some_and(|head| head.index <= last.last)).map(Tail))
    }

    pub async fn survey(&self) -> Result<Survey> {
        // The head comes first, because it vouches only for what was there before it.
        let mut series = self.clone();
        series.read_head().await?;
        let base_objects = self.base_objects().await?;
        let (mut bases, mut broken_bases) = (Vec::new(), Vec::new());
        for name in base_objects.keys() {
            if name.ends_with(".json")
                && let Some((_, base)) =
                    json_file::read::<Base>(&self.store, &self.key(&format!("base/{name}"))).await?
            {
                let lacked =
                    base.part_names().find(|(part, seal)| base_objects.get(part) != Some(&seal.bytes));
                match lacked {
                    Some((part, _)) => {
                        broken_bases.push(format!("{self}/base/{part} is missing or truncated"))
                    }
                    None => bases.push(base),
                }
            }
        }
        if bases.iter().any(|base| base.next_index >= series.head.first_index) {
            bases.retain(|base| base.next_index >= series.head.first_index);
        }
        let mut objects = self.store.list(&self.key("log"), LogObject::parse).await?;
        objects.sort_unstable_by_key(|object| (object.first, object.last, object.taken_ms));
        let log = join(&bases, &objects, series.last().map(|last| last.index));
        Ok(Survey { series, bases, broken_bases, base_objects, objects, log })
    }

    pub async fn to_backup(&self, warnings: &mut Vec<String>) -> Result<GroupBackup> {
        let Survey { series, bases, broken_bases, log, .. } =
            self.survey().await?.of_one_history(warnings).await?;
        // An upload ends with an object that is not full; one that is full may be continued by the missing one.
        let mut complete_ms = bases.first().map_or(0, |base| base.earliest.taken_ms);
        let mut complete_before = |stretch: &Stretch| {
            if let Stretch::Stored(object) = stretch
                && object.seal.bytes < OBJECT_BYTES
            {
                complete_ms = object.taken_ms;
            }
            complete_ms
        };
        let log = Vec::from_iter(log.into_iter().map(|stretch| (complete_before(&stretch), stretch)).map(
            |(complete_ms, stretch)| match stretch {
                Stretch::Stored(object) => LogFile {
                    file: self.log_file(object),
                    last_index: object.last,
                    segment: Some(object.segment),
                    taken_ms: object.taken_ms,
                },
                Stretch::Missing(gap) => LogFile {
                    file: StoredFile { key: self.key("log"), seal: Err(gap.to_string()) },
                    last_index: gap.last,
                    segment: None,
                    taken_ms: complete_ms,
                },
            },
        ));
        let head = series.head;
        let index = log.last().map_or(head.latest.index, |file| file.last_index);
        let mut starts =
            bases.iter().filter(|base| base.earliest.index <= index).map(|base| self.start(base));
        let start = starts.next().ok_or_else(|| {
            let reason = broken_bases.first().map_or("its objects are missing", String::as_str);
            self.store.error(&self.key("base"), format!("has no base to start a restore from: {reason}"))
        })?;
        warnings.extend(broken_bases.iter().map(|reason| format!("a snapshot is not used: {reason}")));
        Ok(GroupBackup {
            store: self.store.clone(),
            id: self.group,
            name: head.name,
            series: self.folder(),
            segment_bytes: head.segment_bytes,
            roster_version: head.roster_version,
            latest: Point { index, ..head.latest },
            term: head.term,
            start,
            later_starts: starts.collect(),
            log,
        })
    }

    fn start(&self, base: &Base) -> Start {
        let file = |(name, seal)| StoredFile { key: self.key(&format!("base/{name}")), seal: Ok(seal) };
        Start {
            next_index: base.next_index,
            earliest: base.earliest,
            snapshot: base.part_names().map(file).collect(),
        }
    }

    async fn delete(&self) -> Result<()> {
        // Without its head, no restore uses what is left.
        self.store.delete(&self.folder(), vec![HEAD.to_owned()]).await?;
        let names = self.store.list(&self.folder(), |name, _| Some(name.to_owned())).await?;
        self.store.delete(&self.folder(), names).await
    }
}

impl Survey {
    pub fn gaps(&self) -> impl Iterator<Item = Gap> {
        self.log.iter().filter_map(|stretch| match stretch {
            Stretch::Missing(gap) => Some(*gap),
            Stretch::Stored(_) => None,
        })
    }

    /// The first entry after the newest base, and the time of its upload.
    pub fn newest_base(&self) -> Option<Point> {
        self.bases.last().map(|base| Point { index: base.next_index, taken_ms: base.taken_ms })
    }

    /// The segment in which the log after the newest base begins.
    pub fn newest_base_segment(&self) -> Option<u64> {
        let next_index = self.bases.last()?.next_index;
        self.objects.iter().find(|object| object.last >= next_index).map(|object| object.segment)
    }

    pub fn tail(&self) -> Option<Tail> {
        match self.log.last()? {
            Stretch::Stored(object) => Some(Tail(*object)),
            Stretch::Missing(_) => None,
        }
    }

    pub fn object_count(&self) -> usize {
        self.objects.len()
    }

    /// The earliest time that the series can be restored to.
    pub fn earliest_ms(&self) -> Option<u64> {
        self.bases.first().map(|base| base.earliest.taken_ms)
    }

    /// Deletes what no restore to `horizon_ms` or later needs, also in the earlier ones of `all` series. That takes a
    /// base from before that time which verifies, and a log without a gap after it.
    pub async fn expire(&self, horizon_ms: u64, all: &[Series]) -> Result<()> {
        self.expire_after(horizon_ms, all, &mut None).await
    }

    /// The same, for repeated attempts. `verified` is the base that an attempt has read, which is not read again.
    pub async fn expire_after(
        &self,
        horizon_ms: u64,
        all: &[Series],
        verified: &mut Option<u64>,
    ) -> Result<()> {
        let series = &self.series;
        let suffices = |base: &&Base| {
            base.taken_ms <= horizon_ms
                && base.earliest.index <= series.head.latest.index
                && self.gaps().all(|gap| gap.last < base.next_index)
        };
        let Some(base) = self.bases.iter().rfind(suffices).filter(|_| series.is_restorable()) else {
            return Ok(());
        };
        let kept = self.bases.iter().filter(|other| other.next_index >= base.next_index);
        let needed = BTreeSet::from_iter(kept.flat_map(Base::part_names).map(|(name, _)| name));
        let is_older = |name: &&String| match name.starts_with(SHARED_PREFIX) {
            // A base that lacks a part may get it back.
            true => !needed.contains(*name) && self.broken_bases.is_empty(),
            false => name
                .get(..20)
                .and_then(|index| index.parse::<u64>().ok())
                .is_some_and(|index| index < base.next_index),
        };
        let (lists, parts): (Vec<_>, Vec<_>) =
            self.base_objects.keys().filter(is_older).cloned().partition(|name| name.ends_with(".json"));
        let log =
            Vec::from_iter(self.objects.iter().filter(|it| it.last < base.next_index).map(LogObject::name));
        let ended = Vec::from_iter(
            all.iter()
                .take_while(|other| all.contains(series) && *other != series)
                .filter(|other| other.latest_ms() <= horizon_ms && !other.overlaps(series)),
        );
        if lists.len() + parts.len() + log.len() + ended.len() == 0 {
            return Ok(());
        }
        if *verified != Some(base.next_index) {
            let snapshot = ChunkReader::new(&series.store, series.start(base).snapshot);
            let read = tokio::task::spawn_blocking(move || snapshot.verify()).await;
            read.map_err(|error| series.store.error(&series.key("base"), error))??;
            *verified = Some(base.next_index);
        }
        for (folder, names) in [("base", lists), ("base", parts), ("log", log)] {
            series.store.delete(&series.key(folder), names).await?;
        }
        for other in ended {
            other.delete().await?;
        }
        Ok(())
    }
}

/// Chooses the objects that reach furthest from the oldest base. Those of different leaders overlap, and an upload that
/// was interrupted leaves objects after a hole, which is a gap only up to `vouched`.
pub(super) fn join(bases: &[Base], objects: &[LogObject], vouched: Option<u64>) -> Vec<Stretch> {
    let Some(oldest) = bases.first() else { return Vec::new() };
    let (mut log, mut after, mut taken_ms) = (Vec::new(), oldest.before(), oldest.taken_ms);
    let mut rest = objects;
    loop {
        let next = after.map_or(0, |after| after.index + 1);
        let (path, used) = furthest_path(rest, next);
        if let Some(last) = path.last() {
            (after, taken_ms) = (Some(LogMark { index: last.last, chain: last.chain_after }), last.taken_ms);
        }
        log.extend(path.into_iter().map(Stretch::Stored));
        rest = &rest[used..];
        let first = after.map_or(0, |after| after.index + 1);
        let Some(vouched) = vouched.filter(|vouched| *vouched >= first) else { return log };
        let last = rest.first().map_or(vouched, |object| vouched.min(object.first - 1));
        // The part after a base can be uploaded again, even if the leader has lost the part before it.
        for base in bases.iter().filter(|base| (first + 1..=last).contains(&base.next_index)) {
            log.push(Stretch::Missing(Gap { after, last: base.next_index - 1, taken_ms }));
            after = base.before();
        }
        log.push(Stretch::Missing(Gap { after, last, taken_ms }));
        after = Some(LogMark { index: last, chain: rest.first().map_or(0, |object| object.chain_before) });
    }
}

/// The path begins with an object that has entry `next`. Also returns how many objects begin up to its end.
fn furthest_path(objects: &[LogObject], next: u64) -> (Vec<LogObject>, usize) {
    // By the entry after an object and the chain there.
    let mut reached: BTreeMap<(u64, u64), usize> = BTreeMap::new();
    let mut predecessors = Vec::new();
    for (number, object) in objects.iter().enumerate() {
        if object.first > reached.last_key_value().map_or(next, |((index, _), _)| *index) {
            break;
        }
        let predecessor = reached.get(&(object.first, object.chain_before)).copied();
        if predecessor.is_some() || (object.first..=object.last).contains(&next) {
            reached.entry((object.last + 1, object.chain_after)).or_insert(number);
        }
        predecessors.push(predecessor);
        while reached.first_key_value().is_some_and(|((index, _), _)| *index < object.first) {
            reached.pop_first();
        }
    }
    let last = reached.last_key_value().map(|(_, number)| *number);
    let mut path =
        Vec::from_iter(std::iter::successors(last, |number| predecessors[*number]).map(|it| objects[it]));
    path.reverse();
    (path, predecessors.len())
}
