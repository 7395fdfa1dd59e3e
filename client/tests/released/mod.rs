//! Programs that were written against releases bee1e8e, 13f8ec9 and df06a8f must compile for ever. These checks run at
//! compile time.
//!
//! If this module does not compile, a released type has gained or lost a field or variant. Do not update the lists:
//! undo the change and add a new type or call instead.

#[rustfmt::skip]
#[allow(dead_code, reason = "its main function needs a cluster on a fixed port")]
mod written_against_bee1e8e;
#[rustfmt::skip]
#[allow(clippy::all, clippy::unwrap_used, reason = "a released program is never edited")]
mod written_against_13f8ec9;

use ledgermq_client::*;

/// Each struct has exactly these public fields.
macro_rules! structs {
    ($($($path:ident)::+: $($field:ident)*;)*) => {
        $(const _: fn($($path)::+) = |$($path)::+ { $($field: _),* }| ();)*
    };
}

/// Each enum has exactly these variants.
macro_rules! enums {
    ($($type:ty: $($variant:ident)*;)*) => {
        $(const _: () = {
            type Enum = $type;
            const _: fn(Enum) = |($(Enum::$variant { .. })|*)| ();
        };)*
    };
}

#[rustfmt::skip]
mod written_against_df06a8f;

structs! {
    Credentials: access_key secret_key;
    AccessPoint: host port;
    BatchReceipt: broker_group messages attempts;
    BatchedReceipt: topic message_id queue_id queue_offset is_repeat;
    BroadcastOptions: group instance topic filter start await_duration commit_interval route_refresh;
    ConsumerOptions: group subscriptions await_duration invisible_duration;
    AccessPointSyntaxError: text reason;
    TlsSetupError: reason;
    UnreachableAccessPoint: access_point reason;
    NoAnswerInTime: operation attempts throttled elapsed last;
    Refused: operation code message;
    MalformedAnswer: operation what;
    CorruptBody: message_id digest;
    OffsetOutOfRange: queue offset beginning end;
    OffsetBehind: queue offset committed;
    GroupWasReset: queue offset;
    BatchError: messages reason;
    Message: topic body tag keys properties id message_group check_after deliver_at priority lite_topic;
    SendReceipt: message_id queue_offset attempts recall_handle;
    ReceivedMessage: message_id topic body tag keys properties receipt_handle delivery_attempt priority
        lite_topic broker queue_id queue_offset born_timestamp_ms store_timestamp_ms;
    PulledMessage: message_id topic body tag keys properties message_group priority broker queue_id
        queue_offset born_timestamp_ms store_timestamp_ms;
    ReceivedHalf: message_id topic body tag keys properties;
    ClientOptions: tls namespace credentials connect_timeout request_timeout total_deadline
        connections_per_access_point client_id;
    Queue: topic broker id;
    PullOptions: group filter await_duration start;
    Pulled: messages next_offset;
}

enums! {
    Filter: Tags Sql;
    ConnectError: Syntax Tls NoAnswer;
    SendError: Batch NoAnswer Refused Malformed;
    ReceiveError: NoSubscription NoAnswer Refused Malformed Corrupt;
    PullError: NoAnswer OutOfRange Behind WasReset TooManyQueues Refused Malformed;
    AckError: NoAnswer Refused Malformed;
    EndTransactionError: NoAnswer Refused Malformed;
    AdminError: NoAnswer NotFound Failed Malformed;
    TlsMode: Plaintext Unverified Verified;
    Position: Beginning End At;
    Outcome: Commit Rollback Unknown;
}

/// The protobuf types that the methods of `Admin` took and returned, with the types of their fields.
mod protobuf {
    use ledgermq_client::proto::admin::*;

    structs! {
        AclEntry: policy_type resource actions source_ips decision;
        AddGroupRequest: group only_by_this_node;
        AddGroupResponse: added members;
        AuditRecord: number at_ms deed before after;
        BackupChunk: content crc32c last segment;
        BackupHead: group_id segment_bytes last_index taken_ms roster_version;
        BackupPiece: piece;
        ChangeMembersRequest: group node change only_plan only_by_this_node;
        ChangeUserRequest: username change sealed_password;
        ChangeUserResponse: changed;
        ClusterStatusRequest:;
        ClusterStatusResponse: cluster nodes groups;
        cluster_status_response::Group: id name term leader replicas feature_level members_know_level standby;
        cluster_status_response::Node: id client_address peer_address reachable peer_tls;
        ConsumerGroup: name fifo retry exists attributes conflicts differing_topics is_of_remoting
            remoting_members members pops;
        CreateTopicRequest: name queues message_type groups;
        CreateTopicResponse: topic created;
        CreateUser: password user_type;
        Cursor: group offset;
        CustomisedBackoff: steps_ms;
        DeadLetter: group offset message_id topic queue queue_offset attempts reason at_ms born_ms tag keys
            properties body_bytes body redriven;
        Deed: by from what;
        DeleteAcl: policy_type resources;
        DeleteConsumerGroupRequest: name only_ask;
        DeleteConsumerGroupResponse: deleted;
        DeleteTopicRequest: name;
        DeleteTopicResponse:;
        DeleteUser:;
        DifferingTopics: group topics client_ids;
        EndTransactionRequest: transaction_id decision;
        EndTransactionResponse:;
        ExpiredUnread: consumer_group messages;
        ExponentialBackoff: initial_ms max_ms multiplier_thousandths;
        Fact: name value;
        GroupAttributes: priority_factor lite_bind_topic lite_exclusive lite_client_quota
            lite_reset_offset_exclusive lite_reset_offset_unsubscribe;
        GroupMember: client_id subscriptions remoting;
        group_member::RemotingMember: address language version consume_type message_model consume_from;
        group_member::TopicSubscription: topic expression_type expression;
        ListAuditRequest: before max;
        ListAuditResponse: records next;
        ListConsumerGroupsRequest: after max;
        ListConsumerGroupsResponse: consumer_groups next;
        ListDeadLettersRequest: consumer_group from max with_body;
        ListDeadLettersResponse: letters next;
        ListTopicsRequest:;
        ListTopicsResponse: topics;
        ListTransactionsRequest: topic only_parked after max;
        ListTransactionsResponse: transactions next;
        ListUsersRequest: username after;
        ListUsersResponse: users next;
        LiteTopic: group name queue min_offset max_offset used_ms readers;
        lite_topic::Reader: consumer_group client_id;
        LogMark: index chain;
        MembersPlan: stage voters voters_after silent log_bytes lag_entries;
        NodeAddresses: id peer client remoting;
        NodeStatusRequest: with_state_digest;
        NodeStatusResponse: node groups peer_tls cluster addresses nameservers;
        node_status_response::HostedGroup: id name replica;
        PeerTls: mode plaintext_connections tls_connections certificate_expires_ms;
        Place: group queue offset;
        QueriedMessage: group message_id queue offset stored_ms born_ms born_host tag keys properties
            body_bytes body deliver_at_ms topic physical_offset body_encoding message_group remoting_fields
            origin;
        queried_message::Origin: topic attempts;
        QueryMessagesRequest: topic by from max with_body;
        QueryMessagesResponse: messages next;
        ReadBackupRequest: group after only_by_this_node;
        Record: group physical_offset;
        RedriveDeadLettersRequest: consumer_group group offsets;
        RedriveDeadLettersResponse: redriven;
        RejoinReplicaRequest: group node only_by_this_node;
        RejoinReplicaResponse:;
        Replica: node reachable term leader last_index flushed_index committed_index applied_index lag_entries
            state_digest digest_index is_voter replica voters members_index feature_level knows_feature_level
            disk segment_bytes;
        replica::Disk: size_bytes free_bytes log_room_bytes log_room_min_bytes;
        ResetOffsetsRequest: consumer_group topic to reset_id;
        ResetOffsetsResponse: queues;
        ResetPreview: queues ready again from_ms;
        RetentionPart: group log_start log_end released_below purged_index oldest_ms held_by expired_messages
            carried_records carried_bytes retention_ms own_retention expired_unread;
        RetentionResponse: parts;
        RetryPolicy: max_attempts backoff;
        SetAcl: entries;
        SetConsumerGroupRequest: name fifo max_attempts backoff priority_factor lite_bind_topic lite_exclusive
            lite_client_quota lite_reset_offset_exclusive lite_reset_offset_unsubscribe pops;
        SetConsumerGroupResponse: consumer_group;
        SetLiteTopicRequest: topic expire_after_minutes;
        SetLiteTopicResponse:;
        SetTopicRetentionRequest: topic retention_ms;
        ShowConsumerGroupRequest: name with_members;
        ShowConsumerGroupResponse: consumer_group;
        ShowLiteTopicsRequest: topic from max;
        ShowLiteTopicsResponse: lite_topics next expire_after_ms;
        ShowRetentionRequest: topic;
        ShowTopicRequest: name;
        ShowTopicResponse: topic queues consumptions generations draining;
        show_topic_response::Consumption: group consumer_group ready inflight;
        show_topic_response::Draining: group consumer_group generation left;
        show_topic_response::Generation: group number state queues;
        show_topic_response::Queue: group id min_offset max_offset first_stored_ms last_stored_ms;
        ShowTransactionRequest: transaction_id;
        ShowTransactionResponse: transaction message;
        SpreadTopicRequest: name groups;
        StoredWithin: from_ms to_ms;
        SubscriptionConflict: group topic filters;
        subscription_conflict::Filter: expression client_ids;
        TestAclRequest: username resource action source_ip;
        TestAclResponse: allowed reason;
        Topic: name message_type queues groups created_ms generation growing_to draining;
        TraceMessageRequest: message_id topic from;
        TraceMessageResponse: group found topic rows next facts history_from looked_at;
        TraceRow: log_index term log_time_ms physical_offset what consumer_group detail attempt until_ms
            client dead_letter;
        TraceState: group next_index topic queue offset visible_ms deliver_at_ms identity records log_time_ms
            is_decided is_expired held;
        trace_state::Held: consumer_group phase attempt until_ms client suspended delivery delivery_before
            since_ms is_passed;
        Transaction: transaction_id group topic state message_id stored_ms checks next_check_ms since_ms;
        TransferLeadershipRequest: group node only_by_this_node;
        TransferLeadershipResponse: from moved;
        UpdateTopicRequest: name queues;
        UpdateTopicResponse: topic changed;
        UpdateUser: password user_type user_status;
        UpgradeGroupRequest: group only_by_this_node;
        UpgradeGroupResponse: from level;
        User: username user_type user_status acl;
        WhyPart: group found verdict facts;
        WhyRequest: topic message_id consumer_group;
        WhyResponse: verdict parts;
    }

    enums! {
        backup_piece::Piece: Head Chunk;
        change_members_request::Change: AddAt Remove;
        change_user_request::Change: Create Update Delete SetAcl DeleteAcl;
        members_plan::Stage: Unspecified NotCarried Possible UnderWay Done;
        query_messages_request::By: MessageId Key Place StoredWithin Record;
        reset_offsets_request::To: Beginning End StoredAtMs Place;
        retry_policy::Backoff: Exponential Customised;
        set_consumer_group_request::Backoff: Exponential Customised;
        trace_state::Phase: Unspecified Leased Consumed;
        transaction::State: Unspecified Pending Parked Committed RolledBack;
    }
}
