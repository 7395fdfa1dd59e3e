//! The lock around the applied state, through which every query reads.

use std::sync::Arc;
use std::sync::atomic::AtomicU32;

use ledgermq_common::{FeatureLevel, GroupId};
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::Kernel;
use super::effects::ApplyObserver;
use crate::index::damage::Damage;

/// An applied state. The trait of each feature extends this with an accessor for that feature.
pub(crate) trait HasKernel: Send + Sync + 'static {
    /// What this process keeps beside the applied state. It outlives the installation of a snapshot.
    type Local: Send + Sync;

    fn kernel(&self) -> &Kernel;
}

/// The result of a query is of one moment. More may be applied by the time it is used, which is why apply validates
/// every command again.
pub struct State<S: HasKernel> {
    pub(crate) group: GroupId,
    pub(crate) applied: RwLock<S>,
    /// That of `applied`, for readers who must not wait for apply.
    pub(crate) feature_level: AtomicU32,
    pub(crate) observer: Arc<dyn ApplyObserver>,
    pub(crate) damage: Arc<Damage>,
    pub(crate) local: S::Local,
}

impl<S: HasKernel> State<S> {
    pub(crate) fn group(&self) -> GroupId {
        self.group
    }

    /// What a leader may propose (see [`features`](ledgermq_common::features)).
    pub fn feature_level(&self) -> FeatureLevel {
        FeatureLevel::new(self.feature_level.load(std::sync::atomic::Ordering::Acquire))
    }

    pub(crate) fn applied_state(&self) -> RwLockReadGuard<'_, S> {
        self.applied.read()
    }

    pub(crate) fn applied_state_mut(&self) -> RwLockWriteGuard<'_, S> {
        self.applied.write()
    }
}
