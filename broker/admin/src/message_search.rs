//! Searches by id or key. The local messages of all broker groups come first and the evicted ones last, so a
//! recent message is found however long the history is, and whether or not the bucket responds.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use ledgermq_common::GroupName;
use ledgermq_edge::request::wire::found::CURSOR_IN_BUCKET;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use tokio::time::{Instant, timeout_at};

use crate::cluster::FromOutcome;
use crate::paging::next_page;
use crate::{Cluster, Result};

/// In a cursor: an earlier broker group has evicted messages, which are yet to be searched.
const BUCKET_IS_DUE: u64 = 1 << 60;
/// In the cursor of a request: the caller searches each broker group by itself, with its evicted messages.
pub const CURSOR_BY_GROUP: u64 = 1 << 59;
/// For so long, a call goes on through evicted messages that have no match.
const EMPTY_PAGES_TIME: Duration = Duration::from_secs(1);
/// Once a broker group has found a message, the others get this much longer.
const OTHERS_TIME: Duration = Duration::from_secs(1);

/// Asks all broker groups about one message, and returns their results in order. Those that lack it search the bucket,
/// so their failures and delays count only if no other has it.
pub(crate) async fn ask_all<T: FromOutcome>(
    cluster: &Cluster,
    groups: &[GroupName],
    operation: Operation,
    is_found: fn(&T) -> bool,
) -> Result<Vec<T>> {
    let ask = |index: usize| {
        let call = cluster.operate::<T>(&groups[index], operation.clone());
        async move { (index, call.await) }
    };
    let mut calls = FuturesUnordered::from_iter((0..groups.len()).map(ask));
    let (mut results, mut ends) = (BTreeMap::new(), None);
    while let Some((index, result)) = match ends {
        Some(ends) => timeout_at(ends, calls.next()).await.unwrap_or_default(),
        None => calls.next().await,
    } {
        ends = ends.or_else(|| result.as_ref().is_ok_and(is_found).then(|| Instant::now() + OTHERS_TIME));
        results.insert(index, result);
    }
    results.into_values().filter(|result| ends.is_none() || result.is_ok()).collect()
}

pub(crate) async fn page(
    cluster: &Cluster,
    groups: &[GroupName],
    request: &wire::QueryMessagesRequest,
) -> Result<wire::QueryMessagesResponse> {
    let (mut from, ends) = (request.from.clone().unwrap_or_default(), Instant::now() + EMPTY_PAGES_TIME);
    let is_by_group = take_flag(&mut from, CURSOR_BY_GROUP);
    loop {
        let is_due = take_flag(&mut from, BUCKET_IS_DUE);
        let sweep = if is_by_group { 0 } else { from.offset & CURSOR_IN_BUCKET };
        let operation = |from: Option<wire::Cursor>| {
            let start = || (sweep != 0).then(|| wire::Cursor { offset: sweep, ..Default::default() });
            let from = from.or_else(start);
            Operation::QueryMessages(wire::QueryMessagesRequest { from, ..request.clone() })
        };
        let mut page: wire::QueryMessagesResponse =
            next_page(cluster, groups, Some(&request.topic), Some(&from), operation).await?;
        page.next = match page.next {
            next if is_by_group => next,
            next if sweep == 0 => after_local_page(groups, next, is_due),
            next => next.map(|next| wire::Cursor { offset: next.offset | sweep, ..next }),
        };
        let is_tiered = |next: &wire::Cursor| next.offset & (CURSOR_IN_BUCKET | BUCKET_IS_DUE) != 0;
        match page.next.take_if(|next| page.messages.is_empty() && is_tiered(next) && Instant::now() < ends) {
            Some(next) => from = next,
            None => return Ok(page),
        }
    }
}

fn take_flag(cursor: &mut wire::Cursor, flag: u64) -> bool {
    let is_set = cursor.offset & flag != 0;
    cursor.offset &= !flag;
    is_set
}

/// Postpones the evicted messages of a broker group until the local ones of the last.
fn after_local_page(groups: &[GroupName], next: Option<wire::Cursor>, is_due: bool) -> Option<wire::Cursor> {
    let at = |group: &GroupName, offset| wire::Cursor { group: group.to_string(), offset };
    let bucket = || groups.first().map(|first| at(first, CURSOR_IN_BUCKET));
    match next {
        Some(next) if next.offset == CURSOR_IN_BUCKET => {
            let following = groups.iter().find(|group| group.as_str() > next.group.as_str());
            following.map(|group| at(group, BUCKET_IS_DUE)).or_else(bucket)
        }
        Some(next) if is_due => Some(wire::Cursor { offset: next.offset | BUCKET_IS_DUE, ..next }),
        None if is_due => bucket(),
        next => next,
    }
}
