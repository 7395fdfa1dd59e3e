//! The records in which the log stores messages: single ones, batches, references and relocated ones.

pub(crate) mod address;
pub(crate) mod append;
pub(crate) mod batch_record;
pub(crate) mod fields;
pub(crate) mod fingerprint;
pub(crate) mod properties;
pub(crate) mod record;
pub(crate) mod reference;
pub(crate) mod relocated;
