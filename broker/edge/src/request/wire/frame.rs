//! A forwarded request and its answer as bytes, for hosts that carry them by other means than a
//! [`link`](crate::routing::forward::link). What is in them: `ledgermq.forward.v1.ForwardRequest` and `ForwardReply`.

use ledgermq_common::GroupName;
use ledgermq_proto::forward::{ForwardReply, ForwardRequest};
use prost::Message as _;

use crate::request::{Arrival, CallContext, Code, GroupRequest, GroupResponse, NotExecuted, Refused, wire};

pub fn write_request(group: &GroupName, context: &CallContext, request: &GroupRequest) -> Vec<u8> {
    wire::write_request(group, context, request).encode_to_vec()
}

pub fn read_request(frame: &[u8]) -> Result<(GroupName, CallContext, GroupRequest), Refused> {
    let request = ForwardRequest::decode(frame);
    let request = request.map_err(|error| Refused::new(Code::BadRequest, format!("frame: {error}")))?;
    wire::read_request(request)
}

/// The answer to `request`.
pub fn write_answer(request: GroupRequest, answer: Result<GroupResponse, NotExecuted>) -> Vec<u8> {
    wire::reply(request, answer).encode_to_vec()
}

/// Nobody is told what becomes of it.
pub fn read_answer(frame: &[u8]) -> Result<GroupResponse, NotExecuted> {
    match ForwardReply::decode(frame) {
        Ok(reply) => wire::read_reply(reply, Arrival::default()),
        Err(error) => Err(NotExecuted::OutcomeUnknown { detail: format!("frame: {error}") }),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use ledgermq_common::message::Message;
    use ledgermq_common::{QueueId, QueueOffset, TopicName};

    use super::*;
    use crate::request::{Purpose, SendRequest, Stored, StoredAs};

    #[tokio::test(start_paused = true)]
    async fn a_request_and_its_answer_arrive_as_they_were_sent_and_other_bytes_do_not() {
        let (group, topic) = (GroupName::parse("g").unwrap(), TopicName::parse("t").unwrap());
        let message =
            Message { queue: Some(QueueId(1)), ..Message::new(topic.clone(), "id".to_owned(), "b".into()) };
        let send = GroupRequest::Send(SendRequest {
            topic,
            messages: Arc::new(vec![message]),
            purpose: Purpose::STORE,
            is_joined: true,
        });
        let context = CallContext::internal(Duration::from_secs(1));
        let frame = write_request(&group, &context, &send);
        assert_eq!(read_request(&frame), Ok((group, context, send.clone())));

        let place = StoredAs::Queue { queue: Some(QueueId(1)), offset: QueueOffset(7) };
        let stored = GroupResponse::Stored(vec![Stored { place, is_repeat: true, physical: None }]);
        assert_eq!(read_answer(&write_answer(send, Ok(stored.clone()))), Ok(stored));

        assert!(read_request(&[0xff]).is_err());
        assert!(matches!(read_answer(&[0xff]), Err(NotExecuted::OutcomeUnknown { .. })));
    }
}
