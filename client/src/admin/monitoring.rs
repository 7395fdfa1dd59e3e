//! The read-only calls for dashboards and autoscalers. A response names the broker groups whose data it lacks.

use ledgermq_proto::admin as wire;
use ledgermq_proto::codec;

use super::{Admin, RESPONSE_BYTES_MAX};
use crate::error::AdminError;

impl Admin {
    operation!(
        /// Checks the health of the cluster, and returns a verdict with its reasons and remedies.
        check_health,
        "check health",
        CheckHealthRequest,
        HealthReport
    );
    operation!(
        /// Returns the rates and the lag of the last 15 minutes, for the cluster, a topic or a consumer group.
        show_history,
        "show history",
        ShowHistoryRequest,
        History
    );
    operation!(
        /// Searches the topics, and returns a page of them with their sizes, rates and lag.
        list_topic_stats,
        "list topic stats",
        ListTopicStatsRequest,
        TopicStatsPage
    );
    operation!(
        /// Searches the consumer groups, and returns a page of them with their lag, members and dead letters.
        list_consumer_group_stats,
        "list consumer group stats",
        ListConsumerGroupStatsRequest,
        ConsumerGroupStatsPage
    );
    operation!(
        /// Returns a page of the consumer groups of Kafka clients.
        list_partition_groups,
        "list Kafka groups",
        ListPartitionGroupsRequest,
        PartitionGroupPage
    );
    operation!(
        /// Returns a consumer group of Kafka clients with its members, their partitions and its committed offsets.
        show_partition_group,
        "show Kafka group",
        ShowPartitionGroupRequest,
        PartitionGroup
    );
    operation!(
        /// Returns the lag of one consumer group in each topic, or in each queue of one topic.
        show_consumer_lag,
        "show consumer lag",
        ShowConsumerLagRequest,
        ConsumerLag
    );
    operation!(
        /// Returns the work that waits for a consumer group in a topic. Fails unless every broker group responds.
        show_backlog,
        "show backlog",
        ShowBacklogRequest,
        Backlog
    );
    operation!(
        /// Returns a page of the delayed messages that are not due yet, the earliest first.
        list_timers,
        "list timers",
        ListTimersRequest,
        TimerPage
    );
    operation!(
        /// Returns the newest messages of a topic without consuming them.
        list_newest_messages,
        "list newest messages",
        ListNewestMessagesRequest,
        NewestMessages
    );
    operation!(
        /// Explains with a stable code why a consumer group has or has not consumed a message.
        explain_message,
        "explain message",
        WhyRequest,
        ExplainMessageResponse
    );
    operation!(
        /// Returns a page of the log entries that affected a message, each with a stable code.
        show_timeline,
        "show timeline",
        TraceMessageRequest,
        Timeline
    );
    operation!(
        /// Returns a page of the clients that are connected to the brokers, in any protocol.
        list_clients,
        "list clients",
        ListClientsRequest,
        ClientPage
    );
    operation!(
        /// Returns the user of this client and the operations that it may perform.
        show_permissions,
        "show permissions",
        ShowPermissionsRequest,
        Permissions
    );
}
