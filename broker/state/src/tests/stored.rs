//! What is stored once is read for ever, and written the same: a log, and the records of the state that it
//! makes, as earlier releases wrote them.

use super::*;
use crate::encoding::record_keys::RecordKey;
use crate::machine::applied::Applied;
use crate::machine::records::RecordValue;

/// One entry a line: where its command lies in the log, and the command.
const LOG: &str = include_str!("stored/log.txt");
/// One record a line, as a snapshot has them: its key and its value.
const RECORDS: &str = include_str!("stored/records.txt");

/// The records that feature levels 2 and above introduced.
const LATER_RECORDS: &str = concat!(
    include_str!("stored/records-levels-2-3.txt"),
    include_str!("stored/records-level-4.txt"),
    include_str!("stored/records-message-ends.txt"),
    include_str!("stored/records-rewinds.txt"),
    include_str!("stored/records-lite-parents.txt"),
    include_str!("stored/records-objects.txt")
);

/// Commands of every kind, one a line: the bytes, and the decoded command. The bytes of a released line never change.
pub(super) const COMMANDS: &str = include_str!("stored/commands.txt");

pub(super) fn bytes(digits: &str) -> Bytes {
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).expect("digits"), 16);
    digits.as_bytes().chunks(2).map(|pair| byte(pair).expect("digits")).collect()
}

pub(super) fn digits(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

pub(super) fn records(applied: &Applied) -> String {
    let record = |key: RecordKey| {
        let value = applied.record(key).expect("a key of what exists");
        format!("{} {}\n", digits(&key.encode()), digits(&value.encode()))
    };
    applied.record_keys().map(record).collect()
}

#[test]
fn a_log_of_an_earlier_release_makes_the_records_that_it_made_there() {
    let replica = Replica::at_first_level();
    for (line, index) in LOG.lines().zip(1..) {
        let (payload_at, command) = line.split_once(' ').expect("a place and a command");
        let (payload_at, payload) = (payload_at.parse().expect("a number"), bytes(command));
        let (stamped_at, command) = Command::decode(&payload).expect(line);
        assert_eq!(command.encode(stamped_at), payload);
        let id = EntryId { term: Term(1), index: LogIndex(index) };
        let entry = AppliedEntry { id, payload_at: PhysicalOffset(payload_at), payload };
        replica.state.apply(&[entry], &mut Vec::new()).expect(line);
    }
    assert_eq!(records(&replica.state.applied_state()), RECORDS);
}

#[test]
fn records_of_an_earlier_release_are_read_as_they_were_written() {
    let (mut applied, stored) = (Applied::default(), [RECORDS, LATER_RECORDS].concat());
    for line in stored.lines() {
        let (key, value) = line.split_once(' ').expect("a key and a value");
        let key = RecordKey::decode(&bytes(key)).expect(line);
        let value = RecordValue::decode(key, &bytes(value)).expect(line);
        applied.load_record(key, value).expect(line);
    }
    assert_eq!(records(&applied), stored);
}

/// The decoded form detects two fields that trade places, which a round trip does not.
#[test]
fn pinned_commands_keep_their_bytes_and_their_meaning() {
    for line in COMMANDS.lines() {
        let payload = bytes(line.split(' ').next().expect(line));
        let (stamped_at, command) = Command::decode(&payload).expect(line);
        let found = format!("{} {command:?}", digits(&command.encode(stamped_at)));
        assert!(found == line, "stored/commands.txt has\n{line}\nwhich is now\n{found}");
    }
}

#[test]
fn there_is_a_pinned_command_of_every_kind() {
    let headers = (0..=u8::MAX).map(|kind| [1, kind]);
    let unpinned = headers.filter(|header| !COMMANDS.lines().any(|line| line.starts_with(&digits(header))));
    let kinds = Vec::from_iter(unpinned.filter_map(|header| Some(Command::required_level(&header)?.command)));
    assert!(kinds.is_empty(), "add a line to stored/commands.txt for each of {kinds:?}");
}

/// A new kind needs a line that shows how it is stored.
#[test]
fn there_is_a_record_of_every_kind() {
    let kind = |line: &str| {
        let key = line.split(' ').next().and_then(|key| RecordKey::decode(&bytes(key)));
        format!("{:?}", key.expect(line))
    };
    let stored: Vec<String> = RECORDS.lines().chain(LATER_RECORDS.lines()).map(kind).collect();
    for kind in RecordKey::KINDS {
        assert!(stored.iter().any(|key| key.starts_with(&format!("{kind}("))), "no record of kind {kind}");
    }
}
