//! What leaders do for the directory without being asked. Every step follows from the state.
//!
//! | Leader of | Work |
//! |---|---|
//! | the home group | finishes the operations that their requesters left |
//! | the home group | lists the broker groups, completes their addition and removal, and imports their topics |
//! | any group | imports its topics that no operation created: those of older releases, and built-in ones |

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join3;
use ledgermq_admin::AdminService;
use ledgermq_common::{TopicName, features};
use ledgermq_edge::Edge;
use ledgermq_edge::request::topology::home_of;
use ledgermq_edge::request::{CallContext, Refused};
use ledgermq_proto::admin::GroupState;
use ledgermq_state::TopicId;
use ledgermq_state::command::Subject;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::{group_list, write_subject};
use crate::kernel::Kernel;

const LOG_TARGET: &str = log_target!("directory::upkeep");

const INTERVAL: Duration = Duration::from_secs(1);
const BEGIN_POLL: Duration = Duration::from_millis(10);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const PLAN_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs for as long as the broker group is open, and sleeps while this node does not lead it.
pub(crate) async fn keep_directory(kernel: Weak<Kernel>, edge: Edge) {
    let Some(mut leadership) = kernel.upgrade().map(|kernel| kernel.raft_leadership()) else { return };
    // The topics up to this one have been imported.
    let mut imported = TopicId(0);
    while leadership.wait_for(|now| now.is_leader_ready).await.is_ok() {
        let Some(kernel) = kernel.upgrade() else { return };
        let work = join3(
            resume_operations(&kernel, &edge),
            keep_groups(&kernel, &edge),
            import_own(&kernel, &edge, &mut imported),
        );
        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            _ = work => {}
        }
    }
}

/// `None` while the broker groups are not known.
fn is_home(kernel: &Kernel, edge: &Edge) -> Option<bool> {
    Some(home_of(&*edge.topology().cluster()?)?.id == kernel.id)
}

fn is_ready(kernel: &Kernel) -> bool {
    kernel.state.feature_level() >= features::DIRECTORY && !kernel.holds_requests()
}

/// Each operation has its own task, so one that waits for a broker group delays no other.
async fn resume_operations(kernel: &Kernel, edge: &Edge) {
    let mut tasks: BTreeMap<u64, Option<AbortOnDropHandle<()>>> = BTreeMap::new();
    while is_home(kernel, edge) != Some(false) {
        sleep(INTERVAL).await;
        let mut before = std::mem::take(&mut tasks);
        for (id, open) in kernel.state.open_operations() {
            let start = || AbortOnDropHandle::new(tokio::spawn(resume(edge.clone(), open.subject.clone())));
            // The requester has one interval to itself.
            let task =
                before.remove(&id).map(|task| task.filter(|task| !task.is_finished()).unwrap_or_else(start));
            tasks.insert(id, task);
        }
    }
}

async fn resume(edge: Edge, subject: Subject) {
    let (context, subject) = (CallContext::internal(PLAN_TIMEOUT), write_subject(subject));
    if let Err(refused) = edge.metadata().resume(&context, &subject).await {
        tracing::warn!(
            target: LOG_TARGET, { subject.topic, subject.consumer_group, %refused },
            "failed to finish a change; will retry"
        );
    }
}

async fn keep_groups(kernel: &Kernel, edge: &Edge) {
    while is_home(kernel, edge) != Some(false) {
        // The list of a new cluster is due as soon as the group has its feature level.
        while !kernel.has_begun() {
            sleep(BEGIN_POLL).await;
        }
        if is_ready(kernel)
            && !edge.metadata().is_settled(&group_list(&kernel.state))
            && let Err(error) = settle_groups(kernel, edge).await
        {
            tracing::debug!(
                target: LOG_TARGET, %error,
                "failed to update the directory's broker groups; will retry"
            );
        }
        sleep(INTERVAL).await;
    }
}

async fn settle_groups(kernel: &Kernel, edge: &Edge) -> ledgermq_admin::Result<()> {
    let (metadata, context) = (edge.metadata(), || CallContext::internal(CALL_TIMEOUT));
    // A revision is a log time in microseconds.
    let is_restored =
        kernel.group.identity().is_some_and(|of| kernel.state.group_list().revision / 1_000 < of.restored_ms);
    let Some(list) = metadata.list_groups(&context(), is_restored).await? else { return Ok(()) };
    let cluster = edge.router().cluster(&context()).await?;
    for record in list.groups.iter().filter(|record| record.state() == GroupState::Joining) {
        if let Some(group) = cluster.groups.get(record.name.as_str()) {
            AdminService::without_node(edge.clone()).finish_joining(&context(), &group.name).await?;
        }
    }
    Ok(metadata.import_all().await?)
}

async fn import_own(kernel: &Arc<Kernel>, edge: &Edge, imported: &mut TopicId) {
    let mut changes = kernel.topic_changes();
    loop {
        if is_ready(kernel)
            && let Err(refused) = import_after(kernel, edge, imported).await
        {
            tracing::debug!(
                target: LOG_TARGET, group = %kernel.name, %refused,
                "failed to import topics into the directory; will retry"
            );
            sleep(INTERVAL).await;
        }
        // Either is a reason to look again.
        drop(timeout(INTERVAL, changes.changed()).await);
    }
}

async fn import_after(kernel: &Kernel, edge: &Edge, imported: &mut TopicId) -> Result<(), Refused> {
    while let Some((last, names)) = kernel.state.unstamped_topics(*imported) {
        if !names.is_empty() {
            kernel.check_room_for_messages()?;
            let names = names.iter().filter_map(|name| TopicName::parse(name).ok()).collect();
            edge.metadata().import_parts(&kernel.name, names).await?;
        }
        *imported = last;
        tokio::task::yield_now().await;
    }
    Ok(())
}
