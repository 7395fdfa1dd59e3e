//! Compacts and relocates queues on the leader, one at a time ([`Relocator`]). It runs only in a group that is
//! still at feature level 3; [`sealing`](super::sealing) replaces it.
//!
//! | Failure | Consequence |
//! |---|---|
//! | leadership changes | the next leader continues at the cursor |
//! | the disk is nearly full | relocation may take half of the reserve to free segments; compaction waits |
//! | the copies could expire other messages | compaction that only a deadline asks for waits, with a warning |
//! | a record cannot be read | the queue stops at it, with an error in the log in every round |

use std::sync::{Arc, Weak};
use std::time::Duration;

use ledgermq_common::features;
use ledgermq_state::{RelocationLimits, RelocationStep, Relocator, Typed};
use tokio::time::{Instant, sleep};

use super::Retainer;
use super::sealing::{planning, report_unreadable, running};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("relocation");

/// The rate limit is 50 MiB/s, so that clients keep most of the disk and the network.
const NANOS_PER_BYTE: u64 = 19;
/// The table of a pass then takes about 30 MiB.
const KEYS_PER_PASS_MAX: usize = 1_500_000;
const WARN_EVERY: Duration = Duration::from_secs(600);

pub(super) async fn keep_relocating(weak: Weak<Retainer>, every: Duration) {
    let mut warned_at: Option<Instant> = None;
    loop {
        sleep(every).await;
        let Some(retainer) = weak.upgrade() else { return };
        if !retainer.kernel.leads() || retainer.kernel.state.feature_level() >= features::KEPT_FILES {
            continue;
        }
        let (state, planning) = (Arc::clone(&retainer.kernel.state), planning(&retainer.kernel));
        let Ok(mut plan) = retainer.kernel.blocking.run(move || state.relocation_plan(planning)).await else {
            return;
        };
        plan.retain(|relocator| !relocator.is_due || retainer.kernel.has_room_for_messages());
        drop(retainer);
        for relocator in plan {
            let Ok(retainer) = running(&weak) else { return };
            if could_expire_messages(&retainer.kernel, &relocator).await {
                if warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                    warned_at = Some(Instant::now());
                    tracing::warn!(
                        target: LOG_TARGET,
                        group = %retainer.kernel.name,
                        topic = retainer.kernel.state.topic_by_id(relocator.topic).map(|topic| topic.name),
                        "compaction is overdue, because its copies would take the log beyond half of \
                         topics.retention_bytes; run `ledgermq admin cluster upgrade` to compact without copies"
                    );
                }
                continue;
            }
            drop(retainer);
            let is_due = relocator.is_due;
            match relocate(&weak, relocator).await {
                Ok(true) => {}
                Ok(false) if is_due => {}
                // This queue keeps pinning the segments, so relocating the others would release nothing.
                Ok(false) => break,
                Err(ended) => {
                    tracing::debug!(target: LOG_TARGET, ?ended, "compaction and relocation are postponed");
                    break;
                }
            }
        }
    }
}

/// Copies count against the size limit. Those that no sends are in proportion to leave half of it to other messages.
async fn could_expire_messages(kernel: &Kernel, relocator: &Relocator) -> bool {
    let (limit, state) = (kernel.retention().log_bytes_max, Arc::clone(&kernel.state));
    let log_bytes = state.log_end().get().saturating_sub(state.retention_view().released_below.get());
    limit > 0
        && relocator.deadline_bytes.is_some_and(|copied| log_bytes + copied > limit / 2)
        && kernel.blocking.run(move || state.has_expiring_messages()).await.unwrap_or(true)
}

/// Returns whether the queue is finished. The group is held for one step at a time, so that it can be closed.
async fn relocate(weak: &Weak<Retainer>, mut relocator: Relocator) -> Result<bool, Ended> {
    while let Ok(retainer) = running(weak) {
        retainer.kernel.leader_still()?;
        let (state, log, now) =
            (Arc::clone(&retainer.kernel.state), Arc::clone(&retainer.kernel.records), retainer.kernel.now());
        let command_bytes = retainer.kernel.settings.entry_limits.carried_bytes;
        let limits = RelocationLimits { command_bytes, keys: KEYS_PER_PASS_MAX };
        let work = move || {
            let read = |at, bytes| log.read(at, bytes).map_err(|error| error.to_string());
            (relocator.step(&state, now, limits, &read), relocator)
        };
        let step;
        (step, relocator) = retainer.kernel.blocking.run(work).await?;
        let command = match step {
            Ok(RelocationStep::Propose(command)) => {
                Typed::RelocateQueue(command).encode(retainer.kernel.now())
            }
            Ok(RelocationStep::Continue) => continue,
            Ok(RelocationStep::Done) => return Ok(true),
            Err(error) => {
                report_unreadable(&retainer.kernel, relocator.topic, relocator.queue, &error);
                break;
            }
        };
        let reserve = retainer.kernel.log_room_min_bytes() / 2 + command.encoded.len() as u64;
        if relocator.is_due || retainer.kernel.group.room_bytes() < reserve {
            retainer.kernel.check_room_for_messages()?;
        }
        let pause = Duration::from_nanos(command.encoded.len() as u64 * NANOS_PER_BYTE);
        match retainer.kernel.propose(command).await? {
            Ok(true) => {}
            Ok(false) | Err(_) => break,
        }
        drop(retainer);
        sleep(pause).await;
    }
    Ok(false)
}
