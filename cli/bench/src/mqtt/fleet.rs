//! A fleet of devices with persistent sessions, of which few are connected at a time.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use ledgermq_mqtt::{Ack, Packet, Publish, Qos};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Target, run_id};

const CONNECTS_AT_ONCE: u64 = 256;
const PUBLISHERS: u64 = 4;
const PUBLISHES_AT_ONCE: u16 = 1024;
/// The devices whose names the messages of others have.
const OTHER_DEVICES: u64 = 1_000_000;

#[derive(Clone)]
pub struct Fleet {
    target: Arc<Target>,
    id: Arc<str>,
}

impl Fleet {
    pub fn new(target: Target) -> Self {
        Self { target: Arc::new(target), id: run_id().into() }
    }

    /// The same devices, at other addresses.
    pub fn at(&self, target: Target) -> Self {
        Self { target: Arc::new(target), id: Arc::clone(&self.id) }
    }

    /// Gives each device a session with one QoS 1 subscription to its commands, in one of three forms.
    pub async fn register(&self, devices: Range<u64>) -> anyhow::Result<()> {
        let mut tasks = JoinSet::new();
        for first in devices.clone().take(CONNECTS_AT_ONCE as usize) {
            let (fleet, own) = (self.clone(), (first..devices.end).step_by(CONNECTS_AT_ONCE as usize));
            tasks.spawn(async move {
                for device in own {
                    let (id, client_id) = (&fleet.id, fleet.client_id(device));
                    let filter = match device % 3 {
                        0 => format!("{id}/{device}/command/set"),
                        1 => format!("{id}/{device}/command/#"),
                        _ => format!("{id}/{device}/+/set"),
                    };
                    let (mut connection, _) = fleet.target.connect(first as usize, &client_id, false).await?;
                    connection.subscribe(&filter, Qos::AtLeastOnce).await?;
                    connection.disconnect().await?;
                }
                Ok(())
            });
        }
        all_of(tasks).await
    }

    /// Sends one command to each of the devices.
    pub async fn command(&self, devices: impl Iterator<Item = u64>) -> anyhow::Result<()> {
        let topics = devices.map(|device| format!("{}/{device}/command/set", self.id));
        self.publish(0, topics, Bytes::from_static(b"command")).await
    }

    /// Publishes messages that no session subscribes to.
    pub async fn report(&self, messages: Range<u64>, message_size_bytes: usize) -> anyhow::Result<()> {
        let mut tasks = JoinSet::new();
        for publisher in 0..PUBLISHERS {
            let (fleet, payload) = (self.clone(), Bytes::from(vec![b'.'; message_size_bytes]));
            let own = (messages.start + publisher..messages.end).step_by(PUBLISHERS as usize);
            tasks.spawn(async move {
                let topics = own.map(|number| format!("{}/other-{}/state", fleet.id, number % OTHER_DEVICES));
                fleet.publish(publisher, topics, payload).await
            });
        }
        all_of(tasks).await
    }

    /// Resumes a session, and returns the time until it has received its commands.
    pub async fn resume(&self, device: u64, commands: u64) -> anyhow::Result<Duration> {
        let (client_id, began) = (self.client_id(device), Instant::now());
        let (mut connection, is_present) = self.target.connect(0, &client_id, false).await?;
        ensure!(is_present, "the broker has lost the session of {client_id}");
        for received in 0..commands {
            let packet = connection.response().await;
            match packet.with_context(|| format!("{client_id} received {received} of {commands} messages"))? {
                Packet::Publish(publish) => connection.queue(&Packet::PubAck(Ack::new(publish.packet_id))),
                other => bail!("{client_id} received {other:?} instead of a message"),
            }
        }
        let elapsed = began.elapsed();
        connection.disconnect().await?;
        Ok(elapsed)
    }

    async fn publish(
        &self,
        publisher: u64,
        topics: impl Iterator<Item = String>,
        payload: Bytes,
    ) -> anyhow::Result<()> {
        let client_id = format!("bench-{}-publisher-{publisher}", self.id);
        let (mut connection, _) = self.target.connect(0, &client_id, true).await?;
        let mut topics = topics.peekable();
        while topics.peek().is_some() {
            let mut sent = 0;
            for (packet_id, topic) in (1..=PUBLISHES_AT_ONCE).zip(&mut topics) {
                let (payload, qos) = (payload.clone(), Qos::AtLeastOnce);
                connection.queue(&Packet::Publish(Publish {
                    topic,
                    payload,
                    qos,
                    packet_id,
                    ..Publish::default()
                }));
                sent += 1;
            }
            for _ in 0..sent {
                let packet = connection.response().await?;
                ensure!(
                    matches!(packet, Packet::PubAck(_)),
                    "the broker responded to PUBLISH with {packet:?}"
                );
            }
        }
        connection.disconnect().await
    }

    fn client_id(&self, device: u64) -> String {
        format!("{}-{device:011}", self.id)
    }
}

/// Ends at the first failure.
async fn all_of(mut tasks: JoinSet<anyhow::Result<()>>) -> anyhow::Result<()> {
    while let Some(ended) = tasks.join_next().await {
        ended.context("a device ended early")??;
    }
    Ok(())
}
