//! One connection of a device, from its accepted connect to its end.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use ledgermq_common::devices::{
    Bindings, DeviceMessage, FILTERS_PER_REQUEST_MAX, Offsets, Progress, Qos, SHARES_PER_SESSION_MAX,
    SUBSCRIPTIONS_BYTES_MAX, SUBSCRIPTIONS_PER_SESSION_MAX, Source, Stream, Subscription,
};
use ledgermq_common::names::excerpt;
use ledgermq_common::subjects::{DEFAULT_TOPIC, check_filter, share_group, split_share};
use ledgermq_proto::forward::device_request as request;
use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::{CALL_TIMEOUT, CloseReason, DeviceError, Devices, Reply, Request, wire, wrong_reply};
use crate::policy::quotas::{Amount, Consumer};
use crate::policy::users::Intent;
use crate::request::{CallContext, Code, Refused};

/// Each further attempt follows a change of the bindings.
const SUBSCRIBE_ATTEMPTS_MAX: usize = 4;

pub struct Link {
    pub(super) devices: Devices,
    pub(super) open: Arc<Open>,
    pub(super) epoch: u64,
    /// The last sequence number of each kind of request.
    pub(super) published: AtomicU64,
    subscribed: AtomicU64,
    reported: AtomicU64,
    /// The shares whose consumer groups are known to be started, and in which it may hold leases.
    /// Each has the version of the bindings by which its broker groups were chosen.
    pub(super) shares: Mutex<BTreeMap<(u64, String), u64>>,
}

/// The part of a link that its node's tasks see.
pub(super) struct Open {
    pub context: CallContext,
    reason: OnceLock<CloseReason>,
    closed: CancellationToken,
}

impl Open {
    pub fn close(&self, reason: CloseReason) -> CloseReason {
        let first = *self.reason.get_or_init(|| reason);
        self.closed.cancel();
        first
    }
}

#[derive(Debug, Clone, Default)]
pub struct Disconnect {
    pub publishes_will: bool,
    /// Replaces the session's expiry interval, unless that is 0.
    pub expiry_s: Option<u32>,
    pub progress: Option<Progress>,
}

impl Link {
    pub(super) fn open(devices: &Devices, context: CallContext, epoch: u64) -> Self {
        let open = Arc::new(Open { context, reason: OnceLock::new(), closed: CancellationToken::new() });
        devices.0.connections.lock().by_epoch.insert(epoch, Arc::clone(&open));
        let (published, subscribed, reported, shares) = Default::default();
        Self { devices: devices.clone(), open, epoch, published, subscribed, reported, shares }
    }

    pub fn context(&self) -> &CallContext {
        &self.open.context
    }

    pub fn epoch(&self) -> u64 {
        self.epoch
    }

    /// Returns when the front has to close the connection. It should call [`Self::disconnect`] at once, because a
    /// takeover waits a moment for the last progress.
    pub async fn closed(&self) -> CloseReason {
        self.open.closed.cancelled().await;
        self.open.close(CloseReason::TakenOver)
    }

    /// Returns one result for each of `wanted`, which have a filter, options, and a `retained_as_of` above 0 to ask
    /// for the retained messages. Only one call of this method or of [`Self::unsubscribe`] may be in flight.
    pub async fn subscribe(
        &self,
        wanted: Vec<Subscription>,
    ) -> Result<Vec<Result<Subscription, Refused>>, DeviceError> {
        let mut results = Vec::with_capacity(wanted.len());
        for part in wanted.chunks(FILTERS_PER_REQUEST_MAX) {
            results.extend(self.subscribe_part(part).await?);
        }
        Ok(results)
    }

    async fn subscribe_part(
        &self,
        part: &[Subscription],
    ) -> Result<Vec<Result<Subscription, Refused>>, DeviceError> {
        let context = self.call_context();
        for _ in 0..SUBSCRIBE_ATTEMPTS_MAX {
            let bindings = self.devices.known_bindings();
            let checked: Vec<_> =
                part.iter().map(|of| self.check_subscription(&bindings, of.clone())).collect();
            self.check_credential()?;
            let wanted: Vec<Subscription> = checked.iter().flatten().cloned().collect();
            if wanted.is_empty() {
                return Ok(checked);
            }
            let request = request::Subscribe {
                epoch: self.epoch,
                sequence: self.subscribed.fetch_add(1, Ordering::Relaxed) + 1,
                ends: self.ends_elsewhere(&bindings, &wanted).await?,
                subscriptions: wanted.into_iter().map(wire::write_subscription).collect(),
                bindings_version: bindings.version,
            };
            let subscribed = match self.call(&context, Request::Subscribe(request)).await? {
                Reply::Subscribed(subscribed) => subscribed,
                Reply::Bindings(newer) => {
                    self.devices.learn_bindings(wire::read_bindings(newer));
                    continue;
                }
                _ => return Err(wrong_reply().into()),
            };
            let made: Vec<Subscription> =
                subscribed.subscriptions.into_iter().map(wire::read_subscription).collect();
            for share in made.iter().filter(|made| made.is_shared()) {
                self.open_share(share).await?;
            }
            // A filter that is listed twice has the last options, and each position reports its own.
            let result = |wanted: Subscription| match made.iter().find(|made| made.filter == wanted.filter) {
                Some(made) => Ok(Subscription {
                    options: wanted.options,
                    retained_as_of: if wanted.retained_as_of > 0 {
                        subscribed.as_of
                    } else {
                        made.retained_as_of
                    },
                    ..made.clone()
                }),
                None => Err(too_many(&wanted.filter)),
            };
            return Ok(checked.into_iter().map(|checked| checked.and_then(result)).collect());
        }
        Err(Refused::new(Code::HaNotAvailable, "the bindings of topics keep changing; retry").into())
    }

    pub async fn unsubscribe(&self, mut filters: Vec<String>) -> Result<(), DeviceError> {
        filters.retain(|filter| check_filter(filter).is_ok());
        for filters in filters.chunks(FILTERS_PER_REQUEST_MAX) {
            let sequence = self.subscribed.fetch_add(1, Ordering::Relaxed) + 1;
            let request = request::Unsubscribe { epoch: self.epoch, sequence, filters: filters.to_vec() };
            self.call(&self.call_context(), Request::Unsubscribe(request)).await?;
        }
        Ok(())
    }

    /// Stores the progress soon, in one entry with that of this node's other sessions.
    pub fn report(&self, progress: Progress) {
        self.devices.0.reports.add(self.epoch, self.next_report(), progress, None);
    }

    /// Returns when the progress is durable.
    pub async fn commit(&self, progress: Progress) -> Result<(), DeviceError> {
        let (stored, is_stored) = tokio::sync::oneshot::channel();
        self.devices.0.reports.add(self.epoch, self.next_report(), progress, Some(stored));
        let outcome = self.devices.router().stopping().run_until_cancelled(is_stored).await;
        let stopping = || Err(Refused::from(crate::request::CallFailed::Stopping).into());
        outcome.and_then(Result::ok).unwrap_or_else(stopping)
    }

    /// Ends the connection, and gives its shared deliveries back. If this fails, the leader finds the connection lost.
    pub async fn disconnect(&self, end: Disconnect) -> Result<(), DeviceError> {
        let pending = self.devices.0.reports.take(self.epoch);
        let request = request::Disconnect {
            epoch: self.epoch,
            publishes_will: end.publishes_will,
            expiry_s: end.expiry_s,
            progress: end.progress.or(pending).map(wire::write_progress),
        };
        let ended =
            self.devices.call_home(&CallContext::internal(CALL_TIMEOUT), Request::Disconnect(request)).await;
        self.devices.0.connections.lock().by_epoch.remove(&self.epoch);
        self.leave_shares().await;
        Ok(ended.map(drop)?)
    }

    /// Whether the present rules let the client receive a message. After an error the message is still owed.
    pub fn may_receive(&self, subject: &str, source: &Source) -> Result<bool, DeviceError> {
        let guard = self.devices.router().guard();
        if guard.lets_everybody_in() {
            return Ok(true);
        }
        let bindings = self.devices.known_bindings();
        let present = bindings.topic_of(subject);
        let stored_in = match source {
            Source::Stream { stream, .. } => bindings.stream(*stream).map_or(present, |stream| &stream.topic),
            Source::Retained { .. } => present,
        };
        let allows = |topic| guard.allows_subject(self.context(), Intent::Subscribe(topic), subject);
        // The permission on a bound topic also covers its subjects from before the bind.
        let is_allowed = allows(stored_in) || (stored_in == DEFAULT_TOPIC && allows(present));
        self.check_credential().map(|()| is_allowed)
    }

    /// Whether the present rules would let the client make this subscription again.
    pub fn may_subscribe(&self, filter: &str) -> bool {
        let (bindings, (_, filter)) = (self.devices.known_bindings(), split_share(filter));
        let intent = Intent::Subscribe(bindings.topic_of(filter));
        self.devices.router().guard().allows_subject(self.context(), intent, filter)
    }

    /// Whether the present rules allow some messages of this subscription.
    pub fn may_receive_part_of(&self, filter: &str) -> bool {
        let (bindings, (_, filter)) = (self.devices.known_bindings(), split_share(filter));
        let mut topics = bindings.topics_of(filter);
        topics.any(|topic| self.devices.router().guard().allows_part_of(self.context(), topic, filter))
    }

    /// Records in the audit log that the client may no longer receive the messages of this subscription.
    pub fn note_denied(&self, filter: &str) {
        let bindings = self.devices.known_bindings();
        let intent = Intent::Subscribe(bindings.topic_of(filter));
        drop(self.devices.router().guard().authorize_subject(self.context(), intent, filter));
    }

    /// For each packet of the client.
    pub fn count_unauthenticated(&self) {
        self.devices.router().guard().count_unauthenticated(self.context());
    }

    /// Call it after a check of the rules, which deny a disabled user everything.
    pub(super) fn check_credential(&self) -> Result<(), DeviceError> {
        let guard = self.devices.router().guard();
        if guard.has_revoked(self.context()) {
            return Err(DeviceError::Closed(self.open.close(super::reason_of_revocation(guard))));
        }
        Ok(())
    }

    /// Charges a delivery to the quotas of its user and topic. `false`: it has to wait with [`Self::pace`].
    pub fn try_pace(&self, message: &DeviceMessage) -> bool {
        let quotas = &self.devices.0.quotas;
        !quotas.limits_deliveries() || {
            let bindings = self.devices.known_bindings();
            let grant = quotas.try_grant(&self.consumer(&bindings, message));
            grant.map(|grant| grant.settle_amount(amount_of(message))).is_some()
        }
    }

    /// Cancellation safe.
    pub async fn pace(&self, message: &DeviceMessage) {
        let bindings = self.devices.known_bindings();
        self.devices
            .0
            .quotas
            .grant(&self.consumer(&bindings, message))
            .await
            .settle_amount(amount_of(message));
    }

    fn consumer<'a>(&'a self, bindings: &'a Bindings, message: &DeviceMessage) -> Consumer<'a> {
        Consumer {
            context: self.context(),
            topic: bindings.topic_of(&message.subject),
            consumer_group: "",
            wanted: 1,
        }
    }

    fn check_subscription(
        &self,
        bindings: &Bindings,
        mut wanted: Subscription,
    ) -> Result<Subscription, Refused> {
        let Subscription { filter: text, options, .. } = &mut wanted;
        check_filter(text)
            .map_err(|invalid| Refused::new(Code::IllegalFilterExpression, invalid.to_string()))?;
        let (guard, (_, filter)) = (self.devices.router().guard(), split_share(text));
        if let Some(consumer_group) = share_group(text) {
            guard.authorize_share(self.context(), bindings.topics_of(filter), &consumer_group, filter)?;
            // An exactly-once delivery that has begun must not go to another member, and a lease can.
            options.qos = options.qos.min(Qos::AtLeastOnce);
        } else {
            guard.authorize_subject(self.context(), Intent::Subscribe(bindings.topic_of(filter)), filter)?;
        }
        Ok(wanted)
    }

    /// The ends of the streams outside the home that the subscriptions read.
    async fn ends_elsewhere(&self, bindings: &Bindings, wanted: &[Subscription]) -> Result<Offsets, Refused> {
        let is_read =
            |stream: &&Stream| !stream.is_in_home && wanted.iter().any(|it| it.start(stream).is_some());
        let streams: Vec<&Stream> = bindings.streams().filter(is_read).collect();
        if streams.is_empty() {
            return Ok(Offsets::new());
        }
        let topics: BTreeSet<&str> = streams.iter().map(|stream| stream.topic.as_str()).collect();
        let groups: BTreeSet<&str> = streams.iter().map(|stream| stream.group.as_str()).collect();
        let (context, topics) =
            (CallContext::internal(CALL_TIMEOUT), topics.into_iter().map(str::to_owned).collect());
        let parts =
            self.devices.mqtt().describe_queues(&context, |group| groups.contains(group), topics).await?;
        let end_of = |stream: &Stream| {
            let part =
                parts.iter().find(|part| part.group == stream.group && part.topic_id == stream.topic_id)?;
            Some((stream.id, *part.ends.get(stream.queue as usize)?))
        };
        Ok(streams.into_iter().filter_map(end_of).collect())
    }

    fn next_report(&self) -> u64 {
        self.reported.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(super) fn call_context(&self) -> CallContext {
        CallContext { deadline: Instant::now() + CALL_TIMEOUT, ..self.context().clone() }
    }

    async fn call(&self, context: &CallContext, request: Request) -> Result<Reply, DeviceError> {
        match self.devices.call_home(context, request).await? {
            Reply::Fenced(_) => Err(self.fenced()),
            reply => Ok(reply),
        }
    }

    pub(super) fn fenced(&self) -> DeviceError {
        DeviceError::Closed(self.open.close(CloseReason::TakenOver))
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.devices.0.connections.lock().by_epoch.remove(&self.epoch);
    }
}

fn amount_of(message: &DeviceMessage) -> Amount {
    Amount { messages: 1, bytes: message.payload.len() as u64 }
}

fn too_many(filter: &str) -> Refused {
    let why = format!(
        "no room for a subscription to \"{}\": a session has at most {SUBSCRIPTIONS_PER_SESSION_MAX} in {} MiB (256 \
         below feature level 4), of which {SHARES_PER_SESSION_MAX} may be shared, and the cluster limits its shares and the \
         memory of its sessions; use wildcards, or unsubscribe from other filters",
        excerpt(filter),
        SUBSCRIPTIONS_BYTES_MAX >> 20
    );
    Refused::new(Code::TooManyRequests, why)
}
