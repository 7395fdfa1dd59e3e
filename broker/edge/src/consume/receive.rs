//! Receives: long polls that outlive elections.
//!
//! | Outcome | Answer |
//! |---|---|
//! | messages | those |
//! | nothing in time | none |
//! | no leader answered in time | as [`OnOutage`] says |
//! | the leader says no | the refusal |

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ledgermq_common::GroupName;
use tokio::time::{Instant, sleep_until};

use super::Consumer;
use crate::policy::response_budget::{Charge, ResponseBudget, bytes_of};
use crate::request::{
    Arrival, CallContext, CallFailed, Code, GroupRequest, GroupResponse, ReceiveRequest, Received, Refused,
    answer_by, own_attempt_id,
};

/// How much later than the end of its poll an executor may answer.
pub(crate) const ANSWER_GRACE: Duration = Duration::from_millis(200);
/// The same before an outage is reported: a slow commit or a short election is none.
const OUTAGE_GRACE: Duration = Duration::from_secs(1);

/// A leader ends an empty poll less than this before its time, to leave room for the way back.
const EARLY_END_MAX: Duration = Duration::from_millis(100);

/// The result of a poll that a broker group did not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnOutage {
    /// An empty one. RocketMQ's SDKs then poll again, where an error would reach the application.
    Empty,
    /// An error that names the broker group, for a client that retries by itself.
    Error,
}

/// How the response of a poll gets to its client.
#[derive(Debug, Clone, Copy)]
pub struct Reader<'a> {
    pub budget: &'a ResponseBudget,
    pub on_outage: OnOutage,
}

impl Consumer {
    /// From the broker group that is named first; from any that carries the topic if `broker` names none.
    /// Dropping the future withdraws the poll.
    pub async fn receive(
        &self,
        context: &CallContext,
        broker: &str,
        receive: ReceiveRequest,
        reader: Reader<'_>,
    ) -> Result<(Received, Charge), Refused> {
        let poll_until = self.router.guard().poll_end(context, receive.poll_until);
        let group = match self.receive_from(context, broker, &receive).await {
            Ok(group) => group,
            // Not knowing where to ask is no fault of the request; the consumer asks again.
            Err(Refused { code: Code::HaNotAvailable | Code::ProxyTimeout, .. })
                if reader.on_outage == OnOutage::Empty =>
            {
                self.wait_out(poll_until).await;
                return Ok((self.nothing(), Charge::default()));
            }
            Err(refused) => return Err(refused),
        };

        let mut groups = self.groups_of_poll(group, &receive);
        if groups.len() > 1 {
            let without = Box::pin(self.metadata.groups_without(context, &receive.topic)).await;
            groups.retain(|group| !without.contains(group));
        }
        self.receive_of(context, &groups, receive, reader).await
    }

    /// From any of these broker groups, the first of them if it has something. Dropping the future withdraws the
    /// poll.
    pub async fn receive_of(
        &self,
        context: &CallContext,
        groups: &[GroupName],
        receive: ReceiveRequest,
        reader: Reader<'_>,
    ) -> Result<(Received, Charge), Refused> {
        let until = answer_by(context);
        reader.budget.wait_for_room(until).await?;
        let bytes = |received: &Result<Received, Refused>| {
            received.as_ref().map_or(0, |received| bytes_of(&received.messages))
        };
        let attempt = |is_retry| self.poll(context, groups, receive.attempt(is_retry), reader.on_outage);
        let (received, charge) = reader.budget.fit(until, bytes, attempt).await?;
        Ok((received?, charge))
    }

    async fn poll(
        &self,
        context: &CallContext,
        groups: &[GroupName],
        mut receive: ReceiveRequest,
        on_outage: OnOutage,
    ) -> Result<Received, Refused> {
        // A repetition inside, at another leader, must meet what the first one was granted, also for clients
        // that name no attempt.
        receive.attempt_id.get_or_insert_with(own_attempt_id);
        receive.poll_until = self.router.guard().poll_end(context, receive.poll_until);
        let poll_until = receive.poll_until;
        self.clients.track_consumer(context, &receive.consumer_group);
        let request = GroupRequest::Receive(receive);
        let mut until = if context.deadline_given {
            (poll_until + ANSWER_GRACE).min(context.deadline)
        } else {
            poll_until + ANSWER_GRACE
        };
        if on_outage == OnOutage::Error {
            until = until.max((poll_until + OUTAGE_GRACE).min(answer_by(context)));
        }
        let open = self.clients.sessions.open_poll(&context.client_id);
        let answer = tokio::select! {
            biased;
            () = self.router.polls_end().cancelled() => Err(CallFailed::Stopping),
            () = open.terminated() => return Ok(self.nothing()),
            answer = self.receive_from_any(context, groups, &request, until, on_outage) => answer,
        };
        open.complete();
        match answer {
            Ok(GroupResponse::Receive(received)) => {
                if received.messages.is_empty() {
                    self.finish_empty_poll(poll_until).await;
                }
                Ok(received)
            }
            Ok(GroupResponse::Refused(refused)) => Err(refused),
            Ok(_) => {
                let group = groups.first().cloned().ok_or(CallFailed::TopologyUnknown)?;
                Err(CallFailed::WrongAnswer { group }.into())
            }
            Err(CallFailed::Overloaded { limit }) => {
                Err(Refused::new(Code::TooManyRequests, format!("polling full: {limit}")))
            }
            Err(failed @ (CallFailed::UnknownGroup { .. } | CallFailed::WrongAnswer { .. })) => {
                Err(failed.into())
            }
            Err(failed) if on_outage == OnOutage::Error => Err(failed.into()),
            Err(
                CallFailed::NoLeader { .. }
                | CallFailed::NoAnswer { .. }
                | CallFailed::DeadlinePassed
                | CallFailed::TopologyUnknown
                | CallFailed::Stopping,
            ) => Ok(self.nothing()),
        }
    }

    /// The group the client names; any that carries the topic if it names none that exists.
    pub(super) async fn receive_from(
        &self,
        context: &CallContext,
        broker: &str,
        receive: &ReceiveRequest,
    ) -> Result<GroupName, Refused> {
        static TURN: AtomicUsize = AtomicUsize::new(0);
        let cluster = self.router.cluster(context).await?;
        if let Some((group, _)) = cluster.groups.get_key_value(broker) {
            return Ok(group.clone());
        }
        let hosted = self.metadata.locate_or_expect(context, &receive.topic).await?;
        let turn = TURN.fetch_add(1, Ordering::Relaxed) % hosted.len();
        Ok(hosted[turn].group.clone())
    }

    fn nothing(&self) -> Received {
        Received {
            messages: Vec::new(),
            delivery_timestamp: self.router.now(),
            arrival: Arrival::default(),
            remaining: 0,
        }
    }

    /// Waits for the rest of a poll that ran out at its leader, so that no client sees it end early. A poll that
    /// ended for another reason is not held.
    pub(crate) async fn finish_empty_poll(&self, poll_until: Instant) {
        let rest = poll_until.saturating_duration_since(Instant::now());
        if !rest.is_zero() && rest <= EARLY_END_MAX {
            self.wait_out(poll_until).await;
        }
    }

    /// Holds the response to a poll, unless this node is stopping: its clients must move to another one at once.
    pub async fn wait_out(&self, until: Instant) {
        tokio::select! {
            () = sleep_until(until) => {}
            () = self.router.polls_end().cancelled() => {}
        }
    }
}
