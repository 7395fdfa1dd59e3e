//! The subject indexes of a state, which lie beside its checkpoint.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;

use super::BrokerState;

use crate::index::subject_index::{SubjectIndex, delete, directory_of, files_in};
use crate::names::TopicId;

impl BrokerState {
    /// Opens the index of a queue from an offset on, and returns whether one of its files was damaged. `anchor_at`
    /// returns the hash of the message that the queue has at an offset. Blocks.
    pub fn open_subject_index(
        &self,
        queue: (TopicId, u32),
        from: u64,
        anchor_at: impl Fn(u64) -> Option<u64>,
    ) -> io::Result<(SubjectIndex, bool)> {
        SubjectIndex::open(self.subjects_directory().map(|all| directory_of(&all, queue)), from, anchor_at)
    }

    /// Deletes the subject indexes of all other queues. Blocks.
    pub fn retain_subject_indexes(&self, queues: &[(TopicId, u32)]) -> io::Result<()> {
        let Some(all) = self.subjects_directory() else { return Ok(()) };
        let in_use = BTreeSet::from_iter(queues.iter().map(|queue| directory_of(&all, *queue)));
        files_in(&all)?.iter().filter(|path| !in_use.contains(*path)).try_for_each(|path| delete(path))
    }

    fn subjects_directory(&self) -> Option<PathBuf> {
        self.local.files.lock().as_ref().map(|files| files.directory().join("subjects"))
    }
}
