//! The bytes that the state refers to by their place in the log, in a kept file or in an object of the bucket.
//!
//! A part of its own ([`Parts`](super::Parts)): a simulation purges its logs however much of them is referred
//! to, so that replicas fall behind the start of the log, and still has its messages read.
//!
//! Callers name a message by its queue and offset, and get the [`Addresses`] at which it was first stored. Only this
//! module knows whether its bytes are in the log or in a kept file.
//!
//! Every read of a message goes through this module, so that none is skipped silently:
//!
//! | Outcome | Result |
//! |---|---|
//! | retention released the record after the caller found it in the index | `Ok(None)` |
//! | its kept file was replaced some seconds ago | an error; a retry locates the record again |
//! | it is evicted, and not downloaded yet | an error, and a [miss](misses) for the request |
//! | the record is retained, and missing, corrupt or undecodable | an error, counted here, and logged once per second |

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either};
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::COMMAND_BYTES_MAX;
use ledgermq_common::{LogIndex, PhysicalOffset};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_raft_store::store::ReadError;
use ledgermq_raft_store::{Group, StateMachine as _};
use ledgermq_state::{
    Addresses, BatchRecord, CopyRecord, DeadLetterRecord, FoundRecord, InBatch, IndexEntry, KeptError,
    OpenedBatch, Origins, StoredMessage, Typed, is_evicted, is_kept,
};

use super::Kernel;
use super::bucket::misses;
use super::delivered::{self, add_system_fields};
use super::errors::Ended;

const LOG_TARGET: &str = log_target!("records");

/// A record starts with its length.
const LENGTH_BYTES: u32 = 4;

type Loading = Either<ledgermq_raft_store::store::Loading, BoxFuture<'static, ()>>;

pub trait Records: Send + Sync + 'static {
    fn read(&self, at: PhysicalOffset, bytes: u32) -> Result<Bytes, ReadError>;
}

impl Records for Group {
    fn read(&self, at: PhysicalOffset, bytes: u32) -> Result<Bytes, ReadError> {
        Self::read(self, at, bytes)
    }
}

/// The message that an index entry points at, directly or through a dead letter.
pub(crate) fn read_record(kernel: &Kernel, entry: IndexEntry) -> Result<Option<StoredMessage>, Refused> {
    let mut stored = read_stored(kernel, entry)?;
    if let Some(stored) = &mut stored {
        add_system_fields(kernel, stored, entry.stored_at);
    }
    Ok(stored)
}

/// [`read_record`] for a caller that goes through a queue in ascending order.
pub(crate) fn read_in_order(kernel: &Kernel, entry: IndexEntry) -> Result<Option<StoredMessage>, Refused> {
    read_ahead(kernel, entry);
    read_record(kernel, entry)
}

/// Downloads what follows an evicted message. Otherwise each block of its queue would be one request to the bucket.
pub(crate) fn read_ahead(kernel: &Kernel, entry: IndexEntry) {
    // A batch counts once, and not for each of its messages.
    let is_opened = || entry.in_batch.is_some() && kernel.opened_batches.get(entry.physical).is_some();
    if is_evicted(entry.physical) && !is_opened() {
        kernel.state.is_ready(entry.physical, entry.record_bytes);
    }
}

fn read_stored(kernel: &Kernel, entry: IndexEntry) -> Result<Option<StoredMessage>, Refused> {
    let stored = match entry.in_batch {
        Some(InBatch { position, offset, .. }) => {
            let Some(batch) = open_batch(kernel, entry.physical, entry.record_bytes)? else {
                return Ok(None);
            };
            let group = kernel.state.group_of_place(kernel.id, batch.topic, batch.queue, offset);
            let stored = batch.message(position, group, offset, entry.stored_at);
            stored.ok_or_else(|| unreadable(kernel, entry.address(), &"its batch has too few messages"))?
        }
        None => {
            let Some(bytes) = read(kernel, entry.physical, entry.record_bytes)? else { return Ok(None) };
            if DeadLetterRecord::is_one(&bytes) {
                return read_referenced(kernel, entry, &bytes);
            }
            let stored = StoredMessage::decode(&bytes);
            let stored = stored.map_err(|error| unreadable(kernel, entry.physical, &error))?;
            let kept = kept_origins(kernel, entry.physical)?;
            let check = || {
                kept.map_or_else(|| kernel.state.committing_check(entry.physical), |of| of.committing_check)
            };
            delivered::with_check_count(stored, check)
        }
    };
    let origin = origin_of(kernel, entry)?;
    Ok(Some(StoredMessage { addresses: Addresses { entry: origin, message: origin }, ..stored }))
}

/// The message of a dead letter or a retry.
fn read_referenced(
    kernel: &Kernel,
    entry: IndexEntry,
    record: &Bytes,
) -> Result<Option<StoredMessage>, Refused> {
    let letter = DeadLetterRecord::decode_at(entry.physical, record);
    let letter = letter.map_err(|error| unreadable(kernel, entry.physical, &error))?;
    let Some(stored) = read_stored(kernel, letter.message())? else { return Ok(None) };
    // It may refer to a copy of a kept message, which clients know by the origin of the original.
    let is_own_topic = letter.topic == stored.topic && kernel.state.is_relocated(letter.topic);
    let of_original =
        || origin_of(kernel, kernel.state.locate(letter.topic, letter.queue, letter.offset)?).ok();
    // The copy must be readable without the bucket.
    let message = is_own_topic.then(|| misses::untracked(of_original)).flatten();
    let addresses =
        Addresses { entry: origin_of(kernel, entry)?, message: message.unwrap_or(stored.addresses.message) };
    Ok(Some(StoredMessage { dead_letter: Some(Box::new(letter)), addresses, ..stored }))
}

/// The physical offset by which clients know the message of an index entry: that at which it was first stored.
/// [`BrokerState::current_address`](ledgermq_state::BrokerState::current_address) is the inverse.
pub(crate) fn origin_of(kernel: &Kernel, entry: IndexEntry) -> Result<PhysicalOffset, Refused> {
    let position = entry.in_batch.map_or(0, |of| of.position);
    Ok(kept_origins(kernel, entry.physical)?.map_or(entry.address(), |origins| origins.of(position)))
}

/// Sorts messages in the order in which their queues got them. Whoever reads them reports errors.
pub(crate) fn arrival(kernel: &Kernel, entry: IndexEntry) -> (UnixMillis, PhysicalOffset) {
    (entry.stored_at, origin_of(kernel, entry).unwrap_or(entry.address()))
}

fn kept_origins(kernel: &Kernel, record: PhysicalOffset) -> Result<Option<Arc<Origins>>, Refused> {
    kernel.state.kept_origins(record).map_err(|error| kept_failure(kernel, record, &error))
}

/// The entry of the log that stored a record; `None` if the record has left the log.
pub(crate) fn log_index_of(kernel: &Kernel, record: PhysicalOffset) -> Result<Option<LogIndex>, ReadError> {
    (!is_kept(record)).then(|| kernel.group.index_of(record)).transpose()
}

/// A batch record whose payload shares the bytes of the log.
pub(crate) fn read_batch(
    kernel: &Kernel,
    at: PhysicalOffset,
    record_bytes: u32,
) -> Result<Option<BatchRecord>, Refused> {
    let record = read(kernel, at, record_bytes)?.map(|bytes| BatchRecord::decode(&bytes));
    record.transpose().map_err(|error| unreadable(kernel, at, &error))
}

pub(crate) fn open_batch(
    kernel: &Kernel,
    at: PhysicalOffset,
    record_bytes: u32,
) -> Result<Option<Arc<OpenedBatch>>, Refused> {
    if let Some(opened) = kernel.opened_batches.get(at) {
        return Ok(Some(opened));
    }
    let Some(record) = read_batch(kernel, at, record_bytes)? else { return Ok(None) };
    let opened = Arc::new(record.open().map_err(|error| unreadable(kernel, at, &error))?);
    kernel.opened_batches.insert(at, &opened);
    Ok(Some(opened))
}

pub(crate) fn is_batch(kernel: &Kernel, record: FoundRecord) -> Result<bool, Refused> {
    Ok(read(kernel, record.physical, record.record_bytes.min(8))?
        .is_some_and(|head| BatchRecord::is_one(&head)))
}

/// About what the message of an index entry takes in a response. A reference counts only as itself.
pub(crate) fn message_bytes(kernel: &Kernel, entry: IndexEntry) -> u64 {
    let Some(in_batch) = entry.in_batch else { return entry.record_bytes.into() };
    // Whoever reads the message reports an error.
    let batch = open_batch(kernel, entry.physical, entry.record_bytes).ok().flatten();
    batch.map_or(0, |batch| batch.message_bytes(in_batch.position) as u64)
}

/// Like [`record_at`], for the address of a message, which may be inside a batch record.
pub(crate) fn record_with(kernel: &Kernel, address: PhysicalOffset) -> Result<Option<Bytes>, Refused> {
    match kernel.state.batch_at(address) {
        Some(batch) => read(kernel, batch.physical, batch.record_bytes),
        None if is_kept(address) => Ok(None),
        None => record_at(kernel, address),
    }
}

/// The dead letter that an index entry points at; `None` if it points at a message.
pub(crate) fn letter_at(kernel: &Kernel, entry: IndexEntry) -> Result<Option<DeadLetterRecord>, Refused> {
    if entry.in_batch.is_some() {
        return Ok(None);
    }
    let head = read(kernel, entry.physical, entry.record_bytes.min(8))?;
    if !head.is_some_and(|head| DeadLetterRecord::is_one(&head)) {
        return Ok(None);
    }
    let record = read(kernel, entry.physical, entry.record_bytes)?;
    let letter = record.map(|record| DeadLetterRecord::decode_at(entry.physical, &record)).transpose();
    letter.map_err(|error| unreadable(kernel, entry.physical, &error))
}

/// The record that starts at an offset, which may come from a client; `None` if no record can start there.
pub(crate) fn record_at(kernel: &Kernel, at: PhysicalOffset) -> Result<Option<Bytes>, Refused> {
    let read = |bytes| match kernel.records.read(at, bytes) {
        Err(ReadError::Beyond { .. }) => Ok(None),
        // A log that has all its entries starts after the header of its first segment.
        Err(ReadError::Released { .. }) if kernel.group.oldest_index().get() == 0 => Ok(None),
        read => checked(kernel, at, read),
    };
    let length = read(LENGTH_BYTES)?.and_then(|head| head.first_chunk().copied()).map(u32::from_le_bytes);
    let possible = length.filter(|length| *length >= LENGTH_BYTES && *length as usize <= COMMAND_BYTES_MAX);
    possible.map_or(Ok(None), read)
}

fn read(kernel: &Kernel, at: PhysicalOffset, bytes: u32) -> Result<Option<Bytes>, Refused> {
    match is_kept(at) {
        true => kernel.state.read_kept(at, bytes).map(Some).map_err(|error| kept_failure(kernel, at, &error)),
        false => checked(kernel, at, kernel.records.read(at, bytes)),
    }
}

fn kept_failure(kernel: &Kernel, at: PhysicalOffset, error: &KeptError) -> Refused {
    match error {
        KeptError::Replaced | KeptError::Unavailable { .. } => {
            Refused::new(Code::InternalServerError, error.to_string())
        }
        KeptError::Damaged { .. } => unreadable(kernel, at, error),
    }
}

/// Whether this replica lacks a retained part of the log, as a follower does while it receives a snapshot.
pub(crate) fn is_absent(kernel: &Kernel, at: PhysicalOffset) -> bool {
    use ReadError::{Beyond, Released, ReleasedEntry};
    !is_kept(at)
        && at >= kernel.state.retained_from()
        && matches!(
            kernel.records.read(at, LENGTH_BYTES),
            Err(Released { .. } | ReleasedEntry { .. } | Beyond { .. })
        )
}

/// Makes a reference name a copy of its message in the log, if other replicas may not have the message at its address.
pub(crate) async fn copy_to_log(kernel: &Kernel, reference: &mut DeadLetterRecord) -> Result<(), Ended> {
    let at = reference.physical;
    let only_held_here = kernel.state.retained_from()..kernel.state.retention_view().released_below;
    if !is_kept(at) && !only_held_here.contains(&at) {
        return Ok(());
    }
    // Apply rejects a reference to a released record.
    let Some((copy, to_copy)) = kernel.read_briefly(|| copy_of(kernel, reference)).await?? else {
        return Ok(());
    };
    let physical = kernel.propose(Typed::CopyRecord(copy).encode(kernel.now())).await??;
    *reference = DeadLetterRecord { physical, ..to_copy };
    Ok(())
}

/// The reference to a new copy of the message; `None` if that cannot be read.
pub(crate) async fn copy_on_full_disk(
    kernel: &Arc<Kernel>,
    record: DeadLetterRecord,
) -> Result<Option<DeadLetterRecord>, Ended> {
    let reader = Arc::clone(kernel);
    let Ok(Some((copy, reference))) = kernel.blocking.run(move || copy_of(&reader, &record)).await? else {
        return Ok(None);
    };
    let physical = kernel.propose_on_full_disk(Typed::CopyRecord(copy).encode(kernel.now())).await??;
    Ok(Some(DeadLetterRecord { physical, ..reference }))
}

/// A copy of the message of a reference, and the reference to that copy, which still lacks its address.
fn copy_of(
    kernel: &Kernel,
    reference: &DeadLetterRecord,
) -> Result<Option<(CopyRecord, DeadLetterRecord)>, Refused> {
    let at = reference.physical;
    let Some(record) = read(kernel, at, reference.record_bytes)? else { return Ok(None) };
    let copy =
        CopyRecord::of_message(record, reference.in_batch).map_err(|error| unreadable(kernel, at, &error))?;
    let record_bytes = copy.record.len() as u32;
    let in_batch = reference.in_batch.map(|in_batch| InBatch { position: 0, ..in_batch });
    Ok(Some((copy, DeadLetterRecord { record_bytes, in_batch, ..reference.clone() })))
}

impl Kernel {
    /// Brings records into memory without blocking the caller. Whoever reads them reports errors.
    pub(crate) fn load(&self, records: impl Iterator<Item = (PhysicalOffset, u32)>) -> Loading {
        let mut kept = Vec::new();
        let mut logged = records.filter(|&record| {
            let is_logged = !is_kept(record.0);
            if !is_logged && !is_evicted(record.0) && kept.last() != Some(&record) {
                kept.push(record);
            }
            is_logged
        });
        let log = self.group.load(logged.by_ref());
        logged.for_each(drop);
        let Some(store) = self.state.kept_store().filter(|_| !kept.is_empty()).cloned() else {
            return Either::Left(log);
        };
        let blocking = self.blocking;
        Either::Right(Box::pin(async move {
            drop(blocking.run(move || store.load(&kept)).await);
            log.await;
        }))
    }
}

/// Classifies the result of a read at `at`.
pub(crate) fn checked(
    kernel: &Kernel,
    at: PhysicalOffset,
    read: Result<Bytes, ReadError>,
) -> Result<Option<Bytes>, Refused> {
    match read {
        Ok(bytes) => Ok(Some(bytes)),
        Err(ReadError::Released { .. } | ReadError::ReleasedEntry { .. })
            if at < kernel.state.retained_from() =>
        {
            Ok(None)
        }
        Err(error) => Err(unreadable(kernel, at, &error)),
    }
}

fn unreadable(kernel: &Kernel, at: PhysicalOffset, error: &dyn std::fmt::Display) -> Refused {
    kernel.metrics.message_unreadable();
    let second = kernel.now().get() / 1000;
    if kernel.unreadable_logged_s.swap(second, Ordering::Relaxed) != second {
        tracing::error!(
            target: LOG_TARGET, group = %kernel.name, %at, %error,
            "a retained message cannot be read"
        );
    }
    let (group, node) = (&kernel.name, kernel.node);
    let message = format!("node {node} cannot read the message at log offset {at} of group {group}: {error}");
    Refused::new(Code::InternalServerError, message)
}
