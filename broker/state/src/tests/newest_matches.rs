//! The backward search of the key index.

use super::*;
use crate::kernel::references::STRETCH_BYTES;

fn keyed(id: &str) -> NewMessage {
    let mut message = message(0, id);
    message.properties.keys = vec!["key".to_owned()];
    message
}

#[test]
fn a_time_range_skips_older_and_newer_records_but_not_one_that_became_visible_within_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut replica = Replica::open(Some(directory.path()), Log::default());
    let topic = replica.topic("orders", 1);
    let deliver_at = replica.now.saturating_add_ms(5_000);
    replica.propose_bytes(encode_delayed(replica.now, topic, &[(deliver_at, keyed("delayed"))]));
    for second in 1..=9 {
        replica.pass_ms(1_000);
        replica.log.skip(2 * STRETCH_BYTES);
        replica.send(topic, &[keyed(&second.to_string())]);
        replica.propose(&Command::FireTimers(FireTimers { through: replica.now, max: 10 }));
        if second % 4 == 0 {
            replica.state.checkpoint().expect("written");
        }
    }
    let candidates = |from_ms: u64, to_ms: u64| {
        let within = UnixMillis(START + from_ms)..=UnixMillis(START + to_ms);
        let (mut ids, mut before) = (Vec::new(), Some(PhysicalOffset(u64::MAX)));
        while let Some(end) = before {
            let (records, next) =
                replica.state.search_backwards(topic, SearchKey::Key("key"), &within, end, 2);
            for FoundRecord { physical, record_bytes, .. } in records {
                let entry = IndexEntry::single(physical, record_bytes, 0, UnixMillis(0));
                ids.push(StoredMessage::decode(&replica.log.record(entry)).expect("a record").id);
            }
            before = next;
        }
        ids
    };
    assert_eq!(candidates(0, 9_000), ["9", "8", "7", "6", "5", "4", "3", "2", "1", "delayed"]);
    // The last time mark before the range is at message 4, so that one cannot be excluded.
    assert_eq!(candidates(5_000, 6_000), ["6", "5", "4", "delayed"]);
}
