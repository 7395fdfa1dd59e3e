//! The virtual address: one of several gateways on an Ethernet segment holds it (ADR 0047).
//!
//! A takeover has four steps:
//!
//! 1. Add the address to the interface, with a lifetime that the holder must keep renewing.
//! 2. Open the client ports.
//! 3. Announce the address by gratuitous ARP.
//! 4. Reset the previous holder's connections. A client that waits in a long poll sends nothing, so it would not
//!    notice. The new holder sends it a SYN from the old connection's port; the client responds with an ACK that
//!    fits no connection, and the holder's kernel answers that with a valid reset (RFC 9293, section 3.5.1).
//!
//! | The holder | Reaction |
//! |---|---|
//! | stops or is killed | its connections to the other gateways end; one of them takes over at once |
//! | is frozen or cut off | another takes over after `takeover_ms`; the kernel expires the old address |
//! | resumes after a freeze, or hears of a later takeover | it releases the address |
//! | reaches no broker while another gateway does | it releases the address |

mod election;
mod exchange;
mod interface;

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ledgermq_listener::{ClientListener, ListenerLimits};
use parking_lot::Mutex;
use socket2::{Domain, Socket, Type};
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use self::election::Standing;
use self::exchange::{Connection, Heard};
use self::interface::Interface;
use crate::config::VirtualAddressSection;
use crate::process::{OpenPorts, Shared, StartError};

const TICK: Duration = Duration::from_millis(25);
/// Between renewals of the address. Each is also announced, which repairs a lost or overruled announcement.
const RENEWAL_INTERVAL: Duration = Duration::from_millis(500);
const LIFETIME_S_MIN: u32 = 2;
/// Covers one retransmission of the SYN that resets a connection.
const RESET_TIME: Duration = Duration::from_millis(1_500);
/// A gateway that failed to hold the address leaves it to the others for this long.
const FAILURE_PAUSE: Duration = Duration::from_secs(10);

/// This gateway as one of those that share the address.
pub struct Member {
    shared: Arc<Shared>,
    interface: Interface,
    address: Ipv4Addr,
    takeover: Duration,
    /// One for each configured gateway, this one included.
    heard: Vec<Arc<Mutex<Heard>>>,
    own: watch::Sender<Standing>,
    /// The earliest time at which it is a candidate.
    stands_from: Instant,
    holding: Option<Holding>,
}

struct Holding {
    ports: OpenPorts,
    renewed: Instant,
    last_useful: Instant,
}

impl Member {
    pub fn start(
        shared: &Arc<Shared>,
        section: &VirtualAddressSection,
        address: Ipv4Addr,
        peer: SocketAddr,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self, StartError> {
        // The port first: a second process must fail before it removes the address of the first.
        let listener = ClientListener::for_nodes(peer, Arc::clone(&shared.nodes), ListenerLimits::default());
        let listener = listener.map(|listener| listener.with_budget(&shared.budget, "listen.peer"));
        let listener = listener.map_err(|error| StartError::Port {
            key: "listen.peer",
            address: peer,
            reason: error.source.to_string(),
        })?;
        let interface = Interface::open(&section.interface, address).map_err(StartError::VirtualAddress)?;
        check_ports(shared)?;
        let takeover = Duration::from_millis(section.takeover_ms);
        let own = watch::Sender::new(Standing { id: rand::random(), ..Standing::default() });
        tasks.spawn(exchange::report(listener, Arc::clone(shared), own.subscribe()));
        let mut heard = Vec::new();
        for gateway in &section.gateways {
            let of_gateway = Arc::default();
            tasks.spawn(exchange::follow(
                Arc::clone(shared),
                gateway.clone(),
                Arc::clone(&of_gateway),
                takeover,
            ));
            heard.push(of_gateway);
        }
        let (shared, stands_from) = (Arc::clone(shared), Instant::now() + takeover);
        Ok(Self { shared, interface, address, takeover, heard, own, stands_from, holding: None })
    }

    pub async fn run(mut self, stopping: CancellationToken) {
        while !stopping.is_cancelled() {
            let before = Instant::now();
            sleep(TICK).await;
            if before.elapsed() > TICK + self.takeover {
                // What it has heard is out of date, and the others have not heard from it.
                self.release("this process was paused", self.takeover).await;
            }
            if let Err(error) = self.tick().await {
                tracing::error!(address = %self.address, %error, "cannot hold the virtual address");
                self.release("an error", FAILURE_PAUSE).await;
            }
        }
        self.release("this gateway is stopping", FAILURE_PAUSE).await;
    }

    async fn tick(&mut self) -> Result<(), StartError> {
        let mut own = *self.own.borrow();
        let others = self.heard.iter().filter_map(|heard| heard.lock().standing);
        let others: Vec<Standing> = others.filter(|other| other.id != own.id).collect();
        own.hears_holder = others.iter().any(|other| other.holds);
        own.is_candidate = 2 * (others.len() + 1) > self.heard.len() && Instant::now() >= self.stands_from;
        own.is_fit = self.shared.services.iter().all(|brokers| brokers.is_available());
        if self.holding.is_none() {
            own.epoch = others.iter().map(|other| other.epoch).fold(own.epoch, u64::max);
            if own.should_take(&others) {
                self.take()?;
                (own.holds, own.epoch) = (true, own.epoch.saturating_add(1));
            }
        }
        self.own.send_if_modified(|published| std::mem::replace(published, own) != own);
        self.shared.is_address_served.store(own.holds || own.hears_holder, Ordering::Relaxed);

        let lifetime_s = self.lifetime_s();
        let Some(holding) = &mut self.holding else { return Ok(()) };
        if !own.is_useless(&others) {
            holding.last_useful = Instant::now();
        }
        if own.is_superseded(&others) {
            self.release("another gateway took it over", self.takeover).await;
        } else if holding.last_useful.elapsed() > self.takeover {
            self.release("this gateway cannot reach any broker that has a leader", self.takeover).await;
        } else if holding.renewed.elapsed() >= RENEWAL_INTERVAL {
            holding.renewed = Instant::now();
            self.interface.add(lifetime_s).map_err(StartError::VirtualAddress)?;
            // Without a majority it may have a successor that it has not heard of.
            if own.is_candidate {
                self.announce();
            }
        }
        Ok(())
    }

    fn lifetime_s(&self) -> u32 {
        LIFETIME_S_MIN + u32::try_from(self.takeover.as_secs()).unwrap_or(0)
    }

    fn take(&mut self) -> Result<(), StartError> {
        self.interface.add(self.lifetime_s()).map_err(StartError::VirtualAddress)?;
        let orphans = self.heard.iter().flat_map(|heard| std::mem::take(&mut heard.lock().connections));
        // Bound before the ports are opened: a port with a listener cannot be bound again.
        let resets: Vec<_> = orphans.filter_map(|orphan| self.bind_for_reset(orphan).ok()).collect();
        let ports = self.shared.open_ports()?;
        self.announce();
        tracing::info!(address = %self.address, resets = resets.len(), "took over the virtual address");
        for (socket, client) in resets {
            tokio::spawn(timeout(RESET_TIME, socket.connect(client)));
        }
        self.holding = Some(Holding { ports, renewed: Instant::now(), last_useful: Instant::now() });
        self.shared.is_open.store(true, Ordering::Relaxed);
        Ok(())
    }

    fn bind_for_reset(&self, (client, port): Connection) -> io::Result<(TcpSocket, SocketAddr)> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseaddr(true)?;
        socket.bind((self.address, port).into())?;
        Ok((socket, client))
    }

    /// A link that is down makes this fail; the next renewal repeats it.
    fn announce(&self) {
        if let Err(error) = self.interface.announce() {
            tracing::warn!(address = %self.address, %error, "cannot announce the virtual address");
        }
    }

    /// Gives the address up if this gateway has it, and is no candidate for `pause`.
    async fn release(&mut self, reason: &str, pause: Duration) {
        if let Some(holding) = self.holding.take() {
            tracing::warn!(address = %self.address, reason, "releasing the virtual address");
            holding.ports.close().await;
        }
        if let Err(error) = self.interface.remove() {
            tracing::warn!(address = %self.address, %error, "cannot remove the virtual address; it will expire");
        }
        self.stands_from = self.stands_from.max(Instant::now() + pause);
        self.shared.is_open.store(false, Ordering::Relaxed);
        self.own.send_modify(|own| (own.holds, own.is_candidate) = (false, false));
    }
}

/// Finds at the start what would otherwise fail at a takeover: a port in use, or an unusable certificate.
fn check_ports(shared: &Shared) -> Result<(), StartError> {
    for service in shared.services.iter().map(|brokers| &brokers.service) {
        for address in service.listen.iter().copied() {
            let bound = Socket::new(Domain::IPV4, Type::STREAM, None).and_then(|socket| {
                socket.set_reuse_address(true)?;
                socket.set_freebind_v4(true)?;
                socket.bind(&address.into())
            });
            bound.map_err(|error| StartError::Port {
                key: service.key,
                address,
                reason: format!(
                    "{error}; a broker on this machine must listen on its own address, not on 0.0.0.0"
                ),
            })?;
        }
    }
    shared.bind("listen.remoting", (Ipv4Addr::LOCALHOST, 0).into()).map(drop)
}
