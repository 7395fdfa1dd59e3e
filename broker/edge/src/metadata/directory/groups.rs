//! The broker groups of the directory.
//!
//! ```text
//! joining ─► active ◄─► draining ─► drained ─► removed
//! ```
//!
//! The first list has the configured groups of a new or upgraded cluster. Afterwards only `add-group` lists one.
//! A removed group stays in the list, so its id and its name are never used again. Its members are not listed: each
//! group stores its own roster (ADR 0036).

use ledgermq_common::GroupName;
use ledgermq_proto::admin::directory_operation::{Kind, Read, ReadTopicsOf};
use ledgermq_proto::admin::{ConsumerGroupTraits, GroupList, GroupRecord, GroupState};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Listing;
use crate::metadata::Metadata;
use crate::request::topology::{ClusterView, home_of};
use crate::request::{CallContext, Code, Refused};

impl Metadata {
    /// The records with the added groups of `cluster`. With `prunes`, those that `cluster` lacks are left out.
    fn with_groups_of(
        &self,
        cluster: &ClusterView,
        list: &GroupList,
        is_in_use: bool,
        prunes: bool,
    ) -> Vec<GroupRecord> {
        let (mut records, home) = (list.groups.clone(), home_of(cluster).map(|home| home.id));
        records.retain(|of| {
            !prunes || of.state() >= GroupState::Drained || cluster.groups.contains_key(of.name.as_str())
        });
        for group in
            cluster.groups.values().filter(|group| list.groups.iter().all(|of| of.id != group.id.get()))
        {
            // Earlier releases used the directory without a list while the cluster had one group.
            let is_first = list.groups.is_empty() && (!is_in_use || Some(group.id) == home);
            if is_first || self.router.topology().is_added(&group.name) {
                let state = if is_first { GroupState::Active } else { GroupState::Joining };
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
        self.with_groups_of(&cluster, list, true, true) == list.groups
            && !list.groups.iter().any(is_changing)
            && list.imported == self.identities_hash(&cluster, list)
    }

    /// Lists the added broker groups that this node knows. Returns `None` below its feature level.
    ///
    /// Only the leader of the home group `prunes` the others, and only those that a restore left out. That
    /// deletes nothing: such a group is imported again if it returns.
    pub async fn list_groups(
        &self,
        context: &CallContext,
        prunes: bool,
    ) -> Result<Option<GroupList>, Refused> {
        self.change_groups(context, &|listing, list| {
            list.groups = self.with_groups_of(&listing.cluster, list, listing.page.is_in_use, prunes);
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
        let change = |listing: &Listing, list: &mut GroupList| {
            list.groups = self.with_groups_of(&listing.cluster, list, listing.page.is_in_use, false);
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
        let change = |_: &Listing, list: &mut GroupList| {
            let joining = list
                .groups
                .iter_mut()
                .filter(|of| of.name == group.as_str() && of.state() == GroupState::Joining);
            joining.for_each(|record| record.set_state(GroupState::Active));
            Ok(())
        };
        self.change_groups(context, &change).await.map(drop)
    }

    /// The list as it is, also if this node does not know all of its groups.
    pub async fn listed_groups(&self, context: &CallContext) -> Result<GroupList, Refused> {
        Ok(self.directory_call(context, Kind::Read(Read::default())).await?.groups)
    }

    /// The topics that have queues in a broker group. It need not respond.
    pub async fn topics_of_group(&self, context: &CallContext, group: u32) -> Result<Vec<String>, Refused> {
        let (mut topics, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next {
            let page =
                self.directory_call(context, Kind::ReadTopicsOf(ReadTopicsOf { group, from })).await?.page;
            if !page.is_supported {
                let why = "the leader of the home group runs an older release; upgrade all brokers";
                return Err(Refused::new(Code::PreconditionFailed, why));
            }
            topics.extend(page.topics);
            next = page.next;
        }
        topics.sort_unstable();
        topics.dedup();
        Ok(topics)
    }

    /// Marks a group as removed without its consent. The next import detaches it from its topics.
    pub async fn drop_group(&self, context: &CallContext, group: u32) -> Result<(), Refused> {
        let change = |_: &Listing, list: &mut GroupList| {
            let dropped =
                list.groups.iter_mut().filter(|of| of.id == group && of.state() != GroupState::Removed);
            for record in dropped {
                record.set_state(GroupState::Removed);
                // Not 0, which stands for a directory that was never complete.
                list.imported = if list.imported == 0 { 0 } else { 2 };
            }
            Ok(())
        };
        self.change_groups(context, &change).await.map(drop)
    }

    /// The consumer groups of a broker group that are automatic or have forbidden topics. A leader of an older release
    /// reports none.
    pub async fn consumer_group_traits(
        &self,
        context: &CallContext,
        group: &GroupName,
    ) -> Result<Vec<ConsumerGroupTraits>, Refused> {
        let (mut all, mut next) = (Vec::new(), Some(0));
        while let Some(from) = next {
            let page = self
                .page_of(&context.by_this_node(), group, Kind::ReadTraits(from))
                .await?
                .unwrap_or_default();
            all.extend(page.traits);
            next = page.next;
        }
        Ok(all)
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
            change(&listing, &mut list)?;
            if list == listing.groups {
                return Ok(Some(list));
            }
            listing = self.directory_call(context, Kind::SetGroups(list)).await?;
        }
    }
}

type ListChange<'a> = dyn Fn(&Listing, &mut GroupList) -> Result<(), Refused> + Sync + 'a;
