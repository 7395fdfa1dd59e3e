//! Rules as protobuf. Reading validates them and fills in the defaults.

use ledgermq_common::quota::{Direction, InvalidQuota, Mode, QuotaKey, QuotaLimits};
use ledgermq_proto::admin::Quota;

const MESSAGES_PER_SECOND_MAX: u64 = 100_000_000;
const BYTES_PER_SECOND_MAX: u64 = 1 << 40;
const BURST_MS_MAX: u32 = 60_000;
const MAX_WAIT_MS_MAX: u32 = 30_000;
/// Pacing absorbs bursts by itself, while a rejected client needs some quota left after its backoff.
const PACE_BURST_MS: u32 = 250;
const REJECT_BURST_MS: u32 = 1_000;
/// RocketMQ's clients wait 3 s for a send.
const MAX_WAIT_MS: u32 = 2_000;

pub fn read_key(quota: &Quota) -> Result<QuotaKey, InvalidQuota> {
    QuotaKey::new(&quota.direction, &quota.scope, &quota.name)
}

pub fn read_limits(key: &QuotaKey, quota: &Quota) -> Result<QuotaLimits, InvalidQuota> {
    let &Quota { messages_per_second, bytes_per_second, burst_ms, max_wait_ms, .. } = quota;
    let mode = if quota.mode.is_empty() { Mode::Pace } else { Mode::parse(&quota.mode)? };
    if (key.direction, mode) == (Direction::Consume, Mode::Reject) {
        return Err(InvalidQuota::new("mode", "reject", "pace in a consume rule"));
    }
    if messages_per_second == 0 && bytes_per_second == 0 {
        let expected = "at least 1 unless bytes_per_second is set; to remove a limit, delete its rule";
        return Err(InvalidQuota::new("messages_per_second", 0, expected));
    }
    let paces_sends = (key.direction, mode) == (Direction::Produce, Mode::Pace);
    if max_wait_ms > 0 && !paces_sends {
        return Err(InvalidQuota::new("max_wait_ms", max_wait_ms, "omitted unless the rule paces sends"));
    }
    for (field, value, max) in [
        ("messages_per_second", messages_per_second, MESSAGES_PER_SECOND_MAX),
        ("bytes_per_second", bytes_per_second, BYTES_PER_SECOND_MAX),
        ("burst_ms", burst_ms.into(), BURST_MS_MAX.into()),
        ("max_wait_ms", max_wait_ms.into(), MAX_WAIT_MS_MAX.into()),
    ] {
        if value > max {
            return Err(InvalidQuota::new(field, value, format!("at most {max}")));
        }
    }
    let burst_ms = match (burst_ms, mode) {
        (0, Mode::Pace) => PACE_BURST_MS,
        (0, Mode::Reject) => REJECT_BURST_MS,
        (given, _) => given,
    };
    let max_wait_ms = if max_wait_ms == 0 && paces_sends { MAX_WAIT_MS } else { max_wait_ms };
    Ok(QuotaLimits { messages_per_second, bytes_per_second, mode, burst_ms, max_wait_ms })
}

pub fn write(key: &QuotaKey, limits: &QuotaLimits) -> Quota {
    Quota {
        direction: key.direction.as_str().to_owned(),
        scope: key.scope.as_str().to_owned(),
        name: key.name.clone(),
        messages_per_second: limits.messages_per_second,
        bytes_per_second: limits.bytes_per_second,
        mode: limits.mode.as_str().to_owned(),
        burst_ms: limits.burst_ms,
        max_wait_ms: limits.max_wait_ms,
    }
}
