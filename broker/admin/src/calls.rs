//! The calls of `ledgermq.admin.v1.Admin`, as methods of [`AdminService`] and as a table over encoded messages.
//!
//! Their futures are boxed, so that a call is compiled here and not in every crate that awaits it.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream};
use futures_util::{StreamExt as _, TryStreamExt as _};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin as wire;
use ledgermq_proto::codec::{self, Wire};
use prost::DecodeError;

use crate::kafka::partition_groups;
use crate::node::{BackupStream, DrainAction};
use crate::on_call::{decode, purge, search, skip, tail};
use crate::topics::{self, lite_topics, retention, spread, topic_config};
use crate::{
    AdminRequest, AdminService, Error, Result, audit, consumer_groups, cuts, group_config, messages,
    monitoring, mqtt, nodes, quotas, roles, transactions, users,
};

/// Invokes `$consumer!` with one row for each unary call that clients make:
/// `method(Request) -> Response { ... }`. The methods of the service and [`CALLS`] are generated
/// from this table. The braces are private to this crate: whether the call is `plain`, `audited`, or an audited `repair`
/// that works without the home group, and its implementation.
#[macro_export]
macro_rules! admin_calls {
    ($consumer:ident) => { $consumer! {
        create_topic(CreateTopicRequest) -> CreateTopicResponse { audited topics::create }
        list_topics(ListTopicsRequest) -> ListTopicsResponse { plain topics::list }
        list_topic_page(ListTopicPageRequest) -> TopicPage { plain topics::list_page }
        show_topic(ShowTopicRequest) -> ShowTopicResponse { plain topics::show }
        delete_topic(DeleteTopicRequest) -> DeleteTopicResponse { audited topics::delete }
        preview_purge(PreviewPurgeRequest) -> PurgePreview { plain purge::preview }
        purge_topic(PurgeTopicRequest) -> PurgeTopicResponse { audited purge::purge }
        update_topic(UpdateTopicRequest) -> UpdateTopicResponse { audited topics::update }
        spread_topic(SpreadTopicRequest) -> UpdateTopicResponse { audited spread::spread }
        configure_topic(ConfigureTopicRequest) -> TopicConfigResponse { audited topic_config::configure }
        show_topic_config(ShowTopicConfigRequest) -> TopicConfigResponse { plain topic_config::show }
        set_topic_retention(SetTopicRetentionRequest) -> RetentionResponse { audited retention::set }
        show_retention(ShowRetentionRequest) -> RetentionResponse { plain retention::show }
        show_tiering(ShowTieringRequest) -> TieringResponse { plain retention::show_tiering }
        show_lite_topics(ShowLiteTopicsRequest) -> ShowLiteTopicsResponse { plain lite_topics::show }
        set_lite_topic(SetLiteTopicRequest) -> SetLiteTopicResponse { audited lite_topics::set }

        set_consumer_group(SetConsumerGroupRequest) -> SetConsumerGroupResponse { audited group_config::set }
        show_consumer_group(ShowConsumerGroupRequest) -> ShowConsumerGroupResponse { plain consumer_groups::show }
        configure_consumer_group(ConfigureConsumerGroupRequest) -> ConsumerGroupConfig
            { audited group_config::configure }
        show_consumer_group_config(ShowConsumerGroupConfigRequest) -> ConsumerGroupConfig { plain group_config::show }
        delete_consumer_group(DeleteConsumerGroupRequest) -> DeleteConsumerGroupResponse
            { audited consumer_groups::delete }
        list_consumer_groups(ListConsumerGroupsRequest) -> ListConsumerGroupsResponse
            { plain consumer_groups::list }
        list_partition_groups(ListPartitionGroupsRequest) -> PartitionGroupPage { plain partition_groups::list }
        show_partition_group(ShowPartitionGroupRequest) -> PartitionGroup { plain partition_groups::show }
        list_dead_letters(ListDeadLettersRequest) -> ListDeadLettersResponse
            { plain consumer_groups::list_dead_letters }
        redrive_dead_letters(RedriveDeadLettersRequest) -> RedriveDeadLettersResponse
            { audited consumer_groups::redrive_dead_letters }

        reset_offsets(ResetOffsetsRequest) -> ResetOffsetsResponse { audited messages::reset_offsets }
        preview_reset(ResetOffsetsRequest) -> ResetPreview { plain messages::preview_reset }
        query_messages(QueryMessagesRequest) -> QueryMessagesResponse { plain messages::query }
        skip_messages(SkipMessagesRequest) -> SkippedMessages { audited skip::skip }
        preview_skip(SkipMessagesRequest) -> SkippedMessages { plain skip::preview }
        search_messages(SearchMessagesRequest) -> MessageSearchPage { plain search::messages }
        search_bodies(SearchMessagesRequest) -> BodySearchPage { plain search::bodies }
        show_message_count(ShowMessageCountRequest) -> MessageCount { plain search::count }
        show_decoded_message(ShowDecodedMessageRequest) -> DecodedMessage { plain decode::show }
        tail_messages(TailMessagesRequest) -> TailPage { plain tail::page }
        why(WhyRequest) -> WhyResponse { plain messages::why }
        trace_message(TraceMessageRequest) -> TraceMessageResponse { plain messages::trace }

        list_transactions(ListTransactionsRequest) -> ListTransactionsResponse { plain transactions::list }
        show_transaction(ShowTransactionRequest) -> ShowTransactionResponse { plain transactions::show }
        end_transaction(EndTransactionRequest) -> EndTransactionResponse { audited transactions::end }
        list_transaction_conflicts(ListTransactionConflictsRequest) -> ListTransactionConflictsResponse
            { plain transactions::list_conflicts }
        resolve_transaction(ResolveTransactionRequest) -> ResolveTransactionResponse
            { audited transactions::resolve }

        bind_device_topic(BindDeviceTopicRequest) -> DeviceBindings { audited mqtt::bind }
        unbind_device_topic(UnbindDeviceTopicRequest) -> DeviceBindings { audited mqtt::unbind }
        list_device_bindings(ListDeviceBindingsRequest) -> DeviceBindings { plain mqtt::list_bindings }
        list_device_sessions(ListDeviceSessionsRequest) -> DeviceSessionPage { plain mqtt::list_sessions }
        show_device_session(ShowDeviceSessionRequest) -> DeviceSession { plain mqtt::show_session }
        delete_device_session(DeleteDeviceSessionRequest) -> DeleteDeviceSessionResponse
            { audited mqtt::delete_session }
        list_retained(ListRetainedRequest) -> RetainedPage { plain mqtt::list_retained }
        delete_retained(DeleteRetainedRequest) -> DeleteRetainedResponse { audited mqtt::delete_retained }

        // The log entry that changes a quota contains the audit event.
        set_quota(SetQuotaRequest) -> SetQuotaResponse { plain quotas::set }
        delete_quota(DeleteQuotaRequest) -> DeleteQuotaResponse { plain quotas::delete }
        list_quotas(ListQuotasRequest) -> ListQuotasResponse { plain quotas::list }

        check_health(CheckHealthRequest) -> HealthReport { plain monitoring::health::check }
        show_history(ShowHistoryRequest) -> History { plain monitoring::history::show }
        list_topic_stats(ListTopicStatsRequest) -> TopicStatsPage { plain monitoring::lists::topics }
        list_consumer_group_stats(ListConsumerGroupStatsRequest) -> ConsumerGroupStatsPage
            { plain monitoring::lists::consumer_groups }
        show_consumer_lag(ShowConsumerLagRequest) -> ConsumerLag { plain monitoring::lag::show }
        show_backlog(ShowBacklogRequest) -> Backlog { plain monitoring::lag::backlog }
        list_timers(ListTimersRequest) -> TimerPage { plain monitoring::messages::timers }
        list_newest_messages(ListNewestMessagesRequest) -> NewestMessages { plain monitoring::messages::newest }
        explain_message(WhyRequest) -> ExplainMessageResponse { plain monitoring::explain::explain }
        show_timeline(TraceMessageRequest) -> Timeline { plain monitoring::timeline::show }
        list_clients(ListClientsRequest) -> ClientPage { plain monitoring::clients::list }
        show_permissions(ShowPermissionsRequest) -> Permissions { plain monitoring::permissions::show }

        // The log entry that changes a user or a role contains the audit event.
        change_user(ChangeUserRequest) -> ChangeUserResponse { plain users::change }
        list_users(ListUsersRequest) -> ListUsersResponse { plain users::list }
        test_acl(TestAclRequest) -> TestAclResponse { plain roles::test_user }
        test_principal(TestPrincipalRequest) -> TestAclResponse { plain roles::test }
        change_role(ChangeRoleRequest) -> ChangeUserResponse { plain roles::change }
        list_roles(ListRolesRequest) -> RolePage { plain roles::list }
        show_access_propagation(ShowAccessPropagationRequest) -> AccessPropagation { plain users::propagation::show }
        list_audit(ListAuditRequest) -> ListAuditResponse { plain audit::list }
        list_audit_events(ListAuditEventsRequest) -> AuditEventPage { plain audit::list_events }

        cluster_status(ClusterStatusRequest) -> ClusterStatusResponse { plain nodes::cluster_status }
        show_zones(ShowZonesRequest) -> Zones { plain monitoring::zones::show }
        transfer_leadership(TransferLeadershipRequest) -> TransferLeadershipResponse
            { repair on_node!(transfer_leadership) }
        upgrade_group(UpgradeGroupRequest) -> UpgradeGroupResponse { repair on_node!(upgrade_group) }
        rejoin_replica(RejoinReplicaRequest) -> RejoinReplicaResponse { repair on_node!(rejoin_replica) }
        change_members(ChangeMembersRequest) -> MembersPlan { repair on_node!(change_members) }
        plan_members(ChangeMembersRequest) -> MembersPlan { plain nodes::plan_members }
        add_group(AddGroupRequest) -> AddGroupResponse { audited nodes::add_group }
        remove_group(RemoveGroupRequest) -> GroupRemoval { audited nodes::removal::remove }
        drop_group(DropGroupRequest) -> DroppedGroup { audited nodes::removal::drop_dead }
        show_group_removal(ShowGroupRemovalRequest) -> GroupRemoval { plain nodes::removal::show }
        create_cut(CreateCutRequest) -> Cut { plain cuts::create }
        drain_node(DrainNodeRequest) -> DrainNodeResponse { repair on_node!(drain, DrainAction::Set) }
        show_drain(DrainNodeRequest) -> DrainNodeResponse { plain on_node!(drain, DrainAction::Show) }
        list_producers(ListProducersRequest) -> ListProducersResponse { plain nodes::list_producers }
        list_producer_page(ListProducerPageRequest) -> ProducerPage { plain nodes::list_producer_page }
        ask_client(AskClientRequest) -> AskClientResponse { audited on_node!(ask_client) }
    }};
}

/// An implementation that passes the request to a method of the node.
macro_rules! on_node {
    ($method:ident $(, $argument:expr)?) => {
        |cluster: &crate::Cluster, request| {
            let cluster = cluster.clone();
            async move { cluster.node()?.$method(cluster.context(), request $(, $argument)?).await }
        }
    };
}

macro_rules! methods {
    ($($method:ident($request:ident) -> $response:ident { $kind:ident $execute:expr })*) => {
        impl AdminService {$(
            pub fn $method<'a>(
                &'a self,
                context: &'a CallContext,
                mut request: wire::$request,
            ) -> BoxFuture<'a, Result<wire::$response>> {
                Box::pin(async move {
                    self.authorize(context, &mut request)?;
                    let cluster = &self.cluster(context);
                    methods!(@$kind self, $method, cluster, request, $execute)
                })
            }
        )*}

        pub static CALLS: &[Call] = &[
            methods!(@row audited read_backup, pieces),
            methods!(@row plain node_status, single),
            methods!(@row plain exchange_rosters, single),
            $(methods!(@row $kind $method, single)),*
        ];
    };
    (@row $kind:ident $method:ident, $encode:ident) => {
        Call {
            name: stringify!($method),
            path: codec::admin::$method().path,
            is_audited: !matches!(stringify!($kind).as_bytes(), b"plain"),
            decode: |encoded| decode(encoded, |admin, context, request| {
                Box::pin(async move { admin.$method(context, request).await.map($encode) })
            }),
        }
    };
    (@plain $admin:ident, $method:ident, $cluster:ident, $request:ident, $execute:expr) => {
        $execute($cluster, $request).await
    };
    (@$kind:ident $admin:ident, $method:ident, $cluster:ident, $request:ident, $execute:expr) => {{
        let event = audit::event(stringify!($method), &$request);
        let recorder = $admin.recorder($cluster, stringify!($kind) == "repair");
        recorder.record(event, Box::pin($execute($cluster, $request))).await
    }};
}

admin_calls!(methods);

/// The calls that bindings treat specially.
impl AdminService {
    pub async fn read_backup(
        &self,
        context: &CallContext,
        mut request: wire::ReadBackupRequest,
    ) -> Result<BackupStream> {
        self.authorize(context, &mut request)?;
        let (cluster, event) = (self.cluster(context), audit::event("read_backup", &request));
        let pieces = cluster.node()?.read_backup(context, request);
        let pieces = self.recorder(&cluster, true).record_read(event, pieces).await?;
        // A backup may take hours: it ends with its permission, but not with its token.
        let (edge, context) = (self.edge().clone(), context.clone());
        let permitted = move |piece| {
            if !edge.guard().lets_everybody_in() {
                edge.guard().authorize(&context, [Intent::TakeBackup])?;
            }
            piece
        };
        Ok(pieces.map(permitted).boxed())
    }

    pub async fn node_status(
        &self,
        context: &CallContext,
        mut request: wire::NodeStatusRequest,
    ) -> Result<wire::NodeStatusResponse> {
        self.authorize(context, &mut request)?;
        self.cluster(context).node()?.node_status(request.with_state_digest).await
    }

    pub async fn exchange_rosters(
        &self,
        context: &CallContext,
        mut request: wire::Rosters,
    ) -> Result<wire::Rosters> {
        self.authorize(context, &mut request)?;
        if !context.internal {
            return Err(Error::invalid_argument("only brokers exchange rosters, on their peer ports"));
        }
        Ok(self.cluster(context).node()?.exchange_rosters(request))
    }
}

/// A call with its messages in protobuf encoding, so that a binding has one handler for all calls.
pub struct Call {
    /// The name of its method.
    pub name: &'static str,
    /// Its gRPC path.
    pub path: &'static str,
    pub is_audited: bool,
    pub decode: fn(Bytes) -> Decoded,
}

type Decoded = Result<Box<dyn AnyRequest>, DecodeError>;
/// The encoded responses of a call. Every call except `read_backup` has exactly one.
pub type Responses = BoxStream<'static, Result<Bytes>>;
type Executing<'a> = BoxFuture<'a, Result<Responses>>;
type Execute<T> = for<'a> fn(&'a AdminService, &'a CallContext, T) -> Executing<'a>;

/// The decoded request of a [`Call`].
pub trait AnyRequest: Send + Sync {
    /// See [`AdminRequest::is_between_nodes`].
    fn is_between_nodes(&self) -> bool;
    /// Authorizes the request, and encodes it for another node, without the fields that the caller may not set.
    fn for_relay(&mut self, admin: &AdminService, context: &CallContext) -> Result<Bytes>;
    fn execute<'a>(self: Box<Self>, admin: &'a AdminService, context: &'a CallContext) -> Executing<'a>;
}

struct Typed<T> {
    request: T,
    execute: Execute<T>,
}

impl<T: AdminRequest + Wire> AnyRequest for Typed<T> {
    fn is_between_nodes(&self) -> bool {
        self.request.is_between_nodes()
    }

    fn for_relay(&mut self, admin: &AdminService, context: &CallContext) -> Result<Bytes> {
        admin.authorize(context, &mut self.request)?;
        Ok(self.request.to_wire())
    }

    fn execute<'a>(self: Box<Self>, admin: &'a AdminService, context: &'a CallContext) -> Executing<'a> {
        (self.execute)(admin, context, self.request)
    }
}

fn decode<T: AdminRequest + Wire>(encoded: Bytes, execute: Execute<T>) -> Decoded {
    Ok(Box::new(Typed { request: T::from_wire(encoded)?, execute }))
}

fn single(response: impl Wire) -> Responses {
    stream::iter([Ok(response.to_wire())]).boxed()
}

fn pieces(backup: BackupStream) -> Responses {
    backup.map_ok(|piece| piece.to_wire()).boxed()
}
