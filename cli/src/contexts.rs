//! The contexts of this user: one file for each cluster, and one that names the selected context.
//!
//! A context holds its authority and its secret key, so it outlives the files that they came from. It refers to a
//! client certificate or a token by path, because other programs renew those.

use std::fs::{self, DirBuilder};
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use ledgermq_common::{input, output};
use serde::{Deserialize, Serialize};

pub const VARIABLE: &str = "LEDGERMQ_CONTEXT";
const NAME_CHARS_MAX: usize = 64;
const FILE_BYTES_MAX: u64 = 2 * input::PEM_BYTES_MAX;

/// How to reach a cluster, and as whom.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Context {
    pub endpoint: String,
    /// Use TLS even without an authority that verifies the server.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tls: bool,
    pub access_key: Option<String>,
    pub secret_key: Option<String>,
    pub token_file: Option<PathBuf>,
    pub tls_cert: Option<PathBuf>,
    pub tls_key: Option<PathBuf>,
    /// PEM.
    pub authority: Option<String>,
}

pub struct Contexts {
    directory: PathBuf,
}

impl Contexts {
    pub fn of_this_user() -> anyhow::Result<Self> {
        let absolute = |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
        let base = absolute("XDG_CONFIG_HOME").or_else(|| Some(absolute("HOME")?.join(".config")));
        let base =
            base.context("contexts need a directory: set HOME or XDG_CONFIG_HOME to an absolute path")?;
        Ok(Self { directory: base.join("ledgermq") })
    }

    /// The context that the environment names, or else the selected one.
    pub fn current() -> anyhow::Result<Option<String>> {
        match std::env::var_os(VARIABLE).filter(|name| !name.is_empty()) {
            Some(name) => Ok(Some(name.to_string_lossy().into_owned())),
            None => Self::of_this_user().map_or(Ok(None), |contexts| contexts.selected()),
        }
    }

    pub fn path(&self, name: &str) -> anyhow::Result<PathBuf> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        ensure!(
            name.len() <= NAME_CHARS_MAX
                && name.starts_with(char::is_alphanumeric)
                && name.chars().all(is_allowed),
            "the context name {name:?} is invalid: use 1 to {NAME_CHARS_MAX} of the characters A-Z a-z 0-9 . _ -, and \
             begin with a letter or a digit"
        );
        Ok(self.directory.join("contexts").join(format!("{name}.toml")))
    }

    pub fn names(&self) -> anyhow::Result<Vec<String>> {
        let directory = self.directory.join("contexts");
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.with_context(|| format!("cannot read {}", directory.display()))?,
        };
        let mut names = Vec::new();
        for entry in entries {
            names.extend(entry?.file_name().to_string_lossy().strip_suffix(".toml").map(str::to_owned));
        }
        names.sort();
        Ok(names)
    }

    pub fn read(&self, name: &str) -> anyhow::Result<Context> {
        let path = self.path(name)?;
        let unreadable = || format!("cannot read context {name} from {}", path.display());
        let file = match fs::File::open(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Err(missing(name)),
            file => file.with_context(unreadable)?,
        };
        let is_shared = file.metadata()?.permissions().mode() & 0o077 != 0;
        let text = input::read_text(file, FILE_BYTES_MAX).with_context(unreadable)?;
        // The error's own text quotes the line, which may hold the secret key.
        let context: Context = toml::from_str(&text)
            .map_err(|error| {
                let before = text.get(..error.span().map_or(0, |span| span.start)).unwrap_or_default();
                let reason = if error.message().starts_with("invalid type") {
                    "the value has the wrong type; quote text"
                } else {
                    error.message()
                };
                anyhow!("line {}: {reason}", before.matches('\n').count() + 1)
            })
            .with_context(unreadable)?;
        if is_shared && context.secret_key.is_some() {
            output::note(format_args!(
                "warning: other users have access to {}; run `chmod 600` on it",
                path.display()
            ));
        }
        Ok(context)
    }

    pub fn write(&self, name: &str, context: &Context, replace: bool) -> anyhow::Result<PathBuf> {
        let path = self.path(name)?;
        match write_private(&path, &toml::to_string(context)?, replace) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists && path.exists() => {
                bail!("context {name} exists; choose another name, or add --replace")
            }
            written => written.with_context(|| format!("cannot write {}", path.display()))?,
        }
        Ok(path)
    }

    pub fn remove(&self, name: &str) -> anyhow::Result<()> {
        let path = self.path(name)?;
        match fs::remove_file(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Err(missing(name)),
            removed => removed.with_context(|| format!("cannot remove {}", path.display())),
        }
    }

    pub fn selected(&self) -> anyhow::Result<Option<String>> {
        use ErrorKind::{NotADirectory, NotFound, PermissionDenied};
        let path = self.directory.join("selected");
        match input::read_secret_file(&path) {
            Ok(name) => Ok(Some(name.trim().to_owned()).filter(|name| !name.is_empty())),
            Err(error) if matches!(error.kind(), NotFound | NotADirectory) => Ok(None),
            // `sudo -u` may keep the home directory of another user.
            Err(error) if error.kind() == PermissionDenied && path.metadata().is_err() => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    /// The empty name selects none.
    pub fn select(&self, name: &str) -> anyhow::Result<()> {
        let path = self.directory.join("selected");
        write_private(&path, &format!("{name}\n"), true)
            .with_context(|| format!("cannot write {}", path.display()))
    }
}

fn missing(name: &str) -> anyhow::Error {
    anyhow!("there is no context {name}; see `ledgermq context list`, or run `ledgermq context unselect`")
}

/// A reader finds the old file or the whole new one.
fn write_private(path: &Path, text: &str, replace: bool) -> std::io::Result<()> {
    let directory = path.parent().unwrap_or(Path::new("."));
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    // It has the mode 0600.
    let mut file = tempfile::NamedTempFile::new_in(directory)?;
    file.write_all(text.as_bytes())?;
    file.as_file().sync_all()?;
    if replace { file.persist(path) } else { file.persist_noclobber(path) }?;
    Ok(())
}
