//! A replica whose own disk, or whose leader's disk, went back in time.

use super::*;

fn id(term: u64, index: u64) -> proto::EntryId {
    proto::EntryId { term, index }
}

async fn ask_for_vote(server: &PeerServer, to: Address, last: proto::EntryId) -> Result<bool, Status> {
    let ballot = Some(proto::Ballot { term: 5, node: 3, committed: false });
    let request = proto::VoteRequest { to: Some(to.into()), ballot, last: Some(last), ..Default::default() };
    Ok(server.vote(Request::new(request)).await?.into_inner().granted)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rolled_back_replica_votes_as_if_it_still_had_what_it_acknowledged() {
    let Scene { directory, log, group, server, .. } = Scene::set(Arc::new(RealDisk)).await;
    let to = group.port().address;
    let append = append_of_the_tail(&log, to, 2).await;
    server.heartbeat(Request::new(append.clone())).await.expect("answered");
    let heartbeat = proto::AppendRequest { previous: Some(id(1, INSIDE)), entries: Vec::new(), ..append };
    server.heartbeat(Request::new(heartbeat)).await.expect("answered");
    group.shutdown().await;
    drop((group, server));

    let own = directory.path().join("follower");
    let (group, server) = follower(&own, REPLICA, Arc::new(RealDisk), Arc::default()).await;
    assert!(group.history_problem().is_some_and(|problem| problem.contains("rolled back")));
    let rejected = ask_for_vote(&server, to, id(1, INSIDE - 1)).await.expect_err("the candidate lacks it");
    assert!(rejected.message().contains("lacks entry 20"), "{rejected}");
    let granted = async {
        // The lease of the leader ends first.
        while !ask_for_vote(&server, to, id(1, INSIDE)).await.expect("answered") {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(20), granted).await.expect("a candidate that has it is granted");
    group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_with_another_history_is_rejected_and_one_with_another_tail_is_not() {
    const COMMITTED: u64 = 5;
    let scene = Scene::set(Arc::new(RealDisk)).await;
    let port = scene.group.port();
    let tail = append_of_the_tail(&scene.log, port.address, COMMITTED).await;
    scene.server.heartbeat(Request::new(tail.clone())).await.expect("answered");
    let applied =
        port.raft.wait(Some(Duration::from_secs(20))).applied_index_at_least(Some(COMMITTED), "").await;
    applied.expect("applied");

    let chain_at = |index| scene.log.boundary_at(LogIndex(index)).expect("readable").expect("present").chain;
    let replacing = |index: u64, term, payload: &'static str| proto::AppendRequest {
        previous: Some(id(1, index - 1)),
        previous_chain: Some(chain_at(index - 1)),
        entries: vec![proto::Entry {
            id: Some(id(term, index)),
            payload: payload.into(),
            ..tail.entries[1].clone()
        }],
        ..tail.clone()
    };
    let cases = [
        ("the same entry", replacing(3, 1, "command 3"), true),
        ("another term in place of an uncommitted entry", replacing(COMMITTED + 1, 2, "other"), true),
        ("another term in place of a committed entry", replacing(COMMITTED, 2, "other"), false),
        ("other contents under the same id", replacing(TAIL, 1, "other"), false),
        (
            "another previous entry",
            proto::AppendRequest { previous: Some(id(2, 3)), ..replacing(4, 2, "") },
            false,
        ),
        (
            "another chain",
            proto::AppendRequest { previous_chain: Some(1), ..replacing(TAIL + 1, 2, "") },
            false,
        ),
    ];
    for (term, (case, request, is_accepted)) in (2..).zip(cases) {
        let ballot = Some(proto::Ballot { term, node: 3, committed: true });
        let outcome = port.accept_first(proto::AppendRequest { ballot, ..request }).await;
        assert_eq!(outcome.is_ok(), is_accepted, "{case}");
    }
    assert!(scene.group.history_problem().is_some_and(|problem| problem.contains("leader 3 lacks entry")));
    ask_for_vote(&scene.server, port.address, id(9, 99)).await.expect_err("that leader gets no vote");
    scene.group.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transfer_ends_the_lease_unless_an_earlier_leader_began_it() {
    for names_leader in [true, false] {
        let scene = Scene::set(Arc::new(RealDisk)).await;
        let to = scene.group.port().address;
        let append = append_of_the_tail(&scene.log, to, 2).await;
        let leader = append.ballot.expect("a ballot");
        scene.server.heartbeat(Request::new(append)).await.expect("answered");
        let ask = async |transfer_from| {
            let request = proto::VoteRequest {
                to: Some(to.into()),
                ballot: Some(proto::Ballot { term: 5, node: 3, committed: false }),
                last: Some(id(1, INSIDE)),
                is_pre_vote: false,
                is_leadership_transfer: true,
                transfer_from,
            };
            scene.server.vote(Request::new(request)).await.expect("answered").into_inner().granted
        };
        let is_granted = ask(Some(proto::Ballot { term: leader.term - 1, ..leader })).await;
        // On a slow machine the lease may have ended by itself.
        assert!(!is_granted || scene.group.port().contact.silence().from <= Instant::now());
        assert!(ask(names_leader.then_some(leader)).await);
        scene.group.shutdown().await;
    }
}
