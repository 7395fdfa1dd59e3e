//! Decodes an entry, and passes its command to the feature that applies it.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the command refers to something unknown | refused as a whole, alike on every replica |
//! | the command is malformed | refused; the leader has a bug, a later leader must not trip over it too |
//! | the command is of a newer version | [`CommandError`] to the caller, who ends the process |

use std::sync::Arc;

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{FeatureLevel, PhysicalOffset};
use ledgermq_raft_store::AppliedEntry;

use super::applied::Applied;
use crate::answer::{
    Answer, BatchPartlyStored, BatchRefusal, ChangeOutcome, CommitOutcome, ConsumerGroupResult, DeadLettered,
    DeliveryOutcome, Expired, Fired, Granted, HalfAt, JoinOutcome, LiteSynced, LockOutcome, RecallOutcome,
    Scheduled, SendBackOutcome, TransactionEnd,
};
use crate::batches::participant::ParticipantOutcome;
use crate::command::operation_step::OperationStep;
use crate::command::{AppendHalves, Command, OpenShare, UnbindTopic};
use crate::defects::{self, Defect};
use crate::delivery::leases::LeaseChange;
use crate::encoding::header::CommandError;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kafka::coordinator::{CoordinatorOutcome, ProducerRejection};
use crate::kafka::partition_groups::GroupOutcome;
use crate::kernel::append::StoredAt;
use crate::kernel::commands::feature_level::RaiseFeatureLevel;
use crate::kernel::commands::naming::{TopicSettings, UpdateTopic};
use crate::kernel::commands::topic_config::ConfigureTopic;
use crate::kernel::effects::Effects;
use crate::kernel::refusal::Refusal;
use crate::kernel::topics::TopicResult;
use crate::kernel::window::MessageIdWindow;
use crate::log_target::LOG_TARGET;
use crate::message::append::AppendMessages;
use crate::mqtt::commands::CloseShare;
use crate::mqtt::results::{BindOutcome, ConnectOutcome, PublishOutcome, SubscribeOutcome};
use crate::mqtt::sessions::DeviceSession;
use crate::mqtt::shares::ShareGroups;
use crate::names::{Generation, GroupMode};
use crate::proposal::{Proposal, Typed, constructors};
use crate::retention::apply::carry;
use crate::storage::commands::seal::CopyRecord;
use crate::transactions::conflicts::{ConflictListing, Resolution};

/// A row is `Command(body) -> Variant(Result) = how it is applied`, where the variant of [`Answer`] carries the result.
/// It defines an arm of `Applied::dispatch` and the constructors of [`Typed`] and [`Proposal`], so the compiler checks
/// that apply and the leader agree about the type.
macro_rules! dispatch {
    (
        $self:ident, $payload_at:ident, $effects:ident;
        $($kind:ident($body:pat) -> $variant:ident $(($result:ty))? = $apply:expr;)*
    ) => {
        impl Applied {
            fn dispatch(
                &mut $self,
                command: Command,
                $payload_at: PhysicalOffset,
                $effects: &mut Effects,
            ) -> Result<Answer, Refusal> {
                match command {
                    $(Command::$kind($body) => Result::map($apply, dispatch!(@put $variant $($result)?)),)*
                    // These two have no variant of their own.
                    Command::OperationStep(step) => $self.operation_step(step, $effects),
                    Command::StoreBatch(batch) => {
                        let stored = $self.routing.store_batch(&mut $self.kernel, &batch, $payload_at, $effects)?;
                        Ok(stored.map_or_else(Answer::BatchPartlyStored, Answer::Stored))
                    }
                }
            }
        }

        $(constructors!($kind -> dispatch!(@type $($result)?), dispatch!(@take $variant $($result)?));)*
    };
    (@type) => { () };
    (@type $result:ty) => { $result };
    (@put $variant:ident) => { |()| Answer::$variant };
    (@put $variant:ident $result:ty) => { Answer::$variant };
    (@take $variant:ident) => { |answer| matches!(answer, Answer::$variant).then_some(()) };
    (@take $variant:ident $result:ty) => {
        |answer| if let Answer::$variant(result) = answer { Some(result) } else { None }
    };
}

dispatch! {
    self, payload_at, effects;

    // kernel
    AppendMessages(body) -> Stored(Vec<StoredAt>) = self.append_messages(&body, payload_at, effects);
    CreateTopic(body) -> Topic(TopicResult) = self.kernel.create_topic(body);
    UpdateTopic(body) -> Topic(TopicResult) = self.update_topic_settings(body);
    DeleteTopic(body) -> Deleted(bool) = Ok(self.delete_topic(&body));
    CreateConsumerGroup(body) -> ConsumerGroup(ConsumerGroupResult) =
        Ok(self.kernel.create_consumer_group(body));
    UpdateConsumerGroup(body) -> ConsumerGroup(ConsumerGroupResult) =
        self.kernel.update_consumer_group(body);
    DeleteConsumerGroup(body) -> Deleted(bool) = Ok(self.delete_consumer_group(&body.name));
    BeginHistory(body) -> ConfigSet(bool) = Ok(self.begin_new_history(body));
    RecordCut(body) -> ConfigSet(bool) = Ok(self.kernel.record_cut(body));
    RecordPauses(body) -> ConfigSet(bool) = Ok(self.kernel.record_pauses(&body));
    RewindTime(body) -> ConfigSet(bool) = Ok(self.rewind_time(body, effects));
    SetTopicRetention(body) -> RetentionSet = self.kernel.set_topic_retention(body);
    SetLiteTopic(body) -> Topic(TopicResult) = self.kernel.set_lite_topic(body);
    RaiseFeatureLevel(body) -> FeatureLevel(FeatureLevel) = Ok(self.raise_feature_level(body));
    CreateMixedTopic(body) -> Topic(TopicResult) = self.kernel.create_mixed_topic(body);
    SetMixedTopic(body) -> Topic(TopicResult) = self.kernel.set_mixed_topic(body);
    ConfigureTopic(body) -> Topic(TopicResult) = self.configure_topic(body, effects);
    SetRevokedPerm(body) -> ConfigSet(bool) = Ok(self.kernel.set_revoked_perm(body));
    SetKvConfig(body) -> ConfigSet(bool) = Ok(self.kernel.set_kv_config(body));
    SetRoster(body) -> RosterSet(bool) = Ok(self.kernel.set_roster(body));
    AutoCreateConsumerGroup(body) -> ConsumerGroup(ConsumerGroupResult) =
        Ok(self.kernel.auto_create_consumer_group(body));

    // routing
    PrepareGeneration(body) -> Generation(Generation) = self.prepare_next_generation(body);
    CloseGeneration(body) -> Generation(Generation) = self.routing.close_generation(&mut self.kernel, body);
    OpenGeneration(body) -> Generation(Generation) = self.routing.open_generation(&mut self.kernel, body);
    AdvanceRemoval(body) -> Noted = { self.routing.advance_removal(&mut self.kernel, body); Ok(()) };
    HandOverSends(body) -> Noted = { self.routing.hand_over_sends(&mut self.kernel, &body); Ok(()) };
    AppendInOrder(body) -> Stored(Vec<StoredAt>) =
        self.routing.append_in_order(&mut self.kernel, &body, payload_at, effects);
    JoinTopic(body) -> Topic(TopicResult) = self.routing.join_topic(&mut self.kernel, body);

    // access
    ChangeAccess(body) -> Noted = self.access.change_access(&mut self.kernel, body, effects);
    ChangeRole(body) -> Noted = self.access.change_role(&mut self.kernel, body, effects);
    NoteDeed(body) -> Noted = { self.access.record_action(&mut self.kernel, body); Ok(()) };
    AppendAudit(body) -> Noted = self.access.append_audit(&mut self.kernel, body, payload_at, effects);
    ChangeQuota(body) -> Noted = self.access.change_quota(&mut self.kernel, body, effects);

    // transactions
    AppendHalves(body) -> Halves(Vec<HalfAt>) = self.append_halves(&body, payload_at, effects);
    EndTransaction(body) -> TransactionEnded(TransactionEnd) =
        self.transactions.end_transaction(&mut self.kernel, &body, effects);
    CountTransactionChecks(body) -> Transactions(u32) =
        Ok(self.transactions.count_checks(&mut self.kernel, &body));
    ParkTransactions(body) -> Transactions(u32) = Ok(self.transactions.park(&mut self.kernel, &body));
    RecordTransactionConflict(body) -> ConflictRecorded(ConflictListing) =
        self.transactions.record_conflict(&mut self.kernel, body);
    PublishRolledBack(body) -> TransactionResolved(Resolution) =
        self.transactions.publish_rolled_back(&mut self.kernel, body, effects);
    DismissTransactionConflict(body) -> TransactionResolved(Resolution) =
        Ok(self.transactions.dismiss_conflict(&mut self.kernel, body));
    ResumeTransactionChecks(body) -> TransactionResolved(Resolution) =
        Ok(self.transactions.resume_checks(&mut self.kernel, body));

    // timers
    AppendDelayed(body) -> Scheduled(Vec<Scheduled>) =
        self.timers.append_delayed(&mut self.kernel, &body, payload_at, effects);
    FireTimers(body) -> Fired(Fired) = Ok(self.timers.fire(&mut self.kernel, body, effects));
    RecallTimer(body) -> Recalled(RecallOutcome) = Ok(self.timers.recall(&mut self.kernel, body));
    CarryRetry(body) -> Carried(u32) = Ok(self.timers.carry_retry(&mut self.kernel, &body, payload_at));

    // batches
    BeginTransaction(body) -> Participated(ParticipantOutcome) =
        Ok(self.batches.begin_transaction(&mut self.kernel, body));
    WriteMarkers(body) -> Participated(ParticipantOutcome) =
        Ok(self.batches.write_markers(&mut self.kernel, body, effects));
    AppendBatches(body) -> BatchesAppended(Vec<Result<StoredAt, BatchRefusal>>) =
        Ok(self.batches.append_batches(&mut self.kernel, &self.routing, &body, effects));

    // directory
    BeginOperation(body) -> ConfigSet(bool) = Ok(self.directory.begin_operation(&mut self.kernel, body));
    CompleteOperation(body) -> ConfigSet(bool) =
        Ok(self.directory.complete_operation(&mut self.kernel, body, &mut self.kafka));
    SetGroups(body) -> ConfigSet(bool) = Ok(self.directory.set_groups(&mut self.kernel, body));
    ChangeCatalog(body) -> ConfigSet(bool) =
        Ok(self.directory.change_catalog(&mut self.kernel, body, &mut self.kafka));
    CreateConfiguredTopic(body) -> Topic(TopicResult) =
        self.directory.create_configured_topic(&mut self.kernel, body, effects);

    // storage
    RelocateQueue(body) -> Relocated(bool) =
        self.storage.relocate(&mut self.kernel, &mut self.batches, &body);
    SealQueues(body) -> Sealed(u32) =
        Ok(self.storage.seal_queues(&mut self.kernel, &mut self.batches, &body));
    CopyRecord(_) -> Copied(PhysicalOffset) = Ok(CopyRecord::record_at(payload_at));
    ReserveObjects(body) -> Reserved(u64) = Ok(self.storage.reserve_objects(&mut self.kernel, body));
    EvictQueues(body) -> Evicted(u32) = Ok(self.storage.evict_queues(&mut self.kernel, &self.batches, body));
    MoveObjects(body) -> Noted = { self.storage.move_objects(&mut self.kernel, body); Ok(()) };
    ForgetObjects(body) -> Noted = { self.storage.forget_objects(&mut self.kernel, &body); Ok(()) };
    ReturnObjects(body) -> Noted = { self.storage.return_objects(&mut self.kernel, &body); Ok(()) };

    // kafka
    InitProducer(body) -> Coordinated(CoordinatorOutcome) =
        coordinated(self.kafka.init_producer(&mut self.kernel, body));
    ExtendTransaction(body) -> Coordinated(CoordinatorOutcome) =
        coordinated(self.kafka.extend_transaction(&mut self.kernel, body));
    AddTransactionOffsets(body) -> Coordinated(CoordinatorOutcome) =
        coordinated(self.kafka.add_transaction_offsets(&mut self.kernel, body));
    DecideTransaction(body) -> Coordinated(CoordinatorOutcome) =
        coordinated(self.kafka.decide_transaction(&mut self.kernel, &body));
    EndEpoch(body) -> Coordinated(CoordinatorOutcome) =
        coordinated(self.kafka.end_epoch(&mut self.kernel, &body));
    ExtendAndBegin(body) -> Coordinated(CoordinatorOutcome) =
        coordinated(self.kafka.extend_and_begin(&mut self.kernel, &mut self.batches, body));
    DecideAndFinish(body) -> Coordinated(CoordinatorOutcome) = coordinated(
        self.kafka.decide_and_finish(&mut self.kernel, &mut self.batches, &self.directory, &body, effects),
    );
    TimeOutTransaction(body) -> Coordinated(CoordinatorOutcome) =
        Ok(self.kafka.time_out_transaction(&mut self.kernel, body.serial));
    CompleteTransaction(body) -> Coordinated(CoordinatorOutcome) =
        Ok(self.kafka.complete_transaction(&mut self.kernel, &self.directory, body.serial));
    FollowHistory(body) -> ConfigSet(bool) = Ok(self.kafka.follow_history(&mut self.kernel, &body));
    JoinPartitionGroup(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.join_partition_group(&mut self.kernel, body));
    ReconcileMember(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.reconcile_member(&mut self.kernel, body));
    ReturnToClassic(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.return_to_classic(&mut self.kernel, &body));
    AssignPartitions(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.assign_partitions(&mut self.kernel, body));
    LeavePartitionGroup(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.leave_partition_group(&mut self.kernel, &body));
    ExpireGroupMembers(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.expire_group_members(&mut self.kernel, &body));
    TimeOutRebalance(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.time_out_rebalance(&mut self.kernel, &body));
    CommitPartitionOffsets(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.commit_partition_offsets(&mut self.kernel, &self.directory, &body));
    DeletePartitionGroup(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.delete_partition_group(&mut self.kernel, &body.group));
    DeletePartitionOffsets(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.delete_partition_offsets(&mut self.kernel, &self.directory, &body));
    ExpirePartitionGroups(body) -> PartitionGroup(GroupOutcome) =
        Ok(self.kafka.expire_partition_groups(&mut self.kernel, &body));

    // delivery
    LeaseMessages(body) -> Leased(Vec<Granted>) = self.delivery.lease(&mut self.kernel, &body);
    AckMessages(body) -> Acked(Vec<DeliveryOutcome>) =
        Ok(self.delivery.ack(&mut self.kernel, &body, effects));
    ChangeInvisible(body) -> Changed(ChangeOutcome) =
        Ok(self.delivery.change_invisible(&mut self.kernel, &body, LeaseChange::Move, effects));
    DetachLease(body) -> Changed(ChangeOutcome) =
        Ok(self.delivery.change_invisible(&mut self.kernel, &body, LeaseChange::Detach, effects));
    ExtendLeases(body) -> Extended(Vec<DeliveryOutcome>) = Ok(self.delivery.extend(&mut self.kernel, &body));
    ReleaseClient(body) -> Released(u32) = Ok(self.delivery.release_client(&mut self.kernel, body, effects));
    LeaseInOrder(body) -> Leased(Vec<Granted>) =
        self.delivery.lease_in_order(&mut self.kernel, &self.routing, &body);
    DeadLetter(body) -> DeadLettered(DeadLettered) =
        self.delivery.dead_letter(&mut self.kernel, &self.storage, &body, payload_at, effects);
    RedriveDeadLetters(body) -> Redriven(Vec<DeliveryOutcome>) =
        self.delivery.redrive(&mut self.kernel, &self.storage, &body, effects);
    CommitOffset(body) -> OffsetCommitted(CommitOutcome) =
        self.delivery.commit_offset(&mut self.kernel, body);
    SetOffset(body) -> OffsetCommitted(CommitOutcome) = self.delivery.set_offset(&mut self.kernel, body);
    SetGroupOptions(body) -> ConsumerGroup(ConsumerGroupResult) =
        self.delivery.set_group_options(&mut self.kernel, body);
    ForbidTopic(body) -> ConfigSet(bool) = self.delivery.forbid_topic(&mut self.kernel, body);
    ClearConsumerGroup(body) -> ConfigSet(bool) =
        Ok(self.delivery.clear_consumer_group(&mut self.kernel, body));
    ResetProgress(body) -> OffsetsSet(u32) =
        self.delivery.reset_progress(&mut self.kernel, &self.routing, &self.storage, &body, effects);
    SkipMessages(body) -> Skipped(u64) = self.delivery.skip_messages(&mut self.kernel, &body, effects);
    AppendLite(body) -> Stored(Vec<StoredAt>) =
        self.delivery.append_lite(&mut self.kernel, &body, payload_at, effects);
    SetGroupAttributes(body) -> ConsumerGroup(ConsumerGroupResult) =
        self.delivery.set_group_attributes(&mut self.kernel, body);
    SyncLite(body) -> LiteSynced(LiteSynced) =
        self.delivery.sync_lite(&mut self.kernel, &self.storage, &body, false, effects);
    SeekLite(body) -> LiteSynced(LiteSynced) =
        self.delivery.sync_lite(&mut self.kernel, &self.storage, &body, true, effects);
    ReadLiteParent(body) -> ConsumerGroup(ConsumerGroupResult) = self.delivery.read_lite_parent(&mut self.kernel, body);
    ExpireLite(body) -> LiteExpired(u32) =
        Ok(self.delivery.expire_lite(&mut self.kernel, &mut self.storage, &body));
    SuspendDelivery(body) -> Changed(ChangeOutcome) =
        Ok(self.delivery.change_invisible(&mut self.kernel, &body, LeaseChange::Suspend, effects));
    DrainGeneration(body) -> Drained(bool) =
        self.delivery.drain_generation(&mut self.kernel, &self.routing, body, effects);
    HoldMessageGroups(body) -> Drained(bool) =
        Ok(self.delivery.hold_message_groups(&mut self.kernel, &self.routing, body, effects));
    SetFilters(body) -> FiltersSet = self.delivery.set_filters(&mut self.kernel, body, effects);
    JoinGroup(body) -> Joined(JoinOutcome) = self.delivery.join_group(&mut self.kernel, body, effects);
    LeaveGroup(body) -> Left(bool) = Ok(self.delivery.leave_group(&mut self.kernel, body, effects));
    LockQueues(body) -> QueuesLocked(Vec<LockOutcome>) = self.delivery.lock_queues(&mut self.kernel, &body);
    ContestLocks(body) -> LocksContested = { self.delivery.contest_locks(&mut self.kernel, &body); Ok(()) };
    UnlockQueues(body) -> QueuesUnlocked(u32) =
        Ok(self.delivery.unlock_queues(&mut self.kernel, &body, effects));
    SetGroupMode(body) -> GroupMode(GroupMode) =
        self.delivery.set_group_mode(&mut self.kernel, &self.routing, &self.storage, body, effects);
    SendBack(body) -> SentBack(SendBackOutcome) =
        self.delivery.send_back(&mut self.kernel, &mut self.timers, &body, payload_at, effects);
    TakeRetries(body) -> RetriesTaken(Vec<DeliveryOutcome>) =
        self.delivery.take_retries(&mut self.kernel, &self.storage, &body, effects);
    SetPops(body) -> ConsumerGroup(ConsumerGroupResult) =
        self.delivery.set_pops(&mut self.kernel, body, effects);
    ExpireConsumerGroups(body) -> ConsumerGroupsExpired(Vec<String>) = Ok(self.expire_consumer_groups(&body));

    // mqtt
    ConnectDevice(body) -> Connected(ConnectOutcome) =
        Ok(self.mqtt.connect_device(&mut self.kernel, body, effects));
    PublishFromDevice(body) -> Published(PublishOutcome) =
        Ok(self.mqtt.publish_from_device(&mut self.kernel, body, effects));
    ChangeSubscriptions(body) -> Subscribed(SubscribeOutcome) =
        Ok(self.mqtt.change_subscriptions(&mut self.kernel, &self.batches, &body));
    ReportProgress(body) -> Reported(Vec<u64>) = Ok(self.mqtt.report_progress(&mut self.kernel, body));
    DisconnectDevices(body) -> Disconnected(Vec<Arc<DeviceSession>>) =
        Ok(self.mqtt.disconnect_devices(&mut self.kernel, body));
    PublishWills(body) -> WillsPublished(Vec<usize>) =
        Ok(self.mqtt.publish_wills(&mut self.kernel, &body, effects));
    ExpireDevices(body) -> SessionsChanged(bool) = Ok(self.mqtt.expire_devices(&mut self.kernel, body));
    BindTopic(body) -> Bound(BindOutcome) =
        Ok(self.mqtt.bind_topic(&mut self.kernel, &mut self.access, &body, effects));
    UnbindTopic(body) -> Bound(BindOutcome) = self.unbind_topic(&body, effects);
    SettleStreams(body) -> Bound(BindOutcome) = Ok(self.mqtt.settle_streams(&mut self.kernel, &body));
    LimitSessions(body) -> SessionsChanged(bool) = Ok(self.mqtt.limit_sessions(&mut self.kernel, &body));
    KeepForSessions(body) -> SessionsChanged(bool) = Ok(self.mqtt.keep_for_sessions(&mut self.kernel, body));
    EndDeviceSession(body) -> SessionEnded(Option<Vec<Arc<DeviceSession>>>) =
        Ok(self.mqtt.end_device_session(&mut self.kernel, body));
    DeleteRetained(body) -> SessionsChanged(bool) = Ok(self.mqtt.delete_retained(&mut self.kernel, &body));
    OpenShare(body) -> SessionsChanged(bool) = self.open_share(body, effects);
    CloseShare(body) -> SessionsChanged(bool) = Ok(self.close_share_and_its_group(&body));

    // retention
    ExpireMessages(body) -> Expired(Expired) = self.expire_messages(&body, effects);
    CarryRecords(body) -> Carried(u32) =
        Ok(carry(&mut self.kernel, &self.transactions, &self.timers, &body, payload_at));
    ReleaseLog(body) -> LogReleased(PhysicalOffset) = Ok(self.release_log(body));

    // entries with several commands
    DeliverySteps(body) -> Steps(Vec<Answer>) = Ok(self.execute_steps(body.steps, payload_at, effects));
    SendSteps(body) -> Steps(Vec<Answer>) = Ok(self.execute_steps(body.steps, payload_at, effects));
    SharedSteps(body) -> Steps(Vec<Answer>) = Ok(self.execute_steps(body.steps, payload_at, effects));
}

constructors!(OperationStep -> Answer, Some);
constructors!(StoreBatch -> Result<Vec<StoredAt>, BatchPartlyStored>, |answer| match answer {
    Answer::Stored(stored) => Some(Ok(stored)),
    Answer::BatchPartlyStored(partly) => Some(Err(partly)),
    _ => None,
});

fn coordinated(
    outcome: Result<CoordinatorOutcome, ProducerRejection>,
) -> Result<CoordinatorOutcome, Refusal> {
    Ok(outcome.unwrap_or_else(CoordinatorOutcome::Rejected))
}

impl Applied {
    pub(super) fn apply(
        &mut self,
        entry: &AppliedEntry,
        effects: &mut Effects,
    ) -> Result<Answer, CommandError> {
        if let Some(applied) = self.kernel.scalars.applied {
            assert!(applied.index < entry.id.index, "entry {} after {}", entry.id.index, applied.index);
        }
        let answer = match Command::decode(&entry.payload) {
            Ok((stamped_at, command)) => {
                self.inject_defects(entry, stamped_at);
                self.kernel.advance_time(stamped_at);
                self.kernel.applying_at = entry.payload_at;
                self.kernel.applying_index = entry.id.index;
                self.kernel.applying_term = entry.id.term;
                self.kernel.mark_time(entry.payload_at);
                self.execute(command, entry.payload_at, effects)
            }
            Err(error) if error.is_from_a_newer_version() => return Err(error),
            Err(error) => {
                tracing::error!(
                    target: LOG_TARGET,
                    index = entry.id.index.get(),
                    %error,
                    "rejected a malformed command"
                );
                if let Some(stamped_at) = Command::peek_stamp(&entry.payload) {
                    self.kernel.advance_time(stamped_at);
                }
                Answer::Refused(Refusal::Malformed)
            }
        };
        self.kernel.scalars.applied = Some(entry.id);
        self.unwritten.entries += 1;
        self.unwritten.command_bytes += entry.payload.len() as u64;
        Ok(answer)
    }

    /// Whether the command would store a message that another broker group has taken over.
    fn has_handed_over_sends_of(&self, command: &Command) -> bool {
        if !self.routing.may_have_handed_over(&self.kernel) {
            return false;
        }
        let is_rejected = |topic, message| self.routing.has_handed_over(&self.kernel, topic, message);
        match command {
            Command::AppendMessages(of) => of.messages.iter().any(|message| is_rejected(of.topic, message)),
            Command::AppendDelayed(of) => {
                of.messages.iter().any(|(_, message)| is_rejected(of.topic, message))
            }
            Command::AppendHalves(of) => of.halves.iter().any(|half| is_rejected(of.topic, &half.message)),
            Command::StoreBatch(of) => {
                of.messages.iter().any(|(topic, message)| is_rejected(*topic, message))
            }
            Command::AppendInOrder(of) if self.routing.is_closed() => {
                of.append.messages.iter().any(|message| is_rejected(of.append.topic, message))
            }
            _ => false,
        }
    }

    fn append_messages(
        &mut self,
        command: &AppendMessages,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<Vec<StoredAt>, Refusal> {
        let stored = self.routing.append_unordered(&mut self.kernel, command, payload_at, effects)?;
        self.mqtt.retain_marked(&mut self.kernel, command, &stored);
        Ok(stored)
    }

    fn configure_topic(
        &mut self,
        command: ConfigureTopic,
        effects: &mut Effects,
    ) -> Result<TopicResult, Refusal> {
        let ConfigureTopic { topic: id, settings, changes } = command;
        let topic = self.kernel.topics.get(&id).ok_or(Refusal::TopicUnknown)?;
        let settings = TopicSettings { queues: settings.queues.max(topic.settings.queues), ..settings };
        let is_retyped = settings.message_type != topic.settings.message_type;
        if settings != topic.settings {
            self.update_topic_settings(UpdateTopic { name: topic.name.clone(), settings })?;
        }
        self.kernel.change_topic_config(id, changes, is_retyped, effects)?;
        Ok(TopicResult { id, created: false })
    }

    fn operation_step(&mut self, step: OperationStep, effects: &mut Effects) -> Result<Answer, Refusal> {
        let OperationStep { fence, command } = step;
        self.directory.begin_step(&mut self.kernel, &fence)?;
        let answer = match command {
            Some(command) => self.execute(*command, self.kernel.applying_at, effects),
            None => Answer::ConfigSet(true),
        };
        let has_created = matches!(answer, Answer::Topic(TopicResult { created: true, .. }));
        self.directory.end_step(&mut self.kernel, fence, has_created, effects)?;
        Ok(answer)
    }

    fn close_share_and_its_group(&mut self, command: &CloseShare) -> bool {
        let is_open = self.mqtt.close_share(&mut self.kernel, command);
        is_open && self.delete_consumer_group(&command.consumer_group)
    }

    /// The level never decreases, because what was written at it stays.
    fn raise_feature_level(&mut self, command: RaiseFeatureLevel) -> FeatureLevel {
        if command.level > self.kernel.feature_level() {
            let before = std::mem::replace(&mut self.kernel.scalars.feature_level, command.level);
            self.kernel.note_start_of_runs(before);
            self.mqtt.lift_attempts_of_shares(&mut self.kernel, before);
            self.kernel.dirty.insert(RecordKey::FeatureLevel(Alone));
        }
        self.kernel.feature_level()
    }

    /// Only in a broken build: what an entry of another term, or its stamp, does to the state.
    fn inject_defects(&mut self, entry: &AppliedEntry, stamped_at: UnixMillis) {
        let kernel = &mut self.kernel;
        let is_other_term = kernel.scalars.applied.is_some_and(|applied| applied.term != entry.id.term);
        if defects::is_active(Defect::DedupeOfOneTerm) && is_other_term {
            kernel.window = MessageIdWindow::default();
        }
        if defects::is_active(Defect::SequencesOfOneTerm) && is_other_term {
            self.batches.forget_all_sequences(kernel);
        }
        if defects::is_active(Defect::LogTimeBack) {
            kernel.scalars.now = stamped_at;
        }
        if defects::is_active(Defect::OffsetBack) && is_other_term {
            self.delivery.move_offsets_back();
        }
        if defects::is_active(Defect::SharedQueueOffset) && is_other_term {
            for topic in kernel.topics.values_mut() {
                for range in topic.queues.iter_mut().filter(|range| range.max > range.min) {
                    range.max -= 1;
                }
            }
        }
    }

    pub(super) fn execute(
        &mut self,
        command: Command,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Answer {
        if self.kernel.feature_level() < command.feature_level() {
            return Answer::Refused(Refusal::Malformed);
        }
        if self.has_handed_over_sends_of(&command) {
            return Answer::Refused(Refusal::GenerationEnded);
        }
        self.dispatch(command, payload_at, effects).unwrap_or_else(Answer::Refused)
    }

    fn execute_steps(
        &mut self,
        steps: Vec<Command>,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Vec<Answer> {
        steps.into_iter().map(|step| self.execute(step, payload_at, effects)).collect()
    }

    fn append_halves(
        &mut self,
        command: &AppendHalves,
        payload_at: PhysicalOffset,
        effects: &mut Effects,
    ) -> Result<Vec<HalfAt>, Refusal> {
        let halves = self.transactions.append_halves(&mut self.kernel, command, payload_at);
        if defects::is_active(Defect::EarlyVisibility) {
            self.transactions.show_halves(&mut self.kernel, command, payload_at, effects);
        }
        halves
    }

    fn open_share(&mut self, command: OpenShare, effects: &mut Effects) -> Result<bool, Refusal> {
        let Self { kernel, routing, batches, storage, delivery, mqtt, .. } = self;
        mqtt.open_share(kernel, &mut ShareGroups { routing, batches, storage, delivery }, command, effects)
    }

    fn unbind_topic(&mut self, command: &UnbindTopic, effects: &mut Effects) -> Result<BindOutcome, Refusal> {
        let Self { kernel, routing, access, batches, storage, delivery, mqtt, .. } = self;
        mqtt.unbind_topic(
            kernel,
            access,
            &mut ShareGroups { routing, batches, storage, delivery },
            command,
            effects,
        )
    }
}
