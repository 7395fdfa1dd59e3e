//! The operations. The operator does not repeat a request that the cluster has recorded: the cluster must finish it.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_admin::AdminService;
use ledgermq_broker::execution::HostedGroup;
use ledgermq_common::message::MessageType;
use ledgermq_common::{FeatureLevel, features};
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin::{self as wire, GroupState};
use ledgermq_proto::rocketmq;
use tokio::time::{Instant, sleep};

use super::load::Load;
use super::topology::{LAST_GROUP, Phase, last_group_is};
use super::{Cluster, GROUPS, NODES, group_name};

const WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
enum Operation {
    Create(&'static str),
    Configure(&'static str),
    Grow(&'static str),
    Spread(&'static str),
    Delete(&'static str),
    SetConsumerGroup(u32),
    RemoveGroup,
}

fn context() -> CallContext {
    CallContext::internal(Duration::from_secs(10))
}

impl Operation {
    async fn request(self, admin: AdminService) -> Result<()> {
        let (context, groups) = (&context(), Vec::new());
        let done = match self {
            Self::Create(name) => {
                let kind =
                    if name == "fifo" { rocketmq::MessageType::Fifo } else { rocketmq::MessageType::Normal };
                let request = wire::CreateTopicRequest {
                    name: name.into(),
                    queues: 2,
                    message_type: kind.into(),
                    groups,
                };
                admin.create_topic(context, request).await.map(drop)
            }
            Self::Configure(name) => {
                let settings = [("delete.retention.ms".to_owned(), "900000000".to_owned())].into();
                admin
                    .configure_topic(
                        context,
                        wire::ConfigureTopicRequest { name: name.into(), groups, settings },
                    )
                    .await
                    .map(drop)
            }
            Self::Grow(name) => admin
                .update_topic(context, wire::UpdateTopicRequest { name: name.into(), queues: 3 })
                .await
                .map(drop),
            Self::Spread(name) => admin
                .spread_topic(context, wire::SpreadTopicRequest { name: name.into(), groups })
                .await
                .map(drop),
            Self::Delete(name) => {
                admin.delete_topic(context, wire::DeleteTopicRequest { name: name.into() }).await.map(drop)
            }
            Self::SetConsumerGroup(max_attempts) => {
                let request = wire::SetConsumerGroupRequest {
                    name: "fifo".into(),
                    fifo: Some(true),
                    max_attempts,
                    ..Default::default()
                };
                admin.set_consumer_group(context, request).await.map(drop)
            }
            Self::RemoveGroup => {
                let request = wire::RemoveGroupRequest {
                    group: group_name(LAST_GROUP).to_string(),
                    cancel: false,
                    retry_window_ms: Some(6_000),
                };
                admin.remove_group(context, request).await.map(drop)
            }
        };
        Ok(done?)
    }
}

pub async fn eventually(mut attempt: impl AsyncFnMut() -> Result<()>) -> Result<()> {
    let deadline = Instant::now() + WITHIN;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(100)).await,
            outcome => return outcome,
        }
    }
}

pub fn leader(cluster: &Cluster, group: u32) -> Result<Arc<HostedGroup>> {
    let mut replicas = cluster.nodes.iter().filter_map(|node| node.replica(group));
    replicas.find(|replica| replica.leads()).with_context(|| format!("group {group} has no leader"))
}

pub async fn raise_level(cluster: &Cluster, level: FeatureLevel) -> Result<()> {
    for (id, _) in GROUPS {
        eventually(async || {
            let node = &cluster.nodes[leader(cluster, id)?.group().node().get() as usize - 1];
            node.call(|life| async move {
                let raised = life
                    .executor
                    .group(&group_name(id))
                    .context("a member")?
                    .raise_feature_level(level)
                    .await;
                ensure!(raised.is_ok(), "{raised:?}");
                Ok(())
            })
            .await
        })
        .await?;
    }
    Ok(())
}

struct Operator<'a> {
    cluster: &'a Cluster,
    requester: usize,
}

pub async fn run(cluster: &Cluster) -> Result<()> {
    let mut operator = Operator { cluster, requester: cluster.seed as usize };
    raise_level(cluster, FeatureLevel::new(features::DIRECTORY.get() - 1)).await?;
    for operation in
        [Operation::Create("normal"), Operation::Create("fifo"), Operation::SetConsumerGroup(100)]
    {
        eventually(async || operator.request(operation).await).await?;
    }
    let loads = [Load::new("normal", MessageType::Normal), Load::new("fifo", MessageType::Fifo)];
    tokio::select! {
        biased;
        violated = loads[0].run(cluster) => violated,
        violated = loads[1].run(cluster) => violated,
        ended = operator.operate(&loads) => ended,
    }
}

/// Waits until each reader has all earlier messages and some new ones.
async fn progress(loads: &[Load]) -> Result<()> {
    for (load, goal) in Vec::from_iter(loads.iter().map(|load| (load, load.sent.get() + 3))) {
        eventually(async || {
            let (missing, sent, error) = (load.first_missing(), load.sent.get(), load.last_error.borrow());
            ensure!(
                missing >= goal,
                "{}: message {missing} of {sent} is missing; last error: {error}",
                load.topic
            );
            Ok(())
        })
        .await?;
    }
    Ok(())
}

impl Operator<'_> {
    async fn operate(&mut self, loads: &[Load]) -> Result<()> {
        use Operation::*;
        progress(loads).await?;
        self.begin("migration");
        raise_level(self.cluster, FeatureLevel::NEWEST).await?;
        self.settles(|it| it.has("normal", 2, 2).and(it.has("fifo", 2, 2))).await?;

        self.perform("create", Create("other"), |it| it.has("other", 2, 2)).await?;
        self.perform("configure", Configure("normal"), |it| it.has_retention(2)).await?;
        self.perform("grow", Grow("normal"), |it| it.has("normal", 2, 3)).await?;
        self.perform("grow FIFO", Grow("fifo"), |it| it.has("fifo", 2, 3)).await?;
        self.perform("set consumer group", SetConsumerGroup(200), |it| it.has_consumer_group(2)).await?;

        self.begin("add-group");
        *self.cluster.nodes[0].last_group.lock() = Phase::Added;
        self.settles(|it| it.has_last_group(GroupState::Active).and(it.has_consumer_group(3))).await?;
        self.perform("spread", Spread("normal"), |it| it.has("normal", 3, 3).and(it.has_retention(3)))
            .await?;
        self.perform("spread FIFO", Spread("fifo"), |it| it.has("fifo", 3, 3)).await?;
        self.perform("delete", Delete("other"), |it| it.has("other", 0, 0)).await?;
        self.perform("create again", Create("other"), |it| it.has("other", 3, 2)).await?;
        // The new group gets its share of the sends after some seconds.
        sleep(Duration::from_secs(5)).await;
        progress(loads).await?;

        self.perform("remove-group", RemoveGroup, |it| {
            it.has_last_group(GroupState::Removed)?;
            it.has("normal", 2, 3).and(it.has("fifo", 2, 3)).and(it.has("other", 2, 2))
        })
        .await?;
        progress(loads).await
    }

    fn begin(&mut self, name: &'static str) {
        self.requester = (self.requester + 1) % NODES;
        self.cluster.witness.lock().begin(name, self.requester);
    }

    async fn perform(
        &mut self,
        name: &'static str,
        operation: Operation,
        goal: impl Fn(&Self) -> Result<()>,
    ) -> Result<()> {
        self.begin(name);
        let mut response = Ok(());
        eventually(async || {
            response = self.request(operation).await;
            if response.is_err() {
                // Shows an entry that was in flight.
                self.settles(|_| Ok(())).await?;
                ensure!(self.cluster.witness.lock().is_recorded, "{response:?}");
            }
            Ok(())
        })
        .await?;
        self.settles(goal).await.with_context(|| format!("after the response {response:?}"))
    }

    async fn request(&self, operation: Operation) -> Result<()> {
        self.cluster.nodes[self.requester % NODES]
            .call(|life| operation.request(AdminService::without_node(life.edge)))
            .await
    }

    /// Waits until all nodes run, no operation is open, and the goal holds.
    async fn settles(&self, goal: impl Fn(&Self) -> Result<()>) -> Result<()> {
        eventually(async || {
            for (id, members) in GROUPS {
                self.leader(id)?;
                ensure!(
                    members.iter().all(|node| self.cluster.nodes[*node].replica(id).is_some()),
                    "a node is down"
                );
            }
            let home = self.leader(1)?;
            let open =
                Vec::from_iter(home.state().open_operations().iter().map(|(_, open)| open.subject.clone()));
            ensure!(open.is_empty(), "operations are open for {open:?}");
            let version = home.state().group_list().imported;
            ensure!(version != 0, "the topics are not imported");
            goal(self)
        })
        .await
    }

    fn leader(&self, group: u32) -> Result<Arc<HostedGroup>> {
        leader(self.cluster, group)
    }

    /// The first `groups` broker groups have the topic, and agree with each other and with the directory.
    fn has(&self, name: &str, groups: u32, queues: u32) -> Result<()> {
        let entry = self.leader(1)?.state().catalog_topic(name);
        let mut partitions = entry.map(|(_, topic)| topic.entry.partitions.clone()).unwrap_or_default();
        partitions.sort_unstable();
        let expected = Vec::from_iter((1..=groups).flat_map(|id| vec![id; queues as usize]));
        ensure!(partitions == expected, "the directory has the partitions of {name} in {partitions:?}");
        let first = self.leader(1)?.state().topic(name);
        // A removed group keeps its data.
        for id in (1..=LAST_GROUP)
            .filter(|id| *id < LAST_GROUP || self.has_last_group(GroupState::Removed).is_err())
        {
            let part = self.leader(id)?.state().topic(name);
            ensure!(part.is_some() == (id <= groups), "{name} in group {id} is {part:?}");
            let Some((part, first)) = part.zip(first.as_ref()) else { continue };
            let is_stamped =
                part.stamp.as_ref().is_some_and(|stamp| stamp.groups.iter().copied().eq(1..=groups));
            ensure!(is_stamped && part.settings.queues == queues, "group {id} has {part:?}");
            ensure!(
                (&part.stamp, &part.config) == (&first.stamp, &first.config),
                "{part:?} differs from {first:?}"
            );
        }
        Ok(())
    }

    fn has_retention(&self, groups: u32) -> Result<()> {
        (1..=groups).try_for_each(|id| {
            let part = self.leader(id)?.state().topic("normal").context("no topic")?;
            ensure!(
                part.config.number(&ledgermq_common::topic_config::DELETE_RETENTION_MS) == Some(900_000_000),
                "group {id} has {part:?}"
            );
            Ok(())
        })
    }

    fn has_consumer_group(&self, groups: u32) -> Result<()> {
        (1..=groups).try_for_each(|id| {
            let settings =
                self.leader(id)?.state().consumer_group("fifo").context("no consumer group")?.settings;
            ensure!(settings.fifo && settings.attempts_max == 200, "group {id} has {settings:?}");
            Ok(())
        })
    }

    fn has_last_group(&self, state: GroupState) -> Result<()> {
        let home = self.leader(1)?;
        ensure!(last_group_is(home.state(), state), "the directory has {:?}", home.state().group_list());
        Ok(())
    }
}
