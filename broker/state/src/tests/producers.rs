//! Producer sequences and the transactions of record batches, with the coordinator and the participant in one group.

use std::collections::{BTreeMap, BTreeSet};

use ledgermq_records::{BatchBuilder, Codec, Origin, Producer};

use super::*;
use crate::answer::BatchRefusal;
use crate::batches::HasBatches as _;
use crate::command::{
    AddTransactionOffsets, AppendBatches, BatchRecord, BatchSource, BeginTransaction, CatalogChange,
    CatalogEntry, ChangeCatalog, DecideAndFinish, DecideTransaction, ExtendTransaction, InitProducer, Marker,
    ProducerEpoch, TransactionSerial,
};
use crate::storage::HasStorage as _;

const TOPIC: TopicId = TopicId(1);
const TIMEOUT_MS: u32 = 10_000;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

fn batch(
    topic: TopicId,
    producer: ProducerEpoch,
    sequence: u32,
    count: u32,
    is_transactional: bool,
) -> Command {
    let mut builder = BatchBuilder::with_capacity(128);
    for delta in 0..count {
        builder.push(delta, 1, None, Some(b"v"), std::iter::empty());
    }
    let ProducerEpoch { producer: id, epoch } = producer;
    let producer = Producer { id: id as i64, epoch: epoch as i16, base_sequence: sequence as i32 };
    let record = BatchRecord {
        topic,
        queue: QueueId(0),
        origin: Origin::Records,
        source: BatchSource::Sent { identity: 0 },
        tag_code: Some(0),
        shared: Bytes::new(),
        hashes: Bytes::new(),
        batch: builder.finish(Codec::None).0.with_producer(producer, is_transactional),
    };
    Command::AppendBatches(AppendBatches { batches: vec![(Generation(0), record)] })
}

fn init(name: &str, current: Option<ProducerEpoch>, nonce: u64) -> Command {
    Command::InitProducer(InitProducer {
        transactional_id: name.to_owned(),
        timeout_ms: TIMEOUT_MS,
        current,
        nonce,
    })
}

fn extend(name: &str, producer: ProducerEpoch, partitions: u32) -> Command {
    Command::ExtendTransaction(ExtendTransaction {
        transactional_id: name.to_owned(),
        producer,
        partitions: BTreeMap::from([("t".to_owned(), (0..partitions).collect())]),
        participants: BTreeSet::from(["g".to_owned()]),
    })
}

fn decide(name: &str, begun: BeginTransaction, is_commit: bool) -> Command {
    let BeginTransaction { producer, serial, .. } = begun;
    Command::DecideTransaction(DecideTransaction {
        transactional_id: name.to_owned(),
        producer,
        serial,
        is_commit,
    })
}

/// The command that also takes the further steps of the participant `home`.
fn merged(command: Command, home: &str) -> Command {
    let finish = |decide, ends_epoch| {
        Command::DecideAndFinish(DecideAndFinish { decide, ends_epoch, home: home.to_owned() })
    };
    match command {
        Command::ExtendTransaction(extend) => Command::ExtendAndBegin(extend),
        Command::DecideTransaction(decide) => finish(decide, false),
        Command::EndEpoch(decide) => finish(decide, true),
        other => panic!("{other:?}"),
    }
}

fn end_epoch(name: &str, producer: ProducerEpoch, is_commit: bool) -> Command {
    Command::EndEpoch(DecideTransaction { transactional_id: name.to_owned(), producer, serial: 0, is_commit })
}

fn add_offset(name: &str, begun: BeginTransaction, topic: CatalogId, offset: u8) -> Command {
    Command::AddTransactionOffsets(AddTransactionOffsets {
        transactional_id: name.to_owned(),
        producer: begun.producer,
        serial: begun.serial,
        group: "readers".to_owned(),
        generation: None,
        member_id: String::new(),
        instance_id: None,
        offsets: vec![PartitionOffset {
            topic,
            partition: 0,
            offset: offset.into(),
            metadata: String::new(),
        }],
    })
}

/// One step of a random program. It mostly follows the protocol, and otherwise comes out of turn.
pub(super) fn random_command(state: &BrokerState, name: u8, action: u8, topic: u32, number: u8) -> Command {
    let name = format!("id-{name}");
    let producer = state.transactional_id(&name).map(|id| id.producer).unwrap_or_default();
    let serial = state.transaction_serial(&name).unwrap_or(number.into());
    let begun = BeginTransaction { producer, serial, incarnation: 1, timeout_ms: TIMEOUT_MS };
    let is_commit = number.is_multiple_of(2);
    match action {
        0 => init(&name, None, number.into()),
        1 => extend(&name, producer, number.into()),
        2 => Command::BeginTransaction(begun),
        3 => add_offset(&name, begun, CatalogId(topic), number),
        4 => decide(&name, begun, is_commit),
        5 => Command::TimeOutTransaction(TransactionSerial { serial }),
        6 => Command::WriteMarkers(Marker { producer, serial, is_commit }),
        7 => Command::CompleteTransaction(TransactionSerial { serial }),
        12 => merged(extend(&name, producer, number.into()), "g"),
        13 => merged(decide(&name, begun, is_commit), if number < 200 { "g" } else { "other" }),
        14 => merged(end_epoch(&name, producer, is_commit), "g"),
        _ => {
            let mut active = state.active_producers(TopicId(topic), QueueId(0), 10).into_iter();
            let next = active.find(|of| of.producer == producer).map_or(0, |of| of.last_sequence + 1);
            batch(
                TopicId(topic),
                producer,
                next,
                2,
                state.is_transaction_open(Marker { producer, serial, is_commit }),
            )
        }
    }
}

struct Producers(Replica);

impl Producers {
    fn new() -> Self {
        let mut replica = Replica::in_memory();
        assert_eq!(replica.topic("t", 1), TOPIC);
        Self(replica)
    }

    fn coordinate(&mut self, command: &Command) -> CoordinatorOutcome {
        match self.0.propose(command) {
            Answer::Coordinated(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn rejection(&mut self, command: &Command) -> ProducerRejection {
        match self.coordinate(command) {
            CoordinatorOutcome::Rejected(rejection) => rejection,
            other => panic!("{other:?}"),
        }
    }

    /// Also ends the previous transaction.
    fn init(&mut self, name: &str) -> ProducerEpoch {
        let nonce = self.0.log.entries.len() as u64;
        let CoordinatorOutcome::Initialized { producer, previous } =
            self.coordinate(&init(name, None, nonce))
        else {
            panic!("not initialized");
        };
        previous.into_iter().for_each(|previous| self.finish(previous.marker));
        producer
    }

    fn begin(&mut self, name: &str, producer: ProducerEpoch) -> BeginTransaction {
        let CoordinatorOutcome::Extended(begun) = self.coordinate(&extend(name, producer, 1)) else {
            panic!("not begun");
        };
        assert_eq!(
            self.0.propose(&Command::BeginTransaction(begun)),
            Answer::Participated(ParticipantOutcome::Done)
        );
        begun
    }

    fn decided(&mut self, command: &Command) -> Marker {
        match self.coordinate(command) {
            CoordinatorOutcome::Decided(decided) => decided.marker,
            other => panic!("{other:?}"),
        }
    }

    fn end(&mut self, name: &str, begun: BeginTransaction, is_commit: bool) -> Marker {
        let marker = self.decided(&decide(name, begun, is_commit));
        self.finish(marker);
        marker
    }

    fn finish(&mut self, marker: Marker) {
        self.0.propose(&Command::WriteMarkers(marker));
        self.coordinate(&Command::CompleteTransaction(TransactionSerial { serial: marker.serial }));
    }

    /// Returns the offset, and whether the batch was a duplicate.
    fn append(&mut self, command: &Command) -> Result<(u64, bool), SequenceRefusal> {
        let Answer::BatchesAppended(results) = self.0.propose(command) else { panic!("not appended") };
        match results[..] {
            [Ok(stored)] => Ok((stored.offset.get(), stored.repeated)),
            [Err(BatchRefusal::Sequence(refusal))] => Err(refusal),
            _ => panic!("{results:?}"),
        }
    }

    fn send(
        &mut self,
        producer: ProducerEpoch,
        sequence: u32,
        count: u32,
    ) -> Result<(u64, bool), SequenceRefusal> {
        self.append(&batch(TOPIC, producer, sequence, count, false))
    }

    fn write(&mut self, producer: ProducerEpoch, sequence: u32) -> Result<(u64, bool), SequenceRefusal> {
        self.append(&batch(TOPIC, producer, sequence, 1, true))
    }

    /// The offsets that a consumer may get.
    fn visible(&self) -> Vec<u64> {
        let messages = self.0.state.range(TOPIC, QueueId(0), QueueOffset(0), 100);
        messages.into_iter().map(|(offset, _)| offset.get()).collect()
    }

    /// Continues with a replica that was restored from a snapshot, so that all derived tables are rebuilt.
    fn restore(&mut self) {
        let (applied, stream) = self.0.state.snapshot().expect("a snapshot");
        let restored = Replica::in_memory().state;
        restored.restore(applied.expect("entries"), stream).expect("restored");
        self.0.state = restored;
    }
}

fn aborted_below(state: &BrokerState, end: u64) -> Vec<std::ops::Range<u64>> {
    let applied = state.applied_state();
    applied.storage().aborted_ranges(applied.batches(), TOPIC, 0, 0, end)
}

#[test]
fn a_producer_stores_each_batch_once_and_in_order() {
    let mut group = Producers::new();
    let producer = group.init("");
    assert_eq!(group.send(producer, 2, 2), Err(SequenceRefusal::OutOfOrder { expected: 0 }));
    for number in 0..6 {
        assert_eq!(group.send(producer, 2 * number, 2), Ok((2 * u64::from(number), false)));
    }
    group.restore();
    assert_eq!(group.send(producer, 2, 2), Ok((2, true)));
    for (sequence, count) in [(0, 2), (2, 1), (13, 1)] {
        assert_eq!(group.send(producer, sequence, count), Err(SequenceRefusal::OutOfOrder { expected: 12 }));
    }
    let next = ProducerEpoch { epoch: 1, ..producer };
    assert_eq!(group.send(next, 12, 1), Err(SequenceRefusal::OutOfOrder { expected: 0 }));
    assert_eq!(group.send(next, 0, 1), Ok((12, false)));
    assert_eq!(group.send(producer, 12, 1), Err(SequenceRefusal::StaleEpoch { current: 1 }));
}

#[test]
fn a_forgotten_producer_continues_at_any_sequence_number_and_wraps_around() {
    let mut group = Producers::new();
    let (idle, busy) = (group.init(""), group.init(""));
    assert_eq!(group.send(idle, 0, 1), Ok((0, false)));
    group.0.pass_ms(DAY_MS + 60_000);
    assert_eq!(group.send(busy, 0, 1), Ok((1, false)));
    assert_eq!(group.0.state.active_producers(TOPIC, QueueId(0), 10).len(), 1);
    group.restore();
    assert_eq!(group.send(idle, i32::MAX as u32, 2), Ok((2, false)));
    assert_eq!(group.send(idle, 1, 1), Ok((4, false)));
    let new = group.init("");
    assert_eq!(group.send(new, 1, 1), Err(SequenceRefusal::OutOfOrder { expected: 0 }));
}

#[test]
fn a_cluster_restored_from_a_backup_assigns_no_producer_id_twice() {
    let mut group = Producers::new();
    let backup = group.0.log.clone();
    let lost: Vec<_> = (0..50).map(|_| group.init("").producer).collect();
    let mut restored = Producers(Replica::open(None, backup));
    restored.0.pass_ms(1);
    assert!(Some(&restored.init("").producer) > lost.iter().max());
}

#[test]
fn consumers_get_committed_batches_once_every_earlier_transaction_has_ended() {
    let mut group = Producers::new();
    let (one, other, plain) = (group.init("one"), group.init("other"), group.init(""));
    assert_eq!(group.write(one, 0), Err(SequenceRefusal::NotInTransaction));
    let (first, second) = (group.begin("one", one), group.begin("other", other));
    assert_eq!(group.send(one, 0, 1), Err(SequenceRefusal::TransactionOpen));
    group.send(plain, 0, 1).unwrap();
    group.write(one, 0).unwrap();
    group.write(other, 0).unwrap();
    group.write(one, 1).unwrap();
    group.end("other", second, true);
    group.restore();
    assert_eq!(group.visible(), [0]);
    assert_eq!(group.0.state.stable_ranges(TOPIC).unwrap()[0], 0..1);
    group.end("one", first, false);
    assert_eq!(group.write(one, 1), Ok((3, true)));
    assert_eq!(group.write(one, 2), Err(SequenceRefusal::NotInTransaction));
    assert_eq!(group.send(plain, 1, 1), Ok((6, false)), "each marker takes an offset");
    group.restore();
    assert_eq!(group.visible(), [0, 2, 6]);

    group.0.pass_ms(10);
    for plan in group.0.state.expiry_plan(group.0.now, 1, None) {
        group.0.propose(&Command::ExpireMessages(plan));
    }
    assert_eq!(aborted_below(&group.0.state, 7), []);
}

#[test]
fn late_copies_of_all_steps_leave_the_next_transaction_alone() {
    let mut group = Producers::new();
    let producer = group.init("id");
    let first = group.begin("id", producer);
    group.write(producer, 0).unwrap();
    let marker = group.end("id", first, true);
    assert_eq!(group.coordinate(&decide("id", first, true)), CoordinatorOutcome::Done);
    assert_eq!(group.rejection(&decide("id", first, false)), ProducerRejection::InvalidState);
    group.0.propose(&Command::BeginTransaction(first));
    assert_eq!(group.write(producer, 1), Err(SequenceRefusal::NotInTransaction));

    let second = group.begin("id", producer);
    group.write(producer, 1).unwrap();
    assert_eq!(group.rejection(&decide("id", first, true)), ProducerRejection::Superseded);
    assert_eq!(group.rejection(&add_offset("id", first, CatalogId(1), 1)), ProducerRejection::Superseded);
    group.finish(marker);
    assert_eq!(group.visible(), [0]);
    let abort = group.decided(&decide("id", second, false));
    assert_eq!(
        group.decided(&extend("id", producer, 1)),
        abort,
        "the next transaction waits for the markers"
    );
    group.finish(abort);
    assert_eq!(group.visible(), [0]);
}

#[test]
fn a_new_producer_and_a_timeout_abort_the_transaction_and_fence_its_producer() {
    let mut group = Producers::new();
    let zombie = group.init("id");
    let begun = group.begin("id", zombie);
    group.write(zombie, 0).unwrap();
    let successor = group.init("id");
    assert_eq!(successor, ProducerEpoch { epoch: 1, ..zombie });
    assert_eq!(group.write(zombie, 1), Err(SequenceRefusal::StaleEpoch { current: 1 }));
    for command in [decide("id", begun, true), extend("id", zombie, 1), init("id", Some(zombie), 0)] {
        assert_eq!(group.rejection(&command), ProducerRejection::Fenced);
    }
    assert_eq!(group.0.state.transactional_id("id").unwrap().status, TransactionStatus::Empty);

    let begun = group.begin("id", successor);
    group.write(successor, 0).unwrap();
    let time_out = Command::TimeOutTransaction(TransactionSerial { serial: begun.serial });
    assert_eq!(group.coordinate(&time_out), CoordinatorOutcome::Done, "too early");
    group.0.pass_ms(TIMEOUT_MS.into());
    group.restore();
    let due = group.0.state.abandoned_transactions(group.0.now, 1_000);
    assert_eq!(due, [DueTransaction::TimedOut { serial: begun.serial }]);
    let marker = group.decided(&time_out);
    group.finish(marker);
    assert_eq!(group.rejection(&decide("id", begun, true)), ProducerRejection::Fenced);
    assert_eq!(
        (group.visible(), group.0.state.queue_bounds(TOPIC, QueueId(0)).unwrap().stable_end),
        (vec![], 4)
    );
}

#[test]
fn a_retried_initialization_keeps_its_epoch_and_the_last_epoch_brings_a_new_producer_id() {
    let mut group = Producers::new();
    let first = group.init("id");
    let bumped = group.coordinate(&init("id", Some(first), 100));
    assert_eq!(group.coordinate(&init("id", Some(first), 101)), bumped, "the client's retry");
    let fresh = group.coordinate(&init("id", None, 102));
    assert_eq!(group.coordinate(&init("id", None, 102)), fresh, "the edge's retry");
    let last = (3..i16::MAX).map(|_| group.init("id")).last();
    assert_eq!(last, Some(ProducerEpoch { epoch: i16::MAX as u16 - 1, ..first }));
    let renewed = group.init("id");
    assert!(renewed.producer > first.producer && renewed.epoch == 0, "{renewed:?}");
    assert_eq!(group.rejection(&extend("id", first, 1)), ProducerRejection::UnknownProducer);
}

#[test]
fn offsets_are_pending_until_their_transaction_completes() {
    let mut group = Producers::new();
    let entry = CatalogEntry { name: "t".to_owned(), partitions: vec![7], ..CatalogEntry::default() };
    let changes = vec![CatalogChange { version: LogIndex(0), removes: false, stores: true, entry }];
    group.0.propose(&Command::ChangeCatalog(ChangeCatalog { changes }));
    let topic = group.0.state.catalog_topic("t").unwrap().0;
    let fetch = |group: &Producers| {
        let fetched = &group.0.state.partition_offsets("readers", &[("t", &[0])])[0].partitions[0];
        (fetched.offset, fetched.is_pending)
    };
    let producer = group.init("id");
    for (offset, is_commit, before) in [(5, true, -1), (9, false, 5)] {
        let begun = group.begin("id", producer);
        assert_eq!(group.coordinate(&add_offset("id", begun, topic, offset)), CoordinatorOutcome::Done);
        let marker = group.decided(&decide("id", begun, is_commit));
        group.restore();
        assert_eq!(fetch(&group), (before, true));
        group.finish(marker);
        assert_eq!(fetch(&group), (5, false));
    }
}

/// The participant's backup is newer than the coordinator's, which assigns the same epoch again.
#[test]
fn after_a_restore_an_orphan_is_aborted_and_a_reused_epoch_is_no_duplicate() {
    let mut group = Producers::new();
    let producer = ProducerEpoch { producer: 9, epoch: 4 };
    let begin = |serial| BeginTransaction { producer, serial, incarnation: serial, timeout_ms: TIMEOUT_MS };
    group.0.propose(&Command::BeginTransaction(begin(1)));
    group.write(producer, 0).unwrap();
    let abort = Marker { producer, serial: 1, is_commit: false };
    let late = group.0.now.saturating_add_ms(u64::from(TIMEOUT_MS) + 1_000);
    assert_eq!(group.0.state.abandoned_transactions(late, 1_000), [DueTransaction::Overdue(abort)]);
    let next = Command::BeginTransaction(begin(2));
    assert_eq!(group.0.propose(&next), Answer::Participated(ParticipantOutcome::Orphan(abort)));
    group.0.propose(&Command::WriteMarkers(abort));
    group.0.propose(&next);
    assert_eq!(group.write(producer, 0), Ok((2, false)));
}

impl Producers {
    fn extend_and_begin(&mut self, command: Command) -> BeginTransaction {
        match self.coordinate(&merged(command, "g")) {
            CoordinatorOutcome::Extended(begun) => begun,
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn merged_steps_end_a_transaction_in_one_entry_and_late_copies_change_nothing() {
    let mut group = Producers::new();
    let producer = group.init("id");
    let first = group.extend_and_begin(extend("id", producer, 1));
    group.write(producer, 0).unwrap();
    assert!(group.visible().is_empty());
    let commit = merged(decide("id", first, true), "g");
    for _ in 0..2 {
        assert_eq!(group.coordinate(&commit), CoordinatorOutcome::Done);
        assert_eq!((group.visible(), group.0.state.is_transaction_live(first.serial)), (vec![0], false));
    }

    group.extend_and_begin(extend("id", producer, 1));
    group.write(producer, 1).unwrap();
    assert_eq!(group.rejection(&commit), ProducerRejection::Superseded);
    let next = ProducerEpoch { epoch: 1, ..producer };
    for _ in 0..2 {
        let ended = group.coordinate(&merged(end_epoch("id", producer, false), "g"));
        assert_eq!(ended, CoordinatorOutcome::Initialized { producer: next, previous: None });
    }
    assert_eq!(group.write(producer, 2), Err(SequenceRefusal::StaleEpoch { current: 1 }));
    assert_eq!(group.rejection(&merged(extend("id", producer, 1), "g")), ProducerRejection::Fenced);
    assert_eq!((group.visible(), aborted_below(&group.0.state, 9).len()), (vec![0], 1));
}

#[test]
fn a_merged_decision_waits_for_other_participants_and_for_the_abort_of_an_orphan() {
    let mut group = Producers::new();
    let producer = group.init("id");
    let Command::ExtendTransaction(mut both) = extend("id", producer, 1) else { unreachable!() };
    both.participants.insert("far".to_owned());
    let begun = group.extend_and_begin(Command::ExtendTransaction(both));
    group.write(producer, 0).unwrap();
    let left = |marker, participant: &str| {
        CoordinatorOutcome::Decided(DecidedTransaction { marker, participants: vec![participant.to_owned()] })
    };
    let marker = Marker { producer, serial: begun.serial, is_commit: true };
    assert_eq!(group.coordinate(&merged(decide("id", begun, true), "g")), left(marker, "far"));
    group.restore();
    assert_eq!((group.visible(), group.0.state.is_transaction_live(begun.serial)), (vec![0], true));
    group.finish(marker);

    let producer = group.init("other");
    group.0.propose(&Command::BeginTransaction(BeginTransaction { producer, serial: 1, ..begun }));
    group.write(producer, 0).unwrap();
    let begun = group.extend_and_begin(extend("other", producer, 1));
    assert!(!group.0.state.has_begun_transaction(&begun));
    let marker = Marker { producer, serial: begun.serial, is_commit: true };
    assert_eq!(group.coordinate(&merged(decide("other", begun, true), "g")), left(marker, "g"));
    assert_eq!(group.visible(), [0]);
}

#[test]
fn transactions_are_bounded_and_idle_ids_and_deleted_topics_leave_nothing() {
    let mut group = Producers::new();
    let producer = group.init("idle");
    assert_eq!(group.rejection(&extend("idle", producer, 140_000)), ProducerRejection::TooLarge);
    let begun = group.begin("idle", producer);
    group.write(producer, 0).unwrap();
    group.0.propose(&Command::DeleteTopic(DeleteTopic { name: "t".to_owned() }));
    group.end("idle", begun, false);
    assert_eq!(aborted_below(&group.0.state, 9), []);
    assert_eq!(group.0.state.active_producers(TOPIC, QueueId(0), 10), []);
    group.0.pass_ms(7 * DAY_MS + 1);
    group.init("new");
    let names: Vec<_> = group.0.state.transactional_ids("", 10).into_iter().map(|id| id.name).collect();
    assert_eq!(names, ["new"]);
}

#[test]
fn the_commands_keep_their_bytes() {
    let producer = ProducerEpoch { producer: 1, epoch: 2 };
    let begun = BeginTransaction { producer, serial: 3, incarnation: 4, timeout_ms: 5 };
    let (id, serial) = ("010069 01000000000000000200", "0300000000000000");
    let marker = Marker { producer, serial: 3, is_commit: true };
    for (command, kind, body) in [
        (init("i", Some(producer), 3), 238, format!("010069 10270000 01 01000000000000000200 {serial}")),
        (extend("i", producer, 1), 239, format!("{id} 01000000 010074 01000000 00000000 01000000 010067")),
        (
            add_offset("i", begun, CatalogId(6), 7),
            240,
            format!(
                "{id} {serial} 070072656164657273 0000000000 0000 000000 01000000 06000000 00000000 0700000000000000 0000"
            ),
        ),
        (decide("i", begun, true), 241, format!("{id} {serial} 01")),
        (Command::TimeOutTransaction(TransactionSerial { serial: 3 }), 242, serial.to_owned()),
        (Command::CompleteTransaction(TransactionSerial { serial: 3 }), 243, serial.to_owned()),
        (
            Command::BeginTransaction(begun),
            244,
            format!("01000000000000000200 {serial} 0400000000000000 05000000"),
        ),
        (Command::WriteMarkers(marker), 245, format!("01000000000000000200 {serial} 01")),
    ] {
        let encoded = command.encode(UnixMillis(0));
        let digits: String = encoded[12..].iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!((encoded[1], digits), (kind, body.replace(' ', "")));
        assert_eq!(Command::decode(&encoded), Ok((UnixMillis(0), command)));
    }
}

#[test]
fn a_producer_whose_epochs_run_out_gets_a_new_id_also_in_a_retry() {
    let mut replica = Replica::in_memory();
    let mut next = |command| match replica.propose(&command) {
        Answer::Coordinated(CoordinatorOutcome::Initialized { producer, .. }) => producer,
        other => panic!("{other:?}"),
    };
    let end = |producer| {
        Command::EndEpoch(DecideTransaction {
            transactional_id: "a".to_owned(),
            producer,
            serial: 0,
            is_commit: false,
        })
    };
    let first = next(Command::InitProducer(InitProducer {
        transactional_id: "a".to_owned(),
        timeout_ms: 1,
        current: None,
        nonce: 1,
    }));
    let last = (1..i16::MAX).fold(first, |producer, _| next(end(producer)));
    let renewed = next(end(last));
    assert_eq!((last.producer, renewed.epoch, next(end(last))), (first.producer, 0, renewed));
    assert!(renewed.producer > first.producer);
}
