//! The read-only calls for dashboards and autoscalers. A response names the broker groups whose data it lacks.

use ledgermq_proto::admin as wire;
use ledgermq_proto::codec;

use super::{Admin, RESPONSE_BYTES_MAX};
use crate::error::AdminError;

impl Admin {
    operations! {
        /// Checks the health of the cluster, and returns a verdict with its reasons and remedies.
        pub fn check_health(CheckHealthRequest) -> HealthReport, "check health";
        /// Returns the rates and the lag of the last 15 minutes, for the cluster, a topic or a consumer group.
        pub fn show_history(ShowHistoryRequest) -> History, "show history";
        /// Searches the topics, and returns a page of them with their sizes, rates and lag.
        pub fn list_topic_stats(ListTopicStatsRequest) -> TopicStatsPage, "list topic stats";
        /// Searches the consumer groups, and returns a page of them with their lag, members and dead letters.
        pub fn list_consumer_group_stats(ListConsumerGroupStatsRequest) -> ConsumerGroupStatsPage,
            "list consumer group stats";
        /// Returns a page of the consumer groups of Kafka clients.
        pub fn list_partition_groups(ListPartitionGroupsRequest) -> PartitionGroupPage, "list Kafka groups";
        /// Returns a consumer group of Kafka clients with its members, their partitions and its committed offsets.
        pub fn show_partition_group(ShowPartitionGroupRequest) -> PartitionGroup, "show Kafka group";
        /// Returns the lag of one consumer group in each topic, or in each queue of one topic.
        pub fn show_consumer_lag(ShowConsumerLagRequest) -> ConsumerLag, "show consumer lag";
        /// Returns the work that waits for a consumer group in a topic. Fails unless every broker group responds.
        pub fn show_backlog(ShowBacklogRequest) -> Backlog, "show backlog";
        /// Returns a page of the delayed messages that are not due yet, the earliest first.
        pub fn list_timers(ListTimersRequest) -> TimerPage, "list timers";
        /// Returns the newest messages of a topic without consuming them.
        pub fn list_newest_messages(ListNewestMessagesRequest) -> NewestMessages, "list newest messages";
        /// Explains with a stable code why a consumer group has or has not consumed a message.
        pub fn explain_message(WhyRequest) -> ExplainMessageResponse, "explain message";
        /// Returns a page of the log entries that affected a message, each with a stable code.
        pub fn show_timeline(TraceMessageRequest) -> Timeline, "show timeline";
        /// Returns a page of the clients that are connected to the brokers, in any protocol.
        pub fn list_clients(ListClientsRequest) -> ClientPage, "list clients";
        /// Returns the user of this client and the operations that it may perform.
        pub fn show_permissions(ShowPermissionsRequest) -> Permissions, "show permissions";
    }
}
