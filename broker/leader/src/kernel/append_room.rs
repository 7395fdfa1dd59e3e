//! Room for messages on their way through the log, and the line in front of it.
//!
//! Everything goes through the log in one order. Were all that producers have in flight inside, an
//! acknowledgement or a lease would wait for all of it; so at most [`APPEND_BYTES_MAX`] may be inside at once,
//! and the rest waits outside, first come, first served.
//!
//! While a consumer lags, the room follows the latency of the log (ADR 0023). It shrinks while commands take more
//! than twice as long as they do without a queue, and grows otherwise. Producers then fill the pipeline of a slow disk
//! or link, but build no queue in it. It shrinks only as far as the consumers gain, and delays a send by at most
//! [`YIELD_MAX`] and one round trip.
//!
//! | Condition | Answer |
//! |---|---|
//! | the line moves, and a send has stood in it for [`MOVING_WAIT_MAX`] | `Overloaded`: more is sent than the log takes, and the producer is told before its deadline (RocketMQ's `waitTimeMillsInSendQueue`) |
//! | the line stands: no quorum, a disk that stalls | it is held: an election is not a load |
//! | the deadline of the send | `DeadlinePassed` |
//!
//! Nothing of a send that ends here is in the log.

use std::time::Duration;

use ledgermq_edge::request::NotExecuted;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Bytes of messages that may be on their way through the log at once. 16 MiB were a quarter of a
/// second for an acknowledgement behind them. This much keeps a disk of 1 GB/s busy through a sync of
/// 4 ms.
const APPEND_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Producers keep this much, whatever consumers do.
const APPEND_BYTES_MIN: usize = 64 * 1024;
/// Added to the tolerated latency, so that the jitter of a fast log does not shrink the room.
const LATENCY_MARGIN: Duration = Duration::from_millis(2);
/// A consumer lags if it receives a message of this age, and counts as lagging for as long again.
const LAG: Duration = Duration::from_secs(1);
/// A send that has stood in the line for this long restores the full room.
const YIELD_MAX: Duration = Duration::from_millis(MOVING_WAIT_MAX.as_millis() as u64 / 2);
/// How long a send stands in a line that moves. Longer than what gathers while a leader is elected
/// takes to go through.
const MOVING_WAIT_MAX: Duration = Duration::from_millis(MOVING_LOOKS_MAX as u64 * LOOK_INTERVAL_MS);
const LOOK_INTERVAL_MS: u64 = 250;
const MOVING_LOOKS_MAX: u32 = 4;

#[derive(Debug, Default)]
pub(crate) struct AppendRoom {
    /// Held by the first send of the line. The lock is fair.
    line: tokio::sync::Mutex<()>,
    state: Mutex<State>,
    has_freed: Notify,
}

#[derive(Debug)]
struct State {
    limit_bytes: usize,
    inside_bytes: usize,
    /// Commands that have left the room so far.
    left: u64,
    /// Follows the low end of the times of commands that do not queue behind other sends.
    base_latency: Option<Duration>,
    lag_seen_at: Option<Instant>,
    /// Messages delivered so far to consumers that lag.
    late_deliveries: u64,
}

impl Default for State {
    fn default() -> Self {
        Self {
            limit_bytes: APPEND_BYTES_MAX,
            inside_bytes: 0,
            left: 0,
            base_latency: None,
            lag_seen_at: None,
            late_deliveries: 0,
        }
    }
}

impl State {
    fn leave(&mut self, command: &Permit<'_>, now: Instant) {
        let (bytes, took) = (command.bytes, now - command.since);
        let mut base = self.base_latency.unwrap_or(took);
        let crowd_bytes = command.crowd_bytes.max(self.inside_bytes);
        if took < base {
            base -= (base - took) / 4;
        } else if crowd_bytes <= bytes.max(APPEND_BYTES_MIN) {
            base += (took - base) / 64;
        }
        // The more messages consumers get in a round trip, the more they gain from a shorter one.
        let delivered = usize::try_from(self.late_deliveries - command.late_deliveries).unwrap_or(usize::MAX);
        let is_worthwhile = delivered.saturating_mul(self.limit_bytes) > APPEND_BYTES_MAX;
        // All commands of one round trip together change the limit by a quarter.
        let limit_bytes = if self.lag_seen_at.is_none_or(|at| now - at > LAG) {
            APPEND_BYTES_MAX
        } else if is_worthwhile && took > 2 * base + LATENCY_MARGIN {
            self.limit_bytes.saturating_sub(bytes / 4)
        } else {
            self.limit_bytes + bytes / 4
        };
        self.limit_bytes = limit_bytes.clamp(APPEND_BYTES_MIN, APPEND_BYTES_MAX);
        self.base_latency = Some(base);
        self.inside_bytes -= bytes;
        self.left += 1;
    }
}

/// Held until the command is answered.
#[derive(Debug)]
pub(crate) struct Permit<'a> {
    room: &'a AppendRoom,
    bytes: usize,
    since: Instant,
    /// The count of the room when it entered.
    late_deliveries: u64,
    /// What was inside when it had entered.
    crowd_bytes: usize,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.room.state.lock().leave(self, Instant::now());
        self.room.has_freed.notify_one();
    }
}

impl AppendRoom {
    /// Records the age of a message at its first delivery under a lease.
    pub fn note_delivery(&self, age: Duration) {
        if age >= LAG {
            let mut state = self.state.lock();
            state.lag_seen_at = Some(Instant::now());
            state.late_deliveries += 1;
        }
    }

    /// Waits until messages of `bytes` may go into the log; they have left it when what is returned is
    /// dropped.
    pub async fn enter(&self, bytes: usize, deadline: Instant) -> Result<Permit<'_>, NotExecuted> {
        if let Some(inside) =
            self.line.try_lock().ok().and_then(|_first| self.try_enter(bytes, Duration::ZERO))
        {
            return Ok(inside);
        }
        Box::pin(self.stand_in_line(bytes, deadline)).await
    }

    fn try_enter(&self, bytes: usize, waited: Duration) -> Option<Permit<'_>> {
        let mut state = self.state.lock();
        if waited >= YIELD_MAX {
            state.limit_bytes = APPEND_BYTES_MAX;
        }
        // One command may be larger than all the room: it then has the room to itself.
        if state.inside_bytes > 0 && state.inside_bytes + bytes > state.limit_bytes {
            return None;
        }
        state.inside_bytes += bytes;
        Some(Permit {
            room: self,
            bytes,
            since: Instant::now(),
            late_deliveries: state.late_deliveries,
            crowd_bytes: state.inside_bytes,
        })
    }

    async fn stand_in_line(&self, bytes: usize, deadline: Instant) -> Result<Permit<'_>, NotExecuted> {
        let mut entered = std::pin::pin!(async {
            let began = Instant::now();
            let _first = self.line.lock().await;
            loop {
                match self.try_enter(bytes, began.elapsed()) {
                    Some(inside) => return inside,
                    None => self.has_freed.notified().await,
                }
            }
        });
        let mut looks_while_moving = 0;
        loop {
            let left = self.state.lock().left;
            let look_again = Instant::now() + Duration::from_millis(LOOK_INTERVAL_MS);
            if let Ok(inside) = timeout_at(deadline.min(look_again), entered.as_mut()).await {
                return Ok(inside);
            }
            if Instant::now() >= deadline {
                return Err(NotExecuted::DeadlinePassed);
            }
            looks_while_moving += u32::from(self.state.lock().left != left);
            if looks_while_moving >= MOVING_LOOKS_MAX {
                let limit = format!(
                    "the send waited {} ms for the log, which is overloaded; retry with backoff",
                    MOVING_WAIT_MAX.as_millis()
                );
                return Err(NotExecuted::Overloaded { limit });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::future::join_all;

    use super::*;

    fn in_time() -> Instant {
        Instant::now() + Duration::from_secs(10)
    }

    #[tokio::test(start_paused = true)]
    async fn a_send_in_a_line_that_moves_too_slowly_is_refused_long_before_its_deadline() {
        let room = AppendRoom::default();
        let mut inside = Vec::new();
        for _ in 0..64 {
            inside.push(room.enter(APPEND_BYTES_MAX / 64, in_time()).await.expect("room"));
        }
        let began = Instant::now();
        let leaving = async {
            while inside.pop().is_some() {
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        // It needs all the room, and a command leaves every 100 ms.
        let waiting = async { (room.enter(APPEND_BYTES_MAX, in_time()).await.err(), began.elapsed()) };
        let (_, (refused, after)) = tokio::join!(leaving, waiting);
        assert!(matches!(refused, Some(NotExecuted::Overloaded { .. })), "{refused:?}");
        assert!((MOVING_WAIT_MAX..2 * MOVING_WAIT_MAX).contains(&after), "{after:?}");
        room.enter(APPEND_BYTES_MAX, in_time()).await.expect("nobody stands in its way any more");
    }

    /// Runs producers of 8 KiB and one consumer for ten seconds. The log works on one command at a time for a
    /// millisecond, and then needs `link` to commit it. Returns the sends, and the round trips of the consumer.
    async fn share_log(producers: usize, link: Duration, age: Duration, messages: u32) -> (u32, u32) {
        let (room, log) = (AppendRoom::default(), tokio::sync::Mutex::new(()));
        let commit = || async {
            let turn = log.lock().await;
            tokio::time::sleep(Duration::from_millis(1)).await;
            drop(turn);
            tokio::time::sleep(link).await;
        };
        let end = in_time();
        let producer = || async {
            let mut sends = 0;
            while Instant::now() < end {
                let _inside = room.enter(8 * 1024, in_time()).await.expect("no rejection");
                commit().await;
                sends += 1;
            }
            sends
        };
        let consumer = async {
            let mut leases = 0;
            while Instant::now() < end {
                commit().await;
                (0..messages).for_each(|_| room.note_delivery(age));
                leases += 1;
            }
            leases
        };
        let (sends, leases) = tokio::join!(join_all((0..producers).map(|_| producer())), consumer);
        (sends.into_iter().sum(), leases)
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_consumer_that_lags_and_takes_many_messages_overtakes_producers() {
        let link = Duration::from_millis(1);
        let (sends, leases) = share_log(256, link, LAG, 64).await;
        assert!(leases > 200 && sends > 8_500, "{leases} leases, {sends} sends");
        for (age, messages) in [(LAG / 2, 64), (LAG, 1)] {
            let (_, leases) = share_log(256, link, age, messages).await;
            assert!(leases < 50, "{leases} leases of {messages} messages that are {age:?} old");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_lagging_consumer_does_not_keep_producers_from_filling_a_slow_link() {
        // The smallest room would allow 1,300 sends.
        let link = Duration::from_millis(60);
        let (usual, _) = share_log(64, link, Duration::ZERO, 64).await;
        let (beside, _) = share_log(64, link, LAG, 64).await;
        assert!(beside > usual * 9 / 10, "{beside} sends instead of {usual}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_burst_that_meets_the_smallest_room_on_a_slow_link_is_not_rejected() {
        let room = AppendRoom::default();
        room.state.lock().limit_bytes = APPEND_BYTES_MIN;
        let send = || async {
            let _inside = room.enter(APPEND_BYTES_MIN, in_time()).await.expect("no rejection");
            tokio::time::sleep(Duration::from_millis(100)).await;
            room.note_delivery(LAG);
        };
        join_all((0..64).map(|_| send())).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_line_that_stands_is_held_through_an_election() {
        let room = AppendRoom::default();
        let inside = room.enter(APPEND_BYTES_MAX, in_time()).await.expect("room");
        let began = Instant::now();
        let election = async {
            tokio::time::sleep(5 * MOVING_WAIT_MAX).await;
            drop(inside);
        };
        let (_, entered) = tokio::join!(election, room.enter(1, in_time()));
        drop(entered.expect("it went in when there was room"));
        assert!(began.elapsed() < 6 * MOVING_WAIT_MAX);

        let _inside = room.enter(2 * APPEND_BYTES_MAX, in_time()).await.expect("larger than the room");
        let refused = room.enter(1, in_time()).await.err();
        assert!(matches!(refused, Some(NotExecuted::DeadlinePassed)), "{refused:?}");
    }
}
