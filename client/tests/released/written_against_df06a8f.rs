//! What release df06a8f added to the SDK, and the enums of 13f8ec9. It is not meant to be run.

#![allow(dead_code)]

use ledgermq_client::proto::admin::*;
use ledgermq_client::{
    AckError, Admin, AdminError, BearerToken, Client, ClientBuilder, ReceivedMessage, Result, SimpleConsumer,
};

fn with_token() -> Result<ClientBuilder> {
    fn shared<T: Clone + std::fmt::Debug + Send + Sync + 'static>() {}
    shared::<BearerToken>();
    let token = BearerToken::new("first")?;
    let () = token.set("second")?;
    Ok(Client::builder("localhost:8081").bearer_token(token))
}

async fn release(consumer: &SimpleConsumer, message: &ReceivedMessage) -> Result<(), AckError> {
    consumer.release(message).await
}

macro_rules! calls {
    ($($call:ident($request:ident) -> $response:ident)*) => {$(
        async fn $call(admin: Admin, request: $request) -> Result<$response, AdminError> {
            admin.$call(request).await
        }
    )*};
}

calls! {
    change_role(ChangeRoleRequest) -> ChangeUserResponse
    create_cut(CreateCutRequest) -> Cut
    list_audit_events(ListAuditEventsRequest) -> AuditEventPage
    list_roles(ListRolesRequest) -> RolePage
    preview_purge(PreviewPurgeRequest) -> PurgePreview
    preview_skip(SkipMessagesRequest) -> SkippedMessages
    purge_topic(PurgeTopicRequest) -> PurgeTopicResponse
    remove_group(RemoveGroupRequest) -> GroupRemoval
    search_messages(SearchMessagesRequest) -> MessageSearchPage
    show_decoded_message(ShowDecodedMessageRequest) -> DecodedMessage
    show_group_removal(ShowGroupRemovalRequest) -> GroupRemoval
    show_message_count(ShowMessageCountRequest) -> MessageCount
    show_zones(ShowZonesRequest) -> Zones
    skip_messages(SkipMessagesRequest) -> SkippedMessages
    test_principal(TestPrincipalRequest) -> TestAclResponse
}

structs! {
    AuditEventPage: events next first last;
    ChangeRoleRequest: role change;
    CreateCutRequest:;
    CreateRole:;
    Cut: at_ms ends;
    CutEnd: group_id index term;
    DecodedMessage: message format schema json problem;
    DeleteRole:;
    GroupRemoval: stage obstacles retained_messages;
    GroupZones: group standby members leader leader_zones critical_zones;
    ListAuditEventsRequest: from newest_first max kinds;
    ListRolesRequest: role after;
    MessageCount: messages to_ms;
    MessageSearchPage: messages next searched total unread unread_reason;
    NodeZone: node zone reachable;
    PreviewPurgeRequest: topic group queue partition;
    PurgePreview: messages ends created_ms;
    PurgeTopicRequest: topic ends created_ms;
    PurgeTopicResponse: messages;
    RemovalObstacle: topic reason remedy is_blocking;
    RemoveGroupRequest: group cancel retry_window_ms;
    Role: name built_in acl members;
    RoleMembers: members;
    RolePage: roles next;
    SearchMessagesRequest: topic text field from_ms to_ms after max max_searched;
    ShowDecodedMessageRequest: topic by;
    ShowGroupRemovalRequest: group;
    ShowMessageCountRequest: topic from_ms to_ms;
    ShowZonesRequest:;
    SkipMessagesRequest: consumer_group topic group queue partition through first created_ms;
    SkippedMessages: first through skipped again created_ms;
    TestPrincipalRequest: principal groups resource action source_ip;
    Zones: nodes groups;
}

enums! {
    ConsumerGroupOrder: Name Lag DeadLetters;
    PartitionGroupState: Empty PreparingRebalance CompletingRebalance Stable;
    Severity: Ok Notice Warning Critical;
    TopicOrder: Name Messages Rate Lag;
    change_role_request::Change: Create Delete SetAcl DeleteAcl Grant Revoke;
    resolve_transaction_request::Action: Unspecified Publish Dismiss ResumeChecks;
    show_decoded_message_request::By: MessageId Place;
    transaction_conflict::Kind: Unspecified CommitAfterRollback RollbackAfterCommit UnknownTransaction;
}
