//! The admin calls of one request, made as its user and counted.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_admin::{Cluster, ErrorKind, Result};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::CallContext;
use ledgermq_http::{Problem, Web};
use ledgermq_proto::admin as wire;
use tokio::time::Instant;

/// A page waits this long for a call, and then shows the error in place of that section.
const READ_TIMEOUT: Duration = Duration::from_secs(4);
/// An action is held through an election.
const ACTION_TIMEOUT: Duration = Duration::from_secs(15);

pub struct Admin {
    web: Web,
    /// The error if the request has no valid credential.
    caller: Result<CallContext, Problem>,
    timeout: Duration,
    began: Instant,
    calls: AtomicU32,
}

/// What the broker groups returned for one list.
pub struct Gathered<T> {
    pub rows: Vec<T>,
    /// Where each broker group that has more rows continues.
    pub more: Vec<wire::Cursor>,
    pub errors: Vec<ledgermq_admin::Error>,
}

impl Admin {
    pub fn new(web: Web, caller: Result<CallContext, Problem>, is_action: bool) -> Self {
        let timeout = if is_action { ACTION_TIMEOUT } else { READ_TIMEOUT };
        Self { web, caller, timeout, began: Instant::now(), calls: AtomicU32::new(0) }
    }

    pub fn caller(&self) -> Result<&CallContext, &Problem> {
        self.caller.as_ref()
    }

    pub fn user(&self) -> Option<&str> {
        Some(&self.caller().ok()?.asker.as_ref()?.user)
    }

    pub fn may(&self, intent: Intent<'_>) -> bool {
        self.caller().is_ok_and(|context| self.web.admin().may(context, intent))
    }

    /// The context of one call.
    pub fn context(&self) -> Result<CallContext> {
        let denied = |problem: &Problem| ledgermq_admin::Error::permission_denied(problem.detail.clone());
        let caller = self.caller().map_err(denied)?;
        self.calls.fetch_add(1, Ordering::Relaxed);
        Ok(CallContext { deadline: Instant::now() + self.timeout, ..caller.clone() })
    }

    /// For one step that is no call of the admin API. The leaders authorize what it reads.
    pub fn cluster(&self) -> Result<Cluster> {
        self.web.admin().query(&self.context()?, &[])
    }

    /// The value of the `Server-Timing` header, which a browser's developer tools show.
    pub fn server_timing(&self) -> String {
        let (calls, ms) = (self.calls.load(Ordering::Relaxed), self.began.elapsed().as_millis());
        format!("calls;desc={calls}, page;dur={ms}")
    }

    /// Reads a list that the admin service returns one broker group after the other, from all of them at once, so
    /// that a broker group without a leader hides only its own rows. `only` restricts it to one, from that position.
    pub async fn gather<T, F: Future<Output = Result<(Vec<T>, Option<wire::Cursor>)>>>(
        &self,
        only: Option<wire::Cursor>,
        group_of: fn(&T) -> &str,
        list: impl Fn(wire::Cursor) -> F,
    ) -> Gathered<T> {
        let mut gathered = Gathered { rows: Vec::new(), more: Vec::new(), errors: Vec::new() };
        let starts = only.map_or_else(|| self.group_starts(), |from| vec![from]);
        if starts.is_empty() {
            let unknown = "this node does not know the broker groups yet; retry";
            gathered.errors.push(ledgermq_admin::Error::deadline_exceeded(unknown));
        }
        let pages = join_all(starts.iter().cloned().map(list)).await;
        let is_found = pages.iter().any(Result::is_ok);
        for (start, page) in starts.iter().zip(pages) {
            match page {
                // After a broker group without rows, the service goes on to the next one.
                Ok((rows, next)) => {
                    gathered.rows.extend(rows.into_iter().filter(|row| group_of(row) == start.group));
                    gathered.more.extend(next.filter(|next| next.group == start.group));
                }
                Err(error) if is_found && error.kind == ErrorKind::NotFound => {}
                Err(error) if gathered.errors.iter().any(|known| cause(known) == cause(&error)) => {}
                Err(error) => gathered.errors.push(error),
            }
        }
        gathered
    }

    fn group_starts(&self) -> Vec<wire::Cursor> {
        let view = self.web.edge().topology().cluster();
        let names = view.iter().flat_map(|view| view.groups.keys());
        names.map(|name| wire::Cursor { group: name.to_string(), offset: 0 }).collect()
    }
}

/// The text of an error without the time that the call waited, which differs between calls.
fn cause(error: &ledgermq_admin::Error) -> &str {
    error.message.trim_end_matches(" ms").trim_end_matches(|c: char| c.is_ascii_digit())
}

macro_rules! methods {
    ($($method:ident($request:ident) -> $response:ident { $($private:tt)* })*) => {
        #[allow(dead_code, reason = "generated for every call of the admin service")]
        impl Admin {$(
            pub async fn $method(&self, request: wire::$request) -> Result<wire::$response> {
                self.web.admin().$method(&self.context()?, request).await
            }
        )*}
    };
}

ledgermq_admin::admin_calls!(methods);

/// A cursor as a URL has it: `broker-a:120`.
pub fn cursor_text(cursor: &wire::Cursor) -> String {
    format!("{}:{}", cursor.group, cursor.offset)
}

pub fn parse_cursor(text: &str) -> Option<wire::Cursor> {
    let (group, offset) = text.rsplit_once(':')?;
    Some(wire::Cursor { group: group.to_owned(), offset: offset.parse().ok()? })
}
