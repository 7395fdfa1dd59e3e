//! Searching in bodies, decoding them, skipping messages and emptying topics.

use ledgermq_proto::admin as wire;
use ledgermq_proto::codec;

use super::{Admin, RESPONSE_BYTES_MAX};
use crate::error::AdminError;
use crate::retry::CallFailure;

impl Admin {
    /// Returns the next messages of a topic without consuming them. Repeat the request with the page's `next`.
    pub async fn tail_messages(
        &self,
        request: wire::TailMessagesRequest,
    ) -> Result<wire::TailPage, AdminError> {
        const OPERATION: &str = "tail messages";
        let bytes_max = ledgermq_common::limits::BACKUP_PIECE_BYTES_MAX;
        let outcome = self.unary(self.budget(OPERATION), codec::admin::tail_messages(), &request, bytes_max);
        outcome.await.map_err(|failure| failure.into_admin(OPERATION))
    }

    /// As [`Self::search_messages`], and also returns each match with the text around it.
    ///
    /// A server of an older release returns no excerpts and may miss matches, so all its messages count as `unread`.
    pub async fn search_bodies(
        &self,
        request: wire::SearchMessagesRequest,
    ) -> Result<wire::BodySearchPage, AdminError> {
        const OPERATION: &str = "search messages";
        match self
            .unary(self.budget(OPERATION), codec::admin::search_bodies(), &request, RESPONSE_BYTES_MAX)
            .await
        {
            Err(CallFailure::Rejected(status)) if status.code() == tonic::Code::Unimplemented => {
                let mut page = self.search_messages(request).await?;
                if page.searched > 0 {
                    page.unread = page.searched;
                    page.unread_reason =
                        "the access point runs an older release, which misses escaped and encoded text"
                            .to_owned();
                }
                Ok(wire::BodySearchPage { page: Some(page), excerpts: Vec::new() })
            }
            outcome => outcome.map_err(|failure| failure.into_admin(OPERATION)),
        }
    }

    operations! {
        /// Returns a page of a search in the bodies of a topic. To cancel the search, request no further page.
        pub fn search_messages(SearchMessagesRequest) -> MessageSearchPage, "search messages";
        /// Counts the offsets of a topic that were stored in a time range.
        pub fn show_message_count(ShowMessageCountRequest) -> MessageCount, "count messages";
        /// Returns a message with its Avro or Protobuf body as JSON, or with the reason why it cannot be decoded.
        pub fn show_decoded_message(ShowDecodedMessageRequest) -> DecodedMessage, "decode message";
        /// Returns the effect that [`Self::skip_messages`] would have, without changing offsets.
        pub fn preview_skip(SkipMessagesRequest) -> SkippedMessages, "preview skip";
        /// Moves a consumer group forward in one queue, past an offset. It is idempotent.
        pub fn skip_messages(SkipMessagesRequest) -> SkippedMessages, "skip messages";
        /// Returns how many messages a topic or a queue has, and the ends that [`Self::purge_topic`] takes.
        pub fn preview_purge(PreviewPurgeRequest) -> PurgePreview, "preview purge";
        /// Deletes the messages that a preview counted, and no later ones. It is idempotent.
        pub fn purge_topic(PurgeTopicRequest) -> PurgeTopicResponse, "purge topic";
    }
}
