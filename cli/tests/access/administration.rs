//! The calls of administrators.

use ledgermq::cluster::Member;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::change_role_request::Change as RoleChange;
use ledgermq_proto::admin::change_user_request::Change;
use ledgermq_proto::admin::query_messages_request::By;
use prost::Message as _;
use prost_types::FileDescriptorSet;
use tonic::Code;

use crate::caller::{Answer, lost};
use crate::principals::{Kind, Site};
use crate::table::{Needs, Row, Table};

pub const LOOK_AT_CLUSTER: Needs = &[("Admin:cluster", "Get")];
pub const CHANGE_CLUSTER: Needs = &[("Admin:cluster", "Update")];
pub const LOOK_AT_ACCESS: Needs = &[("Admin:access", "Get")];
pub const CHANGE_ACCESS: Needs = &[("Admin:access", "Update")];
/// What belongs to no area.
pub const ADMINISTER: Needs = &[("Cluster:*", "Update")];
const LOOK_AT_AUDIT: Needs = &[("Admin:audit", "Get")];
const TAKE_BACKUP: Needs = &[("Admin:backup", "Update")];
const LOOK_AT_TOPIC: Needs = &[("Topic:made", "Get")];
const CHANGE_TOPIC: Needs = &[("Topic:made", "Update")];
const READ_TOPIC: Needs = &[("Topic:made", "Sub,Get")];
pub const READ_ANY_TOPIC: Needs = &[("Topic:*", "Get")];
const CHANGE_GROUP: Needs = &[("Group:made", "Update")];

/// These need a permission to change something, and change nothing.
pub const UNRECORDED: &[&str] = &[
    "preview_reset",
    "preview_skip",
    "plan_members",
    "show_drain",
    "show_group_removal",
    "create_cut",
    "exchange_rosters",
    "show_access_propagation",
];

macro_rules! rows {
    ($($method:ident $needs:expr, $request:ident { $($field:ident: $value:expr),* };)*) => {
        pub fn rows() -> Vec<Row> {
            vec![$(Row::new(stringify!($method), $needs, |caller| async move {
                #[allow(clippy::needless_update, reason = "some have no other fields")]
                let request = wire::$request { $($field: $value,)* ..Default::default() };
                match AdminClient::new(caller.channel().await?).$method(caller.request(request)).await {
                    Err(status) => verdict(&status),
                    Ok(_) => Ok(()),
                }
            }),)*]
        }
    };
}

pub fn verdict(status: &tonic::Status) -> Answer {
    match status.code() {
        Code::PermissionDenied => Err(status.message().to_owned()),
        _ if std::error::Error::source(status).is_some() => Err(lost(status)),
        Code::Unavailable => panic!("{status}"),
        _ => Ok(()),
    }
}

fn made() -> String {
    "made".to_owned()
}

fn group() -> String {
    "group-1".to_owned()
}

rows! {
    list_topics &[("Topic:*", "List")], ListTopicsRequest {};
    create_topic &[("Topic:made", "Create")], CreateTopicRequest { name: made(), queues: 1 };
    list_topic_page &[("Topic:*", "List")], ListTopicPageRequest {};
    show_topic LOOK_AT_TOPIC, ShowTopicRequest { name: made() };
    update_topic CHANGE_TOPIC, UpdateTopicRequest { name: made(), queues: 2 };
    configure_topic CHANGE_TOPIC, ConfigureTopicRequest { name: made(), settings: [("perm".into(), "6".into())].into() };
    show_topic_config LOOK_AT_TOPIC, ShowTopicConfigRequest { name: made() };
    spread_topic CHANGE_TOPIC, SpreadTopicRequest { name: made() };
    set_topic_retention CHANGE_TOPIC, SetTopicRetentionRequest { topic: made(), retention_ms: Some(60_000) };
    show_retention LOOK_AT_TOPIC, ShowRetentionRequest { topic: made() };
    show_retention LOOK_AT_CLUSTER, ShowRetentionRequest {};
    show_tiering LOOK_AT_TOPIC, ShowTieringRequest { topic: made() };
    show_tiering LOOK_AT_CLUSTER, ShowTieringRequest {};
    show_lite_topics LOOK_AT_TOPIC, ShowLiteTopicsRequest { topic: made() };
    set_lite_topic CHANGE_TOPIC, SetLiteTopicRequest { topic: made() };
    query_messages READ_TOPIC, QueryMessagesRequest { topic: made(), by: Some(By::Key(made())) };
    query_messages READ_ANY_TOPIC,
        QueryMessagesRequest { topic: made(), by: Some(By::Record(wire::Record { group: group(), physical_offset: 0 })) };
    search_messages READ_TOPIC, SearchMessagesRequest { topic: made(), text: made() };
    search_bodies READ_TOPIC, SearchMessagesRequest { topic: made(), text: made() };
    show_message_count LOOK_AT_TOPIC, ShowMessageCountRequest { topic: made() };
    show_decoded_message READ_TOPIC, ShowDecodedMessageRequest { topic: made() };
    tail_messages READ_TOPIC, TailMessagesRequest { topic: made() };
    preview_purge LOOK_AT_TOPIC, PreviewPurgeRequest { topic: made() };
    purge_topic &[("Topic:made", "Delete")], PurgeTopicRequest { topic: made() };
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
    configure_consumer_group &[("Group:made", "Create,Update")], ConfigureConsumerGroupRequest { name: made() };
    show_consumer_group_config &[("Group:made", "Get")], ShowConsumerGroupConfigRequest { name: made() };
    list_consumer_groups &[("Group:*", "List")], ListConsumerGroupsRequest {};
    list_partition_groups &[("Group:*", "List")], ListPartitionGroupsRequest {};
    show_partition_group &[("Group:made", "Get")], ShowPartitionGroupRequest { name: made() };
    list_dead_letters &[("Group:made", "Sub,Get")], ListDeadLettersRequest { consumer_group: made() };
    redrive_dead_letters CHANGE_GROUP, RedriveDeadLettersRequest { consumer_group: made(), group: group() };
    preview_reset CHANGE_GROUP,
        ResetOffsetsRequest { consumer_group: made(), topic: made(), to: Some(wire::reset_offsets_request::To::End(true)) };
    reset_offsets CHANGE_GROUP,
        ResetOffsetsRequest { consumer_group: made(), topic: made(), to: Some(wire::reset_offsets_request::To::End(true)) };
    preview_skip CHANGE_GROUP, SkipMessagesRequest { consumer_group: made(), topic: made(), group: group() };
    skip_messages CHANGE_GROUP, SkipMessagesRequest { consumer_group: made(), topic: made(), group: group() };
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
    show_zones LOOK_AT_CLUSTER, ShowZonesRequest {};
    node_status LOOK_AT_CLUSTER, NodeStatusRequest {};
    list_producers LOOK_AT_CLUSTER, ListProducersRequest { group: group() };
    list_producer_page LOOK_AT_CLUSTER, ListProducerPageRequest { group: group() };
    // What nodes say of themselves is believed on their own port alone.
    list_producers LOOK_AT_CLUSTER, ListProducersRequest { group: group(), only_by_this_node: true };
    ask_client CHANGE_CLUSTER, AskClientRequest { group: group(), client_id: made(), code: 307 };
    ask_client ADMINISTER, AskClientRequest { group: group(), client_id: made(), code: 309, body: "never stored".into() };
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
    drop_group CHANGE_CLUSTER, DropGroupRequest { group: group() };
    show_group_removal CHANGE_CLUSTER, ShowGroupRemovalRequest { group: group() };
    exchange_rosters ADMINISTER, Rosters {};
    create_cut TAKE_BACKUP, CreateCutRequest {};
    read_backup TAKE_BACKUP, ReadBackupRequest { group: group() };
    read_backup TAKE_BACKUP, ReadBackupRequest { group: group(), only_by_this_node: true };
    change_user CHANGE_ACCESS,
        ChangeUserRequest { username: made(), change: Some(Change::Delete(wire::DeleteUser {})) };
    list_users LOOK_AT_ACCESS, ListUsersRequest {};
    test_acl LOOK_AT_ACCESS, TestAclRequest { username: made(), resource: "Topic:a".to_owned(), action: "Pub".to_owned() };
    test_principal LOOK_AT_ACCESS,
        TestPrincipalRequest { principal: "oidc:made".into(), resource: "Topic:a".into(), action: "Pub".into() };
    change_role CHANGE_ACCESS, ChangeRoleRequest { role: made(), change: Some(RoleChange::Delete(wire::DeleteRole {})) };
    list_roles LOOK_AT_ACCESS, ListRolesRequest {};
    show_access_propagation CHANGE_ACCESS, ShowAccessPropagationRequest {};
    list_audit LOOK_AT_AUDIT, ListAuditRequest {};
    list_audit_events LOOK_AT_AUDIT, ListAuditEventsRequest {};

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
}

/// The calls of all services of a package, as their clients name them.
pub fn methods_of(package: &str) -> Vec<String> {
    let files = FileDescriptorSet::decode(ledgermq_proto::FILE_DESCRIPTOR_SET).unwrap().file;
    let found = files.into_iter().filter(|file| file.package() == package).flat_map(|file| file.service);
    // RocketMQ's own `Admin` is not served.
    let found = found.filter(|service| (package, service.name()) != ("apache.rocketmq.v2", "Admin"));
    let methods: Vec<String> =
        found.flat_map(|service| service.method).map(|method| snake(method.name())).collect();
    assert!(!methods.is_empty(), "{package}");
    methods
}

fn snake(name: &str) -> String {
    let letters = name.chars().enumerate().map(|(at, letter)| {
        let gap = if letter.is_uppercase() && at > 0 { "_" } else { "" };
        format!("{gap}{}", letter.to_lowercase())
    });
    letters.collect()
}

/// The action of the audit event of a row.
fn action(row: &str) -> String {
    row.replace("change_user", "delete_user").replace("change_role", "delete_role").replace('_', " ")
}

pub fn table(site: &Site, member: Member) -> Table {
    Table {
        name: format!("gRPC administration at {member}"),
        address: site.secured.cluster.access_point(member).unwrap(),
        kinds: Kind::ALL,
        authenticates_once: false,
        operations: methods_of("ledgermq.admin.v1"),
        rows: rows(),
        action,
        unrecorded: UNRECORDED,
    }
}
