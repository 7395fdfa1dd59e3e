//! Topics that clients create: by their first send, or with a number of partitions.

use futures_util::future::try_join_all;
use ledgermq_common::audit::{AuditEvent, fields, json};
use ledgermq_common::limits::TOPIC_QUEUES_MAX;
use ledgermq_common::topic_config::Values;
use ledgermq_common::{GroupId, GroupName, TopicName};
use ledgermq_proto::admin::CatalogOperation;
use ledgermq_proto::admin::catalog_entry::Plan;
use ledgermq_proto::admin::catalog_operation::{CreatePart, Kind};
use ledgermq_proto::admin::group_operation::Operation;

use super::Metadata;
use super::catalog::deal;
use super::topics::HostedTopic;
use crate::request::topology::ClusterView;
use crate::request::{CallContext, Code, DescribeTopic, GroupRequest, Refused, topic_not_found};

/// The request for each part of a plan.
fn part_requests(
    cluster: &ClusterView,
    name: &TopicName,
    plan: &Plan,
    dry_run: bool,
) -> Vec<(GroupName, Kind)> {
    let request = |(id, queues): (&u32, &u32)| {
        let (topic, settings, is_automatic) = (name.to_string(), plan.settings.clone(), plan.is_automatic);
        let create = CreatePart { topic, queues: *queues, settings, is_automatic, dry_run };
        Some((cluster.group_by_id(GroupId(*id))?.name.clone(), Kind::CreatePart(create)))
    };
    plan.queues.iter().filter_map(request).collect()
}

impl Metadata {
    /// Creates a missing topic, where that is allowed, and returns its parts in the order of `groups`.
    ///
    /// It is in all broker groups before the first message is stored, so that a retry goes to the same one.
    pub(crate) async fn create_everywhere(
        &self,
        context: &CallContext,
        groups: &[GroupName],
        name: &TopicName,
        queues: Option<u32>,
    ) -> Result<Vec<HostedTopic>, Refused> {
        if !self.router.topology().auto_create_topics() {
            return Err(topic_not_found(name.as_str()));
        }
        let create = GroupRequest::DescribeTopic(DescribeTopic {
            name: name.clone(),
            create_if_missing: true,
            queues,
        });
        let mut described = loop {
            let mut draft = self.draft_topic(context, name).await?;
            if draft.is_recorded() {
                if !draft.described.is_empty() {
                    self.forget_parts(name.as_str());
                    break draft.described;
                }
                self.validate_new_topic(context, name, None, &Values::new(), true).await?;
            }
            for group in draft.open_groups() {
                draft.push(&group, &create);
            }
            if draft.run().await? {
                self.note_created(context, name);
                break self.describe(context, name).await?;
            }
        };
        let parts = groups.iter().filter_map(|group| described.remove_entry(group));
        Ok(parts.map(|(group, description)| HostedTopic { group, description }).collect())
    }

    /// Creates a topic with this number of partitions, or the default. Returns whether this call created it.
    pub(super) async fn create_partitions(
        &self,
        context: &CallContext,
        name: &TopicName,
        partitions: Option<u32>,
        settings: &Values,
        is_automatic: bool,
    ) -> Result<bool, Refused> {
        loop {
            let mut draft = self.draft_topic(context, name).await?;
            if !draft.described.is_empty() {
                return Ok(false);
            }
            let plan = self.validate_new_topic(context, name, partitions, settings, is_automatic).await?;
            if !draft.is_recorded() {
                return self.store_plan(context, name, plan).await;
            }
            for (group, kind) in part_requests(&*self.router.cluster(context).await?, name, &plan, false) {
                draft.operate(&group, Operation::Catalog(CatalogOperation { kind: Some(kind) }));
            }
            if draft.run().await? {
                if is_automatic {
                    self.note_created(context, name);
                }
                return Ok(true);
            }
        }
    }

    /// For a topic that a client has created by using it.
    fn note_created(&self, context: &CallContext, name: &TopicName) {
        let parameters = fields(json!({ "name": name.as_str(), "automatic": true }));
        self.router
            .guard()
            .note_change(context, AuditEvent::new("create topic", &format!("Topic:{name}"), parameters));
    }

    /// Has every broker group validate its part of a new topic, and returns the queues of each.
    pub async fn validate_new_topic(
        &self,
        context: &CallContext,
        name: &TopicName,
        partitions: Option<u32>,
        settings: &Values,
        is_automatic: bool,
    ) -> Result<Plan, Refused> {
        let listing = self.listing(context, vec![super::directory::topic_subject(name)]).await?;
        let groups = listing.open_groups();
        let total =
            partitions.unwrap_or(self.router.topology().default_queues().saturating_mul(groups.len() as u32));
        let max = TOPIC_QUEUES_MAX.saturating_mul(groups.len() as u32);
        if !(1..=max).contains(&total) {
            let why = format!("topic {name} would have {total} partitions; it must have 1 to {max}");
            return Err(Refused::new(Code::BadRequest, why));
        }
        let dealt = deal(name, groups.into_iter().map(|group| (group, 0)).collect(), total);
        let queues = listing
            .cluster
            .groups
            .values()
            .filter_map(|group| Some((group.id.get(), *dealt.get(&group.name)?)));
        let plan = Plan { queues: queues.collect(), settings: settings.clone(), is_automatic };
        self.create_parts(context, &listing.cluster, name, &plan, true).await?;
        Ok(plan)
    }

    pub(super) async fn create_parts(
        &self,
        context: &CallContext,
        cluster: &ClusterView,
        name: &TopicName,
        plan: &Plan,
        dry_run: bool,
    ) -> Result<(), Refused> {
        let requests = part_requests(cluster, name, plan, dry_run);
        let calls = Vec::from_iter(
            requests.iter().map(|(group, kind)| self.catalog_call(group, context, kind.clone())),
        );
        try_join_all(calls).await.map(drop)
    }
}
