//! Joins the single sends, acknowledgements or [`receives`] that a connection delivers in one round into one request
//! to the leader (ADR 0069). No call waits for others to arrive.
//!
//! | Of each call | When it is joined |
//! |---|---|
//! | authentication, authorization, validation, admission | are done for the call alone, before it joins |
//! | result and deduplication | are those of its own message or receipt handle |
//! | deadline | is within [`DEADLINE_SPREAD`] of the others', and the request is held until the latest |
//! | cancellation | drops the request once all its calls are cancelled |
//! | rejection of joined sends | may not hold for all of them, so each is tried again alone |

mod receives;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use ledgermq_common::GroupId;
use ledgermq_common::limits::{DEADLINE_MARGIN_MS, RECEIVE_BATCH_MESSAGES_MAX};
use ledgermq_common::message::Message;
use ledgermq_edge::policy::admission::Admitted;
use ledgermq_edge::produce::Producer;
use ledgermq_edge::produce::joining::{Destination, JoinableTopic};
use ledgermq_edge::request::validate::receipt_handle;
use ledgermq_edge::request::wire::protobuf::{ok, read_sent, sent_type};
use ledgermq_edge::request::{CallContext, Code, Refused, Stored};
use ledgermq_proto::rocketmq::{
    AckMessageRequest, AckMessageResponse, ReceiveMessageRequest, SendMessageRequest, SendMessageResponse,
};
use tokio::time::Instant;

use crate::direct::{Call, Work};
use crate::equality::{same_resource, same_text};
use crate::reply::{Reply, unless_all_reset};
use crate::request::Request;
use crate::send::{id_of, none_stored, result};
use crate::service::refusal;
use crate::{Front, validate};

const JOINED_CALLS_MAX: usize = 256;
const JOINED_RECEIVES_MAX: usize = RECEIVE_BATCH_MESSAGES_MAX as usize;
/// Of the encoded requests. It keeps the log entry far below its limit.
const JOINED_BYTES_MAX: usize = 256 * 1024;
/// A call is compared with this many of the latest sets, which bounds the cost of a round with many topics.
const OPEN_SETS_MAX: usize = 16;
/// Small enough that the call with the earliest deadline still gets its error in time.
const DEADLINE_SPREAD: Duration = Duration::from_millis(DEADLINE_MARGIN_MS / 6);

/// The calls of this round that may be joined.
#[derive(Default)]
pub(crate) struct Joining {
    sends: Vec<Set<SendMessageRequest>>,
    acks: Vec<Set<(GroupId, AckMessageRequest)>>,
    receives: Vec<Set<Box<ReceiveMessageRequest>>>,
}

/// Calls of one client that can share a request. It is never empty.
struct Set<R> {
    members: Vec<Member<R>>,
    bytes: usize,
    earliest: Instant,
    latest: Instant,
}

struct Member<R> {
    call: Call,
    request: R,
    reply: Reply,
}

impl Joining {
    /// Keeps the call until [`Self::take`], or returns its work if it cannot be joined.
    pub fn add(&mut self, mut call: Call, request: Request, bytes: usize, reply: Reply) -> Option<Work> {
        // Authentication waits only on a node that has not loaded the users yet.
        let is_admitted = |admitted: Option<Result<(), Refused>>| matches!(admitted, Some(Ok(())));
        match request {
            Request::Send(request) => {
                let is_single =
                    matches!(&request.messages[..], [only] if Producer::may_join(sent_type(only)));
                if !is_single || !is_admitted(call.admit(&request).now_or_never()) {
                    return Some(call.run(Request::Send(request), reply));
                }
                let member = Member { call, request, reply };
                add(&mut self.sends, JOINED_CALLS_MAX, member, bytes, |a, b| {
                    let (a, b) = (&a.messages[0], &b.messages[0]);
                    same_resource(a.topic.as_ref(), b.topic.as_ref()) && sent_type(a) == sent_type(b)
                });
            }
            Request::Ack(request) => {
                let handle = match &request.entries[..] {
                    [only] if only.lite_topic.is_none() => receipt_handle(&only.receipt_handle).ok(),
                    _ => None,
                };
                let Some(handle) = handle.filter(|_| is_admitted(call.admit(&request).now_or_never())) else {
                    return Some(call.run(Request::Ack(request), reply));
                };
                // By broker group too, because one without a leader would delay the responses of the others.
                let member = Member { call, request: (handle.group, request), reply };
                add(&mut self.acks, JOINED_CALLS_MAX, member, bytes, |(of_a, a), (of_b, b)| {
                    of_a == of_b
                        && same_resource(a.topic.as_ref(), b.topic.as_ref())
                        && same_resource(a.group.as_ref(), b.group.as_ref())
                });
            }
            Request::Receive(request) => {
                if !receives::may_join(&request) || !is_admitted(call.admit(&*request).now_or_never()) {
                    return Some(call.run(Request::Receive(request), reply));
                }
                let member = Member { call, request, reply };
                add(&mut self.receives, JOINED_RECEIVES_MAX, member, bytes, |a, b| receives::are_alike(a, b));
            }
            other => return Some(call.run(other, reply)),
        }
        None
    }

    /// Ends the round, and passes the work for all calls that were kept to `run`.
    pub fn take(&mut self, mut run: impl FnMut(Work)) {
        for set in self.sends.drain(..) {
            start_sends(set, &mut run);
        }
        for mut set in self.acks.drain(..) {
            if set.members.len() == 1 {
                let Member { call, request: (_, request), reply } = set.members.remove(0);
                run(call.run(Request::Ack(request), reply));
            } else {
                run(Box::pin(ack_joined(set)));
            }
        }
        for mut set in self.receives.drain(..) {
            if set.members.len() == 1 {
                let Member { call, request, reply } = set.members.remove(0);
                run(call.run(Request::Receive(request), reply));
            } else {
                run(Box::pin(receives::receive_joined(set)));
            }
        }
    }
}

fn add<R>(
    sets: &mut Vec<Set<R>>,
    calls_max: usize,
    member: Member<R>,
    bytes: usize,
    is_alike: impl Fn(&R, &R) -> bool,
) {
    let deadline = member.call.context.deadline;
    let fits = |set: &&mut Set<R>| {
        let first = &set.members[0];
        set.members.len() < calls_max
            && set.bytes + bytes <= JOINED_BYTES_MAX
            && set.latest.max(deadline) - set.earliest.min(deadline) <= DEADLINE_SPREAD
            && is_alike(&first.request, &member.request)
            && is_same_caller(&first.call.context, &member.call.context)
    };
    match sets.iter_mut().rev().take(OPEN_SETS_MAX).find(fits) {
        Some(set) => {
            (set.earliest, set.latest) = (set.earliest.min(deadline), set.latest.max(deadline));
            set.bytes += bytes;
            set.members.push(member);
        }
        None => sets.push(Set { members: vec![member], bytes, earliest: deadline, latest: deadline }),
    }
}

fn is_same_caller(a: &CallContext, b: &CallContext) -> bool {
    a.names == b.names
        && (&a.client_id, &a.asker, a.language) == (&b.client_id, &b.asker, b.language)
        && same_text(&a.namespace, &b.namespace)
}

/// Splits the sends by the broker group that each message id or message group selects.
fn start_sends(set: Set<SendMessageRequest>, run: &mut impl FnMut(Work)) {
    let first = &set.members[0];
    let sent = &first.request.messages[0];
    let topic =
        (set.members.len() > 1).then(|| validate::topic(first.call.context.names, sent.topic.as_ref()));
    let joinable = topic.and_then(Result::ok).and_then(|topic| {
        let producer = first.call.front.edge.producer();
        Some((Arc::new(producer.joinable_topic(&first.call.context, &topic, sent_type(sent))?), topic))
    });
    let Some((joinable, topic)) = joinable else {
        for Member { call, request, reply } in set.members {
            run(call.run(Request::Send(request), reply));
        }
        return;
    };
    let front = Arc::clone(&first.call.front);
    let mut by_group: Vec<JoinedSends> = Vec::new();
    let count = set.members.len();
    for Member { call, request: SendMessageRequest { mut messages }, reply } in set.members {
        let checked = front.admit(call.context.names, &messages);
        let message = messages.swap_remove(0);
        let admitted = match checked {
            Ok((admitted, _)) => admitted,
            Err(refused) => {
                reply.unary(&response(&call.context, Err(refused), id_of(message)));
                continue;
            }
        };
        let mut message = read_sent(message, topic.clone(), call.context.peer);
        let Some(destination) = joinable.place(&mut message) else {
            let (front, caller) = (Arc::clone(&front), (call.context, admitted));
            run(Box::pin(async move { store_alone(&front, caller, message, reply).await }));
            continue;
        };
        let at = by_group.iter().position(|joined| joined.destination == destination).unwrap_or_else(|| {
            let (callers, messages, replies) =
                (Vec::with_capacity(count), Vec::with_capacity(count), Vec::with_capacity(count));
            by_group.push(JoinedSends { destination, callers, messages, replies });
            by_group.len() - 1
        });
        by_group[at].callers.push((call.context, admitted));
        by_group[at].messages.push(message);
        by_group[at].replies.push(reply);
    }
    for joined in by_group {
        run(Box::pin(joined.store(Arc::clone(&front), Arc::clone(&joinable), set.latest)));
    }
}

/// Valid sends for one broker group. The lists have one item for each, and are not empty.
struct JoinedSends {
    destination: Destination,
    callers: Vec<(CallContext, Admitted)>,
    messages: Vec<Message>,
    replies: Vec<Reply>,
}

impl JoinedSends {
    async fn store(self, front: Arc<Front>, topic: Arc<JoinableTopic>, deadline: Instant) {
        let Self { destination, callers, messages, mut replies } = self;
        let messages = Arc::new(messages);
        let sent = {
            let context = CallContext { deadline, ..callers[0].0.clone() };
            let admitted: Vec<&Admitted> = callers.iter().map(|(_, admitted)| admitted).collect();
            let sent =
                pin!(front.edge.producer().send_joined(&context, &admitted, &topic, destination, &messages));
            unless_all_reset(&mut replies, sent).await
        };
        let Some(sent) = sent else { return };
        let is_alone = callers.len() == 1;
        let sends = callers.into_iter().zip(Arc::unwrap_or_clone(messages)).zip(replies);
        match sent {
            Ok(Some(stored)) => {
                for ((((context, admitted), message), reply), stored) in sends.zip(stored) {
                    admitted.stored();
                    reply.unary(&response(&context, Ok(stored), message.id));
                }
            }
            Err(refused) if is_alone || matches!(refused.code, Code::HaNotAvailable | Code::ProxyTimeout) => {
                for (((context, _), message), reply) in sends {
                    reply.unary(&response(&context, Err(refused.clone()), message.id));
                }
            }
            // A retry gets its first result even on a full disk, and a quota may admit some of them.
            Ok(None) | Err(_) => {
                let alone: Vec<_> = sends
                    .map(|((caller, message), reply)| store_alone(&front, caller, message, reply))
                    .collect();
                join_all(alone).await;
            }
        }
    }
}

async fn store_alone(
    front: &Front,
    (context, admitted): (CallContext, Admitted),
    message: Message,
    mut reply: Reply,
) {
    let id = message.id.clone();
    let mut messages = Arc::new(vec![message]);
    let sent = pin!(front.edge.producer().send(&context, &admitted, &mut messages));
    if let Some(sent) = reply.unless_reset(sent).await {
        reply.unary(&response(&context, sent.map(|mut stored| stored.swap_remove(0)), id));
    }
}

fn response(context: &CallContext, sent: Result<Stored, Refused>, id: String) -> SendMessageResponse {
    match sent {
        Ok(stored) => SendMessageResponse { status: Some(ok()), entries: vec![result(stored, id)] },
        Err(refused) => none_stored(context, refused, std::iter::once(id)),
    }
}

async fn ack_joined(set: Set<(GroupId, AckMessageRequest)>) {
    let count = set.members.len();
    let mut members = set.members.into_iter();
    let Some(Member { call, request: (_, mut joined), reply }) = members.next() else { return };
    let mut replies = Vec::with_capacity(count);
    replies.push(reply);
    for Member { request: (_, mut request), reply, .. } in members {
        joined.entries.append(&mut request.entries);
        replies.push(reply);
    }
    let context = CallContext { deadline: set.latest, ..call.context };
    let language = context.language;
    let acked = pin!(call.front.ack_message(context, joined));
    match unless_all_reset(&mut replies, acked).await {
        Some(Ok(acked)) => {
            for (reply, entry) in replies.into_iter().zip(acked.entries) {
                reply.unary(&AckMessageResponse { status: entry.status.clone(), entries: vec![entry] });
            }
        }
        Some(Err(refused)) => {
            let response: AckMessageResponse = refusal(refused, language);
            replies.into_iter().for_each(|reply| reply.unary(&response));
        }
        None => {}
    }
}
