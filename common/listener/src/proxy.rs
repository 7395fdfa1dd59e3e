//! The header of the PROXY protocol, by which a load balancer states the address of its client.

use std::io;
use std::net::SocketAddr;

use futures_util::FutureExt as _;
use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt as _};

const V1_BYTES_MAX: usize = 107;
/// Version 2 has room for 64 KiB of extensions, none of which is used here.
const V2_BYTES_MAX: usize = 4_096;
/// The last two of them are the length of the rest.
const V2_FIXED_BYTES: usize = 16;
/// Both versions are longer, and this tells them apart.
const SIGNATURE_BYTES: usize = 5;

#[derive(Debug, thiserror::Error)]
pub enum ProxyError {
    #[error(
        "it is in proxy_protocol.balancers, but sent no PROXY header; enable the PROXY protocol on the balancer"
    )]
    Missing,
    #[error("its PROXY header is malformed")]
    Malformed,
    #[error("its PROXY header is longer than {0} bytes")]
    TooLong(usize),
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Reads the header and not a byte more. `None`: the connection is the balancer's own, such as a health check.
pub async fn read_header(io: &mut (impl AsyncRead + Unpin)) -> Result<Option<SocketAddr>, ProxyError> {
    let mut header = vec![0; SIGNATURE_BYTES];
    io.read_exact(&mut header).await?;
    if header == v1::PROTOCOL_PREFIX.as_bytes() {
        while !header.ends_with(b"\n") {
            if header.len() == V1_BYTES_MAX {
                return Err(ProxyError::TooLong(V1_BYTES_MAX));
            }
            header.push(io.read_u8().await?);
        }
        return Ok(match v1::Header::try_from(&header[..]).map_err(|_| ProxyError::Malformed)?.addresses {
            v1::Addresses::Tcp4(of) => Some((of.source_address, of.source_port).into()),
            v1::Addresses::Tcp6(of) => Some((of.source_address, of.source_port).into()),
            v1::Addresses::Unknown => None,
        });
    }
    if !v2::PROTOCOL_PREFIX.starts_with(&header) {
        return Err(ProxyError::Missing);
    }
    header.resize(V2_FIXED_BYTES, 0);
    io.read_exact(&mut header[SIGNATURE_BYTES..]).await?;
    let rest = u16::from_be_bytes([header[V2_FIXED_BYTES - 2], header[V2_FIXED_BYTES - 1]]);
    if V2_FIXED_BYTES + usize::from(rest) > V2_BYTES_MAX {
        return Err(ProxyError::TooLong(V2_BYTES_MAX));
    }
    io.take(rest.into()).read_to_end(&mut header).await?;
    let header = v2::Header::try_from(&header[..]).map_err(|_| ProxyError::Malformed)?;
    Ok(match header.addresses {
        _ if header.command == v2::Command::Local => None,
        v2::Addresses::IPv4(of) => Some((of.source_address, of.source_port).into()),
        v2::Addresses::IPv6(of) => Some((of.source_address, of.source_port).into()),
        v2::Addresses::Unspecified | v2::Addresses::Unix(_) => None,
    })
}

/// What the fuzz target calls.
pub fn fuzz(bytes: &[u8]) {
    let mut unread = bytes;
    drop(read_header(&mut unread).now_or_never().expect("a slice is always ready"));
    assert!(bytes.len() - unread.len() <= V2_BYTES_MAX);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_header_is_read_to_its_end_and_anything_else_is_rejected_within_the_limit() {
        let v2 = |command: u8, length: u16, rest: &[u8]| {
            [v2::PROTOCOL_PREFIX, &[command, 0x11], &length.to_be_bytes(), rest].concat()
        };
        let addresses = [192, 0, 2, 7, 10, 0, 0, 1, 0, 80, 0, 90];
        let with_extension = [&addresses[..], &[4, 0, 1, 0]].concat();
        for (header, expected) in [
            (b"PROXY TCP4 192.0.2.7 10.0.0.1 80 90\r\n".to_vec(), "192.0.2.7:80"),
            (b"PROXY TCP6 2001:db8::7 ::1 80 90\r\n".to_vec(), "[2001:db8::7]:80"),
            (b"PROXY UNKNOWN\r\n".to_vec(), "own"),
            (v2(0x21, 12, &addresses), "192.0.2.7:80"),
            (v2(0x21, 16, &with_extension), "192.0.2.7:80"),
            (v2(0x20, 12, &addresses), "own"),
            (b"PROXY TCP4 192.0.2.7\r\n".to_vec(), "malformed"),
            (b"PROXY TCP4 192.0.2.7 10.0.0.1 80 90\n".to_vec(), "malformed"),
            (b"PROXY \xff\r\n".to_vec(), "malformed"),
            (v2(0x31, 12, &addresses), "malformed"),
            (v2(0x21, 4, &addresses[..4]), "malformed"),
            ([&b"PROXY "[..], &[b'1'; 101]].concat(), "longer than 107 bytes"),
            (v2(0x21, u16::MAX, &[]), "longer than 4096 bytes"),
            (b"GET /".to_vec(), "sent no PROXY header"),
        ] {
            let sent = [&header[..], b"payload"].concat();
            let mut unread = &sent[..];
            let found = match read_header(&mut unread).await {
                Ok(source) => source.map_or("own".to_owned(), |source| source.to_string()),
                Err(error) => error.to_string(),
            };
            assert!(found.contains(expected) && unread == b"payload", "{header:?}: {found}, then {unread:?}");
        }
    }
}
