//! Sessions behind the messages of many others, and the memory for sessions.

use std::path::PathBuf;

use ledgermq_mqtt::{Qos, Reason};
use serde_json::{Value, json};

use super::client::{Mqtt, persistent, transient};
use super::{metric, start_with};
use crate::kafka::{admin, open_ports};
use crate::support::{Node, eventually};

/// The first run of the node's only subject index.
fn run_of(node: &Node) -> Option<PathBuf> {
    let group = node.config.storage.data_dir.join("groups").join(node.hosted().id().to_string());
    let indexes = std::fs::read_dir(group.join("derived/subjects")).ok()?.flatten();
    let files = indexes.flat_map(|index| std::fs::read_dir(index.path())).flatten().flatten();
    files.map(|file| file.path()).filter(|path| !path.ends_with("new")).min()
}

#[test]
fn sessions_get_their_messages_from_the_index_of_a_new_leader_and_from_one_that_was_damaged() {
    let mut cluster = start_with(3, open_ports);
    let (leader, follower) = (cluster.leader(), cluster.follower());
    let node = &cluster.nodes[leader];
    admin(node, "PUT", "/v1/topics/plant?queues=1", &Value::Null);
    admin(node, "PUT", "/v1/mqtt/bindings/plant", &Value::Null);
    for client_id in ["first", "second"] {
        let mut device = Mqtt::connect(node, &persistent(client_id));
        for filter in ["plant", "plant/7/#", "+/+/alarm"] {
            device.subscribe(filter, Qos::AtLeastOnce);
        }
        device.leave();
    }
    let mut sensor = Mqtt::connect(node, &transient("sensor"));
    for round in 0..15 {
        // Each has 15 terms, so that they fill one run.
        sensor.publish("plant/8/a/b/c/d/e/f", vec!["other"; 1_000]);
        sensor.publish("plant/7", [(3 * round).to_string()]);
        sensor.publish("plant/8/alarm", [(3 * round + 1).to_string()]);
        admin(node, "POST", "/v1/topics/plant/messages", &json!(3 * round + 2));
    }
    let runs = Vec::from_iter(cluster.nodes.iter().map(|node| eventually("a run", || run_of(node))));
    let resume = |node: &Node, client_id: &str| {
        let mut device = Mqtt::connect(node, &persistent(client_id));
        (0..45).for_each(|number| assert_eq!(device.receive(), number.to_string()));
    };
    cluster.nodes[leader].kill();
    resume(&cluster.nodes[follower], "first");

    cluster.nodes.iter_mut().enumerate().filter(|(at, _)| *at != leader).for_each(|(_, node)| node.kill());
    for run in runs {
        let mut bytes = std::fs::read(&run).expect("a run");
        bytes[100] ^= 1;
        std::fs::write(run, bytes).expect("damaged");
    }
    cluster.nodes.iter_mut().for_each(Node::start);
    cluster.wait_ready();
    resume(&cluster.nodes[follower], "second");
    for node in &cluster.nodes {
        eventually("the report", || (metric(node, "ledgermq_derived_damage_total", "") == 1).then_some(()));
        let is_whole = |run: PathBuf| {
            let bytes = std::fs::read(run).ok()?;
            (crc32c::crc32c(&bytes[24..]).to_le_bytes() == bytes[16..20]).then_some(())
        };
        eventually("a new run", || is_whole(run_of(node)?));
    }
}

#[test]
fn the_memory_for_sessions_is_a_setting_and_stored_sessions_outlast_a_lower_one() {
    const LIMIT: &str = "ledgermq_mqtt_sessions_limit_bytes";
    let mut cluster = start_with(1, |config| config.mqtt.sessions_memory_bytes = 80_000);
    let node = &mut cluster.nodes[0];
    let accepts = |node: &Node, number: u32| {
        let (device, ack) = Mqtt::try_connect(node, &persistent(&format!("device-{number:03}")));
        if ack.reason == Reason::SUCCESS {
            device.leave();
        } else {
            assert!(format!("{ack:?}").contains("raise mqtt.sessions_memory_bytes"), "{ack:?}");
        }
        ack.reason == Reason::SUCCESS
    };
    assert!(accepts(node, 0));
    // A session without subscriptions counts 790 bytes.
    for (limit, sessions) in [(80_000, 101), (70_000, 101), (100_000, 126)] {
        node.kill();
        node.config.mqtt.sessions_memory_bytes = limit;
        node.start();
        node.wait_ready();
        eventually("the limit", || (metric(node, LIMIT, "") == limit).then_some(()));
        assert_eq!((0..200).find(|number| !accepts(node, *number)), Some(sessions), "{limit}");
    }
}

#[test]
fn the_health_check_reports_a_port_that_refuses_connections() {
    let cluster = start_with(1, |config| config.mqtt.connections_max = 1);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let full_port = || {
        let check = async {
            let request = ledgermq_proto::admin::CheckHealthRequest::default();
            crate::support::admin(&cluster, 0).await.check_health(request).await
        };
        let mut findings = runtime.block_on(check).expect("a report").into_inner().findings.into_iter();
        findings.find(|finding| finding.code == "connections_refused").map(|finding| finding.detail)
    };
    assert_eq!(full_port(), None);
    let _connections = [(); 2].map(|()| std::net::TcpStream::connect(cluster.nodes[0].mqtt_addr()));
    assert_eq!(eventually("the finding", full_port), "listen.mqtt");
}
