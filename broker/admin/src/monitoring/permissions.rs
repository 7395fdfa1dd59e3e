//! What the caller may do.

use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::permissions::Permission;

use crate::{Cluster, Result};

pub async fn show(cluster: &Cluster, request: wire::ShowPermissionsRequest) -> Result<wire::Permissions> {
    let (topic, group) = (request.topic.as_str(), request.consumer_group.as_str());
    let mut operations = vec![
        ("inspect_cluster", Intent::InspectCluster),
        ("administer_cluster", Intent::AdministerCluster),
        ("operate_cluster", Intent::OperateCluster),
        ("inspect_access", Intent::InspectAccess),
        ("administer_access", Intent::AdministerAccess),
        ("inspect_audit_log", Intent::InspectAudit),
        ("take_backup", Intent::TakeBackup),
        ("list_topics", Intent::ListTopics),
        ("inspect_all_topics", Intent::InspectAllTopics),
        ("list_consumer_groups", Intent::ListGroups),
    ];
    if !topic.is_empty() {
        operations.extend([
            ("produce", Intent::Produce(topic)),
            ("subscribe", Intent::Subscribe(topic)),
            ("browse_messages", Intent::BrowseTopic(topic)),
            ("inspect_topic", Intent::InspectTopic(topic)),
            ("create_topic", Intent::CreateTopic(topic)),
            ("update_topic", Intent::UpdateTopic(topic)),
            ("delete_topic", Intent::DeleteTopic(topic)),
        ]);
    }
    if !group.is_empty() {
        operations.extend([
            ("join_consumer_group", Intent::Participate(group)),
            ("browse_dead_letters", Intent::BrowseGroup(group)),
            ("inspect_consumer_group", Intent::InspectGroup(group)),
            ("configure_consumer_group", Intent::ConfigureGroup(group)),
            ("reset_and_redrive", Intent::UpdateGroup(group)),
            ("delete_consumer_group", Intent::DeleteGroup(group)),
        ]);
    }
    let (guard, context) = (cluster.edge().guard(), cluster.context());
    let access_mode = match (guard.is_on(), guard.lets_everybody_in()) {
        (false, _) => "disabled",
        (true, true) => "permissive",
        (true, false) => "enforcing",
    };
    let permissions = operations.into_iter().map(|(operation, intent)| Permission {
        operation: operation.to_owned(),
        // Released programs know this one by the cluster.
        resource: if intent == Intent::InspectCluster { intent.resource() } else { intent.permitted_by() },
        allowed: cluster.edge().guard().would_allow(context, intent),
    });
    Ok(wire::Permissions {
        user: context.asker.as_ref().map(|principal| principal.user.to_string()).unwrap_or_default(),
        access_mode: access_mode.to_owned(),
        permissions: permissions.collect(),
    })
}
