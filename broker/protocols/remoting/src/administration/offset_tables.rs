//! GET_ALL_CONSUMER_OFFSET (43): the offsets of all consumer groups in one broker group.

use ledgermq_common::GroupName;
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_remoting::bodies::{Body as _, ConsumerOffsets};
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::Frame;

use super::{misunderstood, operate};
use crate::Front;
use crate::messages::signed;
use crate::refusal::Refusal;

pub async fn all(
    front: &Front,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let (mut all, mut after) = (ConsumerOffsets::default(), String::new());
    loop {
        let show = Operation::ShowProgress(wire::ShowProgress { after, ..Default::default() });
        let Answered::Progress(page) = operate(front, group, context, show).await? else {
            return Err(misunderstood());
        };
        for at in page.queues {
            let offsets = all.offset_table.entry(format!("{}@{}", at.topic, at.consumer_group)).or_default();
            offsets.insert(at.queue, signed(at.offset));
        }
        if page.next.is_empty() {
            return Ok(request.answer(response::SUCCESS).with_body(all.write()));
        }
        after = page.next;
    }
}
