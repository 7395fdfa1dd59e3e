use super::*;

const EXPIRY: Duration = Duration::from_secs(30);

fn registration(group: &str, term: u64, leader: u64, all: &[&str]) -> pb::RegisterRequest {
    pb::RegisterRequest {
        cluster: "c".to_owned(),
        group: Some(pb::GroupRoute {
            id: 1,
            name: group.to_owned(),
            members: (1..=3)
                .map(|node| pb::Member {
                    node,
                    peer_address: format!("127.0.0.1:{node}"),
                    client_address: format!("127.0.0.1:1{node}"),
                    group_address: String::new(),
                })
                .collect(),
            leader,
            term,
            identity: None,
        }),
        cluster_groups: all.iter().map(ToString::to_string).collect(),
        auto_create_topics: false,
        default_queues: 8,
        topics_version: 1,
        update: None,
        group_ids: all.iter().map(ToString::to_string).zip(1..).collect(),
        topics: Some(pb::TopicList {
            topics: vec![pb::TopicRoute {
                name: format!("topic-{term}"),
                message_type: ledgermq_proto::rocketmq::MessageType::Normal.into(),
                queues: 4,
                created_ms: 1,
                ..Default::default()
            }],
        }),
    }
}

fn leader_of(registry: &Registry, group: &str) -> Option<NodeId> {
    registry.cluster()?.groups.get(group)?.leader_hint
}

fn knows(registry: &Registry, group: &str, topic: &str) -> bool {
    let (group, topic) = (GroupName::parse(group).expect("group"), TopicName::parse(topic).expect("topic"));
    matches!(registry.topic(&group, &topic), TopicKnowledge::Known(_))
}

#[tokio::test(start_paused = true)]
async fn a_lower_term_never_replaces_a_higher_one() {
    let registry = Registry::new(EXPIRY);
    assert!(registry.register(registration("g", 5, 1, &["g"])).expect("valid").accepted);
    let late = registry.register(registration("g", 4, 2, &["g"])).expect("valid");
    assert_eq!((late.accepted, late.term), (false, 5));
    assert_eq!(leader_of(&registry, "g"), Some(NodeId(1)));
    let rival = registry.register(registration("g", 5, 3, &["g"])).expect("valid");
    assert!(!rival.accepted, "a term has one leader");
    assert!(registry.register(registration("g", 6, 3, &["g"])).expect("valid").accepted);
    assert_eq!(leader_of(&registry, "g"), Some(NodeId(3)));
}

#[tokio::test(start_paused = true)]
async fn an_entry_that_is_not_renewed_is_forgotten_and_a_renewed_one_is_not() {
    let registry = Arc::new(Registry::new(EXPIRY));
    let sweeper = registry.clone();
    let sweep = tokio::spawn(async move { sweeper.sweep().await });
    let mut changes = registry.changes();
    registry.register(registration("g", 5, 1, &["g"])).expect("valid");
    tokio::time::sleep(EXPIRY - Duration::from_secs(5)).await;
    registry.register(registration("g", 5, 1, &["g"])).expect("valid");
    tokio::time::sleep(EXPIRY - Duration::from_secs(5)).await;
    assert!(registry.cluster().is_some(), "renewed");
    changes.borrow_and_update();
    changes.changed().await.expect("the sweep publishes");
    assert!(registry.cluster().is_none());
    assert!(
        registry.register(registration("g", 2, 2, &["g"])).expect("valid").accepted,
        "a forgotten entry's term binds nobody"
    );
    sweep.abort();
}

#[tokio::test(start_paused = true)]
async fn the_cluster_is_unknown_until_every_group_has_registered() {
    let registry = Registry::new(EXPIRY);
    assert!(registry.cluster().is_none());
    registry.register(registration("a", 1, 1, &["a", "b"])).expect("valid");
    assert!(registry.cluster().is_none());
    assert_eq!(registry.missing(), ["group b has not registered"]);
    registry.register(registration("b", 1, 2, &["a", "b"])).expect("valid");
    assert_eq!(registry.cluster().expect("known").groups.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn topics_stay_through_a_leader_change_until_the_new_list_arrives() {
    let registry = Registry::new(EXPIRY);
    registry.register(registration("g", 1, 1, &["g"])).expect("valid");
    let without = pb::RegisterRequest { topics: None, ..registration("g", 2, 2, &["g"]) };
    assert!(registry.register(without.clone()).expect("valid").topics_wanted);
    assert!(knows(&registry, "g", "topic-1"));
    assert!(!registry.register(registration("g", 2, 2, &["g"])).expect("valid").topics_wanted);
    assert!(knows(&registry, "g", "topic-2") && !knows(&registry, "g", "topic-1"));
    assert!(!registry.register(without).expect("valid").topics_wanted, "the list of this version is held");
}

#[tokio::test(start_paused = true)]
async fn a_trial_restore_does_not_take_over_the_routes_but_a_restore_in_place_does() {
    let registry = Registry::new(EXPIRY);
    let of_group = |id, term| {
        let mut request = registration("g", term, 1, &["g"]);
        request.group.as_mut().unwrap().identity = Some(GroupIdentity { id, ..GroupIdentity::default() });
        request
    };
    let is_rejected =
        |request| matches!(registry.register(request), Err(RegisterError::OtherIdentity { .. }));
    assert!(registry.register(of_group(1, 5)).unwrap().accepted);
    assert!(is_rejected(of_group(2, 900)));
    tokio::time::advance(LEADER_PROTECTED_FOR).await;
    let mut trial = of_group(2, 900);
    trial.group.as_mut().unwrap().members[0].peer_address = "trial:1".to_owned();
    assert!(is_rejected(trial));
    assert!(registry.register(of_group(3, 2)).unwrap().accepted, "also with a lower term");
}

fn moved(mut request: pb::RegisterRequest) -> pb::RegisterRequest {
    request.group.as_mut().expect("a group").members[0].group_address = "127.0.0.1:9".to_owned();
    request
}

#[tokio::test(start_paused = true)]
async fn an_unauthenticated_registration_never_moves_an_authenticated_route() {
    let registry = Registry::new(EXPIRY);
    let authenticated = |request| registry.register_from(Registrant::Authenticated, request);
    for (cluster, groups) in [("d", ["g", "h"]), ("c", ["g", "h"])] {
        let registry = Registry::new(EXPIRY);
        for group in groups {
            let early = moved(registration(group, 99, 2, &groups));
            registry.register(pb::RegisterRequest { cluster: cluster.to_owned(), ..early }).expect("valid");
        }
        let late = registry.register_from(Registrant::Authenticated, registration("g", 5, 1, &["g"]));
        assert!(late.expect("valid").accepted, "it overrides a higher term");
        assert_eq!((leader_of(&registry, "g"), registry.counts().0), (Some(NodeId(1)), 1));
        assert!(!knows(&registry, "g", "topic-99"));
    }

    authenticated(registration("g", 5, 1, &["g"])).expect("valid");
    for _expired in [false, true] {
        for request in [moved(registration("g", 99, 1, &["g"])), registration("h", 99, 1, &["g", "h"])] {
            assert!(matches!(registry.register(request), Err(RegisterError::Untrusted { .. })));
        }
        tokio::time::advance(EXPIRY).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_leader_of_an_older_release_takes_over_before_the_route_expires() {
    let registry = Registry::new(Duration::from_millis(crate::config::EXPIRY_MS_MIN));
    registry.register_from(Registrant::Authenticated, registration("g", 5, 1, &["g"])).expect("valid");
    assert!(!registry.register(registration("g", 6, 2, &["g"])).expect("valid").accepted);
    tokio::time::advance(LEADER_PROTECTED_FOR + ledgermq_edge::metadata::registry_client::HEARTBEAT_INTERVAL)
        .await;
    assert!(registry.register(registration("g", 6, 2, &["g"])).expect("valid").accepted);
    assert_eq!(leader_of(&registry, "g"), Some(NodeId(2)));
    assert_eq!(registry.counters.expired.load(Ordering::Relaxed), 0);
    assert_eq!(registry.unauthenticated(), ["g"]);
}

#[tokio::test(start_paused = true)]
async fn wrong_registrations_are_refused_and_change_nothing() {
    let registry = Registry::new(EXPIRY);
    registry.register(registration("g", 1, 1, &["g"])).expect("valid");
    let other = pb::RegisterRequest { cluster: "d".to_owned(), ..registration("g", 9, 1, &["g"]) };
    assert!(matches!(registry.register(other), Err(RegisterError::OtherCluster { .. })));
    assert!(matches!(
        registry.register(registration("g", 9, 7, &["g"])),
        Err(RegisterError::LeaderNotMember { .. })
    ));
    assert!(matches!(
        registry.register(registration("g", 9, 1, &["h"])),
        Err(RegisterError::GroupNotOfCluster { .. })
    ));
    assert!(matches!(registry.register(registration("g/", 9, 1, &["g/"])), Err(RegisterError::Name(_))));
    assert_eq!(leader_of(&registry, "g"), Some(NodeId(1)));
}

#[tokio::test(start_paused = true)]
async fn a_silent_group_stays_in_the_cluster_until_no_leader_names_it() {
    let registry = Registry::new(EXPIRY);
    let renew = async |period: Duration, all: &[&str]| {
        for _ in 0..=period.as_secs() {
            registry.register(registration("a", 1, 1, all)).expect("valid");
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        registry.cluster().expect("known").groups.get("b").map(|group| (group.id, group.members.len()))
    };
    let (group, topic) = (GroupName::parse("b").unwrap(), TopicName::parse("topic-1").unwrap());
    // It has never registered, and then its registration expires.
    for silence in [SILENT_AFTER, EXPIRY] {
        assert_eq!(renew(silence, &["a", "b"]).await, Some((GroupId(2), 0)));
        assert_eq!(registry.topic(&group, &topic), TopicKnowledge::Unknown);
        assert_eq!(registry.missing(), ["group b has not registered"]);
        registry.register(registration("b", 1, 2, &["a", "b"])).expect("valid");
    }
    assert_eq!(renew(SILENT_AFTER, &["a"]).await, None);
}
