//! The body of a message in the output of a command.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::Value;

/// Adds a body to a JSON object, and returns its first `shown_bytes_max` bytes as text.
///
/// `body` is always that text. If it is not the exact body, `body_base64` has all bytes.
pub fn add(object: &mut Value, body: &[u8], shown_bytes_max: usize) -> String {
    let text = String::from_utf8_lossy(body.get(..shown_bytes_max).unwrap_or(body)).into_owned();
    if text.as_bytes() != body {
        object["body_base64"] = BASE64.encode(body).into();
    }
    object["body"] = text.as_str().into();
    text
}
