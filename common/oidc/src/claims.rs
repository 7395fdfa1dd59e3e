//! The principal that the claims of a token name.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ledgermq_access::Identity;
use ledgermq_access::principal::{MORE_GROUPS, OIDC, OIDC_GROUP, external_name};
use serde_json::Value;

use crate::issuer::{Issuer, TokenError, invalid, now_s};

/// Keeps the principals of several issuers apart.
#[derive(Debug, Clone)]
pub(crate) enum Namespace {
    /// That of `[oidc]`: all names except those that begin with one of these prefixes.
    Except(Vec<String>),
    Prefix(String),
}

impl Issuer {
    /// `oidc` or `oidc_issuers`, for the keys in messages.
    pub(crate) fn table(&self) -> &'static str {
        if matches!(self.namespace, Namespace::Prefix(_)) { "oidc_issuers" } else { "oidc" }
    }

    /// `kind` is [`OIDC`] or [`OIDC_GROUP`].
    fn qualified(&self, kind: &str, name: &str) -> Result<String, String> {
        let plain = external_name(kind, name).map_err(|illegal| illegal.to_string())?;
        match &self.namespace {
            Namespace::Prefix(prefix) => {
                external_name(kind, &format!("{prefix}{name}")).map_err(|illegal| illegal.to_string())
            }
            Namespace::Except(taken) => match taken.iter().find(|prefix| name.starts_with(*prefix)) {
                Some(prefix) => {
                    Err(format!("names that begin with \"{prefix}\" belong to an entry of oidc_issuers"))
                }
                None => Ok(plain),
            },
        }
    }

    pub(crate) fn name(&self, claims: &Value) -> Result<String, TokenError> {
        let (name_claim, table) = (&self.section.name_claim, self.table());
        let name = claim(claims, name_claim).as_str();
        let name = name
            .ok_or_else(|| invalid(format!("the token lacks the claim {name_claim} ({table}.name_claim)")))?;
        self.qualified(OIDC, name).map_err(|why| invalid(format!("claim {name_claim}: {why}")))
    }

    pub(crate) fn identity(&self, claims: &Value) -> Result<Identity, TokenError> {
        let expires_s = claims["exp"].as_f64().unwrap_or_default() as u64;
        if now_s() >= expires_s {
            return Err(TokenError::Expired(self.name(claims).unwrap_or_default()));
        }
        let (name, groups_claim) = (self.name(claims)?, &self.section.groups_claim);
        let listed = match claim(claims, groups_claim) {
            Value::Null => &[],
            Value::Array(groups) => &groups[..],
            one => std::slice::from_ref(one),
        };
        // A group that was skipped might be one that a role denies something.
        let groups = listed.iter().map(|group| {
            let named = group.as_str().ok_or_else(|| "it must list texts".to_owned());
            named.and_then(|group| self.qualified(OIDC_GROUP, group))
        });
        let mut groups = groups
            .collect::<Result<Vec<_>, _>>()
            .map_err(|why| invalid(format!("claim {groups_claim} ({}.groups_claim): {why}", self.table())))?;
        groups.extend(is_elsewhere(claims, groups_claim).then(|| MORE_GROUPS.to_owned()));
        Ok(Identity { name: name.into(), groups: groups.into(), expires_s, signed_by: None })
    }
}

/// Whether the token points to another source of that claim (OpenID Connect Core, 5.6.2). In its implicit flow,
/// Entra ID sets `hasgroups` instead.
fn is_elsewhere(claims: &Value, path: &str) -> bool {
    let mut elsewhere = claims["_claim_names"].as_object().into_iter().flat_map(|names| names.keys());
    elsewhere.any(|name| path.strip_prefix(name).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
        || (path == "groups" && (claims["hasgroups"] == true || claims["hasgroups"] == "true"))
}

/// A name may itself contain dots, as a URL and `kubernetes.io` do. The longest name that exists is followed.
fn claim<'c>(claims: &'c Value, path: &str) -> &'c Value {
    let nested = || {
        let mut steps = path.rmatch_indices('.').map(|(at, _)| (&path[..at], &path[at + 1..]));
        steps.find_map(|(name, rest)| Some(claim(claims.get(name)?, rest)).filter(|found| !found.is_null()))
    };
    claims.get(path).or_else(nested).unwrap_or(&Value::Null)
}

/// The claims as the token states them. Nothing may be allowed by them.
pub(crate) fn unverified(token: &str) -> Option<Value> {
    serde_json::from_slice(&BASE64.decode(token.split('.').nth(1)?).ok()?).ok()
}
