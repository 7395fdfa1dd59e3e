//! `ledgermq dev`: a cluster on this machine, kept running until Ctrl-C.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context as _;
use clap::Args;
use ledgermq_client::Client;
use ledgermq_proto::admin::AddGroupRequest;
use tokio::time::Instant;

use super::asked_to_stop;
use crate::cluster::{Cluster, ClusterPlan, LocalGateway, Member, Remoting};
use crate::output;

const READY_WITHIN: Duration = Duration::from_secs(60);
const STOP_WITHIN: Duration = Duration::from_secs(12);
const LOOK_INTERVAL: Duration = Duration::from_millis(200);
/// A child that keeps dying is not started more often than this.
const RESTART_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub struct DevArgs {
    /// Data directory of the cluster, kept between runs.
    #[arg(long, default_value = "ledgermq-dev", value_name = "DIR")]
    data: PathBuf,
    /// Port of the nameserver. The brokers listen on this port plus 10, 20 and 30. The console and the HTTP API
    /// are at this port minus 1, or at a free port if that one is in use.
    #[arg(long, default_value_t = 8081, value_name = "PORT")]
    port_base: u16,
    /// Number of broker groups on the three brokers. The default is 1, or as many as the data directory has. A higher
    /// number adds groups to an existing cluster.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=32))]
    groups: Option<u32>,
}

pub async fn run(arguments: DevArgs) -> anyhow::Result<ExitCode> {
    let binary = std::env::current_exe().context("cannot determine the path of the ledgermq executable")?;
    let mut plan = ClusterPlan::new(binary, &arguments.data);
    plan.port_base = Some(arguments.port_base);
    plan.web = true;
    plan.kafka = true;
    plan.mqtt = true;
    plan.remoting = Remoting::Usual;
    plan.resume_groups(arguments.groups)?;
    plan.gateway = LocalGateway::ports_are_free(plan.groups);
    let adds_groups = arguments.groups.is_some() && plan.standby_groups > 0;
    let mut cluster = Cluster::start(plan)?;
    let mut gateway = LocalGateway::start(&cluster)?;
    let mut stop = std::pin::pin!(asked_to_stop());
    let ready = tokio::select! {
        ready = wait_ready(&mut cluster, gateway.as_mut(), adds_groups) => Some(ready),
        _ = &mut stop => None,
    };
    if let Some(ready) = ready {
        ready?;
        output::line(welcome(&cluster, gateway.as_ref())?)?;
        super::build_notice::print();
        let mut restarted: BTreeMap<Member, Instant> = BTreeMap::new();
        let mut gateway_started = Instant::now();
        loop {
            tokio::select! {
                outcome = &mut stop => {
                    outcome?;
                    break;
                }
                () = tokio::time::sleep(LOOK_INTERVAL) => restart_fallen(&mut cluster, &mut restarted)?,
            }
            if let Some(gateway) = gateway.as_mut().filter(|_| gateway_started.elapsed() >= RESTART_INTERVAL)
                && let Some(status) = gateway.restart_if_ended()?
            {
                output::note(format_args!("the gateway exited ({status}); restarting it"));
                gateway_started = Instant::now();
            }
        }
    }
    output::note("stopping");
    // First, so that no broker waits for clients to move.
    drop(gateway);
    cluster.stop(STOP_WITHIN).await?;
    Ok(ExitCode::SUCCESS)
}

async fn wait_ready(
    cluster: &mut Cluster,
    gateway: Option<&mut LocalGateway>,
    adds_groups: bool,
) -> anyhow::Result<()> {
    cluster.wait_ready(READY_WITHIN).await?;
    if adds_groups {
        add_standby_groups(cluster).await?;
    }
    match gateway {
        Some(gateway) => gateway.wait_ready(READY_WITHIN).await,
        None => Ok(()),
    }
}

async fn add_standby_groups(cluster: &mut Cluster) -> anyhow::Result<()> {
    let client = Client::connect(&cluster.broker_access_points(), cluster.options()).await?;
    for group in cluster.status().await?.groups.into_iter().filter(|group| group.standby) {
        let request = AddGroupRequest { group: group.name.clone(), ..AddGroupRequest::default() };
        let name = group.name;
        match client.admin().add_group(request).await {
            Ok(_) => output::note(format_args!(
                "added {name}; `ledgermq admin topic spread` extends a topic to it"
            )),
            Err(error) => output::note(format_args!("continuing without {name}: {error}")),
        }
    }
    Ok(())
}

fn restart_fallen(cluster: &mut Cluster, restarted: &mut BTreeMap<Member, Instant>) -> anyhow::Result<()> {
    for (member, status) in cluster.fallen()? {
        if restarted.get(&member).is_some_and(|last| last.elapsed() < RESTART_INTERVAL) {
            continue;
        }
        output::note(format_args!(
            "{member} exited ({status}); restarting it; log: {}",
            cluster.log_path(member).display()
        ));
        cluster.restart(member)?;
        restarted.insert(member, Instant::now());
    }
    Ok(())
}

fn welcome(cluster: &Cluster, gateway: Option<&LocalGateway>) -> anyhow::Result<String> {
    let point = cluster.nameserver_access_points();
    let http = cluster.http_address(Member::Broker(1))?;
    let web: Vec<String> =
        cluster.brokers().map(|broker| cluster.web_address(broker)).collect::<Result<_, _>>()?;
    let (web, other_web) = web.split_first().context("the cluster has no broker")?;
    let rocketmq_4 = match gateway.map_or_else(|| cluster.remoting_nameservers(), LocalGateway::name_server) {
        none if none.is_empty() => "unavailable: ports 9876, 10911, ... are in use".to_owned(),
        open => format!("namesrvAddr {open}"),
    };
    Ok(format!(
        "LedgerMQ runs: one nameserver, three brokers, data and logs in {dir}\n\
         console        http://{web}/ (other brokers: {other_web})\n\
         access point   {point}\n\
         brokers        {brokers}\n\
         RocketMQ 4     {rocketmq_4}\n\
         Kafka          bootstrap.servers {kafka}\n\
         MQTT           {mqtt}\n\
         metrics        http://{http}/metrics\n\
         \n\
         Python   p = Producer(ClientConfiguration(\"{point}\", Credentials()), (\"demo\",)); p.startup(); \
         m = Message(); m.topic = \"demo\"; m.body = b\"hello\"; print(p.send(m).message_id)\n\
         Rust     Client::connect(\"{point}\", ClientOptions::default()).await?.producer()\
         .send(Message::new(\"demo\", \"hello\")).await?;\n\
         curl     curl -d hello {web}/v1/topics/demo/messages\n\
         CLI      ledgermq send --endpoint {point} --topic demo --body hello && \
         ledgermq receive --endpoint {point} --topic demo --group readers\n\
         \n\
         Topics and replicas: ledgermq cluster status --endpoint '{brokers}'\n\
         Ctrl-C stops it.",
        other_web = other_web.join(", "),
        kafka = cluster.kafka_bootstrap()?,
        mqtt = cluster
            .brokers()
            .map(|broker| cluster.mqtt_address(broker))
            .collect::<Result<Vec<_>, _>>()?
            .join(", "),
        dir = cluster.dir().display(),
        brokers = cluster.broker_access_points(),
    ))
}
