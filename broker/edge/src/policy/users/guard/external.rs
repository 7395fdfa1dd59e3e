//! Principals without a stored user: the holders of client certificates and of OIDC tokens.
//!
//! Such a principal is admitted only while it has a role. Otherwise everybody whom the authority or the issuer knows
//! could hold connections and sessions.

use std::net::IpAddr;

use ledgermq_access::principal::{ALIAS, CERTIFICATE, MORE_GROUPS, OIDC_GROUP, external_name};
use ledgermq_access::{Credential, Identity, Judgement, Password, Principal, credential, session};
use ledgermq_common::names::excerpt;
use ledgermq_oidc::{Issuers, TokenError};
use tokio::time::Instant;

use super::{Guard, Known, not_heard, unauthorized};
use crate::request::{Asker, Code, Refused, now_s};

/// Groups that one message names.
const GROUPS_NAMED_MAX: usize = 8;
const SESSION_ENDED: &str = "the session has ended; sign in again";
const NO_NAME: &str = "the client certificate has no name of a kind in client_certificates.name_from, or several \
                       common names without client_certificates.several_common_names";
/// A session must fit into a cookie. Beyond this it keeps only the groups that a role names, and ends when a role
/// restricts another group.
const SESSION_GROUP_BYTES_MAX: usize = 2_400;

impl Guard {
    #[must_use]
    pub fn with_issuers(self, issuers: Issuers) -> Self {
        Self { issuers, ..self }
    }

    /// `None` if this node accepts no OIDC tokens.
    pub fn issuers(&self) -> Option<&Issuers> {
        Some(&self.issuers).filter(|issuers| self.is_on() && !issuers.is_empty())
    }

    /// For a protocol that has no other place for a token: a password in the shape of a JWT is one, whatever the user
    /// name is.
    pub fn password_or_token<'r>(&self, user: &str, password: &'r [u8]) -> Credential<'r> {
        match str::from_utf8(password).map(str::trim) {
            Ok(token) if !self.issuers.is_empty() && credential::is_jwt(token) => {
                Credential::Jwt(credential::Bearer(token))
            }
            _ => Credential::Password(Password::new(user, password)),
        }
    }

    /// Whether a certificate with this name would be admitted. It records nothing.
    pub fn admits_certificate(&self, name: &str) -> bool {
        let (name, known) = (external_name(CERTIFICATE, name), self.known.borrow());
        name.is_ok_and(|name| known.as_ref().is_some_and(|known| known.users.is_enabled(name.as_str())))
    }

    /// `None`: it is the credential of a local user.
    pub(super) async fn authenticate_external(
        &self,
        known: &Known,
        credential: &Credential<'_>,
        from: Option<IpAddr>,
        by: Instant,
    ) -> Option<Result<Asker, Refused>> {
        let of_token = |identity: Identity| Asker::of_token(identity, known.changed);
        let invalid = |why: &str| TokenError::Invalid(why.to_owned());
        let verified = match credential {
            Credential::Signature(_) | Credential::Password(_) | Credential::Token(_) => return None,
            Credential::Certificate("") => Err(invalid(NO_NAME)),
            Credential::Certificate(name) => external_name(CERTIFICATE, name)
                .map(|name| Asker::new(name.into(), known.changed))
                .map_err(|illegal| invalid(&format!("in the client certificate, the {illegal}"))),
            _ if self.issuers.is_empty() => {
                Err(invalid("this node accepts no OIDC token, because oidc.issuer is not set"))
            }
            Credential::Jwt(token) => self.issuers.verify(token.0, by).await.map(of_token),
            Credential::Session(token) => {
                match session::verify(&self.keys, token.0).filter(|_| self.issuers.of_console().is_some()) {
                    Some(identity) if now_s() < identity.expires_s => Ok(of_token(identity)),
                    ended => {
                        let name = ended.as_ref().map_or("", |identity| &identity.name);
                        self.note_failed_external(name, from, credential.method(), SESSION_ENDED);
                        return Some(Err(unauthorized(SESSION_ENDED)));
                    }
                }
            }
        };
        Some(self.admit(known, verified, credential.method(), from))
    }

    /// Ends a single sign-on. Returns the token of the session, and its lifetime in seconds.
    pub async fn open_session(
        &self,
        signed_on: Result<Identity, TokenError>,
        from: Option<IpAddr>,
        by: Instant,
    ) -> Result<(String, u64), Refused> {
        self.has_heard(0, by).await;
        let known = self.known.borrow().clone().ok_or_else(not_heard)?;
        let verified = signed_on.map(|identity| Asker::of_token(identity, known.changed));
        let asker = self.admit(&known, verified, "single sign-on", from)?;
        let groups = asker.principal().groups;
        let do_all_fit = groups.iter().map(|group| group.len() + 1).sum::<usize>() <= SESSION_GROUP_BYTES_MAX;
        let is_mark = |group: &str| group.starts_with(ALIAS) || group.starts_with(MORE_GROUPS);
        let is_kept = |group: &&String| {
            do_all_fit || is_mark(group) || !known.users.roles_of(group.as_str()).is_empty()
        };
        let omission = (!do_all_fit).then(|| format!("{MORE_GROUPS}{}", known.users.group_restrictions()));
        let groups = groups.iter().filter(is_kept).cloned().chain(omission).collect();
        let expires_s = asker.expires_s.unwrap_or_default();
        let token =
            session::issue(&self.keys, &Identity { name: asker.user, groups, expires_s, signed_by: None });
        Ok((token.ok_or_else(not_heard)?, expires_s.saturating_sub(now_s())))
    }

    fn admit(
        &self,
        known: &Known,
        verified: Result<Asker, TokenError>,
        method: &str,
        from: Option<IpAddr>,
    ) -> Result<Asker, Refused> {
        let asker = verified.map_err(|error| {
            let name = if let TokenError::Expired(name) = &error { name.clone() } else { String::new() };
            let refused = refusal(error);
            self.note_failed_external(&name, from, method, &refused.message);
            refused
        })?;
        let Some(excluded) = known.users.exclusion(asker.principal()) else {
            self.note_sign_in(&asker.user, from, method);
            return Ok(asker);
        };
        let why = why_excluded(asker.principal(), excluded);
        self.note_failed_external(&asker.user, from, method, &why);
        Err(unauthorized(why))
    }
}

fn why_excluded(principal: Principal<'_>, excluded: Judgement<'_>) -> String {
    let name = principal.name;
    if excluded == Judgement::GroupsUnknown
        && principal.marked(MORE_GROUPS).all(|covered| !covered.is_empty())
    {
        return format!("the roles have changed since {name} signed in; sign in again");
    }
    if excluded == Judgement::GroupsUnknown {
        return format!(
            "the groups of {name} are not all in its token or session, and a role blocks a group or denies it \
             something; have the issuer put only the groups of this application into its tokens"
        );
    }
    if excluded != Judgement::NoRole {
        return format!("{name} is blocked");
    }
    let groups = principal.groups.iter().filter(|group| group.starts_with(OIDC_GROUP));
    let groups = Vec::from_iter(groups.take(GROUPS_NAMED_MAX).map(|group| excerpt(group)));
    let groups = if groups.is_empty() { String::new() } else { format!(" ({})", groups.join(", ")) };
    format!("{name}{groups} has no role; an administrator grants one with `ledgermq admin role grant`")
}

pub fn refusal(error: TokenError) -> Refused {
    match error {
        TokenError::Invalid(why) => unauthorized(why),
        TokenError::Expired(_) => unauthorized("the token has expired; request a new one"),
        TokenError::Unavailable(why) => Refused::new(Code::HaNotAvailable, why),
    }
}
