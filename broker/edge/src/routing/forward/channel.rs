//! A channel to the peer port of another node, for everything but Raft.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use ledgermq_peers::Connect;
use ledgermq_peers::progress::{Progress, endpoint};
use tonic::transport::Channel;

use super::identity::ClusterIdentity;
use super::{CONNECT_TIMEOUT, CONNECTION_WINDOW_BYTES, STREAM_WINDOW_BYTES};

/// A channel to another node, connected now; its loss is final, a new channel is made by the caller.
pub async fn open_channel(
    connect: Arc<dyn Connect>,
    address: &str,
) -> Result<Channel, tonic::transport::Error> {
    open_watched_channel(connect, address, &Progress::default()).await
}

/// Likewise, for calls that only a node of `cluster` may execute.
pub async fn open_cluster_channel(
    connect: Arc<dyn Connect>,
    address: &str,
    cluster: Option<ClusterIdentity>,
) -> Result<Channel, tonic::transport::Error> {
    open(connect, address, &Progress::default(), cluster).await
}

/// Likewise, for a caller whose timeouts depend on `progress`.
pub fn open_watched_channel<'a>(
    connect: Arc<dyn Connect>,
    address: &'a str,
    progress: &'a Progress,
) -> BoxFuture<'a, Result<Channel, tonic::transport::Error>> {
    open(connect, address, progress, None)
}

fn open<'a>(
    connect: Arc<dyn Connect>,
    address: &'a str,
    progress: &'a Progress,
    cluster: Option<ClusterIdentity>,
) -> BoxFuture<'a, Result<Channel, tonic::transport::Error>> {
    Box::pin(async move {
        let address = address.to_owned();
        cluster
            .map_or_else(|| Ok(endpoint()), |cluster| endpoint().user_agent(cluster.user_agent()))?
            .connect_timeout(CONNECT_TIMEOUT)
            .tcp_nodelay(true)
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .connect_with_connector(progress.connector(move || {
                let connect = connect.clone();
                let address = address.clone();
                async move { connect.connect(&address).await }
            }))
            .await
    })
}
