//! Appends record batches (ADR 0065). An append needs `Intent::Produce` for each topic, and waits for a quota and the
//! commit.

mod packer;
pub mod packing;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ledgermq_common::GroupName;

pub use self::packer::{Packer, PlainMessage};
use super::Producer;
use crate::policy::admission::Admitted;
use crate::request::records::{
    APPEND_BYTES_MAX, AppendedBatches, NewBatch, RecordRequest, RecordResponse, records_of,
};
use crate::request::{CallContext, Code, GroupRequest, Refused, answer_by, wrong_response};
use crate::routing::attempt::Execution;

impl Producer {
    /// Batches for one queue are stored in their order. After an error with the code `ProxyTimeout`, any of the
    /// batches may have been stored.
    pub async fn append_batches(
        &self,
        context: &CallContext,
        admitted: &Admitted,
        group: &GroupName,
        batches: Vec<NewBatch>,
    ) -> Result<AppendedBatches, Refused> {
        let (count, bytes) = (batches.len(), batches.iter().map(NewBatch::bytes).sum::<usize>());
        if bytes > APPEND_BYTES_MAX {
            let message = format!("the batches have {bytes} bytes; the limit is {APPEND_BYTES_MAX}");
            return Err(Refused::new(Code::PayloadTooLarge, message));
        }
        let request = GroupRequest::Records(RecordRequest::Append(batches));
        self.router.guard().authorize_request(context, &request)?;
        let (caller, admitted_slots) = (self.router.caller(), [admitted]);
        let execution = Execution { admitted: &admitted_slots, ..caller.execution(group, context, &request) };
        match records_of(group, caller.reach(&execution, answer_by(context), &AtomicBool::new(false)).await?)?
        {
            RecordResponse::Appended(results) if results.len() == count => {
                if results.iter().any(Result::is_ok) {
                    admitted.stored();
                }
                let paced = Duration::from_millis(execution.paced_ms.load(Ordering::Relaxed));
                Ok(AppendedBatches { results, paced })
            }
            _ => Err(wrong_response(group)),
        }
    }
}
