//! Stores retries again at the end of the log, with copies of their messages, while they wait in old segments.
//!
//! | Failure | Consequence |
//! |---|---|
//! | leadership changes after the copy | the copy is unused space, and the next leader makes another |
//! | the retry becomes due meanwhile | apply does not carry it, and it moves with its retry topic |
//! | its message cannot be read | it keeps its segment; an error in the log in every pass |

use std::sync::Arc;

use futures_util::future::try_join_all;
use ledgermq_state::{CarryRetry, LogPins, Typed};

use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::kernel::records::{checked, copy_on_full_disk};

/// Their messages are in memory together.
const CARRIED_TOGETHER: usize = 16;

/// Returns whether there were any.
pub(super) async fn carry(kernel: &Arc<Kernel>, pins: LogPins, bytes_max: u64) -> Result<bool, Ended> {
    let planner = Arc::clone(kernel);
    let plan = move || {
        let segment_bytes = planner.settings.retention.segment_bytes;
        let read = |at, bytes| {
            let read =
                checked(&planner, at, planner.records.read(at, bytes)).map_err(|error| error.message)?;
            read.ok_or_else(|| "it is released".to_owned())
        };
        planner.state.retry_carry_plan(&pins, segment_bytes, bytes_max, &read)
    };
    let retries = kernel.blocking.run(plan).await?;
    for chunk in retries.chunks(CARRIED_TOGETHER) {
        try_join_all(chunk.iter().map(|retry| carry_one(kernel, retry.clone()))).await?;
    }
    Ok(!retries.is_empty())
}

async fn carry_one(kernel: &Arc<Kernel>, retry: CarryRetry) -> Result<(), Ended> {
    let Some(reference) = copy_on_full_disk(kernel, retry.reference).await? else { return Ok(()) };
    let command = Typed::CarryRetry(CarryRetry { reference, ..retry });
    kernel.propose_on_full_disk(command.encode(kernel.now())).await??;
    Ok(())
}
