//! Ends the transactions that their producers have abandoned, so that none holds back consumers for ever.
//!
//! | The leader's state has | Action |
//! |---|---|
//! | an open transaction beyond its timeout | abort it, and end its producer's epoch |
//! | a decision that has not completed | write the markers, and complete it |
//! | a participation beyond its timeout | abort it if the coordinator does not know it |
//!
//! The leader acts on its applied state alone, so the next leader continues where this one stopped.

use std::sync::Weak;
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use ledgermq_edge::Edge;
use ledgermq_edge::kafka::producers::ProducerRequest;
use ledgermq_edge::request::CallContext;
use ledgermq_state::command::{Marker, TransactionSerial};
use ledgermq_state::{CoordinatorOutcome, DecidedTransaction, DueTransaction, Typed};

use super::{abort_orphan, coordinate, participate, wire};
use crate::kernel::Kernel;
use crate::kernel::errors::Ended;

const LOG_TARGET: &str = log_target!("kafka::producers::sweep");

const INTERVAL: Duration = Duration::from_secs(1);
/// The node that took the client's request has this long to complete a decision.
const GRACE_MS: u64 = 1_000;
const STEP_TIMEOUT: Duration = Duration::from_secs(5);
const TRANSACTIONS_IN_FLIGHT_MAX: usize = 256;

pub(crate) async fn sweep_transactions(kernel: Weak<Kernel>, edge: Edge) {
    loop {
        tokio::time::sleep(INTERVAL).await;
        let Some(kernel) = kernel.upgrade() else { return };
        if kernel.leads() && !kernel.holds_requests() {
            let due = kernel.state.abandoned_transactions(kernel.now(), GRACE_MS);
            stream::iter(due)
                .for_each_concurrent(TRANSACTIONS_IN_FLIGHT_MAX, |due| end(&kernel, &edge, due))
                .await;
        }
    }
}

async fn end(kernel: &Kernel, edge: &Edge, due: DueTransaction) {
    let ended = match due {
        DueTransaction::TimedOut { serial } => time_out(kernel, edge, serial).await,
        DueTransaction::Decided(decided) => finish(kernel, edge, decided).await,
        DueTransaction::Overdue(abort) => abort_if_unknown(kernel, edge, abort).await,
    };
    if let Err(why) = ended {
        tracing::debug!(
            target: LOG_TARGET, group = %kernel.name, ?why,
            "failed to end an abandoned transaction; will retry"
        );
    }
}

async fn time_out(kernel: &Kernel, edge: &Edge, serial: u64) -> Result<(), Ended> {
    let time_out = Typed::TimeOutTransaction(TransactionSerial { serial });
    let CoordinatorOutcome::Decided(decided) = coordinate(kernel, time_out).await? else { return Ok(()) };
    let producer = decided.marker.producer.producer;
    tracing::info!(
        target: LOG_TARGET, group = %kernel.name, producer,
        "aborting a transaction that has exceeded its timeout"
    );
    finish(kernel, edge, decided).await
}

async fn finish(kernel: &Kernel, edge: &Edge, decided: DecidedTransaction) -> Result<(), Ended> {
    let DecidedTransaction { marker, participants: mut others } = decided;
    if let Some(position) = others.iter().position(|group| group == kernel.name.as_str()) {
        others.remove(position);
        participate(kernel, Typed::WriteMarkers(marker)).await?;
    }
    let markers = ProducerRequest::WriteMarkers(wire::write_markers(marker));
    edge.kafka().tell_participants(&CallContext::internal(STEP_TIMEOUT), &others, markers).await?;
    coordinate(kernel, Typed::CompleteTransaction(TransactionSerial { serial: marker.serial }))
        .await
        .map(drop)
}

/// The coordinator completes a transaction only after its markers are written. So if it does not know this one,
/// either the markers have just arrived and the abort has no effect, or they never will.
async fn abort_if_unknown(kernel: &Kernel, edge: &Edge, abort: Marker) -> Result<(), Ended> {
    let is_live = kernel.state.is_transaction_live(abort.serial)
        || edge.kafka().is_transaction_live(&CallContext::internal(STEP_TIMEOUT), abort.serial).await?;
    if is_live || !kernel.state.is_transaction_open(abort) {
        Ok(())
    } else {
        abort_orphan(kernel, abort).await
    }
}
