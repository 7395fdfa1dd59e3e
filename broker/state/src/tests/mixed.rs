//! Topics that take messages of several types.

use ledgermq_common::FeatureLevel;

use super::*;
use crate::RaiseFeatureLevel;

fn set(replica: &mut Replica, topic: TopicId, mixed: bool) -> Answer {
    replica.propose(&Command::SetMixedTopic(SetMixedTopic { topic, mixed }))
}

#[test]
fn a_mixed_topic_takes_normal_delayed_and_half_messages() {
    let mut replica = Replica::in_memory();
    let create = |name: &str| {
        let settings = TopicSettings { message_type: MessageType::Delay, ..TopicSettings::normal(2) };
        Command::CreateMixedTopic(CreateTopic { name: name.to_owned(), settings })
    };
    let Answer::Topic(TopicResult { id, created: true }) = replica.propose(&create("orders")) else {
        panic!("not made")
    };
    let view = replica.state.topic_by_id(id).expect("made");
    assert_eq!(view.settings, TopicSettings::normal(2));
    let taken = [MessageType::Normal, MessageType::Delay, MessageType::Transaction];
    let refused = [MessageType::Fifo, MessageType::Lite, MessageType::Priority];
    assert!(taken.into_iter().all(|of| view.takes(of)) && !refused.into_iter().any(|of| view.takes(of)));

    let plain = replica.topic("plain", 2);
    assert_eq!(replica.propose(&create("plain")), Answer::Topic(TopicResult { id: plain, created: false }));
    let view = replica.state.topic_by_id(plain).expect("there");
    assert!(view.takes(MessageType::Normal) && !view.takes(MessageType::Delay), "it stays as it is");
    set(&mut replica, plain, true);
    assert!(replica.state.topic_by_id(plain).expect("there").is_mixed);
}

#[test]
fn a_fifo_topic_may_be_mixed_from_feature_level_3_on() {
    let mut at_level_2 = Replica::at_first_level();
    at_level_2.propose(&Command::RaiseFeatureLevel(RaiseFeatureLevel { level: FeatureLevel::new(2) }));
    for (mut replica, may_mix) in [(at_level_2, false), (Replica::in_memory(), true)] {
        let topic = replica.topic("orders", 2);
        set(&mut replica, topic, true);
        let settings = TopicSettings { message_type: MessageType::Fifo, ..TopicSettings::normal(2) };
        replica.propose(&Command::UpdateTopic(UpdateTopic { name: "orders".to_owned(), settings }));
        assert_eq!(replica.state.topic_by_id(topic).expect("there").is_mixed, may_mix);
        let is_rejected = set(&mut replica, topic, true) == Answer::Refused(Refusal::QueuesOfOrderedTopic);
        assert_eq!(is_rejected, !may_mix);
    }
}
