//! Device sessions. Every message and every will has a payload of its own.
//!
//! | Promise | Check |
//! |---|---|
//! | a client has one connection, and a replaced one changes nothing | here, by the log |
//! | an exactly-once message is stored once | its payload is read once |
//! | an acknowledged message is stored, and a retry is not stored again | at least once, and at most once for each request |
//! | a lost connection has one will, and any other has none | once for each such connection in the log |
//! | a subscription misses nothing across reconnects | the reader is a session, and continues where the leader says |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ledgermq_common::devices::StreamId;
use ledgermq_state::{Answer, Command, ConnectOutcome, PublishOutcome, SubscribeOutcome};

#[derive(Default)]
pub struct Devices {
    /// By epoch: the client and its will.
    connected: BTreeMap<u64, (String, Option<Bytes>)>,
    /// By client: the will of a lost connection, which is stored before the next one is accepted.
    wills_due: BTreeMap<String, Bytes>,
    payloads: BTreeMap<Bytes, Copies>,
    read: BTreeMap<(StreamId, u64), Bytes>,
}

/// How often a payload is in the streams.
#[derive(Debug, Default)]
struct Copies {
    min: usize,
    max: usize,
    read_at: BTreeSet<(StreamId, u64)>,
}

impl Devices {
    /// `None`: the entry is not about devices.
    pub fn apply(&mut self, index: u64, command: &Command, answer: &Answer) -> Option<Result<(), String>> {
        let is_fenced = match answer {
            Answer::Published(PublishOutcome::Fenced) | Answer::Subscribed(SubscribeOutcome::Fenced) => true,
            Answer::Connected(_)
            | Answer::Published(_)
            | Answer::Subscribed(_)
            | Answer::Reported(_)
            | Answer::Disconnected(_)
            | Answer::SessionEnded(_)
            | Answer::WillsPublished(_)
            | Answer::Bound(_)
            | Answer::SessionsChanged(_) => false,
            _ => return None,
        };
        let epoch = match (command, answer) {
            (
                Command::ConnectDevice(connect),
                Answer::Connected(ConnectOutcome::Connected { session, .. }),
            ) if session.epoch == index => {
                let client = &connect.head.client_id;
                let old = self.connected.iter().find(|(_, (of, _))| of == client).map(|(epoch, _)| *epoch);
                old.into_iter().for_each(|epoch| self.end(epoch, true));
                if let Some(will) = self.wills_due.remove(client) {
                    self.payloads.entry(will).or_default().min += 1;
                }
                let will = connect.head.will.as_ref().map(|will| will.message.payload.clone());
                self.connected.insert(index, (client.clone(), will));
                return Some(Ok(()));
            }
            (Command::DisconnectDevices(disconnect), _) => {
                disconnect.ends.iter().for_each(|end| self.end(end.epoch, end.publishes_will));
                return Some(Ok(()));
            }
            (Command::PublishFromDevice(publish), _) => publish.head.epoch,
            (Command::ChangeSubscriptions(change), _) => change.epoch,
            _ => return Some(Ok(())),
        };
        let is_right = self.connected.contains_key(&epoch) != is_fenced;
        Some(
            is_right
                .then_some(())
                .ok_or_else(|| format!("entry {index} of epoch {epoch} was answered by {answer:?}")),
        )
    }

    fn end(&mut self, epoch: u64, is_lost: bool) {
        if let Some((client, Some(will))) = self.connected.remove(&epoch).filter(|_| is_lost) {
            self.payloads.entry(will.clone()).or_default().max += 1;
            self.wills_due.insert(client, will);
        }
    }

    /// A device is about to send a request that may store the payload once more.
    pub fn allow_copy(&mut self, payload: &Bytes) {
        self.payloads.entry(payload.clone()).or_default().max += 1;
    }

    pub fn acknowledged(&mut self, payload: &Bytes) {
        self.payloads.entry(payload.clone()).or_default().min = 1;
    }

    pub fn read(&mut self, at: (StreamId, u64), payload: &Bytes) -> Result<(), String> {
        let before = self.read.entry(at).or_insert_with(|| payload.clone());
        if before != payload {
            return Err(format!("{payload:?} was read at {at:?}, where {before:?} was read before"));
        }
        let copies = self.payloads.entry(payload.clone()).or_default();
        copies.read_at.insert(at);
        if copies.read_at.len() > copies.max {
            return Err(format!("{payload:?} is stored too often: {copies:?}"));
        }
        Ok(())
    }

    /// The payloads that are committed and not read yet, with the number of copies that they have at least.
    pub fn unread(&self) -> Vec<(Bytes, usize)> {
        let unread = self.payloads.iter().filter(|(_, copies)| copies.read_at.len() < copies.min);
        unread.map(|(payload, copies)| (payload.clone(), copies.min)).collect()
    }

    pub fn copies_read(&self, payload: &Bytes) -> usize {
        self.payloads.get(payload).map_or(0, |copies| copies.read_at.len())
    }

    pub fn messages_read(&self) -> u64 {
        self.read.len() as u64
    }
}
