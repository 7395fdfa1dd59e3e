//! What the leader reads about consumer groups.

pub(crate) mod dead_letters;
pub(crate) mod drains;
pub(crate) mod ends;
pub(crate) mod lag;
pub(crate) mod leases;
pub(crate) mod lite;
pub(crate) mod mode;
mod offsets;
pub(crate) mod retries;
