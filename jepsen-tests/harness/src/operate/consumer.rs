//! A consumer group that receives and acknowledges the load's messages during every step.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use ledgermq_client::{Client, ConsumerOptions};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use super::ledger::Ledger;

const LEASE: Duration = Duration::from_secs(10);
const RECEIVE_EVERY: Duration = Duration::from_millis(300);

#[derive(Default)]
pub struct Consumer {
    received: Arc<Mutex<BTreeSet<String>>>,
    task: JoinSet<()>,
}

impl Consumer {
    /// Replaces the group's only member.
    pub fn subscribe(&mut self, client: &Client, topic: &str) {
        let options = ConsumerOptions::new("billing").subscribe(topic, "*").invisible_duration(LEASE);
        let consumer = client.simple_consumer(options.await_duration(Duration::from_secs(1)));
        let received = Arc::clone(&self.received);
        self.task = JoinSet::new();
        self.task.spawn(async move {
            loop {
                // Calls may fail during an outage. Their messages are delivered again, or the check fails.
                let messages = consumer.receive(32).await.unwrap_or_default();
                received
                    .lock()
                    .extend(messages.iter().map(|it| String::from_utf8_lossy(&it.body).into_owned()));
                consumer.ack_many(&messages).await;
                tokio::time::sleep(RECEIVE_EVERY).await;
            }
        });
    }

    pub async fn stop(&mut self) {
        self.task.shutdown().await;
    }

    /// Returns the number of acknowledged messages, all of which the group has received.
    pub fn check(&self, ledger: &Ledger) -> anyhow::Result<u64> {
        let received = self.received.lock();
        let missing: Vec<String> = ledger.bodies().filter(|body| !received.contains(body)).collect();
        ensure!(
            missing.is_empty(),
            "the consumer group lacks {} messages, first {:?}",
            missing.len(),
            missing.first()
        );
        Ok(ledger.bodies().count() as u64)
    }
}
