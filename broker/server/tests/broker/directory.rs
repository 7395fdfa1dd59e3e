//! The directory with three broker groups, each alone on its node. `g` is the home group.

use std::collections::BTreeSet;

use ledgermq_admin::AdminService;
use ledgermq_broker::config::GroupEntry;
use ledgermq_common::message::MessageType;
use ledgermq_common::topic_config::{CLEANUP_POLICY, RETENTION_MS};
use ledgermq_common::{GroupName, TopicName};
use ledgermq_edge::request::{CallContext, CreateTopic, GroupRequest};
use ledgermq_proto::admin as wire;

use crate::support::client::message;
use crate::support::{Client, Cluster, Node, PATIENCE, eventually};

fn start() -> Cluster {
    let cluster = Cluster::start_with(3, |config| {
        let group = |(id, name): (u32, &str)| GroupEntry {
            id,
            name: name.to_owned(),
            members: vec![id.into()],
            ..config.groups[0].clone()
        };
        config.groups = [(1, "g"), (2, "h"), (3, "i")].map(group).into();
    });
    eventually("the list of groups", || {
        (cluster.nodes[0].hosted().state().group_list().imported != 0).then_some(())
    });
    // The import is repeated once the identity of every group is known, and needs all of them then.
    eventually("the last import", || {
        cluster.nodes[0].at_edge(async |edge| {
            for group in ["g", "h", "i"] {
                edge.router().topology().identity(&GroupName::parse(group).expect("a name"))?;
            }
            edge.metadata().import_all().await.ok()
        })
    });
    cluster
}

fn administer<T>(node: &Node, call: impl AsyncFnOnce(&AdminService, &CallContext) -> T) -> T {
    node.at_edge(async |edge| {
        call(&AdminService::without_node(edge.clone()), &CallContext::internal(PATIENCE)).await
    })
}

fn create(node: &Node, name: &str, message_type: MessageType, queues: u32, groups: &[&str]) {
    let groups = groups.iter().map(ToString::to_string).collect();
    let request = wire::CreateTopicRequest {
        name: name.to_owned(),
        message_type: message_type.number().into(),
        queues,
        groups,
    };
    administer(node, async |admin, context| admin.create_topic(context, request).await).expect("created");
}

/// Returns the offset.
fn send(node: &Node, topic: &str, id: &str, message_group: Option<String>) -> i64 {
    let mut message = message(topic, id, "body");
    message.system_properties.as_mut().expect("system properties").message_group = message_group;
    node.at_edge(async |_| Client::connect(&node.client_addr()).await.send(message).await)
}

#[test]
fn a_send_needs_only_the_groups_of_its_topic() {
    let mut cluster = start();
    create(&cluster.nodes[0], "orders", MessageType::Normal, 1, &["h"]);
    create(&cluster.nodes[0], "steps", MessageType::Fifo, 1, &["h"]);
    cluster.nodes[0].kill();
    // The second of them has no part of the topics, and has never looked them up.
    for (offset, node) in (0..12).zip(cluster.nodes[1..].iter().cycle()) {
        assert_eq!(send(node, "orders", &format!("id {offset}"), None), offset);
        assert_eq!(send(node, "steps", &format!("id {offset}"), Some("a".to_owned())), offset);
    }
    let (name, context) = (TopicName::parse("orders").expect("a name"), CallContext::internal(PATIENCE));
    let skipped =
        cluster.nodes[2].at_edge(async |edge| edge.metadata().groups_without(&context, &name).await);
    assert_eq!(
        Vec::from_iter(skipped.iter().map(GroupName::as_str)),
        ["g", "i"],
        "a receive waits for these"
    );
}

#[test]
fn a_node_that_knew_a_deleted_fifo_topic_uses_the_queues_of_its_successor() {
    let cluster = start();
    let [stale, current, _] = &cluster.nodes[..] else { panic!("three nodes") };
    create(current, "steps", MessageType::Fifo, 1, &["g", "h"]);
    send(stale, "steps", "before", Some("a".to_owned()));
    let delete = wire::DeleteTopicRequest { name: "steps".to_owned() };
    administer(current, async |admin, context| admin.delete_topic(context, delete).await).expect("deleted");
    create(current, "steps", MessageType::Fifo, 8, &["g", "h"]);
    for order in 0..12 {
        let first = send(stale, "steps", &format!("first {order}"), Some(order.to_string()));
        assert_eq!(send(current, "steps", &format!("second {order}"), Some(order.to_string())), first + 1);
    }
}

#[test]
fn creating_a_topic_again_gives_its_new_parts_its_settings() {
    let cluster = start();
    let (node, settings) =
        (&cluster.nodes[1], [RETENTION_MS.to(77_000), CLEANUP_POLICY.to("compact,delete")]);
    create(node, "t", MessageType::Normal, 2, &["g"]);
    let configure = wire::ConfigureTopicRequest {
        name: "t".to_owned(),
        groups: Vec::new(),
        settings: settings.clone().into(),
    };
    administer(node, async |admin, context| admin.configure_topic(context, configure).await)
        .expect("configured");
    create(node, "t", MessageType::Normal, 2, &["h"]);
    // While the parts disagree, a new one could expire the keys of a compacted topic.
    let rejected = administer(node, async |admin, context| {
        let in_g = |policy: &str| wire::ConfigureTopicRequest {
            name: "t".to_owned(),
            groups: vec!["g".to_owned()],
            settings: [CLEANUP_POLICY.to(policy)].into(),
        };
        admin.configure_topic(context, in_g("compact")).await.expect("configured");
        let spread = wire::SpreadTopicRequest { name: "t".to_owned(), groups: Vec::new() };
        let rejected = admin.spread_topic(context, spread).await;
        admin.configure_topic(context, in_g("compact,delete")).await.expect("configured");
        rejected
    });
    assert!(
        rejected.as_ref().is_err_and(|error| error.message.contains("differ in its cleanup.policy")),
        "{rejected:?}"
    );
    create(node, "t", MessageType::Normal, 2, &[]);
    for hosted in cluster.nodes.iter().map(Node::hosted) {
        let topic = hosted.state().topic("t").expect("a part");
        assert_eq!(hosted.state().full_topic_config(topic.id).values(), settings.clone().into());
    }
}

#[test]
fn a_spread_beyond_the_queues_that_mqtt_reads_changes_nothing() {
    let cluster = start();
    create(&cluster.nodes[0], "plant", MessageType::Normal, 100, &["g"]);
    let rejected = administer(&cluster.nodes[1], async |admin, context| {
        admin
            .bind_device_topic(context, wire::BindDeviceTopicRequest { topic: "plant".to_owned() })
            .await
            .expect("bound");
        admin
            .spread_topic(context, wire::SpreadTopicRequest { name: "plant".to_owned(), groups: Vec::new() })
            .await
    });
    assert!(rejected.as_ref().is_err_and(|error| error.message.contains("300 queues")), "{rejected:?}");
    assert!(cluster.nodes[1..].iter().all(|node| node.hosted().state().topic("plant").is_none()));
}

#[test]
fn mqtt_binds_a_topic_and_follows_its_spread_while_another_group_is_down() {
    let mut cluster = start();
    cluster.nodes[2].kill();
    let node = &cluster.nodes[0];
    create(node, "plant", MessageType::Normal, 1, &["g"]);
    administer(node, async |admin, context| {
        admin.edge().mqtt().bind_default_topic(context).await.expect("bound");
        let bind = wire::BindDeviceTopicRequest { topic: "plant".to_owned() };
        admin.bind_device_topic(context, bind).await.expect("bound");
        let spread = wire::SpreadTopicRequest { name: "plant".to_owned(), groups: vec!["h".to_owned()] };
        admin.spread_topic(context, spread).await.expect("spread");
    });
    eventually("the new stream", || {
        (node.hosted().state().bindings().topics.get("plant")?.streams.len() == 2).then_some(())
    });
}

#[test]
fn mqtt_tells_a_topic_of_the_wrong_type_from_a_missing_one() {
    let cluster = start();
    create(&cluster.nodes[0], "steps", MessageType::Fifo, 1, &["h"]);
    for (topic, reason) in [("steps", "its type must be NORMAL"), ("absent", "create it first")] {
        let bind = wire::BindDeviceTopicRequest { topic: topic.to_owned() };
        let error = administer(&cluster.nodes[0], async |admin, context| {
            admin.bind_device_topic(context, bind).await
        })
        .expect_err("not bound");
        assert!(error.to_string().contains(reason), "{error}");
    }
}

#[test]
fn parts_that_no_operation_created_are_imported_as_they_are() {
    let cluster = start();
    for (group, queues) in [("h", 1), ("i", 3)] {
        let name = TopicName::parse("t").expect("a name");
        let create =
            GroupRequest::CreateTopic(CreateTopic { name, queues, message_type: MessageType::Normal });
        let (group, context) = (GroupName::parse(group).expect("a name"), CallContext::internal(PATIENCE));
        cluster.nodes[0]
            .at_edge(async |edge| edge.router().call(&group, &context, &create).await)
            .expect("created");
    }
    eventually("the import", || {
        let listed = cluster.nodes[0].hosted().state().catalog_topic("t")?.1;
        let parts = BTreeSet::from_iter(listed.entry.parts.iter().map(|part| (part.group, part.queues)));
        let stamp = |node: usize| cluster.nodes[node].hosted().state().topic("t")?.stamp;
        (parts == [(2, 1), (3, 3)].into() && stamp(1) == stamp(2) && stamp(1)?.groups == [2, 3]).then_some(())
    });
}

#[test]
fn removing_a_group_keeps_the_id_of_a_topic_that_was_deleted_there_before() {
    let cluster = start();
    let (node, name) = (&cluster.nodes[0], TopicName::parse("t").expect("a name"));
    create(node, "t", MessageType::Normal, 1, &["g", "i"]);
    let id = || node.hosted().state().catalog_topic("t").map(|(id, _)| id);
    let (before, leaving) = (eventually("the entry", id), GroupName::parse("i").expect("a name"));
    administer(node, async |admin, context| {
        loop {
            let mut draft = admin.edge().metadata().draft_topic(context, &name).await.expect("a draft");
            draft.push(&leaving, &GroupRequest::DeleteTopic(name.clone()));
            if draft.run().await.expect("deleted") {
                break;
            }
        }
    });
    let remove =
        wire::RemoveGroupRequest { group: leaving.to_string(), cancel: false, retry_window_ms: Some(0) };
    administer(node, async |admin, context| admin.remove_group(context, remove).await).expect("accepted");
    eventually("the removal", || {
        node.at_edge(async |edge| edge.topology().is_removed(&leaving)).then_some(())
    });
    // Kafka's offsets are stored under this id.
    assert_eq!(id(), Some(before));
}

/// Otherwise `restore --until` would go back to the last backup before the removal, however late its time.
#[test]
fn a_home_group_that_is_left_alone_logs_a_cut_although_periodic_cuts_are_off() {
    let cluster = Cluster::start_with(1, |config| {
        config.groups.push(GroupEntry { id: 2, name: "h".to_owned(), ..config.groups[0].clone() });
        config.cluster.cut_interval_ms = 0;
    });
    let node = &cluster.nodes[0];
    administer(node, async |admin, context| {
        admin.create_cut(context, wire::CreateCutRequest {}).await.expect("a cut");
        let remove =
            wire::RemoveGroupRequest { group: "h".to_owned(), cancel: false, retry_window_ms: Some(0) };
        admin.remove_group(context, remove).await.expect("accepted");
    });
    eventually("a cut of one group", || node.hosted().state().last_cut().filter(|cut| cut.ends.len() == 1));
}
