//! The partition catalog on the leaders: the home group stores its entries, and every broker group reports and creates
//! its parts of topics (ADR 0073).

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::limits::TOPIC_QUEUES_MAX;
use ledgermq_common::topic_config::{MESSAGE_TYPE, READ_QUEUES, RETENTION_WEEK, WRITE_QUEUES};
use ledgermq_common::{LogIndex, QueueId, TopicName, features};
use ledgermq_edge::request::{Code, Refused, topic_not_found};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::catalog_operation::{Change, CreatePart, DeleteRecords, Kind};
use ledgermq_proto::admin::catalog_result::QueueStart;
use ledgermq_state::{
    CATALOG_TOPICS_MAX, CatalogChange, CatalogEntry, CatalogId, CatalogTopic, ChangeCatalog,
    CreateConfiguredTopic, ExpireMessages, ExpiryCause, TopicId, TopicPart, TopicPlan, TopicResult,
    TopicSettings, Typed,
};

use super::DirectoryHost;
use crate::consumers::subscriptions::announced;
use crate::kernel::errors::{Ended, refused};
use crate::kernel::leadership::barrier;
use crate::kernel::{Kernel, levels};
use crate::topics::{audit_topic, topic_config};

pub(crate) fn is_read_only(operation: &wire::CatalogOperation) -> bool {
    matches!(operation.kind, Some(Kind::Read(_) | Kind::ReadNumber(_) | Kind::DescribeParts(_)))
}

pub(crate) async fn execute(
    directory: &DirectoryHost,
    operation: &wire::CatalogOperation,
) -> Result<wire::CatalogResult, Ended> {
    let mut result = wire::CatalogResult::default();
    let entry =
        |name: &String| directory.kernel.state.catalog_topic(name).map(|(id, topic)| write_entry(id, &topic));
    match operation.kind.as_ref() {
        Some(Kind::Read(of)) => result.entries.extend(of.names.iter().filter_map(entry)),
        Some(Kind::ReadNumber(number)) => {
            let id = CatalogId(*number);
            result
                .entries
                .extend(directory.kernel.state.catalog_topic_by_id(id).map(|topic| write_entry(id, &topic)));
        }
        Some(Kind::Change(of)) => change(&directory.kernel, &of.changes).await?,
        Some(Kind::Plan(planned)) => {
            let only_plan = wire::CatalogEntry {
                name: planned.name.clone(),
                salt: planned.salt,
                plan: planned.plan.clone(),
                ..Default::default()
            };
            change(
                &directory.kernel,
                &[Change { name: planned.name.clone(), version: 0, entry: Some(only_plan) }],
            )
            .await?;
            result.entries.extend(entry(&planned.name));
        }
        Some(Kind::DescribeParts(of)) => {
            result.parts.extend(of.names.iter().filter_map(|name| part(&directory.kernel, name)))
        }
        Some(Kind::CreatePart(create)) => create_part(directory, create).await?,
        Some(Kind::DeleteRecords(delete)) => {
            result.starts = delete_records(&directory.kernel, delete).await?
        }
        None => {
            return Err(
                Refused::new(Code::NotImplemented, "this node does not know the catalog operation").into()
            );
        }
    }
    Ok(result)
}

fn topic_name(name: &str) -> Result<TopicName, Refused> {
    TopicName::parse(name).map_err(|error| Refused::new(Code::IllegalTopic, error.to_string()))
}

pub(super) fn part(kernel: &Kernel, name: &str) -> Option<wire::TopicPart> {
    let topic = kernel.state.topic(name)?;
    Some(wire::TopicPart {
        topic_id: topic.id.get(),
        created_ms: topic.created_at.get(),
        queues: topic.settings.queues,
        message_type: topic.settings.message_type.number().into(),
        settings: topic.config.values(),
        name: topic.name,
    })
}

async fn change(kernel: &Kernel, wanted: &[Change]) -> Result<(), Ended> {
    levels::require_level(kernel, features::PARTITION_CATALOG, "addressing a topic by partition")?;
    let mut changes = Vec::new();
    for change @ Change { name, version, entry } in wanted {
        if let Some(plan) = entry.as_ref().and_then(|entry| entry.plan.as_ref()) {
            topic_config::validate_settings(kernel, &plan.settings)?;
        }
        // All nodes that miss a topic in their caches send the same change.
        if kernel.state.catalog_topic(name.as_str()).is_some_and(|(_, topic)| topic.version.get() > *version)
        {
            continue;
        }
        changes.push(read_change(change)?);
    }
    if changes.is_empty() {
        return Ok(());
    }
    match kernel.propose(Typed::ChangeCatalog(ChangeCatalog { changes }).encode(kernel.now())).await?? {
        true => Ok(()),
        false => {
            let why = format!(
                "the partition catalog has reached its limit of {CATALOG_TOPICS_MAX} topics; delete unused topics"
            );
            Err(Refused::new(Code::PreconditionFailed, why).into())
        }
    }
}

async fn create_part(directory: &DirectoryHost, create: &CreatePart) -> Result<(), Ended> {
    let (name, queues) = (topic_name(&create.topic)?, create.queues);
    levels::require_level(
        &directory.kernel,
        features::PARTITION_CATALOG,
        "creating a topic by its partitions",
    )?;
    topic_config::validate_settings(&directory.kernel, &create.settings)?;
    let bad = |why: String| Err(Refused::new(Code::BadRequest, why).into());
    if !(1..=TOPIC_QUEUES_MAX).contains(&queues) {
        return bad(format!("queues is {queues}; it must be within 1..={TOPIC_QUEUES_MAX}"));
    }
    if let Some(key) = [MESSAGE_TYPE.key, READ_QUEUES.key, WRITE_QUEUES.key]
        .iter()
        .find(|key| create.settings.contains_key(**key))
    {
        return bad(format!(
            "topic setting {key} cannot be given here; create the topic, then use `ledgermq admin topic set`"
        ));
    }
    if create.is_automatic && !directory.kernel.settings.auto_create_topics {
        return Err(topic_not_found(name.as_str()).into());
    }
    // A deposed leader may still have a topic that was deleted.
    barrier(&directory.kernel).await?;
    if directory.kernel.state.topic(name.as_str()).is_some() {
        return Ok(());
    }
    audit_topic::check_new_topic(name.as_str())?;
    let mut config = topic_config::activated(&directory.kernel, create.settings.clone());
    if directory.kernel.state.feature_level() >= features::PARTITION_RETENTION {
        config.extend([RETENTION_WEEK.to(true)]);
    }
    let _reserved = create.is_automatic.then(|| directory.topics.reserve_topic(&name)).transpose()?;
    if create.dry_run {
        return Ok(());
    }
    let settings = TopicSettings::normal(queues);
    let command =
        Typed::CreateConfiguredTopic(CreateConfiguredTopic { name: name.to_string(), settings, config });
    let TopicResult { id, .. } = directory.kernel.propose(command.encode(directory.kernel.now())).await??;
    directory.kernel.topics_changed();
    announced::expected_is_there(&directory.consumers, name.as_str(), id).await
}

/// Raises the first offset of queues, as retention does.
async fn delete_records(kernel: &Kernel, delete: &DeleteRecords) -> Result<Vec<QueueStart>, Ended> {
    levels::require_level(kernel, features::PARTITION_CATALOG, "deleting messages")?;
    barrier(kernel).await?;
    let topic = kernel.state.topic(&delete.topic).ok_or_else(|| topic_not_found(&delete.topic))?;
    let ranges = kernel.state.queue_ranges(topic.id).unwrap_or_default();
    let wanted = delete.queues.iter().map(|of| {
        let end = ranges.get(of.queue as usize)?.end;
        Some((QueueId(of.queue), of.before.unwrap_or(end))).filter(|(_, before)| *before <= end)
    });
    let wanted: Vec<Option<(QueueId, u64)>> = wanted.collect();
    let needed = wanted.iter().flatten().map(|&(_, before)| kernel.state.redrives_needing(topic.id, before));
    if let needed @ 1.. = needed.sum::<usize>() {
        let why = format!(
            "{needed} dead letters of topic {} are redriven and not consumed yet, and their originals are gone; wait for \
             the consumers, or reset their consumer group to take the redrives back",
            topic.name
        );
        return Err(Refused::new(Code::PreconditionFailed, why).into());
    }
    let command = Typed::ExpireMessages(ExpireMessages {
        topic: topic.id,
        stored_before: kernel.now(),
        cause: ExpiryCause::Request,
        retention: kernel.state.topic_retention(topic.id, kernel.retention().retention_ms),
        queues: wanted.iter().flatten().copied().collect(),
    });
    match kernel.propose_on_full_disk(command.encode(kernel.now())).await? {
        Ok(_) => {}
        Err(refusal) => return Err(refused(refusal, &topic.name).into()),
    }
    let ranges = kernel.state.queue_ranges(topic.id).ok_or_else(|| topic_not_found(&topic.name))?;
    let start = |queue: QueueId| ranges.get(queue.get() as usize).map(|range| range.start);
    if wanted.iter().flatten().any(|&(queue, before)| start(queue) < Some(before)) {
        let why =
            format!("topic {} was reconfigured while its messages were being deleted; retry", topic.name);
        return Err(Refused::new(Code::HaNotAvailable, why).into());
    }
    Ok(wanted.into_iter().map(|of| QueueStart { offset: of.and_then(|(queue, _)| start(queue)) }).collect())
}

pub(super) fn read_change(Change { name, version, entry }: &Change) -> Result<CatalogChange, Refused> {
    Ok(CatalogChange {
        version: LogIndex(*version),
        removes: entry.as_ref().is_none_or(|entry| entry.number == 0),
        stores: entry.is_some(),
        entry: read_entry(&topic_name(name)?, entry.clone().unwrap_or_default()),
    })
}

fn read_entry(name: &TopicName, entry: wire::CatalogEntry) -> CatalogEntry {
    let part = |part: wire::catalog_entry::Part| TopicPart {
        group: part.group,
        topic: TopicId(part.topic_id),
        created_at: UnixMillis(part.created_ms),
        queues: part.queues,
    };
    let plan = |wire::catalog_entry::Plan { queues, settings, is_automatic }| TopicPlan {
        queues,
        settings,
        is_automatic,
    };
    CatalogEntry {
        name: name.to_string(),
        salt: entry.salt,
        parts: entry.parts.into_iter().map(part).collect(),
        partitions: entry.partitions,
        plan: entry.plan.map(plan),
    }
}

pub(super) fn write_entry(id: CatalogId, topic: &CatalogTopic) -> wire::CatalogEntry {
    let CatalogEntry { name, salt, parts, partitions, plan } = topic.entry.clone();
    let part = |part: TopicPart| wire::catalog_entry::Part {
        group: part.group,
        topic_id: part.topic.get(),
        created_ms: part.created_at.get(),
        queues: part.queues,
    };
    wire::CatalogEntry {
        name,
        number: id.get(),
        salt,
        version: topic.version.get(),
        parts: parts.into_iter().map(part).collect(),
        partitions,
        plan: plan.map(|TopicPlan { queues, settings, is_automatic }| wire::catalog_entry::Plan {
            queues,
            settings,
            is_automatic,
        }),
    }
}
