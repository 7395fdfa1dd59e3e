//! Verifies the objects that hold the evicted messages of a backup or an archive.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use ledgermq_backup::{GroupBackup, Store};
use ledgermq_proto::admin::backup_entries::{Entry, Kind};
use ledgermq_state::{Location, NeededObjects, ObjectRef};

use super::RestoreError;
use crate::config::BrokerConfig;
use crate::node::tiering::Stores;

const DOWNLOADS_AT_ONCE: usize = 4;

/// The objects that a restore of one broker group may read.
#[derive(Debug, Default)]
pub struct Evicted {
    pub(super) objects: NeededObjects,
    /// The last entry that was read.
    index: u64,
    faults: Vec<(ObjectRef, String)>,
}

impl Evicted {
    pub(super) fn follow(&mut self, entry: &Entry) -> Result<(), RestoreError> {
        self.index = entry.index;
        if entry.kind() != Kind::Command {
            return Ok(());
        }
        let followed = self.objects.follow(&entry.payload);
        followed.map_err(|why| RestoreError::Refused(format!("entry {} cannot be read: {why}", entry.index)))
    }

    pub fn count(&self) -> usize {
        self.objects.iter().count()
    }

    pub fn bytes(&self) -> u64 {
        self.objects.iter().map(ObjectRef::stored_bytes).sum()
    }

    /// Notes the objects that are missing or have a wrong size, and with `downloads` those that are altered. `open` takes
    /// the value that `tiering.url` had.
    pub async fn verify(
        &mut self,
        open: impl Fn(&str) -> Result<Store, RestoreError>,
        downloads: bool,
    ) -> Result<(), RestoreError> {
        let mut by_location = BTreeMap::<&Location, Vec<&ObjectRef>>::new();
        for object in self.objects.iter() {
            by_location.entry(&object.location).or_default().push(object);
        }
        for (location, objects) in by_location {
            let (store, folder) = (open(&location.url)?, format!("{}/objects", location.folder));
            let listed = BTreeMap::from_iter(store.list_objects(&folder).await?);
            let checks = objects.into_iter().map(async |object| {
                let (name, size) = (object.name(), object.stored_bytes());
                let fault = match listed.get(&name) {
                    None => Some("is missing".to_owned()),
                    Some(&found) if found != size => Some(format!("has {found} bytes instead of {size}")),
                    Some(_) if !downloads => None,
                    Some(_) => match store.read_object(&format!("{folder}/{name}"), 0..size, size).await {
                        Ok(pages) => {
                            object.whole_content(&pages).err().map(|why| format!("is damaged: {why}"))
                        }
                        Err(error) => Some(format!("cannot be read: {error}")),
                    },
                };
                fault.map(|fault| (object.clone(), format!("{location}/objects/{name} {fault}")))
            });
            let found: Vec<_> = stream::iter(checks).buffered(DOWNLOADS_AT_ONCE).collect().await;
            self.faults.extend(found.into_iter().flatten());
        }
        Ok(())
    }

    /// Lists the objects as a broker with this configuration reads them: where the log has them, or below its own
    /// `tiering.url`, which may be a replica of the bucket. Returns what is wrong.
    pub(super) async fn find_lacking(&mut self, config: &BrokerConfig) -> Option<String> {
        let (stores, own) = (Stores::new(config), config.tiering.url.as_str());
        let open = |url: &str| stores.store(url).map_err(RestoreError::Refused);
        let why = match self.verify(open, false).await {
            Ok(()) => {
                let first = self.faults().next()?;
                format!(
                    "{} of {} objects are missing or have a wrong size: {first}",
                    self.faults.len(),
                    self.count()
                )
            }
            Err(error) => format!("their bucket cannot be listed: {error}"),
        };
        self.faults.clear();
        let has_replica =
            !own.is_empty() && self.verify(|_| open(own), false).await.is_ok() && self.faults.is_empty();
        (!has_replica).then_some(why)
    }

    /// Drops the faults of objects that have expired or moved during the check. `saved` is the series as it is now.
    pub fn catch_up(&mut self, saved: &GroupBackup) -> Result<(), RestoreError> {
        let known = self.index;
        for chunk in saved.entries_after(known) {
            chunk?.iter().filter(|entry| entry.index > known).try_for_each(|entry| self.follow(entry))?;
        }
        self.faults.retain(|(object, _)| self.objects.contains(object));
        Ok(())
    }

    pub fn faults(&self) -> impl ExactSizeIterator<Item = &str> {
        self.faults.iter().map(|(_, fault)| fault.as_str())
    }
}
