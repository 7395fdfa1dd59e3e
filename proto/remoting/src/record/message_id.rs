//! The two kinds of message ids, in hexadecimal digits.
//!
//! | Id | Layout | Who makes it |
//! |---|---|---|
//! | [`OffsetId`] | host 4 or 16, port 4, physical offset 8 | the server, in the answer to a send |
//! | [`UniqueId`] | host 4 or 16, process 2, class loader 4, ms of the month 4, counter 2 | the client, as property `UNIQ_KEY` |
//!
//! Both have 32 or 56 digits, and nothing tells them apart. Clients dial the host of an offset id to see a
//! message, and read the offset out of it to end a transaction.

use std::fmt::{self, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use crate::FieldError;

const FIELD: &str = "message id";
const WANTED: &str = "32 or 56 hexadecimal digits";

/// Where a message is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OffsetId {
    pub store_host: SocketAddr,
    pub physical_offset: i64,
}

/// What a client names a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct UniqueId {
    pub host: IpAddr,
    pub process: u16,
    pub class_loader: u32,
    pub month_ms: u32,
    pub counter: u16,
}

impl OffsetId {
    /// The ids of several messages of one host, separated by commas.
    pub fn join(store_host: SocketAddr, mut offsets: impl ExactSizeIterator<Item = i64>) -> String {
        let mut first = String::with_capacity(offsets.len() * if store_host.is_ipv4() { 33 } else { 57 });
        let Some(physical_offset) = offsets.next() else { return first };
        write!(first, "{}", Self { store_host, physical_offset }).expect("a String grows");
        let host = ..first.len() - 16;
        let mut ids = first.into_bytes();
        for offset in offsets {
            ids.push(b',');
            ids.extend_from_within(host);
            ids.extend_from_slice(&digits::<16>(offset.cast_unsigned()));
        }
        String::from_utf8(ids).expect("ids are ASCII")
    }
}

impl fmt::Display for OffsetId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_host(formatter, self.store_host.ip())?;
        write_digits::<8>(formatter, self.store_host.port().into())?;
        write_digits::<16>(formatter, self.physical_offset.cast_unsigned())
    }
}

impl FromStr for OffsetId {
    type Err = FieldError;

    fn from_str(text: &str) -> Result<Self, FieldError> {
        let (host, rest) = split(text)?;
        let port = u16::try_from(rest >> 64)
            .map_err(|_| FieldError::malformed(FIELD, text, "one with a port up to 65535"))?;
        Ok(Self { store_host: SocketAddr::new(host, port), physical_offset: rest as i64 })
    }
}

impl fmt::Display for UniqueId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_host(formatter, self.host)?;
        write!(formatter, "{:04X}{:08X}", self.process, self.class_loader)?;
        write!(formatter, "{:08X}{:04X}", self.month_ms, self.counter)
    }
}

impl FromStr for UniqueId {
    type Err = FieldError;

    fn from_str(text: &str) -> Result<Self, FieldError> {
        let (host, rest) = split(text)?;
        Ok(Self {
            host,
            process: (rest >> 80) as u16,
            class_loader: (rest >> 48) as u32,
            month_ms: (rest >> 16) as u32,
            counter: rest as u16,
        })
    }
}

/// The host, and the 12 bytes behind it.
fn split(text: &str) -> Result<(IpAddr, u128), FieldError> {
    let refused = || FieldError::malformed(FIELD, text, WANTED);
    if !text.bytes().all(|digit| digit.is_ascii_hexdigit()) {
        return Err(refused());
    }
    let number = |digits: &str| u128::from_str_radix(digits, 16).map_err(|_| refused());
    let (host, rest) = text.split_at_checked(text.len().saturating_sub(24)).ok_or_else(refused)?;
    let host = match host.len() {
        8 => IpAddr::V4(Ipv4Addr::from(number(host)? as u32)),
        32 => IpAddr::V6(Ipv6Addr::from(number(host)?)),
        _ => return Err(refused()),
    };
    Ok((host, number(rest)?))
}

fn write_host(out: &mut impl Write, host: IpAddr) -> fmt::Result {
    match host {
        IpAddr::V4(host) => write_digits::<8>(out, u32::from(host).into()),
        IpAddr::V6(host) => write!(out, "{:032X}", u128::from(host)),
    }
}

/// As `{:08X}` and its like, which write leading zeros one at a time. Every message sent has twenty.
fn write_digits<const DIGITS: usize>(out: &mut impl Write, number: u64) -> fmt::Result {
    out.write_str(str::from_utf8(&digits::<DIGITS>(number)).map_err(|_| fmt::Error)?)
}

#[expect(clippy::indexing_slicing, reason = "a nibble selects one of 16 digits")]
fn digits<const DIGITS: usize>(number: u64) -> [u8; DIGITS] {
    std::array::from_fn(|at| b"0123456789ABCDEF"[(number >> (4 * (DIGITS - 1 - at))) as usize & 15])
}
