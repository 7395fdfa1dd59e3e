//! The packets of a client that change replicated state.
//!
//! They are executed in the order of arrival, one call at a time, so that an election cannot reorder them and a
//! PUBLISH that follows a SUBSCRIBE reaches that subscription. The PUBLISH and PUBREL packets that arrive during one
//! call form the next call, which one log entry stores.

use std::collections::VecDeque;
use std::sync::Arc;

use hashbrown::HashSet;
use ledgermq_common::devices::{PUBLISH_MESSAGES_MAX, Subscription, SubscriptionOptions};
use ledgermq_common::subjects::{check_filter, split_share};
use ledgermq_edge::mqtt::{self, DeviceError, Rejection};
use ledgermq_edge::request::Refused;
use ledgermq_mqtt::{
    Ack, Filter, Packet, Property, Publish, Qos, Reason, RetainHandling, SubAck, Subscribe, Unsubscribe,
    Version,
};

use super::Connection;
use crate::counters::add;
use crate::limits::{REQUEST_BYTES_MAX, REQUEST_OVERHEAD_BYTES, TOPIC_ALIASES_MAX};
use crate::translate::{Problem, message_of};

/// The memory of a user property or a filter, besides its text.
const ITEM_OVERHEAD_BYTES: usize = 48;

#[derive(Default)]
pub struct Requests {
    /// Each with its size.
    waiting: VecDeque<(Request, usize)>,
    waiting_bytes: usize,
    /// The size of the call in progress, which is never 0.
    running_bytes: usize,
    /// A new subscription starts at the end of each stream, which no cursor may pass before that is known.
    pub is_subscribing: bool,
    /// The client's topic aliases.
    aliases: Vec<(u16, String)>,
    /// Only the first dropped message of a connection is logged.
    has_dropped: bool,
}

enum Request {
    Publish { packet_id: u16, publish: mqtt::Publish },
    Release(u16),
    Subscribe(Subscribe),
    Unsubscribe(Unsubscribe),
}

/// The response that one packet of a call gets.
enum Response {
    Publish(Qos, u16),
    Release(u16),
}

impl Requests {
    pub fn has_room(&self) -> bool {
        self.waiting_bytes < REQUEST_BYTES_MAX
    }

    pub fn bytes(&self) -> usize {
        self.waiting_bytes + self.running_bytes
    }

    pub fn is_idle(&self) -> bool {
        self.bytes() == 0
    }

    pub fn publish(&mut self, publish: Publish) -> Result<(), Problem> {
        let Publish { topic, payload, qos, retain, packet_id, properties, .. } = publish;
        let alias = properties.iter().find_map(|property| match property {
            Property::TopicAlias(alias) => Some(*alias),
            _ => None,
        });
        let message = message_of(self.resolve(topic, alias)?, payload, qos, retain, properties)?;
        let bytes = message.bytes() + ITEM_OVERHEAD_BYTES * message.user_properties.len();
        let publish = mqtt::Publish {
            message,
            packet_id: if qos == Qos::ExactlyOnce { packet_id } else { 0 },
            is_retried: false,
        };
        self.push(Request::Publish { packet_id, publish }, bytes);
        Ok(())
    }

    pub fn release(&mut self, packet_id: u16) {
        self.push(Request::Release(packet_id), 0);
    }

    pub fn subscribe(&mut self, mut subscribe: Subscribe) -> Result<(), Problem> {
        if subscribe.filters.iter().any(|filter| filter.no_local && split_share(&filter.text).0.is_some()) {
            return Err(Problem::protocol("a shared subscription cannot have No Local"));
        }
        subscribe.properties.retain(|property| matches!(property, Property::SubscriptionIdentifier(_)));
        subscribe.properties.shrink_to_fit();
        let bytes = subscribe.filters.iter().map(|filter| ITEM_OVERHEAD_BYTES + filter.text.len()).sum();
        self.push(Request::Subscribe(subscribe), bytes);
        Ok(())
    }

    pub fn unsubscribe(&mut self, unsubscribe: Unsubscribe) {
        let bytes = unsubscribe.filters.iter().map(|filter| ITEM_OVERHEAD_BYTES + filter.len()).sum();
        self.push(Request::Unsubscribe(Unsubscribe { properties: Vec::new(), ..unsubscribe }), bytes);
    }

    fn resolve(&mut self, topic: String, alias: Option<u16>) -> Result<String, Problem> {
        let unnamed = || Problem::protocol("PUBLISH has neither a topic name nor a known topic alias");
        let Some(alias) = alias else { return if topic.is_empty() { Err(unnamed()) } else { Ok(topic) } };
        if !(1..=TOPIC_ALIASES_MAX).contains(&alias) {
            let text = format!("topic alias {alias} is not within 1..={TOPIC_ALIASES_MAX}");
            return Err(Problem::new(Reason::TOPIC_ALIAS_INVALID, text));
        }
        if topic.is_empty() {
            let known = self.aliases.iter().find(|(known, _)| *known == alias);
            return known.map(|(_, topic)| topic.clone()).ok_or_else(unnamed);
        }
        self.aliases.retain(|(known, _)| *known != alias);
        self.aliases.push((alias, topic.clone()));
        Ok(topic)
    }

    fn push(&mut self, request: Request, bytes: usize) {
        self.waiting_bytes += REQUEST_OVERHEAD_BYTES + bytes;
        self.waiting.push_back((request, REQUEST_OVERHEAD_BYTES + bytes));
    }

    fn pop_if(&mut self, wanted: impl FnOnce(&Request) -> bool) -> Option<Request> {
        self.waiting.front().filter(|(request, _)| wanted(request))?;
        let (request, bytes) = self.waiting.pop_front()?;
        self.waiting_bytes -= bytes;
        self.running_bytes += bytes;
        Some(request)
    }
}

impl Connection {
    pub(super) fn start_request(&mut self) {
        if self.requests.running_bytes > 0 {
            return;
        }
        if self.requests.waiting.is_empty() {
            self.requests.waiting.shrink_to(4);
            return;
        }
        match self
            .requests
            .pop_if(|request| matches!(request, Request::Subscribe(_) | Request::Unsubscribe(_)))
        {
            Some(Request::Subscribe(subscribe)) => self.start_subscribe(subscribe),
            Some(Request::Unsubscribe(unsubscribe)) => self.start_unsubscribe(unsubscribe),
            _ => self.start_publish(),
        }
    }

    /// Runs the call of a request. A failure ends the connection, and no later request is executed.
    fn call<T: Send + 'static>(
        &mut self,
        call: impl Future<Output = Result<T, DeviceError>> + Send + 'static,
        complete: impl FnOnce(&mut Self, T) -> Result<(), Problem> + Send + 'static,
    ) {
        self.spawn(call, |connection, result| {
            (connection.requests.running_bytes, connection.requests.is_subscribing) = (0, false);
            if let Err(problem) = result.map_err(Problem::from).and_then(|done| complete(connection, done)) {
                connection.requests = Requests::default();
                connection.fail(problem);
            }
        });
    }

    fn start_publish(&mut self) {
        let (mut messages, mut releases, mut responses) = (Vec::new(), Vec::new(), Vec::new());
        // The steps of one QoS 2 exchange are in different calls.
        let mut packet_ids = HashSet::new();
        while responses.len() < PUBLISH_MESSAGES_MAX {
            match self.requests.pop_if(|request| match request {
                Request::Publish { publish, .. } => {
                    publish.packet_id == 0 || packet_ids.insert(publish.packet_id)
                }
                Request::Release(packet_id) => packet_ids.insert(*packet_id),
                Request::Subscribe(_) | Request::Unsubscribe(_) => false,
            }) {
                Some(Request::Publish { packet_id, publish }) => {
                    responses.push(Response::Publish(publish.message.qos, packet_id));
                    messages.push(mqtt::Publish {
                        is_retried: self.transport.version == Version::V3_1_1,
                        ..publish
                    });
                }
                Some(Request::Release(packet_id)) => {
                    responses.push(Response::Release(packet_id));
                    releases.push(packet_id);
                }
                _ => break,
            }
        }
        let link = Arc::clone(&self.link);
        self.call(async move { link.publish(messages, releases).await }, |connection, results| {
            connection.on_published(responses, results)
        });
    }

    fn on_published(
        &mut self,
        responses: Vec<Response>,
        results: Vec<Result<(), Rejection>>,
    ) -> Result<(), Problem> {
        let stored = results.iter().filter(|result| result.is_ok()).count();
        add(&self.front.counters.messages_in, stored as u64);
        add(&self.front.counters.messages_rejected, (results.len() - stored) as u64);
        let (mut results, mut outcome) = (results.into_iter(), Ok(()));
        for response in responses {
            let (qos, packet_id) = match response {
                Response::Publish(qos, packet_id) => (qos, packet_id),
                Response::Release(packet_id) => {
                    self.respond(Packet::PubComp(Ack::new(packet_id)));
                    continue;
                }
            };
            let ack = match results.next().ok_or_else(missing_result)? {
                Ok(()) => Ack::new(packet_id),
                Err(rejection) if qos != Qos::AtMostOnce && self.transport.version == Version::V5 => {
                    let problem = Problem::of_refusal(rejection.refused);
                    Ack { packet_id, reason: problem.reason, properties: self.explain(&problem) }
                }
                // MQTT 3.1.1, 3.3.5 offers two outcomes. After a close, the client would repeat the message and
                // get nothing else through; after an acknowledgement, it would discard its only copy.
                Err(Rejection { refused, is_final: true }) => {
                    self.count_dropped(&refused);
                    continue;
                }
                // Closing makes the client retry. The stored messages are still acknowledged, or it would repeat them too.
                Err(rejection) => {
                    outcome = outcome.and(Err(Problem::of_refusal(rejection.refused)));
                    continue;
                }
            };
            match qos {
                Qos::AtMostOnce => {}
                Qos::AtLeastOnce => self.respond(Packet::PubAck(ack)),
                Qos::ExactlyOnce => self.respond(Packet::PubRec(ack)),
            }
        }
        outcome
    }

    fn count_dropped(&mut self, refused: &Refused) {
        add(&self.front.counters.messages_dropped, 1);
        if !std::mem::replace(&mut self.requests.has_dropped, true) {
            tracing::warn!(client_id = self.terms.client_id, %refused, "dropped a message of an MQTT client");
        }
    }

    fn start_subscribe(&mut self, subscribe: Subscribe) {
        let Subscribe { packet_id, filters, properties } = subscribe;
        let identifier = match properties.first() {
            Some(&Property::SubscriptionIdentifier(identifier)) => identifier,
            _ => 0,
        };
        let mut wanted = Vec::new();
        let check = |filter: Filter| {
            check_filter(&filter.text).map_err(|error| Problem::new(Reason::TOPIC_FILTER_INVALID, error))?;
            let Filter { text, qos, no_local, retain_as_published, retain_handling } = filter;
            let (is_shared, is_bridge) = (split_share(&text).0.is_some(), self.terms.is_bridge);
            let options = SubscriptionOptions {
                qos,
                no_local: no_local || (is_bridge && !is_shared),
                retain_as_published: retain_as_published || is_bridge,
                identifier,
            };
            let is_new = || self.subscriptions.iter().all(|known| known.filter != text);
            let sends_retained = !is_shared
                && (retain_handling == RetainHandling::Always
                    || (retain_handling == RetainHandling::IfNew && is_new()));
            wanted.push(Subscription {
                filter: text,
                options,
                retained_as_of: sends_retained.into(),
                ..Subscription::default()
            });
            Ok(sends_retained)
        };
        let checked: Vec<_> = filters.into_iter().map(check).collect();
        self.requests.is_subscribing = true;
        let link = Arc::clone(&self.link);
        self.call(async move { link.subscribe(wanted).await }, move |connection, subscribed| {
            connection.on_subscribed(packet_id, checked, subscribed)
        });
    }

    fn on_subscribed(
        &mut self,
        packet_id: u16,
        checked: Vec<Result<bool, Problem>>,
        subscribed: Vec<Result<Subscription, Refused>>,
    ) -> Result<(), Problem> {
        let mut ack = SubAck { packet_id, ..SubAck::default() };
        let mut results = subscribed.into_iter();
        for check in checked {
            let granted = match check {
                Ok(sends_retained) => {
                    let result = results.next().ok_or_else(missing_result)?;
                    result.map(|subscription| (subscription, sends_retained)).map_err(Problem::of_refusal)
                }
                Err(problem) => Err(problem),
            };
            let (subscription, sends_retained) = match granted {
                Ok(granted) => granted,
                Err(problem) => {
                    let is_v5 = self.transport.version == Version::V5;
                    ack.reasons.push(if is_v5 { problem.reason } else { Reason::UNSPECIFIED_ERROR });
                    ack.properties = self.explain(&problem);
                    continue;
                }
            };
            ack.reasons.push(Reason(subscription.options.qos.number()));
            let known = self.subscriptions.iter().position(|known| known.filter == subscription.filter);
            if sends_retained {
                self.retained.request(&subscription, known.is_some());
            }
            match known {
                Some(at) => self.subscriptions[at] = subscription,
                None => self.subscriptions.push(subscription),
            }
        }
        self.update_streams();
        self.respond(Packet::SubAck(ack));
        Ok(())
    }

    fn start_unsubscribe(&mut self, unsubscribe: Unsubscribe) {
        let Unsubscribe { packet_id, filters, .. } = unsubscribe;
        let (mut existing, mut reasons) = (Vec::new(), Vec::new());
        for filter in filters {
            let exists =
                self.subscriptions.iter().any(|known| known.filter == filter) && !existing.contains(&filter);
            reasons.push(if exists { Reason::SUCCESS } else { Reason::NO_SUBSCRIPTION_EXISTED });
            existing.extend(exists.then_some(filter));
        }
        let (link, filters) = (Arc::clone(&self.link), existing.clone());
        let call = async move { if filters.is_empty() { Ok(()) } else { link.unsubscribe(filters).await } };
        self.call(call, move |connection, ()| {
            connection.subscriptions.retain(|known| !existing.contains(&known.filter));
            connection.retained.cancel(&existing);
            connection.shares.cancel(&existing);
            connection.update_streams();
            connection.respond(Packet::UnsubAck(SubAck { packet_id, reasons, properties: Vec::new() }));
            Ok(())
        });
    }

    fn explain(&self, problem: &Problem) -> Vec<Property> {
        Vec::from_iter(self.terms.wants_reasons.then(|| problem.reason_string()))
    }
}

fn missing_result() -> Problem {
    Problem::new(Reason::UNSPECIFIED_ERROR, "the leader returned fewer results than the request had items")
}
