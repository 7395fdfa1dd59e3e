//! Finds the outcome of a marker's transaction in the database.
//!
//! | Inserting the marker again | Marker | Outcome |
//! |---|---|---|
//! | conflicts | committed | commit |
//! | times out on a lock | not committed yet | unknown |
//! | succeeds, and the marker is of another database | | unknown |
//! | succeeds, and a marker of its age or newer was purged | | unknown |
//! | succeeds otherwise | rolled back | rollback |
//! | fails | | unknown |

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ledgermq_client::{Outcome, ReceivedHalf};
use sqlx::PgPool;

use crate::error::sqlstate;
use crate::marker::{Marker, PROPERTY, database_identity};

const CONNECTIONS_MAX: u32 = 2;
const ACQUIRE_TIMEOUT: Duration = Duration::from_secs(10);
/// The state must be read with a snapshot that is newer than the insert, because a purge can commit in between.
const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '50ms'";
const PROBE: &str = "
    INSERT INTO ledgermq.sent_messages (id, topic, message_id) VALUES ($1::uuid, '', '') ON CONFLICT DO NOTHING";
const STATE: &str = concat!(
    "SELECT ",
    database_identity!(),
    ", (extract(epoch FROM purged_through) * 1000000)::bigint FROM ledgermq.state"
);
const LOCK_NOT_AVAILABLE: &str = "55P03";

/// How a [`Producer`](crate::Producer) has answered the broker's checks since it was created.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckCounts {
    /// The transaction had committed.
    pub committed: u64,
    /// The transaction had been rolled back.
    pub rolled_back: u64,
    /// The transaction was still running, so the broker will check again.
    pub running: u64,
    /// The database was unreachable or had no evidence. Each of these checks is logged as a warning.
    pub failed: u64,
}

pub(crate) enum Finding {
    Committed,
    RolledBack,
    Running,
    Unknown(String),
}

#[derive(Debug)]
pub(crate) struct Checker {
    application: PgPool,
    /// Separate, because running transactions can hold all of the application's connections.
    own: PgPool,
    committed: AtomicU64,
    rolled_back: AtomicU64,
    running: AtomicU64,
    failed: AtomicU64,
}

impl Checker {
    pub fn new(application: PgPool) -> Self {
        let options = application.options().clone().min_connections(0).max_connections(CONNECTIONS_MAX);
        let connect_options = application.connect_options().as_ref().clone();
        Self {
            own: options.acquire_timeout(ACQUIRE_TIMEOUT).connect_lazy_with(connect_options),
            application,
            committed: AtomicU64::new(0),
            rolled_back: AtomicU64::new(0),
            running: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }

    /// Answers a check of the broker.
    pub async fn answer(&self, half: &ReceivedHalf) -> Outcome {
        let finding = match half.properties.get(PROPERTY).and_then(|property| Marker::parse(property)) {
            Some(marker) => self.find(&marker).await,
            None => Finding::Unknown(format!("the message has no valid property {PROPERTY}")),
        };
        let (topic, message_id) = (half.topic.as_str(), half.message_id.as_str());
        let (count, outcome) = match &finding {
            Finding::Committed => (&self.committed, Outcome::Commit),
            Finding::RolledBack => (&self.rolled_back, Outcome::Rollback),
            Finding::Running => (&self.running, Outcome::Unknown),
            Finding::Unknown(_) => (&self.failed, Outcome::Unknown),
        };
        count.fetch_add(1, Ordering::Relaxed);
        match finding {
            Finding::Unknown(reason) => {
                tracing::warn!(topic, message_id, reason, "cannot answer a transaction check")
            }
            _ => tracing::info!(topic, message_id, ?outcome, "answered a transaction check"),
        }
        outcome
    }

    pub async fn find(&self, marker: &Marker) -> Finding {
        match self.probe(marker).await {
            Ok(finding) => finding,
            Err(error) if sqlstate(&error).as_deref() == Some(LOCK_NOT_AVAILABLE) => Finding::Running,
            Err(error) => Finding::Unknown(error.to_string()),
        }
    }

    async fn probe(&self, marker: &Marker) -> sqlx::Result<Finding> {
        // The application may have rotated its password, or moved to another primary.
        self.own.set_connect_options(self.application.connect_options().as_ref().clone());
        let mut transaction = self.own.begin_with(BEGIN).await?;
        let inserted = sqlx::query(PROBE).bind(&marker.id).execute(&mut *transaction).await?.rows_affected();
        let (database_id, purged_through_us): (String, i64) =
            sqlx::query_as(STATE).fetch_one(&mut *transaction).await?;
        transaction.rollback().await?;
        Ok(if inserted == 0 {
            Finding::Committed
        } else if !marker.is_of(&database_id) {
            Finding::Unknown("the message was sent from another database".to_owned())
        } else if marker.created_at_us <= purged_through_us {
            let reason = "its marker may have been purged; decide it with `ledgermq admin transaction`";
            Finding::Unknown(reason.to_owned())
        } else {
            Finding::RolledBack
        })
    }

    pub fn counts(&self) -> CheckCounts {
        CheckCounts {
            committed: self.committed.load(Ordering::Relaxed),
            rolled_back: self.rolled_back.load(Ordering::Relaxed),
            running: self.running.load(Ordering::Relaxed),
            failed: self.failed.load(Ordering::Relaxed),
        }
    }
}
