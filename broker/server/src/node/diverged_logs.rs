//! Tracks the logs that were set aside because their group lacks their history, until the operator deletes them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ledgermq_common::{GroupId, GroupName};
use parking_lot::Mutex;

use super::data_dir::DataDir;

const SCAN_INTERVAL: Duration = Duration::from_secs(2);

/// The result of the last scan, so that a probe never waits for the disk.
#[derive(Default)]
pub struct DivergedLogs(Mutex<BTreeMap<GroupName, Vec<PathBuf>>>);

impl DivergedLogs {
    /// Has an entry for every hosted group once the first scan is done.
    pub fn by_group(&self) -> BTreeMap<GroupName, Vec<PathBuf>> {
        self.0.lock().clone()
    }

    /// Runs until it is aborted.
    pub async fn scan(self: Arc<Self>, data_dir: Arc<DataDir>, groups: Vec<(GroupId, GroupName)>) {
        loop {
            for (id, name) in &groups {
                let (data_dir, id) = (Arc::clone(&data_dir), *id);
                // After an error the last result stays.
                if let Ok(Ok(found)) = tokio::task::spawn_blocking(move || data_dir.diverged_logs(id)).await {
                    self.0.lock().insert(name.clone(), found);
                }
            }
            tokio::time::sleep(SCAN_INTERVAL).await;
        }
    }
}
