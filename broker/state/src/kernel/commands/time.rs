//! The commands that correct the log time.

use ledgermq_common::clock::UnixMillis;
use ledgermq_common::pauses::PauseLengths;

use crate::encoding::encoded::encoded_fields;

/// Sets the log time back. It has no effect unless the log time is later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RewindTime {
    pub to: UnixMillis,
}

encoded_fields!(RewindTime { to });

/// Adds periods that do not count towards the age of data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordPauses {
    pub lengths_ms: PauseLengths,
}

encoded_fields!(RecordPauses { lengths_ms });
