//! Shared subscriptions. Each is a member of a consumer group: it receives leased messages while the window has room,
//! and PUBACK acknowledges the lease. The end of the connection releases the others to the remaining members.
//!
//! A member takes one message at a time, so that a burst is dealt among all that wait. It takes more only while the
//! share has a backlog and its client acknowledges in quick succession.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{AbortHandle, abortable};
use ledgermq_common::devices::{Subscription, SubscriptionOptions};
use ledgermq_edge::mqtt::{DeviceError, Receipt, SharedMessage};
use ledgermq_mqtt::{Packet, Qos};
use tokio::time::{Instant, sleep};

use super::Connection;
use super::deliveries::Selection;
use crate::limits::RETRY_PAUSE;
use crate::translate::has_expired;
use crate::window::Origin;

/// Of one receive. A member that takes more leaves the others idle.
const RECEIVED_MAX: usize = 16;
/// A longer pause between two acknowledgements ends a streak.
const STREAK_PAUSE_MAX: Duration = Duration::from_millis(100);
/// A message that could not be sent for this long goes to the other members.
const UNSENT_MAX: Duration = Duration::from_millis(500);
/// A connection receives nothing while this many acknowledgements wait.
const RECEIPTS_MAX: usize = 256;

#[derive(Default)]
pub struct Shares {
    /// The filters that have a receive in progress.
    receiving: Vec<(String, AbortHandle)>,
    /// Received, and waiting for room in the window until that time.
    received: VecDeque<(Instant, SubscriptionOptions, SharedMessage)>,
    receipts: Vec<Receipt>,
    is_acknowledging: bool,
    /// The number of acknowledgements in quick succession, and the time of the last.
    streak: Option<(usize, Instant)>,
}

impl Shares {
    pub fn acknowledge(&mut self, receipt: Receipt) {
        self.receipts.push(receipt);
        self.streak = Some((self.streak() + 1, Instant::now()));
    }

    fn streak(&self) -> usize {
        self.streak.filter(|(_, at)| at.elapsed() <= STREAK_PAUSE_MAX).map_or(0, |(count, _)| count)
    }

    pub fn release_at(&self) -> Option<Instant> {
        self.received.front().map(|(until, ..)| *until)
    }

    /// Whether the leader has every acknowledgement of the client.
    pub fn is_settled(&self) -> bool {
        self.receipts.is_empty() && !self.is_acknowledging
    }

    pub fn cancel(&mut self, filters: &[String]) {
        self.receiving
            .iter()
            .filter(|(filter, _)| filters.contains(filter))
            .for_each(|(_, receive)| receive.abort());
    }
}

impl Connection {
    pub(super) fn deliver_shared(&mut self) {
        while self.has_room() {
            let Some((_, options, shared)) = self.shares.received.pop_front() else { break };
            self.send_shared(&options, shared);
        }
        if !self.has_room() || self.shares.receipts.len() >= RECEIPTS_MAX || self.front.leaving.is_cancelled()
        {
            return;
        }
        self.shares.received.shrink_to_fit();
        let is_receiving =
            |of: &Subscription| self.shares.receiving.iter().any(|(filter, _)| *filter == of.filter);
        let idle: Vec<_> =
            self.subscriptions.iter().filter(|of| of.is_shared() && !is_receiving(of)).cloned().collect();
        let room = self.window.room() / (idle.len() + self.shares.receiving.len()).max(1);
        let max = room.min(self.shares.streak()).clamp(1, RECEIVED_MAX);
        idle.into_iter().for_each(|subscription| self.receive_shared(subscription, max as u32));
    }

    fn send_shared(&mut self, options: &SubscriptionOptions, shared: SharedMessage) {
        let SharedMessage { message, receipt } = shared;
        let selection = Selection::of(options, &message);
        let publish = if has_expired(&message) { None } else { self.publish_of(&message, &selection) };
        let Some(mut publish) = publish else { return self.shares.acknowledge(receipt) };
        match publish.qos {
            Qos::AtMostOnce => self.shares.acknowledge(receipt),
            qos => publish.packet_id = self.window.begin(qos, Origin::Shared(receipt)),
        }
        self.transmit(Packet::Publish(publish), false);
    }

    fn receive_shared(&mut self, subscription: Subscription, max: u32) {
        let (link, filter) = (Arc::clone(&self.link), subscription.filter.clone());
        let (receive, abort) = abortable(async move {
            let received = link.receive_shared(&subscription, max).await;
            if let Err(refused) = &received {
                tracing::debug!(filter = ?subscription.filter, ?refused, "a shared subscription failed to receive");
                sleep(RETRY_PAUSE).await;
            }
            (subscription.options, received.unwrap_or_default())
        });
        self.shares.receiving.push((filter.clone(), abort));
        self.spawn(receive, move |connection, received| {
            connection.shares.receiving.retain(|(other, _)| *other != filter);
            let Ok((options, messages)) = received else { return };
            // The client may have subscribed again with other options.
            let present = connection.subscriptions.iter().find(|of| of.filter == filter);
            let options = present.map_or(options, |subscription| subscription.options);
            connection.shares.streak.take_if(|_| messages.len() < max as usize);
            let until = Instant::now() + UNSENT_MAX;
            connection.shares.received.extend(messages.into_iter().map(|message| (until, options, message)));
        });
    }

    pub(super) fn release_unsent(&mut self, now: Instant) {
        if self.shares.release_at().is_none_or(|at| at > now) {
            return;
        }
        let receipts = self.shares.received.drain(..).map(|(.., shared)| shared.receipt).collect();
        let link = Arc::clone(&self.link);
        self.spawn(async move { link.release_shared(receipts).await }, |connection, result| {
            // The leader would go on renewing the leases. The end of the connection releases them.
            if let Err(error @ DeviceError::Unavailable(_)) = result.map_err(DeviceError::from) {
                connection.fail(error);
            }
        });
    }

    pub(super) fn acknowledge_shares(&mut self) {
        if self.shares.is_acknowledging || self.shares.receipts.is_empty() {
            return;
        }
        self.shares.is_acknowledging = true;
        let (link, receipts) = (Arc::clone(&self.link), std::mem::take(&mut self.shares.receipts));
        self.spawn(async move { link.ack_shared(receipts).await }, |connection, result| {
            connection.shares.is_acknowledging = false;
            if let Err(refused) = result {
                tracing::debug!(
                    ?refused,
                    "failed to acknowledge shared messages; they will be delivered again"
                );
            }
        });
    }
}
