//! The permission table: what a client intends to do, and the permissions that this requires.
//!
//! Fronts, the admin service and the leader name an [`Intent`]. Only this file maps one to ACL actions and
//! resources, so an operation requires the same permissions in every protocol. The mapping is RocketMQ's, except
//! that `Create` does not change what exists.

use ledgermq_access::{Actions, Area, Need, ResourceKind};
use ledgermq_common::names::RETRY_TOPIC_PREFIX;

const PUB_OR_SUB: Actions = Actions::PUB.or(Actions::SUB);
const SUB_OR_GET: Actions = Actions::SUB.or(Actions::GET);
const SUB_OR_UPDATE: Actions = Actions::SUB.or(Actions::UPDATE);
const CREATE_OR_UPDATE: Actions = Actions::CREATE.or(Actions::UPDATE);

/// An operation of a client, independent of its protocol. A group is a consumer group.
///
/// The names are not validated: authorization comes first, so that a rejected client learns nothing else.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Intent<'r> {
    /// Send to a topic, recall a message or end a transaction in it.
    Produce(&'r str),
    /// Send to a topic that is created if it does not exist.
    AutoCreateTopic(&'r str),
    /// Announce or prepare consumption from a topic.
    Subscribe(&'r str),
    /// Act as a member of a group: join, leave, lock queues, change a lease.
    Participate(&'r str),
    /// Receive, pull or acknowledge messages.
    Consume {
        topic: &'r str,
        group: &'r str,
    },
    /// Consume as a member of a shared subscription, whose filter is authorized on its own.
    ConsumeShare {
        topic: &'r str,
        group: &'r str,
    },
    /// Find the queues of a topic in order to produce or consume.
    Route(&'r str),
    /// Find the queues of a topic for any purpose, including inspection.
    LookUpTopic(&'r str),
    /// Read the offsets of a topic's queues, or the message at a position. Consumers and tools both do this.
    Seek(&'r str),
    ReadOffset {
        topic: &'r str,
        group: &'r str,
    },
    CommitOffset {
        topic: &'r str,
        group: &'r str,
    },
    /// Read a group's offset as a step of consuming, inspecting or committing.
    PrepareCommit(&'r str),
    ListMembers(&'r str),
    /// Initialize a producer with this transactional id, and write its transactions.
    UseTransactionalId(&'r str),
    DescribeTransactionalId(&'r str),

    CreateTopic(&'r str),
    UpdateTopic(&'r str),
    /// A step of creating or updating.
    ConfigureTopic(&'r str),
    /// Change a topic by a request that would have created it.
    ReconfigureTopic(&'r str),
    DeleteTopic(&'r str),
    InspectTopic(&'r str),
    InspectAllTopics,
    /// Read the messages of a topic without consuming them.
    BrowseTopic(&'r str),
    /// Search the messages of a topic, or of all topics if the name is empty.
    SearchMessages(&'r str),
    /// List the transactions of a topic, or of all topics if the name is empty.
    ListTransactions(&'r str),
    ListTopics,
    /// See one topic in a list.
    ListTopic(&'r str),

    CreateGroup(&'r str),
    UpdateGroup(&'r str),
    /// Create, or a step of updating.
    ConfigureGroup(&'r str),
    /// Change a group by a request that would have created it.
    ReconfigureGroup(&'r str),
    DeleteGroup(&'r str),
    InspectGroup(&'r str),
    /// Read the dead letters or deliveries of a group without consuming them.
    BrowseGroup(&'r str),
    ListGroups,
    /// See one group in a list.
    ListGroup(&'r str),

    /// Read one's own name and permissions, which every enabled user may do.
    InspectSelf,
    InspectCluster,
    /// Change replicas, broker groups, quotas, transactions and MQTT sessions.
    OperateCluster,
    /// Read users and roles.
    InspectAccess,
    /// Change users and roles, which lets the caller grant itself anything.
    AdministerAccess,
    InspectAudit,
    /// A backup contains all messages and the encrypted secrets of all users.
    TakeBackup,
    /// What only nodes do, and requests that are not known.
    AdministerCluster,
}

impl<'r> Intent<'r> {
    /// All of these are required.
    pub(super) fn needs(self) -> impl Iterator<Item = Need<'r>> {
        let (first, last) = self.table();
        first.into_iter().chain((!matches!(self, Self::InspectSelf)).then_some(last))
    }

    /// The resource that the operation is about, as ACLs and the audit log name it.
    pub fn resource(self) -> String {
        let (_, need) = self.table();
        format!("{}:{}", need.kind.as_str(), need.name.unwrap_or("*"))
    }

    /// The narrowest resource of a rule that permits it.
    pub fn permitted_by(self) -> String {
        self.table().1.area.map_or_else(|| self.resource(), |area| format!("Admin:{}", area.as_str()))
    }

    fn table(self) -> (Option<Need<'r>>, Need<'r>) {
        let both = |of_topic, of_group, actions| {
            (Some(consuming(topic(of_topic, actions))), consuming(group(of_group, actions)))
        };
        let need = match self {
            Self::Consume { topic: of_topic, group: of_group } => {
                return (Some(reading(topic(of_topic, Actions::SUB))), group(of_group, Actions::SUB));
            }
            Self::ConsumeShare { topic: of_topic, group: of_group } => {
                return (Some(topic(of_topic, Actions::SUB)), group(of_group, Actions::SUB));
            }
            Self::ReadOffset { topic, group } => return both(topic, group, SUB_OR_GET),
            Self::CommitOffset { topic, group } => return both(topic, group, SUB_OR_UPDATE),
            Self::Produce(name) => topic(name, Actions::PUB),
            Self::AutoCreateTopic(name) => topic(name, Actions::PUB.or(Actions::CREATE)),
            Self::Subscribe(name) => reading(topic(name, Actions::SUB)),
            Self::Participate(name) => group(name, Actions::SUB),
            Self::Route(name) => any_of(name, PUB_OR_SUB),
            Self::LookUpTopic(name) => any_of(name, PUB_OR_SUB.or(Actions::GET)),
            Self::Seek(name) => consuming(topic(name, SUB_OR_GET)),
            Self::PrepareCommit(name) => consuming(group(name, SUB_OR_GET.or(Actions::UPDATE))),
            Self::ListMembers(name) => consuming(group(name, SUB_OR_GET)),
            Self::UseTransactionalId(name) => Need::of(ResourceKind::TransactionalId, name, Actions::PUB),
            Self::DescribeTransactionalId(name) => {
                Need::of(ResourceKind::TransactionalId, name, Actions::PUB.or(Actions::GET))
                    .or_step_of(Actions::PUB)
            }

            Self::CreateTopic(name) => topic(name, Actions::CREATE),
            Self::UpdateTopic(name) => topic(name, Actions::UPDATE),
            Self::ConfigureTopic(name) => topic(name, CREATE_OR_UPDATE),
            Self::ReconfigureTopic(name) => Need { legacy: Actions::CREATE, ..topic(name, Actions::UPDATE) },
            Self::DeleteTopic(name) => topic(name, Actions::DELETE),
            Self::InspectTopic(name) => topic(name, Actions::GET),
            Self::BrowseTopic(name) => reading(topic(name, SUB_OR_GET)),
            Self::InspectAllTopics | Self::SearchMessages("") | Self::ListTransactions("") => {
                Need::every(ResourceKind::Topic, Actions::GET)
            }
            // For these two, a retry topic needs a rule of its own.
            Self::SearchMessages(name) => reading(Need::of(ResourceKind::Topic, name, SUB_OR_GET)),
            Self::ListTransactions(name) => Need::of(ResourceKind::Topic, name, Actions::GET),
            Self::ListTopics => Need::every(ResourceKind::Topic, Actions::LIST),
            Self::ListTopic(name) => topic(name, Actions::LIST),

            Self::CreateGroup(name) => group(name, Actions::CREATE),
            Self::UpdateGroup(name) => group(name, Actions::UPDATE),
            Self::ConfigureGroup(name) => group(name, CREATE_OR_UPDATE),
            Self::ReconfigureGroup(name) => Need { legacy: Actions::CREATE, ..group(name, Actions::UPDATE) },
            Self::DeleteGroup(name) => group(name, Actions::DELETE),
            Self::InspectGroup(name) => group(name, Actions::GET),
            Self::BrowseGroup(name) => group(name, SUB_OR_GET),
            Self::ListGroups => Need::every(ResourceKind::Group, Actions::LIST),
            Self::ListGroup(name) => group(name, Actions::LIST),

            // The guard fills in the name of the cluster.
            Self::InspectSelf | Self::InspectCluster => Need::area(Area::Cluster, Actions::GET),
            Self::OperateCluster => Need::area(Area::Cluster, Actions::UPDATE),
            Self::InspectAccess => Need::area(Area::Access, Actions::GET),
            Self::AdministerAccess => Need::area(Area::Access, Actions::UPDATE),
            Self::InspectAudit => Need::area(Area::Audit, Actions::GET),
            Self::TakeBackup => Need::area(Area::Backup, Actions::UPDATE),
            Self::AdministerCluster => Need::every(ResourceKind::Cluster, Actions::UPDATE),
        };
        (None, need)
    }
}

/// A retry topic belongs to its consumer group: the group's consumers read it and write to it. Creating, updating
/// or deleting it requires that action on the group.
fn topic(name: &str, actions: Actions) -> Need<'_> {
    match name.strip_prefix(RETRY_TOPIC_PREFIX) {
        Some(consumer_group) if actions.meets(Actions::GET) => group(consumer_group, SUB_OR_GET),
        Some(consumer_group) if actions.meets(PUB_OR_SUB) => group(consumer_group, Actions::SUB),
        Some(consumer_group) => group(consumer_group, actions),
        None => Need::of(ResourceKind::Topic, name, actions),
    }
}

fn group(name: &str, actions: Actions) -> Need<'_> {
    Need::of(ResourceKind::Group, name, actions)
}

fn reading(need: Need<'_>) -> Need<'_> {
    Need { of_all_subjects: need.kind == ResourceKind::Topic, ..need }
}

/// Any one of the actions on the topic suffices, even if rules deny the others.
fn any_of(name: &str, actions: Actions) -> Need<'_> {
    topic(name, actions).or_step_of(actions)
}

/// For operations of both consumers and tools: `Sub` suffices, even if rules deny the other actions.
const fn consuming(need: Need<'_>) -> Need<'_> {
    need.or_step_of(Actions::SUB)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retry_topic_requires_the_permissions_of_its_consumer_group() {
        for (intent, expected) in [
            (Intent::Produce("orders"), "Pub on Topic:orders"),
            (Intent::Produce("%RETRY%billing"), "Sub on Group:billing"),
            (Intent::LookUpTopic("%RETRY%billing"), "Sub or Get on Group:billing"),
            (Intent::DeleteTopic("%RETRY%billing"), "Delete on Group:billing"),
            (Intent::CreateTopic("%RETRY%billing"), "Create on Group:billing"),
            (Intent::Subscribe("%DLQ%billing"), "Sub on Topic:%DLQ%billing"),
        ] {
            assert_eq!(intent.needs().map(|need| need.to_string()).collect::<Vec<_>>(), [expected]);
        }
    }
}
