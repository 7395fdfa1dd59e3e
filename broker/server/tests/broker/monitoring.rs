//! The monitoring calls, over two broker groups and while one of them is unavailable.

use std::time::Duration;

use ledgermq_broker::config::GroupEntry;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::{self as wire, ConsumerGroupOrder, Severity, TopicOrder};
use ledgermq_proto::rocketmq::{Code, MessageType};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::delayed::delayed_by;
use crate::support::client::{Receive, handle, id, message, tagged};
use crate::support::{Client, Cluster, PATIENCE, admin, stop};

type Admin = AdminClient<Channel>;

/// Repeats a call until every broker group has responded: one that is slow counts as unavailable.
macro_rules! complete {
    ($admin:ident.$method:ident($request:expr)) => {
        until(stringify!($method), async || {
            let response = $admin.clone().$method($request).await.expect(stringify!($method)).into_inner();
            response.unavailable.is_empty().then_some(response)
        })
        .await
    };
}

async fn until<T>(what: &str, mut ask: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + 2 * PATIENCE;
    loop {
        if let Some(found) = ask().await {
            return found;
        }
        assert!(Instant::now() < deadline, "waited in vain for {what}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// Group `g` on all nodes, and group `h` on the last one.
async fn start(nodes: usize) -> (Cluster, Client, Admin) {
    let start = move || {
        Cluster::start_with(nodes, |config| {
            config.topics.auto_create = false;
            let members = vec![nodes as u64];
            config.groups.push(GroupEntry { id: 2, name: "h".to_owned(), members, ..GroupEntry::default() });
        })
    };
    let cluster = spawn_blocking(start).await.expect("a cluster");
    let (client, admin) = (Client::connect(&cluster.nodes[0].client_addr()).await, admin(&cluster, 0).await);
    (cluster, client.named("consumer-7"), admin)
}

/// With one queue in each of `groups`, or in all.
async fn create(admin: &Admin, name: &str, message_type: MessageType, groups: &[&str]) {
    let groups = groups.iter().map(ToString::to_string).collect();
    let request = wire::CreateTopicRequest {
        name: name.to_owned(),
        queues: 1,
        message_type: message_type.into(),
        groups,
    };
    admin.clone().create_topic(request).await.expect("created");
}

async fn backlog(admin: &Admin, topic: &str, consumer_group: &str) -> Result<(u64, u64, u32), tonic::Code> {
    let request =
        wire::ShowBacklogRequest { topic: topic.to_owned(), consumer_group: consumer_group.to_owned() };
    let backlog = admin.clone().show_backlog(request).await.map_err(|status| status.code())?.into_inner();
    Ok((backlog.ready, backlog.in_flight, backlog.queues))
}

async fn explain(admin: &Admin, topic: &str, message_id: &str, consumer_group: &str) -> String {
    let [topic, message_id, consumer_group] = [topic, message_id, consumer_group].map(str::to_owned);
    let request = wire::WhyRequest { topic, message_id, consumer_group };
    complete!(admin.explain_message(request.clone())).explanation.expect("an explanation").code
}

fn lag(lag: Option<wire::Lag>) -> (u64, u64) {
    lag.map(|lag| (lag.ready, lag.in_flight)).expect("a lag")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lag_counts_leases_offsets_and_the_broker_groups_where_a_consumer_group_has_never_consumed() {
    let (cluster, client, admin) = start(1).await;
    create(&admin, "Orders", MessageType::Normal, &[]).await;
    create(&admin, "payments", MessageType::Normal, &["g"]).await;
    create(&admin, "unused", MessageType::Normal, &["h"]).await;
    for number in 0..20 {
        client.send(message("Orders", &format!("order-{number}"), "body")).await;
    }
    for (id, tag) in [("other", "b"), ("paid", "a"), ("poison", "a"), ("held", "a"), ("next", "a")] {
        client.send(tagged("payments", id, tag)).await;
    }
    assert_eq!(backlog(&admin, "Orders", "new").await, Ok((20, 0, 2)));
    assert_eq!(backlog(&admin, "missing", "new").await, Err(tonic::Code::NotFound));

    // `reports` commits an offset in `g`, and `h` does not know the consumer group.
    assert_eq!(client.update_offset("Orders", "reports", 1).await, Code::Ok);
    let three =
        Receive { batch: 3, tags: Some("a".to_owned()), invisible: 4 * PATIENCE, ..Receive::default() };
    let (_, leased) = client.receive("payments", "billing", three).await;
    assert_eq!(leased.iter().map(id).collect::<Vec<_>>(), ["paid", "poison", "held"]);
    assert_eq!(client.ack("payments", "billing", &leased[0]).await, Code::Ok);
    assert_eq!(client.forward("payments", "billing", handle(&leased[1]), "poison").await, Code::Ok);
    assert_eq!(backlog(&admin, "Orders", "reports").await, Ok((19, 0, 2)));
    assert_eq!(backlog(&admin, "payments", "billing").await, Ok((1, 1, 1)));

    let groups = async |order: ConsumerGroupOrder, topic: &str| {
        let request = wire::ListConsumerGroupStatsRequest {
            order: order.into(),
            topic: topic.to_owned(),
            ..Default::default()
        };
        let groups = complete!(admin.list_consumer_group_stats(request.clone())).consumer_groups.into_iter();
        groups.map(|group| (group.name, lag(group.lag), group.dead_letters)).collect::<Vec<_>>()
    };
    let (billing, reports) = (("billing".to_owned(), (1, 1), 1), ("reports".to_owned(), (19, 0), 0));
    assert_eq!(groups(ConsumerGroupOrder::Lag, "").await, [reports.clone(), billing.clone()]);
    assert_eq!(groups(ConsumerGroupOrder::Name, "Orders").await, [reports]);
    assert_eq!(groups(ConsumerGroupOrder::DeadLetters, "").await, [billing]);
    let request =
        wire::ShowConsumerLagRequest { consumer_group: "reports".to_owned(), topic: "Orders".to_owned() };
    let shown = complete!(admin.show_consumer_lag(request.clone()));
    let queues: Vec<_> = shown.queues.iter().map(|queue| (queue.group.as_str(), queue.offset)).collect();
    assert_eq!(queues, [("g", 1), ("h", 0)]);
    assert!(shown.topics[0].lag.is_some_and(|lag| lag.ready == 19 && lag.age_ms > 0), "{shown:?}");

    let topics = async |order: TopicOrder, search: &str| {
        let (order, search) = (order.into(), search.to_owned());
        let mut request =
            wire::ListTopicStatsRequest { order, search, hide_internal: true, max: 2, after: String::new() };
        let mut rows = Vec::new();
        loop {
            let page = complete!(admin.list_topic_stats(request.clone()));
            rows.extend(page.topics.iter().map(|of| format!("{} {} {}", of.name, of.messages, of.max_lag)));
            if page.next.is_empty() {
                assert_eq!(page.total, rows.len() as u64);
                return rows;
            }
            request.after = page.next;
        }
    };
    for order in [TopicOrder::Name, TopicOrder::Messages, TopicOrder::Lag] {
        assert_eq!(topics(order, "").await, ["Orders 20 19", "payments 5 2", "unused 0 0"], "{order:?}");
    }
    assert_eq!(topics(TopicOrder::Name, "oRD").await, ["Orders 20 19"]);

    for (id, consumer_group, code) in [
        ("other", "billing", "filtered_out"),
        ("paid", "billing", "acknowledged"),
        ("poison", "billing", "dead_lettered"),
        ("held", "billing", "in_flight"),
        ("next", "billing", "waiting"),
        ("next", "reports", "no_consumers"),
        ("next", "new", "group_unknown"),
        ("never sent", "billing", "not_stored"),
    ] {
        assert_eq!(explain(&admin, "payments", id, consumer_group).await, code, "{id}");
    }
    let trace = wire::TraceMessageRequest { message_id: "poison".to_owned(), ..Default::default() };
    let events = admin.clone().show_timeline(trace).await.expect("a timeline").into_inner().events;
    let codes: Vec<&str> = events.iter().map(|event| event.code.as_str()).collect();
    assert_eq!(codes, ["stored", "delivered", "forwarded_to_dead_letters"]);

    let request = wire::ListNewestMessagesRequest { topic: "payments".to_owned(), max: 2, body_bytes_max: 3 };
    let newest = complete!(admin.list_newest_messages(request.clone())).messages;
    let newest: Vec<_> =
        newest.iter().map(|of| (of.message_id.as_str(), &of.body[..], of.body_bytes)).collect();
    assert_eq!(newest, [("next", &b"nex"[..], 4), ("held", &b"hel"[..], 4)]);

    let redrive = wire::RedriveDeadLettersRequest {
        consumer_group: "billing".to_owned(),
        group: "g".to_owned(),
        offsets: vec![0],
    };
    admin.clone().redrive_dead_letters(redrive).await.expect("redriven");
    assert_eq!(groups(ConsumerGroupOrder::DeadLetters, "").await, []);
    assert_eq!(groups(ConsumerGroupOrder::Name, "").await.len(), 2, "the broker's own group is not listed");
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn timers_of_all_broker_groups_are_listed_by_time_and_can_be_recalled() {
    let (cluster, client, admin) = start(1).await;
    for topic in ["later", "other"] {
        create(&admin, topic, MessageType::Delay, &[]).await;
    }
    for hours in (1..=9).rev() {
        let topic = if hours == 5 { "other" } else { "later" };
        let sent = client.try_send(vec![delayed_by(topic, &hours.to_string(), hours * 3_600_000)]).await;
        assert_eq!(sent.expect("a response").entries.len(), 1);
    }
    let list = async |topic: &str| {
        let mut request = wire::ListTimersRequest { topic: topic.to_owned(), max: 2, ..Default::default() };
        let mut timers = Vec::new();
        loop {
            let page = complete!(admin.list_timers(request.clone()));
            timers.extend(page.timers);
            if page.next.is_empty() {
                return timers;
            }
            request.after = page.next;
        }
    };
    let ids =
        |timers: &[wire::Timer]| timers.iter().map(|timer| timer.message_id.as_str()).collect::<String>();
    let all = list("").await;
    assert_eq!(ids(&all), "123456789");
    assert!(all.iter().any(|timer| timer.group == "g") && all.iter().any(|timer| timer.group == "h"));
    assert_eq!(explain(&admin, "later", "3", "billing").await, "delayed");
    assert_eq!(client.recall("later", &all[2].recall_handle).await.message_id, "3");
    assert_eq!(explain(&admin, "later", "3", "billing").await, "recalled");
    assert_eq!(ids(&list("later").await), "1246789");
    stop(cluster).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_survives_its_leader_and_a_broker_group_without_one_spoils_only_its_own_rows() {
    let (mut cluster, client, admin) = start(3).await;
    create(&admin, "kept", MessageType::Normal, &["g"]).await;
    create(&admin, "both", MessageType::Normal, &[]).await;
    let transfer =
        wire::TransferLeadershipRequest { group: "g".to_owned(), node: 3, only_by_this_node: false };
    until("node 3 to lead", async || admin.clone().transfer_leadership(transfer.clone()).await.ok()).await;
    let history = async || {
        let request = wire::ShowHistoryRequest { topic: "kept".to_owned(), ..Default::default() };
        admin.clone().show_history(request).await.expect("a history").into_inner()
    };
    let mut sent = 0;
    let busy = until("a sample with traffic", async || {
        sent += 1;
        client.send(message("kept", &format!("id-{sent}"), "0123456789")).await;
        client.receive("kept", "billing", Receive { invisible: 4 * PATIENCE, ..Receive::default() }).await;
        let is_busy = |rates: wire::Rates| rates.messages_in > 0.0 && rates.messages_out > 0.0;
        history().await.points.into_iter().find(|point| point.lag > 0 && point.rates.is_some_and(is_busy))
    })
    .await;
    let rates = busy.rates.expect("rates");
    assert_eq!(
        [rates.bytes_in / rates.messages_in, rates.bytes_out / rates.messages_out].map(f64::round),
        [10.0; 2]
    );

    let elsewhere = crate::support::admin(&cluster, 1).await;
    let search = wire::ListClientsRequest { search: "BILLING".to_owned(), ..Default::default() };
    let listed = until("the client of node 1", async || {
        elsewhere.clone().list_clients(search.clone()).await.expect("clients").into_inner().clients.pop()
    })
    .await;
    assert_eq!(
        (listed.client_id.as_str(), listed.protocol.as_str(), listed.connections[0].node),
        ("consumer-7", "grpc", 1)
    );

    let has_copy = |node: usize| cluster.nodes[node].hosted().history().newest_ms() >= busy.at_ms;
    until("the followers to copy the sample", async || (has_copy(0) && has_copy(1)).then_some(())).await;
    cluster = spawn_blocking(move || {
        cluster.nodes[2].kill();
        cluster
    })
    .await
    .expect("the end of a node");

    let lacks_only_h =
        |unavailable: &[wire::UnavailableGroup]| matches!(unavailable, [only] if only.group == "h");
    let survived =
        until("a new leader", async || Some(history().await).filter(|of| lacks_only_h(&of.unavailable)));
    let survived = survived.await.points.into_iter().find(|point| point.at_ms == busy.at_ms);
    assert_eq!(survived, Some(wire::HistoryPoint { partial: true, ..busy }));
    let topics = until("the topics of g", async || {
        let page = admin.clone().list_topic_stats(wire::ListTopicStatsRequest::default()).await;
        Some(page.expect("a page").into_inner()).filter(|page| lacks_only_h(&page.unavailable))
    });
    let health = until("the verdict", async || {
        let report = admin.clone().check_health(wire::CheckHealthRequest::default()).await;
        let report = report.expect("a report").into_inner();
        let found: Vec<_> =
            report.findings.iter().map(|of| (of.code.as_str(), of.group.as_str(), of.node)).collect();
        let expected = [("no_leader", "h", 0), ("node_unreachable", "", 3), ("redundancy_lost", "g", 0)];
        found.starts_with(&expected).then(|| report.verdict())
    });
    let of_both = wire::ShowBacklogRequest { topic: "both".to_owned(), consumer_group: "billing".to_owned() };
    let (mut scaler, of_both) = (admin.clone(), client.request(of_both, Duration::from_secs(2)));
    let (topics, verdict, partial_sum) = tokio::join!(topics, health, scaler.show_backlog(of_both));
    let partial_sum = partial_sum.map_err(|status| status.code());
    let rows: Vec<_> =
        topics.topics.iter().map(|of| (of.name.as_str(), of.groups.concat(), of.messages)).collect();
    assert_eq!(rows, [("both", "g".to_owned(), 0), ("kept", "g".to_owned(), sent)]);
    assert_eq!(verdict, Severity::Critical);
    assert!(
        matches!(partial_sum, Err(tonic::Code::DeadlineExceeded | tonic::Code::Cancelled)),
        "{partial_sum:?}"
    );
    stop(cluster).await;
}
