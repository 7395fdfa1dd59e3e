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

/// Defines a function for each row. `by` names its call, if that is not the function's name.
macro_rules! operations {
    (@method $function:ident) => { codec::admin::$function() };
    (@method $function:ident $method:ident) => { codec::admin::$method() };
    ($(
        $(#[$doc:meta])*
        $visibility:vis fn $function:ident $(by $method:ident)? ($request:ident) -> $response:ident, $name:literal;
    )*) => {$(
        $(#[$doc])*
        $visibility async fn $function(&self, request: wire::$request) -> Result<wire::$response, AdminError> {
            let method = operations!(@method $function $($method)?);
            let outcome = self.unary(self.budget($name), method, &request, RESPONSE_BYTES_MAX);
            outcome.await.map_err(|failure| failure.into_admin($name))
        }
    )*};
}

mod monitoring;
mod on_call;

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

    operations! {
        /// Creates a topic. It succeeds if the topic exists with the same settings.
        pub fn create_topic(CreateTopicRequest) -> CreateTopicResponse, "create topic";
        /// Returns a topic with its queues and the progress of its consumer groups.
        pub fn show_topic(ShowTopicRequest) -> ShowTopicResponse, "show topic";
        /// Deletes a topic with its messages.
        pub fn delete_topic(DeleteTopicRequest) -> DeleteTopicResponse, "delete topic";
        /// Sets the read and write queue counts and the permission of a topic.
        pub fn configure_topic(ConfigureTopicRequest) -> TopicConfigResponse, "configure topic";
        /// Returns the settings of a topic in each broker group.
        pub fn show_topic_config(ShowTopicConfigRequest) -> TopicConfigResponse, "show topic config";
        /// Raises the number of queues. A FIFO topic grows by a generation.
        pub fn update_topic(UpdateTopicRequest) -> UpdateTopicResponse, "update topic";
        /// Creates a consumer group, or changes the given settings.
        pub fn set_consumer_group(SetConsumerGroupRequest) -> SetConsumerGroupResponse, "set consumer group";
        /// Returns the settings and members of a consumer group.
        pub fn show_consumer_group(ShowConsumerGroupRequest) -> ShowConsumerGroupResponse, "show consumer group";
        /// Creates a consumer group, or changes its settings by key.
        pub fn configure_consumer_group(ConfigureConsumerGroupRequest) -> ConsumerGroupConfig,
            "configure consumer group";
        /// Returns the settings of a consumer group by key.
        pub fn show_consumer_group_config(ShowConsumerGroupConfigRequest) -> ConsumerGroupConfig,
            "show consumer group config";
        /// Deletes the settings and offsets of a consumer group that has no members.
        pub fn delete_consumer_group(DeleteConsumerGroupRequest) -> DeleteConsumerGroupResponse,
            "delete consumer group";
        /// Returns a page of the dead letters of a consumer group.
        pub fn list_dead_letters(ListDeadLettersRequest) -> ListDeadLettersResponse, "list dead letters";
        /// Delivers dead letters to their consumer group again, each at most once.
        pub fn redrive_dead_letters(RedriveDeadLettersRequest) -> RedriveDeadLettersResponse, "redrive dead letters";
        pub(self) fn reset_by_id by reset_offsets(ResetOffsetsRequest) -> ResetOffsetsResponse, "reset offsets";
    }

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

    operations! {
        /// Returns the effect that a reset would have, without changing offsets.
        pub fn preview_reset(ResetOffsetsRequest) -> ResetPreview, "preview reset";
        /// Returns a page of messages by id, key, position or time.
        pub fn query_messages(QueryMessagesRequest) -> QueryMessagesResponse, "query messages";
        /// Explains why a consumer group has or has not consumed a message.
        pub fn why(WhyRequest) -> WhyResponse, "why";
        /// Returns a page of the log entries that affected a message.
        pub fn trace_message(TraceMessageRequest) -> TraceMessageResponse, "trace message";
        /// Returns a page of the consumer groups, ordered by name.
        pub fn list_consumer_groups(ListConsumerGroupsRequest) -> ListConsumerGroupsResponse, "list consumer groups";
        /// Sets how long a topic keeps its messages.
        pub fn set_topic_retention(SetTopicRetentionRequest) -> RetentionResponse, "set topic retention";
        /// Returns the retained range of each log, and what keeps its oldest data.
        pub fn show_retention(ShowRetentionRequest) -> RetentionResponse, "show retention";
        /// Returns what each broker group has on its disks, and what only in the bucket.
        pub fn show_tiering(ShowTieringRequest) -> TieringResponse, "show tiering";
        /// Returns a page of the lite topics of a parent topic, with their subscribers.
        pub fn show_lite_topics(ShowLiteTopicsRequest) -> ShowLiteTopicsResponse, "show lite topics";
        /// Sets when the idle lite topics of a parent topic expire.
        pub fn set_lite_topic(SetLiteTopicRequest) -> SetLiteTopicResponse, "set lite topic";
        /// Returns a page of the undecided transactions.
        pub fn list_transactions(ListTransactionsRequest) -> ListTransactionsResponse, "list transactions";
        /// Returns a transaction with its half message.
        pub fn show_transaction(ShowTransactionRequest) -> ShowTransactionResponse, "show transaction";
        /// Returns a page of the ends that were rejected as conflicting.
        pub fn list_transaction_conflicts(ListTransactionConflictsRequest) -> ListTransactionConflictsResponse,
            "list transaction conflicts";
        /// Publishes a rolled-back message, dismisses a conflict, or resumes the checks of a transaction.
        pub fn resolve_transaction(ResolveTransactionRequest) -> ResolveTransactionResponse, "resolve transaction";
        /// Commits or rolls back a transaction on behalf of its producer.
        pub fn end_transaction(EndTransactionRequest) -> EndTransactionResponse, "end transaction";
        /// Returns the status of all nodes and replicas.
        pub fn cluster_status(ClusterStatusRequest) -> ClusterStatusResponse, "cluster status";
        /// Makes a node the leader of a broker group. It is idempotent.
        pub fn transfer_leadership(TransferLeadershipRequest) -> TransferLeadershipResponse, "transfer leadership";
        /// Removes a replica from its broker group so that it joins again. It is not idempotent.
        pub fn rejoin_replica(RejoinReplicaRequest) -> RejoinReplicaResponse, "rejoin replica";
        /// Starts or cancels moving RocketMQ 4 clients away from a node.
        pub fn drain_node(DrainNodeRequest) -> DrainNodeResponse, "drain node";
        /// Returns the progress of a node's drain.
        pub fn show_drain(DrainNodeRequest) -> DrainNodeResponse, "show drain";
        /// Raises the feature level of a broker group to the newest that all its members support.
        pub fn upgrade_group(UpgradeGroupRequest) -> UpgradeGroupResponse, "upgrade group";
        /// Starts to add a node to a broker group or to remove one. It is idempotent.
        pub fn change_members(ChangeMembersRequest) -> MembersPlan, "change members";
        /// Returns the plan or the progress of a membership change, without starting it.
        pub fn plan_members(ChangeMembersRequest) -> MembersPlan, "change members";
        /// Returns the zones of the nodes, and those whose loss would end a quorum.
        pub fn show_zones(ShowZonesRequest) -> Zones, "show zones";
        /// Adds a standby broker group to the cluster.
        pub fn add_group(AddGroupRequest) -> AddGroupResponse, "add group";
        /// Begins or cancels the removal of a broker group.
        pub fn remove_group(RemoveGroupRequest) -> GroupRemoval, "remove group";
        /// Removes a broker group that has no leader. Its messages are lost.
        pub fn drop_group(DropGroupRequest) -> DroppedGroup, "drop group";
        /// Returns what the removal of a broker group waits for, or would wait for.
        pub fn show_group_removal(ShowGroupRemovalRequest) -> GroupRemoval, "show group removal";
        /// Returns where the logs of all broker groups ended at one instant during the call.
        pub fn create_cut(CreateCutRequest) -> Cut, "create cut";
        /// Adds a topic to broker groups that do not host it yet.
        pub fn spread_topic(SpreadTopicRequest) -> UpdateTopicResponse, "spread topic";
    }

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

    operations! {
        /// Creates, changes or deletes a user or its ACL rules.
        pub fn change_user(ChangeUserRequest) -> ChangeUserResponse, "change user";
        /// Returns a page of the users with their ACL rules.
        pub fn list_users(ListUsersRequest) -> ListUsersResponse, "list users";
        /// Returns whether a user may perform an action, and the rule that decides it.
        pub fn test_acl(TestAclRequest) -> TestAclResponse, "test acl";
        /// Like [`Self::test_acl`], for a principal whose token names groups.
        pub fn test_principal(TestPrincipalRequest) -> TestAclResponse, "test principal";
        /// Creates or deletes a role, or changes its rules or members.
        pub fn change_role(ChangeRoleRequest) -> ChangeUserResponse, "change role";
        /// Returns a page of the roles, with their rules and members.
        pub fn list_roles(ListRolesRequest) -> RolePage, "list roles";
        /// Returns the brokers that do not confirm a change of users or roles, and may still serve a revoked credential.
        pub fn show_access_propagation(ShowAccessPropagationRequest) -> AccessPropagation, "show access propagation";
        /// Makes a topic store the MQTT topic names whose first level is its name.
        pub fn bind_device_topic(BindDeviceTopicRequest) -> DeviceBindings, "bind MQTT topic";
        /// Returns those names to the default topic.
        pub fn unbind_device_topic(UnbindDeviceTopicRequest) -> DeviceBindings, "unbind MQTT topic";
        /// Returns the topics that store MQTT messages.
        pub fn list_device_bindings(ListDeviceBindingsRequest) -> DeviceBindings, "list MQTT bindings";
        /// Returns a page of the MQTT sessions.
        pub fn list_device_sessions(ListDeviceSessionsRequest) -> DeviceSessionPage, "list MQTT sessions";
        /// Returns one MQTT session with its subscriptions and cursors.
        pub fn show_device_session(ShowDeviceSessionRequest) -> DeviceSession, "show MQTT session";
        /// Ends an MQTT session. Its connection is closed and its will is published.
        pub fn delete_device_session(DeleteDeviceSessionRequest) -> DeleteDeviceSessionResponse, "delete MQTT session";
        /// Returns a page of the retained MQTT messages.
        pub fn list_retained(ListRetainedRequest) -> RetainedPage, "list retained messages";
        /// Removes a retained MQTT message. Fails if there is none.
        pub fn delete_retained(DeleteRetainedRequest) -> DeleteRetainedResponse, "delete retained message";
        /// Creates a quota rule, or replaces the rule with the same direction, scope and name.
        pub fn set_quota(SetQuotaRequest) -> SetQuotaResponse, "set quota";
        /// Deletes a quota rule. Fails if it does not exist.
        pub fn delete_quota(DeleteQuotaRequest) -> DeleteQuotaResponse, "delete quota";
        /// Returns all quota rules with their current usage.
        pub fn list_quotas(ListQuotasRequest) -> ListQuotasResponse, "list quotas";
        /// Returns a page of the changes in the audit log that did not fail, newest first.
        pub fn list_audit(ListAuditRequest) -> ListAuditResponse, "list audit";
        /// Returns a page of the audit log's events, each as one line of JSON.
        pub fn list_audit_events(ListAuditEventsRequest) -> AuditEventPage, "list audit events";
    }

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
        self.connections.add_name_rules(request.metadata_mut());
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
