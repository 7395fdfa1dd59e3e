//! Kafka's requests, one at a time, in the oldest versions that Kafka 4 serves. They name one topic and partition 0.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use tokio::time::{Instant, sleep};

use super::Wire;
use crate::publisher::kafka::{put_string, request};

const FIND_COORDINATOR: Api = Api { name: "FindCoordinator", id: [10, 1], before_error: &[Field::Fixed(4)] };
/// The coordinator is loading, unavailable, or not yet in office; too few replicas; the previous transaction is ending.
const RETRIABLE: [i16; 5] = [14, 15, 16, 19, 51];
/// As long as the Java producer waits for its previous transaction. Faster retries take CPU time from the broker.
const RETRY_AFTER: Duration = Duration::from_millis(20);
const RETRY_FOR: Duration = Duration::from_secs(60);

pub(crate) struct Api {
    pub name: &'static str,
    /// Key and version.
    pub id: [i16; 2],
    /// The fields of a response that precede its error code.
    pub before_error: &'static [Field],
}

#[derive(Clone, Copy)]
pub(crate) enum Field {
    Fixed(usize),
    Text,
    /// The number of topics, a name, the number of partitions and a partition.
    Partition,
}

pub(crate) enum Coordinated {
    Group = 0,
    Transaction = 1,
}

pub(crate) struct Broker(Wire);

impl Broker {
    pub async fn connect(address: &str) -> anyhow::Result<Self> {
        Ok(Self(Wire::connect(address, |mut input| Some(4 + input.try_get_u32().ok()? as usize)).await?))
    }

    pub async fn coordinator(&self, kind: Coordinated, name: &str) -> anyhow::Result<Self> {
        let put = |out: &mut BytesMut| {
            put_string(out, name);
            out.put_u8(kind as u8);
        };
        let (_, mut rest) = self.call(&FIND_COORDINATOR, put).await?;
        // The error message and the node id.
        skip(&mut rest, &[Field::Text, Field::Fixed(4)])?;
        let host = text(&mut rest)?;
        Self::connect(&format!("{}:{}", std::str::from_utf8(&host)?, rest.try_get_u32()?)).await
    }

    /// Returns the body of a successful response, and the part of it that follows the error code.
    pub async fn call(
        &self,
        api: &Api,
        put_body: impl FnOnce(&mut BytesMut),
    ) -> anyhow::Result<(Bytes, Bytes)> {
        let (mut out, deadline) = (BytesMut::new(), Instant::now() + RETRY_FOR);
        request(&mut out, api.id, put_body);
        loop {
            self.0.write(&out).await?;
            let mut body = self.0.read().await.context(api.name)?.freeze();
            // The length and the correlation id.
            take(&mut body, 8)?;
            let mut rest = body.clone();
            skip(&mut rest, api.before_error)?;
            let error = rest.try_get_i16()?;
            if error == 0 {
                return Ok((body, rest));
            }
            ensure!(
                RETRIABLE.contains(&error) && Instant::now() < deadline,
                "{} failed with Kafka's error code {error}",
                api.name
            );
            sleep(RETRY_AFTER).await;
        }
    }
}

pub(crate) fn skip(input: &mut Bytes, fields: &[Field]) -> anyhow::Result<()> {
    fields.iter().try_for_each(|field| match field {
        Field::Fixed(bytes) => take(input, *bytes).map(drop),
        Field::Text => text(input).map(drop),
        Field::Partition => skip(input, &[Field::Fixed(4), Field::Text, Field::Fixed(8)]),
    })
}

pub(crate) fn take(input: &mut Bytes, bytes: usize) -> anyhow::Result<Bytes> {
    ensure!(bytes <= input.len(), "a truncated response");
    Ok(input.split_to(bytes))
}

/// A null string is empty.
fn text(input: &mut Bytes) -> anyhow::Result<Bytes> {
    let bytes = input.try_get_i16()?.max(0);
    take(input, bytes as usize)
}
