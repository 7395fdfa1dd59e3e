//! The deliveries that a client has not acknowledged, and the order in which their packets may be written.
//!
//! A persistent session gets a message of QoS 2 exactly once, even if this node dies, because two packets wait for a
//! commit of its progress:
//!
//! | Packet | Durable before it is written | Otherwise, after a crash |
//! |---|---|---|
//! | PUBLISH | which message has the packet id | the message would be sent again under another id |
//! | PUBREL | that PUBREC has arrived | PUBLISH would be repeated after the client has forgotten the id |
//!
//! Later deliveries queue behind a waiting packet, which keeps their order.

use std::collections::VecDeque;

use ledgermq_common::devices::{InFlight, Source};
use ledgermq_edge::mqtt::Receipt;
use ledgermq_mqtt::{Packet, Qos};

pub struct Window {
    size: usize,
    last_packet_id: u16,
    /// In the order in which they were first sent.
    flights: VecDeque<Flight>,
    /// Each with the number of the commit that it waits for.
    held: VecDeque<(u64, Packet)>,
    held_bytes: usize,
    commits_begun: u64,
    commits_done: u64,
}

pub struct Flight {
    pub packet_id: u16,
    pub qos: Qos,
    pub origin: Origin,
    /// PUBREC has arrived.
    pub is_received: bool,
    /// `false` if only an earlier connection of the session has sent it.
    pub is_sent: bool,
}

pub enum Origin {
    Session(Source),
    Shared(Receipt),
}

impl Window {
    pub fn new(size: usize, resumed: Vec<InFlight>) -> Self {
        let last_packet_id = resumed.last().map_or(0, |last| last.packet_id);
        let flight = |InFlight { packet_id, qos, is_received, source }| Flight {
            packet_id,
            qos,
            origin: Origin::Session(source),
            is_received,
            is_sent: false,
        };
        let flights = resumed.into_iter().map(flight).collect();
        Self {
            size,
            last_packet_id,
            flights,
            held: VecDeque::new(),
            held_bytes: 0,
            commits_begun: 0,
            commits_done: 0,
        }
    }

    /// The number of new deliveries that may be sent.
    pub fn room(&self) -> usize {
        self.size.saturating_sub(self.flights.len())
    }

    pub fn has_unsent(&self) -> bool {
        self.flights.iter().any(|flight| !flight.is_sent)
    }

    /// The next delivery of an earlier connection to send again, if the client's Receive Maximum allows it.
    pub fn next_unsent(&self) -> Option<&Flight> {
        let at = self.flights.iter().position(|flight| !flight.is_sent)?;
        self.flights.get(at).filter(|flight| flight.is_received || at < self.size)
    }

    /// Adds a delivery, and returns its packet id.
    pub fn begin(&mut self, qos: Qos, origin: Origin) -> u16 {
        loop {
            let packet_id = self.last_packet_id.checked_add(1).unwrap_or(1);
            self.last_packet_id = packet_id;
            if self.get(packet_id).is_none() {
                self.flights.push_back(Flight { packet_id, qos, origin, is_received: false, is_sent: true });
                return packet_id;
            }
        }
    }

    pub fn get(&mut self, packet_id: u16) -> Option<&mut Flight> {
        self.flights.iter_mut().find(|flight| flight.packet_id == packet_id)
    }

    pub fn finish(&mut self, packet_id: u16) -> Option<Flight> {
        let at = self.flights.iter().position(|flight| flight.packet_id == packet_id)?;
        let flight = self.flights.remove(at);
        if self.flights.is_empty() {
            self.flights.shrink_to(4);
        }
        flight
    }

    /// The deliveries that the session keeps. Those of shared subscriptions go to another member instead.
    pub fn of_session(&self) -> Vec<InFlight> {
        let in_flight = |&Flight { packet_id, qos, is_received, ref origin, .. }| match origin {
            Origin::Session(source) => Some(InFlight { packet_id, qos, is_received, source: source.clone() }),
            Origin::Shared(_) => None,
        };
        self.flights.iter().filter_map(in_flight).collect()
    }

    /// Returns the packet if it may be written now, and holds it otherwise.
    pub fn pass(&mut self, packet: Packet, needs_commit: bool) -> Option<Packet> {
        if !needs_commit && self.held.is_empty() {
            return Some(packet);
        }
        self.held_bytes += bytes_of(&packet);
        self.held.push_back((if needs_commit { self.commits_begun + 1 } else { 0 }, packet));
        None
    }

    pub fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns whether the caller must commit the present progress now. One commit runs at a time.
    pub fn begin_commit(&mut self) -> bool {
        let is_due = !self.held.is_empty() && self.commits_begun == self.commits_done;
        self.commits_begun += u64::from(is_due);
        is_due
    }

    /// Returns the packets that may be written now.
    pub fn commit_done(&mut self) -> Vec<Packet> {
        self.commits_done += 1;
        let ready = self.held.iter().take_while(|(commit, _)| *commit <= self.commits_done).count();
        let packets: Vec<Packet> = self.held.drain(..ready).map(|(_, packet)| packet).collect();
        self.held_bytes -= packets.iter().map(bytes_of).sum::<usize>();
        self.held.shrink_to_fit();
        packets
    }
}

fn bytes_of(packet: &Packet) -> usize {
    size_of::<Packet>() + packet.encoded_len(ledgermq_mqtt::Version::V5)
}

#[cfg(test)]
mod tests {
    use ledgermq_mqtt::Ack;

    use super::*;

    #[test]
    fn a_packet_waits_for_a_commit_that_began_after_it_and_later_packets_wait_behind_it() {
        let mut window = Window::new(8, Vec::new());
        let packet = |id| Packet::PubRel(Ack::new(id));
        assert_eq!(window.pass(packet(1), false), Some(packet(1)));
        assert_eq!((window.pass(packet(2), true), window.pass(packet(3), false)), (None, None));
        assert!(window.begin_commit());
        assert_eq!((window.pass(packet(4), true), window.begin_commit()), (None, false));
        assert_eq!(window.commit_done(), [packet(2), packet(3)]);
        assert!(window.begin_commit());
        assert_eq!((window.commit_done(), window.begin_commit()), (vec![packet(4)], false));
    }

    #[test]
    fn packet_ids_wrap_around_past_zero_and_past_those_in_use() {
        let source = || Source::Stream { stream: 1, offset: 0 };
        let resumed = [1, u16::MAX].map(|packet_id| InFlight {
            packet_id,
            qos: Qos::AtLeastOnce,
            is_received: false,
            source: source(),
        });
        assert_eq!(Window::new(8, resumed.into()).begin(Qos::AtLeastOnce, Origin::Session(source())), 2);
    }
}
