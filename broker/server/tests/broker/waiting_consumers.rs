//! What waiting receives and pulls cost, counted in checks of the state, and that none of them misses a message.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::{ConsumerGroupName, GroupName, TopicName};
use ledgermq_edge::request::{CallContext, Filter, GroupRequest, GroupResponse, ReceiveRequest};
use ledgermq_proto::admin as wire;
use ledgermq_proto::rocketmq::{Message, MessageType};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::support::client::{Pull, Receive, id, tagged};
use crate::support::{Client, Cluster, admin, eventually, stop};

const WAITERS: usize = 40;
const SENDS: u64 = 30;
/// Longer than a test waits, so that the end of a poll never hides a lost wake-up.
const POLL: Duration = Duration::from_secs(20);
const PATIENCE: Duration = Duration::from_secs(15);

struct Bed {
    cluster: Cluster,
    client: Client,
    polls: JoinSet<Vec<Message>>,
}

impl Bed {
    async fn start(queues: u32) -> Self {
        Self::with_topic(queues, MessageType::Normal).await
    }

    async fn with_topic(queues: u32, message_type: MessageType) -> Self {
        let cluster = tokio::task::spawn_blocking(|| Cluster::start(1)).await.expect("a cluster");
        let (name, message_type) = ("t".to_owned(), message_type.into());
        let create = wire::CreateTopicRequest { name, queues, message_type, ..Default::default() };
        admin(&cluster, 0).await.create_topic(create).await.expect("created");
        let client = Client::connect(&cluster.nodes[0].client_addr()).await;
        Self { cluster, client, polls: JoinSet::new() }
    }

    async fn member(&self) -> Client {
        Client::connect(&self.cluster.nodes[0].client_addr())
            .await
            .named(&format!("member-{}", self.polls.len()))
    }

    async fn add_receives(&mut self, count: usize, receive: Receive) {
        for _ in 0..count {
            let (client, receive) = (self.member().await, Receive { poll: POLL, ..receive.clone() });
            self.polls.spawn(async move { client.receive("t", "c", receive).await.1 });
        }
        self.all_wait();
    }

    fn all_wait(&self) {
        let all_wait = || (self.cluster.nodes[0].long_polls() == self.polls.len()).then_some(());
        tokio::task::block_in_place(|| eventually("all polls wait", all_wait));
    }

    async fn set_fifo(&self, fifo: bool) {
        let set =
            wire::SetConsumerGroupRequest { name: "c".to_owned(), fifo: Some(fifo), ..Default::default() };
        admin(&self.cluster, 0).await.set_consumer_group(set).await.expect("set");
    }

    fn checks(&self) -> u64 {
        self.cluster.nodes[0].hosted().long_poll_checks()
    }

    async fn next_response(&mut self) -> Vec<String> {
        let response = tokio::time::timeout(PATIENCE, self.polls.join_next()).await.expect("a poll is woken");
        response.expect("a poll").expect("it ends").iter().map(|message| id(message).to_owned()).collect()
    }

    async fn stop(self) {
        drop(self.polls);
        stop(self.cluster).await;
    }
}

fn by_tag(tag: &str) -> Receive {
    Receive { tags: Some(tag.to_owned()), ..Receive::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unwanted_message_wakes_one_receive_of_each_filter() {
    let mut bed = Bed::start(4).await;
    bed.add_receives(WAITERS, by_tag("paid")).await;
    bed.add_receives(WAITERS, Receive { sql: Some("TAGS = 'sent'".to_owned()), ..Receive::default() }).await;
    let before = bed.checks();
    for number in 0..SENDS {
        bed.client.send(tagged("t", &format!("created-{number}"), "created")).await;
    }
    for tag in ["paid", "sent"] {
        bed.client.send(tagged("t", tag, tag)).await;
        assert_eq!(bed.next_response().await, [tag]);
    }
    // A filter that leaves a message to the other one wakes both lines again.
    let checks = bed.checks() - before;
    assert!(checks <= 8 * (SENDS + 2), "{checks} checks");
    bed.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_burst_reaches_every_waiting_receive() {
    let mut bed = Bed::start(1).await;
    bed.add_receives(WAITERS, Receive { batch: 1, ..by_tag("paid") }).await;
    let burst = (0..WAITERS)
        .flat_map(|number| ["paid", "created"].map(|tag| tagged("t", &format!("{tag}-{number}"), tag)));
    bed.client.try_send(burst.collect()).await.expect("sent");
    let mut received = BTreeSet::new();
    for _ in 0..WAITERS {
        received.extend(bed.next_response().await);
    }
    assert_eq!(received.len(), WAITERS);
    bed.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receive_that_waited_before_a_lease_began_gets_the_message_when_the_lease_ends() {
    let bed = Bed::start(1).await;
    let (node, began) = (&bed.cluster.nodes[0], Instant::now());
    // The edge accepts a shorter lease than the fronts.
    let receive = GroupRequest::Receive(ReceiveRequest {
        consumer_group: ConsumerGroupName::parse("c").expect("a name"),
        topic: TopicName::parse("t").expect("a name"),
        batch_size: 32,
        invisible_ms: 300,
        auto_renew: false,
        filter: Filter::All,
        attempt_id: None,
        poll_until: began + POLL,
        options: Default::default(),
    });
    let (group, context) = (GroupName::parse("g").expect("a name"), CallContext::internal(POLL));
    let runtime = tokio::runtime::Handle::current();
    let responses = tokio::task::block_in_place(|| {
        std::thread::scope(|scope| {
            scope.spawn(|| {
                eventually("all polls wait", || (node.long_polls() == 3).then_some(()));
                runtime.block_on(bed.client.send(tagged("t", "unacknowledged", "any")));
            });
            node.at_edge(async |edge| {
                let polls = join_all([(); 3].map(|()| edge.router().call(&group, &context, &receive)));
                tokio::time::timeout(PATIENCE, polls).await.expect("each poll is woken")
            })
        })
    });
    let attempts = responses.into_iter().map(|response| match response {
        Ok(GroupResponse::Receive(received)) => received.messages[0].attempt,
        other => panic!("{other:?}"),
    });
    assert_eq!(BTreeSet::from_iter(attempts), [1, 2, 3].into());
    bed.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_receives_follow_a_change_of_the_fifo_setting() {
    // Once `a0` is held, only a FIFO consumer group skips `a1`.
    for (fifo, expected) in [(true, ["a0", "b0"]), (false, ["a0", "a1"])] {
        let mut bed = Bed::with_topic(1, MessageType::Fifo).await;
        bed.set_fifo(!fifo).await;
        bed.add_receives(2, Receive { batch: 1, ..Receive::default() }).await;
        bed.set_fifo(fifo).await;
        for name in ["a0", "a1", "b0"] {
            let mut message = tagged("t", name, "any");
            let system = message.system_properties.as_mut().expect("system properties");
            system.message_group = Some(name[..1].to_owned());
            bed.client.send(message).await;
        }
        let mut received = [bed.next_response().await, bed.next_response().await].concat();
        received.sort();
        assert_eq!(received, expected);
        bed.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_wakes_only_the_pulls_of_its_queue() {
    let mut bed = Bed::start(WAITERS as u32).await;
    for queue in 0..WAITERS as i32 {
        let (client, pull) = (bed.member().await, Pull { queue, poll: POLL, ..Pull::default() });
        bed.polls.spawn(async move { client.pull("t", "c", pull).await.1 });
    }
    bed.all_wait();
    let before = bed.checks();
    bed.client.send(tagged("t", "one", "any")).await;
    assert_eq!(bed.next_response().await, ["one"]);
    // The last pull may have registered and not yet checked.
    let checks = bed.checks() - before;
    assert!(checks <= 4, "{checks} checks");
    bed.stop().await;
}
