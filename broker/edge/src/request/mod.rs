//! The requests to a broker group, their responses and errors, and their [`wire`] form. Start with [`GroupRequest`].
//!
//! Fronts build these types and the executor takes them. Nothing here has state or does I/O.

mod arrival;
mod codes;
pub mod consumption;
mod context;
pub mod coordinator;
mod error;
mod group_call;
mod messages;
pub mod records;
pub mod topology;
pub mod trace;
pub mod transactions;
mod turn;
pub mod validate;
pub mod wire;

pub use self::arrival::*;
pub use self::codes::*;
pub use self::context::*;
pub use self::error::*;
pub use self::group_call::*;
pub use self::messages::*;
pub use self::turn::*;
