//! Unmodified MQTT clients against a cluster, and the same programs against Mosquitto. The scenarios are in
//! `jepsen-tests/clients/mqtt/mqtt_clients.py` and `jepsen-tests/clients/mqtt/websocket.js`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ledgermq_cluster::{Member, free_ports};
use ledgermq_jepsen_tests::bed::Bed;
use ledgermq_jepsen_tests::installation;
use tokio::net::TcpStream;
use tokio::process::Command;

use crate::{backups, eventually};

const PROGRAM_WITHIN: Duration = Duration::from_secs(300);
const TOOLS: [&str; 5] = ["mosquitto_pub", "mosquitto_sub", "python3", "node", "npm"];
/// Debian installs the server outside the `PATH` of ordinary users.
const MOSQUITTO: &str = "/usr/sbin/mosquitto";

fn has_tools() -> Result<bool> {
    let lacks =
        installation::lacks("clients/mqtt", &TOOLS) || installation::lacks("clients/mqtt", &[MOSQUITTO]);
    ensure!(!lacks || std::env::var_os("CI").is_none(), "CI needs {MOSQUITTO} and {TOOLS:?}");
    Ok(!lacks)
}

struct Clients {
    python: PathBuf,
    websocket: PathBuf,
}

impl Clients {
    /// `None` if this machine lacks a tool.
    fn install() -> Result<Option<Self>> {
        if !has_tools()? {
            return Ok(None);
        }
        let installed =
            installation::python("clients/mqtt")?.zip(installation::node("clients/mqtt", "websocket.js")?);
        Ok(installed.map(|(python, websocket)| Self { python, websocket }))
    }

    async fn scenarios(&self, server: &str, ports: &[u16]) -> Result<()> {
        let mut command = Command::new(&self.python);
        command.arg(installation::folder("clients/mqtt").join("mqtt_clients.py")).arg(server);
        run(command.args(ports.iter().map(u16::to_string))).await.map(drop)
    }

    async fn websocket(&self, url: &str) -> Result<()> {
        run(Command::new("node").arg(&self.websocket).arg(url)).await.map(drop)
    }
}

/// Returns the standard output.
async fn run(command: &mut Command) -> Result<String> {
    let output = tokio::time::timeout(PROGRAM_WITHIN, command.kill_on_drop(true).output()).await;
    let output = output.with_context(|| format!("{command:?} did not end"))??;
    ensure!(output.status.success(), "{command:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mqtt_clients_work_through_every_node_over_tcp_tls_and_websocket() -> Result<()> {
    let Some(clients) = Clients::install()? else { return Ok(()) };
    let bed = Bed::make(|plan| (plan.mqtt, plan.nameservers) = (true, 0)).await?;
    let port = |broker| {
        let address = bed.cluster.mqtt_address(broker)?;
        Ok(address.parse::<std::net::SocketAddr>()?.port())
    };
    let ports = bed.cluster.brokers().map(port).collect::<Result<Vec<u16>>>()?;
    clients.scenarios("ledgermq", &ports).await?;
    clients.websocket(&format!("ws://127.0.0.1:{}/mqtt", ports[1])).await?;
    clients.websocket(&format!("wss://127.0.0.1:{}", ports[2])).await?;

    let certificate = bed.cluster.data_dir(Member::Broker(1)).join("tls/cert.pem");
    let over_tls = |tool: &str| {
        let mut command = Command::new(tool);
        command.args(["-h", "localhost", "-p", &ports[0].to_string(), "-q", "1", "-t", "secure"]);
        command.args(["--tls-alpn", "mqtt", "--cafile"]).arg(&certificate);
        command
    };
    run(over_tls("mosquitto_pub").args(["-r", "-m", "encrypted"])).await?;
    assert_eq!(run(over_tls("mosquitto_sub").args(["-C", "1"])).await?, "encrypted\n");
    bed.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mosquitto_gives_the_same_results() -> Result<()> {
    let Some(clients) = Clients::install()? else { return Ok(()) };
    let (directory, ports) = (tempfile::tempdir()?, free_ports(2)?);
    let _server = start_mosquitto(directory.path(), ports[0], ports[1])?;
    for &port in &ports {
        eventually(async || Ok(TcpStream::connect(("127.0.0.1", port)).await?)).await?;
    }
    clients.scenarios("mosquitto", &ports[..1]).await?;
    clients.websocket(&format!("ws://127.0.0.1:{}/mqtt", ports[1])).await
}

fn start_mosquitto(directory: &Path, port: u16, websocket_port: u16) -> Result<tokio::process::Child> {
    let config = directory.join("mosquitto.conf");
    let listeners = format!("listener {port} 127.0.0.1\nlistener {websocket_port} 127.0.0.1\n");
    std::fs::write(
        &config,
        format!("allow_anonymous true\n{listeners}protocol websockets\nsocket_domain ipv4\n"),
    )?;
    Ok(Command::new(MOSQUITTO).arg("-c").arg(config).stderr(Stdio::null()).kill_on_drop(true).spawn()?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restored_cluster_has_the_sessions_wills_retained_messages_and_bindings() -> Result<()> {
    if !has_tools()? {
        return Ok(());
    }
    let backup = tempfile::tempdir()?;
    let tool = |bed: &Bed, name: &str, arguments: &str| {
        let address = bed.cluster.mqtt_address(Member::Broker(1))?.parse::<std::net::SocketAddr>()?;
        let mut command = Command::new(name);
        command
            .args(["-h", "127.0.0.1", "-p", &address.port().to_string(), "-q", "1"])
            .args(arguments.split(' '));
        anyhow::Ok(command)
    };
    let old = Bed::make(|plan| (plan.brokers, plan.mqtt) = (1, true)).await?;
    old.admin(&["topic", "create", "plant", "--queues", "1"])?;
    old.admin(&["mqtt", "bind", "plant"])?;
    run(&mut tool(&old, "mosquitto_sub", "-c -i offline -t plant/7/# -E")?).await?;
    run(&mut tool(&old, "mosquitto_pub", "-t plant/7/command -m missed")?).await?;
    run(&mut tool(&old, "mosquitto_pub", "-t plant/8/state -m kept -r")?).await?;
    let with_will = "-i connected -t nothing --will-topic plant/7/state --will-payload gone --will-qos 1";
    let connected = tool(&old, "mosquitto_sub", with_will)?.kill_on_drop(true).spawn()?;
    eventually(async || old.admin(&["mqtt", "session", "show", "connected"])).await?;
    let bindings = old.admin(&["mqtt", "bindings"])?;
    backups::back_up(&old, backup.path())?;
    drop(connected);
    old.passed().await?;

    let mut new = Bed::make(|plan| {
        backups::of_new_name(plan);
        (plan.brokers, plan.mqtt) = (1, true);
    })
    .await?;
    backups::empty(&mut new, &[1])?;
    backups::restore(&new, backup.path(), &[])?;
    backups::start(&mut new, &[1]).await?;
    assert_eq!(new.admin(&["mqtt", "bindings"])?, bindings);
    assert_eq!(run(&mut tool(&new, "mosquitto_sub", "-t plant/8/+ -C 1")?).await?, "kept\n");
    assert_eq!(
        run(&mut tool(&new, "mosquitto_sub", "-c -i offline -t nothing -C 2")?).await?,
        "missed\ngone\n"
    );
    new.passed().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backlog_in_a_restored_broker_group_comes_before_its_new_messages() -> Result<()> {
    if !has_tools()? {
        return Ok(());
    }
    let backup = tempfile::tempdir()?;
    let mut bed = Bed::stable(|plan| {
        backups::of_new_name(plan);
        (plan.brokers, plan.groups, plan.mqtt) = (1, 2, true);
    })
    .await?;
    let address = bed.cluster.mqtt_address(Member::Broker(1))?.parse::<std::net::SocketAddr>()?;
    let subscriber = |more: &str| {
        let mut command = Command::new("mosquitto_sub");
        command.args(
            format!("-h 127.0.0.1 -p {} -q 1 -c -i offline -t plant/# {more}", address.port()).split(' '),
        );
        command
    };
    let streams = |bed: &Bed| {
        let shown = bed.admin(&["mqtt", "session", "show", "offline"])?;
        shown["cursors"].as_array().map(Vec::len).with_context(|| shown.to_string())
    };
    let send = async |access_points: String, body: &'static str, count| {
        let producer = crate::connect(&access_points).await?.producer();
        for _ in 0..count {
            producer.send(ledgermq_client::Message::new("plant", body).tag("line").key("7")).await?;
        }
        anyhow::Ok(())
    };
    bed.admin(&["topic", "create", "plant", "--queues", "1", "--group", "group-2"])?;
    bed.admin(&["mqtt", "bind", "plant"])?;
    run(&mut subscriber("-E")).await?;
    // More than one page.
    send(bed.cluster.broker_access_points(), "old", 600).await?;
    let before = streams(&bed)?;
    backups::back_up(&bed, backup.path())?;
    backups::empty(&mut bed, &[1])?;
    backups::restore(&bed, backup.path(), &[])?;
    backups::start(&mut bed, &[1]).await?;
    eventually(async || (streams(&bed)? > before).then_some(()).context("the stream is not continued yet"))
        .await?;
    send(bed.cluster.broker_access_points(), "new", 1).await?;
    let received = run(&mut subscriber("-C 601")).await?;
    assert_eq!(received.lines().position(|line| line == "new"), Some(600));
    bed.passed().await
}
