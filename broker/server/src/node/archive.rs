//! The archive of a broker process: its store, and what each replica last found there.

use std::collections::BTreeMap;
use std::path::Path;

use ledgermq_backup::{BackupError, BucketAccess, Store};
use ledgermq_common::GroupId;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::config::ArchiveSection;

pub struct Archive {
    pub store: Store,
    statuses: Mutex<BTreeMap<GroupId, ArchiveStatus>>,
}

#[derive(Debug, Clone, Default)]
pub struct ArchiveStatus {
    /// The age of the oldest entry that is not archived. `None` while that is unknown.
    pub lag_ms: Option<u64>,
    /// Of the leader's last upload, or of a follower's last look.
    pub error: Option<String>,
    /// Of the leader's last check of the objects.
    pub check_error: Option<String>,
    /// What cannot be restored, although the latest point can.
    pub gaps: Vec<String>,
    /// Why empty members must not create the broker group by themselves.
    pub veto: watch::Sender<Option<String>>,
}

impl ArchiveStatus {
    pub fn failure(&self) -> Option<&String> {
        self.error.as_ref().or(self.check_error.as_ref())
    }
}

/// How to reach the bucket that `section` configures.
pub fn bucket_access(section: &ArchiveSection) -> BucketAccess {
    let ArchiveSection { endpoint, region, credentials, ca, .. } = section.clone();
    BucketAccess { endpoint, region, credentials, ca }
}

impl Archive {
    /// Reads the credentials, and sends no request. `None` if no archive is configured.
    pub(crate) fn open(section: &ArchiveSection) -> Result<Option<Self>, BackupError> {
        if section.url.is_empty() {
            return Ok(None);
        }
        let store = Store::open(Path::new(&section.url), &bucket_access(section))?;
        Ok(Some(Self { store, statuses: Mutex::default() }))
    }

    /// For a replica that is about to open.
    pub(crate) fn reset(&self, group: GroupId) -> watch::Receiver<Option<String>> {
        let unread = format!("the archive {} has not responded yet", self.store.location().display());
        let (veto, receiver) = watch::channel(Some(unread));
        self.statuses.lock().insert(group, ArchiveStatus { veto, ..ArchiveStatus::default() });
        receiver
    }

    pub fn status(&self, group: GroupId) -> ArchiveStatus {
        self.update(group, |status| status.clone())
    }

    pub fn update<T>(&self, group: GroupId, change: impl FnOnce(&mut ArchiveStatus) -> T) -> T {
        change(self.statuses.lock().entry(group).or_default())
    }
}
