//! Quotas in whole brokers. Most rules allow one byte a second, so one message leaves a debt that outlasts the test,
//! whatever the speed of the machine. The rates themselves are tested in virtual time, beside the limiter.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use ledgermq_broker::config::GroupEntry;
use ledgermq_common::audit::AuditEvent;
use ledgermq_common::message::Message;
use ledgermq_common::quota::{QuotaKey, Throttled};
use ledgermq_common::{GroupName, QueueId, TopicName};
use ledgermq_edge::Edge;
use ledgermq_edge::policy::admission::Admitted;
use ledgermq_edge::request::{Asker, CallContext, Refused, StoredAs};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::rocketmq::{self as pb, Code, MessageType};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;
use tokio::runtime::Runtime;
use tonic::transport::{Channel, Endpoint};

use crate::remoting::{Wire, start};
use crate::remoting_messages::{TOPIC, connect, to_queue};
use crate::support::client::{Pull, Receive, code, message, resource};
use crate::support::{Client, Cluster, Node, PATIENCE, eventually};

/// An administrator and a gRPC client, both connected to one node.
struct Operator {
    runtime: Runtime,
    admin: AdminClient<Channel>,
    client: Client,
}

impl Operator {
    fn at(node: &Node) -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let endpoint = Endpoint::from_shared(format!("http://{}", node.client_addr())).expect("an address");
        let admin = AdminClient::new(runtime.block_on(endpoint.connect()).expect("a broker"));
        let client = runtime.block_on(Client::connect(&node.client_addr()));
        Self { runtime, admin, client }
    }

    fn try_set(&self, request: wire::SetQuotaRequest) -> Result<wire::SetQuotaResponse, tonic::Status> {
        self.runtime.block_on(self.admin.clone().set_quota(request)).map(tonic::Response::into_inner)
    }

    /// Returns when all nodes know the rule.
    fn set(&self, cluster: &Cluster, request: wire::SetQuotaRequest) {
        eventually("the rule to be stored", || self.try_set(request.clone()).ok());
        let series = format!("rule=\"{}:{}:{}\"", request.direction, request.scope, request.name);
        for node in &cluster.nodes {
            eventually("the rule to arrive", || node.http("/metrics").1.contains(&series).then_some(()));
        }
    }

    fn try_delete(&self, key: &str) -> Result<(), tonic::Status> {
        let wire::SetQuotaRequest { direction, scope, name, .. } = rule(key, "");
        let request = wire::DeleteQuotaRequest { direction, scope, name };
        self.runtime.block_on(self.admin.clone().delete_quota(request)).map(drop)
    }

    /// Of the first rule, once it satisfies the condition.
    fn usage(&self, condition: impl Fn(&wire::QuotaUsage) -> bool) -> wire::QuotaUsage {
        eventually("the usage", || {
            let listed =
                self.runtime.block_on(self.admin.clone().list_quotas(wire::ListQuotasRequest {})).ok()?;
            listed.into_inner().quotas.into_iter().next()?.usage.filter(&condition)
        })
    }

    fn create(&self, topic: &str, message_type: MessageType) {
        let (name, message_type) = (topic.to_owned(), message_type.into());
        let request = wire::CreateTopicRequest { name, message_type, ..Default::default() };
        eventually("the topic", || {
            self.runtime.block_on(self.admin.clone().create_topic(request.clone())).ok()
        });
    }

    /// The first response that is a success or a rejection by a quota.
    fn send(&self, message: &pb::Message) -> Result<pb::SendResultEntry, Throttled> {
        eventually("a response", || {
            let mut response = self.runtime.block_on(self.client.try_send(vec![message.clone()])).ok()?;
            match code(response.status.as_ref()) {
                Code::Ok => Some(Ok(response.entries.remove(0))),
                Code::TooManyRequests => Throttled::parse(&response.status?.message).map(Err),
                _ => None,
            }
        })
    }

    /// A new leader begins with full buckets, so more than one message may pass.
    fn send_until_rejected(&self) -> Throttled {
        eventually("a rejection", || self.send(&large(TOPIC, &new_id())).err())
    }
}

/// One byte a second.
pub fn rule(key: &str, mode: &str) -> wire::SetQuotaRequest {
    let key = QuotaKey::parse(key).expect("a rule");
    wire::SetQuotaRequest {
        direction: key.direction.as_str().to_owned(),
        scope: key.scope.as_str().to_owned(),
        name: key.name,
        bytes_per_second: 1,
        mode: mode.to_owned(),
        ..Default::default()
    }
}

fn new_id() -> String {
    static NEXT: AtomicU64 = AtomicU64::new(0);
    format!("id-{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

fn large(topic: &str, id: &str) -> pb::Message {
    message(topic, id, &"x".repeat(10_000))
}

/// Sends to the first queue of a broker group as a front would. Returns the offset.
async fn send_as(
    edge: &Edge,
    admitted: &Admitted,
    user: &str,
    group: &str,
    bytes: usize,
) -> Result<u64, Refused> {
    send_many_as(edge, admitted, user, group, bytes, 1).await
}

/// Returns the offset of the first message.
async fn send_many_as(
    edge: &Edge,
    admitted: &Admitted,
    user: &str,
    group: &str,
    bytes: usize,
    count: usize,
) -> Result<u64, Refused> {
    let asker = Some(Asker::new(user.into(), 0));
    let context = CallContext { internal: false, asker, ..CallContext::internal(3 * PATIENCE) };
    let (group, topic) = (GroupName::parse(group).expect("a name"), TopicName::parse(TOPIC).expect("a name"));
    let message = |_| Message {
        queue: Some(QueueId(0)),
        ..Message::new(topic.clone(), new_id(), vec![b'x'; bytes].into())
    };
    let messages = Arc::new((0..count).map(message).collect());
    let stored = edge
        .producer()
        .send_to(&context, &[admitted], &group, &topic, &messages, 0)
        .await?
        .expect("not moved");
    let StoredAs::Queue { offset, .. } = stored[0].place else { panic!("{stored:?}") };
    Ok(offset.get())
}

/// Node 1 hosts only `g`, which stores the rules, and node 2 only `h`.
fn two_groups_on_two_nodes() -> (Cluster, Operator) {
    let cluster = Cluster::start_with(2, |config| {
        config.groups[0].members = vec![1];
        config.groups.push(GroupEntry {
            id: 2,
            name: "h".to_owned(),
            members: vec![2],
            ..GroupEntry::default()
        });
    });
    let operator = Operator::at(&cluster.nodes[1]);
    operator.create(TOPIC, MessageType::Normal);
    (cluster, operator)
}

#[test]
fn a_rule_holds_for_both_protocols_and_through_a_failover_and_spares_retries() {
    let (mut cluster, _) = start(3, |_| {});
    let (at, mut remoting) = (cluster.follower(), connect(&cluster));
    let operator = Operator::at(&cluster.nodes[at]);
    operator.create(TOPIC, MessageType::Normal);
    operator.set(&cluster, rule("produce:topic:orders", "reject"));

    let first = operator.send(&large(TOPIC, "first")).expect("a full bucket");
    let throttled = operator.send_until_rejected();
    assert_eq!((throttled.rule.as_str(), throttled.detail.as_str()), ("produce:topic:orders", "1 bytes/s"));
    assert!(throttled.retry_after > Duration::from_secs(5_000) && !throttled.is_paced, "{throttled}");
    assert_eq!(operator.send(&large(TOPIC, "first")), Ok(first.clone()));
    operator.send(&large("other", "first")).expect("another topic");
    eventually("code 215", || {
        let header = to_queue(0, &[("UNIQ_KEY", &new_id())]);
        let response = remoting.call_with(request::SEND_MESSAGE, &header, vec![b'x'; 10_000].into());
        (response.code == response::FLOW_CONTROL).then_some(())
    });
    operator.usage(|usage| usage.rejected_requests >= 2 && usage.last_throttled == TOPIC);

    let leader = cluster.leader();
    cluster.nodes[leader].kill();
    let operator = Operator::at(&cluster.nodes[(leader + 1) % 3]);
    operator.send_until_rejected();
    assert_eq!(operator.send(&large(TOPIC, "first")), Ok(first));
    eventually("the rule to be deleted", || {
        operator
            .try_delete("produce:topic:orders")
            .err()
            .filter(|status| status.code() == tonic::Code::NotFound)
    });
    eventually("a send to pass", || operator.send(&large(TOPIC, "last")).ok());
}

#[test]
fn a_retry_among_concurrent_sends_that_a_quota_rejects_gets_its_first_result() {
    let (cluster, _) = start(1, |_| {});
    let operator = Operator::at(&cluster.nodes[0]);
    operator.create(TOPIC, MessageType::Normal);
    operator.set(&cluster, rule("produce:topic:orders", "reject"));
    let first = operator.send(&large(TOPIC, "first")).expect("a full bucket");
    // On one thread the client writes all requests at once.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    let client = runtime.block_on(Client::connect(&cluster.nodes[0].client_addr()));
    let sends = ["new", "first", "newer"].map(|id| client.try_send(vec![large(TOPIC, id)]));
    let responses: Vec<_> = runtime.block_on(join_all(sends)).into_iter().flatten().collect();
    let codes: Vec<Code> = responses.iter().map(|response| code(response.status.as_ref())).collect();
    assert_eq!(codes, [Code::TooManyRequests, Code::Ok, Code::TooManyRequests]);
    assert_eq!(responses[1].entries, [first]);
}

#[test]
fn the_leaders_of_two_broker_groups_share_one_quota() {
    let (cluster, operator) = two_groups_on_two_nodes();
    operator.set(&cluster, rule("produce:user:*", "reject"));
    let send = |user: &str, group: &str, bytes| {
        cluster.nodes[0]
            .at_edge(async |edge| send_as(edge, &edge.producer().admit_send()?, user, group, bytes).await)
    };
    for (user, first, second) in [("alice", "g", "h"), ("bob", "h", "g")] {
        send(user, first, 100_000).expect("a full bucket");
        // Its own sends leave the second group a debt of two seconds at most.
        eventually("the debt to reach the other broker group", || {
            let throttled = send(user, second, 1).err()?.throttled.expect("a rejection by the quota");
            (throttled.retry_after > Duration::from_secs(50_000)).then_some(())
        });
    }
    send("carol", "h", 100_000).expect("her own bucket");
    send("carol", "h", 1).expect_err("in debt");
    operator.usage(|usage| usage.last_throttled == "carol");
}

#[test]
fn paced_sends_free_their_admission_slots_keep_their_order_and_continue_when_the_rule_is_deleted() {
    let (cluster, operator) = two_groups_on_two_nodes();
    // The first broker group is led by the node that takes the sends; to the second they are forwarded.
    for (user, group) in [("alice", "g"), ("bob", "h")] {
        let key = format!("produce:user:{user}");
        operator.set(&cluster, wire::SetQuotaRequest { max_wait_ms: 30_000, ..rule(&key, "pace") });
        let (delete, deletes) = std::sync::mpsc::channel();
        let offsets = std::thread::scope(|scope| {
            let (operator, key) = (&operator, &key);
            scope.spawn(move || deletes.recv().map(|()| operator.try_delete(key).expect("deleted")));
            cluster.nodes[0].at_edge(async move |edge| {
                let slots = [(); 6].map(|()| edge.producer().admit_send().expect("a slot"));
                send_as(edge, &slots[0], user, group, 25).await.expect("a full bucket");
                let mut waiting = Vec::new();
                // The last becomes a batch record, which never waits for a shared entry.
                for (slot, count) in slots[1..].iter().zip([1, 1, 1, 1, 16]) {
                    let mut send = Box::pin(send_many_as(edge, slot, user, group, 1, count));
                    while !slot.is_released() {
                        let ended = tokio::time::timeout(Duration::from_millis(5), &mut send).await;
                        assert!(ended.is_err(), "the send was not paced: {ended:?}");
                    }
                    waiting.push(send);
                }
                let other = edge.producer().admit_send().expect("a slot");
                assert_eq!(send_as(edge, &other, "carol", group, 1).await, Ok(1));
                delete.send(()).expect("a thread that deletes the rule");
                join_all(waiting).await
            })
        });
        assert_eq!(offsets, [2, 3, 4, 5, 6].map(Ok));
    }
}

#[test]
fn pacing_holds_the_rate_uses_every_queue_and_loses_no_one_way_send() {
    let (cluster, _) = start(1, |_| {});
    let (node, operator) = (&cluster.nodes[0], Operator::at(&cluster.nodes[0]));
    let per_second = |key, messages_per_second, max_wait_ms| wire::SetQuotaRequest {
        messages_per_second,
        bytes_per_second: 0,
        burst_ms: 1,
        max_wait_ms,
        ..rule(key, "")
    };
    operator.set(&cluster, per_second("produce:topic:paced", 20, 0));
    let began = Instant::now();
    let offsets = (0..8).map(|_| operator.send(&message("paced", &new_id(), "body")).expect("paced").offset);
    assert_eq!(offsets.collect::<Vec<_>>(), [0, 0, 0, 0, 1, 1, 1, 1]);
    assert!(began.elapsed() >= Duration::from_millis(7 * 50));

    operator.create(TOPIC, MessageType::Normal);
    operator.set(&cluster, per_second("produce:topic:orders", 200, 50));
    let mut remoting = Wire::connect(&node.config.listen.remoting);
    for number in 0..100 {
        let frame = Frame::request(request::SEND_MESSAGE, number).with_body("body");
        let frame = frame.with_header(&to_queue(0, &[("UNIQ_KEY", &new_id())]));
        remoting.answer(&Frame { flag: frame.flag | Frame::FLAG_ONE_WAY, ..frame });
    }
    let end =
        || operator.runtime.block_on(operator.client.query_offset(TOPIC, pb::QueryOffsetPolicy::End, None));
    eventually("all one-way sends", || (end() == (Code::Ok, 100)).then_some(()));
}

#[test]
fn every_kind_of_send_counts_once_and_ending_a_transaction_does_not() {
    let (cluster, _) = start(1, |_| {});
    let operator = Operator::at(&cluster.nodes[0]);
    operator.set(&cluster, wire::SetQuotaRequest { burst_ms: 12_000, ..rule("produce:topic:*", "reject") });

    // Three of these bodies fit into the burst. The front joins the sends, and each is judged by itself.
    let headers: Vec<_> = (0..30).map(|_| to_queue(0, &[("UNIQ_KEY", &new_id())])).collect();
    let responses = Wire::connect(&cluster.nodes[0].config.listen.remoting)
        .call_together(request::SEND_MESSAGE, &headers);
    let count = |code| responses.iter().filter(|response| response.code == code).count();
    let (stored, rejected) = (count(response::SUCCESS), count(response::FLOW_CONTROL));
    assert!(stored >= 3 && rejected > 0 && stored + rejected == 30, "{stored} stored, {rejected} rejected");
    assert_eq!(operator.usage(|_| true).rejected_requests, rejected as u64);

    let mut half = None;
    for kind in [MessageType::Delay, MessageType::Fifo, MessageType::Transaction] {
        let topic = kind.as_str_name();
        operator.create(topic, kind);
        let of_kind = |id| {
            let mut message = large(topic, id);
            let system = message.system_properties.as_mut().expect("system properties");
            system.message_type = kind.into();
            system.message_group = (kind == MessageType::Fifo).then(|| "account".to_owned());
            system.delivery_timestamp = system.born_timestamp.filter(|_| kind == MessageType::Delay);
            message
        };
        half = Some(operator.send(&of_kind("first")).expect("a full bucket"));
        operator.send(&of_kind("second")).expect_err(topic);
        operator.send(&of_kind("first")).expect("a retry");
    }
    let commit = pb::EndTransactionRequest {
        topic: Some(resource(MessageType::Transaction.as_str_name())),
        transaction_id: half.expect("a half message").transaction_id,
        resolution: pb::TransactionResolution::Commit.into(),
        ..Default::default()
    };
    let ended = operator
        .runtime
        .block_on(operator.client.stub().end_transaction(operator.client.request(commit, PATIENCE)));
    assert_eq!(code(ended.expect("a response").into_inner().status.as_ref()), Code::Ok);

    // The second topic rejects the batch, so the first one is not charged.
    let batch = vec![large("fresh", "a"), large(TOPIC, "b")];
    let response = operator.runtime.block_on(operator.client.try_batch(batch)).expect("a response");
    assert_eq!(code(response.status.as_ref()), Code::TooManyRequests);
    operator.send(&large("fresh", "a")).expect("a full bucket");
}

#[test]
fn a_packed_send_over_its_quota_is_rejected_and_counted_as_throttled() {
    let (cluster, _) = start(1, |_| {});
    let operator = Operator::at(&cluster.nodes[0]);
    operator.set(&cluster, rule(&format!("produce:topic:{TOPIC}"), "reject"));
    let send = |name: &str| {
        let messages = (0..20).map(|row| message(TOPIC, &format!("{name}-{row}"), "body")).collect();
        let response = operator.runtime.block_on(operator.client.try_send(messages)).expect("a response");
        assert_eq!(response.entries[19].message_id, format!("{name}-19"));
        code(response.status.as_ref())
    };
    assert_eq!(["first", "second", "first"].map(send), [Code::Ok, Code::TooManyRequests, Code::Ok]);
    let metrics = cluster.nodes[0].http("/metrics").1;
    let count = |outcome: &str| {
        let is_series =
            |line: &&str| ["_count{", "\"send_message\"", outcome].iter().all(|part| line.contains(part));
        metrics.lines().find(is_series).and_then(|line| line.rsplit(' ').next())
    };
    assert_eq!([count("\"success\""), count("\"throttled\"")], [Some("2"), Some("1")]);
}

#[test]
fn throttled_consumers_get_smaller_batches_and_can_acknowledge() {
    let cluster = Cluster::start_with(1, |config| config.topics.default_queues = 1);
    let operator = Operator::at(&cluster.nodes[0]);
    for _ in 0..3 {
        operator.send(&large(TOPIC, &new_id())).expect("no quota");
    }
    operator.set(&cluster, rule("consume:group:*", ""));
    operator.set(
        &cluster,
        wire::SetQuotaRequest {
            bytes_per_second: 0,
            messages_per_second: 1_000,
            ..rule("consume:group:fast", "")
        },
    );
    let (runtime, client) = (&operator.runtime, &operator.client);
    let receive = |group, poll| {
        let invisible = Duration::from_secs(3_600);
        runtime.block_on(client.receive(TOPIC, group, Receive { poll, invisible, ..Receive::default() })).1
    };
    let received = receive("slow", PATIENCE);
    assert_eq!(received.len(), 1);
    assert_eq!(receive("slow", Duration::ZERO), []);
    assert_eq!(runtime.block_on(client.ack(TOPIC, "slow", &received[0])), Code::Ok);
    assert_eq!(receive("fast", PATIENCE).len(), 3);
    let pull = |offset, poll| {
        runtime.block_on(client.pull(TOPIC, "puller", Pull { offset, poll, ..Pull::default() }))
    };
    assert_eq!(pull(0, Duration::ZERO).1.len(), 1);

    let paced = operator.usage(|_| true).paced_requests;
    std::thread::scope(|scope| {
        let (received, pulled) =
            (scope.spawn(|| receive("slow", PATIENCE)), scope.spawn(|| pull(1, PATIENCE)));
        operator.usage(|usage| usage.paced_requests >= paced + 2);
        operator.try_delete("consume:group:*").expect("deleted");
        assert_eq!(received.join().expect("a receive").len(), 2);
        assert_eq!(pulled.join().expect("a pull").1.len(), 2);
    });
}

#[test]
fn rules_are_validated_audited_and_kept_through_a_restart() {
    let mut cluster = Cluster::start(1);
    let operator = Operator::at(&cluster.nodes[0]);
    let legal = || rule("produce:topic:orders", "");
    for (request, error) in [
        (
            wire::SetQuotaRequest { bytes_per_second: 0, ..legal() },
            "at least 1 unless bytes_per_second is set",
        ),
        (
            wire::SetQuotaRequest { burst_ms: 60_001, ..legal() },
            "burst_ms is \"60001\"; it must be at most 60000",
        ),
        (wire::SetQuotaRequest { max_wait_ms: 5, ..rule("produce:user:a", "reject") }, "max_wait_ms"),
        (wire::SetQuotaRequest { scope: "group".to_owned(), ..legal() }, "user or topic"),
        (rule("consume:group:a", "reject"), "pace in a consume rule"),
        (rule("produce:topic:ord*", ""), "ord*"),
        (rule("produce:user:a", "drop"), "pace or reject"),
    ] {
        let status = operator.try_set(request).expect_err(error);
        assert!(
            status.code() == tonic::Code::InvalidArgument && status.message().contains(error),
            "{status}"
        );
    }
    let set = operator.try_set(legal()).expect("stored");
    assert_eq!(
        set.quota.map(|quota| (quota.mode, quota.burst_ms, quota.max_wait_ms)),
        Some(("pace".to_owned(), 250, 2_000))
    );
    operator.try_set(wire::SetQuotaRequest { bytes_per_second: 2, ..legal() }).expect("replaced");
    let audit =
        operator.runtime.block_on(operator.admin.clone().list_audit(wire::ListAuditRequest::default()));
    let newest = audit.expect("the audit log").into_inner().records.remove(0).deed.expect("an event").what;
    let event = AuditEvent::parse(&newest).expect("a structured event").to_string();
    assert_eq!(event, "set quota rule=produce:topic:orders; bytes_per_second: 1 -> 2");
    let warnings = operator.try_set(rule("consume:user:alice", "")).expect("stored").warnings;
    assert!(warnings[0].contains("access.mode is disabled"), "{warnings:?}");

    cluster.nodes[0].shut_down();
    cluster.nodes[0].start();
    assert!(Operator::at(&cluster.nodes[0]).send_until_rejected().is_paced, "the wait would be too long");
}
