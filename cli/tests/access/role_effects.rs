//! Runs every row of every protocol as each built-in role, and compares what changes with what the role may change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::BytesMut;
use ledgermq_access::role::BUILT_IN;
use ledgermq_mqtt::{Packet, Publish, Qos};
use ledgermq_proto::admin as wire;
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::decode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use self::Part::*;
use crate::caller::{Caller, Credential};
use crate::cluster::Who;
use crate::effects::succeeds;
use crate::principals::{Kind, Site};
use crate::table::Table;
use crate::{BROKER, administration, kafka, keda, messaging, mqtt, remoting, web};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Topics,
    /// What producers have stored.
    Messages,
    ConsumerGroups,
    Offsets,
    /// What consumers hold, or were handed.
    Deliveries,
    UsersAndRoles,
    Quotas,
    Mqtt,
    Cluster,
}

/// A role must change exactly these, so that no part is missed because nothing can change it.
fn parts_of(role: &str) -> &'static [Part] {
    match role {
        "viewer" | "auditor" | "blocked" => &[],
        "security-admin" => &[UsersAndRoles],
        "operator" => &[Topics, ConsumerGroups, Offsets, Quotas, Mqtt, Cluster],
        "root" => {
            &[Topics, Messages, ConsumerGroups, Offsets, Deliveries, UsersAndRoles, Quotas, Mqtt, Cluster]
        }
        other => panic!("the table has no row for the role {other}"),
    }
}

type State = BTreeMap<Part, Vec<String>>;

async fn state(site: &Site, handed: &AtomicU64) -> State {
    let (root, mut state) = (&site.secured.root, State::new());
    let mut note =
        |part, what: &dyn std::fmt::Debug| state.entry(part).or_default().push(format!("{what:?}"));
    note(Deliveries, &handed.load(Ordering::SeqCst));
    note(Topics, &root.list_topics(wire::ListTopicsRequest::default()).await.unwrap());
    for name in ["orders", "payments", "mqtt", "made"].map(str::to_owned) {
        let shown = root.show_topic(wire::ShowTopicRequest { name: name.clone() }).await.unwrap_or_default();
        note(Topics, &Vec::from_iter(shown.queues.iter().map(|queue| queue.min_offset)));
        // The rows delete this topic with its messages.
        if name == "made" {
            let config = root.show_topic_config(wire::ShowTopicConfigRequest { name }).await;
            note(Topics, &config.ok());
        } else {
            note(Messages, &shown.queues.iter().map(|queue| queue.max_offset).sum::<u64>());
        }
        let consumed = shown.consumptions.iter();
        note(Offsets, &Vec::from_iter(consumed.clone().map(|of| (&of.consumer_group, of.ready))));
        note(Deliveries, &consumed.map(|of| of.inflight).sum::<u64>());
    }
    let readers = root.show_partition_group(wire::ShowPartitionGroupRequest { name: "readers".to_owned() });
    note(Offsets, &readers.await.map(|group| (group.offsets, group.member_count)).ok());
    note(
        ConsumerGroups,
        &root.list_consumer_groups(wire::ListConsumerGroupsRequest::default()).await.unwrap(),
    );
    note(UsersAndRoles, &root.list_users(wire::ListUsersRequest::default()).await.unwrap());
    note(UsersAndRoles, &root.list_roles(wire::ListRolesRequest::default()).await.unwrap());
    note(Quotas, &root.list_quotas(wire::ListQuotasRequest::default()).await.unwrap());
    note(Mqtt, &root.list_device_bindings(wire::ListDeviceBindingsRequest {}).await.unwrap());
    note(Mqtt, &root.list_retained(wire::ListRetainedRequest::default()).await.unwrap());
    let session = root.show_device_session(wire::ShowDeviceSessionRequest { client_id: "made".to_owned() });
    note(Mqtt, &session.await.map(|session| session.user).ok());
    let status = root.cluster_status(wire::ClusterStatusRequest {}).await.unwrap();
    note(
        Cluster,
        &Vec::from_iter(status.groups.iter().map(|of| (&of.name, of.feature_level, of.replicas.len()))),
    );
    let namespace = [("namespace", "n")];
    let stored = remoting::ask(
        &site.secured,
        Who::ROOT,
        remoting::NAME_SERVER,
        request::GET_KVLIST_BY_NAMESPACE,
        &namespace,
        "",
    );
    note(Cluster, &stored.await.body);
    state
}

/// Creates what the rows change and delete. An earlier role may have left some of it.
async fn seed(site: &Site) {
    for line in [
        "topic create made --queues 1",
        "group set made --max-attempts 9",
        "send --topic made --body paid",
        "receive --topic made --group made --count 1",
        "send --topic made --body paid",
        "send --topic orders --body paid",
        "user create made",
        "user create carol",
        "role create made",
    ] {
        let (is_good, told) = site.secured.type_in(Who::ROOT, line);
        assert!(is_good || told.contains("exists"), "{line}: {told}");
    }
    let device = Caller::new(&site.secured.cluster.mqtt_address(BROKER).unwrap(), &Credential::root());
    let Packet::Publish(publish) = mqtt::publish("made", "on", Qos::AtLeastOnce) else { unreachable!() };
    let retained = Packet::Publish(Publish { retain: true, ..publish });
    mqtt::exchange(&mut mqtt::in_session(&device, "made").await.unwrap(), &retained).await.unwrap();
}

/// A RocketMQ 4 consumer with the client id that the rows name. It counts the messages that it is handed.
async fn consumer(site: &Site, handed: &Arc<AtomicU64>) -> tokio::task::JoinHandle<()> {
    let mut stream = remoting::connect(&site.secured, remoting::BROKER).await;
    let heartbeat = remoting::HEARTBEAT.replace("c@1", "made").replace("shipping", "listening");
    let answer = remoting::ask_on(&mut stream, Who::ROOT, request::HEART_BEAT, &[], &heartbeat).await;
    assert_eq!(answer.code, response::SUCCESS);
    let (handed, mut input) = (Arc::clone(handed), BytesMut::new());
    tokio::spawn(async move {
        while stream.read_buf(&mut input).await.is_ok_and(|bytes| bytes > 0) {
            while let Some(frame) = decode(&mut input).unwrap() {
                handed.fetch_add(u64::from(!frame.body.is_empty()), Ordering::SeqCst);
                let mut output = BytesMut::new();
                frame.answer(response::SUCCESS).encode(&mut output).unwrap();
                stream.write_all(&output).await.unwrap();
            }
        }
    })
}

/// Returns each part that has changed, with the first row after which it had.
async fn effects(site: &Site, tables: &[Table], credential: &Credential) -> BTreeMap<Part, String> {
    seed(site).await;
    let handed = Arc::default();
    let consumer = consumer(site, &handed).await;
    let (mut before, mut changed) = (state(site, &handed).await, BTreeMap::new());
    for table in tables {
        let caller = table.caller(credential);
        for (at, row) in table.rows.iter().enumerate() {
            // What a rejected request changes is found after a later one.
            if row.ask(&caller).await.is_err() && at + 1 < table.rows.len() {
                continue;
            }
            let after = state(site, &handed).await;
            for (part, now) in after.iter().filter(|(part, now)| before[*part] != **now) {
                let difference = before[part].iter().zip(now).find(|(was, is)| was != is);
                changed
                    .entry(*part)
                    .or_insert_with(|| format!("{}, {}: {difference:?}", table.name, row.name));
            }
            before = after;
        }
    }
    consumer.abort();
    changed
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_built_in_role_changes_what_its_name_allows_and_nothing_else() {
    let site = Site::start(|plan| (plan.brokers, plan.nameservers, plan.groups) = (1, 0, 2)).await;
    let tables = [
        messaging::table(&site, BROKER),
        keda::table(&site),
        administration::table(&site, BROKER),
        remoting::table(&site, remoting::NAME_SERVER).await,
        remoting::table(&site, remoting::BROKER).await,
        kafka::table(&site).await,
        mqtt::table(&site),
        web::table(&site).await,
    ];
    let mut failures = Vec::new();
    for role in BUILT_IN.map(|(role, _)| role).into_iter().chain(["root"]) {
        let credential =
            if role == "root" { Credential::root() } else { site.credential(Kind::Password, role) };
        if role != "root" {
            site.create_user(role).await;
            succeeds(&site.secured, Who::ROOT, &format!("role grant {role} {role}"));
        }
        let (mut changed, allowed) = (effects(&site, &tables, &credential).await, parts_of(role));
        let unchanged = BTreeSet::from_iter(allowed.iter().filter(|part| changed.remove(part).is_none()));
        if !changed.is_empty() || !unchanged.is_empty() {
            failures.push(format!("{role} has changed {changed:#?}, and has not changed {unchanged:?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
