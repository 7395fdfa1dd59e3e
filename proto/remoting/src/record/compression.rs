//! Compressed bodies: clients of RocketMQ 4 write zlib, those of RocketMQ 5 read gzip. Both are one stream of
//! DEFLATE in another envelope, so that one becomes the other without being compressed again.
//!
//! | | Before the stream | After it |
//! |---|---|---|
//! | zlib (RFC 1950) | 2 bytes | Adler-32 of the content, 4 bytes |
//! | gzip (RFC 1952) | 10 bytes, and fields that the fourth byte names | CRC-32 of the content and its length, 4 bytes each, little-endian |
//!
//! The gzip that is written has an extra field with the rest of the zlib it came from, which so can be had
//! again without reading the content:
//!
//! | Extra field | Bytes |
//! |---|---|
//! | length of all | 2 |
//! | name | 2, `R4` |
//! | length | 2 |
//! | the first of zlib | 2 |
//! | the last of zlib | 4 |
//!
//! What is compressed may hold a thousand times its length: it is looked at in parts, and given up at the limit.
//!
//! Only Java clients read lz4 and zstd, so those bodies are recompressed with zlib ([`to_gzip`]).

use std::io::{Read, Write as _};

use bytes::{BufMut, Bytes, BytesMut};
use flate2::write::ZlibEncoder;
use flate2::{Decompress, FlushDecompress, Status};
use ruzstd::decoding::StreamingDecoder;

use super::Compression;
use crate::FieldError;

const FIELD: &str = "compressed body";
const ZLIB_HEAD_BYTES: usize = 2;
const ADLER_BYTES: usize = 4;
/// Magic, DEFLATE, an extra field, no time, no hints, an unknown system; and the extra field's head.
const GZIP_HEAD: [u8; 16] = [0x1f, 0x8b, 8, 4, 0, 0, 0, 0, 0, 255, 10, 0, b'R', b'4', 6, 0];
const GZIP_TAIL_BYTES: usize = 8;
const PART_BYTES: usize = 16 * 1024;

/// The window of zstd's highest level, which the decoder holds in memory.
const ZSTD_WINDOW_BYTES_MAX: u64 = 128 * 1024 * 1024;
/// A recompressed body may be longer than the original, but has to fit into a log entry and a response.
pub const RECOMPRESSED_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Converts a body of any compression to gzip. Fails if it is damaged or holds more than `content_bytes_max`.
pub fn to_gzip(body: &Bytes, kind: Compression, content_bytes_max: usize) -> Result<Bytes, FieldError> {
    if kind == Compression::Zlib {
        return gzip_of_zlib(body, content_bytes_max);
    }
    let mut zlib = ZlibEncoder::new(Vec::new(), flate2::Compression::default());
    decompress(body, kind, content_bytes_max, |part| {
        // The rest is not worth compressing: the body is rejected below.
        if zlib.get_ref().len() <= RECOMPRESSED_BYTES_MAX {
            zlib.write_all(part).expect("a Vec grows");
        }
    })?;
    let zlib = zlib.finish().expect("a Vec grows");
    FieldError::check_bytes("body, recompressed with zlib,", zlib.len(), RECOMPRESSED_BYTES_MAX)?;
    gzip_of_zlib(&zlib.into(), content_bytes_max)
}

/// Passes the content of a compressed body to `take`, part by part.
#[expect(clippy::indexing_slicing, reason = "the decoder wrote that many bytes")]
pub fn decompress(
    body: &[u8],
    kind: Compression,
    content_bytes_max: usize,
    mut take: impl FnMut(&[u8]),
) -> Result<(), FieldError> {
    let (mut rest, mut found) = (body, 0);
    let mut drain = |frame: &mut dyn Read| {
        let mut part = vec![0; PART_BYTES];
        loop {
            let new = frame.read(&mut part).map_err(|error| damaged(&error.to_string()))?;
            if new == 0 {
                return Ok(());
            }
            found += new;
            check_content(found, content_bytes_max)?;
            take(&part[..new]);
        }
    };
    match kind {
        Compression::Zlib => {
            return inflate(Decompress::new(true), body, content_bytes_max, take).map(|_| ());
        }
        // Clients write one frame.
        Compression::Lz4 => {
            let mut input = Strict(&mut rest);
            drain(&mut lz4_flex::frame::FrameDecoder::new(&mut input))?;
        }
        Compression::Zstd => {
            let mut frame = StreamingDecoder::new_with_max_window_size(&mut rest, ZSTD_WINDOW_BYTES_MAX)
                .map_err(|error| damaged(&error.to_string()))?;
            drain(&mut frame)?;
            let frame = frame.into_frame_decoder();
            if frame
                .get_checksum_from_data()
                .is_some_and(|sent| Some(sent) != frame.get_calculated_checksum())
            {
                return Err(damaged("has a wrong checksum"));
            }
        }
    }
    if rest.is_empty() { Ok(()) } else { Err(damaged("continues after its first frame")) }
}

/// Makes the end of the input an error. The lz4 decoder takes it for the end of the frame, which would truncate the
/// content silently.
struct Strict<'a, 'b>(&'a mut &'b [u8]);

impl Read for Strict<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        if self.0.is_empty() && !out.is_empty() {
            return Err(std::io::Error::other("ends too early"));
        }
        self.0.read(out)
    }
}

fn check_content(found: usize, limit: usize) -> Result<(), FieldError> {
    if found > limit {
        return Err(FieldError::TooMuch {
            field: "body, decompressed,",
            found,
            unit: "bytes or more",
            limit,
        });
    }
    Ok(())
}

/// The same content as gzip; refused if it is damaged or longer than `content_bytes_max`.
#[expect(clippy::indexing_slicing, reason = "the decoder read the whole envelope")]
pub fn gzip_of_zlib(zlib: &Bytes, content_bytes_max: usize) -> Result<Bytes, FieldError> {
    let mut checksum = crc32fast::Hasher::new();
    let mut length = 0u32;
    let read = inflate(Decompress::new(true), zlib, content_bytes_max, |part| {
        checksum.update(part);
        length = length.wrapping_add(part.len() as u32);
    })?;
    // The whole envelope was read, so it is that long.
    let (head, tail) = (ZLIB_HEAD_BYTES, read - ADLER_BYTES);
    let mut gzip = BytesMut::with_capacity(GZIP_HEAD.len() + read + GZIP_TAIL_BYTES);
    gzip.put_slice(&GZIP_HEAD);
    gzip.put_slice(&zlib[..head]);
    gzip.put_slice(&zlib[tail..read]);
    gzip.put_slice(&zlib[head..tail]);
    gzip.put_u32_le(checksum.finalize());
    gzip.put_u32_le(length);
    Ok(gzip.freeze())
}

/// The zlib that [`gzip_of_zlib`] was given; `None` of any other gzip.
#[must_use]
pub fn zlib_of_gzip(gzip: &[u8]) -> Option<Bytes> {
    let (head, rest) = gzip.strip_prefix(&GZIP_HEAD)?.split_first_chunk::<ZLIB_HEAD_BYTES>()?;
    let (adler, rest) = rest.split_first_chunk::<ADLER_BYTES>()?;
    let stream = rest.get(..rest.len().checked_sub(GZIP_TAIL_BYTES)?)?;
    let mut zlib = BytesMut::with_capacity(ZLIB_HEAD_BYTES + stream.len() + ADLER_BYTES);
    zlib.put_slice(head);
    zlib.put_slice(stream);
    zlib.put_slice(adler);
    Some(zlib.freeze())
}

/// Gives the content part by part; returns how many bytes of the input it took.
#[expect(clippy::indexing_slicing, reason = "the decoder wrote that many bytes")]
fn inflate(
    mut stream: Decompress,
    input: &[u8],
    content_bytes_max: usize,
    mut take: impl FnMut(&[u8]),
) -> Result<usize, FieldError> {
    let mut part = vec![0; PART_BYTES];
    loop {
        let (read, written) = (stream.total_in(), stream.total_out());
        let rest = input.get(read as usize..).unwrap_or_default();
        let status = stream
            .decompress(rest, &mut part, FlushDecompress::None)
            .map_err(|error| damaged(&error.to_string()))?;
        let new = (stream.total_out() - written) as usize;
        take(&part[..new]);
        check_content(stream.total_out() as usize, content_bytes_max)?;
        match status {
            Status::StreamEnd => return Ok(stream.total_in() as usize),
            _ if new == 0 && stream.total_in() == read => return Err(damaged("ends too early")),
            _ => {}
        }
    }
}

fn damaged(why: &str) -> FieldError {
    FieldError::malformed(FIELD, why, "one that can be decompressed")
}

#[cfg(test)]
mod tests {
    use flate2::Compression;
    use flate2::read::GzDecoder;
    use flate2::write::GzEncoder;

    use super::*;

    fn zlib(content: &[u8]) -> Bytes {
        let mut encoder = ZlibEncoder::new(Vec::new(), Compression::new(5));
        encoder.write_all(content).unwrap();
        encoder.finish().unwrap().into()
    }

    fn unzipped(gzip: &[u8]) -> Vec<u8> {
        let mut content = Vec::new();
        GzDecoder::new(gzip).read_to_end(&mut content).unwrap();
        content
    }

    #[test]
    fn a_body_changes_its_envelope_and_nothing_else() {
        for content in [&b""[..], b"paid", &b"0123456789".repeat(20_000)] {
            let sent = zlib(content);
            let gzip = gzip_of_zlib(&sent, content.len()).unwrap();
            assert_eq!(unzipped(&gzip), content);
            assert_eq!(zlib_of_gzip(&gzip).unwrap(), sent);
        }
    }

    #[test]
    fn lz4_and_zstd_become_gzip_unless_they_are_truncated_or_too_long() {
        let content = b"0123456789".repeat(20_000);
        let mut lz4 = lz4_flex::frame::FrameEncoder::new(Vec::new());
        lz4.write_all(&content).unwrap();
        let zstd =
            ruzstd::encoding::compress_to_vec(&content[..], ruzstd::encoding::CompressionLevel::Fastest);
        for (kind, body) in
            [(super::Compression::Lz4, lz4.finish().unwrap()), (super::Compression::Zstd, zstd)]
        {
            let body = Bytes::from(body);
            let gzip = to_gzip(&body, kind, content.len()).unwrap();
            assert_eq!(unzipped(&gzip), content, "{kind:?}");
            assert!(matches!(to_gzip(&body, kind, content.len() - 1), Err(FieldError::TooMuch { .. })));
            for length in 0..body.len() {
                assert!(
                    to_gzip(&body.slice(..length), kind, content.len()).is_err(),
                    "{kind:?}, {length} bytes"
                );
            }
            assert!(to_gzip(&[&body[..], &body[..]].concat().into(), kind, usize::MAX).is_err());
        }
    }

    #[test]
    fn a_gzip_of_others_is_not_taken_for_a_converted_zlib() {
        let mut encoder = flate2::GzBuilder::new()
            .filename("a")
            .comment("b")
            .extra(*b"xy\0\0")
            .write(Vec::new(), Compression::fast());
        encoder.write_all(b"paid").unwrap();
        let named = encoder.finish().unwrap();
        let mut plain = GzEncoder::new(Vec::new(), Compression::fast());
        plain.write_all(b"paid").unwrap();
        for gzip in [named, plain.finish().unwrap()] {
            assert_eq!(zlib_of_gzip(&gzip), None);
        }
    }

    #[test]
    fn what_is_damaged_or_grows_too_long_is_refused() {
        let long = zlib(&vec![0; 1 << 20]);
        let error = gzip_of_zlib(&long, 1000).unwrap_err().to_string();
        assert!(error.contains("the limit is 1000"), "{error}");
        for bytes in [&long[..long.len() - 1], &long[..1], b"", b"paid", &[0x78, 0x9c, 0xff]] {
            assert!(gzip_of_zlib(&Bytes::copy_from_slice(bytes), 1 << 20).is_err(), "{bytes:?}");
        }
    }
}
