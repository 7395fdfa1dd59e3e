//! The log time is set back after a wrong clock has moved it ahead.

use super::timers::delays;
use super::*;

const AHEAD_MS: u64 = 8 * 3_600_000;

pub(super) fn rewind(replica: &mut Replica, by_ms: u64) {
    replica.now = UnixMillis(replica.now.get() - by_ms);
    assert_eq!(
        replica.propose(&Command::RewindTime(RewindTime { to: replica.now })),
        Answer::ConfigSet(true)
    );
    assert_eq!(replica.state.now(), replica.now);
}

#[test]
fn a_lease_keeps_the_time_that_it_has_left() {
    let mut replica = Replica::in_memory();
    let (topic, group) = (replica.topic("orders", 1), replica.group("billing"));
    replica.pass_ms(AHEAD_MS);
    replica.send(topic, &[message(0, "a")]);
    assert_eq!(replica.receive(group, topic, 1, 10_000).len(), 1);
    rewind(&mut replica, AHEAD_MS);
    replica.pass_ms(9_999);
    assert_eq!(replica.receive(group, topic, 1, 10_000), []);
    replica.pass_ms(2);
    assert_eq!(replica.receive(group, topic, 1, 10_000).len(), 1);
}

#[test]
fn timers_wait_again_and_none_fires_twice() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut delays = delays(Some(directory.path()));
    delays.send("early", 60_000);
    delays.send("far", 2 * AHEAD_MS);
    delays.replica.state.checkpoint().expect("written");
    delays.replica.pass_ms(AHEAD_MS);
    assert_eq!(delays.fire(10), (1, false));
    rewind(&mut delays.replica, AHEAD_MS);
    delays.send("new", 30_000);
    delays.replica.state.checkpoint().expect("written");
    let (log, digest) = (delays.replica.log.clone(), delays.replica.state.state_digest());
    drop(std::mem::replace(&mut delays.replica, Replica::in_memory()));
    delays.replica = Replica::open(Some(directory.path()), log);
    assert_eq!(delays.replica.state.state_digest(), digest);

    delays.replica.pass_ms(29_999);
    assert_eq!(delays.fire(10), (0, false));
    delays.replica.pass_ms(AHEAD_MS);
    assert_eq!(delays.fire(10), (1, false));
    assert_eq!(delays.visible(), ["early", "new"]);
    delays.replica.pass_ms(AHEAD_MS);
    assert_eq!(delays.fire(10), (1, false));
    assert_eq!(delays.replica.state.timers_pending(), 0);
}

#[test]
fn messages_age_from_the_rewind_and_a_retry_is_still_stored_once() {
    let mut replica = Replica::in_memory();
    let topic = replica.topic("orders", 1);
    replica.pass_ms(AHEAD_MS);
    let first = replica.send(topic, &[message(0, "a")])[0];
    rewind(&mut replica, AHEAD_MS);
    assert_eq!(replica.send(topic, &[message(0, "a")])[0].offset, first.offset);
    let stored_at = replica.state.locate(topic, first.queue, first.offset).expect("stored").stored_at;
    assert_eq!(stored_at, replica.now);
    assert_eq!(replica.state.expiry_plan(replica.now.saturating_add_ms(500), 1_000, None), []);
    assert_ne!(replica.state.expiry_plan(replica.now.saturating_add_ms(5_000), 1_000, None), []);
}

pub(super) fn jump(replica: &mut Replica) {
    replica.pass_ms(AHEAD_MS);
    let lengths_ms = [(replica.now.get(), AHEAD_MS)].into();
    assert_eq!(replica.propose(&Command::RecordPauses(RecordPauses { lengths_ms })), Answer::ConfigSet(true));
}

#[test]
fn a_rewind_undoes_a_recorded_pause() {
    let mut replica = Replica::in_memory();
    jump(&mut replica);
    let jumped = replica.now;
    assert_eq!(replica.state.pauses(jumped).recent_ms(), AHEAD_MS);
    rewind(&mut replica, AHEAD_MS);
    assert_eq!(replica.state.pauses(jumped).recent_ms(), 0);
}
