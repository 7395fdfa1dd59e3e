//! The value of `tiering.local_window`: how much of a broker group's messages the local disks hold.

use std::fmt;
use std::str::FromStr;

use crate::times::{length_ms, length_of};

/// Less would not hold the largest record.
const BYTES_MIN: u64 = 16 << 20;
const MS_MIN: u64 = 1_000;
const UNITS: [(&str, u64); 3] = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20)];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LocalWindow {
    Milliseconds(u64),
    Bytes(u64),
}

impl FromStr for LocalWindow {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.trim();
        let size = UNITS.iter().find_map(|(unit, bytes)| {
            text.strip_suffix(unit)?.trim_end().parse::<u64>().ok()?.checked_mul(*bytes)
        });
        match (size, length_ms(text, None)) {
            (Some(bytes @ BYTES_MIN..), _) => Ok(Self::Bytes(bytes)),
            // `200M` is more likely to mean a size than minutes.
            (None, Ok(ms @ MS_MIN..)) if !text.ends_with('M') => Ok(Self::Milliseconds(ms)),
            _ => Err(
                "must be a time of at least 1s, such as 7d or 12h, or a size of at least 16MiB, such as 200GiB",
            ),
        }
    }
}

impl fmt::Display for LocalWindow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Milliseconds(ms) => f.write_str(&length_of(ms)),
            Self::Bytes(bytes) => {
                let (unit, size) =
                    UNITS.into_iter().find(|(_, size)| bytes.is_multiple_of(*size)).unwrap_or(UNITS[2]);
                write!(f, "{}{unit}", bytes / size)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_window_is_a_time_or_a_size_and_needs_its_unit() {
        assert_eq!("7d".parse(), Ok(LocalWindow::Milliseconds(7 * 86_400_000)));
        assert_eq!(" 200 GiB".parse(), Ok(LocalWindow::Bytes(200 << 30)));
        assert_eq!(LocalWindow::Bytes(2_048 << 20).to_string(), "2GiB");
        for wrong in ["", "0", "3600", "0s", "1MiB", "200GB", "200M", "-1GiB", "99999999999TiB"] {
            assert!(wrong.parse::<LocalWindow>().is_err(), "{wrong}");
        }
    }
}
