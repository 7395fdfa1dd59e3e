//! The background tasks that no random workload exercises, each across a failover, and then with a defect.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use ledgermq_admin::AdminService;
use ledgermq_broker::defects::{self, Defect};
use ledgermq_broker::execution::HostedGroup;
use ledgermq_common::audit_log::{Event, Kind};
use ledgermq_common::clock::Clock as _;
use ledgermq_common::limits::CLIENT_EXPIRY_MS;
use ledgermq_common::message::Message;
use ledgermq_common::{ConsumerGroupName, FeatureLevel, GroupId, NodeId, QueueId, Term, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::kafka::partition_groups::Request;
use ledgermq_edge::request::coordinator::{ClientDetails, JoinGroup, ModeChoice};
use ledgermq_edge::request::{CallContext, GroupRequest, LiteAction, LiteStart, SyncLite};
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::partition_group_operation::Member;
use ledgermq_proto::admin::{AppendAuditEvents, CreateTopicRequest, GroupOperation};
use ledgermq_proto::rocketmq::MessageType;
use ledgermq_raft_store::group::{Founding, Import};
use ledgermq_raft_store::store::{Identity, ReplicaId, StoreConfig};
use ledgermq_state::command::{self, BeginHistory};
use ledgermq_state::{Command, MemberProfile, MemberRef, Opaque, PartitionOffset, RequestId};
use tokio::time::{Instant, sleep};

use super::load::context;
use super::node::group_config;
use super::operator::{eventually, leader, raise_level};
use super::witness::TrueClock;
use super::{Cluster, Crash, GROUPS, Victim, group_name, simulate};
use crate::node::{CLUSTER, peer_address};
use crate::workload::node_number;

const NAME: &str = "orders";
/// It has no replica of the home group.
const CLIENT_NODE: usize = 3;
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(2);
const CLIENTS: [&str; 2] = ["live", "silent"];

/// Runs the scenario as the product ships, and again with the defect, whose violation must contain `symptom`.
fn check(
    scenario: impl AsyncFn(&Cluster) -> Result<()> + Copy + 'static,
    defect: Defect,
    symptom: &str,
) -> Result<()> {
    let client = async move |cluster: &Cluster| {
        raise_level(cluster, FeatureLevel::NEWEST).await?;
        scenario(cluster).await
    };
    let run = || simulate(1, Crash { after_step: usize::MAX, victim: Victim::All }, false, client);
    run()?;
    defects::activate(Some(defect));
    let violation = run().err().with_context(|| format!("{defect:?} is not detected"))?;
    ensure!(violation.to_string().contains(symptom), "{defect:?}: {violation}");
    Ok(())
}

fn internal() -> CallContext {
    CallContext::internal(Duration::from_secs(10))
}

fn client(id: &str) -> CallContext {
    CallContext { client_id: id.to_owned(), ..context() }
}

/// Repeats the request until it succeeds.
async fn call<F: Future<Output = Result<()>> + Send + 'static>(
    cluster: &Cluster,
    request: impl Fn(Edge) -> F,
) -> Result<()> {
    eventually(async || cluster.nodes[CLIENT_NODE].call(|life| request(life.edge)).await).await
}

async fn home(cluster: &Cluster) -> Result<Arc<HostedGroup>> {
    eventually(async || leader(cluster, 1).map(drop)).await?;
    leader(cluster, 1)
}

fn node_of(replica: &HostedGroup) -> usize {
    replica.group().node().get() as usize - 1
}

async fn propose(cluster: &Cluster, command: Command) -> Result<()> {
    let home = home(cluster).await?;
    let proposed = cluster.nodes[node_of(&home)].call(|_| async move {
        home.propose(command.encode(TrueClock.now())).await.map(drop).map_err(|ended| anyhow!("{ended:?}"))
    });
    proposed.await
}

async fn fail_over(cluster: &Cluster) -> Result<()> {
    let node = node_of(&*home(cluster).await?);
    cluster.witness.lock().victims = vec![node];
    sleep(HEARTBEAT_INTERVAL).await;
    Ok(())
}

async fn create_topic(cluster: &Cluster, kind: MessageType, group: u32) -> Result<()> {
    call(cluster, |edge| async move {
        let (message_type, groups) = (kind.into(), vec![group_name(group).to_string()]);
        let create = CreateTopicRequest { name: NAME.into(), queues: 1, message_type, groups };
        Ok(AdminService::without_node(edge).create_topic(&internal(), create).await.map(drop)?)
    })
    .await
}

/// After a failover, the client `live` must stay. The client `silent` must stay for `timeout`, and then go.
async fn only_the_silent_client_expires<F: Future<Output = Result<()>> + Send + 'static>(
    cluster: &Cluster,
    timeout: Duration,
    heartbeat: impl Fn(Edge, &'static str) -> F,
    is_present: impl Fn(&HostedGroup, &str) -> bool,
) -> Result<()> {
    let began = Instant::now();
    for id in CLIENTS {
        call(cluster, |edge| heartbeat(edge, id)).await?;
    }
    fail_over(cluster).await?;
    loop {
        let (home, elapsed) = (home(cluster).await?, began.elapsed());
        let [live, silent] = CLIENTS.map(|id| is_present(&home, id));
        drop(home);
        ensure!(live, "the live client was removed within {elapsed:?}");
        ensure!(silent || elapsed >= timeout, "the silent client was removed within {elapsed:?}");
        if elapsed > timeout + 10 * HEARTBEAT_INTERVAL {
            ensure!(!silent, "the silent client is still there after {elapsed:?}");
            return Ok(());
        }
        call(cluster, |edge| heartbeat(edge, "live")).await?;
        sleep(HEARTBEAT_INTERVAL).await;
    }
}

#[test]
fn a_kafka_group_loses_only_its_silent_members() -> Result<()> {
    const SESSION_TIMEOUT_MS: u32 = 10_000;
    let scenario = async |cluster: &Cluster| {
        for id in CLIENTS {
            let member = MemberProfile {
                id: id.to_owned(),
                session_timeout_ms: SESSION_TIMEOUT_MS,
                rebalance_timeout_ms: SESSION_TIMEOUT_MS,
                protocols: vec![("range".to_owned(), Opaque::default())],
                ..MemberProfile::default()
            };
            let (group, protocol_type) = (id.to_owned(), "consumer".to_owned());
            let join =
                command::JoinPartitionGroup { group: group.clone(), protocol_type, is_new: true, member };
            propose(cluster, Command::JoinPartitionGroup(join)).await?;
            let leader = MemberRef { id: id.to_owned(), instance_id: None, generation: Some(1) };
            let assign = command::AssignPartitions { group, leader, assignments: Default::default() };
            propose(cluster, Command::AssignPartitions(assign)).await?;
        }
        let heartbeat = |edge: Edge, id: &'static str| async move {
            let member = Member { member_id: id.to_owned(), instance_id: None, generation: 1 };
            Ok(edge
                .kafka()
                .partition_group_call(&client(id), id, Request::Heartbeat(member))
                .await
                .map(drop)?)
        };
        let is_present = |home: &HostedGroup, id: &str| {
            home.state().partition_group(id).is_some_and(|of| !of.members.is_empty())
        };
        only_the_silent_client_expires(
            cluster,
            Duration::from_millis(SESSION_TIMEOUT_MS.into()),
            heartbeat,
            is_present,
        )
        .await
    };
    check(scenario, Defect::SessionNotRenewed, "the live client was removed")
}

#[test]
fn a_consumer_group_loses_only_its_silent_members() -> Result<()> {
    let scenario = async |cluster: &Cluster| {
        let heartbeat = |edge: Edge, id: &'static str| async move {
            let join = JoinGroup {
                consumer_group: ConsumerGroupName::parse(NAME)?,
                client_id: id.to_owned(),
                connection: 1,
                mode: ModeChoice::Offsets,
                needs_offsets: true,
                is_broadcast: false,
                subscriptions: Vec::new(),
                details: ClientDetails::default(),
            };
            Ok(edge.consumer().join_group(&group_name(1), &client(id), join).await.map(drop)?)
        };
        let is_present = |home: &HostedGroup, id: &str| {
            let members = home.state().consumer_group(NAME).map(|group| home.state().members(group.id));
            members.iter().flatten().any(|joined| joined.member.client_id == id)
        };
        only_the_silent_client_expires(
            cluster,
            Duration::from_millis(CLIENT_EXPIRY_MS),
            heartbeat,
            is_present,
        )
        .await
    };
    check(scenario, Defect::LiveMemberExpired, "the live client was removed")
}

#[test]
fn only_a_silent_client_loses_its_lite_subscriptions() -> Result<()> {
    let scenario = async |cluster: &Cluster| {
        create_topic(cluster, MessageType::Lite, 1).await?;
        let heartbeat = |edge: Edge, id: &'static str| async move {
            let sync = SyncLite {
                consumer_group: ConsumerGroupName::parse(NAME)?,
                topic: TopicName::parse(NAME)?,
                action: LiteAction::Add,
                lite_topics: vec![id.to_owned()],
                version: 0,
                start: LiteStart::Max,
                moves: false,
            };
            Ok(edge.consumer().sync_lite(&client(id), sync).await?)
        };
        let is_present = |home: &HostedGroup, id: &str| {
            home.state()
                .lite_clients()
                .iter()
                .any(|(_, client)| *client == ledgermq_state::ClientHash::of(id))
        };
        only_the_silent_client_expires(
            cluster,
            Duration::from_millis(CLIENT_EXPIRY_MS),
            heartbeat,
            is_present,
        )
        .await
    };
    check(scenario, Defect::LiveLiteClientReleased, "the live client was removed")
}

#[test]
fn an_intent_whose_requester_has_died_gets_an_outcome_in_the_audit_log() -> Result<()> {
    const OUTCOME_WITHIN_MS: u64 = 8_000;
    let scenario = async |cluster: &Cluster| {
        call(cluster, |edge| async move {
            let intent = Event { kind: Kind::Intent, action: "delete topic".to_owned(), ..Event::default() };
            let events =
                AppendAuditEvents { events: vec![intent.to_line()], outcome_within_ms: OUTCOME_WITHIN_MS };
            let operation = GroupOperation { operation: Some(Operation::AppendAuditEvents(events)) };
            Ok(edge
                .router()
                .call(&group_name(1), &internal(), &GroupRequest::Operation(operation))
                .await
                .map(drop)?)
        })
        .await?;
        fail_over(cluster).await?;
        let before = home(cluster).await?.state().audit_log(0).0;
        ensure!(before.open.len() == 1, "the intent is not open: {before:?}");
        sleep(Duration::from_millis(OUTCOME_WITHIN_MS)).await;
        let after = home(cluster).await?.state().audit_log(0).0;
        ensure!(
            after.open.is_empty() && after.next == before.next + 1,
            "the intent has no outcome: {after:?}"
        );
        Ok(())
    };
    check(scenario, Defect::OverdueIntentIgnored, "the intent has no outcome")
}

async fn send(cluster: &Cluster, numbers: std::ops::Range<u32>) -> Result<()> {
    for number in numbers {
        call(cluster, |edge| async move {
            let message = Message::new(TopicName::parse(NAME)?, number.to_string(), "body".into());
            let producer = edge.producer();
            Ok(producer
                .send(&context(), &producer.admit_send()?, &mut Arc::new(vec![message]))
                .await
                .map(drop)?)
        })
        .await?;
    }
    Ok(())
}

/// Does to the replica of a stopped node what `ledgermq recover` does.
fn recover(cluster: &Cluster, (id, members): (u32, [usize; 3]), index: usize) -> Result<()> {
    let store = StoreConfig { replica_if_new: ReplicaId(1_000), ..group_config(id, members, index).store };
    let identity =
        Identity { cluster: CLUSTER.to_owned(), group: GroupId(id), node: NodeId(node_number(index)) };
    let (disk, at) = (Arc::new(cluster.nodes[index].disk.clone()), TrueClock.now());
    // No simulated time passes while its writer thread works.
    let recovery = std::thread::spawn(move || {
        let import = Import::in_place(store, identity, disk, Term(0))?.with_founding(Founding {
            at,
            members: members.map(|index| NodeId(node_number(index))).into(),
            is_repeat: false,
        });
        let finished =
            import.finish(peer_address(index), [Command::BeginHistory(BeginHistory { at }).encode(at)]);
        tokio::runtime::Builder::new_current_thread().build()?.block_on(finished)
    });
    Ok(recovery.join().expect("no panic").map(drop)?)
}

#[test]
fn a_kafka_offset_returns_to_the_end_of_a_recovered_group() -> Result<()> {
    const SURVIVOR: usize = 2;
    let scenario = async |cluster: &Cluster| {
        create_topic(cluster, MessageType::Normal, 2).await?;
        send(cluster, 0..3).await?;
        eventually(async || {
            let survivor = cluster.nodes[SURVIVOR].replica(2).context("no replica")?;
            let topic = survivor.state().topic(NAME).context("no topic")?;
            ensure!(
                survivor.state().queue_bounds(topic.id, QueueId(0)).is_some_and(|bounds| bounds.end == 3)
            );
            Ok(())
        })
        .await?;
        cluster.nodes[SURVIVOR].is_off.store(true, Ordering::Relaxed);
        cluster.witness.lock().victims = vec![SURVIVOR];
        sleep(HEARTBEAT_INTERVAL).await;
        send(cluster, 3..6).await?;
        let (topic, _) = home(cluster).await?.state().catalog_topic(NAME).context("no entry")?;
        let commit = command::CommitPartitionOffsets {
            group: NAME.to_owned(),
            member: MemberRef { id: String::new(), instance_id: None, generation: None },
            request: RequestId::default(),
            offsets: vec![PartitionOffset { topic, partition: 0, offset: 6, metadata: String::new() }],
        };
        propose(cluster, Command::CommitPartitionOffsets(commit)).await?;

        let lost = Vec::from_iter(GROUPS[1].1.into_iter().filter(|index| *index != SURVIVOR));
        lost.iter().for_each(|index| *cluster.nodes[*index].lost_group.lock() = Some(2));
        cluster.witness.lock().victims = lost;
        recover(cluster, GROUPS[1], SURVIVOR)?;
        cluster.nodes[SURVIVOR].is_off.store(false, Ordering::Relaxed);
        eventually(async || {
            let offsets = leader(cluster, 1)?.state().committed_partition_offsets(NAME, &[]);
            let offsets = Vec::from_iter(offsets.iter().flat_map(|of| &of.partitions).map(|of| of.offset));
            ensure!(offsets == [3], "the offsets are {offsets:?}");
            Ok(())
        })
        .await
    };
    check(scenario, Defect::OffsetPastHistory, "the offsets are [4]")
}
