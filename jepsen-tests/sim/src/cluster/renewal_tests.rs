//! The leader scans for leases to renew while a change of one of them is not yet applied.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_admin::AdminService;
use ledgermq_broker::execution::renew_leases;
use ledgermq_common::message::Message;
use ledgermq_common::{ConsumerGroupName, TopicName};
use ledgermq_edge::request::{CallContext, ChangeInvisible};
use ledgermq_proto::admin::CreateTopicRequest;
use ledgermq_proto::rocketmq::MessageType;
use tokio::time::sleep;

use super::load::{context, receive};
use super::node::{Life, Node};
use super::operator::eventually;
use super::{Cluster, Crash, Victim, group_name, simulate};

const NAME: &str = "orders";

async fn send_one(Life { edge, .. }: Life) -> Result<()> {
    let (message_type, groups) = (MessageType::Normal.into(), vec![group_name(1).to_string()]);
    let create = CreateTopicRequest { name: NAME.into(), queues: 1, message_type, groups };
    let admin = AdminService::without_node(edge.clone());
    admin.create_topic(&CallContext::internal(Duration::from_secs(10)), create).await?;
    let message = Message::new(TopicName::parse(NAME)?, "1".to_owned(), "body".into());
    edge.producer().send(&context(), &edge.producer().admit_send()?, &mut Arc::new(vec![message])).await?;
    Ok(())
}

async fn give_up_lease(Life { edge, executor, .. }: Life, terminates: bool) -> Result<()> {
    let (topic, consumer_group) = (TopicName::parse(NAME)?, ConsumerGroupName::parse(NAME)?);
    let handle = receive(edge.clone(), NAME, true).await?[0].lease.context("no lease")?.handle;
    let leader = Arc::downgrade(&executor.group(&group_name(1)).context("no replica")?);
    tokio::spawn(async {
        // Shorter than the replication of an entry.
        sleep(Duration::from_millis(1)).await;
        renew_leases(leader).await;
    });
    if terminates {
        edge.clients().terminate_client(&context(), Some(consumer_group)).await;
    } else {
        let invisible_ms = Some(2_000);
        let nack =
            ChangeInvisible { topic, consumer_group, handle, invisible_ms, suspend: false, lite_topic: None };
        edge.consumer().change_invisible(&context(), nack).await?;
    }
    sleep(Duration::from_secs(3)).await;
    ensure!(receive(edge, NAME, false).await?.len() == 1, "the message is still invisible");
    Ok(())
}

fn run(terminates: bool) -> Result<()> {
    let client = async move |cluster: &Cluster| {
        eventually(async || cluster.nodes[0].call(send_one).await).await?;
        let leads = |node: &&Node| node.replica(1).is_some_and(|replica| replica.leads());
        let leader = cluster.nodes.iter().find(leads).context("no leader")?;
        leader.call(|life| give_up_lease(life, terminates)).await
    };
    simulate(1, Crash { after_step: usize::MAX, victim: Victim::All }, false, client).map(drop)
}

#[test]
fn a_renewal_does_not_undo_the_release_of_a_terminated_consumer() -> Result<()> {
    run(true)
}

#[test]
fn a_renewal_does_not_undo_a_nack() -> Result<()> {
    run(false)
}
