//! A cluster that asks for users: two broker groups, so that the one with the users is not the only one, a
//! nameserver, and ports for clients of RocketMQ 4.

use std::process::{Command, Output};
use std::time::Duration;

use ledgermq::cluster::{Cluster, ClusterPlan, Member, Prepared, Remoting};
use ledgermq_access::signature::grpc_header;
use ledgermq_client::{Admin, Client, ClientOptions, Credentials};
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_user_request::Change;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};

pub const SECRET: &str = "alice's secret";
pub const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Copy)]
pub struct Who {
    pub user: &'static str,
    pub secret: &'static str,
}

impl Who {
    pub const NOBODY: Self = Self { user: "", secret: "" };
    pub const ROOT: Self = Self { user: "root", secret: "the root of all" };

    /// As an SDK asks.
    pub fn request<T>(self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(Duration::from_secs(5));
        let headers = request.metadata_mut();
        headers.insert("x-mq-client-id", "tester@1".parse().unwrap());
        if !self.user.is_empty() {
            let now = "20261220T180000Z";
            headers.insert("x-mq-date-time", now.parse().unwrap());
            headers.insert("authorization", grpc_header(self.user, self.secret, now).parse().unwrap());
        }
        request
    }

    pub fn options(self) -> ClientOptions {
        let (access_key, secret_key) = (self.user.to_owned(), self.secret.to_owned());
        ClientOptions {
            credentials: Some(Credentials { access_key, secret_key }),
            ..ClientOptions::default()
        }
    }
}

pub async fn channel_to(address: &str) -> Channel {
    Endpoint::from_shared(format!("http://{address}")).unwrap().connect().await.unwrap()
}

/// The rules for resources and their actions.
pub fn allowing(needs: &[(&str, &str)]) -> Vec<wire::AclEntry> {
    let entries = needs.iter().map(|(resource, actions)| wire::AclEntry {
        resource: (*resource).to_owned(),
        // Any of them is enough.
        actions: actions.split(',').take(1).map(str::to_owned).collect(),
        decision: "Allow".to_owned(),
        ..Default::default()
    });
    entries.collect()
}

pub struct Secured {
    pub cluster: Cluster,
    /// To the first broker.
    pub channel: Channel,
    pub root: Admin,
    pub files: tempfile::TempDir,
}

impl Secured {
    /// With the topic `orders`, the consumer group `billing`, and the user alice, who may do nothing.
    pub async fn start() -> Self {
        Self::start_with(|plan| plan.groups = 2, |_| {}).await
    }

    /// The same with one broker and one broker group.
    pub async fn start_small() -> Self {
        Self::start_with(|plan| plan.brokers = 1, |_| {}).await
    }

    pub async fn start_with(
        change: impl FnOnce(&mut ClusterPlan),
        configure: impl FnOnce(&Prepared),
    ) -> Self {
        let files = tempfile::tempdir().unwrap();
        let mut plan = ClusterPlan::new(env!("CARGO_BIN_EXE_ledgermq"), files.path().join("cluster"));
        change(&mut plan);
        plan.tolerate_pauses();
        plan.auto_create_topics = false;
        plan.remoting = Remoting::Free;
        plan.administrator = Who::ROOT.options().credentials;
        let prepared = Prepared::new(plan).unwrap();
        configure(&prepared);
        let mut cluster = prepared.start().unwrap();
        cluster.wait_ready(PATIENCE).await.unwrap();
        let address = cluster.access_point(Member::Broker(1)).unwrap();
        let channel = channel_to(&address).await;
        let root = Client::connect(&address, Who::ROOT.options()).await.unwrap().admin();
        let secured = Self { cluster, channel, root, files };
        let topic = wire::CreateTopicRequest { name: "orders".to_owned(), queues: 2, ..Default::default() };
        secured.root.create_topic(topic).await.unwrap();
        let create = wire::CreateUser { password: SECRET.to_owned(), user_type: String::new() };
        secured.change("alice", Change::Create(create)).await;
        secured
    }

    pub async fn channel_to(&self, member: Member) -> Channel {
        channel_to(&self.cluster.access_point(member).unwrap()).await
    }

    pub fn setting(&self, member: Member, section: &str, key: &str) -> String {
        let config = std::fs::read_to_string(self.cluster.config_path(member)).unwrap();
        config.parse::<toml::Table>().unwrap()[section][key].as_str().unwrap().to_owned()
    }

    /// The `[access]` setting of a member.
    pub fn access_setting(&self, member: Member, key: &str) -> String {
        self.setting(member, "access", key)
    }

    /// Restarts a member with another `[access]` setting.
    pub async fn restart_with(&mut self, member: Member, key: &str, value: &str) {
        let path = self.cluster.config_path(member);
        let mut config: toml::Table = std::fs::read_to_string(&path).unwrap().parse().unwrap();
        config["access"][key] = value.into();
        std::fs::write(path, config.to_string()).unwrap();
        assert!(self.cluster.terminate(member, PATIENCE).await.unwrap().success());
        self.cluster.restart(member).unwrap();
    }

    /// For when a node is down.
    pub async fn root_but(&self, down: Member) -> Admin {
        let others = self.cluster.brokers().filter(|member| *member != down);
        let points: Vec<_> = others.map(|member| self.cluster.access_point(member).unwrap()).collect();
        Client::connect(&points.join(";"), Who::ROOT.options()).await.unwrap().admin()
    }

    pub async fn change(&self, user: &str, change: Change) {
        let request =
            wire::ChangeUserRequest { username: user.to_owned(), change: Some(change), ..Default::default() };
        self.root.change_user(request).await.unwrap();
    }

    /// This, and nothing else.
    pub async fn allow_alice(&self, needs: &[(&str, &str)]) {
        let user = wire::ListUsersRequest { username: "alice".to_owned(), ..Default::default() };
        if !self.root.list_users(user).await.unwrap().users[0].acl.is_empty() {
            self.change("alice", Change::DeleteAcl(wire::DeleteAcl::default())).await;
        }
        let entries = allowing(needs);
        if !entries.is_empty() {
            self.change("alice", Change::SetAcl(wire::SetAcl { entries })).await;
        }
    }

    pub async fn until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let asked = async {
            while !holds().await {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(PATIENCE, asked).await.unwrap_or_else(|_| panic!("waited in vain for {what}"));
    }

    /// The command line, as somebody types it who has his secret in a file.
    pub fn type_in(&self, who: Who, line: &str) -> (bool, String) {
        let secret = self.files.path().join(format!("secret of {}", who.user));
        std::fs::write(&secret, who.secret).unwrap();
        let mut command = Command::new(env!("CARGO_BIN_EXE_ledgermq"));
        command.args(line.split(' ')).env("LEDGERMQ_ENDPOINT", self.cluster.broker_access_points());
        if !who.user.is_empty() {
            command.env("LEDGERMQ_ACCESS_KEY", who.user).env("LEDGERMQ_SECRET_KEY_FILE", secret);
        }
        let Output { status, stdout, stderr } = command.output().unwrap();
        let told = if status.success() { stdout } else { stderr };
        (status.success(), String::from_utf8(told).unwrap())
    }
}
