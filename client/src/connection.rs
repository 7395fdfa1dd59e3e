//! HTTP/2 connections to the access points: dialled when first needed, shared by all callers, and
//! replaced when they close.
//!
//! tonic's own channel would retry a dead address while another is alive.
//!
//! A name is resolved for each dial, and has as many access points as it has had addresses of one family.
//!
//! | Failure | What happens |
//! |---|---|
//! | connection refused, reset, GOAWAY | the next caller dials; [`Connections::turn_away`] moves all to the next access point |
//! | host gone silently | HTTP/2 pings end the connection ([`crate::transport`]) |
//! | process stopped | requests time out one by one; the first to do so turns all others away |

use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use rustls::pki_types::ServerName;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;
use tokio_util::either::Either;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};

use crate::access_point::{ACCESS_POINTS_MAX, AccessPoint, AccessPoints};
use crate::error::{TlsSetupError, UnreachableAccessPoint};
use crate::hedging::Hedging;
use crate::monitor::{ConnectionEvent, Counters, Monitor};
use crate::options::ClientOptions;
use crate::retry::{Line, REQUESTS_IN_FLIGHT_MAX};
use crate::tls::{self, Identity};
use crate::token::BearerToken;
use crate::transport::LiveConnection;

pub(crate) struct Connections {
    /// Only grows, so a number keeps its meaning.
    points: RwLock<Vec<Arc<Point>>>,
    sessions: AtomicUsize,
    began: Instant,
    preferred: AtomicUsize,
    next_lane: AtomicUsize,
    sends_room: Semaphore,
    others_room: Semaphore,
    hedging: Hedging,
    tls: Option<Arc<rustls::ClientConfig>>,
    token: Option<BearerToken>,
    allows_kafka_names: AtomicBool,
    connect_timeout: Duration,
    monitor: Arc<Monitor>,
}

/// The place of a request that is under way.
pub(crate) struct Room<'c> {
    _permit: Option<SemaphorePermit<'c>>,
}

struct Point {
    address: AccessPoint,
    /// The address that was dialled last.
    resolved: Mutex<Option<SocketAddr>>,
    lanes: Vec<Lane>,
    /// When it answered last, in microseconds from `began` on.
    answered_at_us: AtomicU64,
}

/// A place for one connection.
#[derive(Default)]
struct Lane {
    live: Mutex<Option<LiveConnection>>,
    /// Held while dialling, so that a crowd of callers makes one connection, or shares one failure.
    dialling: tokio::sync::Mutex<Option<(Instant, UnreachableAccessPoint)>>,
}

impl Connections {
    pub fn new(
        points: &AccessPoints,
        options: &ClientOptions,
        identity: Option<&Identity>,
        monitor: Arc<Monitor>,
    ) -> Result<Self, TlsSetupError> {
        let lanes = options.connections_per_access_point.max(1);
        Ok(Self {
            points: RwLock::new(points.iter().map(|address| Point::new(address, lanes)).collect()),
            sessions: AtomicUsize::new(0),
            began: Instant::now(),
            preferred: AtomicUsize::new(0),
            next_lane: AtomicUsize::new(0),
            sends_room: Semaphore::new(REQUESTS_IN_FLIGHT_MAX),
            others_room: Semaphore::new(REQUESTS_IN_FLIGHT_MAX),
            hedging: Hedging::default(),
            tls: tls::client_config(&options.tls, identity)?,
            token: None,
            allows_kafka_names: AtomicBool::new(false),
            connect_timeout: options.connect_timeout,
            monitor,
        })
    }

    pub fn with_token(self, token: Option<BearerToken>) -> Self {
        Self { token, ..self }
    }

    pub fn allow_kafka_names(&self) {
        self.allows_kafka_names.store(true, Ordering::Relaxed);
    }

    pub fn add_name_rules(&self, headers: &mut MetadataMap) {
        if self.allows_kafka_names.load(Ordering::Relaxed) {
            headers.insert(ledgermq_proto::KAFKA_NAMES_HEADER, AsciiMetadataValue::from_static("1"));
        }
    }

    pub fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    pub fn counters(&self) -> &Counters {
        &self.monitor.counters
    }

    pub fn access_points(&self) -> usize {
        self.points.read().len()
    }

    /// Numbers the sessions of the client, from 1.
    pub fn next_session(&self) -> usize {
        self.sessions.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// The number of the access point that requests go to now.
    pub fn preferred(&self) -> usize {
        self.preferred.load(Ordering::Relaxed)
    }

    /// Makes the next access point the preferred one, unless another caller did so already.
    pub fn turn_away(&self, from: usize) {
        let next = (from + 1) % self.access_points();
        let turned = self.preferred.compare_exchange(from, next, Ordering::Relaxed, Ordering::Relaxed);
        if turned.is_ok() && next != from {
            let (from, to) = (self.point(from).address.clone(), self.point(next).address.clone());
            self.monitor.report(ConnectionEvent::Switched { from, to });
        }
    }

    /// The access point of this number answered a request.
    pub fn answered(&self, point: usize) {
        let at = self.us_since_began(Instant::now());
        self.point(point).answered_at_us.fetch_max(at, Ordering::Relaxed);
    }

    pub fn answered_since(&self, point: usize, since: Instant) -> bool {
        self.point(point).answered_at_us.load(Ordering::Relaxed) > self.us_since_began(since)
    }

    /// Numbers beyond the last begin with the first again.
    fn point(&self, number: usize) -> Arc<Point> {
        let points = self.points.read();
        Arc::clone(&points[number % points.len()])
    }

    fn us_since_began(&self, at: Instant) -> u64 {
        u64::try_from(at.saturating_duration_since(self.began).as_micros()).unwrap_or(u64::MAX)
    }

    pub fn hedging(&self) -> &Hedging {
        &self.hedging
    }

    /// Room for one more request of the line, in turn, as long as what is returned lives; `None` if its
    /// turn does not come by then. Where there is room, it is never too late.
    pub async fn room(&self, line: Line, by: Instant) -> Option<Room<'_>> {
        let room = match line {
            Line::None => return Some(Room { _permit: None }),
            Line::Sends => &self.sends_room,
            Line::Others => &self.others_room,
        };
        let permit = tokio::time::timeout_at(by, room.acquire()).await.ok()?;
        Some(Room { _permit: Some(permit.expect("the room is never closed")) })
    }

    /// Forgets the connections to an access point that does not answer; requests in flight on them
    /// still end by themselves.
    pub fn forget(&self, point: usize) {
        for lane in &self.point(point).lanes {
            lane.live.lock().take();
        }
    }

    pub async fn get_by(
        &self,
        point: usize,
        deadline: Instant,
    ) -> Result<LiveConnection, UnreachableAccessPoint> {
        tokio::time::timeout_at(deadline, self.get(point)).await.unwrap_or_else(|_| {
            let access_point = self.point(point).address.to_string();
            Err(UnreachableAccessPoint {
                access_point,
                reason: "connect timed out at the deadline".to_owned(),
            })
        })
    }

    pub async fn get(&self, point: usize) -> Result<LiveConnection, UnreachableAccessPoint> {
        let point = self.point(point);
        let lane = &point.lanes[self.next_lane.fetch_add(1, Ordering::Relaxed) % point.lanes.len()];
        if let Some(live) = lane.open() {
            return Ok(live);
        }
        self.open_boxed(&point, lane).await
    }

    /// Boxed, so that a request does not carry the state of a TLS handshake, and callers do not compile HTTP/2 again.
    fn open_boxed<'a>(
        &'a self,
        point: &'a Point,
        lane: &'a Lane,
    ) -> Pin<Box<dyn Future<Output = Result<LiveConnection, UnreachableAccessPoint>> + Send + Sync + 'a>>
    {
        Box::pin(self.open(point, lane))
    }

    async fn open(&self, point: &Point, lane: &Lane) -> Result<LiveConnection, UnreachableAccessPoint> {
        let asked_at = Instant::now();
        let mut last_failure = lane.dialling.lock().await;
        if let Some(live) = lane.open() {
            return Ok(live);
        }
        if let Some((_, failure)) = last_failure.as_ref().filter(|(failed_at, _)| *failed_at > asked_at) {
            return Err(failure.clone());
        }
        let unreachable = |reason: String| {
            let access_point = point.address.clone();
            self.monitor.report(ConnectionEvent::ConnectFailed { access_point, reason: reason.clone() });
            UnreachableAccessPoint { access_point: point.address.to_string(), reason }
        };
        let live = tokio::time::timeout(self.connect_timeout, self.dial(point))
            .await
            .unwrap_or_else(|_| {
                Err(format!("connect timed out after {} ms", self.connect_timeout.as_millis()))
            })
            .map_err(unreachable)
            .inspect_err(|failure| *last_failure = Some((Instant::now(), failure.clone())))?;
        *lane.live.lock() = Some(live.clone());
        Ok(live)
    }

    /// Adds access points for the further addresses of a name, and connects to the first address that accepts. Those
    /// that the name's other access points use come last, and before them the one that this access point has lost.
    async fn connect(&self, point: &Point, mut addresses: Vec<SocketAddr>) -> std::io::Result<TcpStream> {
        {
            let mut points = self.points.write();
            let of_name = points.iter().filter(|other| other.address == point.address);
            let used: Vec<_> = of_name.map(|other| *other.resolved.lock()).collect();
            // A node may have one address of each family.
            let v4 = addresses.iter().filter(|address| address.is_ipv4()).count();
            let missing = v4.max(addresses.len() - v4).saturating_sub(used.len());
            let count = (points.len() + missing).min(ACCESS_POINTS_MAX);
            points.resize_with(count, || Point::new(&point.address, point.lanes.len()));
            let own = *point.resolved.lock();
            let is_connected = point.lanes.iter().any(|lane| lane.open().is_some());
            addresses.sort_by_key(|address| match Some(*address) {
                address if address == own && is_connected => 0,
                address if !used.contains(&address) => 1,
                address if address == own => 2,
                _ => 3,
            });
        }
        let mut failure = std::io::Error::other("the name has no address");
        for address in addresses {
            *point.resolved.lock() = Some(address);
            match TcpStream::connect(address).await {
                Ok(tcp) => return Ok(tcp),
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn dial(&self, point: &Point) -> Result<LiveConnection, String> {
        let address = &point.address;
        let resolved = tokio::net::lookup_host((address.host.as_str(), address.port)).await;
        let resolved = resolved.map_err(|error| error.to_string())?.collect();
        let tcp = self.connect(point, resolved).await.map_err(|error| error.to_string())?;
        // A request is one small write; waiting to fill a packet would cost a round trip.
        tcp.set_nodelay(true).map_err(|error| error.to_string())?;
        let Some(config) = &self.tls else {
            return handshake(Either::Left(tcp), "http", address, self).await;
        };
        let name = ServerName::try_from(address.host.clone()).map_err(|error| error.to_string())?;
        let stream = tokio_rustls::TlsConnector::from(config.clone())
            .connect(name, tcp)
            .await
            .map_err(|error| format!("TLS handshake: {error}"))?;
        handshake(Either::Right(Box::new(stream)), "https", address, self).await
    }
}

impl Point {
    fn new(address: &AccessPoint, lanes: usize) -> Arc<Self> {
        Arc::new(Self {
            address: address.clone(),
            resolved: Mutex::new(None),
            lanes: std::iter::repeat_with(Lane::default).take(lanes).collect(),
            answered_at_us: AtomicU64::new(0),
        })
    }
}

impl Lane {
    fn open(&self) -> Option<LiveConnection> {
        self.live.lock().as_ref().filter(|live| !live.is_closed()).cloned()
    }
}

/// Takes one stream type, so that HTTP/2 is compiled once.
async fn handshake(
    stream: Either<TcpStream, Box<tokio_rustls::client::TlsStream<TcpStream>>>,
    scheme: &str,
    address: &AccessPoint,
    Connections { monitor, token, .. }: &Connections,
) -> Result<LiveConnection, String> {
    let origin = http::Uri::builder()
        .scheme(scheme)
        .authority(address.to_string())
        .path_and_query("/")
        .build()
        .map_err(|error| error.to_string())?;
    let (live, closed) =
        LiveConnection::open(stream, origin, token.clone()).await.map_err(|error| error.to_string())?;
    let (access_point, monitor) = (address.clone(), Arc::clone(monitor));
    monitor.report(ConnectionEvent::Connected { access_point: access_point.clone() });
    tokio::spawn(async move {
        let reason = closed.await;
        monitor.report(ConnectionEvent::Disconnected { access_point, reason });
    });
    Ok(live)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn each_address_of_a_name_becomes_an_access_point() {
        let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
        let listeners = [bind().await, bind().await, bind().await];
        let addresses = listeners.each_ref().map(|listener| listener.local_addr().unwrap());
        let name = "localhost:1".parse().unwrap();
        let connections = Connections::new(&name, &ClientOptions::default(), None, Arc::default()).unwrap();
        for point in [0, 1, 2, 1] {
            let tcp = connections.connect(&connections.point(point), addresses.to_vec()).await.unwrap();
            assert_eq!((tcp.peer_addr().unwrap(), connections.access_points()), (addresses[point], 3));
        }
    }
}
