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
use ledgermq_state::{Answer, Command, RelocationLimits, RelocationStep, Relocator};
use tokio::time::{Instant, sleep};

use super::hosted_group::{Ended, HostedGroup, unexpected};
use super::sealing::{planning, report_unreadable, running};

const LOG_TARGET: &str = log_target!("relocation");

/// The rate limit is 50 MiB/s, so that clients keep most of the disk and the network.
const NANOS_PER_BYTE: u64 = 19;
/// The table of a pass then takes about 30 MiB.
const KEYS_PER_PASS_MAX: usize = 1_500_000;
const WARN_EVERY: Duration = Duration::from_secs(600);

pub(super) async fn keep_relocating(group: Weak<HostedGroup>, every: Duration) {
    let mut warned_at: Option<Instant> = None;
    loop {
        sleep(every).await;
        let Some(hosted) = group.upgrade() else { return };
        if !hosted.leads() || hosted.state.feature_level() >= features::KEPT_FILES {
            continue;
        }
        let (state, planning) = (Arc::clone(&hosted.state), planning(&hosted));
        let Ok(mut plan) = hosted.beside.run(move || state.relocation_plan(planning)).await else { return };
        plan.retain(|relocator| !relocator.is_due || hosted.has_room_for_messages());
        drop(hosted);
        for relocator in plan {
            let Ok(hosted) = running(&group) else { return };
            if could_expire_messages(&hosted, &relocator).await {
                if warned_at.is_none_or(|at| at.elapsed() >= WARN_EVERY) {
                    warned_at = Some(Instant::now());
                    tracing::warn!(
                        target: LOG_TARGET,
                        group = %hosted.name,
                        topic = hosted.state.topic_by_id(relocator.topic).map(|topic| topic.name),
                        "compaction is overdue, because its copies would take the log beyond half of \
                         topics.retention_bytes; run `ledgermq admin cluster upgrade` to compact without copies"
                    );
                }
                continue;
            }
            drop(hosted);
            let is_due = relocator.is_due;
            match relocate(&group, relocator).await {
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
async fn could_expire_messages(hosted: &HostedGroup, relocator: &Relocator) -> bool {
    let (limit, state) = (hosted.retention().log_bytes_max, Arc::clone(&hosted.state));
    let log_bytes = state.log_end().get().saturating_sub(state.retention_view().released_below.get());
    limit > 0
        && relocator.deadline_bytes.is_some_and(|copied| log_bytes + copied > limit / 2)
        && hosted.beside.run(move || state.has_expiring_messages()).await.unwrap_or(true)
}

/// Returns whether the queue is finished. The group is held for one step at a time, so that it can be closed.
async fn relocate(group: &Weak<HostedGroup>, mut relocator: Relocator) -> Result<bool, Ended> {
    while let Ok(hosted) = running(group) {
        hosted.leader_still()?;
        let (state, log, now) = (Arc::clone(&hosted.state), Arc::clone(&hosted.records), hosted.now());
        let command_bytes = hosted.settings.entry_limits.carried_bytes;
        let limits = RelocationLimits { command_bytes, keys: KEYS_PER_PASS_MAX };
        let work = move || {
            let read = |at, bytes| log.read(at, bytes).map_err(|error| error.to_string());
            (relocator.step(&state, now, limits, &read), relocator)
        };
        let step;
        (step, relocator) = hosted.beside.run(work).await?;
        let command = match step {
            Ok(RelocationStep::Propose(command)) => Command::RelocateQueue(command).encode(hosted.now()),
            Ok(RelocationStep::Continue) => continue,
            Ok(RelocationStep::Done) => return Ok(true),
            Err(error) => {
                report_unreadable(&hosted, relocator.topic, relocator.queue, &error);
                break;
            }
        };
        let reserve = hosted.log_room_min_bytes() / 2 + command.len() as u64;
        if relocator.is_due || hosted.group.room_bytes() < reserve {
            hosted.check_room_for_messages()?;
        }
        let pause = Duration::from_nanos(command.len() as u64 * NANOS_PER_BYTE);
        match hosted.propose(command).await? {
            Answer::Relocated(true) => {}
            Answer::Relocated(false) | Answer::Refused(_) => break,
            other => return Err(unexpected("RelocateQueue", &other)),
        }
        drop(hosted);
        sleep(pause).await;
    }
    Ok(false)
}
