//! Frames: how requests and answers lie on the connection.
//!
//! | Part | Bytes | Meaning |
//! |---|---|---|
//! | length | 4 | of all that follows. With these four at most [`FRAME_BYTES_MAX`]: a Java client closes the connection on a longer answer |
//! | kind | 1 | of the header: 0 JSON, 1 binary |
//! | header length | 3 | at most [`HEADER_BYTES_MAX`] in what is read |
//! | header | n | `code`, `language`, `version`, `opaque`, `flag`, `remark`, ext fields |
//! | body | rest | what the code says |
//!
//! Integers are big-endian. Both kinds of header are read; the JSON one is always
//! written, because the C++ core and ali-ons cannot read another.
//!
//! [`decode`] takes what came so far. It keeps no state and allocates nothing by a length: a reader that
//! appends what the socket gives never holds more than one frame and one read. The body is a part of
//! the buffer and keeps it alive: copy what is to stay.
//!
//! | What comes | What happens |
//! |---|---|
//! | a part of a frame | `None`, until the rest is there |
//! | a length beyond the limit, a header longer than its frame, an unknown kind | an error with the first eight bytes |
//! | a TLS hello, HTTP, a PROXY line | [`FrameError::Foreign`] with the first four: no frame begins like that |
//! | a header that cannot be read | an error; nobody knows which request to answer |
//! | an unknown code | a frame: the protocol has an answer for it |
//!
//! After an error the connection ends.

mod binary;
mod ext;
mod json;
mod language;
mod opening;

use bytes::{BufMut, Bytes, BytesMut};

pub use self::ext::{EXT_FIELDS_MAX, Ext};
pub use self::language::Language;
pub use self::opening::Opening;
use crate::FieldError;
use crate::headers::Header;

/// The longest frame, its length field included.
pub const FRAME_BYTES_MAX: usize = 16_777_216;
/// The longest header. The longest that clients make holds 32,767 bytes of properties, which JSON may
/// write in six times as many.
pub const HEADER_BYTES_MAX: usize = 1 << 20;

/// The version that answers report, RocketMQ 5.3.3. From 232 on Java consumers pull with SQL92 filters.
pub const SERVER_VERSION: i32 = 479;

const LENGTH_BYTES: usize = 4;
/// Length, kind and header length.
const PREFIX_BYTES: usize = 8;
const KIND_JSON: u8 = 0;
const KIND_BINARY: u8 = 1;

/// A request or an answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    /// Of [`codes::request`](crate::codes::request), or of [`codes::response`](crate::codes::response) in
    /// an answer.
    pub code: i32,
    pub language: Language,
    pub version: i32,
    /// The asker's number for this request; the answer repeats it.
    pub opaque: i32,
    pub flag: i32,
    /// Why something failed. Clients show it to their users.
    pub remark: Option<String>,
    pub ext: Ext,
    pub body: Bytes,
}

impl Frame {
    pub const FLAG_ANSWER: i32 = 1;
    pub const FLAG_ONE_WAY: i32 = 2;

    /// A request of the server's own. It says JAVA, as answers do: old clients know few languages.
    #[must_use]
    pub fn request(code: i32, opaque: i32) -> Self {
        Self {
            code,
            language: Language::Java,
            version: SERVER_VERSION,
            opaque,
            flag: 0,
            remark: None,
            ext: Ext::default(),
            body: Bytes::new(),
        }
    }

    /// An answer to this request.
    #[must_use]
    pub fn answer(&self, code: i32) -> Self {
        Self { flag: Self::FLAG_ANSWER, ..Self::request(code, self.opaque) }
    }

    #[must_use]
    pub fn with_remark(mut self, remark: impl Into<String>) -> Self {
        self.remark = Some(remark.into());
        self
    }

    #[must_use]
    pub fn with_header(mut self, header: &impl Header) -> Self {
        header.write(&mut self.ext);
        self
    }

    #[must_use]
    pub fn with_body(mut self, body: impl Into<Bytes>) -> Self {
        self.body = body.into();
        self
    }

    #[must_use]
    pub fn is_answer(&self) -> bool {
        self.flag & Self::FLAG_ANSWER != 0
    }

    /// Whether the asker waits for no answer.
    #[must_use]
    pub fn is_one_way(&self) -> bool {
        self.flag & Self::FLAG_ONE_WAY != 0
    }

    /// Appends the whole frame; nothing, if it is refused.
    pub fn encode(&self, out: &mut BytesMut) -> Result<(), FrameError> {
        self.encode_head(self.body.len(), out)?;
        out.extend_from_slice(&self.body);
        Ok(())
    }

    /// Appends all but the body, for a writer that sends `body_bytes` from where they lie.
    #[expect(clippy::indexing_slicing, reason = "the range was written here")]
    pub fn encode_head(&self, body_bytes: usize, out: &mut BytesMut) -> Result<(), FrameError> {
        let start = out.len();
        out.put_bytes(0, PREFIX_BYTES);
        json::write(self, out);
        let header = out.len() - start - PREFIX_BYTES;
        let total = (PREFIX_BYTES + header).saturating_add(body_bytes);
        // The response to a batch lists the id of every message, and clients limit only the whole frame.
        let header_bytes_max = if self.is_answer() { FRAME_BYTES_MAX } else { HEADER_BYTES_MAX };
        if let Err(error) = check_lengths(total, header, header_bytes_max) {
            out.truncate(start);
            return Err(error);
        }
        // Both fit: they are below the limits.
        out[start..start + 4].copy_from_slice(&((total - LENGTH_BYTES) as u32).to_be_bytes());
        out[start + 4..start + 8].copy_from_slice(&(header as u32).to_be_bytes());
        Ok(())
    }
}

/// Takes the first frame out of `buffer` if all of it is there.
pub fn decode(buffer: &mut BytesMut) -> Result<Option<Frame>, FrameError> {
    let Some(&length) = buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
    if let Some(opening) = Opening::of(length) {
        return Err(FrameError::Foreign { opening });
    }
    let total = (u32::from_be_bytes(length) as usize).saturating_add(LENGTH_BYTES);
    if total > FRAME_BYTES_MAX {
        return Err(FrameError::TooLong { bytes: total });
    }
    if total < PREFIX_BYTES {
        return Err(FrameError::TooShort { bytes: total });
    }
    let Some(&[_, _, _, _, kind, high, middle, low]) = buffer.first_chunk::<PREFIX_BYTES>() else {
        return Ok(None);
    };
    let header = u32::from_be_bytes([0, high, middle, low]) as usize;
    check_lengths(total, header, HEADER_BYTES_MAX)?;
    if kind != KIND_JSON && kind != KIND_BINARY {
        return Err(FrameError::Kind { kind });
    }
    if buffer.len() < total {
        return Ok(None);
    }
    let mut frame = buffer.split_to(total).freeze();
    let body = frame.split_off(PREFIX_BYTES + header);
    let header = frame.split_off(PREFIX_BYTES);
    let frame = if kind == KIND_JSON { json::read(&header)? } else { binary::read(header)? };
    Ok(Some(Frame { body, ..frame }))
}

fn check_lengths(total: usize, header: usize, header_bytes_max: usize) -> Result<(), FrameError> {
    if total > FRAME_BYTES_MAX {
        return Err(FrameError::TooLong { bytes: total });
    }
    if PREFIX_BYTES + header > total {
        return Err(FrameError::HeaderBeyondFrame { header, frame: total });
    }
    if header > header_bytes_max {
        return Err(FrameError::HeaderTooLong { bytes: header });
    }
    Ok(())
}

/// Why a frame is refused, as the log says it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    #[error("this port speaks RocketMQ's remoting protocol: {opening}")]
    Foreign { opening: Opening },
    #[error("the frame has {bytes} bytes; the limit is {FRAME_BYTES_MAX}")]
    TooLong { bytes: usize },
    #[error("the frame has {bytes} bytes; the shortest has {PREFIX_BYTES}")]
    TooShort { bytes: usize },
    #[error("the header has {bytes} bytes; the limit is {HEADER_BYTES_MAX}")]
    HeaderTooLong { bytes: usize },
    #[error("the header has {header} bytes, more than its frame of {frame} has room for")]
    HeaderBeyondFrame { header: usize, frame: usize },
    #[error("the header has serialization type {kind}; it must be 0 (JSON) or 1 (binary)")]
    Kind { kind: u8 },
    #[error("the JSON header cannot be read: {reason}")]
    Json { reason: String },
    #[error("the binary header cannot be read: {0}")]
    Binary(#[from] FieldError),
}
