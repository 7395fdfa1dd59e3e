//! Events that fall into the middle of a request.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use ledgermq_admin::AdminService;
use ledgermq_common::message::Message;
use ledgermq_common::{ConsumerGroupName, FeatureLevel, TopicName};
use ledgermq_edge::request::{
    CallContext, Filter, GroupRequest, GroupResponse, NotExecuted, Purpose, ReceiveOptions, ReceiveRequest,
    SendRequest,
};
use ledgermq_proto::admin::CreateTopicRequest;
use ledgermq_proto::rocketmq::MessageType;
use tokio::time::{Instant, sleep};

use super::clocks::CommonClock;
use super::load::context;
use super::node::{Life, Node};
use super::operator::{eventually, raise_level};
use super::{Cluster, Crash, NODES, Victim, group_name, simulate};
use crate::workload::host_name;

const TOPIC: &str = "orders";
const LEASE_MS: u64 = 1_000;
const POLL: Duration = Duration::from_secs(10);

/// Runs `test` on the leader of the first broker group, with a topic in `groups`.
fn run<F>(groups: &'static [u32], test: fn(Life, Arc<CommonClock>) -> F) -> Result<()>
where
    F: Future<Output = Result<()>> + Send + 'static,
{
    let create = async move |Life { edge, .. }: Life| {
        let groups = groups.iter().map(|id| group_name(*id).to_string()).collect();
        let message_type = MessageType::Normal.into();
        let create = CreateTopicRequest { name: TOPIC.into(), queues: 1, message_type, groups };
        AdminService::without_node(edge).create_topic(&CallContext::internal(POLL), create).await?;
        Ok(())
    };
    let client = async move |cluster: &Cluster| {
        cluster.witness.lock().has_true_stamps = false;
        raise_level(cluster, FeatureLevel::NEWEST).await?;
        eventually(async || cluster.nodes[0].call(move |life| async move { create(life).await }).await)
            .await?;
        let leads = |node: &&Node| node.replica(1).is_some_and(|replica| replica.leads());
        let leader = cluster.nodes.iter().find(leads).context("no leader")?;
        leader.call(|life| test(life, Arc::clone(&cluster.common_clock))).await
    };
    simulate(1, Crash { after_step: usize::MAX, victim: Victim::All }, false, client).map(drop)
}

fn message(id: String) -> Result<Arc<Vec<Message>>> {
    Ok(Arc::new(vec![Message::new(TopicName::parse(TOPIC)?, id, "body".into())]))
}

/// Returns the attempt of the delivery.
async fn receive(life: &Life, consumer_group: &str) -> Result<u32> {
    let request = GroupRequest::Receive(ReceiveRequest {
        consumer_group: ConsumerGroupName::parse(consumer_group)?,
        topic: TopicName::parse(TOPIC)?,
        batch_size: 1,
        invisible_ms: LEASE_MS,
        auto_renew: false,
        filter: Filter::All,
        attempt_id: None,
        poll_until: Instant::now() + POLL,
        options: ReceiveOptions::default(),
    });
    match life.edge.router().call(&group_name(1), &CallContext::internal(2 * POLL), &request).await? {
        GroupResponse::Receive(received) => {
            received.arrival.begin();
            received.arrival.confirm();
            Ok(received.messages.first().context("no message")?.attempt)
        }
        other => bail!("{other:?}"),
    }
}

#[test]
fn a_waiting_receive_gets_a_message_whose_lease_ends_at_any_point_of_its_look() -> Result<()> {
    run(&[1], |life, clock| async move {
        let producer = life.edge.producer();
        producer.send(&context(), &producer.admit_send()?, &mut message("1".to_owned())?).await?;
        for readings in 0..20 {
            let consumer_group = format!("consumers-{readings}");
            ensure!(receive(&life, &consumer_group).await? == 1);
            *clock.step.lock() = Some((readings, LEASE_MS));
            let began = Instant::now();
            ensure!(receive(&life, &consumer_group).await? == 2);
            let waited = began.elapsed();
            ensure!(waited < POLL / 2, "the lease ended after {readings} readings, and it waited {waited:?}");
        }
        Ok(())
    })
}

#[test]
fn a_node_that_stops_while_it_routes_the_send_of_an_old_edge_lets_the_edge_repeat_it() -> Result<()> {
    run(&[1, 2], |Life { edge, executor, .. }, _| async move {
        let peer_port = edge.producer().rerouting(executor);
        let send = async |run: u32| {
            // As the RocketMQ 4 client generates them.
            let messages = message(format!("AC11000204D218B4AAC20B5B6C00{:04X}", run * 256))?;
            let topic = TopicName::parse(TOPIC)?;
            let request = SendRequest { topic, messages, purpose: Purpose::STORE, is_joined: false };
            anyhow::Ok(peer_port.execute(&group_name(1), &context(), &GroupRequest::Send(request)).await)
        };
        let response = send(0).await?;
        ensure!(matches!(response, Ok(GroupResponse::Stored(_))), "{response:?}");
        // Without a majority, the send waits until the node stops.
        for (one, other) in (0..NODES).flat_map(|one| (0..one).map(move |other| (one, other))) {
            turmoil::partition(host_name(one), host_name(other));
        }
        let stop = async {
            sleep(Duration::from_millis(100)).await;
            edge.router().stop();
        };
        let response = tokio::join!(send(1), stop).0?;
        ensure!(matches!(response, Err(NotExecuted::OutcomeUnknown { .. })), "{response:?}");
        Ok(())
    })
}
