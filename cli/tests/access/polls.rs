//! Access ends while a poll or a stream waits, and no message is lost by it.
//!
//! Each way to lose access has a principal and a topic. Each way to wait has a reader of that topic on the leader and
//! one on a follower, each in its own consumer group or session. A reader gets a first message, does not acknowledge
//! it, and waits. Then access ends, and a second message is sent. The reader must be rejected without getting it, and
//! its successor must get both.

use std::cell::RefCell;
use std::panic::AssertUnwindSafe;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use ledgermq::cluster::Member;
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_mqtt::Qos;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::admin_client::AdminClient;
use ledgermq_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use ledgermq_proto::rocketmq::{self as pb, pull_message_response, receive_message_response};
use ledgermq_remoting::codes::request;
use tokio::sync::Mutex;

use crate::caller::{Answer, Caller, Credential, lost};
use crate::cluster::PATIENCE;
use crate::messaging::{named, verdict};
use crate::principals::{ENDINGS, Ending, Kind, Site};
use crate::{kafka, mqtt, remoting, web};

const FIRST: &str = "sent-before";
const SECOND: &str = "sent-after";
/// The longest that every protocol allows.
const WAIT_S: i32 = 20;
/// The shortest that every protocol allows.
const LEASE_S: i32 = 10;
/// Of a credential that is to expire while its reader waits.
const SHORT_LIFETIME_S: u64 = 6;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    GrpcReceive,
    GrpcPull,
    RemotingPull,
    RemotingPop,
    KafkaFetch,
    MqttSubscription,
    MqttShare,
    HttpReceive,
    HttpStream,
    HttpEvents,
}

impl Way {
    const ALL: [Self; 10] = [
        Self::GrpcReceive,
        Self::GrpcPull,
        Self::RemotingPull,
        Self::RemotingPop,
        Self::KafkaFetch,
        Self::MqttSubscription,
        Self::MqttShare,
        Self::HttpReceive,
        Self::HttpStream,
        Self::HttpEvents,
    ];

    /// Its key in `[listen]`.
    fn port(self) -> &'static str {
        match self {
            Self::GrpcReceive | Self::GrpcPull => "client",
            Self::RemotingPull | Self::RemotingPop => "remoting",
            Self::KafkaFetch => "kafka",
            Self::MqttSubscription | Self::MqttShare => "mqtt",
            Self::HttpReceive | Self::HttpStream | Self::HttpEvents => "web",
        }
    }

    fn has(self, kind: Kind, ending: Ending) -> bool {
        match self {
            Self::RemotingPull | Self::RemotingPop => kind != Kind::Token,
            // A session stays connected, and skips the messages that it may not receive.
            Self::MqttSubscription | Self::MqttShare => ending != Ending::LossOfRules,
            _ => true,
        }
    }
}

struct Reader {
    way: Way,
    caller: Caller,
    topic: String,
    /// Also the client id of MQTT.
    group: String,
    /// All responses, as text.
    seen: RefCell<String>,
    /// When it was rejected, and why.
    ended: RefCell<Option<(Instant, String)>>,
}

impl Reader {
    fn new(site: &Site, way: Way, member: Member, credential: &Credential) -> Self {
        let caller = Caller::new(&site.secured.setting(member, "listen", way.port()), credential);
        let (topic, group) = (credential.name.clone(), format!("{}-{way:?}-{member}", credential.name));
        Self { way, caller, topic, group, seen: RefCell::default(), ended: RefCell::default() }
    }

    fn has(&self, message: &str) -> bool {
        self.seen.borrow().contains(message)
    }

    fn note(&self, response: impl std::fmt::Debug) {
        self.seen.borrow_mut().push_str(&format!("{response:?}\n"));
    }

    fn offset(&self) -> i64 {
        i64::from(self.has(FIRST)) + i64::from(self.has(SECOND))
    }

    /// Polls until it is rejected.
    async fn run(&self) {
        let why = loop {
            let offset = self.offset();
            match self.poll().await {
                Err(why) if why.starts_with(web::SERVER_ERROR) => self.note(why),
                Err(why) => break why,
                Ok(()) if self.offset() == offset => tokio::time::sleep(Duration::from_millis(20)).await,
                Ok(()) => {}
            }
        };
        *self.ended.borrow_mut() = Some((Instant::now(), why));
    }

    async fn poll(&self) -> Answer {
        let (caller, topic, group) = (&self.caller, self.topic.as_str(), self.group.as_str());
        let of_group = format!("/v1/topics/{topic}/groups/{group}");
        let (method, path) = match self.way {
            Way::GrpcReceive | Way::GrpcPull => return self.poll_grpc().await,
            Way::RemotingPull | Way::RemotingPop => return self.poll_remoting().await,
            Way::KafkaFetch => {
                let fetch = kafka::fetch(topic, self.offset(), WAIT_S * 1_000);
                return kafka::call(caller, &fetch).await.map(|response| self.note(response));
            }
            Way::MqttSubscription | Way::MqttShare => {
                let mut wire = mqtt::in_session(caller, group).await?;
                return mqtt::read(&mut wire).await.map(|packet| self.note(packet));
            }
            Way::HttpReceive => {
                ("POST", format!("{of_group}/receive?wait_ms={WAIT_S}000&invisible_ms={LEASE_S}000"))
            }
            Way::HttpStream => ("POST", format!("{of_group}/stream?invisible_ms={LEASE_S}000")),
            Way::HttpEvents => ("GET", format!("/v1/topics/{topic}/events?from=beginning")),
        };
        let body = web::call(caller, method, &path, "").await?;
        web::read(body, |chunk| self.seen.borrow_mut().push_str(&String::from_utf8_lossy(chunk))).await
    }

    async fn poll_grpc(&self) -> Answer {
        let seconds = |seconds: i32| Some(prost_types::Duration { seconds: seconds.into(), nanos: 0 });
        let broker = Some(pb::Broker { name: "group-1".to_owned(), ..Default::default() });
        let message_queue =
            Some(pb::MessageQueue { topic: named(&self.topic), broker, ..Default::default() });
        let (group, long_polling_timeout) = (named(&self.group), seconds(WAIT_S));
        let (mut client, mut status) = (MessagingServiceClient::new(self.caller.channel().await?), None);
        if self.way == Way::GrpcPull {
            let request = pb::PullMessageRequest {
                group,
                message_queue,
                offset: self.offset(),
                batch_size: 1,
                long_polling_timeout,
                filter_expression: None,
            };
            let mut items =
                client.pull_message(self.caller.request(request)).await.map_err(lost)?.into_inner();
            while let Some(item) = items.message().await.map_err(lost)? {
                self.note(&item);
                if let Some(pull_message_response::Content::Status(of)) = item.content {
                    status = Some(of);
                }
            }
        } else {
            let request = pb::ReceiveMessageRequest {
                group,
                message_queue,
                batch_size: 1,
                invisible_duration: seconds(LEASE_S),
                long_polling_timeout,
                ..Default::default()
            };
            let mut items =
                client.receive_message(self.caller.request(request)).await.map_err(lost)?.into_inner();
            while let Some(item) = items.message().await.map_err(lost)? {
                self.note(&item);
                if let Some(receive_message_response::Content::Status(of)) = item.content {
                    status = Some(of);
                }
            }
        }
        verdict(status)
    }

    async fn poll_remoting(&self) -> Answer {
        let (wait, lease) = (format!("{WAIT_S}000"), format!("{LEASE_S}000"));
        let (offset, now) = (self.offset().to_string(), SystemClock.now().get().to_string());
        let fields: &[(&str, &str)] = &[
            ("consumerGroup", self.group.as_str()),
            ("topic", &self.topic),
            ("queueId", "0"),
            ("maxMsgNums", "1"),
            ("queueOffset", &offset),
            // It waits, and has its subscription.
            ("sysFlag", "6"),
            ("subscription", "*"),
            ("subVersion", "0"),
            ("commitOffset", "0"),
            ("suspendTimeoutMillis", &wait),
            ("pollTime", &wait),
            ("invisibleTime", &lease),
            ("bornTime", &now),
            ("initMode", "0"),
        ];
        let code = if self.way == Way::RemotingPull { request::PULL_MESSAGE } else { request::POP_MESSAGE };
        let response = remoting::call(&self.caller, code, fields, "").await?;
        self.note((response.code, response.remark, response.body));
        Ok(())
    }
}

/// Waits until something holds for every reader.
async fn until_all(readers: &[Reader], what: &str, holds: impl Fn(&Reader) -> bool) {
    let deadline = Instant::now() + PATIENCE;
    let describe = |Reader { group, seen, ended, .. }: &Reader| {
        format!("{group}: {:?} after {:.400}\n", ended.borrow(), seen.borrow())
    };
    while !readers.iter().all(&holds) {
        let late = || String::from_iter(readers.iter().filter(|reader| !holds(reader)).map(describe));
        assert!(Instant::now() < deadline, "waited in vain {what}:\n{}", late());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Waits until every broker accepts, or rejects, the credential on a new connection.
async fn until_known(site: &Site, credential: &Credential, has_access: bool) {
    for member in site.secured.cluster.brokers() {
        let is_accepted = async || {
            let caller = Caller::new(&site.secured.cluster.access_point(member).unwrap(), credential);
            let Ok(channel) = caller.channel().await else { return false };
            AdminClient::new(channel)
                .list_topics(caller.request(wire::ListTopicsRequest::default()))
                .await
                .is_ok()
        };
        let what = format!("{member} to say {has_access} to {}", credential.principal());
        site.secured.until(&what, async || is_accepted().await == has_access).await;
    }
}

/// Returns how long each reader went on after its access was ended.
async fn check(
    site: &Site,
    turn: &Mutex<()>,
    members: [Member; 2],
    kind: Kind,
    ending: Ending,
    lasting: &Credential,
) -> Vec<(Way, Duration)> {
    let ways = Way::ALL.into_iter().filter(|way| way.has(kind, ending));
    let places = Vec::from_iter(ways.flat_map(|way| members.map(|member| (way, member))));
    let readers_with = |credential: &Credential| {
        Vec::from_iter(places.iter().map(|&(way, member)| Reader::new(site, way, member, credential)))
    };
    let name = format!("{}/news", lasting.name);
    let send = async |payload| {
        let root = Caller::new(&site.secured.cluster.mqtt_address(members[0]).unwrap(), &Credential::root());
        mqtt::call(root, mqtt::publish(&name, payload, Qos::AtLeastOnce)).await.unwrap();
    };
    // The cases take turns, except while they wait for the clock, so that they do not slow each other down.
    let mut own_turn = Some(turn.lock().await);
    until_known(site, lasting, true).await;
    for reader in readers_with(lasting) {
        let filter = match reader.way {
            Way::MqttSubscription => name.clone(),
            Way::MqttShare => format!("$share/{}/{name}", reader.group),
            _ => continue,
        };
        let mut wire = mqtt::in_session(&reader.caller, &reader.group).await.unwrap();
        mqtt::exchange(&mut wire, &mqtt::subscribe(&filter)).await.unwrap();
    }
    send(FIRST).await;

    let credential = match ending {
        Ending::Expiry => site.expiring(kind, &lasting.name, SHORT_LIFETIME_S),
        _ => lasting.clone(),
    };
    let readers = readers_with(&credential);
    let has_ended = |reader: &Reader| reader.ended.borrow().is_some();
    let end_access = async {
        // On a busy machine, a short credential may expire first.
        let is_waiting = |reader: &Reader| reader.has(FIRST) || ending == Ending::Expiry && has_ended(reader);
        until_all(&readers, "for the first message", is_waiting).await;
        if ending == Ending::Expiry {
            own_turn.take();
        }
        let began = site.end(&credential, ending).await.or(credential.expires).unwrap();
        until_known(site, &credential, false).await;
        // A node looks for connections with an invalid certificate only once a second.
        if kind == Kind::Certificate && matches!(ending, Ending::Expiry | Ending::RevocationList) {
            until_all(&readers, "for the end of its connection", has_ended).await;
        }
        send(SECOND).await;
        until_all(&readers, "to be rejected", has_ended).await;
        began
    };
    let (began, _) = tokio::join!(end_access, join_all(readers.iter().map(Reader::run)));
    let delays = readers.into_iter().map(|reader| {
        assert!(!reader.has(SECOND), "{} got a message after its access had ended", reader.group);
        let (at, why) = reader.ended.take().unwrap();
        let delay = at
            .checked_duration_since(began)
            .unwrap_or_else(|| panic!("{} was rejected early: {why}", reader.group));
        (reader.way, delay)
    });
    let delays = delays.collect();

    let restored = site.restore(kind, &credential, ending).await;
    until_known(site, &restored, true).await;
    let successors = readers_with(&restored);
    drop(own_turn);
    join_all(successors.chunks(1).map(|one| async move {
        tokio::select! {
            () = until_all(one, "for both messages", |reader| reader.offset() == 2) => {}
            () = one[0].run() => panic!("the successor in {} is rejected: {:?}", one[0].group, one[0].ended),
        }
    }))
    .await;
    delays
}

/// Returns the longest time for which a reader went on after its access was ended.
async fn check_all() -> Duration {
    let site = Site::start(|_| {}).await;
    let root = &site.secured.root;
    let mut principals = Vec::new();
    for (kind, ending) in ENDINGS {
        let credential = site.enrol_for(kind, ending).await;
        let topic =
            wire::CreateTopicRequest { name: credential.name.clone(), queues: 1, ..Default::default() };
        root.create_topic(topic).await.unwrap();
        root.bind_device_topic(wire::BindDeviceTopicRequest { topic: credential.name.clone() })
            .await
            .unwrap();
        principals.push((kind, ending, credential));
    }
    let leader = root.cluster_status(wire::ClusterStatusRequest {}).await.unwrap().groups[0].leader;
    let members = [Member::Broker(leader), Member::Broker(leader % 3 + 1)];
    let turn = Mutex::new(());
    let checked = principals.iter().map(async |(kind, ending, credential)| {
        let delays = check(&site, &turn, members, *kind, *ending, credential).await;
        let (way, slowest) = delays.into_iter().max_by_key(|(_, delay)| *delay).unwrap();
        println!(
            "{kind:?}, {ending:?}: every reader was rejected within {slowest:.0?}; the last was {way:?}"
        );
        slowest
    });
    // One failure does not hide the others.
    let outcomes = join_all(checked.map(|case| AssertUnwindSafe(case).catch_unwind())).await;
    outcomes.into_iter().map(|outcome| outcome.expect("a case has failed, see above")).max().unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_reader_gets_nothing_after_its_access_ends_and_its_successor_gets_everything() {
    check_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_reader_is_rejected_within_five_seconds() {
    let slowest = check_all().await;
    assert!(slowest < Duration::from_secs(5), "{slowest:?}");
}
