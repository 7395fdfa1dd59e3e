//! Fetches record batches, and finds offsets by timestamp (ADR 0065).
//!
//! A fetch needs `Intent::Subscribe` for each topic, and waits for enough bytes until the end of the poll. A seek is
//! authorized by the front, and waits for a read barrier.

use ledgermq_common::GroupName;
use tokio::time::Instant;

use super::Consumer;
use crate::policy::response_budget::{Charge, ResponseBudget};
use crate::request::records::{
    Fetch, FetchedQueue, Position, RecordRequest, RecordResponse, Seek, records_of,
};
use crate::request::{CallContext, GroupRequest, Refused, answer_by, wrong_response};

impl Consumer {
    /// A long poll. The deadline of `context` must be later than its end.
    pub async fn fetch(
        &self,
        context: &CallContext,
        group: &GroupName,
        fetch: Fetch,
        budget: &ResponseBudget,
    ) -> Result<(Vec<Result<FetchedQueue, Refused>>, Charge), Refused> {
        let until = answer_by(context);
        budget.wait_for_room(until).await?;
        let bytes = |fetched: &Result<Vec<Result<FetchedQueue, Refused>>, Refused>| {
            let batches = fetched.iter().flatten().flatten().flat_map(|queue| &queue.batches);
            batches.map(|fetched| fetched.batch.bytes().len()).sum()
        };
        let attempt = |is_retry: bool| {
            let poll_until = if is_retry {
                Instant::now()
            } else {
                self.router.guard().poll_end(context, fetch.poll_until)
            };
            self.fetch_once(context, group, Fetch { poll_until, ..fetch.clone() })
        };
        let (fetched, charge) = budget.fit(until, bytes, attempt).await?;
        Ok((fetched?, charge))
    }

    async fn fetch_once(
        &self,
        context: &CallContext,
        group: &GroupName,
        fetch: Fetch,
    ) -> Result<Vec<Result<FetchedQueue, Refused>>, Refused> {
        let count = fetch.queues.len();
        let request = GroupRequest::Records(RecordRequest::Fetch(fetch));
        match records_of(group, self.router.call(group, context, &request).await?)? {
            RecordResponse::Fetched(results) if results.len() == count => Ok(results),
            _ => Err(wrong_response(group)),
        }
    }

    pub async fn seek(
        &self,
        context: &CallContext,
        group: &GroupName,
        seeks: Vec<Seek>,
        read_committed: bool,
    ) -> Result<Vec<Result<Position, Refused>>, Refused> {
        let count = seeks.len();
        let request = GroupRequest::Records(RecordRequest::Seek { seeks, read_committed });
        match records_of(group, self.router.call(group, context, &request).await?)? {
            RecordResponse::Positions(results) if results.len() == count => Ok(results),
            _ => Err(wrong_response(group)),
        }
    }
}
