//! Replays fixed logs, and compares the state after every entry with its pinned digest. Replicas of different releases
//! apply one log, so the file of a released feature level never changes.
//!
//! `stored/digests/level-N.txt` has logs that end at level N, each below a line `# SOURCE`. An entry is a line with its
//! term, its index, its position, the command and the digest.
//!
//! To add a log to the open level, run a test of this crate with `LEDGERMQ_RECORD_LOGS=DIRECTORY`, and append the file
//! that it writes there. Then run this module with `LEDGERMQ_DIGESTS_WRITE=1`, which rewrites that level's digests.

use std::collections::BTreeSet;
use std::io::Write as _;

use xxhash_rust::xxh3::xxh3_64;

use super::stored::{bytes, digits, records};
use super::*;

const RELEASED_LEVEL_MAX: u32 = 4;
/// It only puts bytes into the log, to which a later command refers.
const COPY_RECORD: u8 = 214;

fn path(level: u32) -> String {
    format!("{}/src/tests/stored/digests/level-{level}.txt", env!("CARGO_MANIFEST_DIR"))
}

fn line_of(entry: &AppliedEntry) -> String {
    let EntryId { term, index } = entry.id;
    format!("{} {} {} {}", term.get(), index.get(), entry.payload_at.get(), digits(&entry.payload))
}

fn entry_of(line: &str) -> AppliedEntry {
    let [term, index, payload_at, command, ..] = Vec::from_iter(line.split(' '))[..] else {
        panic!("{line}")
    };
    let [term, index, payload_at] = [term, index, payload_at].map(|number| number.parse().expect(line));
    let id = EntryId { term: Term(term), index: LogIndex(index) };
    AppliedEntry { id, payload_at: PhysicalOffset(payload_at), payload: bytes(command) }
}

/// Appends the entry to the recording of the current test, if one is wanted.
pub(super) fn record(entry: &AppliedEntry) {
    let Some(directory) = std::env::var_os("LEDGERMQ_RECORD_LOGS") else { return };
    let test = std::thread::current().name().unwrap_or("unnamed").replace("tests::", "");
    let file = std::fs::File::options().create(true).append(true).open(Path::new(&directory).join(&test));
    let title = if entry.id.index == LogIndex(1) { format!("# {test}\n") } else { String::new() };
    writeln!(file.expect("LEDGERMQ_RECORD_LOGS is a directory"), "{title}{}", line_of(entry))
        .expect("written");
}

/// The state without the log time, and without the windows that follow it.
fn content(state: &BrokerState, digest: StateDigest) -> impl PartialEq + use<> {
    (records(&state.applied_state()), digest.index, digest.timers)
}

/// Returns the file with today's digests, and the kinds of the commands that changed the state.
fn replay(pinned: &str, level: u32) -> (String, BTreeSet<u8>) {
    let (mut replayed, mut effective) = (String::new(), BTreeSet::from([COPY_RECORD]));
    for log in pinned.split("# ").skip(1) {
        let (source, entries) = log.split_once('\n').expect("a title");
        replayed += &format!("# {source}\n");
        let state = Replica::at_first_level().state;
        state.assert_invariants();
        let mut digest = state.state_digest();
        for entry in entries.lines().map(entry_of) {
            let kind = entry.payload.get(1).filter(|kind| !effective.contains(*kind));
            let before = kind.map(|_| content(&state, digest));
            let mut answers = Vec::new();
            state.apply(std::slice::from_ref(&entry), &mut answers).expect(source);
            let is_refused = matches!(answers.remove(0).into_value(), Answer::Refused(_));
            state.log_flushed(entry.id.index);
            digest = state.state_digest();
            let short = xxh3_64(digest.to_string().as_bytes()) as u32;
            replayed += &format!("{} {short:08x}\n", line_of(&entry));
            if !is_refused && before.is_some_and(|before| before != content(&state, digest)) {
                effective.extend(kind);
            }
        }
        assert_eq!(state.feature_level().get(), level, "the level of {source}");
    }
    (replayed, effective)
}

#[test]
fn fixed_logs_use_every_command_of_their_level_and_keep_their_digests() {
    for level in 0..=FeatureLevel::NEWEST.get() {
        let mut pinned = std::fs::read_to_string(path(level)).expect("a file for each level");
        let (replayed, effective) = replay(&pinned, level);
        if level > RELEASED_LEVEL_MAX && std::env::var_os("LEDGERMQ_DIGESTS_WRITE").is_some() {
            std::fs::write(path(level), &replayed).expect("written");
            pinned.clone_from(&replayed);
        }
        for (number, (pinned, replayed)) in (1..).zip(pinned.lines().zip(replayed.lines())) {
            let command = || Command::decode(&entry_of(pinned).payload);
            assert!(pinned == replayed, "{}:{number}: another state after {:?}", path(level), command());
        }
        assert_eq!(pinned.len(), replayed.len(), "{}", path(level));
        let unused = (0..=u8::MAX).filter(|kind| !effective.contains(kind));
        let unused = unused.filter_map(|kind| Command::required_level(&[1, kind]));
        let unused = Vec::from_iter(unused.filter(|of| of.level.get() <= level).map(|of| of.command));
        assert!(unused.is_empty(), "in {}, these change no state: {unused:?}", path(level));
    }
}
