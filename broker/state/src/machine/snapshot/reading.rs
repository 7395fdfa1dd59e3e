//! Reading a state from a snapshot.

use std::io::{self, Read};

use ledgermq_common::FeatureLevel;

use super::{
    END, FILES, IDS, KEY_RUN_BYTES, KEY_RUN_END, MAGIC_WHOLE, NamedFiles, RECORDS, RUN_BYTES, RUN_END,
    SCALARS, TIMERS, damaged, names_files, read_section,
};
use crate::encoding::record_keys::RecordKey;
use crate::encoding::wire::{FieldReader, MalformedField};
use crate::index::consume_queue::run::Run;
use crate::index::derived_files::FileKind;
use crate::index::runs::Numbered;
use crate::index::runs::sorted::Entry;
use crate::kernel::scalars::Scalars;
use crate::kernel::window_files::{is_ids_file_lost, read_id, read_ids_file};
use crate::machine::BrokerState;
use crate::machine::applied::Applied;
use crate::machine::arriving::Arriving;
use crate::machine::needed_objects::NeededObjects;
use crate::machine::records::RecordValue;
use crate::machine::shared_files::SharedFiles;
use crate::storage::kept::copy;
use crate::timers::queue::TimerEntry;

/// Reads a state to its end and checks it. Its runs go to `arriving` and are not attached yet; `shared` is
/// where a snapshot that was written here has its files.
pub(crate) fn receive(
    mut from: impl Read,
    arriving: &mut Arriving<'_>,
    shared: Option<&SharedFiles>,
) -> io::Result<Applied> {
    let mut magic = [0; MAGIC_WHOLE.len()];
    from.read_exact(&mut magic)?;
    let names_files = names_files(&magic)?;
    let mut applied = Applied::default();
    let (mut records, mut ids, mut timers) = (0u64, 0u64, 0u64);
    let (mut runs, mut key_runs) = (0u64, 0u64);
    loop {
        let (kind, content) = read_section(&mut from)?;
        let mut reader = FieldReader::new(&content);
        let malformed = |error: MalformedField| damaged(error.field);
        match kind {
            SCALARS => applied.kernel.scalars = Scalars::read(&mut reader).map_err(malformed)?,
            RECORDS => {
                while reader.remaining() > 0 {
                    let (key, value) = read_record(&mut reader)?;
                    applied.load_record(key, value).map_err(io::Error::other)?;
                    records += 1;
                }
            }
            IDS => {
                while reader.remaining() > 0 {
                    applied.kernel.window.insert(read_id(&mut reader).map_err(malformed)?);
                    ids += 1;
                }
            }
            TIMERS => {
                while reader.remaining() > 0 {
                    let timer = reader.bytes(TimerEntry::BYTES, "timer").map_err(malformed)?;
                    arriving.put_timer(Entry::read(&timer))?;
                    timers += 1;
                }
            }
            RUN_BYTES => arriving.put(FileKind::Index, &content)?,
            RUN_END => {
                arriving.end(FileKind::Index, reader.u64("run length").map_err(malformed)?)?;
                runs += 1;
            }
            KEY_RUN_BYTES => arriving.put(FileKind::Keys, &content)?,
            KEY_RUN_END => {
                arriving.end(FileKind::Keys, reader.u64("key run length").map_err(malformed)?)?;
                key_runs += 1;
            }
            FILES if names_files => {
                let named = NamedFiles::read(&mut reader).map_err(malformed)?;
                let shared = shared.ok_or_else(|| damaged("it refers to files of another replica"))?;
                for file in named.files {
                    let path = shared.file(named.by, file);
                    match file.kind {
                        FileKind::Ids if arriving.gives_up_ids() && is_ids_file_lost(&path) => {}
                        FileKind::Ids => {
                            read_ids_file(&path, |id| applied.kernel.window.insert(id))?;
                        }
                        kind => arriving.link(kind, &path)?,
                    }
                }
            }
            END => {
                for count in [records, ids, timers, runs, key_runs] {
                    if reader.u64("count").map_err(malformed)? != count {
                        return Err(damaged("counts"));
                    }
                }
                arriving.finish()?;
                // An ids file goes only when all its ids are old.
                applied.kernel.window.expire(applied.kernel.scalars.now);
                applied.check_loaded().map_err(io::Error::other)?;
                if !is_indexed(&applied, &arriving.arrived.index) {
                    return Err(damaged("queues without an index"));
                }
                return Ok(applied);
            }
            _ => return Err(damaged("section kind")),
        }
    }
}

fn read_record(reader: &mut FieldReader<'_>) -> io::Result<(RecordKey, RecordValue)> {
    let malformed = |error: MalformedField| damaged(error.field);
    let key_bytes = usize::from(reader.u16("key length").map_err(malformed)?);
    let key = reader.bytes(key_bytes, "key").map_err(malformed)?;
    let value_bytes = reader.u32("value length").map_err(malformed)? as usize;
    let value = reader.bytes(value_bytes, "value").map_err(malformed)?;
    let key = RecordKey::decode(&key).ok_or_else(|| damaged("record key"))?;
    Ok((key, RecordValue::decode(key, &value).map_err(malformed)?))
}

impl BrokerState {
    /// Reads a whole snapshot for its feature level, and for the objects that have its evicted messages.
    pub fn survey_snapshot(
        from: ledgermq_raft_store::SnapshotReader,
    ) -> io::Result<(FeatureLevel, NeededObjects)> {
        let ((returned_below, mut from), mut level) = (copy::returned_below(from)?, FeatureLevel::FIRST);
        let (mut magic, mut objects) = ([0; MAGIC_WHOLE.len()], NeededObjects::default());
        from.read_exact(&mut magic)?;
        names_files(&magic)?;
        loop {
            let (kind, content) = read_section(&mut from)?;
            if kind == END {
                return io::copy(&mut from, &mut io::sink()).map(|_| (level, objects));
            }
            let mut reader = FieldReader::new(&content);
            while kind == RECORDS && reader.remaining() > 0 {
                match read_record(&mut reader)?.1 {
                    RecordValue::FeatureLevel(recorded) => level = recorded,
                    RecordValue::ObjectNumbering(numbering) => objects.note_numbering(&numbering),
                    RecordValue::EvictedObject(object) => objects.note_object(&object, returned_below),
                    _ => {}
                }
            }
        }
    }
}

/// Whether the runs have an entry for every message the queues claim: one that is not there would be
/// taken for a message that nobody may have.
fn is_indexed(applied: &Applied, index: &[Numbered<Run>]) -> bool {
    applied.kernel.ranges().filter(|(_, range)| range.min < range.max).all(|(key, mut range)| {
        // A lane may have gaps, so nothing tells what it lacks.
        if let Some(relocation) = applied.storage.relocation_of((key.topic(), key.queue())) {
            range.min = range.min.max(relocation.cursor).max(relocation.former_end);
        }
        range.min = range.min.max(applied.storage.relies_on_kept_below((key.topic(), key.queue())));
        let mut extents: Vec<(u64, u64)> = index
            .iter()
            .filter_map(|(_, run)| run.extent(key))
            .map(|(first, entries)| (first, first.saturating_add(entries as u64)))
            .collect();
        extents.sort_unstable();
        let reached = extents.into_iter().fold(range.min, |reached, (first, end)| match first <= reached {
            true => reached.max(end),
            false => reached,
        });
        reached >= range.max
    })
}
