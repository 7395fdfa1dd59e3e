//! The command that corrects the log time.

use ledgermq_common::clock::UnixMillis;

use crate::encoded::encoded_fields;

/// Sets the log time back. It has no effect unless the log time is later.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RewindTime {
    pub to: UnixMillis,
}

encoded_fields!(RewindTime { to });
