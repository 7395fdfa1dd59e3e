//! The calls behind dashboards, `ledgermq doctor`, `ledgermq top` and autoscalers (ADR 0063).
//!
//! Each makes a fixed number of requests to each broker group, to all of them at once, and returns the data of those
//! that respond ([`survey`]).

pub mod clients;
pub mod explain;
mod findings;
pub mod health;
pub mod history;
pub mod lag;
pub mod lists;
pub mod messages;
pub mod permissions;
mod survey;
pub mod timeline;
pub mod zones;

use ledgermq_common::names::excerpt;
use ledgermq_proto::admin as wire;

use crate::{Error, Result};

/// The interval between two samples of the rates and the lag.
pub const HISTORY_STEP_MS: u64 = 5_000;

const PAGE_DEFAULT: u32 = 100;
/// No name or client id is longer.
const SEARCH_BYTES_MAX: usize = 512;

/// Whether `text` contains `search`, ignoring ASCII case.
pub fn matches_search(text: &str, search: &str) -> bool {
    let search = search.as_bytes();
    search.is_empty() || text.as_bytes().windows(search.len()).any(|part| part.eq_ignore_ascii_case(search))
}

fn check_search(search: &str) -> Result<()> {
    match search.len() {
        0..=SEARCH_BYTES_MAX => Ok(()),
        bytes => {
            Err(Error::invalid_argument(format!("search has {bytes} bytes; the limit is {SEARCH_BYTES_MAX}")))
        }
    }
}

fn page_size(requested: u32, limit: u32) -> usize {
    (if requested == 0 { PAGE_DEFAULT } else { requested.min(limit) }) as usize
}

fn invalid_cursor(after: &str) -> Error {
    let after = excerpt(after);
    Error::invalid_argument(format!(
        "after is \"{after}\"; pass the `next` of the previous page, or leave it empty"
    ))
}

fn add_rates(sum: &mut Option<wire::Rates>, more: Option<wire::Rates>) {
    let (sum, more) = (sum.get_or_insert_default(), more.unwrap_or_default());
    sum.messages_in += more.messages_in;
    sum.bytes_in += more.bytes_in;
    sum.messages_out += more.messages_out;
    sum.bytes_out += more.bytes_out;
}

fn add_lag(sum: &mut Option<wire::Lag>, more: Option<wire::Lag>) {
    let (sum, more) = (sum.get_or_insert_default(), more.unwrap_or_default());
    sum.ready += more.ready;
    sum.in_flight += more.in_flight;
    sum.age_ms = sum.age_ms.max(more.age_ms);
}

fn lag_messages(lag: Option<wire::Lag>) -> u64 {
    lag.map_or(0, |lag| lag.ready + lag.in_flight)
}
