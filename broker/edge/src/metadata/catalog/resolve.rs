//! Reads catalog entries, and the settings of their topics from the leaders. Once the directory has imported all
//! topics, that is all. Before, the lookup also brings the entry up to date, in rounds:
//!
//! 1. Read the entries from the home group.
//! 2. Carry out the plan of a topic that is being created. Its creator may have died.
//! 3. Ask the leader of every broker group for its part of the topics.
//! 4. Store each entry that has to change, on the condition that it is still the one of step 1.
//!
//! The reports of step 3 are newer than the entry, so an entry never goes back to an older state. Only a
//! deletion or a creation removes the entry of a topic that no broker group has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::TopicConfig;
use ledgermq_common::{GroupId, GroupName, QueueId, TopicName};
use ledgermq_proto::admin::catalog_entry::Plan;
use ledgermq_proto::admin::catalog_operation::{Change, Changes, Kind, Names};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::group_operation_result::Result as Answered;
use ledgermq_proto::admin::{
    CatalogEntry, CatalogOperation, CatalogResult, GroupOperation, GroupOperationResult, TopicPart,
};
use tokio::time::Instant;

use super::numbering::{self, Report, Verdict};
use super::{Lookup, Part, PartitionedTopic};
use crate::metadata::Metadata;
use crate::metadata::directory::{Listing, topic_subject};
use crate::metadata::topics::order_for;
use crate::request::topology::ClusterView;
use crate::request::{
    CallContext, CallFailed, Code, GroupRequest, GroupResponse, Refused, topic_not_found, wrong_response,
};

/// Another round follows each change of an entry.
const ROUNDS_MAX: usize = 20;
const CREATION_POLL: Duration = Duration::from_millis(50);
/// How long a broker group without a leader delays the lookup of a topic that has an entry.
const REPORT_WITHIN: Duration = Duration::from_millis(1_300);

/// The response of each broker group, by topic.
type Reports = BTreeMap<GroupName, Result<BTreeMap<String, TopicPart>, Refused>>;

fn read(names: &[&TopicName]) -> Kind {
    Kind::Read(listed(names))
}

fn listed(names: &[&TopicName]) -> Names {
    Names { names: names.iter().map(ToString::to_string).collect() }
}

/// Whether a retry would be rejected again.
fn is_final(refused: &Refused) -> bool {
    matches!(
        refused.code,
        Code::BadRequest | Code::Forbidden | Code::PreconditionFailed | Code::TopicNotFound
    )
}

impl Metadata {
    /// Executes a catalog operation on the leader of a broker group.
    pub async fn catalog_call(
        &self,
        group: &GroupName,
        context: &CallContext,
        kind: Kind,
    ) -> Result<CatalogResult, Refused> {
        let operation = Some(Operation::Catalog(CatalogOperation { kind: Some(kind) }));
        match self
            .router
            .call_or_require_upgrade(group, context, &GroupRequest::Operation(GroupOperation { operation }))
            .await?
        {
            GroupResponse::Operation(GroupOperationResult { result: Some(Answered::Catalog(result)) }) => {
                Ok(result)
            }
            _ => Err(wrong_response(group)),
        }
    }

    /// Below the feature level of the directory: stores the plan of a new topic, which the next lookup carries out.
    /// Returns whether it was the first plan.
    pub(in crate::metadata) async fn store_plan(
        &self,
        context: &CallContext,
        name: &TopicName,
        plan: Plan,
    ) -> Result<bool, Refused> {
        self.update_catalog_entry(context, name).await?;
        let salt = numbering::salt_from(rand::random());
        let entry =
            CatalogEntry { name: name.to_string(), salt, plan: Some(plan), ..CatalogEntry::default() };
        let stored =
            self.catalog_call(&self.router.home_group(context).await?, context, Kind::Plan(entry)).await?;
        Ok(stored.entries.iter().any(|entry| entry.salt == salt))
    }

    /// Below the feature level of the directory: removes the entry of a deleted topic, with its offsets.
    pub async fn update_catalog_entry(&self, context: &CallContext, name: &TopicName) -> Result<(), Refused> {
        let home = self.router.home_group(context).await?;
        if !self.catalog_call(&home, context, read(&[name])).await?.entries.is_empty() {
            Box::pin(self.resolve(context, &[name], true)).await?;
        }
        Ok(())
    }

    /// One lookup for each of the distinct `names`.
    pub(super) async fn resolve(
        &self,
        context: &CallContext,
        names: &[&TopicName],
        removes: bool,
    ) -> Result<Vec<Lookup>, Refused> {
        // Whoever may look a topic up may have it numbered, and a plan was authorized when it was stored.
        let context = &context.by_this_node();
        let mut found: BTreeMap<TopicName, Lookup> = BTreeMap::new();
        for _ in 0..ROUNDS_MAX {
            let open: Vec<&TopicName> =
                names.iter().copied().filter(|name| !found.contains_key(*name)).collect();
            if open.is_empty() {
                break;
            }
            found.extend(self.resolve_once(context, &open, removes).await?);
        }
        let changing =
            |name| Refused::new(Code::HaNotAvailable, format!("topic {name} keeps changing; retry"));
        Ok(names.iter().map(|name| found.remove(*name).unwrap_or_else(|| Err(changing(name)))).collect())
    }

    /// Returns the topics that need no further round.
    async fn resolve_once(
        &self,
        context: &CallContext,
        names: &[&TopicName],
        removes: bool,
    ) -> Result<Vec<(TopicName, Lookup)>, Refused> {
        let listing = self.listing(context, names.iter().map(|name| topic_subject(name)).collect()).await?;
        let (cluster, home) = (Arc::clone(&listing.cluster), self.router.home_group(context).await?);
        let entries = match listing.page.is_supported {
            true => listing.page.entries.clone(),
            false => self.catalog_call(&home, context, read(names)).await?.entries,
        };
        let entries: BTreeMap<&str, &CatalogEntry> =
            entries.iter().map(|entry| (entry.name.as_str(), entry)).collect();
        let mut failed_plans = BTreeMap::new();
        for &name in names {
            if let Some(plan) = entries.get(name.as_str()).and_then(|entry| entry.plan.as_ref())
                && let Err(refused) = self.create_parts(context, &cluster, name, plan, false).await
            {
                failed_plans.insert(name, refused);
            }
        }
        let has_entries = entries.values().any(|entry| entry.plan.is_none());
        let reports = self.reports(context, &listing, names, has_entries).await;
        let failure = || {
            let refused = reports.values().find_map(|report| report.as_ref().err());
            refused.cloned().unwrap_or_else(|| CallFailed::TopologyUnknown.into())
        };

        let (mut done, mut changes) = (Vec::new(), Vec::new());
        for &name in names {
            let entry = entries.get(name.as_str()).copied();
            if let Some(refused) = failed_plans.remove(name) {
                // A plan that cannot succeed is given up. The parts that it has made are the topic.
                let is_given_up = is_final(&refused);
                done.push((name.clone(), Err(refused)));
                if !is_given_up {
                    continue;
                }
            }
            let change = |next| Change {
                name: name.to_string(),
                version: entry.map_or(0, |entry| entry.version),
                entry: next,
            };
            let parts = in_order(&cluster, &reports, name);
            let is_read_only = listing.maintains(name.as_str());
            match numbering::reconcile(name.as_str(), entry, &parts) {
                Verdict::Store(next) if !is_read_only => changes.push(change(Some(next))),
                // Its creation is about to complete.
                Verdict::Store(CatalogEntry { number: 0, .. }) => {}
                Verdict::Remove if removes || entry.is_some_and(|entry| entry.plan.is_some()) => {
                    changes.push(change(None))
                }
                Verdict::Remove => done.push((name.clone(), Err(topic_not_found(name.as_str())))),
                Verdict::Keep | Verdict::Store(_) => {
                    let topic = entry.map(|entry| topic_of(name, entry, &cluster, &home, &reports));
                    let has_settings =
                        |topic: &PartitionedTopic| topic.parts.iter().any(|part| part.settings.is_some());
                    let topic = topic.map(|topic| Some(topic).filter(has_settings));
                    let topic = topic.ok_or_else(|| topic_not_found(name.as_str()));
                    done.push((
                        name.clone(),
                        topic.and_then(|topic| topic.map(Arc::new).ok_or_else(failure)),
                    ));
                }
                Verdict::Undecided => done.push((name.clone(), Err(failure()))),
            }
        }
        if !changes.is_empty() {
            self.catalog_call(&home, context, Kind::Change(Changes { changes })).await?;
        } else if done.len() < names.len() {
            tokio::time::sleep(CREATION_POLL).await;
        }
        Ok(done)
    }

    async fn reports(
        &self,
        context: &CallContext,
        listing: &Listing,
        names: &[&TopicName],
        is_brief: bool,
    ) -> Reports {
        let deadline =
            if is_brief { context.deadline.min(Instant::now() + REPORT_WITHIN) } else { context.deadline };
        let context = &CallContext { deadline, ..context.clone() };
        let groups = BTreeSet::from_iter(names.iter().flat_map(|name| listing.groups_to_ask(name.as_str())));
        let calls =
            groups.iter().map(|group| self.catalog_call(group, context, Kind::DescribeParts(listed(names))));
        let results = join_all(Vec::from_iter(calls)).await;
        let by_name =
            |result: CatalogResult| result.parts.into_iter().map(|part| (part.name.clone(), part)).collect();
        groups.into_iter().zip(results.into_iter().map(|result| result.map(by_name))).collect()
    }
}

fn report<'a>(reports: &'a Reports, group: &GroupName, name: &TopicName) -> Report<'a> {
    match reports.get(group) {
        Some(Ok(parts)) => parts.get(name.as_str()).map_or(Report::Lacks, Report::Has),
        Some(Err(_)) => Report::Silent,
        // The directory says so.
        None => Report::Lacks,
    }
}

fn in_order<'a>(cluster: &ClusterView, reports: &'a Reports, name: &TopicName) -> Vec<(u32, Report<'a>)> {
    let groups = order_for(name.as_str(), cluster.groups.keys()).into_iter();
    groups
        .filter_map(|group| Some((cluster.groups.get(&group)?.id.get(), report(reports, &group, name))))
        .collect()
}

pub(super) fn topic_without_settings(
    name: &TopicName,
    entry: &CatalogEntry,
    cluster: &ClusterView,
    home: &GroupName,
) -> PartitionedTopic {
    topic_of(name, entry, cluster, home, &Reports::new())
}

/// It has the default settings if no broker group of the topic has reported any.
fn topic_of(
    name: &TopicName,
    entry: &CatalogEntry,
    cluster: &ClusterView,
    home: &GroupName,
    reports: &Reports,
) -> PartitionedTopic {
    let parts = entry.parts.iter().map(|part| {
        let group = cluster.group_by_id(GroupId(part.group)).map(|group| &group.name);
        let settings = match group.map(|group| report(reports, group, name)) {
            Some(Report::Has(found)) => {
                let message_type = u8::try_from(found.message_type).ok().and_then(MessageType::from_number);
                Some((message_type.unwrap_or(MessageType::Normal), TopicConfig::from(found.settings.clone())))
            }
            _ => None,
        };
        let queues = if group.is_some() { part.queues } else { 0 };
        let (group, created) = (group.unwrap_or(home).clone(), UnixMillis(part.created_ms));
        Part { group, topic_id: part.topic_id, created, queues, settings }
    });
    let parts: Vec<Part> = parts.collect();
    let mut next: BTreeMap<u32, (u32, u32)> =
        entry.parts.iter().zip(0..).map(|(part, at)| (part.group, (at, 0))).collect();
    let partitions = entry.partitions.iter().filter_map(|group| {
        let (part, queue) = next.get_mut(group)?;
        *queue += 1;
        Some((*part, QueueId(*queue - 1)))
    });
    let partitions = partitions.collect();
    let (message_type, config) = parts
        .iter()
        .find_map(|part| part.settings.clone())
        .unwrap_or((MessageType::Normal, TopicConfig::default()));
    let (id, number) = (numbering::id_of(entry), entry.number);
    PartitionedTopic { name: name.clone(), id, number, message_type, config, parts, partitions }
}
