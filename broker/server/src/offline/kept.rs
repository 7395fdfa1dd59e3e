//! The kept files of a stopped log, and their messages for an [export](super::messages).

use std::io::{self, ErrorKind};
use std::sync::Arc;

use ledgermq_common::{GroupId, QueueId};
use ledgermq_raft_store::io::{ReadOnlyDisk, RealDisk};
use ledgermq_raft_store::offline::StoppedLog;
use ledgermq_state::{
    BatchRecord, BrokerState, KeptFiles, KeptStore, OpenedBatch, Span, SpanContent, StoredMessage, TopicId,
    Visibility,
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
pub(super) fn visit(
    (files, state, group): (&KeptFiles, &BrokerState, GroupId),
    is_wanted: impl Fn(TopicId, QueueId, &Span) -> bool,
    mut show: impl FnMut(Result<Found, String>) -> io::Result<()>,
) -> io::Result<()> {
    for (topic, queue, end) in files.queues() {
        for section in files.sections(topic, queue, 0..end) {
            let mut batch: Option<(_, OpenedBatch)> = None;
            let mut read = |span: Span| -> Result<Vec<Found>, Box<dyn std::error::Error>> {
                if matches!(span.content, SpanContent::Marker(_)) || !is_wanted(topic, queue, &span) {
                    return Ok(Vec::new());
                }
                if span.content == SpanContent::Single {
                    let message = StoredMessage::decode(&section.record(&span)?)?;
                    return Ok(vec![Found::at(message, Some(span.first), span.stored_at)]);
                }
                let (_, opened) = match batch.take().filter(|(at, _)| *at == span.physical) {
                    Some(same) => batch.insert(same),
                    None => {
                        batch.insert((span.physical, BatchRecord::decode(&section.record(&span)?)?.open()?))
                    }
                };
                let is_aborted = state.visibility(topic, queue, span.first) == Visibility::Aborted;
                let status = if is_aborted { Status::HalfRolledBack } else { Status::Stored };
                let found = (span.first..span.end()).zip(span.position()..).map(|(offset, position)| {
                    let group = state.group_of_place(group, topic, queue, offset);
                    let message = opened.message(position, group, offset, span.stored_at)?;
                    Some(Found { status, ..Found::at(message, Some(offset), span.stored_at) })
                });
                Ok(found.collect::<Option<_>>().ok_or("the batch has too few messages")?)
            };
            for span in section.spans(0..end, usize::MAX) {
                match span.map_err(Into::into).and_then(&mut read) {
                    Ok(all) => all.into_iter().try_for_each(|found| show(Ok(found)))?,
                    Err(error) => show(Err(error.to_string()))?,
                }
            }
        }
    }
    Ok(())
}
