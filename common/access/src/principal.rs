//! Who makes a request: a local user, or the holder of a client certificate or of an OIDC token.
//!
//! An external name has a prefix with a colon, which no user name contains. So a token for `root` is not the user `root`.

use std::sync::Arc;

use crate::Illegal;
use crate::user::check_name;

pub const CERTIFICATE: &str = "cert:";
pub const WILDCARD_CERTIFICATE: &str = "cert:*.";
pub const OIDC: &str = "oidc:";
pub const OIDC_GROUP: &str = "oidc-group:";

/// In a principal's list of groups, it marks that list as incomplete. No member of a role can match it. It is followed
/// by [`Users::group_restrictions`](crate::Users::group_restrictions) if the list has every group that those name.
pub const MORE_GROUPS: &str = "more-groups?";
/// In that list, it precedes another name of the principal, by which it can only be blocked.
pub const ALIAS: &str = "alias?";

/// Without the prefix.
pub const EXTERNAL_NAME_BYTES_MAX: usize = 255;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Principal<'r> {
    pub name: &'r str,
    /// The groups that its token names, each with the prefix [`OIDC_GROUP`], and the marks [`MORE_GROUPS`] and [`ALIAS`].
    pub groups: &'r [String],
}

impl<'r> From<&'r str> for Principal<'r> {
    fn from(name: &'r str) -> Self {
        Self { name, groups: &[] }
    }
}

impl<'r> Principal<'r> {
    pub fn is_external(self) -> bool {
        self.name.contains(':')
    }

    /// The name without its prefix, which is the value of `${user}`.
    pub fn short_name(self) -> &'r str {
        self.name.split_once(':').map_or(self.name, |(_, name)| name)
    }

    /// The entries of `groups` with this prefix, without it.
    pub fn marked(self, mark: &str) -> impl Iterator<Item = &'r str> {
        self.groups.iter().filter_map(move |group| group.strip_prefix(mark))
    }

    /// The names by which a role can have it as a member.
    pub fn names(self) -> impl Iterator<Item = &'r str> {
        std::iter::once(self.name).chain(self.groups.iter().map(String::as_str))
    }
}

/// Checks a name from a certificate or a token, and adds the prefix.
pub fn external_name(prefix: &str, name: &str) -> Result<String, Illegal> {
    if !(1..=EXTERNAL_NAME_BYTES_MAX).contains(&name.len()) || name.contains(char::is_control) {
        let shown = name.replace(char::is_control, "\u{fffd}");
        return Err(Illegal::new("name", &shown, "it must have 1 to 255 bytes, and no control characters"));
    }
    Ok([prefix, name].concat())
}

/// Accepts the name of a local user, `cert:NAME` and `oidc:NAME`.
pub fn check_principal(name: &str) -> Result<(), Illegal> {
    check_among(name, &[CERTIFICATE, OIDC], "principal", "it must be a user name, cert:NAME or oidc:NAME")
}

/// Also accepts `oidc-group:NAME`. An external name that ends in `*` is a prefix. `cert:*.DOMAIN` is the name of a
/// wildcard certificate, and no pattern.
pub fn check_member(name: &str) -> Result<(), Illegal> {
    let among = "it must be a user name, cert:NAME, oidc:NAME or oidc-group:NAME; these three may end in *";
    check_among(name, &[CERTIFICATE, OIDC, OIDC_GROUP], "member", among)?;
    let rest = name.strip_prefix(WILDCARD_CERTIFICATE).unwrap_or(name);
    if rest.strip_suffix('*').unwrap_or(rest).contains('*') {
        return Err(Illegal::new("member", name, "* is allowed only once, at the end"));
    }
    Ok(())
}

fn check_among(
    name: &str,
    prefixes: &[&str],
    field: &'static str,
    among: &'static str,
) -> Result<(), Illegal> {
    match prefixes.iter().find_map(|prefix| name.strip_prefix(prefix)) {
        Some(rest) => external_name("", rest).map(drop).map_err(|illegal| Illegal { field, ..illegal }),
        None if name.contains([':', '*']) => Err(Illegal::new(field, name, among)),
        None => check_name(name),
    }
}

/// What a verified token says.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub name: Arc<str>,
    pub groups: Arc<[String]>,
    /// Unix seconds.
    pub expires_s: u64,
    /// The fingerprint of the issuer's key, if it is an access token.
    pub signed_by: Option<u64>,
}
