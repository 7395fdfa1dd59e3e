//! The stream consumer of the Rust SDK.

use anyhow::Context as _;
use ledgermq_client::{Client, ClientOptions, Confirmation, MessageStream};
use tokio::sync::Mutex;

use super::{GROUP, PREFETCH, Subscriber};

pub(crate) struct Sdk(Mutex<MessageStream>);

impl Sdk {
    pub async fn connect(endpoint: &str, topic: &str) -> anyhow::Result<Self> {
        let client = Client::connect(endpoint, ClientOptions::default()).await?;
        let consumer = client.consumer(GROUP).subscribe(topic).prefetch(PREFETCH - Self::UNCONFIRMED_MAX);
        Ok(Self(Mutex::new(consumer.stream().await?)))
    }
}

impl Subscriber for Sdk {
    /// The SDK joins acknowledgements itself, so it gets each at once.
    type Receipt = Confirmation;
    /// The SDK's own prefetch does not include the messages that it has handed out, so each gets half.
    const UNCONFIRMED_MAX: usize = PREFETCH / 2;

    async fn receive(&self, _: usize, mut deliver: impl FnMut(&[u8], Confirmation)) -> anyhow::Result<()> {
        let message = self.0.lock().await.try_next().await?.context("the stream ended")?;
        deliver(&message.body.clone(), message.ack());
        Ok(())
    }

    async fn acknowledge(&self, confirmations: Vec<Confirmation>) -> anyhow::Result<()> {
        for confirmation in confirmations {
            confirmation.await?;
        }
        Ok(())
    }

    async fn close(self) -> anyhow::Result<()> {
        Ok(self.0.into_inner().close().await?)
    }
}
