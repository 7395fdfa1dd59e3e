//! Disk use follows the retained messages, with the default snapshot interval and purge margin.

use ledgermq_proto::admin::DeleteTopicRequest;
use ledgermq_proto::admin::admin_client::AdminClient;
use tokio::runtime::Runtime;
use tonic::transport::Endpoint;

use crate::support::client::{Pull, id, message};
use crate::support::{Client, Cluster, Node, eventually};

pub(crate) const SEGMENT_BYTES: u64 = 32 << 20;

fn start(retention_bytes: u64) -> Cluster {
    Cluster::start_with(1, |config| {
        config.topics.default_queues = 1;
        config.topics.retention_check_ms = 100;
        config.topics.retention_bytes = retention_bytes;
    })
}

/// With the preallocated one.
pub(crate) fn segments(node: &Node) -> usize {
    let files = std::fs::read_dir(node.config.storage.data_dir.join("groups/1/log")).expect("a directory");
    let names = files.map(|file| file.expect("an entry").file_name().to_string_lossy().into_owned());
    names.filter(|name| name.ends_with(".log") || name == "segment.tmp").count()
}

/// Waits for the snapshot in each new segment, so that its place does not depend on the speed of the machine.
async fn fill(node: &Node, mib: u64) -> Client {
    let (client, body) = (Client::connect(&node.client_addr()).await, "x".repeat(1 << 20));
    let status = || node.hosted().group().status();
    for number in 0..mib {
        let before = status();
        client.send(message("bulk", &number.to_string(), &body)).await;
        if status().physical_end.get() / SEGMENT_BYTES > before.physical_end.get() / SEGMENT_BYTES {
            eventually("a snapshot in the new segment", || {
                (status().snapshot > before.snapshot).then_some(())
            });
        }
    }
    client
}

#[test]
fn the_segments_stay_within_retention_bytes() {
    let cluster = start(4 * SEGMENT_BYTES);
    let node = &cluster.nodes[0];
    Runtime::new().expect("a runtime").block_on(async {
        let client = fill(node, 150).await;
        eventually("the log to fit the limit", || (segments(node) <= 4).then_some(()));
        let (_, messages, _) = client.pull("bulk", "readers", Pull { offset: 80, ..Pull::default() }).await;
        assert_eq!(messages.first().map(id), Some("80"), "a message within the limit is lost");
    });
}

#[test]
fn an_idle_broker_deletes_the_segments_of_a_deleted_topic_and_comes_to_rest() {
    let cluster = start(0);
    let node = &cluster.nodes[0];
    Runtime::new().expect("a runtime").block_on(async {
        // Fewer entries than the shortest purge margin follow the only snapshot.
        let client = fill(node, 32).await;
        for number in 0..5 {
            client.send(message("bulk", &format!("large {number}"), &"x".repeat(7 << 19))).await;
        }
        let endpoint = Endpoint::from_shared(format!("http://{}", node.client_addr())).expect("an address");
        let mut admin = AdminClient::new(endpoint.connect().await.expect("a broker"));
        admin.delete_topic(DeleteTopicRequest { name: "bulk".to_owned() }).await.expect("deleted");
    });
    let hosted = node.hosted();
    eventually("the segment to be deleted", || (!hosted.group().has_finished_segments()).then_some(()));
    assert!(!hosted.group().purge_waits_for_entries());
}
