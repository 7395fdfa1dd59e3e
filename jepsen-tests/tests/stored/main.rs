//! Stored data in real processes: the archives of earlier releases (`data/README.md`), and damaged files.

mod archives;
mod compaction;
mod copies;
mod damage;
mod directory;
mod http;
#[expect(dead_code, reason = "the tests of the broker use the rest of it")]
#[path = "../../../broker/server/tests/broker/kafka/client.rs"]
mod kafka;
mod messages;
#[expect(dead_code, reason = "the tests of the broker use the rest of it")]
#[path = "../../../broker/server/tests/broker/mqtt/client.rs"]
mod mqtt;
mod streams;
mod support;
