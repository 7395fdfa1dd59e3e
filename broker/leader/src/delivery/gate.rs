//! Holds receives while leadership is [transferred](crate::hosted::transfer).

use tokio::sync::watch;

use super::Delivery;

/// Counts the responses with renewed leases whose fate is unknown, and holds new ones during a transfer.
#[derive(Debug, Default)]
pub(super) struct DeliveryGate(watch::Sender<Counts>);

#[derive(Debug, Default)]
struct Counts {
    transfers: usize,
    responses: usize,
}

/// A response that is being built or passed on.
pub(super) struct InFlight(watch::Sender<Counts>);

impl DeliveryGate {
    /// `None` during a transfer.
    pub fn try_enter(&self) -> Option<InFlight> {
        let mut is_open = false;
        self.0.send_if_modified(|counts| {
            is_open = counts.transfers == 0;
            counts.responses += usize::from(is_open);
            false
        });
        is_open.then(|| InFlight(self.0.clone()))
    }

    /// Returns when no transfer holds the receives.
    pub async fn opened(&self) {
        drop(self.0.subscribe().wait_for(|counts| counts.transfers == 0).await);
    }

    async fn drained(&self) {
        drop(self.0.subscribe().wait_for(|counts| counts.responses == 0).await);
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.send_if_modified(|counts| {
            counts.responses -= 1;
            counts.responses == 0 && counts.transfers > 0
        });
    }
}

impl Delivery {
    /// Holds the receives with automatic renewal, until [`Self::end_transfer`].
    pub(crate) fn begin_transfer(&self) {
        self.gate.0.send_modify(|counts| counts.transfers += 1);
    }

    pub(crate) fn end_transfer(&self) {
        self.gate.0.send_modify(|counts| counts.transfers -= 1);
    }

    /// Returns when the fate of every response with renewed leases is known.
    pub(crate) async fn responses_settled(&self) {
        self.gate.drained().await;
    }
}
