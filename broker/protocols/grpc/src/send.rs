//! SendMessage, RecallMessage, EndTransaction, and our own StoreBatch.

use std::sync::Arc;

use ledgermq_common::NameRules;
use ledgermq_common::TopicName;
use ledgermq_common::limits::SEND_BATCH_MESSAGES_MAX;
use ledgermq_common::message::Message;
use ledgermq_common::transaction_id::TransactionId;
use ledgermq_edge::policy::admission::Admitted;
use ledgermq_edge::request::transactions::{Decision, DecisionSource, EndTransaction};
use ledgermq_edge::request::validate::Invalid;
use ledgermq_edge::request::wire::protobuf::{ok, read_sent, send_result};
use ledgermq_edge::request::{CallContext, Refused, Stored, StoredAs};
use ledgermq_proto::messaging::{StoreBatchRequest, StoreBatchResponse, StoredPlace};
use ledgermq_proto::rocketmq::{
    self as pb, EndTransactionRequest, EndTransactionResponse, RecallMessageRequest, RecallMessageResponse,
    SendMessageRequest, SendMessageResponse, SendResultEntry, TransactionResolution, TransactionSource,
};

use crate::status::refused_status;
use crate::{Front, validate};

impl Front {
    /// `permitted`: whether who sends may.
    pub(crate) async fn send_message(
        &self,
        context: &CallContext,
        request: SendMessageRequest,
        permitted: Result<(), Refused>,
    ) -> SendMessageResponse {
        let (admitted, topic) = match permitted.and_then(|()| self.admit(context.names, &request.messages)) {
            Ok(admitted) => admitted,
            Err(refused) => {
                let ids = request.messages.into_iter().take(SEND_BATCH_MESSAGES_MAX).map(id_of);
                return none_stored(context, refused, ids);
            }
        };
        let messages = request.messages.into_iter();
        let messages = messages.map(|message| read_sent(message, topic.clone(), context.peer));
        let mut messages: Arc<Vec<Message>> = Arc::new(messages.collect());
        let stored = self.edge.producer().send(context, &admitted, &mut messages).await;
        let ids = Arc::unwrap_or_clone(messages).into_iter().map(|message| message.id);
        match stored {
            Ok(stored) => {
                let entries = stored.into_iter().zip(ids).map(|(stored, id)| result(stored, id)).collect();
                SendMessageResponse { status: Some(ok()), entries }
            }
            Err(refused) => none_stored(context, refused, ids),
        }
    }

    /// Too many sends are refused before their messages are looked at.
    pub(crate) fn admit(
        &self,
        names: NameRules,
        messages: &[pb::Message],
    ) -> Result<(Admitted, TopicName), Refused> {
        let admitted = self.edge.producer().admit_send()?;
        Ok((admitted, validate::messages(names, messages, self.edge.router().now().get())?))
    }

    pub(crate) async fn store_batch(
        &self,
        context: CallContext,
        request: StoreBatchRequest,
    ) -> Result<StoreBatchResponse, Refused> {
        let admitted = self.edge.producer().admit_send()?;
        let topics = validate::batch(context.names, &request.messages, self.edge.router().now().get())?;
        let read = |message: pb::Message| {
            let name = message.topic.as_ref().map_or("", |topic| topic.name.as_str());
            let topic = topics.iter().find(|topic| topic.as_str() == name).expect("a topic of the batch");
            read_sent(message, topic.clone(), context.peer)
        };
        let messages = request.messages.into_iter().map(read).collect();
        let batch =
            self.edge.producer().store_batch(&context, &admitted, messages, &request.broker_group).await?;
        let messages = Arc::unwrap_or_clone(batch.messages).into_iter();
        let places = messages.zip(batch.stored).map(|(message, stored)| {
            let mut place = StoredPlace {
                topic: message.topic.to_string(),
                message_id: message.id,
                is_repeat: stored.is_repeat,
                ..StoredPlace::default()
            };
            if let StoredAs::Queue { queue, offset } = stored.place {
                (place.queue, place.queue_offset) = (queue.unwrap_or_default().get(), offset.get());
            }
            place
        });
        Ok(StoreBatchResponse {
            status: Some(ok()),
            broker_group: batch.group.to_string(),
            places: places.collect(),
        })
    }

    pub(crate) async fn recall_message(
        &self,
        context: CallContext,
        request: RecallMessageRequest,
    ) -> Result<RecallMessageResponse, Refused> {
        let topic = validate::topic(context.names, request.topic.as_ref())?;
        let message_id = self.edge.producer().recall(&context, topic, &request.recall_handle).await?;
        Ok(RecallMessageResponse { status: Some(ok()), message_id })
    }

    /// Neither COMMIT nor ROLLBACK decides nothing, and is no fault: the producers are asked again later.
    pub(crate) async fn end_transaction(
        &self,
        context: CallContext,
        request: EndTransactionRequest,
    ) -> Result<EndTransactionResponse, Refused> {
        let topic = Some(validate::topic(context.names, request.topic.as_ref())?);
        let id = TransactionId::parse(&request.transaction_id).map_err(Invalid::TransactionId)?;
        let decision = match request.resolution() {
            TransactionResolution::Commit => Decision::Commit,
            TransactionResolution::Rollback => Decision::Rollback,
            TransactionResolution::Unspecified => return Ok(EndTransactionResponse { status: Some(ok()) }),
        };
        let source = match request.source() {
            TransactionSource::SourceServerCheck => DecisionSource::Check,
            TransactionSource::SourceClient | TransactionSource::SourceUnspecified => {
                DecisionSource::Producer
            }
        };
        self.edge
            .producer()
            .end_transaction(&context, EndTransaction { id, topic, decision, source })
            .await?;
        Ok(EndTransactionResponse { status: Some(ok()) })
    }
}

pub(crate) fn id_of(message: pb::Message) -> String {
    message.system_properties.map(|system| system.message_id).unwrap_or_default()
}

/// RocketMQ names a transaction for every message: without one the message id.
pub(crate) fn result(stored: Stored, message_id: String) -> SendResultEntry {
    let mut entry = send_result(stored, message_id);
    if entry.transaction_id.is_empty() {
        entry.transaction_id.clone_from(&entry.message_id);
    }
    entry
}

/// Some SDKs look at the top, some at the entries.
pub(crate) fn none_stored(
    context: &CallContext,
    refused: Refused,
    ids: impl Iterator<Item = String>,
) -> SendMessageResponse {
    let status = refused_status(refused, context.language);
    let entry = |message_id| SendResultEntry {
        status: Some(status.clone()),
        message_id,
        ..SendResultEntry::default()
    };
    let entries = ids.map(entry).collect();
    SendMessageResponse { status: Some(status), entries }
}
