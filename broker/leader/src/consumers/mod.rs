//! Consumer groups and their clients: creation and expiry, options, liveness, and the filters of the members.

pub(crate) mod auto_creation;
mod figures;
pub(crate) mod group_options;
pub(crate) mod lite_parents;
mod liveness;
pub(crate) mod subscriptions;
pub(crate) mod termination;
pub(crate) mod wanted;

use std::sync::Arc;

use self::auto_creation::Usage;
use self::liveness::Liveness;
use self::subscriptions::Subscriptions;
use crate::kernel::Kernel;

pub(crate) struct Consumers {
    kernel: Arc<Kernel>,
    liveness: Liveness,
    subscriptions: Subscriptions,
    usage: Usage,
}

impl Consumers {
    pub(crate) fn new(kernel: &Arc<Kernel>) -> Arc<Self> {
        Arc::new(Self {
            kernel: Arc::clone(kernel),
            liveness: Liveness::default(),
            subscriptions: Subscriptions::new(kernel.settings.subscription_lapse),
            usage: Usage::default(),
        })
    }

    pub(crate) fn liveness(&self) -> &Liveness {
        &self.liveness
    }

    pub(crate) fn subscriptions(&self) -> &Subscriptions {
        &self.subscriptions
    }
}
