//! Deletes a consumer group that has no members.

use ledgermq_common::ConsumerGroupName;
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_state::{DeleteConsumerGroup, Typed};

use super::{Coordinator, members};
use crate::kernel::errors::Ended;
use crate::kernel::leadership;

/// In an error.
const MEMBERS_NAMED_MAX: usize = 4;

/// A member that continued would start again at the oldest message of every topic.
pub(crate) async fn delete_consumer_group(
    coordinator: &Coordinator,
    name: &ConsumerGroupName,
    only_ask: bool,
) -> Result<wire::DeleteConsumerGroupResponse, Ended> {
    leadership::barrier(&coordinator.kernel).await?;
    let Some(known) = coordinator.kernel.state.consumer_group(name.as_str()) else {
        return Ok(wire::DeleteConsumerGroupResponse { deleted: false });
    };
    let mut members = coordinator.consumers.subscriptions().members_of(known.id);
    members.extend(members::ids(&coordinator.kernel, known.id).into_iter().take(MEMBERS_NAMED_MAX));
    if !members.is_empty() {
        let message = format!(
            "consumer group {name} has members; stop them first: {}",
            Vec::from_iter(members).join(", ")
        );
        return Err(Refused::new(Code::PreconditionFailed, message).into());
    }
    if only_ask {
        return Ok(wire::DeleteConsumerGroupResponse { deleted: true });
    }
    let command = DeleteConsumerGroup { name: name.to_string() };
    let deleted = coordinator
        .kernel
        .propose(Typed::DeleteConsumerGroup(command).encode(coordinator.kernel.now()))
        .await??;
    Ok(wire::DeleteConsumerGroupResponse { deleted })
}
