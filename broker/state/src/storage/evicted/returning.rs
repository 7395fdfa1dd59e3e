//! Turns returning objects into kept files, oldest first. The manifest says how far that has got, so each replica does
//! it at its own pace, and reads the rest from the bucket meanwhile.

use std::io;
use std::sync::Arc;

use ledgermq_common::LogIndex;
use ledgermq_common::clock::UnixMillis;

use super::object::{EvictedObject, ObjectRef};
use crate::kernel::state::State;
use crate::storage::HasStorage;
use crate::storage::kept::section::Section;

/// The next object to download, as it was at one entry of the log.
#[derive(Debug, Clone)]
pub struct Returning {
    object: Arc<EvictedObject>,
    /// The log must be flushed up to this entry before the object is stored.
    pub applied: LogIndex,
}

impl Returning {
    pub fn object(&self) -> &Arc<ObjectRef> {
        &self.object.at
    }
}

impl<S: HasStorage> State<S> {
    pub fn next_returning(&self) -> Option<Returning> {
        let state = self.applied_state();
        let applied = state.kernel().scalars.applied?.index;
        let object = state.storage().evicted.first_returning()?;
        (applied >= state.storage().kept.last_entry())
            .then(|| Returning { object: Arc::clone(object), applied })
    }

    /// Verifies the pages of an object, and stores them as a kept file. Blocks.
    pub fn store_returned(&self, returning: &Returning, pages: &[u8], now: UnixMillis) -> io::Result<()> {
        let (Returning { object, applied }, Some(store)) = (returning, self.kept_store()) else {
            return Ok(());
        };
        let content =
            object.at.whole_content(pages).map_err(|why| io::Error::new(io::ErrorKind::InvalidData, why))?;
        let mut writer = store.writer();
        let mut manifest = writer.current().manifest.clone();
        // A snapshot may have replaced the state and the files meanwhile.
        let is_next = self.next_returning().is_some_and(|next| next.object.at.number == object.at.number);
        if !is_next || manifest.returned_below > object.at.number {
            return Ok(());
        }
        for of in &object.sections {
            Arc::make_mut(manifest.queues.entry(of.queue()).or_default())
                .splice(Section::unwritten(of.section));
        }
        (manifest.applied, manifest.returned_below) =
            (manifest.applied.max(applied.get()), object.at.number + 1);
        writer.commit(manifest, &content, now)?;
        self.attach_kept_files(writer.current());
        Ok(())
    }
}
