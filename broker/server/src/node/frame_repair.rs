//! Repairs a damaged log while its group has no leader, with intact frames from the other members.
//!
//! `ledgermq_raft_store::offline::Patch` decides which frames are accepted. This module moves them between
//! nodes: every broker serves `LogRepair` on its peer port, whether or not its groups are open.
//!
//! | A member | Result |
//! |---|---|
//! | is down, or runs an older release (UNIMPLEMENTED) | the others are asked; the next attempt asks it again |
//! | has only a part of a range | the next member continues the run |
//! | has other entries at that place | the run is discarded, and another member is asked first |

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::{GroupId, PhysicalOffset};
use ledgermq_edge::routing::forward::channel::open_watched_channel;
use ledgermq_peers::progress::Progress;
use ledgermq_proto::raft::log_repair_client::LogRepairClient;
use ledgermq_proto::raft::log_repair_server::{LogRepair, LogRepairServer};
use ledgermq_proto::raft::{ReadFramesRequest, ReadFramesResponse};
use ledgermq_raft_store::io::ReadOnlyDisk;
use ledgermq_raft_store::offline::{Fetched, FramesWanted, Patch, PatchError, read_frames};
use ledgermq_raft_store::store::Identity;
use ledgermq_raft_store::{Environment, GroupConfig};
use tokio::sync::Semaphore;
use tokio::task::spawn_blocking;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::data_dir::DataDir;
use super::groups::with_causes;

const LOG_TARGET: &str = "ledgermq_broker::process::frame_repair";

/// 1 MiB of frames, and then one of the largest size.
const RESPONSE_BYTES_MAX: usize = 32 << 20;
const RESPOND_WITHIN: Duration = Duration::from_secs(10);
/// Reads that a node does for its peers at the same time.
const READS_MAX: usize = 4;

/// The repair of one log. From its first attempt on it keeps the directory locked.
#[derive(Default)]
pub struct FrameRepair {
    patch: Option<Patch>,
    /// Why this log cannot be patched at all.
    impossible: Option<String>,
}

impl FrameRepair {
    /// `Ok` once the whole log verifies; otherwise why it does not yet. Progress is kept for the next attempt.
    pub async fn attempt(&mut self, config: &GroupConfig, environment: &Environment) -> Result<(), String> {
        if let Some(why) = &self.impossible {
            return Err(why.clone());
        }
        let mut patch = match self.patch.take() {
            Some(patch) => patch,
            None => {
                let identity =
                    Identity { cluster: config.cluster.clone(), group: config.group, node: config.node };
                let (disk, directory) = (Arc::clone(&environment.disk), config.store.directory.clone());
                self.on_disk(move || Patch::plan(disk, &directory, &identity)).await?
            }
        };
        let others = config.members.iter().filter(|member| member.node != config.node);
        let progress = Progress::default();
        let channels = others.map(|member| {
            open_watched_channel(Arc::clone(&environment.connect), &member.peer_addr, &progress)
        });
        let client = |channel| LogRepairClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
        let mut peers: Vec<_> = join_all(channels).await.into_iter().flatten().map(client).collect();
        let mut lacking = None;
        for (damage, empty) in patch.ranges() {
            let Some(run) = fetch(&mut peers, &progress, &config.cluster, &empty).await else {
                lacking.get_or_insert(format!("no reachable member has intact frames for {damage}"));
                continue;
            };
            let copies;
            (copies, patch) = self.on_disk(move || patch.apply(&run).map(|copies| (copies, patch))).await?;
            tracing::warn!(
                target: LOG_TARGET, group = %config.name, %damage, ?copies,
                "patched the log with frames from other members"
            );
        }
        if let Some(why) = lacking {
            self.patch = Some(patch);
            return Err(why);
        }
        self.on_disk(move || patch.finish()).await
    }

    async fn on_disk<T: Send + 'static>(
        &mut self,
        work: impl FnOnce() -> Result<T, PatchError> + Send + 'static,
    ) -> Result<T, String> {
        spawn_blocking(work).await.map_err(|error| with_causes(&error))?.map_err(|error| {
            if let PatchError::Unprovable(why) = &error {
                self.impossible = Some(why.clone());
            }
            with_causes(&error)
        })
    }
}

/// A proven run for the range, if the peers have one between them.
async fn fetch(
    peers: &mut [LogRepairClient<Channel>],
    progress: &Progress,
    cluster: &str,
    empty: &Fetched,
) -> Option<Fetched> {
    for _ in 0..peers.len() {
        let mut run = empty.clone();
        'run: while let Some(FramesWanted { group, from, chain, until }) = run.wanted() {
            for peer in peers.iter_mut() {
                let (cluster, group) = (cluster.to_owned(), group.get());
                let request =
                    ReadFramesRequest { cluster, group, from: from.get(), chain, until: until.get() };
                if let Some(Ok(response)) =
                    progress.unless_stalled(RESPOND_WITHIN, peer.read_frames(request)).await
                    && run.extend(response.into_inner().frames) > 0
                {
                    continue 'run;
                }
            }
            break;
        }
        if run.is_proven() {
            return Some(run);
        }
        peers.rotate_left(1);
    }
    None
}

pub struct FrameServer {
    cluster: String,
    data_dir: Arc<DataDir>,
    reads: Arc<Semaphore>,
}

/// For the peer port only: frames hold messages and users.
pub fn service(cluster: &str, data_dir: &Arc<DataDir>) -> LogRepairServer<FrameServer> {
    let reads = Arc::new(Semaphore::new(READS_MAX));
    LogRepairServer::new(FrameServer { cluster: cluster.to_owned(), data_dir: Arc::clone(data_dir), reads })
}

#[tonic::async_trait]
impl LogRepair for FrameServer {
    async fn read_frames(
        &self,
        request: Request<ReadFramesRequest>,
    ) -> Result<Response<ReadFramesResponse>, Status> {
        let ReadFramesRequest { cluster, group, from, chain, until } = request.into_inner();
        if cluster != self.cluster {
            return Err(Status::failed_precondition("this node belongs to a different cluster"));
        }
        let (from, until) = (PhysicalOffset(from), PhysicalOffset(until));
        let wanted = FramesWanted { group: GroupId(group), from, chain, until };
        let log = self.data_dir.group_log(wanted.group);
        let permit = Arc::clone(&self.reads).acquire_owned().await;
        let read = spawn_blocking(move || {
            let _permit = permit;
            let mut frames = Vec::new();
            for directory in copies_of(&log)? {
                match read_frames(&ReadOnlyDisk, &directory, wanted) {
                    Ok(found) if found.is_empty() => continue,
                    // Retention or a repair has just removed it.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                    found => frames = found?,
                }
                break;
            }
            io::Result::Ok(frames)
        });
        let frames = read.await.map_err(|error| Status::internal(error.to_string()))??;
        Ok(Response::new(ReadFramesResponse { frames }))
    }
}

/// The log, and then the damaged logs that were set aside: they may hold the last intact copy of a frame.
fn copies_of(log: &Path) -> io::Result<Vec<PathBuf>> {
    let mut copies = vec![log.to_owned()];
    for entry in std::fs::read_dir(log.with_file_name("."))? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("log.damaged") && entry.path().is_dir() {
            copies.push(entry.path());
        }
    }
    Ok(copies)
}
