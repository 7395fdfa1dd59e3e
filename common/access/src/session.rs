//! The console session of an OIDC principal, signed so that every node can verify it without storing it.
//!
//! A session is `lmq2.CONTENT.PROOF`, both in Base64url. The content has one line each for the expiry in Unix seconds,
//! the name and every group. The proof is [`Keys::prove`] of the text before it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;

use crate::principal::OIDC;
use crate::{Identity, Keys};

pub(crate) const PREFIX: &str = "lmq2.";

/// `None` without a key.
pub fn issue(keys: &Keys, identity: &Identity) -> Option<String> {
    let head = [identity.expires_s.to_string(), identity.name.to_string()];
    let signed = format!("{PREFIX}{}", BASE64.encode([&head[..], &identity.groups[..]].concat().join("\n")));
    Some(format!("{signed}.{}", BASE64.encode(keys.prove(signed.as_bytes())?)))
}

/// The caller checks the expiry.
pub fn verify(keys: &Keys, session: &str) -> Option<Identity> {
    let text = |encoded: &str| String::from_utf8(BASE64.decode(encoded).ok()?).ok();
    let (signed, proof) = session.rsplit_once('.')?;
    let content = signed.strip_prefix(PREFIX)?;
    let content = keys.verifies(signed.as_bytes(), &text(proof)?).then(|| text(content))??;
    let mut lines = content.split('\n');
    let (expires_s, name) =
        (lines.next()?.parse().ok()?, lines.next().filter(|name| name.starts_with(OIDC))?);
    Some(Identity {
        name: name.into(),
        groups: lines.map(str::to_owned).collect(),
        expires_s,
        signed_by: None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_needs_the_key_and_never_names_a_local_user() {
        let keys = Keys::parse("a key of more than thirty-two characters").unwrap();
        let groups = ["oidc-group:a b".to_owned()].into();
        let identity = Identity { name: "oidc:alice".into(), groups, expires_s: 9, signed_by: None };
        let session = issue(&keys, &identity).unwrap();
        assert_eq!(verify(&keys, &session).as_ref(), Some(&identity));
        let other = Keys::parse("another key of more than thirty-two characters").unwrap();
        assert_eq!(verify(&other, &session), None);
        let proof = session.rsplit('.').next().unwrap();
        assert_eq!(verify(&keys, &format!("{PREFIX}{}.{proof}", BASE64.encode("99\noidc:alice"))), None);
        let local = issue(&keys, &Identity { name: "root".into(), ..identity }).unwrap();
        assert_eq!(verify(&keys, &local), None);
    }
}
