//! The kept files of a stopped log, and their messages for an [export](super::messages).

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use ledgermq_common::names::{DEAD_LETTER_TOPIC_PREFIX, RETRY_TOPIC_PREFIX};
use ledgermq_common::{GroupId, PhysicalOffset, QueueId};
use ledgermq_raft_store::io::{ReadOnlyDisk, RealDisk};
use ledgermq_raft_store::offline::StoppedLog;
use ledgermq_state::{
    BatchRecord, BrokerState, DeadLetterRecord, InBatch, KeptFiles, KeptStore, OpenedBatch, Span,
    SpanContent, StoredMessage, TopicId, Visibility,
};
use tempfile::TempDir;

use super::messages::{Found, Status};

pub(super) struct Kept {
    pub(super) store: KeptStore,
    _unpacked: Option<TempDir>,
}

/// Until its first start, a restored log has its kept files inside the base snapshot.
pub(super) fn open(log: &StoppedLog) -> io::Result<Kept> {
    let own = Kept { store: KeptStore::open(Arc::new(ReadOnlyDisk), log.directory())?, _unpacked: None };
    let base = log.snapshots()?.into_iter().find(|snapshot| Some(snapshot.id().index) == log.begins_after());
    let unpack = || {
        let Some(base) = base else { return Ok(None) };
        if !own.store.lacks_copy(base.body(), base.id().index)? {
            return Ok(None);
        }
        let directory = tempfile::Builder::new().prefix("ledgermq-kept-").tempdir()?;
        let store = KeptStore::open(Arc::new(RealDisk), directory.path())?;
        store.unpack_copy(base.body(), base.id().index)?;
        io::Result::Ok(Some(Kept { store, _unpacked: Some(directory) }))
    };
    match unpack() {
        // Every caller also restores the base snapshot, and reports its damage then.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidData | ErrorKind::UnexpectedEof) => Ok(own),
        unpacked => Ok(unpacked?.unwrap_or(own)),
    }
}

/// Shows the messages of the wanted spans, each queue in order, and an error for each part that cannot be read.
/// The queue is that of a lite topic, if the message has one.
pub(super) fn visit(
    (files, state, group): (&KeptFiles, &BrokerState, GroupId),
    is_wanted: impl Fn(TopicId, QueueId, &Span) -> bool,
    mut show: impl FnMut(QueueId, Result<Found, String>) -> io::Result<()>,
) -> io::Result<()> {
    for (topic, queue, end) in files.queues() {
        for section in files.sections(topic, queue, 0..end) {
            let mut batch: Option<(_, OpenedBatch)> = None;
            let mut read = |span: Span| -> Result<Vec<Found>, Box<dyn std::error::Error>> {
                if matches!(span.content, SpanContent::Marker(_)) || !is_wanted(topic, queue, &span) {
                    return Ok(Vec::new());
                }
                if span.content == SpanContent::Single {
                    let record = section.record(&span)?;
                    if DeadLetterRecord::is_one(&record) {
                        return Ok(Vec::new());
                    }
                    let message = StoredMessage::decode(&record)?;
                    return Ok(vec![Found::at(message, Some(span.first), span.stored_at)]);
                }
                let (_, opened) = match batch.take().filter(|(at, _)| *at == span.physical) {
                    Some(same) => batch.insert(same),
                    None => {
                        batch.insert((span.physical, BatchRecord::decode(&section.record(&span)?)?.open()?))
                    }
                };
                let status = match state.visibility(topic, queue, span.first) {
                    Visibility::Aborted => Status::HalfRolledBack,
                    Visibility::Uncommitted => Status::HalfOpen,
                    Visibility::Visible | Visibility::HeldBack { .. } => Status::Stored,
                };
                let found = (span.first..span.end()).zip(span.position()..).map(|(offset, position)| {
                    let group = state.group_of_place(group, topic, queue, offset);
                    let message = opened.message(position, group, offset, span.stored_at)?;
                    Some(Found { status, ..Found::at(message, Some(offset), span.stored_at) })
                });
                Ok(found.collect::<Option<_>>().ok_or("the batch has too few messages")?)
            };
            for span in section.spans(0..end, usize::MAX) {
                match span.map_err(Into::into).and_then(&mut read) {
                    Ok(all) => all.into_iter().try_for_each(|found| show(queue, Ok(found)))?,
                    Err(error) => show(queue, Err(error.to_string()))?,
                }
            }
        }
    }
    Ok(())
}

/// Shows once each message that only retained dead letters and retries still have, with the name of its topic.
/// `was_read` tells whether the log has the message that was first stored at an address.
pub(super) fn visit_referenced(
    (files, state, group): (&KeptFiles, &BrokerState, GroupId),
    was_read: impl Fn(PhysicalOffset) -> bool,
    mut show: impl FnMut(Option<String>, Result<Found, String>) -> io::Result<()>,
) -> io::Result<()> {
    let mut shown = BTreeSet::new();
    for (topic, queue, end) in files.queues() {
        let name = state.topic_by_id(topic).map(|topic| topic.name).unwrap_or_default();
        if ![DEAD_LETTER_TOPIC_PREFIX, RETRY_TOPIC_PREFIX].iter().any(|prefix| name.starts_with(prefix)) {
            continue;
        }
        let retained = state.queue_bounds(topic, queue).map_or(end, |bounds| bounds.start)..end;
        for section in files.sections(topic, queue, retained.clone()) {
            let mut read = |span: Span| -> Result<Option<_>, Box<dyn std::error::Error>> {
                let record = section.record(&span)?;
                if span.content != SpanContent::Single || !DeadLetterRecord::is_one(&record) {
                    return Ok(None);
                }
                let letter = DeadLetterRecord::decode_at(span.physical, &record)?;
                let origin = section.origin_of(letter.physical)?;
                let is_retained = state.locate(letter.topic, letter.queue, letter.offset).is_some();
                if is_retained || was_read(origin) || !shown.insert(origin) {
                    return Ok(None);
                }
                let record = section.read(letter.physical, letter.record_bytes)?;
                let message = match letter.in_batch {
                    None => StoredMessage::decode(&record)?,
                    Some(InBatch { position, offset, .. }) => {
                        let batch = BatchRecord::decode(&record)?.open()?;
                        let group = state.group_of_place(group, batch.topic, batch.queue, offset);
                        batch
                            .message(position, group, offset, letter.at)
                            .ok_or("the batch has too few messages")?
                    }
                };
                // The dead letter of a dead letter names the first of the two.
                let (name, offset) = (letter.topic == message.topic)
                    .then_some((letter.topic_name, letter.offset.get()))
                    .unzip();
                Ok(Some((name, Found::at(message, offset, letter.at))))
            };
            for span in section.spans(retained.clone(), usize::MAX) {
                match span.map_err(Into::into).and_then(&mut read) {
                    Ok(None) => {}
                    Ok(Some((name, found))) => show(name, Ok(found))?,
                    Err(error) => show(None, Err(error.to_string()))?,
                }
            }
        }
    }
    Ok(())
}

/// Names the messages of these topics, or of all, that an export may lack because they were evicted.
pub(super) fn evicted(state: &BrokerState, topics: &[String]) -> Vec<String> {
    let wanted = state.each_topic().filter(|topic| topics.is_empty() || topics.contains(&topic.name));
    let problems = wanted.filter_map(|topic| {
        let messages = Some(state.evicted_amount(topic.id).messages).filter(|messages| *messages > 0)?;
        Some(format!(
            "{messages} messages of topic {} were evicted to a bucket, and the export may lack them; read them from a \
             running or restored cluster",
            topic.name
        ))
    });
    problems.collect()
}
