//! Lets the bucket fail, and makes sure that the last readers get evicted messages.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use ledgermq_client::proto::admin::ShowTieringRequest;
use ledgermq_cluster::Member::Broker;
use ledgermq_cluster::http_get;

use super::{HOLD, Operator};
use crate::mixed::bucket_proxy::BucketFault;
use crate::mixed::context::Topic;
use crate::mixed::features::Feature;
use crate::operate::site::Site;

const DOWNLOADED: &str = "ledgermq_tiering_downloaded_bytes_total{";

/// The sum over all replicas.
async fn downloaded_bytes(site: &mut Site) -> anyhow::Result<u64> {
    let mut bytes = 0;
    for node in site.nodes() {
        let metrics = http_get(&site.cluster.http_address(Broker(node))?, "/metrics").await?.body;
        for line in metrics.lines().filter(|line| line.starts_with(DOWNLOADED)) {
            let (_, value) = line.rsplit_once(' ').context("a metric has no value")?;
            bytes += value.parse::<u64>()?;
        }
    }
    Ok(bytes)
}

impl Operator {
    /// Runs `restore` or `recover`.
    pub(super) async fn run_offline(&self, command: &[&str]) -> anyhow::Result<()> {
        let options =
            if self.context.has(Feature::Tiering) { self.settings.tiering_options() } else { Vec::new() };
        let words = command.iter().copied().chain(options.iter().map(String::as_str));
        self.site.shell.run(&Vec::from_iter(words)).await
    }

    /// The readers pause until their backlog has left the window, and resume when the fault begins.
    pub(super) async fn disturb_bucket(&mut self, fault: BucketFault) -> anyhow::Result<()> {
        self.pause_readers().await?;
        self.wait(HOLD).await?;
        let proxy = self.proxy.as_ref().context("the bucket has no proxy")?;
        self.context.log("", format!("the bucket is faulty: {fault:?}"));
        proxy.set(Some(fault));
        self.context.readers_pause.send_replace(false);
        self.site.supervised(tokio::time::sleep(2 * HOLD)).await?;
        let is_met = async |_: &mut Site| {
            ensure!(proxy.struck() > 0, "no broker uses the bucket");
            anyhow::Ok(())
        };
        self.site.until("a request to the faulty bucket", is_met).await?;
        self.context.evictions.lock().struck_requests += proxy.struck();
        proxy.set(None);
        self.context.log("", "the bucket works again");
        Ok(())
    }

    /// Waits until messages of `events` are evicted, and gives the others time to follow.
    pub(super) async fn wait_for_eviction(&mut self) -> anyhow::Result<()> {
        if !self.context.uses(Feature::Tiering) {
            return Ok(());
        }
        let (context, client) = (Arc::clone(&self.context), self.connect().await?);
        let patience_ends = context.now() + 2 * HOLD;
        let is_evicted = async |_: &mut Site| {
            let request = ShowTieringRequest { topic: Topic::Events.name().to_owned() };
            let parts = client.admin().show_tiering(request).await?.parts;
            let evicted: u64 = parts.iter().map(|part| part.topic_evicted_messages).sum();
            let local: u64 = parts.iter().map(|part| part.topic_local_messages).sum();
            ensure!(
                evicted > 0 && (local == 0 || context.now() >= patience_ends),
                "{evicted} messages of `events` are evicted, and {local} are local"
            );
            anyhow::Ok(evicted)
        };
        let evicted = self.site.until("messages to be evicted", is_evicted).await?;
        context.evictions.lock().messages = evicted;
        context.log("", format!("{evicted} messages of `events` are evicted"));
        Ok(())
    }

    /// MQTT alone has no new readers, and its offline session may be gone.
    pub(super) async fn check_downloads(&mut self, had_new_readers: bool) -> anyhow::Result<()> {
        if !self.context.has(Feature::Tiering) {
            return Ok(());
        }
        let bytes = self.site.until("the metrics", async |site| downloaded_bytes(site).await).await?;
        self.context.evictions.lock().downloaded_bytes = bytes;
        ensure!(
            bytes > 0 || !had_new_readers,
            "no broker has downloaded an evicted message for the last readers"
        );
        Ok(())
    }
}
