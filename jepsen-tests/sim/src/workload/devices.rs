//! Devices, each together with the node that serves its connection. Their connections break after any request, and
//! before its response. The publishers then continue as the protocol says, and the subscriber continues where the
//! leader says that its session is.

use ledgermq_common::devices::{
    Bindings, DeviceMessage, NEVER_EXPIRES, Owner, Progress, Qos, SessionState, Stream, Subscription,
};
use ledgermq_common::message::MessageType;
use ledgermq_common::subjects::DEFAULT_TOPIC;
use ledgermq_edge::mqtt::wire;
use ledgermq_edge::request::CreateTopic;
use ledgermq_proto::forward::device_reply::Kind as Reply;
use ledgermq_proto::forward::device_request::{self as request, Kind};
use ledgermq_proto::forward::{DeviceReply, DeviceRequest, device};

use super::sending::topic_named;
use super::*;

const PUBLISHERS: u64 = 2;
const MESSAGES_MAX: u32 = 150;
/// How often a connection breaks after a request.
const BREAK_SHARE: f64 = 0.12;
/// A takeover may wait two seconds for the connection before.
const PATIENCE: Duration = Duration::from_millis(2_500);

struct Device {
    client: Client,
    owner: Owner,
    connections: u64,
    has_will: bool,
    /// Of its connection; 0 while it has none.
    epoch: u64,
    sequence: u64,
}

impl Workload {
    pub(super) async fn run_devices(self) {
        while self.oracle.feature_level() < features::DEVICE_SESSIONS && !self.stage.is_healed() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        if self.oracle.feature_level() >= features::DEVICE_SESSIONS {
            let mut subscriber = self.device(0);
            let bindings = subscriber.bind().await;
            let mut state = subscriber.subscribe(&bindings).await;
            let publishers: Vec<_> =
                (1..=PUBLISHERS).map(|it| tokio::spawn(self.clone().publish(it))).collect();
            loop {
                let is_last = publishers.iter().all(tokio::task::JoinHandle::is_finished);
                subscriber.catch_up(&bindings, &mut state).await;
                if is_last {
                    break;
                }
                subscriber.client.pause(150).await;
            }
            for publisher in publishers {
                publisher.await.expect("a device does not panic");
            }
            subscriber.disconnect(false).await;
        }
        self.stage.devices_are_done.store(true, Ordering::SeqCst);
    }

    fn device(&self, number: u64) -> Device {
        let client = Client { patience: PATIENCE, ..self.client(&format!("device {number}"), 900 + number) };
        let owner = Owner { node: number, run: 0 };
        Device { client, owner, connections: 0, has_will: number > 0, epoch: 0, sequence: 0 }
    }

    async fn publish(self, publisher: u64) {
        let mut device = self.device(publisher);
        let mut earlier = Vec::new();
        for number in (0..MESSAGES_MAX).take_while(|_| !self.stage.is_healed()) {
            let random = &mut device.client.random;
            let packet_id = random.random_range(0..3);
            let message = DeviceMessage {
                subject: format!("plant/{}", random.random_range(0..4)),
                payload: format!("message {number} of device {publisher}").into(),
                qos: if packet_id == 0 { Qos::AtLeastOnce } else { Qos::ExactlyOnce },
                retain: random.random_bool(0.2),
                ..DeviceMessage::default()
            };
            earlier.push(device.publish(Some(message), packet_id).await);
            if packet_id != 0 {
                earlier.push(device.publish(None, packet_id).await);
            }
            if device.client.random.random_bool(AGAIN_SHARE) {
                // A copy that the network has delayed.
                let recent = earlier.len().saturating_sub(4);
                let copy = earlier[device.client.random.random_range(recent..earlier.len())].clone();
                device.call(Kind::Publish(copy)).await;
            }
            device.client.pause(60).await;
        }
        device.connect().await;
        device.disconnect(false).await;
    }
}

impl Device {
    /// Repeats the request until a leader has executed it.
    async fn call(&mut self, kind: Kind) -> Reply {
        let request = GroupRequest::Device(DeviceRequest { kind: Some(kind) });
        // What a replaced leader says that has not seen the feature level, the topic or the last connection.
        let is_stale =
            |code| matches!(code, Code::PreconditionFailed | Code::TopicNotFound | Code::HaNotAvailable);
        loop {
            match self.client.insist(&request).await {
                GroupResponse::Device(DeviceReply { kind: Some(reply) }) => return reply,
                GroupResponse::Refused(refused) if is_stale(refused.code) => {
                    self.client.turn_away(None).await
                }
                other => self.give_up(&other).await,
            }
        }
    }

    async fn give_up<T>(&self, response: &impl std::fmt::Debug) -> T {
        self.client.oracle.violate(format_args!("{} did not expect {response:?}", self.client.who));
        std::future::pending().await
    }

    async fn bind(&mut self) -> Bindings {
        let create =
            CreateTopic { name: topic_named(DEFAULT_TOPIC), queues: 2, message_type: MessageType::Normal };
        self.client.insist(&GroupRequest::CreateTopic(create)).await;
        let bind = request::Bind { topic: DEFAULT_TOPIC.to_owned(), parts: self.queues().await };
        match self.call(Kind::Bind(bind)).await {
            Reply::Bindings(bindings) => wire::read_bindings(bindings),
            other => self.give_up(&other).await,
        }
    }

    /// They include everything that was committed before the call.
    async fn queues(&mut self) -> Vec<device::TopicQueues> {
        let describe = request::DescribeQueues { topics: vec![DEFAULT_TOPIC.to_owned()] };
        match self.call(Kind::DescribeQueues(describe)).await {
            Reply::Queues(queues) if queues.topics.len() == 1 => queues.topics,
            other => self.give_up(&other).await,
        }
    }

    async fn connect(&mut self) -> SessionState {
        self.connections += 1;
        let will = self.has_will.then(|| DeviceMessage {
            subject: "status".to_owned(),
            payload: format!("will {} of {}", self.connections, self.client.who).into(),
            ..DeviceMessage::default()
        });
        let connect = request::Connect {
            owner: Some(wire::write_owner(self.owner)),
            number: self.connections,
            expiry_s: NEVER_EXPIRES,
            will: will.map(wire::write_message),
            ..request::Connect::default()
        };
        match self.call(Kind::Connect(connect)).await {
            Reply::Connected(connected) if connected.is_resumed || self.connections == 1 => {
                (self.epoch, self.sequence) = (connected.epoch, 0);
                self.client.oracle.event(&self.client.who, format_args!("has epoch {}", self.epoch));
                SessionState {
                    subscriptions: connected.subscriptions.into_iter().map(wire::read_subscription).collect(),
                    progress: wire::read_progress(connected.progress.unwrap_or_default()),
                    ..SessionState::default()
                }
            }
            // The leader has found the connection lost before this retry.
            Reply::Fenced(_) => Box::pin(self.connect()).await,
            other => self.give_up(&other).await,
        }
    }

    async fn disconnect(&mut self, publishes_will: bool) {
        let epoch = std::mem::take(&mut self.epoch);
        self.call(Kind::Disconnect(request::Disconnect { epoch, publishes_will, ..Default::default() }))
            .await;
    }

    /// Sometimes ends the connection in one of the ways that it can end. Returns whether it did.
    async fn breaks(&mut self) -> bool {
        if !self.client.random.random_bool(BREAK_SHARE) {
            return false;
        }
        match self.client.random.random_range(0..10) {
            // Its node has not noticed.
            0 => {}
            1..=4 => self.owner.run += 1,
            way => self.disconnect(way < 8).await,
        }
        self.epoch = 0;
        self.client.pause(60).await;
        true
    }

    /// Publishes a message, or releases the packet id, until the device has the response. Returns the last request.
    async fn publish(&mut self, message: Option<DeviceMessage>, packet_id: u32) -> request::Publish {
        let oracle = self.client.oracle.clone();
        let mut is_first = true;
        loop {
            if self.epoch == 0 {
                self.connect().await;
            }
            self.sequence += 1;
            let mut publish =
                request::Publish { epoch: self.epoch, sequence: self.sequence, ..Default::default() };
            match &message {
                Some(message) => {
                    if std::mem::take(&mut is_first) || packet_id == 0 {
                        oracle.with_devices(|devices| devices.allow_copy(&message.payload));
                    }
                    (publish.messages, publish.packet_ids) =
                        (vec![wire::write_message(message.clone())], vec![packet_id]);
                }
                None => publish.releases.push(packet_id),
            }
            match self.call(Kind::Publish(publish.clone())).await {
                Reply::Published(published) if published.not_stored.is_empty() => {
                    if let Some(message) = &message {
                        oracle.with_devices(|devices| devices.acknowledged(&message.payload));
                    }
                    if !self.breaks().await {
                        return publish;
                    }
                }
                Reply::Fenced(_) => self.epoch = 0,
                other => self.give_up(&other).await,
            }
        }
    }

    /// Connects and subscribes, as most clients do after every connect.
    async fn subscribe(&mut self, bindings: &Bindings) -> SessionState {
        loop {
            let state = self.connect().await;
            let wanted = Subscription { filter: "#".to_owned(), ..Subscription::default() };
            let subscribe = request::Subscribe {
                epoch: self.epoch,
                sequence: 1,
                subscriptions: vec![wire::write_subscription(wanted)],
                bindings_version: bindings.version,
                ..request::Subscribe::default()
            };
            match self.call(Kind::Subscribe(subscribe)).await {
                Reply::Subscribed(made) => {
                    let subscriptions = made.subscriptions.into_iter().map(wire::read_subscription).collect();
                    return SessionState { subscriptions, ..state };
                }
                Reply::Fenced(_) => {}
                other => self.give_up(&other).await,
            }
        }
    }

    /// Reads the streams to their present ends. Everything that was committed before must have arrived then.
    async fn catch_up(&mut self, bindings: &Bindings, state: &mut SessionState) {
        let oracle = self.client.oracle.clone();
        let owed = oracle.with_devices(|devices| devices.unread());
        let ends = self.queues().await.remove(0).ends;
        for stream in bindings.streams() {
            while let Some(from) = state.position(stream).filter(|from| *from < ends[stream.queue as usize]) {
                if self.breaks().await || self.epoch == 0 {
                    *state = self.subscribe(bindings).await;
                    continue;
                }
                state.progress.cursors.insert(stream.id, self.read(stream, from).await);
                if self.client.random.random_bool(0.5) {
                    self.report(state.progress.clone()).await;
                }
            }
        }
        for (payload, copies) in owed {
            if oracle.with_devices(|devices| devices.copies_read(&payload)) < copies {
                oracle.violate(format_args!("the subscriber has read up to {ends:?}, and lacks {payload:?}"));
            }
        }
    }

    /// Returns the offset at which the stream continues.
    async fn read(&mut self, stream: &Stream, from: u64) -> u64 {
        let filters = ["plant/+", "status"].map(str::to_owned);
        let read = request::Read {
            topic_id: stream.topic_id,
            queue: stream.queue,
            from,
            filters: if self.client.random.random_bool(0.5) { filters.into() } else { Vec::new() },
            messages_max: self.client.random.random_range(1..20),
            poll_ms: 0,
        };
        let page = match self.call(Kind::Read(read)).await {
            Reply::Page(page) => page,
            other => self.give_up(&other).await,
        };
        for entry in page.entries {
            let (at, payload) = ((stream.id, entry.offset), entry.message.unwrap_or_default().payload);
            if let Err(what) = self.client.oracle.with_devices(|devices| devices.read(at, &payload)) {
                self.client.oracle.violate(what);
            }
        }
        if page.next <= from {
            // A replaced leader has not seen the rest.
            self.client.turn_away(None).await;
        }
        page.next
    }

    async fn report(&mut self, progress: Progress) {
        self.sequence += 1;
        let (epoch, sequence, progress) = (self.epoch, self.sequence, Some(wire::write_progress(progress)));
        let sessions = vec![request::report::Session { epoch, sequence, progress }];
        match self.call(Kind::Report(request::Report { sessions })).await {
            Reply::Reported(reported) if reported.fenced.is_empty() => {}
            Reply::Reported(_) => self.epoch = 0,
            other => self.give_up(&other).await,
        }
    }
}
