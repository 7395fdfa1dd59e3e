//! A change is judged by what it would do.

use bytes::BytesMut;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::admin::change_user_request::Change;
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::decode;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;

use crate::cluster::{SECRET, Secured, Who};
use crate::remoting::{BROKER, HEARTBEAT, ask, ask_on, connect, verdict};

pub const ALICE: Who = Who { user: "alice", secret: SECRET };

#[track_caller]
pub fn is_rejected(cluster: &Secured, who: Who, line: &str, because: &str) {
    let (is_good, told) = cluster.type_in(who, line);
    assert!(!is_good && told.contains(because), "{line}: {told}");
}

#[track_caller]
pub fn succeeds(cluster: &Secured, who: Who, line: &str) -> String {
    let (is_good, told) = cluster.type_in(who, line);
    assert!(is_good, "{line}: {told}");
    told
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deny_rule_goes_only_on_request() {
    let cluster = Secured::start_small().await;
    let acl = |rest: &str| format!("admin acl {rest} alice --resources Topic:orders");
    let root = |line: &str| succeeds(&cluster, Who::ROOT, line);
    let may =
        |action: &str| !root(&format!("admin acl test alice {action} Topic:orders")).contains("may not");
    root("admin acl create alice --resources Topic:* --actions Sub,Get");
    root(&acl("create --actions Sub,Get --decision Deny"));
    for rest in ["create --actions Pub", "update --actions Pub", "create --actions Pub --decision Deny"] {
        is_rejected(&cluster, Who::ROOT, &acl(rest), "would remove `Topic:orders Sub,Get Deny`");
    }
    let by_tool = async |code, action: &str, decision: &str| {
        let entry =
            format!(r#"{{"resource":"Topic:orders","actions":["{action}"],"decision":"{decision}"}}"#);
        let body = format!(r#"{{"policies":[{{"entries":[{entry}]}}]}}"#);
        ask(&cluster, Who::ROOT, BROKER, code, &[("subject", "User:alice")], &body).await
    };
    for code in [request::AUTH_CREATE_ACL, request::AUTH_UPDATE_ACL] {
        assert!(by_tool(code, "Pub", "Allow").await.remark.unwrap().contains("would remove"));
    }
    root(&acl("create --actions Pub --policy Default"));
    assert_eq!([may("Pub"), may("Sub"), may("Get")], [true, false, false]);

    assert_eq!(by_tool(request::AUTH_UPDATE_ACL, "Sub", "Deny").await.code, response::SUCCESS);
    assert_eq!([may("Sub"), may("Get")], [false, true]);
    root(&acl("update --actions Get --decision Deny"));
    assert_eq!([may("Sub"), may("Get")], [true, false]);
    root(&acl("create --actions Pub --replace"));
    assert_eq!([may("Get"), may("Delete")], [true, false]);
    let listed = cluster.root.list_users(wire::ListUsersRequest::default()).await.unwrap().users;
    assert_eq!(Vec::from_iter(listed[0].acl.iter().map(|entry| entry.decision.as_str())), ["Allow"; 3]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn somebody_can_always_administer_the_cluster() {
    let cluster = Secured::start_small().await;
    let last = "the last one that can administer";
    for line in ["delete root --yes", "update root --status disable", "update root --type Normal"] {
        is_rejected(&cluster, Who::ROOT, &format!("admin user {line}"), last);
    }
    let empty =
        ask(&cluster, Who::ROOT, BROKER, request::AUTH_UPDATE_USER, &[("username", "alice")], "{}").await;
    assert!(empty.remark.unwrap().contains("are empty"));

    // Each of two administrators deletes itself.
    cluster.allow_alice(&[("Cluster:*", "Update")]).await;
    let resign = async |who: Who| {
        let change = Some(Change::Delete(wire::DeleteUser {}));
        let delete = wire::ChangeUserRequest { username: who.user.to_owned(), change, ..Default::default() };
        AdminClient::new(cluster.channel.clone()).change_user(who.request(delete)).await.err()
    };
    let errors = match tokio::join!(resign(Who::ROOT), resign(ALICE)) {
        (Some(error), None) | (None, Some(error)) => error,
        both => panic!("{both:?}"),
    };
    assert!(errors.message().contains(last), "{errors}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn create_makes_a_resource_in_every_broker_group_and_changes_none() {
    let cluster = Secured::start().await;
    cluster.allow_alice(&[("Topic:*", "Create"), ("Group:*", "Create")]).await;
    let first = connect(&cluster, BROKER).await.peer_addr().unwrap();
    // As `mqadmin -c` does.
    let everywhere = async |code, fields: &[(&str, &str)], body: &str| {
        let mut verdicts = Vec::new();
        for port in [first.port(), first.port() + 10] {
            let mut stream = TcpStream::connect((first.ip(), port)).await.unwrap();
            let answer = ask_on(&mut stream, ALICE, code, fields, body).await;
            assert!(
                [response::SUCCESS, response::NO_PERMISSION].contains(&answer.code),
                "{:?}",
                answer.remark
            );
            verdicts.push(verdict(answer));
        }
        verdicts
    };
    let topic = async |queues: &str, perm: &str, attributes: &str| {
        let counts = [("readQueueNums", queues), ("writeQueueNums", queues)];
        let rest = [("topic", "new"), ("defaultTopic", "TBW102"), ("perm", perm), ("attributes", attributes)];
        everywhere(request::UPDATE_AND_CREATE_TOPIC, &[&counts[..], &rest[..]].concat(), "").await
    };
    let group = async |settings: &str| {
        let body = format!(r#"{{"groupName":"new","consumeBroadcastEnable":false,{settings}}}"#);
        everywhere(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP, &[], &body).await
    };
    let (settings, retries) = ("+message.type=NORMAL,+retention.ms=3600000", r#""retryMaxTimes":3"#);
    cluster.until("the rules", async || topic("2", "6", settings).await == [None, None]).await;
    for _repetition in 0..2 {
        assert_eq!(topic("2", "6", settings).await, [None, None]);
        assert_eq!(group(retries).await, [None, None]);
    }

    let lacks = |resource: &str| vec![Some(format!("user alice has no permission: Update on {resource}")); 2];
    for (queues, perm, attributes) in [("3", "6", ""), ("2", "2", ""), ("2", "6", "+retention.ms=60000")] {
        assert_eq!(topic(queues, perm, attributes).await, lacks("Topic:new"));
    }
    for changed in [r#""retryMaxTimes":0"#, r#""retryMaxTimes":3,"consumeEnable":false"#] {
        assert_eq!(group(changed).await, lacks("Group:new"));
    }
    let set = |max_attempts| wire::SetConsumerGroupRequest {
        name: "new".into(),
        max_attempts,
        ..Default::default()
    };
    let mut admin = AdminClient::new(cluster.channel.clone());
    admin.set_consumer_group(ALICE.request(set(4))).await.unwrap();
    let rejected = admin.set_consumer_group(ALICE.request(set(1))).await.unwrap_err();
    assert_eq!(rejected.message(), "user alice has no permission: Update on Group:new");

    succeeds(&cluster, Who::ROOT, "admin acl create alice --resources Group:* --actions Create,Update");
    let stopped = r#""retryMaxTimes":3,"consumeEnable":false"#;
    cluster.until("Update", async || group(stopped).await == [None, None]).await;
    let audit = succeeds(&cluster, Who::ROOT, "admin audit --json");
    assert!(audit.contains("consume_disabled in group-2: none -> true"), "{audit}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_does_not_get_the_credential_of_an_administrator_who_asks_for_its_state() {
    let cluster = Secured::start_small().await;
    let mut consumer = connect(&cluster, BROKER).await;
    let joined = ask_on(&mut consumer, Who::ROOT, request::HEART_BEAT, &[], HEARTBEAT).await;
    assert_eq!(joined.code, response::SUCCESS);
    let question = async {
        let mut bytes = BytesMut::new();
        loop {
            match decode(&mut bytes).unwrap() {
                Some(frame) if frame.code == request::GET_CONSUMER_RUNNING_INFO => return frame,
                Some(_) => {}
                None => assert!(consumer.read_buf(&mut bytes).await.unwrap() > 0),
            }
        }
    };
    let fields = [("consumerGroup", "shipping"), ("clientId", "c@1"), ("SecurityToken", "secret")];
    let question = tokio::select! {
        question = question => question,
        answer = ask(&cluster, Who::ROOT, BROKER, request::GET_CONSUMER_RUNNING_INFO, &fields, "") => {
            panic!("{:?}", answer.remark)
        }
    };
    let mut names = Vec::from_iter(question.ext.iter().map(|(name, _)| name));
    names.sort_unstable();
    assert_eq!(names, ["brokerName", "clientId", "consumerGroup"]);
}
