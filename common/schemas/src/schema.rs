//! The text of a schema with the texts that it refers to, and schema files.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use ledgermq_peers::files;

use crate::protobuf;

pub(crate) const SCHEMA_BYTES_MAX: usize = 512 * 1024;
const PARTS_MAX: usize = 32;
/// The parsers copy the full name of a type for each of its members.
pub(crate) const NAME_BYTES_MAX: usize = 512;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Avro,
    Protobuf,
    Json,
}

impl Format {
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "avro",
            Self::Protobuf => "protobuf",
            Self::Json => "json",
        }
    }
}

/// Whether a body is known to begin with Confluent's header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Framing {
    Confluent,
    Unknown,
}

/// Confluent's header is a zero byte and the schema id, big-endian. Returns the id and what follows it.
pub fn split_header(body: &[u8]) -> Option<(u32, &[u8])> {
    let (id, rest) = body.strip_prefix(&[0])?.split_first_chunk()?;
    Some((u32::from_be_bytes(*id), rest))
}

pub(crate) struct Schema {
    pub format: Format,
    pub text: String,
    /// By the name under which they are referred to or imported.
    pub references: BTreeMap<String, String>,
    /// The full name of a Protobuf message.
    pub message: Option<String>,
}

impl Schema {
    pub fn new(format: Format, text: String) -> Result<Self, String> {
        let schema = Self { format, text, references: BTreeMap::new(), message: None };
        schema.check_size().map(|()| schema)
    }

    pub fn add_reference(&mut self, name: String, text: String) -> Result<(), String> {
        self.references.insert(name, text);
        self.check_size()
    }

    pub fn texts(&self) -> impl Iterator<Item = &str> {
        [&self.text].into_iter().chain(self.references.values()).map(String::as_str)
    }

    fn check_size(&self) -> Result<(), String> {
        let (parts, bytes) = (self.texts().count(), self.texts().map(str::len).sum::<usize>());
        if parts > PARTS_MAX || bytes > SCHEMA_BYTES_MAX {
            return Err(format!(
                "the schema has at least {bytes} bytes in {parts} parts; the limits are {SCHEMA_BYTES_MAX} and {PARTS_MAX}"
            ));
        }
        Ok(())
    }
}

/// `FILE.avsc`, `FILE.proto` for its first message, or `FILE.proto#package.Message`. Imports are relative to the
/// directory of the file, or to the nearest directory above it that has them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaFile {
    path: PathBuf,
    format: Format,
    message: Option<String>,
}

impl FromStr for SchemaFile {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (path, format, message) = match text.rsplit_once('#') {
            _ if text.ends_with(".avsc") => (text, Format::Avro, None),
            Some((path, message)) if path.ends_with(".proto") => {
                (path, Format::Protobuf, Some(message.to_owned()))
            }
            _ if text.ends_with(".proto") => (text, Format::Protobuf, None),
            _ => return Err("expected FILE.avsc, FILE.proto or FILE.proto#package.Message"),
        };
        Ok(Self { path: path.into(), format, message })
    }
}

impl fmt::Display for SchemaFile {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.display().fmt(out)
    }
}

impl SchemaFile {
    /// Without the directory.
    pub(crate) fn name(&self) -> String {
        self.path.file_name().unwrap_or_default().to_string_lossy().into_owned()
    }

    pub(crate) fn read(&self) -> Result<Schema, String> {
        let mut schema = Schema::new(self.format, read_text(&self.path)?)?;
        schema.message.clone_from(&self.message);
        let mut wanted =
            if self.format == Format::Protobuf { protobuf::imports(&schema.text)? } else { Vec::new() };
        while let Some(name) = wanted.pop() {
            if schema.references.contains_key(&name) {
                continue;
            }
            let text = match self.find_import(&name) {
                Some(path) => read_text(&path)?,
                None if protobuf::is_built_in(&name) => continue,
                None => {
                    return Err(format!(
                        "the import {name} is neither in the directory of {self} nor in one above it"
                    ));
                }
            };
            wanted.extend(protobuf::imports(&text)?);
            schema.add_reference(name, text)?;
        }
        Ok(schema)
    }

    /// The parser rejects an import that is absolute or has `..`.
    fn find_import(&self, name: &str) -> Option<PathBuf> {
        let file = std::path::absolute(&self.path).ok()?;
        file.ancestors().skip(1).map(|directory| directory.join(name)).find(|path| path.exists())
    }
}

pub(crate) fn name_too_long() -> String {
    format!("the full name of a type has more than {NAME_BYTES_MAX} bytes")
}

pub(crate) fn read_text(path: &Path) -> Result<String, String> {
    let bytes = files::read_unmarked(path).map_err(|error| with_causes(&error))?;
    String::from_utf8(bytes).map_err(|_| format!("{} is not UTF-8", path.display()))
}

/// Omits a cause that its predecessors already quote.
pub(crate) fn with_causes(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |error| error.source()).map(ToString::to_string);
    causes.fold(
        error.to_string(),
        |text, cause| if text.contains(&cause) { text } else { format!("{text}: {cause}") },
    )
}
