//! `admin cluster upgrade --dry-run`.

use anyhow::Result;
use ledgermq_cluster::Remoting;
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_remoting::codes::request::DELETE_TOPIC_IN_BROKER;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting_client::cluster::Cluster;
use serde_json::{Value, json};

use crate::WITHIN;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dry_run_lists_conflicts_and_all_partly_deleted_topics() -> Result<()> {
    let bed = Bed::stable(|plan| {
        (plan.brokers, plan.nameservers, plan.groups, plan.remoting) = (1, 0, 2, Remoting::Free);
    })
    .await?;
    bed.admin(&["topic", "create", "alone", "--group", "group-1"])?;
    bed.admin(&["topic", "create", "grown", "--type", "fifo", "--queues", "1"])?;
    bed.admin(&["topic", "update", "grown", "--queues", "2"])?;
    bed.admin(&["topic", "set", "grown", "retention.ms=3600000", "--group", "group-2"])?;
    let mqadmin = Cluster::new(&bed.cluster.remoting_nameservers(), None);
    // More than the five that `doctor` lists of other findings.
    let topics = ["a", "b", "c", "d", "e", "f", "spread-again"];
    for topic in topics {
        bed.admin(&["topic", "create", topic])?;
        let mut delete = Frame::request(DELETE_TOPIC_IN_BROKER, 0);
        delete.ext.set("topic", topic);
        assert_eq!(mqadmin.ask_any(topic, "group-2", delete, WITHIN).await?.0.code, 0);
    }
    bed.admin(&["topic", "spread", "spread-again"])?;

    let plan = bed.admin(&["cluster", "upgrade", "--dry-run"])?;
    let expected = topics[..6].iter().map(|topic| json!({ "topic": topic, "groups": ["group-1"] }));
    assert_eq!(plan["partly_deleted"], Value::from_iter(expected));
    let values = json!({ "group-1": "", "group-2": "3600000" });
    assert_eq!(plan["conflicts"], json!([{ "topic": "grown", "setting": "retention.ms", "values": values }]));
    bed.passed().await
}
