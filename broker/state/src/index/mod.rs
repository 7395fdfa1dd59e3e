//! Indexes that are derived from the log, and the immutable files that hold them.

pub(crate) mod consume_queue;
pub(crate) mod damage;
pub(crate) mod derived_files;
pub(crate) mod list_file;
pub(crate) mod runs;
pub(crate) mod subject_index;
