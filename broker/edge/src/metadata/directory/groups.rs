//! The broker groups of the directory.
//!
//! ```text
//! joining ─► active ◄─► draining ─► drained ─► removed
//! ```
//!
//! A removed group stays in the list, so its id and its name are never used again. Its members are not listed: each
//! group stores its own roster (ADR 0036).

use ledgermq_common::GroupName;
use ledgermq_proto::admin::directory_operation::{Kind, Read};
use ledgermq_proto::admin::{GroupList, GroupRecord, GroupState};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::metadata::Metadata;
use crate::request::topology::ClusterView;
use crate::request::{CallContext, Code, Refused};

/// The records with the groups of `cluster` added. With `prunes`, those that `cluster` lacks are left out.
fn with_groups_of(cluster: &ClusterView, list: &GroupList, prunes: bool) -> Vec<GroupRecord> {
    let mut records = list.groups.clone();
    let state = if records.is_empty() { GroupState::Active } else { GroupState::Joining };
    records.retain(|of| {
        !prunes || of.state() >= GroupState::Drained || cluster.groups.contains_key(of.name.as_str())
    });
    for group in cluster.groups.values() {
        if records.iter().all(|record| record.id != group.id.get()) {
            records.push(GroupRecord {
                id: group.id.get(),
                name: group.name.to_string(),
                state: state.into(),
            });
        }
    }
    records.sort_by_key(|record| record.id);
    records
}

impl Metadata {
    /// Changes when a broker group is added, drained, restored or recovered. Never 0.
    pub(super) fn identities_hash(&self, cluster: &ClusterView, list: &GroupList) -> u64 {
        let has_left =
            |id: u32| list.groups.iter().any(|of| of.id == id && of.state() >= GroupState::Drained);
        cluster.groups.values().filter(|group| !has_left(group.id.get())).fold(1, |hash, group| {
            let identity = self.router.topology().identity(&group.name).map_or(0, |identity| identity.id);
            xxh3_64_with_seed(format!("{} {identity}", group.name).as_bytes(), hash) | 1
        })
    }

    /// Whether the leader of the home group has nothing to do for this list.
    pub fn is_settled(&self, list: &GroupList) -> bool {
        let Some(cluster) = self.router.topology().cluster() else { return true };
        let is_changing = |of: &GroupRecord| matches!(of.state(), GroupState::Joining | GroupState::Drained);
        (cluster.groups.len() == 1 && list.groups.is_empty())
            || (with_groups_of(&cluster, list, true) == list.groups
                && !list.groups.iter().any(is_changing)
                && list.imported == self.identities_hash(&cluster, list))
    }

    /// Adds the broker groups that this node knows to the directory. Returns `None` below its feature level.
    ///
    /// Only the leader of the home group `prunes` the others, and only those that a restore left out. That
    /// deletes nothing: such a group is imported again if it returns.
    pub async fn list_groups(
        &self,
        context: &CallContext,
        prunes: bool,
    ) -> Result<Option<GroupList>, Refused> {
        self.change_groups(context, &|cluster, list| {
            list.groups = with_groups_of(cluster, list, prunes);
            Ok(())
        })
        .await
    }

    /// Moves a broker group to a state. Returns when every operation that was planned before has finished.
    pub async fn set_group_state(
        &self,
        context: &CallContext,
        group: &GroupName,
        state: GroupState,
    ) -> Result<(), Refused> {
        let rejected =
            |why: &str| Refused::new(Code::PreconditionFailed, format!("broker group {group} {why}"));
        let change = |cluster: &ClusterView, list: &mut GroupList| {
            list.groups = with_groups_of(cluster, list, false);
            let record = list.groups.iter_mut().find(|record| record.name == group.as_str());
            let record = record.ok_or_else(|| rejected("is not a part of the cluster"))?;
            match (record.state(), state) {
                (GroupState::Drained | GroupState::Removed, GroupState::Draining | GroupState::Drained) => {}
                (GroupState::Drained | GroupState::Removed, _) => return Err(rejected("has been removed")),
                (GroupState::Active | GroupState::Joining, GroupState::Drained) => {
                    return Err(rejected("is not being removed"));
                }
                _ => record.set_state(state),
            }
            Ok(())
        };
        let list = self.change_groups(context, &change).await?.ok_or_else(|| {
            rejected("cannot change until all broker groups are at feature level 4; run `ledgermq admin cluster upgrade`")
        })?;
        self.finish_operations_before(context, list.revision).await
    }

    /// Finishes the operations that were planned with an earlier revision of the list.
    pub async fn finish_operations_before(
        &self,
        context: &CallContext,
        revision: u64,
    ) -> Result<(), Refused> {
        while let Some(open) =
            self.directory(context).await?.operations.into_iter().find(|open| open.id < revision)
        {
            self.resume(context, &open.subject.unwrap_or_default()).await?;
        }
        Ok(())
    }

    /// Makes a joining broker group active.
    pub async fn activate_group(&self, context: &CallContext, group: &GroupName) -> Result<(), Refused> {
        let change = |_: &ClusterView, list: &mut GroupList| {
            let joining = list
                .groups
                .iter_mut()
                .filter(|of| of.name == group.as_str() && of.state() == GroupState::Joining);
            joining.for_each(|record| record.set_state(GroupState::Active));
            Ok(())
        };
        self.change_groups(context, &change).await.map(drop)
    }

    /// Stores the result of `change` until it changes nothing.
    async fn change_groups(
        &self,
        context: &CallContext,
        change: &ListChange<'_>,
    ) -> Result<Option<GroupList>, Refused> {
        let mut listing = self.directory_call(context, Kind::Read(Read::default())).await?;
        if !self.is_recording(context, &listing).await? {
            return Ok(None);
        }
        loop {
            let mut list = listing.groups.clone();
            change(&listing.cluster, &mut list)?;
            if list == listing.groups {
                return Ok(Some(list));
            }
            listing = self.directory_call(context, Kind::SetGroups(list)).await?;
        }
    }
}

type ListChange<'a> = dyn Fn(&ClusterView, &mut GroupList) -> Result<(), Refused> + Sync + 'a;
