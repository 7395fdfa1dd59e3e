//! What `[access]` means in the configurations of brokers and nameservers.

use ledgermq_access::Keys;
use ledgermq_common::config::text::decode;
use ledgermq_oidc::{IssuerEntry, Issuers, OidcSection};
use ledgermq_peers::InvalidSetting;
use ledgermq_peers::files::{self, FileError};
use serde::{Deserialize, Serialize};

use super::Guard;
pub use super::guard::freshness::{StalenessPolicy, USERS_MAX_AGE_S_DEFAULT};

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

impl StalenessPolicy {
    pub fn validate(self) -> Result<(), InvalidSetting> {
        let (key, value) = ("access.users_max_age_s", self.users_max_age_s);
        match value {
            3..=86_400 => Ok(()),
            _ => Err(InvalidSetting { key, value: value.to_string(), reason: "must be between 3 and 86400" }),
        }
    }
}

/// Opens the files of `[access]`, `[oidc]` and `[[oidc_issuers]]`.
pub fn load_guard(
    mode: AccessMode,
    key_file: &str,
    staleness: StalenessPolicy,
    (oidc, further): (&OidcSection, &[IssuerEntry]),
) -> Result<Guard, UnusableFile> {
    let keys = read_keys(key_file).map_err(|reason| ("access.key_file", key_file.to_owned(), reason))?;
    let issuers = Issuers::load(oidc, further, staleness.refuses)?;
    Ok(Guard::new(mode, keys).with_staleness(staleness).with_issuers(issuers))
}

/// For `config check`. It asks the issuers, and finds only warnings: a node must start while one is down.
pub fn check_oidc(
    guard: &Guard,
    (oidc, further): (&OidcSection, &[IssuerEntry]),
    enforces_tls: bool,
) -> Vec<String> {
    let key = match oidc.issuer.is_empty() {
        true if further.is_empty() => return Vec::new(),
        true => "oidc_issuers",
        false => "oidc.issuer",
    };
    let Some(issuers) = guard.issuers() else {
        return vec![format!("{key} has no effect, because access.mode is disabled")];
    };
    let plaintext =
        format!("{key} is set and tls.mode is not enforcing, so clients can send their tokens in plaintext");
    issuers.check().into_iter().chain((!enforces_tls).then_some(plaintext)).collect()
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
