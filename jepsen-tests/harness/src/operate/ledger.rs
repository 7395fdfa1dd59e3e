//! A light load of numbered messages, and the check that a topic holds every acknowledged one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use ledgermq_client::{Client, Message, Position, Producer, PullOptions};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

const SEND_EVERY: Duration = Duration::from_millis(100);
const EXAMPLES_MAX: usize = 10;

pub fn body(number: u64) -> String {
    format!("<acknowledged message {number:010}>")
}

/// A message as a reader found it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stored {
    pub body: String,
    pub group: String,
    pub queue: u32,
    pub offset: i64,
}

#[derive(Debug, Clone, Copy)]
struct Receipt {
    offset: i64,
    is_retried: bool,
}

/// What a topic must hold. A clone is the expectation as of that moment.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    pub topic: String,
    /// The manual allows a retry that overlaps `topic spread` to be stored in both groups.
    pub is_spread: bool,
    acknowledged: BTreeMap<u64, Receipt>,
}

impl Ledger {
    pub fn new(topic: String) -> Self {
        Self { topic, ..Self::default() }
    }

    /// Of the acknowledged messages, oldest first.
    pub fn bodies(&self) -> impl Iterator<Item = String> {
        self.acknowledged.keys().copied().map(body)
    }

    /// Returns the number of acknowledged messages, each of which is in `found` once, at the offset of its
    /// receipt. `found` may have later messages as well.
    pub fn check(&self, found: &[Stored]) -> anyhow::Result<u64> {
        let mut copies: BTreeMap<&str, Vec<&Stored>> = BTreeMap::new();
        for stored in found {
            copies.entry(&stored.body).or_default().push(stored);
        }
        let mut missing = Vec::new();
        for (number, receipt) in &self.acknowledged {
            let is_at_offset = |stored: &Stored| stored.offset == receipt.offset;
            match copies.get(body(*number).as_str()).map(Vec::as_slice).unwrap_or_default() {
                [] => missing.push(*number),
                [one] => ensure!(is_at_offset(one), "{one:?} was acknowledged at offset {}", receipt.offset),
                [one, other] if self.is_spread && receipt.is_retried && one.group != other.group => {}
                several => bail!("message {number} is stored more than once: {several:?}"),
            }
        }
        let (lost, all) = (missing.len(), self.acknowledged.len());
        missing.truncate(EXAMPLES_MAX);
        ensure!(
            lost == 0,
            "{lost} of {all} acknowledged messages of {} are missing, first {missing:?}",
            self.topic
        );
        Ok(all as u64)
    }
}

/// Reads every queue of the topic from offset 0 to its end.
pub async fn read(client: Client, topic: String) -> anyhow::Result<Vec<Stored>> {
    let reader = client.pull_consumer(PullOptions::new("auditors").await_duration(Duration::from_secs(1)));
    let mut found = Vec::new();
    for queue in reader.queues(&topic).await? {
        let (mut offset, end) = (0, reader.offset(&queue, Position::End).await?);
        while offset < end {
            let pulled = reader.pull(&queue, offset, u32::MAX).await?;
            ensure!(pulled.next_offset > offset, "a pull of {queue:?} stays at offset {offset} of {end}");
            offset = pulled.next_offset;
            found.extend(pulled.messages.into_iter().map(|message| Stored {
                body: String::from_utf8_lossy(&message.body).into_owned(),
                group: queue.broker.clone(),
                queue: queue.id,
                offset: message.queue_offset,
            }));
        }
    }
    Ok(found)
}

#[derive(Default)]
struct Progress {
    ledger: Ledger,
    acknowledged: u64,
    failure: Option<String>,
}

/// Sends one message at a time, until it is dropped.
pub struct Load {
    /// Locked during a send, so that a change waits for the send in flight. `None` pauses the load.
    producer: Arc<tokio::sync::Mutex<Option<Producer>>>,
    progress: Arc<Mutex<Progress>>,
    task: JoinHandle<()>,
}

impl Load {
    /// Starts paused.
    pub fn new(ledger: Ledger) -> Self {
        let producer = Arc::new(tokio::sync::Mutex::new(None));
        let progress = Arc::new(Mutex::new(Progress { ledger, ..Progress::default() }));
        let task = tokio::spawn(send(Arc::clone(&producer), Arc::clone(&progress)));
        Self { producer, progress, task }
    }

    pub async fn set_producer(&self, producer: Option<Producer>) {
        *self.producer.lock().await = producer;
    }

    /// Continues with another ledger, and returns the previous one.
    pub async fn replace_ledger(&self, ledger: Ledger) -> Ledger {
        let _between_sends = self.producer.lock().await;
        std::mem::replace(&mut self.progress.lock().ledger, ledger)
    }

    /// Gives up the messages that were acknowledged after a backup. The send in flight will count.
    pub fn rewind(&self, saved: Ledger) {
        self.progress.lock().ledger = saved;
    }

    pub fn ledger(&self) -> Ledger {
        self.progress.lock().ledger.clone()
    }

    pub fn note_spread(&self) {
        self.progress.lock().ledger.is_spread = true;
    }

    pub fn acknowledged(&self) -> u64 {
        self.progress.lock().acknowledged
    }

    /// The client retries for as long as the cluster may take to recover, so no send may fail.
    pub fn check_no_failure(&self) -> anyhow::Result<()> {
        self.progress.lock().failure.as_ref().map_or(Ok(()), |failure| bail!("{failure}"))
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn send(producer: Arc<tokio::sync::Mutex<Option<Producer>>>, progress: Arc<Mutex<Progress>>) {
    for number in 0.. {
        tokio::time::sleep(SEND_EVERY).await;
        let producer = producer.lock().await;
        let Some(producer) = producer.as_ref() else { continue };
        let topic = progress.lock().ledger.topic.clone();
        let outcome = producer.send(Message::new(topic, body(number))).await;
        let mut progress = progress.lock();
        match outcome {
            Ok(receipt) => {
                let receipt = Receipt { offset: receipt.queue_offset, is_retried: receipt.attempts > 1 };
                progress.ledger.acknowledged.insert(number, receipt);
                progress.acknowledged += 1;
            }
            Err(error) => {
                progress.failure.get_or_insert(format!("the send of message {number} failed: {error}"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_moved_or_duplicated_message_is_detected() {
        let mut ledger = Ledger::new("orders".to_owned());
        ledger.acknowledged.extend((0..2).map(|n| (n, Receipt { offset: n as i64, is_retried: true })));
        let at = |number, group: &str, offset| Stored {
            body: body(number),
            group: group.to_owned(),
            queue: 0,
            offset,
        };
        let error = |ledger: &Ledger, found: &[Stored]| ledger.check(found).unwrap_err().to_string();
        assert_eq!(ledger.check(&[at(0, "a", 0), at(1, "a", 1), at(2, "a", 2)]).unwrap(), 2);
        assert!(
            error(&ledger, &[at(1, "a", 1)]).contains("1 of 2 acknowledged messages of orders are missing")
        );
        assert!(error(&ledger, &[at(0, "a", 0), at(1, "a", 2)]).contains("acknowledged at offset 1"));
        let in_two_groups = [at(0, "a", 0), at(1, "a", 1), at(1, "b", 0)];
        assert!(error(&ledger, &in_two_groups).contains("more than once"));
        ledger.is_spread = true;
        assert!(ledger.check(&in_two_groups).is_ok());
        assert!(error(&ledger, &[at(0, "a", 0), at(1, "a", 1), at(1, "a", 2)]).contains("more than once"));
    }
}
