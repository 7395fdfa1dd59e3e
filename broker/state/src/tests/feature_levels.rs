//! The feature level of a group: it is in the log, in every form the state takes, and nowhere at the
//! first level.

use super::*;

fn raise(replica: &mut Replica, level: FeatureLevel) -> FeatureLevel {
    match replica.propose(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level })) {
        Answer::FeatureLevel(level) => level,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_level_is_raised_by_the_log_and_never_lowered() {
    let mut replica = Replica::at_first_level();
    assert_eq!(replica.state.feature_level(), FeatureLevel::FIRST);
    assert_eq!(raise(&mut replica, FeatureLevel::NEWEST), FeatureLevel::NEWEST);
    assert_eq!(raise(&mut replica, FeatureLevel::FIRST), FeatureLevel::NEWEST);
    assert_eq!(replica.state.feature_level(), FeatureLevel::NEWEST);
}

#[test]
fn only_a_group_with_topics_records_when_it_began_to_delegate_ids() {
    let mut new = Replica::in_memory();
    new.topic("t", 1);
    assert_eq!(new.state.runs_since(), Some(UnixMillis(0)));
    let mut replica = Replica::at_first_level();
    raise(&mut replica, FeatureLevel::new(4));
    replica.topic("t", 1);
    let since = |replica: &Replica| replica.state.topic("t").expect("created").runs_since;
    assert_eq!(since(&replica), None);
    let raised = replica.now;
    for _ in 0..2 {
        raise(&mut replica, FeatureLevel::NEWEST);
        assert_eq!(since(&replica), Some(raised));
        replica.pass_ms(1_000);
    }
}

#[test]
fn a_level_survives_a_restart_and_reaches_a_replica_by_a_snapshot() {
    let directory = tempfile::tempdir().expect("a directory");
    let mut replica = Replica::open(Some(directory.path()), Log::default());
    replica.topic("t", 1);
    replica.state.checkpoint().expect("written");
    replica.state.close().expect("closed");
    let Replica { state, log, .. } = replica;
    let (at, snapshot) = state.snapshot().expect("a snapshot");
    drop(state);

    let restarted = Replica::open(Some(directory.path()), log.clone());
    assert_eq!(restarted.state.feature_level(), FeatureLevel::NEWEST);

    let learner = Replica::at_first_level();
    let digest_before = learner.state.state_digest();
    learner.state.restore(at.expect("an entry"), snapshot).expect("restored");
    assert_eq!(learner.state.feature_level(), FeatureLevel::NEWEST);
    assert_eq!(learner.state.state_digest(), restarted.state.state_digest());
    assert_ne!(learner.state.state_digest(), digest_before);
}

/// A level that is not known is for a newer release to apply, not to be taken for a damaged command.
#[test]
fn a_group_that_rises_above_what_is_known_is_not_followed() {
    let above = FeatureLevel::new(FeatureLevel::NEWEST.get() + 1);
    let command = Command::RaiseFeatureLevel(RaiseFeatureLevel { level: above }).encode(UnixMillis(START));
    let error = Command::decode(&command).expect_err("not known");
    assert!(error.is_from_a_newer_version(), "{error}");
    assert!(error.to_string().contains("start the release that wrote it"), "{error}");
    let replica = Replica::at_first_level();
    let entry = replica.log.clone().append(command);
    replica.state.apply(&[entry], &mut Vec::new()).expect_err("not applied");
    assert_eq!(replica.state.last_command(), None, "nothing was changed");
}

#[test]
fn a_command_is_not_applied_below_the_level_that_it_declares() {
    let create = CreateConsumerGroup { name: "g".to_owned(), settings: ConsumerGroupSettings::default() };
    let command = Command::AutoCreateConsumerGroup(create);
    let required = RequiredLevel { command: "AutoCreateConsumerGroup", level: FeatureLevel::new(2) };
    assert_eq!(Command::required_level(&command.encode(UnixMillis(START))), Some(required));
    let mut replica = Replica::at_first_level();
    raise(&mut replica, FeatureLevel::new(1));
    assert_eq!(replica.propose(&command), Answer::Refused(Refusal::Malformed));
    raise(&mut replica, required.level);
    assert!(matches!(
        replica.propose(&command),
        Answer::ConsumerGroup(ConsumerGroupResult { created: true, .. })
    ));
}

/// A new command that declared a released level would stop the members that run that release.
#[test]
fn released_levels_have_exactly_the_commands_of_their_releases() {
    let kinds_at = |level: u32| -> Vec<u8> {
        let declared = |kind: u8| Command::required_level(&[1, kind]).map(|required| required.level.get());
        (0..=u8::MAX).filter(|&kind| declared(kind) == Some(level)).collect()
    };
    let first = [1..=12, 20..=24, 40..=46, 50..=54, 60..=65, 70..=73, 80..=80, 90..=90, 100..=100];
    assert_eq!(kinds_at(0), first.into_iter().flatten().collect::<Vec<u8>>());
    assert_eq!(kinds_at(1), [110..=119, 130..=131, 140..=141].into_iter().flatten().collect::<Vec<u8>>());
    assert_eq!(kinds_at(2), [150, 151, 152]);
}
