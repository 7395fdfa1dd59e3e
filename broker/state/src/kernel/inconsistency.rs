//! The result of checking a state.

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{part} {id} is incomplete")]
pub(crate) struct Inconsistency {
    part: &'static str,
    id: u64,
}

/// `part` and `id` name what is wrong unless the condition `holds`.
pub(crate) fn require(holds: bool, part: &'static str, id: impl Into<u64>) -> Result<(), Inconsistency> {
    if holds { Ok(()) } else { Err(Inconsistency { part, id: id.into() }) }
}
