//! What the clients and the operator of one run share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ledgermq_checkers::accounts::{Accounts, Stamp};
use ledgermq_client::Credentials;
use ledgermq_cluster::Cluster;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_faultnet::Dice;
use parking_lot::Mutex;
use tokio::sync::RwLock;
use tokio::time::Instant;

use super::ageing::Segments;
use super::features::{self, Feature, Features};
use super::identities::Identities;
use super::tiering::Evictions;

pub const WRITER: &str = "writer";
pub const READER: &str = "reader";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Topic {
    Events,
    Orders,
    Timers,
    Payments,
    Table,
    Sessions,
    Jobs,
}

impl Topic {
    pub fn name(self) -> &'static str {
        match self {
            Self::Events => "events",
            Self::Orders => "orders",
            Self::Timers => "timers",
            Self::Payments => "payments",
            Self::Table => "table",
            Self::Sessions => "sessions",
            Self::Jobs => "jobs",
        }
    }

    pub fn message_type(self) -> &'static str {
        match self {
            Self::Events | Self::Table => "normal",
            Self::Orders => "fifo",
            Self::Timers => "delay",
            Self::Payments => "transaction",
            Self::Sessions => "lite",
            Self::Jobs => "priority",
        }
    }

    pub fn feature(self) -> Option<Feature> {
        match self {
            Self::Events => None,
            Self::Orders => Some(Feature::Fifo),
            Self::Timers => Some(Feature::Delays),
            Self::Payments => Some(Feature::Transactions),
            Self::Table => Some(Feature::Keys),
            Self::Sessions => Some(Feature::Lite),
            Self::Jobs => Some(Feature::Priorities),
        }
    }

    /// Whether MQTT sessions read it.
    pub fn is_bound(self) -> bool {
        !matches!(self, Self::Orders | Self::Table | Self::Sessions | Self::Jobs)
    }
}

/// What is known about one writer or reader.
#[derive(Default)]
pub struct Progress {
    /// When its last successful operation began.
    pub succeeded_at: Option<Duration>,
    pub last_error: String,
}

pub struct Context {
    pub seed: u64,
    pub features: Features,
    pub identities: Identities,
    began: Instant,
    began_unix_ms: i64,
    /// By protocol.
    addresses: BTreeMap<Feature, Vec<String>>,
    pub accounts: Mutex<Accounts>,
    /// The features that took effect.
    pub exercised: Mutex<Features>,
    pub progress: Mutex<BTreeMap<String, Progress>>,
    /// The time, the client (empty for the operator) and what happened.
    pub events: Mutex<Vec<(Duration, String, String)>>,
    /// The steps are over, and the clients stop causing faults.
    pub is_calm: AtomicBool,
    /// The cluster was recovered or restored.
    pub has_new_history: AtomicBool,
    /// While it is set, the readers read nothing.
    pub readers_pause: tokio::sync::watch::Sender<bool>,
    /// The topics that may have lost messages which an MQTT session was owed.
    pub topics_with_gaps: Mutex<Vec<Topic>>,
    /// One entry for each purge that has ended.
    pub purged_topics: Mutex<Vec<Topic>>,
    /// The MQTT sessions that have been offline since the start connect again.
    pub sleepers_wake: tokio::sync::watch::Sender<bool>,
    pub segments: Mutex<Segments>,
    pub evictions: Mutex<Evictions>,
    /// Counts the deletions of topics. Readers that keep offsets hold it while they work, because an operator stops
    /// such consumers before deleting their topic.
    pub deletions: RwLock<u32>,
}

impl Context {
    pub fn new(
        seed: u64,
        features: Features,
        identities: Identities,
        cluster: &Cluster,
    ) -> anyhow::Result<Self> {
        let split = |list: String| list.split([';', ',']).map(str::to_owned).collect::<Vec<_>>();
        let addresses = [
            (Feature::Grpc, split(cluster.broker_access_points())),
            (Feature::Remoting, split(cluster.remoting_nameservers())),
            (Feature::Kafka, split(cluster.kafka_bootstrap()?)),
            (Feature::Mqtt, cluster.brokers().map(|it| cluster.mqtt_address(it)).collect::<Result<_, _>>()?),
            (Feature::Http, cluster.brokers().map(|it| cluster.web_address(it)).collect::<Result<_, _>>()?),
        ];
        Ok(Self {
            seed,
            features,
            identities,
            began: Instant::now(),
            began_unix_ms: SystemClock.now().get() as i64,
            addresses: addresses.into(),
            accounts: Mutex::default(),
            exercised: Mutex::default(),
            progress: Mutex::default(),
            events: Mutex::default(),
            is_calm: AtomicBool::new(false),
            has_new_history: AtomicBool::new(false),
            readers_pause: Default::default(),
            topics_with_gaps: Mutex::default(),
            purged_topics: Mutex::default(),
            sleepers_wake: Default::default(),
            segments: Mutex::default(),
            evictions: Mutex::default(),
            deletions: RwLock::default(),
        })
    }

    pub fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Converts Unix milliseconds for the accounts. A protocol reports 0 for a time that the message lacks.
    pub fn stamps(&self, times: &[(Stamp, i64)]) -> Vec<(Stamp, i64)> {
        times.iter().filter(|(_, ms)| *ms > 0).map(|(stamp, ms)| (*stamp, ms - self.began_unix_ms)).collect()
    }

    pub fn has(&self, feature: Feature) -> bool {
        self.features.contains(&feature)
    }

    /// Like [`Self::has`], for a caller that then makes use of the feature.
    pub fn uses(&self, feature: Feature) -> bool {
        self.exercised.lock().extend(self.features.get(&feature));
        self.has(feature)
    }

    pub fn topics(&self) -> Vec<Topic> {
        let all = [
            Topic::Events,
            Topic::Orders,
            Topic::Timers,
            Topic::Payments,
            Topic::Table,
            Topic::Sessions,
            Topic::Jobs,
        ];
        all.into_iter().filter(|topic| topic.feature().is_none_or(|feature| self.has(feature))).collect()
    }

    /// Kafka's partition numbers keep a topic in its broker groups, so a removal needs topics without them.
    pub fn kafka_reads(&self, topic: Topic) -> bool {
        self.has(Feature::Kafka)
            && !matches!(topic, Topic::Sessions | Topic::Jobs)
            && (!self.has(Feature::RemoveGroup) || matches!(topic, Topic::Events | Topic::Table))
    }

    pub fn log(&self, client: &str, event: impl Into<String>) {
        self.events.lock().push((self.now(), client.to_owned(), event.into()));
    }
}

pub fn has_users(features: &Features) -> bool {
    let steps = [Feature::DisableUser, Feature::ChangePassword, Feature::DenyRule, Feature::Block];
    has_roles(features) || steps.iter().any(|it| features.contains(it))
}

/// Each user then has a role of its name, which its certificate and the group in its token have too.
pub fn has_roles(features: &Features) -> bool {
    [Feature::Roles, Feature::Tokens, Feature::Certificates].iter().any(|it| features.contains(it))
}

pub fn password(user: &str) -> String {
    format!("secret-of-the-{user}")
}

/// The identity and the random choices of one writer or reader.
pub struct Actor {
    pub context: Arc<Context>,
    /// Also its consumer group, client id or transactional id.
    pub name: String,
    pub protocol: Feature,
    pub topic: Topic,
    /// The tag that a reader selects.
    pub tag: Option<&'static str>,
    pub credentials: Option<Credentials>,
    pub dice: Dice,
    /// It causes no faults, and uses no optional feature.
    pub is_plain: bool,
}

impl Actor {
    /// Its name is `PROTOCOL-ROLE-TOPIC`.
    pub fn new(context: &Arc<Context>, protocol: Feature, role: &str, topic: Topic, user: &str) -> Self {
        let name = format!("{protocol}-{role}-{}", topic.name());
        let credentials = Credentials { access_key: user.to_owned(), secret_key: password(user) };
        context.progress.lock().insert(name.clone(), Progress::default());
        Self {
            context: Arc::clone(context),
            dice: features::dice(context.seed, &name),
            name,
            protocol,
            topic,
            tag: None,
            is_plain: false,
            credentials: has_users(&context.features).then_some(credentials),
        }
    }

    /// Returns the addresses of all brokers, beginning with a random one.
    pub fn addresses(&mut self, protocol: Feature) -> Vec<String> {
        let mut addresses = self.context.addresses[&protocol].clone();
        let first = self.dice.below(addresses.len() as u64) as usize;
        addresses.rotate_left(first);
        addresses
    }

    pub fn address(&mut self) -> String {
        self.addresses(self.protocol).swap_remove(0)
    }

    /// A new one, if the client is to use a token in place of its password.
    pub fn token(&self) -> Option<String> {
        self.context
            .identities
            .token(self.credentials.as_ref()?)
            .filter(|_| self.context.uses(Feature::Tokens))
    }

    pub fn is_calm(&self) -> bool {
        self.context.is_calm.load(Ordering::Relaxed)
    }

    /// Decides whether to use the feature this time.
    pub fn sometimes(&mut self, feature: Feature, percent: u64) -> bool {
        self.dice.below(100) < percent && !self.is_plain && !self.is_calm() && self.context.uses(feature)
    }

    pub fn log(&self, event: impl Into<String>) {
        self.context.log(&self.name, event);
    }

    pub fn succeeded(&self, began: Duration) {
        self.context.progress.lock().entry(self.name.clone()).or_default().succeeded_at = Some(began);
    }

    pub fn failed(&self, error: &anyhow::Error) {
        self.log(format!("error: {error:#}"));
        let error = format!("at {:.1?}: {error:#}", self.context.now());
        self.context.progress.lock().entry(self.name.clone()).or_default().last_error = error;
    }
}
