//! The steps of devices in the random programs. They include what a replaced or confused leader would propose.

use ledgermq_common::devices::{
    DeviceMessage, InFlight, NEVER_EXPIRES, Owner, Progress, Qos, ScanPosition, Source, SubscriptionOptions,
    Will,
};
use proptest::collection::vec;
use proptest::prelude::*;

use super::devices::{binding, device_message, record};
use super::program_leader::Leader;
use super::programs::Step;
use super::*;
use crate::mqtt::HasMqtt as _;

const SUBJECTS: [&str; 4] = ["topic-0", "topic-0/a", "topic-0/b/c", "topic-2/a"];
const FILTERS: [&str; 5] = ["#", "topic-0/+", "topic-2/#", "$share/a/#", "$share/b/topic-0/a"];
const SECONDS: [u32; 4] = [0, 10, 100, NEVER_EXPIRES];

/// Most name a client first. They use the epoch of its session, whether or not that is connected.
#[derive(Debug, Clone)]
pub(super) enum DeviceStep {
    Connect {
        client: u8,
        node: u64,
        clean_start: bool,
        expiry: usize,
        will_delay: Option<usize>,
    },
    /// The sequence number, each message with its packet id, and the released ids.
    Publish(u8, u64, Vec<(u8, u16)>, Vec<u16>),
    /// The sequence number, and the filters that are added and removed.
    Subscribe(u8, u64, Vec<usize>, Vec<usize>),
    /// The sequence number, and a cursor.
    Report(u8, u64, u64),
    Disconnect(u8, bool, Option<usize>),
    End(u8),
    /// Whether the will is dropped.
    Will(u8, bool),
    Expire(u32),
    /// A message of another producer.
    Send(u8, u16),
    DeleteRetained(usize),
    /// A topic, and whether it is only refreshed.
    Bind(u8, bool),
    Unbind(u8),
    /// How many closed streams are finished.
    Settle(usize),
    Keep,
    Limit(u64),
    /// A share's number, and whether it is opened or closed.
    Share(u64, bool),
}

pub(super) fn device_step() -> impl Strategy<Value = DeviceStep> {
    let (client, sequence, seconds) = (|| 0u8..3, || 0u64..3, || 0..SECONDS.len());
    let filters = || vec(0..FILTERS.len(), 0..3);
    prop_oneof![
        6 => (client(), 0u64..2, any::<bool>(), seconds(), proptest::option::of(seconds())).prop_map(
            |(client, node, clean_start, expiry, will_delay)| DeviceStep::Connect {
                client, node, clean_start, expiry, will_delay
            }
        ),
        5 => (client(), sequence(), vec((any::<u8>(), 0u16..3), 0..4), vec(1u16..3, 0..2))
            .prop_map(|(client, sequence, sent, releases)| DeviceStep::Publish(client, sequence, sent, releases)),
        4 => (client(), sequence(), filters(), filters())
            .prop_map(|(client, sequence, add, remove)| DeviceStep::Subscribe(client, sequence, add, remove)),
        2 => (client(), sequence(), 0u64..9).prop_map(|(client, sequence, at)| DeviceStep::Report(client, sequence, at)),
        3 => (client(), any::<bool>(), proptest::option::of(seconds()))
            .prop_map(|(client, will, expiry)| DeviceStep::Disconnect(client, will, expiry)),
        1 => client().prop_map(DeviceStep::End),
        3 => (client(), any::<bool>()).prop_map(|(client, is_dropped)| DeviceStep::Will(client, is_dropped)),
        2 => (0u32..3).prop_map(DeviceStep::Expire),
        1 => any::<(u8, u16)>().prop_map(|(kind, id)| DeviceStep::Send(kind, id)),
        1 => (0..SUBJECTS.len()).prop_map(DeviceStep::DeleteRetained),
        3 => (0u8..3, any::<bool>()).prop_map(|(topic, is_refresh)| DeviceStep::Bind(topic, is_refresh)),
        1 => (0u8..3).prop_map(DeviceStep::Unbind),
        1 => (0usize..3).prop_map(DeviceStep::Settle),
        1 => Just(DeviceStep::Keep),
        1 => (2_000..1_000_000u64).prop_map(DeviceStep::Limit),
        2 => (1u64..4, any::<bool>()).prop_map(|(number, opens)| DeviceStep::Share(number, opens)),
    ]
}

fn sent(kind: u8) -> DeviceMessage {
    let payload = if kind & 0b1_1100 == 0 { "" } else { "payload" };
    let message =
        device_message(SUBJECTS[usize::from(kind) % SUBJECTS.len()], payload, kind & 0b10_0000 != 0);
    DeviceMessage { expiry_s: (kind & 0b100_0000 != 0).then_some(20), ..message }
}

/// The command of a step, as the replica's leader would encode it now.
pub(super) fn command(replica: &Replica, step: &DeviceStep) -> Bytes {
    let (state, now) = (&replica.state, replica.now);
    let session = |client: &u8| state.device_session(&client.to_string()).unwrap_or_default();
    let topic = state.topic("topic-0").map_or(TopicId(1), |topic| topic.id);
    let will_of =
        |of: &DeviceSession| Vec::from_iter(of.will.iter().map(|it| (topic, record(0, &it.message))));
    let command = match step {
        DeviceStep::Connect { client, node, clean_start, expiry, will_delay } => {
            let old = session(client);
            let head = Connecting {
                client_id: client.to_string(),
                owner: Owner { node: *node, run: 1 },
                number: old.number + u64::from(*expiry != 1 || *clean_start),
                clean_start: *clean_start,
                expiry_s: SECONDS[*expiry],
                will: will_delay
                    .map(|delay| Will { message: sent(0b10_0100 + client), delay_s: SECONDS[delay] }),
                will_of: old.epoch,
                ..Connecting::default()
            };
            return head.encode(now, &will_of(&old));
        }
        DeviceStep::Publish(client, ahead, messages, releases) => {
            let session = session(client);
            let item = |(position, &(kind, packet_id)): (u32, &(u8, u16))| PublishedItem {
                position,
                packet_id,
                retain: sent(kind).retain,
            };
            let head = Publishing {
                epoch: session.epoch,
                sequence: session.published + ahead,
                messages: messages.len() as u32,
                items: (0..).zip(messages).map(item).collect(),
                releases: releases.clone(),
                ..Publishing::default()
            };
            let records = messages.iter().map(|&(kind, _)| (topic, record(u32::from(kind % 4), &sent(kind))));
            return head.encode(now, &records.collect::<Vec<_>>());
        }
        DeviceStep::Will(client, is_dropped) => {
            let session = session(client);
            let (epochs, records) =
                (vec![session.epoch], if *is_dropped { Vec::new() } else { will_of(&session) });
            let head = if records.is_empty() {
                Wills { epochs: Vec::new(), dropped: epochs }
            } else {
                Wills { epochs, dropped: Vec::new() }
            };
            return head.encode(now, &records);
        }
        DeviceStep::Send(kind, id) => {
            return encode_append(
                now,
                topic,
                &[NewMessage { id: id.to_string(), ..record(0, &sent(*kind)) }],
            );
        }
        DeviceStep::Subscribe(client, sequence, add, remove) => {
            let options = SubscriptionOptions {
                identifier: *sequence as u32,
                qos: Qos::from_number(add.len() as u8 % 2).expect("a QoS"),
                ..SubscriptionOptions::default()
            };
            Command::ChangeSubscriptions(ChangeSubscriptions {
                epoch: session(client).epoch,
                sequence: sequence * replica.log.entries.len() as u64,
                add: add.iter().map(|which| (FILTERS[*which].to_owned(), options)).collect(),
                remove: remove.iter().map(|which| FILTERS[*which].to_owned()).collect(),
                bindings_version: state.bindings().version,
                wants_retained: vec![1],
                ..ChangeSubscriptions::default()
            })
        }
        DeviceStep::Report(client, sequence, offset) => {
            let (stream, offset) = (*offset as u32 % 4, *offset);
            let sources =
                [Source::Stream { stream, offset }, Source::Retained { subject: SUBJECTS[1].to_owned() }];
            let delivery = |(packet_id, source)| InFlight {
                packet_id,
                qos: Qos::ExactlyOnce,
                is_received: true,
                source,
            };
            let in_flight = (1..).zip(sources).map(delivery).collect();
            let progress = Progress {
                cursors: [(stream, offset + 1)].into(),
                in_flight,
                skipped: offset,
                scan: ScanPosition { as_of: offset, ..ScanPosition::default() },
            };
            let report = SessionReport { epoch: session(client).epoch, sequence: *sequence, progress };
            Command::ReportProgress(ReportProgress { sessions: vec![report] })
        }
        DeviceStep::Disconnect(client, publishes_will, expiry) => {
            let (epoch, expiry_s) = (session(client).epoch, expiry.map(|expiry| SECONDS[expiry]));
            let end = ConnectionEnd {
                epoch,
                publishes_will: *publishes_will,
                expiry_s,
                progress: None,
                node_heard_at: expiry.map(|_| now),
            };
            Command::DisconnectDevices(DisconnectDevices { ends: vec![end] })
        }
        DeviceStep::End(client) => {
            Command::EndDeviceSession(EndDeviceSession { epoch: session(client).epoch })
        }
        DeviceStep::Expire(max) => Command::ExpireDevices(ExpireDevices { max: *max }),
        DeviceStep::DeleteRetained(which) => {
            Command::DeleteRetained(DeleteRetained { subject: SUBJECTS[*which].to_owned() })
        }
        DeviceStep::Bind(topic, is_refresh) => binding(state, &format!("topic-{}", topic & 2), *is_refresh),
        DeviceStep::Unbind(topic) => Command::UnbindTopic(UnbindTopic { topic: format!("topic-{topic}") }),
        DeviceStep::Settle(count) => {
            let finished = state.bindings().closed.iter().take(*count).cloned().collect();
            Command::SettleStreams(SettleStreams { finished, ..SettleStreams::default() })
        }
        DeviceStep::Limit(bytes) => Command::LimitSessions(LimitSessions { bytes: *bytes }),
        DeviceStep::Keep => {
            Command::KeepForSessions(KeepForSessions { seconds: state.retention_wanted_by_sessions() })
        }
        DeviceStep::Share(number, opens) => {
            let (consumer_group, number) = ("group-2".to_owned(), *number);
            match opens {
                true => Command::OpenShare(OpenShare {
                    consumer_group,
                    number,
                    topics: vec!["topic-0".to_owned()],
                }),
                false => Command::CloseShare(CloseShare { consumer_group, number }),
            }
        }
    };
    command.encode(now)
}

fn program() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        30 => device_step().prop_map(Step::Device),
        3 => (0u64..60_000).prop_map(Step::Pass),
        1 => (0u8..3, 1u32..4).prop_map(|(name, queues)| Step::CreateTopic(name, queues)),
        1 => (0u8..3).prop_map(Step::DeleteTopic),
    ];
    vec(step, 120)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// The tables by client, owner, time and subject are derived, and no digest covers them.
    #[test]
    fn a_snapshot_rebuilds_the_indexes_that_the_commands_of_devices_kept(program in program()) {
        let mut leader = Leader::new();
        leader.run(&program);
        let (applied, stream) = leader.replica.state.snapshot().expect("a snapshot");
        let restored = Replica::in_memory();
        restored.state.restore(applied.expect("entries"), stream).expect("restored");
        let [kept, rebuilt] = [&leader.replica, &restored].map(|it| format!("{:#?}", it.state.applied_state().mqtt()));
        prop_assert_eq!(kept, rebuilt);
    }

    #[test]
    fn sessions_that_have_ended_leave_no_memory_and_no_member_of_a_share(program in program()) {
        let mut leader = Leader::new();
        leader.run(&program);
        for client in 0..3 {
            leader.run(&[DeviceStep::End(client), DeviceStep::Will(client, true)].map(Step::Device));
        }
        let stats = leader.replica.state.device_stats();
        prop_assert_eq!((stats.sessions, stats.connected, stats.sessions_bytes), (0, 0, 0));
        let applied = leader.replica.state.applied_state();
        prop_assert_eq!(applied.mqtt().shares_in_use(), 0);
    }
}
