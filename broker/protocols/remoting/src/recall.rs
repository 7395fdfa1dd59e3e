//! 370: a delayed message is taken back before its time.
//!
//! Clients since 5.3 read the broker name out of what the send was answered with, and ask that one.

use ledgermq_common::recall_handle::RecallHandle as Timer;
use ledgermq_common::rocketmq_names;
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::{Header as _, RecallAnswer, RecallRequest};
use ledgermq_remoting::record::RecallHandle;

use crate::Front;
use crate::connection::{ANSWER_TIME, Connection};
use crate::refusal::Refusal;

/// For the answer to the send.
pub fn handle(topic: &str, broker_name: &str, timer: Timer) -> String {
    let handle = RecallHandle {
        topic: topic.to_owned(),
        broker_name: broker_name.to_owned(),
        deliver_at_ms: timer.deliver_at.get(),
        message: timer.encode(),
    };
    handle.encode()
}

pub async fn recall(front: &Front, connection: &Connection, request: &Frame) -> Result<Frame, Refusal> {
    let asked = RecallRequest::read(&request.ext)?;
    let topic = rocketmq_names::topic(&asked.topic)
        .map_err(|error| Refusal::new(response::MESSAGE_ILLEGAL, error.to_string()))?;
    let handle = RecallHandle::parse(&asked.recall_handle)?;
    let context = connection.context(request, ANSWER_TIME);
    let message_id = front.edge().producer().recall(&context, topic, &handle.message).await?;
    Ok(request.answer(response::SUCCESS).with_header(&RecallAnswer { message_id }))
}
