//! Decides whether a request may run, and when. Nothing here calls another node.

pub mod admission;
pub mod quotas;
pub mod response_budget;
pub mod users;
