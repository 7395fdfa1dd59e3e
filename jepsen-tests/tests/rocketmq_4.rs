//! Unmodified tools and clients of RocketMQ 4 against a cluster of real processes that asks for users, also after the
//! death of the node that they were told of.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use ledgermq_cluster::{Member, Remoting, http_get};
use ledgermq_jepsen_tests::bed::{Bed, binary};
use ledgermq_jepsen_tests::kill::kill_leader;
use ledgermq_jepsen_tests::sdk_cases::{Fault, Middle, Mqadmin, go, java_4, node, python_4, rocketmq_4};
use ledgermq_jepsen_tests::users::{administrator, make_application};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

const TOPIC: &str = "orders";
/// That of `clients/remoting/java/Remoting.java`.
const OF_CLIENT: &str = "remoting-java";
const TOPICS: [&str; 12] = [
    TOPIC,
    OF_CLIENT,
    "remoting-java-questions",
    "sharing-java",
    "remoting-java-5",
    "remoting-java-5-questions",
    "sharing-java-5",
    "remoting-go",
    "remoting-go-in-order",
    "remoting-node",
    "remoting-python",
    "remoting-python-in-order",
];
/// What the user of the clients may do. Whoever answers a question sends to the reply topic, and who is traced to that
/// of traces.
const RULES: [(&str, &str); 3] = [
    ("Topic:remoting-*,Topic:sharing-*", "Pub,Sub"),
    ("Group:remoting-*,Group:sharing-*", "Sub"),
    ("Topic:ledgermq_REPLY_TOPIC,Topic:RMQ_SYS_TRACE_TOPIC", "Pub"),
];
const MOVED_WITHIN: Duration = Duration::from_secs(30);

/// Each broker name in a route, with its address. `mqadmin topicRoute` prints numbers as keys, which is no JSON.
fn addresses(printed: &str) -> Vec<(String, String)> {
    let quoted = |text: &str| text.split('"').nth(1).unwrap_or_default().to_owned();
    let brokers = printed.split("\"brokerAddrs\":{0:").skip(1);
    let named = brokers.filter_map(|broker| {
        let (address, name) = broker.split_once("\"brokerName\":")?;
        Some((quoted(name), quoted(address)))
    });
    named.collect()
}

/// Those of `clients/remoting/java/Sharing.java`, which are in the middle of their work.
fn watch_clients(mqadmin: &mut Mqadmin) -> Result<()> {
    const READERS: &str = "sharing-java-in-order";
    let connected = mqadmin.run(&["consumerConnection", "-g", READERS])?;
    let ids: Vec<_> = connected.split_whitespace().filter(|word| word.contains('@')).collect();
    ensure!(ids.len() == 2 && connected.contains("CONSUME_PASSIVELY"), "{connected}");
    let inside = mqadmin.run(&["consumerStatus", "-g", READERS, "-i", ids[0]])?;
    ensure!(inside.contains("#Consumer MQ Detail#") && inside.contains("sharing-java "), "{inside}");
    let writers = ["producerConnection", "-g", "sharing-java-writers", "-t", "sharing-java"];
    let writers = mqadmin.run(&writers)?;
    ensure!(writers.contains("0001 ") && writers.contains("V4_9_8"), "{writers}");
    let stats = mqadmin.run(&["statsAll", "-t", "sharing-java"])?;
    let row = stats.lines().find(|line| line.contains(READERS)).unwrap_or_default();
    let came = row.split_whitespace().rev().nth(1).and_then(|count| count.parse::<u64>().ok());
    ensure!(came.is_some_and(|count| count > 0), "{stats}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tools_and_clients_of_rocketmq_4_go_on_whoever_lives() -> Result<()> {
    let Some(installed) = rocketmq_4("4.9.8")? else { return Ok(()) };
    let Some(newer) = rocketmq_4("5.5.0")? else { return Ok(()) };
    let programs = [
        Some(java_4(&installed, "Java 4.9.8", "Remoting", OF_CLIENT)?),
        Some(java_4(&installed, "Java 4.9.8", "Sharing", "sharing-java")?),
        Some(java_4(&newer, "Java 5.5.0", "Remoting", "remoting-java-5")?),
        Some(java_4(&newer, "Java 5.5.0", "Sharing", "sharing-java-5")?),
        go("Go 2.1.2", "clients/remoting/go", &["main.go"])?,
        node("ali-ons", "clients/remoting/node", "remoting.js")?,
        python_4()?,
    ];
    let mut bed = Bed::make(|plan| {
        plan.groups = 2;
        plan.remoting = Remoting::Free;
        plan.administrator = Some(administrator());
        // An open transaction is asked about within the test.
        plan.broker_settings.push("transactions.timeout_ms=1500".to_owned());
        plan.broker_settings.push("transactions.connected_timeout_ms=1500".to_owned());
    })
    .await?;
    make_application(&bed, &RULES)?;
    // A nameserver speaks both protocols on its port.
    let servers =
        format!("{};{}", bed.cluster.nameserver_access_points(), bed.cluster.remoting_nameservers());

    let groups = Vec::from_iter(bed.cluster.status().await?.groups.into_iter().map(|group| group.name));
    let mut mqadmin = Mqadmin::start(&installed, &servers)?;
    for topic in TOPICS {
        let made = mqadmin.run(&["updateTopic", "-c", "ledgermq", "-t", topic, "-r", "4", "-w", "4"])?;
        ensure!(made.matches("create topic to").count() == groups.len(), "{made}");
    }
    let before = addresses(&mqadmin.run(&["topicRoute", "-t", TOPIC])?);
    let names: Vec<_> = before.iter().map(|(name, _)| name.as_str()).collect();
    ensure!(names == groups, "{before:?}");
    ensure!(before[0].1 != before[1].1, "a producer that loses one has another: {before:?}");
    let clusters = mqadmin.run(&["clusterList"])?;
    ensure!(clusters.contains("LedgerMQ_") && !clusters.contains("Exception"), "{clusters}");
    let status = mqadmin.run(&["topicStatus", "-t", TOPIC])?;
    ensure!(status.matches("group-").count() == 4 * groups.len(), "{status}");
    for (name, address) in &before {
        let rows: Vec<_> = clusters.lines().filter(|line| line.contains(name.as_str())).collect();
        ensure!(rows.len() > 1, "the members of {name}: {clusters}");
        ensure!(rows.iter().any(|row| row.contains(address.as_str())), "{name} at {address}: {clusters}");
    }

    let sent = mqadmin.run(&["sendMessage", "-t", TOPIC, "-p", "hello", "-k", "order-7"])?;
    let row: Vec<_> = sent.trim_end().lines().last().unwrap_or_default().split_whitespace().collect();
    let [broker, queue, "SEND_OK", id] = row[..] else { bail!("{sent}") };
    let by_place = ["queryMsgByOffset", "-t", TOPIC, "-b", broker, "-i", queue, "-o", "0"];
    let by_place = mqadmin.run(&by_place)?;
    let place = by_place.lines().find_map(|line| line.strip_prefix("OffsetID:")).context(by_place.clone())?;
    for query in [
        &["queryMsgById", "-i", place.trim()][..],
        &["queryMsgByUniqueKey", "-i", id, "-t", TOPIC],
        &["queryMsgByKey", "-k", "order-7", "-t", TOPIC],
    ] {
        let found = mqadmin.run(query)?;
        ensure!(found.contains(id) && !found.contains("Exception"), "{query:?}: {found}");
    }

    let deleted = mqadmin.run(&["deleteTopic", "-c", "ledgermq", "-t", TOPIC])?;
    ensure!(deleted.contains("from NameServer success"), "{deleted}");
    for command in ["updateSubGroup", "deleteSubGroup"] {
        let done = mqadmin.run(&[command, "-c", "ledgermq", "-g", "short-lived"])?;
        ensure!(done.matches("success").count() >= 2, "{done}");
    }

    // The first node leads, and is the one that they were told of.
    bed.cluster.transfer("group-1", Member::Broker(1)).await?;
    let fault = watch::Sender::new(Fault::Far);
    let mut clients = JoinSet::new();
    for (number, program) in programs.into_iter().flatten().enumerate() {
        let log = bed.cluster.dir().join(format!("client-{number}.log"));
        let arguments = [servers.clone(), String::new(), String::new()];
        let (ahead, mut reached) = mpsc::channel(1);
        let middle = Middle { ahead, fault: fault.subscribe() };
        clients.spawn(async move { program.run(&arguments, &log, middle).await });
        // Nothing is ever sent: it ends where the program is ready for the fault. The next one starts only
        // then: a client gives its first send 3 s, with all that a virtual machine does at its start.
        let _ = reached.recv().await;
    }
    fault.send(Fault::Near).context("the clients have ended")?;
    watch_clients(&mut mqadmin)?;
    let killed = kill_leader(&mut bed).await?;
    ensure!(killed.leader == Member::Broker(1), "{killed:?}");
    let began = Instant::now();
    loop {
        let now = addresses(&mqadmin.run(&["topicRoute", "-t", OF_CLIENT])?);
        let open = now.iter().filter(|(_, address)| std::net::TcpStream::connect(address).is_ok());
        if open.count() == before.len() {
            break;
        }
        ensure!(began.elapsed() < MOVED_WITHIN, "a route names a dead node still: {now:?}");
    }
    fault.send(Fault::Over).context("the clients have ended")?;
    let faults = clients.join_all().await.into_iter().collect::<Result<Vec<_>>>()?.concat();
    ensure!(faults.is_empty(), "{faults:#?}");
    let progress = mqadmin.run(&["consumerProgress", "-g", "remoting-java-readers"])?;
    ensure!(progress.matches("group-").count() == 4 * groups.len(), "{progress}");
    let reset = ["resetOffsetByTime", "-g", "remoting-java-readers", "-t", OF_CLIENT, "-s", "0"];
    let reset = mqadmin.run(&reset)?;
    ensure!(reset.matches("group-").count() == 4 * groups.len(), "{reset}");
    bed.passed().await
}

/// Runs `operations/failover/gaps.py`, which checks that the Java clients recover, lose nothing and keep their
/// order, and that no send fails unless the fault breaks its connection.
fn survive(setup: &str, faults: &[&str]) -> Result<()> {
    let Some(jars) = rocketmq_4("4.9.8")? else { return Ok(()) };
    let bridge = ["--net", "ip", "link", "add", "name", "switch", "type", "bridge"];
    if !Command::new("unshare").args(bridge).output().is_ok_and(|output| output.status.success()) {
        ensure!(std::env::var_os("CI").is_none(), "network namespaces need root, `unshare` and `ip`");
        eprintln!("left out: network namespaces need root, `unshare` and `ip`");
        return Ok(());
    }
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/operations/failover/gaps.py"));
    command.arg(setup).args(faults).args(["--short", "--rounds", "1", "--hold-s", "0.5"]);
    let output = command.arg("--jars").arg(jars).arg("--binary").arg(binary()?).output()?;
    let (table, errors) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    ensure!(output.status.success(), "{table}{errors}");
    Ok(())
}

/// One after the other: each has a cluster and a virtual machine of its own.
#[test]
fn clients_of_rocketmq_4_survive_a_drain_a_broker_behind_a_gateway_and_a_move_of_the_address() -> Result<()> {
    survive("direct", &["stop"])?;
    survive("dev", &["kill", "kill", "freeze"])?;
    survive("virtual", &["stop", "cut-off", "freeze-machine"])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_drain_ends_at_a_second_signal_and_when_the_whole_cluster_stops() -> Result<()> {
    let mut bed = Bed::make(|plan| {
        plan.remoting = Remoting::Free;
        plan.broker_settings.push("failover.drain_ms=3600000".to_owned());
    })
    .await?;
    let brokers: Vec<Member> = bed.cluster.brokers().collect();
    let mut clients = Vec::new();
    for broker in &brokers {
        let config = std::fs::read_to_string(bed.cluster.config_path(*broker))?;
        let listen = config.split("[listen]").nth(1).context("[listen]")?;
        let address = listen.split("remoting = \"").nth(1).and_then(|rest| rest.split('"').next());
        let mut client = TcpStream::connect(address.context("listen.remoting")?).await?;
        let header = br#"{"code":0,"flag":0,"language":"JAVA","opaque":1,"version":0}"#;
        let length = u32::try_from(header.len())?;
        client.write_all(&[&(length + 4).to_be_bytes()[..], &length.to_be_bytes(), header].concat()).await?;
        client.read_u8().await?;
        clients.push(client);
    }
    let terminate = |pid: u32| Command::new("kill").arg(pid.to_string()).status();

    terminate(bed.cluster.pid(brokers[0])?)?;
    let (http, began) = (bed.cluster.http_address(brokers[0])?, Instant::now());
    while !http_get(&http, "/readyz").await?.body.contains("draining") {
        ensure!(began.elapsed() < MOVED_WITHIN, "the node does not drain");
    }
    ensure!(bed.cluster.terminate(brokers[0], MOVED_WITHIN).await?.success());

    for broker in &brokers[1..] {
        terminate(bed.cluster.pid(*broker)?)?;
    }
    for broker in &brokers[1..] {
        let ended = bed.cluster.wait_end(*broker, MOVED_WITHIN).await?;
        ensure!(ended.is_some_and(|status| status.success()), "{broker}: {ended:?}");
    }
    bed.passed().await
}
