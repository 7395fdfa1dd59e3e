//! The JSON header.
//!
//! | Field | Read | Written |
//! |---|---|---|
//! | `code`, `opaque` | an integer, required | always |
//! | `language` | a name or a number | `JAVA` in what the server says |
//! | `version`, `flag` | an integer, 0 if missing | always |
//! | `remark` | a text | if there is one |
//! | `extFields` | texts; numbers and booleans count as their text, null as missing | if there are any |
//! | `serializeTypeCurrentRPC` | not looked at: the kind of the header says it | always `JSON`: the Rust client refuses a header without it |
//!
//! Other fields are passed over. There is no space between the tokens.

use bytes::{BufMut, Bytes, BytesMut};
use serde::Deserialize;

use super::{Ext, Frame, FrameError, Language};

#[derive(Deserialize)]
struct Read {
    code: i32,
    #[serde(default = "other")]
    language: Language,
    #[serde(default)]
    version: i32,
    opaque: i32,
    #[serde(default)]
    flag: i32,
    remark: Option<String>,
    #[serde(rename = "extFields")]
    ext: Option<Ext>,
}

fn other() -> Language {
    Language::Other
}

pub(super) fn read(header: &[u8]) -> Result<Frame, FrameError> {
    // A text is checked once as a whole. Bytes are checked field by field, and not where they are passed over.
    let read = str::from_utf8(header).map_or_else(|_| serde_json::from_slice(header), serde_json::from_str);
    let read: Read = read.map_err(|error| FrameError::Json { reason: error.to_string() })?;
    Ok(Frame {
        code: read.code,
        language: read.language,
        version: read.version,
        opaque: read.opaque,
        flag: read.flag,
        remark: read.remark,
        ext: read.ext.unwrap_or_default(),
        body: Bytes::new(),
    })
}

/// Not derived: serde would look for what to escape in every name, in every answer.
pub(super) fn write(frame: &Frame, out: &mut BytesMut) {
    put_number(out, r#"{"code":"#, frame.code);
    put_text(out, r#","language":"#, frame.language.name());
    put_number(out, r#","version":"#, frame.version);
    put_number(out, r#","opaque":"#, frame.opaque);
    put_number(out, r#","flag":"#, frame.flag);
    if let Some(remark) = &frame.remark {
        put_text(out, r#","remark":"#, remark);
    }
    out.extend_from_slice(br#","serializeTypeCurrentRPC":"JSON""#);
    for (at, (name, value)) in frame.ext.iter().enumerate() {
        put_text(out, if at == 0 { r#","extFields":{"# } else { "," }, name);
        put_text(out, ":", value);
    }
    out.extend_from_slice(if frame.ext.is_empty() { b"}" } else { b"}}" });
}

#[inline]
fn put_number(out: &mut BytesMut, before: &str, number: i32) {
    out.extend_from_slice(before.as_bytes());
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
}

#[inline]
fn put_text(out: &mut BytesMut, before: &str, text: &str) {
    out.extend_from_slice(before.as_bytes());
    // Without an early exit, the compiler vectorizes this for the long list of ids of a batch.
    if text.bytes().fold(false, |any, byte| any | (byte < b' ') | (byte == b'"') | (byte == b'\\')) {
        // The buffer grows, so there is nothing to fail.
        serde_json::to_writer(out.writer(), text).expect("a text is JSON");
    } else {
        out.extend_from_slice(b"\"");
        out.extend_from_slice(text.as_bytes());
        out.extend_from_slice(b"\"");
    }
}
