//! The method and path of each admin call.
//!
//! `{name}` in a path sets the request's field of that name, and `{name=field}` another one. All other fields come from
//! the query or the JSON body. A test fails for a call that has no row.

use http::Method;

pub(super) struct Route {
    pub method: Method,
    pub path: &'static str,
    /// A method of the admin service.
    pub call: &'static str,
    pub variant: Option<Variant>,
}

/// One of several routes of a call.
#[derive(Clone, Copy)]
pub(super) struct Variant {
    pub id: &'static str,
    /// The field of the request that the parameters fill; empty if they fill the request itself.
    field: &'static str,
    pub text: &'static str,
}

impl Route {
    pub fn nested_field(&self) -> Option<&'static str> {
        self.variant.map(|variant| variant.field).filter(|field| !field.is_empty())
    }
}

macro_rules! routes {
    (@variant) => { None };
    (@variant $id:ident $text:literal $($field:ident)?) => {
        Some(Variant { id: stringify!($id), field: concat!($(stringify!($field))?), text: $text })
    };
    ($($method:ident $path:literal $call:ident $(as $id:ident $(in $field:ident)?: $text:literal)?;)*) => {
        pub(super) static ROUTES: &[Route] = &[$(Route {
            method: Method::$method,
            path: $path,
            call: stringify!($call),
            variant: routes!(@variant $($id $text $($field)?)?),
        }),*];
    };
}

routes! {
    GET "/v1/topics" list_topic_page;
    PUT "/v1/topics/{topic=name}" create_topic;
    GET "/v1/topics/{topic=name}" show_topic;
    PATCH "/v1/topics/{topic=name}" update_topic;
    DELETE "/v1/topics/{topic=name}" delete_topic;
    POST "/v1/topics/{topic=name}/spread" spread_topic;
    POST "/v1/topics/{topic}/purge" purge_topic;
    POST "/v1/topics/{topic}/purge/preview" preview_purge;
    GET "/v1/topics/{topic=name}/config" show_topic_config;
    PATCH "/v1/topics/{topic=name}/config" configure_topic;
    GET "/v1/topics/{topic}/retention" show_retention;
    PUT "/v1/topics/{topic}/retention" set_topic_retention;
    GET "/v1/retention" show_retention as show_log_retention: "Shows how much of each log is retained, and why.";
    GET "/v1/topics/{topic}/tiering" show_tiering;
    GET "/v1/tiering" show_tiering as show_group_tiering: "Shows how much of each broker group is local, and how much is in the bucket.";
    GET "/v1/topics/{topic}/lite-topics" show_lite_topics;
    PUT "/v1/topics/{topic}/lite-topics" set_lite_topic;

    GET "/v1/topics/{topic}/messages" query_messages;
    GET "/v1/messages" query_messages as query_all_topics: "Finds messages in any topic.";
    GET "/v1/topics/{topic}/messages/{message_id}/why" why;
    GET "/v1/messages/{message_id}/trace" trace_message;
    GET "/v1/topics/{topic}/messages/{message_id}/explanation" explain_message;
    GET "/v1/messages/{message_id}/timeline" show_timeline;
    GET "/v1/topics/{topic}/newest" list_newest_messages;
    POST "/v1/topics/{topic}/search" search_messages;
    POST "/v1/topics/{topic}/matches" search_bodies;
    POST "/v1/topics/{topic}/tail" tail_messages;
    GET "/v1/topics/{topic}/count" show_message_count;
    GET "/v1/topics/{topic}/decoded" show_decoded_message;
    GET "/v1/timers" list_timers;

    GET "/v1/groups" list_consumer_groups;
    PUT "/v1/groups/{group=name}" set_consumer_group;
    GET "/v1/groups/{group=name}" show_consumer_group;
    GET "/v1/groups/{group=name}/config" show_consumer_group_config;
    PATCH "/v1/groups/{group=name}/config" configure_consumer_group;
    DELETE "/v1/groups/{group=name}" delete_consumer_group;
    POST "/v1/groups/{group=consumer_group}/reset" reset_offsets;
    POST "/v1/groups/{group=consumer_group}/reset/preview" preview_reset;
    POST "/v1/groups/{group=consumer_group}/skip" skip_messages;
    POST "/v1/groups/{group=consumer_group}/skip/preview" preview_skip;
    GET "/v1/groups/{group=consumer_group}/dead-letters" list_dead_letters;
    POST "/v1/groups/{group=consumer_group}/dead-letters/redrive" redrive_dead_letters;
    GET "/v1/groups/{group=consumer_group}/lag" show_consumer_lag;
    GET "/v1/topics/{topic}/groups/{group=consumer_group}/backlog" show_backlog;
    GET "/v1/kafka-groups" list_partition_groups;
    GET "/v1/kafka-groups/{group=name}" show_partition_group;

    GET "/v1/transactions" list_transactions;
    GET "/v1/transactions/{id=transaction_id}" show_transaction;
    POST "/v1/transactions/{id=transaction_id}/end" end_transaction;
    POST "/v1/transactions/{id=transaction_id}/resolve" resolve_transaction;
    GET "/v1/transaction-conflicts" list_transaction_conflicts;

    GET "/v1/users" list_users;
    GET "/v1/users/{user=username}" list_users as show_user: "Shows a user with its ACL rules.";
    PUT "/v1/users/{user=username}" change_user as create_user in create: "Creates a user.";
    PATCH "/v1/users/{user=username}" change_user as update_user in update:
        "Changes the password, type or status of a user.";
    DELETE "/v1/users/{user=username}" change_user as delete_user in delete: "Deletes a user.";
    PATCH "/v1/users/{user=username}/acl" change_user as set_acl in set_acl:
        "Adds ACL rules. Each replaces the user's rule for the same resource, but a Deny rule only if it names all of that rule's actions and addresses.";
    DELETE "/v1/users/{user=username}/acl" change_user as delete_acl in delete_acl:
        "Deletes ACL rules. Without `resources`, all rules of the policy are deleted.";
    GET "/v1/users/{user=username}/acl/test" test_acl;
    GET "/v1/acl/test" test_principal;
    GET "/v1/roles" list_roles;
    GET "/v1/roles/{role}" list_roles as show_role: "Shows a role with its rules and members.";
    PUT "/v1/roles/{role}" change_role as create_role in create: "Creates a role. It succeeds if the role exists.";
    DELETE "/v1/roles/{role}" change_role as delete_role in delete: "Deletes a role.";
    PATCH "/v1/roles/{role}/acl" change_role as set_role_acl in set_acl: "Adds ACL rules to a role, as to a user.";
    DELETE "/v1/roles/{role}/acl" change_role as delete_role_acl in delete_acl:
        "Deletes ACL rules of a role. Without `resources`, all are deleted.";
    POST "/v1/roles/{role}/grant" change_role as grant_role in grant: "Adds members to a role.";
    POST "/v1/roles/{role}/revoke" change_role as revoke_role in revoke: "Removes members from a role.";
    GET "/v1/access/propagation" show_access_propagation;
    GET "/v1/audit" list_audit;
    GET "/v1/audit/events" list_audit_events;
    GET "/v1/permissions" show_permissions;

    GET "/v1/mqtt/bindings" list_device_bindings;
    PUT "/v1/mqtt/bindings/{topic}" bind_device_topic;
    DELETE "/v1/mqtt/bindings/{topic}" unbind_device_topic;
    GET "/v1/mqtt/sessions" list_device_sessions;
    GET "/v1/mqtt/sessions/{client_id}" show_device_session;
    DELETE "/v1/mqtt/sessions/{client_id}" delete_device_session;
    GET "/v1/mqtt/retained" list_retained;
    DELETE "/v1/mqtt/retained" delete_retained;

    GET "/v1/quotas" list_quotas;
    PUT "/v1/quotas/{direction}/{scope}/{name}" set_quota;
    DELETE "/v1/quotas/{direction}/{scope}/{name}" delete_quota;

    GET "/v1/health" check_health;
    GET "/v1/history" show_history;
    GET "/v1/stats/topics" list_topic_stats;
    GET "/v1/stats/groups" list_consumer_group_stats;
    GET "/v1/clients" list_clients;

    GET "/v1/cluster" cluster_status;
    GET "/v1/cluster/zones" show_zones;
    PUT "/v1/cluster/groups/{broker_group=group}" add_group;
    POST "/v1/cluster/groups/{broker_group=group}/removal" remove_group;
    POST "/v1/cluster/groups/{broker_group=group}/drop" drop_group;
    GET "/v1/cluster/groups/{broker_group=group}/removal" show_group_removal;
    POST "/v1/cluster/groups/{broker_group=group}/transfer" transfer_leadership;
    POST "/v1/cluster/groups/{broker_group=group}/upgrade" upgrade_group;
    POST "/v1/cluster/groups/{broker_group=group}/rejoin" rejoin_replica;
    POST "/v1/cluster/groups/{broker_group=group}/members" change_members;
    POST "/v1/cluster/groups/{broker_group=group}/members/plan" plan_members;
    GET "/v1/cluster/groups/{broker_group=group}/producers" list_producer_page;
    POST "/v1/cluster/nodes/{node}/drain" drain_node;
    GET "/v1/cluster/nodes/{node}/drain" show_drain;
}
