//! The permission that each admin request requires.
//!
//! A request about the cluster as a whole, or about whatever a transaction id names, requires a permission on the
//! cluster, or on the area of it that the request belongs to.

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::query_messages_request::By;

/// A request code of RocketMQ 4.
const GET_CONSUMER_RUNNING_INFO: i32 = 307;

pub trait AdminRequest: Send + Sync {
    fn intent(&self) -> Intent<'_>;

    /// The name of its message type.
    fn name(&self) -> &'static str;

    /// Whether nodes send this request in their own name. It says nothing about the caller: only the connection
    /// does.
    fn is_between_nodes(&self) -> bool {
        false
    }

    /// Clears the fields that only nodes may set.
    fn clear_node_fields(&mut self) {}
}

macro_rules! permissions {
    ($($request:ident: |$it:pat_param| $intent:expr $(, between nodes: $between:literal)? $(, node flag: $flag:ident)?;)*) => {$(
        impl AdminRequest for wire::$request {
            fn intent(&self) -> Intent<'_> {
                use Intent::*;
                let $it = self;
                $intent
            }

            fn name(&self) -> &'static str {
                stringify!($request)
            }

            $(fn is_between_nodes(&self) -> bool {
                $between
            })?

            $(fn is_between_nodes(&self) -> bool {
                self.$flag
            }

            fn clear_node_fields(&mut self) {
                self.$flag = false;
            })?
        }
    )*};
}

permissions! {
    CreateTopicRequest: |it| CreateTopic(&it.name);
    UpdateTopicRequest: |it| UpdateTopic(&it.name);
    ConfigureTopicRequest: |it| UpdateTopic(&it.name);
    ShowTopicConfigRequest: |it| InspectTopic(&it.name);
    SpreadTopicRequest: |it| UpdateTopic(&it.name);
    DeleteTopicRequest: |it| DeleteTopic(&it.name);
    PreviewPurgeRequest: |it| InspectTopic(&it.topic);
    PurgeTopicRequest: |it| DeleteTopic(&it.topic);
    ShowTopicRequest: |it| InspectTopic(&it.name);
    ListTopicsRequest: |_| ListTopics;
    ListTopicPageRequest: |_| ListTopics;
    SetTopicRetentionRequest: |it| UpdateTopic(&it.topic);
    ShowRetentionRequest: |it| if it.topic.is_empty() { InspectCluster } else { InspectTopic(&it.topic) };
    ShowTieringRequest: |it| if it.topic.is_empty() { InspectCluster } else { InspectTopic(&it.topic) };
    ShowLiteTopicsRequest: |it| InspectTopic(&it.topic);
    SetLiteTopicRequest: |it| UpdateTopic(&it.topic);

    SetConsumerGroupRequest: |it| ConfigureGroup(&it.name);
    ConfigureConsumerGroupRequest: |it| ConfigureGroup(&it.name);
    ShowConsumerGroupConfigRequest: |it| InspectGroup(&it.name);
    DeleteConsumerGroupRequest: |it| DeleteGroup(&it.name);
    ShowConsumerGroupRequest: |it| InspectGroup(&it.name);
    ListConsumerGroupsRequest: |_| ListGroups;
    ListPartitionGroupsRequest: |_| ListGroups;
    ShowPartitionGroupRequest: |it| InspectGroup(&it.name);
    ListDeadLettersRequest: |it| BrowseGroup(&it.consumer_group);
    RedriveDeadLettersRequest: |it| UpdateGroup(&it.consumer_group);
    // Also for their previews.
    ResetOffsetsRequest: |it| UpdateGroup(&it.consumer_group);
    SkipMessagesRequest: |it| UpdateGroup(&it.consumer_group);

    QueryMessagesRequest: |it| match it.by {
        Some(By::Record(_)) => InspectAllTopics,
        _ => SearchMessages(&it.topic),
    };
    SearchMessagesRequest: |it| BrowseTopic(&it.topic);
    ShowMessageCountRequest: |it| InspectTopic(&it.topic);
    TailMessagesRequest: |it| BrowseTopic(&it.topic);
    ShowDecodedMessageRequest: |it| BrowseTopic(&it.topic);
    WhyRequest: |it| BrowseTopic(&it.topic);
    // A cursor can point to a message of any topic.
    TraceMessageRequest: |it| if it.from.is_some() { InspectAllTopics } else { SearchMessages(&it.topic) };
    ListTransactionsRequest: |it| ListTransactions(&it.topic);
    ShowTransactionRequest: |_| InspectAllTopics;
    EndTransactionRequest: |_| OperateCluster;
    ListTransactionConflictsRequest: |it| ListTransactions(&it.topic);
    ResolveTransactionRequest: |_| OperateCluster;

    CheckHealthRequest: |_| InspectCluster, node flag: only_by_this_node;
    ShowHistoryRequest: |it| match (it.topic.as_str(), it.consumer_group.as_str()) {
        ("", "") => InspectCluster,
        (topic, "") => InspectTopic(topic),
        ("", group) => InspectGroup(group),
        (topic, group) => ReadOffset { topic, group },
    };
    ListTopicStatsRequest: |_| ListTopics;
    ListConsumerGroupStatsRequest: |it| if it.topic.is_empty() { ListGroups } else { InspectTopic(&it.topic) };
    ShowConsumerLagRequest: |it| InspectGroup(&it.consumer_group);
    ShowBacklogRequest: |it| ReadOffset { topic: &it.topic, group: &it.consumer_group };
    ListTimersRequest: |it| SearchMessages(&it.topic);
    ListNewestMessagesRequest: |it| BrowseTopic(&it.topic);
    ListClientsRequest: |_| InspectCluster, node flag: only_by_this_node;
    ShowPermissionsRequest: |_| InspectSelf;

    ClusterStatusRequest: |_| InspectCluster;
    ShowZonesRequest: |_| InspectCluster;
    NodeStatusRequest: |_| InspectCluster, between nodes: true;
    TransferLeadershipRequest: |_| OperateCluster, node flag: only_by_this_node;
    RejoinReplicaRequest: |_| OperateCluster, node flag: only_by_this_node;
    // Also for its progress.
    DrainNodeRequest: |_| OperateCluster, node flag: only_by_this_node;
    UpgradeGroupRequest: |_| OperateCluster, node flag: only_by_this_node;
    ChangeMembersRequest: |_| OperateCluster, node flag: only_by_this_node;
    AddGroupRequest: |_| OperateCluster, node flag: only_by_this_node;
    DropGroupRequest: |_| OperateCluster;
    RemoveGroupRequest: |_| OperateCluster;
    ShowGroupRemovalRequest: |_| OperateCluster;
    Rosters: |_| AdministerCluster, between nodes: true;
    // A backup contains all messages and the encrypted secrets of all users.
    ReadBackupRequest: |_| TakeBackup, node flag: only_by_this_node;
    CreateCutRequest: |_| TakeBackup;
    ListProducersRequest: |_| InspectCluster, node flag: only_by_this_node;
    ListProducerPageRequest: |_| InspectCluster, node flag: only_by_this_node;
    // With any other code, the client takes the body for a message.
    AskClientRequest: |it| if it.code == GET_CONSUMER_RUNNING_INFO { OperateCluster } else { AdministerCluster },
        node flag: only_by_this_node;

    // A binding moves subjects away from the default topic and its permissions.
    BindDeviceTopicRequest: |_| OperateCluster;
    UnbindDeviceTopicRequest: |_| OperateCluster;
    ListDeviceBindingsRequest: |_| InspectCluster;
    ListDeviceSessionsRequest: |_| InspectCluster;
    ShowDeviceSessionRequest: |_| InspectCluster;
    DeleteDeviceSessionRequest: |_| OperateCluster;
    // A filter can match the messages of any topic.
    ListRetainedRequest: |_| InspectAllTopics;
    DeleteRetainedRequest: |_| OperateCluster;

    // A principal that could change the quota of its own topic would not be limited by it.
    SetQuotaRequest: |_| OperateCluster;
    DeleteQuotaRequest: |_| OperateCluster;
    ListQuotasRequest: |_| InspectCluster;

    ChangeUserRequest: |_| AdministerAccess;
    ListUsersRequest: |_| InspectAccess;
    TestAclRequest: |_| InspectAccess;
    TestPrincipalRequest: |_| InspectAccess;
    ChangeRoleRequest: |_| AdministerAccess;
    ListRolesRequest: |_| InspectAccess;
    // It is the second step of a change.
    ShowAccessPropagationRequest: |_| AdministerAccess, node flag: only_by_this_node;
    ListAuditRequest: |_| InspectAudit;
    ListAuditEventsRequest: |_| InspectAudit;
}
