use std::io;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use ledgermq_common::{ConsumerGroupName, FeatureLevel, GroupId, TopicName};
use ledgermq_peers::{ByteStream, Connect};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::request::topology::{ClusterView, GroupView, TopicKnowledge};
use crate::request::{
    CallContext, ConsumerGroupDescription, GroupRequest, GroupResponse, LocalGroups, NoLocalGroups,
    NotExecuted,
};
use crate::routing::attempt::{Errand, Failed};
use crate::routing::forward::server::forward_service;
use crate::routing::retries::GroupCaller;

const GROUPS: u64 = 12;
const PATIENCE: Duration = Duration::from_secs(1);

/// A node that hosts every group.
struct Replicas {
    node: NodeId,
    groups: BTreeMap<GroupName, watch::Sender<Leadership>>,
    probes: AtomicUsize,
}

#[async_trait::async_trait]
impl LocalGroups for Replicas {
    fn node(&self) -> Option<NodeId> {
        Some(self.node)
    }

    fn hosted(&self) -> Vec<GroupName> {
        self.probes.fetch_add(1, Ordering::Relaxed);
        self.groups.keys().cloned().collect()
    }

    fn leadership(&self, group: &GroupName) -> Option<watch::Receiver<Leadership>> {
        self.groups.get(group).map(watch::Sender::subscribe)
    }

    fn feature_level(&self, _: &GroupName) -> FeatureLevel {
        FeatureLevel::NEWEST
    }

    async fn execute(
        &self,
        _: &GroupName,
        _: &CallContext,
        _: &GroupRequest,
    ) -> Result<GroupResponse, NotExecuted> {
        Err(NotExecuted::NotHosted)
    }
}

/// Three nodes, which lead the groups in turn.
struct Cluster {
    nodes: Vec<Arc<Replicas>>,
    view: Arc<ClusterView>,
    changes: watch::Sender<u64>,
}

fn name(number: u64) -> GroupName {
    GroupName::parse(&format!("group-{number}")).expect("a name")
}

fn first_leader(group: u64) -> NodeId {
    NodeId(group % 3)
}

fn start() -> (Arc<Cluster>, GroupCaller) {
    let led = |group| watch::Sender::new(Leadership { term: Term(1), leader: Some(first_leader(group)) });
    let replicas = |node| Replicas {
        node: NodeId(node),
        groups: (0..GROUPS).map(|group| (name(group), led(group))).collect(),
        probes: AtomicUsize::new(0),
    };
    let member = |node: u64| MemberView {
        node: NodeId(node),
        peer_address: node.to_string(),
        client_address: String::new(),
        group_address: String::new(),
    };
    let view = |group| GroupView {
        id: GroupId(group as u32),
        name: name(group),
        members: (0..3).map(member).collect(),
        leader_hint: Some(first_leader(group)),
    };
    let groups = (0..GROUPS).map(|group| (name(group), view(group))).collect();
    let cluster = Arc::new(Cluster {
        nodes: (0..3).map(replicas).map(Arc::new).collect(),
        view: Arc::new(ClusterView { name: String::new(), groups }),
        changes: watch::Sender::new(0),
    });
    let links = Arc::new(Links::new(cluster.clone()));
    (cluster.clone(), GroupCaller::new(Arc::new(NoLocalGroups), cluster, links, CancellationToken::new()))
}

impl Cluster {
    fn take_probes(&self) -> Vec<usize> {
        self.nodes.iter().map(|node| node.probes.swap(0, Ordering::Relaxed)).collect()
    }
}

#[async_trait::async_trait]
impl Connect for Cluster {
    async fn connect(&self, address: &str) -> io::Result<Box<dyn ByteStream>> {
        let node = self.nodes[address.parse::<usize>().expect("a node")].clone();
        let (near, far) = tokio::io::duplex(64 << 10);
        let incoming =
            futures_util::stream::iter([io::Result::Ok(far)]).chain(futures_util::stream::pending());
        let router = tonic::transport::Server::builder().add_service(forward_service(node));
        tokio::spawn(router.serve_with_incoming(incoming));
        Ok(Box::new(near))
    }
}

impl Topology for Cluster {
    fn cluster(&self) -> Option<Arc<ClusterView>> {
        Some(self.view.clone())
    }

    fn topic(&self, _: &GroupName, _: &TopicName) -> TopicKnowledge {
        TopicKnowledge::Unknown
    }

    fn consumer_group(&self, _: &ConsumerGroupName) -> Option<ConsumerGroupDescription> {
        None
    }

    fn auto_create_topics(&self) -> bool {
        false
    }

    fn default_queues(&self) -> u32 {
        1
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}

/// A request that the first leader of its group never answers.
struct Poll<'a> {
    group: GroupName,
    stuck: NodeId,
    wake_ups: &'a AtomicUsize,
}

impl Errand for Poll<'_> {
    type Answer = NodeId;

    fn group(&self) -> &GroupName {
        &self.group
    }

    fn suspect_after(&self) -> Duration {
        PATIENCE
    }

    async fn here(&self) -> Result<NodeId, NotExecuted> {
        Err(NotExecuted::NotHosted)
    }

    async fn there(&self, leader: &MemberView) -> Result<NodeId, Failed> {
        std::future::poll_fn(|_| {
            self.wake_ups.fetch_add(1, Ordering::Relaxed);
            if leader.node == self.stuck { std::task::Poll::Pending } else { Ok(leader.node).into() }
        })
        .await
    }
}

/// Waits until second 30 for the node that answers.
async fn poll(caller: &GroupCaller, number: u64, wake_ups: &AtomicUsize) -> Option<NodeId> {
    let until = Instant::now() + Duration::from_secs(30);
    sleep(Duration::from_millis(number)).await;
    let group = number % GROUPS;
    let poll = Poll { group: name(group), stuck: first_leader(group), wake_ups };
    caller.reach(&poll, until, &AtomicBool::new(false)).await.ok()
}

#[tokio::test(start_paused = true)]
async fn waiting_requests_of_all_groups_share_one_probe_of_each_peer_and_are_not_woken() {
    let ((cluster, caller), wake_ups) = (start(), AtomicUsize::new(0));
    let count = async {
        sleep(Duration::from_millis(5_500)).await;
        cluster.take_probes();
        wake_ups.store(0, Ordering::Relaxed);
        sleep(PATIENCE * 10).await;
        (cluster.take_probes(), wake_ups.load(Ordering::Relaxed))
    };
    let polls = join_all((0..600).map(|number| poll(&caller, number, &wake_ups)));
    assert_eq!(tokio::join!(polls, count).1, (vec![10; 3], 0));

    cluster.take_probes();
    sleep(PATIENCE * 10).await;
    assert_eq!(cluster.take_probes(), [0; 3], "no request waits");
}

#[tokio::test(start_paused = true)]
async fn a_node_that_responds_for_its_other_groups_keeps_no_request_in_a_stuck_one() {
    let ((cluster, caller), wake_ups) = (start(), AtomicUsize::new(0));
    let elected = Duration::from_millis(5_500);
    let elect = async {
        sleep(elected).await;
        // Node 0 still reports that it leads.
        for node in &cluster.nodes[1..] {
            node.groups[&name(0)].send_replace(Leadership { term: Term(2), leader: Some(NodeId(2)) });
        }
    };
    let polls = (0..GROUPS).map(|number| timeout(elected + PATIENCE, poll(&caller, number, &wake_ups)));
    let answers = tokio::join!(join_all(polls), elect).0;
    assert_eq!(answers[0], Ok(Some(NodeId(2))));
    assert!(answers[1..].iter().all(Result::is_err), "{answers:?}");
}
