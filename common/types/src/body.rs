//! From a stored body to the bytes that the application sent. Every reader that decompresses a body does it here.

use std::collections::BTreeMap;
use std::io::Read as _;

use bytes::Bytes;
use flate2::bufread::{MultiGzDecoder, ZlibDecoder};

use crate::message::BodyEncoding;

/// The size up to which a body is decompressed, unless the reader has a lower limit.
pub const CONTENT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// A property or header with the value `gzip`, on a message whose body could not be decompressed.
pub const ENCODING_PROPERTY: &str = "rmq.body_encoding";

/// Decompresses gzip or zlib: RocketMQ's SDKs write both under the name gzip.
///
/// Fails if the body is damaged or holds more than `bytes_max`. The error has the beginning of the content, with at
/// most one byte beyond the limit.
pub fn inflate(stored: &[u8], bytes_max: usize) -> Result<Vec<u8>, Vec<u8>> {
    let (limit, mut content) = ((bytes_max as u64).saturating_add(1), Vec::new());
    let read = match stored {
        [] => return Err(content),
        [0x1f, 0x8b, ..] => MultiGzDecoder::new(stored).take(limit).read_to_end(&mut content),
        _ => ZlibDecoder::new(stored).take(limit).read_to_end(&mut content),
    };
    if read.is_ok() && content.len() <= bytes_max { Ok(content) } else { Err(content) }
}

/// Returns `None` if a compressed body is damaged or holds more than [`CONTENT_BYTES_MAX`].
pub fn content(stored: &Bytes, encoding: BodyEncoding) -> Option<Bytes> {
    match encoding {
        BodyEncoding::Identity => Some(stored.clone()),
        BodyEncoding::Gzip => inflate(stored, CONTENT_BYTES_MAX).ok().map(Bytes::from),
    }
}

/// Replaces a body by its [`content`], or else sets [`ENCODING_PROPERTY`]. `encoding` is RocketMQ's number.
pub fn decode(body: &mut Bytes, encoding: i32, properties: &mut BTreeMap<String, String>) {
    if encoding == i32::from(BodyEncoding::Gzip.number()) {
        match content(body, BodyEncoding::Gzip) {
            Some(content) => *body = content,
            None => drop(properties.insert(ENCODING_PROPERTY.to_owned(), "gzip".to_owned())),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::Compression;
    use flate2::read::{GzEncoder, ZlibEncoder};

    use super::*;

    #[test]
    fn both_formats_are_read_only_whole_and_within_the_limit() {
        let (sent, level) = (&[7; 1_000][..], Compression::fast());
        let encoders: [&mut dyn Read; 2] =
            [&mut GzEncoder::new(sent, level), &mut ZlibEncoder::new(sent, level)];
        for encoder in encoders {
            let mut stored = Vec::new();
            encoder.read_to_end(&mut stored).unwrap();
            assert_eq!(inflate(&stored, 1_000).unwrap(), sent);
            assert_eq!(inflate(&stored, 10), Err(vec![7; 11]));
            for length in 0..stored.len() {
                assert!(inflate(&stored[..length], 1_000).is_err(), "truncated to {length} bytes");
            }
        }
    }
}
