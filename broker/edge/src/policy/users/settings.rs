//! What `[access]` means in the configurations of brokers and nameservers.

use ledgermq_access::Keys;
use ledgermq_common::config::text::decode;
use ledgermq_oidc::{Issuer, OidcSection};
use ledgermq_peers::files::{self, FileError};
use serde::{Deserialize, Serialize};

use super::Guard;

/// Whether users are asked for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AccessMode {
    /// Nobody is asked who he is.
    #[default]
    Disabled,
    /// What `Enforcing` would refuse is let through, counted and logged.
    Permissive,
    Enforcing,
}

/// The key of a setting, its value, and what is wrong with the file that it names.
pub type UnusableFile = (&'static str, String, String);

/// Opens the files of `[access]` and `[oidc]`.
pub fn load_guard(mode: AccessMode, key_file: &str, oidc: &OidcSection) -> Result<Guard, UnusableFile> {
    let keys = read_keys(key_file).map_err(|reason| ("access.key_file", key_file.to_owned(), reason))?;
    Ok(Guard::new(mode, keys).with_issuer(Issuer::load(oidc)?))
}

/// For `config check`. It asks the issuer, and finds only warnings: a node must start while the issuer is down.
pub fn check_oidc(guard: &Guard, oidc: &OidcSection, enforces_tls: bool) -> Vec<String> {
    let Some(issuer) = guard.issuer() else {
        let unused = "oidc.issuer has no effect, because access.mode is disabled";
        return Vec::from_iter((!oidc.issuer.is_empty()).then(|| unused.to_owned()));
    };
    let plaintext =
        "oidc.issuer is set and tls.mode is not enforcing, so clients can send their tokens in plaintext";
    issuer.check().into_iter().chain((!enforces_tls).then(|| plaintext.to_owned())).collect()
}

/// The keys in a file; none where no file is named. An error says what to do.
pub fn read_keys(path: &str) -> Result<Keys, String> {
    if path.is_empty() {
        return Ok(Keys::default());
    }
    let content = read_bounded(path)?;
    let text = decode(&content).map_err(|error| error.to_string())?;
    // `Keys` needs the mark to stay compatible with nodes that derive their key from it.
    let mark = if content.starts_with("\u{feff}".as_bytes()) { "\u{feff}" } else { "" };
    Keys::parse(&format!("{mark}{text}")).map_err(|error| error.to_string())
}

/// The text of a file with a secret, in any encoding that a configuration file may have.
pub fn read_secret_text(path: &str) -> Result<String, String> {
    decode(&read_bounded(path)?).map_err(|error| error.to_string())
}

fn read_bounded(path: &str) -> Result<Vec<u8>, String> {
    files::read(path.as_ref()).map_err(|error| match error {
        FileError::Read { source, .. } => format!("cannot be read: {source}"),
        other => other.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_key_file_is_rejected() {
        assert_eq!(
            read_keys("/dev/zero").map(drop),
            Err("/dev/zero is larger than 1048576 bytes".to_owned())
        );
    }
}
