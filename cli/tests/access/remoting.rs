//! What clients and tools of RocketMQ 4 ask, each request signed as a whole.

use bytes::BytesMut;
use ledgermq::cluster::Member;
use ledgermq_access::signature::{ACCESS_KEY, SIGNATURE, remoting_field};
use ledgermq_remoting::codes::{Answerer, REQUESTS, request, response};
use ledgermq_remoting::frame::{Frame, decode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::administration::{ADMINISTER, CHANGE_ACCESS, CHANGE_CLUSTER, LOOK_AT_ACCESS, LOOK_AT_CLUSTER};
use crate::caller::{Answer, Caller, Proof};
use crate::cluster::{SECRET, Secured, Who};
use crate::principals::{Kind, Site};
use crate::table::{Row, Table};

pub type Fields = &'static [(&'static str, &'static str)];

pub const NAME_SERVER: &str = "remoting_nameserver";
pub const BROKER: &str = "remoting";
const CONSUME: Fields = &[("Topic:orders", "Sub"), ("Group:shipping", "Sub")];
pub const OF_QUEUE: Fields = &[("topic", "orders"), ("queueId", "0"), ("timestamp", "0")];
pub const OF_GROUP: Fields = &[
    ("consumerGroup", "shipping"),
    ("topic", "orders"),
    ("queueId", "0"),
    ("queueOffset", "0"),
    ("maxMsgNums", "1"),
    ("sysFlag", "0"),
    ("commitOffset", "0"),
    ("suspendTimeoutMillis", "0"),
    ("subVersion", "0"),
    ("invisibleTime", "10000"),
    ("pollTime", "0"),
    ("bornTime", "0"),
    ("initMode", "0"),
    ("extraInfo", "0 0 0 0 0 group-1 0 0"),
    ("offset", "0"),
];
pub const HEARTBEAT: &str = r#"{"clientID":"c@1","consumerDataSet":[{"groupName":"shipping","consumeType":"CONSUME_PASSIVELY","messageModel":"CLUSTERING","consumeFromWhere":"CONSUME_FROM_LAST_OFFSET","subscriptionDataSet":[{"topic":"orders","subString":"*"},{"topic":"%RETRY%shipping","subString":"*"}]}]}"#;
const LOCK: &str = r#"{"consumerGroup":"shipping","clientId":"c@1","mqSet":[{"topic":"orders","brokerName":"group-1","queueId":0}]}"#;
const ASSIGNMENT: &str = r#"{"topic":"orders","consumerGroup":"shipping","clientId":"c@1","messageModel":"CLUSTERING","mode":"PULL"}"#;
const FILTER: &str =
    r#"{"clientId":"c@1","group":"shipping","subscriptionData":{"topic":"orders","subString":"*"}}"#;
const ACKS: &str = r#"{"acks":[{"c":"shipping","t":"orders","so":0,"q":0,"rq":0,"b":"AQ=="}]}"#;

/// The answer of a broker or of its name server to one request.
pub async fn ask(
    cluster: &Secured,
    who: Who,
    port: &str,
    code: i32,
    fields: &[(&str, &str)],
    body: &str,
) -> Frame {
    ask_on(&mut connect(cluster, port).await, who, code, fields, body).await
}

pub async fn connect(cluster: &Secured, port: &str) -> TcpStream {
    TcpStream::connect(cluster.setting(Member::Broker(1), "listen", port)).await.unwrap()
}

pub async fn ask_on(
    stream: &mut TcpStream,
    who: Who,
    code: i32,
    fields: &[(&str, &str)],
    body: &str,
) -> Frame {
    let keys = Some((who.user, who.secret)).filter(|_| !who.user.is_empty());
    stream.write_all(&encoded(keys, code, fields, body)).await.unwrap();
    let mut bytes = BytesMut::new();
    loop {
        assert!(stream.read_buf(&mut bytes).await.unwrap() > 0, "{code}: the connection is closed");
        if let Some(answer) = decode(&mut bytes).unwrap() {
            // The server tells a consumer of others whenever it likes.
            if answer.is_answer() {
                return answer;
            }
        }
    }
}

fn encoded(keys: Option<(&str, &str)>, code: i32, fields: &[(&str, &str)], body: &str) -> BytesMut {
    let mut frame = Frame::request(code, 1).with_body(body.to_owned());
    fields.iter().for_each(|(name, value)| frame.ext.set(name, value));
    if let Some((user, secret)) = keys {
        frame.ext.set(ACCESS_KEY, user);
        let signature = remoting_field(secret, frame.ext.iter(), body.as_bytes());
        frame.ext.set(SIGNATURE, signature);
    }
    let mut bytes = BytesMut::new();
    frame.encode(&mut bytes).unwrap();
    bytes
}

/// Returns the response, unless it rejects the caller.
pub async fn call(caller: &Caller, code: i32, fields: &[(&str, &str)], body: &str) -> Answer<Frame> {
    let keys = match &caller.credential.proof {
        Proof::Password(secret) => Some((caller.credential.name.as_str(), secret.as_str())),
        _ => None,
    };
    let mut wire = caller.wire(async |_| Ok(())).await?;
    wire.write(&encoded(keys, code, fields, body)).await?;
    loop {
        let frame = wire.read(|input| decode(input).unwrap()).await?;
        if frame.is_answer() {
            return verdict(frame.clone()).map_or(Ok(frame), Err);
        }
    }
}

/// Why the request was rejected for who sent it.
pub fn verdict(answer: Frame) -> Option<String> {
    let remark = answer.remark.unwrap_or_default();
    let reasons = [
        "has no permission",
        "no user is named",
        "is unknown or disabled",
        "is blocked",
        "has no role",
        "authenticate again",
        "is disabled or deleted",
    ];
    let is_ours = reasons.iter().any(|why| remark.contains(why));
    (answer.code == response::NO_PERMISSION && is_ours).then_some(remark)
}

macro_rules! rows {
    ($($port:ident $code:ident $needs:expr, $fields:expr, $body:expr;)*) => {
        /// Each with its port.
        fn rows() -> Vec<(&'static str, Row)> {
            vec![$(($port, row(stringify!($code), $needs, request::$code, $fields, $body)),)*]
        }
    };
}

fn row(
    name: &str,
    needs: Fields,
    code: i32,
    fields: &[(&'static str, &'static str)],
    body: &'static str,
) -> Row {
    let fields = fields.to_vec();
    Row::new(name, needs, move |caller| {
        let fields = fields.clone();
        async move { call(&caller, code, &fields, body).await.map(drop) }
    })
}

/// These need a permission to change something, and change nothing.
const UNRECORDED: &[&str] = &[
    "DELETE_TOPIC_IN_NAMESRV",
    "UPDATE_NAMESRV_CONFIG",
    "TRIGGER_DELETE_FILES",
    "CLEAN_EXPIRED_CONSUMEQUEUE",
    "CLEAN_UNUSED_TOPIC",
    "DELETE_EXPIRED_COMMITLOG",
    "unsupported",
];

fn action(row: &str) -> String {
    let action = match row {
        "AUTH_CREATE_USER" => "create user",
        "AUTH_UPDATE_USER" => "update user",
        "AUTH_DELETE_USER" => "delete user",
        "AUTH_CREATE_ACL" | "AUTH_UPDATE_ACL" => "set rules of user",
        "AUTH_DELETE_ACL" => "delete rules of user",
        // One event for each item.
        _ => row.trim_end_matches("_LIST"),
    };
    action.to_owned()
}

/// A code without a row counts as an operation unless the port tells a super user that it is not supported.
pub async fn table(site: &Site, port: &'static str) -> Table {
    let mut rows = Vec::from_iter(rows().into_iter().filter(|(of, _)| *of == port).map(|(_, row)| row));
    let mut operations = Vec::new();
    for known in REQUESTS.iter().filter(|of| (of.answerer == Answerer::NameServer) == (port == NAME_SERVER)) {
        let is_served = rows.iter().any(|row| row.name == known.name) || {
            let answer = ask(&site.secured, Who::ROOT, port, known.code, &[], "").await;
            !answer.remark.is_some_and(|remark| remark.contains("is not supported by LedgerMQ"))
        };
        if is_served {
            operations.push(known.name.to_owned());
        } else {
            // What is not supported yet is not for everybody when it is.
            rows.push(row(&format!("unsupported {}", known.name), ADMINISTER, known.code, &[], ""));
        }
    }
    Table {
        name: port.to_owned(),
        address: site.secured.setting(Member::Broker(1), "listen", port),
        kinds: &[Kind::Password, Kind::Certificate],
        authenticates_once: false,
        operations,
        rows,
        action,
        unrecorded: UNRECORDED,
    }
}

rows! {
    NAME_SERVER GET_ROUTEINFO_BY_TOPIC &[("Topic:orders", "Pub,Sub,Get")], &[("topic", "orders")], "";
    NAME_SERVER GET_ROUTEINFO_BY_TOPIC &[("Group:shipping", "Sub,Get")], &[("topic", "%RETRY%shipping")], "";
    NAME_SERVER GET_ROUTEINFO_BY_TOPIC &[], &[("topic", "TBW102")], "";
    NAME_SERVER GET_BROKER_CLUSTER_INFO LOOK_AT_CLUSTER, &[], "";
    NAME_SERVER GET_ALL_TOPIC_LIST_FROM_NAMESERVER &[("Topic:*", "List")], &[], "";
    NAME_SERVER GET_TOPICS_BY_CLUSTER &[("Topic:*", "List")], &[("cluster", "ledgermq")], "";
    NAME_SERVER GET_SYSTEM_TOPIC_LIST_FROM_NS &[], &[], "";
    NAME_SERVER GET_KV_CONFIG &[], &[], "";
    NAME_SERVER GET_ROUTEINFO_BY_TOPIC &[], &[("topic", "group-1")], "";
    NAME_SERVER GET_UNIT_TOPIC_LIST &[("Topic:*", "List")], &[], "";
    NAME_SERVER GET_HAS_UNIT_SUB_TOPIC_LIST &[("Topic:*", "List")], &[], "";
    NAME_SERVER GET_HAS_UNIT_SUB_UNUNIT_TOPIC_LIST &[("Topic:*", "List")], &[], "";
    NAME_SERVER GET_KVLIST_BY_NAMESPACE &[], &[("namespace", "n")], "";
    NAME_SERVER PUT_KV_CONFIG CHANGE_CLUSTER, &[("namespace", "n"), ("key", "k"), ("value", "v")], "";
    NAME_SERVER DELETE_KV_CONFIG CHANGE_CLUSTER, &[("namespace", "n"), ("key", "k")], "";
    NAME_SERVER WIPE_WRITE_PERM_OF_BROKER CHANGE_CLUSTER, &[("brokerName", "group-1")], "";
    NAME_SERVER ADD_WRITE_PERM_OF_BROKER CHANGE_CLUSTER, &[("brokerName", "group-1")], "";
    NAME_SERVER DELETE_TOPIC_IN_NAMESRV &[("Topic:gone", "Delete")], &[("topic", "gone")], "";
    NAME_SERVER GET_NAMESRV_CONFIG LOOK_AT_CLUSTER, &[], "";
    NAME_SERVER UPDATE_NAMESRV_CONFIG ADMINISTER, &[], "";

    BROKER SEND_MESSAGE_V2 &[("Topic:orders", "Pub")], &sent("orders", "0"), "paid";
    BROKER SEND_MESSAGE_V2 &[("Group:shipping", "Sub")], &sent("%RETRY%shipping", "0"), "paid";
    // Tried too often, it becomes a dead letter of the same consumer group.
    BROKER SEND_MESSAGE_V2 &[("Group:shipping", "Sub")], &sent("%RETRY%shipping", "17"), "paid";
    BROKER SEND_BATCH_MESSAGE &[("Topic:orders", "Pub")], &sent("orders", "0"), "paid";
    BROKER SEND_MESSAGE &[("Topic:orders", "Pub")], &[("topic", "orders")], "paid";
    BROKER SEND_REPLY_MESSAGE_V2 &[("Topic:ledgermq_REPLY_TOPIC", "Pub")], &sent("ledgermq_REPLY_TOPIC", "0"), "paid";
    BROKER SEND_REPLY_MESSAGE &[("Topic:ledgermq_REPLY_TOPIC", "Pub")], &[("topic", "ledgermq_REPLY_TOPIC")], "paid";
    BROKER RECALL_MESSAGE &[("Topic:orders", "Pub")], &[("topic", "orders"), ("recallHandle", "none")], "";
    BROKER END_TRANSACTION &[("Topic:orders", "Pub")], ENDED, "";

    BROKER HEART_BEAT CONSUME, &[], HEARTBEAT;
    BROKER GET_CONSUMER_LIST_BY_GROUP &[("Group:shipping", "Sub,Get")], OF_GROUP, "";
    BROKER LOCK_BATCH_MQ CONSUME, &[], LOCK;
    BROKER UNLOCK_BATCH_MQ CONSUME, &[], LOCK;
    BROKER CHECK_CLIENT_CONFIG CONSUME, &[], FILTER;
    BROKER QUERY_ASSIGNMENT CONSUME, &[], ASSIGNMENT;
    BROKER QUERY_CONSUMER_OFFSET &[("Topic:orders", "Sub,Get"), ("Group:shipping", "Sub,Get")], OF_GROUP, "";
    BROKER UPDATE_CONSUMER_OFFSET &[("Topic:orders", "Sub,Update"), ("Group:shipping", "Sub,Update")], OF_GROUP, "";
    BROKER PULL_MESSAGE CONSUME, OF_GROUP, "";
    BROKER LITE_PULL_MESSAGE CONSUME, OF_GROUP, "";
    BROKER GET_MAX_OFFSET &[("Topic:orders", "Sub,Get")], OF_QUEUE, "";
    BROKER GET_MIN_OFFSET &[("Topic:orders", "Sub,Get")], OF_QUEUE, "";
    BROKER SEARCH_OFFSET_BY_TIMESTAMP &[("Topic:orders", "Sub,Get")], OF_QUEUE, "";
    BROKER GET_EARLIEST_MSG_STORETIME &[("Topic:orders", "Sub,Get")], OF_QUEUE, "";
    BROKER CONSUMER_SEND_MSG_BACK &[("Group:shipping", "Sub")],
        &[("group", "shipping"), ("offset", "0"), ("delayLevel", "0")], "";
    BROKER UNREGISTER_CLIENT &[("Group:shipping", "Sub")],
        &[("clientID", "c@1"), ("consumerGroup", "shipping")], "";
    BROKER POP_MESSAGE CONSUME, OF_GROUP, "";
    BROKER NOTIFICATION CONSUME, OF_GROUP, "";
    BROKER ACK_MESSAGE CONSUME, OF_GROUP, "";
    BROKER CHANGE_MESSAGE_INVISIBLETIME CONSUME, OF_GROUP, "";
    BROKER BATCH_ACK_MESSAGE CONSUME, &[], ACKS;

    BROKER QUERY_MESSAGE &[("Topic:orders", "Sub,Get")],
        &[("topic", "orders"), ("key", "k"), ("maxNum", "1"), ("beginTimestamp", "0"), ("endTimestamp", "9")], "";
    BROKER QUERY_CONSUME_QUEUE &[("Topic:orders", "Sub,Get")], OF_QUEUE, "";
    BROKER RESUME_CHECK_HALF_MESSAGE ADMINISTER, &[("msgId", "none")], "";
    BROKER VIEW_MESSAGE_BY_ID &[], &[("offset", "-1")], "";
    BROKER UPDATE_AND_CREATE_TOPIC &[("Topic:remade", "Create")], REMADE, "";
    BROKER UPDATE_AND_CREATE_TOPIC_LIST &[("Topic:remade", "Create"), ("Topic:listed", "Create")], &[],
        r#"{"topicConfigList":[{"topicName":"remade","readQueueNums":1,"writeQueueNums":1},{"topicName":"listed"}]}"#;
    BROKER UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST &[("Group:listed", "Create")], &[],
        r#"{"groupConfigList":[{"groupName":"listed"}]}"#;
    BROKER INVOKE_BROKER_TO_GET_CONSUMER_STATUS &[("Topic:orders", "Get"), ("Group:remade", "Get")], OF_TOOL, "";
    BROKER GET_ALL_CONSUMER_OFFSET &[("Group:*", "List")], &[], "";
    BROKER GET_TOPIC_STATS_INFO &[("Topic:remade", "Get")], REMADE, "";
    BROKER GET_TOPIC_CONFIG &[("Topic:remade", "Get")], REMADE, "";
    BROKER QUERY_TOPIC_CONSUME_BY_WHO &[("Topic:remade", "Get")], REMADE, "";
    BROKER GET_ALL_TOPIC_CONFIG &[("Topic:*", "List")], &[], "";
    BROKER DELETE_TOPIC_IN_BROKER &[("Topic:remade", "Delete")], REMADE, "";
    BROKER UPDATE_AND_CREATE_SUBSCRIPTIONGROUP &[("Group:remade", "Create")], &[], r#"{"groupName":"remade"}"#;
    BROKER SET_MESSAGE_REQUEST_MODE &[("Group:shipping", "Update")], &[], ASSIGNMENT;
    BROKER GET_SUBSCRIPTIONGROUP_CONFIG &[("Group:remade", "Get")], OF_TOOL, "";
    BROKER UPDATE_AND_GET_GROUP_FORBIDDEN &[("Group:remade", "Get")], &[("group", "remade"), ("topic", "orders")], "";
    BROKER UPDATE_AND_GET_GROUP_FORBIDDEN &[("Group:remade", "Update")],
        &[("group", "remade"), ("topic", "orders"), ("readable", "true")], "";
    BROKER QUERY_TOPICS_BY_CONSUMER &[("Group:remade", "Get")], OF_TOOL, "";
    BROKER QUERY_CONSUME_TIME_SPAN &[("Group:remade", "Get")], OF_TOOL, "";
    BROKER QUERY_SUBSCRIPTION_BY_CONSUMER &[("Group:remade", "Get")], OF_TOOL, "";
    BROKER GET_CONSUME_STATS &[("Group:remade", "Get")], OF_TOOL, "";
    BROKER GET_CONSUMER_CONNECTION_LIST &[("Group:remade", "Get")], OF_TOOL, "";
    BROKER GET_CONSUMER_RUNNING_INFO &[("Group:remade", "Get")], OF_TOOL, "";
    BROKER CONSUME_MESSAGE_DIRECTLY &[("Group:remade", "Update")], OF_TOOL, "";
    BROKER INVOKE_BROKER_TO_RESET_OFFSET &[("Group:remade", "Update")], OF_TOOL, "";
    BROKER CLONE_GROUP_OFFSET &[("Group:shipping", "Get"), ("Group:remade", "Update")], OF_TOOL, "";
    BROKER GET_BROKER_LITE_INFO LOOK_AT_CLUSTER, &[], "";
    BROKER GET_PARENT_TOPIC_INFO &[("Topic:orders", "Get")], OF_TOOL, "";
    BROKER GET_LITE_TOPIC_INFO &[("Topic:orders", "Get")], &[("parentTopic", "orders"), ("liteTopic", "a")], "";
    BROKER GET_LITE_CLIENT_INFO &[("Group:remade", "Get")], OF_TOOL, "";
    BROKER GET_LITE_GROUP_INFO &[("Group:remade", "Get")], OF_TOOL, "";
    BROKER TRIGGER_LITE_DISPATCH &[("Group:remade", "Get")], OF_TOOL, "";
    BROKER DELETE_SUBSCRIPTIONGROUP &[("Group:remade", "Delete")], OF_TOOL, "";
    BROKER GET_ALL_SUBSCRIPTIONGROUP_CONFIG &[("Group:*", "List")], &[], "";
    BROKER GET_BROKER_CONSUME_STATS &[("Group:*", "List")], &[], "";
    BROKER GET_PRODUCER_CONNECTION_LIST LOOK_AT_CLUSTER, &[("producerGroup", "p")], "";
    BROKER GET_ALL_PRODUCER_INFO LOOK_AT_CLUSTER, &[], "";
    BROKER GET_BROKER_RUNTIME_INFO LOOK_AT_CLUSTER, &[], "";
    BROKER VIEW_BROKER_STATS_DATA LOOK_AT_CLUSTER, &[("statsName", "n"), ("statsKey", "k")], "";
    BROKER GET_BROKER_CONFIG LOOK_AT_CLUSTER, &[], "";
    BROKER UPDATE_BROKER_CONFIG ADMINISTER, &[], "";
    BROKER CLEAN_UNUSED_TOPIC ADMINISTER, &[], "";
    BROKER TRIGGER_DELETE_FILES ADMINISTER, &[], "";
    BROKER CLEAN_EXPIRED_CONSUMEQUEUE ADMINISTER, &[], "";
    BROKER DELETE_EXPIRED_COMMITLOG ADMINISTER, &[], "";
    BROKER GET_SYSTEM_TOPIC_LIST_FROM_BROKER &[], &[], "";
    BROKER AUTH_CREATE_USER CHANGE_ACCESS, CAROL, r#"{"password":"carol's secret"}"#;
    BROKER AUTH_UPDATE_USER CHANGE_ACCESS, CAROL, r#"{"userStatus":"disable"}"#;
    BROKER AUTH_CREATE_ACL CHANGE_ACCESS, CAROL, ACL;
    BROKER AUTH_UPDATE_ACL CHANGE_ACCESS, CAROL, ACL;
    BROKER AUTH_GET_USER LOOK_AT_ACCESS, CAROL, "";
    BROKER AUTH_LIST_USER LOOK_AT_ACCESS, &[], "";
    BROKER AUTH_GET_ACL LOOK_AT_ACCESS, CAROL, "";
    BROKER AUTH_LIST_ACL LOOK_AT_ACCESS, &[], "";
    BROKER AUTH_DELETE_ACL CHANGE_ACCESS, CAROL, "";
    BROKER AUTH_DELETE_USER CHANGE_ACCESS, CAROL, "";
}

const CAROL: Fields = &[("username", "carol"), ("subject", "User:carol"), ("resource", "Topic:orders")];
const ACL: &str =
    r#"{"policies":[{"entries":[{"resource":"Topic:orders","actions":["Pub"],"decision":"Allow"}]}]}"#;
const REMADE: Fields = &[
    ("topic", "remade"),
    ("readQueueNums", "1"),
    ("writeQueueNums", "1"),
    ("perm", "6"),
    ("defaultTopic", "TBW102"),
    ("topicFilterType", "SINGLE_TAG"),
    ("order", "false"),
];
const OF_TOOL: Fields = &[
    ("group", "remade"),
    ("groupName", "remade"),
    ("consumerGroup", "remade"),
    ("srcGroup", "shipping"),
    ("destGroup", "remade"),
    ("topic", "orders"),
    ("timestamp", "-1"),
    ("isForce", "true"),
    ("clientId", "c@1"),
    ("msgId", "none"),
];
const ENDED: Fields = &[
    ("topic", "orders"),
    ("producerGroup", "p"),
    ("tranStateTableOffset", "1"),
    ("commitLogOffset", "1"),
    ("commitOrRollback", "8"),
    ("msgId", "none"),
];

pub const fn sent(topic: &'static str, reconsumed: &'static str) -> [(&'static str, &'static str); 11] {
    [
        ("a", "p"),
        ("b", topic),
        ("c", "TBW102"),
        ("d", "1"),
        ("e", "0"),
        ("f", "0"),
        ("g", "0"),
        ("h", "0"),
        ("j", reconsumed),
        ("l", "16"),
        ("i", "WAIT\u{1}true\u{2}"),
    ]
}

/// Places in the log are numbers that anybody can name: what lies there decides.
pub async fn check_places(cluster: &Secured) {
    let alice = Who { user: "alice", secret: SECRET };
    let stored =
        ask(cluster, Who::ROOT, BROKER, request::SEND_MESSAGE_V2, &sent("orders", "0"), "paid").await;
    assert_eq!(stored.code, response::SUCCESS, "{:?}", stored.remark);
    // The last half of the id is the offset.
    let id = stored.ext.get("msgId").unwrap();
    let offset = u64::from_str_radix(&id[id.len() - 16..], 16).unwrap().to_string();
    let fields = [("offset", offset.as_str()), ("group", "shipping"), ("delayLevel", "0")];
    for (code, needs) in [
        (request::VIEW_MESSAGE_BY_ID, &[("Topic:orders", "Sub")][..]),
        (request::CONSUMER_SEND_MSG_BACK, CONSUME),
    ] {
        cluster.allow_alice(&needs[1..]).await;
        let refused = verdict(ask(cluster, alice, BROKER, code, &fields, "").await);
        assert_eq!(
            refused.as_deref(),
            Some("user alice has no permission: Sub or Get on Topic:orders"),
            "{code}"
        );
        cluster.allow_alice(needs).await;
        assert_eq!(verdict(ask(cluster, alice, BROKER, code, &fields, "").await), None, "{code}");
    }

    // The retry topic would hand out a message whose MQTT name is denied.
    let rule = "admin acl create alice --resources Mqtt:orders/# --actions Sub --decision Deny";
    for line in [rule, "admin mqtt bind orders"] {
        let (is_good, told) = cluster.type_in(Who::ROOT, line);
        assert!(is_good, "{told}");
    }
    let send_back = async || ask(cluster, alice, BROKER, request::CONSUMER_SEND_MSG_BACK, &fields, "").await;
    cluster.until("the Deny", async || verdict(send_back().await).is_some()).await;
}

/// As `mqadmin createUser`, `createAcl` and their like do it: at each broker in turn.
pub async fn check_users(cluster: &Secured) {
    let told = async |code: i32, fields: &[(&str, &str)], body: &str| {
        let answer = ask(cluster, Who::ROOT, BROKER, code, fields, body).await;
        assert_eq!(answer.code, response::SUCCESS, "{code}: {:?}", answer.remark);
        String::from_utf8(answer.body.to_vec()).unwrap()
    };
    for _broker in 0..2 {
        told(request::AUTH_CREATE_USER, CAROL, r#"{"password":"carol's secret"}"#).await;
        told(request::AUTH_CREATE_ACL, CAROL, ACL).await;
    }
    let carol = r#"{"username":"carol","userType":"Normal","userStatus":"enable"}"#;
    assert_eq!(told(request::AUTH_GET_USER, CAROL, "").await, carol);
    assert_eq!(told(request::AUTH_LIST_USER, &[("filter", "aro")], "").await, format!("[{carol}]"));
    let acl = r#"{"subject":"User:carol","policies":[{"policyType":"Custom","entries":[{"resource":"Topic:orders","actions":["Pub"],"sourceIps":[],"decision":"Allow"}]}]}"#;
    assert_eq!(told(request::AUTH_GET_ACL, CAROL, "").await, acl);
    assert_eq!(told(request::AUTH_LIST_ACL, &[("resourceFilter", "orders")], "").await, format!("[{acl}]"));
    for _broker in 0..2 {
        told(request::AUTH_DELETE_ACL, CAROL, "").await;
        told(request::AUTH_DELETE_USER, CAROL, "").await;
    }
    assert_eq!(told(request::AUTH_GET_USER, CAROL, "").await, "");
}
