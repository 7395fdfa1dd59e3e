//! Lists and stamps the topics that no operation created, or whose parts differ from their entry after a restore, a
//! recovery or the removal of a broker group.
//!
//! An import is an operation without steps. It changes no queue and no setting, so parts that disagree stay as they
//! are. Until a topic is imported, nodes find it by asking every broker group.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join_all};
use ledgermq_common::topic_stamp::is_group_local;
use ledgermq_common::{GroupId, GroupName, TopicName};
use ledgermq_proto::admin::catalog_operation::{self, Names};
use ledgermq_proto::admin::directory_operation::Kind;
use ledgermq_proto::admin::{GroupList, GroupState, StampedPart};
use tokio::time::{Instant, sleep, timeout};

use super::operation::{Parts, entry_of};
use super::{Listing, POLL, topic_subject};
use crate::metadata::Metadata;
use crate::request::{CallContext, Code, Refused, answer_by};

const PAGE_TOPICS: usize = 512;
const IMPORTED_AT_ONCE: usize = 32;
/// A directory with more topics may take too long to import for a request to wait.
const NEW_CLUSTER_TOPICS_MAX: usize = 8;
const FIRST_IMPORT_WAIT_MAX: Duration = Duration::from_secs(5);

fn context() -> CallContext {
    CallContext::internal(Duration::from_secs(10))
}

impl Metadata {
    /// Compares every topic with its entry. Then the directory is complete, and its drained groups are removed.
    pub fn import_all(&self) -> BoxFuture<'_, Result<(), Refused>> {
        Box::pin(async move {
            let start = self.listing(&context(), Vec::new()).await?;
            let mut list = GroupList {
                imported: self.identities_hash(&start.cluster, &start.groups),
                ..start.groups.clone()
            };
            let drained = list.groups.iter_mut().filter(|record| record.state() == GroupState::Drained);
            drained.for_each(|record| record.set_state(GroupState::Removed));
            if list == start.groups {
                return Ok(());
            }
            let mut after = String::new();
            loop {
                let names = self.topic_names(&context(), &after, PAGE_TOPICS).await?;
                let Some(last) = names.last() else { break };
                after = last.to_string();
                self.import(None, &self.differing(names).await?).await?;
            }
            // Skipped if the list has changed meanwhile; the comparison is then repeated.
            self.directory_call(&context(), Kind::SetGroups(list)).await.map(drop)
        })
    }

    /// Whether the directory is complete, and stays so when this node hears from the other broker groups.
    pub(super) fn stays_complete(&self, listing: &Listing) -> bool {
        let is_known = |group: &GroupName| self.router.topology().identity(group).is_some();
        let groups = listing.groups_before(GroupState::Drained);
        // Some topologies have no identities at all.
        listing.is_complete && (groups.iter().all(is_known) || !groups.iter().any(is_known))
    }

    /// Waits for the import of a new cluster, for at most half of the request's time. If a broker group fails before that
    /// import, topics can be neither listed nor created until it returns.
    pub(super) async fn wait_for_first_import(&self, context: &CallContext) {
        let patience = answer_by(context).saturating_duration_since(Instant::now()) / 2;
        let imported = async {
            while let Ok(listing) = self.directory_call(context, Kind::ReadNames(String::new())).await
                && listing.page.topics.len() <= NEW_CLUSTER_TOPICS_MAX
                && !self.stays_complete(&listing)
            {
                sleep(POLL).await;
            }
        };
        // The request has succeeded either way.
        drop(timeout(patience.min(FIRST_IMPORT_WAIT_MAX), imported).await);
    }

    /// Imports topics that have no stamp in this broker group.
    pub fn import_parts<'a>(
        &'a self,
        group: &'a GroupName,
        names: Vec<TopicName>,
    ) -> BoxFuture<'a, Result<(), Refused>> {
        Box::pin(async move {
            let listing = self.listing(&context(), Vec::new()).await?;
            if !listing.cluster.groups.contains_key(group)
                || (listing.cluster.groups.len() > 1 && !listing.is_complete)
            {
                return Err(Refused::new(
                    Code::HaNotAvailable,
                    "the directory has not imported all broker groups yet",
                ));
            }
            self.import(Some(group), &names).await
        })
    }

    async fn differing(&self, mut names: Vec<TopicName>) -> Result<Vec<TopicName>, Refused> {
        let listing = self.listing(&context(), names.iter().map(topic_subject).collect()).await?;
        let ids = listing.ids(&listing.groups_before(GroupState::Drained));
        let mut all = self.parts(&context(), &listing, &ids, &names).await?;
        names.retain(|name| {
            let parts = all.remove(name.as_str()).unwrap_or_default();
            let epoch = parts.values().map(|part| part.epoch).max();
            let is_stamped =
                parts.values().all(|part| Some(part.epoch) == epoch && part.groups.iter().eq(parts.keys()));
            let is_listed = entry_of(&listing, name, &parts).as_ref() == listing.entry(name.as_str());
            !(is_group_local(name.as_str()) || (is_stamped && is_listed))
        });
        Ok(names)
    }

    async fn import(&self, unlisted: Option<&GroupName>, names: &[TopicName]) -> Result<(), Refused> {
        for some in names.chunks(IMPORTED_AT_ONCE) {
            try_join_all(Vec::from_iter(some.iter().map(|name| self.import_one(unlisted, name)))).await?;
        }
        Ok(())
    }

    async fn import_one(&self, unlisted: Option<&GroupName>, name: &TopicName) -> Result<(), Refused> {
        let context = context();
        while !self.draft_topic_with(&context, name, unlisted).await?.record().await? {}
        Ok(())
    }

    /// The parts that these broker groups have of each topic.
    pub(super) async fn parts(
        &self,
        context: &CallContext,
        listing: &Listing,
        ids: &[u32],
        names: &[TopicName],
    ) -> Result<BTreeMap<String, Parts>, Refused> {
        let names = Names { names: names.iter().map(ToString::to_string).collect() };
        let groups = Vec::from_iter(ids.iter().filter_map(|id| listing.cluster.group_by_id(GroupId(*id))));
        let calls = Vec::from_iter(groups.iter().map(|group| self.parts_in(context, &group.name, &names)));
        let mut all: BTreeMap<String, Parts> = BTreeMap::new();
        for (parts, group) in try_join_all(calls).await?.into_iter().zip(groups) {
            for stamped in parts {
                let name = stamped.part.as_ref().map(|part| part.name.clone()).unwrap_or_default();
                all.entry(name).or_default().insert(group.id.get(), stamped);
            }
        }
        Ok(all)
    }

    async fn parts_in(
        &self,
        context: &CallContext,
        group: &GroupName,
        names: &Names,
    ) -> Result<Vec<StampedPart>, Refused> {
        if let Some(page) = self.page_of(context, group, Kind::DescribeParts(names.clone())).await? {
            return Ok(page.parts);
        }
        // A broker group of an older release was added.
        let parts = self
            .catalog_call(group, context, catalog_operation::Kind::DescribeParts(names.clone()))
            .await?
            .parts;
        Ok(parts.into_iter().map(|part| StampedPart { part: Some(part), ..StampedPart::default() }).collect())
    }
}
