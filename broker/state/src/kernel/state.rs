//! The lock around the applied state, through which every query reads.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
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

    /// Do not call another query while holding the guard: it would wait behind apply, which waits for the guard.
    #[track_caller]
    pub(crate) fn applied_state(&self) -> Guard<RwLockReadGuard<'_, S>> {
        Guard { _held: Held::mark(self), guard: self.applied.read() }
    }

    #[track_caller]
    pub(crate) fn applied_state_mut(&self) -> Guard<RwLockWriteGuard<'_, S>> {
        Guard { _held: Held::mark(self), guard: self.applied.write() }
    }
}

pub(crate) struct Guard<G> {
    guard: G,
    _held: Held,
}

impl<G: Deref> Deref for Guard<G> {
    type Target = G::Target;

    fn deref(&self) -> &Self::Target {
        &self.guard
    }
}

impl<G: DerefMut> DerefMut for Guard<G> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.guard
    }
}

thread_local! {
    /// The addresses of the states that this thread has locked.
    static HELD: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

/// A second read lock deadlocks only if apply arrives between the two. With debug assertions it always panics.
struct Held(usize);

impl Held {
    #[track_caller]
    fn mark<S: HasKernel>(state: &State<S>) -> Self {
        let address = std::ptr::from_ref(state).addr();
        if cfg!(debug_assertions) {
            assert!(
                !HELD.with_borrow(|held| held.contains(&address)),
                "this thread has already locked the state"
            );
            HELD.with_borrow_mut(|held| held.push(address));
        }
        Self(address)
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if cfg!(debug_assertions) {
            HELD.with_borrow_mut(|held| held.retain(|address| *address != self.0));
        }
    }
}
