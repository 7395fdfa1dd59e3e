//! The gateway of `ledgermq dev`, which holds RocketMQ's usual ports in front of the brokers. It is a process of
//! its own and no [`Member`](super::Member): it has no data, and no fault is aimed at it.

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use anyhow::{Context as _, bail};
use ledgermq_broker_config::BrokerConfig;
use tokio::time::Instant;

use super::ports::{can_listen, group_ports};
use super::{ChildProcess, Cluster, READY_POLL, free_ports, http_get, layout};

pub(super) const BROKER_PORT: u16 = 10_911;
const NAMESERVER_PORT: u16 = 9_876;

pub struct LocalGateway {
    binary: PathBuf,
    arguments: Vec<OsString>,
    log: PathBuf,
    http: String,
    child: ChildProcess,
}

impl LocalGateway {
    pub fn ports_are_free(groups: u32) -> bool {
        group_ports(BROKER_PORT, groups).chain([NAMESERVER_PORT]).all(can_listen)
    }

    /// `None` unless the cluster was planned with a gateway and a broker has remoting ports.
    pub fn start(cluster: &Cluster) -> anyhow::Result<Option<Self>> {
        let (mut brokers, mut nameservers) = (Vec::new(), Vec::new());
        for member in cluster.brokers().filter(|_| cluster.plan.gateway) {
            let config: BrokerConfig =
                toml::from_str(&std::fs::read_to_string(cluster.config_path(member))?)?;
            if !config.listen.remoting.is_empty() {
                brokers.push(config.listen.remoting);
                nameservers.push(config.listen.remoting_nameserver);
            }
        }
        if brokers.is_empty() {
            return Ok(None);
        }
        let http = format!("127.0.0.1:{}", free_ports(1)?.first().context("a free port")?);
        let groups: Vec<u32> = (1..=cluster.plan.groups).collect();
        let certificate = std::path::absolute(cluster.dir().join("gateway").join("tls"))?;
        let certificate = toml::Value::from(certificate.display().to_string());
        let text = format!(
            "worker_threads = 1\nbrokers = {brokers:?}\nnameservers = {nameservers:?}\ngroups = {groups:?}\n\n\
             [listen]\nremoting = \"127.0.0.1:{BROKER_PORT}\"\n\
             remoting_nameserver = \"127.0.0.1:{NAMESERVER_PORT}\"\nhttp = \"{http}\"\n\n\
             [tls]\ndirectory = {certificate}\n"
        );
        let (config, log) = (cluster.dir().join("gateway.toml"), cluster.dir().join("gateway.log"));
        layout::write(&config, &text)?;
        let arguments = vec!["gateway".into(), "--config".into(), config.into_os_string()];
        let binary = cluster.plan.binary.clone();
        let child = ChildProcess::start(&binary, &arguments, &[], None, &log)?;
        Ok(Some(Self { binary, arguments, log, http, child }))
    }

    /// The `namesrvAddr` of RocketMQ 4 clients.
    pub fn name_server(&self) -> String {
        format!("127.0.0.1:{NAMESERVER_PORT}")
    }

    pub async fn wait_ready(&mut self, within: Duration) -> anyhow::Result<()> {
        let deadline = Instant::now() + within;
        while !http_get(&self.http, "/readyz").await.is_ok_and(|answer| answer.status == 200) {
            if self.child.exited()?.is_some() || Instant::now() >= deadline {
                bail!("the gateway is not ready; its log is {}", self.log.display());
            }
            tokio::time::sleep(READY_POLL).await;
        }
        Ok(())
    }

    /// Starts the process again if it has ended, and returns how it ended.
    pub fn restart_if_ended(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        let ended = self.child.exited()?;
        if ended.is_some() {
            self.child = ChildProcess::start(&self.binary, &self.arguments, &[], None, &self.log)?;
        }
        Ok(ended)
    }
}
