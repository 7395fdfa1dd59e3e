//! `ledgermq health`: asks a process on this machine whether it is well, for health checks in images
//! that hold nothing but this binary.

use std::process::ExitCode;

use clap::Args;

use crate::cluster::http_get;
use crate::output;

#[derive(Debug, Args)]
pub struct HealthArgs {
    /// `host:port` of the process's HTTP listener.
    #[arg(long, default_value = "127.0.0.1:8083", value_name = "HOST:PORT")]
    endpoint: String,
    /// Check liveness instead of readiness.
    #[arg(long)]
    live: bool,
}

pub async fn run(arguments: HealthArgs) -> anyhow::Result<ExitCode> {
    let path = if arguments.live { "/livez" } else { "/readyz" };
    let endpoint = super::endpoint::Endpoint::parse(&arguments.endpoint)?;
    anyhow::ensure!(endpoint.uses_tls != Some(true), "the health port has no TLS; use http://, or no scheme");
    let answer = http_get(&endpoint.access_points, path).await?;
    output::line(answer.body.trim())?;
    Ok(if answer.status == 200 { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
