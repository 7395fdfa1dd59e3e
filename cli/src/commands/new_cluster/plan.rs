//! The nodes of a new cluster, and the text of their files.

use std::fmt::Write as _;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{bail, ensure};

const NODES_MAX: usize = 7;
const CONFIG_DIRECTORY: &str = "/etc/ledgermq";
const DATA_DIRECTORY: &str = "/var/lib/ledgermq/data";
pub const CLIENT_PORT: u16 = 8081;
const WEB_PORT: u16 = 8080;
const KAFKA_PORT: u16 = 9092;
const MQTT_PORT: u16 = 1883;
const REMOTING_PORT: u16 = 10911;
/// RocketMQ clients before 4.5 use it.
const REMOTING_VIP_PORT: u16 = REMOTING_PORT - 2;
const ROUTES_PORT: u16 = 9876;
/// Between the ports that Compose publishes for one broker and for the next.
const PUBLISHED_PORT_STEP: u16 = 100;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Layout {
    /// One machine for each node, with the package and systemd.
    Machines,
    /// All nodes have loopback addresses, and run from their folders in this absolute directory.
    InPlace(PathBuf),
    Compose,
}

pub struct Plan {
    pub name: String,
    /// Node ids begin at 1.
    pub hosts: Vec<String>,
    pub layout: Layout,
}

/// Returns a host name in lower case, or an IP address without brackets.
pub fn host(text: &str) -> Result<String, String> {
    let text = text.trim();
    if let Ok(address) = text.trim_start_matches('[').trim_end_matches(']').parse::<IpAddr>() {
        return match address.is_unspecified() {
            true => Err("give the address by which others reach the node".to_owned()),
            false => Ok(address.to_string()),
        };
    }
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && !label.starts_with('-')
            && label.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
    };
    let is_numeric = text.chars().all(|c| c.is_ascii_digit() || c == '.');
    match text.len() <= 253 && text.split('.').all(is_label) && !is_numeric {
        true => Ok(text.to_ascii_lowercase()),
        false => Err("expected a host name or an IP address, without a scheme or a port".to_owned()),
    }
}

impl Plan {
    pub fn new(name: &str, hosts: &[String], is_compose: bool, directory: &Path) -> anyhow::Result<Self> {
        let hosts = match hosts {
            [] => (1..=3).map(|id| format!("broker-{id}")).collect(),
            hosts => hosts.to_vec(),
        };
        let count = hosts.len();
        ensure!(
            count <= NODES_MAX,
            "--nodes has {count} nodes; the limit is {NODES_MAX}. Add more to the running cluster"
        );
        if let Some(twice) =
            hosts.iter().enumerate().find_map(|(at, host)| hosts[..at].contains(host).then_some(host))
        {
            bail!("--nodes has {twice} twice; on one machine, use 127.0.0.1,127.0.0.2,127.0.0.3");
        }
        let is_loopback =
            |host: &&String| *host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let layout = match (is_compose, hosts.iter().filter(is_loopback).count()) {
            (true, loopback) => {
                let has_address = loopback > 0 || hosts.iter().any(|host| host.parse::<IpAddr>().is_ok());
                ensure!(!has_address, "with --compose, --nodes takes the names of services, not addresses");
                Layout::Compose
            }
            (false, 0) => Layout::Machines,
            (false, loopback) if loopback == count => Layout::InPlace(std::path::absolute(directory)?),
            (false, _) => bail!("--nodes mixes loopback addresses with others, which cannot reach them"),
        };
        Ok(Self { name: name.to_owned(), hosts, layout })
    }

    /// The address at which clients reach this port of a node.
    fn public(&self, index: usize, port: u16) -> String {
        match self.layout {
            Layout::Compose => format!("127.0.0.1:{}", published(index, port)),
            _ => address(&self.hosts[index], port),
        }
    }

    pub fn all_public(&self, port: u16, separator: &str) -> String {
        Vec::from_iter((0..self.hosts.len()).map(|index| self.public(index, port))).join(separator)
    }

    pub fn addresses(&self) -> String {
        format!(
            "  Console and HTTP API  https://{}\n  gRPC                  {}\n  RocketMQ 4            {}\n  \
             Kafka                 {}\n  MQTT                  {}",
            self.public(0, WEB_PORT),
            self.all_public(CLIENT_PORT, ";"),
            self.all_public(ROUTES_PORT, ";"),
            self.all_public(KAFKA_PORT, ","),
            self.all_public(MQTT_PORT, ","),
        )
    }

    pub fn broker_toml(&self, index: usize) -> anyhow::Result<String> {
        let host = &self.hosts[index];
        let (files, data) = match &self.layout {
            Layout::InPlace(directory) => {
                (directory.join(folder(host)), directory.join(folder(host)).join("data"))
            }
            _ => (CONFIG_DIRECTORY.into(), DATA_DIRECTORY.into()),
        };
        let quoted = |path: &Path| toml::Value::from(path.to_string_lossy().as_ref()).to_string();
        let file = |name| quoted(&files.join(name));
        let listen = |port| match self.layout {
            Layout::InPlace(_) => address(host, port),
            _ => address(if host.contains(':') { "::" } else { "0.0.0.0" }, port),
        };
        let mut text = format!(
            include_str!("broker.toml.in"),
            id = index + 1,
            host = host,
            name = self.name,
            client = listen(CLIENT_PORT),
            peer = listen(8082),
            metrics = listen(8083),
            web = listen(WEB_PORT),
            kafka = listen(KAFKA_PORT),
            mqtt = listen(MQTT_PORT),
            remoting = listen(REMOTING_PORT),
            routes = listen(ROUTES_PORT),
            advertised_kafka = self.public(index, KAFKA_PORT),
            data = quoted(&data),
            access_key = file("access-key"),
            administrator = file("first-administrator"),
            certificate = file("tls.pem"),
            key = file("tls.key"),
            secret = file("cluster-secret"),
        );
        for (index, host) in self.hosts.iter().enumerate() {
            let (id, peer, client) = (index + 1, address(host, 8082), address(host, CLIENT_PORT));
            let remoting = self.public(index, REMOTING_PORT);
            writeln!(
                text,
                "\n[[nodes]]\nid = {id}\npeer = {peer:?}\nclient = {client:?}\nremoting = {remoting:?}"
            )?;
        }
        let members = Vec::from_iter(1..=self.hosts.len());
        writeln!(text, "\n[[groups]]\nid = 1\nname = \"group-1\"\nmembers = {members:?}")?;
        Ok(text)
    }

    pub fn compose_file(&self) -> anyhow::Result<String> {
        let project = self.name.to_ascii_lowercase();
        let mut text = format!(include_str!("docker-compose.yml.in"), project = project);
        for (index, host) in self.hosts.iter().enumerate() {
            writeln!(text, "  {host:?}:\n    <<: *broker\n    ports:")?;
            for port in
                [WEB_PORT, CLIENT_PORT, KAFKA_PORT, MQTT_PORT, ROUTES_PORT, REMOTING_VIP_PORT, REMOTING_PORT]
            {
                writeln!(text, "      - \"{}:{port}\"", self.public(index, port))?;
            }
            writeln!(
                text,
                "    volumes:\n      - ./{host}:{CONFIG_DIRECTORY}:ro\n      - data-{}:/var/lib/ledgermq",
                index + 1
            )?;
        }
        text.push_str("\nvolumes:\n");
        (1..=self.hosts.len()).try_for_each(|id| writeln!(text, "  data-{id}:"))?;
        Ok(text)
    }

    /// `directory` is quoted for a shell.
    pub fn next_commands(&self, directory: &str) -> Vec<String> {
        let (first, nodes) = (&self.hosts[0], self.hosts.join(" "));
        let init = format!("init --config {CONFIG_DIRECTORY}/broker.toml");
        let mut commands = match self.layout {
            Layout::Machines if nodes.contains(':') => {
                let each = self.hosts.iter().map(|host| {
                    let folder = folder(host);
                    format!("scp -r {directory}/{folder} '[{host}]:' && ssh -t {host} 'sudo sh {folder}/install.sh && rm -r {folder}'")
                });
                each.chain([format!("ssh -t {first} sudo -u ledgermq ledgermq {init}")]).collect()
            }
            Layout::Machines => vec![
                format!("for node in {nodes}; do scp -r {directory}/$node $node:; done"),
                format!(
                    "for node in {nodes}; do ssh -t $node \"sudo sh $node/install.sh && rm -r $node\"; done"
                ),
                format!("ssh -t {first} sudo -u ledgermq ledgermq {init}"),
            ],
            Layout::InPlace(_) => {
                let folders = Vec::from_iter(self.hosts.iter().map(|host| folder(host))).join(" ");
                vec![
                    format!("ledgermq init --config {directory}/{}/broker.toml", folder(first)),
                    format!(
                        "for node in {folders}; do ledgermq broker --config {directory}/$node/broker.toml \
                         2>>{directory}/$node/log & done"
                    ),
                ]
            }
            Layout::Compose => vec![
                "docker build -f deploy/Dockerfile -t ledgermq:local .   # in the source tree".to_owned(),
                format!("docker compose -f {directory}/docker-compose.yml up -d"),
                format!("docker compose -f {directory}/docker-compose.yml exec -T {first} /ledgermq {init}"),
            ],
        };
        commands.push(format!("ledgermq context select {}", self.name));
        commands
    }
}

/// `scp` would take a colon for the end of a host name.
pub fn folder(host: &str) -> String {
    host.replace(':', "_")
}

fn address(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

fn published(index: usize, port: u16) -> usize {
    usize::from(port) + index * usize::from(PUBLISHED_PORT_STEP)
}
