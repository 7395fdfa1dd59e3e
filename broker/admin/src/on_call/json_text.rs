//! The forms in which a JSON body is shown, and therefore searched.
//!
//! They change only escapes and white space, so large numbers, the order of members and duplicate names stay as they
//! are. Except for [`json_in`], they also take JSON that is truncated, or that has one value on each line.

use std::borrow::Cow;

use ledgermq_schemas::split_header;
use serde_json::value::RawValue;

const INDENT_LEVELS_MAX: usize = 20;

/// The object or array that a body consists of, after the header of a schema registry if it has one.
pub fn json_in(body: &[u8]) -> Option<&str> {
    let json = split_header(body).map_or(body, |(_, rest)| rest).trim_ascii_start();
    let is_container = matches!(json.first(), Some(b'{' | b'['));
    is_container.then(|| serde_json::from_slice::<&RawValue>(json).ok().map(RawValue::get)).flatten()
}

pub fn begins_like_json(text: &str) -> bool {
    text.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}').starts_with(['{', '[', '"'])
}

/// The same JSON, in which only quotes, backslashes and invisible characters are still escaped.
pub fn readable(json: &str) -> Cow<'_, str> {
    // Rust's debug format knows the invisible characters. It escapes a combining mark only at the beginning.
    let is_visible =
        |c: char| c.is_alphanumeric() || c == '\'' || format!(" {c}").escape_debug().count() == 2;
    unescape(json, is_visible)
}

/// Each string as the application sees it. The result is no longer JSON.
pub(super) fn unescaped(json: &str) -> Cow<'_, str> {
    unescape(json, |_| true)
}

/// [Readable](readable), with a line for each member.
pub fn indented(json: &str) -> String {
    lay_out(json, true)
}

/// The lines of [`indented`] without the white space between them.
pub(super) fn on_one_line(json: &str) -> String {
    lay_out(json, false)
}

fn unescape(json: &str, is_wanted: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !json.contains('\\') {
        return Cow::Borrowed(json);
    }
    let (mut text, mut rest) = (String::with_capacity(json.len()), json);
    while let Some(at) = rest.find('\\') {
        text.push_str(&rest[..at]);
        let (meant, length) = leading_escape(&rest[at..]).unwrap_or(('\\', 1));
        if is_wanted(meant) {
            text.push(meant);
        } else {
            text.push_str(&rest[at..at + length]);
        }
        rest = &rest[at + length..];
    }
    Cow::Owned(text + rest)
}

/// The character that an escape stands for, and the length of the escape. A surrogate pair counts as one.
fn leading_escape(text: &str) -> Option<(char, usize)> {
    let unit = |at: usize| {
        let digits = text.get(at..at + 6)?.strip_prefix("\\u").filter(|digits| !digits.starts_with('+'))?;
        u16::from_str_radix(digits, 16).ok()
    };
    let meant = match *text.as_bytes().get(1)? {
        b'u' => {
            let meant = char::decode_utf16([0, 6].into_iter().map_while(unit)).next()?.ok()?;
            return Some((meant, 6 * meant.len_utf16()));
        }
        b'b' => '\u{8}',
        b'f' => '\u{c}',
        b'n' => '\n',
        b'r' => '\r',
        b't' => '\t',
        itself @ (b'"' | b'\\' | b'/') => char::from(itself),
        _ => return None,
    };
    Some((meant, 2))
}

fn lay_out(json: &str, breaks_lines: bool) -> String {
    let (mut text, mut depth) = (String::new(), 0_usize);
    let (mut is_in_string, mut is_escaped, mut previous) = (false, false, ' ');
    for c in readable(json).chars() {
        if is_in_string {
            (is_in_string, is_escaped) = (is_escaped || c != '"', !is_escaped && c == '\\');
            text.push(c);
            continue;
        }
        if c.is_whitespace() {
            continue;
        }
        let (opened, closes) = (matches!(previous, '{' | '['), matches!(c, '}' | ']'));
        depth = (depth + usize::from(opened)).saturating_sub(usize::from(closes));
        if breaks_lines && (opened != closes || previous == ',') {
            text.push('\n');
            text.push_str(&"  ".repeat(depth.min(INDENT_LEVELS_MAX)));
        } else if previous == ':' {
            text.push(' ');
        }
        text.push(c);
        (is_in_string, previous) = (c == '"', c);
    }
    text
}
