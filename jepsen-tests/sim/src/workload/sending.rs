//! What clients ask of the leader that ships, in the words of the edge; and their sends.

use ledgermq_common::message::Message;
use ledgermq_common::{ConsumerGroupName, PhysicalOffset, TopicName};
use ledgermq_edge::request::wire::frame;
use ledgermq_edge::request::{
    self as edge, BatchTopic, CallContext, CreateTopic, OffsetQuery, OffsetRequest, Purpose, SendRequest,
    StoreBatch, Stored,
};
use ledgermq_proto::admin::GroupOperation;
use ledgermq_proto::admin::group_operation::Operation;

use super::*;
use crate::names::group_name;

/// What a producer is told of a message that is in its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct At {
    pub place: Place,
    pub is_repeat: bool,
    /// Of its record in the log, where an answer has it.
    pub physical: Option<PhysicalOffset>,
}

pub(super) fn topic_named(name: &str) -> TopicName {
    TopicName::parse(name).expect("a name")
}

pub(super) fn group_named(name: &str) -> ConsumerGroupName {
    ConsumerGroupName::parse(name).expect("a name")
}

pub(super) fn operation(operation: Operation) -> GroupRequest {
    GroupRequest::Operation(GroupOperation { operation: Some(operation) })
}

/// For a topic without order.
pub(super) fn message_to(book: Book, id: &str, body: &Bytes) -> Message {
    let message = Message::new(topic_named(book.topic()), id.to_owned(), body.clone());
    Message { message_type: book.message_type(), ..message }
}

impl Client {
    /// As an operator does before anybody uses them.
    pub(super) async fn make_topics(&mut self, books: &[Book], plan: &Plan) {
        for book in books {
            let (name, message_type) = (topic_named(book.topic()), book.message_type());
            let create = CreateTopic { name, queues: book.queues(plan), message_type };
            let made = self.insist(&GroupRequest::CreateTopic(create)).await;
            if !matches!(made, GroupResponse::Topics(_)) {
                self.is_surprised("a new topic", &made);
            }
        }
    }

    /// Repeats until the send is answered; the id makes that safe.
    pub(super) async fn send(&mut self, name: &str, body: &Bytes) -> At {
        let message = message_to(Book::Orders, &twins::id_of(name), body);
        // By its id, so that a repeat is asked for in the same way. In a batch the leader chooses the queue.
        let is_batch = message.id.bytes().last().is_some_and(|byte| byte % 3 == 0);
        loop {
            let answer = if is_batch {
                let topics = vec![BatchTopic { name: message.topic.clone(), purpose: Purpose::STORE }];
                let messages = Arc::new(vec![message.clone()]);
                self.ask_leader(&GroupRequest::StoreBatch(StoreBatch { topics, messages })).await
            } else {
                self.send_once(&message).await
            };
            match answer {
                Ok(answer) => {
                    if let Some([at]) = places_of(&answer).as_deref() {
                        self.oracle.send_answered(&self.who, name, *at, body);
                        return *at;
                    }
                    if is_expired_id(&answer)
                        && let Some(place) = self.oracle.expired_place(Book::Orders, name)
                    {
                        return At { place, is_repeat: true, physical: None };
                    }
                    self.is_surprised(name, &answer);
                    return std::future::pending().await;
                }
                Err(NotExecuted::NotLeader { .. }) => {}
                Err(_) => self.oracle.unknown_outcome(&self.who, name),
            }
        }
    }

    /// To any queue, another one each time, which has a node that passes it on tell all there is to tell.
    pub(super) async fn send_once(&mut self, message: &Message) -> Result<GroupResponse, NotExecuted> {
        let queue = message.queue.unwrap_or_else(|| QueueId(self.random.random_range(0..self.queues)));
        let message = Message { queue: Some(queue), ..message.clone() };
        let (topic, messages) = (message.topic.clone(), Arc::new(vec![message]));
        self.ask_leader(&GroupRequest::Send(SendRequest {
            topic,
            messages,
            purpose: Purpose::STORE,
            is_joined: false,
        }))
        .await
    }

    /// Where a queue ends, from the node it is connected to.
    pub(super) async fn ask_for_end(&mut self, queue: QueueId) {
        let stored = self.oracle.end_of_answered(queue);
        let (topic, query) = (topic_named(Book::Orders.topic()), OffsetQuery::End);
        match self.ask_leader(&GroupRequest::Offset(OffsetRequest { topic, queue, query })).await {
            Ok(GroupResponse::Offset(end)) => self.oracle.end_read(&self.who, queue, end, stored),
            Ok(answer) => self.is_surprised("a question for the end of a queue", &answer),
            Err(_) => {}
        }
    }

    /// Repeats until it is answered.
    pub(super) async fn insist(&mut self, request: &GroupRequest) -> GroupResponse {
        loop {
            if let Ok(answer) = self.ask_leader(request).await {
                return answer;
            }
        }
    }

    pub(super) fn is_surprised(&self, by: &str, answer: &GroupResponse) {
        self.oracle.violate(format_args!("{}: {by} was answered by {answer:?}", self.who));
    }

    /// One request and its answer. An error: it was not executed, or nothing is known about it.
    pub(super) async fn ask_leader(&mut self, request: &GroupRequest) -> Result<GroupResponse, NotExecuted> {
        self.ask(request, Request::Forwarded).await
    }

    pub(super) async fn ask(
        &mut self,
        request: &GroupRequest,
        way: fn(Bytes) -> Request,
    ) -> Result<GroupResponse, NotExecuted> {
        let context = CallContext {
            client_id: self.who.clone(),
            internal: false,
            ..CallContext::internal(self.patience)
        };
        let request = way(frame::write_request(&group_name(), &context, request).into());
        let answer = tokio::time::timeout(self.patience, self.exchange(&request)).await.ok().flatten();
        let answer = match answer {
            Some(Response::Forwarded(answer)) => frame::read_answer(&answer),
            _ => Err(NotExecuted::OutcomeUnknown { detail: "no answer".to_owned() }),
        };
        match answer {
            Ok(GroupResponse::Refused(refused)) if refused.code == Code::TooManyRequests => {
                self.pause(60).await;
                Err(NotExecuted::Overloaded { limit: refused.message })
            }
            Err(not_executed) => {
                let leader = match &not_executed {
                    NotExecuted::NotLeader { leader, .. } => leader.map(|leader| leader.get()),
                    _ => None,
                };
                self.turn_away(leader).await;
                Err(not_executed)
            }
            answer => answer,
        }
    }
}

/// Whether a send was rejected because its id has expired and cannot be stored again, as at feature level 0.
pub(super) fn is_expired_id(answer: &GroupResponse) -> bool {
    matches!(answer, GroupResponse::Refused(refused) if refused.message.contains("cannot store that id again"))
}

/// Of messages that were sent, where all is told of them that there is to tell.
pub(super) fn places_of(answer: &GroupResponse) -> Option<Vec<At>> {
    let GroupResponse::Stored(stored) = answer else { return None };
    let place = |stored: &Stored| match stored.place {
        edge::StoredAs::Queue { queue: Some(queue), offset } => {
            let Stored { is_repeat, physical, .. } = *stored;
            Some(At { place: (queue, offset), is_repeat, physical })
        }
        _ => None,
    };
    stored.iter().map(place).collect()
}
