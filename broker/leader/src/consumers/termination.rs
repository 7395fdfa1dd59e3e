//! Releases the leases of a client that has ended.

use ledgermq_edge::request::GroupResponse;
use ledgermq_state::{ClientHash, ConsumerGroupId, ReleaseClient, Typed};

use super::Consumers;
use crate::kernel::errors::Ended;

/// The client has ended: what it holds becomes visible soon, instead of when its leases end.
pub(crate) async fn terminate(
    consumers: &Consumers,
    client: ClientHash,
    consumer_group: Option<ConsumerGroupId>,
) -> Result<GroupResponse, Ended> {
    consumers.liveness.terminated(client);
    let Some(consumer_group) = consumer_group else { return Ok(GroupResponse::Done) };
    consumers.subscriptions.terminated(consumer_group, client);
    let release = ReleaseClient { consumer_group, client };
    let _no_renewals = consumers.liveness.lease_changes().read().await;
    // Unknown meanwhile: deleted, so nothing is held.
    let _ = consumers.kernel.propose(Typed::ReleaseClient(release).encode(consumers.kernel.now())).await?;
    Ok(GroupResponse::Done)
}
