//! The directory on the leaders (ADR 0083). The home group stores it, every broker group executes [`steps`] of its
//! operations, and [`upkeep`] finishes what a requester left.

pub(crate) mod catalog;
pub(crate) mod steps;
pub(crate) mod upkeep;

use std::sync::Arc;

use ledgermq_common::devices::STREAMS_MAX;
use ledgermq_common::{LogIndex, features};
use ledgermq_edge::request::{Code, Refused};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::directory_operation::{Begin, Complete, Kind};
use ledgermq_state::command::{BeginOperation, CompleteOperation, GroupList, GroupRecord, Subject};
use ledgermq_state::{BrokerState, CatalogId, ConsumerGroupId, OPEN_OPERATIONS_MAX, OpenOperation, Typed};

use crate::consumers::Consumers;
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;
use crate::topics::Topics;

const OPERATIONS_PER_PAGE: usize = 16;
const NAMES_PER_PAGE: usize = 4_096;
/// Each may have many forbidden topics.
const TRAITS_PER_PAGE: usize = 256;
const ERROR_CHARS_MAX: usize = 1_024;

pub(crate) struct DirectoryHost {
    kernel: Arc<Kernel>,
    consumers: Arc<Consumers>,
    topics: Arc<Topics>,
}

impl DirectoryHost {
    pub(crate) fn new(kernel: &Arc<Kernel>, consumers: &Arc<Consumers>, topics: &Arc<Topics>) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            consumers: Arc::clone(consumers),
            topics: Arc::clone(topics),
        })
    }
}

pub(crate) fn is_read_only(operation: &wire::DirectoryOperation) -> bool {
    matches!(
        operation.kind,
        Some(
            Kind::Read(_)
                | Kind::DescribeParts(_)
                | Kind::ReadHistories(_)
                | Kind::ReadTopicsOf(_)
                | Kind::ReadTraits(_)
                | Kind::ReadNames(_)
        )
    )
}

pub(crate) async fn execute(
    kernel: &Kernel,
    operation: &wire::DirectoryOperation,
) -> Result<wire::DirectoryPage, Ended> {
    match &operation.kind {
        Some(Kind::Read(read)) => Ok(page(&kernel.state, &read.subjects)),
        Some(Kind::Begin(of)) => begin(kernel, of).await,
        Some(Kind::Complete(of)) => complete(kernel, of).await,
        Some(Kind::SetGroups(wire::GroupList { revision, groups, imported })) => {
            let record = |wire::GroupRecord { id, name, state }| GroupRecord {
                id,
                name,
                state: state.cast_unsigned(),
            };
            let groups = groups.iter().cloned().map(record).collect();
            let list = GroupList { revision: *revision, groups, imported: *imported };
            // Adding a broker group is a way out of a full disk.
            propose(kernel, Typed::SetGroups(list), true).await?;
            Ok(page(&kernel.state, &[]))
        }
        Some(Kind::DescribeParts(of)) => {
            let parts = of.names.iter().filter_map(|name| stamped_part(kernel, name)).collect();
            Ok(wire::DirectoryPage { parts, ..wire::DirectoryPage::default() })
        }
        Some(Kind::ReadHistories(_)) => {
            let histories = kernel.state.histories_of_offsets(kernel.id).into_iter().collect();
            Ok(wire::DirectoryPage { histories, ..wire::DirectoryPage::default() })
        }
        Some(Kind::ReadTopicsOf(of)) => {
            let page = kernel.state.catalog_topics_from(CatalogId(of.from), NAMES_PER_PAGE + 1);
            let next = page.get(NAMES_PER_PAGE).map(|(id, _)| id.get());
            let entries = page.iter().map(|(_, topic)| &topic.entry);
            let with_part = entries
                .filter(|entry| entry.parts.iter().any(|part| part.group == of.group && part.queues > 0));
            let topics = with_part.map(|entry| entry.name.clone()).collect();
            Ok(wire::DirectoryPage { is_supported: true, topics, next, ..wire::DirectoryPage::default() })
        }
        Some(Kind::ReadNames(after)) => Ok(wire::DirectoryPage {
            is_supported: true,
            groups: Some(group_list(&kernel.state)),
            topics: kernel.state.catalog_names_after(after, NAMES_PER_PAGE),
            ..wire::DirectoryPage::default()
        }),
        Some(Kind::ReadTraits(from)) => {
            let page = kernel.state.consumer_group_traits(ConsumerGroupId(*from), TRAITS_PER_PAGE + 1);
            let next = page.get(TRAITS_PER_PAGE).map(|(id, ..)| id.get());
            let traits =
                page.into_iter().take(TRAITS_PER_PAGE).map(|(_, name, is_automatic, forbidden_topics)| {
                    wire::ConsumerGroupTraits { name, is_automatic, forbidden_topics }
                });
            let traits = traits.filter(|of| of.is_automatic || !of.forbidden_topics.is_empty()).collect();
            Ok(wire::DirectoryPage { traits, next, ..wire::DirectoryPage::default() })
        }
        Some(Kind::Stamp(_)) => Ok(wire::DirectoryPage::default()),
        None => {
            Err(Refused::new(Code::NotImplemented, "this node does not know the directory operation").into())
        }
    }
}

fn stamped_part(kernel: &Kernel, name: &str) -> Option<wire::StampedPart> {
    let stamp = kernel.state.topic(name)?.stamp;
    let (epoch, groups) = stamp.map(|stamp| (stamp.epoch, stamp.groups.clone())).unwrap_or_default();
    Some(wire::StampedPart { part: Some(catalog::part(kernel, name)?), epoch, groups })
}

async fn begin(kernel: &Kernel, begin: &Begin) -> Result<wire::DirectoryPage, Ended> {
    let Begin { subject, version, revision, plan, frees_space } = begin.clone();
    let subject = read_subject(subject.unwrap_or_default());
    let command = BeginOperation { subject, version: LogIndex(version), revision, plan };
    propose(kernel, Typed::BeginOperation(command), frees_space).await?;
    Ok(page(&kernel.state, begin.subject.as_slice()))
}

async fn complete(kernel: &Kernel, complete: &Complete) -> Result<wire::DirectoryPage, Ended> {
    let command = CompleteOperation {
        id: complete.id,
        changes: complete.change.iter().map(catalog::read_change).collect::<Result<_, _>>()?,
        error: complete.error.chars().take(ERROR_CHARS_MAX).collect(),
        newest_seen: complete.newest_seen,
    };
    propose(kernel, Typed::CompleteOperation(command), true).await?;
    let error = kernel.state.operation_failure(complete.id).unwrap_or_default();
    Ok(wire::DirectoryPage { error, ..page(&kernel.state, complete.subject.as_slice()) })
}

async fn propose(kernel: &Kernel, command: Typed<bool>, uses_reserve: bool) -> Result<(), Ended> {
    if !uses_reserve {
        kernel.check_room_for_little()?;
    }
    match kernel.propose_on_full_disk(command.encode(kernel.now())).await?? {
        true => Ok(()),
        false => {
            let why = format!(
                "the limit of {OPEN_OPERATIONS_MAX} unfinished changes of topics and consumer groups is reached; \
                 retry, and run `ledgermq doctor` if this persists"
            );
            Err(Refused::new(Code::TooManyRequests, why).into())
        }
    }
}

/// The operations are read before the entries: one that completes in between is then seen in both, not in neither.
fn page(state: &BrokerState, subjects: &[wire::OperationSubject]) -> wire::DirectoryPage {
    let open: Vec<_> = match subjects {
        [] => state.open_operations().into_iter().take(OPERATIONS_PER_PAGE).collect(),
        _ => subjects.iter().filter_map(|of| state.open_operation(&read_subject(of.clone()))).collect(),
    };
    let entries = subjects.iter().filter_map(|of| state.catalog_topic(&of.topic));
    wire::DirectoryPage {
        is_supported: state.feature_level() >= features::DIRECTORY,
        is_in_use: state.has_directory(),
        groups: Some(group_list(state)),
        entries: entries.map(|(id, topic)| catalog::write_entry(id, &topic)).collect(),
        operations: open.into_iter().map(write_operation).collect(),
        oldest_open: state.oldest_open_operation(),
        queues_max: subjects.first().and_then(|of| queues_max(state, &of.topic)),
        ..wire::DirectoryPage::default()
    }
}

/// What the other bound topics leave of MQTT's limit. Their entries may be ahead of their streams.
fn queues_max(state: &BrokerState, topic: &str) -> Option<u32> {
    let bindings = Some(state.bindings()).filter(|bindings| bindings.topics.contains_key(topic))?;
    let others = bindings.topics.iter().filter(|(name, _)| *name != topic).map(|(name, binding)| {
        let listed =
            state.catalog_topic(name).map(|(_, of)| of.entry.parts.iter().map(|part| part.queues).sum());
        listed.unwrap_or(0u32).max(binding.streams.len() as u32)
    });
    Some((STREAMS_MAX as u32).saturating_sub(others.sum()))
}

pub fn group_list(state: &BrokerState) -> wire::GroupList {
    let GroupList { revision, groups, imported } = GroupList::clone(&state.group_list());
    let record = |GroupRecord { id, name, state }| wire::GroupRecord { id, name, state: state.cast_signed() };
    wire::GroupList { revision, groups: groups.into_iter().map(record).collect(), imported }
}

fn read_subject(wire::OperationSubject { topic, consumer_group }: wire::OperationSubject) -> Subject {
    Subject { topic, consumer_group }
}

fn write_subject(Subject { topic, consumer_group }: Subject) -> wire::OperationSubject {
    wire::OperationSubject { topic, consumer_group }
}

fn write_operation((id, operation): (u64, Arc<OpenOperation>)) -> wire::OpenOperation {
    wire::OpenOperation {
        id,
        subject: Some(write_subject(operation.subject.clone())),
        plan: operation.plan.clone(),
    }
}
