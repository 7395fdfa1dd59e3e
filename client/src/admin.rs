//! Administration: topics and the state of the cluster, from any node.

/// Makes one call of the admin service for a typed method, and returns the general error.
macro_rules! request {
    ($admin:expr, $name:literal, $method:ident, $request:ident) => {
        $admin
            .unary(
                $admin.budget($name),
                ledgermq_proto::codec::admin::$method(),
                &$request,
                super::UNPAGED_BYTES_MAX,
            )
            .await
            .map_err(|failure| failure.into_error($name))
    };
}

mod cluster;
mod groups;
mod topics;

use std::any::Any;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use http::uri::PathAndQuery;
use ledgermq_common::limits::BACKUP_PIECE_BYTES_MAX;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::codec::{self, Codec, Method, Wire};
use rand::Rng as _;
use tokio::time::Instant;
use tonic::client::Grpc;

pub use self::cluster::{BrokerGroupInfo, ClusterInfo, NodeInfo};
pub use self::groups::{ConsumerGroups, DeadLetter, GroupDetails, GroupInfo, GroupSettings};
pub use self::topics::{Lag, NewTopic, Retention, StoredMessage, TopicDetails, TopicInfo, TopicType, Topics};
use crate::connection::Connections;
use crate::error::{AdminError, Error, MalformedAnswer};
use crate::options::{ClientOptions, sign};
use crate::retry::{Budget, CallFailure, Line, Verdict, call};

/// A topic is created in every group, and each may be electing; so an attempt gets more time than
/// a message would.
const ATTEMPT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The largest list that is accepted from a server without pages.
const UNPAGED_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Administers the cluster through any node. Cloning is cheap.
///
/// [`Self::topics`], [`Self::consumer_groups`] and [`Self::describe_cluster`] cover ordinary use with plain Rust
/// types. The other methods expose the whole admin API with the protobuf types of [`proto::admin`](crate::proto::admin).
///
/// ```no_run
/// # async fn example(client: ledgermq_client::Client) -> ledgermq_client::Result<()> {
/// use ledgermq_client::{NewTopic, TopicType};
///
/// let topics = client.admin().topics();
/// topics.create(NewTopic::new("orders").topic_type(TopicType::Fifo).queues(16)).await?;
/// for (group, lag) in topics.describe("orders").await?.lag {
///     println!("{group} has {} messages to consume", lag.ready);
/// }
/// # Ok(()) }
/// ```
///
/// # Cancellation safety
///
/// A change whose future is dropped may take effect in some or all broker groups. Repeat the call to complete it.
#[derive(Clone)]
pub struct Admin {
    connections: Arc<Connections>,
    options: ClientOptions,
}

impl fmt::Debug for Admin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin").finish_non_exhaustive()
    }
}

type AnyResponse = Box<dyn Any + Send>;
type Decode = fn(Bytes) -> Result<AnyResponse, tonic::Status>;

/// Returns a field that every valid response has.
fn required<T>(operation: &'static str, field: Option<T>) -> Result<T, Error> {
    field.ok_or_else(|| MalformedAnswer { operation, what: "the result is missing".to_owned() }.into())
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

macro_rules! operation {
    ($(#[$doc:meta])* $method:ident, $name:literal, $request:ident, $response:ident) => {
        operation!($(#[$doc])* pub $method by $method, $name, $request, $response);
    };
    (
        $(#[$doc:meta])* $visibility:vis $function:ident by $method:ident, $name:literal, $request:ident,
        $response:ident
    ) => {
        $(#[$doc])*
        $visibility async fn $function(&self, request: wire::$request) -> Result<wire::$response, AdminError> {
            let outcome = self.unary(self.budget($name), codec::admin::$method(), &request, RESPONSE_BYTES_MAX);
            outcome.await.map_err(|failure| failure.into_admin($name))
        }
    };
}

mod monitoring;

impl Admin {
    pub(crate) fn new(connections: Arc<Connections>, options: ClientOptions) -> Self {
        Self { connections, options }
    }

    /// Returns the typed calls for topics and their messages.
    pub fn topics(&self) -> Topics {
        Topics(self.clone())
    }

    /// Returns the typed calls for consumer groups and their dead letters.
    pub fn consumer_groups(&self) -> ConsumerGroups {
        ConsumerGroups(self.clone())
    }

    operation!(
        /// Creates a topic. It succeeds if the topic exists with the same settings.
        create_topic,
        "create topic",
        CreateTopicRequest,
        CreateTopicResponse
    );
    operation!(
        /// Returns a topic with its queues and the progress of its consumer groups.
        show_topic,
        "show topic",
        ShowTopicRequest,
        ShowTopicResponse
    );
    operation!(
        /// Deletes a topic with its messages.
        delete_topic,
        "delete topic",
        DeleteTopicRequest,
        DeleteTopicResponse
    );
    operation!(
        /// Sets the read and write queue counts and the permission of a topic.
        configure_topic,
        "configure topic",
        ConfigureTopicRequest,
        TopicConfigResponse
    );
    operation!(
        /// Returns the settings of a topic in each broker group.
        show_topic_config,
        "show topic config",
        ShowTopicConfigRequest,
        TopicConfigResponse
    );
    operation!(
        /// Raises the number of queues. A FIFO topic grows by a generation.
        update_topic,
        "update topic",
        UpdateTopicRequest,
        UpdateTopicResponse
    );
    operation!(
        /// Creates a consumer group, or changes the given settings.
        set_consumer_group,
        "set consumer group",
        SetConsumerGroupRequest,
        SetConsumerGroupResponse
    );
    operation!(
        /// Returns the settings and members of a consumer group.
        show_consumer_group,
        "show consumer group",
        ShowConsumerGroupRequest,
        ShowConsumerGroupResponse
    );
    operation!(
        /// Deletes the settings and offsets of a consumer group that has no members.
        delete_consumer_group,
        "delete consumer group",
        DeleteConsumerGroupRequest,
        DeleteConsumerGroupResponse
    );
    operation!(
        /// Returns a page of the dead letters of a consumer group.
        list_dead_letters,
        "list dead letters",
        ListDeadLettersRequest,
        ListDeadLettersResponse
    );
    operation!(
        /// Delivers dead letters to their consumer group again, each at most once.
        redrive_dead_letters,
        "redrive dead letters",
        RedriveDeadLettersRequest,
        RedriveDeadLettersResponse
    );
    operation!(pub(self) reset_by_id by reset_offsets, "reset offsets", ResetOffsetsRequest, ResetOffsetsResponse);

    /// Returns all topics by name. It reads them page by page, so their number is not limited by a message size.
    pub async fn list_topics(
        &self,
        _: wire::ListTopicsRequest,
    ) -> Result<wire::ListTopicsResponse, AdminError> {
        let topics = self.all_topics().await.map_err(|failure| failure.into_admin("list topics"))?;
        Ok(wire::ListTopicsResponse { topics })
    }

    async fn all_topics(&self) -> Result<Vec<wire::Topic>, CallFailure> {
        let (mut topics, mut after) = (Vec::new(), String::new());
        loop {
            let page = self.topic_page(wire::ListTopicPageRequest { after, max: 0 }).await?;
            topics.extend(page.topics);
            if page.next.is_empty() {
                return Ok(topics);
            }
            after = page.next;
        }
    }

    /// Returns one page of the topics, by name. A server of an older release has no pages: it yields all remaining
    /// topics at once, whatever `max` is.
    pub async fn list_topic_page(
        &self,
        request: wire::ListTopicPageRequest,
    ) -> Result<wire::TopicPage, AdminError> {
        self.topic_page(request).await.map_err(|failure| failure.into_admin("list topics"))
    }

    fn topic_page(
        &self,
        request: wire::ListTopicPageRequest,
    ) -> BoxFuture<'_, Result<wire::TopicPage, CallFailure>> {
        Box::pin(async move {
            let outcome = call(&self.connections, self.budget("list topics"), |live, time| {
                let (after, paged) = (request.after.clone(), self.signed(request.clone(), time));
                let whole = self.signed(wire::ListTopicsRequest {}, time);
                async move {
                    let origin = live.origin();
                    let mut admin =
                        AdminClient::with_origin(live, origin).max_decoding_message_size(UNPAGED_BYTES_MAX);
                    Ok(Verdict::Done(match admin.list_topic_page(paged).await {
                        Err(status) if status.code() == tonic::Code::Unimplemented => {
                            let mut topics = admin.list_topics(whole).await?.into_inner().topics;
                            topics.retain(|topic| topic.name > after);
                            wire::TopicPage { topics, next: String::new() }
                        }
                        page => page?.into_inner(),
                    }))
                }
            });
            outcome.await.map(|(page, _)| page)
        })
    }

    /// Moves a consumer group in a topic. Retries are deduplicated, so a delayed attempt does not move it
    /// again.
    pub async fn reset_offsets(
        &self,
        request: wire::ResetOffsetsRequest,
    ) -> Result<wire::ResetOffsetsResponse, AdminError> {
        let reset_id = match request.reset_id {
            0 => rand::rng().random_range(1..=u64::MAX),
            drawn => drawn,
        };
        self.reset_by_id(wire::ResetOffsetsRequest { reset_id, ..request }).await
    }

    operation!(
        /// Returns the effect that a reset would have, without changing offsets.
        preview_reset,
        "preview reset",
        ResetOffsetsRequest,
        ResetPreview
    );
    operation!(
        /// Returns a page of messages by id, key, position or time.
        query_messages,
        "query messages",
        QueryMessagesRequest,
        QueryMessagesResponse
    );
    operation!(
        /// Explains why a consumer group has or has not consumed a message.
        why,
        "why",
        WhyRequest,
        WhyResponse
    );
    operation!(
        /// Returns a page of the log entries that affected a message.
        trace_message,
        "trace message",
        TraceMessageRequest,
        TraceMessageResponse
    );
    operation!(
        /// Returns a page of the consumer groups, ordered by name.
        list_consumer_groups,
        "list consumer groups",
        ListConsumerGroupsRequest,
        ListConsumerGroupsResponse
    );
    operation!(
        /// Sets how long a topic keeps its messages.
        set_topic_retention,
        "set topic retention",
        SetTopicRetentionRequest,
        RetentionResponse
    );
    operation!(
        /// Returns the retained range of each log, and what keeps its oldest data.
        show_retention,
        "show retention",
        ShowRetentionRequest,
        RetentionResponse
    );
    operation!(
        /// Returns a page of the lite topics of a parent topic, with their subscribers.
        show_lite_topics,
        "show lite topics",
        ShowLiteTopicsRequest,
        ShowLiteTopicsResponse
    );
    operation!(
        /// Sets when the idle lite topics of a parent topic expire.
        set_lite_topic,
        "set lite topic",
        SetLiteTopicRequest,
        SetLiteTopicResponse
    );
    operation!(
        /// Returns a page of the undecided transactions.
        list_transactions,
        "list transactions",
        ListTransactionsRequest,
        ListTransactionsResponse
    );
    operation!(
        /// Returns a transaction with its half message.
        show_transaction,
        "show transaction",
        ShowTransactionRequest,
        ShowTransactionResponse
    );
    operation!(
        /// Returns a page of the ends that were rejected as conflicting.
        list_transaction_conflicts,
        "list transaction conflicts",
        ListTransactionConflictsRequest,
        ListTransactionConflictsResponse
    );
    operation!(
        /// Publishes a rolled-back message, dismisses a conflict, or resumes the checks of a transaction.
        resolve_transaction,
        "resolve transaction",
        ResolveTransactionRequest,
        ResolveTransactionResponse
    );
    operation!(
        /// Commits or rolls back a transaction on behalf of its producer.
        end_transaction,
        "end transaction",
        EndTransactionRequest,
        EndTransactionResponse
    );
    operation!(
        /// Returns the status of all nodes and replicas.
        cluster_status,
        "cluster status",
        ClusterStatusRequest,
        ClusterStatusResponse
    );

    operation!(
        /// Makes a node the leader of a broker group. It is idempotent.
        transfer_leadership,
        "transfer leadership",
        TransferLeadershipRequest,
        TransferLeadershipResponse
    );

    operation!(
        /// Removes a replica from its broker group so that it joins again. It is not idempotent.
        rejoin_replica,
        "rejoin replica",
        RejoinReplicaRequest,
        RejoinReplicaResponse
    );

    operation!(
        /// Starts or cancels moving RocketMQ 4 clients away from a node.
        drain_node,
        "drain node",
        DrainNodeRequest,
        DrainNodeResponse
    );
    operation!(
        /// Returns the progress of a node's drain.
        show_drain,
        "show drain",
        DrainNodeRequest,
        DrainNodeResponse
    );
    operation!(
        /// Raises the feature level of a broker group to the newest that all its members support.
        upgrade_group,
        "upgrade group",
        UpgradeGroupRequest,
        UpgradeGroupResponse
    );
    operation!(
        /// Starts to add a node to a broker group or to remove one. It is idempotent.
        change_members,
        "change members",
        ChangeMembersRequest,
        MembersPlan
    );
    operation!(
        /// Returns the plan or the progress of a membership change, without starting it.
        plan_members,
        "change members",
        ChangeMembersRequest,
        MembersPlan
    );
    operation!(
        /// Adds a standby broker group to the cluster.
        add_group,
        "add group",
        AddGroupRequest,
        AddGroupResponse
    );
    operation!(
        /// Adds a topic to broker groups that do not host it yet.
        spread_topic,
        "spread topic",
        SpreadTopicRequest,
        UpdateTopicResponse
    );

    /// Streams the part of a broker group's log that a backup lacks. The deadline applies to the start of the
    /// stream.
    pub async fn read_backup(
        &self,
        request: wire::ReadBackupRequest,
    ) -> Result<tonic::Streaming<wire::BackupPiece>, AdminError> {
        let outcome = call(&self.connections, self.budget("backup"), |live, time| {
            let request = self.signed(request.clone(), time);
            async move {
                let origin = live.origin();
                let mut admin =
                    AdminClient::with_origin(live, origin).max_decoding_message_size(BACKUP_PIECE_BYTES_MAX);
                Ok(Verdict::Done(admin.read_backup(request).await?.into_inner()))
            }
        });
        outcome.await.map(|(pieces, _)| pieces).map_err(|failure| failure.into_admin("backup"))
    }

    operation!(
        /// Creates, changes or deletes a user or its ACL rules.
        change_user,
        "change user",
        ChangeUserRequest,
        ChangeUserResponse
    );
    operation!(
        /// Returns a page of the users with their ACL rules.
        list_users,
        "list users",
        ListUsersRequest,
        ListUsersResponse
    );
    operation!(
        /// Returns whether a user may perform an action, and the rule that decides it.
        test_acl,
        "test acl",
        TestAclRequest,
        TestAclResponse
    );
    operation!(
        /// Makes a topic store the MQTT topic names whose first level is its name.
        bind_device_topic,
        "bind MQTT topic",
        BindDeviceTopicRequest,
        DeviceBindings
    );
    operation!(
        /// Returns those names to the default topic.
        unbind_device_topic,
        "unbind MQTT topic",
        UnbindDeviceTopicRequest,
        DeviceBindings
    );
    operation!(
        /// Returns the topics that store MQTT messages.
        list_device_bindings,
        "list MQTT bindings",
        ListDeviceBindingsRequest,
        DeviceBindings
    );
    operation!(
        /// Returns a page of the MQTT sessions.
        list_device_sessions,
        "list MQTT sessions",
        ListDeviceSessionsRequest,
        DeviceSessionPage
    );
    operation!(
        /// Returns one MQTT session with its subscriptions and cursors.
        show_device_session,
        "show MQTT session",
        ShowDeviceSessionRequest,
        DeviceSession
    );
    operation!(
        /// Ends an MQTT session. Its connection is closed and its will is published.
        delete_device_session,
        "delete MQTT session",
        DeleteDeviceSessionRequest,
        DeleteDeviceSessionResponse
    );
    operation!(
        /// Returns a page of the retained MQTT messages.
        list_retained,
        "list retained messages",
        ListRetainedRequest,
        RetainedPage
    );
    operation!(
        /// Removes a retained MQTT message. Fails if there is none.
        delete_retained,
        "delete retained message",
        DeleteRetainedRequest,
        DeleteRetainedResponse
    );
    operation!(
        /// Creates a quota rule, or replaces the rule with the same direction, scope and name.
        set_quota,
        "set quota",
        SetQuotaRequest,
        SetQuotaResponse
    );
    operation!(
        /// Deletes a quota rule. Fails if it does not exist.
        delete_quota,
        "delete quota",
        DeleteQuotaRequest,
        DeleteQuotaResponse
    );
    operation!(
        /// Returns all quota rules with their current usage.
        list_quotas,
        "list quotas",
        ListQuotasRequest,
        ListQuotasResponse
    );
    operation!(
        /// Returns a page of the audit log, newest first.
        list_audit,
        "list audit",
        ListAuditRequest,
        ListAuditResponse
    );

    /// Returns the status of the node that responds within `within`. Use a client with one access point to
    /// choose the node.
    pub async fn node_status(
        &self,
        request: wire::NodeStatusRequest,
        within: Duration,
    ) -> Result<wire::NodeStatusResponse, AdminError> {
        let budget =
            Budget { deadline: Instant::now() + within, attempt: within, ..self.budget("node status") };
        let outcome = self.unary(budget, codec::admin::node_status(), &request, RESPONSE_BYTES_MAX);
        outcome.await.map_err(|failure| failure.into_admin("node status"))
    }

    async fn unary<Q: Wire, R: Wire>(
        &self,
        budget: Budget,
        method: Method<Q, R>,
        request: &Q,
        bytes_max: usize,
    ) -> Result<R, CallFailure> {
        let decode: Decode = |encoded| Ok(Box::new(codec::decode::<R>(encoded)?));
        let response = self.call_encoded(budget, method.path, request.to_wire(), bytes_max, decode).await?;
        Ok(*response.downcast().expect("`decode` returns this type"))
    }

    /// The retry loop, compiled once for all calls. A malformed response fails its attempt, so the loop decodes it.
    fn call_encoded(
        &self,
        budget: Budget,
        path: &'static str,
        request: Bytes,
        bytes_max: usize,
        decode: Decode,
    ) -> BoxFuture<'_, Result<AnyResponse, CallFailure>> {
        let outcome = call(&self.connections, budget, move |live, time| -> BoxFuture<'static, _> {
            let (origin, request) = (live.origin(), self.signed(request.clone(), time));
            Box::pin(async move {
                let mut client = Grpc::with_origin(live, origin).max_decoding_message_size(bytes_max);
                let response =
                    client.unary(request, PathAndQuery::from_static(path), Codec::default()).await?;
                decode(response.into_inner()).map(Verdict::Done)
            })
        });
        Box::pin(outcome.map_ok(|(response, _)| response))
    }

    fn signed<T>(&self, message: T, time: Duration) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        request.set_timeout(time);
        if let Some(credentials) = &self.options.credentials {
            sign(credentials, request.metadata_mut());
        }
        request
    }

    fn budget(&self, operation: &'static str) -> Budget {
        Budget {
            operation,
            deadline: Instant::now() + self.options.total_deadline,
            attempt: ATTEMPT.min(self.options.total_deadline),
            hedged: false,
            line: Line::Others,
        }
    }
}
