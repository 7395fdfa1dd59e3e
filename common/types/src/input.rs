//! Bounded reads of standard input and of files that a user names. The size of a file says nothing about a pipe
//! or a device, so the limit applies to the bytes that are read.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use crate::config::text::decode;

pub const BYTE_ORDER_MARK: &str = "\u{feff}";
/// A file with a password, a secret or keys.
pub const SECRET_BYTES_MAX: u64 = 64 * 1024;
/// A PEM file with certificates.
pub const PEM_BYTES_MAX: u64 = 4 * 1024 * 1024;

/// Reads to the end, and fails as soon as the input exceeds the limit.
pub fn read(from: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(bytes_max.saturating_add(1)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        let reason = format!("the input is longer than the limit of {bytes_max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, reason));
    }
    Ok(bytes)
}

/// Returns the text without its byte-order mark, which may announce UTF-8 or UTF-16.
pub fn read_text(from: impl Read, bytes_max: u64) -> io::Result<String> {
    decode(&read(from, bytes_max)?)
}

/// Returns PEM without a byte-order mark, and in UTF-8 if the mark announces UTF-16. A parser would skip the block
/// behind a mark, which also occurs in the middle of concatenated files. Text between blocks may have any encoding.
pub fn unmarked(content: &[u8]) -> io::Result<Vec<u8>> {
    if let [0xFF, 0xFE, ..] | [0xFE, 0xFF, ..] = content {
        return Ok(decode(content)?.replace('\u{feff}', "").into_bytes());
    }
    let lines = content.split_inclusive(|byte| *byte == b'\n');
    Ok(lines
        .flat_map(|line| line.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(line))
        .copied()
        .collect())
}

/// Reads a PEM file of at most [`PEM_BYTES_MAX`], as [`unmarked`] returns it.
pub fn read_pem_file(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    unmarked(&read_file(path, PEM_BYTES_MAX)?)
}

pub fn read_file(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
    read(File::open(path)?, bytes_max)
}

/// Reads a file of at most [`SECRET_BYTES_MAX`], as [`read_text`] does.
pub fn read_secret_file(path: impl AsRef<Path>) -> io::Result<String> {
    read_text(File::open(path)?, SECRET_BYTES_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marks_are_removed_from_each_of_several_concatenated_files() {
        assert_eq!(unmarked("\u{feff}one\r\n\u{feff}two\n".as_bytes()).expect("text"), b"one\r\ntwo\n");
        assert_eq!(unmarked(b"\xFF\xFEa\0\n\0").expect("text"), b"a\n");
        assert_eq!(unmarked(b"subject=M\xFCller\n").expect("text"), b"subject=M\xFCller\n");
    }

    #[test]
    fn endless_input_is_rejected_with_the_limit() {
        assert_eq!(read(&b"four"[..], 4).unwrap(), b"four");
        let error = read(io::repeat(b'y'), 4).unwrap_err();
        assert_eq!(error.to_string(), "the input is longer than the limit of 4 bytes");
    }
}
