//! Decodes an entry, and passes its command to the feature that applies it.
//!
//! | Failure | Consequence |
//! |---|---|
//! | the command refers to something unknown | refused as a whole, alike on every replica |
//! | the command is malformed | refused; the leader has a bug, a later leader must not trip over it too |
//! | the command is of a newer version | [`CommandError`] to the caller, who ends the process |

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::{FeatureLevel, PhysicalOffset};
use ledgermq_raft_store::AppliedEntry;

use super::applied::Applied;
use crate::answer::Answer;
use crate::command::Command;
use crate::command::operation_step::OperationStep;
use crate::command::shared_steps::{DeliverySteps, SharedSteps};
use crate::defects::{self, Defect};
use crate::delivery::leases::LeaseChange;
use crate::encoding::header::CommandError;
use crate::encoding::record_keys::{Alone, RecordKey};
use crate::kafka::coordinator::CoordinatorOutcome;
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
use crate::mqtt::results::DeviceAnswer;
use crate::retention::apply::carry;
use crate::storage::commands::seal::CopyRecord;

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
        let has_created = matches!(answer, Answer::Topic { created: true, .. });
        self.directory.end_step(&mut self.kernel, fence, has_created, effects)?;
        Ok(answer)
    }

    fn close_share_and_its_group(&mut self, command: &CloseShare) -> DeviceAnswer {
        let is_open = self.mqtt.close_share(&mut self.kernel, command);
        DeviceAnswer::Changed(is_open && self.delete_consumer_group(&command.consumer_group))
    }

    /// The level never decreases, because what was written at it stays.
    fn raise_feature_level(&mut self, command: RaiseFeatureLevel) -> FeatureLevel {
        if command.level > self.kernel.feature_level() {
            let before = std::mem::replace(&mut self.kernel.scalars.feature_level, command.level);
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
}

impl Applied {
    fn execute(&mut self, command: Command, payload_at: PhysicalOffset, effects: &mut Effects) -> Answer {
        if self.kernel.feature_level() < command.feature_level() {
            return Answer::Refused(Refusal::Malformed);
        }
        if self.has_handed_over_sends_of(&command) {
            return Answer::Refused(Refusal::GenerationEnded);
        }
        let result = match command {
            Command::AppendMessages(command) => {
                self.append_messages(&command, payload_at, effects).map(Answer::Stored)
            }
            Command::CreateTopic(command) => self.kernel.create_topic(command).map(Answer::from),
            Command::UpdateTopic(command) => self.update_topic_settings(command).map(Answer::from),
            Command::DeleteTopic(command) => Ok(Answer::Deleted(self.delete_topic(&command))),
            Command::CreateConsumerGroup(command) => Ok(self.kernel.create_consumer_group(command).into()),
            Command::UpdateConsumerGroup(command) => {
                self.kernel.update_consumer_group(command).map(Answer::from)
            }
            Command::DeleteConsumerGroup(command) => {
                Ok(Answer::Deleted(self.delete_consumer_group(&command.name)))
            }
            Command::LeaseMessages(command) => {
                self.delivery.lease(&mut self.kernel, &command).map(Answer::Leased)
            }
            Command::AckMessages(command) => {
                Ok(Answer::Acked(self.delivery.ack(&mut self.kernel, &command, effects)))
            }
            Command::ChangeInvisible(command) => Ok(Answer::Changed(self.delivery.change_invisible(
                &mut self.kernel,
                &command,
                LeaseChange::Move,
                effects,
            ))),
            Command::DetachLease(command) => Ok(Answer::Changed(self.delivery.change_invisible(
                &mut self.kernel,
                &command,
                LeaseChange::Detach,
                effects,
            ))),
            Command::DeliverySteps(DeliverySteps { steps }) | Command::SharedSteps(SharedSteps { steps }) => {
                let steps = steps.into_iter();
                Ok(Answer::Steps(steps.map(|step| self.execute(step, payload_at, effects)).collect()))
            }
            Command::ExtendLeases(command) => {
                Ok(Answer::Extended(self.delivery.extend(&mut self.kernel, &command)))
            }
            Command::ReleaseClient(command) => {
                Ok(Answer::Released(self.delivery.release_client(&mut self.kernel, command, effects)))
            }
            Command::LeaseInOrder(command) => {
                self.delivery.lease_in_order(&mut self.kernel, &self.routing, &command).map(Answer::Leased)
            }
            Command::AppendHalves(command) => {
                let answer = self
                    .transactions
                    .append_halves(&mut self.kernel, &command, payload_at)
                    .map(Answer::Halves);
                if defects::is_active(Defect::EarlyVisibility) {
                    self.transactions.show_halves(&mut self.kernel, &command, payload_at, effects);
                }
                answer
            }
            Command::EndTransaction(command) => self
                .transactions
                .end_transaction(&mut self.kernel, &command, effects)
                .map(Answer::TransactionEnded),
            Command::CountTransactionChecks(command) => {
                Ok(Answer::Transactions(self.transactions.count_checks(&mut self.kernel, &command)))
            }
            Command::ParkTransactions(command) => {
                Ok(Answer::Transactions(self.transactions.park(&mut self.kernel, &command)))
            }
            Command::RecordTransactionConflict(command) => {
                self.transactions.record_conflict(&mut self.kernel, command).map(Answer::ConflictRecorded)
            }
            Command::PublishRolledBack(of) => self
                .transactions
                .publish_rolled_back(&mut self.kernel, of, effects)
                .map(Answer::TransactionResolved),
            Command::DismissTransactionConflict(of) => {
                Ok(Answer::TransactionResolved(self.transactions.dismiss_conflict(&mut self.kernel, of)))
            }
            Command::ResumeTransactionChecks(of) => {
                Ok(Answer::TransactionResolved(self.transactions.resume_checks(&mut self.kernel, of)))
            }
            Command::InitProducer(command) => Ok(Answer::Coordinated(
                self.kafka
                    .init_producer(&mut self.kernel, command)
                    .unwrap_or_else(CoordinatorOutcome::Rejected),
            )),
            Command::ExtendTransaction(command) => Ok(Answer::Coordinated(
                self.kafka
                    .extend_transaction(&mut self.kernel, command)
                    .unwrap_or_else(CoordinatorOutcome::Rejected),
            )),
            Command::AddTransactionOffsets(command) => Ok(Answer::Coordinated(
                self.kafka
                    .add_transaction_offsets(&mut self.kernel, command)
                    .unwrap_or_else(CoordinatorOutcome::Rejected),
            )),
            Command::DecideTransaction(command) => Ok(Answer::Coordinated(
                self.kafka
                    .decide_transaction(&mut self.kernel, &command)
                    .unwrap_or_else(CoordinatorOutcome::Rejected),
            )),
            Command::EndEpoch(command) => Ok(Answer::Coordinated(
                self.kafka.end_epoch(&mut self.kernel, &command).unwrap_or_else(CoordinatorOutcome::Rejected),
            )),
            Command::TimeOutTransaction(of) => {
                Ok(Answer::Coordinated(self.kafka.time_out_transaction(&mut self.kernel, of.serial)))
            }
            Command::CompleteTransaction(of) => Ok(Answer::Coordinated(self.kafka.complete_transaction(
                &mut self.kernel,
                &self.directory,
                of.serial,
            ))),
            Command::BeginTransaction(command) => {
                Ok(Answer::Participated(self.batches.begin_transaction(&mut self.kernel, command)))
            }
            Command::WriteMarkers(marker) => {
                Ok(Answer::Participated(self.batches.write_markers(&mut self.kernel, marker, effects)))
            }
            Command::BeginHistory(command) => Ok(Answer::ConfigSet(self.begin_new_history(command))),
            Command::FollowHistory(command) => {
                Ok(Answer::ConfigSet(self.kafka.follow_history(&mut self.kernel, &command)))
            }
            Command::RecordCut(cut) => Ok(Answer::ConfigSet(self.kernel.record_cut(cut))),
            Command::RecordPauses(command) => Ok(Answer::ConfigSet(self.kernel.record_pauses(&command))),
            Command::RewindTime(command) => Ok(Answer::ConfigSet(self.rewind_time(command, effects))),
            Command::DeadLetter(command) => self
                .delivery
                .dead_letter(&mut self.kernel, &self.storage, &command, payload_at, effects)
                .map(Answer::from),
            Command::RedriveDeadLetters(command) => self
                .delivery
                .redrive(&mut self.kernel, &self.storage, &command, effects)
                .map(Answer::Redriven),
            Command::AppendDelayed(command) => self
                .timers
                .append_delayed(&mut self.kernel, &command, payload_at, effects)
                .map(Answer::Scheduled),
            Command::FireTimers(command) => Ok(self.timers.fire(&mut self.kernel, command, effects).into()),
            Command::RecallTimer(command) => {
                Ok(Answer::Recalled(self.timers.recall(&mut self.kernel, command)))
            }
            Command::CommitOffset(command) => {
                self.delivery.commit_offset(&mut self.kernel, command).map(Answer::OffsetCommitted)
            }
            Command::SetOffset(command) => {
                self.delivery.set_offset(&mut self.kernel, command).map(Answer::OffsetCommitted)
            }
            Command::SetGroupOptions(command) => {
                self.delivery.set_group_options(&mut self.kernel, command).map(Answer::from)
            }
            Command::ForbidTopic(command) => {
                self.delivery.forbid_topic(&mut self.kernel, command).map(Answer::ConfigSet)
            }
            Command::ClearConsumerGroup(command) => {
                Ok(Answer::ConfigSet(self.delivery.clear_consumer_group(&mut self.kernel, command)))
            }
            Command::ResetProgress(command) => self
                .delivery
                .reset_progress(&mut self.kernel, &self.routing, &self.storage, &command, effects)
                .map(Answer::OffsetsSet),
            Command::SkipMessages(command) => {
                self.delivery.skip_messages(&mut self.kernel, &command, effects).map(Answer::Skipped)
            }
            Command::ExpireMessages(command) => self.expire_messages(&command, effects).map(Answer::from),
            Command::SetTopicRetention(command) => {
                self.kernel.set_topic_retention(command).map(|()| Answer::RetentionSet)
            }
            Command::CarryRecords(command) => Ok(Answer::Carried(carry(
                &mut self.kernel,
                &self.transactions,
                &self.timers,
                &command,
                payload_at,
            ))),
            Command::ReleaseLog(command) => Ok(Answer::LogReleased { below: self.release_log(command) }),
            Command::AppendLite(command) => {
                self.delivery.append_lite(&mut self.kernel, &command, payload_at, effects).map(Answer::Stored)
            }
            Command::SetGroupAttributes(command) => {
                self.delivery.set_group_attributes(&mut self.kernel, command).map(Answer::from)
            }
            Command::SyncLite(command) => {
                self.delivery.sync_lite(&mut self.kernel, &command, effects).map(Answer::LiteSynced)
            }
            Command::ExpireLite(command) => Ok(Answer::LiteExpired(self.delivery.expire_lite(
                &mut self.kernel,
                &mut self.storage,
                &command,
            ))),
            Command::SetLiteTopic(command) => self.kernel.set_lite_topic(command).map(Answer::from),
            Command::SuspendDelivery(command) => Ok(Answer::Changed(self.delivery.change_invisible(
                &mut self.kernel,
                &command,
                LeaseChange::Suspend,
                effects,
            ))),
            Command::PrepareGeneration(command) => {
                self.prepare_next_generation(command).map(Answer::Generation)
            }
            Command::CloseGeneration(command) => {
                self.routing.close_generation(&mut self.kernel, command).map(Answer::Generation)
            }
            Command::OpenGeneration(command) => {
                self.routing.open_generation(&mut self.kernel, command).map(Answer::Generation)
            }
            Command::DrainGeneration(command) => self
                .delivery
                .drain_generation(&mut self.kernel, &self.routing, command, effects)
                .map(Answer::Drained),
            Command::HoldMessageGroups(command) => Ok(Answer::Drained(self.delivery.hold_message_groups(
                &mut self.kernel,
                &self.routing,
                command,
                effects,
            ))),
            Command::AdvanceRemoval(command) => {
                self.routing.advance_removal(&mut self.kernel, command);
                Ok(Answer::Noted)
            }
            Command::HandOverSends(command) => {
                self.routing.hand_over_sends(&mut self.kernel, &command);
                Ok(Answer::Noted)
            }
            Command::AppendInOrder(command) => self
                .routing
                .append_in_order(&mut self.kernel, &command, payload_at, effects)
                .map(Answer::Stored),
            Command::StoreBatch(command) => self
                .routing
                .store_batch(&mut self.kernel, &command, payload_at, effects)
                .map(|stored| stored.map_or_else(Answer::BatchPartlyStored, Answer::Stored)),
            Command::AppendBatches(command) => Ok(Answer::BatchesAppended(self.batches.append_batches(
                &mut self.kernel,
                &self.routing,
                &command,
                effects,
            ))),
            Command::RelocateQueue(command) => {
                self.storage.relocate(&mut self.kernel, &mut self.batches, &command).map(Answer::Relocated)
            }
            Command::SealQueues(command) => {
                Ok(Answer::Sealed(self.storage.seal_queues(&mut self.kernel, &mut self.batches, &command)))
            }
            Command::CopyRecord(_) => Ok(Answer::Copied(CopyRecord::record_at(payload_at))),
            Command::SetFilters(command) => {
                self.delivery.set_filters(&mut self.kernel, command, effects).map(|()| Answer::FiltersSet)
            }
            Command::RaiseFeatureLevel(command) => {
                Ok(Answer::FeatureLevel(self.raise_feature_level(command)))
            }
            Command::JoinGroup(command) => {
                self.delivery.join_group(&mut self.kernel, command, effects).map(Answer::Joined)
            }
            Command::LeaveGroup(command) => {
                Ok(Answer::Left(self.delivery.leave_group(&mut self.kernel, command, effects)))
            }
            Command::LockQueues(command) => {
                self.delivery.lock_queues(&mut self.kernel, &command).map(Answer::QueuesLocked)
            }
            Command::ContestLocks(command) => {
                self.delivery.contest_locks(&mut self.kernel, &command);
                Ok(Answer::LocksContested)
            }
            Command::UnlockQueues(command) => {
                Ok(Answer::QueuesUnlocked(self.delivery.unlock_queues(&mut self.kernel, &command, effects)))
            }
            Command::SetGroupMode(command) => self
                .delivery
                .set_group_mode(&mut self.kernel, &self.routing, &self.storage, command, effects)
                .map(Answer::GroupMode),
            Command::SendBack(command) => self
                .delivery
                .send_back(&mut self.kernel, &mut self.timers, &command, payload_at, effects)
                .map(Answer::SentBack),
            Command::CarryRetry(command) => {
                Ok(Answer::Carried(self.timers.carry_retry(&mut self.kernel, &command, payload_at)))
            }
            Command::TakeRetries(command) => self
                .delivery
                .take_retries(&mut self.kernel, &self.storage, &command, effects)
                .map(Answer::RetriesTaken),
            Command::CreateMixedTopic(command) => self.kernel.create_mixed_topic(command).map(Answer::from),
            Command::SetMixedTopic(command) => self.kernel.set_mixed_topic(command).map(Answer::from),
            Command::ConfigureTopic(command) => self.configure_topic(command, effects).map(Answer::from),
            Command::SetRevokedPerm(command) => Ok(Answer::ConfigSet(self.kernel.set_revoked_perm(command))),
            Command::SetKvConfig(command) => Ok(Answer::ConfigSet(self.kernel.set_kv_config(command))),
            Command::BeginOperation(command) => {
                Ok(Answer::ConfigSet(self.directory.begin_operation(&mut self.kernel, command)))
            }
            Command::CompleteOperation(command) => Ok(Answer::ConfigSet(self.directory.complete_operation(
                &mut self.kernel,
                command,
                &mut self.kafka,
            ))),
            Command::SetGroups(list) => {
                Ok(Answer::ConfigSet(self.directory.set_groups(&mut self.kernel, list)))
            }
            Command::OperationStep(step) => self.operation_step(step, effects),
            Command::ChangeCatalog(command) => Ok(Answer::ConfigSet(self.directory.change_catalog(
                &mut self.kernel,
                command,
                &mut self.kafka,
            ))),
            Command::CreateConfiguredTopic(command) => {
                self.directory.create_configured_topic(&mut self.kernel, command, effects).map(Answer::from)
            }
            Command::JoinPartitionGroup(of) => {
                Ok(Answer::PartitionGroup(self.kafka.join_partition_group(&mut self.kernel, of)))
            }
            Command::ReconcileMember(of) => {
                Ok(Answer::PartitionGroup(self.kafka.reconcile_member(&mut self.kernel, of)))
            }
            Command::ReturnToClassic(of) => {
                Ok(Answer::PartitionGroup(self.kafka.return_to_classic(&mut self.kernel, &of)))
            }
            Command::AssignPartitions(of) => {
                Ok(Answer::PartitionGroup(self.kafka.assign_partitions(&mut self.kernel, of)))
            }
            Command::LeavePartitionGroup(of) => {
                Ok(Answer::PartitionGroup(self.kafka.leave_partition_group(&mut self.kernel, &of)))
            }
            Command::ExpireGroupMembers(of) => {
                Ok(Answer::PartitionGroup(self.kafka.expire_group_members(&mut self.kernel, &of)))
            }
            Command::TimeOutRebalance(of) => {
                Ok(Answer::PartitionGroup(self.kafka.time_out_rebalance(&mut self.kernel, &of)))
            }
            Command::CommitPartitionOffsets(of) => Ok(Answer::PartitionGroup(
                self.kafka.commit_partition_offsets(&mut self.kernel, &self.directory, &of),
            )),
            Command::DeletePartitionGroup(of) => {
                Ok(Answer::PartitionGroup(self.kafka.delete_partition_group(&mut self.kernel, &of.group)))
            }
            Command::DeletePartitionOffsets(of) => Ok(Answer::PartitionGroup(
                self.kafka.delete_partition_offsets(&mut self.kernel, &self.directory, &of),
            )),
            Command::ExpirePartitionGroups(of) => {
                Ok(Answer::PartitionGroup(self.kafka.expire_partition_groups(&mut self.kernel, &of)))
            }
            Command::SetPops(command) => {
                self.delivery.set_pops(&mut self.kernel, command, effects).map(Answer::from)
            }
            Command::ChangeAccess(command) => {
                self.access.change_access(&mut self.kernel, command, effects).map(|()| Answer::Noted)
            }
            Command::ChangeRole(command) => {
                self.access.change_role(&mut self.kernel, command, effects).map(|()| Answer::Noted)
            }
            Command::NoteDeed(command) => {
                self.access.note_deed(&mut self.kernel, command);
                Ok(Answer::Noted)
            }
            Command::AppendAudit(command) => self
                .access
                .append_audit(&mut self.kernel, command, payload_at, effects)
                .map(|()| Answer::Noted),
            Command::ConnectDevice(command) => {
                Ok(Answer::Device(self.mqtt.connect_device(&mut self.kernel, command, effects)))
            }
            Command::PublishFromDevice(command) => {
                Ok(Answer::Device(self.mqtt.publish_from_device(&mut self.kernel, command, effects)))
            }
            Command::ChangeSubscriptions(command) => {
                Ok(Answer::Device(self.mqtt.change_subscriptions(&mut self.kernel, &self.batches, &command)))
            }
            Command::ReportProgress(command) => {
                Ok(Answer::Device(self.mqtt.report_progress(&mut self.kernel, command)))
            }
            Command::DisconnectDevices(command) => {
                Ok(Answer::Device(self.mqtt.disconnect_devices(&mut self.kernel, command)))
            }
            Command::PublishWills(command) => {
                Ok(Answer::Device(self.mqtt.publish_wills(&mut self.kernel, &command, effects)))
            }
            Command::ExpireDevices(command) => {
                Ok(Answer::Device(self.mqtt.expire_devices(&mut self.kernel, command)))
            }
            Command::BindTopic(command) => Ok(Answer::Device(self.mqtt.bind_topic(
                &mut self.kernel,
                &mut self.access,
                &command,
                effects,
            ))),
            Command::UnbindTopic(command) => self
                .mqtt
                .unbind_topic(
                    &mut self.kernel,
                    &self.routing,
                    &mut self.access,
                    &self.batches,
                    &self.storage,
                    &mut self.delivery,
                    &command,
                    effects,
                )
                .map(Answer::Device),
            Command::SettleStreams(command) => {
                Ok(Answer::Device(self.mqtt.settle_streams(&mut self.kernel, &command)))
            }
            Command::LimitSessions(command) => {
                Ok(Answer::Device(self.mqtt.limit_sessions(&mut self.kernel, &command)))
            }
            Command::KeepForSessions(command) => {
                Ok(Answer::Device(self.mqtt.keep_for_sessions(&mut self.kernel, command)))
            }
            Command::EndDeviceSession(command) => {
                Ok(Answer::Device(self.mqtt.end_device_session(&mut self.kernel, command)))
            }
            Command::DeleteRetained(command) => {
                Ok(Answer::Device(self.mqtt.delete_retained(&mut self.kernel, &command)))
            }
            Command::OpenShare(command) => self
                .mqtt
                .open_share(
                    &mut self.kernel,
                    &self.routing,
                    &self.batches,
                    &self.storage,
                    &mut self.delivery,
                    command,
                    effects,
                )
                .map(Answer::Device),
            Command::CloseShare(command) => Ok(Answer::Device(self.close_share_and_its_group(&command))),
            Command::ChangeQuota(command) => {
                self.access.change_quota(&mut self.kernel, command, effects).map(|()| Answer::Noted)
            }
            Command::SetRoster(roster) => Ok(Answer::RosterSet(self.kernel.set_roster(roster))),
            Command::JoinTopic(command) => {
                self.routing.join_topic(&mut self.kernel, command).map(Answer::from)
            }
            Command::AutoCreateConsumerGroup(command) => {
                Ok(self.kernel.auto_create_consumer_group(command).into())
            }
            Command::ExpireConsumerGroups(command) => Ok(Answer::ConsumerGroupsExpired(
                self.delivery.expire_consumer_groups(&mut self.kernel, &command),
            )),
        };
        result.unwrap_or_else(Answer::Refused)
    }
}
