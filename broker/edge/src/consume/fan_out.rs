//! One poll of several broker groups.
//!
//! A simple consumer asks one broker group at a time, and waits there while messages lie in another. So its
//! poll goes to every group that has the topic, and whichever has something answers.
//!
//! The groups are asked without waiting, the named one first and the next as soon as one has nothing, so a backlog is
//! found at once and the groups after it do not race for the poll. A group that has nothing gets its long poll at once,
//! so a new message is delivered without delay. Those that lose give back at once what they were about to deliver.
//!
//! | A group answers | What is done |
//! |---|---|
//! | messages | that is the answer |
//! | messages, while the leader of the named group has not answered its look | its messages are the answer if they come within [`SLOW_LOOK_AWAITED`]: otherwise a busy group would win every poll against a slow one |
//! | none before the poll is over, because its leader leaves | that is the answer: the client asks again |
//! | none at the end of the poll | another group may be about to deliver: the answer if none does |
//! | it does not have the topic, forbids reading it, has no room for a poll, or has no leader | the others are waited for; the answer if they all do |
//! | nothing, it may have the topic, and the client wants outages reported | the others are waited for; the answer unless one of them has messages |
//! | anything else is wrong with the request | that is the answer |
//!
//! The leader of a group may die with messages that it granted to a poll of which nobody waits for the answer
//! any more, or nobody can repeat it in time. They would be hidden until their leases end, and with order all
//! that comes after them. So the next leader is asked for them, and hears that nobody got them:
//!
//! | The poll of a group ends | The next leader is asked |
//! |---|---|
//! | with an answer | never |
//! | without one, after its leader was lost | as soon as there is one |
//! | withdrawn, or with no answer in time, while a leader has it | if there is one within [`GIVES_BACK_WITHIN`]; else the leader that has it gives back what it granted |

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt as _};
use ledgermq_common::{GroupName, Term};
use tokio::sync::Notify;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use super::Consumer;
use crate::consume::receive::OnOutage;
use crate::request::topology::TopicKnowledge;
use crate::request::{CallContext, CallFailed, Code, GroupRequest, GroupResponse, ReceiveRequest, answer_by};

/// The longest time between the first looks into two groups: enough for an answer of one that has messages, on a busy
/// machine too. A short poll leaves less: each group needs its time in it.
const NEXT_GROUP_AFTER: Duration = Duration::from_millis(250);
/// At most a quarter of the lease of the messages that wait meanwhile.
const SLOW_LOOK_AWAITED: Duration = Duration::from_secs(3);
/// A leader ends a poll that found nothing so much before its time at most.
const AT_THE_END: Duration = Duration::from_millis(100);
/// A group that has no leader for longer gives the messages back by the end of their leases.
const LEADER_AWAITED: Duration = Duration::from_secs(30);
/// A leader that lives has given back by then what it granted to a poll that was withdrawn.
const GIVES_BACK_WITHIN: Duration = Duration::from_secs(5);

/// Polls that go on after a lost leader. What is left of them when this is dropped is settled.
struct Polls<'a> {
    consumer: &'a Consumer,
    context: &'a CallContext,
    request: &'a GroupRequest,
    groups: Vec<PollOf<'a>>,
}

struct PollOf<'a> {
    group: &'a GroupName,
    /// A leader was lost that had it, and no other has answered it since.
    may_have_executed: AtomicBool,
    /// It was asked, and has no answer.
    waits: AtomicBool,
    /// The groups before it have nothing.
    turn: Notify,
}

type Answer = Result<GroupResponse, CallFailed>;

/// The place of a group in the order of the first looks.
struct Turn<'a> {
    /// The first group waits for no other.
    given: Option<&'a Notify>,
    /// A group without a leader does not pass the turn on.
    at_the_latest: Instant,
    next: Option<&'a Notify>,
}

impl Turn<'_> {
    /// The answer of the group, or `None` if `look` did not ask it.
    async fn take<L: Future<Output = Option<Answer>>, P: Future<Output = Answer>>(
        self,
        look: impl FnOnce() -> L,
        long_poll: impl FnOnce() -> P,
    ) -> Option<Answer> {
        if let Some(given) = self.given {
            let _ = timeout_at(self.at_the_latest, given.notified()).await;
        }
        let answer = look().await;
        let found = match &answer {
            Some(Ok(GroupResponse::Receive(received))) => Some(received.messages.len()),
            _ => None,
        };
        if let Some(next) = self.next.filter(|_| found.unwrap_or(0) == 0) {
            next.notify_one();
        }
        if found == Some(0) { Some(long_poll().await) } else { answer }
    }
}

impl Polls<'_> {
    async fn call(&self, poll: &PollOf<'_>, request: &GroupRequest, until: Instant) -> Answer {
        poll.waits.store(true, Ordering::Relaxed);
        let caller = self.consumer.router.caller();
        let is_renewed = matches!(request, GroupRequest::Receive(receive) if receive.auto_renew);
        let term = is_renewed.then(|| caller.leaders().get(poll.group).term);
        let mut answer =
            caller.call_noting(poll.group, self.context, request, until, &poll.may_have_executed).await;
        poll.waits.store(matches!(answer, Err(CallFailed::NoAnswer { .. })), Ordering::Relaxed);
        if let (Some(term), Ok(GroupResponse::Receive(received))) = (term, &mut answer) {
            self.consumer.remember_arrival(poll.group, term, received);
        }
        answer
    }

    /// The messages of the named group, if it has a leader that delivers them in time.
    async fn slow_look(
        &self,
        polls: &mut (impl Stream<Item = (&GroupName, Answer)> + Unpin),
    ) -> Option<GroupResponse> {
        let GroupRequest::Receive(receive) = self.request else { return None };
        let named = self.groups.first()?.group;
        self.consumer.router.caller().leaders().get(named).leader?;
        let patience = SLOW_LOOK_AWAITED.min(Duration::from_millis(receive.invisible_ms / 4));
        let until = (Instant::now() + patience).min(answer_by(self.context));
        loop {
            let (group, answer) = timeout_at(until, polls.next()).await.ok()??;
            if group == named {
                return answer.ok().filter(has_messages);
            }
        }
    }
}

fn has_messages(response: &GroupResponse) -> bool {
    matches!(response, GroupResponse::Receive(received) if !received.messages.is_empty())
}

impl Drop for Polls<'_> {
    fn drop(&mut self) {
        let GroupRequest::Receive(receive) = self.request else { return };
        for poll in &self.groups {
            let is_lost = poll.may_have_executed.load(Ordering::Relaxed);
            if !is_lost && !poll.waits.load(Ordering::Relaxed) {
                continue;
            }
            let (consumer, group) = (self.consumer.clone(), poll.group.clone());
            let leader_had_it = (!is_lost).then(|| consumer.router.caller().leaders().get(&group).term);
            // The attempt is the same, so it is answered with what the lost leader granted, and nothing else.
            let receive = ReceiveRequest { batch_size: 0, ..receive.clone() };
            let context = self.context.clone();
            tokio::spawn(async move { consumer.settle(&group, leader_had_it, context, receive).await });
        }
    }
}

impl Consumer {
    /// The groups that a poll goes to, the named one first.
    pub(crate) fn groups_of_poll(&self, named: GroupName, receive: &ReceiveRequest) -> Vec<GroupName> {
        let cluster = self.router.topology().cluster();
        // Push consumers are assigned every group, and poll each.
        let all = cluster.iter().filter(|_| !receive.auto_renew).flat_map(|cluster| cluster.groups.keys());
        let others: Vec<GroupName> = all.filter(|group| **group != named).cloned().collect();
        std::iter::once(named).chain(others).collect()
    }

    /// Has given back what a poll was granted that nobody waits for, if the leader that granted it dies.
    async fn settle(
        &self,
        group: &GroupName,
        leader_had_it: Option<Term>,
        context: CallContext,
        receive: ReceiveRequest,
    ) {
        let caller = self.router.caller();
        if let Some(term) = leader_had_it
            && !caller.is_led_anew(group, term, Instant::now() + GIVES_BACK_WITHIN).await
        {
            return;
        }
        let now = Instant::now();
        let deadline = now + LEADER_AWAITED;
        let request = GroupRequest::Receive(ReceiveRequest { poll_until: now, ..receive });
        // The answer is dropped unread, which gives its messages back.
        drop(caller.call(group, &CallContext { deadline, ..context }, &request, deadline).await);
    }

    /// The first group that has messages answers.
    pub(crate) async fn receive_from_any(
        &self,
        context: &CallContext,
        groups: &[GroupName],
        request: &GroupRequest,
        until: Instant,
        on_outage: OnOutage,
    ) -> Answer {
        let no = || AtomicBool::new(false);
        let asked = groups.iter().map(|group| PollOf {
            group,
            may_have_executed: no(),
            waits: no(),
            turn: Notify::new(),
        });
        let asked = Polls { consumer: self, context, request, groups: asked.collect() };
        let mut begins = Instant::now();
        let poll_until = match request {
            GroupRequest::Receive(receive) => receive.poll_until,
            _ => until,
        };
        let share = poll_until.saturating_duration_since(begins) / (2 * groups.len().max(1) as u32);
        let named_has_nothing = &CancellationToken::new();
        let mut polls = FuturesUnordered::new();
        // A short poll is no more than a look.
        let is_long = poll_until > begins + AT_THE_END;
        let has_choice = is_long && groups.iter().skip(1).any(|group| self.may_have_topic(group, request));
        for (index, poll) in asked.groups.iter().enumerate() {
            let (asked, group) = (&asked, poll.group);
            polls.push(async move {
                if has_choice && let GroupRequest::Receive(receive) = request {
                    let turn = Turn {
                        given: (index > 0).then_some(&poll.turn),
                        at_the_latest: begins,
                        next: asked.groups.get(index + 1).map(|next| &next.turn),
                    };
                    let look = || async move {
                        if !self.may_have_topic(group, request) {
                            return None;
                        }
                        let look = ReceiveRequest { poll_until: Instant::now(), ..receive.clone() };
                        Some(asked.call(poll, &GroupRequest::Receive(look), until).await)
                    };
                    let long_poll = || {
                        if index == 0 {
                            named_has_nothing.cancel();
                        }
                        asked.call(poll, request, until)
                    };
                    if let Some(answer) = turn.take(look, long_poll).await {
                        return (group, answer);
                    }
                }
                if index == 0 && is_long {
                    named_has_nothing.cancel();
                }
                // A timer for a time that has come still waits for the next millisecond.
                if Instant::now() < begins {
                    sleep_until(begins).await;
                }
                (group, asked.call(poll, request, until).await)
            });
            begins += NEXT_GROUP_AFTER.min(share);
        }
        let (mut answered, mut failed, mut outage, mut is_overtaken) = (None, None, None, false);
        while let Some((group, answer)) = polls.next().await {
            if Some(group) == groups.first() {
                named_has_nothing.cancel();
            }
            match answer {
                Ok(GroupResponse::Refused(refused))
                    if matches!(refused.code, Code::TopicNotFound | Code::Forbidden) =>
                {
                    // Where nobody could be asked it may be there.
                    failed = failed.or(Some(Ok(GroupResponse::Refused(refused))));
                }
                Ok(GroupResponse::Refused(refused)) if refused.code == Code::TooManyRequests => {
                    failed = Some(Ok(GroupResponse::Refused(refused)));
                }
                Ok(GroupResponse::Receive(received))
                    if received.messages.is_empty() && Instant::now() + AT_THE_END >= poll_until =>
                {
                    answered = Some(Ok(GroupResponse::Receive(received)));
                }
                Err(error) if on_outage == OnOutage::Error && self.may_have_topic(group, request) => {
                    outage = Some(Err(error));
                }
                Err(error) => failed = Some(Err(error)),
                Ok(answer) if named_has_nothing.is_cancelled() || !has_messages(&answer) => {
                    return Ok(answer);
                }
                Ok(answer) => {
                    (outage, answered, is_overtaken) = (None, Some(Ok(answer)), true);
                    break;
                }
            }
        }
        if is_overtaken {
            // Boxed, so that other polls do not carry the room for it.
            let look = Box::pin(named_has_nothing.run_until_cancelled(asked.slow_look(&mut polls)));
            if let Some(preferred) = look.await.flatten() {
                return Ok(preferred);
            }
        }
        outage.or(answered).or(failed).unwrap_or(Err(CallFailed::TopologyUnknown))
    }

    fn may_have_topic(&self, group: &GroupName, request: &GroupRequest) -> bool {
        let GroupRequest::Receive(receive) = request else { return true };
        !matches!(self.router.topology().topic(group, &receive.topic), TopicKnowledge::Absent)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;
    use ledgermq_common::clock::UnixMillis;

    use super::*;
    use crate::request::{Arrival, Received};

    /// When the long poll of each of four empty groups begins. The first look into group `slow` takes ten seconds.
    async fn long_polls_begin(slow: Option<usize>) -> Vec<Duration> {
        let nothing = || {
            Ok(GroupResponse::Receive(Received {
                messages: Vec::new(),
                delivery_timestamp: UnixMillis(0),
                arrival: Arrival::default(),
                remaining: 0,
            }))
        };
        let start = Instant::now();
        let turns: &[Notify; 4] = &Default::default();
        let groups = (0..turns.len()).map(|index| async move {
            let turn = Turn {
                given: (index > 0).then_some(&turns[index]),
                at_the_latest: start + NEXT_GROUP_AFTER * u32::try_from(index).unwrap(),
                next: turns.get(index + 1),
            };
            let look = async {
                if slow == Some(index) {
                    sleep_until(start + Duration::from_secs(10)).await;
                }
                Some(nothing())
            };
            let mut began = None;
            let long_poll = async {
                began = Some(start.elapsed());
                nothing()
            };
            turn.take(|| look, || long_poll).await.unwrap().unwrap();
            began.unwrap()
        });
        join_all(groups).await
    }

    #[tokio::test(start_paused = true)]
    async fn every_empty_group_waits_for_new_messages_from_the_start_of_the_poll() {
        assert_eq!(long_polls_begin(None).await, [Duration::ZERO; 4]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_group_that_does_not_answer_delays_the_later_groups_only_until_their_turn() {
        let turn = NEXT_GROUP_AFTER * 2;
        assert_eq!(long_polls_begin(Some(1)).await, [Duration::ZERO, Duration::from_secs(10), turn, turn]);
    }
}
