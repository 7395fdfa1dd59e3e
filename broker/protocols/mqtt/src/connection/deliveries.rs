//! Sending messages to a client, and its acknowledgements.
//!
//! The sources take turns in this order: the deliveries of an earlier connection, the retained messages of new
//! subscriptions, and then shares and streams. Nothing is sent twice within one connection.

use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::devices::{Progress, Source, Stream, SubscriptionOptions};
use ledgermq_edge::mqtt::{Read, StreamMessage};
use ledgermq_edge::request::Refused;
use ledgermq_mqtt::{Ack, Packet, Property, Publish, Qos, Reason, Version};
use tokio::time::sleep;

use super::Connection;
use crate::Front;
use crate::counters::add;
use crate::filters::matching;
use crate::limits::{DELIVERY_BYTES_MAX, RETRY_PAUSE};
use crate::translate::{Problem, escaped, has_expired, properties_of};
use crate::window::Origin;

/// Longer topic names get no alias, which bounds the memory of the table.
const ALIASED_BYTES_MAX: usize = 256;
/// A Topic Alias property, and the two lengths that it may make longer.
const ALIAS_BYTES_MAX: usize = 5;

#[derive(Default)]
pub struct Deliveries {
    /// The topic names of the aliases from 1 on.
    aliases: Vec<String>,
    /// A job reads a message to send it again, or waits for a quota or a permission.
    pub is_waiting: bool,
    /// The next message has been charged to the quotas.
    is_paid: bool,
    /// The progress has changed in a way that must be reported.
    pub is_unreported: bool,
    pub refreshes_cursors: bool,
}

/// How a message is sent, given all subscriptions that it matches.
#[derive(Debug, Default)]
pub struct Selection {
    pub qos: Qos,
    pub retain: bool,
    identifiers: Vec<u32>,
}

impl Selection {
    pub fn add(&mut self, options: &SubscriptionOptions, stored: &StreamMessage) {
        self.qos = self.qos.max(options.qos.min(stored.message.qos));
        self.retain |= options.retain_as_published && stored.message.retain;
        self.identifiers.extend(Some(options.identifier).filter(|identifier| *identifier > 0));
    }

    pub fn of(options: &SubscriptionOptions, stored: &StreamMessage) -> Self {
        let mut selection = Self::default();
        selection.add(options, stored);
        selection
    }
}

/// The message of an earlier delivery.
#[derive(Default)]
struct ReadAgain {
    /// `None` if the message no longer exists.
    stored: Option<StreamMessage>,
    /// If retention has removed it: its stream, and the first offset that is left.
    overtaken: Option<(Stream, u64)>,
}

impl Connection {
    /// Sends what the window and the socket have room for. Returns whether it stopped only to let others run.
    pub(super) fn deliver(&mut self) -> bool {
        if self.window.has_unsent() {
            self.resend();
            return false;
        }
        if self.requests.is_subscribing {
            return false;
        }
        self.deliver_shared();
        self.deliver_retained()
            && (self.deliver_streams() || !(self.retained.is_done() || self.streams.has_backlog()))
    }

    pub(super) fn has_room(&self) -> bool {
        self.window.room() > 0 && self.can_write()
    }

    fn can_write(&self) -> bool {
        self.end.is_none()
            && !self.deliveries.is_waiting
            && !self.transport.is_write_closed()
            && self.transport.unwritten_bytes() + self.window.held_bytes() < DELIVERY_BYTES_MAX
    }

    /// Sends a message of the session, or skips it if the client must not get it. Returns `false` if it has to be
    /// offered again later.
    pub(super) fn offer(&mut self, stored: &StreamMessage, selection: &Selection, source: Source) -> bool {
        match self.link.may_receive(&stored.message.subject, &source) {
            Ok(_) if has_expired(stored) => return true,
            Ok(true) => self.end_denials(),
            Ok(false) => return !self.hold_denied(&stored.message.subject),
            Err(error) => {
                self.fail(error);
                return false;
            }
        }
        if !self.has_room() {
            return false;
        }
        if !std::mem::take(&mut self.deliveries.is_paid) && !self.link.try_pace(&stored.message) {
            let (link, message) = (Arc::clone(&self.link), stored.message.clone());
            self.deliveries.is_waiting = true;
            self.spawn(async move { link.pace(&message).await }, |connection, ()| {
                (connection.deliveries.is_waiting, connection.deliveries.is_paid) = (false, true);
            });
            return false;
        }
        self.deliveries.is_unreported = true;
        if let Some(mut publish) = self.publish_of(stored, selection) {
            if publish.qos != Qos::AtMostOnce {
                publish.packet_id = self.window.begin(publish.qos, Origin::Session(source));
            }
            let needs_commit = publish.qos == Qos::ExactlyOnce;
            self.transmit(Packet::Publish(publish), needs_commit);
        }
        true
    }

    /// Returns the packet without its packet id, or `None` if it is too large for the client. A packet that is
    /// returned must be transmitted, because it may define an alias.
    pub(super) fn publish_of(&mut self, stored: &StreamMessage, selection: &Selection) -> Option<Publish> {
        let version = self.transport.version;
        let mut publish = Publish {
            topic: escaped(&stored.message.subject),
            payload: stored.message.payload.clone(),
            qos: selection.qos,
            retain: selection.retain,
            ..Publish::default()
        };
        if version == Version::V5 {
            publish.properties = properties_of(stored);
            publish
                .properties
                .extend(selection.identifiers.iter().copied().map(Property::SubscriptionIdentifier));
            let Some(spare_bytes) = self.terms.packet_bytes_max.checked_sub(publish.encoded_len(version))
            else {
                add(&self.front.counters.messages_too_large, 1);
                return None;
            };
            if spare_bytes >= ALIAS_BYTES_MAX {
                self.apply_alias(&mut publish);
            }
        }
        add(&self.front.counters.messages_out, 1);
        Some(publish)
    }

    /// The first topic names of a connection keep their aliases.
    fn apply_alias(&mut self, publish: &mut Publish) {
        let aliases = &mut self.deliveries.aliases;
        let known = aliases.iter().position(|topic| *topic == publish.topic);
        let at = known.unwrap_or(aliases.len());
        if known.is_some() {
            publish.topic.clear();
        } else if at < usize::from(self.terms.aliases_max) && publish.topic.len() <= ALIASED_BYTES_MAX {
            aliases.push(publish.topic.clone());
        } else {
            return;
        }
        publish.properties.push(Property::TopicAlias(at as u16 + 1));
    }

    /// `needs_commit` applies only to a persistent session. While a gap is untold, a commit would erase it, and is not
    /// needed: the next CONNACK would make the client forget its packet ids again.
    pub(super) fn transmit(&mut self, packet: Packet, needs_commit: bool) {
        let needs_commit = needs_commit && self.is_persistent() && !self.is_gap_untold;
        if let Some(packet) = self.window.pass(packet, needs_commit) {
            self.transport.send(&packet);
        }
    }

    /// An acknowledgement with an unknown packet id is ignored: it may be for a delivery of an earlier connection.
    pub(super) fn on_puback(&mut self, ack: &Ack) -> Result<(), Problem> {
        if self.window.get(ack.packet_id).is_some_and(|flight| flight.qos != Qos::AtLeastOnce) {
            return Err(Problem::protocol("the client sent PUBACK for a message of QoS 2"));
        }
        self.finish(ack.packet_id);
        Ok(())
    }

    pub(super) fn on_pubrec(&mut self, ack: &Ack) -> Result<(), Problem> {
        match self.window.get(ack.packet_id).map(|flight| flight.qos) {
            Some(Qos::ExactlyOnce) if ack.reason.is_error() => self.finish(ack.packet_id),
            Some(Qos::ExactlyOnce) => self.release(ack.packet_id),
            Some(_) => return Err(Problem::protocol("the client sent PUBREC for a message of QoS 1")),
            None if ack.reason.is_error() => {}
            None => {
                let reason = Reason::PACKET_IDENTIFIER_NOT_FOUND;
                self.respond(Packet::PubRel(Ack { reason, ..Ack::new(ack.packet_id) }));
            }
        }
        Ok(())
    }

    pub(super) fn on_pubcomp(&mut self, ack: &Ack) -> Result<(), Problem> {
        if self.window.get(ack.packet_id).is_some_and(|flight| !flight.is_received) {
            return Err(Problem::protocol("the client sent PUBCOMP before PUBREC"));
        }
        self.finish(ack.packet_id);
        Ok(())
    }

    /// Sends PUBREL, once in each connection.
    fn release(&mut self, packet_id: u16) {
        let Some(flight) = self.window.get(packet_id).filter(|of| !(of.is_received && of.is_sent)) else {
            return;
        };
        let needs_commit = !flight.is_received;
        (flight.is_received, flight.is_sent) = (true, true);
        self.transmit(Packet::PubRel(Ack::new(packet_id)), needs_commit);
    }

    fn finish(&mut self, packet_id: u16) {
        match self.window.finish(packet_id).map(|flight| flight.origin) {
            Some(Origin::Session(_)) => self.deliveries.is_unreported = true,
            Some(Origin::Shared(receipt)) => self.shares.acknowledge(receipt),
            None => {}
        }
    }

    fn resend(&mut self) {
        while let Some(flight) = self.window.next_unsent().filter(|_| self.can_write()) {
            let packet_id = flight.packet_id;
            let (false, Origin::Session(source)) = (flight.is_received, &flight.origin) else {
                self.release(packet_id);
                continue;
            };
            let (front, source) = (Arc::clone(&self.front), source.clone());
            let as_of = match &source {
                Source::Retained { subject } => {
                    matching(&self.subscriptions, |of| &of.filter, subject).map(|of| of.retained_as_of).max()
                }
                Source::Stream { .. } => None,
            };
            // A subscription from an earlier feature level does not say.
            let as_of = as_of.filter(|as_of| *as_of > 0).unwrap_or(u64::MAX);
            self.deliveries.is_waiting = true;
            self.spawn(
                until_read(move || read_again(Arc::clone(&front), source.clone(), as_of)),
                move |connection, read| {
                    connection.deliveries.is_waiting = false;
                    connection.send_again(packet_id, read);
                },
            );
        }
    }

    fn send_again(&mut self, packet_id: u16, ReadAgain { stored, overtaken }: ReadAgain) {
        // The client may have acknowledged it meanwhile.
        let Some(flight) = self.window.get(packet_id).filter(|flight| !flight.is_sent) else { return };
        let Origin::Session(source) = &flight.origin else { return };
        let (qos, source) = (flight.qos, source.clone());
        if let Some((stream, first)) = overtaken
            && self.subscriptions.iter().any(|of| of.relies_on(&stream, first))
        {
            return self.close_at_gap(&stream, 1);
        }
        let is_allowed =
            match stored.as_ref().map_or(Ok(false), |of| self.link.may_receive(&of.message.subject, &source))
            {
                Ok(is_allowed) => is_allowed,
                Err(error) => return self.fail(error),
            };
        if stored.as_ref().is_some_and(|stored| !is_allowed && self.hold_denied(&stored.message.subject)) {
            return;
        }
        self.window.get(packet_id).into_iter().for_each(|flight| flight.is_sent = true);
        let publish = stored.filter(|_| is_allowed).and_then(|stored| {
            let mut selection =
                Selection { retain: matches!(source, Source::Retained { .. }), ..Selection::default() };
            for subscription in matching(&self.subscriptions, |of| &of.filter, &stored.message.subject) {
                selection.add(&subscription.options, &stored);
            }
            self.publish_of(&stored, &Selection { qos, ..selection })
        });
        match publish {
            Some(publish) => {
                self.transmit(Packet::Publish(Publish { packet_id, dup: true, ..publish }), false)
            }
            // The client may hold the packet id.
            None if qos == Qos::ExactlyOnce => self.release(packet_id),
            None => self.finish(packet_id),
        }
    }

    pub(super) fn progress(&self) -> Progress {
        Progress {
            cursors: self.streams.cursors(),
            in_flight: self.window.of_session(),
            skipped: self.streams.skipped,
            scan: self.retained.position(),
        }
    }

    pub(super) fn save_progress(&mut self) {
        if !self.is_persistent() || self.end.is_some() {
            return;
        }
        let is_refreshed = std::mem::take(&mut self.deliveries.refreshes_cursors) && self.streams.has_moved;
        let is_unreported = std::mem::take(&mut self.deliveries.is_unreported) || is_refreshed;
        if is_unreported && !self.is_gap_untold {
            self.streams.has_moved = false;
            self.link.report(self.progress());
        }
        if self.window.begin_commit() {
            let (link, progress) = (Arc::clone(&self.link), self.progress());
            self.spawn(async move { link.commit(progress).await }, |connection, result| match result {
                Ok(()) => {
                    connection
                        .window
                        .commit_done()
                        .iter()
                        .for_each(|packet| connection.transport.send(packet));
                    // The commit may have replaced a newer report.
                    connection.deliveries.is_unreported = true;
                }
                Err(error) => connection.fail(error),
            });
        }
    }
}

/// Repeats a read until it succeeds. It ends with its connection at the latest.
pub(super) async fn until_read<T, F: Future<Output = Result<T, Refused>>>(read: impl Fn() -> F) -> T {
    loop {
        match read().await {
            Ok(done) => return done,
            Err(refused) => {
                tracing::debug!(?refused, "failed to read messages for an MQTT client; will retry")
            }
        }
        sleep(RETRY_PAUSE).await;
    }
}

/// A retained value from after `as_of` is another message, which arrives through its stream.
async fn read_again(front: Arc<Front>, source: Source, as_of: u64) -> Result<ReadAgain, Refused> {
    match source {
        Source::Stream { stream, offset } => {
            let Some(stream) = front.devices.bindings().borrow().stream(stream).cloned() else {
                return Ok(ReadAgain::default());
            };
            let read = Read { from: offset, filters: Vec::new(), messages_max: 1, wait: Duration::ZERO };
            let page = front.devices.read(&stream, read).await?;
            let stored = page.messages.into_iter().find(|stored| stored.offset == offset);
            Ok(ReadAgain { stored, overtaken: (offset < page.first).then_some((stream, page.first)) })
        }
        Source::Retained { subject } => {
            let page = front.devices.retained(&subject, "", as_of).await?;
            Ok(ReadAgain { stored: page.messages.into_iter().next(), overtaken: None })
        }
    }
}
