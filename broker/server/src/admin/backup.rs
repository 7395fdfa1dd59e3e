//! What a backup lacks of a group's log, as a stream from its leader.
//!
//! It is read on a blocking thread, no faster than for a replica that was away, and a few pieces ahead of the
//! connection. Only what is applied is read, so a leader that is deposed meanwhile goes on to the end.

use std::io::Read as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt as _, TryStreamExt as _};
use ledgermq_admin::node::BackupStream;
use ledgermq_admin::{Error, Result};
use ledgermq_backup::series::SNAPSHOT_CHUNK_BYTES;
use ledgermq_common::LogIndex;
use ledgermq_common::clock::Clock as _;
use ledgermq_common::limits::BACKUP_PIECE_BYTES_MAX;
use ledgermq_grpc::admin::error_of;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::backup_piece::Piece;
use ledgermq_proto::admin::{
    BackupChunk, BackupEntries, BackupHead, BackupPiece, LogMark, ReadBackupRequest,
};
use ledgermq_raft_store::group::{Base, Export, ExportError};
use ledgermq_raft_store::store::SnapshotBoundary;
use prost::Message as _;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Request, Status};

use super::at_leader::{AtLeader, confirm_leadership};
use super::incomplete;
use crate::execution::HostedGroup;
use crate::node::Node;
use crate::offline::backup::{base_to_wire, entry_to_wire};

const PIECES_AHEAD: usize = 2;
/// Begins the error of a leader whose copy is complete otherwise.
pub(super) const LACKS_EVICTED: &str = "the backup would lack the evicted messages";

impl AtLeader for ReadBackupRequest {
    type Response = BackupStream;

    fn about(&self) -> (&str, Option<u64>) {
        (&self.group, None)
    }

    fn only_by_this_node(&mut self) -> &mut bool {
        &mut self.only_by_this_node
    }

    async fn here(&self, node: &Arc<Node>, hosted: &HostedGroup, _: Duration) -> Result<BackupStream> {
        if self.after.is_some_and(|mark| mark.index == u64::MAX) {
            return Err(Error::invalid_argument("after.index is out of range"));
        }
        let copy = LogCopy::begin(node, hosted, self.after).await?.map_err(|error| match error {
            ExportError::Incomplete(reason) => {
                Error::failed_precondition(incomplete::rejection(node, &reason))
            }
            other => not_exported(other),
        })?;
        // After the copy has begun, so that no eviction in it is missed.
        let (objects, must_be_whole) =
            (hosted.state().evicted_objects(), !node.config().tiering.partial_backups);
        let first = self.after.map(|mark| mark.index).or(copy
            .export
            .base
            .as_ref()
            .map(|of| of.boundary.id.index.get()));
        if must_be_whole && objects.is_return_replayed_from(LogIndex(first.map_or(0, |last| last + 1))) {
            return Err(Error::failed_precondition(format!(
                "{LACKS_EVICTED}, because its log would begin before tiering was switched off. Back up to an empty \
                 directory once `ledgermq doctor` no longer reports tiering_returning, or keep the bucket and set \
                 tiering.partial_backups = true on all nodes"
            )));
        }
        if must_be_whole && let Some(object) = objects.needed().next() {
            return Err(Error::failed_precondition(format!(
                "{LACKS_EVICTED}, which are only in {}. Protect them with versioning or replication of that bucket, and \
                 set tiering.partial_backups = true on all nodes",
                object.at.location
            )));
        }
        Ok(copy.stream(hosted, node.config().storage.catch_up_bytes_per_s))
    }

    async fn there(leader: AdminClient<Channel>, request: Request<Self>) -> Result<BackupStream, Status> {
        let mut leader = leader.max_decoding_message_size(BACKUP_PIECE_BYTES_MAX);
        Ok(leader.read_backup(request).await?.into_inner().map_err(error_of).boxed())
    }
}

/// What the leader had applied after an entry, when it last confirmed its leadership.
pub(super) struct LogCopy {
    pub(super) export: Export,
    taken_ms: u64,
}

impl LogCopy {
    pub(super) async fn begin(
        node: &Node,
        hosted: &HostedGroup,
        after: Option<LogMark>,
    ) -> Result<Result<Self, ExportError>> {
        let taken_ms = node.clock().now().get();
        confirm_leadership(hosted).await?;
        let (group, after) = (hosted.group().clone(), after.map(|mark| (LogIndex(mark.index), mark.chain)));
        let export = tokio::task::spawn_blocking(move || group.export(after)).await;
        Ok(export
            .map_err(|error| Error::internal(error.to_string()))?
            .map(|export| Self { export, taken_ms }))
    }

    /// 0 bytes per second means unlimited.
    pub(super) fn stream(self, hosted: &HostedGroup, bytes_per_s: u64) -> BackupStream {
        let head = BackupHead {
            group_id: hosted.id().get(),
            segment_bytes: hosted.group().segment_bytes(),
            last_index: self.export.last.get(),
            taken_ms: self.taken_ms,
            roster_version: hosted.state().roster().map_or(0, |roster| roster.version),
        };
        let (pieces, stream) = mpsc::channel(PIECES_AHEAD);
        let mut sender = Sender { pieces, bytes_per_s, due: Instant::now() };
        tokio::task::spawn_blocking(move || {
            if let Err(error) = sender.send_all(head, self.export) {
                // Nobody hears it where the reader has gone.
                drop(sender.pieces.blocking_send(Err(error)));
            }
        });
        ReceiverStream::new(stream).boxed()
    }
}

struct Sender {
    pieces: mpsc::Sender<Result<BackupPiece>>,
    /// 0: no limit.
    bytes_per_s: u64,
    /// When the next chunk may leave.
    due: Instant,
}

impl Sender {
    fn send_all(&mut self, head: BackupHead, mut export: Export) -> Result<()> {
        self.send(Piece::Head(head))?;
        if let Some(base) = export.base.take() {
            self.send_base(base)?;
        }
        while let Some(piece) = export.next_piece().map_err(not_exported)? {
            let entries = BackupEntries { entries: piece.entries.into_iter().map(entry_to_wire).collect() };
            self.send_chunk(entries.encode_to_vec(), piece.boundary, Some(piece.segment))?;
        }
        Ok(())
    }

    /// Each kept file ends with a short chunk.
    fn send_base(&mut self, Base { boundary, membership, body }: Base) -> Result<()> {
        let unreadable = |error: std::io::Error| not_exported(error.into());
        let (sections, mut body) = ledgermq_state::sections_of_copy(body).map_err(unreadable)?;
        self.send_chunk(base_to_wire(boundary, membership).encode_to_vec(), boundary, None)?;
        for mut left in sections.into_iter().chain([u64::MAX]) {
            while left > 0 {
                let wanted =
                    if left == SNAPSHOT_CHUNK_BYTES { left - 1 } else { left.min(SNAPSHOT_CHUNK_BYTES) };
                let mut content = Vec::new();
                if body.by_ref().take(wanted).read_to_end(&mut content).map_err(unreadable)? == 0 {
                    return Ok(());
                }
                left -= content.len() as u64;
                self.send_chunk(content, boundary, None)?;
            }
        }
        Ok(())
    }

    fn send_chunk(&mut self, content: Vec<u8>, last: SnapshotBoundary, segment: Option<u64>) -> Result<()> {
        std::thread::sleep(self.due.saturating_duration_since(Instant::now()));
        let takes_us = (content.len() as u64 * 1_000_000).checked_div(self.bytes_per_s).unwrap_or(0);
        self.due = Instant::now() + Duration::from_micros(takes_us);
        let last = Some(LogMark { index: last.id.index.get(), chain: last.chain });
        self.send(Piece::Chunk(BackupChunk {
            crc32c: crc32c::crc32c(&content),
            content: content.into(),
            last,
            segment,
        }))
    }

    fn send(&self, piece: Piece) -> Result<()> {
        let sent = self.pieces.blocking_send(Ok(BackupPiece { piece: Some(piece) }));
        sent.map_err(|_| Error::aborted("the client closed the backup stream"))
    }
}

fn not_exported(error: ExportError) -> Error {
    match error {
        ExportError::OtherHistory { .. } | ExportError::Released { .. } => Error::failed_precondition(
            format!("{error}; keep this backup, and start a new one in an empty directory or prefix"),
        ),
        // Clients retry INTERNAL until their deadline, and then report that no leader was reachable.
        ExportError::Incomplete(_) | ExportError::Read(_) | ExportError::Snapshot(_) => {
            Error::failed_precondition(error.to_string())
        }
    }
}
