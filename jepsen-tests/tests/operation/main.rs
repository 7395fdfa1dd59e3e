//! A cluster's first year, by the command line and with real processes: nodes come and go, broker groups are
//! added, and a backup becomes a new cluster.

mod archives;
mod audit_log;
mod backups;
mod clocks;
mod dead_groups;
mod deployment;
mod disasters;
mod frameworks;
mod groups;
mod histories;
mod identity;
mod keda;
mod leadership;
mod manual;
mod mistakes;
mod mqtt_clients;
mod nodes;
mod serializers;
mod upgrade_plan;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use ledgermq_client::{Client, ClientOptions};
use ledgermq_cluster::{Member, http_get};
use ledgermq_jepsen_tests::bed::Bed;

const WITHIN: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_millis(50);

/// Tries until it succeeds; the last error where it never does.
async fn eventually<T>(mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let deadline = Instant::now() + WITHIN;
    loop {
        match attempt().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(POLL).await,
            outcome => return outcome.context("waited in vain"),
        }
    }
}

/// Waits until the member's `/readyz` has these words.
async fn says(bed: &Bed, member: Member, words: &str) -> Result<()> {
    eventually(async || {
        let said = http_get(&bed.cluster.http_address(member)?, "/readyz").await?.body;
        ensure!(said.contains(words), "{member} says {said}");
        Ok(())
    })
    .await
}

fn refused<T: std::fmt::Debug>(outcome: Result<T>, words: &str) -> Result<()> {
    match outcome {
        Err(error) if format!("{error:#}").contains(words) => Ok(()),
        other => bail!("not refused with \"{words}\": {other:?}"),
    }
}

async fn connect(access_points: &str) -> Result<Client> {
    Ok(Client::connect(access_points, ClientOptions { total_deadline: WITHIN, ..ClientOptions::default() })
        .await?)
}
