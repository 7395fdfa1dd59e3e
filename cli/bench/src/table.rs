//! Writes every key of a table once, and then updates keys at random. It uses Kafka's protocol and partition 0.

use std::time::Duration;

use rand::{Rng as _, RngCore as _};
use tokio::time::{Instant, sleep_until};

use crate::publisher::{Kafka, Publisher};

pub const KEY_BYTES: u64 = 16;
const MESSAGES_PER_SEND: u64 = 1_000;

pub struct Table(Publisher);

pub fn key(index: u64) -> String {
    format!("{index:016}")
}

/// The key of the message with this number, from 1, in a table of so many keys.
pub(crate) fn key_of_message(number: u64, keys: u64) -> String {
    key(if number <= keys { number - 1 } else { rand::rng().random_range(0..keys) })
}

impl Table {
    pub async fn connect(address: &str, topic: &str, keys: u64, value_bytes: usize) -> anyhow::Result<Self> {
        let mut value = vec![0; value_bytes];
        rand::rng().fill_bytes(&mut value);
        Ok(Self(Publisher::connect(Kafka::with_keys(keys), address, topic, value.into()).await?))
    }

    pub async fn write(&self, messages: u64, per_second: u64) -> anyhow::Result<()> {
        let began = Instant::now();
        for sent in (0..messages).step_by(MESSAGES_PER_SEND as usize) {
            sleep_until(began + Duration::from_secs_f64(sent as f64 / per_second as f64)).await;
            self.0.send(MESSAGES_PER_SEND.min(messages - sent) as usize).await?;
        }
        Ok(())
    }
}
