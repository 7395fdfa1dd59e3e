use std::path::Path;

use ledgermq_proto::admin::CustomisedBackoff;
use ledgermq_proto::admin::set_consumer_group_request::Backoff;
use ledgermq_proto::rocketmq::MessageType;

use super::*;
use crate::files::read_all;

const TOPICS: &str = r#"{
        "dataVersion":{"counter":5,"stateVersion":0,"timestamp":1766000000000},
        "topicConfigTable":{
            "TBW102":{"order":false,"perm":7,"readQueueNums":8,"topicName":"TBW102","writeQueueNums":8},
            "main":{"perm":7,"readQueueNums":16,"topicName":"main","writeQueueNums":16},
            "broker-a":{"perm":7,"readQueueNums":1,"topicName":"broker-a","writeQueueNums":1},
            "%RETRY%billing":{"perm":6,"readQueueNums":1,"writeQueueNums":1},
            "%DLQ%billing":{"perm":2,"readQueueNums":1,"writeQueueNums":1},
            "main_REPLY_TOPIC":{"perm":6,"readQueueNums":1,"writeQueueNums":1},
            "RMQ_SYS_ROCKSDB_TRANS_HALF_TOPIC":{"perm":6,"readQueueNums":1,"writeQueueNums":1},
            "rmq_sys_wheel_timer":{"perm":6,"readQueueNums":1,"writeQueueNums":1},
            "orders":{"attributes":null,"order":true,"perm":6,"readQueueNums":16,"topicFilterType":"SINGLE_TAG",
                "topicName":"orders","topicSysFlag":0,"writeQueueNums":4},
            "steps":{"attributes":{"message.type":"FIFO"},"perm":4,"readQueueNums":3,"writeQueueNums":3},
            "no good":{"perm":6,"readQueueNums":1,"writeQueueNums":1}
        }
    }"#;
const GROUPS: &str = r#"{"dataVersion":{"counter":1},"forbiddenTable":{},"subscriptionGroupTable":{
        "TOOLS_CONSUMER":{"consumeEnable":true,"groupName":"TOOLS_CONSUMER","retryMaxTimes":16},
        "CID_RMQ_SYS_TRANS":{"groupName":"CID_RMQ_SYS_TRANS"},
        "billing":{"consumeEnable":false,"consumeMessageOrderly":true,"groupName":"billing","retryMaxTimes":3,
            "groupRetryPolicy":{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[1000,60000]}}}
    }}"#;
const OFFSETS: &str = r#"{"offsetTable":{"%RETRY%billing@billing":{0:0},"orders@billing":{0:23,1:22},
        "orders@reports":{0:7}}}"#;
const BROKER: &str = "brokerClusterName=main
brokerName=broker-a
fileReservedTime=48
                          flushDiskType = ASYNC_FLUSH
maxMessageSize=8388608
listenPort=10911
";

fn written(folder: &Path) {
    let config = folder.join("store/config");
    std::fs::create_dir_all(&config).expect("a folder");
    // As while the broker writes it.
    std::fs::write(config.join("topics.json.bak"), TOPICS).expect("written");
    // As after a crash: the broker takes the other one.
    std::fs::write(config.join("subscriptionGroup.json"), "").expect("written");
    std::fs::write(config.join("subscriptionGroup.json.bak"), GROUPS).expect("written");
    std::fs::write(config.join("consumerOffset.json"), OFFSETS).expect("written");
    std::fs::write(folder.join("broker.conf"), BROKER).expect("written");
}

const ACL: &str = "accounts:\n- accessKey: rocketmq2\n  secretKey: 12345678\n  admin: true\n";

/// The plan of files that are named one by one.
fn plan_of(files: &[(&str, &[u8])]) -> Plan {
    let folder = tempfile::tempdir().expect("a folder");
    let read = files.iter().flat_map(|(name, content)| {
        std::fs::write(folder.path().join(name), content).expect("written");
        read_all(&folder.path().join(name)).expect("readable")
    });
    Plan::of(&read.collect::<Vec<_>>())
}

fn assert_lists(plan: &Plan, expected: &[&str]) {
    let listed = plan.left_out.lines().join("\n");
    for part in expected {
        assert!(listed.contains(part), "{part} is not in\n{listed}");
    }
}

#[test]
fn what_users_made_is_taken_over_and_the_rest_is_named() {
    let folder = tempfile::tempdir().expect("a folder");
    written(folder.path());
    std::fs::write(folder.path().join("store/config/delayOffset.json"), "{}").expect("written");
    let modes = r#"{"messageRequestModeMap":{"orders":{"reports":{"mode":"POP","popShareQueueNum":2}}}}"#;
    std::fs::write(folder.path().join("store/config/messageRequestMode.json"), modes).expect("written");
    let second = folder.path().join("second.json");
    let more = r#"{"topicConfigTable":{"orders":{"readQueueNums":20,"futureField":1},
        "payments":{"perm":7,"readQueueNums":2,"writeQueueNums":2,"attributes":{"cleanup.policy":"COMPACTION"}}}}"#;
    std::fs::write(&second, more).expect("written");
    let mut files = read_all(folder.path()).expect("settings");
    files.extend(read_all(&second).expect("settings"));
    let mut plan = Plan::of(&files);
    assert!(plan.groups[0].switches.as_ref().is_some_and(|switches| !switches.consume_enable));
    plan.omit_switches();

    let topics: Vec<_> = plan
        .topics
        .iter()
        .map(|topic| {
            let Topic { create, read_queues, write_queues, perm, .. } = topic;
            (create.name.as_str(), create.message_type(), [create.queues, *read_queues, *write_queues, *perm])
        })
        .collect();
    let expected = [
        ("orders", MessageType::Normal, [20, 20, 4, 6]),
        ("payments", MessageType::Normal, [2, 2, 2, 6]),
        ("steps", MessageType::Fifo, [3, 3, 3, 4]),
    ];
    assert_eq!(topics, expected);
    let groups: Vec<_> = plan.groups.iter().map(|group| &group.settings).collect();
    let settings: Vec<_> = groups
        .iter()
        .map(|group| (group.name.as_str(), group.fifo, group.max_attempts, group.pops))
        .collect();
    assert_eq!(settings, [("billing", Some(true), 4, None), ("reports", Some(false), 17, Some(true))]);
    assert_eq!(
        groups[0].backoff,
        Some(Backoff::Customised(CustomisedBackoff { steps_ms: vec![1_000, 60_000] }))
    );
    let keys: Vec<_> = plan.configuration.iter().map(|(key, value)| (*key, value.as_str())).collect();
    assert_eq!(
        keys,
        [("cluster.name", "\"main\""), ("topics.auto_create", "true"), ("topics.retention_s", "172800")]
    );
    assert_lists(
        &plan,
        &[
            "flushDiskType = ASYNC_FLUSH: an acknowledged message is always on the disks of a majority",
            "maxMessageSize = 8388608: the limit is 4194304",
            "topic name \"no good\" contains ' '; the allowed characters are A-Z a-z 0-9 _ - % |",
            "brokerName = broker-a, listenPort = 10911",
            "topic TBW102",
            "consumeEnable of consumer group billing",
            "topic %RETRY%billing",
            "consumer group TOOLS_CONSUMER",
            "order = true of topic orders",
            "futureField = 1 of topic orders",
            "cleanup.policy = \"COMPACTION\" of topic payments",
            "perm 7 of topic payments",
            "popShareQueueNum = 2 of consumer group reports",
            "topic field topicFilterType",
            "dataVersion",
            "offsetTable",
            "delayOffset.json",
        ],
    );
}

#[test]
fn a_configuration_means_the_same_however_it_was_saved() {
    let text = "autoCreateTopicEnable=FALSE\n# Größe\nautoCreateSubscriptionGroup : False\naclEnable TRUE\n\
                messageDelayLevel=1s 5m \\\n   2h 1d\n";
    let utf16 = [0xfeff].into_iter().chain(text.encode_utf16()).flat_map(u16::to_le_bytes).collect();
    let variants: [Vec<u8>; 6] = [
        text.into(),
        text.replace('\n', "\r").into(),
        text.replace('\n', "\r\n").into(),
        format!("\u{feff}{text}").into(),
        text.chars().map(|c| c as u8).collect(),
        utf16,
    ];
    for variant in variants {
        let plan = plan_of(&[("broker.conf", &variant)]);
        let keys: Vec<_> = plan.configuration.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let expected = [
            "access.mode=\"enforcing\"",
            "consumer_groups.auto_create=false",
            "topics.auto_create=false",
            "topics.delay_levels=\"1s 5m 2h 1d\"",
        ];
        assert_eq!(keys, expected, "{variant:?}");
    }
}

#[test]
fn a_value_that_rocketmq_misreads_is_reported_and_no_secret_is() {
    let first = b"fileReservedTime=168 # a week\nautoCreateTopicEnable=true # for tests\ntransactionCheckMax=5\n\
                  initAuthenticationUser={\"password\":\"hunter22\"}\ntransactionCheckMax=6\ntransactionTimeOut=1\n";
    let plan =
        plan_of(&[("a.conf", first), ("b.conf", b"transactionCheckMax=7\nautoCreateTopicEnable=false")]);
    let keys: Vec<_> = plan.configuration.iter().map(|(key, value)| format!("{key}={value}")).collect();
    assert_eq!(keys, ["topics.auto_create=false", "transactions.checks_max=6"]);
    assert!(plan.warnings[0].starts_with("autoCreateTopicEnable = \"true # for tests\" is false"));
    assert_lists(
        &plan,
        &[
            "fileReservedTime = 168 # a week: RocketMQ ignores",
            "transactionCheckMax = 5: a later line",
            "transactions.checks_max = 7: the brokers differ",
            "transactionTimeOut = 1: transactions.timeout_ms must be",
            "initAuthenticationUser",
        ],
    );
    assert!(!format!("{plan:?}").contains("hunter22"));
}

#[test]
fn users_are_imported_only_from_an_acl_that_was_in_force_and_is_unambiguous() {
    let folder = tempfile::tempdir().expect("a folder");
    std::fs::create_dir_all(folder.path().join("conf/acl")).expect("a folder");
    std::fs::write(folder.path().join("conf/acl/users.yml"), ACL).expect("written");
    let users = |configuration: &str| {
        std::fs::write(folder.path().join("conf/broker.conf"), configuration).expect("written");
        Plan::of(&read_all(folder.path()).expect("settings")).users.len()
    };
    assert_eq!((users("brokerName=a"), users("aclEnable=true")), (0, 1));

    assert_eq!(plan_of(&[("copy", ACL.as_bytes()), ("b.yml", ACL.as_bytes())]).users.len(), 1);
    let plan = plan_of(&[("a.yml", ACL.as_bytes()), ("b.yml", ACL.replace("true", "false").as_bytes())]);
    assert!(plan.users.is_empty() && plan.configuration.is_empty());
    assert_lists(&plan, &["user rocketmq2: it is defined several times"]);
}

#[test]
fn what_is_no_file_of_rocketmq_is_refused_by_name() {
    let folder = tempfile::tempdir().expect("a folder");
    let refusal = |path: &Path| read_all(path).expect_err("refused").to_string();
    assert!(refusal(folder.path()).contains("directories: broker.conf, topics.json"));
    let other = folder.path().join("package.json");
    std::fs::write(&other, "{\"name\": 1}").expect("written");
    assert!(refusal(&other).ends_with("it is not a RocketMQ broker file"));
    std::fs::write(&other, "{\"topicConfigTable\": {\"t\": {\"perm\": \"x\"}}}").expect("written");
    assert!(refusal(&other).contains("line 1"), "{}", refusal(&other));
}

#[test]
fn the_labels_of_a_group_are_imported_and_a_misspelled_setting_is_listed() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("subscriptionGroup.json");
    let groups =
        r#"{"subscriptionGroupTable":{"billing":{"attributes":{"owner":"payments","max.foo":"1"}}}}"#;
    std::fs::write(&file, groups).expect("written");
    let plan = Plan::of(&read_all(&file).expect("settings"));
    assert_eq!(plan.groups[0].attributes, [("owner".to_owned(), "payments".to_owned())].into());
    assert_lists(&plan, &["max.foo of consumer group billing"]);
}
