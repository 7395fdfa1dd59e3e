//! The applied state: the kernel and the list of features, behind one lock.

use std::sync::Arc;

use ledgermq_common::{LogIndex, PhysicalOffset};

use super::Local;
use super::unwritten::Unwritten;
use crate::access::{Access, HasAccess};
use crate::batches::{Batches, HasBatches};
use crate::delivery::heartbeats::Heartbeats;
use crate::delivery::planner::reservations::Reservations;
use crate::delivery::{Delivery, HasDelivery};
use crate::directory::{Directory, HasDirectory};
use crate::kafka::{HasKafka, Kafka};
use crate::kernel::Kernel;
use crate::kernel::feature::{Feature, OwedScan};
use crate::kernel::state::HasKernel;
use crate::mqtt::{HasMqtt, Mqtt};
use crate::names::TopicId;
use crate::retention::HasRetention;
use crate::retention::relocation::sizes::SizeCache;
use crate::routing::{HasRouting, Routing};
use crate::storage::evicted::reads::ObjectCache;
use crate::storage::kept::KeptFiles;
use crate::storage::kept::store::KeptStore;
use crate::storage::{HasStorage, Storage};
use crate::timers::{HasTimers, Timers};
use crate::transactions::{HasTransactions, Transactions};

/// The kernel, or the struct of a feature.
pub(crate) trait Part {
    /// Its position in [`Applied`].
    const NUMBER: usize;

    fn of(applied: &Applied) -> &Self;
    fn of_mut(applied: &mut Applied) -> &mut Self;
}

macro_rules! features {
    ($($name:ident: $feature:ident,)*) => {
        /// What the entries that were applied so far amount to.
        #[derive(Debug, Default)]
        pub struct Applied {
            pub(super) kernel: Kernel,
            $(pub(super) $name: $feature,)*
            pub(super) unwritten: Unwritten,
        }

        enum Number {
            Kernel,
            $($feature,)*
        }

        impl Applied {
            /// The number of [`Part`]s.
            pub(super) const PARTS: usize = [Number::Kernel, $(Number::$feature),*].len();

            pub(super) fn features(&self) -> impl Iterator<Item = &dyn Feature> {
                [$(&self.$name as &dyn Feature),*].into_iter()
            }

            pub(super) fn each_feature(&mut self, mut call: impl FnMut(&mut dyn Feature, &mut Kernel)) {
                $(call(&mut self.$name, &mut self.kernel);)*
            }
        }

        features!(@part kernel: Kernel);
        $(features!(@part $name: $feature);)*
    };
    (@part $name:ident: $part:ident) => {
        impl Part for $part {
            const NUMBER: usize = Number::$part as usize;

            fn of(applied: &Applied) -> &Self {
                &applied.$name
            }

            fn of_mut(applied: &mut Applied) -> &mut Self {
                &mut applied.$name
            }
        }
    };
}

features! {
    routing: Routing,
    access: Access,
    transactions: Transactions,
    timers: Timers,
    batches: Batches,
    directory: Directory,
    storage: Storage,
    kafka: Kafka,
    delivery: Delivery,
    mqtt: Mqtt,
}

impl HasKernel for Applied {
    type Local = Local;

    fn kernel(&self) -> &Kernel {
        &self.kernel
    }
}

macro_rules! accessors {
    ($($has:ident::$name:ident -> $feature:ident,)*) => {$(
        impl $has for Applied {
            fn $name(&self) -> &$feature {
                &self.$name
            }
        }
    )*};
}

accessors! {
    HasRouting::routing -> Routing,
    HasAccess::access -> Access,
    HasTransactions::transactions -> Transactions,
    HasTimers::timers -> Timers,
    HasBatches::batches -> Batches,
    HasDirectory::directory -> Directory,
    HasKafka::kafka -> Kafka,
    HasMqtt::mqtt -> Mqtt,
}

impl HasStorage for Applied {
    fn storage(&self) -> &Storage {
        &self.storage
    }

    fn attach_kept_files(&mut self, files: Arc<KeptFiles>) {
        self.storage.attach_kept(&mut self.kernel, files);
    }

    fn kept_store(local: &Local) -> Option<&Arc<KeptStore>> {
        local.kept.get()
    }

    fn object_cache(local: &Local) -> Option<&Arc<dyn ObjectCache>> {
        local.objects.get()
    }
}

impl HasDelivery for Applied {
    fn delivery(&self) -> &Delivery {
        &self.delivery
    }

    fn reservations(local: &Local) -> &Reservations {
        &local.reservations
    }

    fn heartbeats(local: &Local) -> &Heartbeats {
        &local.heartbeats
    }
}

impl HasRetention for Applied {
    fn owed_records(&mut self) -> Vec<OwedScan> {
        self.owed_by_features()
    }

    fn oldest_reference(&self) -> Option<(PhysicalOffset, TopicId)> {
        self.oldest_late_reference()
    }

    fn size_cache(local: &Local) -> &SizeCache {
        &local.size_cache
    }

    fn flushed(local: &Local) -> LogIndex {
        local.durability.lock().flushed
    }
}
