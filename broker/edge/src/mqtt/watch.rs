//! The long poll that this node keeps open at the leader of the home.
//!
//! | Purpose | How |
//! |---|---|
//! | the leader learns that this node is alive | from every poll; it ends the connections of a node that is silent for 15 s |
//! | this node learns that it is cut off | no response for [`SILENCE_MAX`]; it closes its connections before the leader does |
//! | connections that were taken over are closed | the response lists them |
//! | a lost notice, or a lost disconnect, is repaired | an audit lists all connections every [`AUDIT_INTERVAL`] |
//! | the bindings stay current | the response has them if they changed |
//!
//! None of this is needed for safety: apply ignores the requests of a connection that has been replaced.

use std::time::Duration;

use ledgermq_common::features;
use ledgermq_proto::forward::device_reply::Watched;
use ledgermq_proto::forward::device_request::{Audit, Watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::{CloseReason, Devices, Reply, Request, wire, wrong_reply};
use crate::request::{Asker, CallContext, Refused};
use crate::routing::leader_watch::PAUSE;

/// Between two searches for expired tokens. Deliveries stop at once.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_secs(3);
/// For one poll with its response.
const TIMEOUT: Duration = Duration::from_secs(5);
const SILENCE_MAX: Duration = Duration::from_secs(10);
const AUDIT_INTERVAL: Duration = Duration::from_secs(5);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(250);

impl Devices {
    pub(super) async fn watch_home(self) {
        let (mut answered, mut next_audit) = (Instant::now(), Instant::now());
        loop {
            let began = Instant::now();
            let has_audit = began >= next_audit;
            match self.poll_home(has_audit).await {
                Ok(watched) => {
                    answered = Instant::now();
                    if has_audit {
                        next_audit = began + AUDIT_INTERVAL;
                    }
                    self.close(&watched.taken_over, CloseReason::TakenOver);
                    self.close(&watched.deleted, CloseReason::Deleted);
                    if watched == Watched::default() {
                        // A leader that is stopping ends each poll at once.
                        sleep_until(began + PAUSE).await;
                    }
                    if let Some(bindings) = watched.bindings {
                        self.learn_bindings(wire::read_bindings(bindings));
                    }
                }
                Err(refused) => {
                    tracing::debug!(%refused, "failed to poll the leader for device sessions; retrying");
                    if answered.elapsed() >= SILENCE_MAX {
                        self.close_all(CloseReason::HomeUnreachable, |_| true);
                    }
                    sleep(PAUSE_AFTER_FAILURE).await;
                }
            }
        }
    }

    /// Closes each connection when its credential ends.
    pub(super) async fn watch_users(self) {
        let guard = self.router().guard();
        let changes = guard.at_each_change(|| {
            self.close_all(super::reason_of_revocation(guard), |context| guard.has_revoked(context))
        });
        let expiries = async {
            while guard.issuers().is_some() && !guard.lets_everybody_in() {
                sleep(EXPIRY_INTERVAL).await;
                self.close_all(CloseReason::Unauthorized, |context| {
                    context.asker.as_ref().is_some_and(Asker::has_expired)
                });
            }
        };
        tokio::join!(changes, expiries);
    }

    async fn poll_home(&self, has_audit: bool) -> Result<Watched, Refused> {
        let (mqtt, context) = (self.mqtt(), CallContext::internal(TIMEOUT));
        let home = mqtt.router.home_group(&context).await?;
        // Below that level there is no session, and an older leader does not know the request.
        if !mqtt.router.all_know(&context, &home, features::DEVICE_SESSIONS).await? {
            sleep(POLL).await;
            return Ok(Watched::default());
        }
        let watch = Watch {
            owner: Some(wire::write_owner(self.0.owner)),
            bindings_version: self.known_bindings().version,
            poll_ms: crate::request::wire::millis(POLL),
            audit: has_audit.then(|| self.audit()),
        };
        match mqtt.call_devices(&home, &context, Request::Watch(watch)).await? {
            Reply::Watched(watched) => Ok(watched),
            _ => Err(wrong_reply()),
        }
    }

    fn audit(&self) -> Audit {
        let connections = self.0.connections.lock();
        Audit {
            epochs: connections.by_epoch.keys().copied().collect(),
            connecting_from: connections.connecting.first().copied().unwrap_or(connections.last_number + 1),
        }
    }

    fn close_all(&self, reason: CloseReason, is_meant: impl Fn(&CallContext) -> bool) {
        let connections = self.0.connections.lock();
        for open in connections.by_epoch.values().filter(|open| is_meant(&open.context)) {
            open.close(reason);
        }
    }
}
