//! Finds and reads the files of a RocketMQ broker.
//!
//! The content tells which file is which, so a copy under another name is read as well.
//!
//! | Found | What is done |
//! |---|---|
//! | an empty or missing JSON file with a `.bak` beside it | the backup is read, as the broker does; a running broker renames the file before each write |
//! | numbers as keys without quotes | read ([`ledgermq_remoting::fastjson`]) |
//! | JSON with none of the tables | rejected by name |
//! | other files in `store/config`, other `*.conf` and `*.properties` in `conf` | listed as not read |

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ledgermq_common::config::text;
use ledgermq_remoting::fastjson;

use crate::plain_acl::PlainAcl;
use crate::properties::{self, Property};
use crate::tables::Tables;

const BYTES_MAX: u64 = 256 << 20;
/// Where the files are below a folder that the user may name.
const FOLDERS: [&str; 5] = ["", "config", "store/config", "conf", "conf/dledger"];
const NAMES: [&str; 6] = [
    "broker.conf",
    "topics.json",
    "subscriptionGroup.json",
    "consumerOffset.json",
    "messageRequestMode.json",
    "plain_acl.yml",
];
/// RocketMQ reads every YAML file below these.
const ACL_FOLDERS: [&str; 2] = ["acl", "conf/acl"];
const ACL_FOLDER_DEPTH_MAX: usize = 8;

#[derive(Debug, thiserror::Error)]
pub enum FileError {
    #[error("{}: {source}", path.display())]
    Unreadable { path: PathBuf, source: std::io::Error },
    #[error("{} has {bytes} bytes; the limit is {BYTES_MAX}", path.display())]
    TooLong { path: PathBuf, bytes: u64 },
    #[error("found none of the expected files in {} or its conf and store/config directories: {}", path.display(), NAMES.join(", "))]
    NothingIn { path: PathBuf },
    #[error("{}: {reason}", path.display())]
    NotSettings { path: PathBuf, reason: String },
}

#[derive(Debug)]
pub enum Content {
    Properties {
        properties: Vec<Property>,
        begins_with_bom: bool,
    },
    Tables(Tables),
    /// `is_named`: the user named the file itself, and not its folder.
    Acl {
        acl: PlainAcl,
        is_named: bool,
    },
    /// A file or folder beside the others.
    NotRead,
}

#[derive(Debug)]
pub struct File {
    pub path: PathBuf,
    pub content: Content,
}

/// Reads a file, or the files of a broker in a folder.
pub fn read_all(path: &Path) -> Result<Vec<File>, FileError> {
    if !path.is_dir() {
        return Ok(vec![read_file(path, true)?]);
    }
    let (mut found, mut others) = (Vec::new(), Vec::new());
    for folder in ACL_FOLDERS {
        find_yaml(&path.join(folder), ACL_FOLDER_DEPTH_MAX, &mut found)?;
    }
    for folder in FOLDERS.map(|folder| path.join(folder)) {
        let is_store = exists(&folder.join("topics.json")) || folder.ends_with("store/config");
        let mut listed = entries(&folder)?;
        listed.extend(NAMES.map(|name| folder.join(name)).into_iter().filter(|path| exists(path)));
        listed.sort();
        listed.dedup();
        for entry in listed {
            if NAMES.iter().any(|name| entry.ends_with(name)) && exists(&entry) {
                found.push(entry);
            } else if has_extension(&entry, &["conf", "properties"])
                || (is_store && !has_extension(&entry, &["bak"]))
            {
                others.push(entry);
            }
        }
    }
    if found.is_empty() {
        return Err(FileError::NothingIn { path: path.to_owned() });
    }
    let others = others.into_iter().map(|path| Ok(File { path, content: Content::NotRead }));
    found.iter().map(|path| read_file(path, false)).chain(others).collect()
}

/// Sorted; none if the folder does not exist.
fn entries(folder: &Path) -> Result<Vec<PathBuf>, FileError> {
    if !folder.is_dir() {
        return Ok(Vec::new());
    }
    let listed =
        std::fs::read_dir(folder).and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
    let mut paths: Vec<PathBuf> =
        listed.map_err(|source| FileError::Unreadable { path: folder.to_owned(), source })?;
    paths.sort();
    Ok(paths)
}

fn find_yaml(folder: &Path, depth: usize, found: &mut Vec<PathBuf>) -> Result<(), FileError> {
    for entry in entries(folder)? {
        if entry.is_dir() {
            let reason = || format!("is nested more than {ACL_FOLDER_DEPTH_MAX} folders deep");
            let depth = depth
                .checked_sub(1)
                .ok_or_else(|| FileError::NotSettings { path: entry.clone(), reason: reason() })?;
            find_yaml(&entry, depth, found)?;
        } else if has_extension(&entry, &["yml", "yaml"]) {
            found.push(entry);
        }
    }
    Ok(())
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    path.extension()
        .is_some_and(|found| extensions.iter().any(|extension| found.eq_ignore_ascii_case(extension)))
}

fn exists(path: &Path) -> bool {
    path.is_file() || (has_extension(path, &["json"]) && backup_of(path).is_some())
}

fn backup_of(path: &Path) -> Option<PathBuf> {
    let mut backup = path.as_os_str().to_owned();
    backup.push(".bak");
    Some(PathBuf::from(backup)).filter(|backup| backup.is_file())
}

fn read_file(path: &Path, is_named: bool) -> Result<File, FileError> {
    let bytes = match (read(path), backup_of(path)) {
        (Ok(bytes), Some(backup)) if bytes.is_empty() => read(&backup)?,
        (Err(FileError::Unreadable { source, .. }), Some(backup)) if source.kind() == ErrorKind::NotFound => {
            read(&backup)?
        }
        (bytes, _) => bytes?,
    };
    let content = parse(path, &bytes, is_named)
        .map_err(|reason| FileError::NotSettings { path: path.to_owned(), reason })?;
    Ok(File { path: path.to_owned(), content })
}

fn parse(path: &Path, bytes: &[u8], is_named: bool) -> Result<Content, String> {
    let decoded = text::decode(bytes).map_err(|error| error.to_string());
    // Java reads properties as ISO 8859-1, so their comments may be in any encoding of 8 bits.
    let without_bom = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes);
    let text = decoded.clone().unwrap_or_else(|_| without_bom.iter().copied().map(char::from).collect());
    let has_acl_key =
        |line: &str| line.starts_with("accounts:") || line.starts_with("globalWhiteRemoteAddresses:");
    if has_extension(path, &["yml", "yaml"]) || text.split(['\n', '\r']).any(has_acl_key) {
        return Ok(Content::Acl { acl: PlainAcl::read(&decoded?)?, is_named });
    }
    if has_extension(path, &["json"]) || text.trim_start().starts_with('{') {
        let tables: Tables = serde_json::from_str(&fastjson::with_quoted_keys(&decoded?))
            .map_err(|error| error.to_string())?;
        if !tables.is_of_a_broker() {
            let names = "topicConfigTable, subscriptionGroupTable, offsetTable and messageRequestModeMap";
            return Err(format!("has none of {names}: it is not a RocketMQ broker file"));
        }
        return Ok(Content::Tables(tables));
    }
    if text.contains('\0') {
        return Err(decoded.err().unwrap_or_else(|| "is not a text file".to_owned()));
    }
    let properties = properties::read(&text).map_err(|error| error.to_string())?;
    let begins_with_bom =
        without_bom.len() < bytes.len() && text.starts_with(|c: char| c.is_ascii_alphabetic());
    Ok(Content::Properties { properties, begins_with_bom })
}

fn read(path: &Path) -> Result<Vec<u8>, FileError> {
    let unreadable = |source| FileError::Unreadable { path: path.to_owned(), source };
    let bytes = std::fs::metadata(path).map_err(unreadable)?.len();
    if bytes > BYTES_MAX {
        return Err(FileError::TooLong { path: path.to_owned(), bytes });
    }
    ledgermq_common::input::read_file(path, BYTES_MAX).map_err(unreadable)
}
