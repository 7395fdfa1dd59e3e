//! The compression codecs of a batch. The records are compressed together, as exactly one stream or frame.

use std::io::{BufRead, Read, Write};

use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

use crate::BatchError;

const PART_BYTES: usize = 16 * 1024;
const ZSTD_STEP_BYTES: usize = 128 * 1024;
/// The Java library frames snappy blocks: this magic, two version numbers, and then each block behind its length.
/// librdkafka writes one raw block.
const SNAPPY_MAGIC: &[u8] = b"\x82SNAPPY\0";
const SNAPPY_VERSIONS: [u8; 8] = [0, 0, 0, 1, 0, 0, 0, 1];
const SNAPPY_BLOCK_BYTES: usize = 32 * 1024;
/// Snappy's densest element yields 64 bytes from 3.
const SNAPPY_RATIO_MAX: usize = 22;

/// The numbers are those of the batch's attributes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Codec {
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

/// Receives decompressed bytes, part by part.
pub(crate) type Sink<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), BatchError>;

impl Codec {
    pub const ALL: [Self; 5] = [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd];

    /// As in the producer setting `compression.type`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    pub(crate) fn from_number(number: u8) -> Result<Self, BatchError> {
        Self::ALL.get(usize::from(number)).copied().ok_or(BatchError::UnknownCodec { number })
    }

    /// Passes the content to `sink`, and fails as soon as the content exceeds `limit`.
    pub(crate) fn decompress(self, input: &[u8], limit: usize, sink: Sink<'_>) -> Result<(), BatchError> {
        let mut output = Output { codec: self, limit, left: limit, sink };
        let mut rest = input;
        match self {
            Self::None => return output.put(input),
            Self::Snappy => return output.snappy(input),
            Self::Gzip => output.drain(flate2::bufread::GzDecoder::new(&mut rest))?,
            Self::Lz4 => output.lz4(&mut rest)?,
            Self::Zstd => output.zstd(&mut rest)?,
        }
        // Not every client reads a second frame.
        if rest.is_empty() { Ok(()) } else { Err(self.damaged("bytes follow the end of the stream")) }
    }

    /// Appends the content to `out` in a form that was decoded again and compared, and returns the codec of that form.
    /// It is another codec if this one's encoder fails, as ruzstd 0.9.1 does after a block that it stores raw.
    #[expect(clippy::indexing_slicing, reason = "the range was written here")]
    pub(crate) fn compress_verified(self, content: &[u8], out: &mut Vec<u8>) -> Self {
        let start = out.len();
        for codec in [self, Self::Gzip] {
            codec.compress(content, out);
            if codec.decodes_to(&out[start..], content) {
                return codec;
            }
            out.truncate(start);
        }
        out.extend_from_slice(content);
        Self::None
    }

    fn decodes_to(self, compressed: &[u8], mut content: &[u8]) -> bool {
        let decoded = self.decompress(compressed, content.len(), &mut |part| {
            content = content.strip_prefix(part).ok_or_else(|| self.damaged("the content differs"))?;
            Ok(())
        });
        decoded.is_ok() && content.is_empty()
    }

    fn compress(self, content: &[u8], out: &mut Vec<u8>) {
        const GROWS: &str = "writing to a Vec cannot fail";
        match self {
            Self::None => out.extend_from_slice(content),
            Self::Gzip => {
                let mut encoder = flate2::write::GzEncoder::new(out, flate2::Compression::fast());
                encoder.write_all(content).expect(GROWS);
                encoder.finish().expect(GROWS);
            }
            Self::Snappy => {
                out.extend_from_slice(SNAPPY_MAGIC);
                out.extend_from_slice(&SNAPPY_VERSIONS);
                let mut encoder = snap::raw::Encoder::new();
                for block in content.chunks(SNAPPY_BLOCK_BYTES) {
                    let block = encoder.compress_vec(block).expect("a block is far below 4 GiB");
                    out.extend_from_slice(&(block.len() as u32).to_be_bytes());
                    out.extend_from_slice(&block);
                }
            }
            Self::Lz4 => {
                // The Java client reads only independent blocks, which are the default.
                let frame = lz4_flex::frame::FrameInfo::new().block_size(lz4_flex::frame::BlockSize::Max64KB);
                let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(frame, out);
                encoder.write_all(content).expect(GROWS);
                encoder.finish().expect(GROWS);
            }
            Self::Zstd => {
                ruzstd::encoding::compress(content, out, ruzstd::encoding::CompressionLevel::Fastest)
            }
        }
    }

    fn damaged(self, reason: impl ToString) -> BatchError {
        BatchError::Compression { codec: self, reason: reason.to_string() }
    }
}

struct Output<'a> {
    codec: Codec,
    limit: usize,
    left: usize,
    sink: Sink<'a>,
}

impl Output<'_> {
    fn too_large(&self) -> BatchError {
        BatchError::ContentTooLarge { limit: self.limit }
    }

    fn put(&mut self, part: &[u8]) -> Result<(), BatchError> {
        self.left = self.left.checked_sub(part.len()).ok_or_else(|| self.too_large())?;
        (self.sink)(part)
    }

    #[expect(clippy::indexing_slicing, reason = "the decoder wrote that many bytes")]
    fn drain(&mut self, mut decoder: impl Read) -> Result<(), BatchError> {
        let mut part = [0; PART_BYTES];
        loop {
            match decoder.read(&mut part).map_err(|error| self.codec.damaged(error))? {
                0 => return Ok(()),
                bytes => self.put(&part[..bytes])?,
            }
        }
    }

    fn lz4(&mut self, input: &mut &[u8]) -> Result<(), BatchError> {
        // The decoder also takes the legacy format, which no Kafka client reads.
        if !input.starts_with(&0x184d_2204_u32.to_le_bytes()) {
            return Err(self.codec.damaged("the frame has a wrong magic number"));
        }
        let mut decoder = lz4_flex::frame::FrameDecoder::new(EndIsError(input));
        loop {
            let part = decoder.fill_buf().map_err(|error| self.codec.damaged(error))?;
            let bytes = part.len();
            if bytes == 0 {
                return Ok(());
            }
            self.put(part)?;
            decoder.consume(bytes);
        }
    }

    fn zstd(&mut self, input: &mut &[u8]) -> Result<(), BatchError> {
        let codec = self.codec;
        let mut decoder = FrameDecoder::new();
        decoder.init(&mut *input).map_err(|error| codec.damaged(error))?;
        // The decoder withholds a window of up to 128 MiB, so the limit must also apply to what it has not released.
        let mut decoded_at_least = 0;
        loop {
            let step = BlockDecodingStrategy::UptoBytes(ZSTD_STEP_BYTES);
            let is_finished =
                decoder.decode_blocks(&mut *input, step).map_err(|error| codec.damaged(error))?;
            self.drain(&mut decoder)?;
            if is_finished {
                break;
            }
            decoded_at_least += ZSTD_STEP_BYTES;
            if decoded_at_least > self.limit {
                return Err(self.too_large());
            }
        }
        match decoder.get_checksum_from_data() {
            Some(stated) if Some(stated) != decoder.get_calculated_checksum() => {
                Err(codec.damaged("the frame has a wrong checksum"))
            }
            _ => Ok(()),
        }
    }

    fn snappy(&mut self, input: &[u8]) -> Result<(), BatchError> {
        let mut buffer = Vec::new();
        let Some(framed) = input.strip_prefix(SNAPPY_MAGIC) else {
            return self.snappy_block(input, &mut buffer);
        };
        let truncated = || Codec::Snappy.damaged("a block is truncated");
        let mut rest = framed.get(SNAPPY_VERSIONS.len()..).ok_or_else(truncated)?;
        while !rest.is_empty() {
            let (length, blocks) = rest.split_first_chunk().ok_or_else(truncated)?;
            let (block, later) =
                blocks.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or_else(truncated)?;
            self.snappy_block(block, &mut buffer)?;
            rest = later;
        }
        Ok(())
    }

    /// A block is decompressed at once. Its stated length counts only as far as its actual bytes can yield it.
    fn snappy_block(&mut self, block: &[u8], buffer: &mut Vec<u8>) -> Result<(), BatchError> {
        let stated = snap::raw::decompress_len(block).map_err(|error| self.codec.damaged(error))?;
        if stated > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
            return Err(self.codec.damaged("a block states a length that it cannot contain"));
        }
        if stated > self.left {
            return Err(self.too_large());
        }
        buffer.resize(stated, 0);
        snap::raw::Decoder::new().decompress(block, buffer).map_err(|error| self.codec.damaged(error))?;
        self.put(buffer)
    }
}

/// The lz4 decoder takes the end of its input for the end of the frame, which would hide a truncation.
struct EndIsError<'a, 'b>(&'a mut &'b [u8]);

impl Read for EndIsError<'_, '_> {
    fn read(&mut self, out: &mut [u8]) -> std::io::Result<usize> {
        if self.0.is_empty() && !out.is_empty() {
            return Err(std::io::Error::other("the frame is truncated"));
        }
        self.0.read(out)
    }
}
