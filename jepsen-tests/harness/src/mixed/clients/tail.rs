//! Follows a topic from its oldest message as `ledgermq tail` does, without a consumer group.

use anyhow::Context as _;
use ledgermq_checkers::accounts::{Delivery, Envelope, Stamp};
use ledgermq_proto::admin::{TailCursor, TailMessagesRequest};

use super::grpc::Sdk;
use super::{POLL, Reader, Settlement, user_properties};
use crate::mixed::context::Actor;

#[derive(Default)]
pub struct TailReader {
    sdk: Sdk,
    after: Vec<TailCursor>,
}

impl Reader for TailReader {
    async fn poll(&mut self, actor: &mut Actor) -> anyhow::Result<Vec<Delivery>> {
        let request = TailMessagesRequest {
            topic: actor.topic.name().to_owned(),
            from_ms: Some(0),
            after: self.after.clone(),
            ..TailMessagesRequest::default()
        };
        let page = self.sdk.client(actor).await?.admin().tail_messages(request).await?;
        if page.messages.is_empty() && !page.has_more {
            tokio::time::sleep(POLL / 4).await;
        }
        let mut deliveries = Vec::new();
        for mut message in page.messages.into_iter().filter_map(|decoded| decoded.message) {
            ledgermq_common::body::decode(&mut message.body, message.body_encoding, &mut message.properties);
            let offset = message.offset.context("a followed message has no offset")?;
            let properties = message.properties.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            let key = message.keys.join(" ");
            let envelope = Envelope {
                key: Some(key.clone()),
                tag: Some(message.tag.clone().unwrap_or_default()),
                properties: Some(user_properties(properties)),
                stamps: actor.context.stamps(&[(Stamp::Born, message.born_ms as i64)]),
            };
            let position = Some(format!("{}:{}:{offset}", message.group, message.queue));
            deliveries.push(Delivery {
                body: message.body.to_vec(),
                key,
                position,
                envelope,
                ..Delivery::default()
            });
        }
        self.after = page.next;
        Ok(deliveries)
    }

    async fn settle(&mut self, _: &mut Actor, _: Settlement) -> anyhow::Result<()> {
        Ok(())
    }

    /// The cursors are all that a follower has, so it keeps them.
    fn restart(&mut self) {}
}
