//! The calls of administrators.

use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::change_user_request::Change;
use ledgermq_proto::admin::query_messages_request::By;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use tonic::Code;

use crate::Row;
use crate::cluster::Secured;

type Needs = &'static [(&'static str, &'static str)];

const LOOK_AT_CLUSTER: Needs = &[("Cluster:*", "Get")];
const CHANGE_CLUSTER: Needs = &[("Cluster:*", "Update")];
const LOOK_AT_TOPIC: Needs = &[("Topic:made", "Get")];
const CHANGE_TOPIC: Needs = &[("Topic:made", "Update")];
const READ_TOPIC: Needs = &[("Topic:made", "Sub,Get")];
const READ_ANY_TOPIC: Needs = &[("Topic:*", "Get")];
const CHANGE_GROUP: Needs = &[("Group:made", "Update")];

macro_rules! rows {
    ($($method:ident $needs:expr, $request:ident { $($field:ident: $value:expr),* };)*) => {
        &[$(Row {
            name: stringify!($method),
            needs: $needs,
            ask: |cluster, who| Box::pin(async move {
                #[allow(clippy::needless_update, reason = "some have no other fields")]
                let request = wire::$request { $($field: $value,)* ..Default::default() };
                match AdminClient::new(cluster.channel.clone()).$method(who.request(request)).await {
                    Err(status) if status.code() == Code::PermissionDenied => Some(status.message().to_owned()),
                    Err(status) if status.code() == Code::Unavailable => panic!("{status}"),
                    _ => None,
                }
            }),
        },)*]
    };
}

fn made() -> String {
    "made".to_owned()
}

fn group() -> String {
    "group-1".to_owned()
}

pub const ROWS: &[Row] = rows! {
    create_topic &[("Topic:made", "Create")], CreateTopicRequest { name: made(), queues: 1 };
    list_topics &[("Topic:*", "List")], ListTopicsRequest {};
    list_topic_page &[("Topic:*", "List")], ListTopicPageRequest {};
    show_topic LOOK_AT_TOPIC, ShowTopicRequest { name: made() };
    update_topic CHANGE_TOPIC, UpdateTopicRequest { name: made(), queues: 2 };
    configure_topic CHANGE_TOPIC, ConfigureTopicRequest { name: made(), settings: [("perm".into(), "6".into())].into() };
    show_topic_config LOOK_AT_TOPIC, ShowTopicConfigRequest { name: made() };
    spread_topic CHANGE_TOPIC, SpreadTopicRequest { name: made() };
    set_topic_retention CHANGE_TOPIC, SetTopicRetentionRequest { topic: made(), retention_ms: Some(60_000) };
    show_retention LOOK_AT_TOPIC, ShowRetentionRequest { topic: made() };
    show_retention LOOK_AT_CLUSTER, ShowRetentionRequest {};
    show_lite_topics LOOK_AT_TOPIC, ShowLiteTopicsRequest { topic: made() };
    set_lite_topic CHANGE_TOPIC, SetLiteTopicRequest { topic: made() };
    query_messages READ_TOPIC, QueryMessagesRequest { topic: made(), by: Some(By::Key(made())) };
    query_messages READ_ANY_TOPIC,
        QueryMessagesRequest { topic: made(), by: Some(By::Record(wire::Record { group: group(), physical_offset: 0 })) };
    why READ_TOPIC, WhyRequest { topic: made(), message_id: made(), consumer_group: made() };
    trace_message READ_TOPIC, TraceMessageRequest { topic: made(), message_id: made() };
    trace_message READ_ANY_TOPIC, TraceMessageRequest { message_id: made() };
    list_transactions LOOK_AT_TOPIC, ListTransactionsRequest { topic: made() };
    show_transaction READ_ANY_TOPIC, ShowTransactionRequest { transaction_id: made() };
    end_transaction CHANGE_CLUSTER, EndTransactionRequest { transaction_id: made(), decision: 1 };
    list_transaction_conflicts LOOK_AT_TOPIC, ListTransactionConflictsRequest { topic: made() };
    resolve_transaction CHANGE_CLUSTER, ResolveTransactionRequest { transaction_id: made(), action: 1 };

    set_consumer_group &[("Group:made", "Create,Update")], SetConsumerGroupRequest { name: made(), max_attempts: 3 };
    show_consumer_group &[("Group:made", "Get")], ShowConsumerGroupRequest { name: made() };
    list_consumer_groups &[("Group:*", "List")], ListConsumerGroupsRequest {};
    list_partition_groups &[("Group:*", "List")], ListPartitionGroupsRequest {};
    show_partition_group &[("Group:made", "Get")], ShowPartitionGroupRequest { name: made() };
    list_dead_letters &[("Group:made", "Sub,Get")], ListDeadLettersRequest { consumer_group: made() };
    redrive_dead_letters CHANGE_GROUP, RedriveDeadLettersRequest { consumer_group: made(), group: group() };
    preview_reset CHANGE_GROUP,
        ResetOffsetsRequest { consumer_group: made(), topic: made(), to: Some(wire::reset_offsets_request::To::End(true)) };
    reset_offsets CHANGE_GROUP,
        ResetOffsetsRequest { consumer_group: made(), topic: made(), to: Some(wire::reset_offsets_request::To::End(true)) };
    delete_consumer_group &[("Group:made", "Delete")], DeleteConsumerGroupRequest { name: made() };
    delete_topic &[("Topic:made", "Delete")], DeleteTopicRequest { name: made() };

    check_health LOOK_AT_CLUSTER, CheckHealthRequest { only_by_this_node: true };
    list_clients LOOK_AT_CLUSTER, ListClientsRequest { only_by_this_node: true };
    show_history LOOK_AT_CLUSTER, ShowHistoryRequest {};
    show_history LOOK_AT_TOPIC, ShowHistoryRequest { topic: made() };
    list_topic_stats &[("Topic:*", "List")], ListTopicStatsRequest {};
    list_consumer_group_stats &[("Group:*", "List")], ListConsumerGroupStatsRequest {};
    list_consumer_group_stats LOOK_AT_TOPIC, ListConsumerGroupStatsRequest { topic: made() };
    show_consumer_lag &[("Group:made", "Get")], ShowConsumerLagRequest { consumer_group: made() };
    show_backlog &[("Topic:made", "Sub,Get"), ("Group:made", "Sub,Get")],
        ShowBacklogRequest { topic: made(), consumer_group: made() };
    list_timers READ_ANY_TOPIC, ListTimersRequest {};
    list_newest_messages READ_TOPIC, ListNewestMessagesRequest { topic: made() };
    explain_message READ_TOPIC, WhyRequest { topic: made(), message_id: made(), consumer_group: made() };
    show_timeline READ_TOPIC, TraceMessageRequest { topic: made(), message_id: made() };
    show_permissions &[], ShowPermissionsRequest {};

    cluster_status LOOK_AT_CLUSTER, ClusterStatusRequest {};
    node_status LOOK_AT_CLUSTER, NodeStatusRequest {};
    list_producers LOOK_AT_CLUSTER, ListProducersRequest { group: group() };
    list_producer_page LOOK_AT_CLUSTER, ListProducerPageRequest { group: group() };
    // What nodes say of themselves is believed on their own port alone.
    list_producers LOOK_AT_CLUSTER, ListProducersRequest { group: group(), only_by_this_node: true };
    ask_client CHANGE_CLUSTER, AskClientRequest { group: group(), client_id: made(), code: 307 };
    transfer_leadership CHANGE_CLUSTER, TransferLeadershipRequest { group: group(), node: 99 };
    transfer_leadership CHANGE_CLUSTER,
        TransferLeadershipRequest { group: group(), node: 99, only_by_this_node: true };
    rejoin_replica CHANGE_CLUSTER, RejoinReplicaRequest { group: group(), node: 99 };
    drain_node CHANGE_CLUSTER, DrainNodeRequest { node: 99 };
    drain_node CHANGE_CLUSTER, DrainNodeRequest { node: 99, only_by_this_node: true };
    show_drain CHANGE_CLUSTER, DrainNodeRequest { node: 99 };
    upgrade_group CHANGE_CLUSTER, UpgradeGroupRequest { group: group() };
    change_members CHANGE_CLUSTER, ChangeMembersRequest { group: group(), node: 99 };
    plan_members CHANGE_CLUSTER, ChangeMembersRequest { group: group(), node: 99 };
    add_group CHANGE_CLUSTER, AddGroupRequest { group: group() };
    remove_group CHANGE_CLUSTER, RemoveGroupRequest { group: group() };
    show_group_removal CHANGE_CLUSTER, ShowGroupRemovalRequest { group: group() };
    exchange_rosters CHANGE_CLUSTER, Rosters {};
    create_cut CHANGE_CLUSTER, CreateCutRequest {};
    read_backup CHANGE_CLUSTER, ReadBackupRequest { group: group() };
    read_backup CHANGE_CLUSTER, ReadBackupRequest { group: group(), only_by_this_node: true };
    change_user CHANGE_CLUSTER,
        ChangeUserRequest { username: made(), change: Some(Change::Delete(wire::DeleteUser {})) };
    list_users LOOK_AT_CLUSTER, ListUsersRequest {};
    test_acl LOOK_AT_CLUSTER, TestAclRequest { username: made(), resource: "Topic:a".to_owned(), action: "Pub".to_owned() };
    list_audit LOOK_AT_CLUSTER, ListAuditRequest {};
    list_audit_events LOOK_AT_CLUSTER, ListAuditEventsRequest {};

    bind_device_topic CHANGE_CLUSTER, BindDeviceTopicRequest { topic: made() };
    unbind_device_topic CHANGE_CLUSTER, UnbindDeviceTopicRequest { topic: made() };
    list_device_bindings LOOK_AT_CLUSTER, ListDeviceBindingsRequest {};
    list_device_sessions LOOK_AT_CLUSTER, ListDeviceSessionsRequest {};
    show_device_session LOOK_AT_CLUSTER, ShowDeviceSessionRequest { client_id: made() };
    delete_device_session CHANGE_CLUSTER, DeleteDeviceSessionRequest { client_id: made() };
    list_retained READ_ANY_TOPIC, ListRetainedRequest {};
    delete_retained CHANGE_CLUSTER, DeleteRetainedRequest { subject: made() };

    set_quota CHANGE_CLUSTER,
        SetQuotaRequest { direction: "produce".into(), scope: "topic".into(), name: made(), messages_per_second: 9 };
    list_quotas LOOK_AT_CLUSTER, ListQuotasRequest {};
    delete_quota CHANGE_CLUSTER, DeleteQuotaRequest { direction: "produce".into(), scope: "topic".into(), name: made() };
};

/// The calls of these services, as their clients name them.
pub fn methods_of(services: &[&str]) -> Vec<String> {
    let files = FileDescriptorSet::decode(ledgermq_proto::FILE_DESCRIPTOR_SET).unwrap().file;
    let ours = |package: &str| package != "apache.rocketmq.v2" || services.contains(&"MessagingService");
    let files = files.into_iter().filter(|file| ours(file.package()));
    let found = files.flat_map(|file| file.service).filter(|service| services.contains(&service.name()));
    let methods: Vec<String> =
        found.flat_map(|service| service.method).map(|method| snake(method.name())).collect();
    assert!(methods.len() >= services.len(), "{services:?}");
    methods
}

fn snake(name: &str) -> String {
    let letters = name.chars().enumerate().map(|(at, letter)| {
        let gap = if letter.is_uppercase() && at > 0 { "_" } else { "" };
        format!("{gap}{}", letter.to_lowercase())
    });
    letters.collect()
}

/// A call that is not here was forgotten.
pub async fn check_named(_: &Secured) {
    for method in methods_of(&["Admin"]) {
        assert!(ROWS.iter().any(|row| row.name == method), "{method} has no row");
    }
}
