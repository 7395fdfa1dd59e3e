//! A replica that has not been let in yet, spoken to by a leader that this test plays: node 2 has lost its
//! directory, and the log it receives begins with a membership of its predecessor alone.

use std::time::Instant;

use ledgermq_proto::raft::raft_peer_client::RaftPeerClient;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::TcpIncoming;

use super::*;

const PREDECESSOR: ReplicaId = ReplicaId(55);
/// Some of the longest election timeouts.
const NO_ELECTION_FOR: Duration = Duration::from_millis(1_500);

/// Node 2 alone, by the name of `replica`.
fn alone(replica: ReplicaId) -> StoredMembership {
    let node = Node { addr: nobodys_address(), replica };
    let membership = Membership::new(vec![[2].into()], BTreeMap::from([(2, node)])).expect("valid");
    StoredMembership::new(Some(log_id(EntryId::default())), membership)
}

/// Node 2 alone, in the bytes of before replicas had ids.
fn alone_in_version_1() -> Bytes {
    let address = nobodys_address();
    let mut encoded = vec![1, 1, 1, 0, 2, 0, 0, 0, 0, 0, 0, 0, 1, 0, 2, 0, 0, 0, 0, 0, 0, 0];
    encoded.extend([address.len() as u8, 0]);
    encoded.extend(address.as_bytes());
    encoded.into()
}

async fn node_2(directory: &Path, replica: ReplicaId) -> (Group, PeerServer) {
    follower(directory, replica, Arc::new(RealDisk), Arc::default()).await
}

/// A sole voter waits for the peers that its owner names.
fn forget_peers(group: &Group) {
    group.set_members(members().into_iter().filter(|member| member.node == group.node()).collect());
}

/// By the timer, by the suspicion that its leader is gone (nobody answers at that one's address), by a trigger
/// with and without a pre-vote, and by a leader that hands over to it. Nor does it vote as its predecessor.
async fn assert_never_stands(group: &Group, server: &PeerServer, after: &str) {
    let port = group.port();
    let term = Term(1);
    let heard = tokio::time::timeout(Duration::from_secs(20), async {
        group.leadership().wait_for(|now| now.term == term).await.map(|_| ())
    });
    heard.await.expect("it hears of the leader").expect("it runs");
    let candidate = proto::VoteRequest {
        to: Some(Address { replica: PREDECESSOR, ..port.address }.into()),
        ballot: Some(proto::Ballot { term: 9, node: 1, committed: false }),
        ..proto::VoteRequest::default()
    };
    let refused = server.vote(Request::new(candidate)).await.expect_err("it is another replica");
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition, "after {after}: {refused}");
    let until = Instant::now() + NO_ELECTION_FOR;
    while Instant::now() < until {
        for with_pre_vote in [true, false] {
            port.raft.trigger().elect(with_pre_vote).await.expect("runs");
        }
        let last = group.status().last.map(|index| proto::EntryId { term: 1, index: index.get() });
        let transfer = proto::TransferLeaderRequest {
            to: Some(port.address.into()),
            from_leader: Some(proto::Ballot { term: term.get(), node: 1, committed: true }),
            to_node: 2,
            last,
        };
        let answer = server.transfer_leader(Request::new(transfer)).await.expect("answered").into_inner();
        assert!(answer.refusal.contains("is a learner"), "after {after}: {answer:?}");
        let status = group.status();
        assert!(!status.is_voter && !status.is_leader, "after {after}: {status:?}");
        assert_eq!(status.term, term, "after {after} it stood for election");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_membership_of_its_predecessor_alone_makes_no_replica_a_leader() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let encoded = membership::encode(alone(PREDECESSOR).membership());
    let log = leaders_log(&directory.path().join("leader"), encoded).await;
    let own = directory.path().join("own");

    let (group, server) = node_2(&own, REPLICA).await;
    let append = append_of_the_tail(&log, group.port().address, TAIL).await;
    server.heartbeat(Request::new(append)).await.expect("answered");
    assert_never_stands(&group, &server, "an append").await;
    group.shutdown().await;
    drop((group, server));

    let (group, server) = node_2(&own, REPLICA).await;
    assert_never_stands(&group, &server, "a restart").await;
    let boundary = log.boundary_at(LogIndex(INSIDE)).expect("readable").expect("present");
    let port = group.port();
    let snapshot =
        leaders_snapshot(&directory.path().join("snapshots-of-the-leader"), boundary, alone(PREDECESSOR));
    let received = received(&port, &snapshot);
    install(&port, Vote::new_committed(1, 1), received).await.expect("installed");
    assert_eq!(group.status().applied, Some(LogIndex(INSIDE)));
    assert_never_stands(&group, &server, "a snapshot").await;
    drop(port);
    group.shutdown().await;
    drop((group, server));

    let (group, server) = node_2(&own, REPLICA).await;
    assert_never_stands(&group, &server, "a restart behind a snapshot").await;
    group.shutdown().await;
}

/// Nobody has to let it in: its directory is whole, and older than replica ids or not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_a_membership_means_stands_at_once_and_after_a_restart() {
    let means_itself = membership::encode(alone(REPLICA).membership());
    for (replica, encoded) in [(REPLICA, means_itself), (ReplicaId::default(), alone_in_version_1())] {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let log = leaders_log(&directory.path().join("leader"), encoded).await;
        let own = directory.path().join("own");
        for life in ["first", "second"] {
            let (group, server) = node_2(&own, replica).await;
            if life == "first" {
                let append = append_of_the_tail(&log, group.port().address, TAIL).await;
                server.heartbeat(Request::new(append)).await.expect("answered");
            }
            forget_peers(&group);
            let mut leadership = group.leadership();
            let leads = leadership.wait_for(|now| now.is_leader_ready);
            let led = tokio::time::timeout(Duration::from_secs(20), leads).await;
            led.unwrap_or_else(|_| panic!("{replica} leads in its {life} life")).expect("it runs");
            assert!(group.status().is_voter);
            group.shutdown().await;
        }
    }
}

/// The leader that began it is gone, and nobody asks to be let in.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_of_voters_that_was_left_half_way_is_finished_by_the_next_leader() {
    let node = Node { addr: nobodys_address(), replica: REPLICA };
    let two_sets = Membership::new(vec![[2].into(), [2].into()], BTreeMap::from([(2, node)])).expect("valid");
    let directory = tempfile::tempdir().expect("a temporary directory");
    let log = leaders_log(&directory.path().join("leader"), membership::encode(&two_sets)).await;
    let (group, server) = node_2(&directory.path().join("own"), REPLICA).await;
    let append = append_of_the_tail(&log, group.port().address, TAIL).await;
    server.heartbeat(Request::new(append)).await.expect("answered");
    forget_peers(&group);
    let finished = tokio::time::timeout(Duration::from_secs(20), async {
        while group.status().members_at <= Some(LogIndex(TAIL)) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    });
    finished.await.expect("the new leader appends a membership");
    assert!(!group.status().is_changing_voters, "{:?}", group.status());
    assert_eq!(group.status().voters, [NodeId(2)]);
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_membership_of_before_replica_ids_keeps_its_bytes_and_what_is_behind_it_its_place() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let log = leaders_log(&directory.path().join("leader"), alone_in_version_1()).await;
    let (group, server) = node_2(&directory.path().join("own"), REPLICA).await;
    let port = group.port();
    let append = append_of_the_tail(&log, port.address, TAIL).await;
    let answer = server.heartbeat(Request::new(append)).await.expect("answered").into_inner();
    assert!(matches!(answer.outcome, Some(proto::append_response::Outcome::Matched(_))), "{answer:?}");
    let entries =
        |store: &LogStore| store.read(LogIndex(0)..LogIndex(TAIL + 1), usize::MAX).expect("readable");
    assert_eq!(entries(&port.store), entries(&log));
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_of_a_snapshot_that_breaks_off_leaves_nothing_behind() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let own = directory.path().join("own");
    let (group, server) = node_2(&own, REPLICA).await;
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let url = format!("http://{}", listener.local_addr().expect("bound"));
    let serving = PeerServer::transport().add_service(server.service());
    let serving = tokio::spawn(serving.serve_with_incoming(TcpIncoming::from(listener)));
    let channel = tonic::transport::Endpoint::from_shared(url).expect("an address").connect().await;
    let mut client = RaftPeerClient::new(channel.expect("connects"));

    let (pieces, outbound) = tokio::sync::mpsc::channel(4);
    let head = proto::SnapshotHead {
        to: Some(group.port().address.into()),
        ballot: Some(proto::Ballot { term: 1, node: 1, committed: true }),
        file_bytes: 1 << 20,
    };
    let send = async |piece| pieces.send(proto::SnapshotPiece { piece: Some(piece) }).await.expect("taken");
    let call =
        tokio::spawn(async move { client.install_snapshot(ReceiverStream::new(outbound)).await.map(|_| ()) });
    send(proto::snapshot_piece::Piece::Head(head)).await;
    send(proto::snapshot_piece::Piece::Bytes(Bytes::from(vec![7; 100_000]))).await;
    let parts = || {
        let names = std::fs::read_dir(own.join("snapshots")).expect("a directory");
        names.filter(|file| file.as_ref().is_ok_and(|file| file.path().extension().is_some())).count()
    };
    let wait_for = async |count| {
        let waited = tokio::time::timeout(Duration::from_secs(20), async {
            while parts() != count {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
        });
        waited.await.unwrap_or_else(|_| panic!("{} files instead of {count}", parts()));
    };
    wait_for(1).await;
    call.abort();
    wait_for(0).await;
    serving.abort();
    group.shutdown().await;
}

/// Operators and rolling restarts stop the next node once this one is a voter. In a joint configuration the group
/// would not survive that, because it still needs a majority of the old voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_is_not_reported_as_a_voter_until_its_promotion_is_complete() {
    let node = |replica| Node { addr: nobodys_address(), replica };
    let nodes = BTreeMap::from([(1, node(ReplicaId(11))), (2, node(REPLICA)), (3, node(ReplicaId(33)))]);
    let joint = Membership::new(vec![[1, 3].into(), [1, 2, 3].into()], nodes).expect("valid");
    let directory = tempfile::tempdir().expect("a temporary directory");
    let log = leaders_log(&directory.path().join("leader"), membership::encode(&joint)).await;
    let (group, server) = node_2(&directory.path().join("own"), REPLICA).await;
    let append = append_of_the_tail(&log, group.port().address, TAIL).await;
    server.heartbeat(Request::new(append)).await.expect("answered");
    let published = tokio::time::timeout(Duration::from_secs(20), async {
        while !group.status().is_changing_voters {
            tokio::task::yield_now().await;
        }
    });
    published.await.expect("the status shows the joint configuration");
    let status = group.status();
    assert!(!status.is_voter, "{status:?}");
    assert_eq!(status.voters, [NodeId(1), NodeId(3)]);
    group.shutdown().await;
}
