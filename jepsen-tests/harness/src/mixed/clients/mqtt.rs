//! MQTT 3.1.1 with persistent sessions. A message has the name `TOPIC/TAG/KEY`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use ledgermq_bench::mqtt::{Connection, Target};
use ledgermq_checkers::accounts::{Change, Clients, Delivery, Effect, Envelope, Fault};
use ledgermq_mqtt::{Ack, Filter, Packet, Publish, Qos, Subscribe};
use tokio::time::timeout;

use super::{POLL, Reader, Request, Settlement, Writer};
use crate::mixed::context::Actor;
use crate::mixed::features::Feature;

/// Also returns whether the broker had the session.
async fn connect(actor: &mut Actor, is_clean: bool) -> anyhow::Result<(Connection, bool)> {
    let credentials = actor.credentials.clone();
    let (user, password) =
        credentials.map(|it| (it.access_key, actor.token().unwrap_or(it.secret_key).into())).unzip();
    let target = Target { addresses: vec![actor.address()], user, password };
    target.connect(0, &format!("{}{}", actor.name, if is_clean { "-clean" } else { "" }), is_clean).await
}

fn qos(actor: &Actor) -> Qos {
    if actor.context.uses(Feature::Qos2) { Qos::ExactlyOnce } else { Qos::AtLeastOnce }
}

pub fn name(actor: &Actor, request: &Request) -> String {
    format!("{}/{}/{}", actor.topic.name(), request.tag, request.key)
}

/// Returns the retained value of the request's name.
pub async fn retained(actor: &mut Actor, request: &Request) -> anyhow::Result<Vec<u8>> {
    let (mut connection, _) = connect(actor, true).await?;
    connection.subscribe(&name(actor, request), Qos::AtLeastOnce).await?;
    match connection.receive().await? {
        Packet::Publish(publish) if publish.retain => Ok(publish.payload.to_vec()),
        other => bail!("expected a retained message, got {other:?}"),
    }
}

#[derive(Default)]
pub struct MqttWriter {
    connection: Option<Connection>,
    last_packet_id: u16,
    /// The greatest number that was added to `in_flight`.
    last_number: Option<usize>,
    /// By packet id: the PUBLISH or PUBREL that is sent again after a reconnect.
    in_flight: BTreeMap<u16, Packet>,
}

impl Writer for MqttWriter {
    async fn send(&mut self, actor: &mut Actor, request: &Request) -> anyhow::Result<()> {
        for (number, body) in &request.messages {
            if self.last_number < Some(*number) {
                let packet_id = self.last_packet_id + 1;
                (self.last_number, self.last_packet_id) = (Some(*number), packet_id);
                let (topic, payload) = (name(actor, request), body.clone().into());
                let (qos, retain) = (qos(actor), actor.context.has(Feature::Retained));
                let publish = Publish { topic, payload, qos, retain, packet_id, ..Publish::default() };
                self.in_flight.insert(packet_id, Packet::Publish(publish));
            }
        }
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => none.insert(connect(actor, false).await?.0),
        };
        for packet in self.in_flight.values_mut() {
            connection.queue(packet);
            if let Packet::Publish(publish) = packet {
                publish.dup = true;
            }
        }
        while !self.in_flight.is_empty() {
            match connection.receive().await? {
                Packet::PubAck(ack) | Packet::PubComp(ack) => drop(self.in_flight.remove(&ack.packet_id)),
                Packet::PubRec(Ack { packet_id, .. }) => {
                    connection.queue(&Packet::PubRel(Ack::new(packet_id)));
                    self.in_flight.insert(packet_id, Packet::PubRel(Ack::new(packet_id)));
                }
                other => bail!("the response to PUBLISH is {other:?}"),
            }
        }
        // Packet ids wrap only here, so that their order is the order of the messages.
        self.last_packet_id %= 1 << 15;
        Ok(())
    }

    fn can_repeat(&self, _: &Request) -> bool {
        !self.in_flight.is_empty()
    }

    fn disconnect(&mut self) {
        self.connection = None;
    }
}

#[derive(Default)]
pub struct MqttReader {
    /// The name of the subscriber in the accounts, if it is a share.
    share: Option<String>,
    connection: Option<Connection>,
    is_subscribed: bool,
    /// The broker has reported the loss of the session, and the new subscription is not acknowledged yet.
    is_session_lost: bool,
    /// The packet ids of QoS 2 that are consumed and not released.
    unreleased: BTreeSet<u16>,
    held: Vec<Publish>,
    consumed: usize,
}

impl MqttReader {
    pub fn of_share(share: String) -> Self {
        Self { share: Some(share), ..Self::default() }
    }

    async fn resume(&mut self, actor: &mut Actor) -> anyhow::Result<Connection> {
        let (mut connection, is_present) = connect(actor, false).await?;
        if !is_present {
            self.unreleased.clear();
            self.is_session_lost |= std::mem::take(&mut self.is_subscribed);
        }
        // Many devices subscribe after every connect.
        if !self.is_subscribed || actor.dice.below(2) == 0 {
            let share = self.share.as_ref().map(|name| format!("$share/{name}/")).unwrap_or_default();
            let filter = format!("{share}{}/{}/#", actor.topic.name(), actor.tag.unwrap_or("+"));
            let filters = vec![Filter::new(filter, qos(actor))];
            connection.queue(&Packet::Subscribe(Subscribe { packet_id: 1, filters, ..Subscribe::default() }));
        }
        Ok(connection)
    }

    /// Session Present 0 reports a gap, or a recovery. It resets the packet ids, and the rest of the backlog stays owed.
    fn account_for_lost_session(&self, actor: &Actor) {
        actor.log("has subscribed again after Session Present 0");
        let (context, name) = (&actor.context, self.share.as_ref().unwrap_or(&actor.name));
        let mut accounts = context.accounts.lock();
        if context.topics_with_gaps.lock().contains(&actor.topic) {
            let change = Change::new(Effect::ReportsGap, None, context.now()..context.now());
            accounts.change(Change { subscribers: Clients::Only(name.clone()), ..change });
        } else if !context.has_new_history.load(Ordering::Relaxed) {
            accounts.report(Fault::SessionLost, name, format!("at {:.3?}", context.now()));
        }
    }
}

impl Reader for MqttReader {
    const IS_BUFFERED: bool = true;

    async fn poll(&mut self, actor: &mut Actor) -> anyhow::Result<Vec<Delivery>> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.resume(actor).await?,
        };
        self.held.clear();
        let mut is_alive = false;
        loop {
            let wait = if self.held.is_empty() { POLL } else { Duration::from_millis(5) };
            let Ok(packet) = timeout(wait, connection.receive()).await else {
                if is_alive && self.is_subscribed {
                    break;
                }
                connection.queue(&Packet::PingReq);
                continue;
            };
            is_alive = true;
            match packet? {
                // A retained message repeats one that the subscription gets anyway.
                Packet::Publish(it)
                    if it.retain
                        || (it.qos == Qos::ExactlyOnce && self.unreleased.contains(&it.packet_id)) =>
                {
                    acknowledge(&mut connection, &it);
                }
                Packet::Publish(publish) => self.held.push(publish),
                Packet::PubRel(Ack { packet_id, .. }) => {
                    self.unreleased.remove(&packet_id);
                    connection.queue(&Packet::PubComp(Ack::new(packet_id)));
                }
                Packet::SubAck(ack) => {
                    ensure!(
                        !ack.reasons.iter().any(|reason| reason.is_error()),
                        "the subscription is rejected"
                    );
                    self.is_subscribed = true;
                    if std::mem::take(&mut self.is_session_lost) {
                        self.account_for_lost_session(actor);
                    }
                }
                Packet::PingResp if self.is_subscribed => break,
                _ => {}
            }
        }
        self.connection = Some(connection);
        // At QoS 2, every delivery that the application consumes counts as another copy.
        let deliveries = self.held.iter().zip(self.consumed..).map(|(publish, count)| Delivery {
            body: publish.payload.to_vec(),
            key: publish.topic.clone(),
            position: (publish.qos == Qos::ExactlyOnce).then(|| format!("delivery {count}")),
            envelope: Envelope {
                // The messages of other protocols have the name `TOPIC/TAG`.
                key: (publish.topic.split('/').count() > 2).then(|| publish.topic.clone()),
                tag: Some(publish.topic.split('/').nth(1).unwrap_or_default().to_owned()),
                ..Envelope::default()
            },
            ..Delivery::default()
        });
        Ok(deliveries.collect())
    }

    async fn settle(&mut self, _: &mut Actor, _: Settlement) -> anyhow::Result<()> {
        let connection = self.connection.as_mut().context("not connected")?;
        for publish in self.held.drain(..) {
            self.consumed += 1;
            self.unreleased.extend((publish.qos == Qos::ExactlyOnce).then_some(publish.packet_id));
            acknowledge(connection, &publish);
        }
        Ok(())
    }

    /// A device stores its part of the session.
    fn restart(&mut self) {
        self.connection = None;
    }
}

fn acknowledge(connection: &mut Connection, publish: &Publish) {
    match publish.qos {
        Qos::AtMostOnce => {}
        Qos::AtLeastOnce => connection.queue(&Packet::PubAck(Ack::new(publish.packet_id))),
        Qos::ExactlyOnce => connection.queue(&Packet::PubRec(Ack::new(publish.packet_id))),
    }
}
