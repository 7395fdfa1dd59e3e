//! The body of a message as text, indented JSON or a hex dump.

use std::fmt::Write as _;

use ledgermq_admin::json_text;
use ledgermq_common::body::inflate;
use ledgermq_proto::admin::QueriedMessage;
use ledgermq_proto::rocketmq::Encoding;

/// The bytes of a body that a message's page shows.
pub const SHOWN_BYTES_MAX: usize = 64 * 1024;
/// The bytes of a body that a list shows.
pub const PREVIEW_BYTES: usize = 200;

/// The beginning of a body, decompressed if possible.
pub struct Body {
    pub bytes: Vec<u8>,
    pub is_truncated: bool,
    /// The stored bytes are shown, because they could not be decompressed.
    pub is_compressed: bool,
}

impl Body {
    pub fn of(message: &QueriedMessage, bytes_max: usize) -> Self {
        let stored = &message.body[..];
        let is_compressed = message.body_encoding() == Encoding::Gzip;
        let is_partial = stored.len() < message.body_bytes as usize;
        let inflated = match is_compressed.then(|| inflate(stored, bytes_max)) {
            Some(Ok(content)) => Some(content),
            Some(Err(start)) if start.len() > bytes_max || (is_partial && !start.is_empty()) => Some(start),
            _ => None,
        };
        let is_compressed = is_compressed && inflated.is_none();
        let mut bytes = inflated.unwrap_or_else(|| stored[..stored.len().min(bytes_max + 1)].to_vec());
        let is_truncated = is_partial || bytes.len() > bytes_max;
        bytes.truncate(bytes_max);
        Self { bytes, is_truncated, is_compressed }
    }

    pub fn of_json(text: &str, bytes_max: usize) -> Self {
        // JSON need not escape DEL and the C1 controls, which `text` takes for binary data.
        let is_raw = |c: &char| c.is_control() && *c >= '\u{7f}';
        let escape = |c: char| if is_raw(&c) { format!("\\u{:04x}", u32::from(c)) } else { c.to_string() };
        let mut bytes = text.chars().take(bytes_max + 1).map(escape).collect::<String>().into_bytes();
        let is_truncated = bytes.len() > bytes_max;
        bytes.truncate(bytes_max);
        Self { bytes, is_truncated, is_compressed: false }
    }

    /// `None` for binary data.
    pub fn text(&self) -> Option<&str> {
        let text = match std::str::from_utf8(&self.bytes) {
            Ok(text) => text,
            // The truncation has split the last character.
            Err(error) if self.is_truncated && error.error_len().is_none() => {
                std::str::from_utf8(&self.bytes[..error.valid_up_to()]).ok()?
            }
            Err(_) => return None,
        };
        text.chars().all(|c| !c.is_control() || matches!(c, '\n' | '\r' | '\t')).then_some(text)
    }

    /// `None` unless the body is an object or an array.
    pub fn json(&self) -> Option<String> {
        json_text::json_in(self.text()?.as_bytes()).map(json_text::indented)
    }

    pub fn hex(&self) -> String {
        let mut dump = String::new();
        for (line, bytes) in self.bytes.chunks(16).enumerate() {
            let digits: String = bytes.iter().map(|byte| format!("{byte:02x} ")).collect();
            let printable = |byte: &u8| if (b' '..=b'~').contains(byte) { char::from(*byte) } else { '.' };
            let text: String = bytes.iter().map(printable).collect();
            let _ = writeln!(dump, "{:06x}  {digits:48} {text}", line * 16);
        }
        dump
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use flate2::Compression;
    use flate2::read::{GzEncoder, ZlibEncoder};

    use super::*;

    fn body(stored: &[u8], encoding: Encoding, bytes_max: usize) -> Body {
        let message = QueriedMessage {
            body: stored.to_vec().into(),
            body_bytes: stored.len() as u32,
            body_encoding: encoding.into(),
            ..QueriedMessage::default()
        };
        Body::of(&message, bytes_max)
    }

    #[test]
    fn json_is_indented_without_changing_a_value() {
        let json = br#"{"z":12345678901234567890123, "a":[1.10,{}],"s":"x\\\",{ :"}"#;
        let expected = "{\n  \"z\": 12345678901234567890123,\n  \"a\": [\n    1.10,\n    {}\n  ],\n  \
                        \"s\": \"x\\\\\\\",{ :\"\n}";
        assert_eq!(body(json, Encoding::Identity, 100).json().as_deref(), Some(expected));
        assert_eq!(body(b"{oops", Encoding::Identity, 100).json(), None);
    }

    #[test]
    fn a_compressed_body_is_inflated_only_up_to_the_limit() {
        let (text, level) = ("订单".repeat(100_000), Compression::fast());
        let encoders: [&mut dyn Read; 2] =
            [&mut GzEncoder::new(text.as_bytes(), level), &mut ZlibEncoder::new(text.as_bytes(), level)];
        for encoder in encoders {
            let mut stored = Vec::new();
            encoder.read_to_end(&mut stored).unwrap();
            let shown = body(&stored, Encoding::Gzip, 7);
            assert_eq!((shown.text(), shown.is_truncated, shown.is_compressed), (Some("订单"), true, false));
        }
        let other = body(b"\x04\x22\x4d\x18", Encoding::Gzip, 7);
        assert!(other.is_compressed && other.text().is_none());
        assert!(other.hex().starts_with("000000  04 22 4d 18 "));
    }
}
