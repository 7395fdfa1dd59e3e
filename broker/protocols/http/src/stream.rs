//! Receives in a loop, as server-sent events.

use std::convert::Infallible;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::ReceiptHandle;
use ledgermq_common::limits::{LONG_POLLING_MS_MAX, RECEIVE_BATCH_MESSAGES_MAX};
use ledgermq_edge::policy::users::Intent;
use ledgermq_edge::request::consumption::FindDelivery;
use ledgermq_edge::request::{Code, Received};
use tokio::time::{Instant, sleep, timeout};

use crate::Problem;
use crate::operation::Call;
use crate::parameters::within;
use crate::receive::{Subscription, present};
use crate::schema::request;
use crate::sse::{EventStream, Events, Writer};
use crate::window::Window;

const WINDOW_DEFAULT: u32 = 32;
const WINDOW_MAX: u32 = 256;
const POLL: Duration = Duration::from_millis(LONG_POLLING_MS_MAX);
/// While the window is full, the leader is asked after this long, and then less and less often.
const PROBE_PAUSE_MIN: Duration = Duration::from_millis(100);
const PROBE_PAUSE_MAX: Duration = Duration::from_secs(2);
/// After a poll that failed or was empty. A leader that is stopping ends every poll at once.
const POLL_PAUSE: Duration = Duration::from_millis(50);

request! {
    pub(crate) struct StreamParameters {
        /// The maximum number of deliveries that are not acknowledged yet: 1 to 256. The default is 32.
        pub window: Option<u32>,
        /// The duration of the leases: 10000 to 43200000. The default is 30000.
        pub invisible_ms: Option<u64>,
        /// Only messages with one of these tags. The consumer group skips messages that none of its members wants.
        pub tags: Vec<String>,
        /// Only messages that match this SQL92 expression, such as `amount > 100`.
        pub sql: Option<String>,
        /// Required for a LITE topic: the lite topics to read.
        pub lite_topics: Vec<String>,
    }
}

pub(crate) async fn stream(call: Call, parameters: StreamParameters) -> Result<EventStream, Problem> {
    let StreamParameters { window, invisible_ms, tags, sql, lite_topics } = parameters;
    let subscription = Subscription::new(&call, (&tags, sql.as_deref()), lite_topics, invisible_ms)?;
    let size = within(Code::BadRequest, "window", window.unwrap_or(WINDOW_DEFAULT), 1..=WINDOW_MAX)?;
    // The first poll precedes the response, so that a wrong request gets an HTTP status.
    let first = subscription.poll(&call, size.min(RECEIVE_BATCH_MESSAGES_MAX), Duration::ZERO, None).await?;
    EventStream::spawn(call, |call, writer| deliver(call, writer, subscription, size, first))
}

async fn deliver(
    mut call: Call,
    writer: Writer,
    subscription: Subscription,
    size: u32,
    mut received: Received,
) -> Result<Infallible, Problem> {
    let window = call.web.0.windows.open(&subscription.topic, &subscription.group);
    loop {
        let handles = received.messages.iter().filter_map(|delivered| Some(delivered.lease?.handle));
        window.add(handles, Instant::now() + Duration::from_millis(subscription.invisible_ms));
        if received.messages.is_empty() {
            sleep(POLL_PAUSE).await;
        }
        let mut events = Events::default();
        present(&call, received.messages).iter().for_each(|message| events.push(None, None, message));
        writer.write(events, received.arrival).await?;
        received = loop {
            let room = wait_for_room(&mut call, &subscription, &window, size).await?;
            match subscription.poll(&call, room.min(RECEIVE_BATCH_MESSAGES_MAX), POLL, None).await {
                Ok(received) => break received,
                Err(problem) if problem.is_retryable() => {
                    sleep(problem.retry_after.unwrap_or(POLL_PAUSE)).await
                }
                Err(problem) => return Err(problem),
            }
        };
    }
}

/// Returns how many more deliveries fit, with a fresh context in `call`.
async fn wait_for_room(
    call: &mut Call,
    subscription: &Subscription,
    window: &Window,
    size: u32,
) -> Result<u32, Problem> {
    let mut pause = PROBE_PAUSE_MIN;
    loop {
        call.context = call.client.renewed_context(&call.web).await?;
        let open = window.open_deliveries();
        if let room @ 1.. = size.saturating_sub(open.len() as u32) {
            return Ok(room);
        }
        if !call.web.edge().guard().lets_everybody_in() {
            call.authorize(Intent::Consume {
                topic: subscription.topic.as_str(),
                group: subscription.group.as_str(),
            })?;
        }
        if timeout(pause, window.changed.notified()).await.is_err() {
            call.context = call.client.context()?;
            let probes: Vec<_> = open.iter().map(|handle| if_ended(call, subscription, *handle)).collect();
            let ended: Vec<ReceiptHandle> = join_all(probes).await.into_iter().flatten().collect();
            window.set_ends(&ended, Instant::now());
            pause = (pause * 2).min(PROBE_PAUSE_MAX);
        }
    }
}

/// A delivery about which the leader says nothing stays open.
async fn if_ended(call: &Call, subscription: &Subscription, handle: ReceiptHandle) -> Option<ReceiptHandle> {
    let edge = call.web.edge();
    let group = edge.topology().cluster()?.group_by_id(handle.group)?.name.clone();
    let find = FindDelivery {
        consumer_group: subscription.group.clone(),
        topic: subscription.topic.clone(),
        queue: handle.queue,
        offset: handle.offset,
        mark: handle.mark(),
    };
    let current = edge.consumer().find_delivery(&group, &call.context, find).await.ok()?;
    (current.delivery_epoch != handle.delivery_epoch).then_some(handle)
}
