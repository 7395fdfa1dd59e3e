//! What clients and tools of RocketMQ 4 ask, each request signed as a whole.

use bytes::BytesMut;
use ledgermq::cluster::Member;
use ledgermq_access::signature::{ACCESS_KEY, SIGNATURE, remoting_field};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::{Frame, decode};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::cluster::{Secured, Who};
use crate::{Row, Verdict};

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
    let config = std::fs::read_to_string(cluster.cluster.config_path(Member::Broker(1))).unwrap();
    let config: toml::Table = config.parse().unwrap();
    TcpStream::connect(config["listen"][port].as_str().unwrap()).await.unwrap()
}

pub async fn ask_on(
    stream: &mut TcpStream,
    who: Who,
    code: i32,
    fields: &[(&str, &str)],
    body: &str,
) -> Frame {
    let mut frame = Frame::request(code, 1).with_body(body.to_owned());
    fields.iter().for_each(|(name, value)| frame.ext.set(name, value));
    if !who.user.is_empty() {
        frame.ext.set(ACCESS_KEY, who.user);
        let signature = remoting_field(who.secret, frame.ext.iter(), body.as_bytes());
        frame.ext.set(SIGNATURE, signature);
    }
    let mut bytes = BytesMut::new();
    frame.encode(&mut bytes).unwrap();
    stream.write_all(&bytes).await.unwrap();
    bytes.clear();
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

pub fn verdict(answer: Frame) -> Verdict {
    let remark = answer.remark.unwrap_or_default();
    let is_ours = ["has no permission", "no user is named", "is unknown or disabled"]
        .iter()
        .any(|why| remark.contains(why));
    (answer.code == response::NO_PERMISSION && is_ours).then_some(remark)
}

macro_rules! rows {
    ($($port:ident $code:ident $needs:expr, $fields:expr, $body:expr;)*) => {
        &[$(Row {
            name: stringify!($code),
            needs: $needs,
            ask: |cluster, who| Box::pin(async move {
                verdict(ask(cluster, who, $port, request::$code, $fields, $body).await)
            }),
        },)*]
    };
}

pub const ROWS: &[Row] = rows! {
    NAME_SERVER GET_ROUTEINFO_BY_TOPIC &[("Topic:orders", "Pub,Sub,Get")], &[("topic", "orders")], "";
    NAME_SERVER GET_ROUTEINFO_BY_TOPIC &[("Group:shipping", "Sub,Get")], &[("topic", "%RETRY%shipping")], "";
    NAME_SERVER GET_ROUTEINFO_BY_TOPIC &[], &[("topic", "TBW102")], "";
    NAME_SERVER GET_BROKER_CLUSTER_INFO &[("Cluster:*", "Get")], &[], "";
    NAME_SERVER GET_ALL_TOPIC_LIST_FROM_NAMESERVER &[("Topic:*", "List")], &[], "";
    NAME_SERVER GET_TOPICS_BY_CLUSTER &[("Topic:*", "List")], &[("cluster", "ledgermq")], "";
    NAME_SERVER GET_SYSTEM_TOPIC_LIST_FROM_NS &[], &[], "";
    NAME_SERVER GET_KV_CONFIG &[], &[], "";
    NAME_SERVER GET_ROUTEINFO_BY_TOPIC &[], &[("topic", "group-1")], "";
    NAME_SERVER GET_UNIT_TOPIC_LIST &[("Topic:*", "List")], &[], "";
    NAME_SERVER PUT_KV_CONFIG &[("Cluster:*", "Update")], &[("namespace", "n"), ("key", "k"), ("value", "v")], "";
    NAME_SERVER DELETE_KV_CONFIG &[("Cluster:*", "Update")], &[("namespace", "n"), ("key", "k")], "";
    NAME_SERVER WIPE_WRITE_PERM_OF_BROKER &[("Cluster:*", "Update")], &[("brokerName", "group-1")], "";
    NAME_SERVER ADD_WRITE_PERM_OF_BROKER &[("Cluster:*", "Update")], &[("brokerName", "group-1")], "";
    NAME_SERVER DELETE_TOPIC_IN_NAMESRV &[("Topic:orders", "Delete")], &[("topic", "orders")], "";
    NAME_SERVER GET_NAMESRV_CONFIG &[("Cluster:*", "Get")], &[], "";
    NAME_SERVER UPDATE_NAMESRV_CONFIG &[("Cluster:*", "Update")], &[], "";

    BROKER SEND_MESSAGE_V2 &[("Topic:orders", "Pub")], &sent("orders", "0"), "paid";
    BROKER SEND_MESSAGE_V2 &[("Group:shipping", "Sub")], &sent("%RETRY%shipping", "0"), "paid";
    // Tried too often, it becomes a dead letter of the same consumer group.
    BROKER SEND_MESSAGE_V2 &[("Group:shipping", "Sub")], &sent("%RETRY%shipping", "17"), "paid";
    BROKER SEND_BATCH_MESSAGE &[("Topic:orders", "Pub")], &sent("orders", "0"), "paid";
    BROKER SEND_MESSAGE &[("Topic:orders", "Pub")], &[("topic", "orders")], "paid";
    BROKER SEND_REPLY_MESSAGE_V2 &[("Topic:ledgermq_REPLY_TOPIC", "Pub")], &sent("ledgermq_REPLY_TOPIC", "0"), "paid";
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
    BROKER DELETE_SUBSCRIPTIONGROUP &[("Group:remade", "Delete")], OF_TOOL, "";
    BROKER GET_ALL_SUBSCRIPTIONGROUP_CONFIG &[("Group:*", "List")], &[], "";
    BROKER GET_BROKER_CONSUME_STATS &[("Group:*", "List")], &[], "";
    BROKER GET_PRODUCER_CONNECTION_LIST &[("Cluster:*", "Get")], &[("producerGroup", "p")], "";
    BROKER GET_ALL_PRODUCER_INFO &[("Cluster:*", "Get")], &[], "";
    BROKER GET_BROKER_RUNTIME_INFO &[("Cluster:*", "Get")], &[], "";
    BROKER VIEW_BROKER_STATS_DATA &[("Cluster:*", "Get")], &[("statsName", "n"), ("statsKey", "k")], "";
    BROKER GET_BROKER_CONFIG &[("Cluster:*", "Get")], &[], "";
    BROKER UPDATE_BROKER_CONFIG &[("Cluster:*", "Update")], &[], "";
    BROKER CLEAN_UNUSED_TOPIC &[("Cluster:*", "Update")], &[], "";
    BROKER GET_SYSTEM_TOPIC_LIST_FROM_BROKER &[], &[], "";
    BROKER AUTH_CREATE_USER &[("Cluster:*", "Update")], CAROL, r#"{"password":"carol's secret"}"#;
    BROKER AUTH_UPDATE_USER &[("Cluster:*", "Update")], CAROL, r#"{"userStatus":"disable"}"#;
    BROKER AUTH_CREATE_ACL &[("Cluster:*", "Update")], CAROL, ACL;
    BROKER AUTH_UPDATE_ACL &[("Cluster:*", "Update")], CAROL, ACL;
    BROKER AUTH_GET_USER &[("Cluster:*", "Get")], CAROL, "";
    BROKER AUTH_LIST_USER &[("Cluster:*", "Get")], &[], "";
    BROKER AUTH_GET_ACL &[("Cluster:*", "Get")], CAROL, "";
    BROKER AUTH_LIST_ACL &[("Cluster:*", "Get")], &[], "";
    BROKER AUTH_DELETE_ACL &[("Cluster:*", "Update")], CAROL, "";
    BROKER AUTH_DELETE_USER &[("Cluster:*", "Update")], CAROL, "";
    // What is not supported yet is not for everybody when it is.
    BROKER POP_ROLLBACK &[("Cluster:*", "Update")], &[], "";
};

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
    let alice = Who { user: "alice", secret: crate::SECRET };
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
