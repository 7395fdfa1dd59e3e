//! The commands of the kernel.

pub(crate) mod feature_level;
pub(crate) mod history;
pub(crate) mod mixed;
pub(crate) mod naming;
pub(crate) mod retention;
pub(crate) mod roster;
pub(crate) mod time;
pub(crate) mod topic_config;
