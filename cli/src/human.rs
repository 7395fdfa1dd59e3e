//! Sizes, durations, times and rates for people. No value contains a space, so that the columns of a table stay
//! separable in a pipe. JSON output has the exact numbers.

use std::io::IsTerminal as _;
use std::time::Duration;

use bytesize::ByteSize;
use ledgermq_common::clock::UnixMillis;
use ledgermq_common::times::date_of;

const BARS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// `512B`, `1.5GiB`.
pub fn bytes(bytes: u64) -> String {
    ByteSize(bytes).to_string().replace(' ', "")
}

/// For a column that a release has printed as a number: scripts that read it from a pipe still get that number.
pub fn bytes_unless_piped(count: u64) -> String {
    if std::io::stdout().is_terminal() { bytes(count) } else { count.to_string() }
}

/// `250ms`, `42s`, `3m5s`, `2h10m`, `3d4h`: at most two units, rounded down.
pub fn duration(ms: u64) -> String {
    const HOUR_MS: u64 = 3_600_000;
    const DAY_MS: u64 = 24 * HOUR_MS;
    let exact = |ms: u64| humantime::format_duration(Duration::from_millis(ms)).to_string().replace(' ', "");
    match ms {
        0..1_000 => exact(ms),
        1_000..HOUR_MS => exact(ms - ms % 1_000),
        HOUR_MS..DAY_MS => exact(ms - ms % 60_000),
        // Months and years have no fixed length, and no option accepts them.
        _ if ms % DAY_MS < HOUR_MS => format!("{}d", ms / DAY_MS),
        _ => format!("{}d{}h", ms / DAY_MS, ms % DAY_MS / HOUR_MS),
    }
}

/// `2026-12-18T10:00:00Z`, which every option that takes a time accepts.
pub fn time(ms: u64) -> String {
    date_of(UnixMillis(ms - ms % 1_000))
}

/// `0`, `0.2`, `42`, `12.3k`, `1.2M`.
pub fn rate(per_s: f64) -> String {
    match per_s {
        ..=0.0 => "0".to_owned(),
        ..9.95 => format!("{per_s:.1}"),
        ..9_999.5 => format!("{per_s:.0}"),
        ..999_950.0 => format!("{:.1}k", per_s / 1e3),
        _ => format!("{:.1}M", per_s / 1e6),
    }
}

/// The last `width` values as bars, scaled from zero to the greatest of them.
pub fn sparkline(values: &[f64], width: usize) -> String {
    let shown = values.get(values.len().saturating_sub(width)..).unwrap_or_default();
    let top = shown.iter().copied().fold(f64::MIN_POSITIVE, f64::max);
    let bar = |value: &f64| BARS.get((value / top * 7.0).ceil() as usize).copied().unwrap_or('█');
    shown.iter().map(bar).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_short_and_have_no_space() {
        assert_eq!([0, 512, 1536, 3 << 29].map(bytes), ["0B", "512B", "1.5KiB", "1.5GiB"]);
        let durations = [0, 250, 42_900, 185_000, 7_859_000, 86_400_001, 40 * 86_400_000 + 4 * 3_600_000];
        assert_eq!(durations.map(duration), ["0s", "250ms", "42s", "3m5s", "2h10m", "1d", "40d4h"]);
        assert_eq!([0.0, 0.2, 9.96, 9_999.9, 1.25e6].map(rate), ["0", "0.2", "10", "10.0k", "1.2M"]);
        assert_eq!(time(1_797_588_000_250), "2026-12-18T10:00:00Z");
        assert_eq!(sparkline(&[99.0, 0.0, 0.1, 5.0, 10.0], 4), "▁▂▅█");
        assert_eq!(sparkline(&[0.0, 0.0], 4), "▁▁");
    }
}
