//! Slow local transactions of RocketMQ 4 producers: the first check, conflicting ends, and an operator's remedies.

use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::resolve_transaction_request::Action;
use ledgermq_proto::admin::transaction_conflict::Kind;
use ledgermq_proto::admin::{
    ListTransactionConflictsRequest, ListTransactionsRequest, ResolveTransactionRequest,
    ShowTransactionRequest, TransactionConflict,
};
use ledgermq_remoting::bodies::{Body as _, Heartbeat, ProducerData};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::headers::{EndTransactionRequest, ResumeChecksRequest, SendAnswer};
use ledgermq_remoting::record::{OffsetId, Record};
use tonic::transport::Channel;

use crate::remoting::{Nothing, Wire, start};
use crate::remoting_messages::{bodies, connect, records_of, stored, to_queue};
use crate::remoting_queries::{by_key, query};
use crate::support::{Cluster, admin, eventually};

const COMMIT: i32 = 8;
const ROLLBACK: i32 = 12;
const HOUR_MS: u64 = 3_600_000;

pub fn operator<T>(cluster: &Cluster, node: usize, work: impl AsyncFnOnce(AdminClient<Channel>) -> T) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(async { work(admin(cluster, node).await).await })
}

fn send_half(wire: &mut Wire, id: &str, immunity_s: &str) -> SendAnswer {
    let properties = [
        ("UNIQ_KEY", id),
        ("KEYS", "order"),
        ("TRAN_MSG", "true"),
        ("PGROUP", "writers"),
        ("CHECK_IMMUNITY_TIME_IN_SECONDS", immunity_s),
    ];
    stored(&wire.call_with(request::SEND_MESSAGE, &to_queue(1, &properties), id.to_owned().into()))
}

fn end(sent: &SendAnswer, id: &str, outcome: i32, is_from_check: bool) -> EndTransactionRequest {
    EndTransactionRequest {
        producer_group: "writers".to_owned(),
        queue_offset: sent.queue_offset,
        physical_offset: sent.message_id.parse::<OffsetId>().expect("an offset id").physical_offset,
        outcome,
        is_from_check: Some(is_from_check),
        message_id: Some(id.to_owned()),
        ..EndTransactionRequest::default()
    }
}

/// A connection that receives the checks of the producer group.
fn checker(cluster: &Cluster) -> Wire {
    let mut wire = connect(cluster);
    let producers = vec![ProducerData { group_name: "writers".to_owned() }];
    let heartbeat =
        Heartbeat { client_id: "checker".to_owned(), producer_data_set: producers, ..Heartbeat::default() };
    assert_eq!(wire.call_with(request::HEART_BEAT, &Nothing, heartbeat.write()).code, response::SUCCESS);
    wire
}

fn next_check(checker: &mut Wire) -> Record {
    let check = checker.receive().expect("a check");
    assert_eq!(check.code, request::CHECK_TRANSACTION_STATE);
    records_of(&check).remove(0)
}

fn conflicts(cluster: &Cluster, node: usize) -> Vec<TransactionConflict> {
    operator(cluster, node, async |mut admin| {
        let (mut all, mut request) =
            (Vec::new(), ListTransactionConflictsRequest { max: 2, ..Default::default() });
        loop {
            let page = admin.list_transaction_conflicts(request.clone()).await.expect("listed").into_inner();
            all.extend(page.conflicts);
            if page.next.is_empty() {
                return all;
            }
            request.after = page.next;
        }
    })
}

fn metric(cluster: &Cluster, node: usize, name: &str, kind: &str) -> Option<u64> {
    let text = cluster.nodes[node].http("/metrics").1;
    let line = text.lines().find(|line| line.starts_with(name) && line.contains(kind))?;
    line.rsplit(' ').next()?.parse().ok()
}

#[test]
fn the_first_check_waits_while_the_sender_is_connected_unless_it_sets_an_immunity_time() {
    let (cluster, _) = start(3, |config| {
        config.transactions.timeout_ms = 200;
        config.transactions.connected_timeout_ms = HOUR_MS;
        config.transactions.check_interval_ms = HOUR_MS;
    });
    let (mut checker, mut sender, mut other) = (checker(&cluster), connect(&cluster), connect(&cluster));
    send_half(&mut other, "other", "");
    let slow = send_half(&mut sender, "slow", "");
    send_half(&mut sender, "immune", "1");
    assert_eq!(next_check(&mut checker).body, "immune", "the older half messages wait for their senders");
    drop(sender);
    let check = next_check(&mut checker);
    assert_eq!((&*check.body, check.queue_id), (b"slow".as_slice(), 1));
    assert_eq!(check.properties.get("TRANSACTION_CHECK_TIMES"), Some("1"));

    assert_eq!(
        other.call(request::END_TRANSACTION, &end(&slow, "slow", COMMIT, true)).code,
        response::SUCCESS
    );
    let committed = query(&mut other, &by_key("orders", "order"));
    assert_eq!(bodies(&committed), ["slow"]);
    assert_eq!(committed[0].properties.get("TRANSACTION_CHECK_TIMES"), Some("1"));
}

#[test]
fn conflicting_ends_are_listed_through_a_failover_and_an_operator_publishes_the_message_once() {
    let (mut cluster, _) = start(3, |_| {});
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let mut wire = connect(&cluster);
    let [lost, extra] = ["lost", "extra"].map(|id| send_half(&mut wire, id, ""));
    for (end, is_accepted) in [
        (end(&lost, "lost", ROLLBACK, true), true),
        (end(&lost, "lost", COMMIT, false), false),
        (end(&lost, "lost", COMMIT, false), false),
        (end(&extra, "extra", COMMIT, false), true),
        (end(&extra, "extra", ROLLBACK, true), false),
        (end(&extra, "invented", COMMIT, false), false),
    ] {
        assert_eq!(
            wire.call(request::END_TRANSACTION, &end).code == response::SUCCESS,
            is_accepted,
            "{end:?}"
        );
    }
    for kind in ["commit_after_rollback", "rollback_after_commit", "unknown_transaction"] {
        assert_eq!(metric(&cluster, leader, "ledgermq_transaction_conflicts_total", kind), Some(1), "{kind}");
        assert_eq!(
            metric(&cluster, leader, "ledgermq_transaction_conflicts_listed", kind),
            Some(1),
            "{kind}"
        );
    }

    cluster.nodes[leader].kill();
    let mut listed = conflicts(&cluster, follower);
    listed.sort_by_key(|conflict| conflict.kind);
    let summary: Vec<_> =
        listed.iter().map(|of| (of.kind(), of.message_id.as_str(), of.publishable)).collect();
    let expected = [
        (Kind::CommitAfterRollback, "lost", true),
        (Kind::RollbackAfterCommit, "extra", false),
        (Kind::UnknownTransaction, "", false),
    ];
    assert_eq!(summary, expected);
    assert_eq!(bodies(&query(&mut wire, &by_key("orders", "order"))), ["extra"]);
    operator(&cluster, follower, async |mut admin| {
        let show = ShowTransactionRequest { transaction_id: listed[0].transaction_id.clone() };
        let shown = admin.show_transaction(show).await.expect("shown").into_inner();
        assert_eq!(shown.message.expect("the rolled-back message").body, "lost");
        for (conflict, action, expected) in [
            (0, Action::Publish, Ok(true)),
            (0, Action::Publish, Ok(false)),
            (2, Action::Publish, Err(tonic::Code::FailedPrecondition)),
            (1, Action::Dismiss, Ok(true)),
            (2, Action::Dismiss, Ok(true)),
        ] {
            let transaction_id = listed[conflict].transaction_id.clone();
            let resolved = admin
                .resolve_transaction(ResolveTransactionRequest { transaction_id, action: action.into() })
                .await;
            assert_eq!(resolved.map(|it| it.into_inner().changed).map_err(|status| status.code()), expected);
        }
    });
    assert_eq!(
        wire.call(request::END_TRANSACTION, &end(&lost, "lost", COMMIT, false)).code,
        response::SUCCESS
    );
    assert_eq!(bodies(&query(&mut wire, &by_key("orders", "order"))), ["extra", "lost"]);
    assert_eq!(conflicts(&cluster, follower), []);
}

#[test]
fn a_parked_half_message_is_found_and_its_checks_are_resumed() {
    let (cluster, _) = start(3, |config| {
        config.transactions.timeout_ms = 100;
        config.transactions.check_interval_ms = 100;
        config.transactions.checks_max = 1;
    });
    let (mut checker, mut wire) = (checker(&cluster), connect(&cluster));
    let sent = send_half(&mut wire, "parked", "0");
    assert_eq!(next_check(&mut checker).properties.get("TRANSACTION_CHECK_TIMES"), Some("1"));
    let parked = eventually("the transaction is parked", || {
        query(&mut wire, &by_key("TRANS_CHECK_MAX_TIME_TOPIC", "order")).pop()
    });
    assert_eq!((parked.topic.as_str(), &*parked.body), ("TRANS_CHECK_MAX_TIME_TOPIC", b"parked".as_slice()));
    let resume = ResumeChecksRequest { message_id: sent.message_id.clone() };
    assert_eq!(wire.call(request::RESUME_CHECK_HALF_MESSAGE, &resume).code, response::SUCCESS);
    assert_eq!(next_check(&mut checker).properties.get("TRANSACTION_CHECK_TIMES"), Some("1"));

    assert_eq!(
        wire.call(request::END_TRANSACTION, &end(&sent, "parked", ROLLBACK, true)).code,
        response::SUCCESS
    );
    assert_eq!(wire.call(request::RESUME_CHECK_HALF_MESSAGE, &resume).code, response::SYSTEM_ERROR);
    let open = operator(&cluster, 0, async |mut admin| {
        admin.list_transactions(ListTransactionsRequest::default()).await
    });
    assert_eq!(open.expect("listed").into_inner().transactions, [], "a decided transaction stays decided");
    assert_eq!(bodies(&query(&mut wire, &by_key("RMQ_SYS_TRANS_HALF_TOPIC", "order"))), ["parked"]);
}

#[test]
fn a_rolled_back_message_is_sent_again_on_another_connection() {
    let (cluster, _) = start(3, |_| {});
    for outcome in [ROLLBACK, COMMIT] {
        let mut wire = connect(&cluster);
        let sent = send_half(&mut wire, "again", "");
        assert_eq!(
            wire.call(request::END_TRANSACTION, &end(&sent, "again", outcome, false)).code,
            response::SUCCESS
        );
    }
    assert_eq!(bodies(&query(&mut connect(&cluster), &by_key("orders", "order"))), ["again"]);
}
