//! Feature levels 0 to 4 as release df06a8f has them. Old and new replicas apply one log, so none of this may change.
//!
//! | File in `stored/df06a8f` | One line |
//! |---|---|
//! | `log.txt` | an entry of a broker group that the release wrote: its term, index and position, and the command |
//! | `state.txt` | a record of the state after that log: its key and its value |
//! | `commands.txt` | a form that `stored/commands.txt` lacks, most from real logs: the bytes, and the decoded command |
//! | `records.txt` | a form of a record that level 4 introduced: its key, its value, and both decoded |

use super::stored::{COMMANDS, bytes, digits, records};
use super::*;
use crate::encoding::record_keys::RecordKey;
use crate::machine::records::RecordValue;

/// The kinds of commands, by the level that introduced them.
const KINDS: [&[u8]; 5] = [
    &[
        1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 20, 21, 22, 23, 24, 40, 41, 42, 43, 44, 45, 46, 50, 51, 52,
        53, 54, 60, 61, 62, 63, 64, 65, 70, 71, 72, 73, 80, 90, 100,
    ],
    &[110, 111, 112, 113, 114, 115, 116, 117, 118, 119, 130, 131, 140, 141],
    &[150, 151, 152],
    &[
        13, 165, 166, 175, 176, 177, 178, 180, 181, 182, 183, 184, 185, 186, 187, 188, 189, 190, 191, 192,
        193, 194, 195, 205, 206, 210, 211, 212, 220, 226, 227, 228, 229, 230, 231, 232, 233, 234, 235, 236,
        238, 239, 240, 241, 242, 243, 244, 245,
    ],
    &[55, 56, 57, 132, 133, 160, 161, 162, 163, 196, 197, 198, 213, 214, 221, 223, 224, 246, 247, 248, 249],
];

fn pinned(file: &str) -> String {
    let path = format!("{}/src/tests/stored/df06a8f/{file}", env!("CARGO_MANIFEST_DIR"));
    std::fs::read_to_string(&path).expect(&path)
}

/// A command that is added to a released level would stop the replicas of that release.
#[test]
fn the_released_levels_have_exactly_their_commands_and_each_is_pinned() {
    for (level, released) in (0..).zip(KINDS) {
        let is_of_level =
            |kind: &u8| Command::required_level(&[1, *kind]).is_some_and(|of| of.level.get() == level);
        assert_eq!(
            Vec::from_iter((0..=u8::MAX).filter(is_of_level)),
            released,
            "the commands of level {level}"
        );
        for kind in released {
            let header = digits(&[1, *kind]);
            assert!(
                COMMANDS.lines().any(|line| line.starts_with(&header)),
                "kind {kind} has no pinned bytes"
            );
        }
    }
}

#[test]
fn its_log_makes_the_records_that_it_made_there() {
    let replica = Replica::at_first_level();
    for line in pinned("log.txt").lines() {
        let [term, index, payload_at, command] = Vec::from_iter(line.split(' '))[..] else {
            panic!("{line}")
        };
        let id =
            EntryId { term: Term(term.parse().expect(line)), index: LogIndex(index.parse().expect(line)) };
        let payload_at = PhysicalOffset(payload_at.parse().expect(line));
        replica
            .state
            .apply(&[AppliedEntry { id, payload_at, payload: bytes(command) }], &mut Vec::new())
            .expect(line);
    }
    assert_eq!(replica.state.feature_level().get(), 4);
    assert_eq!(records(&replica.state.applied_state()), pinned("state.txt"));
}

#[test]
fn its_commands_keep_their_bytes_and_their_meaning() {
    let again = |line: &str| {
        let (stamped_at, command) = Command::decode(&bytes(line.split(' ').next().expect(line))).expect(line);
        format!("{} {command:?}\n", digits(&command.encode(stamped_at)))
    };
    let released = pinned("commands.txt");
    assert_eq!(String::from_iter(released.lines().map(again)), released);
}

/// The decoded form detects two fields that trade places, which a round trip does not.
#[test]
fn its_records_keep_their_bytes_and_their_meaning() {
    let again = |line: &str| {
        let mut words = line.split(' ').map(bytes);
        let key = RecordKey::decode(&words.next().expect(line)).expect(line);
        let value = RecordValue::decode(key, &words.next().expect(line)).expect(line);
        format!("{} {} {key:?} {value:?}\n", digits(&key.encode()), digits(&value.encode()))
    };
    let released = pinned("records.txt");
    assert_eq!(String::from_iter(released.lines().map(again)), released);
}
