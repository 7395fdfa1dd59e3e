//! Quota rules.

use ledgermq_common::quota::{Mode, QUOTAS_MAX, QuotaKey, QuotaLimits};

use super::*;

/// Sets the rule of a topic, or deletes it if the rate is 0.
pub(super) fn change(topic: usize, messages_per_second: u64) -> Command {
    let key = QuotaKey::new("produce", "topic", &topic.to_string()).expect("a rule");
    let limits = QuotaLimits {
        messages_per_second,
        bytes_per_second: 2,
        mode: Mode::Pace,
        burst_ms: 3,
        max_wait_ms: 4,
    };
    let action = AuditedAction { by: "r".to_owned(), from: String::new(), what: "w".to_owned() };
    Command::ChangeQuota(ChangeQuota { action, key, limits: (messages_per_second > 0).then_some(limits) })
}

#[test]
fn rules_are_replaced_deleted_audited_and_bounded() {
    let mut replica = Replica::in_memory();
    assert_eq!(replica.propose(&change(0, 0)), Answer::Refused(Refusal::QuotaUnknown));
    assert_eq!(replica.state.quotas(), StoredQuotas::default());
    for topic in 0..QUOTAS_MAX {
        assert_eq!(replica.propose(&change(topic, 10)), Answer::Noted);
    }
    let full = replica.state.quotas();
    assert_eq!(replica.propose(&change(QUOTAS_MAX, 10)), Answer::Refused(Refusal::TooManyQuotas));
    assert_eq!(replica.state.quotas(), full);

    assert_eq!(replica.propose(&change(0, 20)), Answer::Noted);
    assert_eq!(replica.propose(&change(1, 0)), Answer::Noted);
    let changed = replica.state.quotas();
    assert!(changed.version > full.version && changed.rules.len() == QUOTAS_MAX - 1);
    assert_eq!(changed.rules.values().next().map(|limits| limits.messages_per_second), Some(20));
    assert_eq!(replica.state.audited(None, usize::MAX).len(), QUOTAS_MAX + 2);
}

#[test]
fn a_group_below_the_feature_level_stores_no_rule() {
    let mut replica = Replica::at_first_level();
    assert_eq!(replica.propose(&change(0, 10)), Answer::Refused(Refusal::Malformed));
    assert_eq!(replica.state.quotas(), StoredQuotas::default());
}

#[test]
fn the_bytes_of_the_command_do_not_change() {
    let bytes = change(7, 1).encode(UnixMillis(0));
    let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let expected = "01d20000 0000000000000000 010072 0000 010077 01 02 010037 01000000 \
                    0100000000000000 0200000000000000 01 03000000 04000000";
    assert_eq!(digits, expected.replace(' ', ""));
    assert_eq!(Command::decode(&bytes), Ok((UnixMillis(0), change(7, 1))));
}
