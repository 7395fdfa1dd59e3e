//! Tells a user who may judge LedgerMQ's speed that this binary is not optimised.

use crate::output;

const NOTICE: &str = "this build is unoptimised and many times slower; for production and measurements, use `cargo build --release`";

pub fn print() {
    if !ledgermq_broker::IS_OPTIMISED {
        output::note(format_args!("note: {NOTICE}"));
    }
}

pub fn log() {
    if !ledgermq_broker::IS_OPTIMISED {
        tracing::warn!("{NOTICE}");
    }
}
