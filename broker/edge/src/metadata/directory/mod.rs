//! The directory: which broker groups and topics exist, and the one procedure that changes them (ADR 0083).
//!
//! | Module | Job |
//! |---|---|
//! | `draft` | collects and validates the steps of an operation, and records them |
//! | `operation` | executes the steps, and completes the operation; any node may do that, also concurrently |
//! | `groups` | the list of broker groups |
//! | `import` | lists the topics that no operation created |
//!
//! Until every broker group has the feature level, the same steps run without being recorded.

mod draft;
mod groups;
mod import;
mod operation;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use ledgermq_common::topic_stamp::is_group_local;
use ledgermq_common::{GroupId, GroupName, TopicName, features};
use ledgermq_proto::admin::directory_operation::{Kind, Read};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{
    CatalogEntry, DirectoryOperation, DirectoryPage, GroupList, GroupOperation, GroupOperationResult,
    GroupState, OpenOperation, OperationSubject,
};
use tokio::time::{Instant, sleep};

pub use self::draft::Draft;
pub(super) use self::draft::Drafts;
pub use self::operation::{growth_home, has_only_joined, queues_in};
use super::Metadata;
use crate::request::topology::{ClusterView, home_of};
use crate::request::{
    CallContext, Code, GroupRequest, GroupResponse, Refused, TopicDescription, answer_by, wrong_response,
};

/// Between two reads while another node is about to change something.
pub(super) const POLL: Duration = Duration::from_millis(20);

/// Longer than a new broker group takes to begin.
const NEW_GROUP_PATIENCE: Duration = Duration::from_secs(3);

/// A topic in each broker group that has it.
pub type Described = BTreeMap<GroupName, TopicDescription>;

/// What the directory says about some subjects, and the broker groups as this node knew them then.
pub(super) struct Listing {
    pub(super) page: DirectoryPage,
    pub(super) cluster: Arc<ClusterView>,
    groups: GroupList,
    /// The topics of all broker groups have been imported.
    is_complete: bool,
}

impl Listing {
    fn state_of(&self, group: &GroupName) -> GroupState {
        let record = self.groups.groups.iter().find(|record| record.name == group.as_str());
        // A group that is only in this node's configuration gets nothing.
        let unlisted = if self.groups.groups.is_empty() { GroupState::Active } else { GroupState::Removed };
        record.map_or(unlisted, |record| record.state())
    }

    fn groups_before(&self, state: GroupState) -> Vec<GroupName> {
        self.cluster.groups.keys().filter(|group| self.state_of(group) < state).cloned().collect()
    }

    /// The broker groups that take new topics.
    pub(super) fn open_groups(&self) -> Vec<GroupName> {
        self.groups_before(GroupState::Draining)
    }

    fn entry(&self, topic: &str) -> Option<&CatalogEntry> {
        self.page.entries.iter().find(|entry| entry.name == topic)
    }

    /// The entries of the topics that exist, if the directory has all their parts.
    pub(super) fn settled_entries(&self) -> impl Iterator<Item = &CatalogEntry> {
        self.page.entries.iter().filter(|entry| {
            self.is_complete && entry.plan.is_none() && entry.parts.iter().any(|part| part.queues > 0)
        })
    }

    /// Whether only operations write the entry of this topic.
    pub(super) fn maintains(&self, topic: &str) -> bool {
        let has_all = self.groups.imported != 0 || (self.page.is_in_use && self.cluster.groups.len() == 1);
        (has_all && !is_group_local(topic)) || self.operation(topic).is_some()
    }

    fn operation(&self, topic: &str) -> Option<&OpenOperation> {
        self.page.operations.iter().find(|open| open.subject.as_ref().is_some_and(|of| of.topic == topic))
    }

    /// The ids of the broker groups that may have the topic; `None` if the directory cannot tell.
    pub(super) fn ids_of(&self, topic: &str) -> Option<BTreeSet<u32>> {
        if !self.is_complete
            || is_group_local(topic)
            || self.entry(topic).is_some_and(|entry| entry.plan.is_some())
        {
            return None;
        }
        let plan = self.operation(topic).map(operation::plan_of).transpose().ok()?.unwrap_or_default();
        let parts = self.entry(topic).into_iter().flat_map(|entry| &entry.parts);
        Some(parts.filter(|part| part.queues > 0).map(|part| part.group).chain(plan.affected).collect())
    }

    /// The broker groups to ask for the topic. The home group has just responded, and may have a built-in topic.
    pub(super) fn groups_to_ask(&self, topic: &str) -> Vec<GroupName> {
        let (mut groups, home) = (self.groups_before(GroupState::Drained), home_of(&self.cluster));
        if let Some(mut ids) = self.ids_of(topic) {
            ids.extend(home.map(|home| home.id.get()));
            groups.retain(|name| {
                self.cluster.groups.get(name).is_some_and(|group| ids.contains(&group.id.get()))
            });
        }
        groups
    }

    fn ids<'a>(&self, groups: impl IntoIterator<Item = &'a GroupName>) -> Vec<u32> {
        let ids = groups.into_iter().filter_map(|group| Some(self.cluster.groups.get(group)?.id.get()));
        BTreeSet::from_iter(ids).into_iter().collect()
    }
}

pub(super) fn topic_subject(name: &TopicName) -> OperationSubject {
    OperationSubject { topic: name.to_string(), consumer_group: String::new() }
}

fn request_of(operation: Operation) -> GroupRequest {
    GroupRequest::Operation(GroupOperation { operation: Some(operation) })
}

fn directory_request(kind: Kind) -> GroupRequest {
    request_of(Operation::Directory(DirectoryOperation { kind: Some(kind) }))
}

impl Metadata {
    /// The broker groups, and the oldest open operations.
    pub async fn directory(&self, context: &CallContext) -> Result<DirectoryPage, Refused> {
        Ok(self.listing(context, Vec::new()).await?.page)
    }

    /// The sorted names of all topics, whoever asks; those of retry and dead-letter topics may be missing. It needs
    /// only the home group, unless the directory is incomplete or an older release leads that group.
    pub fn all_topic_names<'a>(
        &'a self,
        context: &'a CallContext,
    ) -> BoxFuture<'a, Result<Vec<TopicName>, Refused>> {
        Box::pin(async move {
            let (context, mut names, mut after) = (&context.by_this_node(), BTreeSet::new(), String::new());
            let groups = loop {
                let listing = self.directory_call(context, Kind::ReadNames(after)).await?;
                if !listing.is_complete {
                    names.clear();
                    break Vec::from_iter(listing.cluster.groups.keys().cloned());
                }
                names.extend(listing.page.topics.iter().filter_map(|name| TopicName::parse(name).ok()));
                match listing.page.topics.last() {
                    Some(last) => after = last.clone(),
                    // It may have a built-in topic that is not imported yet.
                    None => break vec![self.router.home_group(context).await?],
                }
            };
            let lists = groups.iter().map(|group| self.list_topics(context, group, "", usize::MAX));
            names.extend(
                try_join_all(Vec::from_iter(lists)).await?.into_iter().flatten().map(|topic| topic.name),
            );
            Ok(Vec::from_iter(names))
        })
    }

    /// The history of each broker group to which the offsets that `group` stores belong (ADR 0082). Empty at a
    /// feature level that does not record histories.
    pub async fn histories(
        &self,
        context: &CallContext,
        group: &GroupName,
    ) -> Result<BTreeMap<GroupName, u32>, Refused> {
        let page = self.page_of(&context.by_this_node(), group, Kind::ReadHistories(true)).await?;
        let Some(page) = page.filter(|page| !page.histories.is_empty()) else { return Ok(BTreeMap::new()) };
        let cluster = self.router.cluster(context).await?;
        let history = |id: GroupId| page.histories.get(&id.get()).copied().unwrap_or(0);
        Ok(cluster.groups.iter().map(|(name, group)| (name.clone(), history(group.id))).collect())
    }

    /// The topic as the leaders of its broker groups have it now.
    pub fn describe<'a>(
        &'a self,
        context: &'a CallContext,
        name: &'a TopicName,
    ) -> BoxFuture<'a, Result<Described, Refused>> {
        Box::pin(async move {
            let cluster = self.router.cluster(context).await?;
            let groups = match cluster.groups.len() {
                1 => cluster.groups.keys().cloned().collect(),
                _ => self.listing(context, vec![topic_subject(name)]).await?.groups_to_ask(name.as_str()),
            };
            self.describe_in(context, &groups, name).await
        })
    }

    async fn describe_in(
        &self,
        context: &CallContext,
        groups: &[GroupName],
        name: &TopicName,
    ) -> Result<Described, Refused> {
        let calls = Vec::from_iter(groups.iter().map(|group| self.describe_at_leader(context, group, name)));
        let found = groups.iter().cloned().zip(try_join_all(calls).await?);
        Ok(found.filter_map(|(group, topic)| Some((group, topic?))).collect())
    }

    /// Waits until this node knows every broker group that the directory has.
    pub(super) async fn listing(
        &self,
        context: &CallContext,
        subjects: Vec<OperationSubject>,
    ) -> Result<Listing, Refused> {
        loop {
            let listing =
                self.directory_call(context, Kind::Read(Read { subjects: subjects.clone() })).await?;
            let mut listed =
                listing.groups.groups.iter().filter(|record| record.state() < GroupState::Drained);
            let Some(unknown) = listed.find(|of| !listing.cluster.groups.contains_key(of.name.as_str()))
            else {
                return Ok(listing);
            };
            if Instant::now() + 2 * POLL >= answer_by(context) {
                let why = format!(
                    "this node does not know broker group {}; retry, or check its [[groups]]",
                    unknown.name
                );
                return Err(Refused::new(Code::HaNotAvailable, why));
            }
            sleep(POLL).await;
        }
    }

    /// A leader of an older release has an empty directory.
    fn directory_call<'a>(
        &'a self,
        context: &'a CallContext,
        kind: Kind,
    ) -> BoxFuture<'a, Result<Listing, Refused>> {
        Box::pin(async move {
            let (context, home) = (&context.by_this_node(), self.router.home_group(context).await?);
            let page = self.page_of(context, &home, kind).await?.unwrap_or_default();
            let (cluster, groups) =
                (self.router.cluster(context).await?, page.groups.clone().unwrap_or_default());
            let is_complete = groups.imported == self.identities_hash(&cluster, &groups);
            Ok(Listing { page, cluster, groups, is_complete })
        })
    }

    async fn page_of(
        &self,
        context: &CallContext,
        group: &GroupName,
        kind: Kind,
    ) -> Result<Option<DirectoryPage>, Refused> {
        match self.router.call_if_supported(group, context, &directory_request(kind)).await? {
            Some(GroupResponse::Operation(GroupOperationResult {
                result: Some(Answered::Directory(page)),
            })) => Ok(Some(page)),
            Some(_) => Err(wrong_response(group)),
            None => Ok(None),
        }
    }

    /// Whether changes are recorded. Once true, it stays true.
    async fn is_recording(&self, context: &CallContext, listing: &Listing) -> Result<bool, Refused> {
        if listing.page.is_in_use || !listing.page.is_supported {
            return Ok(listing.page.is_in_use);
        }
        let home = self.router.home_group(context).await?;
        for group in listing.cluster.groups.keys().filter(|group| **group != home) {
            if !self.router.all_know(context, group, features::ROSTERS).await? {
                // It may be new, and then holds this request until it has its feature level. An unrecorded change
                // would race with the first import.
                let asked = self.page_of(context, group, Kind::Read(Read::default()));
                drop(tokio::time::timeout(NEW_GROUP_PATIENCE, Box::pin(asked)).await);
            }
            if !self.router.all_know(context, group, features::DIRECTORY).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
