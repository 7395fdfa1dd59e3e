//! What the fuzz targets call: requests as a client sends them, up to the point where they are understood or
//! refused. Not part of the public interface.

use std::net::SocketAddr;
use std::sync::Arc;

use ledgermq_common::NameRules;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::message::MessageType;
use ledgermq_edge::produce::record_batches::packing;
use ledgermq_edge::request::validate::{ack_entries, attempt_id, deliver_at_ms, message_id, receipt_handle};
use ledgermq_edge::request::wire::protobuf::read_sent;
use ledgermq_edge::request::{Purpose, SendRequest};
use ledgermq_proto::framing::Deframer;
use ledgermq_proto::{messaging, rocketmq};
use prost::Message as _;

use crate::transcode::{Transcoded, transcode};
use crate::validate;

/// The clock of a request, in Unix milliseconds: some day.
const NOW_MS: u64 = 1_700_000_000_000;

/// A request of a client.
pub fn client_request(bytes: &[u8]) {
    let Some((kind, rest)) = bytes.split_first() else { return };
    assert_eq!(
        deframed(rest, usize::from(*kind) + 1),
        deframed(rest, usize::MAX),
        "the pieces of a body mattered"
    );
    match kind % 7 {
        0 => {
            transcodes_exactly(&rest.repeat(packing::MESSAGES_MIN));
            if let Ok(request) = rocketmq::SendMessageRequest::decode(rest) {
                let Ok(topic) = validate::messages(NameRules::RocketMqOrKafka, &request.messages, NOW_MS)
                else {
                    return;
                };
                for (index, message) in request.messages.into_iter().enumerate() {
                    let message = read_sent(message, topic.clone(), None);
                    let at = deliver_at_ms(index, &message, NOW_MS, 1 << 40, &Default::default());
                    if message.message_type == MessageType::Transaction {
                        assert!(matches!(at, Ok(0)), "a transaction with a delivery time was let through");
                    }
                }
            }
        }
        1 => {
            if let Ok(request) = rocketmq::ReceiveMessageRequest::decode(rest) {
                let _ = validate::consumer_group(NameRules::RocketMqOrKafka, request.group.as_ref());
                let _ = validate::topic(
                    NameRules::RocketMqOrKafka,
                    request.message_queue.as_ref().and_then(|queue| queue.topic.as_ref()),
                );
                let _ = validate::filter(request.filter_expression.as_ref());
                let _ = attempt_id(request.attempt_id.as_deref());
                if let Ok(size) = validate::batch_size(request.batch_size) {
                    assert!(size >= 1, "a receive of nothing was let through");
                }
                let auto_renew = request.auto_renew;
                let _ = validate::receive_invisible_ms(request.invisible_duration.as_ref(), auto_renew);
            }
        }
        2 => {
            if let Ok(request) = rocketmq::AckMessageRequest::decode(rest) {
                let _ = ack_entries(request.entries.len());
                for entry in &request.entries {
                    check_handle(&entry.receipt_handle);
                }
            }
        }
        3 => {
            if let Ok(request) = rocketmq::ChangeInvisibleDurationRequest::decode(rest) {
                check_handle(&request.receipt_handle);
                let _ = validate::change_invisible_ms(request.invisible_duration.as_ref());
            }
        }
        4 => {
            if let Ok(request) = rocketmq::PullMessageRequest::decode(rest) {
                let _ = validate::offset(request.offset);
                let _ = validate::filter(request.filter_expression.as_ref());
                if let Some(duration) = &request.long_polling_timeout {
                    let _ = validate::polling_ms(duration);
                }
            }
        }
        5 => {
            if let Ok(request) = rocketmq::EndTransactionRequest::decode(rest) {
                let _ = validate::topic(NameRules::RocketMqOrKafka, request.topic.as_ref());
                let _ = message_id(0, &request.message_id);
            }
        }
        _ => {
            if let Ok(request) = messaging::StoreBatchRequest::decode(rest)
                && let Ok(topics) = validate::batch(NameRules::RocketMqOrKafka, &request.messages, NOW_MS)
            {
                assert!(!topics.is_empty() && topics.len() <= request.messages.len(), "topics of a batch");
            }
        }
    }
}

/// Returns whether a send is transcoded, and checks the result against the decoder.
pub(crate) fn transcodes_exactly(encoded: &[u8]) -> bool {
    let (peer, now) = (Some(SocketAddr::from(([127, 0, 0, 1], 1))), UnixMillis(NOW_MS));
    let Some(Transcoded { batch, ids }) = transcode(encoded, peer, now) else { return false };
    let request = rocketmq::SendMessageRequest::decode(encoded).expect("a transcoded request is well-formed");
    let topic = validate::messages(NameRules::RocketMqOrKafka, &request.messages, NOW_MS)
        .expect("a transcoded request is valid");
    let messages = request.messages.into_iter().map(|message| read_sent(message, topic.clone(), peer));
    let send = SendRequest {
        messages: Arc::new(messages.collect()),
        topic,
        purpose: Purpose::STORE,
        is_joined: false,
    };
    assert!(packing::is_candidate(&send) && send.messages.iter().map(|message| &message.id).eq(ids));
    assert_eq!(packing::pack(&send, packing::identity(&send.messages), now), Some(batch));
    true
}

/// A handle that is let through is the one text of what it says.
fn check_handle(text: &str) {
    if let Ok(handle) = receipt_handle(text) {
        assert_eq!(handle.encode(), text, "a receipt handle has two texts");
    }
}

/// The messages of a body that arrives in pieces, or the code that it is refused with.
fn deframed(body: &[u8], piece_bytes: usize) -> Result<Vec<rocketmq::Resource>, tonic::Code> {
    let (mut deframer, mut messages) = (Deframer::default(), Vec::new());
    for piece in body.chunks(piece_bytes) {
        deframer.push(piece.to_vec().into());
        while let Some(message) = deframer.message(1024).map_err(|status| status.code())? {
            messages.push(message);
        }
    }
    Ok(messages)
}
