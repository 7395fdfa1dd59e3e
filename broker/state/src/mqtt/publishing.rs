//! Storing the messages and the wills of devices.
//!
//! These messages are not in the message-id window: the sequence number of the request tells a retry.

use ledgermq_common::PhysicalOffset;
use ledgermq_common::devices::{IN_FLIGHT_MAX, NotStored};

use super::Mqtt;
use super::commands::{PublishFromDevice, PublishWills};
use super::results::PublishOutcome;
use crate::defects::{self, Defect};
use crate::index::consume_queue::span::IndexEntry;
use crate::kernel::Kernel;
use crate::kernel::effects::Effects;
use crate::message::append::AppendedMessage;
use crate::names::TopicId;

impl Mqtt {
    pub(crate) fn publish_from_device(
        &mut self,
        kernel: &mut Kernel,
        command: PublishFromDevice,
        effects: &mut Effects,
    ) -> PublishOutcome {
        let PublishFromDevice { head, records } = command;
        let Some(session) = self.sessions.connected(head.epoch) else { return PublishOutcome::Fenced };
        if head.sequence <= session.published && !defects::is_active(Defect::PublishRetryStored) {
            let (messages, not_stored) = (session.published_messages, session.not_stored.clone());
            return PublishOutcome::Published { messages, not_stored, stored: Vec::new() };
        }
        let held_max = if self.sessions.has_room(0) { usize::MAX } else { IN_FLIGHT_MAX };
        let taken =
            self.change_session(kernel, head.epoch, |session| std::mem::take(&mut session.state.held_ids));
        let (mut held, mut not_stored, mut stored) = (taken.unwrap_or_default(), head.not_stored, Vec::new());
        for (index, (item, (topic, message))) in head.items.iter().zip(&records).enumerate() {
            if held.contains(&item.packet_id) {
                continue;
            }
            let outcome = if item.packet_id != 0 && held.len() >= held_max {
                Err(NotStored::SessionsFull)
            } else if !self.has_queue_of(kernel, *topic, message) {
                Err(NotStored::TopicMissing)
            } else if item.retain && !self.retain(kernel, *topic, message) {
                Err(NotStored::RetainedFull)
            } else {
                Ok(())
            };
            if let Err(reason) = outcome {
                not_stored.insert(item.position, reason);
                continue;
            }
            self.store_device_message(kernel, *topic, message, effects);
            held.extend((item.packet_id != 0).then_some(item.packet_id));
            stored.push(index);
        }
        if !defects::is_active(Defect::ReleaseForgotten) {
            for packet_id in &head.releases {
                held.remove(packet_id);
            }
        }
        self.change_session(kernel, head.epoch, |session| {
            session.note_client_heard();
            (session.published, session.published_messages) = (head.sequence, head.messages);
            (session.state.held_ids, session.not_stored) = (held, not_stored.clone());
        });
        PublishOutcome::Published { messages: head.messages, not_stored, stored }
    }

    pub(crate) fn publish_wills(
        &mut self,
        kernel: &mut Kernel,
        command: &PublishWills,
        effects: &mut Effects,
    ) -> Vec<usize> {
        let mut stored = Vec::new();
        for (index, (&epoch, (topic, will))) in command.head.epochs.iter().zip(&command.records).enumerate() {
            if self.has_due_will(kernel, epoch) && self.store_will(kernel, epoch, *topic, will, effects) {
                if !defects::is_active(Defect::WillTwice) {
                    self.remove_will(kernel, epoch);
                }
                stored.push(index);
            }
        }
        for &epoch in &command.head.dropped {
            if self.has_due_will(kernel, epoch) {
                self.remove_will(kernel, epoch);
            }
        }
        stored
    }

    /// `false`: its topic was deleted after the leader looked.
    pub(super) fn store_will(
        &mut self,
        kernel: &mut Kernel,
        epoch: u64,
        topic: TopicId,
        will: &AppendedMessage,
        effects: &mut Effects,
    ) -> bool {
        let has_queue = self.has_queue_of(kernel, topic, will);
        if has_queue {
            if !self.is_will_outdated(epoch) {
                self.retain_or_count(kernel, topic, will);
            }
            self.store_device_message(kernel, topic, will, effects);
        }
        has_queue
    }

    /// The will of a lost node's connection is late. It must not replace a value that another client has retained
    /// meanwhile, which is usually the same device under a new client id.
    fn is_will_outdated(&self, epoch: u64) -> bool {
        let (session, retained) = (self.sessions.by_epoch.get(&epoch), &self.retained);
        let is_outdated = session.and_then(|session| {
            let value =
                retained.values.get(retained.by_subject.get(&session.will.as_ref()?.message.subject)?)?;
            Some(value.stored_at >= session.node_heard_at? && value.message.publisher != session.client_id)
        });
        is_outdated == Some(true)
    }

    fn has_queue_of(&self, kernel: &Kernel, topic: TopicId, message: &AppendedMessage) -> bool {
        kernel.topics.get(&topic).is_some_and(|topic| message.queue.get() < topic.settings.queues)
    }

    fn store_device_message(
        &mut self,
        kernel: &mut Kernel,
        topic: TopicId,
        message: &AppendedMessage,
        effects: &mut Effects,
    ) {
        let physical = PhysicalOffset(kernel.applying_at.get() + u64::from(message.record_at));
        let record_bytes = u32::try_from(message.record.len()).expect("a command is bounded far below 4 GiB");
        let entry = IndexEntry::single(physical, record_bytes, message.tag_code, kernel.scalars.now);
        kernel.make_visible(topic, message.queue, entry, effects);
        kernel.keys.add(topic, &message.id, message.properties(), physical, record_bytes);
    }
}
