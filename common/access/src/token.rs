//! Bearer tokens: a user name and an expiry time, signed so that every node can verify them without storing them.
//!
//! A token is `lmq1.USER.EXPIRY.TAG`. The user name and the tag are in Base64url, and the expiry is in Unix seconds.
//! The tag is an HMAC-SHA256 of the text before it, under a key that is derived from the cluster's key and the
//! user's encrypted secret. A new password therefore invalidates all tokens of its user, and a token reveals nothing
//! about the password. A single token cannot be revoked.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use ring::hmac;

use crate::credential::Malformed;

const VERSION: &str = "lmq1";

/// A token that has not expired. Its tag is not verified yet.
pub struct Token {
    pub(crate) user: String,
    pub expires_s: u64,
    signed: String,
    tag: Vec<u8>,
}

impl Token {
    pub fn parse(text: &str, now_s: u64) -> Result<Self, Malformed> {
        let token = Self::split(text).ok_or(Malformed("this is not a LedgerMQ token, and not a JWT"))?;
        if now_s < token.expires_s {
            Ok(token)
        } else {
            Err(Malformed("the token has expired; request a new one"))
        }
    }

    fn split(text: &str) -> Option<Self> {
        let (signed, tag) = text.rsplit_once('.')?;
        let (user, expires_s) = signed.strip_prefix(VERSION)?.strip_prefix('.')?.split_once('.')?;
        let user = String::from_utf8(BASE64.decode(user).ok()?).ok()?;
        let (expires_s, tag) = (expires_s.parse().ok()?, BASE64.decode(tag).ok()?);
        Some(Self { user, expires_s, signed: signed.to_owned(), tag })
    }

    /// Compares in constant time.
    pub(crate) fn is_signed_by(&self, key: &hmac::Key) -> bool {
        hmac::verify(key, self.signed.as_bytes(), &self.tag).is_ok()
    }
}

pub(crate) fn issue(key: &hmac::Key, user: &str, expires_s: u64) -> String {
    let signed = format!("{VERSION}.{}.{expires_s}", BASE64.encode(user));
    format!("{signed}.{}", BASE64.encode(hmac::sign(key, signed.as_bytes())))
}

/// The tag stays out of logs.
impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Token").field("user", &self.user).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Credential, Keys, User, UserKind, UserStatus, Users};

    const OLD: &str = "an old key of more than thirty-two characters";

    fn accepts(users: &Users, token: &str, now_s: u64) -> bool {
        Token::parse(token, now_s).is_ok_and(|token| users.authenticate(&Credential::Token(token)).is_ok())
    }

    #[test]
    fn a_token_is_valid_on_every_node_until_it_expires_or_its_user_changes() {
        let keys = Keys::parse(OLD).unwrap();
        let user = |name: &str| User {
            name: name.to_owned(),
            kind: UserKind::Normal,
            status: UserStatus::Enabled,
            secret: keys.seal(name, "12345678").unwrap(),
            custom: Vec::new(),
            default: Vec::new(),
        };
        let (alice, bob) = (user("alice"), user("bob"));
        let users = Users::new([&alice, &bob], &keys);
        let token = users.issue_token("alice", 100).unwrap();
        assert!(accepts(&users, &token, 99) && !accepts(&users, &token, 100));

        let rotating = Keys::parse(&format!("a new key of more than thirty-two characters\n{OLD}")).unwrap();
        assert!(accepts(&Users::new([&alice], &rotating), &token, 0));

        let disabled = User { status: UserStatus::Disabled, ..alice.clone() };
        for changed in [disabled, user("alice"), bob] {
            assert!(!accepts(&Users::new([&changed], &keys), &token, 0), "{changed:?}");
        }
        let as_bob = token.replace(&BASE64.encode("alice"), &BASE64.encode("bob"));
        for altered in [token.replace(".100.", ".200."), as_bob, token[..token.len() - 4].to_owned()] {
            assert!(!accepts(&users, &altered, 0), "{altered}");
        }
    }
}
