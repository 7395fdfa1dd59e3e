//! `ledgermq relay`: messages copied between a RocketMQ cluster and this one, or back.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use ledgermq_migration::relay::verify::verify;
use ledgermq_migration::relay::{Options, Relay};
use ledgermq_remoting_client::cluster::Cluster;

use super::connection::read_credentials;
use crate::output;

const REPORT_EVERY: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub struct RelayArgs {
    /// Name servers of the source cluster: `host:port`, separated by `;`.
    #[arg(long, value_name = "NAME SERVERS")]
    from: String,
    /// User of the source cluster, if it requires authentication.
    #[arg(long, value_name = "USER", requires = "from_secret_key_file")]
    from_access_key: Option<String>,
    /// File that contains the secret key for --from-access-key.
    #[arg(long, value_name = "FILE", requires = "from_access_key")]
    from_secret_key_file: Option<PathBuf>,
    /// Name servers of the destination cluster. LedgerMQ's listen at `listen.remoting_nameserver`.
    #[arg(long, value_name = "NAME SERVERS")]
    to: String,
    /// User of the destination cluster, if it requires authentication.
    #[arg(long, value_name = "USER", requires = "to_secret_key_file")]
    to_access_key: Option<String>,
    /// File that contains the secret key for --to-access-key.
    #[arg(long, value_name = "FILE", requires = "to_access_key")]
    to_secret_key_file: Option<PathBuf>,
    /// Topic to copy. It must exist in both clusters. May be repeated.
    #[arg(long = "topic", required = true, value_name = "TOPIC")]
    topics: Vec<String>,
    /// Copy this consumer group's retries and dead letters, and transfer its offsets until it has consumers at the
    /// destination. May be repeated.
    #[arg(long = "group", value_name = "CONSUMER GROUP")]
    groups: Vec<String>,
    /// Source broker that hosts these topics. The backlog is unknown while this broker is missing from the
    /// routes. May be repeated.
    #[arg(long = "from-broker", value_name = "BROKER NAME")]
    brokers: Vec<String>,
    /// Exit once all queues are copied. The exit status is 1 if delayed messages, retries or half messages
    /// are pending.
    #[arg(long)]
    until_level: bool,
    /// Compare messages, order, content and consumer offsets without copying. The exit status is 1 if they
    /// differ.
    #[arg(long, conflicts_with = "until_level")]
    verify: bool,
}

pub async fn run(arguments: RelayArgs) -> anyhow::Result<ExitCode> {
    let RelayArgs { from, to, topics, groups, brokers, until_level, .. } = arguments;
    let source = read_credentials(arguments.from_access_key, arguments.from_secret_key_file.as_deref())?;
    let destination = read_credentials(arguments.to_access_key, arguments.to_secret_key_file.as_deref())?;
    let options = Options { topics, groups, brokers, until_level };
    let relay = Arc::new(Relay::new(Cluster::new(&from, source), Cluster::new(&to, destination), options));
    if arguments.verify {
        let verification = verify(&relay).await?;
        output::line(&verification)?;
        return Ok(if verification.is_equal() { ExitCode::SUCCESS } else { ExitCode::FAILURE });
    }
    let mut running = std::pin::pin!(relay.run());
    let mut stop = std::pin::pin!(super::asked_to_stop());
    let outcome = loop {
        tokio::select! {
            outcome = &mut running => break outcome,
            asked = &mut stop, if !relay.stopping.is_cancelled() => {
                asked?;
                relay.stopping.cancel();
            }
            () = tokio::time::sleep(REPORT_EVERY) => output::note(relay.report()),
        }
    };
    output::line(relay.report())?;
    outcome?;
    Ok(ExitCode::SUCCESS)
}
